//! Workload: topics, with their in-sync replicas, metadata and placement.
//!
//! ```text
//! seed → one short scenario ─each step→ leaders' reports against the disks; watches against the registry
//! then: heal everything; all nodes agree, and moves end
//! then: load writes nothing to the registry, idle groups send nothing, and every node reads what was acknowledged
//! ```

mod clients;
mod disks;
mod faults;
mod judge;
mod metadata;
mod revisions;
mod scenarios;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use disks::Disks;
use faults::Frames;
use polyraft::{GroupId, Leadership, Node, NodeId, Spread, TopicSpec};
use polyraft_core::cluster::cluster_version::WITH_TOPICS;
use polyraft_core::mutation::Mutation;
use revisions::Revisions;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::world::{World, first_nodes};
use super::{Report, Run, Sabotage, stores};
use crate::harness::ledger::Ledger;
use crate::harness::memory_node::{NodeFile, NodeRemains};

/// Voters of each partition.
const VOTERS: u8 = 3;
/// The datacentre that has only learners.
const REMOTE: &str = "r";
/// Longest that a healed cluster may take to reach any state.
const CALM: Duration = Duration::from_secs(40);

/// What a seed plays.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scenario {
    Acks,
    Idle,
    Reports,
    Metadata,
    Moves,
    Version,
}

impl Scenario {
    fn of(seed: u64) -> Self {
        use Scenario::*;
        [Version, Acks, Idle, Reports, Metadata, Moves][(seed % 6) as usize]
    }
}

/// Words of the failure by which `seed` may catch a variant; `None` if its scenario is not meant to.
pub(super) fn symptom(sabotage: Sabotage, seed: u64) -> Option<&'static str> {
    use {Mutation::*, Scenario::*};
    let (scenario, words) = match sabotage.mutation()? {
        SentCountsAsDurable => (Acks, "acknowledged without"),
        LearnerCountsAsVoter => (Acks, "acknowledged without enough voters"),
        DatacenterCountedTwice => (Acks, "acknowledged without enough datacentres"),
        RefusedAfterAppend => (Acks, "refused, but in a log"),
        InSyncInherited => (Reports, "in sync without an entry of the term"),
        IdleKeepsDeadReplica => (Idle, "in sync although silent"),
        IdleKeepsFaultedReplica => (Idle, "in sync although faulted"),
        OlderTermWins => (Reports, "names an earlier leader"),
        LostReportIgnored => (Reports, "nodes disagree"),
        PeriodicReports => (Idle, "idle groups send"),
        DuplicatesInBatch => (Metadata, "two topics share a name"),
        EpochIgnored => (Metadata, "a stale epoch was accepted"),
        DeletionOmitted => (Metadata, "a watch differs"),
        VersionRaisedEarly => (Version, "the version was raised"),
        HoldUnannounced => (Version, "the version was raised past the hold"),
        OldReplicaRemovedEarly => (Moves, "too few voters"),
        // It takes two learners: a growing group keeps an odd number of voters.
        RemoteLearnerPromoted => (Idle, "a remote copy votes"),
        MovesWithoutGain => (Moves, "moves do not end"),
        _ => return None,
    };
    (scenario == Scenario::of(seed)).then_some(words)
}

pub(super) async fn play(run: Run) -> Report {
    let mut this = Topics::new(run);
    match Scenario::of(run.seed) {
        Scenario::Acks => this.play_acks().await,
        Scenario::Idle => this.play_idle().await,
        Scenario::Reports => this.play_reports().await,
        Scenario::Metadata => this.play_metadata().await,
        Scenario::Moves => this.play_moves().await,
        Scenario::Version => this.play_version().await,
    }
    this.until(|this| (Instant::now() < this.calm_from).then(String::new)).await;
    this.settle().await;
    this.check_steady().await;
    this.world.check_reads(this.world.running()).await;
    this.world.end().await
}

/// The datacentres of nodes 1, 2 and so on, one letter each.
#[derive(Clone, Copy, Default)]
struct Datacenters(&'static str);

impl Datacenters {
    fn of(self, node: NodeId) -> &'static str {
        &self.0[node.get() as usize - 1..][..1]
    }
}

