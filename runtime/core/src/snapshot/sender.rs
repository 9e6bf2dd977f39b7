//! Sender: what of a group's state is read next for one snapshot or backup.
//!
//! ```text
//! first pass: all that stays unchanged ─→ next pass: what has changed during the one before ─→ …
//! ```
//!
//! A pass may be *pinned* to one entry. It then sends files up to their ends at that entry. It keeps the old value of each unread
//! row that a flush overwrites, and each unsent file that one removes. So it ends, and is exact, however fast the group writes.
//!
//! Promise: when a pass ends with a cut, all chunks so far hold every row as it was at that entry, provided that each flush in
//! between was reported.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::files::FileSender;
use super::key_set::KeySet;
use super::removed_files::RemovedFiles;
use crate::ids::{GroupId, LogIndex, Term};
use crate::mutation::Mutation;
use crate::ports::files::{FileEnd, FileEnds, file_of, piece_of};
use crate::ports::{Chunk, KeyRange, StateFlush, StateSnapshots, StorageError};

#[derive(Debug, Clone, Copy)]
struct Limits {
    /// Bytes of rows in one chunk, never less than one row.
    chunk_bytes: usize,
    /// The same for rows that are sent again. All of them are read while no flush goes on.
    changed_bytes: usize,
    /// Most changed keys that are remembered one by one.
    changed_keys: usize,
}

const LIMITS: Limits =
    Limits { chunk_bytes: 1 << 20, changed_bytes: 4 << 20, changed_keys: 1 << 18 };
/// Passes after which a snapshot fails. One that stays pinned is the last, or has half the size of the one before.
const PASSES_MAX: u32 = 64;
/// Charged for a key or a row in memory, beside a row's bytes.
const ROW_BYTES: usize = 128;

/// How far a pass is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PassState {
    /// More chunks follow.
    Open,
    /// It has ended, with rows of different moments.
    Inexact,
    /// It has ended with the state as of this entry.
    Cut(LogIndex, Term),
}

/// One snapshot, on the sender's side.
#[derive(Debug)]
pub struct SnapshotSender {
    /// The keys that this pass has yet to read.
    unread: KeySet,
    /// The keys that flushes have changed since it began.
    changed: KeySet,
    files: FileSender,
    pin: Option<Pin>,
    lost_pin: Option<&'static str>,
    is_in_pass: bool,
    passes: u32,
    /// The amounts that this pass and the one before have read.
    pass_bytes: usize,
    earlier_pass_bytes: usize,
    limits: Limits,
}

/// The entry that a pass shows.
#[derive(Debug)]
struct Pin {
    entry: (LogIndex, Term),
    /// The unread rows that differ from the durable ones.
    rows: BTreeMap<Bytes, Option<Bytes>>,
    bytes: usize,
    removed: RemovedFiles,
}

impl Default for SnapshotSender {
    fn default() -> Self {
        Self::within(LIMITS)
    }
}

impl SnapshotSender {
    fn within(limits: Limits) -> Self {
        Self {
            unread: KeySet::all(),
            changed: KeySet::default(),
            files: FileSender::default(),
            pin: None,
            lost_pin: None,
            is_in_pass: false,
            passes: 0,
            pass_bytes: 0,
            earlier_pass_bytes: 0,
            limits,
        }
    }

    /// For a receiver that has these files already.
    pub fn to(received: FileEnds) -> Self {
        Self { files: FileSender::to(received), ..Self::default() }
    }

    /// This flush is next. Without this call, a pass that needs what it overwrites or removes loses its pin.
    pub fn before_flush(&mut self, flush: &StateFlush, store: &dyn StateSnapshots) {
        if let Some((pin, files)) = self.pin.as_mut().zip(store.files()) {
            pin.removed.before_flush(flush, |file| self.files.needs(file), files);
        }
        for key in flush.writes.keys() {
            if self.needs_old_value(key) {
                match store.value_of(flush.group, key) {
                    Ok(value) => self.keep(key, value),
                    Err(_) => self.lose_pin("a row cannot be read"),
                }
            }
        }
    }

