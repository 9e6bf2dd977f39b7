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
//! LMDB's own pages have none: a row whose key was damaged may be taken for absent.
//! Not here: what the bytes mean; the log, which replays what a crash takes from the buffers.

use std::collections::{BTreeMap, btree_map};
use std::iter::Peekable;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use polyraft_core::crc;
use polyraft_core::failpoint::{self, Step};
use polyraft_core::ids::{GroupId, LogIndex, Term};
use polyraft_core::limits::{STATE_KEY_BYTES_MAX, STATE_VALUE_BYTES_MAX};
use polyraft_core::mutation::Mutation;
use polyraft_core::ports::Cut;
use polyraft_core::ports::files::{FileEnds, piece_of};
use polyraft_core::ports::state_machine::{State, StateError};
use polyraft_core::ports::{
    BufferedKey, GroupState, StateFlush, StateSnapshots, StateStore, StorageError,
};
use smallvec::SmallVec;

use crate::field_reader::Malformed;
use crate::file_store::{FileStore, Folder, MemoryFiles};
use crate::state::applied_row::{AppliedRow, Placement, Side};
use crate::state::snapshots::applied_row;
use crate::state::unflushed::Unflushed;
use crate::state::write_buffer::{self, WriteBuffer};
use crate::state::{files, parts};
use crate::table::{TableId, TableRead, TableStore, TableWrite, WriteSize, is_empty_range};
use crate::yielding::yield_core_at;

/// Tables of the state's store, in the order of these ids.
pub const STATE_TABLES: [&str; 3] = ["state", "applied", "state-2"];
/// group (u64 big-endian), key → checksum, value.
pub const STATE: TableId = TableId(0);
/// group (u64 big-endian) → applied index and term, and which table has the group's state. Under longer keys, the parts of a large flush.
pub const APPLIED: TableId = TableId(1);
/// As [`STATE`]: a group's state moves between the two when a snapshot is installed.
pub const STATE_2: TableId = TableId(2);

pub(super) const PREFIX_BYTES: usize = 8;
/// A scan of keys checks the rows of values up to this long: they are on the page that it reads anyway.
const CHECKED_BYTES_MAX: usize = 256;
/// Rows that a reset deletes per transaction.
const RESET_ROWS: usize = 4096;

const _: () = assert!(PREFIX_BYTES + STATE_KEY_BYTES_MAX <= 1_982, "LMDB's longest key in 4 KiB");

/// The state of every group on a node. A cheap clone is another handle of the same store.
#[derive(Debug, Clone)]
pub struct TableStateStore<T> {
    pub(super) table: T,
    pub(super) files: Arc<dyn FileStore>,
    /// Of the groups that receive a snapshot with files: what has come.
    pub(super) received: Arc<Mutex<BTreeMap<GroupId, FileEnds>>>,
    is_poisoned: Arc<AtomicBool>,
    unflushed: Arc<AtomicUsize>,
    /// Of open groups, as far as it is not the one that every group begins with.
    pub(super) placements: Arc<Mutex<BTreeMap<GroupId, Placement>>>,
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
            placements: Arc::default(),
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

    /// Notes where an open group's state is: its row may become unreadable.
    pub(super) fn remember(&self, group: GroupId, placement: Placement) {
        let mut placements = self.placements.lock().unwrap_or_else(PoisonError::into_inner);
        if placement == Placement::default() {
            placements.remove(&group);
        } else {
            placements.insert(group, placement);
        }
    }

    /// Where an open group's state is.
    pub(super) fn remembered(&self, group: GroupId) -> Placement {
        let placements = self.placements.lock().unwrap_or_else(PoisonError::into_inner);
        placements.get(&group).copied().unwrap_or_default()
    }

