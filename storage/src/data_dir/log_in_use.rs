//! The log in use: after a crash, tells the log that a node was writing from a copy of it.
//!
//! A copy from a running node's last seconds passes the [pairing], and has the bytes that an earlier crash would
//! have left. Only the creation time of its redo file differs, which has the last writes.
//!
//! Promise: a damaged record refuses nothing. Nor does a file system without creation times.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;
use std::time::UNIX_EPOCH;

use crate::data_dir::identity::{IdentityError, REDO_FILE};
use crate::data_dir::pairing;

const FILE: &str = "state/log-in-use";

/// When the redo file was created, in nanoseconds.
fn created(dir: &Path) -> Option<u64> {
    let time = dir.join(REDO_FILE).metadata().ok()?.created().ok()?;
    Some(time.duration_since(UNIX_EPOCH).ok()?.as_nanos() as u64)
}

/// Records which file is the redo log, if it is paired. Call it when the stores are open, before the node acknowledges anything.
///
/// # Errors
/// The disk's error.
pub fn begin(dir: &Path) -> io::Result<()> {
    if !pairing::is_paired(dir)? {
        return Ok(());
    }
    // In place, which needs no free space after a crash.
    let mut file = File::options().write(true).create(true).truncate(false).open(dir.join(FILE))?;
    let record = created(dir).map_or([0; 2], |time| [time, !time]);
    file.write_all(record.map(u64::to_le_bytes).as_flattened())?;
    file.sync_all()?;
    File::open(dir.join("state"))?.sync_all()
}

/// Lets the log be copied. Call it after the last write and the last renewal of the pairing.
///
/// # Errors
/// The disk's error.
pub fn end(dir: &Path) -> io::Result<()> {
    match fs::remove_file(dir.join(FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| File::open(dir.join("state"))?.sync_all()),
    }
}

/// The error for a log that has been replaced since a crash.
pub(super) fn replacement(dir: &Path) -> Option<IdentityError> {
    let (found, record) = (created(dir)?, fs::read(dir.join(FILE)).ok()?);
    let (&[time, inverted], []) = record.as_chunks() else { return None };
    let [time, inverted] = [time, inverted].map(u64::from_le_bytes);
    (time == !inverted && time != found)
        .then(|| IdentityError::CopiedLog { path: dir.join("log"), record: dir.join(FILE) })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::time::Duration;

    use polyraft_core::ids::NodeId;

    use super::*;
    use crate::{Storage, StorageOptions};

    /// Starts `node` with its log in `disk`, and crashes.
    fn start(node: &Path, disk: &Path) -> Result<(), String> {
        let _ = fs::remove_file(node.join("log"));
        symlink(disk, node.join("log")).unwrap();
        let opened = Storage::open(node, &StorageOptions::tiny(), "blue", NodeId::new(1));
        opened.map(|_| begin(node).unwrap()).map_err(|error| error.to_string())
    }

    /// Replaces the files in `to` by new ones.
    #[allow(clippy::disallowed_methods)] // Creation times advance in steps of some milliseconds.
    fn copy(from: &Path, to: &Path, names: &[&str]) {
        std::thread::sleep(Duration::from_millis(20));
        for name in names {
            fs::copy(from.join(name), to.join("new")).unwrap();
            fs::rename(to.join("new"), to.join(name)).unwrap();
        }
    }

    #[test]
    fn a_copy_of_the_log_is_refused_after_a_crash_and_the_true_log_is_not() {
        const LOG: [&str; 3] = ["data.mdb", "redo", "pair"];
        let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let [node, disk, other] = dirs.each_ref().map(tempfile::TempDir::path);
        start(node, disk).unwrap();
        copy(disk, other, &LOG);
        let is_refused = |disk| {
            created(node).is_none() || start(node, disk).unwrap_err().contains("state/log-in-use")
        };
        assert!(is_refused(other));
        start(node, disk).unwrap();

        // A copy of the state does not hide it, and one file is enough.
        copy(node, node, &[FILE]);
        copy(disk, disk, &["redo"]);
        assert!(is_refused(disk));
        fs::write(node.join(FILE), [0; 16]).unwrap();
        start(node, disk).unwrap();
        copy(disk, other, &LOG);

        end(node).unwrap();
        start(node, other).unwrap();
    }
}
