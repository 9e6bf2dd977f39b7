//! Workload: nodes and groups come and go.
//!
//! ```text
//! seed → changes: nodes added, removed, drained; groups added, moved, removed
//!      → faults: actors killed, nodes cut off, crashed and started again
//!      → writes to every group, through any node
//!      → losses: a node comes back with an empty disk, while every group keeps most of its replicas
//! then: heal everything; the desired state is reached, and every member reads what was acknowledged
//! then: a node comes back with an empty disk, and gets new replicas of its groups by itself
//! then: a replica finds its log damaged, and is replaced
//! then: a node leaves, which the faults before mostly forbid
//! ```

mod judge;
mod operator;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use judge::Judge;
pub(super) use judge::registry_of;
use polyraft::{GroupId, Health, NodeId, NodeState, REGISTRY_GROUP, Registry, ReplicaState};
use polyraft_actors::messages::supervisor::RemoveGroup;
use polyraft_actors::runtime::guard::KillMode;
use polyraft_actors::runtime::mailbox::ActorKind;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::world::{FIRST, World};
use super::{Report, Run, Sabotage};
use crate::harness::actor_kill::{KINDS, kill_of};
use crate::harness::memory_node::{
    MemoryNode, NodeFile, NodeRemains, keep_short_logs, settings, spec, wait_until,
};
use crate::harness::store_faults::{Step, StoreFault};

/// A second group in the first nodes' files, which may be removed.
const SECOND: GroupId = GroupId::new(2);
/// Steps with changes and faults.
const STEPS: u64 = 40;
/// Steps after data was lost.
const STEPS_AFTER_LOSS: u64 = 10;
/// Durably applied entries in a leader's log with a budget of 1 KiB, of which an entry takes 40 bytes at least.
const LOG_ENTRIES_MAX: u64 = 40;
/// Longest that a healed cluster may take to reach the desired state.
const CALM: Duration = Duration::from_secs(60);

pub(super) async fn play(run: Run) -> Report {
    let mut this = Members::start(run).await;
    for _ in 0..STEPS {
        this.step().await;
    }
    this.world.set_cut([]);
    if let Some((node, remains)) = this.world.down.pop_first() {
        this.world.start(node, remains);
    }
    this.check().await;
    if this.wipe().await {
        this.go_on().await;
    }
    if this.damage().await {
        this.go_on().await;
    }
    if this.remove_node().await {
        this.go_on().await;
    }
    this.world.end().await
}

struct Members {
    world: World,
    judge: Judge,
    /// Nodes that were added, and not removed.
    members: BTreeSet<NodeId>,
    /// Groups whose removal was acknowledged.
    removed: BTreeSet<GroupId>,
    /// Earlier copies of the disks, for [`Sabotage::OldDisksAdmitted`].
    backups: BTreeMap<NodeId, NodeRemains>,
    /// Whether a change without an answer may still be accepted.
    is_unsure: bool,
}

impl Members {
    async fn start(run: Run) -> Self {
        let mut world = World::new(run);
        let (dice, options) = (&mut world.dice, &mut world.cluster.options);
        let mut judge = Judge::watching(options, run);
        options.settings = settings(Duration::from_millis(50), 2, 20);
        options.weather.jitter = Duration::from_micros(dice.pick(&[0, 1_000, 10_000]));
        if dice.per_mille(500) {
            keep_short_logs(&mut options.settings, 1 << 10);
            judge.log_entries_max = Some(LOG_ENTRIES_MAX);
        }
        let nodes = dice.pick(&[1, 1, 3]);
        world.add_group(SECOND, spec(SECOND).name());
        world.start_first(nodes, &[FIRST, SECOND]);
        let members: BTreeSet<_> = world.running().into_iter().collect();
        wait_until("the first groups", CALM, || {
            members.iter().all(|node| world.stores(*node, SECOND))
        })
        .await;
        let (removed, backups) = Default::default();
        Self { world, judge, members, removed, backups, is_unsure: false }
    }

    async fn step(&mut self) {
        // Enough for logs of a small budget to be cut while a member is away.
        let writes =
            self.world.dice.below(if self.judge.log_entries_max.is_some() { 20 } else { 6 });
        self.write(writes).await;
        match self.world.dice.below(11) {
            0..=3 => self.change().await,
            4..=6 => self.kill(),
            7 => {
                let cut = self.world.cut().is_empty().then(|| self.world.any_running().id);
                self.world.set_cut(cut);
            }
            8 => self.crash_or_start().await,
            9 => _ = self.wipe().await,
            _ if self.world.run.is(Sabotage::OldDisksAdmitted) => {
                self.backups
                    .extend(self.world.cluster.nodes.iter().map(|it| (it.id, it.remains.copy())));
            }
            _ => {}
        }
        if self.world.run.is(Sabotage::DeletedWhenUnknown) {
            self.misunderstand();
        }
        self.pause().await;
    }

