//! Building the digest of a state that has none, a bounded step at a time, while its group serves.
//!
//! Promise: only rows that match their checksums are listed. A row that was hidden before is not missed; a comparison of the
//! replicas finds that.

use std::ops::Bound::{Included, Unbounded};

use polyraft_core::ids::GroupId;
use polyraft_core::ports::{BufferedKey, StorageError};

use super::write::{Listed, Listing, separator};
use super::{Place, Range, Rows, exists};
use crate::field_reader::Malformed;
use crate::state::applied_row::{self, AppliedRow, Placement};
use crate::state::state_store::TableStateStore;
use crate::table::{TableRead, TableStore, TableWrite, WriteSize};

/// Bytes of rows that one step reads.
const STEP_BYTES: usize = 1 << 20;
/// The same for the first rows of a group, which a flush may list.
const FIRST_BYTES: usize = 32 << 10;
/// A row counts as this much at least.
const ROW_BYTES_MIN: usize = 256;
const STEP_GROUPS: usize = STEP_BYTES / FIRST_BYTES;

impl Rows {
    /// Gives a group its digest. That of a small state is complete at once.
    pub fn begin_digest(
        write: &mut dyn TableWrite,
        group: GroupId,
        Placement { side, has_leftovers }: Placement,
    ) -> Result<(), StorageError> {
        let unlisted = Range { start: BufferedKey::new(), end: None, hashes: None };
        if has_leftovers {
            Self { group, side: side.other() }.put_range(write, &unlisted)?;
        }
        let rows = Self { group, side };
        rows.put_range(write, &unlisted)?;
        match rows.list_more(write, FIRST_BYTES) {
            // The next step meets the damage again, and reports it.
            Ok(_) | Err(StorageError::Corrupt { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Notes that there are no rows, if the group has a digest: for the side that receives a snapshot.
    pub fn begin_empty(self, write: &mut dyn TableWrite) -> Result<(), StorageError> {
        let empty = Range { start: BufferedKey::new(), end: None, hashes: Some(Vec::new()) };
        if exists(write, self.group)? { self.put_range(write, &empty) } else { Ok(()) }
    }

    /// Whether the digest lists every row.
    pub fn is_listed(self, read: &dyn TableRead) -> Result<bool, StorageError> {
        Ok(self.range(read, Place::Last)?.is_some_and(|range| range.hashes.is_some()))
    }

    /// Lists the next rows, at least one. Returns whether they were the last. After damage it has written nothing.
    fn list_more(self, write: &mut dyn TableWrite, bytes_max: usize) -> Result<bool, StorageError> {
        let Some(Range { start, hashes: None, .. }) = self.range(write, Place::Last)? else {
            return Ok(true);
        };
        let (mut rows, mut bytes, mut end) = (Vec::<Listed>::new(), 0, None);
        self.scan(write, (Included(&start), Unbounded), false, &mut |row| {
            bytes += (row.key().len() + row.value()?.len()).max(ROW_BYTES_MIN);
            match rows.last() {
                Some(last) if *last.key >= *row.key() => {
                    return Err(Malformed("state: a key is out of order"));
                }
                Some(last) if bytes > bytes_max => end = Some(separator(&last.key, row.key())),
                _ => rows.push(Listed::new(row.key(), row.stored.len(), row.crc())),
            }
            Ok(end.is_none())
        })?;
        self.put_listing(write, Listing { start, end: end.clone(), rows })?;
        let Some(start) = end else { return Ok(true) };
        self.put_range(write, &Range { start, end: None, hashes: None }).map(|()| false)
    }
}

impl<T: TableStore> TableStateStore<T> {
    /// See [`polyraft_core::ports::StateStore::build_digests`].
    pub(in crate::state) fn build_some(&self) -> Result<bool, StorageError> {
        let groups = self.groups.unlisted(STEP_GROUPS);
        let size = WriteSize { bytes: STEP_BYTES as u64, operations: 256, makes_room: false };
        if groups.is_empty() || !self.has_digests() || !self.table.has_room_to_spare(size) {
            return Ok(false);
        }
        let mut listed = Vec::new();
        self.write(size, &mut |write| {
            listed.clear();
            for &group in &groups {
                match build(write, group, STEP_BYTES / groups.len()) {
                    Ok(is_listed) => listed.extend(is_listed.then_some(group)),
                    Err(StorageError::Corrupt { what, .. }) => {
                        self.groups.note_damaged(group, &what)
                    }
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        })?;
        listed.into_iter().for_each(|group| self.groups.note_listed(group));
        Ok(true)
    }
}

/// Returns whether nothing is left to list.
fn build(
    write: &mut dyn TableWrite,
    group: GroupId,
    bytes_max: usize,
) -> Result<bool, StorageError> {
    let row = applied_row::load(write, group)?;
    let AppliedRow::Applied { index, placement, .. } = row else { return Ok(true) };
    if index.get() == 0 {
        // Its first flush begins the digest.
        return Ok(true);
    } else if !exists(write, group)? {
        applied_row::store(write, group, &row, true)?;
    }
    Rows { group, side: placement.side }.list_more(write, bytes_max)
}
