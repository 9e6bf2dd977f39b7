//! The log's ports: one writer for all groups of a node, and readers on any thread.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use crate::entry::{CompactionPoint, Configuration, HardState, LogEntry};
use crate::ids::{GroupId, LogIndex, ReplicaId, Term};
use crate::ports::StorageError;

/// What one group wants made durable, as part of one commit. Applied in the order of the fields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupAppend {
    /// The group.
    pub group: GroupId,
    /// Set once, when the group is created on this node.
    pub create: Option<GroupIdentity>,
    /// The new hard state, if it changed.
    pub hard_state: Option<HardState>,
    /// The new configuration, if it changed. One that is older than the stored one is ignored.
    pub configuration: Option<Configuration>,
    /// Contiguous entries. Whatever the log held from the first one's index on is replaced, durably.
    pub entries: Vec<LogEntry>,
    /// Entries up to and including this point are no longer needed.
    pub compact: Option<CompactionPoint>,
}

impl GroupAppend {
    /// An append that changes nothing yet.
    pub fn empty(group: GroupId) -> Self {
        Self {
            group,
            create: None,
            hard_state: None,
            configuration: None,
            entries: Vec::new(),
            compact: None,
        }
    }

    /// An append that deletes the group's replica on this node with its whole log, for good.
    pub fn removal(group: GroupId, replica: ReplicaId) -> Self {
        let removed = GroupIdentity { name: String::new(), replica };
        Self { create: Some(removed), ..Self::empty(group) }
    }

    /// Bytes charged against the byte cap of one commit.
    pub fn charged_bytes(&self) -> usize {
        self.entries.iter().map(LogEntry::charged_bytes).sum::<usize>() + 64
    }
}

/// A group's identity on this node; written at its creation and never changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupIdentity {
    /// The group's name, unique in the cluster: 1 to 255 bytes of UTF-8. Empty: the replica was removed.
    pub name: String,
    /// This node's replica of the group.
    pub replica: ReplicaId,
}

impl GroupIdentity {
    /// Stands for a replica whose identity is damaged. It is listed all the same: under its old id it would be made
    /// again without its votes.
    pub fn unreadable() -> Self {
        Self { name: String::new(), replica: ReplicaId::new(0) }
    }
}

/// Everything a replica needs to start from disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoredLog {
    /// Its identity.
    pub identity: GroupIdentity,
    /// Term, vote and commit.
    pub hard_state: HardState,
    /// The latest durable configuration.
    pub configuration: Configuration,
    /// Entries up to and including this point are gone.
    pub compacted: CompactionPoint,
    /// Index of the last durable entry; `compacted.index` for an empty log.
    pub last: LogIndex,
    /// For every live entry its term, run-length encoded: the first index of each run, ascending.
    pub term_runs: Vec<(LogIndex, Term)>,
    /// The entries after the index that `restore` was asked for, up to `last`.
    pub entries: Vec<LogEntry>,
}

/// Metrics of one durable commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CommitStats {
    /// Bytes written to the journal.
    pub bytes: u64,
    /// Entries written.
    pub entries: u64,
    /// Time from the first write to the disk until all of it was durable.
    pub sync: Duration,
}

/// What a log store holds and has thrown away since it was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogStats {
    /// Bytes of the records that it holds.
    pub bytes: u64,
    /// Beyond this many, garbage is collected.
    pub bytes_max: u64,
    /// Bytes of records that garbage collection removed. Only grows.
    pub collected_bytes: u64,
    /// The number of the last durable record. It only grows, across restarts too.
    pub sequence: u64,
}

/// The durable log of every group on a node. One writer owns it; it lives on a thread of its own.
///
/// After a write that failed the store is poisoned: every later call fails too, and nothing is
/// acknowledged again by this process (ST-12). `Full`, and an error about one group, wrote nothing.
pub trait LogStore: Send {
    /// Makes all `appends` durable in one atomic commit. Blocks for the sync.
    ///
    /// # Errors
    /// The commit did not become durable, or may not have: the caller must stop acknowledging.
    fn commit(&mut self, appends: &[GroupAppend]) -> Result<CommitStats, StorageError>;

    /// Makes those of the compactions durable that the group's durable log reaches already, even where
    /// there is no room for a commit; the others are left alone. A commit may bring them again.
    ///
    /// # Errors
    /// As for [`LogStore::commit`].
    fn compact(&mut self, points: &[(GroupId, CompactionPoint)]) -> Result<(), StorageError>;

    /// Reads a group's durable log, with the entries after `applied`. Healthy groups are unaffected
    /// by the corruption of another.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] quarantines this group; [`StorageError::UnknownGroup`] if it was
    /// never created here.
    fn restore(&self, group: GroupId, applied: LogIndex) -> Result<RestoredLog, StorageError>;

    /// The groups that exist on this node, ascending; without those that were removed. A damaged one may be
    /// [unreadable](GroupIdentity::unreadable).
    fn groups(&self) -> Vec<(GroupId, GroupIdentity)>;

    /// Does one bounded piece of garbage collection. Returns whether more is waiting.
    ///
    /// # Errors
    /// As for [`LogStore::commit`].
    fn collect_garbage(&mut self) -> Result<bool, StorageError>;

    /// A reader for other threads.
    fn reader(&self) -> Arc<dyn LogReader>;

    /// The store's metrics; none, unless overridden.
    fn stats(&self) -> LogStats {
        LogStats::default()
    }
}

impl RestoredLog {
    /// The term of an entry up to [`Self::last`]. For one that is compacted, that of the last such entry.
    pub fn term_at(&self, index: LogIndex) -> Term {
        let run = self.term_runs.iter().rfind(|(first, _)| *first <= index);
        run.map_or(self.compacted.term, |(_, term)| *term)
    }
}

/// Reads durable entries from any thread.
pub trait LogReader: Send + Sync {
    /// Durable entries of `range`, from its start, stopping before `bytes_max` charged bytes are
    /// exceeded but never before the first entry.
    ///
    /// # Errors
    /// [`StorageError::Compacted`] if the start is gone, [`StorageError::BadEntry`] for the first entry that is damaged, and
    /// [`StorageError::Corrupt`] for other damage.
    fn entries(
        &self,
        group: GroupId,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<LogEntry>, StorageError>;

    /// The entries that are known to be damaged, ascending, of each group that has any. Does not read the disk.
    fn bad_entries(&self) -> BTreeMap<GroupId, Vec<LogIndex>> {
        BTreeMap::new()
    }
}
