//! polyraft's production storage: the journal, the state store and the data directory's identity.
//!
//! ```text
//! DIR/*       text        identity, peers, fences      data_dir
//! DIR/log/    LMDB, redo  every group's log            journal, redo
//! DIR/state/  LMDB, files every group's state          state_store
//! ```
//!
//! Both stores are written over a small inner port ([`table`]), so that the same code runs on LMDB and
//! on a memory disk that fails on request. FORMAT.md has every record byte by byte.
//!
//! Promise: `Ok` means durable; default sync flags only (ST-3). Checksums on everything (ST-7).
//!
//! This crate is internal: embed `polyraft`. Its paths stay, but its types may gain fields and variants.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod data_dir;
mod deprecated;
mod directory_lock;
mod field_reader;
pub mod file_store;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
pub mod journal;
mod platform;
pub mod redo;
pub mod state;
pub mod stored_node;
pub mod table;
pub mod yielding;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use polyraft_core::error::with_causes;
use polyraft_core::ids::NodeId;
use polyraft_core::ports::{LogStore, StorageError};

use crate::data_dir::identity::{DataIdentity, IdentityError, REDO_FILE};
use crate::data_dir::log_end::{self, LogEnd};
use crate::data_dir::{damage, pairing};
use crate::file_store::DiskFiles;
use crate::journal::{JOURNAL, Journal, JournalOptions, LOG_TABLES, REDO};
use crate::redo::memory_file::MemoryFile;
use crate::redo::{Redo, RedoTables, is_log_damage, log_damage};
use crate::state::state_store::{STATE_TABLES, TableStateStore};
use crate::table::lmdb::{LmdbOptions, LmdbTable, check_closed};
use crate::table::memory::MemoryTable;

#[doc(hidden)]
pub use crate::deprecated::*;

/// The tables under the journal.
pub type LogTable = Redo<LmdbTable>;

const REDO_TABLES: RedoTables = RedoTables { appended: JOURNAL, generation: REDO };

/// How a data directory is opened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StorageOptions {
    /// The log's environment.
    pub log: LmdbOptions,
    /// The state's environment.
    pub state: LmdbOptions,
    /// The journal in the log's environment.
    pub journal: JournalOptions,
    /// Size in bytes of the log's redo file, made at creation. More makes transactions rarer and
    /// longer: while the kernel copies one into fresh pages, no other thread gets its core.
    pub redo_bytes: usize,
}

impl Default for StorageOptions {
    fn default() -> Self {
        Self {
            log: LmdbOptions::default(),
            state: LmdbOptions::default(),
            journal: JournalOptions::default(),
            redo_bytes: 1 << 20,
        }
    }
}

impl StorageOptions {
    /// Limits that tests reach.
    pub fn tiny() -> Self {
        Self {
            log: LmdbOptions::tiny(),
            state: LmdbOptions::tiny(),
            journal: JournalOptions::tiny(),
            redo_bytes: 32 << 10,
        }
    }
}

/// Why a data directory cannot be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The directory is another's, or in use.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// A subdirectory cannot be created.
    #[error("{} cannot be created", path.display())]
    Directory {
        /// The subdirectory.
        path: PathBuf,
        /// The system's error.
        #[source]
        source: std::io::Error,
    },
    /// The log or the state cannot be opened or read.
    #[error("{} cannot be opened", path.display())]
    Storage {
        /// Its subdirectory.
        path: PathBuf,
        /// Why.
        #[source]
        source: StorageError,
    },
}

/// Everything that a node stores.
#[derive(Debug)]
pub struct Storage<L, S> {
    /// Every group's log. Belongs to the log writer.
    pub journal: Journal<L>,
    /// Every group's state.
    pub state: Arc<TableStateStore<S>>,
    /// Whose data it is, and how often it was opened.
    pub identity: DataIdentity,
}

