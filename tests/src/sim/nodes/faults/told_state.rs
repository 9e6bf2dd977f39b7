//! A state store that tells the judge of every copy that is installed.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use polyraft_core::ids::{GroupId, LogIndex, NodeId, Term};
use polyraft_core::ports::{
    Chunk, Cut, GroupState, StateFlush, StateSnapshots, StateStore, StorageError,
};

use super::judge::SharedJudge;

/// The state store of one life of a node.
pub(super) struct ToldState {
    pub node: NodeId,
    pub inner: Arc<dyn StateStore>,
    pub judge: Arc<SharedJudge>,
    /// Whether copies say that they hold one entry more than they do.
    pub is_ahead: bool,
}

impl StateStore for ToldState {
    fn open(&self, group: GroupId) -> Result<Box<dyn GroupState>, StorageError> {
        self.inner.open(group)
    }

    fn flush(&self, flushes: &[StateFlush]) -> Result<usize, StorageError> {
        self.inner.flush(flushes)
    }

    fn remove(&self, group: GroupId) -> Result<bool, StorageError> {
        self.inner.remove(group)
    }

    fn copies(&self) -> &dyn StateSnapshots {
        self
    }
}

impl StateSnapshots for ToldState {
    fn rows_after(
        &self,
        group: GroupId,
        after: &[u8],
        bytes_max: usize,
    ) -> Result<(Vec<(Bytes, Bytes)>, bool), StorageError> {
        self.inner.copies().rows_after(group, after, bytes_max)
    }

    fn value_of(&self, group: GroupId, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.inner.copies().value_of(group, key)
    }

    fn applied(&self, group: GroupId) -> Result<(LogIndex, Term), StorageError> {
        let (applied, term) = self.inner.copies().applied(group)?;
        Ok((if self.is_ahead { applied.next() } else { applied }, term))
    }

    fn receive(&self, group: GroupId, chunk: &Chunk) -> Result<(), StorageError> {
        self.inner.copies().receive(group, chunk)
    }

    fn install(&self, group: GroupId, cut: &Cut) -> Result<(), StorageError> {
        self.inner.copies().install(group, cut)?;
        self.judge.lock().installed(self.node, group, cut.applied);
        Ok(())
    }

    fn leftovers(&self) -> BTreeSet<GroupId> {
        self.inner.copies().leftovers()
    }

    fn clear(&self, group: GroupId) -> Result<bool, StorageError> {
        self.inner.copies().clear(group)
    }
}
