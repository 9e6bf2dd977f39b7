//! Recording: every call of every machine in one run, in order, with its outcome.
//!
//! Promise: the calls of one machine are enough to repeat them on an empty state in memory.
//! Not here: judging them (`comparison`).

use std::collections::BTreeSet;
use std::ops::Bound::Unbounded;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::Notify;

use super::call::{Call, Outcome, Rows, read_rows};
use super::failure::Failure;
use super::memory_state::Files;
use crate::{ApplyContext, ApplyError, LogIndex, Response, State, StateMachine};

/// A run ends when it has recorded this many calls.
pub(super) const CALLS_MAX: usize = 1_000_000;

#[derive(Default)]
pub(super) struct Recording {
    /// The name of each machine in reports.
    pub machines: Vec<String>,
    pub records: Vec<Record>,
    /// Entries whose commands have reached a machine.
    pub entries: u64,
    last_index: LogIndex,
}

pub(super) struct Record {
    /// A position in [`Recording::machines`].
    pub machine: usize,
    pub call: Call,
    pub outcome: Outcome,
}

#[derive(Default)]
pub(super) struct Recorder {
    recording: Mutex<Recording>,
    /// Notified when a machine has failed, and at [`CALLS_MAX`].
    pub must_end: Notify,
}

impl Recorder {
    pub fn lock(&self) -> MutexGuard<'_, Recording> {
        self.recording.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn take(&self) -> Recording {
        std::mem::take(&mut self.lock())
    }

    pub fn wrap(self: &Arc<Self>, name: String, inner: Box<dyn StateMachine>) -> RecordedMachine {
        let machines = &mut self.lock().machines;
        machines.push(name);
        let (recorder, machine) = (self.clone(), machines.len() - 1);
        RecordedMachine { inner, recorder, machine, index: None, written: BTreeSet::new() }
    }
}

/// The kit cannot see, copy or crash a machine's own storage, so a pass would mean nothing.
pub(super) fn refuse_own_storage(machine: &mut dyn StateMachine) -> Result<(), Failure> {
    const WHY: &str = "the machine has its own storage, which the test kit can neither compare nor crash; \
                       it tests only machines that keep all data in `State`";
    machine.own_storage().map_or(Ok(()), |_| Err(Failure::new(WHY)))
}

/// A machine whose calls are recorded. It answers every command, on followers too, so that answers can be compared.
pub(super) struct RecordedMachine {
    inner: Box<dyn StateMachine>,
    recorder: Arc<Recorder>,
    machine: usize,
    /// The entry of the last command.
    index: Option<LogIndex>,
    /// The keys that this entry has changed. No rollback reaches further.
    written: BTreeSet<Bytes>,
}

impl RecordedMachine {
    fn record(&self, call: Call, outcome: Outcome) {
        let mut recording = self.recorder.lock();
        if outcome.has_failed() || recording.records.len() >= CALLS_MAX {
            self.recorder.must_end.notify_one();
        }
        if let Some(index) = self.index.filter(|index| *index > recording.last_index) {
            recording.last_index = index;
            recording.entries += 1;
        }
        recording.records.push(Record { machine: self.machine, call, outcome });
    }
}

impl StateMachine for RecordedMachine {
    fn open(&mut self, state: &dyn State) -> Result<(), ApplyError> {
        let mut rows: Rows = read_rows(state, std::mem::take(&mut self.written).into_iter());
        if self.index.is_none() {
            state.scan(Unbounded, Unbounded, false, &mut |key, value| {
                rows.insert(Bytes::copy_from_slice(key), Some(value.clone()));
                true
            })?;
        }
        let (result, outcome) = Outcome::of_open(|| self.inner.open(state));
        self.record(Call::Open(rows, Files::of(state)?), outcome);
        result
    }

    fn apply(
        &mut self,
        state: &mut dyn State,
        context: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        let (result, outcome) =
            Outcome::of_apply(state, |state| self.inner.apply(state, context, command));
        if self.index.replace(context.index) != Some(context.index) {
            self.written.clear();
        }
        self.written.extend(outcome.writes.keys().cloned());
        self.record(Call::Apply(*context, Bytes::copy_from_slice(command)), outcome);
        result
    }

    fn query(&self, state: &dyn State, query: &[u8]) -> Result<Bytes, ApplyError> {
        let (result, outcome) = Outcome::of_query(|| self.inner.query(state, query));
        self.record(Call::Query(Bytes::copy_from_slice(query)), outcome);
        result
    }

    fn machine_version(&self) -> u32 {
        self.inner.machine_version()
    }

    fn feed_bytes_max(&self) -> u64 {
        self.inner.feed_bytes_max()
    }

    fn after_restore(
        &mut self,
        state: &mut dyn State,
        at: &ApplyContext,
    ) -> Result<(), ApplyError> {
        self.inner.after_restore(state, at)
    }

    fn is_disposable_row(&self, key: &[u8]) -> bool {
        self.inner.is_disposable_row(key)
    }

    fn compares_row(&self, key: &[u8]) -> bool {
        self.inner.compares_row(key)
    }

    fn state_bytes(&self) -> Option<u64> {
        self.inner.state_bytes()
    }
}
