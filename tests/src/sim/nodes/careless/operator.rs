//! What the operator does. No file is ever corrected, nothing is forced, and each step is taken as soon as the product
//! allows it.

use std::collections::BTreeSet;
use std::time::Duration;

use polyraft_actors::control::{checked_change, readiness, registry_client, survey};
use polyraft_core::cluster::bootstrap::LISTEN;
use polyraft_core::cluster::registry::{
    Change, Command, NodeRecord, NodeState, Placement, RegistryError,
};
use polyraft_core::ids::{GroupId, NodeId};
use tokio::time::{Instant, sleep};

use super::{CALM, NODES_MAX, Sabotage, World};
use crate::harness::ledger::Outcomes;
use crate::harness::memory_node::{MemoryNode, NodeRemains};

/// Between two questions to `/readyz`.
const POLL: Duration = Duration::from_millis(50);
/// Time for beats to bring the last record of a node to its peers.
const BEATS: Duration = Duration::from_millis(400);

impl World {
    pub(super) async fn act(&mut self) {
        match self.dice.below(16) {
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
        let node = NodeId::new(self.files.len() as u64 + 1);
        if node.get() > NODES_MAX {
            return;
        }
        let parts = self.any_node();
        let add = Command::AddNode { node, address: format!("node-{node}:1") };
        let added = registry_client::insist(&parts, add).await;
        self.note("node added", || format!("{node}, started {is_started}: {added:?}"));
        self.files.insert(node, vec![node, parts.node]);
        match is_started && added.is_ok() {
            true => self.start(node, NodeRemains::default()).await,
            false => _ = self.unstarted.insert(node),
        }
    }

    /// Three of the nodes that were ever added.
    fn any_placement(&mut self) -> Placement {
        let mut nodes: Vec<NodeId> = self.files.keys().copied().collect();
        while nodes.len() > 3 {
            nodes.remove(self.dice.below(nodes.len() as u64) as usize);
        }
        Placement::Nodes(nodes.into_iter().collect())
    }

    async fn add_group(&mut self) {
        let health = survey::survey(&self.any_node()).await;
        let up = health.nodes.iter().filter(|(_, node)| node.is_up).map(|(id, _)| *id);
        let nodes: BTreeSet<NodeId> = up.take(3).collect();
        if self.groups.len() < 3 && nodes.len() == 3 {
            let (name, placement) = (format!("g{}", self.next_number()), Placement::Nodes(nodes));
            let add = Command::AddGroup { group: None, name: name.clone(), placement };
            let added = registry_client::insist(&self.any_node(), add).await;
            self.note("group added", || format!("{added:?}"));
            if let Some(group) = added.ok().and_then(|added| added.group) {
                self.groups.insert(group, (name, Outcomes::default()));
            }
        }
    }

    async fn move_group(&mut self) {
        let (group, placement): (GroupId, _) = (self.any_group(), self.any_placement());
        let parts = self.any_node();
        // A program's `move_group` is not checked: the move waits for its nodes.
        let moved = match self.dice.per_mille(500) {
            true => {
                let placement = placement.clone();
                let command = match self.sabotage {
                    // To force a change turns just that rule of the leader off.
                    Some(Sabotage::VotersNotKept) => Command::Checked {
                        change: Change::MoveGroup { group, placement },
                        running: BTreeSet::new(),
                        is_forced: true,
                    },
                    _ => Command::MoveGroup { group, placement },
                };
                registry_client::insist(&parts, command).await.map(drop)
            }
            false => self.change(Change::MoveGroup { group, placement: placement.clone() }).await,
        };
        self.note("move", || format!("{group} to {placement:?}: {moved:?}"));
    }

    /// Removes any node, as dead or not, whether it is or not.
    async fn remove_node(&mut self) {
        let health = survey::survey(&self.any_node()).await;
        let has_joined = |node: &&NodeId| !self.unstarted.contains(*node);
        // A cluster of two is a wish, not a slip.
        let is_large = health.registry.is_some_and(|registry| {
            let members = registry.nodes().values().filter(|node| node.is_member());
            health.is_confirmed
                && members.count() > 3
                && self.files.keys().filter(has_joined).count() > 3
        });
        if is_large {
            let node = NodeId::new(1 + self.dice.below(self.files.len() as u64));
            let change = Change::RemoveNode { node, is_dead: self.dice.per_mille(500) };
            let removed = self.change(change.clone()).await;
            // The voters of a dead node leave at once, whether there is a node for others or not.
            let is_refused =
                matches!(removed, Err(RegistryError::AtRisk(_) | RegistryError::Refused(_)));
            if matches!(change, Change::RemoveNode { is_dead: true, .. }) && !is_refused {
                self.dead.insert(node);
                self.redundant.clear();
            }
            self.note("removal", || format!("{change:?}: {removed:?}"));
        }
    }

    async fn change(&mut self, change: Change) -> Result<(), RegistryError> {
        let is_forced = self.sabotage == Some(Sabotage::ChangesUnchecked);
        let made = checked_change::make(&self.any_node(), change, is_forced).await;
        self.counts
            .add("changes at risk", u64::from(matches!(made, Err(RegistryError::AtRisk(_)))));
        made
    }

    /// A machine whose node the cluster has removed is given away.
    pub(super) async fn give_removed_away(&mut self) {
        let views = self.cluster.nodes.iter().map(|node| node.parts.registry_view().confirmed());
        let Some(registry) = views.flatten().max_by_key(|registry| registry.revision()) else {
            return;
        };
        let removed = registry.nodes().iter().filter(|(_, node)| node.state == NodeState::Removed);
        for (node, _) in removed {
            if self.runs(*node) {
                self.note("given away", || node.to_string());
                self.stop(*node).await;
            }
            self.down.remove(node);
            self.beside.remove(node);
            self.unstarted.remove(node);
        }
    }

    /// Wipes the nodes that GUARANTEES.md leaves to the operator, if the check allows it: one that has missed the new disks of
    /// all its peers, and one that has founded a cluster on a directory which its own had accepted.
    pub(super) async fn wipe_outsiders(&mut self) {
        let views = self.cluster.nodes.iter().map(|node| node.parts.registry_view().confirmed());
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
                && node.parts.transport.link_status().iter().all(|link| !link.connected)
        };
        let outside = self.cluster.nodes.iter().filter(is_outside).map(|node| node.id);
        for node in outside.collect::<Vec<_>>() {
            if self.may_lose(node).await {
                self.counts.add("outsiders wiped", 1);
                self.wipe(node).await;
            }
        }
    }

