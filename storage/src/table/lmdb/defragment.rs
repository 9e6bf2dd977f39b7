//! Defragmentation: the rows go to a new file without free pages, while the store is read and written.
//!
//! ```text
//! data.mdb ─a piece between two writes→ defrag-N/data.mdb ─all copied: rename→ data.mdb
//! a write to rows that were copied ───→ both
//! ```
//!
//! LMDB never shortens its file. Its own compacting copy needs one read transaction for all of it, and misses later writes.
//!
//! Promise: the old file is whole until the rename, and nothing is written to the new one alone before that is durable.

use std::fs::{self, File};
use std::io;
use std::ops::Bound;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use polyraft_core::ports::StorageError;
use rustix::io::Errno;

use super::read_only::ReadOnlyTable;
use super::{Changed, DirectoryLock, LmdbOptions, LmdbTable, Writing, failed_io};
use crate::table::{TableId, TableRead, TableStore, WriteSize};

const FOLDER_PREFIX: &str = "defrag-";
const OUT_OF_ORDER: &str = "its keys are out of order";
/// Bytes of rows that are copied at once. The log's syncs wait behind each piece.
const PIECE_BYTES: u64 = 256 << 10;
/// Bytes of the old file that are freed at once.
const FREED_BYTES: u64 = 1 << 20;
/// Room that a copy needs beside the pages in use, at most.
const SPARE_BYTES: u64 = 8 << 20;
/// Fewer free bytes are not worth a new file.
const FREE_BYTES_MIN: u64 = 16 << 20;
/// From this many free bytes on, and more than are used, a store is fragmented.
const FRAGMENTED_BYTES: u64 = 256 << 20;
/// Tries to find a moment without a reader, with at least [`PAUSE_MIN`] between them.
const SWITCH_TRIES: u32 = 30_000;
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// The new file, and how far it is.
#[derive(Debug)]
pub(super) struct Rewrite {
    new: LmdbTable,
    /// Dropped after the environment in it.
    _folder: Folder,
    /// The table that is being copied; those before it are done.
    table: usize,
    /// Its last key that was copied.
    after: Option<Vec<u8>>,
    /// Bytes of rows that it may still copy.
    bytes_left: u64,
    switch_tries: u32,
}

impl Rewrite {
    fn begin(
        store: &Path,
        names: &[&str],
        options: &LmdbOptions,
        lock: Option<Arc<DirectoryLock>>,
    ) -> Result<Self, StorageError> {
        // LMDB's binding knows an environment by the path at which it was opened, also after the rename.
        let folder = Folder(store.join(format!("{FOLDER_PREFIX}{:x}", rand::random::<u64>())));
        fs::create_dir(&folder.0).map_err(|e| failed_io("making a folder for the new file", e))?;
        let new = LmdbTable::open(&folder.0, names, options, lock)?;
        Ok(Self {
            new,
            _folder: folder,
            table: 0,
            after: None,
            bytes_left: u64::MAX,
            switch_tries: 0,
        })
    }

    /// Returns false, and copies nothing, if the piece's keys are out of order.
    fn copy_piece(&mut self, old: &impl TableStore) -> Result<bool, StorageError> {
        let (table, mut rows, mut size) = (TableId(self.table), Vec::new(), WriteSize::default());
        let from = self.after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        old.read()?.scan(table, from, Bound::Unbounded, false, &mut |key, value| {
            size.add(key, value);
            rows.push((key.to_vec(), value.to_vec()));
            size.bytes < PIECE_BYTES
        })?;
        let keys = self.after.iter().chain(rows.iter().map(|(key, _)| key));
        if !keys.is_sorted_by(|left, right| left < right) {
            return Ok(false);
        }
        let is_end = size.bytes < PIECE_BYTES;
        let outrun = || failed_io("copying rows that are added faster", Errno::BUSY.into());
        self.bytes_left = self.bytes_left.checked_sub(size.bytes).ok_or_else(outrun)?;
        // Rows that are appended copy no pages.
        let size = WriteSize { bytes: size.bytes + size.operations * 16, operations: 1, ..size };
        self.new.write(size, &mut |write| {
            rows.iter().try_for_each(|(key, value)| write.append(table, key, value))
        })?;
        self.after = rows.pop().map(|(key, _)| key).filter(|_| !is_end);
        self.table += usize::from(is_end);
        Ok(true)
    }
}

fn damaged(file: &Path, flaw: &str) -> StorageError {
    let what = format!("{} is damaged: {flaw}", file.display());
    failed_io("copying the rows", io::Error::new(io::ErrorKind::InvalidData, what))
}

/// Deleted when it is dropped.
#[derive(Debug)]
struct Folder(PathBuf);

