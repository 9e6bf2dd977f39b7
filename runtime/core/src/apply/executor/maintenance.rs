//! The executor's part in restores, backups and comparisons.

use std::ops::Bound::{Excluded, Included, Unbounded};
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::{ApplyFault, Executor, QueryError};
use crate::apply::files;
use crate::apply::required_version;
use crate::apply::rows::{self, Kind};
use crate::entry::LogEntry;
use crate::error::panic_text;
use crate::ids::LogIndex;
use crate::limits::STATE_KEY_RESERVED;
use crate::maintenance::proto::{Hashed, Restored, Version};
use crate::mutation::Mutation;
use crate::ports::files::{DATA_BYTES, piece_key, piece_of};
use crate::ports::state_machine::Restore;
use crate::ports::state_machine::{ApplyContext, ApplyError, State, StateError};

/// The least key of a machine.
const FIRST_KEY: &[u8] = &[STATE_KEY_RESERVED + 1];
/// A state with more rows holds data, whatever they are.
const DISPOSABLE_ROWS_MAX: usize = 4_096;
/// Jobs that wait for an entry. One more drops the oldest.
const WAITING_MAX: usize = 4;

/// Runs between two entries.
pub type Job = Box<dyn FnOnce(&mut Executor) + Send>;

/// What has to happen around later entries. Few groups have any, so the executor holds only a pointer.
#[derive(Default)]
pub(super) struct Pending {
    restored: Option<Restored>,
    jobs: Vec<(LogIndex, Job)>,
}

fn restore_of(mark: &Restored, resumed_after: LogIndex) -> Restore {
    Restore {
        kept_upto: LogIndex::new(mark.from),
        resumed_after,
        is_of_other_group: mark.is_of_other_group,
    }
}

impl Executor {
    /// Reads the mark of a restored state, and moves a machine's own storage over the jump. Returns whether there is a mark.
    pub(super) fn open_restored(&mut self) -> Result<bool, ApplyFault> {
        let key = rows::key(Kind::Restored, &[]);
        let Some(mark) = self.state.reserved(|state| rows::get::<Restored>(state, &key))? else {
            return Ok(false);
        };
        required_version::check(&*self.machine, mark.required_version)?;
        let applied = self.applied();
        // Entry 1 has no command, so a group that is made anew, and empty, goes on from there.
        if let Some(own) =
            self.machine.own_storage().filter(|own| own.durable().get().max(1) == mark.from.max(1))
        {
            own.persist(applied).map_err(ApplyFault::Persist)?;
            self.own_durable = Some(applied);
        }
        self.pending.get_or_insert_default().restored = Some(mark);
        Ok(true)
    }

    /// The restore that the next entry will tell the machine of.
    pub(super) fn untold_restore(&self) -> Option<Restore> {
        let mark = self.pending.as_ref()?.restored.as_ref()?;
        Some(restore_of(mark, self.applied()))
    }

    /// Tells the machine that its state was restored, if this is the first entry since.
    #[cold]
    pub(super) fn before_entry(&mut self, entry: &LogEntry) -> Result<(), ApplyFault> {
        let mark = self.pending.as_mut().and_then(|pending| pending.restored.take());
        let Some(mark) = mark else { return Ok(()) };
        let restore = restore_of(&mark, entry.index.prev());
        let Restored { time_ms, command, required_version, .. } = mark;
        self.advance_time(time_ms);
        self.state.last_restore = Some(restore);
        let (group, time_ms, index, term) = (self.group, self.time_ms, entry.index, entry.term);
        let at = ApplyContext { group, index, term, sub_index: 0, time_ms };
        // Every cluster that restores has long keys, and imported rows may need them.
        self.allow_long_keys()?;
        self.begin();
        if !self.is_in_own_storage(index) && !Mutation::RestoreUntold.is_on() {
            let told = self.cursor.gate.call("after_restore", index.prev(), || {
                self.machine.after_restore(&mut self.state, &at)?;
                if !command.is_empty() {
                    self.machine.apply(&mut self.state, &at, &command)?;
                }
                Ok(())
            });
            told?.map_err(ApplyFault::Machine)?;
        }
        self.state.reserved(|state| {
            self.feed.lose(state, restore)?;
            required_version::raise(state, required_version)?;
            state.delete(&rows::key(Kind::Restored, &[]))
        })?;
        Ok(self.extend_feed(index)?)
    }