    async fn stop_or_start(&mut self) {
        if let Some((node, remains)) = self.down.pop_first() {
            return self.start(node, remains).await;
        }
        let node = self.any_node().node;
        if self.cluster.nodes.len() > 1 {
            self.note("stopped", || node.to_string());
            let remains = self.stop(node).await;
            if self.dice.per_mille(500) {
                self.backups.insert(node, remains.copy());
            }
            self.down.insert(node, remains);
        }
    }

    fn cut_or_join(&mut self) {
        let is_whole = self.network.borrow().cut.is_none();
        let cut = is_whole.then(|| self.any_node().node);
        self.set_cut(cut);
    }

    /// A snapshot of a running node's disk.
    fn back_up(&mut self) {
        let node = self.any_node().node;
        self.note("snapshot", || node.to_string());
        self.backups.insert(node, self.cluster.node(node.get()).remains.copy());
    }

    /// `cluster check --without`, asked of any node.
    async fn may_lose(&mut self, node: NodeId) -> bool {
        let health = survey::survey(&self.any_node()).await;
        let risks = health.risks_without(&[node].into());
        let is_whole = health.registry.is_some_and(|registry| registry.unregistered().is_none());
        let is_safe = health.is_confirmed && is_whole && risks.is_empty();
        self.note(if is_safe { "check passed" } else { "check failed" }, || {
            format!("without {node}: {risks:?}")
        });
        is_safe
    }

    /// Puts a backup in the place of a node's data, and starts it until it is ready, or a few times.
    async fn restore(&mut self) {
        let Some((node, backup)) = self.backups.pop_first() else { return };
        // GUARANTEES.md: only a peer that has met the later state can tell.
        if !self.runs(node) || !self.is_known_to_all(node) {
            return;
        }
        sleep(BEATS).await;
        if !self.may_lose(node).await {
            return;
        }
        let reported = self.reported_of(node);
        let newest = self.lose(node).await;
        self.note("restored", || node.to_string());
        let others = self.cluster.nodes.iter().filter(|other| other.endpoint.has_groups());
        self.witnesses.extend(others.map(|other| (node, other.id)));
        if self.dice.per_mille(300) {
            self.set_cut(Some(node));
        }
        if backup.data != newest.data {
            self.replaced.insert(node, backup.data);
            self.stale.insert(node, backup.data);
        }
        let is_same_start = backup.data == newest.data && backup.starts == newest.starts;
        let is_older = backup.data == newest.data && backup.starts < newest.starts;
        self.start(node, backup).await;
        let starts = &self.cluster.node(node.get()).endpoint.hello.starts.0;
        let lacks_records = starts.values().last().is_some_and(|start| start.sequence < reported);
        if is_older || is_same_start && lacks_records {
            self.note("stale", || node.to_string());
            self.stale.insert(node, newest.data);
        }
        for _ in 0..self.dice.below(4) {
            self.pause().await;
            self.restart(node).await;
        }
    }

    /// Gives a node an empty disk, if the check allows it. It may be cut off at its start.
    async fn replace_disk(&mut self) {
        let node = self.any_node().node;
        if self.may_lose(node).await {
            self.wipe(node).await;
        }
    }

    pub(super) async fn wipe(&mut self, node: NodeId) {
        self.note("wiped", || node.to_string());
        self.lose(node).await;
        self.beside.remove(&node);
        let empty = NodeRemains::empty(self.next_number());
        self.start(node, empty).await;
    }

    /// Checks once that every node can be spared. Then replaces each disk as soon as the node before is ready.
    async fn replace_all_disks(&mut self) {
        let health = survey::survey(&self.any_node()).await;
        let nodes: Vec<NodeId> = self.cluster.nodes.iter().map(|node| node.id).collect();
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
        self.counts.add("rounds of new disks", 1);
        for node in nodes {
            self.wipe(node).await;
            let (parts, until) =
                (self.cluster.node(node.get()).parts.clone(), Instant::now() + CALM);
            if self.sabotage == Some(Sabotage::ReadyAtOnce) {
                sleep(LISTEN / 4).await;
                continue;
            }
            while !readiness::unready(&parts).is_empty() {
                let why = || readiness::unready(&parts);
                assert!(
                    Instant::now() < until,
                    "node {node} is never ready: {:?}\n{}",
                    why(),
                    self.describe()
                );
                sleep(POLL).await;
            }
        }
    }
}
