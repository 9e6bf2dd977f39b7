//! Sessions, driven as a connection drives them.

use super::*;
use crate::security::testing::{ScramClient, change, encoded_user, field, grant, set_password};
use crate::security::{Resource, Right, Scope, UserChange};

const PEER: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 1);

/// Each may read the topics that begin with its name. `cert` has no password.
fn users() -> Arc<Users> {
    let user = |name: &str, password| {
        (name.to_owned(), encoded_user(password, &[grant(Right::Read, Scope::Topics, name)]))
    };
    Arc::new(Users::from([user("ann", Some("pencil")), user("cert", None)]))
}

fn handshake(session: &mut Session, version: i16, mechanism: &str) -> SaslHandshakeResponse {
    session.handshake(version, SaslHandshakeRequest { mechanism: mechanism.to_owned() })
}

fn send(session: &mut Session, users: &Users, token: impl Into<Bytes>) -> SaslAuthenticateResponse {
    session.authenticate(users, SaslAuthenticateRequest { auth_bytes: token.into() })
}

/// A session over TLS that has chosen its mechanism.
fn begun(version: i16, mechanism: &str) -> Session {
    let mut session = Session::new(PEER, true, None);
    assert_eq!(handshake(&mut session, version, mechanism).error_code, ErrorCode::NONE);
    session
}

fn scram(
    users: &Users,
    hash: Hash,
    name: &str,
    password: &str,
) -> (Session, SaslAuthenticateResponse) {
    let (mut session, client) =
        (begun(1, hash.mechanism()), ScramClient::new(hash, name, password));
    let challenge = send(&mut session, users, client.first());
    assert_eq!(challenge.error_code, ErrorCode::NONE);
    assert!(!session.is_authenticated() && !session.expects_raw_token());
    let (last, expected) = client.last(&challenge.auth_bytes);
    let answer = send(&mut session, users, last);
    assert_eq!(answer.auth_bytes == expected, session.is_authenticated());
    assert_ne!(session.has_failed(), session.is_authenticated());
    (session, answer)
}

fn may_read(session: &mut Session, users: &Arc<Users>, topic: &str) -> Option<bool> {
    Some(session.caller(users, String::new())?.may(Right::Read, Resource::Topic(topic)))
}

#[test]
fn both_scram_mechanisms_give_the_users_grants() {
    let mut users = users();
    set_password(Arc::make_mut(&mut users), "a=b,ü", "pass, wörd=");
    for hash in [Hash::Sha256, Hash::Sha512] {
        let (mut session, answer) = scram(&users, hash, "ann", "pencil");
        assert_eq!((answer.error_code, answer.session_lifetime_ms), (ErrorCode::NONE, 0));
        assert_eq!(may_read(&mut session, &users, "ann.1"), Some(true));
        assert_eq!(may_read(&mut session, &users, "cert"), Some(false));
        assert!(scram(&users, hash, "a=b,ü", "pass, wörd=").0.is_authenticated());
    }
}

#[test]
fn an_unknown_user_fails_like_a_wrong_password() {
    let users = users();
    let (mut session, wrong) = scram(&users, Hash::Sha256, "ann", "pen");
    assert_eq!(wrong.error_code, ErrorCode::SASL_AUTHENTICATION_FAILED);
    assert_eq!(may_read(&mut session, &users, "ann"), None);
    for (name, password) in [("bob", "pencil"), ("cert", "pencil"), ("cert", ""), ("ann", "")] {
        assert_eq!(scram(&users, Hash::Sha256, name, password).1, wrong);
        assert_eq!(send(&mut begun(1, "PLAIN"), &users, format!("\0{name}\0{password}")), wrong);
    }
    assert_eq!(scram(&Users::new(), Hash::Sha512, "ann", "pencil").1, wrong);
}