    fn some_keys(&self, table: TableId, group: GroupId) -> Result<Vec<Vec<u8>>, StorageError> {
        let mut keys = Vec::new();
        let from = FullKey::new(group, &[]);
        let to = group_end(group);
        let to = to.as_ref().map_or(Bound::Unbounded, |end| Bound::Excluded(end.as_slice()));
        let from = Bound::Included(from.as_slice());
        self.table.read()?.scan(table, from, to, false, &mut |key, _| {
            keys.push(key.to_vec());
            keys.len() < RESET_ROWS
        })?;
        Ok(keys)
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
        let read = self.table.read()?;
        let mut active = WriteBuffer::default();
        let AppliedRow::Applied { index, term, placement, installed, has_parts } =
            applied_row(&read, group)?
        else {
            let what = "state: its reset was interrupted".into();
            return Err(StorageError::Corrupt { group, what });
        };
        if has_parts {
            parts::load(&read, group, index, &mut active)?;
        }
        let applied = (index, term);
        drop(read);
        self.remember(group, placement);
        let state = BufferedState {
            table: self.table.clone(),
            files: (self.files.clone(), files::folder(group, placement.side)),
            rows: table_of(placement.side),
            cut: installed.map(|configuration| Cut {
                applied: applied.0,
                term: applied.1,
                configuration,
            }),
            group,
            applied,
            durable: applied.0,
            active,
            frozen: None,
            frozen_applied: applied.0,
            unflushed: Unflushed::of(self.unflushed.clone()),
        };
        let ends =
            polyraft_core::apply::files::all_ends(&state, group).map_err(|error| match error {
                StateError::Storage(error) => error,
                error => StorageError::Io { doing: "listing state files", source: error.into() },
            })?;
        self.settle_files(state.files.1, &ends)?;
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
        for table in [STATE, STATE_2] {
            let keys = self.some_keys(table, group)?;
            if !keys.is_empty() {
                let operations = keys.len() as u64;
                let size = WriteSize { operations, ..WriteSize::MAKES_ROOM };
                let delete = |write: &mut dyn TableWrite| {
                    keys.iter().try_for_each(|key| write.delete(table, key))
                };
                self.write(size, &mut |write| delete(write))?;
                return Ok(true);
            }
        }
        self.remember(group, Placement::default());
        let last = WriteSize { operations: 1, ..WriteSize::MAKES_ROOM };
        self.write(last, &mut |write| write.delete(APPLIED, &applied_key))?;
        Ok(false)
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
        if Mutation::FileDeletedFirst.is_on() {
            self.unlink_removed(flushes);
        }
        if Mutation::FileEndCommittedFirst.is_on() {
            self.write(size, &mut |write| {
                flushes.iter().try_for_each(|it| self.flush_group(write, it).map(drop))
            })?;
        }
        self.write_files(flushes)?;
        let mut damaged = 0;
        self.write(size, &mut |write| {
            failpoint::hit(Step::FlushStart)?;
            damaged = 0;
            for flush in flushes {
                damaged += usize::from(self.flush_group(write, flush)?);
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
    ) -> Result<bool, StorageError> {
        let StateFlush { group, applied, applied_term, writes } = flush;
        let applied_key = group.get().to_be_bytes();
        let row = write.get(APPLIED, &applied_key)?.map(|row| AppliedRow::decode(*group, row));
        if matches!(row, Some(Ok(AppliedRow::Applied { index, .. })) if index > *applied) {
            return Ok(false);
        }
        let is_damaged = matches!(row, Some(Err(_)));
        if matches!(row, Some(Ok(AppliedRow::Applied { has_parts: true, .. }))) {
            // Whoever has opened the group since has their writes in its buffer.
            parts::delete_all(write, *group)?;
        }
        let placement = self.remembered(*group);
        let table = table_of(placement.side);
        for (row, (key, value)) in
            (0..).zip(writes.iter().filter(|(key, _)| piece_of(key).is_none()))
        {
            yield_core_at(row);
            put_value(write, table, &FullKey::new(*group, key), value.as_deref())?;
        }
        let (index, term) = (*applied, *applied_term);
        let row = AppliedRow::Applied { index, term, placement, installed: None, has_parts: false };
        write.put(APPLIED, &applied_key, &row.encode(*group))?;
        Ok(is_damaged)
    }
}

pub(super) fn size_of_all(flushes: &[StateFlush]) -> WriteSize {
    let mut size = WriteSize::default();
    for flush in flushes {
        size.operations += 1;
        for (key, value) in flush.writes.iter().filter(|(key, _)| piece_of(key).is_none()) {
            size.add(key, value.as_deref().unwrap_or_default());
            size.bytes += (PREFIX_BYTES + size_of::<u32>()) as u64;
        }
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

/// Sets or deletes a row of a group's state.
pub(super) fn put_value(
    write: &mut dyn TableWrite,
    table: TableId,
    key: &FullKey,
    value: Option<&[u8]>,
) -> Result<(), StorageError> {
    let Some(value) = value else { return write.delete(table, key.as_slice()) };
    let crc = value_crc(key.as_slice(), value).to_le_bytes();
    write.put_parts(table, key.as_slice(), &[&crc, value])
}

/// One group's state: two buffers over the durable base.
#[derive(Debug)]
struct BufferedState<T> {
    table: T,
    /// The table of the durable rows.
    rows: TableId,
    files: (Arc<dyn FileStore>, Folder),
    cut: Option<Cut>,
    group: GroupId,
    applied: (LogIndex, Term),
    durable: LogIndex,
    active: WriteBuffer,
    frozen: Option<StateFlush>,
    /// The applied index as of the last freeze.
    frozen_applied: LogIndex,
    unflushed: Unflushed,
}

impl<T: TableStore> BufferedState<T> {
    fn corrupt(&self, rule: Malformed) -> StateError {
        StorageError::Corrupt { group: self.group, what: rule.to_string() }.into()
    }

    /// Visits the rows of the buffers and of the base as one, while `visit` returns true.
    fn scan_rows(
        &self,
        (from, to): (Bound<&[u8]>, Bound<&[u8]>),
        reverse: bool,
        visit: &mut impl FnMut(&[u8], Row<'_>) -> Result<bool, Malformed>,
    ) -> Result<(), StateError> {
        if is_empty_range(from, to) {
            return Ok(());
        }
        let frozen = self.frozen.as_ref().map(|frozen| frozen.writes.range::<[u8], _>((from, to)));
        let mut buffered = Layers {
            upper: Directed { range: self.active.writes().range::<[u8], _>((from, to)), reverse }
                .peekable(),
            lower: Directed { range: frozen.unwrap_or_default(), reverse }.peekable(),
            reverse,
        }
        .peekable();
        let mut damage = None;
        let mut visit = |key: &[u8], row: Row<'_>| {
            visit(key, row).unwrap_or_else(|rule| {
                damage = Some(rule);
                false
            })
        };
        let mut wants_more = true;
        let base = BaseRange::new(self.group, from, to);
        let read = self.table.read()?;
        base.scan(&read, self.rows, reverse, &mut |full_key, stored| {
            let key = full_key.get(PREFIX_BYTES..).unwrap_or_default();
            while let Some((next, value)) =
                buffered.next_if(|(next, _)| !is_after(next, key, reverse))
            {
                wants_more = value.as_ref().is_none_or(|value| visit(next, Row::Buffered(value)));
                if !wants_more || **next == *key {
                    return wants_more;
                }
            }
            wants_more = visit(key, Row::Stored(full_key, stored));
            wants_more
        })?;
        drop(read);
        while wants_more && let Some((key, value)) = buffered.next() {
            wants_more = value.as_ref().is_none_or(|value| visit(key, Row::Buffered(value)));
        }
        damage.map_or(Ok(()), |rule| Err(self.corrupt(rule)))
    }
}

/// A value as a scan finds it.
enum Row<'r> {
    Buffered(&'r Bytes),
    /// The key with its prefix, and the value behind its checksum.
    Stored(&'r [u8], &'r [u8]),
}

impl<T: TableStore> State for BufferedState<T> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        check_key(key)?;
        if let Some(value) = self.active.writes().get(key) {
            return Ok(value.clone());
        }
        if let Some(value) = self.frozen.as_ref().and_then(|frozen| frozen.writes.get(key)) {
            return Ok(value.clone());
        }
        let key = FullKey::new(self.group, key);
        let read = self.table.read()?;
        let stored = read.get(self.rows, key.as_slice())?;
        let value = stored.map(|stored| checked_value(key.as_slice(), stored)).transpose();
        Ok(value.map_err(|rule| self.corrupt(rule))?.map(Bytes::copy_from_slice))
    }

    fn put(&mut self, key: &[u8], value: Bytes) -> Result<(), StateError> {
        check_key(key)?;
        if value.len() > STATE_VALUE_BYTES_MAX {
            return Err(StateError::ValueSize { bytes: value.len() });
        }
        self.active.write(key, Some(value));
        Ok(())
    }

    fn delete(&mut self, key: &[u8]) -> Result<(), StateError> {
        check_key(key)?;
        self.active.write(key, None);
        Ok(())
    }

    fn scan(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &Bytes) -> bool,
    ) -> Result<(), StateError> {
        self.scan_rows((from, to), reverse, &mut |key, row| {
            Ok(match row {
                Row::Buffered(value) => visit(key, value),
                Row::Stored(full_key, stored) => {
                    visit(key, &Bytes::copy_from_slice(checked_value(full_key, stored)?))
                }
            })
        })
    }

    fn scan_keys(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], usize) -> bool,
    ) -> Result<(), StateError> {
        self.scan_rows((from, to), reverse, &mut |key, row| {
            let bytes = match row {
                Row::Buffered(value) => value.len(),
                Row::Stored(_, stored) if stored.len() > CHECKED_BYTES_MAX => {
                    stored.len() - size_of::<u32>()
                }
                Row::Stored(full_key, stored) => checked_value(full_key, stored)?.len(),
            };
            Ok(visit(key, bytes))
        })
    }
}

