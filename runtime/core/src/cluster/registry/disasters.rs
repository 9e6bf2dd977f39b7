//! The registry's commands for restores and recoveries. From cluster version 8 on.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    GroupRecord, KnownTopics, Layout, NodeRecord, NodeState, Placement, REGISTRY_GROUP, Refusal,
    Registry, ReplicaRecord, ReplicaState, Restoration, StoredGroup,
};
use crate::cluster::cluster_version::{
    WITH_BACKUPS, WITH_MACHINES, WITH_MOMENTS, WITH_RESTORE_SOURCE,
};
use crate::cluster::topic::{PartitionName, Topic};
use crate::entry::Member;
use crate::ids::{GroupId, NodeId, ReplicaId};
use crate::mutation::Mutation;

/// How far revisions and ids jump in a registry that may have lost entries: none is given twice.
const NUMBERS_SKIPPED: u64 = 1 << 32;
/// Directories that are remembered for each node.
const GIVEN_UP_MAX: usize = 16;

/// What is left after the loss of a quorum.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Recovery {
    /// Nodes with their directories that never count again; 0 where none is known. The nodes stay members.
    pub dead: BTreeSet<(NodeId, u64)>,
    /// Groups of which nothing is left. They are removed.
    pub lost: BTreeSet<GroupId>,
    /// Empty unless the registry itself may have lost entries: each other node, with its address and its directory.
    pub survivors: BTreeMap<NodeId, (String, u64)>,
    /// Likewise: each group with the replicas that those nodes have.
    pub held: Vec<StoredGroup>,
    /// Likewise: the topics of the newest registry that any of them has read.
    pub topics: Option<KnownTopics>,
    /// Likewise: the time, in milliseconds since the Unix epoch.
    pub time_ms: u64,
}

impl Registry {
    /// When the last complete backup began, in milliseconds since the Unix epoch; `None` if there has been none.
    pub fn backed_up_ms(&self) -> Option<u64> {
        (self.backed_up_ms > 0).then_some(self.backed_up_ms)
    }

    /// How often the registry itself was recovered, and when last, in milliseconds since the Unix epoch. Only cluster version 14 stores that time.
    #[doc(hidden)]
    pub fn recoveries(&self) -> (u64, Option<u64>) {
        (self.revision / NUMBERS_SKIPPED, (self.recovered_ms > 0).then_some(self.recovered_ms))
    }

    /// The data directories that recoveries have given up, each with its node.
    pub fn given_up(&self) -> impl Iterator<Item = (NodeId, u64)> {
        self.given_up.iter().flat_map(|(node, all)| all.iter().map(|data| (*node, *data)))
    }

    /// The backup that a group was restored from last, or 0; and until the group is settled, the replica that receives it.
    #[doc(hidden)]
    pub fn restored_from(&self, group: GroupId) -> (u64, Option<Member>) {
        let Layout { source, seed: replica, .. } = self.layout(group);
        let record = self.groups.get(&group).and_then(|it| it.replicas.get(&replica));
        let record = record.filter(|it| it.state != ReplicaState::Retired);
        let is_given_up = replica.get() != 0 && record.is_none();
        (if is_given_up { 0 } else { source }, record.map(|it| Member { replica, node: it.node }))
    }

    /// Whether `other` is a registry of this cluster. False if either is from below cluster version 16.
    #[doc(hidden)]
    pub fn is_same_cluster(&self, other: &Self) -> bool {
        self.identity != 0 && self.identity == other.identity
    }

    /// A data directory's number is random, and all replicas know it.
    pub(super) fn choose_identity(&mut self) {
        if self.identity == 0 && self.raised_to >= WITH_RESTORE_SOURCE {
            self.identity = self.nodes.values().map(|it| it.data).find(|it| *it != 0).unwrap_or(0);
        }
    }

    /// Whether the backup that a group receives was taken of another group. Always false below cluster version 16.
    #[doc(hidden)]
    pub fn is_source_other_group(&self, group: GroupId) -> bool {
        self.version() >= WITH_RESTORE_SOURCE && !self.layout(group).is_own_source
    }

    /// Whether a group of this name can be restored.
    ///
    /// # Errors
    /// The name is bad, or belongs to a topic whose name another topic has.
    #[doc(hidden)]
    pub fn check_restoration(&self, restoration: &Restoration) -> Result<(), Refusal> {
        self.unregistered().map_or(Ok(()), |node| Err(Refusal::NotRegistered(node)))?;
        let Restoration { name, topic, .. } = restoration;
        let Some(topic) = topic else {
            let exists = self.group_named(name).is_some_and(|it| it != REGISTRY_GROUP);
            return if exists { Ok(()) } else { self.check_new_name(name) };
        };
        let index =
            PartitionName::parse(name).map(|it| it.index).filter(|it| *it < topic.partitions);
        if index.is_none_or(|index| topic.group_name(index) != *name) {
            return Err(Refusal::BadName);
        }
        if self.raised_to >= WITH_MOMENTS && super::topics::check_topic(topic).is_err() {
            return Err(Refusal::BadName);
        }
        if restoration.other_topic(self).is_some_and(|it| it.epoch != restoration.replaced_epoch) {
            return Err(Refusal::OtherTopic);
        }
        self.still_serves(name).map_or(Ok(()), |node| Err(Refusal::BeingDeleted(node)))
    }

