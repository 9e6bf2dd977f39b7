//! Digest: a list of the hashes of a group's rows, by which a read finds rows that are hidden, stale or under a wrong key.
//!
//! ```text
//! table applied   │ range "" to "f": a c e │ range "f" to "p": f k │ range from "p" on: not listed yet
//! table state     │                  a c e │                   f k │ p r s …
//! ```
//!
//! A row's checksum proves only that it was written once. The digest is in another table, so no page has both a row and its hash.
//!
//! Promise: the ranges of a state join without gaps, and change in the transaction that changes their rows. Only the last one
//! may be unlisted. A state of a cluster version before 12 has none.

mod build;
mod read;
#[cfg(test)]
mod tests;
mod write;

use std::ops::Bound::{Excluded, Included};

use polyraft_core::ids::GroupId;
use polyraft_core::ports::{BufferedKey, StorageError};
use twox_hash::XxHash64;

pub(super) use self::read::StoredRow;
use crate::field_reader::{FieldReader, Malformed, len_u32};
use crate::state::applied_row::Side;
use crate::state::state_store::{APPLIED, FullKey, PREFIX_BYTES, STATE, checked_value, put_value};
use crate::table::{TableRead, TableWrite};

/// Follows the group in the key of a range. No part of a flush has so high an index.
const TAG: u8 = 0xff;
/// About what the digest takes for each row, in bytes.
pub(super) const BYTES_PER_ROW: usize = 12;

/// The durable rows of one group in one table, with their digest.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rows {
    pub group: GroupId,
    pub side: Side,
}

/// What the digest knows of one row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct RowHash {
    /// See [`key_hash`]. It is checked without reading a large value.
    key: u32,
    /// The checksum that is stored before the value.
    crc: u32,
}

impl RowHash {
    fn new(key: &[u8], stored_bytes: usize, crc: u32) -> Self {
        Self { key: key_hash(key, stored_bytes), crc }
    }
}

/// Of a machine's key and the length of its stored value.
fn key_hash(key: &[u8], stored_bytes: usize) -> u32 {
    XxHash64::oneshot(stored_bytes as u64, key) as u32
}

/// The keys from `start` up to but without `end`.
#[derive(Debug)]
struct Range {
    start: BufferedKey,
    end: Option<BufferedKey>,
    /// Of its rows, in the order of their keys; `None` if they are not listed yet.
    hashes: Option<Vec<RowHash>>,
}

impl Range {
    fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.end.as_deref().is_none_or(|end| key < end)
    }

    fn encode(&self) -> Vec<u8> {
        let Some(hashes) = &self.hashes else { return Vec::new() };
        let end = self.end.as_deref().unwrap_or_default();
        let mut out = Vec::with_capacity(size_of::<u32>() + end.len() + size_of_val(&hashes[..]));
        out.extend_from_slice(&len_u32(end.len()).to_le_bytes());
        out.extend_from_slice(end);
        for RowHash { key, crc } in hashes {
            out.extend_from_slice(&(u64::from(*crc) << 32 | u64::from(*key)).to_le_bytes());
        }
        out
    }

    fn decode(full_key: &[u8], stored: &[u8]) -> Result<Self, Malformed> {
        let value =
            checked_value(full_key, stored).map_err(|_| Malformed("state digest checksum"))?;
        let start = BufferedKey::from_slice(full_key.get(PREFIX_BYTES + 2..).unwrap_or_default());
        if value.is_empty() {
            return Ok(Self { start, end: None, hashes: None });
        }
        let mut reader = FieldReader::new(value);
        let end_bytes = reader.u32()? as usize;
        let end = Some(reader.bytes(end_bytes)?).filter(|end| !end.is_empty());
        let (hashes, rest) = reader.bytes(reader.remaining())?.as_chunks();
        if !rest.is_empty() || end.is_some_and(|end| *end <= *start) {
            return Err(Malformed("state digest range"));
        }
        let hashes = hashes.iter().map(|bytes| u64::from_le_bytes(*bytes));
        let hashes = hashes.map(|both| RowHash { key: both as u32, crc: (both >> 32) as u32 });
        Ok(Self { start, end: end.map(BufferedKey::from_slice), hashes: Some(hashes.collect()) })
    }
}

/// Which range is wanted.
#[derive(Debug, Clone, Copy)]
enum Place<'k> {
    Containing(&'k [u8]),
    StartingAt(&'k [u8]),
    EndingAt(&'k [u8]),
    Last,
}

/// Whether a group has a digest. Either table tells, so that no single fault makes it pass for a state without one.
pub(super) fn exists(read: &dyn TableRead, group: GroupId) -> Result<bool, StorageError> {
    let mut exists = read.get(STATE, &group.get().to_be_bytes())?.is_some();
    if !exists {
        // Only the keys that a removal deletes: a damaged one beyond them must not condemn the next replica.
        let (from, to) = (FullKey::new(group, &[TAG, 0]), FullKey::new(group, &[TAG, 2]));
        read.scan(
            APPLIED,
            Included(from.as_slice()),
            Excluded(to.as_slice()),
            false,
            &mut |_, _| {
                exists = true;
                false
            },
        )?;
    }
    Ok(exists)
}

impl Rows {
    fn corrupt(self, rule: Malformed) -> StorageError {
        StorageError::Corrupt { group: self.group, what: rule.to_string() }
    }

    fn range_key(self, start: &[u8]) -> FullKey {
        FullKey::new(self.group, &[TAG, self.side as u8]).followed_by(start)
    }

    /// The key of its first range in the table `applied`, and one behind its last.
    pub fn range_keys(self) -> (FullKey, FullKey) {
        (self.range_key(&[]), FullKey::new(self.group, &[TAG, self.side as u8 + 1]))
    }

    /// `None` if the group has no digest.
    fn range(self, read: &dyn TableRead, place: Place<'_>) -> Result<Option<Range>, StorageError> {
        let (first, behind) = self.range_keys();
        let to = match place {
            Place::Containing(key) | Place::StartingAt(key) => Included(self.range_key(key)),
            Place::EndingAt(key) => Excluded(self.range_key(key)),
            Place::Last => Excluded(behind),
        };
        let (first, to, mut found) = (first.as_slice(), to.as_ref().map(FullKey::as_slice), None);
        read.scan(APPLIED, Included(first), to, true, &mut |key, stored| {
            // A stale page may have the ranges of any group.
            found = key.starts_with(first).then(|| Range::decode(key, stored));
            false
        })?;
        let found = found.transpose().map_err(|rule| self.corrupt(rule))?;
        let fits = |range: &Range| match place {
            Place::Containing(key) => range.contains(key),
            Place::StartingAt(key) => *range.start == *key,
            Place::EndingAt(key) => range.end.as_deref() == Some(key),
            Place::Last => range.end.is_none(),
        };
        match found {
            Some(range) if fits(&range) => Ok(Some(range)),
            None if !exists(read, self.group)? => Ok(None),
            _ => Err(self.corrupt(Malformed("state: a range of its digest is missing"))),
        }
    }

    fn put_range(self, write: &mut dyn TableWrite, range: &Range) -> Result<(), StorageError> {
        put_value(write, APPLIED, &self.range_key(&range.start), Some(&range.encode())).map(drop)
    }
}
