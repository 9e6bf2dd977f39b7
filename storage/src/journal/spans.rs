//! Spans: the sound entries of one span, in its record or in the cold table.
//!
//! Promise: a damaged entry is left out, and hides no other one. Only in a record of version 1 does it hide those behind it.

use std::ops::{Bound, Range};

use polyraft_core::ids::{GroupId, LogIndex};
use polyraft_core::ports::StorageError;

use crate::field_reader::FieldReader;
use crate::journal::entry::{self, StoredEntry};
use crate::journal::index::{Place, Span};
use crate::journal::record::Header;
use crate::journal::{COLD, JOURNAL, cold_key};
use crate::table::TableRead;

const COLD_VERSION: u8 = 1;

type Visit<'v> = dyn FnMut(StoredEntry<'_>) -> bool + 'v;

/// Visits the sound entries of one span in order, until `visit` returns `false`.
pub(super) fn visit_span(
    read: &impl TableRead,
    group: GroupId,
    span: &Span,
    visit: &mut Visit<'_>,
) -> Result<(), StorageError> {
    let Range { start, end } = span.range;
    let Place::Journal { sequence, offset, index_at } = span.place else {
        let (from, to) = (cold_key(group, start.get()), cold_key(group, end.get()));
        let (from, to) = (Bound::Included(from.as_slice()), Bound::Excluded(to.as_slice()));
        return read.scan(COLD, from, to, false, &mut |key, value| {
            cold_entry(group, key, value)
                .filter(|it| span.range.contains(&it.index))
                .is_none_or(&mut *visit)
        });
    };
    let record = read.get(JOURNAL, &sequence.to_be_bytes())?.unwrap_or_default();
    // The entries' own lengths spare most reads the header, which may describe thousands of groups.
    let mut reader = FieldReader::new(record.get(offset as usize..).unwrap_or_default());
    let mut stored = std::iter::from_fn(|| entry::split(&mut reader).ok())
        .skip(start.distance_from(index_at) as usize);
    for index in (start.get()..end.get()).map(LogIndex::new) {
        match stored.next().and_then(|bytes| StoredEntry::checked(bytes, group, index)) {
            Some(entry) if visit(entry) => {}
            Some(_) => break,
            None => {
                visit_by_header((record, sequence), offset, index..end, visit);
                break;
            }
        }
    }
    Ok(())
}

/// Visits the sound entries within `wanted` of the block at `offset`.
fn visit_by_header(
    (record, sequence): (&[u8], u64),
    offset: u32,
    wanted: Range<LogIndex>,
    visit: &mut Visit<'_>,
) {
    let frames = Header::of(record, sequence).map(|header| header.frames).unwrap_or_default();
    let block = frames.iter().filter(|frame| frame.place.contains(&(offset as usize)));
    let entries = block.flat_map(|frame| frame.entries(record));
    entries.filter(|(index, _)| wanted.contains(index)).filter_map(|(_, entry)| entry).all(visit);
}

/// A row of the cold table for an entry.
pub(super) fn cold_value(entry: StoredEntry<'_>) -> Vec<u8> {
    [&[COLD_VERSION], entry.bytes].concat()
}

fn cold_entry<'a>(group: GroupId, key: &[u8], value: &'a [u8]) -> Option<StoredEntry<'a>> {
    let index = u64::from_be_bytes(key.get(8..)?.try_into().ok()?);
    StoredEntry::checked(value.strip_prefix(&[COLD_VERSION])?, group, LogIndex::new(index))
}
