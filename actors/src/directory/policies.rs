//! Policies: what proposals and reads need of the registry, kept apart so that they never wait for it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use polyraft_core::cluster::ack::Topology;
use polyraft_core::cluster::leadership::{Leadership, SyncState};
use polyraft_core::cluster::placement::NodeLabels;
use polyraft_core::cluster::registry::Registry;
use polyraft_core::cluster::registry::feed::MetadataChange;
use polyraft_core::cluster::topic::TopicId;
use polyraft_core::ids::NodeId;
use polyraft_core::ports::LinkStatus;

/// Round trips that differ by less count as equal, so that noise does not move readers about.
const ROUND_TRIP_STEP_US: u64 = 10_000;

/// The nodes' labels and distances, and each topic's minimum of replicas in sync.
#[derive(Default)]
pub struct Policies(RwLock<Known>);

#[derive(Default)]
struct Known {
    topology: Arc<Topology>,
    minimums: BTreeMap<TopicId, u8>,
    /// Until a quorum has confirmed the registry, a topic that it lacks may be newer than it.
    is_confirmed: bool,
    /// This node, and the peers whose copies of the registry it has read since its start.
    heard: BTreeSet<NodeId>,
    /// Those of them that had run long enough to read their own peers' copies.
    informed: BTreeSet<NodeId>,
    /// Of connected peers: the failure domains not shared with this node, then the round trip.
    distances: BTreeMap<NodeId, (usize, u64)>,
}

impl Known {
    fn minimum(&self, topic: TopicId) -> Option<u8> {
        self.minimums.get(&topic).copied().or(self.is_confirmed.then_some(0))
    }
}

impl Policies {
    fn read(&self) -> RwLockReadGuard<'_, Known> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Known> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes over a whole registry.
    pub(crate) fn learn(&self, registry: &Registry) {
        let labelled = |node: &NodeId| Some((*node, registry.labels(*node)?.clone()));
        let topology = Arc::new(registry.nodes().keys().filter_map(labelled).collect());
        let minimums = registry.topics().map(|it| (it.id(), it.min_in_sync())).collect();
        let mut known = self.write();
        (known.topology, known.minimums) = (topology, minimums);
    }

    /// Takes over the nodes and topics that `change` names, as `registry` has them by now.
    pub(crate) fn update(&self, registry: &Registry, change: &MetadataChange) {
        for (node, labels) in change.nodes().filter_map(|id| Some((id, registry.labels(id)?))) {
            Arc::make_mut(&mut self.write().topology).insert(node, labels.clone());
        }
        for (id, _) in change.topics() {
            match registry.topic_by_id(id) {
                Some(topic) => self.write().minimums.insert(id, topic.min_in_sync()),
                None => self.write().minimums.remove(&id),
            };
        }
    }

    pub(crate) fn confirm(&self) {
        self.write().is_confirmed = true;
    }

    pub(crate) fn note_heard(&self, peers: impl IntoIterator<Item = NodeId>) {
        self.write().heard.extend(peers);
    }

    pub(crate) fn note_informed(&self, peer: NodeId) {
        self.write().informed.insert(peer);
    }

    /// Measures the distances from a node with the labels `own`.
    pub(crate) fn measure(&self, own: &NodeLabels, links: &[LinkStatus]) {
        let topology = self.topology();
        let distance = |link: &LinkStatus| {
            let shared = topology.get(&link.peer).map_or(0, |labels| labels.shared_with(own));
            (link.peer, (usize::MAX - shared, link.round_trip_us.unwrap_or(0) / ROUND_TRIP_STEP_US))
        };
        self.write().distances = links.iter().filter(|link| link.connected).map(distance).collect();
    }

    /// The labels of all nodes.
    pub fn topology(&self) -> Arc<Topology> {
        self.read().topology.clone()
    }

    /// `None` until this node has read of the topic; 0 for a deleted topic.
    pub(crate) fn min_in_sync(&self, topic: TopicId) -> Option<u8> {
        self.read().minimum(topic)
    }

    /// The same for a proposal to a group with these `members`: its leader and its voters. Without the registry's quorum, another
    /// voter's node may know a higher minimum. So there is none until this node has heard a majority of them, or the leader's has.
    pub(crate) fn min_for_write(
        &self,
        topic: TopicId,
        members: impl FnOnce() -> (Option<NodeId>, BTreeSet<NodeId>),
    ) -> Option<u8> {
        let known = self.read();
        if known.is_confirmed {
            return known.minimum(topic);
        }
        // Finding the voters takes other locks.
        drop(known);
        let ((leader, voters), known) = (members(), self.read());
        let has_heard_most = 2 * voters.intersection(&known.heard).count() > voters.len()
            || leader.is_some_and(|leader| known.informed.contains(&leader));
        known.minimum(topic).filter(|_| has_heard_most)
    }

    /// The nearest other node whose replica is in sync; of equally near ones, the leader.
    pub(crate) fn nearest(&self, led: &Leadership) -> Option<NodeId> {
        let known = self.read();
        let in_sync = led.replicas.iter().filter(|it| it.state == SyncState::InSync);
        let ranked = in_sync.filter_map(|it| {
            Some((known.distances.get(&it.node)?, it.node != led.leader, it.node))
        });
        ranked.min().map(|(.., node)| node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_copy_of_the_registry_does_not_drop_a_newer_topics_minimum() {
        let (policies, topic) = (Policies::default(), TopicId::new(1));
        policies.learn(&Registry::default());
        assert_eq!(policies.min_in_sync(topic), None);
        policies.confirm();
        assert_eq!(policies.min_in_sync(topic), Some(0));
    }
}
