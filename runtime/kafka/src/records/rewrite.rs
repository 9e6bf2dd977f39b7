//! Reads the keys of a stored batch, and writes the batch again without some of its records.
//!
//! Promise: a record that stays has the same bytes, offset and timestamp. The batch keeps its base offset, its producer's fields
//! and its codec, and ends with its last record. Memory is one inflated record beside the result.

use std::io;
use std::ops::ControlFlow;

use super::deflater::deflate;
use super::header::{
    BatchHeader, HEADER_BYTES, LAST_DELTA_AT, LENGTH_AT, MAX_TIMESTAMP_AT, NO_TIMESTAMP,
    PREFIX_BYTES, RECORDS_AT, seal,
};
use super::record::{RecordError, Whole, known_codec, walk_whole};

/// A stored record, as compaction sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Keyed<'a> {
    pub offset: i64,
    pub key: Option<&'a [u8]>,
    /// Its value is null.
    pub is_tombstone: bool,
}

/// A stored batch cannot be read or compressed. A retry fails in the same way.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unreadable(String);

impl From<RecordError> for Unreadable {
    fn from(error: RecordError) -> Self {
        Self(error.to_string())
    }
}

impl From<io::Error> for Unreadable {
    fn from(error: io::Error) -> Self {
        Self(error.to_string())
    }
}

/// Calls `visit` for each record of `batch`, which has this header, until it breaks.
pub fn each_key<T>(
    header: &BatchHeader,
    batch: &[u8],
    mut visit: impl FnMut(Keyed<'_>) -> ControlFlow<T>,
) -> Result<Option<T>, Unreadable> {
    let keyed = |Whole { record, key, .. }: Whole<'_>| {
        let offset = header.base_offset + i64::from(record.offset_delta);
        visit(Keyed { offset, key, is_tombstone: !record.has_value })
    };
    Ok(walk_whole(header, &batch[HEADER_BYTES..], keyed)?)
}

/// Adds `batch` to `out` with the records for which `stays` is true: one at least.
pub fn rewrite(
    header: &BatchHeader,
    batch: &[u8],
    stays: &[bool],
    out: &mut Vec<u8>,
) -> Result<(), Unreadable> {
    let (begin, records) = (out.len(), stays.iter().filter(|it| **it).count() as i32);
    let (mut last_delta, mut max_timestamp) = (0, NO_TIMESTAMP);
    out.extend_from_slice(&batch[..HEADER_BYTES]);
    deflate(known_codec(header)?, out, |encoder| -> Result<(), Unreadable> {
        let copy = |Whole { record, bytes, .. }: Whole<'_>| {
            if !stays[record.index as usize] {
                return ControlFlow::Continue(());
            }
            last_delta = record.offset_delta;
            max_timestamp = max_timestamp.max(header.timestamp_of(&record));
            encoder.write_all(bytes).err().map_or(ControlFlow::Continue(()), ControlFlow::Break)
        };
        walk_whole(header, &batch[HEADER_BYTES..], copy)?.map_or(Ok(()), |it| Err(it.into()))
    })?;
    let written = &mut out[begin..];
    let length = (written.len() - PREFIX_BYTES) as i32;
    written[LENGTH_AT..][..4].copy_from_slice(&length.to_be_bytes());
    written[LAST_DELTA_AT..][..4].copy_from_slice(&i32::to_be_bytes(last_delta));
    written[MAX_TIMESTAMP_AT..][..8].copy_from_slice(&max_timestamp.to_be_bytes());
    written[RECORDS_AT..][..4].copy_from_slice(&records.to_be_bytes());
    seal(written);
    Ok(())
}
