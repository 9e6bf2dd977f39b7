//! Leader hints: an answer that sends a client elsewhere says where, so that it need not ask for the metadata first.
//!
//! Source: KIP-951.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::cluster::{Broker, Cluster, TopicKey};
use crate::protocol::ErrorCode;
use crate::protocol::leader_hint::{LeaderIdAndEpoch, NodeEndpoint};
use crate::security::Caller;

/// The hints of one response.
pub struct Hints {
    /// The one that the client came by.
    listener: Option<Arc<str>>,
    /// The brokers that they name.
    brokers: BTreeMap<i32, Broker>,
}

impl Hints {
    pub fn new(caller: &Caller) -> Self {
        Self { listener: caller.listener.clone(), brokers: BTreeMap::new() }
    }

    /// The leader, for a partition that is answered with `code`. `None` unless another broker leads.
    pub fn leader(
        &mut self,
        cluster: &Cluster,
        topic: TopicKey<'_>,
        index: i32,
        code: ErrorCode,
    ) -> Option<LeaderIdAndEpoch> {
        if !matches!(code, ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::FENCED_LEADER_EPOCH) {
            return None;
        }
        let (node, registry) = (&cluster.node, cluster.node.metadata());
        let group = node.partition(topic.find(&registry)?, index.try_into().ok()?)?;
        let (leader, leader_epoch) = cluster.leader(&group)?;
        // A batch that the leader itself refuses must come again after a pause.
        if leader == node.id() && code == ErrorCode::NOT_LEADER_OR_FOLLOWER {
            return None;
        }
        let broker = cluster.broker(leader, self.listener.as_deref())?;
        let leader_id = self.brokers.entry(broker.id).or_insert(broker).id;
        Some(LeaderIdAndEpoch { leader_id, leader_epoch })
    }

    pub fn into_endpoints(self) -> Vec<NodeEndpoint> {
        let endpoint =
            |Broker { id, host, port, rack }| NodeEndpoint { node_id: id, host, port, rack };
        self.brokers.into_values().map(endpoint).collect()
    }
}
