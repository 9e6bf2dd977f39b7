//! Who may do what: the table of ETCD.md, passwords, tokens, and users with keyspaces of their own.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost::Message;
use serde_json::json;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;

use super::api::{Lone, settings_with};
use super::streams::serving;
use super::wire::post;
use crate::gateway::calls::{CALLS, DESCRIPTORS};
use crate::messages::etcdserverpb::kv_client::KvClient;
use crate::messages::etcdserverpb::watch_client::WatchClient;
use crate::messages::etcdserverpb::watch_request::RequestUnion;
use crate::messages::etcdserverpb::{RangeRequest, WatchRequest};
use crate::messages::keyspace::Command;
use crate::messages::keyspace::command::Kind as CommandKind;

const DEADLINE: Duration = Duration::from_secs(60);
/// The needs of the table, and the least user that meets each.
const USERS: [(&str, &str); 6] = [
    ("nothing", ""),
    ("identity", "guest"),
    ("read", "reader"),
    ("write", "writer"),
    ("own", "self"),
    ("root", "root"),
];

async fn ask(node: &Lone, token: &str, call: &str, body: serde_json::Value) -> String {
    post(node, call, &format!("Grpc-Metadata-Token: {token}\r\n"), &body.to_string()).await
}

async fn must(node: &Lone, token: &str, call: &str, body: serde_json::Value) -> String {
    let answer = ask(node, token, call, body).await;
    assert!(answer.starts_with("HTTP/1.1 200"), "{call}: {answer}");
    answer
}

