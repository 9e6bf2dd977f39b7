//! Recording: every call of every machine in one run, in order, with its outcome.
//!
//! Promise: the calls of one machine are enough to repeat them on an empty state in memory.
//! Not here: judging them (`comparison`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::Unbounded;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::Notify;

use super::call::{Call, Outcome, Rows, read_rows};
use super::failure::Failure;
use super::memory_state::Files;
use crate::{
    ApplyContext, ApplyError, GroupId, GroupSpec, LogIndex, Response, State, StateMachine,
};

/// A run ends when it has recorded this many calls.
pub(super) const CALLS_MAX: usize = 1_000_000;

#[derive(Default)]
pub(super) struct Recording {
    pub machines: Vec<Made>,
    pub records: Vec<Record>,
    /// Entries whose commands have reached a machine.
    pub entries: u64,
    /// The group that has had the last of them.
    pub busy_group: Option<GroupId>,
    groups: BTreeMap<GroupId, Progress>,
    /// Why the run must end, other than by a call that has failed.
    pub failure: Option<String>,
    /// The last error of a service's duties, which may explain a failure.
    pub duty_error: Option<String>,
}

#[derive(Default)]
struct Progress {
    entries: u64,
    last_index: LogIndex,
}

impl Recording {
    /// The part of [`Self::entries`] that is of one group.
    pub fn entries_of(&self, group: GroupId) -> u64 {
        self.groups.get(&group).map_or(0, |progress| progress.entries)
    }

    fn count_entry(&mut self, group: GroupId, index: LogIndex) {
        let progress = self.groups.entry(group).or_default();
        if index > progress.last_index {
            *progress = Progress { entries: progress.entries + 1, last_index: index };
            self.entries += 1;
            self.busy_group = Some(group);
        }
    }
}

/// A machine that a factory has made.
pub(super) struct Made {
    /// In reports.
    pub name: String,
    pub group: GroupSpec,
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
    /// Notified when a machine has failed, at [`CALLS_MAX`], and by [`Self::fail`].
    pub must_end: Notify,
}

impl Recorder {
    pub fn lock(&self) -> MutexGuard<'_, Recording> {
        self.recording.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn take(&self) -> Recording {
        std::mem::take(&mut self.lock())
    }

    pub fn fail(&self, why: String) {
        self.lock().failure.get_or_insert(why);
        self.must_end.notify_one();
    }

    /// `report`, with the last error of the duties.
    pub fn explain(&self, report: String) -> String {
        match &self.lock().duty_error {
            Some(error) => format!("{report}\nbefore that, {error}"),
            None => report,
        }
    }

    pub fn wrap(self: &Arc<Self>, made: Made, mut inner: Box<dyn StateMachine>) -> RecordedMachine {
        if let Err(refusal) = refuse_own_storage(&mut *inner) {
            self.fail(refusal.report);
        }
        let machines = &mut self.lock().machines;
        machines.push(made);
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
        if let Call::Apply(context, _) = &call {
            recording.count_entry(context.group, context.index);
        }
        recording.records.push(Record { machine: self.machine, call, outcome });
    }

    fn note_writes(&mut self, index: LogIndex, outcome: &Outcome) {
        if self.index.replace(index) != Some(index) {
            self.written.clear();
        }
        self.written.extend(outcome.writes.keys().cloned());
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
        self.record(Call::Open(rows, Files::of(state)?, state.last_restore()), outcome);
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
        self.note_writes(context.index, &outcome);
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
        let (result, outcome) = Outcome::of_restore(&mut *self.inner, state, at);
        self.note_writes(at.index, &outcome);
        self.record(Call::AfterRestore(*at, state.last_restore()), outcome);
        result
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