#[test]
fn an_unknown_users_salt_is_as_stable_and_as_unique_as_a_real_one() {
    let salt = |users: &Users, hash: Hash, name| {
        let first = ScramClient::new(hash, name, "").first();
        let challenge = send(&mut begun(1, hash.mechanism()), users, first).auth_bytes;
        let challenge = str::from_utf8(&challenge).unwrap();
        assert_eq!((field(challenge, "s=").len(), field(challenge, "i=")), (44, "4096"));
        field(challenge, "s=").to_owned()
    };
    let mut users = Users::new();
    set_password(&mut users, "ann", "pencil");
    let decoy = salt(&users, Hash::Sha256, "bob");
    for (hash, name) in [(Hash::Sha512, "bob"), (Hash::Sha256, "eve"), (Hash::Sha256, "ann")] {
        assert_ne!(salt(&users, hash, name), decoy);
    }
    set_password(&mut users, "al", "pencil");
    change(&mut users, "ann", UserChange::Remove);
    assert_eq!(salt(&users, Hash::Sha256, "bob"), decoy, "after all users were replaced");
    assert_ne!(salt(&self::users(), Hash::Sha256, "bob"), decoy, "in another cluster");
}

#[test]
fn a_proof_fits_neither_another_connection_nor_a_later_password() {
    let (mut users, client) = (users(), ScramClient::new(Hash::Sha256, "ann", "pencil"));
    let [mut one, mut other] = [(); 2].map(|()| begun(1, "SCRAM-SHA-256"));
    let (last, _) = client.last(&send(&mut one, &users, client.first()).auth_bytes);
    send(&mut other, &users, client.first());
    send(&mut other, &users, last.clone());
    set_password(Arc::make_mut(&mut users), "ann", "pen");
    send(&mut one, &users, last);
    assert!(one.has_failed() && other.has_failed());
}

#[test]
fn plain_is_offered_only_over_tls() {
    let mut session = Session::new(PEER, false, None);
    let answer = handshake(&mut session, 1, "PLAIN");
    assert_eq!(answer.error_code, ErrorCode::UNSUPPORTED_SASL_MECHANISM);
    assert_eq!(answer.mechanisms, ["SCRAM-SHA-256", "SCRAM-SHA-512"]);
    assert!(session.has_failed());
    let answer = handshake(&mut Session::new(PEER, true, None), 1, "GSSAPI");
    assert_eq!(answer.error_code, ErrorCode::UNSUPPORTED_SASL_MECHANISM);
    assert_eq!(answer.mechanisms, ["SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN"]);
}

#[test]
fn plain_takes_exactly_a_name_and_its_password() {
    let users = users();
    for (token, passes) in [
        (&b"\0ann\0pencil"[..], true),
        (b"ann\0ann\0pencil", true),
        (b"cert\0ann\0pencil", false),
        (b"\0ann\0pencil\0", false),
        (b"ann\0pencil", false),
        (b"\0ann\0\xff", false),
        (b"", false),
    ] {
        let mut session = begun(1, "PLAIN");
        let answer = send(&mut session, &users, token);
        assert_eq!(answer.error_code == ErrorCode::NONE, passes, "{token:?}");
        assert_eq!(may_read(&mut session, &users, "ann"), passes.then_some(true), "{token:?}");
    }
    let long =
        send(&mut begun(1, "PLAIN"), &users, format!("\0ann\0{}", "x".repeat(TOKEN_BYTES_MAX)));
    assert!(long.error_message.unwrap().contains(&format!("at most {TOKEN_BYTES_MAX} bytes")));
}

#[test]
fn a_handshake_of_version_0_is_followed_by_raw_tokens() {
    let (users, client) = (users(), ScramClient::new(Hash::Sha512, "ann", "pencil"));
    let mut session = begun(0, "SCRAM-SHA-512");
    let (last, expected) = client.last(&session.raw_token(&users, client.first()).unwrap());
    assert!(session.expects_raw_token());
    assert_eq!(session.raw_token(&users, last), Some(expected));
    assert!(session.is_authenticated() && !session.expects_raw_token());

    assert_eq!(begun(0, "PLAIN").raw_token(&users, "\0ann\0pencil".into()), Some(Bytes::new()));
    for (version, token) in [(0, "\0ann\0pen"), (1, "\0ann\0pencil")] {
        let mut session = begun(version, "PLAIN");
        assert_eq!(session.raw_token(&users, token.into()), None);
        assert!(session.has_failed());
    }
}

