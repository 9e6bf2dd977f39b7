//! The registry's commands about topics. From cluster version 6 on.
//!
//! The caller runs the planner and sends explicit assignments, so planners may differ between nodes.
//!
//! Promise: a command is checked whole, against the registry and against itself, before anything changes.

use std::collections::BTreeSet;
use std::ops::Bound::{Included, Unbounded};

use super::{
    Command, Layout, MetadataError, OpenChange, Placement, Refusal, Registry, Rule, codec,
};
use crate::cluster::cluster_version::WITH_DATED_IDS;
use crate::cluster::placement::{Assignment, PlacementError, Spread, is_plain_name};
use crate::cluster::planner::{self, Cluster, Request};
use crate::cluster::topic::{
    BATCH_PARTITIONS_MAX, KIND_BYTES_MAX, METADATA_BYTES_MAX, PartitionName, PartitionSpec,
    TOPIC_NAME_BYTES_MAX, Topic, TopicConfig, TopicId, TopicSpec,
};
use crate::ids::GroupId;
use crate::limits::COMMAND_BYTES_MAX;
use crate::mutation::Mutation;

/// One topic of a [`Command::PutTopics`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicUpdate {
    /// As it should be, but with the epoch that it must have now: 0 for a new one.
    pub(crate) topic: Topic,
    /// Its new partitions, ascending, each with whether it is pinned.
    pub(crate) added: Vec<(Assignment, bool)>,
    /// The revision that the caller has read.
    pub(crate) seen: u64,
}

impl TopicUpdate {
    /// The topic once the registry has accepted this at `revision`.
    pub fn accepted(&self, revision: u64) -> Topic {
        Topic { epoch: revision, ..self.topic.clone() }
    }
}

/// A topic as it should be, whose new partitions have no nodes yet.
#[derive(Debug, Clone)]
pub struct TopicDraft {
    topic: Topic,
    added: Vec<PartitionSpec>,
}

impl TopicDraft {
    /// New topics, with ids from `draw`. `request` is random, and the same in each retry.
    ///
    /// # Errors
    /// One breaks a rule that does not depend on the registry.
    pub fn create(
        specs: Vec<TopicSpec>,
        request: u64,
        mut draw: impl FnMut() -> TopicId,
    ) -> Result<Vec<Self>, MetadataError> {
        check_count(specs.iter().map(|spec| spec.partitions as usize).sum())?;
        let draft = |TopicSpec { name, kind, partitions, config, pinned: mut added }| {
            if let Some(PartitionSpec { index, .. }) =
                added.iter().find(|it| it.index >= partitions)
            {
                return Err(MetadataError::PartitionIndex { index: *index, partitions });
            }
            let pinned: BTreeSet<u32> = added.iter().map(|it| it.index).collect();
            added.extend(
                (0..partitions).filter(|index| !pinned.contains(index)).map(PartitionSpec::from),
            );
            let (id, epoch, restored_at) = (draw(), 0, 0);
            let topic =
                Topic { id, name, kind, epoch, partitions: 0, config, request, restored_at };
            check_topic(&topic)?;
            Self::grow(&topic, added, request)
        };
        specs.into_iter().map(draft).collect()
    }

    /// A new topic whose id says whether it [follows a restored one](TopicId::follows_restored).
    #[must_use]
    pub fn following(mut self, registry: &Registry) -> Self {
        if registry.restored_names & bit_of(&self.topic.name) != 0 || registry.may_lack_deletions()
        {
            self.topic.id = self.topic.id.after_restored();
        }
        self
    }

