//! Snapshots of groups' state: read from one node's store, received and installed in another's.
//!
//! ```text
//! state   ─rows_after, value_of→ chunks ─receive→ state-2 ─install→ the group's state is there now
//!                                                           └→ what is left in `state` goes in pieces
//! ```
//!
//! A group's state is in one of two tables, and a snapshot is received in the other one: so a half-received snapshot
//! changes nothing, and an installation is the change of one row.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::PoisonError;

use bytes::Bytes;
use polyraft_core::ids::{GroupId, LogIndex, Term};
use polyraft_core::ports::files::{StateFiles, piece_of};
use polyraft_core::ports::{Chunk, Cut, Jump, StateSnapshots, StorageError};

use crate::field_reader::Malformed;
use crate::state::applied_row::{AppliedRow, Placement};
use crate::state::state_store::{
    APPLIED, BaseRange, FullKey, PREFIX_BYTES, STATE, STATE_2, TableStateStore, checked_value,
    put_value, table_of,
};
use crate::table::{TableId, TableRead, TableStore, TableWrite, WriteSize};

/// Rows that one transaction deletes.
const CLEARED_ROWS: usize = 4096;

fn corrupt(group: GroupId, rule: Malformed) -> StorageError {
    StorageError::Corrupt { group, what: rule.to_string() }
}

fn has_rows(read: &dyn TableRead, group: GroupId) -> Result<bool, StorageError> {
    let (all, mut has_rows) = (BaseRange::new(group, Bound::Unbounded, Bound::Unbounded), false);
    for table in [STATE, STATE_2] {
        read.scan(table, all.from(), all.to(), false, &mut |_, _| {
            has_rows = true;
            false
        })?;
    }
    Ok(has_rows)
}

/// The group's row; that of an empty state if there is none. It is written with the first rows and deleted after the last, so
/// rows without it are damage.
pub(super) fn applied_row(
    read: &dyn TableRead,
    group: GroupId,
) -> Result<AppliedRow, StorageError> {
    let row = read.get(APPLIED, &group.get().to_be_bytes())?;
    if row.is_none() && has_rows(read, group)? {
        return Err(corrupt(group, Malformed("state: it has rows, and no applied index")));
    }
    let row = row.map(|row| AppliedRow::decode(group, row)).transpose();
    Ok(row.map_err(|rule| corrupt(group, rule))?.unwrap_or(AppliedRow::Applied {
        index: LogIndex::ZERO,
        term: Term::default(),
        placement: Placement::default(),
        installed: None,
        has_parts: false,
    }))
}

impl<T: TableStore> TableStateStore<T> {
    /// Where a group's state is.
    pub(super) fn placement(&self, group: GroupId) -> Result<Placement, StorageError> {
        match applied_row(&self.table.read()?, group)? {
            AppliedRow::Applied { placement, .. } => Ok(placement),
            AppliedRow::Resetting => {
                Err(corrupt(group, Malformed("state: its reset was interrupted")))
            }
        }
    }

    /// Changes rows of the side where a group's state is not, and notes whether it has any afterwards.
    fn change_leftovers(
        &self,
        group: GroupId,
        size: WriteSize,
        placement: Placement,
        body: &mut dyn FnMut(&mut dyn TableWrite) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let size = WriteSize { operations: size.operations + 1, ..size };
        self.write(size, &mut |write| {
            let mut row = applied_row(write, group)?;
            if let AppliedRow::Applied { placement: stored, .. } = &mut row {
                *stored = placement;
            }
            write.put(APPLIED, &group.get().to_be_bytes(), &row.encode(group))?;
            body(write)
        })?;
        self.remember(group, placement);
        Ok(())
    }

    /// At most `keys_max` keys of a group's rows in `table`, but for those of `kept`, which is ascending.
    fn keys_between(
        &self,
        group: GroupId,
        table: TableId,
        bounds: (Bound<&[u8]>, Bound<&[u8]>),
        kept: &[(Bytes, Option<Bytes>)],
        keys_max: usize,
    ) -> Result<Vec<Vec<u8>>, StorageError> {
        let (range, mut keys) = (BaseRange::new(group, bounds.0, bounds.1), Vec::new());
        self.table.read()?.scan(table, range.from(), range.to(), false, &mut |full_key, _| {
            let key = full_key.get(PREFIX_BYTES..).unwrap_or_default();
            if kept.binary_search_by(|(kept, _)| kept[..].cmp(key)).is_err() {
                keys.push(full_key.to_vec());
            }
            keys.len() < keys_max
        })?;
        Ok(keys)
    }
}

impl<T: TableStore> StateSnapshots for TableStateStore<T> {
    fn rows_after(
        &self,
        group: GroupId,
        after: &[u8],
        bytes_max: usize,
    ) -> Result<(Vec<(Bytes, Bytes)>, bool), StorageError> {
        let table = table_of(self.placement(group)?.side);
        let range = BaseRange::new(group, Bound::Excluded(after), Bound::Unbounded);
        let (mut rows, mut bytes, mut damage, mut is_end) = (Vec::new(), 0, None, true);
        range.scan(&self.table.read()?, table, false, &mut |full_key, stored| {
            if bytes >= bytes_max {
                is_end = false;
                return false;
            }
            match checked_value(full_key, stored) {
                Ok(value) => {
                    let key = full_key.get(PREFIX_BYTES..).unwrap_or_default();
                    bytes += key.len() + value.len();
                    rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                }
                Err(rule) => damage = Some(rule),
            }
            damage.is_none()
        })?;
        damage.map_or(Ok((rows, is_end)), |rule| Err(corrupt(group, rule)))
    }

