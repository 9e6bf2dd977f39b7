//! The durable state of every group's state machine, and the buffers in front of it.
//!
//! ```text
//! reads:  active buffer → frozen buffer → durable base
//! writes: active buffer ─freeze→ frozen buffer ─flush (many groups, one transaction)→ base
//! ```
//!
//! Promise: a group's state and its applied index become durable together or not at all (AP-8);
//! flushing a buffer again, or after a later one, changes nothing. Keys of two groups never meet.
//! A row's checksum covers key and value: what is read is what was written, or `Corrupt` (ST-7).
//! The digest adds that no row is hidden or stale.
//! Not here: what the bytes mean; the log, which replays what a crash takes from the buffers.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use polyraft_core::cluster::cluster_version::WITH_DIGESTS;
use polyraft_core::crc;
use polyraft_core::failpoint::{self, Step};
use polyraft_core::ids::GroupId;
use polyraft_core::limits::STATE_KEY_BYTES_MAX;
use polyraft_core::mutation::Mutation;
use polyraft_core::ports::files::{FileEnds, piece_of};
use polyraft_core::ports::state_machine::StateError;
use polyraft_core::ports::{
    BufferedKey, GroupState, StateFlush, StateSnapshots, StateStore, StorageError,
};
use smallvec::SmallVec;

use crate::field_reader::Malformed;
use crate::file_store::{FileStore, MemoryFiles};
use crate::state::applied_row::{self, AppliedRow, Placement, Side};
use crate::state::buffered_state::BufferedState;
use crate::state::digest::{self, Rows};
use crate::state::open_groups::OpenGroups;
use crate::state::{masked_row, parts};
use crate::table::{TableId, TableRead, TableStore, TableWrite, WriteSize};

/// Tables of the state's store, in the order of these ids.
pub const STATE_TABLES: [&str; 3] = ["state", "applied", "state-2"];
/// group (u64 big-endian), key → checksum, value. Under the group alone, a copy of its row of [`APPLIED`].
pub const STATE: TableId = TableId(0);
/// group (u64 big-endian) → applied index and term, and which table has the group's state. Under longer keys, the parts of a large flush,
/// the digest, and whether its files have masks.
pub const APPLIED: TableId = TableId(1);
/// As [`STATE`]: a group's state moves between the two when a snapshot is installed.
pub const STATE_2: TableId = TableId(2);

pub(super) const PREFIX_BYTES: usize = 8;
/// What a change of a group's applied row writes: the row and its copy.
pub(super) const APPLIED_ROWS: u64 = 2;
/// Rows of a state that is not needed any more, which one transaction deletes.
const DELETED_ROWS: usize = 4096;

const _: () =
    assert!(PREFIX_BYTES + 2 + STATE_KEY_BYTES_MAX <= 1_982, "LMDB's longest key in 4 KiB");

/// The state of every group on a node. A cheap clone is another handle of the same store.
#[derive(Debug, Clone)]
pub struct TableStateStore<T> {
    pub(super) table: T,
    pub(super) files: Arc<dyn FileStore>,
    /// Of the groups that receive a snapshot with files: what has come.
    pub(super) received: Arc<Mutex<BTreeMap<GroupId, FileEnds>>>,
    is_poisoned: Arc<AtomicBool>,
    pub(super) unflushed: Arc<AtomicUsize>,
    pub(super) groups: Arc<OpenGroups>,
}

impl<T: TableStore> TableStateStore<T> {
    /// Opens the state in `table`, a store with the tables of [`STATE_TABLES`]. Its state files are in memory, and end with it.
    pub fn new(table: T) -> Self {
        Self::with_files(table, Arc::new(MemoryFiles::default()))
    }

    /// The same, with its state files in `files`.
    pub fn with_files(table: T, files: Arc<dyn FileStore>) -> Self {
        if files.bytes() > 0 {
            table.note_files_beside();
        }
        Self {
            table,
            files,
            received: Arc::default(),
            is_poisoned: Arc::default(),
            unflushed: Arc::default(),
            groups: Arc::default(),
        }
    }

    /// The table under the state: to ask for its size.
    pub fn table(&self) -> &T {
        &self.table
    }

    /// Bytes that all groups have applied and not flushed, with a fixed charge per row.
    pub fn unflushed_bytes(&self) -> usize {
        self.unflushed.load(Ordering::Relaxed)
    }

    /// Deletes all of a group's state, durably: before a quarantined replica is re-seeded under a new
    /// id. The group must not be open. A crash in between leaves a state that cannot be opened until
    /// this is called again.
    ///
    /// # Errors
    /// As for [`StateStore::flush`].
    pub fn reset(&self, group: GroupId) -> Result<(), StorageError> {
        while self.remove(group)? {}
        Ok(())
    }

