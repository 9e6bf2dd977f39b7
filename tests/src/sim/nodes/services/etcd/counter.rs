//! A client that reads the counter, and raises it unless another one has.
//!
//! Checked: a read has all that was acknowledged before it, and no value is acknowledged twice.

use std::rc::Rc;

use bytes::Bytes;
use polyraft::NodeId;
use polyraft_server::proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use polyraft_server::proto::etcdserverpb::kv_client::KvClient;
use polyraft_server::proto::etcdserverpb::request_op::Request;
use polyraft_server::proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use polyraft_server::proto::mvccpb::KeyValue;
use tonic::Status;

use super::Shared;
use crate::sim::nodes::services::clients::Client;

pub const KEY: Bytes = Bytes::from_static(b"counter");

pub fn value_of(pair: &KeyValue) -> u64 {
    String::from_utf8_lossy(&pair.value).parse().expect("only numbers are written")
}

pub async fn run(shared: Rc<Shared>, client: Client, node: NodeId) {
    while !shared.clients.is_ending() {
        if let Ok(is_raised) = raise(&shared, node).await {
            shared.clients.step(client, || format!("{is_raised}"));
        }
        shared.clients.pause_up_to(600).await;
    }
}

/// The value, and the revision at which it was written.
pub async fn read(shared: &Shared, node: NodeId) -> Result<(u64, i64), Status> {
    let (least, request) = (shared.value(), RangeRequest { key: KEY, ..RangeRequest::default() });
    let answer = shared.call(node, async |port| KvClient::new(port).range(request).await).await?;
    let (value, revision) = answer.kvs.first().map_or((0, 0), |it| (value_of(it), it.mod_revision));
    assert!(value >= least, "n{node} reads {value} after {least}");
    shared.note_value(value, revision);
    Ok((value, revision))
}

async fn raise(shared: &Shared, node: NodeId) -> Result<bool, Status> {
    let (value, revision) = read(shared, node).await?;
    let is_unchanged = Compare {
        key: KEY,
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Compare::default()
    };
    let put = |key: Bytes| {
        let put = PutRequest { key, value: (value + 1).to_string().into(), ..Default::default() };
        vec![RequestOp { request: Some(Request::RequestPut(put)) }]
    };
    // Either way it adds data.
    let request =
        TxnRequest { compare: vec![is_unchanged], success: put(KEY), failure: put("late".into()) };
    let answer = shared.call(node, async |port| KvClient::new(port).txn(request).await).await?;
    if answer.succeeded {
        shared.note_value(value + 1, answer.header.expect("every answer has one").revision);
    }
    Ok(answer.succeeded)
}
