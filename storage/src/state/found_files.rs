//! Found files: what a start does with the state files on the disk.
//!
//! ```text
//! a file that ends as its row says ─→ cut to that end          one without a row ─→ deleted
//! any other file ─→ reported. If it may be another group's, it is set aside before an append
//! ```
//!
//! Promise: only bytes that the log can bring back are cut or deleted. So an older copy of the rows, or a file in the wrong
//! folder, can still be exchanged for the true one.

use polyraft_core::ids::{GroupId, LogIndex};
use polyraft_core::ports::StorageError;
use polyraft_core::ports::files::{BLOCK_BYTES, Block, DATA_BYTES, FileEnd, FileEnds, StateFiles};

use crate::file_store::Folder;
use crate::state::applied_row::{self, AppliedRow};
use crate::state::files::{failed, folder, read};
use crate::state::state_store::TableStateStore;
use crate::table::TableStore;

/// Blocks at the start of a file among which a sound one is looked for.
const START_BLOCKS: u64 = 16;
pub(super) const WAY_OUT: &str =
    "it is not served until a peer repairs it or an operator accepts it (deploy/INCIDENTS.md)";

impl<T: TableStore> TableStateStore<T> {
    /// Deletes the folders of snapshots and of replaced states. For a start, before any group is opened. `compacted` gives
    /// the last entry that a group's log has dropped, or `None` if that log is damaged.
    ///
    /// # Errors
    /// The table or a folder cannot be read, or a file cannot be deleted.
    pub(crate) fn remove_unused_files(
        &self,
        compacted: impl Fn(GroupId) -> Option<LogIndex>,
    ) -> Result<(), StorageError> {
        for found in self.files.folders().map_err(|error| failed("listing state files", error))? {
            let group = found.group;
            let Ok(AppliedRow::Applied { placement, index, .. }) =
                applied_row::load(&self.table.read()?, group)
            else {
                continue;
            };
            if compacted(group).is_none_or(|compacted| index < compacted) {
                tracing::warn!(%group, "the log does not continue the state, so all state files are kept");
                self.groups.keep_files(group, true);
            } else if folder(group, placement.side) != found || index.get() == 0 {
                // A group without a commit applies its log again, if it still has one.
                while self.remove_some(found, &FileEnds::new())? {}
            }
        }
        Ok(())
    }

    /// Brings a folder in line with the `ends` of the state that is opened.
    pub(super) fn settle_files(&self, folder: Folder, ends: &FileEnds) -> Result<(), StorageError> {
        let (group, mut found) = (folder.group, self.listed(folder)?);
        let is_kept = self.groups.keeps_files(group);
        // A snapshot writes behind the ends, under the files' second names.
        let may_cut = !is_kept && !self.receiving().contains_key(&group);
        self.note_unmasked(folder, ends)?;
        for (&file, &end) in ends {
            let bytes = found.remove(&file).unwrap_or(0);
            if bytes < end.stored {
                tracing::error!(%group, file, bytes, "a state file is short or missing");
            }
            let (last, is_longer) = (end.length().saturating_sub(1), bytes > end.stored);
            // A repair works back from the end. An interrupted one leaves a bad first block, or a hole.
            if self.check_block(folder, file, end, last) {
                let hole = self.files.first_hole(folder, file).filter(|hole| *hole < end.stored);
                // A hole alone proves nothing: file systems may store zeros so.
                let in_hole = hole.map(|hole| hole / BLOCK_BYTES * DATA_BYTES);
                let _ = [0]
                    .into_iter()
                    .chain(in_hole)
                    .all(|at| self.check_block(folder, file, end, at));
                if is_longer && may_cut {
                    // If this fails, the bytes behind the end stay, and are never read.
                    drop(self.files.truncate(folder, file, end.stored));
                }
            } else if self.has_plain_start(folder, file, end)
                || is_longer && self.read_block(folder, file, end, 0).is_err()
            {
                tracing::error!(%group, file, "a state file may be another group's: {WAY_OUT}");
                self.groups.note_unknown(group, file, true);
            }
        }
        if !is_kept {
            self.unlink(folder, &Vec::from_iter(found.into_keys()));
        }
        Ok(())
    }

    /// Whether an append would make blocks pass for this group's that may be another's. A file can be exchanged at any time.
    pub(super) fn may_be_foreign(&self, folder: Folder, file: u64) -> bool {
        // A row that cannot be read is the flush's to report.
        let is_cut_off = |end: FileEnd| {
            end.stored > BLOCK_BYTES
                && !self.check_block(folder, file, end, end.length() - 1)
                && self.has_plain_start(folder, file, end)
        };
        self.groups.is_unknown(folder.group, file)
            || self.end(folder.group, file).is_ok_and(|end| end.is_some_and(is_cut_off))
    }

    /// Whether the first sound block has no mask. The very first one is bad in a file of another id, and the others are not.
    fn has_plain_start(&self, folder: Folder, file: u64, end: FileEnd) -> bool {
        let is_plain = |number| {
            let block = Block::new(file, number);
            let stored = read(&*self.files, folder, file, block.span(end)?).ok()?;
            block.is_plain(folder.group, end, &stored)
        };
        (0..START_BLOCKS.min(end.stored / BLOCK_BYTES)).find_map(is_plain) == Some(true)
    }

    /// Reports the block at `position` if it is bad. Returns false only then.
    fn check_block(&self, folder: Folder, file: u64, end: FileEnd, position: u64) -> bool {
        let group = folder.group;
        match self.read_block(folder, file, end, position) {
            Ok(()) => {}
            Err(damage @ StorageError::BadBlock { .. }) => {
                self.groups.note_damaged_file(group, file, damage);
                return false;
            }
            Err(error) => tracing::warn!(%group, file, ?error, "a state file cannot be checked"),
        }
        true
    }

    fn read_block(
        &self,
        folder: Folder,
        file: u64,
        end: FileEnd,
        position: u64,
    ) -> Result<(), StorageError> {
        let stored = |range| read(&*self.files, folder, file, range);
        end.read((folder.group, file), (position, 1), stored).map(drop)
    }

    /// Whether the block before `block` is sound in itself, but not with the true checksum `crc` behind it.
    pub(super) fn follows_other_file(
        &self,
        folder: Folder,
        block: Block,
        end: FileEnd,
        crc: &[u8],
    ) -> Result<bool, StorageError> {
        let before = block.number.checked_sub(1).map(|number| Block::new(block.file, number));
        let Some((before, span)) = before.and_then(|it| Some((it, it.span(end)?))) else {
            return Ok(false);
        };
        let found = read(&*self.files, folder, block.file, span)?;
        Ok(before.checked(folder.group, end, found).is_some_and(|plain| !plain.ends_with(crc)))
    }

    /// Keeps a file that may be another group's under another name. It is missing from then on, so a write behind its blocks
    /// neither changes them nor makes them pass for this group's.
    pub(super) fn set_aside(&self, folder: Folder, file: u64) -> Result<(), StorageError> {
        let moved = self.files.set_aside(folder, file);
        let name = moved.map_err(|error| failed("setting a state file aside", error))?;
        let group = folder.group;
        tracing::error!(%group, file, name, "a state file may be another group's, and is set aside: {WAY_OUT}");
        self.groups.note_unknown(group, file, false);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
