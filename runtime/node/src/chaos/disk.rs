//! Disk faults: commits of the log and of the state that are slow, stall, fail or find no room.
//!
//! ```text
//! log writer ───commit→ DiskFaults ─(delay, stall, eio, full)→ journal
//! state flusher ─flush→ DiskFaults ─(the same)──────────────→ state store
//! ```
//!
//! Both stores' threads are meant to block, so that is what a slow disk does here. Promise: a wait ends
//! with its fault; after a failed commit the store fails for good, as the ports ask (ST-12).

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed, Ordering::SeqCst};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use polyraft_actors::messages::store_kind::StoreKind;
use polyraft_core::ids::GroupId;
use polyraft_core::ports::{CommitStats, GroupAppend, LogStore, StorageError};

use super::fault::{DiskError, DiskFault, Store};
use super::in_force::InForce;
use crate::wrappers::stores::{Step, StoreHooks, Stored};

/// One disk fault in force.
#[derive(Debug)]
pub(super) struct ActiveDisk {
    fault: DiskFault,
    ended: Mutex<bool>,
    changed: Condvar,
    pub(super) delayed: AtomicU64,
    pub(super) stalled: AtomicU64,
    pub(super) stalled_us: AtomicU64,
    pub(super) failed: AtomicU64,
    pub(super) refused: AtomicU64,
}

impl ActiveDisk {
    pub(super) fn new(fault: DiskFault) -> Self {
        let zero = || AtomicU64::new(0);
        Self {
            fault,
            ended: Mutex::new(false),
            changed: Condvar::new(),
            delayed: zero(),
            stalled: zero(),
            stalled_us: zero(),
            failed: zero(),
            refused: zero(),
        }
    }

    fn concerns(&self, store: StoreKind) -> bool {
        match self.fault.store {
            Store::Log => store == StoreKind::Log,
            Store::State => store == StoreKind::State,
            Store::Both => true,
        }
    }

    /// Whoever waits for it goes on.
    fn end(&self) {
        *self.ended.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.changed.notify_all();
    }

    fn is_ended(&self) -> bool {
        *self.ended.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Blocks until the fault is ended, for at most `longest`.
    fn wait(&self, longest: Duration) {
        let began = Instant::now();
        let ended = self.ended.lock().unwrap_or_else(PoisonError::into_inner);
        drop(self.changed.wait_timeout_while(ended, longest, |ended| !*ended));
        self.stalled_us.fetch_add(began.elapsed().as_micros() as u64, Relaxed);
    }

    /// What a commit goes through before it reaches the store.
    fn before_commit(&self) -> Result<(), StorageError> {
        if !self.fault.delay.is_zero() {
            self.delayed.fetch_add(1, Relaxed);
            self.wait(self.fault.delay);
        }
        if self.fault.stall {
            self.stalled.fetch_add(1, Relaxed);
            self.wait(Duration::MAX);
        }
        if self.is_ended() {
            return Ok(());
        }
        if self.fault.error == Some(DiskError::Eio) {
            self.failed.fetch_add(1, Relaxed);
            let source = Box::new(std::io::Error::other("EIO, injected"));
            return Err(StorageError::Io { doing: "committing", source });
        }
        if self.fault.full {
            self.refused.fetch_add(1, Relaxed);
            return Err(StorageError::Full { what: "the disk (injected fault)".to_owned() });
        }
        Ok(())
    }
}

/// The faults of both stores of a node.
#[derive(Debug, Default)]
pub(super) struct DiskFaults {
    in_force: InForce<ActiveDisk>,
    log_failed: AtomicBool,
    state_failed: AtomicBool,
}

impl DiskFaults {
    pub(super) fn add(&self, fault: Arc<ActiveDisk>) {
        self.in_force.add(fault);
    }

    pub(super) fn end(&self, fault: &Arc<ActiveDisk>) {
        self.in_force.remove(fault);
        fault.end();
    }

    /// What the faults in force add to each write of the log.
    pub(super) fn log_delay(&self) -> Duration {
        let faults = self.in_force.those(|fault| fault.concerns(StoreKind::Log));
        faults.iter().map(|active| active.fault.delay).sum()
    }

