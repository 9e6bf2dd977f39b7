//! Scale: do the bytes that one change costs a node grow with the number of partitions?
//!
//! ```text
//! for each size: grow one topic → idle traffic → four changes, each minus that → compare with the first size
//! ```
//!
//! Whole nodes run in virtual time, and keep equal registries only once. Node heartbeats are printed but left out of the
//! changes: they have a size limit, and vary by more than a change costs.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use polyraft::{GroupId, Leadership, Node, NodeId, Topic, TopicSpec};
use polyraft_actors::cluster::registry_pool::RegistryPool;
use polyraft_core::cluster::topic::BATCH_PARTITIONS_MAX;
use polyraft_core::ports::Lane;
use polyraft_core::wire::heartbeat_wire::is_heartbeat_frame;
use tokio::time::{Instant, sleep, sleep_until};

use crate::harness::ledger::command;
use crate::harness::memory_node::{
    MemoryCluster, MemoryOptions, Threads, settings, simulate, wait_until,
};

const CHANGES: [&str; 4] = [
    "a leader moves",
    "a replica leaves sync and returns",
    "the topic is altered",
    "a replica moves",
];
/// Longest wait for any state.
const DEADLINE: Duration = Duration::from_secs(120);
/// Groups have quiesced this long after a change.
const QUIET: Duration = Duration::from_secs(2);
/// The balancer has asked the nodes of a new cluster for their usage by then.
const FIRST_PLAN: Duration = Duration::from_secs(11);
/// A change may cost half as much again as at the first size, and this: polls and retries fall differently.
const NOISE_BYTES: u64 = 1_024;
const HEALTHY: &str = "the cluster is healthy";

/// The sizes of one run.
#[derive(Debug, Clone)]
pub struct Scale {
    /// From 4.
    pub nodes: u64,
    /// Two or more totals, ascending.
    pub partitions: Vec<u32>,
    /// Of each partition. Those that change have three.
    pub voters: u8,
}

impl Scale {
    /// Measures each size, and prints its progress.
    ///
    /// # Errors
    /// The sizes are invalid, or the bytes of a change have grown.
    pub fn run(&self) -> Result<(), String> {
        let sizes = &self.partitions;
        if self.nodes < 4 || sizes.len() < 2 || sizes[0] == 0 || !sizes.is_sorted_by(|a, b| a < b) {
            return Err(format!(
                "{self:?}: give 4 or more nodes, and 2 or more ascending sizes above 0"
            ));
        }
        simulate(Box::pin(async {
            let metered = Metered::start(self.nodes).await;
            let outcome = self.compare(&metered).await;
            metered.stop().await;
            outcome
        }))
    }

    async fn compare(&self, metered: &Metered) -> Result<(), String> {
        let spec = TopicSpec::new("large", "ledger").voters(self.voters);
        metered.caller().create_topic(spec).await.map_err(|error| error.to_string())?;
        let (mut first, mut grown) = (None, Vec::new());
        for size in &self.partitions {
            let costs = metered.changes(&metered.grow(*size).await?).await;
            for ((what, cost), first) in CHANGES.iter().zip(costs).zip(*first.get_or_insert(costs))
            {
                println!("  {what:34} {:7} bytes per node, {:7} at most", cost.mean, cost.max);
                if cost.exceeds(first) {
                    grown
                        .push(format!("{what}: {cost:?} at {size} partitions, {first:?} at first"));
                }
            }
        }
        if grown.is_empty() { Ok(()) } else { Err(grown.join("\n")) }
    }
}

/// Bytes that a node has sent and received, over all nodes.
#[derive(Debug, Clone, Copy)]
struct Cost {
    mean: u64,
    max: u64,
}

impl Cost {
    fn of(bytes: &[u64]) -> Self {
        let max = bytes.iter().copied().max().unwrap_or(0);
        Self { mean: bytes.iter().sum::<u64>() / bytes.len() as u64, max }
    }

