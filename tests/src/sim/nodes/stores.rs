//! The hooks in every simulated node's stores: they check and report what becomes durable, and break what a sabotage names.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use polyraft::test_hooks::{Rows, StoreHooks, Stored};
use polyraft_core::ids::{GroupId, LogIndex, NodeId, Term};
use polyraft_core::ports::{
    Chunk, CommitStats, Cut, GroupAppend, LogStore, RestoredLog, StateFlush, StateStore,
    StorageError,
};

use super::{Run, Sabotage, Workload};
use crate::harness::memory_node::MemoryOptions;

/// Bytes of rows in a snapshot's chunk: few, so that flushes and faults come between two chunks.
const CHUNK_BYTES: usize = 64;

/// What a node has done to its disks.
pub enum Event<'a> {
    /// These are durable.
    Appended(&'a [GroupAppend]),
    /// A snapshot up to this entry is the group's state.
    Installed(GroupId, LogIndex),
    /// It has begun to delete the group's state.
    Removed(GroupId),
}

/// Puts the hooks into all nodes that start with `options`.
pub fn watch(
    options: &mut MemoryOptions,
    run: Run,
    report: impl Fn(NodeId, Event<'_>) + Clone + Send + Sync + 'static,
) {
    options.stores = Arc::new(move |node| {
        Arc::new(Hooks { node, run, report: report.clone(), flushed: Mutex::default() })
    });
}

struct Hooks<F> {
    node: NodeId,
    run: Run,
    report: F,
    /// Each group's last flush, for [`Sabotage::StateWithoutIndex`].
    flushed: Mutex<BTreeMap<GroupId, (LogIndex, Term)>>,
}

impl<F: Fn(NodeId, Event<'_>) + Send + Sync> StoreHooks for Hooks<F> {
    fn commit(&self, log: &mut dyn LogStore, appends: &[GroupAppend]) -> Stored<CommitStats> {
        let stats = if self.run.is(Sabotage::ForgottenVotes) {
            let forget = |append: &GroupAppend| GroupAppend { hard_state: None, ..append.clone() };
            log.commit(&appends.iter().map(forget).collect::<Vec<_>>())?
        } else {
            log.commit(appends)?
        };
        (self.report)(self.node, Event::Appended(appends));
        Ok(stats)
    }

    fn restore(
        &self,
        log: &dyn LogStore,
        group: GroupId,
        applied: LogIndex,
    ) -> Stored<RestoredLog> {
        let restored = log.restore(group, applied)?;
        let (point, runs) = (restored.compacted, &restored.term_runs);
        if runs.iter().any(|(_, term)| *term < point.term) {
            return Err(StorageError::Corrupt {
                group,
                what: format!("terms {runs:?} follow {point:?}"),
            });
        }
        Ok(restored)
    }

    fn flush(&self, state: &dyn StateStore, flushes: &[StateFlush]) -> Stored<usize> {
        if !self.run.is(Sabotage::StateWithoutIndex) {
            return state.flush(flushes);
        }
        let mut flushed = self.flushed.lock().unwrap_or_else(PoisonError::into_inner);
        let late = flushes.iter().map(|flush| {
            let now = (flush.applied, flush.applied_term);
            let (applied, applied_term) = flushed.insert(flush.group, now).unwrap_or(now);
            StateFlush { applied, applied_term, ..flush.clone() }
        });
        state.flush(&late.collect::<Vec<_>>())
    }

    /// Writes the whole buffer, so that the sabotage of `flush` also acts after a full disk.
    fn flush_part(&self, state: &dyn StateStore, flush: &StateFlush) -> Stored<bool> {
        self.flush(state, std::slice::from_ref(flush)).map(|_| false)
    }

    fn remove(&self, state: &dyn StateStore, group: GroupId) -> Stored<bool> {
        (self.report)(self.node, Event::Removed(group));
        state.remove(group)
    }

    fn rows_after(
        &self,
        state: &dyn StateStore,
        group: GroupId,
        after: &[u8],
        bytes_max: usize,
    ) -> Stored<Rows> {
        let is_slow =
            matches!(self.run.workload, Workload::Members | Workload::Snapshots | Workload::Files);
        let bytes_max = if is_slow { CHUNK_BYTES } else { bytes_max };
        let (mut rows, is_end) = state.copies().rows_after(group, after, bytes_max)?;
        if is_end && self.run.is(Sabotage::HalfSnapshots) {
            rows.pop();
        }
        Ok((rows, is_end))
    }

    fn applied(&self, state: &dyn StateStore, group: GroupId) -> Stored<(LogIndex, Term)> {
        let (applied, term) = state.copies().applied(group)?;
        Ok((if self.run.is(Sabotage::SnapshotsAhead) { applied.next() } else { applied }, term))
    }

    fn receive(&self, state: &dyn StateStore, group: GroupId, chunk: &Chunk) -> Stored<()> {
        if self.run.is(Sabotage::ChangesNotSent) && chunk.range.is_none() {
            return Ok(());
        }
        if self.run.is(Sabotage::StateOverwritten) {
            let (applied, applied_term) = state.copies().applied(group)?;
            let rows = chunk.rows.iter().map(|(key, value)| (key[..].into(), value.clone()));
            state.flush(&[StateFlush {
                group,
                applied,
                applied_term,
                writes: Arc::new(rows.collect()),
                is_unread: false,
            }])?;
        }
        let mut chunk = chunk.clone();
        for (sabotage, prefix) in
            [(Sabotage::SessionsNotSent, b"\0s"), (Sabotage::FeedNotSent, b"\0f")]
        {
            chunk.rows.retain(|(key, _)| !self.run.is(sabotage) || !key.starts_with(prefix));
        }
        state.copies().receive(group, &chunk)
    }

    fn install(&self, state: &dyn StateStore, group: GroupId, cut: &Cut) -> Stored<()> {
        let (node, (before, _), mut cut) = (self.node, state.copies().applied(group)?, cut.clone());
        assert!(
            before <= cut.applied,
            "n{node} g{group}: state goes back from {before} to {}",
            cut.applied
        );
        if self.run.is(Sabotage::ConfigurationLeftOut) {
            cut.configuration = Default::default();
        }
        if !self.run.is(Sabotage::NothingInstalled) {
            state.copies().install(group, &cut)?;
        }
        (self.report)(node, Event::Installed(group, cut.applied));
        Ok(())
    }
}
