//! Reading: a group's entries, from records and cold rows, beside the writer and its garbage collection.
//!
//! Promise: every entry is checked, by its checksum, index and term.

use std::ops::Range;

use polyraft_core::entry::LogEntry;
use polyraft_core::ids::{GroupId, LogIndex};
use polyraft_core::ports::{LogReader, StorageError};

use crate::field_reader::Malformed;
use crate::journal::index::{GroupIndex, JournalIndex, LogShape, Place, Span};
use crate::journal::record::{BAD_ENTRY, RawEntry, decode_block, decode_frames};
use crate::journal::{JOURNAL, Shared, healthy, visit_span};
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
        let mut missing = Malformed("entry is missing");
        for _ in 0..READ_ATTEMPTS {
            // The places are looked up before the snapshot is taken: what is gone by then was moved.
            let (spans, shape) = spans_of(&self.index(), group, &range)?;
            let mut out =
                EntryCollector { group, shape, bytes_left: bytes_max, entries: Vec::new() };
            let read = self.table.read()?;
            match read_spans(&read, &spans, &mut out)? {
                Ok(()) => return Ok(out.entries),
                Err(rule) => missing = rule,
            }
            let next = out.entries.last().map_or(range.start, |entry| entry.index.next());
            let is_alone =
                missing == BAD_ENTRY && is_only_data_bad(&read, (group, next), &spans, &out.shape)?;
            drop(read);
            // What was moved is found once the index says where it is.
            drop(self.moving());
            let (spans_now, shape_now) = spans_of(&self.index(), group, &range)?;
            if spans_now == spans && shape_now.runs == out.shape.runs {
                if is_alone && let Some(log) = self.index_mut().groups.get_mut(&group) {
                    log.bad_entries.insert(next);
                }
                break;
            }
        }
        // A transaction that was said to fail may have moved what the index still points to.
        if self.is_poisoned() {
            return Err(StorageError::Poisoned);
        }
        Err(StorageError::Corrupt { group, what: missing.to_string() })
    }

    fn last_bad_entry(&self, group: GroupId) -> Option<LogIndex> {
        healthy(&self.index(), group).ok()?.last_bad_entry()
    }
}

/// Whether the next start, too, will find no damage beside this bad entry.
fn is_only_data_bad(
    read: &impl TableRead,
    (group, entry): (GroupId, LogIndex),
    spans: &[Span],
    shape: &LogShape,
) -> Result<bool, StorageError> {
    let place = spans.iter().find(|span| span.range.contains(&entry)).map(|span| span.place);
    let Some(Place::Journal { sequence, .. }) = place else { return Ok(place.is_some()) };
    let record = read.get(JOURNAL, &sequence.to_be_bytes())?.unwrap_or_default();
    let expected = shape.term_at(entry.prev()).map(|term| (entry, term));
    let frames = decode_frames(record, sequence).unwrap_or_default();
    let mut blocks =
        frames.iter().filter(|it| it.group == group).map(|it| decode_block(record, it));
    Ok(expected.is_some() && blocks.any(|block| block.is_ok_and(|it| it.bad_entry == expected)))
}

/// Entries read so far, up to a byte limit.
struct EntryCollector {
    group: GroupId,
    shape: LogShape,
    bytes_left: usize,
    entries: Vec<LogEntry>,
}

impl EntryCollector {
    /// Takes one more entry; `false` if it does not fit any more.
    fn take(&mut self, raw: RawEntry<'_>) -> Result<bool, Malformed> {
        let entry = raw.check()?;
        // A stale cold row has a good checksum. Index and term identify an entry.
        if self.shape.term_at(entry.index) != Some(entry.term) {
            return Err(Malformed("entry of another term"));
        }
        let bytes = entry.charged_bytes();
        if bytes > self.bytes_left && !self.entries.is_empty() {
            return Ok(false);
        }
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        self.entries.push(entry);
        Ok(true)
    }
}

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

/// Reads spans in order. The inner error is damage, or a record that was moved meanwhile.
fn read_spans(
    read: &impl TableRead,
    spans: &[Span],
    out: &mut EntryCollector,
) -> Result<Result<(), Malformed>, StorageError> {
    for span in spans {
        match read_span(read, span, out)? {
            Ok(true) => {}
            Ok(false) => break,
            Err(rule) => return Ok(Err(rule)),
        }
    }
    Ok(Ok(()))
}

fn read_span(
    read: &impl TableRead,
    span: &Span,
    out: &mut EntryCollector,
) -> Result<Result<bool, Malformed>, StorageError> {
    let mut outcome = Ok(true);
    let mut next = span.range.start;
    let group = out.group;
    visit_span(read, group, span, &mut |raw| {
        outcome = raw.and_then(|raw| {
            let is_next = raw.index == next;
            if is_next { out.take(raw) } else { Err(Malformed("entry is missing")) }
        });
        next = next.next();
        outcome == Ok(true)
    })?;
    if outcome == Ok(true) && next != span.range.end {
        outcome = Err(Malformed("entry is missing"));
    }
    Ok(outcome)
}