    /// Whether the cluster version allows digests. Not to be called within a write.
    pub(super) fn has_digests(&self) -> bool {
        self.table.cluster_version() >= WITH_DIGESTS
    }

    /// Fails if an open group's state lacks a flush that it has had.
    pub(super) fn check_durable(&self, group: GroupId) -> Result<(), StorageError> {
        let durable = self.groups.durable(group);
        applied_row::check_reached(&self.table.read()?, group, durable)
    }

    /// Writes rows of a group's state. Damage is that group's alone, so the transaction goes on.
    pub(super) fn write_rows<'w>(
        &self,
        write: &mut dyn TableWrite,
        rows: Rows,
        writes: impl Iterator<Item = (&'w [u8], Option<&'w [u8]>)>,
    ) -> Result<(), StorageError> {
        if !rows.write(write, writes)? {
            self.groups.note_damaged(rows.group, "state: its rows differ from their digest");
        }
        Ok(())
    }

    /// The next keys to delete of rows and their digest, damaged or not.
    pub(super) fn some_keys(&self, rows: Rows) -> Result<Vec<(TableId, Vec<u8>)>, StorageError> {
        let (all, (first, behind)) =
            (BaseRange::new(rows.group, Bound::Unbounded, Bound::Unbounded), rows.range_keys());
        let ranges =
            (APPLIED, Bound::Included(first.as_slice()), Bound::Excluded(behind.as_slice()));
        let (read, mut keys) = (self.table.read()?, Vec::new());
        for (table, from, to) in [(table_of(rows.side), all.from(), all.to()), ranges] {
            read.scan(table, from, to, false, &mut |key, _| {
                // A stale page may have the keys of any group.
                let is_own = RangeBounds::<[u8]>::contains(&(from, to), key);
                keys.extend((is_own && keys.len() < DELETED_ROWS).then(|| (table, key.to_vec())));
                is_own && keys.len() < DELETED_ROWS
            })?;
        }
        // In a damaged tree a lookup may miss what a scan finds, and the deletion would never end.
        match keys.first() {
            Some((table, key)) if read.get(*table, key)?.is_none() => Err(StorageError::Corrupt {
                group: rows.group,
                what: "state: a damaged key is out of order".into(),
            }),
            _ => Ok(keys),
        }
    }

    /// Runs a write transaction; any failure but `Full` poisons.
    pub(super) fn write(
        &self,
        size: WriteSize,
        body: &mut dyn FnMut(&mut dyn TableWrite) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        self.poisoning(|| self.table.write(size, body))
    }

    pub(super) fn poisoning(
        &self,
        write: impl FnOnce() -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        if self.is_poisoned.load(Ordering::Acquire) {
            return Err(StorageError::Poisoned);
        }
        let result = write();
        if result.as_ref().is_err_and(|error| !crate::table::is_full(error)) {
            self.is_poisoned.store(true, Ordering::Release);
        }
        result
    }
}

impl<T: TableStore> StateStore for TableStateStore<T> {
    fn open(&self, group: GroupId) -> Result<Box<dyn GroupState>, StorageError> {
        let state = BufferedState::open(self, group)?;
        let ends =
            polyraft_core::apply::files::all_ends(&state, group).map_err(|error| match error {
                StateError::Storage(error) => error,
                error => StorageError::Io { doing: "listing state files", source: error.into() },
            })?;
        self.settle_files(state.folder(), &ends)?;
        Ok(Box::new(state))
    }

    fn flush(&self, flushes: &[StateFlush]) -> Result<usize, StorageError> {
        let rows = flushes.iter().map(|flush| flush.writes.len()).sum::<usize>();
        let size = size_of_all(flushes);
        if rows > parts::PART_ROWS && !self.table.has_room_to_spare(size) {
            // The caller goes on in parts, which reuse each other's pages. A larger file would keep its room from the log.
            return Err(StorageError::Full { what: "the disk, for a large transaction".into() });
        }
        self.flush_at_once(flushes, size)
    }

    fn flush_part(&self, flush: &StateFlush) -> Result<bool, StorageError> {
        self.next_part(flush)
    }

