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

/// The least jump of the index, whatever the clock says.
const ENTRIES_SKIPPED: u64 = 1 << 32;
/// The same of the term.
const TERMS_SKIPPED: u64 = 1 << 16;

impl Jump {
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
                (from.get() + ENTRIES_SKIPPED).max(time_ms.saturating_mul(1_000)),
                (term.get() + TERMS_SKIPPED).max(time_ms / 1_000),
            ),
        };
        let (applied, term) = (LogIndex::new(applied), Term::new(term));
        let index = if Mutation::OldMembersKept.is_on() { LogIndex::ZERO } else { applied };
        let configuration = Configuration { index, ..Configuration::initial(vec![voter]) };
        let mark = Restored { from: from.get(), time_ms, command };
        let row = (rows::key(Kind::Restored, &[]).into(), mark.encode_to_vec().into());
        Self { from, cut: Cut { applied, term, configuration }, row }
    }
}
