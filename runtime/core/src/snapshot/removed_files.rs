//! Removed files: those that a pinned pass has yet to send, although a flush has removed them.
//!
//! ```text
//! a file as of the pin = its durable bytes, through a descriptor that stays open + its pieces in the pin's write buffer
//! ```
//!
//! Promise: no flush waits for a pass, and nothing stays on the disk after a pass or a crash.

use std::collections::BTreeMap;
use std::ops::Bound::Included;
use std::ops::Range;

use bytes::Bytes;

use crate::ports::StateFlush;
use crate::ports::files::{OpenFile, StateFiles, piece_key, piece_of, removed_by};

/// The removed files of one pass.
#[derive(Debug)]
pub(super) struct RemovedFiles {
    /// The pin's write buffer, until it is flushed.
    unflushed: Option<StateFlush>,
    files: BTreeMap<u64, RemovedFile>,
    piece_bytes: usize,
}

#[derive(Debug)]
pub(super) struct RemovedFile {
    /// `None` if the pieces are all of it.
    durable: Option<Box<dyn OpenFile>>,
    /// By their offsets. A flush does not write the pieces of a file that it removes.
    pieces: Vec<(u64, Bytes)>,
}

impl RemovedFiles {
    pub fn new(unflushed: &StateFlush) -> Self {
        Self { unflushed: Some(unflushed.clone()), files: BTreeMap::new(), piece_bytes: 0 }
    }

    /// Keeps the files that `flush` is about to remove, if they are needed and the store can keep them open.
    pub fn before_flush(
        &mut self,
        flush: &StateFlush,
        is_needed: impl Fn(u64) -> bool,
        store: &dyn StateFiles,
    ) {
        for file in removed_by(flush).filter(|file| is_needed(*file)) {
            // A flush that found the disk full comes a second time.
            self.forget(file);
            let pieces = self.unflushed_pieces(file);
            let is_new = pieces.first().is_some_and(|(offset, _)| *offset == 0);
            let durable = if is_new { None } else { store.keep_open(flush.group, file) };
            if is_new || durable.is_some() {
                let removed = RemovedFile { durable, pieces };
                self.piece_bytes += removed.piece_bytes();
                self.files.insert(file, removed);
            }
        }
    }

    fn unflushed_pieces(&self, file: u64) -> Vec<(u64, Bytes)> {
        let (first, last) = (piece_key(file, 0), piece_key(file, u64::MAX));
        let keys = (Included(&first[..]), Included(&last[..]));
        let rows = self.unflushed.iter().flat_map(|buffer| buffer.writes.range::<[u8], _>(keys));
        rows.filter_map(|(key, piece)| Some((piece_of(key)?.1, piece.clone()?))).collect()
    }

    /// The first flush after the pin has all of its write buffer.
    pub fn flushed(&mut self) {
        self.unflushed = None;
    }

    pub fn get(&self, file: u64) -> Option<&RemovedFile> {
        self.files.get(&file)
    }

    /// Frees the space of a file. Returns whether it was kept.
    pub fn forget(&mut self, file: u64) -> bool {
        let Some(removed) = self.files.remove(&file) else { return false };
        self.piece_bytes -= removed.piece_bytes();
        true
    }

    pub fn memory_bytes(&self) -> usize {
        self.piece_bytes
    }
}

impl RemovedFile {
    /// As [`StateFiles::stored`].
    pub fn stored(&self, range: Range<u64>) -> std::io::Result<Vec<u8>> {
        let durable_end = self.pieces.first().map_or(range.end, |(at, _)| range.end.min(*at));
        let mut bytes = match self.durable.as_ref().filter(|_| range.start < durable_end) {
            Some(durable) => durable.read(range.start..durable_end)?,
            None => Vec::new(),
        };
        for (offset, piece) in &self.pieces {
            let within = |at: u64| at.saturating_sub(*offset).min(piece.len() as u64) as usize;
            bytes.extend_from_slice(&piece[within(range.start)..within(range.end)]);
        }
        bytes.resize((range.end - range.start) as usize, 0);
        Ok(bytes)
    }

    fn piece_bytes(&self) -> usize {
        self.pieces.iter().map(|(_, piece)| piece.len()).sum()
    }
}
