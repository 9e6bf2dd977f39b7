//! Topics: named sets of partitions, each of which is an ordinary group.
//!
//! A partition's group is named `__t/KIND/ID/INDEX`. So the name alone selects the state machine, and a topic that is created
//! again shares nothing with its predecessor.
//! Not here: how the registry changes them ([`super::registry`]).

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;

use crate::cluster::placement::Spread;
use crate::ids::NodeId;

/// Longest name of a topic, in bytes.
pub const TOPIC_NAME_BYTES_MAX: usize = 249;
/// Longest kind, in bytes.
pub const KIND_BYTES_MAX: usize = 32;
/// Largest metadata of a topic, and the most that its settings take together, in bytes.
pub const METADATA_BYTES_MAX: usize = 16 << 10;
/// Most partitions that one call creates.
pub const BATCH_PARTITIONS_MAX: usize = 10_000;

/// The key in a topic's [settings](TopicConfig::settings) whose value says over how many partitions its keys are spread. Once set,
/// it cannot be changed or removed.
pub const KEY_PARTITIONS_SETTING: &str = "polyraft.key.partitions";

const PREFIX: &str = "__t/";
/// Marks an id that has a time.
const DATED: u32 = 0xDA7E_D1D5;
/// The bit of that mark which is flipped if the topic follows a restored one.
const FOLLOWS_RESTORED: u128 = 1 << 32;

/// A topic's random id. It prints as 32 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicId(u128);

impl TopicId {
    /// Wraps a raw value.
    pub const fn new(raw: u128) -> Self {
        Self(raw)
    }

    /// The raw value.
    pub const fn get(self) -> u128 {
        self.0
    }

    /// With `time_s` in the place of its lower half, which stays as random as the upper one.
    #[doc(hidden)]
    #[must_use]
    pub const fn dated(self, time_s: u32) -> Self {
        let upper = self.0 >> 64;
        Self(upper << 64 | upper ^ ((DATED as u128) << 32 | time_s as u128))
    }

    /// When the topic was created, in seconds since the Unix epoch. `None` for one from before cluster version 15, or with an id
    /// that a restore has changed. It is the same on all replicas.
    pub const fn created_s(self) -> Option<u32> {
        if self.mark() | 1 == DATED { Some((self.0 >> 64 ^ self.0) as u32) } else { None }
    }

    /// Whether an earlier topic of its name may have been restored or recovered, and so had the clock's milliseconds as its terms.
    #[doc(hidden)]
    pub const fn follows_restored(self) -> bool {
        self.mark() == DATED ^ 1
    }

    /// The same id, which [follows a restored topic](Self::follows_restored) if it has a time.
    pub(crate) const fn after_restored(self) -> Self {
        if self.mark() == DATED { Self(self.0 ^ FOLLOWS_RESTORED) } else { self }
    }

    const fn mark(self) -> u32 {
        (self.0 >> 96 ^ self.0 >> 32) as u32
    }
}

impl fmt::Display for TopicId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// What the name of a partition's group says. It prints as that name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionName<'a> {
    /// Its topic's kind.
    pub kind: &'a str,
    /// Its topic.
    pub topic: TopicId,
    /// Its index, from 0.
    pub index: u32,
}

impl<'a> PartitionName<'a> {
    /// `None` for the name of any other group.
    pub fn parse(name: &'a str) -> Option<Self> {
        let (kind, rest) = name.strip_prefix(PREFIX)?.split_once('/')?;
        let (topic, index) = rest.split_once('/').filter(|(topic, _)| topic.len() == 32)?;
        let topic = TopicId(u128::from_str_radix(topic, 16).ok()?);
        Some(Self { kind, topic, index: index.parse().ok()? })
    }

    /// The kind of the topic of the group with this name; empty if it is no partition.
    pub fn kind_of(name: &'a str) -> &'a str {
        Self::parse(name).map_or("", |partition| partition.kind)
    }
}

impl fmt::Display for PartitionName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}/{}/{}", self.kind, self.topic, self.index)
    }
}

