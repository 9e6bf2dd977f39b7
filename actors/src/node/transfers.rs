//! Transfers: the backups and restores that are under way on a node. There are few, and unused ones end.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use polyraft_core::ids::{GroupId, ReplicaId};
use polyraft_core::maintenance::MaintenanceError::{self, Unavailable};
use polyraft_core::maintenance::frames::Decoder;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::directory::GroupCell;
use crate::directory::own_export::OwnExport;
use crate::messages::snapshot::ReadChunk;

/// Each holds a chunk in memory.
const SESSIONS_MAX: usize = 32;
/// Less than the state flusher keeps its side.
const IDLE_MAX: Duration = Duration::from_secs(50);
/// After this long a session makes room for a new one: its caller was interrupted, and may be the new one.
const DISPLACED_AFTER: Duration = Duration::from_secs(10);

/// What outlasts a call.
#[derive(Default)]
pub(crate) struct Transfers {
    pub backups: Sessions<Source>,
    /// By group.
    pub restores: Sessions<Sink>,
}

impl Transfers {
    /// Ends those that nobody goes on with, and those that keep a machine's storage from its group's next incarnation.
    pub fn sweep(&self) {
        self.backups.sweep(|it| it.export.as_ref().is_some_and(OwnExport::is_orphaned));
        self.restores.sweep(|_| false);
    }
}

/// One snapshot that is being read.
pub(crate) struct Source {
    pub group: GroupId,
    pub cell: Arc<GroupCell>,
    pub export: Option<OwnExport>,
    /// The current chunk, and where it begins in the stream.
    pub frame: (u64, Bytes),
    pub has_last: bool,
    /// The read of the next chunk. It is kept here, so that a call that is dropped loses no chunk.
    pub reading: Option<oneshot::Receiver<ReadChunk>>,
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
