//! Bad entries: those that keep a replica out of service, and their copies once peers have sent them.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{MutexGuard, PoisonError};

use polyraft_core::entry::{LogEntry, Member};
use polyraft_core::ids::{LogIndex, Term};

use super::{Directory, GroupCell};

/// What a replica lacks to start.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct MissingEntries {
    pub terms: BTreeMap<LogIndex, Term>,
    /// Who may have them.
    pub members: Vec<Member>,
    /// The entries up to here stay, whatever a member says.
    pub kept: LogIndex,
    /// The first term that is later than the log's last one, and not before the replica's own.
    pub later_term: Term,
}

impl MissingEntries {
    /// Whether an entry may be dropped that a log with this last term lacks.
    pub fn is_superseded(&self, index: LogIndex, last_term: Term) -> bool {
        index > self.kept && last_term >= self.later_term
    }
}

/// Those of one replica.
#[derive(Default)]
pub(super) struct BadEntries {
    /// Set while the replica is out of service for them.
    missing: Option<MissingEntries>,
    /// In memory only, until the next rebuild writes them to the log.
    fetched: BTreeMap<LogIndex, LogEntry>,
    /// The next rebuild drops the entries from here on.
    superseded: Option<LogIndex>,
    /// Set by a recovery: the entry from which the replica is to go on without the rest of its log.
    salvaged: Option<LogIndex>,
    /// A damaged entry that the verified state has.
    compactable: Option<LogIndex>,
}

impl GroupCell {
    fn entries(&self) -> MutexGuard<'_, BadEntries> {
        self.bad_entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Has entries fetched that are about to take the replica out of service. One that is out for another reason must stay so.
    pub(crate) fn note_stopped_by_entries(&self, missing: MissingEntries) {
        if !self.is_out() {
            *self.entries() = BadEntries { missing: Some(missing), ..BadEntries::default() };
            self.news.bad_entry.notify_one();
        }
    }

    /// Whether it is out of service for damaged entries.
    pub(crate) fn is_stopped_by_entries(&self) -> bool {
        self.entries().missing.is_some()
    }

    /// The entries that no peer has sent yet, if it is out of service for any.
    pub(crate) fn missing_entries(&self) -> Option<MissingEntries> {
        self.entries().missing.clone()
    }

    /// Keeps a peer's copy, if the entry is missing.
    pub(crate) fn note_fetched(&self, entry: LogEntry) {
        let BadEntries { missing: Some(missing), fetched, .. } = &mut *self.entries() else {
            return;
        };
        if missing.terms.get(&entry.index) == Some(&entry.term) {
            missing.terms.remove(&entry.index);
            fetched.insert(entry.index, entry);
            self.news.changed();
        }
    }

    /// Gives up an entry and all behind it, if it is missing.
    pub(crate) fn note_superseded(&self, (index, term): (LogIndex, Term)) {
        let BadEntries { missing: Some(missing), superseded, .. } = &mut *self.entries() else {
            return;
        };
        if missing.terms.get(&index) == Some(&term) {
            missing.terms.retain(|at, _| *at < index);
            *superseded = Some(index);
            self.news.changed();
        }
    }

    /// The first entry that was [given up](Self::note_superseded).
    pub(crate) fn superseded(&self) -> Option<LogIndex> {
        self.entries().superseded
    }

    /// Lets the next rebuild compact the log up to this damaged entry.
    pub(crate) fn allow_compaction(&self, bad: LogIndex) {
        self.entries().compactable = Some(bad);
    }

    /// What was [allowed](Self::allow_compaction).
    pub(crate) fn compactable(&self) -> Option<LogIndex> {
        self.entries().compactable
    }

    /// Lets a recovery's jump from this entry take the replica back into service.
    pub(crate) fn await_salvage(&self, last: LogIndex) {
        self.entries().salvaged = Some(last);
    }

    /// Whether that was asked for.
    pub(crate) fn awaits_salvage(&self, last: LogIndex) -> bool {
        self.is_damaged() && self.entries().salvaged == Some(last)
    }

    /// Whether all entries that have stopped the replica are fetched. If so, it no longer counts as damaged.
    pub(crate) fn take_entries_repaired(&self) -> bool {
        let is_repaired = self.repair_from().is_none()
            && self.entries().missing.as_ref().is_some_and(|missing| missing.terms.is_empty());
        if is_repaired {
            self.note_log_repaired();
        }
        is_repaired
    }

    /// The next rebuild is to go on without the log's damage.
    pub(crate) fn note_log_repaired(&self) {
        self.entries().missing = None;
        self.is_damaged.store(false, Ordering::Release);
    }

    /// The copy that a peer has sent.
    pub(crate) fn fetched_entry(&self, index: LogIndex) -> Option<LogEntry> {
        self.entries().fetched.get(&index).cloned()
    }

    /// The log has all that the replica needs.
    pub(crate) fn forget_bad_entries(&self) {
        *self.entries() = BadEntries::default();
    }
}

impl Directory {
    /// Waits until entries have stopped a replica since the last call.
    pub(crate) async fn next_bad_entry(&self) {
        self.news.bad_entry.notified().await;
    }
}
