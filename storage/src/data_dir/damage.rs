//! Damage: what a start does about a store whose structure is broken.
//!
//! ```text
//! the state has stale or misplaced rows ──→ it serves, until its running node finds that the cluster can spare it
//! any other damage ─┬─ no obstacle ───────→ the directory is set aside
//!                   └─ otherwise ─────────→ the start is refused
//! ```
//!
//! A start cannot ask its peers, so it sets aside only what it could not serve anyway. The cluster accepts the empty
//! directory only while every group has a quorum without the old one. Until then an operator can move the old one back.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::Duration;

use crate::data_dir::identity::{self, IdentityError, STATE_FILE};
use crate::data_dir::small_file::replace_file;
use crate::data_dir::{cluster_file, set_aside};

/// An operator's file: the stores are opened whatever their pages hold, and the directory stays.
const ACCEPT_FILE: &str = "accept-damage";
/// Left by a clean stop, and taken by the next start.
const CLEAN_FILE: &str = "stopped";
/// A state up to this size is checked after a clean stop too.
const ALWAYS_CHECKED_BYTES: u64 = 1 << 30;
/// Fewer nodes have no quorum without one of them.
const NODES_MIN: usize = 3;
/// A disk that fails again within this time needs an operator.
const SET_ASIDE_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

/// Why the directory must not be set aside without an operator, if there is a reason. May block.
pub fn obstacle(dir: &Path) -> Option<&'static str> {
    if is_accepted(dir) {
        Some("it has the file `accept-damage`")
    } else if known_nodes(dir) < NODES_MIN {
        Some("it knows of no cluster that has a quorum without this node")
    } else if set_aside::has_happened_within(dir, SET_ASIDE_INTERVAL) {
        Some("its folder `stale-*` is less than a day old: check the disk, then move that away")
    } else {
        None
    }
}

/// Whether a node may run with damaged pages in its log or its state. May block.
pub fn may_serve(dir: &Path, is_fatal: bool, is_log: bool) -> bool {
    // A log that hides rows may have forgotten what it has promised to its peers.
    let is_unsafe = is_fatal || (is_log && known_nodes(dir) > 1);
    !is_unsafe || is_accepted(dir)
}

/// Whether an operator has accepted the damage. Nothing is deleted for damage then. May block.
pub fn is_accepted(dir: &Path) -> bool {
    dir.join(ACCEPT_FILE).exists()
}

/// Has the next start set aside a directory that this process has claimed.
///
/// # Errors
/// The disk's error.
pub fn mark(dir: &Path, reason: &str) -> io::Result<()> {
    replace_file(dir, set_aside::DAMAGED_FILE, format!("{reason}\n").as_bytes())
}

/// Spares the next start the check of a large state. If that start crashes, the one after it checks.
///
/// # Errors
/// The disk's error.
pub fn note_clean_stop(dir: &Path) -> io::Result<()> {
    if dir.join(STATE_FILE).metadata()?.len() > ALWAYS_CHECKED_BYTES {
        File::create(dir.join(CLEAN_FILE))?;
    }
    Ok(())
}

/// Whether this start may skip the state's check.
pub(crate) fn take_clean_stop(dir: &Path) -> bool {
    fs::remove_file(dir.join(CLEAN_FILE)).is_ok()
}

/// The nodes of the cluster; 0 without a registry.
fn known_nodes(dir: &Path) -> usize {
    let map = identity::load_file(dir, cluster_file::FILE, cluster_file::decode);
    map.map_or(0, |map| map.nodes.len())
}

