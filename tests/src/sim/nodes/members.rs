//! The simulator's third depth: clusters whose nodes and groups change, from one seed.
//!
//! ```text
//! seed → wishes told to the registry: nodes added, removed, drained; groups added, moved, removed
//!      → faults: actors killed, nodes cut off, crashed and started again
//!      → writes to every group, through any node that has a replica
//!      → losses: a node comes back with an empty disk, while every group keeps most of its replicas
//!      → at every step: what is deleted is retired; retired replicas neither lead nor vote
//! then: heal everything; every wish is carried out, and every group has what was acknowledged
//! then: a node comes back with an empty disk, and gets new replicas of its groups by itself
//! then: a replica finds its log damaged, and is replaced
//! ```
//!
//! Nodes are made of production's actors, on one thread with virtual time.

mod judge;
mod stores;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use polyraft_actors::control::registry_client;
use polyraft_actors::directory::GroupCell;
use polyraft_actors::group::log_share::LogShare;
use polyraft_actors::messages::supervisor::RemoveGroup;
use polyraft_actors::runtime::guard::{Kill, KillMode};
use polyraft_actors::runtime::mailbox::ActorKind;
use polyraft_actors::supervisor::actor_target::{ActorTarget, Disturbance};
use polyraft_core::cluster::registry::{
    Command, NodeRecord, NodeState, Placement, REGISTRY_GROUP, Registry, RegistryError,
    ReplicaState,
};
use polyraft_core::entry::Configuration;
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::raft::compaction::Retention;
use polyraft_core::status::Health;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::harness::actor_kill::{self, KINDS};
use crate::harness::ledger::{Outcomes, command, counts};
use crate::harness::memory_node::{
    MemoryCluster, MemoryNode, MemoryOptions, NodeRemains, Threads, propose, settings, simulate,
    wait_until,
};
use crate::harness::store_faults::{Step, StoreFault};
use crate::sim::core::Dice;
use crate::sim::nodes::faults::Counts;
use judge::Judge;
pub(crate) use stores::PiecewiseState;
pub use stores::Sabotage;
use stores::Stores;

/// The group that exists before the registry.
const FIRST: GroupId = GroupId::new(1);
/// Nodes that there may be, one after the other.
const NODES_MAX: u64 = 7;
/// Steps with wishes and faults.
const STEPS: u64 = 40;
/// Steps after data was lost.
const STEPS_AFTER_LOSS: u64 = 10;
/// Durably applied entries in a leader's log with a budget of 1 KiB, of which an entry takes 40 bytes at least.
const LOG_ENTRIES_MAX: u64 = 40;
/// How long a client waits.
const PATIENCE: Duration = Duration::from_secs(3);
/// How long a write has the cluster to itself before the next one begins.
const HEAD_START: Duration = Duration::from_millis(100);
/// Longest that a healed cluster may take to carry out every wish.
const CALM: Duration = Duration::from_secs(60);

/// Runs one seed; returns how much happened.
///
/// # Errors
/// Something acknowledged is lost, a wish is never carried out, or something panicked.
pub fn run(seed: u64, is_traced: bool) -> Result<Counts, String> {
    run_sabotaged(seed, None, is_traced)
}

/// The same with something broken on purpose.
///
/// # Errors
/// What was noticed.
pub fn run_sabotaged(
    seed: u64,
    sabotage: Option<Sabotage>,
    is_traced: bool,
) -> Result<Counts, String> {
    let run = || play(seed, sabotage, is_traced);
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        text.unwrap_or_else(|| "a panic of an unknown kind".to_owned())
    })
}

fn play(seed: u64, sabotage: Option<Sabotage>, is_traced: bool) -> Counts {
    simulate(async {
        let (began, mut world) = (Instant::now(), World::start(seed, sabotage, is_traced).await);
        for _ in 0..STEPS {
            world.step().await;
        }
        world.heal().await;
        world.check().await;
        if world.wipe().await {
            world.go_on().await;
        }
        if world.damage().await {
            world.go_on().await;
        }
        world.counts.add("simulated seconds", began.elapsed().as_secs());
        let World { counts, cluster, .. } = world;
        cluster.stop().await;
        counts
    })
}