impl Storage<LogTable, LmdbTable> {
    /// Opens or creates the data directory `dir` for `node` of `cluster`. It stays locked until both
    /// stores are closed ([`LmdbTable::close`]) or every handle of them is dropped. A directory with a broken
    /// store is set aside for an empty one, if [`damage`] allows it.
    ///
    /// # Errors
    /// See [`OpenError`]. Damaged groups are not errors here: they are quarantined one by one.
    pub fn open(
        dir: &Path,
        options: &StorageOptions,
        cluster: &str,
        node: NodeId,
    ) -> Result<Self, OpenError> {
        let error = match Self::open_once(dir, options, cluster, node) {
            Err(error) if is_structural(dir, &error) => error,
            opened => return opened,
        };
        let reason = with_causes(&error);
        if let Some(obstacle) = damage::obstacle(dir) {
            tracing::error!(reason, obstacle, "the damaged data directory is not set aside");
            return Err(error);
        }
        tracing::error!(reason, "the data directory is damaged; the node starts with an empty one");
        let lock = data_dir::identity::lock(dir)?;
        damage::mark(dir, &reason)
            .map_err(|source| IdentityError::Io { path: dir.into(), source })?;
        drop(lock);
        Self::open_once(dir, options, cluster, node)
    }

    fn open_once(
        dir: &Path,
        options: &StorageOptions,
        cluster: &str,
        node: NodeId,
    ) -> Result<Self, OpenError> {
        let (lock, identity) = identity::claim(dir, cluster, node)?;
        let lock = Arc::new(lock);
        let environment = |path: &Path, tables: &[&str], options: &LmdbOptions| {
            if let Err(source) = std::fs::create_dir_all(path) {
                return Err(OpenError::Directory { path: path.into(), source });
            }
            LmdbTable::open(path, tables, options, Some(Arc::clone(&lock))).map_err(failed_in(path))
        };
        let (log_dir, state_dir) = (dir.join("log"), dir.join("state"));
        let skips_state = damage::take_clean_stop(dir);
        check_store(dir, "log", &LOG_TABLES, &options.log)?;
        let has_flaw = !skips_state && check_store(dir, "state", &STATE_TABLES, &options.state)?;
        let log = environment(&log_dir, &LOG_TABLES, &options.log)?;
        let state = environment(&state_dir, &STATE_TABLES, &options.state)?;
        if has_flaw {
            state.suspect();
        }
        let path = state_dir.join(state::files::DIRECTORY);
        if !path.exists() || !dir.join(REDO_FILE).exists() {
            // Even empty, this folder tells a lost data file from a disk that is not mounted.
            std::fs::create_dir_all(&path)
                .map_err(|source| OpenError::Directory { path: path.clone(), source })?;
            // Once there is a redo file a missing state counts as lost, so its name must be durable first.
            for path in [state_dir.as_path(), dir] {
                let synced = std::fs::File::open(path).and_then(|folder| folder.sync_all());
                synced.map_err(|source| OpenError::Directory { path: path.into(), source })?;
            }
        }
        let journal = open_journal(dir, log, options)?;
        let files = DiskFiles::open(&path).map_err(|source| {
            failed_in(&path)(StorageError::Io {
                doing: "listing state files",
                source: source.into(),
            })
        })?;
        let state = TableStateStore::with_files(state, Arc::new(files));
        state.remove_unused_files(|group| journal.compacted(group)).map_err(failed_in(&path))?;
        Ok(Self { journal, state: Arc::new(state), identity })
    }
}

/// Opens the log, and ties the state to it. A log that is refused changes nothing, so the true one still fits.
fn open_journal(
    dir: &Path,
    table: LmdbTable,
    options: &StorageOptions,
) -> Result<Journal<LogTable>, OpenError> {
    let log_dir = dir.join("log");
    let mut journal = Redo::load(table, REDO_TABLES, &*dir.join(REDO_FILE), options.redo_bytes)
        .and_then(|redo| Journal::open(redo, options.journal.clone()))
        .map_err(failed_in(&log_dir))?;
    let sequence = journal.stats().sequence;
    let is_accepted = pairing::is_any_log_accepted(dir);
    if !is_accepted {
        log_end::check(dir, sequence)?;
    }
    journal.table().replay().map_err(failed_in(&log_dir))?;
    if let Err(error) = pairing::renew(dir) {
        tracing::warn!(%error, "another node's log would not be refused");
    }
    match LogEnd::start(dir, sequence) {
        Ok(end) => journal.end = Some(end),
        Err(error) => tracing::warn!(%error, "a recent copy of the log would not be refused"),
    }
    if is_accepted {
        pairing::end_acceptance(dir)
            .map_err(|source| IdentityError::Io { path: dir.into(), source })?;
    }
    Ok(journal)
}

