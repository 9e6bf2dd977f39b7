//! The registry's commands about groups, and the replicas that follow from the desired state.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    FIRST_REPLICA, GroupRecord, NAME_BYTES_MAX, NodeRecord, Placement, REGISTRY_GROUP,
    REPLICAS_MAX, Refusal, Registry, ReplicaRecord, ReplicaState, Rule, StoredGroup,
};
use crate::cluster::cluster_version::{WITH_CHECKS, WITH_TOPICS};
use crate::entry::Member;
use crate::ids::{GroupId, NodeId, ReplicaId};
use crate::mutation::Mutation;

impl Registry {
    /// Checks every group again: nodes have changed.
    pub(super) fn plan_all(&mut self) {
        let groups: Vec<GroupId> = self.groups.keys().copied().collect();
        groups.into_iter().for_each(|group| self.plan(group));
        self.fit_topics();
        self.finish_leaving();
    }

    /// Checks one group that has changed. Earlier versions checked all, and a replay must do what they did.
    fn plan_changed(&mut self, group: GroupId) {
        if self.version() < WITH_TOPICS {
            return self.plan_all();
        }
        self.plan(group);
        self.finish_leaving();
    }

    /// Brings a group's replicas in line with the desired state. Does nothing before all stored groups are
    /// known: a new replica could take the place of one that has data.
    pub(super) fn plan(&mut self, group: GroupId) {
        if self.unregistered().is_some() {
            return;
        }
        let Some(record) = self.groups.get(&group) else { return };
        let (is_removed, wanted) = (record.is_removed, self.nodes_of(record));
        // A node that leaves without a directory has none for good.
        let has_data = |record: &NodeRecord| record.is_member() || record.data != 0;
        let nodes = record.replicas.values().map(|replica| &replica.node).chain(&wanted);
        let data =
            |node: &NodeId| Some((*node, self.nodes.get(node).filter(|it| has_data(it))?.data));
        let data: BTreeMap<NodeId, u64> = nodes.filter_map(data).collect();
        let mut next = self.next_replica;
        self.change_group(group, |record| {
            let is_lost = |r: &ReplicaRecord| data.get(&r.node) != Some(&r.data);
            for replica in record.replicas.values_mut() {
                replica.state = match replica.state {
                    _ if is_removed => ReplicaState::Retired,
                    ReplicaState::Retired => ReplicaState::Retired,
                    _ if !is_lost(replica) && wanted.contains(&replica.node) => {
                        ReplicaState::Wished
                    }
                    _ => ReplicaState::Leaving,
                };
            }
            // Nobody is there to delete a replica whose directory is void.
            record.replicas.retain(|_, r| r.state != ReplicaState::Retired || !is_lost(r));
            let has = |node: NodeId| {
                let mut replicas = record.replicas.values();
                replicas.any(|r| r.node == node && r.state == ReplicaState::Wished)
            };
            let missing =
                wanted.iter().filter(|node| !is_removed && data[*node] != 0 && !has(**node));
            let missing: Vec<NodeId> = missing.copied().collect();
            let has_leaving = record.replicas.values().any(|r| r.state == ReplicaState::Leaving);
            record.is_settled &= missing.is_empty() && !has_leaving;
            for node in missing {
                let (data, state) = (data[&node], ReplicaState::Wished);
                record.replicas.insert(next, ReplicaRecord { node, data, state, donor: None });
                next = next.next();
            }
        });
        self.next_replica = next;
        self.close_change(group);
        self.forget_if_gone(group);
    }

    /// The record of a removed group goes with its last replica. Ids from files stay known.
    fn forget_if_gone(&mut self, group: GroupId) {
        if self.groups.get(&group).is_some_and(|g| g.is_removed && g.replicas.is_empty()) {
            self.set_group(group, None);
            if !self.has_numbered_group(group) {
                self.forgotten.extend((!Mutation::RemovalsForgotten.is_on()).then_some(group));
            }
        }
    }

