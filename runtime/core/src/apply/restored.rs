//! Restored: the mark in a state that goes on from a backup or after a recovery, and the jump of its log.
//!
//! ```text
//! state as of entry 812 ─→ the mark; the log begins far ahead ─next entry→ StateMachine::after_restore
//! ```
//!
//! Clients may have seen entries and terms that are lost. So neither is used again, even if one backup is restored twice:
//! both jump to the wall clock.

use bytes::Bytes;
use prost::Message;

use crate::apply::rows::{self, Kind};
use crate::entry::{Configuration, Member};
use crate::ids::{LogIndex, Term};
use crate::maintenance::proto::Restored;
use crate::mutation::Mutation;
use crate::ports::{Cut, Jump};

/// The jump of the index if the clock is wrong.
const ENTRIES_SKIPPED: u64 = 1 << 32;
/// The same of the term.
const TERMS_SKIPPED: u64 = 1 << 16;

/// A number that is ahead of the clock would be given again by the next restore, so only a wrong clock leads to one.
fn ahead(number: u64, clock: u64, skipped: u64) -> u64 {
    if clock > number.max(skipped) { clock } else { number + skipped }
}

impl Jump {
    /// The key of the mark, which a state has until it applies the next entry.
    pub fn mark_key() -> Bytes {
        rows::key(Kind::Restored, &[]).into()
    }

    /// Whether a group has jumped, if it had `term` at `time_ms` and has a `later` one now.
    pub fn is_between((term, time_ms): (u64, u64), later: u64) -> bool {
        later >= ahead(term, time_ms, TERMS_SKIPPED).min(term.saturating_add(TERMS_SKIPPED))
    }

    /// For a state as of the entry `from`, whose group has reached `term`. Unless `command` is empty, the machine applies it first.
    pub fn new(
        (from, term): (LogIndex, Term),
        voter: Member,
        time_ms: u64,
        command: Bytes,
    ) -> Self {
        let (applied, term) = match Mutation::LostEntriesReused.is_on() {
            true => (from.get() + 1, term.get() + 1),
            false => (
                ahead(from.get(), time_ms.saturating_mul(1_000), ENTRIES_SKIPPED),
                ahead(term.get(), time_ms, TERMS_SKIPPED),
            ),
        };
        let (applied, term) = (LogIndex::new(applied), Term::new(term));
        let index = if Mutation::OldMembersKept.is_on() { LogIndex::ZERO } else { applied };
        let configuration = Configuration { index, ..Configuration::initial(vec![voter]) };
        let mark = Restored { from: from.get(), time_ms, command, ..Restored::default() };
        let row = (Self::mark_key(), mark.encode_to_vec().into());
        Self { from, cut: Cut { applied, term, configuration }, row }
    }

    /// The state also gets this [required version](super::required_version), unless it has a higher one.
    #[must_use]
    pub fn requiring(self, required_version: u32) -> Self {
        self.marked(&Restored { required_version, ..Restored::default() })
    }

    /// The machine also learns whether its state [was another group's](crate::ports::state_machine::Restore::is_of_other_group).
    #[must_use]
    pub fn of_other_group(self, is_of_other_group: bool) -> Self {
        self.marked(&Restored { is_of_other_group, ..Restored::default() })
    }

    fn marked(mut self, added: &Restored) -> Self {
        // Protobuf merges messages that follow each other.
        self.row.1 = [&self.row.1[..], &added.encode_to_vec()].concat().into();
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{NodeId, ReplicaId};

    #[test]
    fn each_jump_passes_all_earlier_ones_whichever_backup_it_starts_from() {
        const NOW_MS: u64 = 1_800_000_000_000;
        let voter = Member { replica: ReplicaId::new(1), node: NodeId::new(1) };
        let jump = |from, time_ms| {
            let Cut { applied, term, .. } = Jump::new(from, voter, time_ms, Bytes::new()).cut;
            (applied, term)
        };
        let old = (LogIndex::new(812), Term::new(3));
        let first = jump(old, NOW_MS);
        let second = jump(first, NOW_MS + 100);
        let (third, by_wrong_clock) = (jump(old, NOW_MS + 200), jump(second, 5));
        for (earlier, later) in [(first, second), (second, third), (third, by_wrong_clock)] {
            assert!(earlier.0 < later.0 && earlier.1 < later.1, "{earlier:?}, {later:?}");
        }
    }
}
