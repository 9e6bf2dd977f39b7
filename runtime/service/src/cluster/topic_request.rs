//! Changes of topics and of spreads, as JSON. A field that is left out keeps its value, or its default at a creation.

use std::collections::BTreeMap;

use polyraft::{Domain, Spread, TopicConfig};
use serde::{Deserialize, Serialize};

/// A partition's index and the nodes that it stays on. The first is its preferred leader.
pub type Pin = (u32, Vec<u64>);

/// The body of `POST /topics/NAME/changes`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum TopicChange {
    /// Creates the topic.
    Create {
        /// Its kind. Default: `keyspace`.
        kind: Option<String>,
        /// How many partitions it has.
        partitions: u32,
        /// Those on named nodes.
        #[serde(default)]
        pins: Vec<Pin>,
        /// What differs from the defaults.
        #[serde(default)]
        config: ConfigChange,
    },
    /// Changes its configuration.
    Alter {
        /// The epoch that it must have.
        epoch: Option<u64>,
        /// What changes.
        config: ConfigChange,
    },
    /// Adds partitions.
    AddPartitions {
        /// The epoch that it must have.
        epoch: Option<u64>,
        /// How many it has afterwards, so that a repetition adds none.
        total: u32,
        /// The new ones on named nodes.
        #[serde(default)]
        pins: Vec<Pin>,
    },
    /// Moves a partition's leadership, and keeps it there.
    MoveLeader {
        /// The partition's index.
        partition: u32,
        /// The node. Without one the balancer chooses again.
        to: Option<u64>,
    },
}

/// The body of `POST /cluster/spreads`: the cluster chooses a keyspace's nodes.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum KeyspaceSpread {
    /// For a new keyspace.
    CreateKeyspace {
        /// Its name.
        name: String,
        /// What differs from three voters.
        spread: SpreadChange,
    },
    /// For one that exists.
    MoveKeyspace {
        /// Its name.
        name: String,
        /// What changes.
        spread: SpreadChange,
    },
}

/// A change of a [`TopicConfig`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ConfigChange {
    /// The replicas of each partition.
    pub spread: SpreadChange,
    /// Voters that must have a write before it is acknowledged.
    pub min_in_sync: Option<u8>,
    /// Settings to set; `null` removes one.
    pub settings: BTreeMap<String, Option<String>>,
    /// Replaces the metadata.
    pub metadata: Option<String>,
}

/// A change of a [`Spread`], whose fields it has. Views show a spread as the change that makes it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct SpreadChange {
    /// First drop every rule but the number of voters.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub reset: bool,
    /// All voters.
    pub voters: Option<u8>,
    /// Voters by datacentre.
    pub voters_in: BTreeMap<String, u8>,
    /// Learners by datacentre; 0 removes them.
    pub learners_in: BTreeMap<String, u8>,
    /// `region`, `datacenter`, `zone` or `rack`.
    pub distinct: Option<String>,
    /// The datacentre of the preferred leader.
    pub leader_in: Option<String>,
}

/// A spread names a label that nodes cannot have.
#[derive(Debug, Clone, thiserror::Error)]
#[error("distinct = {0:?}: must be region, datacenter, zone or rack")]
pub(crate) struct UnknownDomain(String);

impl ConfigChange {
    pub(crate) fn apply(self, mut config: TopicConfig) -> Result<TopicConfig, UnknownDomain> {
        config.spread = self.spread.apply(config.spread)?;
        config.min_in_sync = self.min_in_sync.or(config.min_in_sync);
        config.metadata = self.metadata.map_or(config.metadata, Into::into);
        for (key, value) in self.settings {
            match value {
                Some(value) => config.settings.insert(key, value),
                None => config.settings.remove(&key),
            };
        }
        Ok(config)
    }
}

impl SpreadChange {
    /// Whether it changes nothing.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn of(spread: &Spread) -> Self {
        let Spread { voters, voters_in, learners_in, distinct, leader_in, .. } = spread.clone();
        let distinct = distinct.map(|domain| domain.to_string());
        Self { reset: false, voters: Some(voters), voters_in, learners_in, distinct, leader_in }
    }

    pub(crate) fn apply(self, before: Spread) -> Result<Spread, UnknownDomain> {
        let mut spread = if self.reset { Spread::voters(before.voters) } else { before };
        spread.voters = self.voters.unwrap_or(spread.voters);
        spread.voters_in.extend(self.voters_in);
        spread.learners_in.extend(self.learners_in);
        spread.learners_in.retain(|_, count| *count > 0);
        spread.leader_in = self.leader_in.or(spread.leader_in);
        if let Some(name) = self.distinct {
            let domain = Domain::ALL.iter().find(|domain| domain.as_str() == name);
            spread.distinct = Some(*domain.ok_or(UnknownDomain(name))?);
        }
        Ok(spread)
    }
}
