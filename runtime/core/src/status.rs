//! What a replica publishes about itself, and the events it raises.
//!
//! A status is a copy, replaced whole after every step: reading one never waits for the replica (RT-7).

use std::sync::Arc;

use crate::entry::Configuration;
use crate::ids::{GroupId, LogIndex, NodeId, ReplicaId, Term};
use crate::ports::GroupIdentity;

/// A replica's role in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower,
    /// Asks whether an election could be won, without disturbing anyone.
    PreCandidate,
    /// Asks for votes.
    Candidate,
    /// Orders the group's proposals.
    Leader,
}

impl Role {
    /// Its name in metrics, logs and status pages.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Follower => "follower",
            Self::PreCandidate => "pre_candidate",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
        }
    }
}

/// Whether a group is served on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Health {
    /// Its actors run.
    Healthy,
    /// An actor died; it is being rebuilt from storage.
    Restarting,
    /// It was taken out of service on this node, for the reason given.
    Faulted(String),
    /// It was stopped.
    Stopped,
}

impl Health {
    /// Its name in metrics.
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Restarting => "restarting",
            Self::Faulted(_) => "faulted",
            Self::Stopped => "stopped",
        }
    }

    /// Whether the group is out of service here. Only the skip of a command, or the repair of a block, brings a faulted one back.
    pub const fn is_out(&self) -> bool {
        matches!(self, Self::Faulted(_) | Self::Stopped)
    }
}

/// One replica of one group, as of its last step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupStatus {
    /// The group.
    pub group: GroupId,
    /// Its name.
    pub name: Arc<str>,
    /// This node's replica.
    pub replica: ReplicaId,
    /// Whether it is served here.
    pub health: Health,
    /// Its role.
    pub role: Role,
    /// Its term.
    pub term: Term,
    /// The leader's node, if known: `None`, never 0.
    pub leader: Option<NodeId>,
    /// Entries up to here are compacted away.
    pub compacted: LogIndex,
    /// The last entry in the log.
    pub last: LogIndex,
    /// The last entry that is durable here.
    pub persisted: LogIndex,
    /// The last entry known to be committed.
    pub commit: LogIndex,
    /// The last entry that is applied here.
    pub applied: LogIndex,
    /// A leader's log is durable up to here on every member, as far as it knows; 0 elsewhere.
    pub replicated: LogIndex,
    /// The configuration in force.
    pub configuration: Arc<Configuration>,
}

impl GroupStatus {
    /// Whether a change of members has taken this replica out of its group.
    pub fn has_left(&self) -> bool {
        let configuration = &self.configuration;
        !configuration.members.is_empty() && configuration.node_of(self.replica).is_none()
    }
}

/// A snapshot of a group's state that a node takes from another one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyStatus {
    /// The group.
    pub group: GroupId,
    /// The sender.
    pub from: NodeId,
    /// What has arrived, in bytes.
    pub bytes: u64,
}

/// The status of a group that has not started.
pub fn initial_status(
    group: GroupId,
    identity: &GroupIdentity,
    configuration: Configuration,
) -> GroupStatus {
    GroupStatus {
        group,
        name: identity.name.as_str().into(),
        replica: identity.replica,
        health: Health::Restarting,
        role: Role::Follower,
        term: Term::default(),
        leader: None,
        compacted: Default::default(),
        last: Default::default(),
        persisted: Default::default(),
        commit: Default::default(),
        applied: Default::default(),
        replicated: Default::default(),
        configuration: Arc::new(configuration),
    }
}

/// Something that happened to a group on this node; each is raised once per cause.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupEvent {
    /// This replica won an election.
    BecameLeader {
        /// The term it leads.
        term: Term,
    },
    /// This replica stopped leading or campaigning. A leader also raises it when it faults, is rebuilt or stops.
    BecameFollower {
        /// The term it follows in.
        term: Term,
    },
    /// The known leader changed, to none included.
    LeaderChanged {
        /// The term.
        term: Term,
        /// The new leader's node.
        leader: Option<NodeId>,
    },
    /// A configuration took effect.
    ConfChanged {
        /// The new configuration.
        configuration: Configuration,
    },
    /// An actor of the group died and was rebuilt from storage.
    ActorRestarted {
        /// The kind of the actor that died first, as in the mailbox table.
        actor: &'static str,
        /// Incarnations so far, this one included.
        lives: u64,
    },
    /// The state machine has panicked, and the replica is rebuilt. A second panic at this index faults it instead.
    MachinePanicked {
        /// The first entry that was not applied.
        index: LogIndex,
        /// The command's position in that entry; `None` for a panic in `open` or `persist`.
        sub_index: Option<u32>,
        /// The position, the machine's method and the panic's message, as one line.
        reason: String,
    },
    /// A snapshot of the leader's state took the place of this replica's, whose log could not be brought up to
    /// date any more, or created the replica.
    CopyInstalled {
        /// The last entry whose effects the snapshot holds.
        applied: LogIndex,
    },
    /// The group was taken out of service on this node.
    GroupFaulted {
        /// Why.
        reason: String,
    },
    /// A voter has left or rejoined the in-sync replicas of this leader. Not raised while a new leader's followers first answer.
    IsrChanged {
        /// The leader's term.
        term: Term,
        /// The nodes of the voters that are in sync now, ascending.
        in_sync: Vec<NodeId>,
    },
    /// This node has learnt of the group, whether or not it has a replica. After a start, also of groups on other nodes
    /// that existed before.
    GroupCreated {
        /// Its name.
        name: String,
    },
    /// A comparison that this node has led found a row in which replicas differ.
    ReplicasDiffer {
        /// The entry after which they were compared.
        index: LogIndex,
        /// The row's key. It is the first that differs.
        key: bytes::Bytes,
        /// The nodes whose replicas differ from most voters, and are taken out of service. None if no majority agrees.
        minority: Vec<NodeId>,
    },
    /// The cluster has removed the group. It is the last event of a subscription to this group.
    GroupRemoved,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roles_are_called_in_metrics_as_in_raft() {
        let roles = [Role::Follower, Role::PreCandidate, Role::Candidate, Role::Leader];
        let names = ["follower", "pre_candidate", "candidate", "leader"];
        assert_eq!(roles.map(Role::as_str), names);
    }
}
