//! Goal: a full disk is `Full`, loses nothing, and is written again once there is room, whatever the file
//! system makes of reserved blocks. Method: real file systems, small, filled to the last byte.

use std::fs::File;
use std::io::Write;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use polyraft_core::ids::{GroupId, LogIndex, Term};
use polyraft_core::ports::{StateStore, StorageError};
use tempfile::TempDir;

use crate::redo::file::{BlockFile, RedoFile};
use crate::redo::frame::{BLOCK_BYTES, Block};
use crate::state::state_store::{STATE_TABLES, TableStateStore};
use crate::table::lmdb::{LmdbOptions, LmdbTable};
use crate::table::{TableId, TableRead, TableStore, WriteSize};

const ROWS: TableId = TableId(0);
const UNMOUNT_MAX: Duration = Duration::from_secs(10);
const VALUE_BYTES: usize = 64 << 10;
/// Small enough to be filled at once, and the least that btrfs takes.
const BTRFS_BYTES: u64 = 128 << 20;

/// A small file system, unmounted when dropped.
pub(super) struct SmallDisk {
    pub dir: TempDir,
}

impl SmallDisk {
    /// 4 MiB of memory.
    fn tmpfs() -> Self {
        Self::mount(&["-t", "tmpfs", "-o", "size=4m", "tmpfs"])
    }

    /// btrfs over a sparse file, which is gone once it is unmounted.
    fn btrfs() -> Self {
        let image = tempfile::NamedTempFile::new().unwrap();
        image.as_file().set_len(BTRFS_BYTES).unwrap();
        let image = image.path().to_str().expect("a temporary path is text");
        let made = Command::new("mkfs.btrfs").args(["-q", "-f", image]).output();
        assert!(made.as_ref().is_ok_and(|made| made.status.success()), "mkfs.btrfs: {made:?}");
        Self::mount(&["-o", "loop", image])
    }

    pub fn mount(arguments: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mounted = Command::new("mount").args(arguments).arg(dir.path()).output();
        assert!(mounted.as_ref().is_ok_and(|it| it.status.success()), "mount: {mounted:?}");
        Self { dir }
    }

    fn folder(&self, name: &str) -> PathBuf {
        let folder = self.dir.path().join(name);
        std::fs::create_dir(&folder).unwrap();
        folder
    }

    /// Takes all the room that is left, but for a few KiB, until it is removed.
    fn fill(&self) -> PathBuf {
        let path = self.dir.path().join("ballast");
        let mut ballast = File::create(&path).unwrap();
        for piece_bytes in [1 << 20, 64 << 10, 4 << 10] {
            while ballast.write_all(&vec![7; piece_bytes]).is_ok() {}
        }
        // Data in the cache may have found no room.
        let _ = ballast.sync_data();
        path
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // A child process of another test holds this one's open files until its `exec`.
        let began = Instant::now();
        while began.elapsed() < UNMOUNT_MAX {
            if Command::new("umount").arg(self.dir.path()).status().is_ok_and(|it| it.success()) {
                return;
            }
        }
        assert!(std::thread::panicking(), "{} is still mounted", self.dir.path().display());
    }
}

fn open(path: &Path) -> LmdbTable {
    LmdbTable::open(path, &["rows"], &LmdbOptions::tiny(), None).unwrap()
}

fn put(store: &LmdbTable, key: u64) -> Result<(), StorageError> {
    let (key, value) = (key.to_be_bytes(), vec![key as u8; VALUE_BYTES]);
    let mut size = WriteSize::default();
    size.add(&key, &value);
    store.write(size, &mut |write| write.append(ROWS, &key, &value))
}

fn keys(store: &LmdbTable) -> Vec<u64> {
    let (mut keys, read) = (Vec::new(), store.read().unwrap());
    read.scan(ROWS, Bound::Unbounded, Bound::Unbounded, false, &mut |key, _| {
        keys.push(u64::from_be_bytes(key.try_into().unwrap()));
        true
    })
    .unwrap();
    keys
}

/// Fills the disk under a store that has some rows, then makes room.
fn fill_and_recover(disk: &SmallDisk, path: &Path) {
    let store = open(path);
    (0..8).for_each(|key| put(&store, key).unwrap());
    let ballast = disk.fill();
    let written = (8..500).take_while(|key| put(&store, *key).is_ok()).count() as u64 + 8;
    assert!(written < 100, "{written} rows on a full disk");
    let refused = put(&store, written);
    assert!(matches!(refused, Err(StorageError::Full { .. })), "{refused:?}");
    assert_eq!(keys(&store), (0..written).collect::<Vec<_>>());
    // A child process of another test may hold it open, and a removal alone would then free nothing.
    File::create(&ballast).unwrap();
    std::fs::remove_file(&ballast).unwrap();
    (written..written + 8).for_each(|key| put(&store, key).unwrap());
    drop(store);
    assert_eq!(keys(&open(path)), (0..written + 8).collect::<Vec<_>>());
}

#[test]
#[ignore = "needs root"]
fn as_root_a_full_disk_is_full_loses_nothing_and_recovers_when_space_is_freed() {
    let disk = SmallDisk::tmpfs();
    fill_and_recover(&disk, &disk.folder("env"));
}