    pub(super) fn register_groups(
        &mut self,
        node: NodeId,
        groups: Vec<StoredGroup>,
    ) -> Result<Vec<GroupId>, Refusal> {
        let is_first = !self.node(node)?.has_registered;
        self.change_node(node, |record| record.has_registered = true);
        let (mut conflicts, mut named) = (Vec::new(), BTreeSet::new());
        for stored in groups {
            let group = stored.group;
            named.insert(group);
            if !self.register(node, is_first, stored) {
                conflicts.push(group);
            }
        }
        if is_first {
            self.void_missing(node, &named);
        }
        self.plan_all();
        Ok(conflicts)
    }

    /// Replicas that others say are on this node, and that it does not store: its data was lost since.
    fn void_missing(&mut self, node: NodeId, stored: &BTreeSet<GroupId>) {
        let missing: Vec<GroupId> =
            self.groups.keys().copied().filter(|group| !stored.contains(group)).collect();
        let numbered = FIRST_REPLICA..self.next_replica;
        for group in missing {
            self.change_group(group, |record| {
                let here = record.replicas.iter_mut().filter(|(_, r)| r.node == node);
                here.filter(|(id, _)| !numbered.contains(id)).for_each(|(_, r)| r.data = 0);
            });
        }
    }

    /// Takes a group in as `from` stores it. Returns whether the registry and the node agree about it. Nodes that
    /// have said what they store do not have it, if `from` says so for the first time; later ones are new groups.
    fn register(&mut self, from: NodeId, is_first: bool, stored: StoredGroup) -> bool {
        let StoredGroup { group, name, members, is_everywhere } = stored;
        if let Some(known) = self.groups.get(&group) {
            return known.name == name && is_same(known, &members);
        }
        if self.is_forgotten(group) || self.group_named(&name).is_some() || members.is_empty() {
            return false;
        }
        let generation = self.revision + 1;
        for member in &members {
            // It may have data, too: no replica is planned before it has said so.
            self.nodes
                .entry(member.node)
                .or_insert_with(|| NodeRecord { generation, ..NodeRecord::default() });
        }
        let replica = |member: Member| {
            let (node, record) = (member.node, &self.nodes[&member.node]);
            let is_lost = is_first && record.has_registered && node != from;
            let data = if is_lost { 0 } else { record.data };
            (member.replica, ReplicaRecord { node, data, state: ReplicaState::Wished, donor: None })
        };
        let placement = match is_everywhere {
            true => Placement::Everywhere,
            false => Placement::Nodes(members.iter().map(|member| member.node).collect()),
        };
        let replicas = members.into_iter().map(replica).collect();
        let record = GroupRecord {
            name,
            placement,
            first: Vec::new(),
            replicas,
            is_removed: false,
            is_settled: true,
            generation,
        };
        self.set_group(group, Some(record));
        true
    }

    /// The next id that nobody has picked.
    pub(super) fn free_id(&self) -> GroupId {
        let mut group = self.next_group;
        while self.groups.contains_key(&group) || self.forgotten.contains(&group) {
            group = group.next();
        }
        group
    }

    /// Refuses a placement on nodes that are no members, on none, and on too many.
    pub(super) fn check(&self, group: GroupId, placement: &Placement) -> Result<(), Refusal> {
        let Placement::Nodes(nodes) = placement else { return Ok(()) };
        for node in nodes {
            let record = self.nodes.get(node).ok_or(Refusal::UnknownNode(*node))?;
            if !record.is_member() {
                return Err(Refusal::RemovedNode(*node));
            }
        }
        match nodes.len() {
            0 => Err(Refusal::NoNodes(group)),
            1..=REPLICAS_MAX => Ok(()),
            _ => Err(Refusal::TooManyNodes),
        }
    }

