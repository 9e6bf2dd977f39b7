//! The fallback: buffered writes and explicit syncs, by the standard library alone.
//!
//! On macOS neither `fsync` nor `O_DSYNC` flushes the drive's cache. `F_FULLFSYNC` does, and [`File::sync_data`] and
//! [`File::sync_all`] call it there.
//!
//! Source: LMDB's `mdb.c`, `MDB_FDATASYNC` and `mdb_env_write_meta`.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

/// Zeros that one call writes.
const ZEROS_BYTES: usize = 1 << 20;

/// Opens a file for writes that are durable after [`finish_write`].
pub(crate) fn open_for_blocks(path: &Path, _block: &mut [u8]) -> Result<File, Errno> {
    File::options().read(true).write(true).open(path).map_err(errno)
}

/// Follows a write of blocks, or a commit of LMDB, and makes it durable. LMDB flushes the drive after a transaction's
/// pages, but relies on `O_DSYNC` for the meta page that commits them.
pub(crate) fn finish_write(file: &File) -> Result<(), Errno> {
    file.sync_data().map_err(errno)
}

/// Extends the file with zeros to the end of `bytes`. Nothing else may write to it meanwhile.
///
/// rustix's `fallocate` does not fit: on macOS it also shortens a longer file.
pub(crate) fn allocate(file: &File, bytes: Range<u64>) -> Result<(), Errno> {
    let (length, zeros) = (file.metadata().map_err(errno)?.len(), vec![0; ZEROS_BYTES]);
    (length..bytes.end).step_by(ZEROS_BYTES).try_for_each(|at| {
        let count = (bytes.end - at).min(ZEROS_BYTES as u64) as usize;
        file.write_all_at(&zeros[..count], at).map_err(errno)
    })
}

/// Every file system supports [`allocate`].
pub(crate) fn can_allocate(_file: &File) -> bool {
    true
}

/// The sync that follows does all the writing.
pub(crate) fn start_writeback(_file: &File, _bytes: Range<u64>) {}

/// The system alone decides what it caches.
pub(crate) fn evict(_file: &File, _bytes: Range<u64>) {}

/// Copy-on-write stays on, so a full disk may show in the commit only.
pub(crate) fn overwrite_in_place(_directory: &Path) {}

/// Only its device number shows a mount.
pub(crate) fn is_known_mount(_path: &Path) -> bool {
    false
}

/// Has LMDB create a new lock file: a crash on Linux may have left a link in its place. The file needs no name once
/// the environment is open, because the directory's own lock keeps other processes out.
pub(crate) fn prepare_lock_file(path: &Path) -> Option<LockFile> {
    let _ = fs::remove_file(path);
    Some(LockFile(path.into()))
}

/// The name of a file, which ends when this is dropped.
pub(crate) struct LockFile(PathBuf);

impl Drop for LockFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

fn errno(error: io::Error) -> Errno {
    Errno::from_io_error(&error).unwrap_or(Errno::IO)
}
