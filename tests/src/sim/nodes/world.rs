//! World: a cluster whose nodes dial each other, their files and disks, and clients that write to ledgers.
//!
//! The workloads in which nodes come and go share it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use polyraft::{
    Applied, Configuration, GroupId, GroupStatus, LogIndex, Node, NodeId, ProposeError,
};
use polyraft_core::split_mix;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::chronicle::Chronicle;
use super::network::Network;
use super::{Report, Run, first_panic};
use crate::harness::ledger::{Outcomes, command, counts};
use crate::harness::memory_node::{
    MemoryCluster, MemoryNode, MemoryOptions, NodeFile, NodeRemains, Threads, settings, spec,
};
use crate::sim::core::Dice;

/// The group that exists before the registry.
pub const FIRST: GroupId = GroupId::new(1);
/// How long a client waits.
pub const DEADLINE: Duration = Duration::from_secs(1);
/// Longest that a healed cluster may take to be whole.
pub const CALM: Duration = Duration::from_secs(90);

/// What clients have written to a group.
#[derive(Default)]
pub struct Written {
    pub name: String,
    pub outcomes: Outcomes,
    /// The entry of each acknowledged number.
    pub indexes: BTreeMap<u64, LogIndex>,
}

type Answer = (GroupId, u64, Result<Applied, ProposeError>);

pub struct World {
    pub run: Run,
    pub dice: Dice,
    pub cluster: MemoryCluster,
    pub network: Rc<RefCell<Network>>,
    pub files: BTreeMap<NodeId, NodeFile>,
    /// The disks of nodes that do not run.
    pub down: BTreeMap<NodeId, NodeRemains>,
    pub groups: BTreeMap<GroupId, Written>,
    writes: JoinSet<Answer>,
    numbers: u64,
    chronicle: Chronicle,
}

impl World {
    /// A world without nodes. Ticks are long, since they are most of what a seed costs.
    pub fn new(run: Run) -> Self {
        let (mut dice, mut options) =
            (Dice::new(run.seed), MemoryOptions::new(Threads::One, run.seed));
        options.settings = settings(Duration::from_millis(100), 2, 10);
        options.bootstraps_by_consent = true;
        options.weather.delay = Duration::from_micros(dice.pick(&[100, 2_000, 20_000]));
        let cluster = MemoryCluster::start(0, options);
        let network = Network::start(cluster.network.clone(), run.sabotage);
        let ((files, down, groups, writes), chronicle) =
            (Default::default(), Chronicle::new(run.is_traced));
        let mut world = Self {
            run,
            dice,
            cluster,
            network,
            files,
            down,
            groups,
            writes,
            numbers: 100,
            chronicle,
        };
        world.add_group(FIRST, spec(FIRST).name());
        world
    }

    /// Clients write to this group from now on.
    pub fn add_group(&mut self, group: GroupId, name: &str) {
        self.groups.insert(group, Written { name: name.to_owned(), ..Written::default() });
    }

    /// Gives nodes 1 to `nodes` a file that lists all of them, and starts them on empty disks.
    pub fn start_first(&mut self, nodes: u64, groups: &[GroupId]) {
        for node in first_nodes(nodes) {
            self.files.insert(node, NodeFile::new(first_nodes(nodes), groups));
            self.start(node, NodeRemains::default());
        }
    }

    /// Counts and traces an event.
    pub fn note(&mut self, what: &'static str, text: impl FnOnce() -> String) {
        self.chronicle.count(what);
        self.chronicle.note(what, || format!("{what}: {}", text()));
    }

    pub fn next_number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    pub fn running(&self) -> Vec<NodeId> {
        self.cluster.nodes.iter().map(|node| node.id).collect()
    }

    pub fn runs(&self, node: NodeId) -> bool {
        self.cluster.nodes.iter().any(|other| other.id == node)
    }

    pub fn node(&self, node: NodeId) -> &MemoryNode {
        self.cluster.node(node.get())
    }

