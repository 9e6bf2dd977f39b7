//! The registry's indexes, and the functions through which every record changes, so that the indexes follow.
//!
//! Promise: a command about one group or topic visits only that one's records.

use std::collections::{BTreeMap, BTreeSet};

use super::{GroupRecord, Registry, ReplicaState};
use crate::cluster::topic::{Topic, TopicId};
use crate::ids::{GroupId, NodeId};

/// Derived from the records, and never stored.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Index {
    /// Of all groups. A removed one may share its name with others.
    names: BTreeSet<(String, GroupId)>,
    pub(super) topics: BTreeMap<String, TopicId>,
    /// Of each node that has replicas: all of them, and the desired ones.
    pub(super) replicas: BTreeMap<NodeId, (usize, usize)>,
    /// Each node with each group that has a replica there.
    placed: BTreeSet<(NodeId, GroupId)>,
    /// How many groups are removed or not settled.
    pub(super) open: usize,
}

/// The records that the running command has changed. Empty between commands.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Touched {
    pub(super) groups: BTreeSet<GroupId>,
    pub(super) topics: BTreeSet<TopicId>,
}

impl Index {
    pub(super) fn groups_named(&self, name: &str) -> impl Iterator<Item = GroupId> {
        let from = self.names.range((name.to_owned(), GroupId::new(0))..);
        from.take_while(move |(other, _)| other == name).map(|(_, group)| *group)
    }

    /// Adds a record `times`, which is 1 or -1.
    fn count(&mut self, group: GroupId, record: &GroupRecord, times: isize) {
        if record.is_removed || !record.is_settled {
            self.open = self.open.saturating_add_signed(times);
        }
        for replica in record.replicas.values() {
            match times {
                1 => self.placed.insert((replica.node, group)),
                _ => self.placed.remove(&(replica.node, group)),
            };
            let (all, desired) = self.replicas.entry(replica.node).or_default();
            *all = all.saturating_add_signed(times);
            if replica.state == ReplicaState::Wished {
                *desired = desired.saturating_add_signed(times);
            }
            if *all == 0 {
                self.replicas.remove(&replica.node);
            }
        }
    }
}

impl Registry {
    /// The groups with a replica on `node`, in any state, ascending.
    pub(crate) fn groups_on(&self, node: NodeId) -> impl Iterator<Item = GroupId> {
        let all = (node, GroupId::new(0))..=(node, GroupId::new(u64::MAX));
        self.index.placed.range(all).map(|(_, group)| *group)
    }

    /// Replaces a group's record, and drops its layout, its skips and its open change.
    pub(super) fn set_group(&mut self, group: GroupId, record: Option<GroupRecord>) {
        if let Some(before) = self.groups.remove(&group) {
            self.index.count(group, &before, -1);
            self.index.names.remove(&(before.name, group));
            self.changes.remove(&group);
            self.layouts.remove(&group);
            self.skips.remove(&group);
        }
        if let Some(record) = record {
            self.index.count(group, &record, 1);
            self.index.names.insert((record.name.clone(), group));
            self.groups.insert(group, record);
        }
        self.touched.groups.insert(group);
    }

    /// Changes a group's record, but not its name.
    pub(super) fn change_group(&mut self, group: GroupId, change: impl FnOnce(&mut GroupRecord)) {
        let Some(record) = self.groups.get_mut(&group) else { return };
        let before = record.clone();
        change(record);
        if *record != before {
            self.index.count(group, &before, -1);
            self.index.count(group, record, 1);
            self.touch(group);
        }
    }

    /// Something that is stored in a group's row has changed.
    pub(super) fn touch(&mut self, group: GroupId) {
        if let Some(record) = self.groups.get_mut(&group) {
            record.generation = self.revision + 1;
            self.touched.groups.insert(group);
        }
    }

    pub(super) fn set_topic(&mut self, id: TopicId, topic: Option<Topic>) {
        // The topic that replaces it may have come first.
        if let Some(before) = self.topics.remove(&id)
            && self.index.topics.get(&before.name) == Some(&id)
        {
            self.index.topics.remove(&before.name);
        }
        if let Some(topic) = topic {
            self.index.topics.insert(topic.name.clone(), id);
            self.topics.insert(id, topic);
        }
        self.touched.topics.insert(id);
    }
}