/// Rebuilds a damaged free list, and refuses a store whose pages must not be served. Returns whether it has other damage.
fn check_store(
    dir: &Path,
    store: &str,
    tables: &[&str],
    options: &LmdbOptions,
) -> Result<bool, OpenError> {
    let path = dir.join(store);
    let Some(found) = check_closed(&path, tables).map_err(failed_in(&path))? else {
        return Ok(false);
    };
    if found.is_in_free_list {
        tracing::error!(%found, "the rows are copied to a new file; check the disk");
        match LmdbTable::rebuild(&path, tables, options) {
            Ok(()) => return Ok(false),
            Err(error) => tracing::error!(error = with_causes(&error), "the copy has failed"),
        }
    }
    if damage::may_serve(dir, found.is_fatal, store == "log") {
        tracing::error!(%found, "a damaged store is opened");
        return Ok(true);
    }
    Err(OpenError::Storage { path, source: log_damage("checking the pages", found.what) })
}

/// Whether a store as a whole is damaged. A full disk, a permission or a missing mount is no damage.
fn is_structural(dir: &Path, error: &OpenError) -> bool {
    match error {
        OpenError::Identity(
            IdentityError::LogMissing { .. } | IdentityError::StateMissing { .. },
        ) => damage::are_stores_mounted(dir),
        OpenError::Identity(IdentityError::OlderLog { .. }) => true,
        OpenError::Storage { source, .. } => is_log_damage(source),
        _ => false,
    }
}

fn failed_in(path: &Path) -> impl FnOnce(StorageError) -> OpenError {
    move |source| OpenError::Storage { path: path.into(), source }
}

/// The disks of a node in memory: they survive the storage that is opened on them.
#[derive(Debug, Clone)]
pub struct MemoryDisks {
    /// Under the journal.
    pub log: MemoryTable,
    /// The redo log's file before it, if it is opened with one.
    pub redo: MemoryFile,
    /// Under the state store.
    pub state: MemoryTable,
}

impl MemoryDisks {
    /// Disks of their own with the same content and no faults.
    #[must_use]
    pub fn copy(&self) -> Self {
        Self { log: self.log.copy(), redo: self.redo.copy(), state: self.state.copy() }
    }

    /// The tables under the journal, behind a redo log of `bytes` as on a real disk.
    ///
    /// # Errors
    /// As for [`Redo::open`].
    pub fn log_table(&self, bytes: usize) -> Result<Redo<MemoryTable, MemoryFile>, StorageError> {
        Redo::open(self.log.clone(), REDO_TABLES, &self.redo, bytes)
    }
}

impl Default for MemoryDisks {
    fn default() -> Self {
        Self {
            log: MemoryTable::new(LOG_TABLES.len()),
            redo: MemoryFile::default(),
            state: MemoryTable::new(STATE_TABLES.len()),
        }
    }
}

impl Storage<MemoryTable, MemoryTable> {
    /// Opens the storage on disks in memory; again on the same disks, it is a restart.
    ///
    /// # Errors
    /// As for [`Journal::open`].
    pub fn open_in_memory(
        disks: &MemoryDisks,
        options: &JournalOptions,
        identity: DataIdentity,
    ) -> Result<Self, StorageError> {
        let journal = Journal::open(disks.log.clone(), options.clone())?;
        let state = TableStateStore::with_files(disks.state.clone(), Arc::new(disks.state.files()));
        state.remove_unused_files(|group| journal.compacted(group))?;
        Ok(Self { journal, state: Arc::new(state), identity })
    }
}

#[cfg(test)]
mod tests {
    use polyraft_core::entry::{
        CompactionPoint, Configuration, EntryKind, HardState, LogEntry, Member,
    };
    use polyraft_core::ids::{GroupId, LogIndex, ReplicaId, Term};
    use polyraft_core::ports::{GroupAppend, GroupIdentity};

    use super::*;

    #[test]
    fn a_data_directory_opens_once_and_again_after_it_is_closed() {
        let dir = tempfile::tempdir().unwrap();
        let open = |cluster, node| {
            Storage::open(dir.path(), &StorageOptions::tiny(), cluster, NodeId::new(node))
        };
        let first = open("blue", 1).unwrap();
        assert_eq!(first.identity.incarnation, 1);
        let reader = polyraft_core::ports::LogStore::reader(&first.journal);
        drop(first);
        let second = open("blue", 1);
        assert!(matches!(second, Err(OpenError::Identity(IdentityError::Locked { .. }))));
        drop(reader);
        let other = open("blue", 2);
        assert!(matches!(other, Err(OpenError::Identity(IdentityError::NodeMismatch { .. }))));
        assert_eq!(open("blue", 1).unwrap().identity.incarnation, 2);
    }

