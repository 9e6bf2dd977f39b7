//! Parts: the flush of a large buffer, as many bounded transactions.
//!
//! ```text
//! buffer ─a part at a time→ rows of `applied` ─with the last one the applied index moves→ ─a part at a time→ state
//! ```
//!
//! Each step finds on the disk how far the flush is, so that it goes on after any failure.
//!
//! Promise: parts count only once all are written. A group that opens while some are left has them in its buffer.

use std::ops::Bound;

use bytes::Bytes;
use polyraft_core::ids::{GroupId, LogIndex};
use polyraft_core::ports::files::piece_of;
use polyraft_core::ports::{StateFlush, StorageError};

use crate::field_reader::{FieldReader, Malformed};
use crate::state::applied_row::{self, AppliedRow};
use crate::state::digest::{self, Rows};
use crate::state::state_store::{
    APPLIED, APPLIED_ROWS, TableStateStore, checked_value, size_of_all, value_crc,
};
use crate::state::write_buffer::WriteBuffer;
use crate::table::{TableRead, TableStore, TableWrite, WriteSize};
use crate::yielding::yield_core_at;

/// A part ends with this many rows, or with the row that reaches [`PART_BYTES`]. The log's syncs wait behind each part. On a tight
/// disk it must be small, too: each row may copy a page, and LMDB keeps the pages of three transactions.
pub(super) const PART_ROWS: usize = 512;
const PART_BYTES: usize = 256 << 10;
/// The same where that finds no room. LMDB needs adjacent pages for a value, and a full file may have only scattered ones. With the
/// longest key, such a part still fits one page.
const PAGE_PART_BYTES: usize = 2_000;
/// The keys behind those of this index are the digest's.
const INDEX_MAX: u64 = (0xff << 56) - 1;
const MISSING: Malformed = Malformed("state: parts of a flush are missing");

/// Group, applied index, and the part's number.
type PartKey = [u8; 24];
/// A key, and its value unless it is deleted.
type Write<'p> = (&'p [u8], Option<&'p [u8]>);

fn part_key(group: GroupId, index: u64, number: u64) -> PartKey {
    let key = [group.get(), index, number].map(u64::to_be_bytes);
    key.as_flattened().try_into().expect("three times 8 bytes")
}

/// Visits the group's parts, of one flush or of all.
fn scan(
    read: &dyn TableRead,
    (group, index): (GroupId, Option<LogIndex>),
    reverse: bool,
    visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
) -> Result<(), StorageError> {
    let (first, last) = index.map_or((0, INDEX_MAX), |index| (index.get(), index.get()));
    let (from, to) = (part_key(group, first, 0), part_key(group, last, u64::MAX));
    read.scan(APPLIED, Bound::Included(&from), Bound::Included(&to), reverse, visit)
}

fn encode_write(part: &mut Vec<u8>, (key, value): Write<'_>) {
    part.extend_from_slice(&(key.len() as u32).to_le_bytes());
    part.extend_from_slice(key);
    part.extend_from_slice(&value.map_or(0, |value| value.len() as u32 + 1).to_le_bytes());
    part.extend_from_slice(value.unwrap_or_default());
}

fn decode<'p>(key: &[u8], stored: &'p [u8]) -> Result<Vec<Write<'p>>, Malformed> {
    let (mut reader, mut writes) = (FieldReader::new(checked_value(key, stored)?), Vec::new());
    while reader.remaining() > 0 {
        let length = reader.u32()?;
        let key = reader.bytes(length as usize)?;
        let length = reader.u32()?.checked_sub(1);
        writes.push((key, length.map(|length| reader.bytes(length as usize)).transpose()?));
    }
    Ok(writes)
}

/// Puts the parts that are left of the flush up to `index` into a buffer.
pub(super) fn load(
    read: &dyn TableRead,
    group: GroupId,
    index: LogIndex,
    into: &mut WriteBuffer,
) -> Result<(), StorageError> {
    let (mut loaded, found) = (Ok(()), count(read, group, index)?);
    if applied_row::parts_left(read, group)?.is_some_and(|left| left != found) {
        return Err(StorageError::Corrupt { group, what: MISSING.to_string() });
    }
    scan(read, (group, Some(index)), false, &mut |key, stored| {
        loaded = decode(key, stored).map(|writes| {
            for (key, value) in writes {
                into.write(key, value.map(Bytes::copy_from_slice));
            }
        });
        into.mark_applied();
        loaded.is_ok()
    })?;
    loaded.map_err(|rule| StorageError::Corrupt { group, what: rule.to_string() })
}

