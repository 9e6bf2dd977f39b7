//! Workload: members return by snapshot under steady writes, and something goes wrong during each transfer.
//!
//! ```text
//! seed → a follower, or a leader with an uncommitted tail, is away until the logs are cut → transfer → trouble
//! every few steps: each state has the acknowledged writes up to its applied entry, and none beyond its log
//! after each round: every member catches up while the writes go on
//! with files: each node gets cluster version 12 at a moment of its own, and in the end all files have their masks
//! ```

use std::time::Duration;

use bytes::Bytes;
use polyraft::{GroupStatus, NodeId, Role};
use polyraft_actors::runtime::guard::KillMode;
use polyraft_core::cluster::cluster_version::WITH_DIGESTS;
use tokio::time::Instant;

use super::files::{FileLedger, assert_masked};
use super::world::{FIRST, World, first_nodes};
use super::{Report, Run, Sabotage, Workload, stores};
use crate::harness::actor_kill::{KINDS, kill_of};
use crate::harness::ledger::counts;
use crate::harness::memory_node::{NodeFile, NodeRemains, keep_short_logs};
use crate::harness::store_faults::{Step, StoreFault};

/// Two may be away at once.
const NODES: u64 = 5;
/// The one node that keeps its whole log.
const ARCHIVE: NodeId = NodeId::new(NODES);
/// What the other logs keep: some three seconds of writes.
const LOG_BYTES: u64 = 2 << 10;
/// Between two writes.
const STEP_MS: u64 = 100;
/// Longest that a phase of a round may take.
const PHASE_MAX: Duration = Duration::from_secs(30);
const ROUNDS: u64 = 2;
/// Enough to write all files once more.
const UPGRADE_MS: u64 = 3_000;

pub(super) async fn play(run: Run) -> Report {
    let mut this = Snapshots { world: World::new(run) };
    let options = &mut this.world.cluster.options;
    options.weather.delay = Duration::from_millis(30);
    options.settings.flush_interval = Duration::from_millis(STEP_MS);
    options.settings.batch.enabled = false;
    options.settings.batch.in_flight_max = 256;
    if run.workload == Workload::Files {
        options.machine = std::sync::Arc::new(|_, _| Box::new(FileLedger));
    }
    stores::watch(options, run, |_, _| {});
    for node in first_nodes(NODES) {
        this.world.files.insert(node, NodeFile::new(first_nodes(NODES), &[FIRST]));
        this.start(node, NodeRemains::default());
    }
    this.catch_up().await;
    for _ in 0..ROUNDS {
        this.round().await;
        this.world.set_cut([]);
        this.catch_up().await;
    }
    if run.workload == Workload::Files {
        this.finish_upgrade().await;
    }
    this.world.check_reads(this.world.running()).await;
    this.world.end().await
}

struct Snapshots {
    world: World,
}

impl Snapshots {
    fn start(&mut self, node: NodeId, remains: NodeRemains) {
        let bytes = match node {
            _ if self.world.run.is(Sabotage::LogNotKept) => 0,
            ARCHIVE => 1 << 20,
            _ => LOG_BYTES,
        };
        let settings = &mut self.world.cluster.options.settings;
        keep_short_logs(settings, bytes);
        if node == ARCHIVE {
            (settings.retention.keep_entries, settings.retention.keep_bytes) = (bytes, bytes);
        }
        self.world.start(node, remains);
    }

    async fn restart(&mut self, node: NodeId) {
        let remains = self.world.crash(node).await;
        self.start(node, remains);
    }

    fn status(&self, node: NodeId) -> GroupStatus {
        self.world.node(node).group(FIRST).status()
    }

    /// The newest leader that is not cut off.
    fn leader(&self) -> Option<NodeId> {
        let (world, cut) = (&self.world, self.world.cut());
        let reached =
            first_nodes(NODES).filter(|node| !cut.contains(node) && world.stores(*node, FIRST));
        reached
            .filter(|node| self.status(*node).role == Role::Leader)
            .max_by_key(|node| self.status(*node).term)
    }

    /// The node from which `node` has received a part of a snapshot.
    fn sender(&self, node: NodeId) -> Option<NodeId> {
        self.world.node(node).api.copies().iter().find(|it| it.bytes > 200).map(|it| it.from)
    }

    /// Writes until `is_done`; false if the phase takes too long.
    async fn write_until(&mut self, is_done: impl Fn(&Self) -> bool) -> bool {
        let until = Instant::now() + PHASE_MAX;
        while !is_done(self) && Instant::now() < until {
            if let Some(leader) = self.leader() {
                self.world.write(leader, FIRST);
            }
            self.world.pass(STEP_MS).await;
            let node = self.world.any_running().id;
            if self.world.run.workload == Workload::Files && self.world.dice.per_mille(20) {
                self.upgrade(node);
            }
            self.check(node).await;
        }
        is_done(self)
    }

    fn upgrade(&self, node: NodeId) {
        self.world.node(node).remains.disks.state.set_cluster_version(WITH_DIGESTS);
    }

    async fn finish_upgrade(&mut self) {
        first_nodes(NODES).for_each(|node| self.upgrade(node));
        // Without writes, so that no old file is just deleted.
        self.world.pass(UPGRADE_MS).await;
        for node in first_nodes(NODES).map(|node| self.world.node(node)) {
            assert_eq!(node.parts.state.groups_without_digest(), 0, "n{}", node.id);
            assert_eq!(node.api.damage(FIRST), None, "a false alarm on n{}", node.id);
            assert_masked(node, FIRST);
        }
    }