    /// A flush has made new values of `keys` durable.
    pub fn flushed<'a>(&mut self, keys: impl Iterator<Item = &'a (impl AsRef<[u8]> + 'a)>) {
        self.pin.iter_mut().for_each(|pin| pin.removed.flushed());
        for key in keys.map(AsRef::as_ref).filter(|key| piece_of(key).is_none()) {
            if self.needs_old_value(key) {
                self.lose_pin("an unread row was overwritten");
            }
            self.changed.insert(key);
        }
        while self.changed.single.len() > self.limits.changed_keys {
            self.changed.coarsen();
        }
    }

    fn lose_pin(&mut self, why: &'static str) {
        if self.pin.take().is_some() {
            self.lost_pin = Some(why);
        }
    }

    /// Why a pass has lost its pin since the last call, if one has.
    pub fn take_lost_pin(&mut self) -> Option<&'static str> {
        self.lost_pin.take()
    }

    fn needs_old_value(&self, key: &[u8]) -> bool {
        self.pin.as_ref().is_some_and(|pin| !pin.rows.contains_key(key))
            && piece_of(key).is_none()
            && self.unread.contains(key)
            && !Mutation::PinnedRowsOverwritten.is_on()
    }

    fn keep(&mut self, key: &[u8], value: Option<Bytes>) {
        let Some(pin) = &mut self.pin else { return };
        let key = Bytes::copy_from_slice(key);
        pin.bytes += ROW_BYTES + row_bytes(&key, &value);
        self.unread.single.insert(key.clone());
        pin.rows.insert(key, value);
    }

    /// About what [`Self::free_memory`] can free.
    pub fn memory_bytes(&self) -> usize {
        let pinned = self.pin.as_ref().map_or(0, |pin| pin.bytes + pin.removed.memory_bytes());
        self.changed.single.len() * ROW_BYTES + pinned
    }

    /// Frees some of its memory. More rows are read again then, or the pass loses its pin.
    pub fn free_memory(&mut self) {
        match self.changed.single.is_empty() {
            true => self.lose_pin("the rows that have changed meanwhile take too much memory"),
            false => self.changed.coarsen(),
        }
    }

    /// Begins a pass, which takes over what an open one has not read. To be called between two flushes.
    ///
    /// With `unflushed`, a write buffer on top of the durable state, it is pinned to that buffer's entry. It may be read only
    /// once that entry is durable: files come from the disk.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn begin_pass(
        &mut self,
        group: GroupId,
        unflushed: Option<&StateFlush>,
        store: &dyn StateSnapshots,
    ) -> Result<(), StorageError> {
        let ends = store.files().map(|files| files.ends(group));
        let mut ends = ends.transpose()?.unwrap_or_default();
        self.unread.merge(std::mem::take(&mut self.changed));
        self.pin = unflushed.map(|it| Pin {
            entry: (it.applied, it.applied_term),
            rows: BTreeMap::new(),
            bytes: 0,
            removed: RemovedFiles::new(it),
        });
        let writes = unflushed.into_iter().flat_map(|it| it.writes.iter());
        for (key, value) in writes.filter(|(key, _)| piece_of(key).is_none()) {
            match (file_of(key), value) {
                (Some(file), Some(row)) => {
                    _ = ends.insert(file, FileEnd::decode(group, file, row)?)
                }
                (Some(file), None) => _ = ends.remove(&file),
                (None, _) => {}
            }
            self.keep(key, value.clone());
        }
        if self.passes == 0 || !Mutation::FileTailOmitted.is_on() {
            self.files.begin_pass(ends);
        }
        self.earlier_pass_bytes = std::mem::take(&mut self.pass_bytes);
        self.passes += 1;
        self.is_in_pass = true;
        Ok(())
    }

    /// Reads the next chunk of the pass that was begun. To be called between two flushes.
    ///
    /// # Errors
    /// The state cannot be read.
    pub fn next_of_pass(
        &mut self,
        group: GroupId,
        store: &dyn StateSnapshots,
    ) -> Result<(Chunk, PassState), StorageError> {
        let mut chunk = Chunk::default();
        if let Some(files) = store.files() {
            let bytes_max = self.limits.chunk_bytes as u64;
            let removed = self.pin.as_mut().map(|pin| &mut pin.removed);
            if !self.files.add_pieces(group, (files, removed), &mut chunk.rows, bytes_max)? {
                self.lose_pin("a removed file could not be kept open or read; is the limit of open files low?");
            }
        }
        match self.unread.after.clone() {
            Some(after) if chunk.rows.is_empty() => chunk = self.read_range(group, store, after)?,
            None if self.files.is_done() => self.read_single(group, store, &mut chunk)?,
            _ => {}
        }
        self.pass_bytes += chunk.rows.iter().map(|(key, it)| row_bytes(key, it)).sum::<usize>();
        self.is_in_pass = !self.unread.is_empty() || !self.files.is_done();
        if self.is_in_pass {
            return Ok((chunk, PassState::Open));
        }
        let (index, term) = match self.pin.take() {
            Some(pin) => pin.entry,
            None if self.changed.is_empty() => store.applied(group)?,
            None => return Ok((chunk, PassState::Inexact)),
        };
        Ok((chunk, PassState::Cut(index, term)))
    }

    /// Reads the next chunk of a snapshot that begins its own passes, and the entry that it shows if it is the last one. To be
    /// called between two flushes.
    ///
    /// # Errors
    /// The state cannot be read, or one pass after the other has lost its pin.
    pub fn next(
        &mut self,
        group: GroupId,
        store: &dyn StateSnapshots,
    ) -> Result<(Chunk, Option<(LogIndex, Term)>), StorageError> {
        if !self.is_in_pass {
            if self.passes >= PASSES_MAX {
                let source = "the group replaces its data faster than it is copied".into();
                return Err(StorageError::Io { doing: "reading a snapshot", source });
            }
            // A pinned first pass would keep all that is written during the longest one.
            let entry = (self.passes > 0).then(|| store.applied(group)).transpose()?;
            let durable = entry.map(|(applied, applied_term)| StateFlush {
                group,
                applied,
                applied_term,
                writes: Default::default(),
                is_unread: false,
            });
            self.begin_pass(group, durable.as_ref(), store)?;
        }
        let (chunk, state) = self.next_of_pass(group, store)?;
        // The shorter the last pass, the less log the receiver needs afterwards.
        let gains = self.limits.changed_bytes..self.earlier_pass_bytes / 2;
        let goes_on = gains.contains(&self.pass_bytes) && !self.changed.is_empty();
        Ok(match state {
            PassState::Cut(index, term) if !goes_on => (chunk, Some((index, term))),
            _ => (chunk, None),
        })
    }

    /// Leaves out the rows that will be sent later anyway. So a pass with a limited rate never chases the group's writers.
    fn read_range(
        &mut self,
        group: GroupId,
        store: &dyn StateSnapshots,
        after: Bytes,
    ) -> Result<Chunk, StorageError> {
        let has_all_changed = self.changed.after.as_ref().is_some_and(|from| *from <= after);
        let (mut rows, is_end) = match self.pin.is_none() && has_all_changed {
            true => (Vec::new(), true),
            false => store.rows_after(group, &after, self.limits.chunk_bytes)?,
        };
        let upto = rows.last().map(|(key, _)| key.clone()).filter(|_| !is_end);
        self.unread.after.clone_from(&upto);
        rows.retain(|(key, _)| match &self.pin {
            Some(pin) => !pin.rows.contains_key(key),
            None => !self.changed.contains(key),
        });
        let rows = rows.into_iter().map(|(key, value)| (key, Some(value))).collect();
        Ok(Chunk { range: Some(KeyRange { after, upto }), rows, cut: None })
    }

    fn read_single(
        &mut self,
        group: GroupId,
        store: &dyn StateSnapshots,
        chunk: &mut Chunk,
    ) -> Result<(), StorageError> {
        let mut bytes = 0;
        while bytes < self.limits.changed_bytes
            && let Some(key) = self.unread.single.pop_first()
        {
            let kept = self.pin.as_mut().and_then(|pin| {
                let value = pin.rows.remove(&key)?;
                pin.bytes -= ROW_BYTES + row_bytes(&key, &value);
                Some(value)
            });
            let value = kept.map_or_else(|| store.value_of(group, &key), Ok)?;
            bytes += row_bytes(&key, &value);
            chunk.rows.push((key, value));
        }
        Ok(())
    }
}

fn row_bytes(key: &Bytes, value: &Option<Bytes>) -> usize {
    key.len() + value.as_ref().map_or(0, Bytes::len)
}

#[cfg(test)]
mod tests;