struct World {
    seed: u64,
    dice: Dice,
    cluster: MemoryCluster,
    /// Nodes that were added, and not removed.
    members: BTreeSet<u64>,
    /// The nodes that each node's file lists.
    files: BTreeMap<u64, Vec<u64>>,
    next_node: u64,
    next_group: u64,
    groups: BTreeMap<GroupId, Outcomes>,
    next_write: u64,
    /// A node that is cut off.
    cut: Option<u64>,
    /// A node that does not run.
    down: Option<(u64, NodeRemains)>,
    sabotage: Option<Sabotage>,
    /// What was on a node's disks when it crashed before.
    backups: BTreeMap<u64, NodeRemains>,
    judge: Judge,
    /// Whether a wish without an answer may still be accepted.
    is_unsure: bool,
    wipes: u64,
    counts: Counts,
    is_traced: bool,
}

fn options(
    seed: u64,
    dice: &mut Dice,
    sabotage: Option<Sabotage>,
    judge: &mut Judge,
) -> MemoryOptions {
    let mut options = MemoryOptions::new(Threads::One, seed);
    // Fewer ticks for the same time-outs: most of what a seed costs.
    options.settings = settings(Duration::from_millis(50), 2, 20);
    options.founds_by_consent = true;
    options.stores = Arc::new(Stores { sabotage, deletions: judge.deletions.clone() });
    options.refuses_foreign_data = sabotage != Some(Sabotage::OldDisksAdmitted);
    options.weather.delay = Duration::from_micros(dice.pick(&[100, 2_000, 20_000]));
    options.weather.jitter = Duration::from_micros(dice.pick(&[0, 1_000, 10_000]));
    if dice.per_mille(500) {
        let settings = &mut options.settings;
        settings.retention = Retention { keep_entries: 4, keep_bytes: 1 << 10, step_entries: 2 };
        settings.log_share = LogShare {
            bytes: 4 << 10,
            group_bytes_min: 0,
            group_bytes_max: 1 << 10,
            catch_up_bytes: 1 << 10,
        };
        judge.log_entries_max = Some(LOG_ENTRIES_MAX);
    }
    options
}

impl World {
    async fn start(seed: u64, sabotage: Option<Sabotage>, is_traced: bool) -> Self {
        let mut dice = Dice::new(seed);
        let (nodes, mut judge) = (dice.pick(&[1, 1, 3]), Judge::default());
        let cluster = MemoryCluster::start(nodes, options(seed, &mut dice, sabotage, &mut judge));
        cluster.create_group(FIRST).await;
        wait_until("every node has the first group", CALM, || {
            let is_stored = |node: &MemoryNode| node.cell(FIRST).is_stored();
            cluster.nodes.iter().all(is_stored)
        })
        .await;
        let listed: Vec<u64> = (1..=nodes).collect();
        Self {
            seed,
            dice,
            cluster,
            members: listed.iter().copied().collect(),
            files: listed.iter().map(|node| (*node, listed.clone())).collect(),
            next_node: nodes + 1,
            next_group: 2,
            groups: [(FIRST, Outcomes::default())].into(),
            next_write: 0,
            cut: None,
            down: None,
            sabotage,
            backups: BTreeMap::new(),
            judge,
            is_unsure: false,
            wipes: 0,
            counts: Counts::default(),
            is_traced,
        }
    }

    fn note(&mut self, what: &'static str, text: impl FnOnce() -> String) {
        self.counts.add(what, 1);
        if self.is_traced {
            println!("{what}: {}", text());
        }
    }