    fn remove(&self, group: GroupId) -> Result<bool, StorageError> {
        let applied_key = group.get().to_be_bytes();
        self.groups.close(group);
        self.groups.keep_files(group, false);
        let resetting = AppliedRow::Resetting.encode(group);
        if self.table.read()?.get(APPLIED, &applied_key)? != Some(&resetting[..]) {
            let mut size = WriteSize::default();
            size.add(&applied_key, &resetting);
            self.write(size, &mut |write| write.put(APPLIED, &applied_key, &resetting))?;
            return Ok(true);
        }
        if self.delete_last_part(group)? {
            return Ok(true);
        }
        if self.clear_files(group, Side::First)? || self.clear_files(group, Side::Second)? {
            return Ok(true);
        }
        for side in [Side::First, Side::Second] {
            let keys = self.some_keys(Rows { group, side })?;
            if !keys.is_empty() {
                let size = WriteSize { operations: keys.len() as u64, ..WriteSize::MAKES_ROOM };
                self.write(size, &mut |write| {
                    keys.iter().try_for_each(|(table, key)| write.delete(*table, key))
                })?;
                return Ok(true);
            }
        }
        self.groups.set_placement(group, Placement::default());
        let last = WriteSize { operations: APPLIED_ROWS + 1, ..WriteSize::MAKES_ROOM };
        self.write(last, &mut |write| {
            masked_row::delete(write, group)?;
            [STATE, APPLIED].into_iter().try_for_each(|table| write.delete(table, &applied_key))
        })?;
        Ok(false)
    }

    fn build_digests(&self) -> Result<bool, StorageError> {
        Ok(self.build_some()? || self.write_masked_rows()? || self.mask_some()?)
    }

    fn groups_without_digest(&self) -> usize {
        self.groups.unprotected_count()
    }

    fn take_damage(&self) -> Vec<(GroupId, StorageError)> {
        self.groups.take_damage()
    }

    fn copies(&self) -> &dyn StateSnapshots {
        self
    }
}

impl<T: TableStore> TableStateStore<T> {
    /// [`StateStore::flush`], however short of space the disk is.
    pub(super) fn flush_at_once(
        &self,
        flushes: &[StateFlush],
        size: WriteSize,
    ) -> Result<usize, StorageError> {
        flushes.iter().try_for_each(|flush| self.check_durable(flush.group))?;
        let has_digests = self.has_digests();
        if Mutation::FileDeletedFirst.is_on() {
            self.unlink_removed(flushes);
        }
        if Mutation::FileEndCommittedFirst.is_on() {
            self.write(size, &mut |write| {
                flushes.iter().try_for_each(|it| self.flush_group(write, it, has_digests).map(drop))
            })?;
        }
        self.write_files(flushes)?;
        let mut damaged = 0;
        self.write(size, &mut |write| {
            failpoint::hit(Step::FlushStart)?;
            damaged = 0;
            for flush in flushes {
                damaged += usize::from(self.flush_group(write, flush, has_digests)?);
            }
            Ok(failpoint::hit(Step::FlushInside)?)
        })?;
        failpoint::pass(Step::FlushCommitted);
        self.unlink_removed(flushes);
        Ok(damaged)
    }

    /// Returns whether the applied row was damaged: it went bad after the group was opened on it, and is
    /// written anew, as all of it is known.
    fn flush_group(
        &self,
        write: &mut dyn TableWrite,
        flush: &StateFlush,
        has_digests: bool,
    ) -> Result<bool, StorageError> {
        let StateFlush { group, applied: index, applied_term: term, .. } = *flush;
        let (is_damaged, has_parts) = match applied_row::load(write, group) {
            Ok(AppliedRow::Applied { index: durable, .. }) if durable > index => {
                return Ok(false);
            }
            Ok(row) => (false, matches!(row, AppliedRow::Applied { has_parts: true, .. })),
            Err(StorageError::Corrupt { .. }) => (true, true),
            Err(error) => return Err(error),
        };
        if has_parts {
            // Whoever has opened the group since has their writes in its buffer.
            parts::delete_all(write, group)?;
        }
        let placement = self.groups.placement(group);
        let row = AppliedRow::Applied { index, term, placement, installed: None, has_parts: false };
        applied_row::store(write, group, &row, has_digests)?;
        self.write_rows(write, Rows { group, side: placement.side }, rows_of(flush))?;
        Ok(is_damaged)
    }
}

/// Its writes without the pieces of files.
fn rows_of(flush: &StateFlush) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
    let rows = flush.writes.iter().filter(|(key, _)| piece_of(key).is_none());
    rows.map(|(key, value)| (&key[..], value.as_deref()))
}

pub(super) fn size_of_all(flushes: &[StateFlush]) -> WriteSize {
    let size = size_of_rows(flushes.iter().flat_map(rows_of));
    WriteSize { operations: size.operations + APPLIED_ROWS * flushes.len() as u64, ..size }
}

