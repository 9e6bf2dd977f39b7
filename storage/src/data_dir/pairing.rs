//! Pairing: whether a log on a disk of its own is the one that the state was last used with.
//!
//! ```text
//! a renewal:  state/pair ← old, new  ─→  log/pair ← new, new  ─→  state/pair ← new, new
//! ```
//!
//! Promise: another node's log, or a copy from before the last renewal, is refused. A node renews at its start, while it
//! runs, and at a clean stop. A renewal may be interrupted at any step. Each store has its file twice, since one
//! lost or stale file would look like another log.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use crate::data_dir::identity::IdentityError;
use crate::platform;

const LOG: [&str; 2] = ["log/pair", "log/pair-copy"];
const STATE: [&str; 2] = ["state/pair", "state/pair-copy"];
/// An operator's file: the next start takes the log that it finds.
const ACCEPT_FILE: &str = "accept-log";
/// The numbers of an absent, short or zeroed file.
const UNPAIRED: [u64; 2] = [0, 0];

/// The error for a log that does not belong to the state. A store whose files cannot be read gives none.
pub(crate) fn mismatch(dir: &Path) -> Option<IdentityError> {
    let shown = numbers(dir, LOG).ok()?;
    let accepted = numbers(dir, STATE).ok()?;
    // A running node may have renewed both between the two reads.
    let still_shown = numbers(dir, LOG).ok()?;
    (shown == still_shown && shown.is_disjoint(&accepted) && !is_any_log_accepted(dir))
        .then(|| IdentityError::OtherLog { path: dir.join("log") })
}

/// Whether an operator has asked for that, and no peer relies on what the true log has promised.
pub(crate) fn is_any_log_accepted(dir: &Path) -> bool {
    if !dir.join(ACCEPT_FILE).is_file() {
        return false;
    }
    let has_peers = fs::read_dir(dir.join("peers")).is_ok_and(|mut peers| peers.next().is_some());
    if has_peers {
        tracing::error!(
            file = ACCEPT_FILE,
            "the file is ignored: this node has peers, and must not vote with another log"
        );
    }
    !has_peers
}

/// Deletes the operator's file, once the state is tied to the present log.
pub(crate) fn end_acceptance(dir: &Path) -> io::Result<()> {
    tracing::warn!(
        file = ACCEPT_FILE,
        "the log is accepted without its checks, and the file is deleted"
    );
    fs::remove_file(dir.join(ACCEPT_FILE))?;
    File::open(dir)?.sync_all()
}

/// Gives both stores a new number, if the log is apart or was accepted, or has ever been. The caller has both open.
///
/// # Errors
/// The disk's error. The pair still fits.
pub fn renew(dir: &Path) -> io::Result<()> {
    let shown = numbers(dir, LOG)?;
    let accepted = numbers(dir, STATE)?;
    let old = shown.intersection(&accepted).chain(&shown).copied().next().unwrap_or(0);
    if old == 0 && accepted.contains(&0) && !is_apart(dir)? && !dir.join(ACCEPT_FILE).exists() {
        return Ok(());
    }
    for file in LOG.into_iter().chain(STATE) {
        if read(&dir.join(file)).ok() != Some([old, old]) {
            tracing::info!(file, "a file is missing, damaged or out of date; it is written anew");
        }
    }
    let new = rand::random_range(1..=u64::MAX);
    for (files, pair) in [(STATE, [old, new]), (LOG, [new, new]), (STATE, [new, new])] {
        match files.map(|file| write(&dir.join(file), pair)) {
            [Err(error), Err(_)] => return Err(error),
            [Err(error), _] | [_, Err(error)] => {
                tracing::warn!(?files, %error, "one of two files cannot be written");
            }
            _ => {}
        }
    }
    Ok(())
}

