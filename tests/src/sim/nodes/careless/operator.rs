//! What the operator does. No file is ever corrected, nothing is forced, and each step is taken as soon as the product
//! allows it.

use std::collections::BTreeSet;
use std::time::Duration;

use polyraft::{Change, NodeId, NodeRecord, NodeState, Placement, RegistryError};
use polyraft_core::cluster::bootstrap::LISTEN;
use tokio::time::{Instant, sleep};

use super::{CALM, Careless, FIRST, NODES_MAX, Sabotage};
use crate::harness::memory_node::{MemoryNode, NodeFile, NodeRemains, address};

/// Between two questions to `/readyz`.
const POLL: Duration = Duration::from_millis(50);
/// Time for node heartbeats to bring the last record of a node to its peers.
const HEARTBEATS: Duration = Duration::from_millis(400);

impl Careless {
    pub(super) async fn act(&mut self) {
        match self.world.dice.below(16) {
            0 => self.add_node(false).await,
            1 => self.add_node(true).await,
            2 => self.add_group().await,
            3 | 4 => self.move_group().await,
            5 | 6 => self.remove_node().await,
            7 | 8 => self.stop_or_start().await,
            9 => self.cut_or_join(),
            10 | 11 => self.back_up(),
            12 | 13 => self.restore().await,
            14 => self.replace_disk().await,
            _ => self.replace_all_disks().await,
        }
    }

    /// Adds a node, whose file lists one other. It may never be started.
    pub(super) async fn add_node(&mut self, is_started: bool) {
        let node = NodeId::new(self.world.files.len() as u64 + 1);
        if node.get() > NODES_MAX {
            return;
        }
        let asked = self.any_node();
        let added = asked.add_node(node, address(node)).await;
        self.world.note("node added", || format!("{node}, started {is_started}: {added:?}"));
        self.world.files.insert(node, NodeFile::new([node, asked.id()], &[FIRST]));
        match is_started && added.is_ok() {
            true => self.start(node, NodeRemains::default()).await,
            false => _ = self.unstarted.insert(node),
        }
    }

    /// Three of the nodes that were ever added.
    fn any_placement(&mut self) -> BTreeSet<NodeId> {
        let mut nodes: Vec<NodeId> = self.world.files.keys().copied().collect();
        while nodes.len() > 3 {
            nodes.remove(self.world.dice.below(nodes.len() as u64) as usize);
        }
        nodes.into_iter().collect()
    }

    async fn add_group(&mut self) {
        let health = self.any_node().health().await;
        let up = health.nodes.iter().filter(|(_, node)| node.is_up).map(|(id, _)| *id);
        let nodes: BTreeSet<NodeId> = up.take(3).collect();
        if self.world.groups.len() < 3 && nodes.len() == 3 {
            let name = format!("g{}", self.world.next_number());
            let added = self.any_node().add_group(&name, nodes).await;
            self.world.note("group added", || format!("{added:?}"));
            if let Ok(group) = added {
                self.world.add_group(group, &name);
            }
        }
    }

    async fn move_group(&mut self) {
        let (group, nodes) = (self.world.any_group(), self.any_placement());
        let change = Change::MoveGroup { group, placement: Placement::Nodes(nodes.clone()) };
        let moved = match self.world.dice.per_mille(500) {
            // To force a change turns just that rule of the leader off.
            true if self.world.run.is(Sabotage::VotersNotKept) => {
                self.any_node().force_change(change).await
            }
            // A program's `move_group` is not checked: the move waits for its nodes.
            true => self.any_node().move_group(group, nodes.clone()).await,
            false => self.change(change).await,
        };
        self.world.note("move", || format!("{group} to {nodes:?}: {moved:?}"));
    }

