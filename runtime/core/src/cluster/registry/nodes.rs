//! The registry's commands about nodes.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    ADDRESS_BYTES_MAX, GroupRecord, NodeRecord, NodeState, Placement, REGISTRY_GROUP, Refusal,
    Registry,
};
use crate::cluster::cluster_version::{WITH_CHECKS, WITH_MOMENTS, WITH_TOPICS};
use crate::cluster::placement::Assignment;
use crate::ids::{GroupId, NodeId};

/// The nodes that ran when a removal was checked, and whether it was forced.
type Check<'a> = (&'a BTreeSet<NodeId>, bool);

/// Whether this is `host:port`.
fn is_address(text: &str) -> bool {
    let port = |port: &str| port.parse::<u16>().is_ok_and(|port| port > 0);
    text.len() <= ADDRESS_BYTES_MAX
        && !text.contains(|c: char| c.is_whitespace() || c.is_control())
        && text.rsplit_once(':').is_some_and(|(host, p)| !host.is_empty() && port(p))
}

impl Registry {
    /// The record of a node that was not removed.
    pub(super) fn node(&self, node: NodeId) -> Result<&NodeRecord, Refusal> {
        let record = self.nodes.get(&node).ok_or(Refusal::UnknownNode(node))?;
        if record.state == NodeState::Removed {
            return Err(Refusal::RemovedNode(node));
        }
        Ok(record)
    }

    /// The members that have a data directory.
    #[doc(hidden)]
    pub fn joined_members(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(|(_, it)| it.is_member() && it.data != 0).map(|(node, _)| *node)
    }