    fn running(&self) -> Vec<u64> {
        self.cluster.nodes.iter().map(|node| node.id.get()).collect()
    }

    fn any_running(&mut self) -> &MemoryNode {
        let running = self.running();
        let at = self.dice.below(running.len() as u64);
        self.cluster.node(running[at as usize])
    }

    async fn step(&mut self) {
        // Enough for logs of a small budget to be cut while a member is away.
        let writes_max = if self.judge.log_entries_max.is_some() { 20 } else { 6 };
        let writes = self.dice.below(writes_max);
        self.write(writes).await;
        match self.dice.below(11) {
            0..=3 => self.wish().await,
            4..=6 => self.kill(),
            7 => self.cut_or_join(),
            8 => self.crash_or_start().await,
            9 => _ = self.wipe().await,
            _ => {}
        }
        if self.sabotage == Some(Sabotage::DeletedWhenUnknown) {
            self.misunderstand();
        }
        self.pause().await;
    }

    /// A while passes, after which the judge looks, and nodes with new disks may have been let in.
    async fn pause(&mut self) {
        let pause = Duration::from_millis(1 + self.dice.below(1_500));
        tokio::time::sleep(pause).await;
        self.judge.look(&self.cluster).await;
        self.check_cut();
        self.connect();
    }

    /// A partition that does not hold would prove nothing.
    fn check_cut(&self) {
        let cut = self.cluster.nodes.iter().find(|node| Some(node.id.get()) == self.cut);
        let links = cut.map(|node| node.parts.transport.link_status()).unwrap_or_default();
        assert!(links.iter().all(|link| !link.connected), "a node that is cut off has {links:?}");
    }

    /// Writes to any groups, each through any node with a replica. A write that hangs does not hold up the next ones.
    async fn write(&mut self, count: u64) {
        let mut writes = Vec::new();
        for _ in 0..count {
            let Some((group, cell)) = self.any_replica() else { continue };
            self.next_write += 1;
            let (number, (ends, ended)) = (self.next_write, oneshot::channel::<()>());
            writes.push(actix::spawn(async move {
                let _ends = ends;
                (group, number, propose(&cell, group, command(number), PATIENCE).await)
            }));
            let _ = timeout(HEAD_START, ended).await;
        }
        for write in writes {
            let (group, number, outcome) = write.await.expect("every write is answered");
            self.counts.add(if outcome.is_ok() { "acknowledged" } else { "not acknowledged" }, 1);
            self.groups.get_mut(&group).expect("it was just picked").note(number, &outcome);
        }
    }

    /// A replica of any group; `None` if that group has none on a node that runs.
    fn any_replica(&mut self) -> Option<(GroupId, Arc<GroupCell>)> {
        let group = *self.groups.keys().nth(self.dice.below(self.groups.len() as u64) as usize)?;
        let cells = self.cluster.nodes.iter().filter_map(|node| node.parts.directory.group(group));
        let stored: Vec<_> = cells.filter(|cell| cell.is_stored()).collect();
        let at = self.dice.below(stored.len().max(1) as u64) as usize;
        Some((group, stored.get(at)?.clone()))
    }

    async fn tell(&mut self, command: Command) -> Result<Option<GroupId>, RegistryError> {
        let parts = self.any_running().parts.clone();
        let told = registry_client::insist(&parts, command.clone()).await;
        self.note(if told.is_ok() { "wish" } else { "refused wish" }, || {
            format!("{command:?} at {}: {told:?}", parts.node)
        });
        self.is_unsure |= !matches!(told, Ok(_) | Err(RegistryError::Refused(_)));
        told.map(|accepted| accepted.group)
    }

    fn some_members(&mut self) -> Placement {
        let members: Vec<u64> = self.members.iter().copied().collect();
        let count = 1 + self.dice.below(members.len().min(3) as u64);
        let nodes: BTreeSet<NodeId> = (0..count)
            .map(|_| NodeId::new(members[self.dice.below(members.len() as u64) as usize]))
            .collect();
        if self.dice.per_mille(300) { Placement::Everywhere } else { Placement::Nodes(nodes) }
    }

