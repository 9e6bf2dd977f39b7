//! The simulator's fourth depth: clusters that change in careless hands, from one seed.
//!
//! ```text
//! seed → a cluster of one or three nodes grows, and no file is corrected
//!      → nodes are added and never started; groups are moved to them; any node is removed, as dead or not
//!      → disks are replaced: by empty ones, older copies and snapshots of running nodes, started any number of times
//!      → nodes are stopped and cut off; clients write through every node, ready or not
//!      → at every step: stale data is linked to no node that has seen better, and no group gives up a voter with data to have fewer than three
//! then: every node is started and reached; all are ready, and each reads what was acknowledged
//! ```
//!
//! Nodes are made of production's actors, on one thread with virtual time. The operator loses a disk only when
//! `cluster check` or `/readyz` allows it, and forces nothing.
//! Not here: actors that die, damaged logs ([`crate::sim::nodes::members`]).

mod network;
mod operator;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use polyraft_actors::control::{readiness, registry_client, survey};
use polyraft_actors::node::node_parts::NodeParts;
use polyraft_core::cluster::fence::{Fences, NodeFence};
use polyraft_core::entry::Member;
use polyraft_core::ids::{GroupId, NodeId, ReplicaId};
use polyraft_core::proposals::batch::Unit;
use polyraft_core::proposals::priority::Priority;
use polyraft_core::wire::message::Freshness;
use tokio::time::{Instant, sleep};

use crate::harness::ledger::{Outcomes, command, counts};
use crate::harness::memory_node::{
    MemoryCluster, MemoryNode, MemoryOptions, NodeRemains, Threads, settings, simulate,
};
use crate::sim::core::Dice;
use crate::sim::nodes::faults::Counts;
use network::Network;

/// The group that every file names.
const FIRST: GroupId = GroupId::new(1);
/// Nodes that there may be.
const NODES_MAX: u64 = 6;
/// Steps of the operator.
const STEPS: u64 = 16;
/// How long a client waits.
const PATIENCE: Duration = Duration::from_secs(1);
/// Longest that a healed cluster may take to be whole.
const CALM: Duration = Duration::from_secs(90);

/// A guard that is broken on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sabotage {
    /// Peers compare only how often a directory was started.
    StartsOnlyCounted,
    /// Peers do not compare where a directory's journal ended.
    RecordsNotCompared,
    /// A node does not hear those that call it and are not its peers.
    CallersUnheard,
    /// Removals and moves are made whatever the risks.
    ChangesUnchecked,
    /// A node is ready before its replicas vote.
    ReadyAtOnce,
    /// A leader gives up voters for nodes that do not run.
    VotersNotKept,
    /// A fence is not written down.
    FencesForgotten,
}

impl Sabotage {
    /// All of them.
    pub const ALL: [Self; 7] = [
        Self::StartsOnlyCounted,
        Self::RecordsNotCompared,
        Self::CallersUnheard,
        Self::ChangesUnchecked,
        Self::ReadyAtOnce,
        Self::VotersNotKept,
        Self::FencesForgotten,
    ];
}

/// Runs one seed, perhaps with a broken guard; returns how much happened.
///
/// # Errors
/// Something acknowledged is lost, the cluster is never whole again, or something panicked.
pub fn run(seed: u64, sabotage: Option<Sabotage>, is_traced: bool) -> Result<Counts, String> {
    let play = async {
        let (began, mut world) = (Instant::now(), World::found(seed, sabotage, is_traced).await);
        for _ in 0..STEPS {
            world.act().await;
            world.pause().await;
        }
        world.heal().await;
        world.check().await;
        world.counts.add("simulated seconds", began.elapsed().as_secs());
        world.cluster.stop().await;
        world.counts
    };
    catch_unwind(AssertUnwindSafe(|| simulate(play))).map_err(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        text.unwrap_or_else(|| "a panic of an unknown kind".to_owned())
    })
}

/// Founds the registry as the binary does: at the start if its file lists other nodes, else at the first change.
async fn found_registry(parts: Arc<NodeParts>) {
    while !parts.is_stopping() && registry_client::bootstrap_early(&parts).await.is_err() {
        sleep(PATIENCE).await;
    }
}

