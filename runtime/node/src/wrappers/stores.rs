//! Stores with hooks, which see, delay, fail or alter their calls.
//!
//! Promise: with the default hooks, every call reaches the store unchanged. Wrappers nest.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use polyraft_core::entry::{CompactionPoint, LogEntry};
use polyraft_core::ids::{GroupId, LogIndex, Term};
use polyraft_core::ports::files::StateFiles;
use polyraft_core::ports::{
    Chunk, CommitStats, Cut, GroupAppend, GroupIdentity, GroupState, Jump, LogReader, LogStats,
    LogStore, RestoredLog, StateFlush, StateSnapshots, StateStore, StorageError,
};

/// A call that may fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// A log writer opens the journal.
    OpenLog,
    /// The log writer commits or compacts.
    Commit,
    /// The log writer reads a group's log for its next incarnation.
    Restore,
    /// The log writer collects garbage.
    Collect,
    /// A group reads entries for a slow follower.
    Read,
    /// The flusher opens a group's state.
    OpenState,
    /// The flusher flushes buffers, or a part of one.
    Flush,
    /// The flusher installs a snapshot.
    Install,
}

/// What a store answers.
pub type Stored<T> = Result<T, StorageError>;
/// Rows of a snapshot, and whether they are the last.
pub type Rows = (Vec<(Bytes, Bytes)>, bool);

/// Takes the place of calls to one node's stores. Each method has the meaning and the errors of the port's, and passes its
/// call on by default. An override also replaces the call of [`Self::before`].
#[allow(missing_docs)]
pub trait StoreHooks: Send + Sync {
    /// Precedes each step, and fails it by an error. `group` gives the step's group, or the first of many.
    fn before(&self, _step: Step, _group: &dyn Fn() -> GroupId) -> Stored<()> {
        Ok(())
    }

    fn commit(&self, log: &mut dyn LogStore, appends: &[GroupAppend]) -> Stored<CommitStats> {
        self.before(Step::Commit, &|| appends[0].group)?;
        log.commit(appends)
    }

    fn restore(
        &self,
        log: &dyn LogStore,
        group: GroupId,
        applied: LogIndex,
    ) -> Stored<RestoredLog> {
        self.before(Step::Restore, &|| group)?;
        log.restore(group, applied)
    }

    fn flush(&self, state: &dyn StateStore, flushes: &[StateFlush]) -> Stored<usize> {
        self.before(Step::Flush, &|| flushes[0].group)?;
        state.flush(flushes)
    }

    fn flush_part(&self, state: &dyn StateStore, flush: &StateFlush) -> Stored<bool> {
        self.before(Step::Flush, &|| flush.group)?;
        state.flush_part(flush)
    }

    fn remove(&self, state: &dyn StateStore, group: GroupId) -> Stored<bool> {
        state.remove(group)
    }

    fn rows_after(
        &self,
        state: &dyn StateStore,
        group: GroupId,
        after: &[u8],
        bytes_max: usize,
    ) -> Stored<Rows> {
        state.copies().rows_after(group, after, bytes_max)
    }

    fn applied(&self, state: &dyn StateStore, group: GroupId) -> Stored<(LogIndex, Term)> {
        state.copies().applied(group)
    }

    fn receive(&self, state: &dyn StateStore, group: GroupId, chunk: &Chunk) -> Stored<()> {
        state.copies().receive(group, chunk)
    }

    fn install(&self, state: &dyn StateStore, group: GroupId, cut: &Cut) -> Stored<()> {
        self.before(Step::Install, &|| group)?;
        state.copies().install(group, cut)
    }
}

impl StoreHooks for () {}

/// The group that a step of the whole journal is attributed to.
pub fn first_group(log: &dyn LogStore) -> GroupId {
    log.groups().first().map_or(GroupId::new(1), |(group, _)| *group)
}

/// Puts a journal and its readers behind `hooks`.
pub fn wrap_log(inner: Box<dyn LogStore>, hooks: Arc<dyn StoreHooks>) -> Box<dyn LogStore> {
    Box::new(Hooked { inner, hooks })
}

/// Puts a state store and its snapshots behind `hooks`.
pub fn wrap_state(inner: Arc<dyn StateStore>, hooks: Arc<dyn StoreHooks>) -> Arc<dyn StateStore> {
    Arc::new(Hooked { inner, hooks })
}

