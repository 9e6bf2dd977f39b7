//! Leader hints: an answer that sends a client elsewhere says where, so that it need not ask for the metadata first.
//!
//! Source: KIP-951.

use std::collections::BTreeMap;

use crate::cluster::{Broker, Cluster, TopicKey};
use crate::protocol::ErrorCode;

/// The hints of one response.
#[derive(Default)]
pub struct Hints {
    /// The brokers that they name.
    brokers: BTreeMap<i32, Broker>,
}

impl Hints {
    /// The id and the epoch of the leader, for a partition that is answered with `code`. `None` unless another broker leads.
    pub fn leader(
        &mut self,
        cluster: &Cluster,
        (topic, index): (TopicKey<'_>, i32),
        code: ErrorCode,
    ) -> Option<(i32, i32)> {
        if !matches!(code, ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::FENCED_LEADER_EPOCH) {
            return None;
        }
        let (node, registry) = (&cluster.node, cluster.node.metadata());
        let group = node.partition(topic.find(&registry)?, index.try_into().ok()?)?;
        let (leader, epoch) = cluster.leader(&group)?;
        // A batch that the leader itself refuses must come again after a pause.
        if leader == node.id() && code == ErrorCode::NOT_LEADER_OR_FOLLOWER {
            return None;
        }
        let broker = cluster.broker(leader)?;
        Some((self.brokers.entry(broker.id).or_insert(broker).id, epoch))
    }

    pub fn into_brokers(self) -> impl Iterator<Item = Broker> {
        self.brokers.into_values()
    }
}