async fn sign_in(node: &Lone, name: &str, password: &str) -> Option<String> {
    let answer =
        ask(node, "", "auth/authenticate", json!({ "name": name, "password": password })).await;
    Some(answer.split_once(r#""token":""#)?.1.split('"').next()?.to_owned())
}

/// Enables authentication, and returns root's token.
async fn secured(node: &Lone) -> String {
    serving(node).await;
    must(node, "", "auth/user/add", json!({ "name": "root", "password": "pw" })).await;
    must(node, "", "auth/user/grant", json!({ "user": "root", "role": "root" })).await;
    must(node, "", "auth/enable", json!({})).await;
    sign_in(node, "root", "pw").await.unwrap()
}

/// The methods of the table, in its order, each with the place of its need in [`USERS`].
fn table() -> Vec<(&'static str, usize)> {
    let (_, section) =
        include_str!("../../../../server/ETCD.md").split_once("## What each call needs").unwrap();
    let rows = section.lines().take_while(|line| !line.starts_with('#'));
    let rows = rows.filter(|line| line.starts_with("| `")).flat_map(|row| {
        let cells: Vec<_> = row.split('|').map(str::trim).collect();
        let need = USERS.iter().position(|(need, _)| *need == cells[2]).unwrap();
        cells[1].split(", ").map(move |method| (method.trim_matches('`'), need))
    });
    rows.collect()
}

/// Whether the user of `token` is refused. Calls mean the key `key/1`, which leads the election `key` and has the lease 7.
async fn is_refused(node: &Lone, token: &str, method: &str) -> bool {
    let (key, name) = (
        "a2V5LzE=",
        match method {
            "Leader" | "Observe" => "a2V5",
            "UserGet" | "RoleGet" => "self",
            // Four letters are a text and base64 at once.
            other => &other[..other.len().min(4)],
        },
    );
    let body = json!({
        "key": key, "name": name, "user": name, "role": name, "ID": 7, "lease": 7, "create_request": { "key": key },
        "success": [{ "request_put": { "key": key, "lease": 7 } }], "leader": { "key": key, "rev": 1 },
    });
    let answer = match CALLS.iter().find(|(_, full)| full.ends_with(&format!("/{method}"))) {
        Some((call, _)) => ask(node, token, call, body).await,
        None => {
            let mut request =
                tonic::Request::new(RangeRequest { key: "k".into(), ..Default::default() });
            request.metadata_mut().insert("token", token.parse().unwrap());
            let mut parts =
                KvClient::new(node.channel().await).range_stream(request).await.unwrap();
            format!("{:?}", parts.get_mut().message().await)
        }
    };
    answer.contains("etcdserver: user name is empty")
        || answer.contains("etcdserver: permission denied")
}

#[test]
fn the_table_has_every_method() {
    let services: Vec<_> = DESCRIPTORS.services().collect();
    let methods = services.iter().flat_map(|service| service.methods());
    let methods: BTreeSet<_> = methods.map(|method| method.name().to_owned()).collect();
    assert_eq!(methods, table().into_iter().map(|(method, _)| method.to_owned()).collect());
}

/// Method: each call as every user who has less than it needs, and then as the first who has enough.
#[tokio::test(flavor = "multi_thread")]
async fn every_call_needs_what_the_table_says() {
    let operators_keyspace = Some("default".to_owned());
    let node =
        Lone::start_as(1, settings_with(|it| it.operators_keyspace = operators_keyspace)).await;
    let root = secured(&node).await;
    must(&node, &root, "lease/grant", json!({ "ID": 7, "TTL": 600 })).await;
    must(&node, &root, "kv/put", json!({ "key": "a2V5LzE=", "lease": 7 })).await;
    let mut tokens = vec![String::new()];
    for (name, kind) in [
        ("guest", None),
        ("reader", Some("READ")),
        ("writer", Some("READWRITE")),
        ("self", Some("READWRITE")),
    ] {
        must(&node, &root, "auth/user/add", json!({ "name": name, "password": "pw" })).await;
        if let Some(kind) = kind {
            let perm = json!({ "permType": kind, "key": "AA==", "range_end": "AA==" });
            must(&node, &root, "auth/role/add", json!({ "name": name })).await;
            must(&node, &root, "auth/role/grant", json!({ "name": name, "perm": perm })).await;
            must(&node, &root, "auth/user/grant", json!({ "user": name, "role": name })).await;
        }
        tokens.push(sign_in(&node, name, "pw").await.unwrap());
    }
    tokens.push(root);
    for (method, need) in table() {
        for (token, (_, user)) in tokens.iter().zip(USERS).take(need) {
            assert!(is_refused(&node, token, method).await, "{method} is served for {user:?}");
        }
    }
    for stream in ["lease/keepalive", "election/observe"] {
        let refusal = ask(&node, "", stream, json!({ "ID": 7 })).await;
        assert!(refusal.starts_with("HTTP/1.1 400"), "{refusal}");
    }
    for (method, need) in table() {
        assert!(!is_refused(&node, &tokens[need], method).await, "{method} is refused");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_password_may_be_given_as_its_hash_and_is_never_the_empty_one_instead() {
    let node = Lone::start(1).await;
    let root = secured(&node).await;
    let hashed = |password| BASE64_STANDARD.encode(crate::auth::tokens::hash(password));
    let works = async |password| sign_in(&node, "u", password).await.is_some();
    for (call, password) in [("auth/user/add", "one"), ("auth/user/changepw", "two")] {
        must(&node, &root, call, json!({ "name": "u", "hashedPassword": hashed(password) })).await;
        assert!(works(password).await && !works("").await, "{call}");
    }
    let refused =
        ask(&node, &root, "auth/user/changepw", json!({ "name": "u", "hashedPassword": "dHdv" }))
            .await;
    assert!(refused.contains("must be a bcrypt hash") && works("two").await, "{refused}");
    must(&node, &root, "auth/user/changepw", json!({ "name": "u" })).await;
    assert!(!works("two").await && !works("").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_are_checked_before_anything_is_proposed_and_stay_out_of_the_log() {
    let node = Lone::start(1).await;
    let root = secured(&node).await;
    let (group, put) =
        (node.instance.node().group("default").unwrap(), json!({ "key": "bG9nZ2VkIGtleQ==" }));
    let before = group.status().last;
    for forged in ["nonsense".to_owned(), crate::auth::tokens::sign("root", u64::MAX, b"", b"")] {
        assert!(ask(&node, &forged, "kv/put", put.clone()).await.contains("invalid auth token"));
    }
    assert_eq!(group.status().last, before);
    must(&node, &root, "kv/put", put).await;
    let log = std::fs::read(node.instance.node().config().data_dir().join("log/redo")).unwrap();
    let has = |text: &str| log.windows(text.len()).any(|part| part == text.as_bytes());
    assert!(has("logged key") && !has(root.rsplit('.').next().unwrap()));
}

#[tokio::test]
async fn a_node_without_a_leader_gives_a_user_only_its_status() {
    let [node, other] = Lone::pair().await;
    let root = secured(&node).await;
    let range = || json!({ "key": BASE64_STANDARD.encode("k"), "serializable": true });
    must(&node, &root, "kv/range", range()).await;
    other.instance.stop().await;
    let (group, began) = (node.instance.node().group("default").unwrap(), Instant::now());
    while group.status().leader.is_some() {
        assert!(began.elapsed() < Duration::from_secs(60), "it keeps its leader");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let (keys, hash, defragmented) = tokio::join!(
        ask(&node, &root, "kv/range", range()),
        ask(&node, &root, "maintenance/hashkv", json!({})),
        ask(&node, &root, "maintenance/defragment", json!({})),
    );
    for answer in [keys, hash, defragmented] {
        assert!(answer.starts_with("HTTP/1.1 503"), "{answer}");
    }
    must(&node, &root, "maintenance/status", json!({})).await;
}

/// Method: of two tokens one is used all the time, until well after the other has ended.
#[tokio::test(flavor = "multi_thread")]
async fn a_token_ends_only_when_it_is_not_used() {
    let token_lifetime = Duration::from_secs(5);
    let node = Lone::start_as(1, settings_with(|it| it.token_lifetime = token_lifetime)).await;
    let (root, get) = (secured(&node).await, json!({ "key": "YQ==" }));
    must(&node, &root, "auth/user/add", json!({ "name": "idle", "password": "pw" })).await;
    let idle = sign_in(&node, "idle", "pw").await.unwrap();
    let began = Instant::now();
    while began.elapsed() < token_lifetime + Duration::from_secs(2) {
        must(&node, &root, "kv/range", get.clone()).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(ask(&node, &idle, "kv/range", get).await.contains("invalid auth token"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_that_is_in_use_on_one_node_stays_valid_on_another() {
    let token_lifetime = Duration::from_secs(8);
    let map_bytes = [polyraft::StorageConfig::default().state_map_bytes; 2];
    let [first, other] =
        Lone::pair_as(map_bytes, settings_with(|it| it.token_lifetime = token_lifetime)).await;
    let (root, get) = (secured(&first).await, json!({ "key": "YQ==" }));
    must(&first, &root, "auth/user/add", json!({ "name": "idle", "password": "pw" })).await;
    let idle = sign_in(&first, "idle", "pw").await.unwrap();
    let began = Instant::now();
    while began.elapsed() < token_lifetime + Duration::from_secs(2) {
        must(&first, &root, "kv/range", get.clone()).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    must(&other, &root, "kv/range", get.clone()).await;
    assert!(ask(&other, &idle, "kv/range", get).await.contains("invalid auth token"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_reaches_its_keyspace_while_that_has_no_authentication() {
    let keyspace_by_user = [("ann".to_owned(), "a".to_owned())].into();
    let node = Lone::start_as(1, settings_with(|it| it.keyspace_by_user = keyspace_by_user)).await;
    serving(&node).await;
    node.instance.node().add_group("a", []).await.unwrap();
    let until = Instant::now() + DEADLINE;
    let token = loop {
        match sign_in(&node, "ann", "pw").await {
            Some(token) => break token,
            None => assert!(Instant::now() < until, "ann gets no token"),
        }
    };
    must(&node, &token, "kv/put", json!({ "key": "YQ==" })).await;
    for (keyspace, is_there) in [("a", true), ("default", false)] {
        let named = format!("polyraft-keyspace: {keyspace}\r\n");
        assert_eq!(
            post(&node, "kv/range", &named, r#"{"key":"YQ=="}"#).await.contains("kvs"),
            is_there
        );
    }
    assert!(
        ask(&node, "whose?", "kv/put", json!({ "key": "YQ==" }))
            .await
            .contains("invalid auth token")
    );
}

async fn with_first_root() -> Lone {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("hash");
    std::fs::write(&file, format!("\u{feff}{}\r\n", crate::FirstRoot::hash_of("pw"))).unwrap();
    Lone::start_as(1, settings_with(|it| it.root_hash_file = Some(file))).await
}

/// Method: authentication is switched off behind the server's back, as by the restore of a backup without it.
#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_that_loses_its_authentication_refuses_the_streams_and_requests_from_before() {
    let (node, until) = (with_first_root().await, Instant::now() + DEADLINE);
    while sign_in(&node, "root", "pw").await.is_none()
        || node.instance.node().cluster_version() < 15
    {
        assert!(Instant::now() < until, "root cannot sign in");
    }
    let (requests, sent) = tokio::sync::mpsc::channel(1);
    let mut client = WatchClient::new(node.channel().await);
    let mut stream = client.watch(ReceiverStream::new(sent)).await.unwrap().into_inner();

    let kind = Some(CommandKind::DisableAuth(Default::default()));
    let disable = Command { kind, certified_user: "root".into(), ..Command::default() };
    node.instance.node().group("default").unwrap().propose(disable.encode_to_vec()).await.unwrap();

    let request_union = Some(RequestUnion::CreateRequest(Default::default()));
    requests.send(WatchRequest { request_union }).await.unwrap();
    assert!(stream.message().await.unwrap_err().message().contains("no authentication yet"));
    let put = ask(&node, "", "kv/put", json!({ "key": "YQ==" })).await;
    assert!(!put.starts_with("HTTP/1.1 200"), "{put}");
}

#[tokio::test(flavor = "multi_thread")]
async fn with_a_first_root_none_of_many_first_requests_finds_a_keyspace_open() {
    let node = with_first_root().await;
    let until = Instant::now() + DEADLINE;
    let put = async || loop {
        let answer = ask(&node, "", "kv/put", json!({ "key": "YQ==" })).await;
        assert!(!answer.starts_with("HTTP/1.1 200") && Instant::now() < until, "{answer}");
        if answer.contains("user name is empty") {
            return;
        }
    };
    tokio::join!(put(), put(), put(), put());

    let root = sign_in(&node, "root", "pw").await.unwrap();
    must(&node, &root, "kv/put", json!({ "key": "YQ==" })).await;
    assert!(ask(&node, &root, "auth/disable", json!({})).await.contains("stays on"));
}
