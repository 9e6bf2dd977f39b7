//! Files: reads of a group's state files that keep the disk away from its commands.
//!
//! ```text
//! what is durable here ─ a blocking thread ─┐
//! the rest, mostly in memory ─ a query ─────┴→ the caller
//! ```

use std::sync::{Arc, Weak};

use bytes::Bytes;
use polyraft_core::apply::feed::Cursor;
use polyraft_core::apply::files::{FileAnswer, FileQuery};
use polyraft_core::error::ReadError;
use polyraft_core::ids::{GroupId, LogIndex};
use polyraft_core::limits::STATE_VALUE_BYTES_MAX;
use polyraft_core::ports::files::{Block, DATA_BYTES, StateFiles};
use polyraft_core::wire::ORDINAL_MAX;
use polyraft_core::wire::message::Freshness;
use prost::Message;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use crate::group_handle::GroupHandle;

/// Reads that wait for a node's disk at once.
const READS_MAX: usize = 16;

/// Reads the durable files of one node.
pub(crate) struct FileReader {
    store: Arc<dyn StateFiles + Send>,
    turns: Arc<Semaphore>,
}

impl FileReader {
    pub fn new(store: Arc<dyn StateFiles + Send>) -> Self {
        Self { store, turns: Arc::new(Semaphore::new(READS_MAX)) }
    }

    /// `None` after any failure: the query that follows meets it too, if it is one, and has the damage repaired.
    async fn read(&self, file: (GroupId, u64), asked: (u64, usize)) -> Option<Bytes> {
        let (store, turn) = (self.store.clone(), self.turns.clone().acquire_owned().await.ok()?);
        let read = move || {
            let _turn = turn;
            store.read_own(file, asked).ok()?
        };
        tokio::task::spawn_blocking(read).await.ok()?
    }

    /// Whether a block is sound in itself, and from before checksums named their group.
    async fn is_unmasked(&self, group: GroupId, block: Block) -> Option<bool> {
        let (store, turn) = (self.store.clone(), self.turns.clone().acquire_owned().await.ok()?);
        let read = move || {
            let (end, _turn) = (store.end(group, block.file).ok()??, turn);
            let stored = store.stored(group, block.file, block.span(end)?).ok()?;
            block.is_plain(group, end, &stored)
        };
        tokio::task::spawn_blocking(read).await.ok()?
    }
}

impl GroupHandle {
    /// Reads a [state file](crate::State::append_to_file) from `position` on: `bytes_max` bytes, or up to its end, and 16 MiB at
    /// most. `None` if there is no such file. The state is as new as that of [`GroupHandle::read_stale`].
    ///
    /// With a replica on this node, the group's commands do not wait for the disk meanwhile. Without one, another node reads the
    /// file between two of them.
    ///
    /// # Errors
    /// See [`ReadError`]. After [`ReadError::Damaged`] this node repairs the file from its peers, so a later read may succeed.
    ///
    /// # Cancellation
    /// Dropping the future is safe.
    ///
    /// # Examples
    /// Follow a file as it grows:
    ///
    /// ```
    /// # async fn run(group: polyraft::GroupHandle) -> Result<(), polyraft::ReadError> {
    /// let mut position = 0;
    /// loop {
    ///     let applied = group.status().applied; // Before the read, so that no append is missed.
    ///     let data = group.read_file(1, position, 1 << 20).await?.unwrap_or_default();
    ///     position += data.len() as u64;
    ///     if data.is_empty() {
    ///         group.applied_after(applied).await?;
    ///     }
    /// }
    /// # }
    /// ```
    pub async fn read_file(
        &self,
        file: u64,
        position: u64,
        bytes_max: usize,
    ) -> Result<Option<Bytes>, ReadError> {
        let (group, deadline, began) = (self.id(), self.deadline, Instant::now());
        let (bytes_max, timed_out) =
            (bytes_max.min(STATE_VALUE_BYTES_MAX), ReadError::TimedOut { group, deadline });
        let durable = match self.files.as_ref().and_then(Weak::upgrade).filter(|_| self.is_here()) {
            Some(files) => {
                self.group.cell().inspect(|cell| cell.note_file_read());
                let block = Block::new(file, position / DATA_BYTES);
                let checked = timeout(deadline, self.check_is_own(&files, block)).await;
                checked.map_err(|_| timed_out.clone())??;
                timeout(deadline, files.read((group, file), (position, bytes_max))).await
            }
            None => Ok(None),
        };
        let durable = durable.map_err(|_| timed_out.clone())?.unwrap_or_default();
        let (position, bytes_max) =
            (position + durable.len() as u64, (bytes_max - durable.len()) as u64);
        let query = FileQuery { file: Some(file), position, bytes_max }.encode_to_vec().into();
        let answer = self
            .group
            .read(query, Freshness::Feed(LogIndex::ZERO), deadline.saturating_sub(began.elapsed()))
            .await;
        let answer = answer.map_err(|error| {
            if matches!(error, ReadError::TimedOut { .. }) { timed_out } else { error }
        })?;
        let answer = FileAnswer::decode(answer)
            .map_err(|error| ReadError::Query { group, what: error.to_string() })?;
        Ok(answer.data.map(|rest| match (durable.is_empty(), rest.is_empty()) {
            (true, _) => rest,
            (_, true) => durable,
            _ => [durable, rest].concat().into(),
        }))
    }

    /// Only its file's end ties an unmasked block to this group. While a repair works back from there, the rest of the file may
    /// be another group's.
    async fn check_is_own(&self, files: &FileReader, block: Block) -> Result<(), ReadError> {
        let (group, Some(cell)) = (self.id(), self.group.cell()) else { return Ok(()) };
        if cell.is_repairing_behind(block) && files.is_unmasked(group, block).await == Some(true) {
            let what = format!("{block} cannot be trusted until the end of its file is repaired");
            return Err(ReadError::Damaged { group, what });
        }
        Ok(())
    }

    /// Waits until an entry after `index` is applied, for long polls. Returns false if there was none within the handle's
    /// deadline, or a minute. The state machine is not asked anything.
    ///
    /// # Errors
    /// See [`ReadError`]; never [`ReadError::TimedOut`].
    ///
    /// # Cancellation
    /// Dropping the future is safe.
    ///
    /// # Examples
    /// See [`GroupHandle::read_file`].
    pub async fn applied_after(&self, index: LogIndex) -> Result<bool, ReadError> {
        let next = Freshness::Feed(LogIndex::new(index.get().min(ORDINAL_MAX - 1) + 1));
        match self.group.read(Cursor::default().encode_to_vec().into(), next, self.deadline).await {
            Err(ReadError::TimedOut { .. }) => Ok(false),
            answer => answer.map(|_| true),
        }
    }
}
