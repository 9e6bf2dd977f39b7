//! Reads of durable rows, each checked against the digest before it is used.
//!
//! A scan also checks the last row before its bounds, and the first one beyond them. So it proves that no row is absent.

use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ops::RangeBounds;

use bytes::Bytes;
use polyraft_core::mutation::Mutation;
use polyraft_core::ports::StorageError;

use super::{Place, Range, RowHash, Rows, key_hash};
use crate::field_reader::Malformed;
use crate::state::state_store::{BaseRange, FullKey, PREFIX_BYTES, checked_value, table_of};
use crate::table::TableRead;

/// A scan of keys checks the rows of values up to this long: they are on the page that it reads anyway.
const CHECKED_BYTES_MAX: usize = 256;
const MISMATCH: Malformed = Malformed("state: its rows differ from their digest");

type Bounds<'k> = (Bound<&'k [u8]>, Bound<&'k [u8]>);
/// Gets each row, and says whether to go on.
type Visit<'v> = dyn FnMut(StoredRow<'_>) -> Result<bool, Malformed> + 'v;

/// A durable row. Its value is checked when it is taken.
#[derive(Debug, Clone, Copy)]
pub(in crate::state) struct StoredRow<'r> {
    full_key: &'r [u8],
    pub(super) stored: &'r [u8],
    /// What the digest has, if it lists the row.
    listed: Option<RowHash>,
}

impl<'r> StoredRow<'r> {
    pub fn key(&self) -> &'r [u8] {
        self.full_key.get(PREFIX_BYTES..).unwrap_or_default()
    }

    pub fn value(&self) -> Result<&'r [u8], Malformed> {
        let value = checked_value(self.full_key, self.stored)?;
        match self.listed {
            Some(listed) if listed.crc != self.crc() => Err(MISMATCH),
            _ => Ok(value),
        }
    }

    /// Reads no large value.
    pub fn value_bytes(&self) -> Result<usize, Malformed> {
        match self.listed.is_some() || self.stored.len() > CHECKED_BYTES_MAX {
            true => Ok(self.stored.len().saturating_sub(size_of::<u32>())),
            false => self.value().map(<[u8]>::len),
        }
    }

    pub(super) fn crc(&self) -> u32 {
        self.stored.first_chunk().map_or(0, |crc| u32::from_le_bytes(*crc))
    }
}

impl Rows {
    /// The value of a machine's key.
    pub fn get(self, read: &dyn TableRead, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let (full_key, range) =
            (FullKey::new(self.group, key), self.first_range(read, Place::Containing(key))?);
        let full_key = full_key.as_slice();
        let row = read.get(table_of(self.side), full_key)?;
        let row = row.map(|stored| StoredRow { full_key, stored, listed: None });
        match (row, range.as_ref().and_then(|range| range.hashes.as_ref())) {
            (Some(row), Some(hashes)) => {
                let key = key_hash(key, row.stored.len());
                if !hashes.iter().any(|hash| hash.key == key && hash.crc == row.crc()) {
                    return Err(self.corrupt(MISMATCH));
                }
            }
            (None, Some(_)) => {
                let only = (Included(key), Included(key));
                self.scan_from(read, range, only, false, &mut |_| Err(MISMATCH))?;
            }
            (_, None) => {}
        }
        let value = row.map(|row| row.value().map(Bytes::copy_from_slice));
        value.transpose().map_err(|rule| self.corrupt(rule))
    }

    /// Visits the rows within the bounds. Those before an error are right, and none between them is left out.
    pub fn scan(
        self,
        read: &dyn TableRead,
        bounds: Bounds<'_>,
        reverse: bool,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        let place = match if reverse { bounds.1 } else { bounds.0 } {
            Included(key) | Excluded(key) => Place::Containing(key),
            Unbounded if reverse => Place::Last,
            Unbounded => Place::StartingAt(&[]),
        };
        self.scan_from(read, self.first_range(read, place)?, bounds, reverse, visit)
    }

    fn first_range(
        self,
        read: &dyn TableRead,
        place: Place<'_>,
    ) -> Result<Option<Range>, StorageError> {
        if Mutation::DigestIgnored.is_on() { Ok(None) } else { self.range(read, place) }
    }