impl<T: TableStore> GroupState for BufferedState<T> {
    fn applied(&self) -> (LogIndex, Term) {
        self.applied
    }

    fn durable_applied(&self) -> LogIndex {
        self.durable
    }

    fn cut(&self) -> Option<Cut> {
        self.cut.clone()
    }

    fn stored_file(&self, file: u64, range: Range<u64>) -> Result<Vec<u8>, StorageError> {
        files::read(&*self.files.0, self.files.1, file, range)
    }

    fn set_applied(&mut self, index: LogIndex, term: Term) {
        let (group, applied) = (self.group, self.applied.0);
        assert!(index >= applied, "group {group}: applied {index} after {applied}");
        self.applied = (index, term);
        self.active.mark_applied();
        self.unflushed.applied(self.active.bytes());
    }

    fn begin(&mut self) {
        self.active.begin();
    }

    fn rollback(&mut self) {
        self.active.rollback();
    }

    fn buffered_bytes(&self) -> usize {
        self.active.bytes()
    }

    fn freeze(&mut self) -> Option<StateFlush> {
        let (applied, applied_term) = self.applied;
        if self.frozen.is_some() || applied == self.frozen_applied {
            return None;
        }
        let writes = Arc::new(self.active.freeze());
        let flush = StateFlush { group: self.group, applied, applied_term, writes };
        self.frozen_applied = applied;
        self.unflushed.freeze();
        self.frozen = Some(flush.clone());
        Some(flush)
    }

