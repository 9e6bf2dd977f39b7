//! Scratch files: large temporary files that keep the disk available to the log.
//!
//! A file system writes, and frees, all that is pending in one go, and every sync waits for that. So these files do both
//! in small steps. They leave room on their disk, which may be that of the node's data.

use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Bytes of one write.
const STEP_BYTES: usize = 128 << 10;
/// Bytes that are written between two syncs.
const WRITE_BYTES: usize = 256 << 10;
/// Bytes that are freed between two syncs.
const FREE_BYTES: u64 = 1 << 20;

/// Bytes that stay free on the disk, or a third of a small one: more than a node needs to take puts.
const KEPT_BYTES: u64 = 128 << 20;

/// The first of the data directory and the temporary directory that takes `bytes`.
pub(super) fn folder_for(data_dir: &Path, bytes: u64) -> io::Result<PathBuf> {
    let folders = [data_dir.to_owned(), std::env::temp_dir()];
    let takes = |folder: &PathBuf| {
        tempfile::tempfile_in(folder).and_then(|file| check_room(&file, bytes)).is_ok()
    };
    folders.into_iter().find(takes).ok_or_else(|| {
        let rule = format!("neither data_dir nor TMPDIR has room for {bytes} bytes");
        io::Error::new(io::ErrorKind::StorageFull, rule)
    })
}

fn check_room(file: &File, bytes: u64) -> io::Result<()> {
    let disk = rustix::fs::fstatvfs(file)?;
    let [all, free] = [disk.f_blocks, disk.f_bavail].map(|it| it.saturating_mul(disk.f_frsize));
    // A file system that tells nothing has room for everything.
    let has_room = all == 0 || free >= bytes + KEPT_BYTES.min(all / 3);
    if has_room { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) }
}

/// A file without a name. Writes may block; a drop does not.
pub(super) struct Scratch {
    file: Arc<File>,
    unsynced: usize,
}

impl Scratch {
    pub fn new(folder: &Path) -> io::Result<Self> {
        Ok(Self { file: Arc::new(tempfile::tempfile_in(folder)?), unsynced: 0 })
    }

    /// To read from.
    pub fn file(&self) -> &Arc<File> {
        &self.file
    }
}

impl Write for Scratch {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced >= WRITE_BYTES {
            self.file.sync_data()?;
            check_room(&self.file, 0)?;
            self.unsynced = 0;
        }
        polyraft::yield_core();
        self.file
            .write(&bytes[..bytes.len().min(STEP_BYTES)])
            .inspect(|written| self.unsynced += written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for Scratch {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.file.seek(to)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let file = self.file.clone();
        let free = move || {
            let mut left = file.metadata()?.len();
            while left > FREE_BYTES {
                left -= FREE_BYTES;
                file.set_len(left)?;
                file.sync_data()?;
            }
            io::Result::Ok(())
        };
        // After any failure the rest is freed at once.
        let _ = std::thread::Builder::new().name("polyraft-free".to_owned()).spawn(free);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_data_directory_comes_first_if_it_has_room() {
        let data = tempfile::tempdir().unwrap();
        assert_eq!(folder_for(data.path(), 1).unwrap(), data.path());
        assert_eq!(folder_for(&data.path().join("none"), 1).unwrap(), std::env::temp_dir());
        let refused = folder_for(data.path(), 1 << 62).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::StorageFull);
    }
}