    /// `topic` with further partitions.
    ///
    /// # Errors
    /// Their indexes do not continue the topic's, each once.
    pub fn grow(
        topic: &Topic,
        mut added: Vec<PartitionSpec>,
        request: u64,
    ) -> Result<Self, MetadataError> {
        check_count(added.len())?;
        added.sort_by_key(|partition| partition.index);
        let (partitions, voters) =
            (topic.partitions + added.len() as u32, topic.config.spread.voters);
        for (due, PartitionSpec { index, nodes }) in (topic.partitions..).zip(&added) {
            let (index, nodes) =
                (*index, nodes.as_ref().map(|nodes| Assignment::on(nodes).voters.len()));
            if index < due {
                return Err(MetadataError::DuplicatePartition(index));
            } else if index >= partitions {
                return Err(MetadataError::PartitionIndex { index, partitions });
            } else if let Some(nodes) = nodes.filter(|nodes| *nodes != usize::from(voters)) {
                return Err(MetadataError::PinnedNodes { index, nodes, voters });
            }
        }
        if let Some(twice) = added.windows(2).find(|pair| pair[0].index == pair[1].index) {
            return Err(MetadataError::DuplicatePartition(twice[0].index));
        }
        Ok(Self { topic: Topic { partitions, request, ..topic.clone() }, added })
    }

    /// As [`Self::alter`], unless `config` changes a setting that is fixed.
    ///
    /// # Errors
    /// [`MetadataError::FixedSetting`].
    pub fn checked_alter(
        topic: &Topic,
        config: TopicConfig,
        request: u64,
    ) -> Result<Self, MetadataError> {
        let key = crate::cluster::topic::KEY_PARTITIONS_SETTING;
        match topic.config.settings.get(key) {
            Some(value) if config.settings.get(key) != Some(value) => {
                Err(MetadataError::FixedSetting { key, value: value.clone() })
            }
            _ => Ok(Self::alter(topic, config, request)),
        }
    }

    /// `topic` with another configuration.
    pub fn alter(topic: &Topic, mut config: TopicConfig, request: u64) -> Self {
        if config.voters_max == topic.config.voters_max
            && config.spread.voters != topic.config.spread.voters
        {
            config.keep_voters(&topic.name);
        }
        // The default would rise before the new voters are there.
        if topic.config.spread.voters == 1 && config.spread.voters > 1 {
            config.min_in_sync.get_or_insert(1);
        }
        Self { topic: Topic { config, request, ..topic.clone() }, added: Vec::new() }
    }
}

fn check_count(partitions: usize) -> Result<(), MetadataError> {
    match partitions {
        1..=BATCH_PARTITIONS_MAX => Ok(()),
        _ => Err(MetadataError::PartitionCount(partitions)),
    }
}

fn check_name(what: &'static str, name: &str, bytes_max: usize) -> Result<(), MetadataError> {
    // Embedders use names in paths.
    match is_plain_name(name, bytes_max) && name.bytes().any(|byte| byte != b'.') {
        true => Ok(()),
        false => {
            Err(MetadataError::BadName { what, name: name.chars().take(256).collect(), bytes_max })
        }
    }
}

fn check_size(what: &'static str, bytes: usize, max: usize) -> Result<(), MetadataError> {
    if bytes > max { Err(MetadataError::TooLarge { what, bytes, max }) } else { Ok(()) }
}

fn check_minimum(topic: &Topic, voters: usize) -> Result<(), MetadataError> {
    let min_in_sync = topic.min_in_sync();
    match (1..=voters).contains(&min_in_sync.into()) {
        true => Ok(()),
        false => Err(MetadataError::MinInSync { min_in_sync, voters }),
    }
}

pub(super) fn check_topic(topic: &Topic) -> Result<(), MetadataError> {
    let TopicConfig { spread, settings, metadata, .. } = &topic.config;
    check_name("topic name", &topic.name, TOPIC_NAME_BYTES_MAX)?;
    check_name("kind", &topic.kind, KIND_BYTES_MAX)?;
    settings.keys().try_for_each(|key| check_name("setting", key, TOPIC_NAME_BYTES_MAX))?;
    let bytes = settings.iter().map(|(key, value)| key.len() + value.len()).sum();
    check_size("settings", bytes, METADATA_BYTES_MAX)?;
    check_size("metadata", metadata.len(), METADATA_BYTES_MAX)?;
    spread.check()?;
    topic.config.voters_max.map_or(Ok(()), |voters| Spread::voters(voters).check())?;
    check_minimum(topic, spread.voters.into())
}

