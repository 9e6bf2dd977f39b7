//! One process of the copies' simulation: production's stores, opened and used in the order of production's actors.

use std::collections::BTreeMap;
use std::ops::Bound::Unbounded;
use std::sync::Arc;

use bytes::Bytes;
use polyraft_core::entry::{CompactionPoint, EntryKind, HardState, LogEntry};
use polyraft_core::ids::{LogIndex, NodeId, Term};
use polyraft_core::ports::{
    Chunk, Cut, GroupAppend, GroupState, LogStore, RestoredLog, StateFlush, StateStore,
};
use polyraft_core::snapshot::sender::SnapshotSender;
use polyraft_storage::MemoryDisks;
use polyraft_storage::journal::{Journal, JournalOptions};
use polyraft_storage::state::state_store::TableStateStore;
use polyraft_storage::table::memory::MemoryTable;

use super::{GROUP, Rows, configuration, effect};
use crate::sim::nodes::members::PiecewiseState;

const HEALTHY: &str = "a disk in memory works";

/// A copy that a node takes.
#[derive(Debug, Clone)]
pub(super) enum Taken {
    /// Part of it, from this node.
    Part(NodeId),
    /// All of it.
    Whole(Cut),
}

/// A process.
pub(super) struct Life {
    journal: Journal<MemoryTable>,
    /// What the journal says.
    pub log: RestoredLog,
    pub store: Arc<dyn StateStore>,
    pub state: Box<dyn GroupState>,
    pub commit: LogIndex,
    /// The term that it was elected in, and up to where it knows the members to have its log.
    pub leads: Option<Term>,
    pub matched: BTreeMap<NodeId, LogIndex>,
    /// Copies that others take from here.
    pub given: BTreeMap<NodeId, SnapshotSender>,
    pub taken: Option<Taken>,
}

/// The term of an entry, as far as the log knows it.
pub(super) fn term_at(log: &RestoredLog, index: LogIndex) -> Option<Term> {
    let CompactionPoint { index: compacted, term } = log.compacted;
    match index.get().checked_sub(compacted.get())? {
        0 => Some(term),
        after => log.entries.get(after as usize - 1).map(|entry| entry.term),
    }
}

pub(super) fn open_journal(disks: &MemoryDisks) -> Journal<MemoryTable> {
    Journal::open(disks.log.clone(), JournalOptions::default()).expect(HEALTHY)
}

fn restore(journal: &Journal<MemoryTable>) -> RestoredLog {
    journal.restore(GROUP, LogIndex::ZERO).expect(HEALTHY)
}

impl Life {
    /// Opens the state and the log, which begins behind a copy that was installed last. `by_length` tells it so only
    /// if it ends before.
    pub fn open(node: NodeId, disks: &MemoryDisks, by_length: bool) -> Result<Self, String> {
        let inner = Arc::new(TableStateStore::new(disks.state.clone()));
        let store = Arc::new(PiecewiseState::new(node, inner));
        let state = store.open(GROUP).expect(HEALTHY);
        let journal = open_journal(disks);
        let mut life = Self {
            log: restore(&journal),
            journal,
            store,
            commit: LogIndex::ZERO,
            leads: None,
            matched: BTreeMap::new(),
            given: BTreeMap::new(),
            taken: None,
            state,
        };
        let is_long = |cut: &Cut| by_length && life.log.last >= cut.applied;
        if let Some(cut) = life.state.cut().filter(|cut| !is_long(cut)) {
            life.begin_log_at(&cut);
        }
        let (log, applied) = (&life.log, life.state.durable_applied());
        if applied < log.compacted.index || applied > log.last {
            let (from, to) = (log.compacted.index, log.last);
            return Err(format!("n{node}: applied {applied} is not within the log ({from}, {to}]"));
        }
        life.commit = log.hard_state.commit.max(applied);
        Ok(life)
    }

    fn write(&mut self, append: GroupAppend) {
        if append != GroupAppend::empty(GROUP) {
            self.journal.commit(&[append]).expect(HEALTHY);
            self.log = restore(&self.journal);
        }
    }

    pub fn term(&self) -> Term {
        self.log.hard_state.term
    }

    pub fn set_term(&mut self, term: Term) {
        if term == self.term() {
            return;
        }
        let hard_state = Some(HardState { term, vote: None, commit: self.commit });
        self.write(GroupAppend { hard_state, ..GroupAppend::empty(GROUP) });
    }

    pub fn append(&mut self, entries: Vec<LogEntry>) {
        self.write(GroupAppend { entries, ..GroupAppend::empty(GROUP) });
    }

    pub fn begin_log_at(&mut self, cut: &Cut) {
        self.write(GroupAppend {
            configuration: Some(cut.configuration.clone()),
            compact: Some(CompactionPoint { index: cut.applied, term: cut.term }),
            ..GroupAppend::empty(GROUP)
        });
    }

    /// Cuts the log after `index`, or after what is durably applied if that is less.
    pub fn compact(&mut self, index: LogIndex) {
        let index = index.min(self.state.durable_applied());
        let term = term_at(&self.log, index).filter(|_| index > self.log.compacted.index);
        if let Some(term) = term {
            let compact = Some(CompactionPoint { index, term });
            self.write(GroupAppend { compact, ..GroupAppend::empty(GROUP) });
        }
    }

    pub fn apply(&mut self, entry: &LogEntry) {
        if entry.kind == EntryKind::ConfChange {
            let configuration = Some(configuration(entry.index));
            self.write(GroupAppend { configuration, ..GroupAppend::empty(GROUP) });
        }
        let (key, value) = effect(entry, |key| self.state.get(key).expect(HEALTHY));
        self.state.begin();
        self.state.put(&key, value).expect(HEALTHY);
        self.state.set_applied(entry.index, entry.term);
    }

    pub fn flush(&mut self) {
        let Some(frozen) = self.state.freeze() else { return };
        self.store.flush(std::slice::from_ref(&frozen)).expect(HEALTHY);
        self.state.flushed();
        self.given.values_mut().for_each(|donor| donor.flushed(frozen.writes.keys()));
    }

    pub fn rows(&self) -> Rows {
        let mut rows = Rows::new();
        let read = self.state.scan(Unbounded, Unbounded, false, &mut |key, value| {
            rows.insert(Bytes::copy_from_slice(key), value.clone());
            true
        });
        read.expect(HEALTHY);
        rows
    }

    pub fn begin_copy(&mut self, from: NodeId) {
        while self.store.copies().clear(GROUP).expect(HEALTHY) {}
        self.taken = Some(Taken::Part(from));
    }

    /// The next part of the copy that a node takes from here, if it is known.
    pub fn read_for(&mut self, node: NodeId) -> Option<(Chunk, Option<(LogIndex, Term)>)> {
        let read = self.given.get_mut(&node)?.next(GROUP, self.store.copies()).expect(HEALTHY);
        Some(read)
    }

    /// Keeps part of a copy, as it arrives over the network. `overwrites` puts it into the state as well.
    pub fn receive(&mut self, chunk: &Chunk, overwrites: bool) {
        let chunk = Chunk::decode(chunk.clone().encode()).expect("it was just encoded");
        let copies = self.store.copies();
        copies.receive(GROUP, &chunk).expect(HEALTHY);
        if overwrites {
            let (applied, applied_term) = copies.applied(GROUP).expect(HEALTHY);
            let rows = chunk.rows.into_iter().map(|(key, value)| (key[..].into(), value));
            let writes = Arc::new(rows.collect());
            let flush = StateFlush { group: GROUP, applied, applied_term, writes };
            self.store.flush(&[flush]).expect(HEALTHY);
        }
    }
}
