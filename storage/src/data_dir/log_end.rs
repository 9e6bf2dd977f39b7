//! The log's end: the state's disk records how far the log has been written.
//!
//! ```text
//! a commit ─wakes→ a thread writes its sequence to state/log-end ─wakes→ another thread syncs that file
//! ```
//!
//! A recent copy of the log passes the [pairing], and has the bytes that an earlier crash would have left. So has a log whose disk
//! has dropped its last writes.
//!
//! Promise: the record is never ahead of the log, so a damaged or stale one refuses nothing. No commit waits for the state's
//! disk. The record lags by about `WRITE_PAUSE`, and after a power cut by `SYNC_PAUSE` and one sync more. Beside a log on the
//! same disk it is not synced: commits would wait behind that.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, SyncSender};
use std::thread::Builder;
use std::time::Duration;

use crate::data_dir::identity::IdentityError;
use crate::data_dir::pairing;

const FILE: &str = "state/log-end";
/// The least time between two writes of the record. To wake the thread for each commit slows a lone caller down.
const WRITE_PAUSE: Duration = Duration::from_millis(10);
/// The least time between two syncs of it.
const SYNC_PAUSE: Duration = Duration::from_millis(50);

/// Keeps the record up to date. Its threads end with its last clone.
#[derive(Debug, Clone)]
pub(crate) struct LogEnd {
    sequence: Arc<AtomicU64>,
    writer: SyncSender<()>,
}

impl LogEnd {
    /// Begins with a log whose last record is `sequence`.
    pub fn start(dir: &Path, sequence: u64) -> io::Result<Self> {
        if sequence > 0 && !dir.join(FILE).exists() {
            tracing::info!(file = FILE, "the log's end is recorded from now on");
        }
        // In place, which needs no free space after a crash.
        let file = File::options().write(true).create(true).truncate(false).open(dir.join(FILE))?;
        write(&file, sequence)?;
        file.set_len(size_of::<[u64; 2]>() as u64)?;
        file.sync_all()?;
        File::open(dir.join("state"))?.sync_all()?;

        let (sequence, synced) = (Arc::new(AtomicU64::new(sequence)), file.try_clone()?);
        let start_syncer = || spawn_paced("log-end-sync", SYNC_PAUSE, move || synced.sync_data());
        let syncer = pairing::is_apart(dir)?.then(start_syncer).transpose()?;
        let newest = Arc::clone(&sequence);
        let writer = spawn_paced("log-end-write", WRITE_PAUSE, move || {
            write(&file, newest.load(Ordering::Acquire)).map(|()| syncer.iter().for_each(wake))
        })?;
        Ok(Self { sequence, writer })
    }

    /// Notes that the record `sequence` is durable. Never blocks.
    pub fn advance(&self, sequence: u64) {
        self.sequence.store(sequence, Ordering::Release);
        wake(&self.writer);
    }
}

/// Refuses a log whose last record, `sequence`, is older than one that this node has written.
pub(crate) fn check(dir: &Path, sequence: u64) -> Result<(), IdentityError> {
    match read(dir) {
        Some(written) if written > sequence => {
            Err(IdentityError::OlderLog { path: dir.join("log"), commits: written - sequence })
        }
        _ => Ok(()),
    }
}

fn read(dir: &Path) -> Option<u64> {
    let bytes = match fs::read(dir.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        bytes => bytes.unwrap_or_default(),
    };
    if let (&[sequence, inverted], []) = bytes.as_chunks()
        && u64::from_le_bytes(sequence) == !u64::from_le_bytes(inverted)
    {
        return Some(u64::from_le_bytes(sequence));
    }
    tracing::warn!(file = FILE, "a file is damaged, so a recent copy of the log is not refused");
    None
}

fn write(file: &File, sequence: u64) -> io::Result<()> {
    file.write_all_at([sequence, !sequence].map(u64::to_le_bytes).as_flattened(), 0)
}

/// If the thread has been woken already, its next step covers this call too.
fn wake(thread: &SyncSender<()>) {
    let _ = thread.try_send(());
}

