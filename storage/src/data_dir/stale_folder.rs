//! Stale folder: data that was set aside, and the deletion of its stores when their disk runs short.
//!
//! Promise: the folder keeps its small files and its age, so the next damage within a day still waits for an operator.
//! Not here: whether the cluster can do without the data.

use std::path::{Path, PathBuf};
use std::{fs, io};

use polyraft_core::cluster::cluster_map::ClusterMap;

use crate::data_dir::{cluster_file, damage, identity, set_aside};

/// A disk is short with less than a sixteenth free, within these bounds. Services refuse writes only below that.
const SHORT_BYTES_MIN: u64 = 64 << 20;
const SHORT_BYTES_MAX: u64 = 5 << 30;

/// One folder `stale-N`.
#[derive(Debug)]
pub struct StaleFolder {
    path: PathBuf,
}

impl StaleFolder {
    /// Those of a data directory that still have stores. A link is an operator's, and is left out. May block, as may all methods.
    pub fn all(dir: &Path) -> Vec<Self> {
        let folders = set_aside::folders(dir).into_iter().map(|path| Self { path });
        folders.filter(|it| !it.path.is_symlink() && !it.large_files().is_empty()).collect()
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether one of its stores is on a disk that is short of space.
    pub fn is_in_the_way(&self) -> bool {
        let files = self.large_files().into_iter();
        files.filter_map(|file| rustix::fs::statvfs(file.as_path()).ok()).any(|disk| {
            let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
            let short = (bytes(disk.f_blocks) / 16).clamp(SHORT_BYTES_MIN, SHORT_BYTES_MAX);
            disk.f_blocks > 0 && bytes(disk.f_bavail) < short
        })
    }

    /// The cluster that may allow the deletion, as this data knew it.
    ///
    /// # Errors
    /// Why only an operator may delete it.
    pub fn owner(&self) -> Result<ClusterMap, &'static str> {
        if self.path.parent().is_some_and(damage::is_accepted) {
            return Err("the data directory has the file `accept-damage`");
        }
        if !self.path.join(set_aside::DAMAGED_FILE).exists() {
            return Err("it was not set aside for damage");
        }
        identity::load_file(&self.path, cluster_file::FILE, cluster_file::decode)
            .map_err(|_| "its file `cluster` cannot be read")
    }

    /// Deletes its log and its state.
    ///
    /// # Errors
    /// The disk's error. Another call goes on with the rest.
    pub fn delete_stores(&self) -> io::Result<()> {
        self.large_files().into_iter().try_for_each(|path| match path.is_dir() {
            true => fs::remove_dir_all(path),
            false => fs::remove_file(path),
        })
    }

    fn large_files(&self) -> Vec<PathBuf> {
        let files = ["log", "state"].into_iter().flat_map(|store| {
            let apart = set_aside::store_apart(&self.path, store);
            let store = apart.unwrap_or_else(|| self.path.join(store));
            ["data.mdb", "redo", "files"].map(|name| store.join(name))
        });
        files.filter(|path| path.exists()).collect()
    }
}
