//! Goal: no deletion or put fills a disk. Method: real nodes with the smallest map for their state.

use std::time::Duration;

use polyraft::NodeId;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::api::{Lone, SMALL_MAP_BYTES};
use super::sizes::{DEADLINE, delete_all, filled, op, under_k};
use crate::keyspace::additions;
use crate::keyspace::deletions::{admit_leases, admit_tight, check_short, flushed};
use crate::keyspace::handle::KeyspaceHandle;
use crate::messages::authpb::{Permission, permission};
use crate::messages::etcdserverpb::auth_client::AuthClient;
use crate::messages::etcdserverpb::kv_client::KvClient;
use crate::messages::etcdserverpb::lease_client::LeaseClient;
use crate::messages::etcdserverpb::request_op::Request;
use crate::messages::etcdserverpb::*;
use crate::messages::keyspace::Space;
use crate::messages::keyspace::command::Kind as CommandKind;
use crate::routing::keyspaces::Keyspaces;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

fn keyspace(node: &Lone, name: &str) -> KeyspaceHandle {
    let node = node.instance.node();
    Keyspaces::new(node.clone(), [].into()).own(node.group(name).unwrap())
}

/// A node with values of which a page holds few, and too many to delete at once.
async fn nearly_half_full() -> (Lone, KvClient<Channel>) {
    let node = Lone::small().await;
    let kv = filled(&node, 16_000, 1_000).await;
    assert!(flushed(keyspace(&node, "default").group(), DEADLINE).await);
    (node, kv)
}