    /// Whether a node runs and stores a replica of a group.
    pub fn stores(&self, node: NodeId, group: GroupId) -> bool {
        self.runs(node)
            && self.node(node).parts.directory.group(group).is_some_and(|it| it.is_stored())
    }

    pub fn any_running(&mut self) -> &MemoryNode {
        &self.cluster.nodes[self.dice.below(self.cluster.nodes.len() as u64) as usize]
    }

    pub fn any_group(&mut self) -> GroupId {
        self.dice.pick(&self.groups.keys().copied().collect::<Vec<_>>())
    }

    /// The nodes that reach no other.
    pub fn cut(&self) -> BTreeSet<NodeId> {
        self.network.borrow().cut.clone()
    }

    /// The nodes whose clients must be served.
    pub fn connected(&self) -> Vec<NodeId> {
        let cut = self.cut();
        self.running().into_iter().filter(|node| !cut.contains(node)).collect()
    }

    /// Returns once every node is ready. Panics if that takes longer than [`CALM`].
    pub async fn wait_ready(&self) {
        let is_ready = |it: &Self| it.cluster.nodes.iter().all(|it| it.api.unready().is_empty());
        assert!(self.wait_for(CALM.as_millis() as u64, is_ready).await, "{}", self.describe());
    }

    /// Returns node 1, once every node is ready and has the registry.
    pub async fn bootstrap_registry(&mut self) -> Node {
        // The first change does it.
        let api = self.node(NodeId::new(1)).started().await.clone();
        while api.resume_balancing().await.is_err() {
            self.pass(1_000).await;
        }
        let is_ready = |world: &World| {
            let mut nodes = world.cluster.nodes.iter().map(|node| &node.api);
            nodes.all(|api| {
                api.unready().is_empty() && api.has_registry() && api.open_changes() == 0
            })
        };
        assert!(self.wait_for(CALM.as_millis() as u64, is_ready).await, "{}", self.describe());
        self.pass(3_000).await;
        api
    }

    pub fn set_cut(&mut self, cut: impl IntoIterator<Item = NodeId>) {
        let cut = cut.into_iter().collect();
        self.note("cut", || format!("{cut:?}"));
        let mut network = self.network.borrow_mut();
        network.cut = cut;
        network.dial();
    }

    /// Begins the start of a node, with its file.
    pub fn start(&mut self, node: NodeId, remains: NodeRemains) {
        let file = self.files[&node].clone();
        self.note("started", || format!("{node} on data {} with {file:?}", remains.data));
        self.cluster.start_unmet(node, remains, &file);
        self.network.borrow_mut().started(self.node(node).endpoint.clone());
    }

    /// Ends a node at once, and returns its disks.
    pub async fn crash(&mut self, node: NodeId) -> NodeRemains {
        self.note("crashed", || node.to_string());
        self.network.borrow_mut().stopped(node);
        self.cluster.crash_node(node.get()).await
    }

    pub async fn restart(&mut self, node: NodeId) {
        let remains = self.crash(node).await;
        self.start(node, remains);
    }

    /// Begins a write through a node, if that has started and knows the group. Keys are scattered.
    pub fn write(&mut self, node: NodeId, group: GroupId) {
        let (number, node) = (split_mix::mix(self.next_number()), self.node(node));
        if let Some(handle) =
            node.api.group(&self.groups[&group].name).filter(|_| node.has_started())
        {
            let handle = handle.with_deadline(DEADLINE);
            self.writes
                .spawn(async move { (group, number, handle.propose(command(number)).await) });
        }
    }

    /// Begins a write to each group through each connected node, and returns their number.
    pub fn write_everywhere(&mut self) -> usize {
        let (nodes, groups) = (self.connected(), Vec::from_iter(self.groups.keys().copied()));
        for node in &nodes {
            groups.iter().for_each(|group| self.write(*node, *group));
        }
        nodes.len() * groups.len()
    }

