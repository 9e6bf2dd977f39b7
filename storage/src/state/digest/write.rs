//! Writes of durable rows, with the ranges that list them.
//!
//! Promise: a write never makes damage look sound. The hash of an unchanged row comes from the digest, not from the row, and a
//! range that differs from its rows is left as it is.

use std::iter::Peekable;
use std::ops::Bound::{Excluded, Included, Unbounded};

use polyraft_core::ports::{BufferedKey, StorageError};

use super::read::MISMATCH;
use super::{Place, Range, RowHash, Rows, key_hash};
use crate::state::state_store::{APPLIED, BaseRange, FullKey, PREFIX_BYTES, put_value, table_of};
use crate::table::{TableRead, TableWrite};
use crate::yielding::yield_core_at;

/// A range is split when its rows take more of their leaves than this: a scan steps over half a range before it begins.
const RANGE_BYTES_MAX: usize = 8 << 10;
/// A range with less joins the next one.
const RANGE_BYTES_MIN: usize = RANGE_BYTES_MAX / 4;
/// A row counts as this much at least, so a range has about 32 rows at most.
const ROW_BYTES_MIN: usize = 256;
/// LMDB keeps the value of a longer row outside of the leaf.
const INLINE_BYTES_MAX: usize = 2_022;

/// A machine's key, and its value unless it is deleted.
type Write<'w> = (&'w [u8], Option<&'w [u8]>);

/// A row of a [`Listing`].
pub(super) struct Listed {
    pub key: BufferedKey,
    hash: RowHash,
    /// What it counts for the size of its range.
    bytes: usize,
}

impl Listed {
    pub fn new(key: &[u8], stored_bytes: usize, crc: u32) -> Self {
        let whole = key.len() + stored_bytes;
        let bytes = if whole > INLINE_BYTES_MAX { key.len() } else { whole };
        let hash = RowHash { key: key_hash(key, stored_bytes), crc };
        Self { key: BufferedKey::from_slice(key), hash, bytes: bytes.max(ROW_BYTES_MIN) }
    }
}

/// A range of any size, with the keys of its rows.
pub(super) struct Listing {
    pub start: BufferedKey,
    pub end: Option<BufferedKey>,
    pub rows: Vec<Listed>,
}

impl Listing {
    fn bytes(&self) -> usize {
        self.rows.iter().map(|row| row.bytes).sum()
    }
}

/// The shortest key above `before`, up to `after`.
pub(super) fn separator(before: &[u8], after: &[u8]) -> BufferedKey {
    let common = before.iter().zip(after).take_while(|(one, other)| one == other).count();
    after.iter().copied().take(common + 1).collect()
}