/// How many parts of the flush up to `index` are stored.
pub(super) fn count(
    read: &dyn TableRead,
    group: GroupId,
    index: LogIndex,
) -> Result<u64, StorageError> {
    let mut count = 0;
    scan(read, (group, Some(index)), false, &mut |_, _| {
        count += 1;
        true
    })?;
    Ok(count)
}

/// Deletes every part of a group.
pub(super) fn delete_all(write: &mut dyn TableWrite, group: GroupId) -> Result<(), StorageError> {
    let mut keys = Vec::new();
    scan(write, (group, None), false, &mut |key, _| {
        keys.push(key.to_vec());
        true
    })?;
    keys.iter().try_for_each(|key| write.delete(APPLIED, key))
}

/// A part as it is stored.
struct Part {
    key: Vec<u8>,
    stored: Vec<u8>,
    is_alone: bool,
}

impl<T: TableStore> TableStateStore<T> {
    /// See [`polyraft_core::ports::StateStore::flush_part`].
    pub(super) fn next_part(&self, flush: &StateFlush) -> Result<bool, StorageError> {
        let row = applied_row::load(&self.table.read()?, flush.group);
        self.check_durable(flush.group)?;
        let step = match row {
            Ok(AppliedRow::Applied { index, has_parts: true, .. }) => {
                self.move_part(flush.group, index).map(|more| more || index < flush.applied)
            }
            Ok(AppliedRow::Applied { index, .. }) if index >= flush.applied => Ok(false),
            Ok(_) => match self.write_part(flush, PART_BYTES) {
                Err(StorageError::Full { .. }) => self.write_part(flush, PAGE_PART_BYTES),
                written => written,
            },
            Err(error) => Err(error),
        };
        if matches!(step, Ok(false)) {
            self.unlink_removed(std::slice::from_ref(flush));
        }
        match step {
            // The buffer has all that is needed to write over the damage.
            Err(StorageError::Corrupt { .. }) => self.flush_whole(flush),
            step => step,
        }
    }

    fn flush_whole(&self, flush: &StateFlush) -> Result<bool, StorageError> {
        let flushes = std::slice::from_ref(flush);
        self.flush_at_once(flushes, size_of_all(flushes)).map(|_| false)
    }

    /// The first part or the last one, of one flush or of all.
    fn part(
        &self,
        of: (GroupId, Option<LogIndex>),
        is_last: bool,
    ) -> Result<Option<Part>, StorageError> {
        let mut found: Option<Part> = None;
        scan(&self.table.read()?, of, is_last, &mut |key, stored| {
            match &mut found {
                Some(part) => part.is_alone = false,
                None => {
                    found =
                        Some(Part { key: key.to_vec(), stored: stored.to_vec(), is_alone: true })
                }
            }
            found.as_ref().is_some_and(|part| part.is_alone)
        })?;
        Ok(found)
    }

    /// Returns whether the group had a part.
    pub(super) fn delete_last_part(&self, group: GroupId) -> Result<bool, StorageError> {
        let Some(Part { key, .. }) = self.part((group, None), true)? else { return Ok(false) };
        let size = WriteSize { operations: 1, ..WriteSize::MAKES_ROOM };
        self.write(size, &mut |write| write.delete(APPLIED, &key)).map(|()| true)
    }

