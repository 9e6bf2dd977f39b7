//! Files in a snapshot: the sender sends only what the receiver lacks.
//!
//! ```text
//! the files as they were at the start ─→ the rows ─→ what was appended since, with the rows that have changed
//! ```
//!
//! Files hold only committed data, so one replica's is a prefix of another's. The receiver names its ends. If a file does not go
//! on from there, it differs, and is sent from its start.
//!
//! Promise: every byte is checked before it leaves.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::ids::GroupId;
use crate::mutation::Mutation;
use crate::ports::files::{self, BLOCK_BYTES, FileEnd, FileEnds, StateFiles};
use crate::ports::{Chunk, StorageError};

/// A file counts at least as this much of a chunk: the receiver syncs each.
const FILE_BYTES_MIN: u64 = 16 << 10;

/// A snapshot fails if the receiver's lag has not shrunk within this many chunks.
const STALLED_CHUNKS_MAX: u32 = 256;

type Rows = Vec<(Bytes, Option<Bytes>)>;

/// The files of one snapshot, on the sender's side.
#[derive(Debug, Default)]
pub(super) struct FileSender {
    /// What the receiver has.
    sent: FileEnds,
    /// Those of them for which there is only its word so far.
    unchecked: BTreeSet<u64>,
    /// What is left to send before the rows; `None` until the files are listed.
    first: Option<FileEnds>,
    changed: BTreeSet<u64>,
    /// The fewest bytes that the receiver has lacked since it was last level, and the chunks since then.
    closest: Option<(u64, u32)>,
}

impl FileSender {
    pub fn to(received: FileEnds) -> Self {
        let unchecked = BTreeSet::from_iter(received.keys().copied());
        Self { sent: received, unchecked, ..Self::default() }
    }

    /// A flush has changed the row with this key.
    pub fn flushed(&mut self, key: &[u8]) {
        self.changed.extend(files::file_of(key).filter(|_| !Mutation::FileTailOmitted.is_on()));
    }

    /// Whether the receiver has all files as they are now, given that [`Self::first_pieces`] has no more.
    pub fn is_level(&self) -> bool {
        self.changed.is_empty()
    }

    /// About `bytes_max` of the files as they were at the first call; nothing once they are sent.
    pub fn first_pieces(
        &mut self,
        group: GroupId,
        store: &dyn StateFiles,
        mut bytes_max: u64,
    ) -> Result<Rows, StorageError> {
        let mut first = match self.first.take() {
            Some(first) => first,
            // The receiver must remove the files that the sender no longer has.
            None => self.sent.clone().into_iter().chain(store.ends(group)?).collect(),
        };
        let mut rows = Vec::new();
        while bytes_max > 0
            && let Some((file, end)) = first.pop_first()
        {
            let now = store.end(group, file)?;
            // One that has appeared since is among the changed ones.
            if now.is_some()
                && self.unchecked.contains(&file)
                && self.sent[&file] == end
                && now != Some(end)
            {
                self.changed.insert(file);
            } else if !self.send(
                (group, file),
                now.and(Some(end)),
                store,
                (&mut rows, &mut bytes_max),
            )? {
                first.insert(file, end);
            }
        }
        self.first = Some(first);
        Ok(rows)
    }

    /// About `bytes_max` of what flushes have added since.
    pub fn later_pieces(
        &mut self,
        group: GroupId,
        store: &dyn StateFiles,
        mut bytes_max: u64,
    ) -> Result<Rows, StorageError> {
        let mut rows = Vec::new();
        while bytes_max > 0
            && let Some(file) = self.changed.pop_first()
        {
            if !self.send(
                (group, file),
                store.end(group, file)?,
                store,
                (&mut rows, &mut bytes_max),
            )? {
                self.changed.insert(file);
            }
        }
        self.check_progress(group, store).map(|()| rows)
    }

    fn check_progress(
        &mut self,
        group: GroupId,
        store: &dyn StateFiles,
    ) -> Result<(), StorageError> {
        let mut lacked = 0;
        for file in &self.changed {
            let stored = |end: Option<FileEnd>| end.map_or(0, |end| end.stored);
            let sent = stored(self.sent.get(file).copied());
            lacked += stored(store.end(group, *file)?).saturating_sub(sent);
        }
        self.closest = match self.closest {
            _ if lacked == 0 => None,
            Some((least, STALLED_CHUNKS_MAX..)) if lacked >= least => {
                let source = "the group appends faster than they are copied".into();
                return Err(StorageError::Io { doing: "copying state files", source });
            }
            Some((least, chunks)) if lacked >= least => Some((least, chunks + 1)),
            _ => Some((lacked, 0)),
        };
        Ok(())
    }

    /// Adds the next piece up to `end`, or the file's removal. Returns whether the receiver has the file then.
    fn send(
        &mut self,
        (group, file): (GroupId, u64),
        end: Option<FileEnd>,
        store: &dyn StateFiles,
        (rows, bytes_left): (&mut Rows, &mut u64),
    ) -> Result<bool, StorageError> {
        let (sent, is_unchecked) = (self.sent.remove(&file), self.unchecked.remove(&file));
        let Some(end) = end else {
            rows.extend(sent.map(|_| (Bytes::copy_from_slice(&files::end_key(file)), None)));
            return Ok(true);
        };
        let from =
            sent.filter(|sent| sent.stored <= end.stored).unwrap_or_else(|| FileEnd::empty(file));
        let range =
            from.stored..end.stored.min((from.stored + *bytes_left).next_multiple_of(BLOCK_BYTES));
        let mut piece =
            if range.is_empty() { Vec::new() } else { store.stored(group, file, range.clone())? };
        let reached = match from.towards(files::mask(group, file), end, &mut piece) {
            Ok(reached) => reached,
            Err(_) if is_unchecked => return Ok(false),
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

/// Follows the chunks of a snapshot, to tell when the rest is what was appended to its files meanwhile. That is exempt from the
/// limit on the rate, or the snapshot of a group that writes faster would never end.
#[derive(Debug, Default)]
pub struct LateAppends {
    has_files: bool,
    has_all_rows: bool,
}

impl LateAppends {
    /// Takes the next chunk.
    pub fn note(&mut self, chunk: &Chunk) {
        self.has_files |= has_files(chunk);
        self.has_all_rows |= chunk.range.as_ref().is_some_and(|range| range.upto.is_none());
    }

    /// Whether later chunks are exempt.
    pub fn have_begun(&self) -> bool {
        self.has_files && self.has_all_rows
    }
}
