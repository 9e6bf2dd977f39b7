//! Open changes: what the registry remembers of a move or a removal until it is carried out, so that it can be forced
//! and cancelled. From cluster version 2 on.

use std::collections::BTreeSet;

use super::{NodeState, OpenChange, Placement, Refusal, Registry, Rule};
use crate::cluster::cluster_version::WITH_CHECKS;
use crate::ids::{GroupId, NodeId};

impl Registry {
    /// Gives a group its placement. A change that is repeated keeps where the group was before the first time.
    pub(super) fn place(
        &mut self,
        group: GroupId,
        placement: Placement,
        removal: Option<NodeId>,
        is_forced: bool,
    ) {
        let Some(record) = self.groups.get(&group) else { return };
        if self.version() >= WITH_CHECKS {
            let open = self.changes.get(&group);
            let same = open.filter(|open| open.removal == removal && record.placement == placement);
            let before = same.map_or(&record.placement, |open| &open.before).clone();
            let layout = same.map_or_else(|| self.layout(group), |open| open.layout.clone());
            self.set_change(
                group,
                Some(OpenChange { before, removal, is_forced, layout, is_balancing: false }),
            );
        }
        self.change_group(group, |record| record.placement = placement);
    }

    fn set_change(&mut self, group: GroupId, change: Option<OpenChange>) {
        let before = match change.clone() {
            Some(change) => self.changes.insert(group, change),
            None => self.changes.remove(&group),
        };
        if before != change {
            self.touch(group);
        }
    }

    /// Forgets a group's change once the group is where it should be, or removed.
    pub(super) fn close_change(&mut self, group: GroupId) {
        let Some(record) = self.groups.get(&group) else { return };
        let is_done = || record.is_settled && record.wished_nodes() == self.nodes_of(record);
        if self.changes.contains_key(&group) && (record.is_removed || is_done()) {
            self.set_change(group, None);
        }
    }

    /// Where a group was before its open change, without nodes that have left since.
    fn before(&self, group: GroupId) -> Option<Placement> {
        let Placement::Nodes(nodes) = &self.changes.get(&group)?.before else {
            return Some(Placement::Everywhere);
        };
        let stays = |node: &NodeId| self.nodes.get(node).is_some_and(|node| node.is_member());
        let nodes: BTreeSet<NodeId> = nodes.iter().copied().filter(stays).collect();
        (!nodes.is_empty()).then_some(Placement::Nodes(nodes))
    }

    fn undo(&mut self, group: GroupId) -> Option<()> {
        let (before, open) = (self.before(group)?, self.changes.get(&group)?.clone());
        // A rule or leader that a caller has chosen since then stays.
        self.change_layout(group, |layout| {
            (layout.learners, layout.voters_asked) =
                (open.layout.learners, open.layout.voters_asked);
            if layout.rule == Rule::Pinned || before == Placement::Everywhere {
                layout.rule = open.layout.rule;
            }
            if !layout.is_leader_pinned {
                (layout.leader, layout.is_leader_pinned) =
                    (open.layout.leader, open.layout.is_leader_pinned);
            }
        });
        self.set_change(group, None);
        self.change_group(group, |record| record.placement = before);
        Some(())
    }

    pub(super) fn cancel_move(&mut self, group: GroupId) -> Result<(), Refusal> {
        self.find(group)?;
        let is_move = self.changes.get(&group).is_some_and(|open| open.removal.is_none());
        is_move.then(|| self.undo(group)).flatten().ok_or(Refusal::NothingToCancel)?;
        self.keep_off_newcomers(group);
        self.plan(group);
        Ok(())
    }

    /// Groups that have reached their new nodes stay there.
    pub(super) fn cancel_removal(&mut self, node: NodeId) -> Result<(), Refusal> {
        let record = self.node(node)?;
        if record.state != NodeState::Leaving || record.data == 0 {
            return Err(Refusal::NothingToCancel);
        }
        self.change_node(node, |record| record.state = NodeState::Member);
        let caused = self.changes.iter().filter(|(_, open)| open.removal == Some(node));
        for group in caused.map(|(group, _)| *group).collect::<Vec<_>>() {
            self.undo(group);
        }
        self.plan_all();
        Ok(())
    }
}
