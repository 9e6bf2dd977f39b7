//! Writes of durable rows, with the ranges that list them.
//!
//! A few writes to a range check only the rows that they replace, and those beside a new one. More writes, and those that split or
//! join the range, check all its rows.
//!
//! Promise: a write never makes damage look sound. The hash of an unchanged row comes from the digest, not from the row, and a
//! range whose list cannot take a write fails every read from then on.

use std::iter;
use std::ops::Bound::{Excluded, Included, Unbounded};

use polyraft_core::ports::{BufferedKey, StorageError};
use smallvec::SmallVec;

use super::{Place, Range, RowHash, Rows};
use crate::state::state_store::{APPLIED, BaseRange, FullKey, PREFIX_BYTES, put_value, table_of};
use crate::table::{TableRead, TableWrite};
use crate::yielding::yield_core_at;

/// A range with more rows is split: each read checks the checksum of a whole list.
const RANGE_ROWS_MAX: usize = 32;
/// A range with fewer joins the next one.
const RANGE_ROWS_MIN: usize = RANGE_ROWS_MAX / 4;
/// To find the rows beside a key costs about as much as to check this many in a row.
const ROWS_PER_SEEK: usize = 5;
/// A damaged range cannot be split, so it may grow to this many rows.
const DAMAGED_ROWS_MAX: usize = 4 * RANGE_ROWS_MAX;
/// A list that no rows match.
const DAMAGED: [RowHash; 2] = [RowHash { key: 0, crc: 0 }; 2];

/// A machine's key, and its value unless it is deleted.
type Write<'w> = (&'w [u8], Option<&'w [u8]>);

/// The writes that a range takes without a [`Listing`], or something for each of them.
type Few<T> = SmallVec<[T; RANGE_ROWS_MAX / ROWS_PER_SEEK + 1]>;

/// A row of a [`Listing`].
pub(super) struct Listed {
    pub key: BufferedKey,
    hash: RowHash,
}

impl Listed {
    pub fn new(key: &[u8], stored_bytes: usize, crc: u32) -> Self {
        Self { key: BufferedKey::from_slice(key), hash: RowHash::new(key, stored_bytes, crc) }
    }
}

/// A range of any size, with the keys of its rows.
pub(super) struct Listing {
    pub start: BufferedKey,
    pub end: Option<BufferedKey>,
    pub rows: Vec<Listed>,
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
            let unlisted = match self.range(write, Place::Containing(key)) {
                Ok(Some(range @ Range { hashes: Some(_), .. })) => {
                    let end = range.end.clone();
                    let is_within = |key: &[u8]| end.as_deref().is_none_or(|end| key < end);
                    let within = iter::from_fn(|| writes.next_if(|(key, _)| is_within(key)));
                    is_sound &= self.write_range(write, range, within)?;
                    continue;
                }
                Ok(_) => usize::MAX,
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

    /// Does writes that are all in `range`, which is listed. Returns false if it met damage.
    fn write_range<'w>(
        self,
        write: &mut dyn TableWrite,
        mut range: Range,
        mut writes: impl Iterator<Item = Write<'w>>,
    ) -> Result<bool, StorageError> {
        let listed = range.hashes.as_ref().map_or(0, Vec::len);
        let few = listed / ROWS_PER_SEEK;
        let first: Few<_> = writes.by_ref().take(few + 1).collect();
        if first.len() <= few
            && let Some(places) = self.places(write, &range, &first)?
            && let replaced = places.iter().map(ExactSizeIterator::len).sum::<usize>()
            && let added = first.iter().filter(|(_, value)| value.is_some()).count()
            && (RANGE_ROWS_MIN..=RANGE_ROWS_MAX).contains(&(listed + added - replaced))
            && let Some(hashes) = &mut range.hashes
        {
            // From the last, so that the other places stay.
            for (place, row) in places.into_iter().zip(first).rev() {
                hashes.splice(place, self.put_row(write, row)?);
            }
            return self.put_range(write, &range).map(|()| true);
        }
        let writes = first.into_iter().chain(writes);
        let Some(listing) = self.listing(write, &range)? else {
            return self.write_damaged(write, range, writes).map(|()| false);
        };
        let listing = self.write_listing(write, listing, writes)?;
        let listing = self.joined(write, listing)?;
        self.put_listing(write, listing).map(|()| true)
    }