    /// False for a node that has not joined, was removed as dead, or has lost its data in a recovery.
    #[doc(hidden)]
    pub fn has_directory(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|record| record.data != 0)
    }

    /// The node that has this address and has not been removed.
    pub fn node_at(&self, address: &str) -> Option<NodeId> {
        let is_there = |record: &NodeRecord| {
            record.state != NodeState::Removed && record.address.eq_ignore_ascii_case(address)
        };
        self.nodes.iter().find(|(_, record)| is_there(record)).map(|(node, _)| *node)
    }

    /// Changes a node's record, and notes that if anything is different afterwards.
    pub(super) fn change_node(&mut self, node: NodeId, change: impl FnOnce(&mut NodeRecord)) {
        let Some(record) = self.nodes.get_mut(&node) else { return };
        let before = record.clone();
        change(record);
        if *record != before {
            record.generation = self.revision + 1;
        }
    }

    pub(super) fn add_node(&mut self, node: NodeId, address: String) -> Result<(), Refusal> {
        if !is_address(&address) {
            return Err(Refusal::BadAddress);
        }
        if self.nodes.get(&node).is_some_and(|record| !record.is_member()) {
            return Err(Refusal::RemovedNode(node));
        }
        let other = self.node_at(&address).filter(|other| *other != node);
        if let Some(other) = other.filter(|_| self.version() >= WITH_CHECKS) {
            return Err(Refusal::AddressTaken(other));
        }
        // A node that joins a cluster with a registry has no groups that it would have to register first.
        let new = || NodeRecord { has_registered: true, ..NodeRecord::default() };
        self.nodes.entry(node).or_insert_with(new);
        self.change_node(node, |record| record.address = address);
        self.plan_all();
        Ok(())
    }

    pub(super) fn join_node(
        &mut self,
        node: NodeId,
        data: u64,
        replaces: u64,
    ) -> Result<(), Refusal> {
        let record = self.node(node)?;
        let known = record.data;
        if known == data {
            return Ok(());
        }
        if !record.is_member() {
            return Err(Refusal::RemovedNode(node));
        }
        if data == 0 || known != 0 && known != replaces {
            return Err(Refusal::OtherData(node));
        }
        let is_stored = !record.has_registered;
        self.change_node(node, |record| {
            record.data = data;
            // An empty directory has nothing to register, and the groups of the lost one are gone.
            record.has_registered |= known != 0;
        });
        let groups: Vec<GroupId> = self.groups.keys().copied().collect();
        for group in groups {
            self.change_group(group, |record| {
                let here = record.replicas.values_mut().filter(|r| r.node == node && r.data == 0);
                here.filter(|_| is_stored).for_each(|replica| replica.data = data);
            });
        }
        self.plan_all();
        Ok(())
    }

    pub(super) fn drain_node(&mut self, node: NodeId, is_draining: bool) -> Result<(), Refusal> {
        if !self.node(node)?.is_member() {
            return Err(Refusal::RemovedNode(node));
        }
        let state = if is_draining { NodeState::Draining } else { NodeState::Member };
        self.change_node(node, |record| record.state = state);
        self.plan_all();
        Ok(())
    }

    /// Groups go where they are `planned`. Those that are not, as below cluster version 13, go by [`Self::without`].
    pub(super) fn remove_node(
        &mut self,
        node: NodeId,
        is_dead: bool,
        check: Option<Check<'_>>,
        planned: &BTreeMap<GroupId, Assignment>,
    ) -> Result<(), Refusal> {
        if !is_dead && !self.node(node)?.has_registered {
            return Err(Refusal::NotRegistered(node));
        }
        self.node(node)?;
        let stays = |other: &NodeId| *other != node && self.nodes[other].is_member();
        if !self.nodes.keys().any(stays) {
            return Err(Refusal::NoNodes(REGISTRY_GROUP));
        }
        let mut replicas =
            self.index.replicas.iter().map(|(node, counts)| (*node, counts.1)).collect();
        let planned = self.still_possible(planned, node);
        let moved = |(id, group): (&GroupId, &GroupRecord)| {
            if let Some(assignment) = planned.get(id) {
                return Some((*id, Placement::Nodes(assignment.nodes())));
            }
            Some((*id, self.without((*id, group), node, check, &mut replicas)?))
        };
        let moved: Vec<(GroupId, Placement)> = self.groups.iter().filter_map(moved).collect();
        let is_nowhere = |placement: &Placement| *placement == Placement::Nodes(BTreeSet::new());
        if let Some((group, _)) = moved.iter().find(|(_, placement)| is_nowhere(placement)) {
            return Err(Refusal::NoNodes(*group));
        }
        let asked = Vec::from_iter(moved.iter().map(|(group, _)| self.voters_asked(*group)));
        self.change_node(node, |record| {
            record.state = NodeState::Leaving;
            if is_dead {
                (record.data, record.has_registered) = (0, true);
            }
        });
        for ((group, placement), asked) in moved.into_iter().zip(asked) {
            let stay = self.nodes_of(&self.groups[&group]);
            self.place(group, placement, Some(node), check.is_some_and(|(_, is_forced)| is_forced));
            let successor = &self.nodes_of(&self.groups[&group]) - &stay;
            let is_everywhere = self.groups[&group].placement == Placement::Everywhere;
            let is_newest = self.raised_to >= WITH_MOMENTS;
            let is_short = stay.len() + successor.len() < asked && self.spread(group).is_none();
            self.change_layout(group, |layout| {
                match planned.get(&group) {
                    Some(assignment) => layout.learners.clone_from(&assignment.learners),
                    None if layout.learners.remove(&node) => layout.learners.extend(successor),
                    // A voter leaves. The balancer's next plan may make learners again.
                    None if is_everywhere && is_newest => layout.learners.clear(),
                    None => {}
                }
                if is_newest && is_short && !is_everywhere {
                    layout.voters_asked = asked as u8;
                }
            });
        }
        self.plan_all();
        Ok(())
    }

    /// Those of the plans for the removal of `node` that no other change has overtaken.
    fn still_possible<'p>(
        &self,
        planned: &'p BTreeMap<GroupId, Assignment>,
        node: NodeId,
    ) -> BTreeMap<GroupId, &'p Assignment> {
        let is_there = |group: &GroupId| {
            let record = self.groups.get(group).filter(|it| !it.is_removed);
            matches!(record.map(|it| &it.placement), Some(Placement::Nodes(all)) if all.contains(&node))
        };
        let stays = |other: &NodeId| {
            *other != node && self.nodes.get(other).is_some_and(NodeRecord::is_member)
        };
        let possible =
            planned.iter().filter(|(group, to)| is_there(group) && to.nodes().iter().all(stays));
        possible.map(|(group, to)| (*group, to)).collect()
    }

    /// Where a group goes that is on a node which leaves: to a running node instead, if there is one. That shares the fewest
    /// failure domains with the group's other nodes, and then has the fewest `replicas`. A forced removal does not wait for one that is down.
    fn without(
        &self,
        (id, group): (GroupId, &GroupRecord),
        node: NodeId,
        check: Option<Check<'_>>,
        replicas: &mut BTreeMap<NodeId, usize>,
    ) -> Option<Placement> {
        let is_there = || group.replicas.values().any(|replica| replica.node == node);
        let mut nodes = match &group.placement {
            _ if group.is_removed && check.is_some() => return None,
            Placement::Nodes(nodes) if nodes.contains(&node) => nodes.clone(),
            // A removal that is repeated may be a forced one.
            placement => return (check.is_some() && is_there()).then(|| placement.clone()),
        };
        nodes.remove(&node);
        let is_down = |other: NodeId| match check {
            Some((running, _)) => !running.contains(&other),
            None => self.version() >= WITH_CHECKS && self.nodes[&other].data == 0,
        };
        let is_forced = check.is_some_and(|(_, is_forced)| is_forced);
        let is_free = |(other, record): &(&NodeId, &NodeRecord)| {
            **other != node && !nodes.contains(other) && record.state == NodeState::Member
        };
        let unfit = self.nodes_unfit_for(id);
        let free = self.nodes.iter().filter(is_free).map(|(other, _)| *other);
        let free = free.filter(|other| !unfit.contains(other));
        // The balancer replaces a learner once it can.
        let waits_for_none = is_forced || self.layout(id).learners.contains(&node);
        let free = free.filter(|other| !(waits_for_none && is_down(*other)));
        let rank = |other: NodeId| {
            let misfit = self.misfit(id, (node, other), &nodes)?;
            Some((is_down(other), misfit, replicas.get(&other).copied().unwrap_or(0), other))
        };
        if let Some((.., successor)) = free.filter_map(rank).min() {
            nodes.insert(successor);
            // Earlier versions gave every group to the same node.
            *replicas.entry(successor).or_default() += usize::from(self.version() >= WITH_TOPICS);
        }
        Some(Placement::Nodes(nodes))
    }

    /// Nodes that leave are removed once they have no replica left.
    pub(super) fn finish_leaving(&mut self) {
        let is_done = |(node, record): &(&NodeId, &NodeRecord)| {
            record.state == NodeState::Leaving && !self.index.replicas.contains_key(node)
        };
        let done: Vec<NodeId> = self.nodes.iter().filter(is_done).map(|(node, _)| *node).collect();
        for node in done {
            self.change_node(node, |record| {
                (record.state, record.data) = (NodeState::Removed, 0);
            });
        }
    }
}