impl Registry {
    /// Every topic, ascending by name.
    pub fn topics(&self) -> impl Iterator<Item = &Topic> {
        self.index.topics.values().filter_map(|id| self.topics.get(id))
    }

    /// The topic with this name.
    pub fn topic(&self, name: &str) -> Option<&Topic> {
        self.topics.get(self.index.topics.get(name)?)
    }

    /// The topic with this id.
    pub fn topic_by_id(&self, id: TopicId) -> Option<&Topic> {
        self.topics.get(&id)
    }

    /// The group of a partition.
    pub fn partition(&self, topic: &Topic, index: u32) -> Option<GroupId> {
        self.group_named(&topic.group_name(index))
    }

    /// The topic and the index of a group that is a partition.
    pub fn partition_of(&self, group: GroupId) -> Option<(&Topic, u32)> {
        let name = PartitionName::parse(&self.groups.get(&group)?.name)?;
        Some((self.topics.get(&name.topic)?, name.index))
    }

    /// The partitions that are left of topics which a recovery has lost.
    #[doc(hidden)]
    pub fn partitions_without_topic(&self) -> impl Iterator<Item = GroupId> {
        let is_left = |name: PartitionName| !self.topics.contains_key(&name.topic);
        let kept = self.groups.iter().filter(|(_, record)| !record.is_removed);
        kept.filter(move |(_, it)| PartitionName::parse(&it.name).is_some_and(is_left))
            .map(|(id, _)| *id)
    }

    /// `TOPIC/INDEX` for a partition, else the group's name, or its id if it is unknown.
    #[doc(hidden)]
    pub fn title(&self, group: GroupId) -> String {
        match self.partition_of(group) {
            Some((topic, index)) => format!("{}/{index}", topic.name),
            None => self.groups.get(&group).map_or_else(|| group.to_string(), |it| it.name.clone()),
        }
    }

    /// The topic with this id, if it has this epoch.
    ///
    /// # Errors
    /// It is unknown, or has another epoch.
    pub fn topic_at(&self, id: TopicId, expected: u64) -> Result<&Topic, MetadataError> {
        let topic = self.topics.get(&id).ok_or(MetadataError::UnknownTopic(id))?;
        if topic.epoch != expected && !Mutation::EpochIgnored.is_on() {
            return Err(MetadataError::StaleEpoch {
                topic: topic.name.clone(),
                expected,
                current: topic.epoch,
            });
        }
        Ok(topic)
    }

    /// The updates for `drafts`, with their new partitions placed on `cluster`.
    #[doc(hidden)]
    pub fn place_drafts(
        &self,
        drafts: &[TopicDraft],
        cluster: &Cluster<'_>,
    ) -> Result<Vec<TopicUpdate>, MetadataError> {
        let kinds = BTreeSet::from_iter(drafts.iter().map(|draft| draft.topic.kind.as_str()));
        let unfit = kinds.iter().flat_map(|kind| self.nodes_without(kind)).collect();
        let cluster = &*cluster.without(&unfit);
        let drafts = &self.sized(drafts, cluster);
        self.check_topics(drafts.iter().map(|draft| &draft.topic))?;
        let mut requests = Vec::new();
        for TopicDraft { topic, added } in drafts {
            // A recovery by release 0.1.2 may have left one beyond the topic's count.
            if let Some(kept) = added.iter().find(|it| self.partition(topic, it.index).is_some()) {
                return Err(MetadataError::DuplicatePartition(kept.index));
            }
            let (spread, count) =
                (&topic.config.spread, added.iter().filter(|it| it.nodes.is_none()).count());
            if count > 0
                || self.topics.get(&topic.id).is_none_or(|known| known.config.spread != *spread)
            {
                requests.push(Request { topic: topic.id.get(), spread, count });
            }
        }
        let placed = planner::place(cluster, &requests);
        let mut placed = placed.map_err(|error| self.explained(error, &kinds))?.into_iter();
        let mut assign = |partition: &PartitionSpec| match &partition.nodes {
            Some(nodes) => (Assignment::on(nodes), true),
            None => (placed.next().unwrap_or_default(), false),
        };
        let update = |draft: &TopicDraft| TopicUpdate {
            topic: draft.topic.clone(),
            added: draft.added.iter().map(&mut assign).collect(),
            seen: self.revision,
        };
        let updates: Vec<_> = drafts.iter().map(update).collect();
        self.check_partitions(&updates)?;
        let bytes = codec::encode_command(&Command::PutTopics(updates.clone())).len();
        check_size("the batch", bytes, COMMAND_BYTES_MAX).map(|()| updates)
    }

