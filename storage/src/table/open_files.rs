//! Open files: whether the stores' files are still those that a restart would open.
//!
//! A file that is deleted, moved or unpacked over stays open and takes writes, all of which are lost at the next start.
//!
//! Not here: a file that is overwritten in place.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf, absolute};

use crate::table::lmdb::LmdbTable;

/// The files that stay open while a node runs.
const FILES: [&str; 3] = ["log/data.mdb", "log/redo", "state/data.mdb"];

/// Each file's path, with its device and inode, and the length that it must keep.
#[derive(Debug, Clone)]
pub struct OpenFiles {
    known: Vec<(PathBuf, (u64, u64), u64)>,
    /// Those that replace their files themselves.
    stores: Vec<LmdbTable>,
}

impl OpenFiles {
    /// Those of the data directory `dir`, whose stores are open.
    pub fn of(dir: &Path) -> Self {
        let known = |name| {
            let path = absolute(dir.join(name)).ok()?;
            let file = path.metadata().ok()?;
            // LMDB's files give reserved blocks back.
            let bytes_min = if path.ends_with("redo") { file.len() } else { 0 };
            Some((path, (file.dev(), file.ino()), bytes_min))
        };
        Self { known: FILES.into_iter().filter_map(known).collect(), stores: Vec::new() }
    }

    /// The same, where `store` may be defragmented: its file is then the one that it has open.
    #[must_use]
    pub fn following(mut self, store: &LmdbTable) -> Self {
        self.known.retain(|(path, ..)| path != store.path());
        self.stores.push(store.clone());
        self
    }

    /// A path that leads to another file now, to none, or to a redo file that was cut short. May block.
    pub fn replaced(&self) -> Option<&Path> {
        let is_replaced =
            |(path, known, bytes_min): &&(PathBuf, (u64, u64), u64)| match path.metadata() {
                Ok(file) => (file.dev(), file.ino()) != *known || file.len() < *bytes_min,
                Err(error) => error.kind() == ErrorKind::NotFound,
            };
        let store = self.stores.iter().find(|store| store.is_replaced()).map(LmdbTable::path);
        store.or_else(|| self.known.iter().find(is_replaced).map(|(path, ..)| path.as_path()))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use polyraft_core::ids::NodeId;

    use super::*;
    use crate::{Storage, StorageOptions};

    #[test]
    fn a_file_that_is_deleted_replaced_or_moved_is_noticed() {
        let slips: [fn(&Path, &Path); 3] = [
            |_, file| fs::remove_file(file).unwrap(),
            |_, file| fs::remove_file(file).and_then(|()| fs::write(file, "backup")).unwrap(),
            |dir, _| fs::rename(dir, dir.with_extension("old")).unwrap(),
        ];
        for (slip, name) in slips.into_iter().flat_map(|slip| FILES.map(|name| (slip, name))) {
            let root = tempfile::tempdir().unwrap();
            let dir = root.path().join("data");
            let open = Storage::open(&dir, &StorageOptions::tiny(), "a", NodeId::new(1)).unwrap();
            let files = OpenFiles::of(&dir).following(open.state.table());
            let files = files.following(open.journal.table().table());
            assert_eq!(files.replaced(), None);
            slip(&dir, &dir.join(name));
            assert!(files.replaced().is_some(), "{name}");
        }
    }
}
