//! Snapshots of groups' state: read from one node's store, received and installed in another's.
//!
//! ```text
//! state   ─rows_after, value_of→ chunks ─receive→ state-2 ─install→ the group's state is there now
//!                                                           └→ what is left in `state` goes in pieces
//! ```
//!
//! A group's state is in one of two tables, and a snapshot is received in the other one: so a half-received snapshot
//! changes nothing, and an installation is the change of one row.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use polyraft_core::ids::{GroupId, LogIndex, Term};
use polyraft_core::ports::files::{StateFiles, piece_of};
use polyraft_core::ports::{Chunk, Cut, Jump, StateSnapshots, StorageError};

use crate::field_reader::Malformed;
use crate::state::applied_row::{self, AppliedRow, Placement};
use crate::state::digest::Rows;
use crate::state::parts;
use crate::state::state_store::{APPLIED_ROWS, TableStateStore, size_of_rows};
use crate::table::{TableRead, TableStore, TableWrite, WriteSize};

fn corrupt(group: GroupId, rule: Malformed) -> StorageError {
    StorageError::Corrupt { group, what: rule.to_string() }
}

/// Where a group's state is.
fn placement(read: &dyn TableRead, group: GroupId) -> Result<Placement, StorageError> {
    match applied_row::load(read, group)? {
        AppliedRow::Applied { placement, .. } => Ok(placement),
        AppliedRow::Resetting => Err(corrupt(group, Malformed("state: its reset was interrupted"))),
    }
}

/// The rows of a group's state. A later transaction may have them elsewhere.
pub(super) fn own_rows(read: &dyn TableRead, group: GroupId) -> Result<Rows, StorageError> {
    Ok(Rows { group, side: placement(read, group)?.side })
}

impl<T: TableStore> TableStateStore<T> {
    /// Where a group's state is.
    pub(super) fn placement(&self, group: GroupId) -> Result<Placement, StorageError> {
        placement(&self.table.read()?, group)
    }

    /// Changes rows of the side where a group's state is not, and notes whether it has any afterwards.
    fn change_leftovers(
        &self,
        group: GroupId,
        size: WriteSize,
        placement: Placement,
        body: &mut dyn FnMut(&mut dyn TableWrite) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let size = WriteSize { operations: size.operations + APPLIED_ROWS, ..size };
        let has_digests = self.has_digests();
        self.write(size, &mut |write| {
            let mut row = applied_row::load(write, group)?;
            if let AppliedRow::Applied { placement: stored, .. } = &mut row {
                *stored = placement;
            }
            applied_row::store(write, group, &row, has_digests)?;
            body(write)
        })?;
        self.groups.set_placement(group, placement);
        Ok(())
    }
}

impl<T: TableStore> StateSnapshots for TableStateStore<T> {
    fn rows_after(
        &self,
        group: GroupId,
        after: &[u8],
        bytes_max: usize,
    ) -> Result<(Vec<(Bytes, Bytes)>, bool), StorageError> {
        let (read, range) = (self.table.read()?, (Bound::Excluded(after), Bound::Unbounded));
        let (mut rows, mut bytes, mut is_end) = (Vec::new(), 0, true);
        own_rows(&read, group)?.scan(&read, range, false, &mut |row| {
            is_end = bytes < bytes_max;
            if is_end {
                let (key, value) = (row.key(), row.value()?);
                bytes += key.len() + value.len();
                rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            }
            Ok(is_end)
        })?;
        Ok((rows, is_end))
    }

    fn value_of(&self, group: GroupId, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let read = self.table.read()?;
        own_rows(&read, group)?.get(&read, key)
    }

    fn applied(&self, group: GroupId) -> Result<(LogIndex, Term), StorageError> {
        match applied_row::load(&self.table.read()?, group)? {
            // It is being deleted, or has parts until its next flush. The transfer begins again.
            AppliedRow::Resetting | AppliedRow::Applied { has_parts: true, .. } => {
                Err(StorageError::UnknownGroup { group })
            }
            AppliedRow::Applied { index, term, .. } => {
                self.check_durable(group).map(|()| (index, term))
            }
        }
    }

    fn applied_index(&self, group: GroupId) -> Result<LogIndex, StorageError> {
        match applied_row::load(&self.table.read()?, group)? {
            AppliedRow::Applied { index, .. } => Ok(index),
            AppliedRow::Resetting => {
                Err(corrupt(group, Malformed("state: its reset was interrupted")))
            }
        }
    }