/// As above, where reserved blocks are written elsewhere: as a node makes its folder, and in one whose
/// files were made before that.
#[test]
#[ignore = "needs root, a loop device and btrfs-progs"]
fn as_root_a_full_btrfs_is_full_and_recovers() {
    let disk = SmallDisk::btrfs();
    fill_and_recover(&disk, &disk.folder("in-place"));
    let older = disk.folder("copy-on-write");
    File::create(older.join("data.mdb")).unwrap();
    fill_and_recover(&disk, &older);
}

/// Goal: blocks for which there was no room can be written once there is. Method: a redo log on btrfs that
/// writes elsewhere.
#[test]
#[ignore = "needs root, a loop device and btrfs-progs"]
fn as_root_a_redo_log_on_a_full_btrfs_is_written_when_there_is_room() {
    let disk = SmallDisk::btrfs();
    let path = disk.folder("log").join("redo");
    RedoFile::create(&path, 256).unwrap();
    let (file, _) = RedoFile::open(&path).unwrap();
    let blocks: Vec<_> = (0..256).map(|_| Block([7; BLOCK_BYTES])).collect();
    let ballast = disk.fill();
    let refused = file.write(0, &blocks);
    assert!(matches!(refused, Err(StorageError::Full { .. })), "{refused:?}");
    std::fs::remove_file(ballast).unwrap();
    file.write(0, &blocks).unwrap();
    assert_eq!(RedoFile::open(&path).unwrap().1, vec![7; 256 * BLOCK_BYTES]);
}

/// Goal: the log can go on when the state has taken all of the disk.
#[test]
#[ignore = "needs root"]
fn as_root_a_store_keeps_the_room_that_it_has_claimed() {
    let disk = SmallDisk::mount(&["-t", "tmpfs", "-o", "size=48m", "tmpfs"]);
    let store = open(&disk.folder("env"));
    std::fs::write(disk.dir.path().join("state"), vec![7; 30 << 20]).unwrap();
    store.claim_room();
    disk.fill();
    store.check_space();
    assert!(!store.is_nearly_full());
    (0..32).for_each(|key| put(&store, key).unwrap());
}

/// Goal: a service hears in time that state files have no room, whatever the table has reserved for itself.
#[test]
#[ignore = "needs root"]
fn as_root_reserved_pages_are_no_room_for_state_files() {
    let disk = SmallDisk::mount(&["-t", "tmpfs", "-o", "size=48m", "tmpfs"]);
    let store = open(&disk.folder("env"));
    std::fs::write(disk.dir.path().join("state"), vec![7; 30 << 20]).unwrap();
    store.claim_room();
    disk.fill();
    store.note_files_beside();
    store.check_space();
    assert!(store.is_nearly_full() && store.room_bytes() < 1 << 20, "{}", store.room_bytes());
}

/// Goal: deleting, and then defragmenting, gives a full disk room again. Method: a store that stops adding once it is short
/// of space, on a disk whose last bytes somebody else takes.
#[test]
#[ignore = "needs root"]
fn as_root_a_store_on_a_full_disk_is_emptied_and_returns_its_space() {
    let disk = SmallDisk::mount(&["-t", "tmpfs", "-o", "size=48m", "tmpfs"]);
    let store = open(&disk.folder("env"));
    let mut written = 0u64;
    while !store.is_short_of_space() {
        put(&store, written).unwrap();
        written += 1;
    }
    let ballast = disk.fill();
    for key in 1..written {
        let size = WriteSize { operations: 1, ..WriteSize::MAKES_ROOM };
        store.write(size, &mut |write| write.delete(ROWS, &key.to_be_bytes())).unwrap();
    }
    // Free pages are room, too.
    (written..written + 100).for_each(|key| put(&store, key).unwrap());
    for key in written..written + 100 {
        store
            .write(WriteSize::MAKES_ROOM, &mut |write| write.delete(ROWS, &key.to_be_bytes()))
            .unwrap();
    }
    assert!(matches!(store.defragment(), Err(StorageError::Full { .. })), "no room for a copy");
    std::fs::remove_file(ballast).unwrap();
    store.defragment().unwrap();
    assert!(!store.is_short_of_space() && store.file_bytes().unwrap() < 4 << 20);
    assert_eq!(keys(&store), [0]);
}

/// Method: values of one page each, of which every other one is deleted.
#[test]
#[ignore = "needs root"]
fn as_root_a_flush_in_parts_fits_into_scattered_pages() {
    let disk = SmallDisk::mount(&["-t", "tmpfs", "-o", "size=32m", "tmpfs"]);
    let table = LmdbTable::open(&disk.folder("state"), &STATE_TABLES, &LmdbOptions::tiny(), None);
    let store = TableStateStore::new(table.unwrap());
    let mut state = store.open(GroupId::new(1)).unwrap();
    for (index, step) in [(1, 1), (2, 2)] {
        for key in (0..4_000u32).step_by(step).map(u32::to_be_bytes) {
            match index {
                1 => state.put(&key, vec![1; 3_000].into()).unwrap(),
                _ => state.delete(&key).unwrap(),
            }
        }
        state.set_applied(LogIndex::new(index), Term::new(1));
        let flush = state.freeze().unwrap();
        while store.flush_part(&flush).unwrap() {}
        state.flushed();
    }
    disk.fill();
    (0..4_000u32).for_each(|key| state.delete(&key.to_be_bytes().repeat(475)).unwrap());
    state.set_applied(LogIndex::new(3), Term::new(1));
    let flush = state.freeze().unwrap();
    while store.flush_part(&flush).unwrap() {}
    assert_eq!(store.open(GroupId::new(1)).unwrap().applied().0, LogIndex::new(3));
}
