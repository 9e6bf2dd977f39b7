//! Layout: the planner's working copy of a cluster. Nodes, groups, topics and rules are indexes.
//!
//! Promise: a replica that leaves frees no room for another, since its move may never run.

use std::collections::{BTreeMap, BTreeSet};

use super::rule::Rule;
use super::tally::Tally;
use super::{Cluster, Liveness, Measure, MoveReason, PlanGroup, PlanNode};
use crate::cluster::placement::{Assignment, Domain, Spread, WEIGHT_MAX};
use crate::ids::NodeId;

/// No move fills a disk beyond this.
pub const DISK_TARGET_PERCENT: i128 = 80;
/// Replicas leave a disk beyond this.
pub const DISK_FULL_PERCENT: i128 = 85;
/// The bits of [`Node::overlap`] that count shared racks.
pub const RACK_BITS: u32 = 8;

pub struct Layout<'a> {
    pub nodes: Vec<Node>,
    pub groups: Vec<Group<'a>>,
    pub rules: Vec<Rule>,
    /// Topic 0 stands for none, and has index 0.
    pub topics: BTreeMap<u128, usize>,
    /// By [`Resource`].
    pub totals: [Tally; 2],
    /// By [`Resource`], node and topic. A row ends after the last topic that it has counted.
    counts: [Vec<Vec<i32>>; 2],
    measure: Measure,
    spreads: BTreeMap<&'a Spread, usize>,
    datacenters: BTreeMap<&'a str, usize>,
}

/// What is counted and balanced.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    Replicas,
    Leaders,
}

pub struct Node {
    pub id: NodeId,
    /// A number for each of [`Domain::ALL`].
    pub domains: [usize; 4],
    pub datacenter: usize,
    pub liveness: Liveness,
    pub is_draining: bool,
    pub is_impaired: bool,
    /// How many more replicas it may get.
    pub room: usize,
    /// Of the replicas that leave it.
    pub freed_bytes: i128,
    /// Including the replicas that arrive.
    used_bytes: i128,
    /// 0 if unknown.
    disk_bytes: i128,
}

#[derive(Default)]
pub struct Group<'a> {
    pub members: Members,
    pub leader: Option<usize>,
    pub topic: usize,
    /// `None` if its replicas stay.
    pub rule: Option<usize>,
    /// `None` for a new group.
    pub before: Option<&'a Assignment>,
    /// See [`Cluster::unfit`].
    pub unfit: Option<&'a BTreeSet<NodeId>>,
    pub bytes: u64,
    pub load: u64,
    pub is_frozen: bool,
    pub is_leader_pinned: bool,
    /// Whether repair failed to meet its rule.
    pub is_unmet: bool,
    /// The first reason for which it changed.
    pub reason: Option<MoveReason>,
}

#[derive(Clone, Default, PartialEq, Eq)]
pub struct Members {
    pub voters: Vec<usize>,
    pub learners: Vec<usize>,
}

impl<'a> Layout<'a> {
    pub fn new(cluster: &'a Cluster<'a>, measure: Measure) -> Self {
        let (mut domains, mut datacenters) = (BTreeMap::new(), BTreeMap::new());
        let ids = node_ids(cluster);
        let (mut nodes, mut weights) = (Vec::new(), Vec::new());
        for id in &ids {
            let (known, mut parent) = (cluster.nodes.get(id), usize::MAX);
            let label = |domain| known.map(|node| node.labels.get(domain));
            let path = std::array::from_fn(|level| {
                parent = number(&mut domains, (parent, label(Domain::ALL[level])));
                parent
            });
            let datacenter = label(Domain::Datacenter).map(|name| number(&mut datacenters, name));
            nodes.push(Node::new(*id, known, path, datacenter.unwrap_or(usize::MAX)));
            weights.push(known.map_or(1, |node| node.labels.weight.clamp(1, WEIGHT_MAX)));
        }
        let totals = [Tally::new(weights.clone()), Tally::new(weights)];
        let counts = [(); 2].map(|()| vec![Vec::new(); ids.len()]);
        let (groups, topics) = (Vec::with_capacity(cluster.groups.len()), [(0, 0)].into());
        let (rules, spreads) = Default::default();
        let mut layout =
            Self { nodes, groups, rules, topics, totals, counts, measure, spreads, datacenters };
        for (index, group) in cluster.groups.iter().enumerate() {
            layout.add_existing(group, &ids);
            layout.groups[index].unfit = cluster.unfit.get(&group.id);
        }
        layout
    }