    /// Checks the form of a new group's name.
    ///
    /// # Errors
    /// [`Refusal::BadName`].
    pub fn check_name(name: &str) -> Result<(), Refusal> {
        let is_bad = name.is_empty() || name.len() > NAME_BYTES_MAX || name.starts_with("__");
        if is_bad { Err(Refusal::BadName) } else { Ok(()) }
    }

    pub(super) fn check_new_name(&self, name: &str) -> Result<(), Refusal> {
        if let Some(node) = self.unregistered() {
            return Err(Refusal::NotRegistered(node));
        }
        Self::check_name(name)?;
        if let Some(group) = self.group_named(name) {
            return Err(Refusal::NameTaken(group));
        }
        if let Some(node) = self.still_serves(name).filter(|_| self.version() >= WITH_CHECKS) {
            return Err(Refusal::BeingDeleted(node));
        }
        Ok(())
    }

    pub(super) fn add_group(
        &mut self,
        asked: Option<GroupId>,
        name: String,
        placement: Placement,
    ) -> Result<GroupId, Refusal> {
        if let Some(group) = asked {
            match self.groups.get(&group) {
                _ if group == REGISTRY_GROUP => return Err(Refusal::ReservedGroup),
                _ if self.is_forgotten(group) => return Err(Refusal::RemovedGroup(group)),
                Some(known) if known.name == name => return Ok(group),
                Some(_) => return Err(Refusal::IdTaken(group)),
                None => {}
            }
        }
        self.check_new_name(&name)?;
        let group = asked.unwrap_or_else(|| self.free_id());
        self.check(group, &placement)?;
        let record = GroupRecord {
            name,
            placement,
            first: Vec::new(),
            replicas: BTreeMap::new(),
            is_removed: false,
            is_settled: true,
            generation: self.revision + 1,
        };
        self.check_machines("", self.nodes_of(&record))?;
        // Nodes that have not joined yet get their replica later, as a snapshot.
        if !self.nodes_of(&record).iter().any(|node| self.nodes[node].data != 0) {
            return Err(Refusal::NoNodes(group));
        }
        if asked.is_none() {
            self.next_group = group.next();
        }
        self.set_group(group, Some(record));
        self.plan(group);
        self.change_group(group, |record| {
            let member =
                |(id, r): (&ReplicaId, &ReplicaRecord)| Member { replica: *id, node: r.node };
            record.first = record.replicas.iter().map(member).collect();
            record.is_settled = true;
        });
        Ok(group)
    }

    /// A group that people may change.
    pub(super) fn find(&self, group: GroupId) -> Result<(), Refusal> {
        match self.groups.get(&group) {
            _ if group == REGISTRY_GROUP => Err(Refusal::ReservedGroup),
            Some(record) if !record.is_removed => Ok(()),
            _ => Err(Refusal::UnknownGroup(group)),
        }
    }

    pub(super) fn move_group(
        &mut self,
        group: GroupId,
        placement: Placement,
        is_forced: bool,
    ) -> Result<(), Refusal> {
        self.find(group)?;
        self.check(group, &placement)?;
        let moved = || GroupRecord { placement: placement.clone(), ..self.groups[&group].clone() };
        self.check_fit(group, self.nodes_of(&moved()))?;
        if let Some((topic, _)) = self.partition_of(group)
            && self.nodes_of(&moved()).len() < topic.min_in_sync().into()
        {
            return Err(Refusal::BelowMinimum(group));
        }
        self.place(group, placement, None, is_forced);
        self.change_layout(group, |layout| {
            (layout.rule, layout.learners, layout.voters_asked) = (Rule::Pinned, BTreeSet::new(), 0)
        });
        self.plan(group);
        Ok(())
    }

    pub(super) fn remove_group(&mut self, group: GroupId) -> Result<(), Refusal> {
        self.find(group)?;
        if let Some(node) = self.unregistered() {
            return Err(Refusal::NotRegistered(node));
        }
        if self.partition_of(group).is_some() {
            return Err(Refusal::Partition(group));
        }
        self.change_group(group, |record| record.is_removed = true);
        self.plan_changed(group);
        Ok(())
    }

