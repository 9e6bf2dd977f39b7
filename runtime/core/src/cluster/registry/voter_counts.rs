//! Voter counts: how many voters a group should have. From cluster version 13 on.
//!
//! Promise: only a caller, a removal or a change of labels lowers a count. A node that is down, drained, full or without its disk
//! still counts.

use std::collections::BTreeSet;

use super::{REPLICAS_MAX, Registry};
use crate::cluster::cluster_version::WITH_MOMENTS;
use crate::cluster::placement::{NodeLabels, voters_for};
use crate::cluster::topic::{Topic, TopicConfig};
use crate::ids::{GroupId, NodeId};

impl TopicConfig {
    /// Gives it this many voters, or as few more as its other rules need.
    pub(super) fn resize(&mut self, voters: u8) {
        let mut spread = self.spread.clone();
        spread.voters = voters.max(self.min_in_sync.unwrap_or(1));
        if spread.check().is_ok() {
            // The default would rise before the new voters are there.
            if self.spread.voters == 1 && spread.voters > 1 {
                self.min_in_sync = Some(1);
            }
            self.spread = spread;
        }
    }
}

impl Registry {
    /// How many voters were asked for. The group's [assignment](Self::assignment) has fewer while no node can take the others.
    /// 0 for an unknown group.
    pub fn voters_asked(&self, group: GroupId) -> usize {
        if let Some(spread) = self.spread(group) {
            return spread.voters.into();
        }
        let remembered = self.layouts.get(&group).map_or(0, |layout| layout.voters_asked.into());
        self.assignment(group).map_or(0, |it| it.voters.len().max(remembered))
    }

    /// The partitions that their topics lack, each as topic and index: they were lost, or were left out of a restore.
    pub fn lost_partitions(&self) -> impl Iterator<Item = (&Topic, u32)> {
        let all = self.topics().flat_map(|topic| (0..topic.partitions).map(move |at| (topic, at)));
        all.filter(|(topic, index)| self.partition(topic, *index).is_none())
    }

    /// The voters, up to `limit`, that suit the members and their failure domains.
    pub(crate) fn voters_up_to(&self, limit: u8) -> u8 {
        self.voters_without(&BTreeSet::new(), limit)
    }

    /// The same among the members that can run a topic. One that has a replica counts whatever it runs now.
    pub(super) fn voters_of(&self, topic: &Topic, limit: u8) -> u8 {
        let mut unfit = self.nodes_without(&topic.kind);
        if !unfit.is_empty() {
            let groups = (0..topic.partitions).filter_map(|index| self.partition(topic, index));
            for replica in groups.flat_map(|group| self.groups[&group].replicas.values()) {
                unfit.remove(&replica.node);
            }
        }
        self.voters_without(&unfit, limit)
    }

    fn voters_without(&self, unfit: &BTreeSet<NodeId>, limit: u8) -> u8 {
        let members =
            self.nodes.iter().filter(|(id, node)| node.is_member() && !unfit.contains(id));
        let labels: Vec<&NodeLabels> = members.filter_map(|(id, _)| self.labels(*id)).collect();
        voters_for(&labels, limit.into()) as u8
    }

    /// Has the topics with [`TopicConfig::voters_max`] follow the members.
    pub(super) fn fit_topics(&mut self) {
        if self.raised_to < WITH_MOMENTS {
            return;
        }
        let fitted = self.topics.values().filter_map(|topic| {
            let limit = topic.config.voters_max.filter(|it| usize::from(*it) <= REPLICAS_MAX)?;
            let voters = self.voters_of(topic, limit);
            let mut new = (voters != topic.config.spread.voters).then(|| topic.clone())?;
            new.config.resize(voters);
            (new != *topic).then_some(Topic { epoch: self.revision + 1, ..new })
        });
        for topic in Vec::from_iter(fitted) {
            self.replan = topic.epoch;
            self.set_topic(topic.id, Some(topic));
        }
    }
}