#[track_caller]
fn assert_refused(refused: Status, cure: &str) {
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    assert!(refused.message().contains(cure), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_without_room_is_refused_and_goes_in_parts() {
    let (node, mut kv) = nearly_half_full().await;
    let success = vec![op(Request::RequestDeleteRange(delete_all(false)))];
    let in_txn = kv.txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap_err();
    assert_refused(in_txn, "compact after each");
    assert_refused(kv.delete_range(delete_all(false)).await.unwrap_err(), "compact after each");
    for end in (2_000..=16_000).step_by(2_000) {
        let part =
            DeleteRangeRequest { range_end: format!("k{end:05}").into(), ..delete_all(false) };
        let deleted = kv.delete_range(part).await.unwrap().into_inner();
        assert_eq!(deleted.deleted, 2_000);
        let revision = deleted.header.unwrap().revision;
        kv.compact(CompactionRequest { revision, physical: true }).await.unwrap();
    }
    node.instance.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_deletion_of_a_user_who_may_not_read_is_measured() {
    let (node, _) = nearly_half_full().await;
    let mut auth = AuthClient::new(node.channel().await);
    auth.role_add(AuthRoleAddRequest { name: "writer".into() }).await.unwrap();
    let (perm_type, key, range_end) = (permission::Type::Write.into(), "k".into(), "l".into());
    let (name, perm) = ("writer".into(), Some(Permission { perm_type, key, range_end }));
    auth.role_grant_permission(AuthRoleGrantPermissionRequest { name, perm }).await.unwrap();
    for name in ["root", "writer"] {
        let user =
            AuthUserAddRequest { name: name.into(), password: "a".into(), ..Default::default() };
        auth.user_add(user).await.unwrap();
        let grant = AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
        auth.user_grant_role(grant).await.unwrap();
    }
    auth.auth_enable(AuthEnableRequest {}).await.unwrap();
    let mut writer = keyspace(&node, "default");
    writer.caller.user = "writer".to_owned();
    let deletion = CommandKind::DeleteRange(delete_all(false));
    assert_refused(writer.write(deletion).await.err().unwrap(), "compact after each");
    node.instance.stop().await;
}

/// Method: the disk is reported as short of space, and the keyspace grows by puts.
#[tokio::test(flavor = "multi_thread")]
async fn on_a_short_disk_a_keyspace_that_has_grown_must_be_compacted() {
    let node = Lone::start(1).await;
    let mut kv = filled(&node, 0, 1).await;
    let keyspace = keyspace(&node, "default");
    let short =
        |mebibytes: u64| Space { room_bytes: mebibytes << 20, is_short: true, unflushed_bytes: 0 };
    assert_refused(check_short(&keyspace, short(7), false).await.unwrap_err(), "delete a range");
    check_short(&keyspace, short(7), true).await.unwrap();
    filled(&node, 1, 1 << 20).await;
    assert_refused(check_short(&keyspace, short(50), false).await.unwrap_err(), "then go on");
    check_short(&keyspace, short(50), true).await.unwrap();
    filled(&node, 2, 1 << 20).await;
    assert_refused(check_short(&keyspace, short(50), true).await.unwrap_err(), "then go on");
    let deleted = kv.delete_range(delete_all(false)).await.unwrap().into_inner();
    let revision = deleted.header.unwrap().revision;
    kv.compact(CompactionRequest { revision, physical: true }).await.unwrap();
    check_short(&keyspace, short(50), false).await.unwrap();
    node.instance.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn on_a_tight_disk_a_deletion_sees_the_room_that_earlier_ones_have_left() {
    let node = Lone::small().await;
    filled(&node, 1, 1).await;
    let keyspace = keyspace(&node, "default");
    let first = admit_tight(&keyspace).await.unwrap();
    let deletion = keyspace.write(CommandKind::DeleteRange(delete_all(false)));
    assert!(timeout(4 * POLL_INTERVAL, deletion).await.is_err(), "it waits for the first");
    filled(&node, 3, 1 << 20).await;
    drop(first);
    let (_, space) = admit_tight(&keyspace).await.unwrap();
    assert!(space.room_bytes < SMALL_MAP_BYTES - (1 << 20), "{space:?}");
    node.instance.stop().await;
}

/// Method: a quarter of the room is enough for some 2,600 keys.
#[tokio::test(flavor = "multi_thread")]
async fn leases_end_together_only_as_far_as_the_room_goes() {
    let node = Lone::small().await;
    let (mut kv, keyspace) = (filled(&node, 0, 1).await, keyspace(&node, "default"));
    while !keyspace.commons().has_proofs() {
        sleep(POLL_INTERVAL).await;
    }
    let mut leases = LeaseClient::new(node.channel().await);
    for (lease, hundreds) in [(1, 10), (2, 10), (3, 10), (4, 10), (5, 40)] {
        leases.lease_grant(LeaseGrantRequest { id: lease, ttl: 600 }).await.unwrap();
        for hundred in 0..hundreds {
            let put = |key| {
                let key = format!("k{lease} {hundred} {key}").into();
                op(Request::RequestPut(PutRequest { key, lease, ..PutRequest::default() }))
            };
            let success = (0..100).map(put).collect();
            kv.txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap();
        }
    }
    let (mut small, mut large) = (vec![1, 2, 3, 4], vec![5, 1]);
    let first = admit_leases(&keyspace, &mut small).await.unwrap();
    let (limits, second) = admit_leases(&keyspace, &mut large).await.unwrap();
    assert_eq!((&small[..], &large[..]), (&[1, 2][..], &[5][..]));
    assert!((2_000..3_000).contains(&limits.unwrap().deleted_keys), "{limits:?}");
    let mut last = vec![3];
    let mut third = Box::pin(admit_leases(&keyspace, &mut last));
    assert!(timeout(4 * POLL_INTERVAL, &mut third).await.is_err(), "half of the room is taken");
    drop((first, second));
    drop(third.await.unwrap());
    // The leader ends what one revocation leaves.
    keyspace.revoke(LeaseRevokeRequest { id: 5 }).await.unwrap();
    let count = RangeRequest { count_only: true, ..under_k() };
    let ended = async {
        while kv.range(count.clone()).await.unwrap().into_inner().count > 4_000 {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(DEADLINE, ended).await.expect("the large lease ends in steps");
    node.instance.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_replica_judges_by_the_room_of_one_that_has() {
    let [small, large] = Lone::pair_with([SMALL_MAP_BYTES, 1 << 30]).await;
    let added = async {
        while large.instance.node().add_group("far", [NodeId::new(1)]).await.is_err()
            && large.instance.node().group("far").is_none()
        {
            sleep(POLL_INTERVAL).await;
        }
        loop {
            if let Ok(space) = keyspace(&large, "far").space(0).await {
                return space.room_bytes;
            }
        }
    };
    let room_bytes = timeout(DEADLINE, added).await.unwrap();
    assert!((1..=SMALL_MAP_BYTES).contains(&room_bytes), "{room_bytes}");
    assert!(keyspace(&large, "default").space(0).await.unwrap().room_bytes > SMALL_MAP_BYTES);
    let far = keyspace(&large, "far");
    let put = PutRequest { key: "k".into(), value: vec![0; 10_000].into(), ..Default::default() };
    let counted = async {
        while far.extent(true).await.unwrap().space.unwrap().unflushed_bytes < 10_000 {
            let _ = far.propose(CommandKind::Put(put.clone())).await;
        }
    };
    timeout(DEADLINE, counted).await.expect("the replica reports its unflushed bytes");
    tokio::join!(small.instance.stop(), large.instance.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_write_waits_for_those_that_may_take_the_room() {
    let node = Lone::small().await;
    filled(&node, 1, 1 << 20).await;
    let keyspace = keyspace(&node, "default");
    assert!(flushed(keyspace.group(), DEADLINE).await);
    let earlier = additions::admit(&keyspace, 1 << 30).await.unwrap();
    additions::admit(&keyspace, 100).await.unwrap();
    let mut later = Box::pin(additions::admit(&keyspace, 10_000));
    assert!(timeout(POLL_INTERVAL, &mut later).await.is_err());
    drop(earlier);
    later.await.unwrap();
    node.instance.stop().await;
}

/// Method: each write takes all the room, so they are admitted one at a time.
#[tokio::test(flavor = "multi_thread")]
async fn keyspaces_that_wait_for_room_take_turns() {
    let node = Lone::small().await;
    while !node.instance.node().group("quiet").is_some_and(|group| group.is_here()) {
        let _ = node.instance.node().add_group("quiet", [NodeId::new(1)]).await;
        sleep(POLL_INTERVAL).await;
    }
    let greedy = keyspace(&node, "default");
    let quiet = KeyspaceHandle { group: keyspace(&node, "quiet").group, ..greedy.clone() };
    let earlier = additions::admit(&greedy, 1 << 30).await.unwrap();
    let [mut first, mut second, mut other] =
        [&greedy, &greedy, &quiet].map(|it| Box::pin(additions::admit(it, 1 << 30)));
    for waiting in [&mut first, &mut second, &mut other] {
        assert!(timeout(POLL_INTERVAL, waiting).await.is_err());
    }
    drop(earlier);
    first.await.unwrap();
    assert!(timeout(POLL_INTERVAL, &mut second).await.is_err(), "the other keyspace is next");
    other.await.unwrap();
    second.await.unwrap();
    node.instance.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn kept_values_without_room_are_refused() {
    let node = Lone::small().await;
    let mut kv = filled(&node, 16, 1 << 20).await;
    assert!(flushed(keyspace(&node, "default").group(), DEADLINE).await);
    let keep = |key| {
        let key = format!("k{key:05}").into();
        op(Request::RequestPut(PutRequest { key, ignore_value: true, ..PutRequest::default() }))
    };
    let txn =
        |keys: u32| TxnRequest { success: (0..keys).map(keep).collect(), ..TxnRequest::default() };
    assert_refused(kv.txn(txn(16)).await.unwrap_err(), "send fewer at once");
    kv.txn(txn(2)).await.unwrap();
    node.instance.stop().await;
}