/// What can be altered of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicConfig {
    /// The replicas of each partition. Default: three voters.
    pub spread: Spread,
    /// Voters that must have a proposal before it is acknowledged, from 1 to all. `None`: 2, or 1 with a single voter.
    /// It can be raised only as far as every partition has voters, so a topic that grows from one voter keeps 1.
    pub min_in_sync: Option<u8>,
    /// Has the number of voters follow the cluster's members, up to this many, 1 to 7. It stays lower where one failure domain
    /// would have half of them. A caller that changes only the number of voters ends that. Dropped below cluster version 13.
    pub voters_max: Option<u8>,
    /// Whether the balancer replaces dead nodes of pinned partitions too. Dropped below cluster version 13.
    pub repairs_pinned: bool,
    /// The embedder's own, up to 16 KiB together. Keys have 1 to 249 ASCII letters, digits, `.`, `_` and `-`.
    pub settings: BTreeMap<String, String>,
    /// The embedder's own, up to 16 KiB.
    pub metadata: Bytes,
}

impl Default for TopicConfig {
    fn default() -> Self {
        let (settings, metadata) = Default::default();
        Self {
            spread: Spread::voters(3),
            min_in_sync: None,
            voters_max: None,
            repairs_pinned: false,
            settings,
            metadata,
        }
    }
}

impl TopicConfig {
    /// Ends the growth of the topic `name` by [`Self::voters_max`], since a caller has chosen its number of voters.
    #[doc(hidden)]
    pub fn keep_voters(&mut self, name: &str) {
        // Without a limit, a service would give its internal topic the default one again.
        let is_internal = name.starts_with("__");
        self.voters_max = self.voters_max.filter(|_| is_internal).and(Some(self.spread.voters));
    }

    /// Drops what some replicas of the registry would drop in a cluster of this version.
    pub(crate) fn restrict_to(&mut self, version: u32) {
        if version < super::cluster_version::WITH_MOMENTS {
            (self.voters_max, self.repairs_pinned) = (None, false);
        }
    }
}

/// A topic as of one epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topic {
    pub(crate) id: TopicId,
    pub(crate) name: String,
    pub(crate) kind: String,
    pub(crate) epoch: u64,
    pub(crate) partitions: u32,
    pub(crate) config: TopicConfig,
    /// The random number of the call that changed it last, by which a retry is recognised.
    pub(crate) request: u64,
    /// The revision at which a restore has created it; else 0. So it differs from its backup's if it was deleted since.
    pub(crate) restored_at: u64,
}

impl Topic {
    /// Its id.
    pub fn id(&self) -> TopicId {
        self.id
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its kind, which selects the state machine.
    pub fn kind(&self) -> &str {
        &self.kind
    }

    /// The registry's revision that changed it last. Moves of its partitions do not count.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// How many partitions it has. Their indexes count from 0.
    pub fn partitions(&self) -> u32 {
        self.partitions
    }

    /// Its replication, settings and metadata.
    pub fn config(&self) -> &TopicConfig {
        &self.config
    }

    /// [`TopicConfig::min_in_sync`], or its default.
    pub fn min_in_sync(&self) -> u8 {
        self.config.min_in_sync.unwrap_or(self.config.spread.voters.min(2))
    }

    /// The name of a partition's group, whether that exists or not.
    pub fn group_name(&self, index: u32) -> String {
        PartitionName { kind: &self.kind, topic: self.id, index }.to_string()
    }
}

/// A topic to create. It has one partition with three voters unless told otherwise.
///
/// # Examples
/// ```
/// # use polyraft_core::cluster::topic::TopicSpec;
/// let spec = TopicSpec::new("orders", "log").partitions(12).voters(3).min_in_sync(2).setting("retention", "7d");
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct TopicSpec {
    pub(crate) name: String,
    pub(crate) kind: String,
    pub(crate) partitions: u32,
    pub(crate) config: TopicConfig,
    pub(crate) pinned: Vec<PartitionSpec>,
}

impl TopicSpec {
    /// `name` has up to 249 and `kind` up to 32 ASCII letters, digits, `.`, `_` and `-`. Every node must have a state machine
    /// for the kind.
    pub fn new(name: impl Into<String>, kind: impl Into<String>) -> Self {
        let (config, pinned) = Default::default();
        Self { name: name.into(), kind: kind.into(), partitions: 1, config, pinned }
    }