    /// Waits for all writes.
    pub async fn finish_writes(&mut self) {
        while let Some(answer) = self.writes.join_next().await {
            self.answered(answer.expect("clients do not panic"));
        }
    }

    fn answered(&mut self, (group, number, outcome): Answer) {
        let what = if outcome.is_ok() { "acknowledged" } else { "not acknowledged" };
        self.note(what, || format!("g{group} {number}: {outcome:?}"));
        if let Some(written) = self.groups.get_mut(&group) {
            written.outcomes.note(number, &outcome);
            written.indexes.extend(outcome.ok().map(|applied| (number, applied.index)));
        }
    }

    /// Lets time pass. The run ends if an actor has panicked, or if a partition does not hold.
    pub async fn pass(&mut self, millis: u64) {
        sleep(Duration::from_millis(millis)).await;
        while let Some(answer) = self.writes.try_join_next() {
            self.answered(answer.expect("clients do not panic"));
        }
        assert_eq!(first_panic(), None);
        for node in self.cut().into_iter().filter(|node| self.runs(*node)) {
            let links = self.node(node).api.links();
            assert!(
                links.iter().all(|link| !link.connected),
                "a node that is cut off has {links:?}"
            );
        }
    }

    /// The same for a random time.
    pub async fn pass_up_to(&mut self, millis: u64) {
        let millis = 1 + self.dice.below(millis);
        self.pass(millis).await;
    }

    /// Waits for the moment at which `is_so` holds; false if it does not come within `millis`.
    pub async fn wait_for(&self, millis: u64, is_so: impl Fn(&Self) -> bool) -> bool {
        let until = Instant::now() + Duration::from_millis(millis);
        while !is_so(self) && Instant::now() < until {
            sleep(Duration::from_millis(4)).await;
        }
        is_so(self)
    }

    /// Checks a linearizable read through a node against all writes, which must have ended.
    ///
    /// # Errors
    /// Why the node does not answer.
    pub async fn check_read(&self, node: NodeId, group: GroupId) -> Result<(), String> {
        let written = &self.groups[&group];
        let handle = self.node(node).started().await.group(&written.name).ok_or("it is unknown")?;
        let state = handle.with_deadline(DEADLINE).read(Bytes::new()).await;
        written.outcomes.check(&counts(&state.map_err(|error| error.to_string())?));
        Ok(())
    }

    /// Each of these nodes reads all that was acknowledged, in every group.
    pub async fn check_reads(&mut self, nodes: Vec<NodeId>) {
        self.finish_writes().await;
        for (node, group) in nodes.iter().flat_map(|n| self.groups.keys().map(move |g| (*n, *g))) {
            let until = Instant::now() + CALM;
            while let Err(why) = self.check_read(node, group).await {
                assert!(
                    Instant::now() < until,
                    "n{node} cannot read g{group}: {why}\n{}",
                    self.describe()
                );
                sleep(DEADLINE).await;
            }
        }
    }

    /// A line for each node, and each of its replicas.
    pub fn describe(&self) -> String {
        let mut lines = Vec::new();
        for MemoryNode { id, api, parts, .. } in &self.cluster.nodes {
            lines.push(format!(
                "n{id} on {} knows {:?}: {:?}",
                parts.data,
                parts.peers(),
                api.unready()
            ));
            for status in api.status().groups {
                let GroupStatus { name, replica, role, health, last, .. } = &status;
                let Configuration { voters, learners, .. } = &*status.configuration;
                lines.push(format!(
                    "  {name} {replica} {role:?} {health:?} {last} {voters:?} {learners:?}"
                ));
            }
        }
        lines.join("\n")
    }

    /// Ends a run that has passed.
    pub async fn end(self) -> Report {
        self.cluster.stop().await;
        Report {
            hash: self.chronicle.hash(),
            counts: self.chronicle.counts().clone(),
            ..Report::default()
        }
    }
}

/// Nodes 1 to `count`.
pub fn first_nodes(count: u64) -> impl Iterator<Item = NodeId> {
    (1..=count).map(NodeId::new)
}