    fn value_of(&self, group: GroupId, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let table = table_of(self.placement(group)?.side);
        let key = FullKey::new(group, key);
        let read = self.table.read()?;
        let value = read.get(table, key.as_slice())?;
        let value = value.map(|stored| checked_value(key.as_slice(), stored)).transpose();
        Ok(value.map_err(|rule| corrupt(group, rule))?.map(Bytes::copy_from_slice))
    }

    fn applied(&self, group: GroupId) -> Result<(LogIndex, Term), StorageError> {
        match applied_row(&self.table.read()?, group)? {
            // After a restart, until the group's next flush. The transfer begins again.
            AppliedRow::Applied { has_parts: true, .. } => {
                Err(StorageError::UnknownGroup { group })
            }
            AppliedRow::Applied { index, term, .. } => Ok((index, term)),
            AppliedRow::Resetting => {
                Err(corrupt(group, Malformed("state: its reset was interrupted")))
            }
        }
    }

    fn receive(&self, group: GroupId, chunk: &Chunk) -> Result<(), StorageError> {
        let placement = self.placement(group)?;
        let side = placement.side.other();
        self.receive_files(group, side, chunk)?;
        let (table, rows) =
            (table_of(side), chunk.rows.iter().filter(|(key, _)| piece_of(key).is_none()));
        let gone = match &chunk.range {
            Some(range) if placement.has_leftovers => {
                self.keys_between(group, table, range.bounds(), &chunk.rows, usize::MAX)?
            }
            _ => Vec::new(),
        };
        let mut size = WriteSize { operations: gone.len() as u64, ..WriteSize::default() };
        for (key, value) in rows.clone() {
            size.add(key, value.as_deref().unwrap_or_default());
            size.bytes += (PREFIX_BYTES + size_of::<u32>()) as u64;
        }
        let placement = Placement { has_leftovers: true, ..placement };
        self.change_leftovers(group, size, placement, &mut |write| {
            gone.iter().try_for_each(|key| write.delete(table, key))?;
            rows.clone().try_for_each(|(key, value)| {
                put_value(write, table, &FullKey::new(group, key), value.as_deref())
            })
        })?;
        chunk.cut.as_ref().map_or(Ok(()), |_| self.check_received(group, side))
    }

    fn install(&self, group: GroupId, cut: &Cut) -> Result<(), StorageError> {
        let side = self.placement(group)?.side.other();
        self.check_received(group, side)?;
        let placement = Placement { side, has_leftovers: true };
        let row = AppliedRow::Applied {
            index: cut.applied,
            term: cut.term,
            placement,
            installed: Some(cut.configuration.clone()),
            has_parts: false,
        };
        let (key, row) = (group.get().to_be_bytes(), row.encode(group));
        let mut size = WriteSize::default();
        size.add(&key, &row);
        self.write(size, &mut |write| write.put(APPLIED, &key, &row))?;
        self.remember(group, placement);
        self.receiving().remove(&group);
        Ok(())
    }

    fn jump(&self, group: GroupId, jump: &Jump) -> Result<bool, StorageError> {
        let Jump { from, cut, row: (key, value) } = jump;
        let placement = match applied_row(&self.table.read()?, group)? {
            AppliedRow::Applied { index, placement, has_parts: false, .. } if index == *from => {
                placement
            }
            _ => return Ok(false),
        };
        let (index, term, installed) = (cut.applied, cut.term, Some(cut.configuration.clone()));
        let row = AppliedRow::Applied { index, term, placement, installed, has_parts: false };
        let (row, mut size) = (row.encode(group), WriteSize::default());
        size.add(key, value);
        size.add(&group.get().to_be_bytes(), &row);
        self.write(size, &mut |write| {
            let (table, key) = (table_of(placement.side), FullKey::new(group, key));
            put_value(write, table, &key, Some(value))?;
            write.put(APPLIED, &group.get().to_be_bytes(), &row)
        })?;
        Ok(true)
    }

    fn files(&self) -> Option<&dyn StateFiles> {
        Some(self)
    }

    fn leftovers(&self) -> BTreeSet<GroupId> {
        let placements = self.placements.lock().unwrap_or_else(PoisonError::into_inner);
        let with = placements.iter().filter(|(_, placement)| placement.has_leftovers);
        with.map(|(group, _)| *group).chain(self.receiving().keys().copied()).collect()
    }

    fn clear(&self, group: GroupId) -> Result<bool, StorageError> {
        Ok(self.clear_files(group, self.placement(group)?.side.other())?
            || self.clear_rows(group)?)
    }
}

impl<T: TableStore> TableStateStore<T> {
    /// Deletes some rows beside a group's state. Returns whether there may be more.
    pub(super) fn clear_rows(&self, group: GroupId) -> Result<bool, StorageError> {
        let placement = self.placement(group)?;
        if !placement.has_leftovers {
            return Ok(false);
        }
        let (table, all) = (table_of(placement.side.other()), (Bound::Unbounded, Bound::Unbounded));
        let keys = self.keys_between(group, table, all, &[], CLEARED_ROWS)?;
        let size = WriteSize { operations: keys.len() as u64, ..WriteSize::MAKES_ROOM };
        let placement = Placement { has_leftovers: !keys.is_empty(), ..placement };
        self.change_leftovers(group, size, placement, &mut |write| {
            keys.iter().try_for_each(|key| write.delete(table, key))
        })?;
        Ok(!keys.is_empty())
    }
}

#[cfg(test)]
mod tests;
