//! Stores that give copies in small pieces, so that flushes and faults come in between; and some that break their
//! promises, to see that this depth would notice.

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};

use bytes::Bytes;
use polyraft_core::ids::{GroupId, LogIndex, NodeId, Term};
use polyraft_core::ports::{
    Chunk, Cut, GroupState, StateFlush, StateSnapshots, StateStore, StorageError,
};

use super::judge::Deletions;
use crate::harness::memory_node::WrapStores;

/// Bytes of rows in a piece.
const PIECE_BYTES: usize = 64;

/// What is broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sabotage {
    /// Rows that change while a copy is given are not sent again.
    ChangesNotSent,
    /// The last row of a copy is missing.
    HalfCopies,
    /// Copies say that they hold one entry more than they do.
    CopiesAhead,
    /// A copy counts as installed, and is not.
    NothingInstalled,
    /// A node that comes back with an older copy of its disks is let in.
    OldDisksAdmitted,
    /// A node deletes a replica because a peer does not know its group.
    DeletedWhenUnknown,
}

impl Sabotage {
    /// All of them.
    pub const ALL: [Self; 6] = [
        Self::ChangesNotSent,
        Self::HalfCopies,
        Self::CopiesAhead,
        Self::NothingInstalled,
        Self::OldDisksAdmitted,
        Self::DeletedWhenUnknown,
    ];
}

/// The stores of a run.
pub(super) struct Stores {
    pub sabotage: Option<Sabotage>,
    /// Hears what is deleted.
    pub deletions: Arc<Deletions>,
}

impl WrapStores for Stores {
    fn state(&self, node: NodeId, inner: Arc<dyn StateStore>) -> Arc<dyn StateStore> {
        let deletions = self.deletions.clone();
        Arc::new(PiecewiseState { inner, node, sabotage: self.sabotage, deletions })
    }
}

/// A state store that gives copies in small pieces.
pub(crate) struct PiecewiseState {
    inner: Arc<dyn StateStore>,
    node: NodeId,
    sabotage: Option<Sabotage>,
    deletions: Arc<Deletions>,
}

impl PiecewiseState {
    /// One that keeps all other promises of `inner`.
    pub(crate) fn new(node: NodeId, inner: Arc<dyn StateStore>) -> Self {
        Self { inner, node, sabotage: None, deletions: Arc::default() }
    }

    fn is(&self, sabotage: Sabotage) -> bool {
        self.sabotage == Some(sabotage)
    }
}

impl StateStore for PiecewiseState {
    fn open(&self, group: GroupId) -> Result<Box<dyn GroupState>, StorageError> {
        self.inner.open(group)
    }

    fn flush(&self, flushes: &[StateFlush]) -> Result<usize, StorageError> {
        self.inner.flush(flushes)
    }

    fn remove(&self, group: GroupId) -> Result<bool, StorageError> {
        let mut deletions = self.deletions.lock().unwrap_or_else(PoisonError::into_inner);
        deletions.insert((self.node, group));
        drop(deletions);
        self.inner.remove(group)
    }

    fn copies(&self) -> &dyn StateSnapshots {
        self
    }
}

impl StateSnapshots for PiecewiseState {
    fn rows_after(
        &self,
        group: GroupId,
        after: &[u8],
        _: usize,
    ) -> Result<(Vec<(Bytes, Bytes)>, bool), StorageError> {
        let (mut rows, is_end) = self.inner.copies().rows_after(group, after, PIECE_BYTES)?;
        if is_end && self.is(Sabotage::HalfCopies) {
            rows.pop();
        }
        Ok((rows, is_end))
    }

    fn value_of(&self, group: GroupId, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.inner.copies().value_of(group, key)
    }

    fn applied(&self, group: GroupId) -> Result<(LogIndex, Term), StorageError> {
        let (applied, term) = self.inner.copies().applied(group)?;
        Ok((if self.is(Sabotage::CopiesAhead) { applied.next() } else { applied }, term))
    }

    fn receive(&self, group: GroupId, chunk: &Chunk) -> Result<(), StorageError> {
        if chunk.range.is_none() && self.is(Sabotage::ChangesNotSent) {
            return Ok(());
        }
        self.inner.copies().receive(group, chunk)
    }

    fn install(&self, group: GroupId, cut: &Cut) -> Result<(), StorageError> {
        match self.is(Sabotage::NothingInstalled) {
            true => Ok(()),
            false => self.inner.copies().install(group, cut),
        }
    }

    fn leftovers(&self) -> BTreeSet<GroupId> {
        self.inner.copies().leftovers()
    }

    fn clear(&self, group: GroupId) -> Result<bool, StorageError> {
        self.inner.copies().clear(group)
    }
}
