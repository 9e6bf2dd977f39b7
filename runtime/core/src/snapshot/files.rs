//! Files in a snapshot: the sender sends only what the receiver lacks.
//!
//! Files hold only committed data, so one replica's is a prefix of another's. The receiver names its ends. If a file does not go
//! on from there, it differs, and is sent from its start.
//!
//! Promise: every byte is checked before it leaves.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;

use super::removed_files::{RemovedFile, RemovedFiles};
use crate::ids::GroupId;
use crate::ports::files::{self, BLOCK_BYTES, FileEnd, FileEnds, StateFiles};
use crate::ports::{Chunk, StorageError};

/// A file counts at least as this much of a chunk: the receiver syncs each.
const FILE_BYTES_MIN: u64 = 16 << 10;

type Rows = Vec<(Bytes, Option<Bytes>)>;

/// The files of one snapshot, on the sender's side.
#[derive(Debug, Default)]
pub(super) struct FileSender {
    /// What the receiver has.
    sent: FileEnds,
    /// Those of them for which there is only its word so far.
    unchecked: BTreeSet<u64>,
    /// The end that each file has yet to reach in this pass; `None` removes it.
    targets: BTreeMap<u64, Option<FileEnd>>,
}

/// Where one file is read.
struct Source<'a> {
    group: GroupId,
    file: u64,
    store: &'a dyn StateFiles,
    kept: Option<&'a RemovedFile>,
}

impl Source<'_> {
    fn stored(&self, range: Range<u64>) -> Result<Vec<u8>, StorageError> {
        let Self { group, file, store, kept } = *self;
        match kept {
            Some(kept) => kept.stored(range).map_err(|error| files::damage(group, file, error)),
            None => store.stored(group, file, range),
        }
    }
}

impl FileSender {
    pub fn to(received: FileEnds) -> Self {
        let unchecked = BTreeSet::from_iter(received.keys().copied());
        Self { sent: received, unchecked, ..Self::default() }
    }

    /// The receiver is to have exactly these files.
    pub fn begin_pass(&mut self, ends: FileEnds) {
        self.targets = self.sent.keys().map(|file| (*file, None)).collect();
        self.targets.extend(ends.into_iter().map(|(file, end)| (file, Some(end))));
        self.targets.retain(|file, end| self.sent.get(file) != end.as_ref());
    }

    /// Whether this pass has sent all files.
    pub fn is_done(&self) -> bool {
        self.targets.is_empty()
    }

    /// Whether this pass has yet to send bytes of `file`.
    pub fn needs(&self, file: u64) -> bool {
        matches!(self.targets.get(&file), Some(Some(_)))
    }

    /// Adds about `bytes_max` of them to `rows`. Returns false if one was removed before it was sent, and is not in `removed`.
    pub fn add_pieces(
        &mut self,
        group: GroupId,
        (store, mut removed): (&dyn StateFiles, Option<&mut RemovedFiles>),
        rows: &mut Rows,
        mut bytes_max: u64,
    ) -> Result<bool, StorageError> {
        let mut has_all = true;
        while bytes_max > 0
            && let Some((file, target)) = self.targets.pop_first()
        {
            let kept = removed.as_ref().and_then(|it| it.get(file));
            let end = if kept.is_some() { target } else { store.end(group, file)?.and(target) };
            has_all &= end == target;
            let source = Source { group, file, store, kept };
            let is_sent = self.send(&source, end, rows, &mut bytes_max);
            let mut forget = || removed.as_mut().is_some_and(|it| it.forget(file));
            match is_sent {
                Ok(true) => _ = forget(),
                // The damage of a removed file is not the state's. It counts as gone.
                Err(error) if !forget() => return Err(error),
                Ok(false) | Err(_) => _ = self.targets.insert(file, end),
            }
        }
        Ok(has_all)
    }

    /// Adds the next piece up to `end`, or the file's removal. Returns whether the receiver has the file then.
    fn send(
        &mut self,
        source: &Source,
        end: Option<FileEnd>,
        rows: &mut Rows,
        bytes_left: &mut u64,
    ) -> Result<bool, StorageError> {
        let Source { group, file, .. } = *source;
        let (sent, is_unchecked) = (self.sent.get(&file).copied(), self.unchecked.remove(&file));
        let Some(end) = end else {
            self.sent.remove(&file);
            rows.extend(sent.map(|_| (Bytes::copy_from_slice(&files::end_key(file)), None)));
            return Ok(true);
        };
        let from =
            sent.filter(|sent| sent.stored <= end.stored).unwrap_or_else(|| FileEnd::empty(file));
        let range =
            from.stored..end.stored.min((from.stored + *bytes_left).next_multiple_of(BLOCK_BYTES));
        let mut piece = if range.is_empty() { Vec::new() } else { source.stored(range)? };
        let reached = match from.towards(files::mask(group, file), end, &mut piece) {
            Ok(reached) => reached,
            Err(_) if is_unchecked => {
                self.sent.remove(&file);
                return Ok(false);
            }
            Err(block) => return Err(StorageError::BadBlock { group, file, block }),
        };
        self.sent.insert(file, reached);
        if !piece.is_empty() {
            *bytes_left = bytes_left.saturating_sub((piece.len() as u64).max(FILE_BYTES_MIN));
            rows.push((
                Bytes::copy_from_slice(&files::piece_key(file, from.stored)),
                Some(piece.into()),
            ));
        }
        Ok(reached == end)
    }
}

/// Whether a chunk has a piece of a file, or the row of one.
pub fn has_files(chunk: &Chunk) -> bool {
    chunk
        .rows
        .iter()
        .any(|(key, _)| files::file_of(key).is_some() || files::piece_of(key).is_some())
}

/// Follows the chunks of a snapshot, to tell when the rest is what the group has written meanwhile. That is exempt from the
/// limit on the rate, or the snapshot of a group that writes faster would never end.
#[derive(Debug, Default)]
pub struct LateAppends {
    has_all_rows: bool,
    /// The chunks up to and including the last one of the first pass.
    early_chunks: u64,
}

impl LateAppends {
    /// Takes the next chunk.
    pub fn note(&mut self, chunk: &Chunk) {
        self.early_chunks += u64::from(!self.has_all_rows);
        self.has_all_rows |= chunk.range.as_ref().is_some_and(|range| range.upto.is_none());
    }

    /// Whether the chunk with this number, from 0 on, is exempt. A sender reads ahead of what it sends.
    pub fn is_exempt(&self, chunk: u64) -> bool {
        self.has_all_rows && chunk >= self.early_chunks
    }

    /// Whether later chunks are exempt.
    pub fn have_begun(&self) -> bool {
        self.has_all_rows
    }
}