    fn add_existing(&mut self, group: &'a PlanGroup<'a>, ids: &[NodeId]) {
        let PlanGroup { ref assignment, load, is_frozen, is_leader_pinned, .. } = *group;
        let find = |id: &NodeId| ids.binary_search(id).ok();
        let voters = assignment.voters.iter().filter_map(find).collect();
        let learners =
            assignment.learners.difference(&assignment.voters).filter_map(find).collect();
        let (members, index) = (Members { voters, learners }, self.groups.len());
        let rule =
            group.spread.filter(|spread| spread.check().is_ok()).map(|spread| self.rule(spread));
        self.groups.push(Group {
            topic: number(&mut self.topics, group.topic),
            rule,
            before: Some(assignment),
            bytes: group.bytes.unwrap_or(0),
            load,
            is_frozen,
            is_leader_pinned,
            is_unmet: group.spread.is_some() && rule.is_none(),
            ..Group::default()
        });
        for node in members.iter() {
            self.nodes[node].room = self.nodes[node].room.saturating_sub(1);
            self.count(Resource::Replicas, index, node, 1);
        }
        self.groups[index].members = members;
        self.set_leader(index, assignment.leader.as_ref().and_then(find));
    }

    /// The rule of a spread that has passed [`Spread::check`].
    pub fn rule(&mut self, spread: &'a Spread) -> usize {
        *self.spreads.entry(spread).or_insert_with(|| {
            self.rules.push(Rule::new(spread, |name| number(&mut self.datacenters, name)));
            self.rules.len() - 1
        })
    }

    pub fn assignment(&self, group: &Group<'_>) -> Assignment {
        let ids = |set: &[usize]| set.iter().map(|&node| self.nodes[node].id).collect();
        let leader = group.leader.map(|node| self.nodes[node].id);
        Assignment {
            voters: ids(&group.members.voters),
            learners: ids(&group.members.learners),
            leader,
        }
    }

    /// What a group counts for. The floors keep idle groups even, and hide their noise.
    pub fn size(&self, resource: Resource, group: &Group<'_>) -> u64 {
        match (self.measure, resource) {
            (Measure::Count, _) | (Measure::Bytes, Resource::Leaders) => 1,
            (Measure::Bytes, Resource::Replicas) => group.bytes.max(1 << 20),
            (Measure::Load, _) => group.load.max(1_000),
        }
    }

    pub fn topic_count(&self, resource: Resource, topic: usize, node: usize) -> i128 {
        self.counts[resource as usize][node].get(topic).map_or(0, |count| (*count).into())
    }

    /// Orders nodes by how much they have overall, then of one topic.
    pub fn levels(&self, resource: Resource, topic: usize, node: usize) -> (i128, i128) {
        let total = &self.totals[resource as usize];
        (total.level(node), total.level_at(node, self.topic_count(resource, topic, node)))
    }

    pub fn is_outside_leader_in(&self, group: &Group<'_>, node: usize) -> bool {
        let leader_in = group.rule.and_then(|rule| self.rules[rule].leader_in);
        leader_in.is_some_and(|datacenter| datacenter != self.nodes[node].datacenter)
    }

