//! One stored entry, in a record or in a cold row (see FORMAT.md).
//!
//! Promise: its checksum covers its group and index, so that one entry is never taken for another.

use bytes::Bytes;
use polyraft_core::crc;
use polyraft_core::entry::{EntryKind, LogEntry};
use polyraft_core::ids::{GroupId, LogIndex, Term};

use crate::field_reader::{FieldReader, Malformed, len_u32};
use crate::journal::record_writer::RecordWriter;

/// Bytes before the data.
pub(super) const HEADER_BYTES: usize = 17;

/// A stored entry that matches its checksum.
#[derive(Debug, Clone, Copy)]
pub(super) struct StoredEntry<'a> {
    pub index: LogIndex,
    pub term: Term,
    kind: EntryKind,
    /// Header and data as stored.
    pub bytes: &'a [u8],
}

impl<'a> StoredEntry<'a> {
    /// `None` unless `bytes` are this entry, whole.
    pub fn checked(bytes: &'a [u8], group: GroupId, index: LogIndex) -> Option<Self> {
        let (crc, term, kind) = decode_header(bytes).ok()?;
        let is_sound = split(&mut FieldReader::new(bytes)).ok()?.len() == bytes.len()
            && crc == checksum(group, index, &bytes[4..]);
        is_sound.then_some(Self { index, term, kind, bytes })
    }

    pub fn copied(self) -> LogEntry {
        let Self { index, term, kind, bytes } = self;
        LogEntry { index, term, kind, data: Bytes::copy_from_slice(&bytes[HEADER_BYTES..]) }
    }
}

/// Takes the next entry off `reader` by its length alone.
pub(super) fn split<'a>(reader: &mut FieldReader<'a>) -> Result<&'a [u8], Malformed> {
    let mut peek = reader.clone();
    peek.u32()?;
    reader.bytes(HEADER_BYTES.saturating_add(peek.u32()? as usize))
}

/// The checksum, term and kind that an entry shows.
pub(super) fn decode_header(bytes: &[u8]) -> Result<(u32, Term, EntryKind), Malformed> {
    let mut reader = FieldReader::new(bytes);
    let (crc, _length, term) = (reader.u32()?, reader.u32()?, Term::new(reader.u64()?));
    match reader.u8()? {
        0 => Ok((crc, term, EntryKind::Normal)),
        1 => Ok((crc, term, EntryKind::ConfChange)),
        _ => Err(Malformed("entry kind")),
    }
}

pub(super) fn encode(record: &mut RecordWriter, group: GroupId, entry: &LogEntry) {
    let (start, out) = (record.own.len(), &mut record.own);
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&len_u32(entry.data.len()).to_le_bytes());
    out.extend_from_slice(&entry.term.get().to_le_bytes());
    out.push(match entry.kind {
        EntryKind::Normal => 0,
        EntryKind::ConfChange => 1,
    });
    let head_crc = checksum(group, entry.index, &out[start + 4..]);
    record.end_entry(start, head_crc, &entry.data);
}

fn checksum(group: GroupId, index: LogIndex, bytes: &[u8]) -> u32 {
    let mut place = [0; 16];
    place[..8].copy_from_slice(&group.get().to_le_bytes());
    place[8..].copy_from_slice(&index.get().to_le_bytes());
    crc::append(crc::of(&place), bytes)
}
