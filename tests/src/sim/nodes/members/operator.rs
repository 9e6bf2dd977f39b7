//! What the operator does: changes through any node, and corrections of files.

use std::fmt::Debug;

use polyraft::{GroupId, Node, NodeId, NodeState, Registry, RegistryError};
use tokio::time::Instant;

use super::{CALM, FIRST, Members};
use crate::harness::memory_node::{NodeFile, NodeRemains, address};
use crate::sim::nodes::network::NODES_MAX;

impl Members {
    pub(super) async fn any_node(&mut self) -> Node {
        self.world.any_running().started().await.clone()
    }

    pub(super) async fn change(&mut self) {
        let (asked, group, node) =
            (self.any_node().await, self.world.any_group(), self.any_member());
        // A group that is begun or shrinks now might need a replica that has just been lost.
        let is_whole = !self.judge.has_new_disk();
        match self.world.dice.below(9) {
            0..=2 if (self.world.files.len() as u64) < NODES_MAX => self.add_node(&asked).await,
            3 if is_whole => _ = self.remove_node().await,
            4 => {
                let drained = asked.drain_node(node, self.world.dice.per_mille(500)).await;
                self.noted("node drained", node, drained);
            }
            5 | 6 if self.world.groups.len() < 4 && is_whole => {
                let nodes = self.some_members();
                self.add_group(&asked, nodes).await;
            }
            7 if group != FIRST => self.remove_group(&asked, group).await,
            _ if !is_whole => {}
            8 => self.undo_group(&asked, node).await,
            _ => {
                let nodes = self.some_members();
                let moved = asked.move_group(group, nodes.clone()).await;
                self.noted("group moved", (group, nodes), moved);
            }
        }
    }

    fn noted<T: Debug>(
        &mut self,
        what: &'static str,
        about: impl Debug,
        outcome: Result<T, RegistryError>,
    ) -> Option<T> {
        let name = if outcome.is_ok() { what } else { "change failed" };
        self.world.note(name, || format!("{what} {about:?}: {outcome:?}"));
        self.is_unsure |=
            !matches!(outcome, Ok(_) | Err(RegistryError::Refused(_) | RegistryError::AtRisk(_)));
        outcome.ok()
    }

    fn any_member(&mut self) -> NodeId {
        self.world.dice.pick(&self.members.iter().copied().collect::<Vec<_>>())
    }

    /// None stands for all.
    fn some_members(&mut self) -> Vec<NodeId> {
        (0..self.world.dice.below(4)).map(|_| self.any_member()).collect()
    }

    async fn add_node(&mut self, asked: &Node) {
        let node = NodeId::new(self.world.files.len() as u64 + 1);
        if self.noted("node added", node, asked.add_node(node, address(node)).await).is_some() {
            self.start_new(node);
        }
    }

    /// Returns whether a node leaves.
    pub(super) async fn remove_node(&mut self) -> bool {
        if self.members.len() <= 2 {
            return false;
        }
        let node = self.any_member();
        let removed = self.any_node().await.remove_node(node, false).await;
        self.noted("node removed", node, removed).is_some() && self.members.remove(&node)
    }

    fn start_new(&mut self, node: NodeId) {
        let file = NodeFile::new([node, self.world.any_running().id], &[]);
        self.members.insert(node);
        self.world.files.insert(node, file);
        self.world.start(node, NodeRemains::default());
    }

    async fn add_group(&mut self, asked: &Node, nodes: Vec<NodeId>) -> Option<GroupId> {
        let name = format!("g{}", self.world.next_number());
        let added = asked.add_group(&name, nodes.clone()).await;
        self.noted("group added", nodes, added).inspect(|group| self.world.add_group(*group, &name))
    }

    async fn remove_group(&mut self, asked: &Node, group: GroupId) {
        let removed = asked.remove_group(group).await;
        // Without an answer it may be removed all the same.
        if !matches!(removed, Err(RegistryError::Refused(_))) {
            self.world.groups.remove(&group);
        }
        if self.noted("group removed", group, removed).is_some() {
            self.removed.insert(group);
        }
    }

    /// Adds a group and removes it at once. `node` crashes as soon as it has deleted its replica, and restarts cut off.
    async fn undo_group(&mut self, asked: &Node, node: NodeId) {
        let Some(group) = self.add_group(asked, Vec::new()).await else { return };
        let was_stored = self.world.wait_for(1_000, |world| world.stores(node, group)).await;
        self.remove_group(asked, group).await;
        if was_stored && self.world.wait_for(1_000, |world| !world.stores(node, group)).await {
            let before = self.world.cut();
            self.world.set_cut([node]);
            self.world.restart(node).await;
            self.world.pass(1_000).await;
            self.world.set_cut(before);
        }
    }

    /// The registry, unless the cluster was never changed: then no member knows of one.
    pub(super) async fn registry(&mut self) -> Option<Registry> {
        let until = Instant::now() + CALM;
        loop {
            // One that is leaving may be the only one with the registry, while new members look for it.
            let (mut is_known, mut nodes) = (false, self.world.running());
            // Members first: each removed node takes ten seconds to give up.
            nodes.sort_by_key(|node| !self.members.contains(node));
            for node in nodes {
                match self.world.node(node).started().await.registry().await {
                    Ok(Some(registry)) => return Some(registry),
                    Ok(None) => {}
                    Err(_) => is_known |= self.members.contains(&node),
                }
            }
            if !is_known {
                return None;
            }
            assert!(
                Instant::now() < until,
                "the registry never answers\n{}",
                self.world.describe()
            );
            self.world.pass(100).await;
        }
    }

    /// Acts on changes that were accepted without an answer, and lets each file list a node that is still there.
    pub(super) async fn follow(&mut self, registry: &Registry) {
        for (node, record) in registry.nodes() {
            if !record.is_member() {
                self.members.remove(node);
            } else if !self.world.runs(*node) {
                self.start_new(*node);
            }
        }
        let there = registry
            .nodes()
            .iter()
            .filter(|(_, it)| it.data != 0 && it.state != NodeState::Removed);
        // The registry may have accepted a new disk whose node knows nothing yet. Two of these cannot guide each other.
        let guides: Vec<NodeId> =
            there.map(|(id, _)| *id).filter(|id| self.knows_registry(*id)).collect();
        for node in self.world.running() {
            // Members that it remembers by their earlier disks are of no use to a node that has no others.
            let own = self.world.node(node);
            let (has_links, map) =
                (own.api.links().iter().any(|link| link.connected), own.parts.cluster.map());
            let helps =
                |other: &&NodeId| **other != node && (has_links || !map.nodes.contains_key(other));
            let is_alone =
                !self.world.files[&node].nodes.iter().filter(helps).any(|n| guides.contains(n));
            if let Some(guide) = guides.iter().find(helps).filter(|_| is_alone) {
                self.world.files.entry(node).or_default().nodes = vec![node, *guide];
                self.world.restart(node).await;
            }
        }
    }
}
