//! The state's ports: the durable state of all groups, each group's write buffer, and snapshots.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::ids::{GroupId, LogIndex, Term};
use crate::ports::files::StateFiles;
use crate::ports::state_machine::State;
use crate::ports::{Chunk, Cut, StorageError};

/// How a state goes on with one voter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Jump {
    /// The last entry that the state must have applied.
    pub from: LogIndex,
    /// Where its log begins afterwards.
    pub cut: Cut,
    /// The mark's key and value.
    pub row: (Bytes, Bytes),
}

/// The durable state of every group's state machine on a node.
pub trait StateStore: Send + Sync {
    /// Opens a group's state: durable base plus an empty write buffer. A group that has no state yet
    /// starts empty with applied index 0.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] or [`StorageError::Io`].
    fn open(&self, group: GroupId) -> Result<Box<dyn GroupState>, StorageError>;

    /// Makes the write buffers of many groups and their applied indexes durable, in one atomic
    /// transaction (AP-8). Blocks for the sync. Flushing the same buffer twice is harmless. Returns how
    /// many applied indexes were found damaged, and written anew.
    ///
    /// # Errors
    /// [`StorageError::Full`]: nothing was written, and [`Self::flush_part`] may find room. [`StorageError::Corrupt`]: nothing was
    /// committed, and the other groups' buffers may be flushed again. After any other error nothing may be
    /// assumed durable, and the store is poisoned.
    fn flush(&self, flushes: &[StateFlush]) -> Result<usize, StorageError>;

    /// Does one bounded transaction towards the flush of one buffer of any size. Returns whether more are needed. After a
    /// crash between two calls, the group opens with all of the buffer or with none of it. No snapshot of the group's state may
    /// be read in between.
    ///
    /// # Errors
    /// As for [`StateStore::flush`]. After [`StorageError::Full`] the call may be repeated.
    fn flush_part(&self, flush: &StateFlush) -> Result<bool, StorageError> {
        self.flush(std::slice::from_ref(flush)).map(|_| false)
    }

    /// Deletes a piece of a group's state, durably; returns whether there is more. The group must not be open,
    /// and cannot be opened in between.
    ///
    /// # Errors
    /// As for [`StateStore::flush`].
    fn remove(&self, group: GroupId) -> Result<bool, StorageError>;

    /// Does one bounded step towards the digests of open groups, or the [masks](super::files::mask) of their files. Returns false if there is
    /// nothing to do, or if the cluster version or the disk's room do not allow it yet.
    ///
    /// # Errors
    /// As for [`StateStore::flush`].
    fn build_digests(&self) -> Result<bool, StorageError> {
        Ok(false)
    }

    /// How many open groups have rows that no digest covers yet, or files without their mask. Never blocks.
    fn groups_without_digest(&self) -> usize {
        0
    }

    /// The damage that opens and writes have gone past since the last call: once for each open group, and for each of its files.
    /// Never blocks.
    fn take_damage(&self) -> Vec<(GroupId, StorageError)> {
        Vec::new()
    }

    /// The same state, as snapshots for other nodes.
    fn copies(&self) -> &dyn StateSnapshots;
}

/// Reads and installs snapshots of groups' durable state. Every call may block; none is made while a flush of the
/// same store goes on. Keys are those of [`State`], the runtime's own included.
pub trait StateSnapshots {
    /// Rows of `group` with keys after `after`, ascending, and whether they are the last: a row more than
    /// reaches `bytes_max` at most.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] or [`StorageError::Io`].
    fn rows_after(
        &self,
        group: GroupId,
        after: &[u8],
        bytes_max: usize,
    ) -> Result<(Vec<(Bytes, Bytes)>, bool), StorageError>;

    /// The durable value of one key.
    ///
    /// # Errors
    /// As for [`StateSnapshots::rows_after`].
    fn value_of(&self, group: GroupId, key: &[u8]) -> Result<Option<Bytes>, StorageError>;

    /// The entry up to which the durable state of `group` holds everything, and its term.
    ///
    /// # Errors
    /// As for [`StateSnapshots::rows_after`].
    fn applied(&self, group: GroupId) -> Result<(LogIndex, Term), StorageError>;

    /// The durable applied index, also in the middle of a flush in parts.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] if the state cannot say where it is, and so cannot receive a snapshot before it is removed.
    fn applied_index(&self, group: GroupId) -> Result<LogIndex, StorageError> {
        self.applied(group).map(|(index, _)| index)
    }

