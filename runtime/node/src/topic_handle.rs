//! Topic handle: what a sharded service holds of its topic.
//!
//! ```text
//! key ─CRC-32C mod count→ index ─the node's metadata→ GroupHandle
//! ```
//!
//! Promise: a key keeps its partition, on every node and in every release. Partitions that are added later get no keys.
//! Not here: changes of a topic (`node::topics`).

mod duties;
mod versions;

pub use duties::Rounds;

use std::sync::Arc;
use std::time::Duration;

use polyraft_core::cluster::registry::{MetadataError, Registry};
use polyraft_core::cluster::skip::ReplicaError;
use polyraft_core::cluster::topic::{KEY_PARTITIONS_SETTING, Topic, TopicSpec};
use polyraft_core::crc;
use tokio::time::sleep;

use crate::group_handle::GroupHandle;
use crate::node::Node;

/// Longest that a known topic waits for the registry to confirm it.
const CONFIRM_MAX: Duration = Duration::from_secs(1);
/// Between two checks whether the node has read of the topic.
const KNOWN_POLL: Duration = Duration::from_millis(100);

/// A topic by its name, for callers on one node. A cheap clone, which keeps its [`Node`] alive.
///
/// It follows the name: after a restore, or when the topic is deleted and created again, it finds the new partitions.
#[derive(Clone)]
pub struct TopicHandle {
    node: Node,
    name: Arc<str>,
    kind: Arc<str>,
    /// At least 1.
    key_partitions: u32,
    deadline: Option<Duration>,
    versions: Arc<versions::Recorded>,
}

/// Why a [`TopicHandle`] cannot be had, or finds no partition.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TopicError {
    /// The registry has refused the topic, or has not answered. The cause says whether a retry can help.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// The topic was deleted. The handle works again if it is restored or created again.
    #[error("topic {name:?} does not exist")]
    #[non_exhaustive]
    Missing {
        /// The topic.
        name: String,
    },
    /// Its partitions have another state machine. No retry helps.
    #[error("topic {name:?} is of kind {found:?}, not {asked:?}")]
    #[non_exhaustive]
    OtherKind {
        /// The topic.
        name: String,
        /// Its kind.
        found: String,
        /// The caller's.
        asked: String,
    },
    /// Keys would be looked up in the wrong partitions. No retry helps.
    #[error(
        "topic {name:?} spreads its keys over {found} partitions, not {asked}; that number cannot change"
    )]
    #[non_exhaustive]
    OtherPartitions {
        /// The topic.
        name: String,
        /// Its [`KEY_PARTITIONS_SETTING`].
        found: String,
        /// The caller's number.
        asked: u32,
    },
    /// The topic was created in another way, and may have grown since. Only its owner knows where its keys are.
    #[error("topic {name:?} has {partitions} partitions, not {asked}; {}", advice(*.partitions, *.asked))]
    #[non_exhaustive]
    UnknownKeyPartitions {
        /// The topic.
        name: String,
        /// How many it has.
        partitions: u32,
        /// The caller's number.
        asked: u32,
    },
    /// The index is too high, or the partition is [lost](crate::ClusterHealth::lost_partitions). A retry helps while a restore fills it.
    #[error("topic {name:?} has no partition {index}, or has lost it")]
    #[non_exhaustive]
    NoPartition {
        /// The topic.
        name: String,
        /// The partition.
        index: u32,
    },
    /// A replica has an older state machine than the caller needs. A retry helps once all nodes are upgraded.
    #[error(
        "a replica of partition {index} of topic {name:?} has machine version {found}, not {asked}"
    )]
    #[non_exhaustive]
    OlderMachine {
        /// The topic.
        name: String,
        /// The partition.
        index: u32,
        /// The lowest version.
        found: u32,
        /// The caller's.
        asked: u32,
    },
    /// The version of a replica's machine is unknown, or could not be recorded. A retry is safe.
    #[error(transparent)]
    Replica(#[from] ReplicaError),
}

fn advice(partitions: u32, asked: u32) -> String {
    match partitions < asked {
        true => "restore the right topic, or delete this one".to_owned(),
        false => format!(
            "if its keys are in the first {asked}, give it the setting {KEY_PARTITIONS_SETTING}={asked}"
        ),
    }
}

impl Node {
    /// The topic of `spec`'s name, which is created if it is missing. Any number of nodes may call it at once, at every start.
    ///
    /// Keys are spread over the partitions that `spec` asks for, and the topic stores that number as [`KEY_PARTITIONS_SETTING`]. The
    /// rest of an existing topic's configuration stays as it is, since operators may have changed it.
    ///
    /// # Errors
    /// The topic has another kind, or spreads its keys over another number of partitions. Or as for [`Node::create_topic`]; a topic
    /// that this node knows with that setting needs no registry.
    ///
    /// # Cancellation
    /// Dropping the future is safe; the topic may be created all the same.
    ///
    /// # Examples
    /// ```
    /// # async fn run(node: polyraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let accounts = node.ensure_topic(polyraft::TopicSpec::new("accounts", "bank").partitions(12)).await?;
    /// accounts.partition_for("alice")?.propose("open alice").await?;
    /// # Ok(()) }
    /// ```
    pub async fn ensure_topic(&self, spec: TopicSpec) -> Result<TopicHandle, TopicError> {
        if spec.partition_count() == 0 {
            return Err(MetadataError::PartitionCount(0).into());
        }
        let handle = TopicHandle {
            node: self.clone(),
            name: spec.name().into(),
            kind: spec.kind().into(),
            key_partitions: spec.partition_count(),
            deadline: None,
            versions: Arc::default(),
        };
        handle.create_if_missing(spec).await?;
        handle.store_key_partitions().await?;
        Ok(handle)
    }
}