impl Drop for Folder {
    fn drop(&mut self) {
        // The next start tries again.
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Closes a file that was replaced. Every sync on its file system waits while blocks are freed, so few go at a time.
fn free_in_steps(old: super::Opened) {
    let Ok(file) = old.file.try_clone() else { return };
    drop(old);
    // A file that still has a name is somebody's hard link. After a failure the rest is freed at once.
    let mut left = file.metadata().map_or(0, |file| if file.nlink() == 0 { file.len() } else { 0 });
    while left > FREED_BYTES
        && file.set_len(left - FREED_BYTES).and_then(|()| file.sync_data()).is_ok()
    {
        left -= FREED_BYTES;
    }
}

/// Deletes what a crash has left in the folder of a store.
pub(super) fn remove_leftovers(path: &Path) {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let left =
        entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(FOLDER_PREFIX));
    left.for_each(|entry| drop(Folder(entry.path())));
}

impl LmdbTable {
    /// Whether more than half of the file is free pages, and more than 256 MiB, or 16 MiB on a disk that runs short. May block.
    pub fn is_fragmented(&self) -> bool {
        let Ok((extent, disk)) = self.enter().map(|it| (it.extent(), it.disk())) else {
            return false;
        };
        let least = if disk.free < disk.short { FREE_BYTES_MIN } else { FRAGMENTED_BYTES };
        self.used_bytes().is_ok_and(|used| extent.saturating_sub(used) > used.max(least))
    }

    /// Returns the file's free pages to the file system, unless they are less than 16 MiB or an eighth of those in use.
    /// Blocks until it is done, and behind another call; reads and writes go on meanwhile.
    ///
    /// # Errors
    /// [`StorageError::Full`] if the disk has no room for a copy of the pages in use. [`StorageError::Io`] if the store was
    /// closed, or the copy has failed. The old file stays in use then. Damage also makes the store [suspect](Self::is_suspect).
    pub fn defragment(&self) -> Result<(), StorageError> {
        self.defragment_within(u64::MAX)
    }

    /// The same, but it copies `bytes_max` of rows at most.
    ///
    /// # Errors
    /// As for [`Self::defragment`], and [`StorageError::Io`] beyond that limit.
    pub fn defragment_within(&self, bytes_max: u64) -> Result<(), StorageError> {
        self.rewrite(bytes_max, &|| Ok(()))
    }

    /// The same for a log. A flaw in its pages may be the only sign that it has forgotten something, and a copy would not have that.
    /// So they are [checked](Self::check_pages) before the copy begins, and before it replaces them.
    ///
    /// # Errors
    /// As for [`Self::defragment_within`], and [`StorageError::Io`] if a check does not pass.
    pub fn defragment_if_sound(&self, bytes_max: u64) -> Result<(), StorageError> {
        self.rewrite(bytes_max, &|| {
            // A check would clear the sign that the store's owner has yet to see.
            if !self.is_suspect() && self.check_pages(&|| false)?.is_none() {
                return Ok(());
            }
            self.suspect();
            Err(damaged(self.path(), "its pages do not pass their check"))
        })
    }

