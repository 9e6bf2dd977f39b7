//! Faults: the three nodes of a simulation, and what happens to them while its workload runs.
//!
//! ```text
//! each round, in an order from the seed: a crash, a partition, a snapshot
//! ```
//!
//! Faults are paced by the workload's entries, so that a short workload cannot finish between them.
//!
//! Promise: node 1 never crashes, and every fault heals after a bounded time.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use polyraft_actors::runtime::entropy::{Entropy, SeededEntropy};
use polyraft_actors::runtime::mailbox::ActorKind;
use polyraft_core::cluster::cluster_version::NEWEST;
use tokio::time::{Instant, sleep};

use super::harness::memory_node::{
    MemoryCluster, MemoryOptions, NodeRemains, Threads, keep_short_logs, settings, wait_until,
};
use super::recording::Recorder;
use crate::test_hooks::{Step, StoreHooks, Stored};
use crate::{GroupHandle, GroupId, GroupStatus, NodeId, StateMachine};

const GROUP: GroupId = GroupId::new(1);
/// The workload's node.
const CLIENT: u64 = 1;
const NODES: [u64; 3] = [CLIENT, 2, 3];
/// Of the workload's calls; several times the longest fault.
const DEADLINE: Duration = Duration::from_secs(120);
/// Longest that one step of a fault waits for progress: enough for an election.
const STEP_MAX: Duration = Duration::from_secs(5);
/// Less than a round trip.
const POLL: Duration = Duration::from_millis(10);
/// What the log of the workload's node keeps: fewer than [`MISSED_ENTRIES`].
const SHORT_LOG_BYTES: u64 = 128;
/// A follower that misses this many entries needs a snapshot.
const MISSED_ENTRIES: u64 = 6;

pub(super) type MakeMachine = Arc<dyn Fn() -> Box<dyn StateMachine> + Send + Sync>;

/// What happened while the workload ran, summed over all seeds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Summary {
    /// Crashes of a node.
    pub crashes: u64,
    /// Times that a node was cut off from both others.
    pub partitions: u64,
    /// Times that another node became the leader.
    pub leader_changes: u64,
    /// Snapshots that were installed.
    pub snapshots: u64,
}

pub(super) struct Faults<'a> {
    cluster: MemoryCluster,
    entropy: SeededEntropy,
    recorder: Arc<Recorder>,
    /// Whether the workload has ended.
    is_done: &'a Cell<bool>,
    summary: &'a mut Summary,
    installs: Arc<Installs>,
    /// The last leader that was seen.
    leader: Option<u64>,
    started: Instant,
}

impl<'a> Faults<'a> {
    /// Returns once the group exists and the cluster has the newest version.
    pub async fn start(
        seed: u64,
        make: MakeMachine,
        recorder: Arc<Recorder>,
        is_done: &'a Cell<bool>,
        summary: &'a mut Summary,
    ) -> Self {
        let installs = Arc::<Installs>::default();
        let cluster =
            MemoryCluster::start(0, options(seed, make, recorder.clone(), installs.clone()));
        let (entropy, started) = (SeededEntropy::new(seed), Instant::now());
        let mut this =
            Self { cluster, entropy, recorder, is_done, summary, installs, leader: None, started };
        this.cluster.list(NODES.len() as u64);
        NODES.into_iter().for_each(|node| this.start_node(node, NodeRemains::default()));
        this.cluster.create_group(GROUP).await;
        let is_ready =
            || this.cluster.nodes.iter().all(|node| node.api.cluster_version() == NEWEST);
        wait_until("the cluster version", DEADLINE, is_ready).await;
        // Batchers read the version at the next heartbeat.
        sleep(Duration::from_millis(500)).await;
        this
    }

    pub fn handle(&self) -> GroupHandle {
        self.cluster.node(CLIENT).group(GROUP).with_deadline(DEADLINE)
    }

    /// Injects faults until the workload ends, and heals the last one.
    pub async fn inject(&mut self) {
        let (first, stride) = (self.below(3), 1 + self.below(2));
        for number in 0.. {
            // The pauses grow, so that a long workload does not spend its time in elections.
            self.pass(2 + self.below(2 + number / 3 * 8)).await;
            match (first + number * stride) % 3 {
                _ if self.is_done.get() => return,
                0 => self.crash().await,
                1 => self.partition().await,
                _ => self.snapshot().await,
            }
        }
    }

    /// Waits until every replica has applied what is committed.
    pub async fn catch_up(&self) -> Result<(), String> {
        let (commit, until) = (self.status(CLIENT).commit, Instant::now() + DEADLINE);
        for node in NODES {
            while self.status(node).applied < commit {
                let GroupStatus { applied, health, .. } = self.status(node);
                if health.is_out() || Instant::now() >= until {
                    return Err(format!(
                        "node {node} stays at index {applied} of {commit}: {health:?}"
                    ));
                }
                sleep(POLL).await;
            }
        }
        Ok(())
    }

    pub async fn stop(self) {
        self.cluster.stop().await;
    }

    /// Crashes the leader, a follower, or both.
    async fn crash(&mut self) {
        let [leader, follower] = self.others();
        self.transfer_to(leader).await;
        self.pass(1).await;
        let victims: &[u64] = match self.below(4) {
            _ if self.is_done.get() => return,
            0 => &[follower],
            1 => &[leader, follower],
            _ => &[leader],
        };
        let mut down = Vec::new();
        for &node in victims {
            down.push((node, self.cluster.crash_node(node).await));
            self.summary.crashes += 1;
        }
        self.pass(2).await;
        down.into_iter().for_each(|(node, remains)| self.start_node(node, remains));
    }