impl TopicHandle {
    /// The topic's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The same handle, whose partitions have [this deadline](GroupHandle::with_deadline).
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self { deadline: Some(deadline), ..self.clone() }
    }

    /// The index of the partition that has `key`: its CRC-32C, modulo the number of partitions that [`Node::ensure_topic`] was given.
    pub fn index_for(&self, key: impl AsRef<[u8]>) -> u32 {
        index_for(key.as_ref(), self.key_partitions)
    }

    /// The partition that has `key`. Never waits.
    ///
    /// # Errors
    /// As for [`Self::partition`].
    pub fn partition_for(&self, key: impl AsRef<[u8]>) -> Result<GroupHandle, TopicError> {
        self.partition(self.index_for(key))
    }

    /// The partition with this index, from 0, wherever its replicas are. Never waits.
    ///
    /// # Errors
    /// As far as this node has read, the topic or the partition is gone, or another topic has the name that does not fit this handle.
    pub fn partition(&self, index: u32) -> Result<GroupHandle, TopicError> {
        self.partition_of(self.find(&self.node.metadata())?, index)
    }

    /// All partitions in the order of their indexes, those without keys included. Never waits.
    ///
    /// # Errors
    /// As for [`Self::partition`].
    pub fn partitions(&self) -> Result<Vec<GroupHandle>, TopicError> {
        let registry = self.node.metadata();
        let topic = self.find(&registry)?;
        (0..topic.partitions()).map(|index| self.partition_of(topic, index)).collect()
    }

    fn partition_of(&self, topic: &Topic, index: u32) -> Result<GroupHandle, TopicError> {
        let group = self.node.partition(topic, index);
        let group =
            group.ok_or_else(|| TopicError::NoPartition { name: self.name.to_string(), index })?;
        Ok(match self.deadline {
            Some(deadline) => group.with_deadline(deadline),
            None => group,
        })
    }

    /// The topic that has the name now, if this handle fits it.
    fn find<'a>(&self, registry: &'a Registry) -> Result<&'a Topic, TopicError> {
        let name = || self.name.to_string();
        let topic =
            registry.topic(&self.name).ok_or_else(|| TopicError::Missing { name: name() })?;
        if topic.kind() != &*self.kind {
            let (found, asked) = (topic.kind().to_owned(), self.kind.to_string());
            return Err(TopicError::OtherKind { name: name(), found, asked });
        }
        let asked = self.key_partitions;
        let partitions = topic.partitions();
        match topic.config().settings.get(KEY_PARTITIONS_SETTING) {
            Some(stored) if stored.parse() != Ok(asked) => {
                Err(TopicError::OtherPartitions { name: name(), found: stored.clone(), asked })
            }
            Some(_) if partitions < asked => {
                Err(TopicError::NoPartition { name: name(), index: partitions })
            }
            None if partitions != asked => {
                Err(TopicError::UnknownKeyPartitions { name: name(), partitions, asked })
            }
            _ => Ok(topic),
        }
    }

    async fn create_if_missing(&self, spec: TopicSpec) -> Result<(), MetadataError> {
        let exists = || self.node.metadata().topic(&self.name).is_some();
        // Without a quorum, what this node knows stands. After a start, it takes a while to fall back on one replica of the registry.
        let is_known = async {
            sleep(CONFIRM_MAX).await;
            while !exists() {
                sleep(KNOWN_POLL).await;
            }
        };
        tokio::select! {
            biased;
            () = is_known => {}
            read = self.node.read_metadata() => if !exists() {
                read?;
            },
        }
        if exists() {
            return Ok(());
        }
        let spec = spec.setting(KEY_PARTITIONS_SETTING, self.key_partitions.to_string());
        match self.node.create_topic(spec).await {
            // Another node was first.
            Err(MetadataError::TopicExists(_)) => Ok(self.node.read_metadata().await.map(drop)?),
            created => created.map(drop),
        }
    }

    /// Checks the topic. One that was created in another way gets the setting, so that it may grow.
    async fn store_key_partitions(&self) -> Result<(), TopicError> {
        let topic = self.find(&self.node.metadata())?.clone();
        let mut config = topic.config().clone();
        let count = self.key_partitions.to_string();
        if config.settings.insert(KEY_PARTITIONS_SETTING.to_owned(), count).is_some() {
            return Ok(());
        }
        match self.node.alter_topic(topic.id(), topic.epoch(), config).await {
            // Another node was first, unless an operator has changed the topic.
            Err(stale @ MetadataError::StaleEpoch { .. }) => {
                let registry = self.node.read_metadata().await.map_err(MetadataError::from)?;
                let settings = &self.find(&registry)?.config().settings;
                settings.get(KEY_PARTITIONS_SETTING).map(drop).ok_or(stale.into())
            }
            altered => Ok(altered.map(drop)?),
        }
    }
}

impl std::fmt::Debug for TopicHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("TopicHandle").field(&self.name).finish()
    }
}

fn index_for(key: &[u8], partitions: u32) -> u32 {
    crc::of(key) % partitions
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stored data depends on it. The figure is the check value of CRC-32C.
    #[test]
    fn the_partition_of_a_key_never_changes() {
        assert_eq!(index_for(b"123456789", u32::MAX), 0xe306_9283);
        assert_eq!(index_for(b"123456789", 12), 0xe306_9283 % 12);
    }

    #[test]
    fn numbered_keys_are_spread_evenly() {
        for partitions in [2, 3, 12, 16, 100] {
            let mut counts = vec![0; partitions as usize];
            for number in 0..partitions * 1_000 {
                let key = format!("account-{number}");
                counts[index_for(key.as_bytes(), partitions) as usize] += 1;
            }
            assert!(counts.iter().all(|count| (850..1_150).contains(count)), "{counts:?}");
        }
    }
}
