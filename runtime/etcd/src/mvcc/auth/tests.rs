//! A keyspace with users, asked through its commands and queries.

use super::*;
use crate::auth::tokens::{proof_of, sign};
use crate::messages::etcdserverpb::request_op::Request;
use crate::messages::etcdserverpb::{
    AuthDisableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGrantPermissionRequest,
    AuthStatusRequest, AuthUserDeleteRequest, AuthUserGetRequest, AuthUserGrantRoleRequest,
    AuthUserRevokeRoleRequest, LeaseGrantRequest, PutRequest, RequestOp, TxnRequest,
};
use crate::messages::keyspace::answer::Kind as AnswerKind;
use crate::messages::keyspace::query::Kind as QueryKind;
use crate::messages::keyspace::{AddUser, AskCredentials, ChangePassword, Dump, EnableAuth};
use crate::mvcc::testing::{SCANNED, Store, put_request, range_request};

const SECRET: &[u8] = b"key";

fn add_user(name: &str) -> CommandKind {
    let password = Bytes::copy_from_slice(name.as_bytes());
    CommandKind::AddUser(AddUser { name: name.into(), password })
}

fn grant(user: &str, role: &str) -> CommandKind {
    CommandKind::GrantRole(AuthUserGrantRoleRequest { user: user.into(), role: role.into() })
}

fn enable() -> CommandKind {
    CommandKind::EnableAuth(EnableAuth { secret: SECRET.into() })
}

fn token(name: &str) -> String {
    sign(name, u64::MAX, name.as_bytes(), SECRET)
}

/// Authentication is on; `reader` may read `a` to `c` and write `b`.
fn guarded() -> Store {
    let mut store = Store::default();
    assert_eq!(store.command(enable()), Err(Refusal::NoRootUser));
    store.command(add_user(ROOT)).unwrap();
    assert_eq!(store.command(enable()), Err(Refusal::NoRootRole));
    store.command(grant(ROOT, ROOT)).unwrap();
    store.command(add_user("reader")).unwrap();
    store.command(CommandKind::AddRole(AuthRoleAddRequest { name: "r".into() })).unwrap();
    for (kind, key, range_end) in [(Type::Read, "a", "c"), (Type::Readwrite, "b", "")] {
        let (key, range_end) = (key.into(), range_end.into());
        let perm = Some(Permission { perm_type: kind.into(), key, range_end });
        let request = AuthRoleGrantPermissionRequest { name: "r".into(), perm };
        store.command(CommandKind::GrantPermission(request)).unwrap();
    }
    store.command(grant("reader", "r")).unwrap();
    store.command(enable()).unwrap();
    store.reopen();
    store
}

#[test]
fn users_may_do_what_their_roles_allow() {
    let mut store = guarded();
    assert_eq!(store.put_with(put_request(b"b", b"1")).unwrap_err(), Refusal::UserEmpty);
    store.token = "nonsense".into();
    assert_eq!(store.put_with(put_request(b"b", b"1")).unwrap_err(), Refusal::InvalidToken);
    store.token = token("reader");
    assert_eq!(store.put(b"b", b"1"), 2);
    assert_eq!(store.put_with(put_request(b"a", b"1")).unwrap_err(), Refusal::PermissionDenied);
    assert!(store.range(range_request(b"a", b"c")).is_ok());
    assert_eq!(store.range(range_request(b"a", b"d")).unwrap_err(), Refusal::PermissionDenied);
    let put = RequestOp { request: Some(Request::RequestPut(put_request(b"a", b"1"))) };
    let nested = TxnRequest { success: vec![put], ..TxnRequest::default() };
    let nested = RequestOp { request: Some(Request::RequestTxn(nested)) };
    let txn = TxnRequest { failure: vec![nested], ..TxnRequest::default() };
    assert_eq!(store.txn(txn), Err(Refusal::PermissionDenied));
    let ask = |name: &str| QueryKind::User(AuthUserGetRequest { name: name.into() });
    assert!(store.query(ask("reader")).is_ok());
    assert_eq!(store.query(ask(ROOT)), Err(Refusal::PermissionDenied));
    assert_eq!(store.command(add_user("x")), Err(Refusal::PermissionDenied));
    store.token = token(ROOT);
    assert_eq!(store.put(b"a", b"1"), 3);
}

#[test]
fn a_leased_put_needs_all_keys_of_its_lease_but_reads_one_for_each_permission() {
    let mut store = guarded();
    store.token = token(ROOT);
    let (key, range_end) = ("d".into(), "e".into());
    let perm = Some(Permission { perm_type: Type::Write.into(), key, range_end });
    let request = AuthRoleGrantPermissionRequest { name: "r".into(), perm };
    store.command(CommandKind::GrantPermission(request)).unwrap();
    store.command(CommandKind::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 60 })).unwrap();
    let mut put = |user: &str, key: &str| {
        store.token = token(user);
        SCANNED.set(0);
        let request = PutRequest { lease: 7, ..put_request(key.as_bytes(), b"") };
        store.put_with(request).map(|_| SCANNED.get())
    };
    for number in 0..100 {
        for user in [ROOT, "reader"] {
            assert!(put(user, &format!("d{number}")).unwrap() < 10, "{user} at {number}");
        }
    }
    put("reader", "b").unwrap();
    assert!(put("reader", "d").expect("the gap has no key") < 10);
    put(ROOT, "c").unwrap();
    assert_eq!(put("reader", "d"), Err(Refusal::PermissionDenied));
}