    /// Writes the next part of `flush`, once those are gone that a crash has left of another one.
    fn write_part(&self, flush: &StateFlush, bytes_max: usize) -> Result<bool, StorageError> {
        let StateFlush { group, applied: index, applied_term: term, ref writes, .. } = *flush;
        let last = self.part((group, None), true)?;
        let (mut number, mut after) = (0, Bound::Unbounded);
        if let Some(Part { key, stored, .. }) = &last {
            let own = key.strip_prefix(&part_key(group, index.get(), 0)[..16]);
            let own = own.and_then(|number| number.try_into().ok()).map(u64::from_be_bytes);
            match own.zip(decode(key, stored).ok().and_then(|mut writes| writes.pop())) {
                Some((before, (key, _))) => (number, after) = (before + 1, Bound::Excluded(key)),
                None => return self.delete_last_part(group),
            }
        }
        let rest = writes.range::<[u8], _>((after, Bound::Unbounded));
        let mut rest = rest.filter(|(key, _)| piece_of(key).is_none()).peekable();
        let (mut part, mut rows, mut adds) = (vec![0; size_of::<u32>()], 0, false);
        while rows < PART_ROWS
            && part.len() < bytes_max
            && let Some((key, value)) = rest.next()
        {
            yield_core_at(rows as u64);
            encode_write(&mut part, (key, value.as_deref()));
            (rows, adds) = (rows + 1, adds || value.is_some());
        }
        let is_last = rest.peek().is_none();
        if number == 0 && is_last {
            return self.flush_whole(flush);
        }
        if is_last {
            self.write_files(std::slice::from_ref(flush))?;
        }
        let (key, placement) = (part_key(group, index.get(), number), self.groups.placement(group));
        let crc = value_crc(&key, &part[size_of::<u32>()..]);
        part[..size_of::<u32>()].copy_from_slice(&crc.to_le_bytes());
        let row = AppliedRow::Applied { index, term, placement, installed: None, has_parts: true };
        let size =
            WriteSize { bytes: part.len() as u64, operations: 1 + APPLIED_ROWS, makes_room: !adds };
        let has_digests = self.has_digests();
        self.write(size, &mut |write| {
            if is_last {
                applied_row::store_with_parts(write, group, (&row, number + 1), has_digests)?;
            }
            write.put(APPLIED, &key, &part)
        })?;
        Ok(true)
    }

    /// Moves the writes of one part into the state. Returns whether more parts are left.
    fn move_part(&self, group: GroupId, index: LogIndex) -> Result<bool, StorageError> {
        let corrupt = |rule: Malformed| StorageError::Corrupt { group, what: rule.to_string() };
        let part = self.part((group, Some(index)), false)?;
        let left = applied_row::parts_left(&self.table.read()?, group)?;
        let part = part.filter(|part| left.is_none_or(|left| part.is_alone == (left == 1)));
        let part = part.ok_or_else(|| corrupt(MISSING))?;
        let writes = decode(&part.key, &part.stored).map_err(corrupt)?;
        let mut row = applied_row::load(&self.table.read()?, group)?;
        let AppliedRow::Applied { placement, has_parts, .. } = &mut row else { return Ok(false) };
        *has_parts = !part.is_alone;
        let (rows, left) =
            (Rows { group, side: placement.side }, left.unwrap_or(0).saturating_sub(1));
        // The part's own pages become free.
        let bytes = (part.stored.len() + writes.len() * digest::BYTES_PER_ROW) as u64;
        let operations = writes.len() as u64 + 1 + APPLIED_ROWS;
        self.write(WriteSize { bytes, operations, makes_room: true }, &mut |write| {
            self.write_rows(write, rows, writes.iter().copied())?;
            write.delete(APPLIED, &part.key)?;
            applied_row::store_with_parts(write, group, (&row, left), false)
        })?;
        Ok(!part.is_alone)
    }
}

#[cfg(test)]
mod tests {
    use polyraft_core::ids::Term;
    use polyraft_core::ports::{GroupState, StateStore};

    use super::*;
    use crate::state::state_store::STATE_TABLES;
    use crate::table::memory::MemoryTable;

    const GROUP: GroupId = GroupId::new(7);
    const KEYS: u32 = 3 * PART_ROWS as u32;

    /// Entry `index` sets every key to its index, but deletes one in three.
    fn apply(state: &mut dyn GroupState, index: u8) -> StateFlush {
        for key in 0..KEYS {
            match key % 3 == u32::from(index) % 3 {
                true => state.delete(&key.to_be_bytes()).unwrap(),
                false => state.put(&key.to_be_bytes(), vec![index].into()).unwrap(),
            }
        }
        state.set_applied(LogIndex::new(index.into()), Term::new(1));
        state.freeze().unwrap()
    }

    /// The entry that every key is of.
    fn shown_entry(state: &dyn GroupState) -> u8 {
        let mut values = Vec::new();
        let visit = &mut |_: &[u8], value: &Bytes| {
            values.push(value[0]);
            true
        };
        state.scan(Bound::Unbounded, Bound::Unbounded, false, visit).unwrap();
        assert!(values == vec![values[0]; KEYS as usize / 3 * 2], "a mix of two entries");
        values[0]
    }