    async fn wish(&mut self) {
        let group = self.groups.keys().nth(self.dice.below(self.groups.len() as u64) as usize);
        let group = *group.expect("there is always one");
        // A group that is begun or shrinks now might need a replica that has just been lost.
        let is_whole = !self.judge.has_new_disk();
        match self.dice.below(8) {
            0..=2 if self.next_node <= NODES_MAX => self.add_node().await,
            3 if self.members.len() > 2 && is_whole => self.remove_node().await,
            4 => {
                let node = self.any_running().id;
                let is_draining = self.dice.per_mille(500);
                // What is refused changes nothing.
                let _ = self.tell(Command::DrainNode { node, is_draining }).await;
            }
            5 | 6 if self.groups.len() < 4 && is_whole => {
                let (name, placement) = (format!("g{}", self.next_group), self.some_members());
                self.next_group += 1;
                let added = self.tell(Command::AddGroup { group: None, name, placement }).await;
                if let Ok(Some(added)) = added {
                    self.groups.insert(added, Outcomes::default());
                }
            }
            7 if group != FIRST => {
                // Without an answer it may be removed all the same.
                let removed = self.tell(Command::RemoveGroup { group }).await;
                if !matches!(removed, Err(RegistryError::Refused(_))) {
                    self.groups.remove(&group);
                }
            }
            _ if !is_whole => {}
            _ => {
                let placement = self.some_members();
                let _ = self.tell(Command::MoveGroup { group, placement }).await;
            }
        }
    }

    async fn add_node(&mut self) {
        let node = self.next_node;
        let address = format!("node-{node}:1");
        if self.tell(Command::AddNode { node: NodeId::new(node), address }).await.is_err() {
            return;
        }
        self.next_node += 1;
        let friend = self.any_running().id.get();
        self.members.insert(node);
        self.files.insert(node, vec![node, friend]);
        self.start_node(node, NodeRemains::default());
    }

    async fn remove_node(&mut self) {
        let members: Vec<u64> = self.members.iter().copied().collect();
        let node = members[self.dice.below(members.len() as u64) as usize];
        let command = Command::RemoveNode { node: NodeId::new(node), is_dead: false };
        if self.tell(command).await.is_ok() {
            self.members.remove(&node);
        }
    }

    fn start_node(&mut self, node: u64, remains: NodeRemains) {
        self.cluster.restart_listing(node, remains, &self.files[&node]);
        self.connect();
    }

    fn kill(&mut self) {
        let kind = KINDS[self.dice.below(KINDS.len() as u64) as usize];
        let groups: Vec<GroupId> = self.groups.keys().copied().chain([REGISTRY_GROUP]).collect();
        let group = groups[self.dice.below(groups.len() as u64) as usize];
        let node = self.any_running();
        let (id, killed) =
            (node.id, actor_kill::kill_of(&node.parts, group, kind, KillMode::Panic).is_some());
        if killed {
            self.note("actor killed", || format!("{} at {id}", kind.as_str()));
        }
    }

    /// Links are as `cut` says.
    fn connect(&mut self) {
        for a in 1..=NODES_MAX {
            for b in a + 1..=NODES_MAX {
                let (from, to) = (NodeId::new(a), NodeId::new(b));
                if self.cut == Some(a) || self.cut == Some(b) {
                    self.cluster.network.disconnect(from, to);
                } else {
                    self.cluster.reconnect(from, to);
                }
            }
        }
    }

    fn cut_or_join(&mut self) {
        self.cut = match self.cut {
            Some(_) => None,
            None => Some(self.any_running().id.get()),
        };
        let cut = self.cut;
        self.note("cut", || format!("{cut:?}"));
        self.connect();
    }