    fn scan_from(
        self,
        read: &dyn TableRead,
        range: Option<Range>,
        (from, to): Bounds<'_>,
        reverse: bool,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        let (near, far): (Bounds<'_>, Bounds<'_>) = match reverse {
            true => ((Unbounded, to), (from, Unbounded)),
            false => ((from, Unbounded), (Unbounded, to)),
        };
        let before = match (&range, if reverse { to } else { from }) {
            (Some(range), Included(key)) => self.nearest(read, range, Excluded(key), !reverse)?,
            (Some(range), Excluded(key)) => self.nearest(read, range, Included(key), !reverse)?,
            _ => None,
        };
        let (first, last) = match &range {
            None => (from, to),
            Some(range) if before.is_some() || range.hashes.is_none() => near,
            Some(range) if reverse => (Unbounded, range.end.as_deref().map_or(Unbounded, Excluded)),
            Some(range) => (Included(&range.start[..]), Unbounded),
        };
        let (base, met) = (BaseRange::new(self.group, first, last), before.map_or(0, |it| it.rows));
        let mut expected = range.map(|range| Expected { rows: self, read, range, met, reverse });
        let mut step = |mut row: StoredRow<'_>| {
            if let Some(expected) = &mut expected {
                row.listed = expected.meet(&row)?;
                if !RangeBounds::<[u8]>::contains(&near, row.key()) {
                    return Ok(true);
                } else if !RangeBounds::<[u8]>::contains(&far, row.key()) {
                    return Ok(false);
                }
            }
            visit(row).map_err(|rule| self.corrupt(rule))
        };
        let mut goes_on = Ok(true);
        base.scan(read, table_of(self.side), reverse, &mut |full_key, stored| {
            goes_on = step(StoredRow { full_key, stored, listed: None });
            matches!(goes_on, Ok(true))
        })?;
        match (goes_on?, expected) {
            (true, Some(expected)) => expected.end(),
            _ => Ok(()),
        }
    }

    /// Finds the first row from `edge` on in the list of `range`. Whether one before it is hidden stays open.
    ///
    /// `None` if the list does not have its hash exactly once. Sound rows may share a hash, so the caller then reads the whole range.
    pub(super) fn nearest(
        self,
        read: &dyn TableRead,
        range: &Range,
        edge: Bound<&[u8]>,
        reverse: bool,
    ) -> Result<Option<Nearest>, StorageError> {
        let Some(hashes) = &range.hashes else { return Ok(None) };
        let (from, to) = if reverse { (Unbounded, edge) } else { (edge, Unbounded) };
        let base = BaseRange::new(self.group, from, to);
        let mut nearest = Some(Nearest { rows: 0, is_at_edge: false });
        read.scan(
            table_of(self.side),
            base.from(),
            base.to(),
            reverse,
            &mut |full_key, stored| {
                let key = full_key.get(PREFIX_BYTES..).unwrap_or_default();
                if !RangeBounds::<[u8]>::contains(&(base.from(), base.to()), full_key) {
                    nearest = None;
                } else if range.contains(key) {
                    let hash = key_hash(key, stored.len());
                    let mut places = (0..hashes.len()).filter(|place| hashes[*place].key == hash);
                    nearest =
                        places.next().filter(|_| places.next().is_none()).map(|place| Nearest {
                            rows: if reverse { place + 1 } else { hashes.len() - place },
                            is_at_edge: edge == Included(key),
                        });
                }
                false
            },
        )?;
        Ok(nearest)
    }
}

/// See [`Rows::nearest`].
#[derive(Debug, Clone, Copy)]
pub(super) struct Nearest {
    /// The row and those behind it in the range; 0 if there is no such row.
    pub rows: usize,
    /// It has the key of the edge.
    pub is_at_edge: bool,
}

/// The rows that a scan must meet next.
struct Expected<'r> {
    rows: Rows,
    read: &'r dyn TableRead,
    range: Range,
    /// Rows of the range so far.
    met: usize,
    reverse: bool,
}

impl Expected<'_> {
    /// Checks that `row` is the next one, and returns its hash if it is listed.
    fn meet(&mut self, row: &StoredRow<'_>) -> Result<Option<RowHash>, StorageError> {
        loop {
            if let Some(hash) = self.next_in_range() {
                let fits = hash.key == key_hash(row.key(), row.stored.len());
                return if fits { Ok(Some(hash)) } else { Err(self.rows.corrupt(MISMATCH)) };
            } else if self.range.hashes.is_none() && self.range.contains(row.key()) {
                return Ok(None);
            } else if !self.next_range()? {
                return Err(self.rows.corrupt(MISMATCH));
            }
        }
    }

    /// Checks that no row is left.
    fn end(mut self) -> Result<(), StorageError> {
        while self.next_in_range().is_none() {
            if !self.next_range()? {
                return Ok(());
            }
        }
        Err(self.rows.corrupt(MISMATCH))
    }

    fn next_in_range(&mut self) -> Option<RowHash> {
        let mut hashes = self.range.hashes.as_ref()?.iter();
        let next = if self.reverse { hashes.nth_back(self.met) } else { hashes.nth(self.met) };
        self.met += 1;
        next.copied()
    }

    /// Returns whether there is one.
    fn next_range(&mut self) -> Result<bool, StorageError> {
        let place = match &self.range {
            Range { start, .. } if self.reverse && !start.is_empty() => Place::EndingAt(start),
            Range { end: Some(end), .. } if !self.reverse => Place::StartingAt(end),
            _ => return Ok(false),
        };
        let next = self.rows.range(self.read, place)?;
        (self.range, self.met) = (next.ok_or_else(|| self.rows.corrupt(MISMATCH))?, 0);
        Ok(true)
    }
}