    fn has_parts(store: &TableStateStore<MemoryTable>) -> bool {
        store.part((GROUP, None), true).unwrap().is_some()
    }

    /// A store whose flush of entry 2 was cut off after so many steps.
    fn crashed_after(steps: usize) -> TableStateStore<MemoryTable> {
        let store = TableStateStore::new(MemoryTable::new(STATE_TABLES.len()));
        let mut state = store.open(GROUP).unwrap();
        store.flush(&[apply(&mut *state, 1)]).unwrap();
        state.flushed();
        let flush = apply(&mut *state, 2);
        for step in 1..=steps {
            assert_eq!(store.flush_part(&flush).unwrap(), step < 6);
            assert_eq!(shown_entry(&*state), 2);
        }
        TableStateStore::new(store.table().copy())
    }

    #[test]
    fn a_crash_after_any_step_leaves_all_of_a_flush_or_none() {
        for (steps, expected) in [1, 1, 1, 2, 2, 2, 2].into_iter().enumerate() {
            let store = crashed_after(steps);
            let mut state = store.open(GROUP).unwrap();
            assert_eq!(
                (state.applied().0.get(), shown_entry(&*state)),
                (expected.into(), expected)
            );
            assert_eq!(store.copies().applied(GROUP).is_err(), (3..6).contains(&steps));
            let flush = apply(&mut *state, 3);
            while store.flush_part(&flush).unwrap() {}
            assert_eq!((shown_entry(&*store.open(GROUP).unwrap()), has_parts(&store)), (3, false));
        }
    }

    /// All rows are versions of one item. The first ones reach the base first.
    #[test]
    fn the_rest_of_a_flush_does_not_pass_for_the_newest_version() {
        for steps in 3..6 {
            let state = crashed_after(steps).open(GROUP).unwrap();
            let (mut first, mut newest, all) = (Vec::new(), Vec::new(), Bound::Unbounded);
            let mut take = |key: &[u8], _: &Bytes| {
                first = key.to_vec();
                false
            };
            state.scan(all, all, false, &mut take).unwrap();
            state.newest_version(all, all, &mut |key, _| newest = key.to_vec()).unwrap();
            assert_eq!(newest, first, "after {steps} steps");
        }
    }

    #[test]
    fn the_next_flush_after_a_crash_brings_the_parts_that_were_left() {
        let store = crashed_after(4);
        let mut state = store.open(GROUP).unwrap();
        state.set_applied(LogIndex::new(3), Term::new(2));
        store.flush(&[state.freeze().unwrap()]).unwrap();
        assert_eq!((shown_entry(&*store.open(GROUP).unwrap()), has_parts(&store)), (2, false));
    }

    #[test]
    fn a_disk_that_is_short_of_space_takes_only_small_transactions() {
        let store = TableStateStore::new(MemoryTable::new(STATE_TABLES.len()));
        store.table().set_short(true);
        let flush = apply(&mut *store.open(GROUP).unwrap(), 1);
        let refused = store.flush(std::slice::from_ref(&flush));
        assert!(matches!(refused, Err(StorageError::Full { .. })), "{refused:?}");
        let rows = || store.table().stats().puts + store.table().stats().deletes;
        let (mut before, mut more) = (rows(), true);
        while more {
            more = store.flush_part(&flush).unwrap();
            assert!(rows() - std::mem::replace(&mut before, rows()) <= PART_ROWS as u64 + 2);
        }
        assert_eq!(shown_entry(&*store.open(GROUP).unwrap()), 1);
    }

    #[test]
    fn a_state_with_parts_tells_its_index_and_a_snapshot_leaves_none() {
        let store = crashed_after(5);
        assert!(has_parts(&store) && store.copies().applied(GROUP).is_err());
        let index = store.copies().applied_index(GROUP).unwrap();
        assert_eq!(index, store.open(GROUP).unwrap().durable_applied());
        let (term, configuration) = Default::default();
        let cut = polyraft_core::ports::Cut { applied: index, term, configuration };
        store.copies().install(GROUP, &cut).unwrap();
        assert!(!has_parts(&store));
    }

    #[test]
    fn a_removal_leaves_no_part() {
        let store = crashed_after(2);
        store.reset(GROUP).unwrap();
        assert!(!has_parts(&store));
    }
}
