//! State files beside the tables: the order in which both change.
//!
//! ```text
//! flush: pieces → files, synced ─→ the transaction with their new ends ─→ removed files are deleted
//! ```
//!
//! Promise: the transaction is the only commit point. Every byte before a committed end is durable, and none behind it is read.
//! Not here: the files of a snapshot (`received_files`), and what a start finds (`found_files`).

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::ops::Bound::Included;
use std::ops::Range;

use bytes::Bytes;
use polyraft_core::ids::GroupId;
use polyraft_core::ports::files::{
    self, BLOCK_BYTES, DATA_BYTES, FileEnds, end_key, piece_key, piece_of,
};
use polyraft_core::ports::{StateFlush, StorageError};
use rustix::io::Errno;

use crate::file_store::{FileStore, FileWrite, Folder};
use crate::state::applied_row::{self, AppliedRow, Side};
use crate::state::state_store::TableStateStore;
use crate::table::{TableStore, is_full};

/// The directory of all state files, within that of the state.
pub(crate) const DIRECTORY: &str = "files";
/// Bytes of files that are deleted at once, but at least one file; each counts as a 64th at least.
const REMOVED_BYTES: u64 = 256 << 20;

pub(super) fn folder(group: GroupId, side: Side) -> Folder {
    Folder { group, is_second: side == Side::Second }
}

/// Joins the pieces of each file. They ascend, without gaps.
pub(super) fn writes_of<'p>(
    folder: Folder,
    pieces: impl Iterator<Item = ((u64, u64), &'p Bytes)>,
) -> Vec<FileWrite> {
    let mut writes = Vec::<FileWrite>::new();
    for ((file, offset), piece) in pieces {
        match writes.last_mut().filter(|write| write.file == file && offset > 0) {
            Some(write) => write.pieces.push(piece.clone()),
            None => writes.push(FileWrite { folder, file, offset, pieces: vec![piece.clone()] }),
        }
    }
    writes
}

/// The same write with its file's [mask](files::mask) on each checksum. The data is not copied.
fn masked(write: FileWrite) -> FileWrite {
    let mask = files::mask(write.folder.group, write.file).to_le_bytes();
    let mut offset = write.offset;
    let mut pieces = Vec::with_capacity(write.pieces.len());
    for mut rest in write.pieces {
        while !rest.is_empty() {
            let at = offset % BLOCK_BYTES;
            let edge = if at < DATA_BYTES { DATA_BYTES } else { BLOCK_BYTES };
            let mut part = rest.split_to(rest.len().min((edge - at) as usize));
            if at >= DATA_BYTES {
                let mask = &mask[(at - DATA_BYTES) as usize..];
                part = part.iter().zip(mask).map(|(byte, mask)| byte ^ mask).collect();
            }
            offset += part.len() as u64;
            pieces.push(part);
        }
    }
    FileWrite { pieces, ..write }
}

/// What passes by itself counts as a full disk, which is tried again.
pub(super) fn failed(doing: &'static str, error: io::Error) -> StorageError {
    match (error.kind(), Errno::from_io_error(&error)) {
        (ErrorKind::StorageFull | ErrorKind::QuotaExceeded, _)
        | (_, Some(Errno::MFILE | Errno::NFILE)) => {
            StorageError::Full { what: format!("{doing}: {error}") }
        }
        _ => StorageError::Io { doing, source: Box::new(error) },
    }
}

/// Whether space, descriptors or memory were lacking.
pub(super) fn is_shortage(error: &StorageError) -> bool {
    let StorageError::Io { source, .. } = error else { return is_full(error) };
    let errno = source.downcast_ref().and_then(Errno::from_io_error);
    matches!(errno, Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM))
}

/// Stored bytes before a file's committed end. Those that the disk lacks are zeros, so their blocks are bad like any other.
pub(super) fn read(
    store: &dyn FileStore,
    folder: Folder,
    file: u64,
    range: Range<u64>,
) -> Result<Vec<u8>, StorageError> {
    let read = store.read(folder, file, range.clone()).or_else(|error| {
        if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) {
            return Err(error);
        }
        let kept = range.start..range.end.min(store.length(folder, file)?);
        let mut bytes =
            if kept.is_empty() { Vec::new() } else { store.read(folder, file, kept)? };
        bytes.resize((range.end - range.start) as usize, 0);
        Ok(bytes)
    });
    read.map_err(|error: io::Error| match Errno::from_io_error(&error) {
        Some(Errno::IO | Errno::ISDIR) => files::damage(folder.group, file, error),
        _ => StorageError::Io { doing: "reading a state file", source: Box::new(error) },
    })
}

impl<T: TableStore> TableStateStore<T> {
    /// Bytes of all state files. Never blocks.
    pub fn file_bytes(&self) -> u64 {
        self.files.bytes()
    }

