//! Faults: the three nodes of a simulation, and what happens to them while its workload runs.
//!
//! ```text
//! each round, in an order from the seed: a crash, a partition, a snapshot
//! ```
//!
//! Faults are paced by the workload's entries, so that a short workload cannot finish between them. Each aims at the group
//! that has had the last entry.
//!
//! Promise: node 1 never crashes, and every fault heals after a bounded time.

use std::cell::Cell;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use polyraft_actors::runtime::entropy::{Entropy, SeededEntropy};
use polyraft_actors::runtime::mailbox::ActorKind;
use polyraft_core::cluster::cluster_version::NEWEST;
use tokio::time::{Instant, sleep};

use super::call::catch_panic;
use super::harness::memory_node::{
    MemoryCluster, MemoryOptions, NodeRemains, Threads, keep_short_logs, settings, spec, wait_until,
};
use super::recording::{Made, Recorder};
use crate::test_hooks::{Step, StoreHooks, Stored};
use crate::{GroupHandle, GroupId, GroupSpec, GroupStatus, NoMachine, Node, NodeId, StateMachine};

/// The group of a simulation that is no service.
pub(super) const ONLY_GROUP: GroupId = GroupId::new(1);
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

pub(super) type MakeMachine = Arc<dyn Fn(&GroupSpec) -> Box<dyn StateMachine> + Send + Sync>;
type StartDuties = Box<dyn Fn(Node) -> Pin<Box<dyn Future<Output = ()>>>>;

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
    /// Restores of a backup that was finished while the workload ran. The other seeds of a service restore its last state.
    pub restores_of_running_work: u64,
}

pub(super) struct Faults<'a> {
    /// What runs on each node from its start to its crash.
    pub duties: Option<StartDuties>,
    cluster: MemoryCluster,
    make: MakeMachine,
    /// The one that faults aim at.
    group: GroupId,
    entropy: SeededEntropy,
    recorder: Arc<Recorder>,
    /// Whether the workload has ended.
    is_done: &'a Cell<bool>,
    pub summary: &'a mut Summary,
    installs: Arc<Installs>,
    /// Its last leader that was seen.
    leader: Option<u64>,
    started: Instant,
}

impl<'a> Faults<'a> {
    pub fn new(
        seed: u64,
        make: MakeMachine,
        recorder: &Arc<Recorder>,
        is_done: &'a Cell<bool>,
        summary: &'a mut Summary,
    ) -> Self {
        let installs = Arc::<Installs>::default();
        Self {
            duties: None,
            cluster: MemoryCluster::start(0, options(seed, installs.clone())),
            make,
            group: ONLY_GROUP,
            entropy: SeededEntropy::new(seed),
            recorder: recorder.clone(),
            is_done,
            summary,
            installs,
            leader: None,
            started: Instant::now(),
        }
    }

    pub fn start_nodes(&mut self) {
        self.cluster.list(NODES.len() as u64);
        NODES.into_iter().for_each(|node| self.start_node(node, NodeRemains::default()));
    }

    /// Returns the workload's handle once the group exists and the cluster has the newest version.
    pub async fn create_only_group(&self) -> GroupHandle {
        self.cluster.create_group(ONLY_GROUP).await;
        self.until_newest_version().await;
        self.cluster.node(CLIENT).group(ONLY_GROUP).with_deadline(DEADLINE)
    }

    /// Waits until the cluster has a registry, and every node serves.
    pub async fn until_ready(&self) -> Result<(), String> {
        for node in &self.cluster.nodes {
            node.started().await.ready(DEADLINE).await.map_err(|error| error.to_string())?;
        }
        self.until_newest_version().await;
        Ok(())
    }

    async fn until_newest_version(&self) {
        let is_ready =
            || self.cluster.nodes.iter().all(|node| node.api.cluster_version() == NEWEST);
        wait_until("the cluster version", DEADLINE, is_ready).await;
        // Batchers read the version at the next heartbeat.
        sleep(Duration::from_millis(500)).await;
    }

    /// The workload's node.
    pub fn client(&self) -> Node {
        self.cluster.node(CLIENT).api.clone()
    }

