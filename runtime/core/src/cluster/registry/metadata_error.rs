//! Why a topic or a placement was not changed.
//!
//! The caller's node finds these on a confirmed registry. A command that fails the same checks in the log is only refused as
//! outdated, and its caller checks again. So these errors need no encoding.

use std::collections::BTreeSet;

use super::{Refusal, RegistryError};
use crate::cluster::placement::PlacementError;
use crate::cluster::topic::{BATCH_PARTITIONS_MAX, TopicId};
use crate::ids::{GroupId, NodeId};

/// Why a topic or a placement was not changed. Nothing has changed, unless the registry was [unavailable](RegistryError::Unavailable).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MetadataError {
    /// The registry refuses, or does not answer.
    #[error(transparent)]
    Registry(#[from] RegistryError),
    /// The replicas cannot be placed.
    #[error(transparent)]
    Placement(#[from] PlacementError),
    /// A name, a kind or a setting's key breaks the rule.
    #[error(
        "{what} {name:?}: use 1 to {bytes_max} ASCII letters, digits, '.', '_' or '-', and not only dots"
    )]
    BadName {
        /// Which of the three.
        what: &'static str,
        /// Its first 256 characters.
        name: String,
        /// The limit.
        bytes_max: usize,
    },
    /// Metadata, settings or a whole batch are too large.
    #[error("{what}: {bytes} bytes, at most {max} are allowed")]
    TooLarge {
        /// Which of the three.
        what: &'static str,
        /// Its size.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// No partition, or too many.
    #[error(
        "{0} partitions: one call creates 1 to {BATCH_PARTITIONS_MAX}, and each topic has at least 1"
    )]
    PartitionCount(usize),
    /// The minimum cannot be met.
    #[error(
        "min_in_sync is {min_in_sync}: it must be from 1 to the number of voters, {voters}; lower it, or add voters first"
    )]
    MinInSync {
        /// As requested.
        min_in_sync: u8,
        /// Of the topic, or of the partition that has the fewest now.
        voters: usize,
    },
    /// Another topic has this name.
    #[error("topic {0:?} exists already")]
    TopicExists(String),
    /// A batch has this name twice.
    #[error("topic {0:?} appears twice in one batch")]
    DuplicateTopic(String),
    /// There is no such topic, or no longer.
    #[error("there is no topic with the id {0}")]
    UnknownTopic(TopicId),
    /// Somebody else has changed the topic. Read it, and decide again.
    #[error("topic {topic:?} has epoch {current}, not the expected {expected}")]
    StaleEpoch {
        /// Its name.
        topic: String,
        /// The caller's.
        expected: u64,
        /// The registry's.
        current: u64,
    },
    /// A partition exists, or a batch has it twice.
    #[error("partition {0} exists already or appears twice: each index is used once")]
    DuplicatePartition(u32),
    /// The indexes would have a gap.
    #[error(
        "partition {index} is out of range: {partitions} partitions are numbered from 0, without gaps"
    )]
    PartitionIndex {
        /// As requested.
        index: u32,
        /// How many the topic would have.
        partitions: u32,
    },
    /// A pinned partition has too few or too many nodes.
    #[error(
        "partition {index} is pinned to {nodes} different nodes, but its topic has {voters} voters"
    )]
    PinnedNodes {
        /// The partition.
        index: u32,
        /// As requested.
        nodes: usize,
        /// Of the topic.
        voters: u8,
    },
    /// The new configuration changes a setting that the topic's data depends on, or lacks it.
    #[error(
        "the setting {key}={value} cannot be changed or removed: keys would be looked up in other partitions"
    )]
    #[non_exhaustive]
    FixedSetting {
        /// Its name.
        key: &'static str,
        /// What the topic has.
        value: String,
    },
    /// The replicas cannot be placed on the nodes that have the topic's kind. A retry helps once more nodes have it.
    #[error("the programs on nodes {} have no state machine for kind {kind:?}", listed(.nodes))]
    #[non_exhaustive]
    NoMachine {
        /// The topic's kind.
        kind: String,
        /// The nodes that lack it.
        nodes: BTreeSet<NodeId>,
        /// Why the others do not suffice.
        source: PlacementError,
    },
    /// The preferred leader has no vote.
    #[error("node {node} cannot lead group {group}: it is not one of its voters")]
    NotAVoter {
        /// The group.
        group: GroupId,
        /// The node.
        node: NodeId,
    },
}

/// `1,2,3`.
#[doc(hidden)]
pub fn listed(nodes: &BTreeSet<NodeId>) -> String {
    Vec::from_iter(nodes.iter().map(NodeId::to_string)).join(",")
}

impl From<Refusal> for MetadataError {
    fn from(refusal: Refusal) -> Self {
        Self::Registry(refusal.into())
    }
}