    /// Adds to an error of the planner that some nodes were left out.
    fn explained(&self, source: PlacementError, kinds: &BTreeSet<&str>) -> MetadataError {
        let mut lacking = kinds.iter().map(|kind| (kind, self.nodes_without(kind)));
        match lacking.find(|(_, nodes)| !nodes.is_empty()) {
            Some((kind, nodes)) => {
                MetadataError::NoMachine { kind: (*kind).to_owned(), nodes, source }
            }
            None => source.into(),
        }
    }

    /// A new topic with [`TopicConfig::voters_max`] begins on the nodes that can take it. It asks for the others once it exists.
    fn sized(&self, drafts: &[TopicDraft], cluster: &Cluster<'_>) -> Vec<TopicDraft> {
        let usable = std::cell::LazyCell::new(|| planner::usable_nodes(cluster));
        let mut drafts = drafts.to_vec();
        for topic in drafts.iter_mut().map(|draft| &mut draft.topic) {
            topic.config.restrict_to(self.version());
            if let Some(limit) = topic.config.voters_max.filter(|_| topic.epoch == 0) {
                let voters = usize::from(self.voters_of(topic, limit)).min(*usable);
                topic.config.resize(voters as u8);
            }
        }
        drafts
    }

    /// Whether a group is a partition of a topic with [`TopicConfig::repairs_pinned`].
    pub(crate) fn repairs_pinned(&self, group: GroupId) -> bool {
        self.partition_of(group).is_some_and(|(topic, _)| topic.config.repairs_pinned)
    }

