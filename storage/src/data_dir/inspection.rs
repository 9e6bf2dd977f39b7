//! Inspection: the lost and damaged files of a data directory, found without opening its stores.
//!
//! Promise: it writes nothing, maps nothing and takes no lock, so it is safe beside a running node.
//! Not here: whose directory it is ([`super::identity`]); rows and the redo log's length, which need an open store.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use polyraft_core::cluster::fence::NodeFence;

use crate::data_dir::fence_file::FenceFile;
use crate::data_dir::identity::{self, IdentityError, LOG_FILE, REDO_FILE, STATE_FILE};
use crate::data_dir::{set_aside, small_file, starts_file};
use crate::table::pages::Meta;

/// Small files that end with their checksum.
const SUMMED_FILES: [&str; 5] = ["cluster", "fenced", "founding", "peers/given-up", "starts"];

/// The files of `dir` that would make a start fail, or set the directory aside. Skips those that cannot be read: the node may run as another user.
pub fn inspect(dir: &Path) -> Vec<IdentityError> {
    let fence = FenceFile::new(dir).load().ok().and_then(|fences| fences.node);
    if fence.is_some_and(NodeFence::sets_data_aside) || dir.join(set_aside::DAMAGED_FILE).exists() {
        // The start sets these files aside.
        return Vec::new();
    }
    match identity::read(dir) {
        Ok(Some(_)) => {}
        Ok(None) | Err(IdentityError::Io { .. }) => return Vec::new(),
        Err(error) => return vec![error],
    }
    let mut problems: Vec<_> = identity::lost_stores(dir).collect();
    // A start is recorded after its stores are open.
    let (has_started, redo) =
        (matches!(starts_file::last_boot(dir), Ok(Some(_))), dir.join(REDO_FILE));
    if has_started && identity::is_missing_or_empty(&redo) {
        problems.push(IdentityError::LogMissing { path: redo });
    }
    problems.extend([LOG_FILE, STATE_FILE].iter().filter_map(|file| damage(dir.join(file))));
    problems.extend(damaged_small_files(dir));
    problems
}

/// Those of [`SUMMED_FILES`] that do not match their checksums.
pub(crate) fn damaged_small_files(dir: &Path) -> impl Iterator<Item = IdentityError> {
    let has_sum = |text: &str| small_file::without_sum(text).map(drop);
    let damaged = SUMMED_FILES.map(|file| identity::load_file(dir, file, has_sum).err());
    damaged.into_iter().flatten().filter(|it| !matches!(it, IdentityError::Io { .. }))
}

/// The damage to the header or the length of a data file. LMDB takes an empty one for new.
pub(crate) fn damage(path: PathBuf) -> Option<IdentityError> {
    let file = File::open(&path).ok().filter(|_| !identity::is_missing_or_empty(&path))?;
    // The header first: a running node extends the file before it commits.
    let needed = Meta::read(&file).map(|meta| meta.needed_bytes());
    // A defragmentation truncates the file that it has replaced.
    let bytes = file.metadata().ok().filter(|file| file.nlink() > 0)?.len();
    match needed {
        Ok(needed) => (bytes < needed).then_some(IdentityError::Truncated { path, bytes, needed }),
        Err(source) => Some(match source.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
                IdentityError::NotLmdb { path }
            }
            _ => IdentityError::Io { path, source },
        }),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use polyraft_core::ids::NodeId;

    use super::*;
    use crate::{Storage, StorageOptions};

    const NODE: NodeId = NodeId::new(7);

    fn problems(dir: &Path) -> String {
        inspect(dir).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_new_a_half_created_and_an_open_directory_pass() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("data");
        assert_eq!(problems(&dir), "");
        assert!(!dir.exists());
        drop(identity::claim(&dir, "blue", NODE).unwrap());
        assert_eq!(problems(&dir), "");
        let _open = Storage::open(&dir, &StorageOptions::tiny(), "blue", NODE).unwrap();
        assert_eq!(problems(&dir), "");
    }

    #[test]
    fn a_missing_truncated_or_foreign_file_is_named() {
        let dir = tempfile::tempdir().unwrap();
        drop(Storage::open(dir.path(), &StorageOptions::tiny(), "blue", NODE).unwrap());
        starts_file::add(dir.path(), 1, 0).unwrap();
        let is_reported =
            |file: &str, rule: &str| problems(dir.path()).contains(&format!("{file} {rule}"));
        for file in [LOG_FILE, STATE_FILE] {
            let path = dir.path().join(file);
            let whole = fs::read(&path).unwrap();
            for (content, rule) in [
                (&whole[..8192], "was cut short"),
                (&whole[..200], "is not an LMDB file"),
                (&whole[..20], "is not an LMDB file"),
                (&[7; 8192][..], "is not an LMDB file"),
                (&whole[..0], "is missing or empty"),
            ] {
                fs::write(&path, content).unwrap();
                assert!(is_reported(file, rule), "{file} {rule}: {}", problems(dir.path()));
            }
            fs::write(&path, whole).unwrap();
        }
        for file in [STATE_FILE, REDO_FILE, LOG_FILE] {
            fs::remove_file(dir.path().join(file)).unwrap();
            assert!(is_reported(file, "is missing or empty"), "{file}");
        }
    }
}
