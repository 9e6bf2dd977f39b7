//! Goal: garbage goes, and a greedy client is bounded. Method: one real node and its client port.

use std::time::{Duration, Instant};

use tonic::Code;

use super::api_tests::Lone;
use super::stream_tests::serving;
use crate::auto_compaction::AutoCompaction;
use crate::instance::ServerSettings;
use crate::proto::etcdserverpb::auth_client::AuthClient;
use crate::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use crate::proto::etcdserverpb::request_op::Request;
use crate::proto::etcdserverpb::*;

const DEADLINE: Duration = Duration::from_secs(60);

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
    let mut kv = crate::proto::etcdserverpb::kv_client::KvClient::new(node.channel().await);
    kv.compact(CompactionRequest { revision, physical: false }).await.unwrap();
    shrinks_below(&node, before / 10).await;
    node.instance.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_is_compacted_by_its_own_setting_also_under_authentication() {
    let own = [("default".to_owned(), AutoCompaction::Age(Duration::from_secs(3)))];
    let settings = ServerSettings { auto_compaction_by_keyspace: own.into(), ..Default::default() };
    let node = Lone::start_as(1, settings).await;
    overwrite(&node).await;
    let mut auth = AuthClient::new(node.channel().await);
    let (name, options) = ("root".to_owned(), None);
    auth.user_add(AuthUserAddRequest { name, password: "a".into(), options }).await.unwrap();
    let grant = AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    auth.user_grant_role(grant).await.unwrap();
    auth.auth_enable(AuthEnableRequest {}).await.unwrap();
    // Each of the 6,400 versions has more than 20 bytes.
    shrinks_below(&node, 128 * 200).await;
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