/// Whether each lost data file has left other files of its store behind. Otherwise a disk may just not be mounted.
pub(crate) fn are_stores_mounted(dir: &Path) -> bool {
    identity::lost_stores(dir).all(|lost| match lost {
        IdentityError::LogMissing { path } => path.with_file_name("redo").exists(),
        IdentityError::StateMissing { path } => path.with_file_name("files").exists(),
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use polyraft_core::cluster::cluster_map::{ClusterMap, ClusterMapStore, MappedNode};
    use polyraft_core::cluster::cluster_version::WITH_DIGESTS;
    use polyraft_core::cluster::peer_data::{DataMark, PeerRegister};
    use polyraft_core::ids::NodeId;
    use tempfile::TempDir;

    use super::*;
    use crate::data_dir::cluster_file::ClusterFile;
    use crate::data_dir::peer_register::FilePeerRegister;
    use crate::data_dir::stale_folder::StaleFolder;
    use crate::stored_node::StoredNode;
    use crate::table::{TableId, TableStore};
    use crate::{Storage, StorageOptions};

    const NODE: NodeId = NodeId::new(1);

    /// The incarnation, which is 1 in a new directory; `None` if the start is refused.
    fn start(dir: &Path) -> Option<u64> {
        let opened = Storage::open(dir, &StorageOptions::tiny(), "blue", NODE);
        opened.ok().map(|storage| storage.identity.incarnation)
    }

    fn member_of(nodes: u64) -> TempDir {
        let dir = tempfile::tempdir().unwrap();
        let storage = Storage::open(dir.path(), &StorageOptions::tiny(), "blue", NODE).unwrap();
        for key in [b"the first row", b"the other row"] {
            storage.state.table().append(TableId(0), key, b"value").unwrap();
        }
        let place = |data| MappedNode { address: "db:7400".into(), data, has_registry: true };
        let nodes = (1..=nodes).map(|id| (NodeId::new(id), place(id))).collect();
        let file = ClusterFile::new(dir.path(), NODE, Arc::new(FilePeerRegister::new(dir.path())));
        file.save(&ClusterMap { revision: 1, version: WITH_DIGESTS, nodes }).unwrap();
        dir
    }

    /// Changes the state's file wherever it has the first row's key.
    fn spoil(dir: &Path, change: fn(&mut [u8], usize)) {
        let mut bytes = fs::read(dir.join(STATE_FILE)).unwrap();
        while let Some(at) = bytes.windows(9).position(|window| window == b"the first") {
            change(&mut bytes, at);
        }
        fs::write(dir.join(STATE_FILE), bytes).unwrap();
    }

    #[test]
    fn a_short_or_missing_file_sets_the_directory_aside_once_a_day() {
        let faults: [fn(&Path); 2] = [
            |file| fs::remove_file(file).unwrap(),
            |file| File::options().write(true).open(file).unwrap().set_len(8192).unwrap(),
        ];
        for file in ["log/data.mdb", "log/redo", STATE_FILE] {
            for fault in faults {
                let dir = member_of(3);
                fault(&dir.path().join(file));
                assert_eq!(start(dir.path()), Some(1), "{file}");
                assert!(dir.path().join("stale-1/damaged").exists());
                assert_eq!(known_nodes(dir.path()), 3, "it would bootstrap another cluster");
                fault(&dir.path().join(file));
                assert_eq!(start(dir.path()), None, "{file}");
            }
        }
    }

    #[test]
    fn a_log_that_has_lost_a_commit_is_set_aside_only_in_a_cluster() {
        for (nodes, started) in [(3, Some(1)), (1, None)] {
            let dir = member_of(nodes);
            let ahead = [1u64, !1].map(u64::to_le_bytes).concat();
            fs::write(dir.path().join("state/log-end"), ahead).unwrap();
            assert_eq!(start(dir.path()), started, "{nodes} nodes");
        }
    }

    #[test]
    fn a_store_that_may_not_be_mounted_is_refused() {
        for store in ["log", "state"] {
            let dir = member_of(3);
            let folder = dir.path().join(store);
            fs::remove_dir_all(&folder).and_then(|()| fs::create_dir(&folder)).unwrap();
            assert_eq!(start(dir.path()), None, "{store}");
        }
    }

    #[test]
    fn a_sole_node_with_fatal_damage_waits_for_an_operator() {
        let dir = member_of(1);
        // The row's header and its key.
        spoil(dir.path(), |bytes, at| bytes[at - 8..=at].fill(0xFF));
        assert!(StoredNode::open(dir.path()).unwrap().damage().concat().contains("page"));
        assert_eq!(start(dir.path()), None);
        File::create(dir.path().join(ACCEPT_FILE)).unwrap();
        assert!(start(dir.path()) > Some(1));
    }

    #[test]
    fn a_state_with_misplaced_rows_serves_until_it_is_marked() {
        let dir = member_of(3);
        spoil(dir.path(), |bytes, at| bytes[at] = b'z');
        let storage = Storage::open(dir.path(), &StorageOptions::tiny(), "blue", NODE).unwrap();
        assert!(storage.identity.incarnation == 2 && storage.state.table().is_suspect());
        mark(dir.path(), "keys out of order").unwrap();
        drop(storage);
        assert_eq!(start(dir.path()), Some(1));
    }

    #[test]
    fn damaged_small_files_cost_no_data_and_admit_no_other_directory() {
        let dir = member_of(3);
        for file in ["identity", "cluster", "peers/2"] {
            fs::write(dir.path().join(file), [0xFF; 40]).unwrap();
        }
        assert_eq!(start(dir.path()), Some(2));
        let register = FilePeerRegister::new(dir.path());
        for (data, is_admitted) in [(9, false), (2, true)] {
            let mark = DataMark { data, incarnation: 3, boot: 4 };
            assert_eq!(register.admit(NodeId::new(2), &mark.into()).is_ok(), is_admitted);
        }
    }

    #[test]
    fn a_stale_identity_repeats_no_incarnation() {
        let dir = member_of(3);
        let stale = fs::read(dir.path().join("identity")).unwrap();
        assert_eq!(start(dir.path()), Some(2));
        FilePeerRegister::new(dir.path()).started(2, 0).unwrap();
        fs::write(dir.path().join("identity"), stale).unwrap();
        assert_eq!(start(dir.path()), Some(3));
    }

    #[test]
    fn stale_stores_are_inspected_and_deleted_on_both_disks_and_still_count_for_a_day() {
        let (member, disk) = (member_of(3), tempfile::tempdir().unwrap());
        let (dir, log) = (member.path(), disk.path().join("log"));
        fs::rename(dir.join("log"), &log).unwrap();
        std::os::unix::fs::symlink(&log, dir.join("log")).unwrap();
        assert_eq!(start(dir), Some(2));
        File::options().write(true).open(log.join("data.mdb")).unwrap().set_len(8192).unwrap();
        assert_eq!(start(dir), Some(1));

        assert_eq!(StoredNode::open(dir).unwrap().set_aside(), [dir.join("stale-1")]);
        let found = StoredNode::open(&dir.join("stale-1")).unwrap().damage().to_vec();
        assert!(found.len() == 1 && found[0].contains("cut short"), "{found:?}");

        let stale = StaleFolder::all(dir).pop().unwrap();
        assert_eq!(stale.owner().unwrap().nodes.len(), 3);
        stale.delete_stores().unwrap();
        assert!(StaleFolder::all(dir).is_empty() && !log.join("stale-1/redo").exists());
        assert!(obstacle(dir).unwrap().contains("a day"));
        assert_eq!(start(dir), Some(2));
        File::create(dir.join(ACCEPT_FILE)).unwrap();
        assert!(stale.owner().is_err());
    }
}
