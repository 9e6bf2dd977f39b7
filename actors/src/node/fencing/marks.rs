//! Marks: the commands that this node's replicas hold or skip, kept with its fences, and the gates that obey them.
//!
//! Marks belong to the node and the group, so they also bind a replica that comes later.

use polyraft_core::apply::gate::ApplyGate;
use polyraft_core::cluster::skip::{CommandAt, Mark, Marks};
use polyraft_core::ids::GroupId;

use super::{Fencing, Known};
use crate::messages::supervisor::Supervise;
use crate::node::node_parts::NodeParts;
use crate::runtime::mailbox::{ActorKind, offer};

impl Fencing {
    /// The gate of a replica that this node has.
    pub(crate) fn gate(&self, group: GroupId) -> ApplyGate {
        let Known { gates, fences, .. } = &mut *self.known();
        let new = || {
            let gate = ApplyGate::default();
            gate.set_marks(fences.marks.get(&group).cloned().unwrap_or_default());
            gate
        };
        gates.entry(group).or_insert_with(new).clone()
    }

    /// The groups that have marks.
    pub(crate) fn marked(&self) -> Vec<GroupId> {
        self.known().fences.marks.keys().copied().collect()
    }

    /// Whether the disk has this mark, or a greater one.
    pub(crate) fn has_saved(&self, group: GroupId, at: CommandAt, mark: Mark) -> bool {
        self.known().saved.marks.get(&group).and_then(|marks| marks.get(&at)) >= Some(&mark)
    }
}

impl NodeParts {
    /// Changes a group's marks: at its gate at once, and on disk soon.
    pub(crate) fn change_marks(&self, group: GroupId, change: impl FnOnce(&mut Marks)) {
        let mut known = self.fencing.known();
        let before = known.fences.marks.get(&group).cloned().unwrap_or_default();
        let mut marks = before.clone();
        change(&mut marks);
        if marks == before {
            return;
        }
        tracing::warn!(%group, ?marks, "the held and skipped commands have changed");
        if let Some(gate) = known.gates.get(&group) {
            gate.set_marks(marks.clone());
        }
        known.fences.marks.insert(group, marks);
        known.fences.marks.retain(|_, marks| !marks.is_empty());
        drop(known);
        self.save_fences();
        if let Some(supervisor) = self.supervisor() {
            // The replica may resume. The supervisor also finds that by itself, later.
            let _ = offer(&supervisor, ActorKind::Supervisor, Supervise);
        }
    }
}