    /// Makes the pieces of flushes durable that the table does not have yet.
    pub(super) fn write_files(&self, flushes: &[StateFlush]) -> Result<(), StorageError> {
        let (first, last) = (piece_key(0, 0), piece_key(u64::MAX, u64::MAX));
        let (mut writes, mut unread) = (Vec::new(), Vec::new());
        for StateFlush { group, applied, writes: rows, is_unread, .. } in flushes {
            let pieces = rows.range::<[u8], _>((Included(&first[..]), Included(&last[..])));
            let pieces = pieces.filter_map(|(key, piece)| piece_of(key).zip(piece.as_ref()));
            let mut own = writes_of(folder(*group, self.groups.placement(*group).side), pieces);
            own.retain(|write| matches!(rows.get(&end_key(write.file)[..]), Some(Some(_))));
            let is_done =
                |row| matches!(row, Ok(AppliedRow::Applied { index, .. }) if index >= *applied);
            if !own.is_empty() && !is_done(applied_row::load(&self.table.read()?, *group)) {
                let written = own.iter().filter(|_| *is_unread);
                unread.extend(written.map(|it| (it.folder, it.file, it.offset..it.end())));
                writes.append(&mut own);
            }
        }
        for write in &writes {
            if write.offset > 0 && self.may_be_foreign(write.folder, write.file) {
                self.poisoning(|| self.set_aside(write.folder, write.file))?;
            }
            self.bridge_gap(write)?;
            let has_first_checksum = write.offset < BLOCK_BYTES && write.end() >= BLOCK_BYTES;
            if has_first_checksum {
                self.expect_masked_row(write.folder.group)?;
            }
        }
        self.write_durably(writes)?;
        unread.into_iter().for_each(|(folder, file, range)| self.files.evict(folder, file, range));
        Ok(())
    }

    /// Lets an append go on although its file is short or missing, and reports the gap.
    fn bridge_gap(&self, write: &FileWrite) -> Result<(), StorageError> {
        let FileWrite { folder, file, offset, .. } = *write;
        // If the length cannot be read, the append meets that error too.
        if offset > 0 && self.files.length(folder, file).is_ok_and(|bytes| bytes < offset) {
            let group = folder.group;
            tracing::error!(%group, file, "a state file is short or missing");
            let damage = StorageError::BadBlock { group, file, block: (offset - 1) / BLOCK_BYTES };
            self.groups.note_damaged_file(group, file, damage);
            // This byte is behind the committed end, where no repair writes.
            self.poisoning(|| {
                let extended = self.files.overwrite(folder, file, offset, &[0]);
                extended.map_err(|error| failed("extending a state file", error))
            })?;
        }
        Ok(())
    }

    /// A write as the disk gets it. Earlier versions would take a masked checksum for damage.
    pub(super) fn for_disk(&self, write: FileWrite) -> FileWrite {
        if self.has_digests() {
            return masked(write);
        }
        self.groups.unmasked.add(write.folder.group, write.file);
        write
    }

    /// A missing or short file is damage of its group. Any other failure but `Full` poisons, as that of a transaction does.
    pub(super) fn write_durably(&self, writes: Vec<FileWrite>) -> Result<(), StorageError> {
        if writes.is_empty() {
            return Ok(());
        }
        let writes = Vec::from_iter(writes.into_iter().map(|write| self.for_disk(write)));
        self.table.note_files_beside();
        let mut damage = None;
        self.poisoning(|| {
            let Err(error) = self.files.write(&writes) else { return Ok(()) };
            damage = self.short_file(&writes, &error);
            if damage.is_some() { Ok(()) } else { Err(failed("writing state files", error)) }
        })?;
        damage.map_or(Ok(()), Err)
    }

    /// The damage, if `writes` have failed because a file does not reach the place of its append.
    fn short_file(&self, writes: &[FileWrite], error: &io::Error) -> Option<StorageError> {
        use ErrorKind::{IsADirectory, NotFound, UnexpectedEof};
        if !matches!(error.kind(), NotFound | UnexpectedEof | IsADirectory) {
            return None;
        }
        writes.iter().find_map(|FileWrite { folder, file, offset, .. }| {
            let bytes = self.files.list(*folder).ok()?.get(file).copied().unwrap_or(0);
            let what = format!("only {bytes} of its {offset} bytes are there");
            (bytes < *offset).then(|| files::damage(folder.group, *file, what))
        })
    }

    /// Deletes the files whose rows a flush has deleted. What stays is deleted when the group is opened again.
    pub(super) fn unlink_removed(&self, flushes: &[StateFlush]) {
        for flush in flushes {
            let (group, removed) = (flush.group, Vec::from_iter(files::removed_by(flush)));
            if !removed.is_empty() {
                self.groups.unmasked.remove(group, |file| removed.binary_search(&file).is_ok());
            }
            self.unlink(folder(group, self.groups.placement(group).side), &removed);
        }
    }

    pub(super) fn unlink(&self, folder: Folder, files: &[u64]) {
        if !files.is_empty()
            && let Err(error) = self.files.remove(folder, files)
        {
            tracing::warn!(group = %folder.group, %error, "removed state files cannot be deleted");
        }
    }

    /// Deletes some files of a folder, but for those that are `kept`. Returns whether there were any.
    pub(super) fn remove_some(
        &self,
        folder: Folder,
        kept: &FileEnds,
    ) -> Result<bool, StorageError> {
        let (listed, mut sum) = (self.listed(folder)?, 0);
        let some = listed.into_iter().filter(|(file, _)| !kept.contains_key(file)).take_while(
            |(_, bytes)| {
                let before = sum;
                sum += (*bytes).max(REMOVED_BYTES / 64);
                before < REMOVED_BYTES
            },
        );
        let some = Vec::from_iter(some.map(|(file, _)| file));
        if !some.is_empty() {
            self.files
                .remove(folder, &some)
                .map_err(|error| failed("deleting state files", error))?;
        }
        Ok(!some.is_empty())
    }

    pub(super) fn listed(&self, folder: Folder) -> Result<BTreeMap<u64, u64>, StorageError> {
        self.files.list(folder).map_err(|error| failed("listing state files", error))
    }
}
