//! What the driver and a node say to each other: a line with a topic's name and a [`Request`], then one with a `Result`.

use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    ReadMetadata,
    AddNode(u64, String),
    /// Three voters each. If `is_homed`, two are in the datacentre `a` and one in `b`, with a learner in `c`.
    Create {
        partitions: u32,
        is_homed: bool,
    },
    Delete,
    /// Returns a [`View`].
    View,
    /// Returns the number of moves that the balancer would plan.
    Plan,
    /// Moves these groups' leaders to these nodes, all at once. Returns the errors.
    Move(Vec<(u64, u64)>),
    /// Begins to record each [`Sighting`].
    Watch,
    /// Returns them.
    Sightings,
    /// Writes to each partition, if `retries` until that is acknowledged. Returns each [`Write`].
    WriteAll {
        mode: Mode,
        retries: bool,
    },
    /// Begins this many writes per second, to the partitions in turn, however slow the answers are.
    Produce(Mode, u32),
    /// Ends them, and returns each [`Write`].
    Stop,
    /// Returns the ids in each partition, by linearizable reads.
    Contents,
    /// Returns the node that serves a stale read, for each partition.
    Servers,
    Inject(polyraft::chaos::Fault),
    /// Ends all cuts. Delays stay.
    Heal,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum Mode {
    Quorum,
    AllInSync,
    Datacenters(u8),
}

/// One proposal. A retry has another id.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Write {
    pub id: u64,
    pub partition: usize,
    pub mode: Mode,
    pub began: SystemTime,
    pub took: Duration,
    pub answer: Answer,
}

impl Write {
    pub fn is_acknowledged(&self) -> bool {
        matches!(self.answer, Answer::Acknowledged { .. })
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Answer {
    Acknowledged {
        index: u64,
    },
    /// Committed, but not acknowledged.
    NotReplicated,
    NotEnoughReplicas,
    Refused(String),
    Unknown,
}

/// What one node knows without asking another.
#[derive(Debug, Serialize, Deserialize)]
pub struct View {
    pub revision: u64,
    pub open_changes: usize,
    /// Replicas on this node, of all groups.
    pub replicas: usize,
    pub registry: Led,
    pub partitions: Vec<Partition>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Partition {
    pub group: u64,
    pub led: Led,
    pub preferred: Option<u64>,
    /// Of this node's replica; 0 without one.
    pub persisted: u64,
    pub commit: u64,
}

/// A leader's report, learners included. All zero if there is none.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Led {
    pub leader: u64,
    pub term: u64,
    pub members: Vec<u64>,
    pub in_sync: Vec<u64>,
}

impl Led {
    pub fn is_whole(&self) -> bool {
        self.members.len() >= 3 && self.in_sync == self.members
    }

    /// Whether exactly the members outside `away` are in sync.
    pub fn lacks(&self, away: &[u64]) -> bool {
        self.leader != 0 && self.members.iter().filter(|it| !away.contains(it)).eq(&self.in_sync)
    }
}

/// When a node saw a report.
#[derive(Debug, Serialize, Deserialize)]
pub struct Sighting {
    pub group: u64,
    pub at: SystemTime,
    pub led: Led,
}