struct Hooked<S> {
    inner: S,
    hooks: Arc<dyn StoreHooks>,
}

impl LogStore for Hooked<Box<dyn LogStore>> {
    fn commit(&mut self, appends: &[GroupAppend]) -> Stored<CommitStats> {
        self.hooks.commit(&mut *self.inner, appends)
    }

    fn compact(&mut self, points: &[(GroupId, CompactionPoint)]) -> Stored<()> {
        self.hooks.before(Step::Commit, &|| first_group(&*self.inner))?;
        self.inner.compact(points)
    }

    fn restore(&self, group: GroupId, applied: LogIndex) -> Stored<RestoredLog> {
        self.hooks.restore(&*self.inner, group, applied)
    }

    fn groups(&self) -> Vec<(GroupId, GroupIdentity)> {
        self.inner.groups()
    }

    fn collect_garbage(&mut self) -> Stored<bool> {
        self.hooks.before(Step::Collect, &|| first_group(&*self.inner))?;
        self.inner.collect_garbage()
    }

    fn reader(&self) -> Arc<dyn LogReader> {
        Arc::new(Hooked { inner: self.inner.reader(), hooks: self.hooks.clone() })
    }

    fn stats(&self) -> LogStats {
        self.inner.stats()
    }
}

impl LogReader for Hooked<Arc<dyn LogReader>> {
    fn entries(
        &self,
        group: GroupId,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Stored<Vec<LogEntry>> {
        self.hooks.before(Step::Read, &|| group)?;
        self.inner.entries(group, range, bytes_max)
    }

    fn bad_entries(&self) -> std::collections::BTreeMap<GroupId, Vec<LogIndex>> {
        self.inner.bad_entries()
    }
}

impl StateStore for Hooked<Arc<dyn StateStore>> {
    fn open(&self, group: GroupId) -> Stored<Box<dyn GroupState>> {
        self.hooks.before(Step::OpenState, &|| group)?;
        self.inner.open(group)
    }

    fn flush(&self, flushes: &[StateFlush]) -> Stored<usize> {
        self.hooks.flush(&*self.inner, flushes)
    }

    fn flush_part(&self, flush: &StateFlush) -> Stored<bool> {
        self.hooks.flush_part(&*self.inner, flush)
    }

    fn remove(&self, group: GroupId) -> Stored<bool> {
        self.hooks.remove(&*self.inner, group)
    }

    fn build_digests(&self) -> Stored<bool> {
        self.inner.build_digests()
    }

    fn groups_without_digest(&self) -> usize {
        self.inner.groups_without_digest()
    }

    fn take_damage(&self) -> Vec<(GroupId, StorageError)> {
        self.inner.take_damage()
    }

    fn copies(&self) -> &dyn StateSnapshots {
        self
    }
}

impl StateSnapshots for Hooked<Arc<dyn StateStore>> {
    fn applied_index(&self, group: GroupId) -> Stored<LogIndex> {
        self.inner.copies().applied_index(group)
    }

    fn rows_after(&self, group: GroupId, after: &[u8], bytes_max: usize) -> Stored<Rows> {
        self.hooks.rows_after(&*self.inner, group, after, bytes_max)
    }

    fn value_of(&self, group: GroupId, key: &[u8]) -> Stored<Option<Bytes>> {
        self.inner.copies().value_of(group, key)
    }

    fn applied(&self, group: GroupId) -> Stored<(LogIndex, Term)> {
        self.hooks.applied(&*self.inner, group)
    }

    fn receive(&self, group: GroupId, chunk: &Chunk) -> Stored<()> {
        self.hooks.receive(&*self.inner, group, chunk)
    }

    fn install(&self, group: GroupId, cut: &Cut) -> Stored<()> {
        self.hooks.install(&*self.inner, group, cut)
    }

    fn jump(&self, group: GroupId, jump: &Jump) -> Stored<bool> {
        self.inner.copies().jump(group, jump)
    }

    fn files(&self) -> Option<&dyn StateFiles> {
        self.inner.copies().files()
    }

    fn leftovers(&self) -> BTreeSet<GroupId> {
        self.inner.copies().leftovers()
    }

    fn clear(&self, group: GroupId) -> Stored<bool> {
        self.inner.copies().clear(group)
    }
}
