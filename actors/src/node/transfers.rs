//! Transfers: the backups and restores that are under way on a node. There are few, and unused ones end.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use polyraft_core::ids::{GroupId, LogIndex, ReplicaId};
use polyraft_core::maintenance::MaintenanceError::{self, Unavailable};
use polyraft_core::maintenance::frames::Decoder;
use polyraft_core::maintenance::proto::Version;
use polyraft_core::ports::StorageError;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::directory::own_export::OwnExport;
use crate::directory::{GroupAddrs, GroupCell};
use crate::messages::snapshot::ReadChunk;

/// Each holds a chunk in memory.
const SESSIONS_MAX: usize = 32;
/// Less than the state flusher keeps its side.
const IDLE_MAX: Duration = Duration::from_secs(50);
/// After this long a session makes room for a new one: its caller was interrupted, and may be the new one.
const DISPLACED_AFTER: Duration = Duration::from_secs(10);

/// Backups of one moment at once.
const BACKUPS_MAX: usize = 8;

/// What outlasts a call.
#[derive(Default)]
pub(crate) struct Transfers {
    pub backups: Sessions<Source>,
    pub tracked: TrackedBackups,
    /// By group.
    pub restores: Sessions<Sink>,
}

impl Transfers {
    /// Ends those that nobody goes on with, and those that keep a machine's storage from its group's next incarnation.
    pub fn sweep(&self) {
        self.backups.sweep(|it| it.export.as_ref().is_some_and(OwnExport::is_orphaned));
        self.restores.sweep(|_| false);
        self.tracked.sweep();
    }
}

/// One snapshot that is being read.
pub(crate) struct Source {
    pub group: GroupId,
    pub cell: Arc<GroupCell>,
    pub export: Option<OwnExport>,
    /// The flusher's session, if this is a pass that has begun already.
    pub pass_of: Option<u64>,
    /// The current chunk, and where it begins in the stream.
    pub frame: (u64, Bytes),
    pub has_last: bool,
    /// The read of the next chunk. It is kept here, so that a call that is dropped loses no chunk.
    pub reading: Option<oneshot::Receiver<ReadChunk>>,
}

impl Source {
    pub fn new(
        group: GroupId,
        cell: Arc<GroupCell>,
        export: Option<OwnExport>,
        pass_of: Option<u64>,
    ) -> Self {
        let (frame, has_last, reading) = Default::default();
        Self { group, cell, export, pass_of, frame, has_last, reading }
    }
}

/// One group of a backup of one moment, between two of its passes.
pub(crate) struct Tracked {
    /// Its number at the state flusher.
    pub session: u64,
    pub addrs: Weak<GroupAddrs>,
    /// Whether the machine has its own storage.
    pub is_own: bool,
    pub was_read: bool,
    /// The version that the backup has already, if any.
    pub saved: Option<Version>,
    /// The backup may have the effects of entries up to here, so no pass reads an older state.
    pub flush_needed: LogIndex,
    pub pinned: Option<oneshot::Receiver<Pinned>>,
}

/// The start of a pass.
pub(crate) struct Pinned {
    pub version: Version,
    /// `None` if there is nothing to read.
    pub begun: Option<oneshot::Receiver<Result<(), StorageError>>>,
    pub export: Option<OwnExport>,
}

type TrackedGroups = BTreeMap<GroupId, Tracked>;

/// The backups of one moment, by their numbers, each with when it was used last.
#[derive(Default)]
pub(crate) struct TrackedBackups(Mutex<BTreeMap<u64, (Instant, TrackedGroups)>>);

impl TrackedBackups {
    fn all(&self) -> MutexGuard<'_, BTreeMap<u64, (Instant, TrackedGroups)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn put(
        &self,
        backup: u64,
        group: GroupId,
        tracked: Tracked,
    ) -> Result<(), MaintenanceError> {
        let mut all = self.all();
        if !all.contains_key(&backup) && all.len() >= BACKUPS_MAX {
            all.retain(|_, (used, _)| used.elapsed() < DISPLACED_AFTER);
            if all.len() >= BACKUPS_MAX {
                return Err(Unavailable(format!("it takes part in {BACKUPS_MAX} backups already")));
            }
        }
        all.entry(backup).or_insert((Instant::now(), BTreeMap::new())).1.insert(group, tracked);
        Ok(())
    }

    pub fn visit<T>(&self, backup: u64, visit: impl FnOnce(&mut TrackedGroups) -> T) -> Option<T> {
        let mut all = self.all();
        let (used, groups) = all.get_mut(&backup)?;
        *used = Instant::now();
        Some(visit(groups))
    }

    pub fn take(&self, backup: u64, group: GroupId) -> Option<Tracked> {
        self.visit(backup, |groups| groups.remove(&group))?
    }

    pub fn remove(&self, backup: u64) -> TrackedGroups {
        self.all().remove(&backup).map(|(_, groups)| groups).unwrap_or_default()
    }

    fn sweep(&self) {
        self.all().retain(|_, (used, groups)| {
            groups.retain(|_, it| it.addrs.upgrade().is_some_and(|addrs| !addrs.desk.has_ended()));
            used.elapsed() < IDLE_MAX
        });
    }
}

/// One group that is being restored.
pub(crate) struct Sink {
    pub group: GroupId,
    pub replica: ReplicaId,
    /// Bytes that were taken.
    pub offset: u64,
    pub decoder: Decoder,
    /// Set while a part is written: a call that fails or is dropped leaves a gap. Also set by a cancellation.
    pub is_broken: bool,
}

/// One session. A call holds its lock throughout.
pub(crate) type Session<T> = Arc<tokio::sync::Mutex<T>>;

type ByNumber<T> = BTreeMap<u64, (Instant, Session<T>)>;

/// Each with when it was used last.
pub(crate) struct Sessions<T>(Mutex<ByNumber<T>>);

impl<T> Default for Sessions<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Sessions<T> {
    fn all(&self) -> MutexGuard<'_, ByNumber<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn insert(&self, number: u64, session: T) -> Result<(), MaintenanceError> {
        let mut all = self.all();
        if all.len() >= SESSIONS_MAX {
            all.retain(|_, (used, _)| used.elapsed() < DISPLACED_AFTER);
        }
        if all.len() >= SESSIONS_MAX {
            return Err(Unavailable(format!("it has {SESSIONS_MAX} such transfers already")));
        }
        all.insert(number, (Instant::now(), Arc::new(session.into())));
        Ok(())
    }

    pub fn get(&self, number: u64) -> Option<Session<T>> {
        let mut all = self.all();
        let (used, session) = all.get_mut(&number)?;
        *used = Instant::now();
        Some(session.clone())
    }

    pub fn remove(&self, number: u64) -> Option<Session<T>> {
        self.all().remove(&number).map(|(_, session)| session)
    }

    pub fn sweep(&self, is_over: impl Fn(&T) -> bool) {
        self.all().retain(|_, (used, session)| {
            used.elapsed() < IDLE_MAX && !session.try_lock().is_ok_and(|it| is_over(&it))
        });
    }
}