    /// Removes any node, as dead or not, whether it is or not.
    async fn remove_node(&mut self) {
        let health = self.any_node().health().await;
        let has_joined = |node: &&NodeId| !self.unstarted.contains(*node);
        // A cluster of two is a choice, not a mistake.
        let is_large = health.registry.is_some_and(|registry| {
            let members = registry.nodes().values().filter(|node| node.is_member());
            health.is_confirmed
                && members.count() > 3
                && self.world.files.keys().filter(has_joined).count() > 3
        });
        if is_large {
            let node = NodeId::new(1 + self.world.dice.below(self.world.files.len() as u64));
            let change = Change::RemoveNode { node, is_dead: self.world.dice.per_mille(500) };
            let removed = self.change(change.clone()).await;
            // The voters of a dead node leave at once, whether there is a node for others or not.
            let is_refused =
                matches!(removed, Err(RegistryError::AtRisk(_) | RegistryError::Refused(_)));
            if matches!(change, Change::RemoveNode { is_dead: true, .. }) && !is_refused {
                self.dead.insert(node);
                self.redundant.clear();
            }
            self.world.note("removal", || format!("{change:?}: {removed:?}"));
        }
    }

    async fn change(&mut self, change: Change) -> Result<(), RegistryError> {
        let made = match self.world.run.is(Sabotage::ChangesUnchecked) {
            true => self.any_node().force_change(change).await,
            false => self.any_node().change(change).await,
        };
        if let Err(RegistryError::AtRisk(risks)) = &made {
            self.world.note("change at risk", || format!("{risks:?}"));
        }
        made
    }

    /// A machine whose node the cluster has removed is given away.
    pub(super) async fn give_removed_away(&mut self) {
        let views =
            self.world.cluster.nodes.iter().map(|node| node.parts.registry_view().confirmed());
        let Some(registry) = views.flatten().max_by_key(|registry| registry.revision()) else {
            return;
        };
        let removed = registry.nodes().iter().filter(|(_, node)| node.state == NodeState::Removed);
        for (node, _) in removed {
            if self.world.runs(*node) {
                self.world.note("given away", || node.to_string());
                self.stop(*node).await;
            }
            self.world.down.remove(node);
            self.beside.remove(node);
            self.unstarted.remove(node);
        }
    }

    /// Wipes the nodes that GUARANTEES.md leaves to the operator, if the check allows it: one that has missed the new disks of
    /// all its peers, and one that has bootstrapped a cluster on a directory which its own had accepted.
    pub(super) async fn wipe_outsiders(&mut self) {
        let views =
            self.world.cluster.nodes.iter().map(|node| node.parts.registry_view().confirmed());
        let Some(registry) = views.flatten().max_by_key(|registry| registry.revision()) else {
            return;
        };
        let is_outside = |node: &&MemoryNode| {
            let known = node.remains.records.lock().known.clone();
            let knows = |(id, record): (&NodeId, &NodeRecord)| {
                *id != node.id && known.get(id).is_some_and(|seen| seen.mark.data == record.data)
            };
            registry.nodes().get(&node.id).is_some_and(|own| own.data == node.parts.data)
                && (self.beside.contains(&node.id) || !registry.nodes().iter().any(knows))
                && node.api.links().iter().all(|link| !link.connected)
        };
        let outside = self.world.cluster.nodes.iter().filter(is_outside).map(|node| node.id);
        for node in outside.collect::<Vec<_>>() {
            if self.may_lose(node).await {
                self.world.note("outsiders wiped", String::new);
                self.wipe(node).await;
            }
        }
    }

    async fn stop_or_start(&mut self) {
        if let Some((node, remains)) = self.world.down.pop_first() {
            return self.start(node, remains).await;
        }
        let node = self.any_node().id();
        if self.world.cluster.nodes.len() > 1 {
            self.world.note("stopped", || node.to_string());
            let remains = self.stop(node).await;
            if self.world.dice.per_mille(500) {
                self.backups.insert(node, remains.copy());
            }
            self.world.down.insert(node, remains);
        }
    }

    fn cut_or_join(&mut self) {
        let is_whole = self.world.cut().is_empty();
        let cut = is_whole.then(|| self.any_node().id());
        self.world.set_cut(cut);
    }

    /// A snapshot of a running node's disk.
    fn back_up(&mut self) {
        let node = self.any_node().id();
        self.world.note("snapshot", || node.to_string());
        self.backups.insert(node, self.world.node(node).remains.copy());
    }