    pub(super) fn restore(&mut self, restoration: Restoration) -> Result<GroupId, Refusal> {
        self.check_restoration(&restoration)?;
        let replaced = restoration.other_topic(self).map(|other| (other.id, other.epoch));
        let (unfit, required_version) =
            (self.nodes_unfit_to_restore(&restoration), self.version_after(&restoration));
        let Restoration { group, name, placement, layout, topic, generation, running, .. } =
            restoration;
        let existing = self.group_named(&name);
        if existing.map_or(0, |it| self.groups[&it].generation) != generation {
            return Err(Refusal::Outdated);
        }
        let is_free =
            group.get() != 0 && !self.groups.contains_key(&group) && !self.is_forgotten(group);
        let group = existing.unwrap_or_else(|| if is_free { group } else { self.free_id() });
        let source = layout.source;
        let (record, layout) = match existing {
            Some(_) if !restoration.is_placed_anew => {
                (self.groups[&group].clone(), self.layout(group))
            }
            Some(_) => {
                self.check(group, &placement)?;
                (GroupRecord { placement, ..self.groups[&group].clone() }, layout)
            }
            None => {
                (self.check(group, &placement).map(|()| empty_record(name, placement))?, layout)
            }
        };
        let may_receive = |node: &NodeId| {
            running.contains(node) && !layout.learners.contains(node) && self.nodes[node].data != 0
        };
        let nodes =
            Vec::from_iter((&self.nodes_of(&record) - &unfit).into_iter().filter(may_receive));
        let any =
            nodes.get(group.get() as usize % nodes.len().max(1)).ok_or(Refusal::NoNodes(group))?;
        let node = layout.leader.filter(|leader| nodes.contains(leader)).unwrap_or(*any);

        replaced.map_or(Ok(()), |(id, epoch)| self.delete_topic(id, epoch))?;
        self.lower_kind_version(&record.name);
        let placement = record.placement.clone();
        if existing.is_none() {
            self.next_group = if is_free { self.next_group } else { group.next() };
            self.set_group(group, Some(record));
            self.replan = self.revision + 1;
        }
        let (seed, data) = (self.next_replica, self.nodes[&node].data);
        self.next_replica = seed.next();
        self.change_group(group, |record| {
            record.replicas.values_mut().for_each(|it| it.state = ReplicaState::Retired);
            record.replicas.insert(seed, desired(node, data));
            record.placement = placement;
            (record.first, record.is_settled) = (Vec::new(), false);
        });
        let first_new_learner = seed;
        let layout = Layout { source, seed, first_new_learner, required_version, ..layout };
        self.change_layout(group, |it| *it = layout);
        self.plan(group);
        if let Some(topic) = topic {
            self.restore_topic(topic, restoration.settings);
        }
        Ok(group)
    }

    /// A topic that exists keeps its configuration, but for `settings`.
    fn restore_topic(&mut self, saved: Topic, settings: BTreeMap<String, String>) {
        let known = self.topics.get(&saved.id);
        let mut topic = known.unwrap_or(&saved).clone();
        if known.is_none() {
            let is_stored = self.raised_to >= WITH_RESTORE_SOURCE;
            topic.restored_at = if is_stored { self.revision + 1 } else { 0 };
        }
        topic.partitions = topic.partitions.max(saved.partitions);
        topic.config.settings.extend(settings);
        if known != Some(&topic) {
            self.set_topic(topic.id, Some(Topic { epoch: self.revision + 1, ..topic }));
        }
    }

    /// The recovery that gives up the groups that have no replica but on a `dead` node; `None` unless a partition is among them.
    /// Other groups can be removed one by one, or wait for the node.
    #[doc(hidden)]
    pub fn loss_of(&self, dead: NodeId) -> Option<Recovery> {
        let is_lost = |record: &GroupRecord| {
            !record.is_removed
                && !record.replicas.is_empty()
                && record.replicas.values().all(|it| it.node == dead)
        };
        let lost = self.groups.iter().filter(|(id, it)| **id != REGISTRY_GROUP && is_lost(it));
        let lost = BTreeSet::from_iter(lost.map(|(id, _)| *id));
        let dead = [(dead, self.nodes.get(&dead)?.data)].into();
        lost.iter().any(|it| self.partition_of(*it).is_some()).then(|| Recovery {
            dead,
            lost,
            ..Recovery::default()
        })
    }

