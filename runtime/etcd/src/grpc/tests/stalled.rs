//! Watchers that stop reading in the middle of a large revision.

use futures_util::{SinkExt, StreamExt};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tonic::{Code, Streaming};

use super::api::{Lone, settings_with};
use super::sizes::{DEADLINE, delete_all, filled, under_k};
use crate::messages::etcdserverpb::watch_client::WatchClient;
use crate::messages::etcdserverpb::watch_request::RequestUnion;
use crate::messages::etcdserverpb::*;
use crate::wire::received::Received;

/// Deletes `keys` keys of 100 kB in one revision, and returns that. One more key is put behind it.
async fn large_revision(node: &Lone, keys: usize) -> i64 {
    let mut kv = filled(node, keys, 100_000).await;
    let deleted = kv.delete_range(delete_all(false)).await.unwrap().into_inner();
    kv.put(PutRequest { key: "k".into(), ..PutRequest::default() }).await.unwrap();
    deleted.header.unwrap().revision
}

/// A watcher on a connection of its own.
async fn watcher(node: &Lone, start_revision: i64, fragment: bool) -> Streaming<WatchResponse> {
    let RangeRequest { key, range_end, .. } = under_k();
    let create = WatchCreateRequest {
        key,
        range_end,
        start_revision,
        fragment,
        prev_kv: true,
        ..Default::default()
    };
    let (out, requests) = tokio::sync::mpsc::channel(1);
    out.try_send(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
        .unwrap();
    let mut client = WatchClient::new(node.channel().await).max_decoding_message_size(usize::MAX);
    let mut responses = client.watch(Received(requests)).await.unwrap().into_inner();
    assert!(next(&mut responses).await.created);
    responses
}

async fn next(responses: &mut Streaming<WatchResponse>) -> WatchResponse {
    timeout(DEADLINE, responses.message()).await.unwrap().unwrap().unwrap()
}

/// Method: the keyspace's memory for answers would hold the revision once.
#[tokio::test(flavor = "multi_thread")]
async fn stalled_watchers_hold_up_nobody_and_miss_nothing() {
    let node = Lone::start_as(1, settings_with(|it| it.answer_bytes_max = 12 << 20)).await;
    let revision = large_revision(&node, 100).await;
    let mut watchers = Vec::new();
    for fragment in [false, true, false, true] {
        watchers.push((watcher(&node, revision, fragment).await, fragment));
    }
    let mut kv = filled(&node, 0, 1).await;
    // The last one reads first.
    for (mut responses, has_fragments) in watchers.into_iter().rev() {
        let all = kv.range(RangeRequest { revision: revision - 1, ..under_k() }).await.unwrap();
        let mut parts = vec![next(&mut responses).await];
        while parts[parts.len() - 1].fragment {
            parts.push(next(&mut responses).await);
        }
        assert_eq!(parts.len() > 1, has_fragments);
        assert!(parts.iter().all(|part| part.header.unwrap().revision == revision));
        let previous = parts.into_iter().flat_map(|part| part.events).flat_map(|it| it.prev_kv);
        assert!(previous.eq(all.into_inner().kvs));
        assert_eq!(next(&mut responses).await.events.len(), 1, "the put behind it");
    }
    node.instance.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revision_that_is_compacted_while_it_is_sent_never_looks_whole() {
    let node = Lone::start(1).await;
    // At the revision itself, a compaction takes only the previous values away.
    for beyond in [0, 1] {
        let revision = large_revision(&node, 100).await;
        let mut responses = watcher(&node, revision, true).await;
        assert!(next(&mut responses).await.fragment);
        let compaction = CompactionRequest { revision: revision + beyond, physical: true };
        filled(&node, 0, 1).await.compact(compaction).await.unwrap();
        let ended = loop {
            match timeout(DEADLINE, responses.message()).await.unwrap() {
                Ok(response) => assert!(response.unwrap().fragment),
                Err(status) => break status,
            }
        };
        assert_eq!(ended.code(), Code::Unavailable);
        assert!(ended.message().contains("was compacted while it was sent"), "{ended}");
    }
    node.instance.stop().await;
}

/// Method: the memory for JSON messages holds the revision once.
#[tokio::test(flavor = "multi_thread")]
async fn a_json_watcher_that_stands_in_the_way_loses_its_connection() {
    let node = Lone::start(1).await;
    let revision = large_revision(&node, 170).await;
    let range = r#""key":"aw==","range_end":"bA==","prev_kv":true"#;
    let body = format!(r#"{{"create_request":{{{range},"start_revision":{revision}}}}}"#);
    let head = format!("POST /v3/watch HTTP/1.1\r\nHost: a\r\nContent-Length: {}", body.len());
    let begun = async || {
        let mut client = TcpStream::connect(node.instance.client_address()).await.unwrap();
        client.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await.unwrap();
        timeout(DEADLINE, client.read_exact(&mut vec![0; 64 << 10])).await.unwrap().unwrap();
        BufReader::new(client)
    };
    let (stalled, second) = (begun().await, begun().await);
    for (mut client, is_whole) in [(second, true), (stalled, false)] {
        let mut line = Vec::new();
        let _reset = timeout(DEADLINE, client.read_until(b'\n', &mut line)).await.unwrap();
        assert_eq!(line.ends_with(b"}\n"), is_whole);
    }
    node.instance.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_websocket_gets_a_large_answer_in_small_frames() {
    let node = Lone::start(1).await;
    filled(&node, 10, 100_000).await;
    let stream = TcpStream::connect(node.instance.client_address()).await.unwrap();
    let config = WebSocketConfig::default().max_frame_size(Some(64 << 10));
    let connected =
        tokio_tungstenite::client_async_with_config("ws://a/v3/kv/range", stream, Some(config));
    let (mut socket, _) = connected.await.unwrap();
    socket.send(r#"{"key":"aw==","range_end":"bA=="}"#.into()).await.unwrap();
    let text =
        timeout(DEADLINE, socket.next()).await.unwrap().unwrap().unwrap().into_text().unwrap();
    let answer: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert_eq!(answer["kvs"].as_array().unwrap().len(), 10);
    drop(socket);
    node.instance.stop().await;
}