    async fn pause(&mut self) {
        self.world.pass_up_to(1_500).await;
        self.judge.inspect(&self.world.cluster).await;
    }

    async fn write(&mut self, count: u64) {
        for _ in 0..count {
            let (node, group) = (self.world.any_running().id, self.world.any_group());
            self.world.write(node, group);
            self.world.pass(10).await;
        }
    }

    fn kill(&mut self) {
        let groups: Vec<GroupId> =
            self.world.groups.keys().copied().chain([REGISTRY_GROUP]).collect();
        let (kind, group) = (self.world.dice.pick(&KINDS), self.world.dice.pick(&groups));
        let parts = self.world.any_running().parts.clone();
        if kill_of(&parts, group, kind, KillMode::Panic).is_some() {
            self.world.note("actor killed", || format!("{} at {}", kind.as_str(), parts.node));
        }
    }

    async fn crash_or_start(&mut self) {
        if let Some((node, remains)) = self.world.down.pop_first() {
            self.world.start(node, remains);
        } else if self.world.cluster.nodes.len() > 1 {
            self.judge.inspect(&self.world.cluster).await;
            let node = self.world.any_running().id;
            let mut remains = self.world.crash(node).await;
            if self.world.run.is(Sabotage::OldDisksAdmitted) {
                remains = self.backups.remove(&node).unwrap_or(remains);
            }
            self.world.down.insert(node, remains);
        }
    }

    fn running_members(&self) -> Vec<NodeId> {
        self.members.iter().copied().filter(|node| self.world.runs(*node)).collect()
    }

    /// Takes a node's data away, if every group can do without it. Returns whether there was such a node.
    async fn wipe(&mut self) -> bool {
        // A group that begins on the old disk after all would lack that replica from the start.
        if self.is_unsure && self.any_node().await.registry().await.is_err() {
            return false;
        }
        self.is_unsure = false;
        self.judge.inspect(&self.world.cluster).await;
        let mut spare = self.running_members();
        spare.retain(|node| self.judge.is_spare(*node));
        if spare.is_empty() {
            return false;
        }
        let node = self.world.dice.pick(&spare);
        self.world.note("wiped", || node.to_string());
        let lost = self.world.crash(node).await.data;
        let data = if self.world.run.is(Sabotage::LostLogAdmitted) {
            lost
        } else {
            self.world.next_number()
        };
        self.judge.lost(node, data);
        self.backups.remove(&node);
        // A new disk comes with a file that lists another member, and not one that has just lost its own.
        let other =
            self.running_members().into_iter().max_by_key(|node| self.knows_registry(*node));
        let other = other.or(self.world.down.keys().next().copied());
        self.world.files.insert(node, NodeFile::new([node].into_iter().chain(other), &[]));
        self.world.start(node, NodeRemains::empty(data));
        true
    }

    fn knows_registry(&self, node: NodeId) -> bool {
        self.world.runs(node) && self.world.node(node).parts.cluster.map().has_registry()
    }

    /// A node asks another one about a group, which does not know it, and deletes its replica.
    fn misunderstand(&mut self) {
        let other = self.world.any_running().parts.clone();
        let node = self.world.any_running();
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
        let spare = groups.filter(|(_, nodes)| nodes.len() >= 3);
        let spare: Vec<_> =
            spare.flat_map(|(group, on)| on.into_iter().map(move |n| (group, n))).collect();
        if spare.is_empty() {
            return false;
        }
        let (group, node) = self.world.dice.pick(&spare);
        self.world.note("damaged", || format!("group {group} on node {node}"));
        let node = self.world.node(node);
        self.judge.damaged = node.status(group).map(|status| (group, status.replica));
        let faults = &node.remains.store_faults;
        faults.arm(Step::Restore, StoreFault::Corrupt);
        assert!(
            kill_of(&node.parts, group, ActorKind::Group, KillMode::Panic).is_some(),
            "it runs"
        );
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

    /// A difference from the desired state.
    fn difference(&self, registry: &Registry) -> Option<String> {
        for (id, group) in registry.groups() {
            if self.removed.contains(id) || group.is_removed || !group.is_settled {
                return Some(format!("group {id}: {group:?}"));
            }
            for (replica, record) in &group.replicas {
                let node = self.world.cluster.nodes.iter().find(|node| node.id == record.node);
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
        for node in self.world.cluster.nodes.iter().filter(is_member) {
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
            self.follow(&registry).await;
            let Some(difference) = self.difference(&registry) else { break };
            assert!(Instant::now() < until, "{difference}\n{}", self.world.describe());
            self.world.pass(200).await;
        }
        self.judge.inspect(&self.world.cluster).await;
        self.judge.check_deletions();
        self.world.check_reads(self.running_members()).await;
    }
}