    /// `cluster check --without`, asked of any node.
    async fn may_lose(&mut self, node: NodeId) -> bool {
        let health = self.any_node().health().await;
        let risks = health.risks_without(&[node].into());
        let is_whole = health.registry.is_some_and(|registry| registry.unregistered().is_none());
        let is_safe = health.is_confirmed && is_whole && risks.is_empty();
        self.world.note(if is_safe { "check passed" } else { "check failed" }, || {
            format!("without {node}: {risks:?}")
        });
        is_safe
    }

    /// Puts a backup in the place of a node's data, and starts it until it is ready, or a few times.
    async fn restore(&mut self) {
        let Some((node, backup)) = self.backups.pop_first() else { return };
        // GUARANTEES.md: only a peer that has met the later state can tell.
        if !self.world.runs(node) || !self.is_known_to_all(node) {
            return;
        }
        sleep(HEARTBEATS).await;
        if !self.may_lose(node).await {
            return;
        }
        let reported = self.reported_of(node);
        let newest = self.lose(node).await;
        self.world.note("restored", || node.to_string());
        let others = self.world.cluster.nodes.iter().filter(|other| other.endpoint.has_groups());
        self.witnesses.extend(others.map(|other| (node, other.id)));
        if self.world.dice.per_mille(300) {
            self.world.set_cut(Some(node));
        }
        if backup.data != newest.data {
            self.replaced.insert(node, backup.data);
            self.stale.insert(node, backup.data);
        }
        let is_same_start = backup.data == newest.data && backup.starts == newest.starts;
        let is_older = backup.data == newest.data && backup.starts < newest.starts;
        self.start(node, backup).await;
        let starts = &self.world.node(node).endpoint.hello.starts.0;
        let lacks_records = starts.values().last().is_some_and(|start| start.sequence < reported);
        if is_older || is_same_start && lacks_records {
            self.world.note("stale", || node.to_string());
            self.stale.insert(node, newest.data);
        }
        for _ in 0..self.world.dice.below(4) {
            self.pause().await;
            self.restart(node).await;
        }
    }

    /// Gives a node an empty disk, if the check allows it. It may be cut off at its start.
    async fn replace_disk(&mut self) {
        let node = self.any_node().id();
        if self.may_lose(node).await {
            self.wipe(node).await;
        }
    }

    pub(super) async fn wipe(&mut self, node: NodeId) {
        self.world.note("wiped", || node.to_string());
        self.lose(node).await;
        self.beside.remove(&node);
        let empty = NodeRemains::empty(self.world.next_number());
        self.start(node, empty).await;
    }

    /// Checks once that every node can be spared. Then replaces each disk as soon as the node before is ready.
    async fn replace_all_disks(&mut self) {
        let health = self.any_node().health().await;
        let nodes: Vec<NodeId> = self.world.cluster.nodes.iter().map(|node| node.id).collect();
        let is_spare = |node: &NodeId| {
            health.nodes.get(node).is_some_and(|node| node.is_up)
                && health.risks_without(&[*node].into()).is_empty()
        };
        let is_settled = health.registry.as_ref().is_some_and(|registry| {
            let stays = |node| registry.nodes().get(node).is_some_and(NodeRecord::is_member);
            health.is_confirmed
                && nodes.iter().all(stays)
                && registry.groups().values().all(|group| group.is_settled)
        });
        if !is_settled || !nodes.iter().all(is_spare) {
            return;
        }
        self.world.note("rounds of new disks", String::new);
        for node in nodes {
            self.wipe(node).await;
            let (api, until) = (self.world.node(node).api.clone(), Instant::now() + CALM);
            if self.world.run.is(Sabotage::ReadyAtOnce) {
                sleep(LISTEN / 4).await;
                continue;
            }
            while !api.unready().is_empty() {
                let why = || api.unready();
                assert!(
                    Instant::now() < until,
                    "node {node} is never ready: {:?}\n{}",
                    why(),
                    self.world.describe()
                );
                sleep(POLL).await;
            }
        }
    }
}
