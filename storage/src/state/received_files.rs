//! The files of a snapshot that is received: in the group's other folder, which becomes its own with the rows.
//!
//! The snapshot begins with second names of the group's files, and its pieces go behind their ends. So a prefix is neither sent nor
//! copied, and the group's own state does not change. A file that is sent from its start is a new one.
//!
//! Promise: a snapshot is installed only if each of its files ends as its row says. What has come is known in memory only: it
//! outlasts a transfer, but not the process.

use std::collections::BTreeMap;
use std::ops::Bound::Included;
use std::ops::Range;
use std::sync::{MutexGuard, PoisonError};

use polyraft_core::ids::GroupId;
use polyraft_core::ports::files::{self, FileEnd, FileEnds, StateFiles, end_key, piece_of};
use polyraft_core::ports::{Chunk, StateSnapshots, StorageError};

use crate::file_store::FileWrite;
use crate::state::applied_row::Side;
use crate::state::digest::Rows;
use crate::state::files::{folder, read, writes_of};
use crate::state::masked_row;
use crate::state::snapshots::own_rows;
use crate::state::state_store::TableStateStore;
use crate::table::{TableRead, TableStore};

impl<T: TableStore> TableStateStore<T> {
    pub(super) fn receiving(&self) -> MutexGuard<'_, BTreeMap<GroupId, FileEnds>> {
        self.received.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes the pieces of a chunk durable on `side`, and deletes the files that it removes.
    pub(super) fn receive_files(
        &self,
        group: GroupId,
        side: Side,
        chunk: &Chunk,
    ) -> Result<(), StorageError> {
        let pieces = chunk.rows.iter().filter_map(|(key, piece)| piece_of(key).zip(piece.as_ref()));
        let removed = chunk.rows.iter().filter(|(_, row)| row.is_none());
        let removed = Vec::from_iter(removed.filter_map(|(key, _)| files::file_of(key)));
        if removed.is_empty() && pieces.clone().next().is_none() {
            return Ok(());
        }
        let (mut reached, mut receiving) = (FileEnds::new(), self.receiving());
        let known = receiving.entry(group).or_default();
        known.retain(|file, _| !removed.contains(file));
        // Until the write has succeeded, a file that begins anew is in doubt.
        let starts = pieces.clone().filter(|((_, offset), _)| *offset == 0);
        starts.for_each(|((file, _), _)| _ = known.remove(&file));
        reached
            .extend(pieces.clone().filter_map(|((file, _), _)| Some((file, *known.get(&file)?))));
        drop(receiving);
        for ((file, offset), piece) in pieces.clone() {
            let from =
                if offset == 0 { Some(FileEnd::empty(file)) } else { reached.get(&file).copied() };
            let end = from.filter(|from| from.stored == offset).and_then(|from| from.after(piece));
            let what = || {
                files::damage(group, file, format!("a snapshot's piece at {offset} does not fit"))
            };
            reached.insert(file, end.ok_or_else(what)?);
        }
        self.unlink(folder(group, side), &removed);
        // What does not fit must not keep the disk full for the other groups: forgotten files are deleted.
        self.write_durably(writes_of(folder(group, side), pieces))
            .inspect_err(|_| self.receiving().entry(group).or_default().clear())?;
        self.receiving().entry(group).or_default().extend(reached);
        Ok(())
    }

    /// Whether the snapshot on `side` has every file as its row says.
    pub(super) fn check_received(&self, group: GroupId, side: Side) -> Result<(), StorageError> {
        let received = self.received(group);
        match self
            .ends_on(group, side)?
            .into_iter()
            .find(|(file, end)| received.get(file) != Some(end))
        {
            Some((file, _)) => Err(files::damage(group, file, "the snapshot lacks its end")),
            None => Ok(()),
        }
    }

    /// Deletes some files on `side`. Returns whether there were any.
    pub(super) fn clear_files(&self, group: GroupId, side: Side) -> Result<bool, StorageError> {
        self.receiving().entry(group).and_modify(FileEnds::clear);
        let had_some = self.remove_some(folder(group, side), &FileEnds::new())?;
        if !had_some {
            self.receiving().remove(&group);
        }
        Ok(had_some)
    }

    fn ends_on(&self, group: GroupId, side: Side) -> Result<FileEnds, StorageError> {
        ends_in(&self.table.read()?, Rows { group, side })
    }
}

fn ends_in(read: &dyn TableRead, rows: Rows) -> Result<FileEnds, StorageError> {
    let mut ends = Vec::new();
    rows.scan(read, (Included(&end_key(0)), Included(&end_key(u64::MAX))), false, &mut |row| {
        if let Some(file) = files::file_of(row.key()) {
            ends.push(FileEnd::decode(rows.group, file, row.value()?).map(|end| (file, end)));
        }
        Ok(true)
    })?;
    ends.into_iter().collect()
}

