//! Known topics: what a recovery gives back to a registry whose survivor has missed changes. From cluster version 14 on.
//!
//! A node may have read a later revision than any replica that is left. That revision was committed.
//!
//! Promise: no group serves under an older minimum or retention, and every surviving partition of a topic is within its count.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{Placement, Registry, Rule, codec};
use crate::cluster::cluster_version::WITH_MACHINES;
use crate::cluster::topic::{PartitionName, Topic, TopicId};
use crate::ids::GroupId;

/// Of the topics that one recovery carries whole.
const LATEST_BYTES_MAX: usize = 1 << 20;

/// The topics of one revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownTopics {
    pub(super) revision: u64,
    pub(super) ids: BTreeSet<TopicId>,
    /// Those that were changed last.
    pub(super) latest: Vec<Topic>,
}

impl KnownTopics {
    /// Those of `registry`; `None` if its cluster version cannot carry them.
    pub fn of(registry: &Registry) -> Option<Self> {
        if registry.version() < WITH_MACHINES {
            return None;
        }
        let mut topics = Vec::from_iter(registry.topics());
        topics.sort_by_key(|topic| Reverse(topic.epoch));
        let mut bytes = 0;
        let fits = |topic: &&Topic| {
            bytes += codec::layouts::encode_topic(topic).len();
            bytes <= LATEST_BYTES_MAX
        };
        Some(Self {
            revision: registry.revision,
            ids: registry.topics.keys().copied().collect(),
            latest: topics.into_iter().take_while(fits).cloned().collect(),
        })
    }

    /// The topics that it has whole.
    pub fn carried(&self) -> BTreeSet<TopicId> {
        self.latest.iter().map(Topic::id).collect()
    }
}

impl Registry {
    /// Creates, alters and deletes topics as `known` has them, if that is later than the revision `own`.
    pub(super) fn catch_up_topics(&mut self, known: &KnownTopics, own: u64) {
        if known.revision <= own {
            return;
        }
        let deleted = self.topics.values().filter(|topic| !known.ids.contains(&topic.id));
        for (id, epoch) in Vec::from_iter(deleted.map(|topic| (topic.id, topic.epoch))) {
            // It cannot be refused: the epoch is the topic's own.
            let _ = self.delete_topic(id, epoch);
        }
        for mut topic in known.latest.iter().cloned() {
            if self.topics.get(&topic.id) != Some(&topic) {
                topic.config.restrict_to(self.version());
                self.replan = self.revision + 1;
                self.set_topic(topic.id, Some(topic));
            }
        }
    }

    /// Makes an adopted group a partition of its topic, if it has one. Partitions before it of which nothing is left are lost.
    ///
    /// A topic that is not `carried` keeps its epoch. By that, the recovery's next step sees that its settings are old.
    pub(super) fn adopt_partition(&mut self, group: GroupId, carried: &BTreeSet<TopicId>) {
        let Some(record) = self.groups.get(&group).filter(|it| !it.is_removed) else { return };
        let Some(name) = PartitionName::parse(&record.name) else { return };
        let Some(mut topic) = self.topics.get(&name.topic).cloned() else { return };
        let nodes = record.replicas.values().map(|replica| replica.node).collect();
        self.replan = self.revision + 1;
        if name.index >= topic.partitions {
            topic.partitions = name.index.saturating_add(1);
            if carried.contains(&topic.id) {
                topic.epoch = self.replan;
            }
            self.set_topic(topic.id, Some(topic));
        }
        self.change_group(group, |record| record.placement = Placement::Nodes(nodes));
        self.change_layout(group, |layout| layout.rule = Rule::Topic);
    }
}
