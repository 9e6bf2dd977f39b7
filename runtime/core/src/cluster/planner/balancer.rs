//! Balancer: evens out replicas or leaders, overall and then per topic, from the fullest node to the emptiest.
//!
//! Promise: each step reduces the overall deviation, or that of one topic while it raises no other. A step is one shift, an
//! exchange between two topics, or a chain of leaders.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use super::MoveReason;
use super::items::{Item, Items};
use super::layout::{Group, Layout, RACK_BITS, Resource};
use super::tally::Tally;
use crate::cluster::placement::Domain;

/// Bounds the time of one pass. The next plan continues the work.
const ROUNDS_MAX: usize = 16;
/// Items this many times smaller than the average are not worth a move.
const NEGLIGIBLE_DIVISOR: i128 = 16;

/// When balancing begins.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// Beyond the threshold.
    Threshold,
    /// Overall in any case, per topic beyond the threshold.
    Overall,
    /// In any case.
    Always,
}

/// Returns whether anything has changed.
pub fn balance(layout: &mut Layout<'_>, resource: Resource, start: Start) -> bool {
    let nodes = balanced_nodes(layout);
    let sizes = layout.groups.iter().map(|group| i128::from(layout.size(resource, group)));
    let mean = sizes.sum::<i128>() / layout.groups.len().max(1) as i128;
    let mut topics = vec![Vec::new(); layout.topics.len()];
    for (index, group) in layout.groups.iter().enumerate().filter(|(_, group)| !group.is_frozen) {
        topics[group.topic].push(index);
    }
    let (all, mut partners, mut has_moved) = (topics.concat(), None, false);
    let per_topic = topics.iter().enumerate().skip(1).map(|(topic, groups)| (Some(topic), groups));
    for (topic, groups) in [(None, &all)].into_iter().chain(per_topic) {
        let is_forced = start == Start::Always || (start == Start::Overall && topic.is_none());
        if topic.is_some() && (groups.len() < 2 || groups.len() == layout.groups.len()) {
            continue;
        }
        let (tally, unit) = (tally(layout, resource, topic), topic.map_or(mean, |_| 1));
        if is_forced || tally.is_uneven(&nodes, unit) {
            let items = Items::new(layout, resource, groups, unit / NEGLIGIBLE_DIVISOR);
            let partners = topic
                .map(|_| partners.get_or_insert_with(|| Items::new(layout, resource, &all, 0)));
            let (nodes, (blocked, zones, shifts)) = (nodes.clone(), Default::default());
            let pass = Pass {
                layout,
                resource,
                tally,
                unit,
                nodes,
                items,
                partners,
                blocked,
                zones,
                shifts,
            };
            has_moved |= pass.run(is_forced);
        }
    }
    has_moved
}

/// The deliberate bug: makes the first possible move of a replica.
pub fn move_without_gain(layout: &mut Layout<'_>) {
    let nodes = balanced_nodes(layout);
    let mut unchanged =
        layout.groups.iter().enumerate().filter(|(_, group)| group.reason.is_none());
    let found = unchanged.find_map(|(index, group)| {
        let mut pairs =
            group.members.iter().flat_map(|from| nodes.iter().map(move |&to| [from, to]));
        Some((index, pairs.find(|&pair| layout.can_shift(Resource::Replicas, index, pair))?))
    });
    if let Some((group, pair)) = found {
        layout.shift(Resource::Replicas, group, pair);
        layout.groups[group].reason = Some(MoveReason::Replicas);
    }
}

fn balanced_nodes(layout: &Layout<'_>) -> Vec<usize> {
    let nodes = &layout.nodes;
    (0..nodes.len()).filter(|&node| nodes[node].is_up() && !nodes[node].is_draining).collect()
}

fn tally(layout: &Layout<'_>, resource: Resource, topic: Option<usize>) -> Tally {
    let mut tally = layout.totals[resource as usize].clone();
    if let Some(topic) = topic {
        for (node, amount) in tally.amounts.iter_mut().enumerate() {
            *amount = layout.topic_count(resource, topic, node);
        }
    }
    tally
}

/// Balances all groups, or those of one topic.
struct Pass<'p, 'a> {
    layout: &'p mut Layout<'a>,
    resource: Resource,
    tally: Tally,
    /// What an average item counts for.
    unit: i128,
    /// The emptiest first.
    nodes: Vec<usize>,
    items: Items,
    /// In a topic's pass, the items of all topics. Some have left their node since.
    partners: Option<&'p mut Items>,
    /// By source and target: a search has failed in this round.
    blocked: Vec<bool>,
    /// By source and zone: whether any replica may go there in this round.
    zones: BTreeMap<[usize; 2], bool>,
    shifts: Vec<(Item, [usize; 2])>,
}

impl Pass<'_, '_> {
    /// The result shows which shares can be reached. It is undone if all nodes were close to those.
    fn run(mut self, is_forced: bool) -> bool {
        let before = self.tally.clone();
        for _ in 0..ROUNDS_MAX {
            if !self.round() {
                break;
            }
        }
        if !is_forced && !before.is_far_from(&self.tally, self.unit) {
            while let Some((item, [from, to])) = self.shifts.pop() {
                self.layout.shift(self.resource, item.group, [to, from]);
            }
        }
        for (item, _) in &self.shifts {
            // A change of only the leader gets its reason with the move.
            self.layout.groups[item.group].reason.get_or_insert(MoveReason::Replicas);
        }
        !self.shifts.is_empty()
    }

