//! Repair: the changes that need no threshold. Dead nodes, unmet rules, full disks and missing leaders cause them.

use std::cmp::Reverse;

use super::MoveReason;
use super::layout::{DISK_FULL_PERCENT, DISK_TARGET_PERCENT, Group, Layout, Resource};
use super::rule::overlap;
use super::selection::{ideal, select};

/// Replaces dead replicas, then meets rules and widens spreads with the room that is left.
pub fn meet_rules(layout: &mut Layout<'_>) {
    let Layout { nodes, rules, groups, .. } = &*layout;
    let least: Vec<_> =
        rules.iter().map(|rule| overlap(nodes, &ideal(layout, rule).voters)).collect();
    let mut queue = Vec::new();
    for (index, Group { members, rule, is_frozen, .. }) in groups.iter().enumerate() {
        let Some(rule) = rule.filter(|_| !is_frozen) else { continue };
        if members.has_dead(nodes) {
            queue.push((MoveReason::DeadNode, index, rule));
        } else if !rules[rule].is_met(nodes, members)
            || overlap(nodes, &members.voters) > least[rule]
        {
            queue.push((MoveReason::Spread, index, rule));
        }
    }
    queue.sort_unstable();
    for (reason, index, rule) in queue {
        reselect(layout, index, rule, reason);
        let group = &mut layout.groups[index];
        group.is_unmet = !layout.rules[rule].is_met(&layout.nodes, &group.members);
    }
}

/// Moves the largest replicas off each full disk, until it is down to the target.
pub fn relieve_disks(layout: &mut Layout<'_>) {
    let is_full: Vec<_> =
        layout.nodes.iter().map(|node| node.stays_over(DISK_FULL_PERCENT)).collect();
    let mut queue = Vec::new();
    for (index, group) in layout.groups.iter().enumerate().filter(|(_, group)| group.bytes > 0) {
        let full = group.members.iter().filter(|&node| is_full[node]);
        queue.extend(full.map(|node| (Reverse(group.bytes), index, node)));
    }
    queue.sort_unstable();
    for (Reverse(bytes), group, from) in queue {
        let (nodes, topic) = (&layout.nodes, layout.groups[group].topic);
        if !nodes[from].stays_over(DISK_TARGET_PERCENT) {
            continue;
        }
        let target = (0..nodes.len())
            .filter(|&to| {
                nodes[to].takes(bytes) && layout.can_shift(Resource::Replicas, group, [from, to])
            })
            .min_by_key(|&to| {
                (nodes[to].is_draining, layout.levels(Resource::Replicas, topic, to))
            });
        if let Some(to) = target {
            layout.shift(Resource::Replicas, group, [from, to]);
            layout.groups[group].reason.get_or_insert(MoveReason::FullDisk);
        }
    }
}

/// Gives a leader to each group that lacks one, or whose leader should not lead it.
pub fn choose_leaders(layout: &mut Layout<'_>) {
    let queue: Vec<_> =
        (0..layout.groups.len()).filter(|&at| needs_leader(layout, &layout.groups[at])).collect();
    queue.iter().for_each(|&index| layout.set_leader(index, None));
    for index in queue {
        let group = &layout.groups[index];
        let leader = group.members.voters.iter().copied().min_by_key(|&node| {
            (unfitness(layout, group, node), layout.levels(Resource::Leaders, group.topic, node))
        });
        layout.set_leader(index, leader);
        layout.groups[index].is_leader_pinned = false;
        layout.groups[index].reason.get_or_insert(MoveReason::Leaders);
    }
}

fn reselect(layout: &mut Layout<'_>, index: usize, rule: usize, reason: MoveReason) {
    let (nodes, group, rule) = (&layout.nodes, &layout.groups[index], &layout.rules[rule]);
    let members = select(layout, rule, group, index, |node, state| {
        if group.members.contains(node) {
            (!state.is_dead()).then_some(u8::from(!group.is_pinned_to(node)))
        } else {
            state.takes(group.bytes).then_some(1 + u8::from(state.is_draining))
        }
    });
    if members != group.members
        && members.has_majority_up(nodes)
        && rule.conflicts(nodes, &members.voters) <= rule.conflicts(nodes, &group.members.voters)
    {
        layout.set_members(index, members);
        layout.groups[index].reason = Some(reason);
    }
}

fn needs_leader(layout: &Layout<'_>, group: &Group<'_>) -> bool {
    let voters = &group.members.voters;
    if group.is_frozen || (group.reason.is_none() && group.members.voters_up(&layout.nodes) == 0) {
        return false;
    }
    let Some(leader) = group.leader.filter(|leader| voters.contains(leader)) else {
        return group.rule.is_some() || group.leader.is_some();
    };
    let is_misplaced = layout.is_outside_leader_in(group, leader)
        && voters.iter().any(|&node| unfitness(layout, group, node) == [false; 3]);
    !group.is_leader_pinned && (layout.nodes[leader].is_dead() || is_misplaced)
}

/// What speaks against a leader on `node`, the worst first.
fn unfitness(layout: &Layout<'_>, group: &Group<'_>, node: usize) -> [bool; 3] {
    let state = &layout.nodes[node];
    [!state.is_up(), state.is_draining, layout.is_outside_leader_in(group, node)]
}
