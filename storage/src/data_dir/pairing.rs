//! Pairing: whether a log on a disk of its own is the one that the state was last used with.
//!
//! ```text
//! a renewal:  state/pair ← old, new  ─→  log/pair ← new, new  ─→  state/pair ← new, new
//! ```
//!
//! Promise: another node's log, or a copy from before the last renewal, is refused. A node renews at its start, while it
//! runs, and at a clean stop. A renewal may be interrupted at any step.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use crate::data_dir::identity::IdentityError;
use crate::platform;

const LOG: &str = "log/pair";
const STATE: &str = "state/pair";
/// What an absent or empty file says.
const UNPAIRED: [u64; 2] = [0, 0];

/// The error for a log that does not belong to the state. A file that cannot be read gives none.
pub(crate) fn mismatch(dir: &Path) -> Option<IdentityError> {
    let [shown, _] = read(&dir.join(LOG))?;
    let accepted = read(&dir.join(STATE))?;
    // A running node may have renewed both between the two reads.
    let [still_shown, _] = read(&dir.join(LOG))?;
    (shown == still_shown && !accepted.contains(&shown))
        .then(|| IdentityError::OtherLog { path: dir.join("log") })
}

/// Gives both stores a new number, if the log is apart or has ever been. The caller has both open.
///
/// # Errors
/// What the disk said. The pair still fits.
pub fn renew(dir: &Path) -> io::Result<()> {
    let (log, state) = (dir.join(LOG), dir.join(STATE));
    let is_apart = is_apart(dir)?;
    let Some([old, _]) = read(&log).filter(|pair| is_apart || *pair != UNPAIRED) else {
        return Ok(());
    };
    let new = rand::random_range(1..=u64::MAX);
    write(&state, [old, new])?;
    write(&log, [new, new])?;
    write(&state, [new, new])
}

/// A link, another file system, or a bind mount.
fn is_apart(dir: &Path) -> io::Result<bool> {
    let log = dir.join("log");
    let is_mount = platform::is_known_mount(&log);
    Ok(is_mount || log.is_symlink() || log.metadata()?.dev() != dir.metadata()?.dev())
}

fn read(path: &Path) -> Option<[u64; 2]> {
    match fs::read(path) {
        Ok(bytes) => match bytes.as_chunks() {
            ([old, new], []) => Some([*old, *new].map(u64::from_le_bytes)),
            _ => Some(UNPAIRED),
        },
        Err(error) => (error.kind() == io::ErrorKind::NotFound).then_some(UNPAIRED),
    }
}

/// In place, which needs no room; a disk writes so few bytes whole.
fn write(path: &Path, pair: [u64; 2]) -> io::Result<()> {
    let file = File::options().write(true).create(true).truncate(false).open(path)?;
    file.write_all_at(pair.map(u64::to_le_bytes).as_flattened(), 0)?;
    file.sync_all()?;
    File::open(path.parent().unwrap_or(path))?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use polyraft_core::ids::NodeId;

    use super::*;
    use crate::{Storage, StorageOptions};

    /// Starts `node` with its log in `disk`, and stops it.
    fn start(node: &Path, disk: &Path) -> Result<(), String> {
        let _ = fs::remove_file(node.join("log"));
        symlink(disk, node.join("log")).unwrap();
        let opened = Storage::open(node, &StorageOptions::tiny(), "blue", NodeId::new(1));
        opened.map(drop).map_err(|error| error.to_string())
    }

    #[test]
    fn a_log_of_another_node_or_from_before_the_last_start_is_refused() {
        let dirs = [(); 5].map(|()| tempfile::tempdir().unwrap());
        let [node, disk, other, other_disk, copy] = dirs.each_ref().map(tempfile::TempDir::path);
        start(node, disk).unwrap();
        start(other, other_disk).unwrap();
        assert!(start(node, other_disk).unwrap_err().contains("/log is not the log"));
        for file in fs::read_dir(disk).unwrap().map(Result::unwrap) {
            fs::copy(file.path(), copy.join(file.file_name())).unwrap();
        }
        start(node, copy).unwrap();
        assert!(start(node, disk).unwrap_err().contains("/log is not the log"));
        start(other, other_disk).unwrap();

        // A copy of a running node's log has the number from before the next renewal.
        fs::copy(copy.join("pair"), disk.join("pair")).unwrap();
        fs::remove_file(node.join("log")).and_then(|()| symlink(copy, node.join("log"))).unwrap();
        renew(node).unwrap();
        assert!(start(node, disk).unwrap_err().contains("/log is not the log"));

        // Interrupted after the first step, and after the second.
        for is_told in [false, true] {
            let [old, _] = read(&copy.join("pair")).unwrap();
            write(&node.join(STATE), [old, 7]).unwrap();
            write(&copy.join("pair"), [if is_told { 7 } else { old }; 2]).unwrap();
            start(node, copy).unwrap();
        }
    }
}
