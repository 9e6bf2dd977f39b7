//! Fences: durable notes that keep a node, or one of its replicas, out of service.
//!
//! Stale data is found by meeting a peer that knows better. That peer may be away at the next start, so the finding is
//! written down.
//!
//! Not here: how it is found ([`super::peer_data`], `raft/replica/staleness.rs`, [`crate::apply::executor`]).

use std::collections::{BTreeMap, BTreeSet};
use std::{fmt, io};

use crate::cluster::skip::Marks;
use crate::ids::{GroupId, LogIndex, NodeId, ReplicaId};

/// Why a whole node is out of service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeFence {
    /// A peer has seen a later state of this data directory.
    OlderCopy {
        /// That peer.
        by: NodeId,
    },
    /// This directory bootstrapped a cluster, and another cluster of the same name has this node as a member.
    FoundedBeside {
        /// A node of the other cluster.
        by: NodeId,
    },
    /// The cluster has lost its quorum, and was recovered without this data directory.
    GivenUp {
        /// A node that has said so.
        by: NodeId,
    },
}

impl NodeFence {
    /// Whether the next start sets the data aside, and joins the cluster with an empty directory.
    pub fn sets_data_aside(self) -> bool {
        !matches!(self, Self::FoundedBeside { .. })
    }
}

impl fmt::Display for NodeFence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OlderCopy { by } => write!(
                f,
                "the data directory is an older copy: node {by} has seen a later state of it. Bring the newest data \
                 back. Or restart this node, if its groups have a quorum without it: it then sets the copy aside and \
                 returns with new replicas"
            ),
            Self::GivenUp { by } => write!(
                f,
                "the cluster was recovered without this data directory, says node {by}. It may have writes that the \
                 cluster has lost. Restart this node: it then sets the data aside and returns with new replicas"
            ),
            Self::FoundedBeside { by } => write!(
                f,
                "this node bootstrapped a second cluster: node {by} belongs to an earlier one of the same name, which has \
                 this node as a member. Copy the data directory if what was written here matters, then empty it"
            ),
        }
    }
}

/// Why one replica is out of service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaFence {
    /// Its log lacks entries that it has acknowledged. It is replaced.
    Lost,
    /// It has committed other entries than its leader. Its data is kept for an operator to inspect.
    Diverged,
    /// Its rows differ from those of most voters. Its data is kept, too.
    Differs,
    /// Its machine's own storage was ahead of the log. The log may have grown since, so the same storage is
    /// recognised by these numbers.
    StorageAhead {
        /// The runtime's applied index at the time.
        applied: LogIndex,
        /// The last entry of the storage.
        durable: LogIndex,
    },
}

impl fmt::Display for ReplicaFence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost => f.write_str("its log lacks entries that it has acknowledged"),
            Self::Diverged => {
                f.write_str("its committed log contradicts its leader's; its data is kept")
            }
            Self::Differs => {
                f.write_str("its state differs from that of most voters; its data is kept")
            }
            Self::StorageAhead { durable, .. } => write!(
                f,
                "the machine's own storage ends at entry {durable}, beyond the log: it is another replica's"
            ),
        }
    }
}

/// All fences of a data directory.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Fences {
    /// That of the whole node.
    pub node: Option<NodeFence>,
    /// Those of single replicas, by group.
    pub replicas: BTreeMap<GroupId, (ReplicaId, ReplicaFence)>,
    /// The commands that are held or skipped, by group.
    pub marks: BTreeMap<GroupId, Marks>,
    /// The groups whose replica has known damage. That keeps none out of service, but the next start must look for it.
    pub damaged: BTreeSet<GroupId>,
    /// The peers that have said that the cluster has removed this node, and have not connected since.
    pub removed_by: BTreeSet<NodeId>,
}

/// Where a node keeps its fences.
pub trait FenceStore: Send + Sync + 'static {
    /// Replaces them durably. May block for a sync.
    ///
    /// # Errors
    /// What the disk said; the old or the new ones are there.
    fn save(&self, fences: &Fences) -> io::Result<()>;
}