    /// Whether a replica or the leader can go from one node to another without harm.
    pub fn can_shift(&self, resource: Resource, group: usize, [from, to]: [usize; 2]) -> bool {
        let group = &self.groups[group];
        let fits = match resource {
            Resource::Replicas => {
                !group.members.contains(to)
                    && self.keeps_spread(group, [from, to], 0)
                    && group.members.contains(from)
                    && self.nodes[to].takes(group.bytes)
                    && group.may_go_to(&self.nodes[to])
                    && !self.would_depend_on_impaired(group, [from, to])
            }
            Resource::Leaders => {
                group.members.voters.contains(&to)
                    && group.leader == Some(from)
                    && self.is_outside_leader_in(group, to)
                        <= self.is_outside_leader_in(group, from)
            }
        };
        fits && !group.is_frozen && !group.is_pinned_to(from)
    }

    /// Whether a voter's move to an impaired node leaves no majority on sound ones.
    fn would_depend_on_impaired(&self, group: &Group<'_>, [from, to]: [usize; 2]) -> bool {
        let voters = &group.members.voters;
        let sound = voters.iter().filter(|&&node| node != from && !self.nodes[node].is_impaired);
        self.nodes[to].is_impaired && voters.contains(&from) && 2 * sound.count() <= voters.len()
    }

    /// Whether a replica's move keeps the rule, and adds no overlap above the `ignored_bits`.
    pub fn keeps_spread(
        &self,
        group: &Group<'_>,
        [from, to]: [usize; 2],
        ignored_bits: u32,
    ) -> bool {
        let Some(rule) = group.rule.map(|rule| &self.rules[rule]) else { return false };
        let (old, new, voters) = (&self.nodes[from], &self.nodes[to], &group.members.voters);
        let is_local = old.datacenter == new.datacenter;
        if group.members.learners.contains(&from) {
            return is_local;
        }
        let (mut before, mut after) = (0, 0);
        for other in voters.iter().filter(|&&node| node != from).map(|&node| &self.nodes[node]) {
            if ignored_bits == 0 && rule.separates(new, other) && !rule.separates(old, other) {
                return false;
            }
            if !other.is_dead() {
                (before, after) = (before + old.overlap(other), after + new.overlap(other));
            }
        }
        let crosses = || rule.lets_cross(&self.nodes, voters, [old.datacenter, new.datacenter]);
        after >> ignored_bits <= before >> ignored_bits
            && (is_local || (!group.is_unmet && crosses()))
    }

    pub fn shift(&mut self, resource: Resource, group: usize, [from, to]: [usize; 2]) {
        if resource == Resource::Leaders {
            return self.set_leader(group, Some(to));
        }
        let Members { voters, learners } = &mut self.groups[group].members;
        voters.iter_mut().chain(learners).filter(|node| **node == from).for_each(|node| *node = to);
        self.count_replica(group, from, -1);
        self.count_replica(group, to, 1);
    }

    pub fn set_members(&mut self, group: usize, members: Members) {
        let before = std::mem::take(&mut self.groups[group].members);
        before.iter().for_each(|node| self.count_replica(group, node, -1));
        members.iter().for_each(|node| self.count_replica(group, node, 1));
        self.groups[group].members = members;
    }

    pub fn set_leader(&mut self, group: usize, leader: Option<usize>) {
        if let Some(node) = std::mem::replace(&mut self.groups[group].leader, leader) {
            self.count(Resource::Leaders, group, node, -1);
        }
        if let Some(node) = leader {
            self.count(Resource::Leaders, group, node, 1);
        }
    }

    fn count_replica(&mut self, group: usize, node: usize, change: i8) {
        self.count(Resource::Replicas, group, node, change);
        let (group, node) = (&self.groups[group], &mut self.nodes[node]);
        let bytes = i128::from(group.bytes) * i128::from(change);
        let has = |on: &Assignment| on.voters.contains(&node.id) || on.learners.contains(&node.id);
        if group.before.is_some_and(has) {
            node.freed_bytes -= bytes;
        } else {
            node.used_bytes += bytes;
            node.room = node.room.saturating_add_signed((-change).into());
        }
    }

