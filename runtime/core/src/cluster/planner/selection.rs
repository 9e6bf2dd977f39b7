//! Selection: the best nodes for one group, chosen one at a time.
//!
//! Nodes compare by tier, whether a majority stays on sound nodes, overlap with the voters so far, cost of the change, level, and a hash of group and node.
//! Promise: where the rule cannot be met, present replicas fill the gap.

use super::layout::{Group, Layout, Members, Node, Resource};
use super::rule::{Rule, count_in};
use crate::split_mix::{STEP, mix};

/// Nodes for `group`, ascending, and too few if `rule` cannot be met. `tier` is `None` for an unusable node; a higher tier is
/// used only if no lower one will do.
pub fn select(
    layout: &Layout<'_>,
    rule: &Rule,
    group: &Group<'_>,
    seed: usize,
    tier: impl Fn(usize, &Node) -> Option<u8>,
) -> Members {
    let seed = (seed as u64).wrapping_mul(STEP);
    let mut candidates = Vec::with_capacity(layout.nodes.len());
    for (node, state) in layout.nodes.iter().enumerate() {
        let Some(tier) = tier(node, state).filter(|_| group.may_go_to(state)) else { continue };
        let is_member = group.members.contains(node);
        let may_vote = !is_member || state.is_up() || group.members.voters.contains(&node);
        let rank = rank(layout, group.topic, node, seed);
        candidates.push(Candidate { node, tier, overlap: 0, rank, is_member, may_vote });
    }
    let mut selection = Selection { layout, rule, group, candidates, impaired: 0 };
    let mut members = Members { voters: selection.voters(), learners: Vec::new() };
    for &(datacenter, count) in &rule.learners_in {
        members
            .learners
            .extend((0..count).filter_map(|_| selection.take(false, |at| at == datacenter)));
    }
    let spare = group.members.learners.iter().filter(|node| !members.voters.contains(node));
    selection.keep(&mut members.learners, spare, rule.learners());
    members
}

/// The best nodes for `rule` if every node that is not dead were up and had room.
pub fn ideal(layout: &Layout<'_>, rule: &Rule) -> Members {
    select(layout, rule, &Group::default(), 0, |_, node| (!node.is_dead()).then_some(0))
}

/// The overall level, the topic's level and a hash in one number, which compares faster than a tuple.
fn rank(layout: &Layout<'_>, topic: usize, node: usize, seed: u64) -> u128 {
    let (overall, in_topic) = layout.levels(Resource::Replicas, topic, node);
    let (overall, in_topic) =
        ((overall as u128).min(u128::MAX >> 56), (in_topic as u128).min((1 << 44) - 1));
    (overall << 56) | (in_topic << 12) | u128::from(mix(seed ^ node as u64) >> 52)
}

struct Selection<'a> {
    layout: &'a Layout<'a>,
    rule: &'a Rule,
    group: &'a Group<'a>,
    candidates: Vec<Candidate>,
    /// Impaired nodes that were taken.
    impaired: usize,
}

struct Candidate {
    node: usize,
    tier: u8,
    overlap: u64,
    rank: u128,
    is_member: bool,
    may_vote: bool,
}

/// What it takes to give a node a role, the cheapest first.
enum Cost {
    KeepLeader,
    Keep,
    KeepSilent,
    ChangeRole,
    Copy,
    PromoteAndReplace,
}

