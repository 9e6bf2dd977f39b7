//! Skips: how all replicas of a group agree to leave out one committed command.
//!
//! ```text
//! ask every replica → each holds the command, durably, for the generation of the group's record
//!     → the registry takes the skip, if the record still has that generation → holds become skips
//!     → or the record gets a later generation without it                     → holds end
//! ```
//!
//! The group's own log cannot carry the decision, since its replicas have stopped.
//!
//! Promise: the registry takes a skip only while no replica has applied the command, and none can.
//! Not here: what a mark does ([`crate::apply::gate`]).

use std::collections::BTreeMap;

use crate::cluster::registry::{Refusal, RegistryError};
use crate::error::ProposeError;
use crate::ids::{LogIndex, NodeId};

/// Most commands that one group can skip.
pub const SKIPS_MAX: usize = 256;

/// A command's entry, and its position in there.
pub type CommandAt = (LogIndex, u32);

/// The marked commands of one group.
pub type Marks = BTreeMap<CommandAt, Mark>;

/// Why a command must not reach the machine. A greater mark replaces a lesser one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mark {
    /// The registry may skip it while the group's record has this generation.
    Held(u64),
    /// It has.
    Skipped,
}

/// What a node says about its machine of one group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MachineReport {
    /// `None` until the machine has been made.
    pub version: Option<u32>,
    /// No later entry is applied, or being applied. `None` until the state has been opened.
    pub reached: Option<LogIndex>,
    /// The command that has faulted the replica.
    pub stopped_at: Option<CommandAt>,
    /// Whether the machine is known to have snapshots.
    pub has_snapshots: bool,
}

/// Why a call that needs all replicas of a group has failed. To repeat the call is safe.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReplicaError {
    /// The registry refuses, or does not answer. In the second case a skip may still take effect.
    #[error(transparent)]
    Registry(#[from] RegistryError),
    /// This node is to have a replica, and is out of reach or cannot write.
    #[error("node {0} does not answer for its replica: start it, or remove it as dead")]
    NoAnswer(NodeId),
    /// The replica on this node waits for its first snapshot, or cannot open its state.
    #[error("the replica on node {0} has not opened its state machine")]
    NotOpen(NodeId),
    /// The group has not committed the version, so an older machine could still apply its entries.
    #[error("the group has not recorded the version of its machines")]
    NotRecorded(#[source] ProposeError),
    /// A skip would make the other replicas differ from the one on this node.
    #[error(
        "the replica on node {0} has applied the entry, or is applying it: the others need a state machine that applies it too"
    )]
    Applied(NodeId),
    /// Only a command that has faulted a replica can be skipped. Holds the entry and position of one that has, if any.
    #[error("no replica has stopped at this command{}", instead(.0))]
    NotStopped(Option<(LogIndex, u32)>),
}

impl From<Refusal> for ReplicaError {
    fn from(refusal: Refusal) -> Self {
        Self::Registry(refusal.into())
    }
}

fn instead(at: &Option<CommandAt>) -> String {
    at.map(|(index, sub_index)| format!(", but one has at entry {index}, command {sub_index}"))
        .unwrap_or_default()
}

/// Checks a skip against the reports of all replicas. Not all need have stopped: once a majority has, nobody tells the
/// others that the entry is committed.
///
/// # Errors
/// What speaks against it.
pub fn check(at: CommandAt, reports: &BTreeMap<NodeId, MachineReport>) -> Result<(), ReplicaError> {
    let stops = || reports.values().filter_map(|report| report.stopped_at);
    if !stops().any(|stop| stop == at) {
        return Err(ReplicaError::NotStopped(stops().min()));
    }
    reports.iter().try_for_each(|(node, report)| match report.reached {
        None => Err(ReplicaError::NotOpen(*node)),
        Some(reached) if reached >= at.0 => Err(ReplicaError::Applied(*node)),
        Some(_) => Ok(()),
    })
}