    /// Blocks while the log is stalled or full. No fault counts that as a commit that it has hit.
    pub(super) fn wait_for_log(&self) {
        let blocks =
            |it: &ActiveDisk| it.concerns(StoreKind::Log) && (it.fault.stall || it.fault.full);
        for fault in self.in_force.those(blocks) {
            let ended = fault.ended.lock().unwrap_or_else(PoisonError::into_inner);
            drop(fault.changed.wait_while(ended, |ended| !*ended));
        }
    }

    fn before_commit(&self, store: StoreKind) -> Result<(), StorageError> {
        let failed = match store {
            StoreKind::Log => &self.log_failed,
            StoreKind::State => &self.state_failed,
        };
        if failed.load(SeqCst) {
            return Err(StorageError::Poisoned);
        }
        for fault in self.in_force.those(|fault| fault.concerns(store)) {
            fault.before_commit().inspect_err(|error| {
                failed.fetch_or(!matches!(error, StorageError::Full { .. }), SeqCst);
            })?;
        }
        Ok(())
    }
}

impl StoreHooks for DiskFaults {
    fn before(&self, step: Step, _: &dyn Fn() -> GroupId) -> Stored<()> {
        match step {
            Step::Commit | Step::Collect => self.before_commit(StoreKind::Log),
            Step::Flush => self.before_commit(StoreKind::State),
            _ => Ok(()),
        }
    }

    fn commit(&self, log: &mut dyn LogStore, appends: &[GroupAppend]) -> Stored<CommitStats> {
        let started = Instant::now();
        self.before_commit(StoreKind::Log)?;
        let waited = started.elapsed();
        let stats = log.commit(appends)?;
        // A slow disk is one whose syncs are slow.
        Ok(CommitStats { sync: stats.sync + waited, ..stats })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inject(faults: &DiskFaults, change: impl Fn(&mut DiskFault)) -> Arc<ActiveDisk> {
        let mut fault = DiskFault::new(Store::Log);
        change(&mut fault);
        let active = Arc::new(ActiveDisk::new(fault));
        faults.add(active.clone());
        active
    }

    #[test]
    fn a_full_disk_has_room_again_and_a_failed_one_never_works_again() {
        let faults = DiskFaults::default();
        let full = inject(&faults, |fault| fault.full = true);
        assert!(matches!(faults.before_commit(StoreKind::Log), Err(StorageError::Full { .. })));
        assert!(faults.before_commit(StoreKind::State).is_ok(), "the other store has room");
        faults.end(&full);
        assert!(faults.before_commit(StoreKind::Log).is_ok());
        let broken = inject(&faults, |fault| fault.error = Some(DiskError::Eio));
        assert!(matches!(faults.before_commit(StoreKind::Log), Err(StorageError::Io { .. })));
        faults.end(&broken);
        assert!(matches!(faults.before_commit(StoreKind::Log), Err(StorageError::Poisoned)));
        assert_eq!((full.refused.load(Relaxed), broken.failed.load(Relaxed)), (1, 1));
    }

    #[test]
    fn a_commit_waits_for_its_delay_and_a_stalled_one_until_the_end() {
        let faults = DiskFaults::default();
        let slow = inject(&faults, |fault| fault.delay = Duration::from_millis(20));
        let began = Instant::now();
        assert!(faults.before_commit(StoreKind::Log).is_ok());
        assert!(began.elapsed() >= Duration::from_millis(20));
        faults.end(&slow);
        let stalled = inject(&faults, |fault| fault.stall = true);
        std::thread::scope(|scope| {
            let commit = scope.spawn(|| faults.before_commit(StoreKind::Log).is_ok());
            while stalled.stalled.load(Relaxed) == 0 {
                std::thread::yield_now();
            }
            assert!(!commit.is_finished(), "it goes on only once the fault is over");
            faults.end(&stalled);
            assert!(commit.join().expect("no panic"));
        });
        assert_eq!((slow.delayed.load(Relaxed), stalled.stalled.load(Relaxed)), (1, 1));
    }
}