    fn rewrite(
        &self,
        bytes_max: u64,
        check: &dyn Fn() -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let _alone = self.inner.defragmenting.lock().unwrap_or_else(PoisonError::into_inner);
        check()?;
        let (mut goes_on, mut is_checked) = (self.begin_rewrite()?, false);
        if let Some(Ok(rewrite)) = &mut self.writing().rewrite {
            rewrite.bytes_left = bytes_max;
        }
        while goes_on {
            if !is_checked && self.is_all_copied() {
                check().inspect_err(|_| self.writing().rewrite = None)?;
                is_checked = true;
            }
            let began = Instant::now();
            goes_on = self.rewrite_some()?;
            #[expect(
                clippy::disallowed_methods,
                reason = "it blocks by design, and lets writes in"
            )]
            std::thread::sleep((began.elapsed() / 2).clamp(PAUSE_MIN, 100 * PAUSE_MIN));
        }
        self.check_space();
        Ok(())
    }

    fn is_all_copied(&self) -> bool {
        matches!(&self.writing().rewrite, Some(Ok(it)) if it.table == self.inner.names.len())
    }

    fn folder(&self) -> &Path {
        self.path().parent().expect("the file's name was joined to it")
    }

    /// Returns whether a new file is worth writing.
    pub(super) fn begin_rewrite(&self) -> Result<bool, StorageError> {
        let (mut writing, used) = (self.writing(), self.used_bytes()?);
        let (extent, ahead, disk, lock) =
            self.enter().map(|it| (it.extent(), it.ahead(), it.disk(), it.lock.clone()))?;
        let is_worth = extent.saturating_sub(used) >= FREE_BYTES_MIN.max(used / 8);
        let (needed, unused) =
            (used + SPARE_BYTES.min(2 * used + (1 << 20)), disk.own.saturating_sub(extent));
        if is_worth && disk.free + unused < needed {
            let what = format!("the disk: a copy needs {needed} bytes, and {} are free", disk.free);
            return Err(StorageError::Full { what });
        }
        let kept = if is_worth && disk.free < needed { extent } else { extent + ahead };
        if disk.own > kept {
            writing.reserved = writing.reserved.min(self.cut_to(kept));
        }
        if !is_worth {
            return Ok(false);
        }
        let names: Vec<&str> = self.inner.names.iter().map(String::as_str).collect();
        let rewrite = Rewrite::begin(self.folder(), &names, &self.inner.options, lock)?;
        writing.rewrite = Some(Ok(rewrite));
        Ok(true)
    }

    /// Copies a piece, or goes over to the new file. Returns whether there is more to do.
    pub(super) fn rewrite_some(&self) -> Result<bool, StorageError> {
        let mut writing = self.writing();
        let closed = || Err(failed_io("defragmenting a store that was closed", Errno::BADF.into()));
        let mut rewrite = writing.rewrite.take().unwrap_or_else(closed)?;
        if rewrite.table < self.inner.names.len() {
            self.copy_checked(&mut rewrite)?;
        } else if let Some(old) = self.switch_to(&mut rewrite)? {
            writing.reserved = rewrite.new.writing().reserved;
            // To free a large file takes long: writers need not wait for it.
            drop((rewrite, writing));
            free_in_steps(old);
            return Ok(false);
        }
        writing.rewrite = Some(Ok(rewrite));
        Ok(true)
    }

    fn copy_checked(&self, rewrite: &mut Rewrite) -> Result<(), StorageError> {
        let table = rewrite.table;
        let flaw = if !rewrite.copy_piece(self)? {
            OUT_OF_ORDER
        } else if rewrite.table > table && rewrite.new.row_count(table)? != self.row_count(table)? {
            // A damaged key can also make a piece begin too late.
            "a table has other rows than it counts"
        } else {
            return Ok(());
        };
        self.suspect();
        tracing::error!(file = %self.path().display(), flaw, "a defragmentation has met damage");
        Err(damaged(self.path(), flaw))
    }

    fn row_count(&self, table: usize) -> Result<u64, StorageError> {
        let read = self.read()?;
        let count = read.inside.tables[table].len(&read.txn);
        count.map_err(|e| super::failed("counting rows", e))
    }

    /// Replaces the file of the closed store in `path` by a copy of its tables, which must have passed the page check.
    /// The old free list is not read.
    pub(crate) fn rebuild(
        path: &Path,
        names: &[&str],
        options: &LmdbOptions,
    ) -> Result<(), StorageError> {
        remove_leftovers(path);
        let file = path.join("data.mdb");
        let old = ReadOnlyTable::open(path, names)?;
        let mut rewrite = Rewrite::begin(path, names, options, None)?;
        while rewrite.table < names.len() {
            if !rewrite.copy_piece(&old)? {
                return Err(damaged(&file, OUT_OF_ORDER));
            }
        }
        drop(old);
        rewrite.new.close();
        fs::rename(rewrite.new.path(), file)
            .and_then(|()| File::open(path)?.sync_all())
            .map_err(|e| failed_io("replacing the file", e))
    }

    /// Brings the rows that were copied already up to date. A failure ends the defragmentation, and nothing else.
    pub(super) fn repeat_in_rewrite(&self, writing: &mut Writing, mut changed: Changed) {
        let Some(Ok(rewrite)) = &writing.rewrite else { return };
        let reached = (rewrite.table, rewrite.after.as_ref());
        changed.retain(|(table, key)| (table.0, Some(key)) <= reached);
        let repeat = || {
            let (read, mut size) = (self.read()?, WriteSize::MAKES_ROOM);
            for (table, key) in &changed {
                size.add(key, read.get(*table, key)?.unwrap_or_default());
            }
            rewrite.new.write(size, &mut |write| {
                changed.iter().try_for_each(|(table, key)| match read.get(*table, key)? {
                    Some(value) => write.put(*table, key, value),
                    None => write.delete(*table, key),
                })
            })
        };
        if !changed.is_empty()
            && let Err(error) = repeat()
        {
            writing.rewrite = Some(Err(error));
        }
    }

    /// Puts the new file in the place of the old one, and returns that; `None` while a reader is inside.
    fn switch_to(&self, rewrite: &mut Rewrite) -> Result<Option<super::Opened>, StorageError> {
        let failed = |error| failed_io("replacing the file", error);
        let Ok(mut opened) = self.inner.opened.try_write() else {
            rewrite.switch_tries += 1;
            let is_over = rewrite.switch_tries == SWITCH_TRIES;
            return if is_over { Err(failed(Errno::BUSY.into())) } else { Ok(None) };
        };
        // A file that somebody has put there is not written over.
        if opened.as_ref().is_none_or(|opened| opened.is_replaced(self.path())) {
            return Err(failed(Errno::STALE.into()));
        }
        let folder = File::open(self.folder()).map_err(failed)?;
        fs::rename(rewrite.new.path(), self.path()).map_err(failed)?;
        let new = rewrite.new.inner.opened.write().unwrap_or_else(PoisonError::into_inner).take();
        let old = std::mem::replace(&mut *opened, new);
        drop(opened);
        if let Err(error) = folder.sync_all() {
            // A restart may find either file, so neither takes another write.
            drop(self.inner.opened.write().unwrap_or_else(PoisonError::into_inner).take());
            return Err(failed(error));
        }
        Ok(old)
    }
}
