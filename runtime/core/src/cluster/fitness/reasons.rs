//! Reasons: why a node serves worse than it should, and why a group takes no writes, with their names and texts.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use super::Obstacle;
use crate::ids::NodeId;

/// Why a node serves worse than it should.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Impairment {
    /// A write to its log or its state has lasted for seconds, or finds no space.
    DiskStalled,
    /// Its log's commits end, but take far longer than another node's.
    #[non_exhaustive]
    DiskSlow {
        /// How long they usually take.
        commit_time: Duration,
    },
    /// It reaches at most half of the cluster's nodes, itself included.
    CutOff,
    /// It does not reach a node that others reach.
    #[non_exhaustive]
    BrokenLink {
        /// That node.
        peer: NodeId,
    },
    /// Heartbeats still come from a node, but entries or calls between the two take over an election timeout, or are mostly lost.
    #[non_exhaustive]
    SlowLink {
        /// That node.
        peer: NodeId,
    },
    /// Its wall clock differs from the time that it stamps, or no majority of the clocks confirms it.
    #[non_exhaustive]
    WrongClock {
        /// How far it is ahead; negative if it is behind.
        offset_ms: i64,
    },
    /// Replicas here apply nothing although other replicas of their groups do, or their actors hang.
    #[non_exhaustive]
    StuckReplicas {
        /// How many.
        count: usize,
    },
    /// Groups of one kind meet an obstacle here.
    #[non_exhaustive]
    Obstacle {
        /// The kind of its topics; empty for the groups outside of topics.
        kind: String,
        /// What keeps those from using this node.
        obstacle: Obstacle,
    },
}

/// Why a group's clients cannot write.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outage {
    /// No node in reach reports that it leads the group.
    NoLeader,
    /// This node cannot tell: no leader reports to it, but its link to a voter is broken or slow. The group may go on behind that
    /// link, and calls may reach it through another replica.
    Unknown,
    /// The leader's node has no listener for the group's clients, or refuses all of them.
    #[non_exhaustive]
    NoListener {
        /// That node.
        leader: NodeId,
    },
    /// The disk of the leader's log is stalled or full, and no other replica has taken over.
    #[non_exhaustive]
    DiskStalled {
        /// Its node.
        leader: NodeId,
    },
    /// The leader's state machine or one of its actors hangs, and no other replica has taken over.
    #[non_exhaustive]
    NotApplying {
        /// Its node.
        leader: NodeId,
    },
    /// Fewer voters are in sync than a write needs: a majority, and the topic's minimum.
    #[non_exhaustive]
    TooFewInSync {
        /// Those in sync.
        voters: usize,
        /// Those that are needed.
        needed: usize,
    },
    /// Fewer voters are in sync and have free space than a write needs.
    #[non_exhaustive]
    NoSpace {
        /// The voters that lack it.
        nodes: BTreeSet<NodeId>,
    },
    /// It has reached a quota of its service, which refuses new data. Its commands still commit.
    AtQuota,
}

impl Impairment {
    /// The names of all kinds, as [`Self::as_str`] gives them.
    pub const NAMES: &[&str] = &[
        "disk_stalled",
        "disk_slow",
        "cut_off",
        "broken_link",
        "slow_link",
        "wrong_clock",
        "stuck_replicas",
        "failing_duty",
        "low_space",
        "no_listener",
    ];

    /// Its name in metrics.
    pub const fn as_str(&self) -> &'static str {
        match self {
            Self::DiskStalled => "disk_stalled",
            Self::DiskSlow { .. } => "disk_slow",
            Self::CutOff => "cut_off",
            Self::BrokenLink { .. } => "broken_link",
            Self::SlowLink { .. } => "slow_link",
            Self::WrongClock { .. } => "wrong_clock",
            Self::StuckReplicas { .. } => "stuck_replicas",
            Self::Obstacle { obstacle: Obstacle::FailingDuty, .. } => "failing_duty",
            Self::Obstacle { obstacle: Obstacle::NoListener, .. } => "no_listener",
            Self::Obstacle { .. } => "low_space",
        }
    }

    /// [`Self::WrongClock`], for the runtime's other crates.
    #[doc(hidden)]
    pub const fn wrong_clock(offset_ms: i64) -> Self {
        Self::WrongClock { offset_ms }
    }

    /// [`Self::StuckReplicas`], for the same.
    #[doc(hidden)]
    pub const fn stuck_replicas(count: usize) -> Self {
        Self::StuckReplicas { count }
    }
}

impl fmt::Display for Impairment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DiskStalled => f.write_str("a disk of this node is stalled or full"),
            Self::DiskSlow { commit_time } => {
                let millis = commit_time.as_millis();
                write!(
                    f,
                    "a commit to this node's log takes {millis} ms, far longer than elsewhere"
                )
            }
            Self::CutOff => f.write_str("this node reaches no majority of the nodes"),
            Self::BrokenLink { peer } => {
                write!(f, "this node does not reach node {peer}, although others do")
            }
            Self::SlowLink { peer } => {
                write!(f, "the link to node {peer} is slow, or loses frames")
            }
            Self::WrongClock { offset_ms } => {
                let side = if *offset_ms < 0 { "behind" } else { "ahead" };
                write!(f, "the clock of this node is {} s {side}", offset_ms.unsigned_abs() / 1_000)
            }
            Self::StuckReplicas { count } => {
                write!(f, "replicas here are stuck: {count}")
            }
            Self::Obstacle { kind, obstacle } => match obstacle {
                Obstacle::LowSpace if kind.is_empty() => {
                    f.write_str("the disk is too full for new data")
                }
                Obstacle::LowSpace => write!(f, "the disk is too full for new data of {kind:?}"),
                Obstacle::NoSpace => write!(f, "replicas of {kind:?} fall behind to save space"),
                Obstacle::NoListener if kind.is_empty() => {
                    f.write_str("this node serves no clients of groups without a topic")
                }
                Obstacle::NoListener => write!(f, "this node serves no clients of {kind:?}"),
                Obstacle::FailingDuty => {
                    write!(f, "a duty of {kind:?} has kept failing here: see the log")
                }
            },
        }
    }
}

impl Outage {
    /// Whether this node sees no leader. Every other outage is that of a group with one.
    pub fn lacks_leader(&self) -> bool {
        matches!(self, Self::NoLeader | Self::Unknown)
    }

    /// Whether linearizable reads go on. Of [`Self::DiskStalled`] that is not known.
    pub fn allows_reads(&self) -> bool {
        matches!(self, Self::TooFewInSync { .. } | Self::NoSpace { .. } | Self::AtQuota)
    }
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AtQuota => f.write_str("it has reached its quota"),
            Self::NoLeader => f.write_str("it has no leader"),
            Self::Unknown => {
                f.write_str("a faulty link keeps this node from seeing a leader: ask another node")
            }
            Self::NoListener { leader } => {
                write!(
                    f,
                    "its leader, node {leader}, has no listener for its clients, or refuses them"
                )
            }
            Self::DiskStalled { leader } => {
                write!(f, "the disk of its leader, node {leader}, is stalled or full")
            }
            Self::NotApplying { leader } => write!(f, "its leader, node {leader}, applies nothing"),
            Self::TooFewInSync { voters, needed } => {
                write!(f, "a write needs {needed} voters in sync, and it has {voters}")
            }
            Self::NoSpace { nodes } => {
                let nodes: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
                write!(
                    f,
                    "too few of its voters have space, as these nodes have full disks: {}",
                    nodes.join(",")
                )
            }
        }
    }
}
