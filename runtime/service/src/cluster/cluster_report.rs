//! The cluster as its registry knows it, and changes of it, as JSON.

use std::collections::BTreeMap;

use polyraft::{NodeId, NodeRecord, NodeState, REGISTRY_GROUP, Registry, ReplicaState};
use serde::{Deserialize, Serialize};

/// Nodes and keyspaces, with what is under way.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClusterReport {
    /// Whether the cluster has a registry. If not, it is what its nodes' configurations say.
    pub has_registry: bool,
    /// Its nodes, ascending.
    pub nodes: Vec<MemberReport>,
    /// Its keyspaces, by name; empty without a registry.
    pub keyspaces: Vec<KeyspaceReport>,
}

/// One node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberReport {
    /// Its id.
    pub node: u64,
    /// Where other nodes reach it.
    pub address: String,
    /// `new` until it was started, `member`, `draining`, `leaving` or `removed`.
    pub state: String,
    /// Replicas on it that are to stay.
    pub replicas: usize,
    /// Replicas on it that are to go.
    pub leaving: usize,
    /// Keyspaces that it leads, of those with a replica on the node that tells this.
    #[serde(default)]
    pub leads: usize,
}

/// One keyspace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyspaceReport {
    /// Its group.
    pub group: u64,
    /// Its name.
    pub name: String,
    /// The nodes that have, or are to have, a replica.
    pub nodes: Vec<u64>,
    /// Whether it is as it is meant to be; else replicas are being made, moved or deleted.
    pub is_settled: bool,
}

impl ClusterReport {
    /// What a registry says.
    pub fn of(registry: &Registry) -> Self {
        let mut replicas: BTreeMap<NodeId, (usize, usize)> = BTreeMap::new();
        for replica in registry.groups().values().flat_map(|group| group.replicas.values()) {
            let count = replicas.entry(replica.node).or_default();
            match replica.state {
                ReplicaState::Wished => count.0 += 1,
                ReplicaState::Leaving | ReplicaState::Retired => count.1 += 1,
            }
        }
        let nodes = registry.nodes().iter().map(|(node, record)| {
            let (staying, leaving) = replicas.get(node).copied().unwrap_or_default();
            let (address, state) = (record.address.clone(), state_of(record).to_owned());
            MemberReport { node: node.get(), address, state, replicas: staying, leaving, leads: 0 }
        });
        let nodes = nodes.collect();
        let groups = registry.groups().iter().filter(|(id, _)| **id != REGISTRY_GROUP);
        let mut keyspaces: Vec<_> = groups
            .map(|(id, group)| {
                let desired = group.replicas.values().filter(|r| r.state == ReplicaState::Wished);
                let mut nodes: Vec<_> = desired.map(|replica| replica.node.get()).collect();
                nodes.sort();
                let is_settled = group.is_settled && !group.is_removed;
                KeyspaceReport { group: id.get(), name: group.name.clone(), nodes, is_settled }
            })
            .collect();
        keyspaces.sort_by(|a, b| a.name.cmp(&b.name));
        Self { has_registry: true, nodes, keyspaces }
    }
}

/// The [`MemberReport::state`] of a node.
pub(crate) fn state_of(record: &NodeRecord) -> &'static str {
    match record.state {
        NodeState::Member if record.data == 0 => "new",
        NodeState::Member => "member",
        NodeState::Draining => "draining",
        NodeState::Leaving => "leaving",
        NodeState::Removed => "removed",
    }
}

/// A change that takes nothing from anyone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case", deny_unknown_fields)]
pub enum ClusterChange {
    /// A node may join, or lives elsewhere now.
    AddNode {
        /// Its id.
        node: u64,
        /// Where other nodes reach it: `host:port`.
        address: String,
    },
    /// A node is to lead nothing, or may lead again.
    DrainNode {
        /// Its id.
        node: u64,
        /// Which of the two.
        is_draining: bool,
    },
    /// A new keyspace.
    CreateKeyspace {
        /// Its name.
        name: String,
        /// Its nodes; none: every node.
        #[serde(default)]
        nodes: Vec<u64>,
    },
    /// There are to be several keyspaces. Those that exist already are left as they are.
    CreateKeyspaces {
        /// Their names.
        names: Vec<String>,
        /// The nodes of each; none: every node.
        #[serde(default)]
        nodes: Vec<u64>,
    },
    /// A keyspace is to be elsewhere.
    MoveKeyspace {
        /// Its name.
        name: String,
        /// Its nodes; none: every node.
        #[serde(default)]
        nodes: Vec<u64>,
    },
}

/// A change that cannot be taken back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "removal", rename_all = "snake_case", deny_unknown_fields)]
pub enum ClusterRemoval {
    /// A node leaves for good.
    Node {
        /// Its id.
        node: u64,
        /// Whether it will never answer, so that its data is given up at once.
        #[serde(default)]
        is_dead: bool,
    },
    /// A keyspace is deleted with all that it holds.
    Keyspace {
        /// Its name.
        name: String,
    },
}