/// The numbers in a store's files; only 0 if it was never paired. They are random, so a damaged one matches nothing.
fn numbers(dir: &Path, files: [&str; 2]) -> io::Result<BTreeSet<u64>> {
    let pairs = files.map(|file| read(&dir.join(file)));
    let known = pairs.iter().flatten().filter(|pair| **pair != UNPAIRED);
    match BTreeSet::from_iter(known.flatten().copied()) {
        numbers if numbers.is_empty() => {
            pairs.into_iter().try_for_each(|it| it.map(drop)).map(|()| [0].into())
        }
        numbers => Ok(numbers),
    }
}

/// A link, another file system, or a bind mount.
pub(super) fn is_apart(dir: &Path) -> io::Result<bool> {
    let log = dir.join("log");
    let is_mount = platform::is_known_mount(&log);
    Ok(is_mount || log.is_symlink() || log.metadata()?.dev() != dir.metadata()?.dev())
}

fn read(path: &Path) -> io::Result<[u64; 2]> {
    match fs::read(path) {
        Ok(bytes) => match bytes.as_chunks() {
            ([old, new], []) => Ok([*old, *new].map(u64::from_le_bytes)),
            _ => Ok(UNPAIRED),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(UNPAIRED),
        Err(error) => Err(error),
    }
}

/// In place, which needs no room; a disk writes so few bytes whole.
fn write(path: &Path, pair: [u64; 2]) -> io::Result<()> {
    let file = File::options().write(true).create(true).truncate(false).open(path)?;
    file.write_all_at(pair.map(u64::to_le_bytes).as_flattened(), 0)?;
    file.set_len(size_of_val(&pair) as u64)?;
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
        for file in ["pair", "pair-copy"] {
            fs::copy(copy.join(file), disk.join(file)).unwrap();
        }
        fs::remove_file(node.join("log")).and_then(|()| symlink(copy, node.join("log"))).unwrap();
        renew(node).unwrap();
        assert!(start(node, disk).unwrap_err().contains("/log is not the log"));

        // Interrupted after the first step, and after the second.
        for is_told in [false, true] {
            let [old, _] = read(&copy.join("pair")).unwrap();
            for (state, log) in STATE.into_iter().zip(LOG) {
                write(&node.join(state), [old, 7]).unwrap();
                write(&node.join(log), [if is_told { 7 } else { old }; 2]).unwrap();
            }
            start(node, copy).unwrap();
        }
    }

    #[test]
    fn one_damaged_file_neither_blocks_a_start_nor_admits_another_log() {
        let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let [node, disk, other] = dirs.each_ref().map(tempfile::TempDir::path);
        start(node, disk).unwrap();
        // A log that was never paired, like one that is left under a mount point.
        drop(Storage::open(other, &StorageOptions::tiny(), "blue", NodeId::new(1)).unwrap());
        for file in LOG.into_iter().chain(STATE) {
            for fault in ["flipped", "zeroed", "short", "stale", "long", "missing", "unreadable"] {
                let path = node.join(file);
                let stale = read(&path).unwrap();
                renew(node).unwrap();
                let [first, second] = read(&path).unwrap();
                match fault {
                    "flipped" => write(&path, [first ^ 1, second]).unwrap(),
                    "zeroed" => write(&path, UNPAIRED).unwrap(),
                    "short" => fs::write(&path, first.to_le_bytes()).unwrap(),
                    "stale" => write(&path, stale).unwrap(),
                    "long" => fs::write(&path, [7; 4096]).unwrap(),
                    "missing" => fs::remove_file(&path).unwrap(),
                    _ => fs::remove_file(&path).and_then(|()| fs::create_dir(&path)).unwrap(),
                }
                assert!(start(node, &other.join("log")).unwrap_err().contains("is not the log"));
                assert_eq!(start(node, disk), Ok(()), "{file} {fault}");
                if fault == "unreadable" {
                    fs::remove_dir(&path).and_then(|()| renew(node)).unwrap();
                }
                assert_ne!(read(&path).unwrap(), UNPAIRED, "{file} {fault} is not mended");
            }
        }
    }
}
