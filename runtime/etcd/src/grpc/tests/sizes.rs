//! Goal: garbage goes, large requests are served, and a greedy client is bounded. Method: real nodes and their client ports.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use polyraft_api::etcd_words::TOO_MANY_REQUESTS;
use polyraft_server::auto_compaction::AutoCompaction;
use tonic::Code;
use tonic::transport::Channel;

use super::api::{Lone, settings_with};
use super::streams::serving;
use crate::grpc::services::kv;
use crate::grpc::services::lease::LeaseService;
use crate::keyspace::commons::WITH_COUNTS;
use crate::keyspace::handle::KeyspaceHandle;
use crate::limits::room::Room;
use crate::messages::etcdserverpb::auth_client::AuthClient;
use crate::messages::etcdserverpb::kv_client::KvClient;
use crate::messages::etcdserverpb::lease_client::LeaseClient;
use crate::messages::etcdserverpb::lease_server::Lease;
use crate::messages::etcdserverpb::maintenance_client::MaintenanceClient;
use crate::messages::etcdserverpb::range_request::SortOrder;
use crate::messages::etcdserverpb::request_op::Request;
use crate::messages::etcdserverpb::watch_client::WatchClient;
use crate::messages::etcdserverpb::*;
use crate::wire::received::Received;

pub(super) const DEADLINE: Duration = Duration::from_secs(60);

/// Writes 128 keys 50 times each: more versions than a compaction frees by itself. Returns the last revision.
async fn overwrite(node: &Lone) -> i64 {
    let put = |key: u8| {
        let request = PutRequest { key: vec![b'k', key].into(), ..PutRequest::default() };
        RequestOp { request: Some(Request::RequestPut(request)) }
    };
    let txn = TxnRequest { success: (0..128).map(put).collect(), ..TxnRequest::default() };
    let (mut kv, mut revision) = (serving(node).await, 0);
    for _ in 0..50 {
        revision = kv.txn(txn.clone()).await.unwrap().into_inner().header.unwrap().revision;
    }
    revision
}

async fn size(node: &Lone) -> i64 {
    let status = MaintenanceClient::new(node.channel().await).status(StatusRequest {}).await;
    status.unwrap().into_inner().db_size_in_use
}