    async fn check(&mut self, node: NodeId) {
        if self.world.node(node).api.storage_failure().is_some() {
            self.world.note("failed installation", || node.to_string());
            return self.restart(node).await;
        }
        let Some(group) = self.world.node(node).api.group_by_id(FIRST) else { return };
        let before = group.status();
        assert!(!before.health.is_out(), "n{node}: {:?}", before.health);
        let Ok(state) =
            group.with_deadline(Duration::from_millis(1)).read_stale(Bytes::new()).await
        else {
            return;
        };
        let (state, after) = (counts(&state), group.status());
        let (applied, last) = (before.applied.min(after.applied), before.last.max(after.last));
        for (number, index) in &self.world.groups[&FIRST].indexes {
            let found = state.binary_search_by_key(number, |(number, _)| *number);
            let is_right = found.map_or(*index > applied, |at| state[at].1 == 1 && *index <= last);
            assert!(
                is_right,
                "n{node}, applied {applied}, last {last}: the write of entry {index} is {found:?}"
            );
        }
    }

    /// Whether a node follows the leader by its log.
    fn is_current(&self, node: NodeId) -> bool {
        let leader = self.leader().filter(|_| self.world.stores(node, FIRST));
        leader.map(|leader| self.status(leader)).is_some_and(|leader| {
            let own = self.status(node);
            own.applied > own.compacted && leader.commit.distance_from(own.applied) <= 2
        })
    }

    async fn catch_up(&mut self) {
        let is_done = |this: &Self| {
            first_nodes(NODES).all(|node| this.is_current(node) && this.sender(node).is_none())
        };
        assert!(
            self.write_until(is_done).await,
            "a member does not catch up\n{}",
            self.world.describe()
        );
        for node in first_nodes(NODES) {
            self.check(node).await;
        }
    }

    /// Writes until a leader with a short log has dropped entries that `node` lacks.
    async fn leave_behind(&mut self, node: NodeId) -> bool {
        self.write_until(|this| {
            if this.leader() == Some(ARCHIVE) {
                let to = first_nodes(NODES).find(|node| !this.world.cut().contains(node));
                to.map(|to| this.world.node(ARCHIVE).group(FIRST).transfer_leader(to));
            }
            this.leader().is_some_and(|leader| {
                this.status(leader).compacted.distance_from(this.status(node).commit) > 5
            })
        })
        .await
    }

    async fn round(&mut self) {
        let leader =
            self.leader().filter(|node| *node != ARCHIVE && self.world.dice.per_mille(300));
        let away = leader.unwrap_or(NodeId::new(1 + self.world.dice.below(NODES - 1)));
        self.world.set_cut([away]);
        if leader.is_some() {
            self.world.note("uncommitted tail", || away.to_string());
            (0..200).for_each(|_| self.world.write(away, FIRST));
        }
        self.leave_behind(away).await;
        // Appends that waited for the link are lost too: they would repair the tail.
        let links = self.world.cluster.network.clone();
        first_nodes(NODES).for_each(|from| links.cut(from, away));
        self.world.set_cut([]);
        self.world.pass(2 * STEP_MS).await;
        first_nodes(NODES).for_each(|from| links.heal(from, away));
        self.write_until(|this| this.sender(away).is_some() || this.is_current(away)).await;
        if let Some(sender) = self.sender(away) {
            self.disturb(sender, away).await;
        }
    }

    async fn disturb(&mut self, sender: NodeId, receiver: NodeId) {
        let (trouble, either) =
            (self.world.dice.below(6), self.world.dice.pick(&[sender, receiver]));
        self.world.note("transfer", || format!("from {sender} to {receiver}, trouble {trouble}"));
        match trouble {
            0 => self.restart(either).await,
            1 => {
                let kind = self.world.dice.pick(&KINDS);
                kill_of(&self.world.node(either).parts, FIRST, kind, KillMode::Panic);
            }
            2 => self.world.node(receiver).remains.store_faults.arm(Step::Install, StoreFault::Io),
            3 => self.overtake(sender, receiver).await,
            4 => self.replace_sender(sender, receiver).await,
            _ => {}
        }
    }

    /// The receiver catches up from a longer log, while the sender stays behind.
    async fn overtake(&mut self, sender: NodeId, receiver: NodeId) {
        let links = self.world.cluster.network.clone();
        links.cut(receiver, sender);
        self.world.node(sender).group(FIRST).transfer_leader(ARCHIVE);
        if self.write_until(|this| this.is_current(receiver)).await {
            self.world.note("overtaken", || receiver.to_string());
        }
        links.cut(ARCHIVE, sender);
        links.heal(receiver, sender);
        self.write_until(|this| this.sender(receiver).is_none()).await;
        links.heal(ARCHIVE, sender);
    }

    /// The sender installs a snapshot itself, while the receiver is cut off.
    async fn replace_sender(&mut self, sender: NodeId, receiver: NodeId) {
        self.world.set_cut([sender, receiver]);
        self.leave_behind(sender).await;
        self.world.set_cut([receiver]);
        if self.write_until(|this| this.is_current(sender)).await {
            self.world.note("sender replaced", || sender.to_string());
        }
    }
}