    async fn partition(&mut self) {
        let leader = self.cluster.agreed_leader(GROUP).filter(|_| self.below(2) == 0);
        let node = leader.unwrap_or(1 + self.below(3));
        self.summary.partitions += 1;
        self.cluster.isolate(node, true);
        self.pass(2).await;
        self.cluster.isolate(node, false);
    }

    /// Leaves a follower behind the short log. Then the quorum depends on it, so the workload waits for its snapshot.
    async fn snapshot(&mut self) {
        self.transfer_to(CLIENT).await;
        // Answers of the former leader arrive before frames get lost.
        self.pass(2).await;
        if self.cluster.agreed_leader(GROUP) != Some(CLIENT) {
            return;
        }
        // The other follower has to carry the quorum meanwhile.
        let mut followers = self.others();
        followers.sort_by_key(|node| self.status(*node).last);
        let [behind, other] = followers;
        // A link that is down would keep the appends, and deliver them later.
        self.cluster.network.cut(NodeId::new(CLIENT), NodeId::new(behind));
        let until = self.entries() + MISSED_ENTRIES;
        self.wait(|this| {
            this.entries() >= until || this.status(CLIENT).leader != Some(NodeId::new(CLIENT))
        })
        .await;
        let is_behind = |this: &Self| this.status(behind).last < this.status(CLIENT).compacted;
        if self.entries() >= until {
            self.cluster.isolate(other, true);
            self.wait(is_behind).await;
        }
        self.cluster.network.heal(NodeId::new(CLIENT), NodeId::new(behind));
        self.wait(|this| !is_behind(this)).await;
        self.cluster.isolate(other, false);
    }

    /// Gives up after a few entries, which the other faults need.
    async fn transfer_to(&mut self, node: u64) {
        let until = self.entries() + 5;
        self.wait(|this| {
            let leader = this.cluster.agreed_leader(GROUP);
            if let Some(leader) = leader.filter(|leader| *leader != node) {
                this.cluster.node(leader).group(GROUP).transfer_leader(NodeId::new(node));
            }
            leader == Some(node) || this.entries() >= until
        })
        .await;
    }

    /// Waits for more entries, and then for a random stage of the next proposal.
    async fn pass(&mut self, entries: u64) {
        let until = self.entries() + entries;
        self.wait(|this| this.entries() >= until).await;
        sleep(Duration::from_millis(self.below(50))).await;
    }

    /// Waits for a condition, the end of the workload, or [`STEP_MAX`].
    async fn wait(&mut self, is_so: impl Fn(&Self) -> bool) {
        let until = Instant::now() + STEP_MAX;
        while !self.is_done.get() && Instant::now() < until && !is_so(self) {
            sleep(POLL).await;
            self.summary.snapshots += self.installs.0.swap(0, Relaxed);
            if let Some(leader) = self.cluster.agreed_leader(GROUP) {
                let before = self.leader.replace(leader);
                self.summary.leader_changes += u64::from(before.is_some_and(|it| it != leader));
            }
        }
    }

    fn start_node(&mut self, id: u64, remains: NodeRemains) {
        // Ticks are long, since they are most of what a seed costs.
        let mut settings = settings(Duration::from_millis(100), 2, 10);
        // The other logs are long: installing a snapshot would interrupt the workload's calls.
        if id == CLIENT {
            keep_short_logs(&mut settings, SHORT_LOG_BYTES);
        }
        self.cluster.options.settings = settings;
        self.cluster.restart(id, remains);
        let node = self.cluster.node(id);
        node.clock.step_wall(self.started.elapsed().as_millis() as i64);
        // A crash within this time loses the append.
        node.gate.set_takes(ActorKind::LogWriter, Duration::from_millis(5));
    }

    fn status(&self, node: u64) -> GroupStatus {
        self.cluster.node(node).cell(GROUP).status()
    }

    fn entries(&self) -> u64 {
        self.recorder.lock().entries
    }

    /// The nodes that may crash, in random order.
    fn others(&self) -> [u64; 2] {
        if self.below(2) == 0 { [2, 3] } else { [3, 2] }
    }

    fn below(&self, end: u64) -> u64 {
        self.entropy.next_u64() % end
    }
}

fn options(
    seed: u64,
    make: MakeMachine,
    recorder: Arc<Recorder>,
    installs: Arc<Installs>,
) -> MemoryOptions {
    let mut options = MemoryOptions::new(Threads::One, seed);
    options.weather.delay = Duration::from_millis(10);
    options.weather.jitter = Duration::from_millis(10);
    // Otherwise a loop of local reads would stop virtual time.
    options.slice_takes = Duration::from_millis(1);
    options.machine =
        Arc::new(move |node, _| Box::new(recorder.wrap(format!("node {node}"), make())));
    options.stores = Arc::new(move |_| installs.clone());
    options
}

/// Counts the snapshots that nodes install.
#[derive(Default)]
struct Installs(AtomicU64);

impl StoreHooks for Installs {
    fn before(&self, step: Step, _: &dyn Fn() -> GroupId) -> Stored<()> {
        self.0.fetch_add(u64::from(step == Step::Install), Relaxed);
        Ok(())
    }
}