impl<T: TableStore> StateFiles for TableStateStore<T> {
    fn ends(&self, group: GroupId) -> Result<FileEnds, StorageError> {
        let read = self.table.read()?;
        ends_in(&read, own_rows(&read, group)?)
    }

    fn end(&self, group: GroupId, file: u64) -> Result<Option<FileEnd>, StorageError> {
        self.value_of(group, &end_key(file))?
            .map(|row| FileEnd::decode(group, file, &row))
            .transpose()
    }

    fn stored(
        &self,
        group: GroupId,
        file: u64,
        range: Range<u64>,
    ) -> Result<Vec<u8>, StorageError> {
        let side = match self.placement(group) {
            Ok(placement) => placement.side,
            // The peer checks these bytes itself, and may be the source that this state waits for.
            Err(error) if error.is_damage() => {
                let length = |side| self.files.length(folder(group, side), file).unwrap_or(0);
                if length(Side::Second) > length(Side::First) { Side::Second } else { Side::First }
            }
            Err(error) => return Err(error),
        };
        read(&*self.files, folder(group, side), file, range)
    }

    fn keep_open(&self, group: GroupId, file: u64) -> Option<Box<dyn files::OpenFile>> {
        let kept = self.files.keep_open(folder(group, self.placement(group).ok()?.side), file);
        // The caller warns if a backup misses its moment for this, and limits how often.
        kept.inspect_err(
            |error| tracing::debug!(%group, file, %error, "a removed file is not kept"),
        )
        .ok()
    }

    fn report_plain(&self, group: GroupId, block: files::Block) -> Result<bool, StorageError> {
        let rows = own_rows(&self.table.read()?, group)?;
        masked_row::report_plain((&self.table, &*self.files), &self.groups.unmasked, rows, block)
    }

    fn mend(&self, group: GroupId, block: files::Block, peer: &[u8]) -> Result<bool, StorageError> {
        // Looked up once: if a snapshot is installed meanwhile, the write still goes to the folder that was read.
        let own_folder = folder(group, self.placement(group)?.side);
        let Some(end) = self.end(group, block.file)? else { return Ok(false) };
        let Some(span) = block.span(end) else { return Ok(false) };
        let own = read(&*self.files, own_folder, block.file, span.clone())?;
        let Some(bytes) = block.mended(group, end, &own, peer) else { return Ok(false) };
        if self.groups.unmasked.contains(group, block.file)
            && !masked_row::exists(&self.table.read()?, group)?
            && let Some(crc) = bytes.first_chunk::<4>()
            && self.follows_other_file(own_folder, block, end, crc)?
        {
            // A repair that ends halfway would leave the other file's first blocks in service.
            self.set_aside(own_folder, block.file)?;
            let (file, last) = (block.file, (end.stored - 1) / files::BLOCK_BYTES);
            let missing = StorageError::BadBlock { group, file, block: last };
            self.groups.note_damaged_file(group, file, missing);
        } else if block.number == 0 || own.first_chunk::<4>() == bytes.first_chunk() {
            self.groups.note_unknown(group, block.file, false);
        }
        let pieces = vec![bytes.into()];
        let write = FileWrite { folder: own_folder, file: block.file, offset: span.start, pieces };
        let is_plain = self.groups.unmasked.keeps_plain(group, block);
        let write = if is_plain { write } else { self.for_disk(write) };
        self.files
            .overwrite(own_folder, block.file, span.start, &write.pieces.concat())
            .map_err(|error| super::files::failed("repairing a state file", error))?;
        self.groups.unmasked.note_repair(group, block);
        Ok(true)
    }

    fn take_accepted(&self, group: GroupId, file: u64) -> Result<bool, StorageError> {
        self.accept_file(group, file)
    }

    fn prepare(&self, group: GroupId) -> Result<bool, StorageError> {
        let (side, mut received) = (self.placement(group)?.side, self.received(group));
        let (own, other) = (folder(group, side), folder(group, side.other()));
        if self.remove_some(other, &received)? || self.clear_rows(group)? {
            return Ok(true);
        }
        // Damage here is no reason to refuse the state that replaces it.
        let mut longer = self.ends_on(group, side).unwrap_or_default();
        let found = self.files.list(own).unwrap_or_default();
        longer.retain(|file, end| found.get(file) >= Some(&end.stored));
        longer.retain(|file, _| !self.groups.is_unknown(group, *file));
        longer.retain(|file, end| received.get(file).is_none_or(|had| had.stored < end.stored));
        if !longer.is_empty() {
            received.retain(|file, _| !longer.contains_key(file));
            match self.files.link(own, other, &Vec::from_iter(longer.keys().copied())) {
                Ok(()) => received.append(&mut longer),
                Err(error) => {
                    tracing::warn!(%group, %error, "without hard links, a snapshot sends whole files")
                }
            }
            self.receiving().insert(group, received);
        }
        Ok(false)
    }

    fn received(&self, group: GroupId) -> FileEnds {
        self.receiving().get(&group).cloned().unwrap_or_default()
    }
}