    /// Injects faults until the workload ends, and heals the last one.
    pub async fn inject(&mut self) {
        let (first, stride) = (self.below(3), 1 + self.below(2));
        for number in 0.. {
            // The pauses grow, so that a long workload does not spend its time in elections.
            self.pass(2 + self.below(2 + number / 3 * 8)).await;
            self.aim();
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
        let until = Instant::now() + DEADLINE;
        for group in self.cluster.nodes.iter().flat_map(|node| node.api.groups()) {
            let (id, commit) = (group.id(), group.status().commit);
            for node in &self.cluster.nodes {
                while let Some(status) = node.status(id).filter(|it| it.applied < commit) {
                    let GroupStatus { applied, health, .. } = status;
                    if health.is_out() || Instant::now() >= until {
                        return Err(format!(
                            "node {} stays at index {applied} of {commit} in group {id}: {health:?}",
                            node.id
                        ));
                    }
                    sleep(POLL).await;
                }
            }
        }
        Ok(())
    }

    pub async fn stop(self) {
        self.cluster.stop().await;
    }

    fn aim(&mut self) {
        let busy = self.recorder.lock().busy_group;
        if let Some(group) = busy.filter(|group| *group != self.group) {
            self.group = group;
            self.leader = self.cluster.agreed_leader(group);
        }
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
        let leader = self.cluster.agreed_leader(self.group).filter(|_| self.below(2) == 0);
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
        if self.cluster.agreed_leader(self.group) != Some(CLIENT) {
            return;
        }
        // The other follower has to carry the quorum meanwhile.
        let mut followers = self.others();
        followers.sort_by_key(|node| self.status(*node).map(|it| it.last));
        let [behind, other] = followers;
        // A link that is down would keep the appends, and deliver them later.
        self.cluster.network.cut(NodeId::new(CLIENT), NodeId::new(behind));
        let entries = |this: &Self| this.recorder.lock().entries_of(this.group);
        let until = entries(self) + MISSED_ENTRIES;
        let leader = |this: &Self| this.status(CLIENT).and_then(|it| it.leader);
        self.wait(|this| entries(this) >= until || leader(this) != Some(NodeId::new(CLIENT))).await;
        let is_behind = |this: &Self| {
            let both = this.status(behind).zip(this.status(CLIENT));
            both.is_some_and(|(follower, leader)| follower.last < leader.compacted)
        };
        if entries(self) >= until {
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
            let leader = this.cluster.agreed_leader(this.group);
            if let Some(leader) = leader.filter(|leader| *leader != node)
                && let Some(group) = this.cluster.node(leader).api.group_by_id(this.group)
            {
                group.transfer_leader(NodeId::new(node));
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
            if let Some(leader) = self.cluster.agreed_leader(self.group) {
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
        let (make, recorder) = (self.make.clone(), self.recorder.clone());
        self.cluster.options.service = Arc::new(move |group| {
            let made = Made { name: replica_name(id, group), group: group.clone() };
            match catch_panic(|| make(group)) {
                Ok(machine) => Some(Box::new(recorder.wrap(made, machine))),
                Err(panic) => {
                    recorder.fail(format!("{}: the factory {panic}", made.name));
                    Some(Box::new(NoMachine::new(panic)))
                }
            }
        });
        self.cluster.restart(id, remains);
        let node = self.cluster.node(id);
        node.clock.step_wall(self.started.elapsed().as_millis() as i64);
        // A crash within this time loses the append.
        node.gate.set_takes(ActorKind::LogWriter, Duration::from_millis(5));
        if let Some(start) = &self.duties {
            let (started, duties) = (node.start_ended(), start(node.api.clone()));
            let duties = Box::pin(async move {
                started.await;
                duties.await;
            });
            // Behind the gate, so that they crash with their node.
            actix::spawn(node.gate.guard(ActorKind::Supervisor, duties));
        }
    }

    /// `None` if the node has no replica of the group.
    fn status(&self, node: u64) -> Option<GroupStatus> {
        self.cluster.node(node).status(self.group)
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

fn replica_name(node: u64, group: &GroupSpec) -> String {
    match group.partition() {
        Some(it) => format!("node {node}, partition {} of kind {:?}", it.index, it.kind),
        None if group.name() == spec(ONLY_GROUP).name() => format!("node {node}"),
        None => format!("node {node}, group {:?}", group.name()),
    }
}

fn options(seed: u64, installs: Arc<Installs>) -> MemoryOptions {
    let mut options = MemoryOptions::new(Threads::One, seed);
    options.weather.delay = Duration::from_millis(10);
    options.weather.jitter = Duration::from_millis(10);
    // Otherwise a loop of local reads would stop virtual time.
    options.slice_takes = Duration::from_millis(1);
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