async fn shrinks_below(node: &Lone, bytes: i64) {
    let until = Instant::now() + DEADLINE;
    while size(node).await >= bytes {
        assert!(Instant::now() < until, "it keeps {} bytes", size(node).await);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_keyspace_frees_all_that_was_compacted() {
    let node = Lone::start(1).await;
    let (revision, before) = (overwrite(&node).await, size(&node).await);
    let mut kv = KvClient::new(node.channel().await);
    kv.compact(CompactionRequest { revision, physical: false }).await.unwrap();
    shrinks_below(&node, before / 10).await;
    node.instance.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_is_compacted_by_its_own_setting_also_under_authentication() {
    let own = [("default".to_owned(), AutoCompaction::Age(Duration::from_secs(3)))];
    let settings = settings_with(|it| it.auto_compaction_by_keyspace = own.into());
    let node = Lone::start_as(1, settings).await;
    overwrite(&node).await;
    let mut auth = AuthClient::new(node.channel().await);
    let user =
        AuthUserAddRequest { name: "root".into(), password: "a".into(), ..Default::default() };
    auth.user_add(user).await.unwrap();
    let grant = AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    auth.user_grant_role(grant).await.unwrap();
    auth.auth_enable(AuthEnableRequest {}).await.unwrap();
    let keyspaces = crate::Keyspaces::new(node.instance.node().clone(), [].into());
    let keyspace = keyspaces.pick(&tonic::Request::new(())).await.unwrap();
    // Each of the 6,400 versions has more than 20 bytes.
    let shrunk = async {
        while keyspace.extent(true).await.unwrap().bytes >= 128 * 200 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(DEADLINE, shrunk).await.expect("it is compacted");
    node.instance.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_that_nobody_reads_are_bounded_and_end_with_their_clients() {
    let node = Lone::start(1).await;
    let mut kv = serving(&node).await;
    // More than the connection buffers.
    for key in 0..8 {
        let (key, value) = (vec![b'k', key].into(), vec![7; 1 << 20].into());
        kv.put(PutRequest { key, value, ..PutRequest::default() }).await.unwrap();
    }
    let (mut client, mut unread) = (MaintenanceClient::new(node.channel().await), Vec::new());
    for _ in 0..2 {
        unread.push(client.snapshot(SnapshotRequest {}).await.unwrap());
    }
    let mut waiting = tokio::task::JoinSet::new();
    for _ in 0..15 {
        let mut client = MaintenanceClient::new(node.channel().await);
        waiting.spawn(async move { client.snapshot(SnapshotRequest {}).await.map(drop) });
    }
    let refused = waiting.join_next().await.unwrap().unwrap().expect_err("all others wait");
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    waiting.shutdown().await;
    drop(unread);
    let until = Instant::now() + DEADLINE;
    let mut blobs = loop {
        match client.snapshot(SnapshotRequest {}).await {
            Ok(blobs) => break blobs.into_inner(),
            Err(refused) => assert!(Instant::now() < until, "{refused}"),
        }
    };
    let mut bytes = 0;
    while let Some(response) = blobs.message().await.unwrap() {
        bytes += response.blob.len();
    }
    assert!(bytes > 8 << 20);
    node.instance.stop().await;
}

pub(super) fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

pub(super) fn under_k() -> RangeRequest {
    RangeRequest { key: "k".into(), range_end: "l".into(), ..RangeRequest::default() }
}

pub(super) fn delete_all(prev_kv: bool) -> DeleteRangeRequest {
    DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv }
}

/// A client of a node whose cluster has limits, and the given number of keys under `k`.
pub(super) async fn filled(node: &Lone, keys: usize, value_bytes: usize) -> KvClient<Channel> {
    let (mut kv, until) =
        (serving(node).await.max_decoding_message_size(usize::MAX), Instant::now() + DEADLINE);
    let longest = PutRequest {
        key: vec![b'a'; crate::mvcc::KEY_ENCODED_BYTES_MAX].into(),
        ..Default::default()
    };
    while kv.put(longest.clone()).await.is_err() || node.instance.node().cluster_version() < 3 {
        assert!(Instant::now() < until, "no long key is taken");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let put = |key: usize| {
        let (key, value) = (format!("k{key:05}").into(), vec![key as u8; value_bytes].into());
        op(Request::RequestPut(PutRequest { key, value, ..PutRequest::default() }))
    };
    for some in Vec::from_iter((0..keys).map(put)).chunks(((1 << 20) / value_bytes).clamp(1, 128)) {
        kv.txn(TxnRequest { success: some.to_vec(), ..TxnRequest::default() }).await.unwrap();
    }
    kv
}

/// The first response with events, or the one that cancels, to a watcher of all keys under `k` from `start_revision` on.
async fn watched(node: &Lone, start_revision: i64) -> WatchResponse {
    let (key, range_end) = ("k".into(), "l".into());
    let create =
        WatchCreateRequest { key, range_end, start_revision, prev_kv: true, ..Default::default() };
    let (out, requests) = tokio::sync::mpsc::channel(1);
    out.try_send(WatchRequest {
        request_union: Some(watch_request::RequestUnion::CreateRequest(create)),
    })
    .unwrap();
    let mut client = WatchClient::new(node.channel().await).max_decoding_message_size(usize::MAX);
    let mut responses = client.watch(Received(requests)).await.unwrap().into_inner();
    assert!(responses.message().await.unwrap().unwrap().created);
    tokio::time::timeout(DEADLINE, responses.message()).await.unwrap().unwrap().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn answers_beyond_the_limit_are_refused_by_name_and_write_nothing() {
    let node = Lone::start_as(1, settings_with(|it| it.answer_bytes_max = 4 << 20)).await;
    let mut kv = filled(&node, 50, 100_000).await;
    let put = op(Request::RequestPut(PutRequest { key: "k".into(), ..PutRequest::default() }));
    let range = op(Request::RequestRange(under_k()));
    let txn = |success| TxnRequest { success, ..TxnRequest::default() };
    let refusals = [
        kv.range(under_k()).await.unwrap_err(),
        kv.txn(txn(vec![range.clone()])).await.unwrap_err(),
        kv.txn(txn(vec![put, range])).await.unwrap_err(),
        kv.delete_range(delete_all(true)).await.unwrap_err(),
    ];
    for refused in refusals {
        assert_eq!(refused.code(), Code::ResourceExhausted);
        assert!(refused.message().contains("4194304 bytes (server.answer_bytes_max)"), "{refused}");
    }
    for order in [SortOrder::None, SortOrder::Descend] {
        let page = RangeRequest { limit: 40, sort_order: order.into(), ..under_k() };
        let page = kv.range(page).await.unwrap().into_inner();
        assert_eq!((page.kvs.len(), page.more, page.count), (40, true, 50));
    }
    let revision =
        kv.delete_range(delete_all(false)).await.unwrap().into_inner().header.unwrap().revision;
    assert!(watched(&node, revision).await.cancel_reason.contains("server.answer_bytes_max"));
    node.instance.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_deletion_is_answered_and_watched_whole_on_leader_and_follower() {
    let nodes = Lone::pair().await;
    for node in &nodes {
        let mut kv = filled(node, 100, 100_000).await;
        let revision = kv
            .range(RangeRequest { limit: 1, ..under_k() })
            .await
            .unwrap()
            .into_inner()
            .header
            .unwrap()
            .revision;
        let (watched, deleted) =
            tokio::join!(watched(node, revision + 1), kv.delete_range(delete_all(true)));
        let previous: Vec<_> = watched.events.into_iter().flat_map(|event| event.prev_kv).collect();
        assert!(previous.len() == 100 && previous == deleted.unwrap().into_inner().prev_kvs);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_in_slices_is_of_one_revision() {
    let node = Lone::start(1).await;
    let mut kv = filled(&node, 2_000, 1_000).await;
    let mut writer = kv.clone();
    let writing = tokio::spawn(async move {
        for value in (0u64..).map(|value| Bytes::from(value.to_string())) {
            let put = |key: &'static str| {
                op(Request::RequestPut(PutRequest {
                    key: key.into(),
                    value: value.clone(),
                    ..Default::default()
                }))
            };
            let _ = writer
                .txn(TxnRequest { success: vec![put("k"), put("kz")], ..Default::default() })
                .await;
        }
    });
    let exists = |range_end: &'static str| Compare {
        key: "k00000".into(),
        range_end: range_end.into(),
        result: compare::CompareResult::Greater.into(),
        ..Compare::default()
    };
    while kv
        .range(RangeRequest { key: "kz".into(), ..Default::default() })
        .await
        .unwrap()
        .get_ref()
        .count
        == 0
    {}
    for _ in 0..5 {
        let success = vec![op(Request::RequestRange(under_k()))];
        let txn = TxnRequest { compare: vec![exists("l")], success, ..TxnRequest::default() };
        let mut txn = kv.txn(txn).await.unwrap().into_inner();
        let Some(response_op::Response::ResponseRange(within)) = txn.responses.remove(0).response
        else {
            panic!("no range")
        };
        for found in [within, kv.range(under_k()).await.unwrap().into_inner()] {
            assert_eq!((found.kvs.len(), &found.kvs[0].value), (2_002, &found.kvs[2_001].value));
            assert_eq!(found.kvs[0].mod_revision, found.header.unwrap().revision);
        }
    }
    writing.abort();
    node.instance.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keep_alive_that_waits_for_a_busy_keyspace_keeps_its_lease() {
    let node = Lone::start(1).await;
    serving(&node).await;
    let mut leases = LeaseClient::new(node.channel().await);
    let id = leases.lease_grant(LeaseGrantRequest { ttl: 3, id: 0 }).await.unwrap().into_inner().id;
    let keyspace = node.instance.node().group("default").unwrap();
    let cell = node.instance.node().parts().directory.group(keyspace.id()).unwrap();
    let (out, requests) = tokio::sync::mpsc::channel(2);
    let mut responses = leases.lease_keep_alive(Received(requests)).await.unwrap().into_inner();
    out.try_send(LeaseKeepAliveRequest { id }).unwrap();
    assert_eq!(responses.message().await.unwrap().unwrap().ttl, 3);
    let (stall, _stalled, ..) = polyraft_actors::runtime::stall::Stall::new(Duration::from_secs(4));
    assert!(cell.addrs().unwrap().applier.try_send(stall).is_ok());
    tokio::time::sleep(Duration::from_millis(300)).await;
    out.try_send(LeaseKeepAliveRequest { id }).unwrap();
    assert_eq!(responses.message().await.unwrap().unwrap().ttl, 3);
    node.instance.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_keys_of_a_lease_are_charged_until_they_are_read() {
    let node = Lone::start(1).await;
    let mut kv = filled(&node, 0, 1).await;
    let mut leases = LeaseClient::new(node.channel().await);
    leases.lease_grant(LeaseGrantRequest { ttl: 600, id: 7 }).await.unwrap();
    let keys = Vec::from_iter((1..=100).map(|key| Bytes::from(vec![key; 1_000])));
    for key in keys.clone() {
        kv.put(PutRequest { key, lease: 7, ..PutRequest::default() }).await.unwrap();
    }
    let request = LeaseTimeToLiveRequest { id: 7, keys: true };
    assert_eq!(leases.lease_time_to_live(request).await.unwrap().into_inner().keys, keys);
    let service = LeaseService(crate::Keyspaces::new(node.instance.node().clone(), [].into()));
    let unread = service.lease_time_to_live(tonic::Request::new(request)).await.unwrap();
    assert!(unread.extensions().get::<Arc<Room>>().is_some());
    node.instance.stop().await;
}

/// On a slow machine the runtime refuses a write behind one that takes long. Nothing is done then.
async fn txn_once_admitted(
    keyspace: &KeyspaceHandle,
    txn: TxnRequest,
) -> Result<TxnResponse, tonic::Status> {
    let until = Instant::now() + DEADLINE;
    loop {
        let answer = kv::txn(keyspace, txn.clone()).await;
        let is_refused = answer.as_ref().is_err_and(|it| it.message() == TOO_MANY_REQUESTS);
        if !is_refused || Instant::now() >= until {
            return answer;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Method: the test holds the keyspace's turn, as a long write does.
#[tokio::test(flavor = "multi_thread")]
async fn long_writes_take_turns_and_end_with_their_clients() {
    let node = Lone::start(1).await;
    filled(&node, 1_024, 1).await;
    let keyspaces = crate::Keyspaces::new(node.instance.node().clone(), [].into());
    let keyspace = keyspaces.pick(&tonic::Request::new(())).await.unwrap();
    let writing = |range: RangeRequest, ranges: usize| {
        let range = op(Request::RequestRange(range));
        let put = op(Request::RequestPut(PutRequest { key: "a".into(), ..Default::default() }));
        let success = [vec![range; ranges], vec![put]].concat();
        Box::pin(txn_once_admitted(&keyspace, TxnRequest { success, ..TxnRequest::default() }))
    };
    let turn = keyspace.commons().long_writes.turn(keyspace.group().id()).await.unwrap();
    let counted = async {
        while node.instance.node().cluster_version() < WITH_COUNTS {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        writing(RangeRequest { count_only: true, ..under_k() }, 20).await
    };
    let counted = tokio::time::timeout(DEADLINE, counted).await.unwrap().expect("it needs no turn");
    let last = &counted.responses[19].response;
    assert!(matches!(last, Some(response_op::Response::ResponseRange(it)) if it.count == 1_024));
    let filtering = |ranges| writing(RangeRequest { max_mod_revision: 1, ..under_k() }, ranges);
    let (mut gone, mut waiting) = (filtering(20), filtering(20));
    let first = tokio::select! {
        biased;
        _ = &mut gone => panic!("it had no turn"),
        _ = &mut waiting => panic!("it had no turn"),
        short = async { filtering(1).await.and(filtering(1).await) } => short.unwrap(),
    };
    drop((gone, turn));
    let revision = |response: TxnResponse| response.header.unwrap().revision;
    assert_eq!(revision(waiting.await.unwrap()), revision(first) + 1);
    node.instance.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_compacting_and_defragmenting_returns_the_space() {
    let node = Lone::start(1).await;
    let mut kv = filled(&node, 60, 1_000_000).await;
    let mut maintenance = MaintenanceClient::new(node.channel().await);
    maintenance.defragment(DefragmentRequest {}).await.unwrap();
    let before = node.instance.node().storage_bytes();
    let revision =
        kv.delete_range(delete_all(false)).await.unwrap().into_inner().header.unwrap().revision;
    kv.compact(CompactionRequest { revision, physical: false }).await.unwrap();
    maintenance.defragment(DefragmentRequest {}).await.unwrap();
    let after = node.instance.node().storage_bytes();
    assert!(after + (50 << 20) < before, "{before} bytes, then {after}");
    assert!(maintenance.status(StatusRequest {}).await.unwrap().into_inner().db_size < 20_000);
    filled(&node, 1, 1).await;
    node.instance.stop().await;
}

/// Goal: pairs that are ranked out of a slice do not make a transaction fail or answer wrongly.
#[tokio::test(flavor = "multi_thread")]
async fn a_sorted_range_of_large_values_is_the_same_in_any_transaction() {
    let node = Lone::start(1).await;
    let mut kv = filled(&node, 9, 200_000).await;
    let last = RangeRequest { limit: 1, sort_order: SortOrder::Descend.into(), ..under_k() };
    let range = op(Request::RequestRange(last));
    let put = op(Request::RequestPut(PutRequest { key: "z".into(), ..PutRequest::default() }));
    for success in [vec![range.clone()], vec![range, put]] {
        let answer = kv.txn(TxnRequest { success, ..TxnRequest::default() }).await.unwrap();
        let first = answer.into_inner().responses.remove(0).response;
        let Some(response_op::Response::ResponseRange(found)) = first else { panic!("no range") };
        assert_eq!((&found.kvs[0].key[..], found.count, found.more), (&b"k00008"[..], 9, true));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_parts_of_a_streamed_range_add_up_whatever_the_limit_on_answers() {
    let node = Lone::start_as(1, settings_with(|it| it.answer_bytes_max = 4 << 20)).await;
    let mut kv = filled(&node, 50, 100_000).await;
    for (limit, pairs, more) in [(0, 50, false), (50, 50, false), (20, 20, true), (1, 1, true)] {
        let parts = kv.range_stream(RangeRequest { limit, ..under_k() }).await;
        let (mut parts, mut whole) = (parts.unwrap().into_inner(), RangeResponse::default());
        while let Some(part) = parts.message().await.unwrap() {
            let part = prost::Message::encode_to_vec(&part.range_response.unwrap());
            assert!(part.len() < 1 << 20);
            prost::Message::merge(&mut whole, &part[..]).unwrap();
        }
        assert_eq!((whole.kvs.len(), whole.count, whole.more), (pairs, 50, more), "{limit}");
        assert!(whole.header.is_some() && whole.kvs.is_sorted_by(|a, b| a.key < b.key));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_size_of_requests_and_of_transactions_can_be_set() {
    let (request_bytes_max, txn_ops_max) = (4_032 << 10, 1_000);
    let settings = settings_with(|it| {
        it.request_bytes_max = request_bytes_max;
        it.txn_ops_max = txn_ops_max;
    });
    let node = Lone::start_as(1, settings).await;
    let mut kv = serving(&node).await;
    let put =
        |bytes| PutRequest { key: "k".into(), value: vec![0; bytes].into(), ..Default::default() };
    kv.put(put(request_bytes_max - 20)).await.unwrap();
    assert_eq!(kv.put(put(request_bytes_max)).await.unwrap_err().code(), Code::InvalidArgument);
    let delete = op(Request::RequestDeleteRange(delete_all(false)));
    let txn = |ops| TxnRequest { success: vec![delete.clone(); ops], ..TxnRequest::default() };
    kv.txn(txn(txn_ops_max)).await.unwrap();
    assert_eq!(kv.txn(txn(txn_ops_max + 1)).await.unwrap_err().code(), Code::InvalidArgument);
}

/// Method: this crate's own service, whose snapshots keep few keys at once, and the importer as the file's reader.
#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_has_the_pairs_of_its_first_moment_although_their_keys_are_listed_in_parts() {
    use crate::messages::etcdserverpb::maintenance_server::Maintenance;
    let node = Lone::start(1).await;
    let mut kv = filled(&node, 3_000, 700).await;
    let put = |key: &'static str, value: &'static str| PutRequest {
        key: key.into(),
        value: value.into(),
        ..PutRequest::default()
    };
    // The order of revisions is not that of keys.
    kv.put(put("k00001", "before")).await.unwrap();
    let keyspaces = crate::Keyspaces::new(node.instance.node().clone(), [].into());
    let service = crate::grpc::services::maintenance::MaintenanceService(keyspaces);
    let request = tonic::Request::new(SnapshotRequest {});
    let mut blobs = service.snapshot(request).await.unwrap().into_inner().0;
    let first = blobs.recv().await.unwrap().unwrap();
    // The newest pairs are read already, and the others are not overwritten.
    kv.put(put("k02999", "after")).await.unwrap();
    let mut file = first.blob.to_vec();
    while let Some(response) = blobs.recv().await {
        file.extend(response.unwrap().blob);
    }
    assert_eq!(file.len(), first.blob.len() + first.remaining_bytes as usize + 32);
    let saved = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(saved.path(), &file).unwrap();
    let snapshot = crate::mvcc::import::Snapshot::open(saved.path()).unwrap();
    assert!(snapshot.has_hash && snapshot.counts[0] == 3_002, "{:?}", snapshot.counts);
    let has = |bytes: &[u8]| file.windows(bytes.len()).any(|window| window == bytes);
    assert!(has(b"before") && !has(b"after") && has(&[2_999_u32 as u8; 700]));
    node.instance.stop().await;
}