    async fn crash_or_start(&mut self) {
        if let Some((node, remains)) = self.down.take() {
            self.note("start", || node.to_string());
            return self.start_node(node, remains);
        }
        if self.cluster.nodes.len() > 1 {
            self.judge.look(&self.cluster).await;
            let node = self.any_running();
            let (id, backup) = (node.id.get(), node.remains.copy());
            self.note("crash", || id.to_string());
            let mut remains = self.cluster.crash_node(id).await;
            if self.sabotage == Some(Sabotage::OldDisksAdmitted) {
                remains = self.backups.insert(id, backup).unwrap_or(remains);
            }
            self.down = Some((id, remains));
        }
    }

    /// Takes a node's data away, if every group can do without it. Returns whether there was such a node.
    async fn wipe(&mut self) -> bool {
        // A group that begins on the old disk after all would lack that replica from the start.
        if self.is_unsure {
            let parts = self.any_running().parts.clone();
            if registry_client::registry(&parts).await.is_err() {
                return false;
            }
            self.is_unsure = false;
        }
        self.judge.look(&self.cluster).await;
        let is_spare = |node: &u64| self.judge.is_spare(NodeId::new(*node));
        let members = self.running().into_iter().filter(|node| self.members.contains(node));
        let spare: Vec<u64> = members.filter(is_spare).collect();
        if spare.is_empty() {
            return false;
        }
        let node = spare[self.dice.below(spare.len() as u64) as usize];
        self.note("wiped", || node.to_string());
        drop(self.cluster.crash_node(node).await);
        self.wipes += 1;
        let data = u64::MAX - self.wipes;
        self.judge.lost(NodeId::new(node), data);
        self.backups.remove(&node);
        // Who replaces a disk brings a file that lists another member, and not one that has just lost its own.
        let knows = |node: &MemoryNode| node.parts.cluster.map().has_registry();
        let members = self.running().into_iter().filter(|other| self.members.contains(other));
        let friend = members.max_by_key(|other| knows(self.cluster.node(*other)));
        let friend = friend.or(self.down.as_ref().map(|(down, _)| *down));
        self.files.insert(node, [node].into_iter().chain(friend).collect());
        self.start_node(node, NodeRemains::empty(data));
        true
    }

    /// A node asks another one about a group, which does not know it, and deletes its replica.
    fn misunderstand(&mut self) {
        let other = self.any_running().parts.clone();
        let node = self.any_running();
        let groups = node.parts.directory.groups().into_iter();
        let mut unknown = groups.filter(|(group, _)| other.directory.group(*group).is_none());
        if let (Some((group, cell)), Some(supervisor)) = (unknown.next(), node.parts.supervisor()) {
            let (done, replica) = (oneshot::channel().0, cell.status().replica);
            let _ = supervisor.try_send(RemoveGroup { group, replica, done });
        }
    }

    /// Damages the log of one replica, if its group can do without it. Returns whether there was such a group.
    async fn damage(&mut self) -> bool {
        let Some(registry) = self.registry().await else { return false };
        let groups = registry.groups().iter().map(|(id, group)| (*id, group.wished_nodes()));
        let spare: Vec<_> = groups.filter(|(_, nodes)| nodes.len() >= 3).collect();
        if spare.is_empty() {
            return false;
        }
        let (group, nodes) = &spare[self.dice.below(spare.len() as u64) as usize];
        let nodes: Vec<u64> = nodes.iter().map(|node| node.get()).collect();
        let node = nodes[self.dice.below(nodes.len() as u64) as usize];
        self.note("damaged", || format!("group {group} on node {node}"));
        let node = self.cluster.node(node);
        let faults = &node.remains.store_faults;
        faults.arm(Step::Restore, StoreFault::Corrupt);
        let kill = Disturbance::Kill(Kill { mode: KillMode::Panic });
        let target = ActorTarget::OfGroup(ActorKind::Group, *group);
        assert!(target.disturb(&node.parts, kill).is_ok(), "all is calm");
        wait_until("the damage to be met", CALM, || !faults.is_armed(Step::Restore)).await;
        true
    }

