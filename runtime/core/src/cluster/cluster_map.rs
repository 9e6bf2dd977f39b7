//! Cluster map: the nodes of a cluster that has a registry, as each of them remembers it.
//!
//! ```text
//! Registry ─read by a reconciler→ ClusterMap ─→ durable ─next start→ whom to connect to, whom to ask
//! ```
//!
//! Promise: a node that has a map never bootstraps a registry, finds its cluster again though its file lists nodes that
//! are long gone, and holds each of its peers to the data directory that the registry knows.
//! Not here: the desired state ([`crate::cluster::registry`]).

use std::collections::BTreeMap;
use std::io;

use crate::cluster::registry::{NodeState, REGISTRY_GROUP, Registry, ReplicaState};
use crate::ids::NodeId;

/// Where the nodes of a cluster are.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClusterMap {
    /// The registry's revision that it was taken from; 0 if no registry is known of.
    pub revision: u64,
    /// The [cluster version](super::cluster_version); 0 if no registry is known of.
    pub version: u32,
    /// Every node that has not been removed.
    pub nodes: BTreeMap<NodeId, MappedNode>,
}

/// One node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MappedNode {
    /// `host:port` for its peers.
    pub address: String,
    /// The number of its data directory; 0 if it has not shown one.
    pub data: u64,
    /// Whether it has a replica of the registry.
    pub has_registry: bool,
}

impl ClusterMap {
    /// The map of a cluster with this registry.
    pub fn of(registry: &Registry) -> Self {
        let record = registry.groups().get(&REGISTRY_GROUP);
        let has_registry = |node: NodeId| {
            // One that is about to leave may be the only one that votes.
            let mut replicas = record.into_iter().flat_map(|record| record.replicas.values());
            replicas.any(|replica| replica.node == node && replica.state != ReplicaState::Retired)
        };
        let stays = registry.nodes().iter().filter(|(_, node)| node.state != NodeState::Removed);
        let nodes = stays.map(|(node, record)| {
            let (address, data) = (record.address.clone(), record.data);
            (*node, MappedNode { address, data, has_registry: has_registry(*node) })
        });
        Self { revision: registry.revision(), version: registry.version(), nodes: nodes.collect() }
    }

    /// Whether the cluster has a registry.
    pub fn has_registry(&self) -> bool {
        self.revision > 0
    }

    /// The nodes that can be asked about the registry.
    pub fn holders(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(|(_, node)| node.has_registry).map(|(node, _)| *node)
    }
}

/// Where a node keeps its map.
pub trait ClusterMapStore: Send + Sync + 'static {
    /// Replaces the map durably, and holds peers to their data in it. May block for a sync.
    ///
    /// # Errors
    /// What the disk said; the old or the new one is there.
    fn save(&self, map: &ClusterMap) -> io::Result<()>;
}