    /// Never refuses: a recovered registry applies it before anybody can ask.
    pub(super) fn recover(&mut self, recovery: Recovery) {
        let Recovery { dead, lost, survivors, held, topics, time_ms } = recovery;
        let revision = self.revision;
        let is_behind = !survivors.is_empty() && !Mutation::RegistryTrusted.is_on();
        if is_behind {
            self.revision += NUMBERS_SKIPPED;
            self.adopt_nodes(survivors);
            if self.version() >= WITH_MACHINES {
                self.recovered_ms = time_ms;
            }
        }
        dead.into_iter().for_each(|(node, data)| self.give_up(node, data, is_behind));
        if is_behind {
            let groups = held.iter().map(|it| it.group);
            let adopted = Vec::from_iter(groups.filter(|it| !self.groups.contains_key(it)));
            self.adopt_groups(held);
            if let Some(known) = topics {
                self.catch_up_topics(&known, revision);
                adopted.into_iter().for_each(|group| self.adopt_partition(group));
            }
        }
        for group in lost.into_iter().filter(|group| *group != REGISTRY_GROUP) {
            self.change_group(group, |record| record.is_removed = true);
        }
        // Every node that is left supports it.
        self.raised_to = self.raised_to.max(WITH_BACKUPS);
        self.plan_all();
    }

    /// A node that has joined with another directory since keeps that, unless the registry `is_behind`.
    fn give_up(&mut self, node: NodeId, data: u64, is_behind: bool) {
        let generation = self.revision + 1;
        let record = self.nodes.entry(node).or_default();
        let void =
            if is_behind || record.data == data { std::mem::take(&mut record.data) } else { 0 };
        (record.has_registered, record.generation) = (true, generation);
        let all = self.given_up.entry(node).or_default();
        for data in [data, void] {
            all.extend((data != 0 && !all.contains(&data)).then_some(data));
        }
        all.drain(..all.len().saturating_sub(GIVEN_UP_MAX));
        self.given_up.retain(|_, all| !all.is_empty());
    }

    fn adopt_nodes(&mut self, survivors: BTreeMap<NodeId, (String, u64)>) {
        for (node, (address, data)) in survivors {
            let new = || NodeRecord { address, has_registered: true, ..NodeRecord::default() };
            if self.nodes.entry(node).or_insert_with(new).state != NodeState::Removed {
                self.change_node(node, |record| record.data = data);
            }
        }
    }

    /// Makes the records say what the nodes have. No replica is created empty afterwards: it may have existed, and voted.
    fn adopt_groups(&mut self, held: Vec<StoredGroup>) {
        let mut kept = BTreeMap::new();
        for StoredGroup { group, name, members, .. } in held {
            if !self.groups.contains_key(&group) && !self.is_forgotten(group) {
                // A name passes on only after its group was removed.
                if let Some(earlier) = self.group_named(&name) {
                    self.change_group(earlier, |record| record.is_removed = true);
                }
                self.set_group(group, Some(empty_record(name, Placement::Everywhere)));
            }
            kept.insert(group, members);
        }
        let unknown = self.next_replica;
        for group in self.groups.keys().copied().collect::<Vec<_>>() {
            let members = kept.remove(&group).unwrap_or_default();
            let is_adopted = self.groups[&group].replicas.is_empty();
            let new = members.iter().filter(|it| is_adopted || it.replica >= unknown);
            let new = new.filter_map(|it| {
                Some((it.replica, desired(it.node, self.nodes.get(&it.node)?.data)))
            });
            let new: Vec<_> = new.collect();
            self.change_group(group, |record| {
                record.replicas.extend(new);
                for (id, replica) in &mut record.replicas {
                    // One that was retired may be the last copy. The plan decides whether it stays.
                    let is_held = members.iter().any(|member| member.replica == *id);
                    replica.state =
                        if is_held { ReplicaState::Leaving } else { ReplicaState::Retired };
                }
                record.is_removed |= members.is_empty();
                (record.first, record.is_settled) = (Vec::new(), false);
            });
        }
        self.next_replica = ReplicaId::new(unknown.get() + NUMBERS_SKIPPED);
        self.next_group = GroupId::new(self.next_group.get() + NUMBERS_SKIPPED);
    }
}

fn empty_record(name: String, placement: Placement) -> GroupRecord {
    let (first, replicas, is_removed, is_settled, generation) = Default::default();
    GroupRecord { name, placement, first, replicas, is_removed, is_settled, generation }
}

fn desired(node: NodeId, data: u64) -> ReplicaRecord {
    ReplicaRecord { node, data, state: ReplicaState::Wished, donor: None }
}