pub(super) fn size_of_rows<'w>(
    writes: impl Iterator<Item = (&'w [u8], Option<&'w [u8]>)>,
) -> WriteSize {
    let mut size = WriteSize::default();
    for (key, value) in writes {
        size.add(key, value.unwrap_or_default());
        size.bytes += (PREFIX_BYTES + size_of::<u32>() + digest::BYTES_PER_ROW) as u64;
    }
    size
}

/// The table that holds the state of groups on `side`.
pub(super) fn table_of(side: Side) -> TableId {
    match side {
        Side::First => STATE,
        Side::Second => STATE_2,
    }
}

/// Sets or deletes a row with a checksum, and returns that; 0 for a deletion.
pub(super) fn put_value(
    write: &mut dyn TableWrite,
    table: TableId,
    key: &FullKey,
    value: Option<&[u8]>,
) -> Result<u32, StorageError> {
    let Some(value) = value else { return write.delete(table, key.as_slice()).map(|()| 0) };
    let crc = value_crc(key.as_slice(), value);
    write.put_parts(table, key.as_slice(), &[&crc.to_le_bytes(), value]).map(|()| crc)
}

/// A key under its group's prefix. Only a long one allocates.
pub(super) struct FullKey(SmallVec<[u8; 256]>);

impl FullKey {
    pub(super) fn new(group: GroupId, key: &[u8]) -> Self {
        Self(SmallVec::from_slice(&group.get().to_be_bytes())).followed_by(key)
    }

    pub(super) fn followed_by(mut self, more: &[u8]) -> Self {
        self.0.extend_from_slice(more);
        self
    }

    pub(super) fn as_slice(&self) -> &[u8] {
        &self.0
    }
}

/// The bounds of a scan under a group's prefix; bounds may be longer than keys.
pub(super) struct BaseRange {
    group: GroupId,
    from: Bound<BufferedKey>,
    to: Bound<BufferedKey>,
}

impl BaseRange {
    pub(super) fn new(group: GroupId, from: Bound<&[u8]>, to: Bound<&[u8]>) -> Self {
        let prefix = group.get().to_be_bytes();
        let full = |key: &[u8]| {
            let mut full = BufferedKey::from_slice(&prefix);
            full.extend_from_slice(key);
            full
        };
        let from = match from {
            // The prefix alone is the key of the applied row's copy.
            Bound::Unbounded | Bound::Included([]) => Bound::Excluded(full(&[])),
            bound => bound.map(full),
        };
        let to = match to {
            Bound::Unbounded => group_end(group).map_or(Bound::Unbounded, Bound::Excluded),
            bound => bound.map(full),
        };
        Self { group, from, to }
    }

    /// Visits the rows. A damaged key that seems to lie beyond the range would end it early, so the row after it is looked at too.
    pub(super) fn scan(
        &self,
        read: &dyn TableRead,
        table: TableId,
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StorageError> {
        let open = Bound::Unbounded;
        let (start, end) = match reverse {
            true => ((open, self.to()), (self.from(), open)),
            false => ((self.from(), open), (open, self.to())),
        };
        let (mut has_ended, mut is_damaged) = (false, false);
        read.scan(table, start.0, start.1, reverse, &mut |key, stored| {
            let is_within = RangeBounds::<[u8]>::contains(&end, key);
            is_damaged = has_ended && is_within;
            !has_ended
                && if is_within {
                    visit(key, stored)
                } else {
                    !std::mem::replace(&mut has_ended, true)
                }
        })?;
        let (group, what) = (self.group, "state: a damaged key is out of order");
        if is_damaged { Err(StorageError::Corrupt { group, what: what.into() }) } else { Ok(()) }
    }

    pub(super) fn from(&self) -> Bound<&[u8]> {
        self.from.as_ref().map(BufferedKey::as_slice)
    }

    pub(super) fn to(&self) -> Bound<&[u8]> {
        self.to.as_ref().map(BufferedKey::as_slice)
    }
}

/// The first key after a group's; none for the last group there can be.
fn group_end(group: GroupId) -> Option<BufferedKey> {
    group.get().checked_add(1).map(|next| BufferedKey::from_slice(&next.to_be_bytes()))
}

pub(super) fn value_crc(full_key: &[u8], value: &[u8]) -> u32 {
    crc::append(crc::of(full_key), value)
}

pub(crate) fn checked_value<'a>(full_key: &[u8], stored: &'a [u8]) -> Result<&'a [u8], Malformed> {
    let (crc, value) = stored.split_first_chunk().ok_or(Malformed("state value cut short"))?;
    if u32::from_le_bytes(*crc) != value_crc(full_key, value) {
        return Err(Malformed("state value checksum"));
    }
    Ok(value)
}