impl Selection<'_> {
    fn voters(&mut self) -> Vec<usize> {
        let (rule, mut voters) = (self.rule, Vec::new());
        for &(datacenter, count) in &rule.voters_in {
            voters.extend((0..count).filter_map(|_| self.take(true, |at| at == datacenter)));
        }
        let end = voters.len() + rule.voters_elsewhere();
        if let Some(datacenter) = rule.leader_in.filter(|&at| !rule.fixes_voters_in(at)) {
            voters.extend(self.take(true, |at| at == datacenter));
        }
        for _ in voters.len()..end {
            voters.extend(self.take(true, |at| !rule.fixes_voters_in(at)));
        }
        let present = &self.group.members.voters;
        self.keep(&mut voters, present.iter(), rule.voters);
        voters
    }

    /// Takes the best candidate in a datacentre that `is_wanted`.
    fn take(&mut self, is_voter: bool, is_wanted: impl Fn(usize) -> bool) -> Option<usize> {
        let Self { layout, rule, .. } = *self;
        self.reserve_for_learners();
        let needs_sound = is_voter && 2 * (self.impaired + 1) >= rule.voters;
        let (mut best, mut least) = (None, (u64::MAX, 0));
        for (position, candidate) in self.candidates.iter().enumerate() {
            let Candidate { node, tier, overlap, rank, may_vote, .. } = *candidate;
            if (is_voter && !may_vote) || !is_wanted(layout.nodes[node].datacenter) {
                continue;
            }
            let overlap = if is_voter { overlap } else { 0 };
            let cost =
                if candidate.is_member { self.cost(candidate, is_voter) } else { Cost::Copy };
            let is_risky = needs_sound && layout.nodes[node].is_impaired && !candidate.is_member;
            let class = (u64::from(tier) << 56)
                | (u64::from(is_risky) << 55)
                | (overlap << 8)
                | cost as u64;
            if (class, rank) < least {
                (best, least) = (Some(position), (class, rank));
            }
        }
        let taken = self.candidates.swap_remove(best?).node;
        self.impaired += usize::from(layout.nodes[taken].is_impaired);
        for candidate in &mut self.candidates {
            let (one, other) = (&layout.nodes[taken], &layout.nodes[candidate.node]);
            candidate.overlap += one.overlap(other);
            candidate.may_vote &= !rule.separates(one, other);
        }
        Some(taken)
    }

    /// Keeps voters off the last nodes of a datacentre that needs learners, unless one has to replace a dead voter there.
    fn reserve_for_learners(&mut self) {
        for &(datacenter, count) in &self.rule.learners_in {
            let mut voters = self.group.members.voters.iter().map(|&node| &self.layout.nodes[node]);
            if self.rule.fixes_voters_in(datacenter)
                && voters.any(|it| it.is_dead() && it.datacenter == datacenter)
            {
                continue;
            }
            let is_there =
                |it: &&mut Candidate| self.layout.nodes[it.node].datacenter == datacenter;
            if self.candidates.iter_mut().filter(is_there).count() <= count {
                self.candidates.iter_mut().filter(is_there).for_each(|it| it.may_vote = false);
            }
        }
    }

    fn cost(&self, candidate: &Candidate, is_voter: bool) -> Cost {
        let (nodes, node, members) = (&self.layout.nodes, candidate.node, &self.group.members);
        let is_needed = |&(at, count): &(usize, usize)| {
            at == nodes[node].datacenter && count_in(nodes, &members.learners, at) <= count
        };
        match members.voters.contains(&node) == is_voter {
            true if !nodes[node].is_up() => Cost::KeepSilent,
            true if self.group.leader == Some(node) => Cost::KeepLeader,
            true => Cost::Keep,
            false if is_voter && self.rule.learners_in.iter().any(is_needed) => {
                Cost::PromoteAndReplace
            }
            false => Cost::ChangeRole,
        }
    }

    /// Fills `chosen` up from `present` replicas, to their number or to `wanted`, and sorts it.
    fn keep<'a>(
        &mut self,
        chosen: &mut Vec<usize>,
        present: impl Iterator<Item = &'a usize>,
        wanted: usize,
    ) {
        if chosen.len() < wanted {
            let mut spare: Vec<_> = present.copied().collect();
            let missing = wanted.min(spare.len()).saturating_sub(chosen.len());
            spare.retain(|node| !chosen.contains(node));
            spare.sort_by_key(|&node| {
                (self.layout.nodes[node].liveness as u8, self.group.leader != Some(node))
            });
            chosen.extend(spare.into_iter().take(missing));
            self.candidates.retain(|candidate| !chosen.contains(&candidate.node));
        }
        chosen.sort_unstable();
    }
}
