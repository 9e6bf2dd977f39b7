//! Fitness: this node's table of conditions and clocks, shared by heartbeats, batchers and callers.
//!
//! It passes no mailbox and no disk, so it stays current while those hang.
//! Not here: any decision ([`polyraft_core::cluster::fitness`], [`polyraft_core::cluster::clocks`]), and acting on it
//! (`control::step_aside`).

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

use polyraft_core::cluster::clocks::{self, Clocks};
use polyraft_core::cluster::fitness::{Conditions, Impairment, NodeCondition};
use polyraft_core::ids::NodeId;
use polyraft_core::time::Moment;
use tokio::sync::Notify;

/// The trusted offset before the clocks were first compared.
const UNKNOWN: i64 = i64::MIN;

/// One node's table.
pub struct FitnessTable {
    conditions: Mutex<Conditions>,
    clocks: Mutex<Clocks>,
    /// The result of the clocks' last review, for each batch.
    trusted_offset: AtomicI64,
    stuck_replicas: AtomicUsize,
    missing_bytes: AtomicU64,
    /// From the last review of the conditions, for each call.
    pub(crate) misses_peers: AtomicBool,
    /// Told again and again while any node bypasses a replica.
    bypasses: Notify,
}

impl Default for FitnessTable {
    fn default() -> Self {
        let (conditions, clocks, stuck_replicas, missing_bytes, misses_peers, bypasses) =
            Default::default();
        let trusted_offset = AtomicI64::new(UNKNOWN);
        Self {
            conditions,
            clocks,
            trusted_offset,
            stuck_replicas,
            missing_bytes,
            misses_peers,
            bypasses,
        }
    }
}

impl FitnessTable {
    /// Hold it only briefly: heartbeats wait for it.
    pub fn conditions(&self) -> MutexGuard<'_, Conditions> {
        self.conditions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn clocks(&self) -> MutexGuard<'_, Clocks> {
        self.clocks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The time to stamp at `now`: `wall_ms`, unless this node's clock is wrong.
    pub fn time_ms(&self, wall_ms: u64, now: Moment) -> u64 {
        match self.trusted_offset.load(Relaxed) {
            UNKNOWN => wall_ms,
            trusted => clocks::stamp_ms(trusted, wall_ms, now),
        }
    }

    /// Why this node serves worse than it should.
    pub fn impairments(&self) -> Vec<Impairment> {
        let mut impairments = self.conditions().impairments();
        impairments.extend(self.clocks().error_ms().map(Impairment::wrong_clock));
        let stuck = self.stuck_replicas.load(Relaxed);
        impairments.extend((stuck > 0).then(|| Impairment::stuck_replicas(stuck)));
        impairments
    }

    /// Says how many more bytes the disk must have free, for replicas that have fallen behind to take entries again.
    pub fn set_missing_bytes(&self, bytes: u64) {
        self.missing_bytes.store(bytes, Relaxed);
    }

    pub(crate) fn missing_bytes(&self) -> u64 {
        self.missing_bytes.load(Relaxed)
    }

    pub(crate) fn set_stuck_replicas(&self, count: usize) {
        self.stuck_replicas.store(count, Relaxed);
    }

    /// Call it in each round, whether or not anything has changed.
    pub(crate) fn note_bypasses(&self, has_own: bool) {
        self.conditions().set_bypasses(has_own);
        if !self.conditions().all_keep_up() {
            self.bypasses.notify_waiters();
        }
    }

    /// Returns once a replica is bypassed on some node, and `concerns` holds.
    pub(crate) async fn until_bypass(&self, concerns: impl Fn() -> bool) {
        loop {
            self.bypasses.notified().await;
            if concerns() {
                return;
            }
        }
    }

    pub(crate) fn review_clocks(&self, wall_ms: u64, now: Moment) {
        self.trusted_offset.store(self.clocks().review(wall_ms, now), Relaxed);
    }

    /// A heartbeat has arrived, which echoes the one that this process sent at `echoed`.
    pub(crate) fn on_heartbeat(
        &self,
        from: NodeId,
        echoed: Option<Moment>,
        (wall_ms, condition): (u64, Option<NodeCondition>),
        now: Moment,
    ) {
        self.conditions().on_heartbeat(from, echoed, condition);
        if wall_ms != 0 {
            // Without an echo: no connection is older than this process.
            self.clocks().on_heartbeat(from, wall_ms, echoed.unwrap_or(Moment::START), now);
        }
    }
}