struct World {
    dice: Dice,
    cluster: MemoryCluster,
    network: Rc<RefCell<Network>>,
    /// The nodes that each node's file lists.
    files: BTreeMap<NodeId, Vec<NodeId>>,
    /// Nodes that were added, and not started.
    unstarted: BTreeSet<NodeId>,
    down: BTreeMap<NodeId, NodeRemains>,
    backups: BTreeMap<NodeId, NodeRemains>,
    /// Nodes that were given an older state of this data.
    stale: BTreeMap<NodeId, u64>,
    /// Each of those with a node that knew its later state, and still has that disk. GUARANTEES.md: no other can tell.
    witnesses: BTreeSet<(NodeId, NodeId)>,
    /// Nodes that were given this directory, which the cluster had replaced. It is refused until it is emptied.
    replaced: BTreeMap<NodeId, u64>,
    /// Blank nodes that list nobody, and that no member has called in time. GUARANTEES.md: what they acknowledge is lost.
    beside: BTreeSet<NodeId>,
    groups: BTreeMap<GroupId, (String, Outcomes)>,
    /// Nodes that were removed as dead.
    dead: BTreeSet<NodeId>,
    /// Replicas whose disks were replaced.
    lost: BTreeSet<(GroupId, ReplicaId)>,
    /// Groups that have had three voters with data since.
    redundant: BTreeSet<GroupId>,
    numbers: u64,
    sabotage: Option<Sabotage>,
    counts: Counts,
    is_traced: bool,
}

impl World {
    /// A cluster that has grown to three nodes or more.
    async fn found(seed: u64, sabotage: Option<Sabotage>, is_traced: bool) -> Self {
        let (mut dice, mut options) = (Dice::new(seed), MemoryOptions::new(Threads::One, seed));
        options.settings = settings(Duration::from_millis(100), 2, 10);
        options.founds_by_consent = true;
        options.weather.delay = Duration::from_micros(dice.pick(&[100, 2_000, 20_000]));
        let first: Vec<NodeId> = (1..=dice.pick(&[1, 3])).map(NodeId::new).collect();
        let cluster = MemoryCluster::start(0, options);
        let (unstarted, down, backups, stale, beside, redundant, counts) = Default::default();
        let mut world = Self {
            dice,
            network: Network::start(cluster.network.clone(), sabotage),
            cluster,
            files: first.iter().map(|node| (*node, first.clone())).collect(),
            unstarted,
            down,
            backups,
            stale,
            witnesses: BTreeSet::new(),
            replaced: BTreeMap::new(),
            beside,
            groups: [(FIRST, (format!("group-{FIRST}"), Outcomes::default()))].into(),
            dead: BTreeSet::new(),
            lost: BTreeSet::new(),
            redundant,
            numbers: 100,
            sabotage,
            counts,
            is_traced,
        };
        for node in first {
            world.start(node, NodeRemains::default()).await;
        }
        world.beside.clear();
        world.wait_for_all().await;
        found_registry(world.cluster.nodes[0].parts.clone()).await;
        world.wait_for_all().await;
        for _ in world.files.len() as u64..3 + world.dice.below(2) {
            world.add_node(true).await;
            world.wait_for_all().await;
        }
        world
    }

    fn note(&mut self, what: &'static str, text: impl FnOnce() -> String) {
        self.counts.add(what, 1);
        if self.is_traced {
            println!("{what}: {}", text());
        }
    }

    fn next_number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    fn runs(&self, node: NodeId) -> bool {
        self.cluster.nodes.iter().any(|other| other.id == node)
    }

    fn any_node(&mut self) -> Arc<NodeParts> {
        let nodes = self.cluster.nodes.iter().filter(|node| !self.beside.contains(&node.id));
        let nodes: Vec<&MemoryNode> = nodes.collect();
        let node = nodes.get(self.dice.below(nodes.len().max(1) as u64) as usize);
        node.expect("the operator has left a node running").parts.clone()
    }

    fn any_group(&mut self) -> GroupId {
        let at = self.dice.below(self.groups.len() as u64) as usize;
        *self.groups.keys().nth(at).expect("there is always one")
    }

    fn set_cut(&mut self, cut: Option<NodeId>) {
        self.note("cut", || format!("{cut:?}"));
        let mut network = self.network.borrow_mut();
        network.cut = cut;
        network.dial();
    }

