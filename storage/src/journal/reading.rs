//! Reading: a group's entries, from records and cold rows, beside the writer and its garbage collection.
//!
//! Promise: every entry is checked, by its checksum, index and term.

use std::collections::BTreeMap;
use std::ops::Range;

use polyraft_core::entry::LogEntry;
use polyraft_core::ids::{GroupId, LogIndex};
use polyraft_core::ports::{LogReader, StorageError};

use crate::journal::entry::StoredEntry;
use crate::journal::index::{GroupIndex, JournalIndex, LogShape, Place, Span};
use crate::journal::spans::visit_span;
use crate::journal::{Shared, healthy};
use crate::table::{TableRead, TableStore};

/// How often a read starts over because garbage collection moved what it was about to read.
const READ_ATTEMPTS: usize = 16;

impl<T: TableStore> LogReader for Shared<T> {
    fn entries(
        &self,
        group: GroupId,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<LogEntry>, StorageError> {
        for _ in 0..READ_ATTEMPTS {
            // The places are looked up before the snapshot is taken: what is gone by then was moved.
            let (spans, shape) = spans_of(&self.index(), group, &range)?;
            let mut out = EntryCollector::new(&shape, range.start, bytes_max);
            if out.read_spans(&self.table.read()?, group, &spans)? {
                return Ok(out.entries);
            }
            // What was moved is found once the index says where it is.
            drop(self.moving());
            // A transaction that was said to fail may have moved what the index still points to.
            if self.is_poisoned() {
                return Err(StorageError::Poisoned);
            }
            let mut index = self.index_mut();
            let (spans_now, shape_now) = spans_of(&index, group, &range)?;
            if spans_now == spans && shape_now.runs == shape.runs {
                index.note_bad_entries(group, [out.next]);
                let span = spans.iter().find(|span| span.range.contains(&out.next));
                if let Some(Place::Journal { sequence, .. }) = span.map(|span| span.place) {
                    index.last_damaged_record = index.last_damaged_record.max(sequence);
                }
                self.table.note_damage();
                return Err(StorageError::BadEntry { group, index: out.next });
            }
        }
        Err(StorageError::Corrupt { group, what: "entry is missing".into() })
    }

    fn bad_entries(&self) -> BTreeMap<GroupId, Vec<LogIndex>> {
        self.index()
            .bad_entries()
            .map(|(group, bad)| (group, bad.iter().copied().collect()))
            .collect()
    }
}

/// Entries read so far, up to a byte limit.
struct EntryCollector<'a> {
    shape: &'a LogShape,
    next: LogIndex,
    bytes_left: usize,
    is_full: bool,
    entries: Vec<LogEntry>,
}

impl<'a> EntryCollector<'a> {
    fn new(shape: &'a LogShape, first: LogIndex, bytes_max: usize) -> Self {
        Self { shape, next: first, bytes_left: bytes_max, is_full: false, entries: Vec::new() }
    }

    /// Reads spans in order. Returns `false` if the next entry is damaged, or was moved meanwhile.
    fn read_spans(
        &mut self,
        read: &impl TableRead,
        group: GroupId,
        spans: &[Span],
    ) -> Result<bool, StorageError> {
        for span in spans {
            visit_span(read, group, span, &mut |entry| self.take(entry))?;
            if self.next != span.range.end {
                return Ok(self.is_full);
            }
        }
        Ok(true)
    }

    /// Takes the next entry; `false` if this is another one, or does not fit any more.
    fn take(&mut self, stored: StoredEntry<'_>) -> bool {
        // A stale cold row has a good checksum. Index and term identify an entry.
        if stored.index != self.next || self.shape.term_at(stored.index) != Some(stored.term) {
            return false;
        }
        let entry = stored.copied();
        let bytes = entry.charged_bytes();
        self.is_full = bytes > self.bytes_left && !self.entries.is_empty();
        if !self.is_full {
            self.bytes_left = self.bytes_left.saturating_sub(bytes);
            self.next = self.next.next();
            self.entries.push(entry);
        }
        !self.is_full
    }
}

/// The spans that hold the live part of `range`, cut to it, and the log's shape at the same moment.
fn spans_of(
    index: &JournalIndex,
    group: GroupId,
    range: &Range<LogIndex>,
) -> Result<(Vec<Span>, LogShape), StorageError> {
    let GroupIndex { shape, spans, .. } = healthy(index, group)?;
    if range.start <= shape.compacted.index && !range.is_empty() {
        let compacted = shape.compacted.index;
        return Err(StorageError::Compacted { group, index: range.start, compacted });
    }
    let from = spans.partition_point(|span| span.range.end <= range.start);
    let wanted = spans.range(from..).take_while(|span| span.range.start < range.end);
    let cut = wanted.map(|span| Span {
        range: span.range.start.max(range.start)..span.range.end.min(range.end),
        place: span.place,
    });
    Ok((cut.collect(), shape.clone()))
}