#[test]
fn a_request_out_of_order_ends_only_a_session_without_a_user() {
    let (users, illegal) = (users(), ErrorCode::ILLEGAL_SASL_STATE);
    let mut early = Session::new(PEER, true, None);
    assert_eq!(may_read(&mut early, &users, "ann"), None);
    assert_eq!(send(&mut early, &users, "\0ann\0pencil").error_code, illegal);
    assert_eq!(handshake(&mut early, 1, "PLAIN").error_code, illegal, "a failure is final");
    let mut twice = begun(1, "PLAIN");
    assert_eq!(handshake(&mut twice, 1, "PLAIN").error_code, illegal);
    assert!(early.has_failed() && twice.has_failed());
    for mut session in [Session::open(PEER), scram(&users, Hash::Sha256, "ann", "pencil").0] {
        assert_eq!(handshake(&mut session, 1, "SCRAM-SHA-256").error_code, illegal);
        assert_eq!(send(&mut session, &users, "").error_code, illegal);
        assert_eq!(may_read(&mut session, &users, "ann"), Some(true));
    }
}

#[test]
fn changed_grants_count_at_once() {
    let mut users = users();
    let (mut session, _) = scram(&users, Hash::Sha256, "ann", "pencil");
    let all = grant(Right::Read, Scope::Topics, "");
    assert_eq!(may_read(&mut session, &users, "other"), Some(false));
    change(Arc::make_mut(&mut users), "ann", UserChange::Grant(all.clone()));
    assert_eq!(may_read(&mut session, &users, "other"), Some(true));
    change(Arc::make_mut(&mut users), "ann", UserChange::Revoke(all));
    assert_eq!(may_read(&mut session, &users, "other"), Some(false));
}

#[test]
fn a_session_ends_with_its_user_or_its_password() {
    let before = users();
    let changes: [fn(&mut Users); 3] = [
        |users| drop(users.remove("ann")),
        |users| set_password(users, "ann", "pen"),
        |users| drop(users.insert("ann".into(), encoded_user(None, &[]))),
    ];
    for change in changes {
        let (mut session, _) = scram(&before, Hash::Sha512, "ann", "pencil");
        let mut after = Users::clone(&before);
        change(&mut after);
        assert_eq!(may_read(&mut session, &Arc::new(after), "ann"), None);
        assert!(session.has_failed());
        assert_eq!(may_read(&mut session, &before, "ann"), None);
    }
}

#[test]
fn a_certificate_has_its_users_grants_whatever_the_password() {
    let mut session = Session::new(PEER, true, Some("cert".into()));
    assert!(session.is_authenticated());
    assert_eq!(may_read(&mut session, &Arc::default(), "cert"), Some(false), "not yet a user");
    let mut users = users();
    assert_eq!(may_read(&mut session, &users, "cert"), Some(true));
    set_password(Arc::make_mut(&mut users), "cert", "pen");
    assert_eq!(may_read(&mut session, &users, "cert"), Some(true));
    Arc::make_mut(&mut users).remove("cert");
    assert_eq!(may_read(&mut session, &users, "cert"), None);
}

#[test]
fn sasl_replaces_the_certificates_user() {
    let users = users();
    for (token, expected) in [("\0ann\0pencil", Some(true)), ("\0ann\0pen", None)] {
        let mut session = Session::new(PEER, true, Some("cert".into()));
        assert_eq!(may_read(&mut session, &users, "cert"), Some(true));
        handshake(&mut session, 1, "PLAIN");
        assert_eq!(may_read(&mut session, &users, "cert"), None);
        send(&mut session, &users, token);
        assert_eq!(may_read(&mut session, &users, "ann"), expected);
        assert_ne!(may_read(&mut session, &users, "cert"), Some(true));
    }
}