    /// Makes part of a snapshot durable, beside the state of `group` and without a change to it. Before the first
    /// part, what an earlier snapshot left must have been cleared.
    ///
    /// # Errors
    /// As for [`StateStore::flush`].
    fn receive(&self, group: GroupId, chunk: &Chunk) -> Result<(), StorageError>;

    /// Puts the snapshot that was received in the place of the group's state, durably and at once. The group must
    /// not be open.
    ///
    /// # Errors
    /// As for [`StateStore::flush`].
    fn install(&self, group: GroupId, cut: &Cut) -> Result<(), StorageError>;

    /// Adds the jump's row to the group's state and moves it to the jump's cut, durably and at once. Returns false, and does
    /// nothing, unless the state is whole and ends where the jump begins. The group must not be open.
    ///
    /// # Errors
    /// As for [`StateStore::flush`].
    fn jump(&self, group: GroupId, jump: &Jump) -> Result<bool, StorageError> {
        let _ = (group, jump);
        Ok(false)
    }

    /// The state files, if this store has any. Their [pieces](crate::ports::files) are rows of chunks and of write buffers.
    fn files(&self) -> Option<&dyn StateFiles> {
        None
    }

    /// The open groups that have rows beside their state: of a snapshot, or of the state that one has replaced.
    fn leftovers(&self) -> BTreeSet<GroupId>;

    /// Deletes some of these rows. Returns whether there may be more.
    ///
    /// # Errors
    /// As for [`StateStore::flush`].
    fn clear(&self, group: GroupId) -> Result<bool, StorageError>;
}

/// One group's state as its applier sees it: the durable base under a frozen and an active buffer.
pub trait GroupState: State + Send {
    /// The last applied index and its term, buffered or durable.
    fn applied(&self) -> (LogIndex, Term);

    /// The applied index that the durable base has reached.
    fn durable_applied(&self) -> LogIndex;

    /// Set from the installation of a snapshot until the next flush: the log may not have been notified yet that it
    /// begins behind the cut.
    fn cut(&self) -> Option<Cut> {
        None
    }

    /// Reads the durable applied index again, which no read of a row does. May block.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] or [`StorageError::Io`].
    fn check_applied(&self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Bytes of a state file that a flush has made durable, as they are stored.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] if they are not there, or [`StorageError::Io`].
    fn stored_file(&self, file: u64, range: Range<u64>) -> Result<Vec<u8>, StorageError> {
        let source = format!("this state has no files, so not {range:?} of {file}").into();
        Err(StorageError::Io { doing: "reading a state file", source })
    }

    /// See [`StateFiles::report_plain`](super::files::StateFiles::report_plain).
    ///
    /// # Errors
    /// As there.
    fn report_plain(&self, _block: super::files::Block) -> Result<bool, StorageError> {
        Ok(false)
    }

    /// Records that everything up to `index` is applied, in the active buffer.
    fn set_applied(&mut self, index: LogIndex, term: Term);

    /// Starts a unit of work: `rollback` returns to here. Ends the unit before.
    fn begin(&mut self);

    /// Undoes every write since the last `begin`: a command was rejected or failed.
    fn rollback(&mut self);

    /// Bytes in the active buffer.
    fn buffered_bytes(&self) -> usize;

    /// Freezes the active buffer for a flush; `None` while an earlier one is still being flushed or
    /// when nothing was applied since.
    fn freeze(&mut self) -> Option<StateFlush>;

    /// A copy of the active buffer, between two entries, and the index that the flushes so far reach. `None` if this state
    /// cannot make one.
    fn unflushed(&self) -> Option<(LogIndex, StateFlush)> {
        None
    }

    /// Tells that the frozen buffer is durable: reads go to the base again.
    fn flushed(&mut self);
}

/// A key in a write buffer. Most are short, and need no allocation: neither to keep nor to compare.
pub type BufferedKey = smallvec::SmallVec<[u8; 40]>;

/// A frozen write buffer: what one group adds to one flush. A cheap clone.
#[derive(Debug, Clone)]
pub struct StateFlush {
    /// The group.
    pub group: GroupId,
    /// The applied index that the writes bring the state to.
    pub applied: LogIndex,
    /// The term of the entry at `applied`.
    pub applied_term: Term,
    /// Key to value, or `None` for a deletion; ascending by key.
    pub writes: Arc<std::collections::BTreeMap<BufferedKey, Option<Bytes>>>,
    /// Whether the state files that it appends to may leave the page cache, because nobody is likely to read them here.
    pub is_unread: bool,
}