    pub(super) fn offer_snapshot(
        &mut self,
        group: GroupId,
        replica: ReplicaId,
        sender: NodeId,
    ) -> Result<(), Refusal> {
        let record = self.groups.get(&group).ok_or(Refusal::UnknownGroup(group))?;
        let is_desired =
            record.replicas.get(&replica).map(|r| r.state) == Some(ReplicaState::Wished);
        if !is_desired {
            return Err(Refusal::Outdated);
        }
        self.change_group(group, |record| {
            let replica = record.replicas.get_mut(&replica);
            replica.into_iter().for_each(|replica| replica.donor = Some(sender));
        });
        Ok(())
    }

    pub(super) fn settle(&mut self, group: GroupId, generation: u64) -> Result<(), Refusal> {
        let record = self.groups.get(&group).ok_or(Refusal::UnknownGroup(group))?;
        if record.generation != generation || record.is_removed {
            return Err(Refusal::Outdated);
        }
        self.change_group(group, |record| {
            let leaving = record.replicas.values_mut().filter(|r| r.state == ReplicaState::Leaving);
            leaving.for_each(|replica| replica.state = ReplicaState::Retired);
            record.is_settled = true;
        });
        let next = self.next_replica;
        self.change_layout(group, |layout| {
            layout.seed = ReplicaId::new(0);
            if !layout.learners.is_empty() {
                layout.first_new_learner = next;
            }
        });
        self.plan_changed(group);
        Ok(())
    }

    pub(super) fn replace_replica(
        &mut self,
        group: GroupId,
        replica: ReplicaId,
    ) -> Result<(), Refusal> {
        let record = self.groups.get(&group).ok_or(Refusal::UnknownGroup(group))?;
        if let Some(node) = self.unregistered() {
            return Err(Refusal::NotRegistered(node));
        }
        let state = record.replicas.get(&replica).map(|replica| replica.state);
        if !matches!(state, Some(ReplicaState::Wished | ReplicaState::Leaving)) {
            return Err(Refusal::Outdated);
        }
        if record.wished().iter().all(|desired| *desired == replica) {
            return Err(Refusal::NoNodes(group));
        }
        self.change_group(group, |record| {
            let replica = record.replicas.get_mut(&replica);
            replica.into_iter().for_each(|replica| replica.state = ReplicaState::Retired);
            record.is_settled = false;
        });
        self.plan(group);
        Ok(())
    }

    pub(super) fn replica_gone(
        &mut self,
        group: GroupId,
        replica: ReplicaId,
    ) -> Result<(), Refusal> {
        let record = self.groups.get(&group).ok_or(Refusal::UnknownGroup(group))?;
        let state = record.replicas.get(&replica).map(|replica| replica.state);
        if state != Some(ReplicaState::Retired) {
            return Err(Refusal::Outdated);
        }
        self.change_group(group, |record| {
            record.replicas.remove(&replica);
        });
        self.forget_if_gone(group);
        self.finish_leaving();
        Ok(())
    }
}

/// Whether a group that a node stores is the one that the registry knows, or was bootstrapped apart from it. Until the registry
/// changes a group, all of its nodes store the same members; later at least one of them is known.
fn is_same(known: &GroupRecord, members: &[Member]) -> bool {
    let is_known = |member: &Member| {
        known.replicas.get(&member.replica).is_some_and(|r| r.node == member.node)
    };
    let is_as_bootstrapped = known.replicas.keys().all(|replica| *replica < FIRST_REPLICA);
    if members.is_empty() {
        // The node cannot read them.
        return true;
    }
    if is_as_bootstrapped {
        return members.len() == known.replicas.len() && members.iter().all(is_known);
    }
    members.iter().any(is_known)
}
