//! Leadership: who leads a group, and which of its replicas are in sync. The leader is the only authority.
//!
//! Not here: how it decides (`raft/in_sync.rs`), and how other nodes learn it ([`super::leader_reports`]).

use std::time::Duration;

use crate::ids::{GroupId, LogIndex, NodeId, Term};

/// When a leader stops counting a replica as in sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct InSyncConfig {
    /// Entries that the replica's disk may lack, from 1. Default 10,000.
    pub lag_entries_max: u64,
    /// How long its disk may lack an entry, 100 ms to 24 h. It is checked each heartbeat interval. Default 10 s.
    pub lag_time_max: Duration,
}

impl Default for InSyncConfig {
    fn default() -> Self {
        Self { lag_entries_max: 10_000, lag_time_max: Duration::from_secs(10) }
    }
}

/// How a replica follows its leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum SyncState {
    /// It does not answer, or is out of service.
    Unreachable,
    /// It answers, but is too far behind.
    CatchingUp,
    /// It has kept up for less than an election timeout, or its new leader waits for its first answer.
    Joining,
    /// Its disk is within the [limits](InSyncConfig).
    InSync,
}

impl SyncState {
    /// Its name in metrics and reports.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Unreachable => "unreachable",
            Self::CatchingUp => "catching_up",
            Self::Joining => "joining",
            Self::InSync => "in_sync",
        }
    }

    /// A number of a later version is not taken for "in sync".
    pub(crate) fn from_wire(raw: u32) -> Self {
        let all = [Self::CatchingUp, Self::Joining, Self::InSync];
        all.into_iter().find(|state| *state as u32 == raw).unwrap_or(Self::Unreachable)
    }
}

/// One member of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaSync {
    /// Its node.
    pub node: NodeId,
    /// False for a learner.
    pub is_voter: bool,
    /// How it follows.
    pub state: SyncState,
}

/// A group as its leader has last reported it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leadership {
    /// The leader's node.
    pub leader: NodeId,
    /// The leader's term, which is its epoch: a later leader has a higher one.
    pub term: Term,
    /// Every member, the leader included, ascending by node.
    pub replicas: Vec<ReplicaSync>,
}

impl Leadership {
    /// The nodes of the voters, ascending.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.replicas.iter().filter(|it| it.is_voter).map(|it| it.node)
    }

    /// The nodes of the voters that are in sync, ascending.
    pub fn in_sync(&self) -> impl Iterator<Item = NodeId> {
        self.replicas
            .iter()
            .filter(|it| it.is_voter && it.state == SyncState::InSync)
            .map(|it| it.node)
    }

    /// Whether the voter or learner on `node` is in sync.
    pub fn is_in_sync(&self, node: NodeId) -> bool {
        self.replicas.iter().any(|it| it.node == node && it.state == SyncState::InSync)
    }

    /// Whether the voter or learner on `node` does not answer the leader.
    pub fn is_unreachable(&self, node: NodeId) -> bool {
        self.replicas.iter().any(|it| it.node == node && it.state == SyncState::Unreachable)
    }

    /// Whether a voter is not in sync.
    pub fn is_under_replicated(&self) -> bool {
        self.replicas.iter().any(|it| it.is_voter && it.state != SyncState::InSync)
    }

    /// Whether a voter is not in sync, or there are fewer than `desired`, as after a recovery.
    pub fn is_short_of(&self, desired: usize) -> bool {
        self.is_under_replicated() || self.voters().count() < desired
    }
}

/// How far each member of a group is, as its leader sees it now.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Replication {
    /// The leader's node.
    pub leader: NodeId,
    /// Its term.
    pub term: Term,
    /// The last entry of its log.
    pub last: LogIndex,
    /// The last committed entry.
    pub commit: LogIndex,
    /// Every member, the leader included, ascending by node.
    pub replicas: Vec<ReplicaLag>,
}

/// How far one member is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaLag {
    /// Which one, and whether it is in sync.
    pub replica: ReplicaSync,
    /// The last entry that it has reported durable; 0 if it has not answered this leader.
    pub durable: LogIndex,
    /// Entries of the leader's log that it lacks.
    pub lag_entries: u64,
    /// It has lacked an entry for at least this long.
    pub lag_time: Duration,
}

/// Why a group's leader was not asked or moved. Any such call may be repeated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LeaderError {
    /// This node knows no such group.
    #[error("there is no group {0}")]
    UnknownGroup(GroupId),
    /// No leader has answered. One of a release without topics never does.
    #[error("group {group}: no leader has answered within {deadline:?}")]
    NoLeader {
        /// The group.
        group: GroupId,
        /// How long the call has waited.
        deadline: Duration,
    },
    /// The node has no voter of the group, or that is not in sync.
    #[error("node {node} cannot lead group {group}: it has no voter that is in sync")]
    NotInSync {
        /// The group.
        group: GroupId,
        /// The node.
        node: NodeId,
    },
    /// The transfer was begun, and may still succeed.
    #[error("node {node} does not lead group {group} after {deadline:?}")]
    TimedOut {
        /// The group.
        group: GroupId,
        /// The node.
        node: NodeId,
        /// How long the call has waited.
        deadline: Duration,
    },
}
