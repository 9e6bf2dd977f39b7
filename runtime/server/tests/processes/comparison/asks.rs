//! Random calls of etcd's clients.

use bytes::Bytes;
use polyraft_server::messages::authpb::Permission;
use polyraft_server::messages::etcdserverpb::request_op::Request as Op;
use polyraft_server::messages::etcdserverpb::*;
use proptest::prelude::*;

/// One call.
#[derive(Debug, Clone)]
pub enum Ask {
    Range(RangeRequest),
    Put(PutRequest),
    Delete(DeleteRangeRequest),
    Txn(TxnRequest),
    Compact(CompactionRequest),
    Grant(LeaseGrantRequest),
    Revoke(LeaseRevokeRequest),
    KeepAlive(LeaseKeepAliveRequest),
    TimeToLive(LeaseTimeToLiveRequest),
    Leases,
    /// Up to two writes to the first key that is watched, which come last.
    Watch(WatchCreateRequest),
    AddUser(AuthUserAddRequest),
    DeleteUser(AuthUserDeleteRequest),
    User(AuthUserGetRequest),
    Users,
    GrantRole(AuthUserGrantRoleRequest),
    RevokeRole(AuthUserRevokeRoleRequest),
    AddRole(AuthRoleAddRequest),
    DeleteRole(AuthRoleDeleteRequest),
    Role(AuthRoleGetRequest),
    Roles,
    Allow(AuthRoleGrantPermissionRequest),
    Disallow(AuthRoleRevokePermissionRequest),
    /// One of the first four, through the gateway.
    AsJson(Box<Ask>),
    /// A call of the gateway, of which only the refusal is compared.
    Guarded(&'static str, &'static str),
    /// A lock that one lease takes, another one waits for, and both give back.
    Lock([i64; 2]),
    /// A campaign with this lease, a proclamation, and a resignation.
    Elect(i64),
}