    fn flushed(&mut self) {
        if let Some(frozen) = self.frozen.take() {
            self.durable = frozen.applied;
            self.unflushed.flushed();
            write_buffer::free(frozen.writes);
        }
    }
}

/// A buffer's range, in either direction.
struct Directed<'a> {
    range: btree_map::Range<'a, BufferedKey, Option<Bytes>>,
    reverse: bool,
}

impl<'a> Iterator for Directed<'a> {
    type Item = (&'a BufferedKey, &'a Option<Bytes>);

    fn next(&mut self) -> Option<Self::Item> {
        if self.reverse { self.range.next_back() } else { self.range.next() }
    }
}

/// The active buffer over the frozen one.
struct Layers<'a> {
    upper: Peekable<Directed<'a>>,
    lower: Peekable<Directed<'a>>,
    reverse: bool,
}

impl<'a> Iterator for Layers<'a> {
    type Item = (&'a BufferedKey, &'a Option<Bytes>);

    fn next(&mut self) -> Option<Self::Item> {
        let (Some((upper, _)), Some((lower, _))) = (self.upper.peek(), self.lower.peek()) else {
            return self.upper.next().or_else(|| self.lower.next());
        };
        if upper == lower {
            self.lower.next();
        } else if is_after(upper, lower, self.reverse) {
            return self.lower.next();
        }
        self.upper.next()
    }
}

/// Whether `key` comes after `other` in the direction of the scan.
fn is_after(key: &[u8], other: &[u8], reverse: bool) -> bool {
    if reverse { key < other } else { key > other }
}

/// A key under its group's prefix. Only a long one allocates.
pub(super) struct FullKey(SmallVec<[u8; 256]>);

impl FullKey {
    pub(super) fn new(group: GroupId, key: &[u8]) -> Self {
        let mut bytes = SmallVec::from_slice(&group.get().to_be_bytes());
        bytes.extend_from_slice(key);
        Self(bytes)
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
            Bound::Unbounded => Bound::Included(full(&[])),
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
        read: &impl TableRead,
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

fn check_key(key: &[u8]) -> Result<(), StateError> {
    match key.len() {
        1..=STATE_KEY_BYTES_MAX => Ok(()),
        bytes => Err(StateError::KeySize { bytes }),
    }
}

pub(super) fn value_crc(full_key: &[u8], value: &[u8]) -> u32 {
    crc::append(crc::append(0, full_key), value)
}

pub(crate) fn checked_value<'a>(full_key: &[u8], stored: &'a [u8]) -> Result<&'a [u8], Malformed> {
    let (crc, value) = stored.split_first_chunk().ok_or(Malformed("state value cut short"))?;
    if u32::from_le_bytes(*crc) != value_crc(full_key, value) {
        return Err(Malformed("state value checksum"));
    }
    Ok(value)
}