    fn round(&mut self) -> bool {
        let shifts = self.shifts.len();
        self.blocked = vec![false; self.layout.nodes.len().pow(2)];
        self.zones.clear();
        self.nodes.sort_by_cached_key(|&node| (self.tally.level(node), node));
        let mut sources = self.nodes.clone();
        sources.retain(|&node| !self.items.0[node].is_empty());
        let key = |tally: &Tally, node: usize| {
            (tally.level_at(node, tally.amounts[node] - 1), Reverse(node))
        };
        sources.sort_by_cached_key(|&node| key(&self.tally, node));
        while let Some(from) = sources.pop() {
            if self.step(from) || self.chain(from) {
                let own = key(&self.tally, from);
                sources.insert(sources.partition_point(|&node| key(&self.tally, node) < own), from);
            }
        }
        self.shifts.len() > shifts
    }

    /// The least that an item counts for.
    fn floor(&self) -> i128 {
        if self.partners.is_some() {
            1
        } else {
            self.layout.size(self.resource, &Group::default()).into()
        }
    }

    fn step(&mut self, from: usize) -> bool {
        let floor = self.floor();
        for rank in 0..self.nodes.len() {
            let pair = [from, self.nodes[rank]];
            if self.tally.level(pair[1]) >= self.tally.level(from) {
                break;
            }
            if *self.is_blocked(pair) || self.tally.gain(pair, floor) <= 0 {
                continue;
            }
            let size_max = if self.partners.is_some() {
                i128::MAX
            } else {
                self.tally.size_max(pair).max(floor)
            };
            if let Some(position) = self.find(pair, size_max)
                && self.compensate(self.items.0[from][position], pair)
            {
                self.shift_at(position, pair);
                return true;
            }
            *self.is_blocked(pair) = true;
        }
        false
    }

    /// Passes leaders of equal size along the shortest path to a node that has too few.
    fn chain(&mut self, source: usize) -> bool {
        let floor = self.floor();
        let gains = |tally: &Tally, to| tally.gain([source, to], floor) > 0;
        let applies = self.resource == Resource::Leaders && self.partners.is_none();
        if !applies || !self.nodes.iter().any(|&to| gains(&self.tally, to)) {
            return false;
        }
        let (mut links, mut queue) =
            (vec![None; self.layout.nodes.len()], VecDeque::from([source]));
        while let Some(from) = queue.pop_front() {
            for mut to in self.nodes.clone() {
                if to == source || links[to].is_some() || *self.is_blocked([from, to]) {
                    continue;
                }
                links[to] = self.find([from, to], floor).map(|position| (from, position));
                if links[to].is_none() {
                    *self.is_blocked([from, to]) = true;
                } else if gains(&self.tally, to) {
                    while let Some((from, position)) = links[to] {
                        self.shift_at(position, [from, to]);
                        to = from;
                    }
                    return true;
                } else {
                    queue.push_back(to);
                }
            }
        }
        false
    }

    fn is_blocked(&mut self, [from, to]: [usize; 2]) -> &mut bool {
        &mut self.blocked[from * self.layout.nodes.len() + to]
    }

    /// An item that can move: preferably a large one, one whose topic gains, and one that moves anyway.
    fn find(&mut self, pair: [usize; 2], size_max: i128) -> Option<usize> {
        if size_max < self.unit / NEGLIGIBLE_DIVISOR
            || (self.resource == Resource::Replicas && !self.reaches(pair))
        {
            return None;
        }
        self.items.best(self.layout, self.resource, pair, |item| {
            let gain = || item.topic_gain(self.layout, self.resource, pair);
            (i128::from(item.size) <= size_max).then(|| (item.size.ilog2(), gain(), item.is_moved))
        })
    }

    /// Rules out a whole zone with one search, instead of one per node.
    fn reaches(&mut self, [from, to]: [usize; 2]) -> bool {
        let (layout, target) = (&*self.layout, &self.layout.nodes[to]);
        let fits =
            |item: &Item| layout.keeps_spread(&layout.groups[item.group], [from, to], RACK_BITS);
        let known = self.zones.entry([from, target.domains[Domain::Zone as usize]]);
        target.takes(0) && *known.or_insert_with(|| self.items.0[from].iter().any(fits))
    }

    /// Whether `item` can move without harm to the overall balance. Sends an item of another topic back if needed.
    fn compensate(&mut self, item: Item, [from, to]: [usize; 2]) -> bool {
        let (layout, resource) = (&*self.layout, self.resource);
        let total = &layout.totals[resource as usize];
        let is_harmless =
            |back: u64| total.gain([from, to], i128::from(item.size) - i128::from(back)) >= 0;
        let Some(partners) = self.partners.as_ref().filter(|_| !is_harmless(0)) else {
            return true;
        };
        let found = partners.best(layout, resource, [to, from], |other| {
            let gain = other.topic_gain(layout, resource, [to, from]);
            (other.topic != item.topic && gain >= 0 && is_harmless(other.size)).then_some(gain)
        });
        let Some(position) = found else { return false };
        self.shift(partners.0[to][position], [to, from]);
        true
    }

    fn shift_at(&mut self, position: usize, [from, to]: [usize; 2]) {
        let Some(item) = self.items.take(from, position) else { return };
        self.items.0[to].push_front(Item { is_moved: true, ..item });
        self.shift(item, [from, to]);
        let size = if self.partners.is_some() { 1 } else { i128::from(item.size) };
        for (node, change) in [(from, -size), (to, size)] {
            self.tally.amounts[node] += change;
            self.nodes.retain(|&other| other != node);
            let key = |node| (self.tally.level(node), node);
            self.nodes.insert(self.nodes.partition_point(|&other| key(other) < key(node)), node);
        }
    }

    fn shift(&mut self, item: Item, pair: [usize; 2]) {
        self.layout.shift(self.resource, item.group, pair);
        self.shifts.push((item, pair));
        if let Some(partners) = &mut self.partners {
            partners.0[pair[1]].push_back(item);
        }
    }
}