#[test]
fn a_change_holds_at_once_and_root_stays() {
    let mut store = guarded();
    store.token = token(ROOT);
    let role = "r".to_owned();
    store.command(CommandKind::DeleteRole(AuthRoleDeleteRequest { role })).unwrap();
    let (name, role) = (ROOT.to_owned(), ROOT.to_owned());
    let revoke = CommandKind::RevokeRole(AuthUserRevokeRoleRequest { name, role });
    assert_eq!(store.command(revoke), Err(Refusal::AuthManagement));
    let delete = |name: &str| CommandKind::DeleteUser(AuthUserDeleteRequest { name: name.into() });
    assert_eq!(store.command(delete(ROOT)), Err(Refusal::AuthManagement));
    assert_eq!(store.command(delete("nobody")), Err(Refusal::UserNotFound));
    let (name, password) = ("reader".to_owned(), "new".into());
    store.command(CommandKind::ChangePassword(ChangePassword { name, password })).unwrap();
    store.token = token("reader");
    assert_eq!(store.range(range_request(b"a", b"")).unwrap_err(), Refusal::InvalidToken);
    store.token = sign("reader", u64::MAX, b"new", SECRET);
    assert_eq!(store.range(range_request(b"a", b"")).unwrap_err(), Refusal::PermissionDenied);
    store.token = token(ROOT);
    store.command(CommandKind::DisableAuth(AuthDisableRequest {})).unwrap();
    store.token.clear();
    assert_eq!(store.put(b"a", b"1"), 2);
    assert!(store.query(QueryKind::AuthStatus(AuthStatusRequest {})).is_ok());
}

/// Goal: a snapshot takes users and roles along, for root alone. Method: the first piece of a dump.
#[test]
fn a_dump_has_users_and_roles() {
    let mut store = guarded();
    let dump = |after: &'static str| {
        QueryKind::Dump(Dump { revision: 1, after: after.into(), ..Dump::default() })
    };
    store.token = token("reader");
    assert_eq!(store.query(dump("")), Err(Refusal::PermissionDenied));
    store.token = token(ROOT);
    let AnswerKind::Dumped(piece) = store.query(dump("")).unwrap() else { panic!("no piece") };
    let auth = piece.auth.unwrap();
    let users = auth.users.iter().map(|user| (&user.name[..], &user.password[..], &user.roles[..]));
    let roles = ["r".to_owned(), ROOT.to_owned()];
    assert_eq!(
        users.collect::<Vec<_>>(),
        [(&b"reader"[..], &b"reader"[..], &roles[..1]), (b"root", b"root", &roles[1..])]
    );
    assert_eq!((auth.is_enabled, auth.roles.len(), auth.roles[0].permissions.len()), (true, 1, 2));
    let AnswerKind::Dumped(next) = store.query(dump("a")).unwrap() else { panic!("no piece") };
    assert_eq!(next.auth, None);
}

/// Goal: a clock that was once far ahead locks nobody out. Method: a log whose time is past the token's end.
#[test]
fn a_proof_counts_whatever_time_the_log_has() {
    let mut store = guarded();
    let token = sign(ROOT, 1_000, ROOT.as_bytes(), SECRET);
    (store.time_ms, store.token) = (86_400_000, token.clone());
    assert_eq!(store.put_with(put_request(b"a", b"1")).unwrap_err(), Refusal::InvalidToken);
    (store.token, store.proof) = (String::new(), proof_of(&token));
    assert_eq!(store.put(b"a", b"1"), 2);
    let (name, password) = (ROOT.to_owned(), "new".into());
    store.command(CommandKind::ChangePassword(ChangePassword { name, password })).unwrap();
    assert_eq!(store.put_with(put_request(b"a", b"1")).unwrap_err(), Refusal::InvalidToken);
}

#[test]
fn a_user_without_a_password_gets_one_only_from_old_commands() {
    for (is_old, stored) in [(false, ""), (true, "new")] {
        let mut store = Store { token: token(ROOT), is_old, ..guarded() };
        let name = || "c".to_owned();
        store.command(CommandKind::AddUser(AddUser { name: name(), password: "".into() })).unwrap();
        let change = ChangePassword { name: name(), password: "new".into() };
        store.command(CommandKind::ChangePassword(change)).unwrap();
        let asked = QueryKind::Credentials(AskCredentials { name: name() });
        let Ok(AnswerKind::Credentials(known)) = store.query(asked) else { panic!("none") };
        assert_eq!(known.password, stored);
    }
}
