//! A client that takes the nodes in turn, and repeats a put after the refusal that etcd's Go client repeats.
//!
//! Checked: no put is applied twice. A step is a put through each node, so one that keeps its clients waiting stops them.

use std::rc::Rc;

use polyraft::NodeId;
use polyraft_server::proto::etcdserverpb::PutRequest;
use polyraft_server::proto::etcdserverpb::kv_client::KvClient;

use super::Shared;
use crate::sim::nodes::services::clients::Client;

/// As `isSafeRetryMutableRPC` of that client has it.
const REPEATED: &str = "there is no connection available";

pub async fn run(shared: Rc<Shared>, client: Client) {
    let mut number = 0;
    while !shared.clients.is_ending() {
        let mut has_put = false;
        let mut has_failed = false;
        for node in shared.clients.nodes() {
            match put(&shared, node, number).await {
                Ok(()) => has_put = true,
                Err(status) if status.message() == REPEATED => continue,
                Err(_) => has_failed = true,
            }
            number += 1;
        }
        if has_put && !has_failed {
            shared.clients.step(client, || number.to_string());
        }
        shared.clients.pause_up_to(1_500).await;
    }
}

async fn put(shared: &Shared, node: NodeId, number: u64) -> Result<(), tonic::Status> {
    let key = format!("once/{number}").into();
    let request = PutRequest { key, prev_kv: true, ..Default::default() };
    let answer = shared.call(node, async |port| KvClient::new(port).put(request).await).await?;
    assert_eq!(answer.prev_kv, None, "put {number} is applied twice");
    Ok(())
}