/// Starts a thread that runs `step` when it is woken, at most once in `pause`.
fn spawn_paced(
    name: &str,
    pause: Duration,
    step: impl Fn() -> io::Result<()> + Send + 'static,
) -> io::Result<SyncSender<()>> {
    let (sender, woken) = mpsc::sync_channel(1);
    let run = move || {
        let mut has_failed = false;
        for () in woken {
            let error = step().err();
            if let Some(error) = error.as_ref().filter(|_| !has_failed) {
                tracing::warn!(%error, "after a crash, a recent copy of the log would not be refused");
            }
            has_failed = error.is_some();
            #[allow(clippy::disallowed_methods)] // The thread has no other work.
            std::thread::sleep(pause);
        }
    };
    Builder::new().name(name.into()).spawn(run).map(|_| sender)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::time::Instant;

    use polyraft_core::cluster::peer_data::{DataMark, PeerRegister};
    use polyraft_core::entry::HardState;
    use polyraft_core::ids::{GroupId, NodeId, ReplicaId, Term};
    use polyraft_core::ports::{GroupAppend, GroupIdentity, LogStore};
    use tempfile::TempDir;

    use super::*;
    use crate::data_dir::peer_register::FilePeerRegister;
    use crate::stored_node::StoredNode;
    use crate::table::lmdb::LmdbTable;
    use crate::{LogTable, Storage, StorageOptions};

    type Opened = Storage<LogTable, LmdbTable>;

    /// Starts `node` with its log in `disk`. Dropping the result is a crash.
    fn start(node: &Path, disk: &Path) -> Result<Opened, String> {
        let _ = fs::remove_file(node.join("log"));
        symlink(disk, node.join("log")).unwrap();
        let opened = Storage::open(node, &StorageOptions::tiny(), "blue", NodeId::new(1));
        opened.map_err(|error| error.to_string())
    }

    /// Commits a new group, and waits for the record.
    fn commit(node: &Path, journal: &mut impl LogStore, group: u64) {
        let create = Some(GroupIdentity { name: "g".into(), replica: ReplicaId::new(1) });
        let hard_state = Some(HardState { term: Term::new(1), ..HardState::default() });
        let append = GroupAppend { create, hard_state, ..GroupAppend::empty(GroupId::new(group)) };
        journal.commit(&[append]).unwrap();
        let began = Instant::now();
        while read(node) != Some(journal.stats().sequence) {
            assert!(began.elapsed() < Duration::from_secs(60), "the commit is not recorded");
            std::thread::yield_now();
        }
    }

    /// Writes over the files in `to`, as the rollback of a volume does.
    fn copy(from: &Path, to: &Path) {
        for file in fs::read_dir(from).unwrap().map(Result::unwrap) {
            fs::copy(file.path(), to.join(file.file_name())).unwrap();
        }
    }

    #[test]
    fn a_copy_that_lacks_a_commit_is_refused_and_the_true_log_is_not() {
        let dirs = [(); 4].map(|()| tempfile::tempdir().unwrap());
        let [node, disk, early, late] = dirs.each_ref().map(TempDir::path);
        let mut storage = start(node, disk).unwrap();
        commit(node, &mut storage.journal, 1);
        copy(disk, early);
        // As after a failure of the log's writer.
        let mut journal = storage.journal.reopener()().unwrap();
        commit(node, &mut journal, 2);
        drop((storage, journal));
        copy(disk, late);

        copy(early, disk);
        let damage = StoredNode::open(node).unwrap().damage().concat();
        assert!(damage.contains("lacks the last 1 "), "{damage}");
        for log in [disk, early, early] {
            assert!(start(node, log).unwrap_err().contains("lacks the last 1 "));
        }
        // One old file beside the true ones.
        copy(late, disk);
        fs::copy(early.join("redo"), disk.join("redo")).unwrap();
        assert!(start(node, disk).unwrap_err().contains("lacks the last 1 "));
        fs::copy(late.join("redo"), disk.join("redo")).unwrap();
        assert_eq!(start(node, disk).unwrap().journal.groups().len(), 2);
    }

    #[test]
    fn a_copy_from_before_the_first_move_to_another_disk_starts_only_once_and_on_request() {
        let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let [node, early, late] = dirs.each_ref().map(TempDir::path);
        let mut storage =
            Storage::open(node, &StorageOptions::tiny(), "blue", NodeId::new(1)).unwrap();
        copy(&node.join("log"), early);
        commit(node, &mut storage.journal, 1);
        drop(storage);
        copy(&node.join("log"), late);
        fs::remove_dir_all(node.join("log")).unwrap();

        for (log, refusal, groups) in [(early, "lacks the last 1 ", 0), (late, "is not the log", 1)]
        {
            assert!(start(node, log).unwrap_err().contains(refusal));
            File::create(node.join("accept-log")).unwrap();
            for _ in 0..2 {
                assert_eq!(start(node, log).unwrap().journal.groups().len(), groups);
            }
        }
    }

    #[test]
    fn the_earlier_log_is_refused_once_another_was_accepted_in_a_plain_folder() {
        let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let [node, early, late] = dirs.each_ref().map(TempDir::path);
        let (log, options) = (node.join("log"), StorageOptions::tiny());
        let open = || Storage::open(node, &options, "blue", NodeId::new(1));
        let mut storage = open().unwrap();
        copy(&log, early);
        commit(node, &mut storage.journal, 1);
        drop(storage);
        copy(&log, late);
        copy(early, &log);
        File::create(node.join("accept-log")).unwrap();
        drop(open().unwrap());
        fs::remove_dir_all(&log).and_then(|()| fs::create_dir(&log)).unwrap();
        copy(late, &log);
        assert!(open().unwrap_err().to_string().contains("is not the log"));
    }

    #[test]
    fn a_node_with_peers_accepts_no_older_log() {
        let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let [node, disk, early] = dirs.each_ref().map(TempDir::path);
        let mut storage = start(node, disk).unwrap();
        copy(disk, early);
        commit(node, &mut storage.journal, 1);
        drop(storage);
        let mark = DataMark { data: 2, incarnation: 1, boot: 1 };
        FilePeerRegister::new(node).admit(NodeId::new(2), &mark.into()).unwrap();
        File::create(node.join("accept-log")).unwrap();
        assert!(start(node, early).unwrap_err().contains("lacks the last 1 "));
    }

    #[test]
    fn a_damaged_record_refuses_nothing_and_is_written_anew() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [node, disk] = dirs.each_ref().map(TempDir::path);
        commit(node, &mut start(node, disk).unwrap().journal, 1);
        let flipped = [3u64, !1].map(u64::to_le_bytes).concat();
        for damaged in [&flipped[..], &[0xFF; 16], &[0; 4096], &[]] {
            fs::write(node.join(FILE), damaged).unwrap();
            start(node, disk).unwrap();
            assert_eq!(read(node), Some(1));
        }
    }
}
