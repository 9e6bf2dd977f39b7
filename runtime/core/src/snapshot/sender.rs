//! Sender: what of a group's state is read next for one snapshot.
//!
//! ```text
//! keys:  sent ──────────────┤reached├── not sent yet
//!          × ×   ×  changed by flushes since: sent again, then the cut
//! ```
//!
//! Promise: when a chunk with a cut leaves, the chunks before it and this one hold every row as it was at
//! that moment, provided that each flush in between was reported.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::ids::{GroupId, LogIndex, Term};
use crate::ports::files::{FileEnds, piece_of};
use crate::ports::{Chunk, KeyRange};
use crate::ports::{StateSnapshots, StorageError};
use crate::snapshot::files::FileSender;

#[derive(Debug, Clone, Copy)]
struct Limits {
    /// Bytes of rows in one chunk, never less than one row.
    chunk_bytes: usize,
    /// The same for rows that are sent again. More catches up with a busier group; all of it is read while no
    /// flush goes on.
    changed_bytes: usize,
    /// Most changed keys that are remembered. Beyond, those of the upper half are forgotten, and everything
    /// from there on is read again.
    changed_keys: usize,
}

const LIMITS: Limits =
    Limits { chunk_bytes: 1 << 20, changed_bytes: 4 << 20, changed_keys: 1 << 17 };

/// One snapshot, on the sender's side.
#[derive(Debug)]
pub struct SnapshotSender {
    /// The last key that was sent in order; `None` once all were.
    reached: Option<Bytes>,
    changed: BTreeSet<Bytes>,
    files: FileSender,
    limits: Limits,
}

impl Default for SnapshotSender {
    fn default() -> Self {
        Self::within(LIMITS)
    }
}

impl SnapshotSender {
    fn within(limits: Limits) -> Self {
        Self {
            reached: Some(Bytes::new()),
            changed: BTreeSet::new(),
            files: FileSender::default(),
            limits,
        }
    }

    /// For a receiver that has these files already.
    pub fn to(received: FileEnds) -> Self {
        Self { files: FileSender::to(received), ..Self::default() }
    }

    /// A flush has made new values of `keys` durable.
    pub fn flushed<'a>(&mut self, keys: impl Iterator<Item = &'a (impl AsRef<[u8]> + 'a)>) {
        let reached = self.reached.as_deref();
        let keys = keys.map(AsRef::as_ref).filter(|key| piece_of(key).is_none());
        let keys = keys.inspect(|key| self.files.flushed(key));
        let sent = keys.filter(|key| reached.is_none_or(|reached| *key <= reached));
        self.changed.extend(sent.map(Bytes::copy_from_slice));
        if self.changed.len() > self.limits.changed_keys
            && let Some(middle) = self.changed.iter().nth(self.limits.changed_keys / 2).cloned()
        {
            self.changed.split_off(&middle);
            self.reached = self.changed.last().cloned();
        }
    }

    /// Reads the next chunk, and the moment that it shows if it is the last one. To be called between two
    /// flushes.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn next(
        &mut self,
        group: GroupId,
        store: &dyn StateSnapshots,
    ) -> Result<(Chunk, Option<(LogIndex, Term)>), StorageError> {
        if let Some(files) = store.files() {
            let rows = self.files.first_pieces(group, files, self.limits.chunk_bytes as u64)?;
            if !rows.is_empty() {
                return Ok((Chunk { rows, ..Chunk::default() }, None));
            }
        }
        let chunk = match self.reached.take() {
            Some(after) => self.next_in_order(group, store, after)?,
            None => self.next_changed(group, store)?,
        };
        let is_last = self.reached.is_none() && self.changed.is_empty() && self.files.is_level();
        let cut = is_last.then(|| store.applied(group)).transpose()?;
        Ok((chunk, cut))
    }

    fn next_in_order(
        &mut self,
        group: GroupId,
        store: &dyn StateSnapshots,
        after: Bytes,
    ) -> Result<Chunk, StorageError> {
        let (rows, is_end) = store.rows_after(group, &after, self.limits.chunk_bytes)?;
        let upto = rows.last().map(|(key, _)| key.clone()).filter(|_| !is_end);
        self.reached.clone_from(&upto);
        let range = KeyRange { after, upto };
        let rows = rows.into_iter().map(|(key, value)| (key, Some(value))).collect();
        Ok(Chunk { range: Some(range), rows, cut: None })
    }

    fn next_changed(
        &mut self,
        group: GroupId,
        store: &dyn StateSnapshots,
    ) -> Result<Chunk, StorageError> {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        if let Some(files) = store.files() {
            rows = self.files.later_pieces(group, files, self.limits.changed_bytes as u64)?;
        }
        while bytes < self.limits.changed_bytes
            && let Some(key) = self.changed.pop_first()
        {
            let value = store.value_of(group, &key)?;
            bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
            rows.push((key, value));
        }
        Ok(Chunk { range: None, rows, cut: None })
    }
}

#[cfg(test)]
mod tests;
