//! Set aside: what a start does with a data directory that was found to be damaged or an older copy.
//!
//! ```text
//! DIR/… ─rename→ DIR/stale-N/…        DIR is then empty, but for the addresses of its cluster
//! ```
//!
//! Promise: nothing is deleted. The file that asks for it goes last, so a start that was interrupted goes on at the next one.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::data_dir::{fence_file, small_file};

/// Says what is damaged, and has the next start set the directory aside.
pub(super) const DAMAGED_FILE: &str = "damaged";
/// The files that may ask for it.
const REASONS: [&str; 2] = [fence_file::FILE, DAMAGED_FILE];
const PREFIX: &str = "stale-";

/// Whether a folder that was set aside has changed within `period`. One of an unknown age counts.
pub(super) fn has_happened_within(dir: &Path, period: Duration) -> bool {
    let age = |folder: &Path| folder.symlink_metadata().ok()?.modified().ok()?.elapsed().ok();
    folders(dir).iter().any(|folder| age(folder).is_none_or(|age| age < period))
}

/// The folders `stale-*` of a data directory, by name.
pub(crate) fn folders(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let named = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX));
    let mut folders = Vec::from_iter(named.map(|entry| entry.path()));
    folders.sort();
    folders
}

/// Where a store of the folder `stale-N` is, if it has stayed on a disk of its own.
pub(crate) fn store_apart(folder: &Path, store: &str) -> Option<PathBuf> {
    let folder = folder.canonicalize().ok()?;
    let name = folder.file_name().filter(|name| name.to_string_lossy().starts_with(PREFIX))?;
    let apart = folder.parent()?.join(store).join(name);
    (apart.is_dir() && !folder.join(store).exists()).then_some(apart)
}

/// Moves the node's data into a folder of its own.
pub(crate) fn set_aside(dir: &Path) -> io::Result<()> {
    let is_free = |name: &String| REASONS.iter().all(|file| !dir.join(name).join(file).exists());
    let name = (1..).map(|n| format!("{PREFIX}{n}")).find(is_free).expect("numbers do not end");
    let target = dir.join(&name);
    fs::create_dir_all(&target)?;
    for store in ["log", "state"].map(|store| (dir.join(store), target.join(store))) {
        // A store may have a disk of its own, and then stays on it.
        if rename(&store.0, &store.1).is_err() {
            move_files(&store.0, &store.0.join(&name))?;
        }
    }
    // The copies go first: a start would bring the others back from them.
    for file in [small_file::COPIES, "peers", "starts", "founding", "identity"] {
        rename(&dir.join(file), &target.join(file))?;
    }
    // With it the node finds its cluster again, and bootstraps no other.
    if dir.join("cluster").exists() {
        fs::copy(dir.join("cluster"), target.join("cluster"))?;
    }
    [&target, dir].into_iter().try_for_each(sync)?;
    REASONS.iter().try_for_each(|file| rename(&dir.join(file), &target.join(file)))?;
    tracing::warn!(to = %target.display(), "damaged or outdated data is set aside; delete it once the node is ready");
    [&target, dir].into_iter().try_for_each(sync)
}

fn move_files(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        if entry.file_type()?.is_file() || entry.file_name() == "files" {
            fs::rename(entry.path(), to.join(entry.file_name()))?;
        }
    }
    [to, from].into_iter().try_for_each(sync)
}

/// A missing file was moved before, or never made. A link to another disk stays where it is.
fn rename(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_symlink() && from.is_dir() {
        return Err(io::ErrorKind::CrossesDevices.into());
    }
    match fs::rename(from, to) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        moved => moved,
    }
}

fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use polyraft_core::cluster::fence::{FenceStore, Fences, NodeFence};
    use polyraft_core::ids::NodeId;

    use super::*;
    use crate::data_dir::fence_file::FenceFile;
    use crate::data_dir::identity::claim;
    use crate::data_dir::starts_file;

    /// A directory of node 7 with something in its log, fenced so; returns its number.
    fn fenced(dir: &Path, node: NodeFence) -> u64 {
        let (_lock, identity) = claim(dir, "blue", NodeId::new(7)).unwrap();
        fs::write(dir.join("log/data.mdb"), "entries").unwrap();
        fs::create_dir_all(dir.join("state")).unwrap();
        fs::write(dir.join("state/data.mdb"), "rows").unwrap();
        starts_file::add(dir, identity.incarnation, 0).unwrap();
        FenceFile::new(dir).save(&Fences { node: Some(node), ..Fences::default() }).unwrap();
        identity.data
    }

    const OLDER: NodeFence = NodeFence::OlderCopy { by: NodeId::new(2) };

    #[test]
    fn an_older_copy_is_kept_beside_a_new_directory_each_time() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["stale-1", "stale-2"] {
            let old = fenced(dir.path(), OLDER);
            assert!(claim(dir.path(), "blue", NodeId::new(8)).is_err(), "it is not this node's");
            assert!(!dir.path().join(name).exists());
            let (_lock, new) = claim(dir.path(), "blue", NodeId::new(7)).unwrap();
            assert!(new.data != old && new.incarnation == 1);
            assert_eq!(fs::read(dir.path().join(name).join("log/data.mdb")).unwrap(), b"entries");
            assert_eq!(fs::read(dir.path().join("log/data.mdb")).unwrap(), b"");
        }
    }

    #[test]
    fn other_data_that_was_unpacked_over_a_fenced_directory_stays() {
        let dir = tempfile::tempdir().unwrap();
        let data = fenced(dir.path(), OLDER);
        // The newest backup brings a later start.
        starts_file::add(dir.path(), 5, 0).unwrap();
        assert_eq!(claim(dir.path(), "blue", NodeId::new(7)).unwrap().1.data, data);
        assert_eq!(FenceFile::new(dir.path()).load().unwrap(), Fences::default());
    }

    #[test]
    fn a_damaged_fence_sets_nothing_aside() {
        let dir = tempfile::tempdir().unwrap();
        fenced(dir.path(), OLDER);
        let file = dir.path().join(fence_file::FILE);
        let changed = fs::read_to_string(&file).unwrap().replace("older-copy 2", "older-copy 3");
        fs::write(file, changed).unwrap();
        assert!(claim(dir.path(), "blue", NodeId::new(7)).is_err());
        assert_eq!(fs::read(dir.path().join("log/data.mdb")).unwrap(), b"entries");
    }

    #[test]
    fn an_interrupted_move_goes_on() {
        let dir = tempfile::tempdir().unwrap();
        fenced(dir.path(), OLDER);
        fs::create_dir(dir.path().join("stale-1")).unwrap();
        fs::rename(dir.path().join("log"), dir.path().join("stale-1/log")).unwrap();
        claim(dir.path(), "blue", NodeId::new(7)).unwrap();
        assert!(dir.path().join("stale-1/identity").exists());
    }

    #[test]
    fn a_log_on_another_disk_stays_there() {
        let (dir, disk) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        std::os::unix::fs::symlink(disk.path(), dir.path().join("log")).unwrap();
        fenced(dir.path(), OLDER);
        claim(dir.path(), "blue", NodeId::new(7)).unwrap();
        assert_eq!(fs::read(disk.path().join("stale-1/data.mdb")).unwrap(), b"entries");
        assert!(dir.path().join("log").is_symlink());
    }

    #[test]
    fn a_second_cluster_is_left_to_a_person() {
        let dir = tempfile::tempdir().unwrap();
        let data = fenced(dir.path(), NodeFence::FoundedBeside { by: NodeId::new(2) });
        assert_eq!(claim(dir.path(), "blue", NodeId::new(7)).unwrap().1.data, data);
    }
}
