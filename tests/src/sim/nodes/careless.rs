//! Workload: clusters that change in careless hands.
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
//! The operator loses a disk only when
//! `cluster check` or `/readyz` allows it, and forces nothing.
//! Not here: actors that die, damaged logs (`members`).

mod operator;

use std::collections::{BTreeMap, BTreeSet};

use polyraft::{GroupHealth, GroupId, Member, Node, NodeId, ReplicaId};
use polyraft_core::cluster::fence::{Fences, NodeFence};
use tokio::time::{Instant, sleep};

use super::world::{CALM, DEADLINE, FIRST, World, first_nodes};
use super::{Report, Run, Sabotage};
use crate::harness::memory_node::{MemoryNode, NodeFile, NodeRemains};

/// Nodes that there may be.
const NODES_MAX: u64 = 6;
/// Steps of the operator.
const STEPS: u64 = 16;

pub(super) async fn play(run: Run) -> Report {
    let mut this = Careless::grown(run).await;
    for _ in 0..STEPS {
        this.act().await;
        this.pause().await;
    }
    this.heal().await;
    this.world.check_reads(this.world.running()).await;
    this.world.end().await
}

/// Bootstraps the registry as the binary does: at the start if its file lists other nodes, else at the first change.
async fn bootstrap_registry(node: Node) {
    while !node.parts().is_stopping() && node.found_registry().await.is_err() {
        sleep(DEADLINE).await;
    }
}

struct Careless {
    world: World,
    /// Nodes that were added, and not started.
    unstarted: BTreeSet<NodeId>,
    backups: BTreeMap<NodeId, NodeRemains>,
    /// Nodes that were given an older state of this data.
    stale: BTreeMap<NodeId, u64>,
    /// Each of those with a node that knew its later state, and still has that disk. GUARANTEES.md: no other can tell.
    witnesses: BTreeSet<(NodeId, NodeId)>,
    /// Nodes that were given this directory, which the cluster had replaced. It is refused until it is emptied.
    replaced: BTreeMap<NodeId, u64>,
    /// Blank nodes that list nobody, and that no member has called in time. GUARANTEES.md: what they acknowledge is lost.
    beside: BTreeSet<NodeId>,
    /// Nodes that were removed as dead.
    dead: BTreeSet<NodeId>,
    /// Replicas whose disks were replaced.
    lost: BTreeSet<(GroupId, ReplicaId)>,
    /// Groups that have had three voters with data since.
    redundant: BTreeSet<GroupId>,
}

impl Careless {
    /// A cluster that has grown to three nodes or more.
    async fn grown(run: Run) -> Self {
        let (unstarted, backups, stale, witnesses, replaced) = Default::default();
        let (world, (beside, dead, lost, redundant)) = (World::new(run), Default::default());
        let mut this = Self {
            world,
            unstarted,
            backups,
            stale,
            witnesses,
            replaced,
            beside,
            dead,
            lost,
            redundant,
        };
        let first = this.world.dice.pick(&[1, 3]);
        for node in first_nodes(first) {
            this.world.files.insert(node, NodeFile::new(first_nodes(first), &[FIRST]));
            this.start(node, NodeRemains::default()).await;
        }
        this.beside.clear();
        this.wait_for_all().await;
        bootstrap_registry(this.world.cluster.nodes[0].api.clone()).await;
        this.wait_for_all().await;
        for _ in first..3 + this.world.dice.below(2) {
            this.add_node(true).await;
            this.wait_for_all().await;
        }
        this
    }

    fn any_node(&mut self) -> Node {
        let mut nodes = self.world.running();
        nodes.retain(|node| !self.beside.contains(node));
        assert!(!nodes.is_empty(), "the operator has left no node running");
        let node = self.world.dice.pick(&nodes);
        self.world.node(node).api.clone()
    }

    /// Starts a node as the binary does: an older copy is set aside.
    async fn start(&mut self, node: NodeId, remains: NodeRemains) {
        if self.world.run.is(Sabotage::FencesForgotten) {
            remains.records.lock().fences = Fences::default();
        }
        let remains = remains.set_aside(self.world.next_number()).unwrap_or(remains);
        self.world.start(node, remains);
        let (started, cut) = (self.world.node(node), self.world.cut());
        let lists_others = self.world.files[&node].nodes.len() > 1;
        let is_blank =
            !started.parts.cluster.map().has_registry() && started.status(FIRST).is_none();
        let calls = |other: &MemoryNode| {
            !cut.contains(&other.id)
                && other.api.fenced().is_none()
                && other.endpoint.has_groups()
                && other.parts.peers().contains(&node)
        };
        if is_blank
            && !lists_others
            && (cut.contains(&node) || !self.world.cluster.nodes.iter().any(calls))
        {
            self.beside.insert(node);
        }
        let api = started.started().await;
        if lists_others {
            actix::spawn(bootstrap_registry(api.clone()));
        }
    }

    async fn stop(&mut self, node: NodeId) -> NodeRemains {
        self.judge();
        self.world.crash(node).await
    }

