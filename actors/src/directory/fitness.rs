//! Fitness: this node's table of conditions and clocks, shared by heartbeats, batchers and callers.
//!
//! It passes no mailbox and no disk, so it stays current while those hang.
//! Not here: any decision ([`polyraft_core::cluster::fitness`], [`polyraft_core::cluster::clocks`]), and acting on it
//! (`control::step_aside`).

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize};
use std::sync::{Mutex, MutexGuard, PoisonError};

use polyraft_core::cluster::clocks::{self, Clocks};
use polyraft_core::cluster::fitness::{Conditions, Impairment, NodeCondition, Obstacle};
use polyraft_core::entry::Configuration;
use polyraft_core::ids::{GroupId, NodeId, Term};
use polyraft_core::time::Moment;
use tokio::sync::Notify;

use super::GroupCell;

/// The trusted offset before the clocks were first compared.
const UNKNOWN: i64 = i64::MIN;

/// The leader and its term that the last read by a detour has named; `None` if that read has failed.
type DetourReads = BTreeMap<GroupId, Option<(NodeId, Term)>>;

/// One node's table.
#[derive(Default)]
pub struct FitnessTable {
    conditions: Mutex<Conditions>,
    clocks: Mutex<Clocks>,
    /// The result of the clocks' last review, for each batch.
    trusted_offset: Offset,
    earliest_offset: Offset,
    /// Whether that review has had most nodes in reach.
    pub(crate) has_compared_clocks: AtomicBool,
    stuck_replicas: AtomicUsize,
    space: Mutex<SpaceLeft>,
    detour_reads: Mutex<DetourReads>,
    /// By kind, and by who has given the reason.
    refusals: Mutex<BTreeMap<(String, String), String>>,
    /// The node has just started on a nearly full disk. Its partitions take no entries until it knows which ones may.
    pub holds_entries_back: AtomicBool,
    /// From the last review of the conditions, for each call.
    pub(crate) lacks_links: AtomicBool,
    /// From the same review, for each tick: whether any node's log or links are slow enough to delay elections.
    pub(crate) has_slow_votes: AtomicBool,
    /// A bit for each peer that was missing then. Peers may share one.
    missing_bits: AtomicU64,
    /// Told again and again while any node bypasses a replica, or misses a peer. Also when a replica here has left its group.
    bypasses: Notify,
}

/// The space that a nearly full disk has for replicas that have fallen behind.
#[derive(Debug, Clone, Copy, Default)]
pub struct SpaceLeft {
    /// How many more bytes must be free for all of them to take entries again.
    pub missing_bytes: u64,
    /// By how many bytes they may grow together, if their groups need them. `None` if that is unknown.
    pub spare_bytes: Option<u64>,
}

/// A wall time less the monotonic one, in milliseconds.
struct Offset(AtomicI64);

impl Default for Offset {
    fn default() -> Self {
        Self(AtomicI64::new(UNKNOWN))
    }
}

impl Offset {
    fn time_ms(&self, wall_ms: u64, now: Moment) -> u64 {
        match self.0.load(Relaxed) {
            UNKNOWN => wall_ms,
            offset => clocks::stamp_ms(offset, wall_ms, now),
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
        self.trusted_offset.time_ms(wall_ms, now)
    }

    /// The same, or a peer's earlier time while no majority has decided between the two.
    pub fn earliest_time_ms(&self, wall_ms: u64, now: Moment) -> u64 {
        self.earliest_offset.time_ms(wall_ms, now)
    }

    /// Why this node serves worse than it should.
    pub fn impairments(&self) -> Vec<Impairment> {
        let mut impairments = self.conditions().impairments();
        impairments.extend(self.clocks().error_ms().map(Impairment::wrong_clock));
        let stuck = self.stuck_replicas.load(Relaxed);
        impairments.extend((stuck > 0).then(|| Impairment::stuck_replicas(stuck)));
        impairments
    }

    /// As the node has measured it last.
    pub fn space(&self) -> MutexGuard<'_, SpaceLeft> {
        self.space.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes why the service of `kind` refuses all its clients here, or that it does so no longer. Each `source` has a reason of its own.
    pub fn set_refusal(&self, kind: &str, source: &str, why: Option<&str>) {
        let mut refusals = self.refusals.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (kind.to_owned(), source.to_owned());
        let before = match why {
            Some(why) => refusals.insert(key, why.to_owned()),
            None => refusals.remove(&key),
        };
        if before.is_some() != why.is_some() {
            let is_refusing = refusals.keys().any(|(of, _)| of == kind);
            self.conditions().set_obstacle(kind, Obstacle::NoListener, is_refusing);
        }
    }

    /// Why services refuse all their clients here: one reason for each kind.
    pub fn refusals(&self) -> BTreeMap<String, String> {
        let refusals = self.refusals.lock().unwrap_or_else(PoisonError::into_inner);
        refusals.iter().map(|((kind, _), why)| (kind.clone(), why.clone())).collect()
    }

    pub(crate) fn detour_reads(&self) -> MutexGuard<'_, DetourReads> {
        self.detour_reads.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_missing(&self, peers: impl Iterator<Item = NodeId>) {
        self.missing_bits.store(peers.fold(0, |bits, peer| bits | bit_of(peer)), Relaxed);
    }

    /// False for a peer that is not missing. It takes no lock, since each of Raft's messages asks.
    pub(crate) fn may_miss(&self, peer: NodeId) -> bool {
        self.missing_bits.load(Relaxed) & bit_of(peer) != 0
    }

    /// See [`Conditions::vote_delay`]. It takes no lock while all votes are quick, since each tick of each group asks.
    pub(crate) fn vote_delay(&self, cell: &GroupCell) -> u64 {
        if !self.has_slow_votes.load(Relaxed) {
            return 0;
        }
        let voters = cell.with_status(|status| voter_nodes(&status.configuration));
        self.conditions().vote_delay(&voters)
    }

    pub(crate) fn set_stuck_replicas(&self, count: usize) {
        self.stuck_replicas.store(count, Relaxed);
    }

    /// Call it in each round, whether or not anything has changed.
    pub(crate) fn note_bypasses(&self, has_own: bool) {
        self.conditions().set_bypasses(has_own);
        let conditions = self.conditions();
        let may_be_behind = !conditions.all_keep_up() || conditions.has_missing_links();
        drop(conditions);
        if may_be_behind {
            self.bypasses.notify_waiters();
        }
    }

    /// A replica here is no member of its group any more, and so gets no entries.
    pub(crate) fn note_departure(&self) {
        self.bypasses.notify_waiters();
    }

    /// Returns once `concerns` holds. That is checked now, and whenever a replica may be left behind on some node.
    pub(crate) async fn until_bypass(&self, concerns: impl Fn() -> bool) {
        loop {
            let told = self.bypasses.notified();
            if concerns() {
                return;
            }
            told.await;
        }
    }

    pub(crate) fn review_clocks(&self, wall_ms: u64, now: Moment) {
        let reaches_most = !self.conditions().own().is_cut_off;
        let mut clocks = self.clocks();
        let trusted = clocks.review(wall_ms, now);
        self.trusted_offset.0.store(trusted, Relaxed);
        self.earliest_offset.0.store(clocks.earliest(trusted), Relaxed);
        self.has_compared_clocks.store(reaches_most, Release);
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

fn bit_of(peer: NodeId) -> u64 {
    1 << (peer.get() % u64::from(u64::BITS))
}

/// The nodes of a group's voters.
pub(crate) fn voter_nodes(configuration: &Configuration) -> Vec<NodeId> {
    configuration.voters.iter().filter_map(|voter| configuration.node_of(*voter)).collect()
}
