//! Stored node: the data directory of a stopped node, read as its next start would read it.
//!
//! ```text
//! log/data.mdb ┬ Journal ──┐
//! log/redo ────┘           ├→ StoredReplica, StoredEntry
//! state/data.mdb ─ state ──┘
//! ```
//!
//! Promise: no file is created or changed. Damage in one file or group hides nothing of the others, except that groups
//! are known by the log.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Bound::Unbounded;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use polyraft_core::apply::files;
use polyraft_core::cluster::fence::Fences;
use polyraft_core::cluster::registry::{REGISTRY_GROUP, topic_in_row};
use polyraft_core::cluster::topic::PartitionName;
use polyraft_core::entry::{Configuration, EntryKind, LogEntry};
use polyraft_core::error::with_causes;
use polyraft_core::ids::{GroupId, LogIndex, NodeId, ReplicaId, Term};
use polyraft_core::ports::{GroupIdentity, LogStore, RestoredLog, StateStore, StorageError};
use polyraft_core::proposals::batch::{self, Batch, BatchDecodeError};

use crate::REDO_TABLES;
use crate::data_dir::fence_file::FenceFile;
use crate::data_dir::identity::{self, DirectoryLock, IdentityError};
use crate::data_dir::{inspection, log_end, pairing, set_aside};
use crate::file_store::DiskFiles;
use crate::journal::{Journal, JournalOptions, LOG_TABLES};
use crate::redo::{BLOCK_BYTES, Block, BlockFile, Redo};
use crate::state::files::DIRECTORY;
use crate::state::state_store::{STATE, STATE_2, STATE_TABLES, TableStateStore, checked_value};
use crate::table::lmdb::check_closed;
use crate::table::lmdb::read_only::{ReadOnlyTable, refusal};
use crate::table::{TableId, TableRead, TableStore};

/// Of the entries that are read at once.
const READ_BYTES: usize = 4 << 20;

/// The data directory of a stopped node. No node can start on it while this exists.
#[derive(Debug)]
pub struct StoredNode {
    owner: Option<(String, NodeId)>,
    damage: Vec<String>,
    set_aside: Vec<PathBuf>,
    fences: Fences,
    log: Option<Journal<Redo<ReadOnlyTable, ReadOnlyFile>>>,
    state: Option<TableStateStore<ReadOnlyTable>>,
    _lock: Option<DirectoryLock>,
}

/// One replica as it is stored. A part that is damaged is `None`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredReplica {
    /// The group.
    pub group: GroupId,
    /// Its name; empty if that is damaged.
    pub name: String,
    /// This node's replica; 0 if that is damaged.
    pub replica: ReplicaId,
    /// Its log.
    pub log: Option<StoredLog>,
    /// Its state, without what a machine keeps in its own storage.
    pub state: Option<StoredState>,
    /// Why a start would leave it out of service, although its data may be whole.
    pub fenced: Option<String>,
    /// The first damage in its log and the first in its state, and whether the two contradict each other.
    pub damage: Vec<String>,
}

/// A replica's log.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredLog {
    /// The latest term that the replica has seen.
    pub term: Term,
    /// Its vote in that term.
    pub vote: Option<ReplicaId>,
    /// Entries up to this one are gone.
    pub compacted: LogIndex,
    /// Entries up to this one are committed. Later ones may be too: the index is not written at each change.
    pub commit: LogIndex,
    /// The last entry; `compacted` if there is none.
    pub last: LogIndex,
    /// Its term. Of two replicas, the one with the higher `(last_term, last)` has every committed entry of the other.
    pub last_term: Term,
    /// The members, as of the last change that was applied.
    pub configuration: Configuration,
    /// Bytes in all entries; known only once they were verified.
    pub bytes: Option<u64>,
}

/// A replica's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredState {
    /// The last entry that it contains. A start applies later ones again.
    pub applied: LogIndex,
    /// Its keys, the runtime's included.
    pub rows: u64,
    /// Bytes of their keys and values.
    pub bytes: u64,
    /// Its state files.
    pub files: u64,
    /// Bytes of their data.
    pub file_bytes: u64,
}