struct Topics {
    world: World,
    datacenters: Datacenters,
    disks: Arc<Mutex<Disks>>,
    frames: Arc<Mutex<Frames>>,
    revisions: Revisions,
    writes: JoinSet<clients::Answer>,
    /// The one node that holds the cluster version below that of topics, from its next start on.
    holder: Option<NodeId>,
    /// Whether each step begins a write.
    is_loaded: bool,
    /// Of the topic that clients write to.
    min_in_sync: u8,
    /// The command on which each node's state machines fail, until it restarts.
    poisons: BTreeMap<NodeId, u64>,
    /// Why and since when a replica cannot follow.
    outages: BTreeMap<(GroupId, NodeId), (&'static str, Instant)>,
    /// From when on no election timer runs that a fault has started.
    calm_from: Instant,
}

impl Topics {
    fn new(run: Run) -> Self {
        let mut world = World::new(run);
        world.groups.clear();
        let (dice, options) = (&mut world.dice, &mut world.cluster.options);
        let (disks, frames) = <(Arc<Mutex<Disks>>, Arc<Mutex<Frames>>)>::default();
        let (watched, carried) = (disks.clone(), frames.clone());
        stores::watch(options, run, move |node, event| lock(&watched).note(node, event));
        options.rewrite = Arc::new(move |from, to, frame| lock(&carried).carry(from, to, frame));
        options.weather.jitter = Duration::from_millis(dice.pick(&[0, 0, 10]));
        let (in_sync, balance) = (&mut options.settings.in_sync, &mut options.settings.balance);
        in_sync.lag_entries_max = dice.pick(&[8, 10_000]);
        in_sync.lag_time_max = Duration::from_millis(1_500);
        [balance.interval, balance.leader_delay, balance.replace_after, balance.move_timeout] =
            [1, 1, 3, 6].map(Duration::from_secs);
        let (datacenters, revisions, writes, poisons, outages) = Default::default();
        let (is_loaded, min_in_sync) = (false, 2);
        Self {
            world,
            datacenters,
            disks,
            frames,
            revisions,
            writes,
            holder: None,
            is_loaded,
            min_in_sync,
            poisons,
            outages,
            calm_from: Instant::now(),
        }
    }

    /// Starts the nodes of one of these layouts, except the last `spare` ones.
    fn start_cluster(&mut self, layouts: &[&'static str], spare: usize, groups: &[GroupId]) {
        self.datacenters = Datacenters(self.world.dice.pick(layouts));
        self.world.note("labelled", || self.datacenters.0.to_owned());
        lock(&self.disks).datacenters = self.datacenters;
        let nodes = (self.datacenters.0.len() - spare) as u64;
        for node in first_nodes(nodes) {
            self.world.files.insert(node, NodeFile::new(first_nodes(nodes), groups));
            self.start(node, NodeRemains::default());
        }
    }

    fn start(&mut self, node: NodeId, remains: NodeRemains) {
        let (poison, options) = (self.world.next_number(), &mut self.world.cluster.options);
        options.settings.profile.labels.datacenter = self.datacenters.of(node).to_owned();
        options.settings.hold_version = (self.holder == Some(node)).then_some(WITH_TOPICS - 1);
        options.machine =
            Arc::new(move |_, _| Box::new(Ledger { fails_at: Some(poison), ..Ledger::default() }));
        self.poisons.insert(node, poison);
        self.world.start(node, remains);
        self.revisions.resume(&self.world.node(node).api);
    }

    /// Creates the topic that clients write to, and waits until it is in sync.
    async fn create(&mut self, partitions: u32) {
        let mut spread = Spread::voters(VOTERS);
        if let learners @ 1.. = self.datacenters.0.matches(REMOTE).count() as u8 {
            spread = spread.voters_in(REMOTE, 0).learners_in(REMOTE, learners);
        }
        let spec = TopicSpec::new("orders", "ledger").partitions(partitions).spread(spread);
        let (spec, node) = (spec.min_in_sync(self.min_in_sync), self.any_node().await);
        let topic = self.call("topic created", node.create_topic(spec)).await;
        let topic = topic.expect("a healthy cluster creates a topic");
        for index in 0..partitions {
            let handle = node.partition(&topic, index).expect("the caller has handles at once");
            self.world.add_group(handle.id(), &topic.group_name(index));
        }
        self.until(Self::difference).await;
    }

    async fn any_node(&mut self) -> Node {
        self.world.any_running().started().await.clone()
    }

    /// The running leader with the highest term, and its own view.
    fn leader(&self, group: GroupId) -> Option<(Node, Arc<Leadership>)> {
        let views = self.world.cluster.nodes.iter().filter_map(|node| {
            Some((&node.api, node.api.leadership(group).filter(|led| led.leader == node.id)?))
        });
        views.max_by_key(|(_, led)| led.term).map(|(node, led)| (node.clone(), led))
    }

    /// Lets about a tick pass, and checks what must always hold.
    async fn step(&mut self) {
        if self.is_loaded {
            self.write_any();
        }
        self.world.pass_up_to(200).await;
        self.inspect().await;
    }

    async fn steps(&mut self, millis: u64) {
        let until = Instant::now() + Duration::from_millis(millis);
        while Instant::now() < until {
            self.step().await;
        }
    }

    /// Steps until `obstacle` finds none.
    async fn until(&mut self, obstacle: impl Fn(&Self) -> Option<String>) {
        let until = Instant::now() + CALM;
        while let Some(obstacle) = obstacle(self) {
            assert!(Instant::now() < until, "{obstacle}\n{}", self.world.describe());
            self.step().await;
        }
    }

    /// Steps while an operator's call runs.
    async fn call<T: Debug, E: Debug>(
        &mut self,
        what: &'static str,
        call: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let outcome = tokio::select! {
            biased;
            outcome = call => outcome,
            () = self.steps(CALM.as_millis() as u64) => panic!("{what}: the call does not end"),
        };
        let name = if outcome.is_ok() { what } else { "call failed" };
        self.world.note(name, || format!("{outcome:?}"));
        self.inspect().await;
        outcome
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