    /// The topic's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The kind of its partitions.
    pub fn kind(&self) -> &str {
        &self.kind
    }

    /// How many partitions it is to have.
    pub fn partition_count(&self) -> u32 {
        self.partitions
    }

    /// Sets the number of partitions, 1 to 10,000.
    pub fn partitions(self, partitions: u32) -> Self {
        Self { partitions, ..self }
    }

    /// Sets the voters of each partition, 1 to 7.
    pub fn voters(mut self, voters: u8) -> Self {
        self.config.spread.voters = voters;
        self
    }

    /// Sets all of its configuration.
    pub fn config(self, config: TopicConfig) -> Self {
        Self { config, ..self }
    }

    /// Sets [`TopicConfig::voters_max`].
    pub fn voters_max(mut self, voters: u8) -> Self {
        self.config.voters_max = Some(voters);
        self
    }

    /// Sets [`TopicConfig::spread`].
    pub fn spread(mut self, spread: Spread) -> Self {
        self.config.spread = spread;
        self
    }

    /// Sets [`TopicConfig::min_in_sync`].
    pub fn min_in_sync(mut self, voters: u8) -> Self {
        self.config.min_in_sync = Some(voters);
        self
    }

    /// Adds to [`TopicConfig::settings`].
    pub fn setting(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.config.settings.insert(key.into(), value.into());
        self
    }

    /// Sets [`TopicConfig::metadata`].
    pub fn metadata(mut self, metadata: impl Into<Bytes>) -> Self {
        self.config.metadata = metadata.into();
        self
    }

    /// Pins one of the partitions, as [`PartitionSpec::on`] does.
    pub fn pin(mut self, index: u32, nodes: impl IntoIterator<Item = NodeId>) -> Self {
        self.pinned.push(PartitionSpec::on(index, nodes));
        self
    }
}

/// A partition to add. An index converts into one whose nodes the cluster chooses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionSpec {
    pub(crate) index: u32,
    pub(crate) nodes: Option<Vec<NodeId>>,
}

impl PartitionSpec {
    /// A partition that stays on these nodes, as many as its topic has voters. The first is its preferred leader. It has no
    /// learners, and the balancer does not move it, but for [`TopicConfig::repairs_pinned`].
    pub fn on(index: u32, nodes: impl IntoIterator<Item = NodeId>) -> Self {
        Self { index, nodes: Some(nodes.into_iter().collect()) }
    }
}

impl From<u32> for PartitionSpec {
    fn from(index: u32) -> Self {
        Self { index, nodes: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chosen_number_of_voters_ends_the_growth() {
        for (name, limit) in [("orders", None), ("__offsets", Some(3))] {
            let spread = Spread::voters(3);
            let mut config = TopicConfig { spread, voters_max: Some(5), ..TopicConfig::default() };
            config.keep_voters(name);
            assert_eq!(config.voters_max, limit, "{name}");
        }
    }

    #[test]
    fn only_a_partitions_name_is_parsed() {
        let name = PartitionName { kind: "log", topic: TopicId::new(0xab), index: 7 };
        assert_eq!(name.to_string(), "__t/log/000000000000000000000000000000ab/7");
        assert_eq!(PartitionName::parse(&name.to_string()), Some(name));
        for other in ["orders", "__t/log/ab/7", "__t/log", &format!("{name}/1")] {
            assert_eq!(PartitionName::parse(other), None, "{other}");
        }
    }
}