    fn exceeds(self, first: Self) -> bool {
        let limit = |bytes| bytes * 3 / 2 + NOISE_BYTES;
        self.mean > limit(first.mean) || self.max > limit(first.max)
    }
}

/// Bytes that each node has sent and received.
struct Meter(Vec<AtomicU64>);

impl Meter {
    fn add(&self, node: NodeId, bytes: usize) {
        self.0[node.get() as usize - 1].fetch_add(bytes as u64, Relaxed);
    }

    fn take(&self) -> Vec<u64> {
        self.0.iter().map(|bytes| bytes.swap(0, Relaxed)).collect()
    }
}

/// A cluster whose frames are counted.
struct Metered {
    cluster: MemoryCluster,
    heartbeats: Arc<Meter>,
    others: Arc<Meter>,
    began: std::time::Instant,
}

impl Metered {
    async fn start(nodes: u64) -> Self {
        let (mut options, began) = (MemoryOptions::new(Threads::One, 1), std::time::Instant::now());
        options.settings = settings(Duration::from_millis(100), 2, 10);
        options.settings.in_sync.lag_time_max = Duration::from_secs(1);
        let balance = &mut options.settings.balance;
        [balance.interval, balance.leader_delay] = [Duration::from_secs(86_400); 2];
        options.weather.delay = Duration::from_millis(1);
        let meters = [(); 2].map(|()| Arc::new(Meter((0..nodes).map(|_| 0.into()).collect())));
        let [others, heartbeats] = meters.clone();
        options.observe = Arc::new(move |from, to, _, frame| {
            let meter = &meters[usize::from(is_heartbeat_frame(frame))];
            [from, to].into_iter().for_each(|node| meter.add(node, frame.len()));
        });
        let this =
            Self { cluster: MemoryCluster::start(nodes, options), heartbeats, others, began };
        let pool = Arc::<Mutex<RegistryPool>>::default();
        for node in &this.cluster.nodes {
            node.parts.registry_view().join_pool(pool.clone());
            node.started().await;
        }
        this.caller().pause_balancing().await.expect(HEALTHY);
        this.settle().await;
        sleep(FIRST_PLAN).await;
        this.print(&format!("{nodes} nodes"));
        this
    }

    fn caller(&self) -> &Node {
        &self.cluster.node(1).api
    }

    fn print(&self, what: &str) {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap_or("unknown");
        println!("{what} after {:.0?}, peak memory {}", self.began.elapsed(), peak.trim());
    }

    /// Adds partitions until the topic has `size`, all in sync.
    async fn grow(&self, size: u32) -> Result<Topic, String> {
        let node = self.caller();
        let mut topic = node.metadata().topic("large").expect("it was created").clone();
        while topic.partitions() < size {
            let new =
                topic.partitions()..size.min(topic.partitions() + BATCH_PARTITIONS_MAX as u32);
            let grown = node.add_partitions(topic.id(), topic.epoch(), new.clone()).await;
            topic = grown.map_err(|error| error.to_string())?;
            for group in new.map(|index| self.group(&topic, index)) {
                let is_whole =
                    || node.leadership(group).is_some_and(|it| !it.is_under_replicated());
                wait_until("a new partition in sync", DEADLINE, is_whole).await;
            }
            self.print(&format!("{} partitions", topic.partitions()));
        }
        Ok(topic)
    }

    fn group(&self, topic: &Topic, index: u32) -> GroupId {
        self.caller().metadata().partition(topic, index).expect("the caller has read it")
    }