    /// Starts a node as the binary does: an older copy is set aside, and a blank node asks for its file's group.
    async fn start(&mut self, node: NodeId, remains: NodeRemains) {
        if self.sabotage == Some(Sabotage::FencesForgotten) {
            remains.records.lock().fences = Fences::default();
        }
        let remains = remains.set_aside(self.next_number()).unwrap_or(remains);
        self.note("started", || format!("{node} on data {}", remains.data));
        self.cluster.start_unmet(node, remains, &self.files[&node]);
        let started = self.cluster.node(node.get());
        self.network.borrow_mut().started(started.endpoint.clone());
        if self.files[&node].len() > 2 {
            actix::spawn(found_registry(started.parts.clone()));
        }
        if started.parts.cluster.map().has_registry() || started.status(FIRST).is_some() {
            return;
        }
        started.create_group(FIRST, &self.files[&node]).await.expect("a healthy disk");
        if self.files[&node] == [node] {
            let is_cut = self.network.borrow().cut == Some(node);
            let calls = |other: &MemoryNode| {
                self.network.borrow().cut != Some(other.id)
                    && other.parts.fencing.of_node().is_none()
                    && other.endpoint.has_groups()
                    && other.parts.peers().contains(&node)
            };
            if is_cut || !self.cluster.nodes.iter().any(calls) {
                self.beside.insert(node);
            }
            // The binary listens before it serves.
            sleep(polyraft_core::cluster::bootstrap::LISTEN).await;
        }
    }

    async fn stop(&mut self, node: NodeId) -> NodeRemains {
        self.judge();
        self.network.borrow_mut().stopped(node);
        self.cluster.crash_node(node.get()).await
    }

    /// Stops a node whose disk is taken away. Its voters may leave their groups before others come.
    async fn lose(&mut self, node: NodeId) -> NodeRemains {
        let groups = self.cluster.node(node.get()).parts.directory.groups();
        let remains = self.stop(node).await;
        self.lost.extend(groups.iter().map(|(group, cell)| (*group, cell.status().replica)));
        self.redundant.clear();
        self.witnesses.retain(|(stale, witness)| *stale != node && *witness != node);
        remains
    }

    async fn restart(&mut self, node: NodeId) {
        if self.runs(node) {
            let remains = self.stop(node).await;
            self.start(node, remains).await;
        }
    }

    /// Whether every other node that has data is linked to this one, and has it in its records.
    fn is_known_to_all(&self, node: NodeId) -> bool {
        let own = self.cluster.node(node.get());
        let links = own.parts.transport.link_status();
        let knows = |other: &MemoryNode| {
            let seen = other.remains.records.lock().known.get(&node).copied();
            seen.is_some_and(|seen| seen.mark == own.endpoint.hello.mark)
                && links.iter().any(|link| link.peer == other.id && link.connected)
        };
        self.down.is_empty() && self.cluster.nodes.iter().filter(|n| n.id != node).all(knows)
    }

    /// The last record of a node's journal that all others have heard of.
    fn reported_of(&self, node: NodeId) -> u64 {
        let others = self.cluster.nodes.iter().filter(|other| other.id != node);
        let heard = others.map(|other| other.remains.records.lock().known[&node].sequence);
        heard.min().unwrap_or(0)
    }

    /// Clients write, and a while passes.
    async fn pause(&mut self) {
        let mut writes = Vec::new();
        for _ in 0..self.dice.below(5) {
            let (group, node, number) =
                (self.any_group(), self.any_node().node, self.next_number());
            let Some(handle) = self.cluster.node(node.get()).any_group(&self.groups[&group].0)
            else {
                continue;
            };
            let unit = Unit { atomic: false, commands: vec![command(number)] };
            writes.push(actix::spawn(async move {
                (group, number, handle.propose(unit, PATIENCE, None, Priority::Normal).await)
            }));
        }
        for write in writes {
            let (group, number, outcome) = write.await.expect("every write is answered");
            self.counts.add(if outcome.is_ok() { "acknowledged" } else { "not acknowledged" }, 1);
            self.groups.get_mut(&group).expect("it was just picked").1.note(number, &outcome);
        }
        sleep(Duration::from_millis(1 + self.dice.below(1_500))).await;
        self.judge();
        self.give_removed_away().await;
    }

    /// What must hold at any moment.
    fn judge(&mut self) {
        for node in self.cluster.nodes.iter().filter(|node| !self.beside.contains(&node.id)) {
            if self.stale.get(&node.id) == Some(&node.parts.data) {
                let network = self.network.borrow();
                let mut met = network.admitted.intersection(&self.witnesses);
                let met = met.find(|(stale, _)| *stale == node.id);
                assert_eq!(met, None, "node {} was let in with stale data", node.id);
                continue;
            }
            let led = self.groups.keys().filter_map(|group| node.status(*group));
            for status in led.filter(|status| status.leader == Some(node.id)) {
                let (group, voters) = (status.group, status.configuration.voters.len());
                let is_alive = |member: &Member| {
                    !self.dead.contains(&member.node)
                        && !self.lost.contains(&(group, member.replica))
                };
                if voters >= 3
                    && status.configuration.members.iter().all(is_alive)
                    && status.configuration.voters_outgoing.is_empty()
                {
                    self.redundant.insert(group);
                }
                let has_shrunk = voters < 3 && self.redundant.contains(&group);
                assert!(!has_shrunk, "group {group} has {voters} voters\n{}", self.describe());
            }
        }
    }