    /// Writes and faults for a while, after which all is as it should be.
    async fn go_on(&mut self) {
        for _ in 0..STEPS_AFTER_LOSS {
            self.write(1).await;
            self.kill();
            self.pause().await;
        }
        self.check().await;
    }

    async fn heal(&mut self) {
        self.cut = None;
        if let Some((node, remains)) = self.down.take() {
            self.start_node(node, remains);
        }
        self.connect();
    }

    /// The operator's part: the file of each node lists one that has joined, and has not gone.
    async fn correct_files(&mut self, registry: &Registry) {
        let is_there = |node: &NodeRecord| node.data != 0 && node.state != NodeState::Removed;
        let members = registry.nodes().iter().filter(|(_, node)| is_there(node));
        // The registry may have accepted a new disk whose node knows nothing yet. Two of these cannot guide each other.
        let knows = |id: &NodeId| {
            self.cluster
                .nodes
                .iter()
                .any(|node| node.id == *id && node.parts.cluster.map().has_registry())
        };
        let members: Vec<u64> =
            members.map(|(node, _)| *node).filter(knows).map(NodeId::get).collect();
        for node in self.running() {
            // Members that it remembers by their earlier disks are of no use to a node that has no others.
            let parts = &self.cluster.node(node).parts;
            let has_links = parts.transport.link_status().iter().any(|link| link.connected);
            let is_new = |other: u64| !parts.cluster.map().nodes.contains_key(&NodeId::new(other));
            let helps = |other: &u64| *other != node && (has_links || is_new(*other));
            let is_alone = !self.files[&node].iter().any(|n| helps(n) && members.contains(n));
            let friend = members.iter().copied().find(helps);
            if let (true, Some(friend)) = (is_alone, friend) {
                self.files.insert(node, vec![node, friend]);
                let remains = self.cluster.crash_node(node).await;
                self.start_node(node, remains);
            }
        }
    }