    /// Does writes in a range that differs from its rows. Its sound rows stay readable while the place of each write is known.
    fn write_damaged<'w>(
        self,
        write: &mut dyn TableWrite,
        mut range: Range,
        writes: impl Iterator<Item = Write<'w>>,
    ) -> Result<(), StorageError> {
        for row in writes {
            let place = self.places(write, &range, &[row])?.and_then(|mut places| places.pop());
            let hash = self.put_row(write, row)?;
            match (place, &mut range.hashes) {
                (Some(place), Some(hashes)) if hashes.len() < DAMAGED_ROWS_MAX => {
                    hashes.splice(place, hash);
                }
                // In a damaged page the row may land anywhere, and the old list would then confirm the rows before this write.
                (_, hashes) => *hashes = Some(DAMAGED.into()),
            }
        }
        self.put_range(write, &range)
    }

    /// Returns the hash of the new row, if there is one.
    fn put_row(
        self,
        write: &mut dyn TableWrite,
        (key, value): Write<'_>,
    ) -> Result<Option<RowHash>, StorageError> {
        let crc = put_value(write, table_of(self.side), &FullKey::new(self.group, key), value)?;
        Ok(value.map(|value| RowHash::new(key, size_of::<u32>() + value.len(), crc)))
    }

    /// What each write replaces in the list of `range`. `None` if one is in doubt.
    fn places(
        self,
        read: &dyn TableRead,
        range: &Range,
        writes: &[Write<'_>],
    ) -> Result<Option<Few<std::ops::Range<usize>>>, StorageError> {
        let listed = range.hashes.as_ref().map_or(0, Vec::len);
        let (mut places, mut passed) = (Few::new(), 0);
        for (key, _) in writes {
            let Some(next) = self.nearest(read, range, Included(key), false)? else {
                return Ok(None);
            };
            let (place, replaced) = (listed - next.rows, usize::from(next.is_at_edge));
            // A new hash beside that of a hidden row could get out of order, and a scan would then step over that row.
            let is_proved = next.is_at_edge
                || self
                    .nearest(read, range, Excluded(key), true)?
                    .is_some_and(|it| it.rows == place);
            if !is_proved || place < passed {
                return Ok(None);
            }
            passed = place + replaced;
            places.push(place..passed);
        }
        Ok(Some(places))
    }

    /// A range with its keys; `None` if it is not listed, or differs from its rows.
    fn listing(self, read: &dyn TableRead, range: &Range) -> Result<Option<Listing>, StorageError> {
        let Range { start, end, hashes: Some(hashes) } = range else { return Ok(None) };
        let base =
            BaseRange::new(self.group, Included(start), end.as_deref().map_or(Unbounded, Excluded));
        let mut rows = Vec::with_capacity(hashes.len());
        read.scan(table_of(self.side), base.from(), base.to(), false, &mut |key, stored| {
            let crc = hashes.get(rows.len()).map_or(0, |hash| hash.crc);
            rows.push(Listed::new(key.get(PREFIX_BYTES..).unwrap_or_default(), stored.len(), crc));
            rows.len() <= hashes.len()
        })?;
        let is_sound = rows.iter().map(|row| &row.hash).eq(hashes);
        Ok(is_sound.then(|| Listing { start: start.clone(), end: end.clone(), rows }))
    }

    /// Does writes that are all in `listing`.
    fn write_listing<'w>(
        self,
        write: &mut dyn TableWrite,
        listing: Listing,
        writes: impl Iterator<Item = Write<'w>>,
    ) -> Result<Listing, StorageError> {
        let Listing { start, end, rows: old } = listing;
        let (mut rows, mut old) = (Vec::with_capacity(old.len() + 1), old.into_iter().peekable());
        for (key, value) in writes {
            while let Some(unchanged) = old.next_if(|row| *row.key < *key) {
                rows.push(unchanged);
            }
            old.next_if(|replaced| *replaced.key == *key);
            let hash = self.put_row(write, (key, value))?;
            rows.extend(hash.map(|hash| Listed { key: BufferedKey::from_slice(key), hash }));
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
        let end = listing.end.as_ref().filter(|_| listing.rows.len() < RANGE_ROWS_MIN);
        let next = match end.map_or(Ok(None), |end| self.range(write, Place::StartingAt(end))) {
            Ok(Some(next)) => self.listing(write, &next)?,
            Ok(None) | Err(StorageError::Corrupt { .. }) => None,
            Err(error) => return Err(error),
        };
        let Some(next) = next else { return Ok(listing) };
        write.delete(APPLIED, self.range_key(&next.start).as_slice())?;
        listing.rows.extend(next.rows);
        Ok(Listing { end: next.end, ..listing })
    }

    /// Stores it as ranges of about equal size.
    pub(super) fn put_listing(
        self,
        write: &mut dyn TableWrite,
        listing: Listing,
    ) -> Result<(), StorageError> {
        let Listing { mut start, end, rows } = listing;
        let range_rows = rows.len().div_ceil(rows.len().div_ceil(RANGE_ROWS_MAX).max(1));
        let hashes = |rows: &[Listed]| Some(rows.iter().map(|row| row.hash).collect());
        let mut rest = &rows[..];
        while rest.len() > range_rows {
            let cut = separator(&rest[range_rows - 1].key, &rest[range_rows].key);
            let hashes = hashes(&rest[..range_rows]);
            self.put_range(write, &Range { start, end: Some(cut.clone()), hashes })?;
            (start, rest) = (cut, &rest[range_rows..]);
        }
        self.put_range(write, &Range { start, end, hashes: hashes(rest) })
    }
}