    fn count(&mut self, resource: Resource, group: usize, node: usize, change: i8) {
        let group = &self.groups[group];
        let size = i128::from(self.size(resource, group));
        self.totals[resource as usize].amounts[node] += size * i128::from(change);
        let row = &mut self.counts[resource as usize][node];
        row.resize(row.len().max(group.topic + 1), 0);
        row[group.topic] += i32::from(change);
    }
}

impl Node {
    fn new(id: NodeId, known: Option<&PlanNode>, domains: [usize; 4], datacenter: usize) -> Self {
        let (used, total) = known.and_then(|node| node.disk).unwrap_or_default();
        Self {
            id,
            domains,
            datacenter,
            liveness: known.map_or(Liveness::Dead, |node| node.liveness),
            is_draining: known.is_some_and(|node| node.is_draining),
            is_impaired: known.is_some_and(|node| node.is_impaired),
            room: known.map_or(0, |node| node.replicas_max),
            freed_bytes: 0,
            used_bytes: used.into(),
            disk_bytes: total.into(),
        }
    }

    pub fn is_up(&self) -> bool {
        self.liveness == Liveness::Up
    }

    pub fn is_dead(&self) -> bool {
        self.liveness == Liveness::Dead
    }

    pub fn is_over(&self, percent: i128, more_bytes: i128) -> bool {
        self.disk_bytes > 0 && (self.used_bytes + more_bytes) * 100 > self.disk_bytes * percent
    }

    /// Whether its disk is fuller than this even after all moves.
    pub fn stays_over(&self, percent: i128) -> bool {
        self.is_up() && self.is_over(percent, -self.freed_bytes)
    }

    /// Whether a replica of this size may move here.
    pub fn takes(&self, bytes: u64) -> bool {
        self.is_up() && self.room > 0 && !self.is_over(DISK_TARGET_PERCENT, bytes.into())
    }

    /// One digit per shared domain, the widest first, so that sums compare by regions first and by racks last.
    pub fn overlap(&self, other: &Self) -> u64 {
        let levels = self.domains.iter().zip(&other.domains);
        levels.fold(0, |digits, (one, other)| (digits << RACK_BITS) | u64::from(one == other))
    }
}

impl Group<'_> {
    pub fn may_go_to(&self, node: &Node) -> bool {
        self.unfit.is_none_or(|unfit| !unfit.contains(&node.id))
    }

    pub fn is_pinned_to(&self, node: usize) -> bool {
        self.is_leader_pinned && self.leader == Some(node)
    }
}

impl Members {
    pub fn iter(&self) -> impl Iterator<Item = usize> {
        self.voters.iter().chain(&self.learners).copied()
    }

    pub fn contains(&self, node: usize) -> bool {
        self.iter().any(|member| member == node)
    }

    pub fn has_dead(&self, nodes: &[Node]) -> bool {
        self.iter().any(|node| nodes[node].is_dead())
    }

    pub fn voters_up(&self, nodes: &[Node]) -> usize {
        self.voters.iter().filter(|&&node| nodes[node].is_up()).count()
    }

    pub fn has_majority_up(&self, nodes: &[Node]) -> bool {
        self.voters_up(nodes) * 2 > self.voters.len()
    }
}

/// Numbers keys in the order of their first use.
pub fn number<K: Ord>(numbers: &mut BTreeMap<K, usize>, key: K) -> usize {
    let next = numbers.len();
    *numbers.entry(key).or_insert(next)
}

/// The members and all other nodes with a replica, ascending.
fn node_ids(cluster: &Cluster<'_>) -> Vec<NodeId> {
    let mut ids: Vec<_> = cluster.nodes.keys().copied().collect();
    for PlanGroup { assignment, .. } in &cluster.groups {
        for id in assignment.voters.iter().chain(&assignment.learners) {
            if let Err(position) = ids.binary_search(id) {
                ids.insert(position, *id);
            }
        }
    }
    ids
}
