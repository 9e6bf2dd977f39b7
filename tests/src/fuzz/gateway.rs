//! Requests to etcd's JSON gateway. The first byte chooses the path.

use polyraft_etcd::translate_request;

/// A request that is understood means the same after it was written as JSON again.
pub fn run(bytes: &[u8]) {
    let Some((&path, text)) = bytes.split_first() else { return };
    let Some((message, again)) = translate_request(path.into(), text) else { return };
    let second = translate_request(path.into(), &again);
    assert_eq!(second, Some((message, again)));
}

/// A range, a put, a transaction, a watch, a lease and a user.
pub fn seeds() -> Vec<Vec<u8>> {
    let put = r#"{"key":"YQ==","value":"Yg\n==","lease":"7","prev_kv":true}"#;
    let compare = r#"{"key":"YQ==","target":"MOD","result":2,"mod_revision":"-1"}"#;
    let txn = format!(
        r#"{{"compare":[{compare}],"failure":[{{"request_txn":{{"success":[{{"requestPut":{put}}}]}}}}]}}"#
    );
    let texts = [
        (0, r#"{"key":"YQ==","rangeEnd":"AA==","limit":5,"sort_order":"DESCEND","new":[null]}"#),
        (1, put),
        (3, &txn),
        (5, r#"{"create_request":{"key":"YQ==","filters":["NOPUT",1],"start_revision":1e3}}"#),
        (6, r#"{"TTL":"9223372036854775807","ID":1}"#),
        (18, r#"{"name":"\u00e9\"","password":"","options":{"no_password":true}} {}"#),
    ];
    texts.map(|(path, text)| [&[path], text.as_bytes()].concat()).into()
}
