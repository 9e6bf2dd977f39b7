//! Store faults: any step of a node's stores says what a test wants, once; commits take as long as it wants.
//!
//! ```text
//! log writer, groups ─→ [open, commit, restore, collect, read] ─→ journal
//! state flusher ──────→ [open state, flush] ─→ state store
//! ```
//!
//! Promise: an armed fault is met by the next call of its step, which then does nothing else; until
//! then, and afterwards, the stores work as they are.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use polyraft_core::ids::GroupId;
use polyraft_core::ports::{CommitStats, GroupAppend, LogStore, StorageError};

use super::ledger::block_for;
pub use crate::test_hooks::Step;
use crate::test_hooks::{StoreHooks, Stored, first_group, wrap_log};

/// What the call does instead of its work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreFault {
    /// Fails as a disk does.
    Io,
    /// Fails because of the data of the group that it is for, or of the first of many.
    Corrupt,
    /// Finds no room.
    Full,
    /// Panics.
    Panic,
    /// Panics, and so does every later call.
    PanicAlways,
}

/// The faults of one node's stores.
#[derive(Debug, Default)]
pub struct StoreFaults {
    commit_takes_us: AtomicU64,
    /// By step: the calls that go well before, and what then happens.
    armed: Mutex<BTreeMap<Step, (u64, StoreFault)>>,
}

impl StoreFaults {
    /// From now on each commit takes this much longer, on the log writer's thread.
    pub fn set_commit_takes(&self, duration: Duration) {
        self.commit_takes_us.store(duration.as_micros() as u64, Relaxed);
    }

    /// Makes the next call of `step` fail.
    pub fn arm(&self, step: Step, fault: StoreFault) {
        self.arm_after(0, step, fault);
    }

    /// Makes the call of `step` after `calls` more ones fail, once.
    pub fn arm_after(&self, calls: u64, step: Step, fault: StoreFault) {
        self.lock().insert(step, (calls, fault));
    }

    /// Nothing fails any more.
    pub fn disarm(&self) {
        self.lock().clear();
    }

    /// Whether a fault of `step` still waits to be met.
    pub fn is_armed(&self, step: Step) -> bool {
        self.lock().contains_key(&step)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Step, (u64, StoreFault)>> {
        self.armed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `inner` under these faults; its opening is the first step.
    ///
    /// # Errors
    /// What the opening was armed with.
    pub fn around_log(self: &Arc<Self>, inner: Box<dyn LogStore>) -> Stored<Box<dyn LogStore>> {
        self.before(Step::OpenLog, &|| first_group(&*inner))?;
        Ok(wrap_log(inner, self.clone()))
    }

    /// What the call of `step` that now begins meets.
    fn next(&self, step: Step) -> Option<StoreFault> {
        let mut armed = self.lock();
        let (calls, fault) = armed.get_mut(&step)?;
        if *calls > 0 {
            *calls -= 1;
            return None;
        }
        let fault = *fault;
        if fault != StoreFault::PanicAlways {
            armed.remove(&step);
        }
        Some(fault)
    }
}

impl StoreHooks for StoreFaults {
    fn before(&self, step: Step, group: &dyn Fn() -> GroupId) -> Stored<()> {
        match self.next(step) {
            None => Ok(()),
            Some(StoreFault::Io) => {
                let source = Box::new(std::io::Error::other("injected"));
                Err(StorageError::Io { doing: "what the test let fail", source })
            }
            Some(StoreFault::Corrupt) => {
                Err(StorageError::Corrupt { group: group(), what: "injected".into() })
            }
            Some(StoreFault::Full) => Err(StorageError::Full { what: "the test's disk".into() }),
            Some(StoreFault::Panic | StoreFault::PanicAlways) => {
                panic!("{step:?} panics, as the test asked")
            }
        }
    }

    fn commit(&self, log: &mut dyn LogStore, appends: &[GroupAppend]) -> Stored<CommitStats> {
        block_for(Duration::from_micros(self.commit_takes_us.load(Relaxed)));
        self.before(Step::Commit, &|| appends[0].group)?;
        log.commit(appends)
    }
}