    fn receive(&self, group: GroupId, chunk: &Chunk) -> Result<(), StorageError> {
        let placement = self.placement(group)?;
        let side = placement.side.other();
        self.receive_files(group, side, chunk)?;
        let (rows, mut writes) = (Rows { group, side }, BTreeMap::new());
        if let Some(range) = chunk.range.as_ref().filter(|_| placement.has_leftovers) {
            rows.scan(&self.table.read()?, range.bounds(), false, &mut |row| {
                writes.insert(Bytes::copy_from_slice(row.key()), None);
                Ok(true)
            })?;
        }
        writes.extend(chunk.rows.iter().filter(|(key, _)| piece_of(key).is_none()).cloned());
        let writes = writes.iter().map(|(key, value)| (&key[..], value.as_deref()));
        let (size, mut is_sound) = (size_of_rows(writes.clone()), true);
        let with_rows = Placement { has_leftovers: true, ..placement };
        self.change_leftovers(group, size, with_rows, &mut |write| {
            if !placement.has_leftovers {
                rows.begin_empty(write)?;
            }
            is_sound = rows.write(write, writes.clone())?;
            Ok(())
        })?;
        if !is_sound {
            return Err(corrupt(
                group,
                Malformed("state: a snapshot's rows differ from their digest"),
            ));
        }
        chunk.cut.as_ref().map_or(Ok(()), |_| self.check_received(group, side))
    }

    fn install(&self, group: GroupId, cut: &Cut) -> Result<(), StorageError> {
        let before = self.placement(group)?;
        if !before.has_leftovers {
            // An empty state needs its digest too.
            self.receive(group, &Chunk::default())?;
        }
        let side = before.side.other();
        self.check_received(group, side)?;
        let placement = Placement { side, has_leftovers: true };
        let row = AppliedRow::Applied {
            index: cut.applied,
            term: cut.term,
            placement,
            installed: Some(cut.configuration.clone()),
            has_parts: false,
        };
        let (size, has_digests) =
            (WriteSize { operations: APPLIED_ROWS, ..WriteSize::default() }, self.has_digests());
        self.write(size, &mut |write| {
            // A damaged state may never have finished its last flush.
            parts::delete_all(write, group)?;
            applied_row::store(write, group, &row, has_digests)
        })?;
        self.groups.set_placement(group, placement);
        self.groups.keep_files(group, false);
        self.receiving().remove(&group);
        Ok(())
    }

    fn jump(&self, group: GroupId, jump: &Jump) -> Result<bool, StorageError> {
        let Jump { from, cut, row: (key, value) } = jump;
        let placement = match applied_row::load(&self.table.read()?, group)? {
            AppliedRow::Applied { index, placement, has_parts: false, .. } if index == *from => {
                placement
            }
            _ => return Ok(false),
        };
        let (index, term, installed) = (cut.applied, cut.term, Some(cut.configuration.clone()));
        let row = AppliedRow::Applied { index, term, placement, installed, has_parts: false };
        let (writes, has_digests) =
            ([(&key[..], Some(&value[..]))].into_iter(), self.has_digests());
        let mut size = size_of_rows(writes.clone());
        size.operations += APPLIED_ROWS;
        self.write(size, &mut |write| {
            applied_row::store(write, group, &row, has_digests)?;
            self.write_rows(write, Rows { group, side: placement.side }, writes.clone())
        })?;
        Ok(true)
    }

    fn files(&self) -> Option<&dyn StateFiles> {
        Some(self)
    }

    fn leftovers(&self) -> BTreeSet<GroupId> {
        let mut groups = self.groups.with_leftovers();
        groups.extend(self.receiving().keys());
        groups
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
        let keys = self.some_keys(Rows { group, side: placement.side.other() })?;
        let size = WriteSize { operations: keys.len() as u64, ..WriteSize::MAKES_ROOM };
        let placement = Placement { has_leftovers: !keys.is_empty(), ..placement };
        self.change_leftovers(group, size, placement, &mut |write| {
            keys.iter().try_for_each(|(table, key)| write.delete(*table, key))
        })?;
        Ok(!keys.is_empty())
    }
}

#[cfg(test)]
mod tests;
