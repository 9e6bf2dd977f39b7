//! Refill: further nodes for groups that keep the replicas which they have. Removals, restores and groups on named nodes use it.

use std::collections::{BTreeMap, BTreeSet};

use super::layout::{DISK_TARGET_PERCENT, Layout, Members};
use super::selection::select;
use super::{Cluster, Measure, new_groups};
use crate::cluster::placement::Assignment;
use crate::ids::GroupId;

/// The nodes that may get a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Targets {
    /// Those that a move may go to.
    Up,
    /// The same, and silent ones if no other will do.
    UpOrSilent,
    /// Those that a new group may get.
    AsForNewGroups,
}

/// The nodes of `groups` once they have as much of their spreads as `targets` allow.
pub fn refill(
    cluster: &Cluster<'_>,
    groups: &BTreeSet<GroupId>,
    targets: Targets,
) -> BTreeMap<GroupId, Assignment> {
    let mut layout = Layout::new(cluster, Measure::Count);
    let mut filled = BTreeMap::new();
    for (index, group) in
        cluster.groups.iter().enumerate().filter(|(_, it)| groups.contains(&it.id))
    {
        if let Some(members) = members_of(&layout, index, targets) {
            layout.set_members(index, members);
        }
        let mut assignment = layout.assignment(&layout.groups[index]);
        assignment.leader.take_if(|leader| !assignment.voters.contains(leader));
        filled.insert(group.id, assignment);
    }
    filled
}

fn members_of(layout: &Layout<'_>, index: usize, targets: Targets) -> Option<Members> {
    let group = &layout.groups[index];
    let mut members = select(layout, &layout.rules[group.rule?], group, index, |node, state| {
        if group.members.contains(node) {
            return Some(u8::from(!group.members.voters.contains(&node)));
        }
        let has_space = !state.is_over(DISK_TARGET_PERCENT, group.bytes.into());
        let is_target = match targets {
            Targets::Up => has_space && state.is_up(),
            Targets::UpOrSilent => has_space,
            Targets::AsForNewGroups => true,
        };
        new_groups::tier(state).filter(|_| is_target).map(|tier| 1 + tier)
    });
    // A change would wait for the snapshot of a silent learner. The balancer adds it later.
    members.learners.retain(|node| group.members.contains(*node) || layout.nodes[*node].is_up());
    Some(members)
}