    /// Runs the jobs that wait for the entry that was just applied.
    #[cold]
    pub(super) fn after_entry(&mut self) {
        let (applied, mut jobs) = (self.applied(), self.pending.take().unwrap_or_default().jobs);
        let due: Vec<_> = jobs.extract_if(.., |(index, _)| *index <= applied).collect();
        self.pending = (!jobs.is_empty()).then(|| Box::new(Pending { restored: None, jobs }));
        due.into_iter().for_each(|(_, job)| job(self));
    }

    /// Runs `job` right after the entry `index`, or now if that is applied. It may be dropped instead.
    pub fn at_entry(&mut self, index: LogIndex, job: Job) {
        if index <= self.applied() {
            return job(self);
        }
        let jobs = &mut self.pending.get_or_insert_default().jobs;
        jobs.drain(..(jobs.len() + 1).saturating_sub(WAITING_MAX));
        jobs.push((index, job));
    }

    /// What tells this state from every other one of the group.
    pub fn version(&self) -> Version {
        let (index, term) = self.state.state.applied();
        Version { index: index.get(), term: term.get(), time_ms: self.time_ms }
    }

    /// Whether the machine is known to have stored nothing that a restore must leave alone.
    pub fn is_empty(&self) -> bool {
        let mut is_empty = !self.has_own_storage() || self.time_ms == 0;
        let mut rows = 0;
        let scanned = self.state.scan_keys(Included(FIRST_KEY), Unbounded, false, &mut |key, _| {
            rows += 1;
            is_empty &= rows <= DISPOSABLE_ROWS_MAX && self.machine.is_disposable_row(key);
            is_empty
        });
        is_empty && scanned.is_ok() && self.state.file_lengths().is_ok_and(|it| it.is_empty())
    }

    /// The hash of the machine's next rows behind the key `after`. The runtime's own may differ between replicas. The blocks of its
    /// files come first, each as a row under the key of a piece.
    ///
    /// # Errors
    /// A row is damaged, or the machine's own storage does not show its rows.
    pub fn hash(&mut self, after: &[u8], rows_max: u32) -> Result<Hashed, QueryError> {
        let mut hashed = Hashed { at: self.applied().get(), ..Hashed::default() };
        // After a restart, own storage may be ahead.
        hashed.at = hashed.at.max(self.own_durable.unwrap_or_default().get());
        if rows_max == 0 {
            return Ok(hashed);
        }
        let visited = catch_unwind(AssertUnwindSafe(|| {
            if let Some(own) = self.machine.own_storage() {
                return own.visit_rows(after, &mut |key, value| hashed.add(key, value, rows_max));
            }
            let has_no_row = after.is_empty() || piece_of(after).is_some();
            if has_no_row && !self.hash_files(piece_of(after), &mut hashed, rows_max)? {
                return Ok(());
            }
            let from = if has_no_row { Included(FIRST_KEY) } else { Excluded(after) };
            Ok(self.state.scan(from, Unbounded, false, &mut |key, value| {
                !self.machine.compares_row(key) || hashed.add(key, value, rows_max)
            })?)
        }));
        let panicked = |panic: Box<_>| ApplyError::other(panic_text(&*panic).to_string());
        self.answered(visited.unwrap_or_else(|panic| Err(panicked(panic))).map(|()| hashed))
    }

    /// Adds the blocks behind the one at `after`, a file and a position. Returns whether the range takes more.
    fn hash_files(
        &self,
        after: Option<(u64, u64)>,
        hashed: &mut Hashed,
        rows_max: u32,
    ) -> Result<bool, StateError> {
        if after.is_none() {
            // A file whose row is missing would be passed over.
            self.state.noted(files::all_ends(&*self.state.state, self.group))?;
        }
        let (first, count_max) = (after.map_or(0, |(file, _)| file), rows_max as usize + 1);
        for (file, end) in
            self.state.noted(files::ends(&*self.state.state, self.group, first, count_max))?
        {
            let start = after
                .filter(|(of, _)| *of == file)
                .map_or(0, |(_, at)| at.saturating_add(DATA_BYTES));
            for position in (start..end.length()).step_by(DATA_BYTES as usize) {
                let data =
                    self.state.read_file(file, position, DATA_BYTES as usize)?.unwrap_or_default();
                if !hashed.add(&piece_key(file, position), &data, rows_max) {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }
}
