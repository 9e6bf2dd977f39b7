//! Own storage: what a node knows of each machine's storage, across the incarnations of its group.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use polyraft_core::cluster::cluster_version::WITH_SESSIONS;
use polyraft_core::ids::GroupId;
use polyraft_core::ports::state_machine::StateMachine;
use polyraft_core::time::Moment;

use super::{Directory, GroupCell};

/// How long after an export its receiver may take to catch up from the longer log.
const CATCH_UP_MAX: Duration = Duration::from_secs(60);

/// Of one replica.
#[derive(Default)]
pub(crate) struct StorageFacts {
    is_known: AtomicBool,
    is_own: AtomicBool,
    has_snapshots: AtomicBool,
    /// Whether its factory has refused it, or panicked.
    is_refused: AtomicBool,
    /// Whether the call for its new machine has lasted for long.
    pub is_factory_blocked: AtomicBool,
    /// A job that imports or destroys holds a clone.
    jobs: Arc<()>,
}

impl StorageFacts {
    /// Records what a new machine says of its storage.
    pub fn note(&self, machine: &mut dyn StateMachine) {
        let is_refused = machine.missing_machine_reason().is_some();
        self.is_refused.store(is_refused, SeqCst);
        if is_refused {
            return;
        }
        if let Some(own) = machine.own_storage() {
            self.has_snapshots.store(own.supports_snapshots(), SeqCst);
            self.mark_own();
        }
        self.is_known.store(true, SeqCst);
    }

    /// Whether its factory gives it no machine.
    pub fn lacks_machine(&self) -> bool {
        self.is_refused.load(SeqCst) || self.is_factory_blocked.load(SeqCst)
    }

    pub fn mark_own(&self) {
        self.is_own.store(true, SeqCst);
    }

    pub fn mark_destroyed(&self) {
        self.is_own.store(false, SeqCst);
        self.is_known.store(true, SeqCst);
    }

    /// Whether a machine was made since the node started.
    pub fn is_known(&self) -> bool {
        self.is_known.load(SeqCst)
    }

    pub fn is_own(&self) -> bool {
        self.is_own.load(SeqCst)
    }

    /// Whether it is the machine's own, and has no snapshots.
    pub fn is_fixed(&self) -> bool {
        self.is_own() && !self.has_snapshots.load(SeqCst)
    }

    /// The storage is in use until the result is dropped.
    pub fn begin_job(&self) -> Arc<()> {
        self.jobs.clone()
    }

    pub fn has_job(&self) -> bool {
        Arc::strong_count(&self.jobs) > 1
    }
}

/// The groups that are exporting, and when each was last asked for a part.
#[derive(Default)]
pub(crate) struct Exporting(Mutex<BTreeMap<GroupId, Moment>>);

impl Exporting {
    fn groups(&self) -> MutexGuard<'_, BTreeMap<GroupId, Moment>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn note(&self, group: GroupId, now: Moment) {
        self.groups().insert(group, now);
    }

    pub fn expire(&self, now: Moment) {
        self.groups().retain(|_, asked| now.since(*asked) < CATCH_UP_MAX);
    }

    /// Their number, if `cell` is one of them.
    pub fn len_with(&self, cell: &GroupCell) -> Option<usize> {
        let groups = cell.storage.is_own().then(|| self.groups())?;
        groups.contains_key(&cell.group).then_some(groups.len())
    }
}

impl Directory {
    /// Whether a group can send snapshots now. An older node would install an export without importing it.
    pub(crate) fn has_snapshots(&self, cell: &GroupCell) -> bool {
        !cell.storage.is_own()
            || cell.supports_snapshots() && self.beats.cluster_version() >= WITH_SESSIONS
    }

    /// Sends a replica's callers to other nodes, if routes are known, until its next incarnation publishes its status.
    pub(crate) fn divert_callers(&self, cell: &GroupCell) {
        if self.elsewhere.group(cell.group).is_some() {
            cell.has_left.store(true, SeqCst);
            cell.change(|_| true);
        }
    }
}