    /// Stops a node whose disk is taken away. Its voters may leave their groups before others come.
    async fn lose(&mut self, node: NodeId) -> NodeRemains {
        let groups = self.world.node(node).parts.directory.groups();
        let remains = self.stop(node).await;
        self.lost.extend(groups.iter().map(|(group, cell)| (*group, cell.status().replica)));
        self.redundant.clear();
        self.witnesses.retain(|(stale, witness)| *stale != node && *witness != node);
        remains
    }

    async fn restart(&mut self, node: NodeId) {
        if self.world.runs(node) {
            let remains = self.stop(node).await;
            self.start(node, remains).await;
        }
    }

    /// Whether every other node that has data is linked to this one, and has it in its records.
    fn is_known_to_all(&self, node: NodeId) -> bool {
        let own = self.world.node(node);
        let links = own.api.links();
        let knows = |other: &MemoryNode| {
            let seen = other.remains.records.lock().known.get(&node).copied();
            seen.is_some_and(|seen| seen.mark == own.endpoint.hello.mark)
                && links.iter().any(|link| link.peer == other.id && link.connected)
        };
        self.world.down.is_empty()
            && self.world.cluster.nodes.iter().filter(|n| n.id != node).all(knows)
    }

    /// The last record of a node's journal that all others have heard of.
    fn reported_of(&self, node: NodeId) -> u64 {
        let others = self.world.cluster.nodes.iter().filter(|other| other.id != node);
        let heard = others.map(|other| other.remains.records.lock().known[&node].sequence);
        heard.min().unwrap_or(0)
    }

    /// Clients write, and a while passes.
    async fn pause(&mut self) {
        for _ in 0..self.world.dice.below(5) {
            let (group, node) = (self.world.any_group(), self.any_node().id());
            self.world.write(node, group);
        }
        self.world.finish_writes().await;
        self.world.pass_up_to(1_500).await;
        self.judge();
        self.give_removed_away().await;
    }

    /// What must hold at any moment.
    fn judge(&mut self) {
        for node in self.world.cluster.nodes.iter().filter(|node| !self.beside.contains(&node.id)) {
            if self.stale.get(&node.id) == Some(&node.parts.data) {
                let network = self.world.network.borrow();
                let mut met = network.admitted.intersection(&self.witnesses);
                let met = met.find(|(stale, _)| *stale == node.id);
                assert_eq!(met, None, "node {} was let in with stale data", node.id);
                continue;
            }
            let led = self.world.groups.keys().filter_map(|group| node.status(*group));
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
                assert!(
                    !has_shrunk,
                    "group {group} has {voters} voters\n{}",
                    self.world.describe()
                );
            }
        }
    }

    /// Starts and reaches every node, and does what the messages of fenced nodes say.
    async fn heal(&mut self) {
        self.world.set_cut(None);
        while let Some((node, remains)) = self.world.down.pop_first() {
            self.start(node, remains).await;
        }
        for (node, data) in std::mem::take(&mut self.replaced) {
            if self.world.runs(node) && self.world.node(node).parts.data == data {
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
            assert!(Instant::now() < until, "never whole: {lack}\n{}", self.world.describe());
            self.world.pass(500).await;
            self.judge();
            self.give_removed_away().await;
            if Instant::now() + CALM * 2 / 3 > until {
                self.wipe_outsiders().await;
            }
            let fenced = |node: &MemoryNode| Some((node.id, node.parts.fencing.of_node()?));
            for (node, fence) in
                self.world.cluster.nodes.iter().filter_map(fenced).collect::<Vec<_>>()
            {
                self.world.note("fenced", || format!("{node}: {fence:?}"));
                match fence {
                    NodeFence::OlderCopy { .. } | NodeFence::GivenUp { .. } => {
                        self.restart(node).await
                    }
                    NodeFence::FoundedBeside { .. } => {
                        assert!(
                            self.beside.contains(&node),
                            "node {node} bootstrapped a second cluster"
                        );
                        self.wipe(node).await;
                    }
                }
            }
        }
    }

    async fn lack(&mut self) -> Option<String> {
        let health = self.any_node().health().await;
        // A node whose addition went unanswered may be no member.
        let unknown = self.world.cluster.nodes.iter().map(|node| node.id);
        let unknown: Vec<NodeId> = unknown.filter(|id| !health.nodes.contains_key(id)).collect();
        if let (Some(node), true) = (unknown.first(), health.is_confirmed) {
            self.stop(*node).await;
        }
        let open = health.registry.as_ref().map_or(0, |registry| registry.open_changes());
        if open > 0 {
            return Some(format!("{open} changes are open"));
        }
        for node in &self.world.cluster.nodes {
            if let Some(why) = node.api.unready().first() {
                return Some(format!("node {}: {why}", node.id));
            }
            if node.parts.cluster.map().has_registry() {
                self.beside.remove(&node.id);
            }
        }
        let is_short = |group: &&GroupHealth| group.live != group.asked;
        let short = health.groups.values().find(is_short).map(|group| format!("{group:?}"));
        short.or_else(|| self.beside.first().map(|node| format!("node {node} serves apart")))
    }
}