    #[test]
    fn only_their_owner_can_read_the_files_with_data() {
        use std::os::unix::fs::MetadataExt;
        let dir = tempfile::tempdir().unwrap();
        Storage::open(dir.path(), &StorageOptions::tiny(), "blue", NodeId::new(1)).unwrap();
        for file in ["log/redo", "log/data.mdb", "state/data.mdb"] {
            assert_eq!(dir.path().join(file).metadata().unwrap().mode() & 0o077, 0, "{file}");
        }
    }

    /// One group's log in a map of 8 MiB, and how its entries are appended.
    struct SmallLog {
        journal: Journal<LogTable>,
        last: LogIndex,
        dir: tempfile::TempDir,
    }

    const GROUP: GroupId = GroupId::new(1);
    const TERM: Term = Term::new(1);

    impl SmallLog {
        fn create() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let mut journal = Self::open(dir.path());
            let identity = GroupIdentity { name: "g".into(), replica: ReplicaId::new(1) };
            let member = Member { replica: ReplicaId::new(1), node: NodeId::new(1) };
            let configuration = Some(Configuration::initial(vec![member]));
            let create =
                GroupAppend { create: Some(identity), configuration, ..GroupAppend::empty(GROUP) };
            journal.commit(&[create]).unwrap();
            Self { journal, last: LogIndex::ZERO, dir }
        }

        fn open(dir: &Path) -> Journal<LogTable> {
            let mut options = StorageOptions::default();
            let map_bytes = 8 << 20;
            options.log = LmdbOptions { map_bytes, map_bytes_max: map_bytes, ..options.log };
            options.journal.journal_bytes_max = 64 << 10;
            Storage::open(dir, &options, "blue", NodeId::new(1)).unwrap().journal
        }

        /// Appends an entry of `bytes`, or says that the log is full.
        fn append(&mut self, bytes: usize) -> bool {
            let data = bytes::Bytes::from(vec![7; bytes]);
            let index = self.last.next();
            let entries = vec![LogEntry { index, term: TERM, kind: EntryKind::Normal, data }];
            let hard_state = Some(HardState { term: TERM, vote: None, commit: index });
            let append = GroupAppend { entries, hard_state, ..GroupAppend::empty(GROUP) };
            match self.journal.commit(&[append]) {
                Ok(_) => self.last = index,
                Err(StorageError::Full { .. }) => return false,
                Err(error) => panic!("{error}"),
            }
            true
        }

        fn fill(&mut self, bytes: usize) {
            while self.append(bytes) {
                let _ = self.journal.collect_garbage().unwrap();
            }
        }
    }

    /// Goal: a log that has filled its map takes compactions and collections, and appends after them.
    /// Method: live entries of several sizes fill a small map, again and again; each time, it is first
    /// tried whether a start and a collection without any garbage spoil anything.
    #[test]
    fn a_full_map_is_emptied_by_compaction_and_collection() {
        for bytes in [3_000, 60_000, 700_000] {
            let mut log = SmallLog::create();
            for round in 1..=3 {
                let before = log.last;
                log.fill(bytes);
                let filled = log.last.distance_from(before) * bytes as u64;
                assert!(filled > 1 << 20, "{bytes} bytes, round {round}: {filled}");
                while log.journal.collect_garbage().unwrap() {}
                assert!(!log.append(bytes), "{bytes} bytes: nothing was compacted");
                drop(log.journal);
                log.journal = SmallLog::open(log.dir.path());
                let beyond = CompactionPoint { index: log.last.next(), term: TERM };
                let point = CompactionPoint { index: log.last.prev(), term: TERM };
                log.journal.compact(&[(GROUP, point), (GROUP, beyond)]).unwrap();
                while log.journal.collect_garbage().unwrap() {}
            }
            assert!(log.append(bytes));
            let restored = log.journal.restore(GROUP, LogIndex::ZERO).unwrap();
            assert_eq!(restored.last, log.last);
            assert_eq!(restored.compacted.index, log.last.prev().prev());
            assert_eq!(restored.entries.len(), 2);
        }
    }
}