/// The leases that there may be: 1 to this.
const LEASES: i64 = 4;
/// Seconds of a lease: more than a run takes; and too many.
const LEASE_SECONDS: [i64; 2] = [100_000, 10_000_000_000];
/// Calls whose answers differ between any two clusters, with bodies that change nothing.
const GUARDED: [(&str, &str); 17] = [
    ("maintenance/status", "{}"),
    ("maintenance/alarm", "{}"),
    ("maintenance/alarm", r#"{"action":"DEACTIVATE","alarm":"NOSPACE"}"#),
    ("maintenance/hash", "{}"),
    ("maintenance/hashkv", "{}"),
    ("maintenance/defragment", "{}"),
    ("maintenance/snapshot", "{}"),
    ("maintenance/downgrade", r#"{"action":"VALIDATE","version":"1.0"}"#),
    ("maintenance/transfer-leadership", r#"{"targetID":99}"#),
    ("cluster/member/list", "{}"),
    ("auth/status", "{}"),
    ("auth/enable", "{}"),
    ("auth/authenticate", r#"{"name":"ann","password":"guess"}"#),
    ("auth/user/add", r#"{"name":"ann","options":{"no_password":true}}"#),
    ("auth/user/changepw", r#"{"name":"nobody","password":"x"}"#),
    ("auth/user/delete", r#"{"name":"root"}"#),
    ("lease/leases", "{}"),
];
/// The users and roles that there may be.
pub const NAMES: [&str; 3] = ["ann", "bob", "eve"];
/// Of every user.
pub const PASSWORD: &str = "secret";

fn key() -> impl Strategy<Value = Bytes> {
    prop_oneof![
        1 => Just(Bytes::new()),
        30 => proptest::collection::vec(
            prop_oneof![Just(0u8), Just(b'a'), Just(b'b'), Just(0xFF)], 1..3
        ).prop_map(Bytes::from),
    ]
}

fn end() -> impl Strategy<Value = Bytes> {
    prop_oneof![2 => Just(Bytes::new()), 1 => Just(Bytes::from_static(&[0])), 2 => key()]
}

/// How many revisions before the current one, or after it if negative; 0 stands for no revision.
fn back() -> impl Strategy<Value = i64> {
    prop_oneof![4 => Just(0i64), 3 => -1i64..30]
}

fn range() -> impl Strategy<Value = RangeRequest> {
    let filters = (back(), back(), back(), back());
    (key(), end(), -1i64..5, back(), 0i32..3, 0i32..5, any::<(bool, bool)>(), filters).prop_map(
        |(key, range_end, limit, revision, sort_order, sort_target, flags, filters)| RangeRequest {
            key,
            range_end,
            limit,
            revision,
            sort_order,
            sort_target,
            serializable: false,
            keys_only: flags.0,
            count_only: flags.0 && flags.1,
            min_mod_revision: filters.0,
            max_mod_revision: filters.1,
            min_create_revision: filters.2,
            max_create_revision: filters.3,
        },
    )
}

fn put() -> impl Strategy<Value = PutRequest> {
    let rarely = || prop::bool::weighted(0.05);
    let lease = prop_oneof![3 => Just(0), 1 => 1..=LEASES];
    (key(), key(), lease, any::<bool>(), rarely(), rarely()).prop_map(
        |(key, value, lease, prev_kv, ignore_value, ignore_lease)| PutRequest {
            key,
            value: if ignore_value && prev_kv { Bytes::new() } else { value },
            lease: if ignore_lease && prev_kv { 0 } else { lease },
            prev_kv,
            ignore_value,
            ignore_lease,
        },
    )
}

fn delete() -> impl Strategy<Value = DeleteRangeRequest> {
    (key(), end(), any::<bool>()).prop_map(|(key, range_end, prev_kv)| DeleteRangeRequest {
        key,
        range_end,
        prev_kv,
    })
}

fn compare() -> impl Strategy<Value = Compare> {
    use compare::TargetUnion::{CreateRevision, Lease, ModRevision, Value, Version};
    let union = prop_oneof![
        (0i64..4).prop_map(|n| Some(Version(n))),
        back().prop_map(|n| Some(CreateRevision(n))),
        back().prop_map(|n| Some(ModRevision(n))),
        key().prop_map(|value| Some(Value(value))),
        (0i64..2).prop_map(|n| Some(Lease(n))),
        Just(None),
    ];
    (
        0i32..4,
        0i32..5,
        any::<bool>(),
        key(),
        prop_oneof![3 => Just(Bytes::new()), 1 => end()],
        union,
    )
        .prop_map(|(result, target, matching, key, range_end, union)| Compare {
            result,
            target: match &union {
                Some(Version(_)) if matching => 0,
                Some(CreateRevision(_)) if matching => 1,
                Some(ModRevision(_)) if matching => 2,
                Some(Value(_)) if matching => 3,
                Some(Lease(_)) if matching => 4,
                _ => target,
            },
            key,
            range_end,
            target_union: union,
        })
}

fn op() -> impl Strategy<Value = RequestOp> {
    let leaf = prop_oneof![
        3 => range().prop_map(Op::RequestRange),
        // etcd's process ends if an operation before it has deleted the key whose value is to stay.
        4 => put().prop_map(|put| Op::RequestPut(PutRequest {
            ignore_value: false,
            ignore_lease: false,
            ..put
        })),
        2 => delete().prop_map(Op::RequestDeleteRange),
    ]
    .prop_map(|request| RequestOp { request: Some(request) });
    leaf.prop_recursive(2, 8, 3, |inner| {
        txn_of(inner).prop_map(|txn| RequestOp { request: Some(Op::RequestTxn(txn)) })
    })
}

fn txn_of(op: impl Strategy<Value = RequestOp> + Clone) -> impl Strategy<Value = TxnRequest> {
    (
        proptest::collection::vec(compare(), 0..3),
        proptest::collection::vec(op.clone(), 0..4),
        proptest::collection::vec(op, 0..4),
    )
        .prop_map(|(compare, success, failure)| TxnRequest { compare, success, failure })
}

fn watch() -> impl Strategy<Value = WatchCreateRequest> {
    (key(), end(), back(), 0i32..3, any::<bool>(), 0i64..2).prop_map(
        |(key, range_end, start_revision, filter, prev_kv, watch_id)| WatchCreateRequest {
            key,
            range_end,
            start_revision: start_revision.max(0),
            // None, no puts, or no deletes.
            filters: (filter > 0).then_some(filter - 1).into_iter().collect(),
            prev_kv,
            watch_id,
            ..WatchCreateRequest::default()
        },
    )
}

/// What concerns data.
pub fn data() -> impl Strategy<Value = Ask> {
    let id = || 1..=LEASES;
    let ttl = prop_oneof![9 => Just(LEASE_SECONDS[0]), 1 => Just(LEASE_SECONDS[1])];
    prop_oneof![
        20 => range().prop_map(Ask::Range),
        25 => put().prop_map(Ask::Put),
        8 => delete().prop_map(Ask::Delete),
        40 => txn_of(op().boxed()).prop_map(Ask::Txn),
        1 => (-1i64..40).prop_map(|revision| Ask::Compact(CompactionRequest { revision, physical: false })),
        4 => (id(), ttl).prop_map(|(id, ttl)| Ask::Grant(LeaseGrantRequest { id, ttl })),
        1 => id().prop_map(|id| Ask::Revoke(LeaseRevokeRequest { id })),
        2 => id().prop_map(|id| Ask::KeepAlive(LeaseKeepAliveRequest { id })),
        3 => (id(), any::<bool>()).prop_map(|(id, keys)| Ask::TimeToLive(LeaseTimeToLiveRequest { id, keys })),
        1 => Just(Ask::Leases),
        4 => watch().prop_map(Ask::Watch),
        12 => prop_oneof![
            range().prop_map(Ask::Range),
            put().prop_map(Ask::Put),
            delete().prop_map(Ask::Delete),
            txn_of(op().boxed()).prop_map(Ask::Txn),
        ].prop_map(|ask| Ask::AsJson(Box::new(ask))),
        1 => id().prop_map(|id| Ask::Lock([id, id % LEASES + 1])),
        1 => id().prop_map(Ask::Elect),
    ]
}

/// Every call that [`data`] and [`permissions`] leave out, but for changes of members and the end of authentication.
pub fn guarded() -> impl Iterator<Item = Ask> {
    GUARDED.into_iter().map(|(call, body)| Ask::Guarded(call, body))
}

/// What concerns users, but for their number.
pub fn permissions() -> impl Strategy<Value = Ask> {
    let name = || proptest::sample::select(&NAMES[..]).prop_map(str::to_owned);
    // Ranges that mean something: older releases of etcd do not refuse the others.
    let permission = (0i32..3, key(), end())
        .prop_filter("a range", |(_, key, end)| {
            !key.is_empty() && (end.is_empty() || end == "\0" || key < end)
        })
        .prop_map(|(perm_type, key, range_end)| Permission { perm_type, key, range_end });
    prop_oneof![
        1 => name().prop_map(|name| Ask::User(AuthUserGetRequest { name })),
        1 => Just(Ask::Users),
        1 => (name(), name()).prop_map(|(user, role)| Ask::GrantRole(AuthUserGrantRoleRequest { user, role })),
        1 => (name(), name()).prop_map(|(name, role)| Ask::RevokeRole(AuthUserRevokeRoleRequest { name, role })),
        1 => name().prop_map(|name| Ask::AddRole(AuthRoleAddRequest { name })),
        1 => name().prop_map(|role| Ask::DeleteRole(AuthRoleDeleteRequest { role })),
        1 => name().prop_map(|role| Ask::Role(AuthRoleGetRequest { role })),
        1 => Just(Ask::Roles),
        4 => (name(), permission).prop_map(|(name, perm)| {
            Ask::Allow(AuthRoleGrantPermissionRequest { name, perm: Some(perm) })
        }),
        1 => (name(), key(), end()).prop_map(|(role, key, range_end)| {
            Ask::Disallow(AuthRoleRevokePermissionRequest { role, key, range_end })
        }),
    ]
}

/// Whether a keyspace may judge otherwise who may ask this. etcd's answer about a range that ends before it begins depends on
/// the order of the permissions.
pub fn may_differ(ask: &Ask) -> bool {
    match ask {
        Ask::Range(range) => is_odd(&range.key, &range.range_end),
        Ask::Delete(range) => is_odd(&range.key, &range.range_end),
        Ask::Watch(watch) => is_odd(&watch.key, &watch.range_end),
        Ask::Txn(txn) => has_odd(txn),
        Ask::AsJson(ask) => may_differ(ask),
        _ => false,
    }
}

fn is_odd(key: &Bytes, end: &Bytes) -> bool {
    !end.is_empty() && end != "\0" && end <= key
}

fn has_odd(txn: &TxnRequest) -> bool {
    let is_odd_op = |op: &RequestOp| match &op.request {
        Some(Op::RequestRange(range)) => is_odd(&range.key, &range.range_end),
        Some(Op::RequestDeleteRange(range)) => is_odd(&range.key, &range.range_end),
        Some(Op::RequestTxn(nested)) => has_odd(nested),
        Some(Op::RequestPut(_)) | None => false,
    };
    txn.compare.iter().any(|compare| is_odd(&compare.key, &compare.range_end))
        || txn.success.iter().chain(&txn.failure).any(is_odd_op)
}

/// Users come and go.
pub fn users() -> impl Strategy<Value = Ask> {
    let name = || proptest::sample::select(&NAMES[..]).prop_map(str::to_owned);
    prop_oneof![
        name().prop_map(|name| Ask::AddUser(AuthUserAddRequest {
            name,
            password: PASSWORD.to_owned(),
            ..AuthUserAddRequest::default()
        })),
        name().prop_map(|name| Ask::DeleteUser(AuthUserDeleteRequest { name })),
    ]
}

/// Replaces the distances from the current revision by revisions.
pub fn settle(ask: &mut Ask, current: i64) {
    match ask {
        Ask::Range(range) => settle_range(range, current),
        Ask::Txn(txn) => settle_txn(txn, current),
        Ask::AsJson(ask) => settle(ask, current),
        Ask::Compact(compact) => compact.revision = current - compact.revision,
        Ask::Watch(watch) if watch.start_revision != 0 => {
            watch.start_revision = (current - watch.start_revision).max(1);
        }
        _ => {}
    }
}

fn settle_range(range: &mut RangeRequest, current: i64) {
    for revision in [
        &mut range.revision,
        &mut range.min_mod_revision,
        &mut range.max_mod_revision,
        &mut range.min_create_revision,
        &mut range.max_create_revision,
    ] {
        if *revision != 0 {
            *revision = current - *revision;
        }
    }
}

fn settle_txn(txn: &mut TxnRequest, current: i64) {
    use compare::TargetUnion::{CreateRevision, ModRevision};
    for compare in &mut txn.compare {
        if let Some(CreateRevision(n) | ModRevision(n)) = &mut compare.target_union {
            *n = if *n == 0 { 0 } else { current - *n };
        }
    }
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut op.request {
            Some(Op::RequestRange(range)) => settle_range(range, current),
            Some(Op::RequestTxn(nested)) => settle_txn(nested, current),
            _ => {}
        }
    }
}