    /// The costs of [`CHANGES`]. A new partition on the last nodes gives each node the same role at every size.
    async fn changes(&self, topic: &Topic) -> [Cost; 4] {
        let (node, last) = (self.caller(), self.cluster.nodes.len() as u64);
        let [spare, first, second, third] = [3, 2, 1, 0].map(|back| NodeId::new(last - back));
        let spec = TopicSpec::new(format!("probe-{}", topic.partitions()), "ledger");
        let probe = node.create_topic(spec.pin(0, [first, second, third])).await.expect(HEALTHY);
        let group = self.group(&probe, 0);
        self.all_see(group, |led| !led.is_under_replicated()).await;
        self.move_leader(group, first).await;
        let idle = self.idle().await;
        let alter = async {
            let mut config = topic.config().clone();
            config.metadata = command(topic.epoch());
            node.alter_topic(topic.id(), topic.epoch(), config).await.expect(HEALTHY);
            self.settle().await;
        };
        let move_replica = async {
            node.move_group(group, [spare, first, second]).await.expect(HEALTHY);
            self.all_see(group, |led| led.in_sync().eq([spare, first, second])).await;
            let is_deleted = || node.metadata().groups()[&group].replicas.len() == 3;
            wait_until("the old replica's deletion", DEADLINE, is_deleted).await;
            self.settle().await;
        };
        [
            self.cost(&idle, self.move_leader(group, second)).await,
            self.cost(&idle, self.lag(group, second, third)).await,
            self.cost(&idle, alter).await,
            self.cost(&idle, move_replica).await,
        ]
    }

    async fn move_leader(&self, group: GroupId, to: NodeId) {
        self.caller().move_leader(group, to).await.expect(HEALTHY);
        self.all_see(group, |led| led.leader == to && !led.is_under_replicated()).await;
    }

    /// Holds one entry back from `follower` until it is out of sync. Idle groups send no appends, so they do not notice.
    async fn lag(&self, group: GroupId, leader: NodeId, follower: NodeId) {
        let leader = self.cluster.node(leader.get());
        leader.transport.clog(follower, Lane::Append, true);
        leader.propose(group, command(1), DEADLINE).await.expect(HEALTHY);
        self.all_see(group, |led| !led.is_in_sync(follower)).await;
        leader.transport.clog(follower, Lane::Append, false);
        self.all_see(group, |led| led.is_in_sync(follower)).await;
    }

    async fn all_see(&self, group: GroupId, is_so: impl Fn(&Leadership) -> bool) {
        for node in &self.cluster.nodes {
            let sees = || node.api.leadership(group).is_some_and(|led| is_so(&led));
            wait_until("the leader's report on every node", DEADLINE, sees).await;
        }
    }

    /// Waits until every node has the caller's revision, and no change is open.
    async fn settle(&self) {
        let revision = self.caller().metadata().revision();
        for node in self.cluster.nodes.iter().map(|node| &node.api) {
            let has_it = || node.metadata().revision() >= revision && node.open_changes() == 0;
            wait_until("a settled registry on every node", DEADLINE, has_it).await;
        }
    }

    /// Each node's bytes per second while nothing changes, without node heartbeats.
    async fn idle(&self) -> Vec<u64> {
        let take = || [&self.heartbeats, &self.others].map(|meter| meter.take());
        sleep(2 * QUIET).await;
        take();
        sleep(QUIET).await;
        let [heartbeats, others] =
            take().map(|all| Vec::from_iter(all.iter().map(|bytes| bytes / QUIET.as_secs())));
        for (what, bytes) in [("node heartbeats", &heartbeats), ("other frames", &others)] {
            let Cost { mean, max } = Cost::of(bytes);
            println!("  an idle second of {what:16} {mean:7} bytes per node, {max:7} at most");
        }
        others
    }

    /// Counts for whole seconds, which hold a whole number of every periodic message.
    async fn cost(&self, idle: &[u64], change: impl Future<Output = ()>) -> Cost {
        let began = Instant::now();
        self.others.take();
        change.await;
        let seconds = (began.elapsed() + QUIET).as_secs();
        sleep_until(began + Duration::from_secs(seconds)).await;
        let all = self.others.take().into_iter().zip(idle);
        Cost::of(&Vec::from_iter(all.map(|(bytes, idle)| bytes.saturating_sub(idle * seconds))))
    }

    /// Ends all actors at once: each group would otherwise be told of each lost link.
    async fn stop(self) {
        self.print("done");
        for node in &self.cluster.nodes {
            node.parts.stop_supervision();
            node.gate.crash();
        }
        self.cluster.stop().await;
    }
}
