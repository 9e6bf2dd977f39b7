//! Sweep: deletes the rows of the cold table that compaction or truncation has left dead. It also writes meta rows anew
//! that have only one sound copy.
//!
//! Promise: one sweep deletes as many bytes as one piece of garbage collection can add, however many groups they belong to.
//! So dead rows do not pile up under constant load.
//! Not here: how rows get there (`gc`).

use std::ops::{Bound, Range};

use polyraft_core::failpoint::{self, Step};
use polyraft_core::ids::GroupId;
use polyraft_core::ports::StorageError;

use crate::journal::meta::{self, encode_meta};
use crate::journal::{COLD, Journal, cold_key};
use crate::table::{TableRead, TableStore, WriteSize};

/// What one sweep writes.
#[derive(Debug, Default)]
struct Sweep {
    /// Rows to delete.
    keys: Vec<Vec<u8>>,
    /// Of those rows and of the meta rows.
    bytes: u64,
    groups: Vec<Swept>,
}

/// A group after a sweep.
#[derive(Debug)]
struct Swept {
    group: GroupId,
    cold_rows: Range<u64>,
    meta_row: Vec<u8>,
}

/// Whether a sweep has anything to do.
pub(super) fn is_due<T: TableStore>(journal: &Journal<T>) -> bool {
    let (has_copies, index) = (journal.has_copies(), journal.shared.index());
    !index.garbage.is_empty() || has_copies && !index.single_meta.is_empty()
}

/// Deletes some dead rows, if there are any, in one transaction.
pub(super) fn sweep<T: TableStore>(journal: &mut Journal<T>) -> Result<(), StorageError> {
    if !is_due(journal) {
        return Ok(());
    }
    let (sequence, is_twice) = (journal.next_sequence - 1, journal.has_copies());
    let Sweep { keys, groups, .. } = plan(journal, sequence, is_twice)?;
    if !groups.is_empty() {
        let mut size = WriteSize { operations: keys.len() as u64, ..WriteSize::MAKES_ROOM };
        groups.iter().for_each(|swept| size.add(&[], &swept.meta_row));
        journal.write(size, |write, summary| {
            keys.iter().try_for_each(|key| write.delete(COLD, key))?;
            failpoint::hit(Step::ColdInside)?;
            groups.iter().try_for_each(|swept| {
                let key = swept.group.get().to_be_bytes();
                summary.set_meta(write, &key, Some(swept.meta_row.as_slice()))
            })
        })?;
    }
    let index = &mut *journal.shared.index_mut();
    for Swept { group, cold_rows, .. } in groups {
        if let Some(stored) = index.groups.get_mut(&group) {
            stored.cold_rows = cold_rows;
        }
        index.note_meta(group, sequence, is_twice);
    }
    let groups = &index.groups;
    index.garbage.retain(|id| groups.get(id).is_some_and(|group| group.cold_garbage().is_some()));
    index.single_meta.retain(|id| groups.get(id).is_some_and(|group| group.damage.is_none()));
    Ok(())
}

fn plan<T: TableStore>(
    journal: &Journal<T>,
    sequence: u64,
    is_twice: bool,
) -> Result<Sweep, StorageError> {
    let (mut sweep, bytes_max) = (Sweep::default(), journal.options.gc_step_bytes);
    let read = journal.shared.table.read()?;
    let index = journal.shared.index();
    let single = index.single_meta.difference(&index.garbage).filter(|_| is_twice);
    for &group in index.garbage.iter().chain(single) {
        let Some(known) = index.groups.get(&group).filter(|it| it.damage.is_none()) else {
            continue;
        };
        let cold_rows = match known.cold_garbage() {
            Some(dead) => {
                let from_above = dead.start > known.cold_rows.start;
                known
                    .cold_rows_without(&sweep.take_rows(&read, group, dead, from_above, bytes_max)?)
            }
            None if is_twice && index.single_meta.contains(&group) => known.cold_rows.clone(),
            None => continue,
        };
        // The meta row alone knows of the rows: it must not speak of entries still in the journal.
        let meta_row = encode_meta(group, known, sequence, known.cold_live().end, &cold_rows);
        let meta_row = meta::stored(meta_row, is_twice);
        sweep.bytes += meta_row.len() as u64;
        sweep.groups.push(Swept { group, cold_rows, meta_row });
        if sweep.bytes >= bytes_max {
            break;
        }
    }
    Ok(sweep)
}

impl Sweep {
    /// Takes rows from one end of `dead` until the sweep has `bytes_max`. Returns the part that is then free of rows.
    fn take_rows(
        &mut self,
        read: &impl TableRead,
        group: GroupId,
        dead: Range<u64>,
        from_above: bool,
        bytes_max: u64,
    ) -> Result<Range<u64>, StorageError> {
        let (from, to) = (cold_key(group, dead.start), cold_key(group, dead.end));
        let (from, to) = (Bound::Included(from.as_slice()), Bound::Excluded(to.as_slice()));
        let mut stopped_at = None;
        read.scan(COLD, from, to, from_above, &mut |key, value| {
            // A scan also returns a damaged key that lies between good ones. It may name a live row of any group.
            let index = key.last_chunk::<8>().map(|index| u64::from_be_bytes(*index));
            if !index.is_some_and(|index| dead.contains(&index) && key == cold_key(group, index)) {
                tracing::error!(group = group.get(), "a dead row of the log has a damaged key");
                return true;
            }
            self.keys.push(key.to_vec());
            self.bytes += value.len() as u64;
            if self.bytes >= bytes_max {
                stopped_at = index;
            }
            stopped_at.is_none()
        })?;
        Ok(match stopped_at {
            Some(last) if from_above => last..dead.end,
            Some(last) => dead.start..last + 1,
            None => dead,
        })
    }
}
