//! Node machines: which nodes can run which groups, by the kinds and versions that they have announced. From cluster version 14 on.
//!
//! Promise: a node that announces nothing can run every group. A replica is never taken from a node because of its program, since
//! a restart with the right one mends that.
//! Not here: how a replica keeps an older machine out ([`crate::apply::required_version`]).

use std::collections::{BTreeMap, BTreeSet};

use super::{Placement, REGISTRY_GROUP, Refusal, Registry, Restoration};
use crate::cluster::topic::PartitionName;
use crate::ids::{GroupId, NodeId};

impl Registry {
    /// The kinds of topics that a node has announced, each with the version of its state machine. The kind `""` stands for groups
    /// without a topic. Empty if the node takes every group.
    pub fn machines(&self, node: NodeId) -> impl Iterator<Item = (&str, u32)> {
        let machines = self.profiles.get(&node).into_iter().flat_map(|it| &it.machines);
        machines.map(|(kind, version)| (kind.as_str(), *version))
    }

    /// The version that a restore or a recovery must go on demanding of a group's machines, since callers may have kept it.
    #[doc(hidden)]
    pub fn required_version(&self, group: GroupId) -> u32 {
        self.layouts.get(&group).map_or(0, |layout| layout.required_version)
    }

    pub(super) fn require_version(&mut self, group: GroupId, version: u32) -> Result<(), Refusal> {
        self.find(group)?;
        self.change_layout(group, |it| it.required_version = it.required_version.max(version));
        let kind = PartitionName::kind_of(&self.groups[&group].name).to_owned();
        if self.announced().any(|(_, machines)| machines.contains_key(&kind)) {
            self.change_layout(REGISTRY_GROUP, |it| {
                let highest = it.kind_versions.entry(kind).or_default();
                *highest = version.max(*highest);
            });
        }
        Ok(())
    }

    /// The highest version of a kind that a member runs. `None` if one has not said, and so may run any.
    fn highest_announced(&self, kind: &str) -> Option<u32> {
        let mut members = self.nodes.iter().filter(|(_, it)| it.is_member() && it.data != 0);
        members.try_fold(0, |highest, (node, _)| {
            let machines = Some(&self.profiles.get(node)?.machines).filter(|it| !it.is_empty())?;
            Some(machines.get(kind).map_or(highest, |own| highest.max(*own)))
        })
    }

    /// The version that a group requires once it is restored: that of its backup, or a higher one that a caller may have kept. A deleted
    /// group has only its kind's. No caller has kept a version that no member runs any more.
    #[doc(hidden)]
    pub fn version_after(&self, restoration: &Restoration) -> u32 {
        let kind = PartitionName::kind_of(&restoration.name);
        let own = self.group_named(&restoration.name).map_or(0, |it| self.required_version(it));
        let of_kind = self.layouts.get(&REGISTRY_GROUP).and_then(|it| it.kind_versions.get(kind));
        let kept = match self.highest_announced(kind) {
            Some(highest) => own.max(of_kind.copied().unwrap_or(0)).min(highest),
            None => own,
        };
        kept.max(restoration.layout.required_version)
    }

    /// The version that a group requires once it is recovered, if a node has `read` this one earlier. It too is no higher than any that runs.
    #[doc(hidden)]
    pub fn version_after_recovery(&self, group: GroupId, read: u32) -> u32 {
        let Some(record) = self.groups.get(&group).filter(|it| !it.is_removed) else { return 0 };
        let highest = self.highest_announced(PartitionName::kind_of(&record.name));
        self.required_version(group).max(highest.map_or(read, |it| it.min(read)))
    }

    /// Forgets a version of the kind of the group with this name, if all members have gone back from it.
    pub(super) fn lower_kind_version(&mut self, name: &str) {
        let kind = PartitionName::kind_of(name);
        let Some(highest) = self.highest_announced(kind) else { return };
        self.change_layout(REGISTRY_GROUP, |it| {
            if let Some(version) = it.kind_versions.get_mut(kind) {
                *version = highest.min(*version);
            }
        });
    }

    /// The members that cannot run a group once it is restored.
    #[doc(hidden)]
    pub fn nodes_unfit_to_restore(&self, restoration: &Restoration) -> BTreeSet<NodeId> {
        self.nodes_below(PartitionName::kind_of(&restoration.name), self.version_after(restoration))
    }

    /// The members that cannot run a new group of this kind.
    #[doc(hidden)]
    pub fn nodes_without(&self, kind: &str) -> BTreeSet<NodeId> {
        self.nodes_below(kind, 0)
    }