    /// Starts and reaches every node, and does what the messages of fenced nodes say.
    async fn heal(&mut self) {
        self.set_cut(None);
        while let Some((node, remains)) = self.down.pop_first() {
            self.start(node, remains).await;
        }
        for (node, data) in std::mem::take(&mut self.replaced) {
            if self.runs(node) && self.cluster.node(node.get()).parts.data == data {
                self.wipe(node).await;
            }
        }
        while let Some(node) = self.unstarted.pop_first() {
            self.start(node, NodeRemains::default()).await;
        }
        self.wait_for_all().await;
    }

    /// Until every member is ready, and every group has its replicas.
    async fn wait_for_all(&mut self) {
        let until = Instant::now() + CALM;
        while let Some(lack) = self.lack().await {
            assert!(Instant::now() < until, "never whole: {lack}\n{}", self.describe());
            sleep(Duration::from_millis(500)).await;
            self.judge();
            self.give_removed_away().await;
            if Instant::now() + CALM * 2 / 3 > until {
                self.wipe_outsiders().await;
            }
            let fenced = |node: &MemoryNode| Some((node.id, node.parts.fencing.of_node()?));
            for (node, fence) in self.cluster.nodes.iter().filter_map(fenced).collect::<Vec<_>>() {
                self.note("fenced", || format!("{node}: {fence:?}"));
                match fence {
                    NodeFence::OlderCopy { .. } => self.restart(node).await,
                    NodeFence::FoundedBeside { .. } => {
                        assert!(
                            self.beside.contains(&node),
                            "node {node} founded a second cluster"
                        );
                        self.wipe(node).await;
                    }
                }
            }
        }
    }

    async fn lack(&mut self) -> Option<String> {
        let health = survey::survey(&self.any_node()).await;
        // A node whose addition went unanswered may be no member.
        let strangers = self.cluster.nodes.iter().map(|node| node.id);
        let strangers: Vec<NodeId> =
            strangers.filter(|id| !health.nodes.contains_key(id)).collect();
        if let (Some(node), true) = (strangers.first(), health.is_confirmed) {
            self.stop(*node).await;
        }
        let open = health.registry.as_ref().map_or(0, |registry| registry.open_changes());
        if open > 0 {
            return Some(format!("{open} changes are open"));
        }
        for node in &self.cluster.nodes {
            if let Some(why) = readiness::unready(&node.parts).first() {
                return Some(format!("node {}: {why}", node.id));
            }
            if node.parts.cluster.map().has_registry() {
                self.beside.remove(&node.id);
            }
        }
        let is_short =
            |group: &&polyraft_core::cluster::health::GroupHealth| group.live != group.asked;
        let short = health.groups.values().find(is_short).map(|group| format!("{group:?}"));
        short.or_else(|| self.beside.first().map(|node| format!("node {node} serves apart")))
    }

    /// Every node reads all that was acknowledged.
    async fn check(&self) {
        for (node, (name, outcomes)) in self
            .cluster
            .nodes
            .iter()
            .flat_map(|node| self.groups.values().map(move |group| (node, group)))
        {
            let until = Instant::now() + CALM;
            let state = loop {
                let read = match node.any_group(name) {
                    Some(group) => group
                        .read(Vec::new().into(), Freshness::Latest, PATIENCE)
                        .await
                        .map_err(|e| e.to_string()),
                    None => Err("it is unknown".to_owned()),
                };
                match read {
                    Ok(state) => break state,
                    Err(why) => assert!(
                        Instant::now() < until,
                        "node {} cannot read {name}: {why}",
                        node.id
                    ),
                }
                sleep(PATIENCE).await;
            };
            outcomes.check(&counts(&state));
        }
    }

    /// A line for each node, and each of its replicas.
    fn describe(&self) -> String {
        let mut lines = Vec::new();
        for node in &self.cluster.nodes {
            let (id, peers, why) = (node.id, node.parts.peers(), readiness::unready(&node.parts));
            lines.push(format!("n{id} on {} knows {peers:?}: {why:?}", node.parts.data));
            for status in node.parts.directory.groups().iter().map(|(_, cell)| cell.status()) {
                let (name, replica, role) = (&status.name, status.replica, status.role);
                let (voters, learners) =
                    (&status.configuration.voters, &status.configuration.learners);
                lines.push(format!(
                    "  {name} {replica} {role:?} {} {voters:?} {learners:?}",
                    status.last
                ));
            }
        }
        lines.join("\n")
    }
}
