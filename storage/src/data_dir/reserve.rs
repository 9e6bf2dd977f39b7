//! Reserve: a file that holds free space back, for a start and for deletions on a full disk.
//!
//! Its content means nothing, and it may be deleted. Not here: how large it is while a node runs.

use std::fs::File;
use std::io;
use std::path::Path;

use crate::platform;

const FILE: &str = "reserve";
/// Free bytes with which a start can write its small files.
const START_BYTES: u64 = 1 << 20;
/// It is created only with this many free inodes, or it would take back the one that it gave to a start.
const SPARE_INODES: u64 = 8;

/// Its length; 0 if there is none.
pub fn bytes(dir: &Path) -> u64 {
    dir.join(FILE).metadata().map_or(0, |file| file.len())
}

/// Gives it this length, with disk blocks.
///
/// # Errors
/// The disk's error; [`io::ErrorKind::Unsupported`] where blocks cannot be reserved. It keeps its length.
pub fn resize(dir: &Path, bytes: u64) -> io::Result<()> {
    if !dir.join(FILE).exists() && free_inodes(dir).is_some_and(|free| free < SPARE_INODES) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let file = File::options().write(true).create(true).truncate(false).open(dir.join(FILE))?;
    let before = file.metadata()?.len();
    if bytes <= before {
        // Some file systems count the blocks as free only after a sync.
        return file.set_len(bytes).and_then(|()| file.sync_all());
    }
    platform::allocate(&file, before..bytes).or_else(|error| {
        file.set_len(before)?;
        Err(error.into())
    })
}

/// `None` if the file system has no such limit, or does not tell.
fn free_inodes(dir: &Path) -> Option<u64> {
    rustix::fs::statvfs(dir).ok().filter(|disk| disk.f_files > 0).map(|disk| disk.f_favail)
}

/// On a full disk, frees what one start needs. The rest is for later starts.
pub(super) fn release_for_start(dir: &Path) {
    let Ok(disk) = rustix::fs::statvfs(dir) else { return };
    // Small files are replaced one at a time, so one inode is enough.
    if free_inodes(dir) == Some(0) && std::fs::remove_file(dir.join(FILE)).is_ok() {
        return tracing::warn!("the disk has no free inode: the start uses that of its reserve");
    }
    let lacking = START_BYTES.saturating_sub(disk.f_bavail.saturating_mul(disk.f_frsize));
    let reserved = bytes(dir);
    if lacking > 0 && reserved > 0 && disk.f_blocks > 0 {
        let left = reserved.saturating_sub(lacking);
        match resize(dir, left) {
            Ok(()) => tracing::warn!(left, "the disk is full: the start uses its reserve"),
            Err(error) => {
                tracing::warn!(%error, "the disk is full, and its reserve cannot be used")
            }
        }
    }
}