impl Rows {
    /// Sets and deletes rows, whose keys ascend. Returns false if it met damage; the rows are written all the same.
    pub fn write<'w>(
        self,
        write: &mut dyn TableWrite,
        writes: impl Iterator<Item = Write<'w>>,
    ) -> Result<bool, StorageError> {
        let counted = (0..).zip(writes).inspect(|(row, _)| yield_core_at(*row));
        let (mut writes, mut is_sound) = (counted.map(|(_, write)| write).peekable(), true);
        while let Some(&(key, _)) = writes.peek() {
            let unlisted = match self.listing(write, Place::Containing(key)) {
                Ok(Some(listing)) => {
                    let listing = self.write_within(write, listing, &mut writes)?;
                    let listing = self.joined(write, listing)?;
                    self.put_listing(write, listing)?;
                    continue;
                }
                Ok(None) => usize::MAX,
                Err(StorageError::Corrupt { .. }) => {
                    is_sound = false;
                    1
                }
                Err(error) => return Err(error),
            };
            for row in writes.by_ref().take(unlisted) {
                self.put_row(write, row)?;
            }
        }
        Ok(is_sound)
    }

    /// Returns the new row's checksum.
    fn put_row(
        self,
        write: &mut dyn TableWrite,
        (key, value): Write<'_>,
    ) -> Result<u32, StorageError> {
        put_value(write, table_of(self.side), &FullKey::new(self.group, key), value)
    }

    /// A range with its keys, once they are checked; `None` if it is not listed.
    fn listing(
        self,
        read: &dyn TableRead,
        place: Place<'_>,
    ) -> Result<Option<Listing>, StorageError> {
        let Some(Range { start, end, hashes: Some(hashes) }) = self.range(read, place)? else {
            return Ok(None);
        };
        let base = BaseRange::new(
            self.group,
            Included(&start),
            end.as_deref().map_or(Unbounded, Excluded),
        );
        let mut rows = Vec::with_capacity(hashes.len());
        read.scan(table_of(self.side), base.from(), base.to(), false, &mut |key, stored| {
            let crc = hashes.get(rows.len()).map_or(0, |hash| hash.crc);
            rows.push(Listed::new(key.get(PREFIX_BYTES..).unwrap_or_default(), stored.len(), crc));
            rows.len() <= hashes.len()
        })?;
        match rows.iter().map(|row| row.hash).eq(hashes) {
            true => Ok(Some(Listing { start, end, rows })),
            false => Err(self.corrupt(MISMATCH)),
        }
    }

    /// Does the next writes, as far as they are in `listing`.
    fn write_within<'w>(
        self,
        write: &mut dyn TableWrite,
        listing: Listing,
        writes: &mut Peekable<impl Iterator<Item = Write<'w>>>,
    ) -> Result<Listing, StorageError> {
        let Listing { start, end, rows: old } = listing;
        let (mut rows, mut old) = (Vec::with_capacity(old.len() + 1), old.into_iter().peekable());
        while let Some((key, value)) =
            writes.next_if(|(key, _)| end.as_deref().is_none_or(|end| *key < end))
        {
            while let Some(unchanged) = old.next_if(|row| *row.key < *key) {
                rows.push(unchanged);
            }
            old.next_if(|replaced| *replaced.key == *key);
            let crc = self.put_row(write, (key, value))?;
            rows.extend(value.map(|value| Listed::new(key, size_of::<u32>() + value.len(), crc)));
        }
        rows.extend(old);
        Ok(Listing { start, end, rows })
    }

    /// Adds the next range to a small one, if that is listed and sound.
    fn joined(
        self,
        write: &mut dyn TableWrite,
        mut listing: Listing,
    ) -> Result<Listing, StorageError> {
        let end = listing.end.as_ref().filter(|_| listing.bytes() < RANGE_BYTES_MIN);
        match end.map_or(Ok(None), |end| self.listing(write, Place::StartingAt(end))) {
            Ok(Some(next)) => {
                write.delete(APPLIED, self.range_key(&next.start).as_slice())?;
                listing.rows.extend(next.rows);
                Ok(Listing { end: next.end, ..listing })
            }
            Ok(None) | Err(StorageError::Corrupt { .. }) => Ok(listing),
            Err(error) => Err(error),
        }
    }

    /// Stores it as ranges of about equal size.
    pub(super) fn put_listing(
        self,
        write: &mut dyn TableWrite,
        listing: Listing,
    ) -> Result<(), StorageError> {
        let all_bytes = listing.bytes();
        let range_bytes = all_bytes / all_bytes.div_ceil(RANGE_BYTES_MAX).max(1);
        let Listing { mut start, end, rows } = listing;
        let hashes = |rows: &[Listed]| Some(rows.iter().map(|row| row.hash).collect());
        let (mut first, mut bytes) = (0, 0);
        for (next, pair) in (1..).zip(rows.windows(2)) {
            bytes += pair[0].bytes;
            if bytes >= range_bytes {
                let cut = separator(&pair[0].key, &pair[1].key);
                let range =
                    Range { start, end: Some(cut.clone()), hashes: hashes(&rows[first..next]) };
                self.put_range(write, &range)?;
                (start, first, bytes) = (cut, next, 0);
            }
        }
        self.put_range(write, &Range { start, end, hashes: hashes(&rows[first..]) })
    }
}