    /// The registry, unless the cluster was never changed: then no member knows of one.
    async fn registry(&self) -> Option<Registry> {
        let until = Instant::now() + CALM;
        loop {
            // One that is leaving may be the only one with the registry, while new members look for it.
            let mut is_known = false;
            // Members first: each removed node takes ten seconds to give up.
            let mut nodes: Vec<_> = self.cluster.nodes.iter().collect();
            nodes.sort_by_key(|node| !self.members.contains(&node.id.get()));
            for node in nodes {
                match registry_client::registry(&node.parts).await {
                    Ok(Some(registry)) => return Some(registry),
                    Ok(None) => {}
                    Err(_) => is_known |= self.members.contains(&node.id.get()),
                }
            }
            if !is_known {
                return None;
            }
            let (seed, is_late) = (self.seed, Instant::now() > until);
            let state = || format!("{}\n{}", self.describe(REGISTRY_GROUP), self.describe_nodes());
            assert!(!is_late, "seed {seed}: the registry never answers\n{}", state());
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Starts nodes that were added though the operator got no answer.
    fn start_added(&mut self, registry: &Registry) {
        let running = self.running();
        let is_missing =
            |node: &u64, record: &NodeRecord| record.is_member() && !running.contains(node);
        let nodes = registry.nodes().iter().map(|(node, record)| (node.get(), record));
        let missing: Vec<u64> = nodes.filter(|(n, r)| is_missing(n, r)).map(|(n, _)| n).collect();
        for node in missing {
            self.files.insert(node, vec![node, running[0]]);
            self.members.insert(node);
            self.start_node(node, NodeRemains::default());
        }
    }

    /// A line for each node that runs.
    fn describe_nodes(&self) -> String {
        let line = |node: &MemoryNode| {
            let (parts, listed) = (&node.parts, &self.files[&node.id.get()]);
            let holders: Vec<NodeId> = parts.cluster.map().holders().collect();
            let (id, peers) = (node.id, parts.peers());
            format!("n{id} lists {listed:?}, knows {peers:?}, registry on {holders:?}")
        };
        self.cluster.nodes.iter().map(line).collect::<Vec<_>>().join("\n")
    }

    /// A line for each replica of a group.
    fn describe(&self, group: GroupId) -> String {
        let line = |node: &MemoryNode| {
            let status = node.status(group)?;
            let Configuration { voters, learners, .. } = &*status.configuration;
            let (role, health, last) = (status.role, &status.health, status.last);
            let (id, replica) = (node.id, status.replica);
            Some(format!("n{id} {replica} {role:?} {health:?} {last} {voters:?} {learners:?}"))
        };
        self.cluster.nodes.iter().filter_map(line).collect::<Vec<_>>().join("\n")
    }

    /// What is not as the registry wishes.
    fn difference(&self, registry: &Registry) -> Option<String> {
        for (id, group) in registry.groups() {
            if group.is_removed || !group.is_settled {
                return Some(format!("group {id}: {group:?}\n{}", self.describe(*id)));
            }
            for (replica, record) in &group.replicas {
                let node = self.cluster.nodes.iter().find(|node| node.id == record.node);
                let status = node.and_then(|node| node.status(*id));
                let is_right = status.as_ref().is_some_and(|status| {
                    let voters: BTreeSet<_> = status.configuration.voters.iter().copied().collect();
                    status.replica == *replica
                        && status.health == Health::Healthy
                        && record.state == ReplicaState::Wished
                        && voters == group.wished()
                        && status.configuration.learners.is_empty()
                });
                if !is_right {
                    return Some(format!("group {id}: replica {replica}: {record:?} {status:?}"));
                }
            }
        }
        let mut nodes = registry.nodes().iter();
        if let Some((node, record)) = nodes.find(|(_, record)| record.is_changing()) {
            return Some(format!("node {node} is leaving or joining: {record:?}"));
        }
        let is_member = |node: &&MemoryNode| registry.nodes()[&node.id].state != NodeState::Removed;
        for node in self.cluster.nodes.iter().filter(is_member) {
            for (group, cell) in node.parts.directory.groups() {
                let known = registry.groups().get(&group);
                if !known.is_some_and(|g| g.replicas.contains_key(&cell.status().replica)) {
                    let (status, is_stored) = (cell.status(), cell.is_stored());
                    return Some(format!("node {}: left over, {is_stored}: {status:?}", node.id));
                }
            }
        }
        None
    }

    async fn check(&mut self) {
        let until = Instant::now() + CALM;
        while let Some(registry) = self.registry().await {
            self.start_added(&registry);
            self.correct_files(&registry).await;
            self.connect();
            let Some(difference) = self.difference(&registry) else { break };
            let is_late = Instant::now() > until;
            assert!(!is_late, "seed {}: {difference}\n{}", self.seed, self.describe_nodes());
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        self.judge.look(&self.cluster).await;
        self.judge.check_deletions();
        for (group, outcomes) in &self.groups {
            let counts = self.read(*group).await;
            outcomes.check(&counts);
        }
    }

    /// Everything that a group holds.
    async fn read(&self, group: GroupId) -> Vec<(u64, u64)> {
        let until = Instant::now() + CALM;
        loop {
            let mut answers = Vec::new();
            for node in self.cluster.nodes.iter().filter(|node| node.status(group).is_some()) {
                match node.read(group, Vec::new().into(), PATIENCE).await {
                    Ok(state) => return counts(&state),
                    Err(error) => answers.push(format!("n{}: {error}", node.id)),
                }
            }
            let (seed, is_late) = (self.seed, Instant::now() > until);
            assert!(!is_late, "seed {seed}: nobody reads group {group}: {answers:?}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}
