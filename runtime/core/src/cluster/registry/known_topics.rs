//! Known topics: what a recovery gives back to a registry whose survivor has missed changes.
//!
//! A node may have read a later revision than any replica that is left. That revision was committed.
//! Only the survivor applies them, and other replicas get the rows. So they need no cluster version.
//!
//! Promise: no group serves under an older minimum or retention, and every surviving partition of a topic is within its count.

use std::collections::BTreeSet;

use super::{Placement, Registry, Rule};
use crate::cluster::topic::{PartitionName, Topic, TopicId};
use crate::ids::GroupId;

/// The topics of one revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownTopics {
    pub(super) revision: u64,
    pub(super) ids: BTreeSet<TopicId>,
    /// Those whose changes the survivor may lack.
    pub(super) latest: Vec<Topic>,
}

impl KnownTopics {
    /// Those of `registry`, for a replica that has at least the revision `own`.
    pub fn of(registry: &Registry, own: u64) -> Self {
        Self {
            revision: registry.revision,
            ids: registry.topics.keys().copied().collect(),
            latest: registry.topics().filter(|topic| topic.epoch > own).cloned().collect(),
        }
    }
}

impl Registry {
    /// Creates, alters and deletes topics as `known` has them, if that is later than the revision `own`.
    ///
    /// Entries that were never committed may have raised `own`, so a later epoch counts in any case.
    pub(super) fn catch_up_topics(&mut self, known: &KnownTopics, own: u64) {
        let is_later = known.revision > own;
        let deleted = self.topics.values().filter(|it| is_later && !known.ids.contains(&it.id));
        for (id, epoch) in Vec::from_iter(deleted.map(|topic| (topic.id, topic.epoch))) {
            // It cannot be refused: the epoch is the topic's own.
            let _ = self.delete_topic(id, epoch);
        }
        for mut topic in known.latest.iter().cloned() {
            let held = self.topics.get(&topic.id);
            if is_later && held != Some(&topic) || held.is_some_and(|it| it.epoch < topic.epoch) {
                topic.config.restrict_to(self.version());
                self.replan = self.revision + 1;
                self.set_topic(topic.id, Some(topic));
            }
        }
    }

    /// Makes an adopted group a partition of its topic, if it has one. Partitions before it of which nothing is left are lost.
    pub(super) fn adopt_partition(&mut self, group: GroupId) {
        let Some(record) = self.groups.get(&group).filter(|it| !it.is_removed) else { return };
        let Some(name) = PartitionName::parse(&record.name) else { return };
        let Some(mut topic) = self.topics.get(&name.topic).cloned() else { return };
        let nodes = record.replicas.values().map(|replica| replica.node).collect();
        self.replan = self.revision + 1;
        if name.index >= topic.partitions {
            topic.partitions = name.index.saturating_add(1);
            topic.epoch = self.replan;
            self.set_topic(topic.id, Some(topic));
        }
        self.change_group(group, |record| record.placement = Placement::Nodes(nodes));
        self.change_layout(group, |layout| layout.rule = Rule::Topic);
    }
}
