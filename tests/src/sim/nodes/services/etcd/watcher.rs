//! A client that watches all keys, and goes on at the next node when its stream ends. Every other one requires a leader.
//!
//! Checked: it gets every revision once and in order, but for those that were compacted, and the counter's values are those
//! that were acknowledged.

use std::rc::Rc;

use bytes::Bytes;
use polyraft::NodeId;
use polyraft_server::proto::etcdserverpb::watch_client::WatchClient;
use polyraft_server::proto::etcdserverpb::watch_request::RequestUnion;
use polyraft_server::proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::codegen::tokio_stream;
use tonic::metadata::MetadataValue;

use super::{Shared, counter};
use crate::sim::nodes::services::clients::{Client, REQUEST_TIMEOUT, RETRY_PAUSE};

/// Of the first write.
const FIRST_REVISION: i64 = 2;

pub async fn run(shared: Rc<Shared>, client: Client, mut node: NodeId) {
    let mut next = FIRST_REVISION;
    while !shared.clients.is_ending() {
        if let Err(status) = watch(&shared, client, node, &mut next).await {
            shared.clients.note("watch ended", || format!("n{node}: {status}"));
            node = shared.clients.node_after(node);
            sleep(RETRY_PAUSE).await;
        }
    }
}

async fn watch(
    shared: &Shared,
    client: Client,
    node: NodeId,
    next: &mut i64,
) -> Result<(), Status> {
    let (key, start_revision) = (Bytes::from_static(&[0]), *next);
    let create =
        WatchCreateRequest { range_end: key.clone(), key, start_revision, ..Default::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut request = tonic::Request::new(tokio_stream::once(create));
    if client.number % 2 == 1 {
        request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    }
    let port = shared.port(node)?;
    let opened = shared.call(node, async |port| WatchClient::new(port).watch(request).await);
    let mut stream = opened.await?;
    while !shared.clients.is_ending() {
        // Silence is no reason to leave: nothing may have been written.
        let Ok(answer) = timeout(REQUEST_TIMEOUT, port.unless_ended(stream.message())).await else {
            continue;
        };
        let answer = answer?.ok_or(Status::unavailable("the stream has ended"))?;
        if answer.canceled {
            assert!(answer.compact_revision > *next, "the watch at {next} ends: {answer:?}");
            shared.clients.note("watch compacted", || answer.compact_revision.to_string());
            *next = answer.compact_revision;
            return Ok(());
        }
        let pairs = Vec::from_iter(answer.events.into_iter().filter_map(|event| event.kv));
        for revision in pairs.chunk_by(|a, b| a.mod_revision == b.mod_revision) {
            assert_eq!(
                revision[0].mod_revision, *next,
                "the watch on n{node} has a gap or repeats"
            );
            for pair in revision.iter().filter(|pair| pair.key == counter::KEY) {
                shared.note_value(counter::value_of(pair), *next);
            }
            shared.clients.step(client, || next.to_string());
            *next += 1;
        }
        // Some streams begin again just behind the last revision.
        if shared.clients.below(20) == 0 {
            shared.clients.pause_up_to(200).await;
            return Ok(());
        }
    }
    Ok(())
}
