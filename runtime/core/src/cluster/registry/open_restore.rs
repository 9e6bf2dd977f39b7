//! Open restore: the registry's note on a group from the start of its restore until the caller reports the end.
//! From cluster version 13 on.
//!
//! It tells the repetition of an interrupted restore from a new one, and says which earlier replicas may be left on stopped nodes.

use std::collections::BTreeSet;

use super::Registry;
use crate::ids::{GroupId, NodeId};

/// The note. The default is that of a new group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OpenRestore {
    /// The nodes that had a vote in the earlier state, or were about to get one.
    pub(crate) earlier_voters: BTreeSet<NodeId>,
    /// The fewest of them that might commit.
    pub(crate) earlier_quorum: u8,
}

impl OpenRestore {
    /// For a group that has these sets of voters now, or is on its way to them.
    pub fn after(voter_sets: &[BTreeSet<NodeId>]) -> Self {
        let quorums = voter_sets.iter().map(|voters| voters.len() as u8 / 2 + 1);
        Self {
            earlier_voters: voter_sets.iter().flatten().copied().collect(),
            earlier_quorum: quorums.min().unwrap_or(0),
        }
    }

    /// One of the nodes that are `down`, if together they might still commit to the earlier state.
    pub fn awaited(&self, down: &BTreeSet<NodeId>) -> Option<NodeId> {
        let voters = down & &self.earlier_voters;
        voters.first().copied().filter(|_| voters.len() >= self.earlier_quorum.into())
    }
}

impl Registry {
    /// A group's open restore, with the source of its backup.
    #[doc(hidden)]
    pub fn open_restore(&self, group: GroupId) -> Option<(u64, &OpenRestore)> {
        let layout = self.layouts.get(&group)?;
        Some((layout.source, layout.open_restore.as_deref()?))
    }

    pub(super) fn forget_restore(&mut self, groups: BTreeSet<GroupId>) {
        for group in groups {
            self.change_layout(group, |layout| layout.source = 0);
        }
    }

    pub(super) fn end_restore(&mut self, groups: BTreeSet<GroupId>) {
        for group in groups {
            self.change_layout(group, |layout| layout.open_restore = None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stopped_nodes_are_awaited_only_if_they_could_be_a_quorum() {
        let set = |ids: &[u64]| BTreeSet::from_iter(ids.iter().copied().map(NodeId::new));
        let waits = |sets: &[_], down| OpenRestore::after(sets).awaited(&set(down)).is_some();
        assert!(!waits(&[set(&[1, 2, 3])], &[3, 4, 5]), "two of them are learners");
        assert!(waits(&[set(&[1, 2, 3])], &[2, 3]));
        assert!(waits(&[set(&[1]), set(&[1, 2, 3])], &[1]), "it has not grown yet");
        assert!(waits(&[set(&[1, 2, 3]), set(&[3, 4, 5])], &[4, 5]), "it may have moved");
    }
}
