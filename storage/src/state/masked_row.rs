//! Masked row: a group's durable word that all of its state files have [masks](super::masking).
//!
//! The files cannot tell: another file's old blocks before masked ones look like an old file that has been appended to.
//!
//! Promise: the row changes no read of a file without damage. One that is lost is written again after the next start.

use polyraft_core::cluster::cluster_version::WITH_DIGESTS;
use polyraft_core::ids::GroupId;
use polyraft_core::ports::StorageError;
use polyraft_core::ports::files::{Block, FileEnd, end_key};

use crate::file_store::FileStore;
use crate::state::digest::Rows;
use crate::state::files::{folder, read};
use crate::state::masking::UnmaskedFiles;
use crate::state::plain_runs;
use crate::state::state_store::{APPLIED, FullKey, TableStateStore, put_value};
use crate::table::{TableRead, TableStore, TableWrite, WriteSize};

/// Follows the group, behind the digest's keys.
const TAG: [u8; 2] = [0xff, 3];
/// Rows of one transaction.
const ROWS_MAX: usize = 256;

pub(super) fn exists(read: &dyn TableRead, group: GroupId) -> Result<bool, StorageError> {
    Ok(read.get(APPLIED, FullKey::new(group, &TAG).as_slice())?.is_some())
}

pub(super) fn delete(write: &mut dyn TableWrite, group: GroupId) -> Result<(), StorageError> {
    write.delete(APPLIED, FullKey::new(group, &TAG).as_slice())
}

/// See [`StateFiles::report_plain`](polyraft_core::ports::files::StateFiles::report_plain).
pub(super) fn report_plain(
    (table, files): (&impl TableStore, &dyn FileStore),
    unmasked: &UnmaskedFiles,
    rows: Rows,
    block: Block,
) -> Result<bool, StorageError> {
    let (group, file) = (rows.group, block.file);
    if exists(&table.read()?, group)? {
        unmasked.add_again(group, file)?;
        return Ok(true);
    }
    // An operator could accept no file yet.
    if table.cluster_version() < WITH_DIGESTS {
        return Ok(false);
    }
    // No transaction stays open while the file is read.
    let row = rows.get(&table.read()?, &end_key(file))?;
    if let Some(end) = row.map(|row| FileEnd::decode(group, file, &row)).transpose()? {
        let stored = |range| read(files, folder(group, rows.side), file, range);
        plain_runs::check(unmasked, (group, block), end, stored)?;
    }
    Ok(false)
}

impl<T: TableStore> TableStateStore<T> {
    /// Has the row of a group with files written, once it is due. Returns whether it exists.
    pub(super) fn expect_masked_row(&self, group: GroupId) -> Result<bool, StorageError> {
        let exists = exists(&self.table.read()?, group)?;
        if !exists {
            self.groups.note_masked_row(group, false);
        }
        Ok(exists)
    }

    /// Writes some rows that are due. Returns whether there were any.
    pub(super) fn write_masked_rows(&self) -> Result<bool, StorageError> {
        let due = self.groups.due_masked_rows(ROWS_MAX);
        let size = WriteSize { operations: due.len() as u64, ..WriteSize::default() };
        if due.is_empty() || !self.has_digests() || !self.table.has_room_to_spare(size) {
            return Ok(false);
        }
        self.write(size, &mut |write| {
            let mut keys = due.iter().map(|group| FullKey::new(*group, &TAG));
            keys.try_for_each(|key| put_value(write, APPLIED, &key, Some(&[])).map(drop))
        })?;
        due.into_iter().for_each(|group| self.groups.note_masked_row(group, true));
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use polyraft_core::ports::StateStore;
    use polyraft_core::ports::files::DATA_BYTES;

    use crate::state::old_files::{
        GROUPS, OWN, append, copy_blocks, finish, refused, start, stored, upgraded,
    };

    #[test]
    fn another_files_old_blocks_in_a_masked_file_are_refused() {
        for (blocks, is_new) in [(0..1, false), (0..20, false), (5..9, false), (0..1, true)] {
            let (disk, mut store) = upgraded();
            let foreign = stored(&store, GROUPS[1]);
            if is_new {
                store.reset(OWN).unwrap();
                append(&store, OWN, 1);
            }
            finish(&store);
            copy_blocks(&store, &foreign, blocks.clone());
            for _ in 0..2 {
                assert_eq!(refused(&store), Vec::from_iter(blocks.start..=blocks.end));
                store = start(&disk);
                let (state, position) = (store.open(OWN).unwrap(), (blocks.end - 1) * DATA_BYTES);
                polyraft_core::apply::files::read(&*state, (OWN, 0), position, 1).unwrap_err();
                finish(&store);
            }
        }
    }

    #[test]
    fn its_own_old_blocks_are_served_and_masked_again() {
        let (_, store) = upgraded();
        let old = stored(&store, OWN);
        finish(&store);
        let masked = stored(&store, OWN);
        copy_blocks(&store, &old, 5..9);
        assert_eq!(refused(&store), [0; 0]);
        finish(&store);
        assert!(stored(&store, OWN) == masked && store.take_damage().is_empty());
    }
}