    fn check_topics<'a>(
        &self,
        topics: impl Iterator<Item = &'a Topic>,
    ) -> Result<(), MetadataError> {
        let (mut names, mut ids) = (BTreeSet::new(), BTreeSet::new());
        for topic in topics {
            check_topic(topic)?;
            if !(names.insert(&topic.name) && ids.insert(topic.id)
                || Mutation::DuplicatesInBatch.is_on())
            {
                return Err(MetadataError::DuplicateTopic(topic.name.clone()));
            }
            if topic.epoch != 0 {
                self.check_altered(topic)?;
            } else if self.topic(&topic.name).is_some()
                || self.index.groups_named(&topic.group_name(0)).next().is_some()
            {
                return Err(MetadataError::TopicExists(topic.name.clone()));
            }
        }
        Ok(())
    }

    fn check_altered(&self, topic: &Topic) -> Result<(), MetadataError> {
        let known = self.topic_at(topic.id, topic.epoch)?;
        if (&known.name, &known.kind) != (&topic.name, &topic.kind) {
            return Err(MetadataError::UnknownTopic(topic.id));
        }
        if topic.min_in_sync() > known.min_in_sync() {
            for group in self.partitions(known) {
                check_minimum(topic, self.fewest_voters(group))?;
            }
        }
        Ok(())
    }

    /// The voters of a group, before or after its open change.
    fn fewest_voters(&self, group: GroupId) -> usize {
        let voters = self.assignment(group).unwrap_or_default().voters.len();
        match self.changes.get(&group) {
            Some(OpenChange { before: Placement::Nodes(nodes), layout, .. }) => {
                voters.min((nodes - &layout.learners).len())
            }
            _ => voters,
        }
    }

    fn check_partitions(&self, updates: &[TopicUpdate]) -> Result<(), Refusal> {
        self.unregistered().map_or(Ok(()), |node| Err(Refusal::NotRegistered(node)))?;
        for TopicUpdate { topic, added, seen } in updates {
            // The deleted topic may be what an earlier attempt of this command has created.
            let may_revive = topic.epoch == 0 && self.deleted_epoch > *seen;
            let before = self.topics.get(&topic.id).map_or(0, |known| known.partitions);
            if may_revive || before as usize + added.len() != topic.partitions as usize {
                return Err(Refusal::Outdated);
            }
            added.iter().try_for_each(|(assignment, _)| self.check_assignment(assignment))?;
            let nodes = added.iter().flat_map(|(assignment, _)| assignment.nodes());
            self.check_machines(&topic.kind, nodes.collect())?;
        }
        Ok(())
    }

    fn partitions(&self, topic: &Topic) -> impl Iterator<Item = GroupId> {
        (0..topic.partitions).filter_map(move |index| self.partition(topic, index))
    }

    /// The revision that accepted these updates, if this is a retry of the last change of one of their topics.
    pub(super) fn accepted_before(&self, updates: &[TopicUpdate]) -> Option<u64> {
        updates.iter().find_map(|TopicUpdate { topic, .. }| {
            self.topics
                .get(&topic.id)
                .filter(|known| known.request == topic.request)
                .map(Topic::epoch)
        })
    }

    pub(super) fn put_topics(&mut self, updates: Vec<TopicUpdate>) -> Result<(), Refusal> {
        self.check_topics(updates.iter().map(|it| &it.topic)).map_err(|_| Refusal::Outdated)?;
        self.check_partitions(&updates)?;
        for update in updates {
            let topic = update.accepted(self.revision + 1);
            let first = topic.partitions - update.added.len() as u32;
            for (index, (assignment, is_pinned)) in (first..).zip(update.added) {
                let rule = if is_pinned { Rule::Pinned } else { Rule::Topic };
                let layout = Layout { rule, is_leader_pinned: is_pinned, ..Layout::default() };
                self.create_assigned(topic.group_name(index), &assignment, layout);
            }
            if self
                .topics
                .get(&topic.id)
                .is_some_and(|known| known.config.spread != topic.config.spread)
            {
                self.replan = topic.epoch;
            }
            self.set_topic(topic.id, Some(topic));
        }
        self.fit_topics();
        Ok(())
    }

    pub(super) fn delete_topic(&mut self, id: TopicId, epoch: u64) -> Result<(), Refusal> {
        let topic = self.topic_at(id, epoch).map_err(|_| Refusal::Outdated)?;
        for group in self.partitions(topic).collect::<Vec<_>>() {
            self.change_group(group, |record| record.is_removed = true);
            self.plan(group);
        }
        self.set_topic(id, None);
        self.deleted_epoch = self.deleted_epoch.max(epoch);
        self.finish_leaving();
        Ok(())
    }

    /// Whether clients may know topics whose deletion this registry has not seen: it was recovered, or the cluster comes from a
    /// backup, which brings the internal topics of its services.
    fn may_lack_deletions(&self) -> bool {
        let from_internal = self.index.topics.range::<str, _>((Included("__"), Unbounded));
        let internal = from_internal.take_while(|(name, _)| name.starts_with("__"));
        let mut groups = internal.filter_map(|(_, id)| self.partition(self.topics.get(id)?, 0));
        self.recovered_ms != 0 || groups.any(|group| self.restored_from(group).0 != 0)
    }

    pub(super) fn delete_restored(&mut self, id: TopicId, epoch: u64) -> Result<(), Refusal> {
        let bit = self.topic_by_id(id).map_or(0, |topic| bit_of(&topic.name));
        self.delete_topic(id, epoch)?;
        if self.version() >= WITH_DATED_IDS {
            self.restored_names |= bit;
        }
        Ok(())
    }
}

/// A name's bit among `restored_names`. Names share them, so the registry does not grow with the topics that it has had.
fn bit_of(name: &str) -> u64 {
    1 << (crate::crc::of(name.as_bytes()) % u64::BITS)
}