/// One entry of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredEntry {
    /// Its term.
    pub term: Term,
    /// Whether it changes the group's members.
    pub is_configuration: bool,
    /// The proposer's clock in milliseconds since the Unix epoch, if it has commands.
    pub time_ms: Option<u64>,
    /// In order, decompressed. A leader's first entry has none.
    pub commands: Vec<Bytes>,
}

/// Why a data directory, or an entry of it, cannot be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InspectError {
    /// A node runs on the directory, or it is of a newer version, or this user may not read it.
    #[error(transparent)]
    Directory(#[from] IdentityError),
    /// There is no data.
    #[error("{} is not a node's data directory: it has no file `identity`", .0.display())]
    NoData(PathBuf),
    /// The log does not have the entry.
    #[error(
        "group {group} has no entry {index}: its log has those after {compacted}, up to {last}"
    )]
    NoEntry {
        /// The group.
        group: GroupId,
        /// The entry that was asked for.
        index: LogIndex,
        /// The last one that is gone.
        compacted: LogIndex,
        /// The last one.
        last: LogIndex,
    },
    /// The group is unknown, or its log is damaged.
    #[error(transparent)]
    Log(#[from] StorageError),
    /// The entry's bytes are not commands.
    #[error("the entry is damaged")]
    Entry(#[from] BatchDecodeError),
}

impl StoredNode {
    /// Opens a data directory for reading, also on a read-only file system. It reads the journal once, as a start does.
    ///
    /// # Errors
    /// See [`InspectError`]. Damage is no error: see [`Self::damage`].
    pub fn open(dir: &Path) -> Result<Self, InspectError> {
        let (lock, mut damage) = (identity::lock_shared(dir)?, Vec::new());
        let owner = match identity::read(dir) {
            Ok(Some((identity, _))) => Some((identity.cluster, identity.node)),
            Ok(None) => return Err(InspectError::NoData(dir.into())),
            Err(error @ (IdentityError::Damaged { .. } | IdentityError::Missing { .. })) => {
                damage.push(error.to_string());
                None
            }
            Err(error) => return Err(error.into()),
        };
        let [log_dir, state_dir] = ["log", "state"].map(|store| set_aside::store_apart(dir, store));
        if log_dir.is_none() && state_dir.is_none() {
            damage.extend(pairing::mismatch(dir).map(|error| error.to_string()));
        }
        let log_dir = log_dir.unwrap_or_else(|| dir.join("log"));
        let state_dir = state_dir.unwrap_or_else(|| dir.join("state"));
        damage.extend(inspection::damaged_small_files(dir).map(|error| error.to_string()));
        let log = open_store(&log_dir, &LOG_TABLES, &mut damage, |table| {
            let redo = Redo::open(table, REDO_TABLES, log_dir.join("redo").as_path(), 0)?;
            Journal::open(redo, JournalOptions::default())
        })?;
        if let Some(log) = &log {
            let older = log_end::check(dir, log.stats().sequence).err();
            damage.extend(older.map(|error| error.to_string()));
        }
        let state = open_store(&state_dir, &STATE_TABLES, &mut damage, |table| {
            let files = DiskFiles::read_only(&state_dir.join(DIRECTORY));
            Ok(TableStateStore::with_files(table, Arc::new(files)))
        })?;
        let fences = FenceFile::new(dir).load().unwrap_or_default();
        Ok(Self {
            owner,
            damage,
            set_aside: set_aside::folders(dir),
            fences,
            log,
            state,
            _lock: lock,
        })
    }

    /// The cluster's name and the node, unless the file `identity` is lost or damaged.
    pub fn owner(&self) -> Option<(&str, NodeId)> {
        self.owner.as_ref().map(|(cluster, node)| (cluster.as_str(), *node))
    }

    /// The files that are lost or damaged, one sentence each. Damage of single groups is in [`StoredReplica::damage`].
    pub fn damage(&self) -> &[String] {
        &self.damage
    }

    /// The folders `stale-*`, which hold earlier data of the node. Each can be opened like a data directory.
    pub fn set_aside(&self) -> &[PathBuf] {
        &self.set_aside
    }

    /// Why the whole node was taken out of service, if it was.
    pub fn fenced(&self) -> Option<String> {
        self.fences.node.map(|fence| fence.to_string())
    }

    /// The groups that have a replica here, and their names, by id. None if the log cannot be opened.
    pub fn groups(&self) -> Vec<(GroupId, String)> {
        let groups = self.log.iter().flat_map(LogStore::groups);
        groups.map(|(group, identity)| (group, identity.name)).collect()
    }

    /// `TOPIC/INDEX` of the partitions among [`Self::groups`], as far as this node's replica of the registry knows their topics. A
    /// node may have none, and damage ends the reading.
    pub fn titles(&self) -> BTreeMap<GroupId, String> {
        let mut topics = BTreeMap::new();
        if let Some(store) = &self.state {
            let mut add = |key: &[u8], value: &Bytes| {
                topics.extend(topic_in_row(key, value).map(|it| (it.id(), it.name().to_owned())));
                true
            };
            // `replicas` reports the registry's damage. Here it must only not be taken for that of another group.
            let _ =
                store.open(REGISTRY_GROUP).map(|it| it.scan(Unbounded, Unbounded, false, &mut add));
            store.take_damage();
        }
        let title = |(group, name): (GroupId, String)| {
            let partition = PartitionName::parse(&name)?;
            Some((group, format!("{}/{}", topics.get(&partition.topic)?, partition.index)))
        };
        self.groups().into_iter().filter_map(title).collect()
    }

    /// Describes the replicas of the groups that are `wanted`, by id. Each step reads the keys of one group's state.
    pub fn replicas(
        &self,
        wanted: impl Fn(GroupId) -> bool,
    ) -> impl Iterator<Item = StoredReplica> {
        self.read_replicas(wanted, false)
    }

    /// As [`Self::replicas`], but reads every entry, value and state file, and checks its checksum.
    pub fn verify(&self, wanted: impl Fn(GroupId) -> bool) -> impl Iterator<Item = StoredReplica> {
        self.read_replicas(wanted, true)
    }

    /// Reads the keys of all states, and adds to [`Self::damage`] if the group's id in one is damaged. Such a row ends every scan of
    /// its group, so [`Self::verify`] sees neither it nor the rows behind it.
    pub fn verify_keys(&mut self) {
        let Some(state) = &self.state else { return };
        for table in [STATE, STATE_2] {
            let found = noted(first_stray_row(state.table(), table), "state", &mut self.damage);
            self.damage.extend(found.flatten().map(|group| {
                format!("state: a damaged row follows those of group {group}, and may hide others")
            }));
        }
    }

    /// One entry of a group's log, committed or not.
    ///
    /// # Errors
    /// See [`InspectError`].
    pub fn entry(&self, group: GroupId, index: LogIndex) -> Result<StoredEntry, InspectError> {
        let log = self.log.as_ref().ok_or(StorageError::UnknownGroup { group })?;
        let RestoredLog { compacted, last, .. } = without_entries(log, group)?;
        let missing = InspectError::NoEntry { group, index, compacted: compacted.index, last };
        if index <= compacted.index || index > last {
            return Err(missing);
        }
        let entry = log.reader().entries(group, index..index.next(), 0)?.pop().ok_or(missing)?;
        let batch = batch_of(&entry)?;
        Ok(StoredEntry {
            term: entry.term,
            is_configuration: entry.kind == EntryKind::ConfChange,
            time_ms: batch.as_ref().map(|batch| batch.time_ms),
            commands: batch
                .into_iter()
                .flat_map(|it| it.units)
                .flat_map(|it| it.commands)
                .collect(),
        })
    }

    fn read_replicas(
        &self,
        wanted: impl Fn(GroupId) -> bool,
        verifies: bool,
    ) -> impl Iterator<Item = StoredReplica> {
        let groups =
            self.log.iter().flat_map(|log| log.groups().into_iter().map(move |it| (log, it)));
        let groups = groups.filter(move |(_, (group, _))| wanted(*group));
        groups.map(move |(log, (group, identity))| self.replica(log, group, identity, verifies))
    }

    fn replica(
        &self,
        log: &dyn LogStore,
        group: GroupId,
        GroupIdentity { name, replica }: GroupIdentity,
        verifies: bool,
    ) -> StoredReplica {
        let mut damage = Vec::new();
        let mut stored = noted(read_log(log, group), "log", &mut damage);
        if let Some(stored) = stored.as_mut().filter(|_| verifies) {
            stored.bytes = noted(verify_log(log, group, stored), "log", &mut damage);
        }
        let state = self.state.as_ref().map(|state| read_state(state, group, verifies));
        let state = state.and_then(|state| noted(state, "state", &mut damage));
        if let (Some(log), Some((StoredState { applied, .. }, is_snapshot))) = (&mut stored, state)
        {
            let (from, to) = (log.compacted, log.last);
            // The log of an installed snapshot is moved there by the next start.
            if applied < from || applied > to && !is_snapshot {
                damage.push(format!("the state ends at {applied}, outside the log ({from}, {to}]"));
            }
            log.commit = log.commit.max(applied.min(to));
        }
        if !verifies && damage.is_empty() && self.fences.damaged.contains(&group) {
            damage.push("its node has met damage, and has not seen it repaired: verify it".into());
        }
        let fence = self.fences.replicas.get(&group).filter(|(of, _)| *of == replica);
        let (fenced, state) = (fence.map(|(_, why)| why.to_string()), state.map(|(it, _)| it));
        StoredReplica { group, name, replica, log: stored, state, fenced, damage }
    }
}

/// The value; or `None`, and a sentence in `damage`.
fn noted<T>(
    result: Result<T, impl std::error::Error>,
    place: impl std::fmt::Display,
    damage: &mut Vec<String>,
) -> Option<T> {
    result.map_err(|error| damage.push(format!("{place}: {}", with_causes(&error)))).ok()
}

/// `None` if it is lost or damaged. A file that this user may not read is neither.
fn open_store<T>(
    dir: &Path,
    tables: &[&str],
    damage: &mut Vec<String>,
    open: impl FnOnce(ReadOnlyTable) -> Result<T, StorageError>,
) -> Result<Option<T>, IdentityError> {
    let path = dir.join("data.mdb");
    // To read beyond the end of a truncated file would end the process.
    let problem = match fs::File::open(&path) {
        _ if identity::is_missing_or_empty(&path) => Some(IdentityError::StateMissing { path }),
        Ok(_) => inspection::damage(path),
        Err(source) => return Err(IdentityError::Io { path, source }),
    };
    if let Some(problem) = problem {
        damage.push(with_causes(&problem));
        return Ok(None);
    }
    let Some(found) = noted(check_closed(dir, tables), dir.display(), damage) else {
        return Ok(None);
    };
    damage.extend(found.as_ref().map(ToString::to_string));
    if found.is_some_and(|found| found.is_fatal && !found.is_in_free_list) {
        return Ok(None);
    }
    Ok(noted(ReadOnlyTable::open(dir, tables).and_then(open), dir.display(), damage))
}

fn without_entries(log: &dyn LogStore, group: GroupId) -> Result<RestoredLog, StorageError> {
    log.restore(group, LogIndex::new(u64::MAX))
}

fn read_log(log: &dyn LogStore, group: GroupId) -> Result<StoredLog, StorageError> {
    let RestoredLog { hard_state, configuration, compacted, last, term_runs, .. } =
        without_entries(log, group)?;
    Ok(StoredLog {
        term: hard_state.term,
        vote: hard_state.vote,
        compacted: compacted.index,
        commit: hard_state.commit.max(compacted.index),
        last,
        last_term: term_runs.last().map_or(compacted.term, |(_, term)| *term),
        configuration,
        bytes: None,
    })
}

/// The bytes of all entries.
fn verify_log(log: &dyn LogStore, group: GroupId, stored: &StoredLog) -> Result<u64, StorageError> {
    let (reader, mut next, mut bytes) = (log.reader(), stored.compacted.next(), 0);
    while next <= stored.last {
        let entries = reader.entries(group, next..stored.last.next(), READ_BYTES)?;
        if entries.is_empty() {
            return Err(StorageError::BadEntry { group, index: next });
        }
        for entry in entries {
            let what = |error| format!("entry {}: {error}", entry.index);
            batch_of(&entry).map_err(|error| StorageError::Corrupt { group, what: what(error) })?;
            (next, bytes) = (entry.index.next(), bytes + entry.data.len() as u64);
        }
    }
    Ok(bytes)
}

fn batch_of(entry: &LogEntry) -> Result<Option<Batch>, BatchDecodeError> {
    let is_batch = entry.kind == EntryKind::Normal && !entry.data.is_empty();
    is_batch.then(|| batch::decode(entry.data.clone())).transpose()
}

/// Damage in a state, and how far the scan had come.
#[derive(Debug, thiserror::Error)]
#[error("after {rows} rows, behind the key \"{}\"", .last[..last.len().min(100)].escape_ascii())]
struct StateDamage {
    rows: u64,
    last: Vec<u8>,
    source: Box<dyn std::error::Error + Send + Sync>,
}

/// The state, and whether it is a snapshot that was just installed.
fn read_state(
    store: &dyn StateStore,
    group: GroupId,
    verifies: bool,
) -> Result<(StoredState, bool), StateDamage> {
    let (mut rows, mut bytes, mut last) = (0, 0, Vec::new());
    let mut count = |key: &[u8], value_bytes: usize| {
        (rows, bytes) = (rows + 1, bytes + (key.len() + value_bytes) as u64);
        key.clone_into(&mut last);
        true
    };
    let mut scan = || {
        let state = store.open(group)?;
        store.take_damage().pop().map_or(Ok(()), |(_, damage)| Err(damage))?;
        match verifies {
            true => state.scan(Unbounded, Unbounded, false, &mut |key, it| count(key, it.len()))?,
            false => state.scan_keys(Unbounded, Unbounded, false, &mut count)?,
        }
        let ends = files::ends(&*state, group, 0, usize::MAX)?;
        for (file, end) in ends.iter().filter(|_| verifies) {
            for position in (0..end.length()).step_by(READ_BYTES) {
                files::read(&*state, (group, *file), position, READ_BYTES)?;
            }
        }
        Ok((state.applied().0, state.cut().is_some(), ends))
    };
    match scan() {
        Ok((applied, is_snapshot, ends)) => {
            let (files, file_bytes) =
                (ends.len() as u64, ends.values().map(|end| end.length()).sum());
            Ok((StoredState { applied, rows, bytes, files, file_bytes }, is_snapshot))
        }
        Err(source) => Err(StateDamage { rows, last, source }),
    }
}

/// The group before the first row that begins another group, and does not match its checksum.
fn first_stray_row(store: &ReadOnlyTable, table: TableId) -> Result<Option<u64>, StorageError> {
    let (mut before, mut is_found) = (0, false);
    store.read()?.scan(table, Unbounded, Unbounded, false, &mut |key, value| {
        let group = key.first_chunk().map_or(0, |id| u64::from_be_bytes(*id));
        is_found = group != before && checked_value(key, value).is_err();
        before = if is_found { before } else { group };
        !is_found
    })?;
    Ok(is_found.then_some(before))
}

/// The redo log's file, by its length in blocks.
#[derive(Debug)]
struct ReadOnlyFile(usize);

impl BlockFile for ReadOnlyFile {
    type Place = Path;

    fn exists(path: &Path) -> bool {
        !identity::is_missing_or_empty(path)
    }

    /// The first start was interrupted: nothing is in it.
    fn create(_: &Path, _: usize) -> Result<(), StorageError> {
        Ok(())
    }

    fn open(path: &Path) -> Result<(Self, Vec<u8>), StorageError> {
        let failed =
            |error| StorageError::Io { doing: "reading the redo log", source: Box::new(error) };
        let bytes = fs::read(path).map_err(failed)?;
        Ok((Self(bytes.len() / BLOCK_BYTES), bytes))
    }

    fn blocks(&self) -> usize {
        self.0
    }

    fn write(&self, _: usize, _: &[Block]) -> Result<(), StorageError> {
        Err(refusal())
    }
}

#[cfg(test)]
mod tests;