    /// The members that must get no replica of a group: they lack its kind, or their machine is older than it requires, or than all
    /// that it has now.
    pub(crate) fn nodes_unfit_for(&self, group: GroupId) -> BTreeSet<NodeId> {
        let Some(record) = self.groups.get(&group).filter(|_| group != REGISTRY_GROUP) else {
            return BTreeSet::new();
        };
        let kind = PartitionName::kind_of(&record.name);
        let version = |node| self.profiles.get(node)?.machines.get(kind).copied();
        let holders = record.wished_nodes();
        let lowest = holders.iter().filter_map(version).min();
        let mut unfit =
            self.nodes_below(kind, lowest.unwrap_or(0).max(self.required_version(group)));
        unfit.retain(|node| !holders.contains(node));
        unfit
    }

    /// Whether all members have announced the same machines, so that [`Self::nodes_unfit_for`] favours none of them.
    pub(crate) fn has_uniform_machines(&self) -> bool {
        let mut all = self.announced().map(|(_, machines)| machines);
        let first = all.next();
        all.all(|machines| Some(machines) == first)
    }

    pub(super) fn check_machines(
        &self,
        kind: &str,
        nodes: BTreeSet<NodeId>,
    ) -> Result<(), Refusal> {
        refuse_any(&self.nodes_without(kind), &nodes)
    }

    pub(super) fn check_fit(&self, group: GroupId, nodes: BTreeSet<NodeId>) -> Result<(), Refusal> {
        refuse_any(&self.nodes_unfit_for(group), &nodes)
    }

    /// If `node` has just joined and cannot run groups without a topic, it would block their changes. So a move to it is taken back,
    /// and any other such group is pinned to its other nodes.
    pub(super) fn keep_plain_groups_off(&mut self, node: NodeId) {
        if !self.nodes_without("").contains(&node) {
            return;
        }
        let blocked = self.groups.iter().filter_map(|(group, record)| {
            let is_plain = *group != REGISTRY_GROUP && PartitionName::parse(&record.name).is_none();
            let has_replica = record.replicas.values().any(|replica| replica.node == node);
            // A member that describes itself for the first time after an upgrade keeps what it has.
            let is_new = !(has_replica && record.is_settled)
                && record.first.iter().all(|it| it.node != node);
            let is_there = !record.is_removed && self.nodes_of(record).contains(&node);
            (is_plain && is_new && is_there).then_some(*group)
        });
        for group in Vec::from_iter(blocked) {
            if self.groups[&group].placement != Placement::Everywhere {
                // It may have no move, or have had that node before it.
                let _ = self.cancel_move(group);
            }
            self.pin_without(group, &[node].into());
        }
    }

    /// After its move was taken back, a group on every node must not spread to a member without its machine that has joined meanwhile.
    pub(super) fn keep_off_newcomers(&mut self, group: GroupId) {
        let record = &self.groups[&group];
        if group != REGISTRY_GROUP && record.placement == Placement::Everywhere {
            let mut unfit = self.nodes_without("");
            unfit.retain(|node| record.replicas.values().all(|it| it.node != *node));
            self.pin_without(group, &unfit);
        }
    }

    /// Does nothing if the group has none of the nodes `left_out`, or no others.
    fn pin_without(&mut self, group: GroupId, left_out: &BTreeSet<NodeId>) {
        let wished = self.nodes_of(&self.groups[&group]);
        let nodes = &wished - left_out;
        if nodes != wished && !nodes.is_empty() {
            self.change_group(group, |record| record.placement = Placement::Nodes(nodes));
            self.plan(group);
        }
    }

    fn nodes_below(&self, kind: &str, version: u32) -> BTreeSet<NodeId> {
        let below = self.announced().filter(|(_, machines)| {
            !machines.is_empty() && machines.get(kind).is_none_or(|own| *own < version)
        });
        below.map(|(node, _)| node).collect()
    }

    fn announced(&self) -> impl Iterator<Item = (NodeId, &BTreeMap<String, u32>)> {
        let is_member = |node| self.nodes.get(node).is_some_and(|record| record.is_member());
        let members = self.profiles.iter().filter(move |(node, _)| is_member(*node));
        members.map(|(node, profile)| (*node, &profile.machines))
    }
}

fn refuse_any(unfit: &BTreeSet<NodeId>, nodes: &BTreeSet<NodeId>) -> Result<(), Refusal> {
    unfit.intersection(nodes).next().map_or(Ok(()), |node| Err(Refusal::NoMachine(*node)))
}
