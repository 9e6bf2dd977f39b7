//! Risks: what a cluster would lose by a change, or if nodes were stopped or wiped now.
//!
//! ```text
//! ClusterHealth + nodes ──────────────────────────────→ groups that would have no quorum without them
//! ClusterHealth + Change ─on a copy of the registry→ groups whose next nodes do not all run
//! ```
//!
//! A check is of one moment. What goes down after it is the concern of each group's leader, which takes no step that
//! leaves fewer live voters than are asked for (`reconciler/lead.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::cluster::balancer::{self, Usage};
use crate::cluster::cluster_version::WITH_CHECKS;
use crate::cluster::fitness::Obstacle;
use crate::cluster::health::{ClusterHealth, GroupHealth};
use crate::cluster::registry::{
    Change, Command, LayoutCommand, REGISTRY_GROUP, Refusal, Registry, Removal,
};
use crate::ids::{GroupId, NodeId};

/// Risks that one message names.
const NAMED_MAX: usize = 10;

/// Something that speaks against a change.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Risk {
    /// A node that was called dead is connected.
    NodeRuns {
        /// The node.
        node: NodeId,
    },
    /// The node that was asked has not joined its cluster, or is fenced, and cannot assess it.
    NotJoined {
        /// The node.
        node: NodeId,
    },
    /// A group would lose something.
    Group {
        /// The group.
        group: GroupId,
        /// Its name.
        name: String,
        /// What it would lose.
        loss: Loss,
        /// Other nodes that it would need, and whose replicas are not live.
        down: BTreeSet<NodeId>,
    },
    /// The change would never end: a group needs a new replica, and its machine's own storage has no snapshots.
    #[non_exhaustive]
    NoSnapshots {
        /// The group.
        group: GroupId,
        /// Its name.
        name: String,
        /// A node that would need a replica.
        node: NodeId,
    },
}

/// What a group would lose, the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Loss {
    /// Its only voters.
    Data,
    /// Its majority: it would not serve.
    Quorum,
    /// Live voters: it would have fewer than are asked for.
    Redundancy,
    /// Its topic's minimum of voters in sync: it would refuse proposals. Placed here only so that the others keep their values.
    Writes,
    /// Perhaps its only whole copy: all of its other voters are on nodes with known damage.
    WholeCopy,
    /// Enough voters with free space: its service would refuse new data.
    Space,
    /// Its last voter on a node that has a listener for its clients.
    Listener,
}

impl fmt::Display for Risk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (group, name, loss, down) = match self {
            Self::NodeRuns { node } => {
                return write!(f, "node {node} is not dead: it is connected");
            }
            Self::NotJoined { node } => {
                return write!(f, "node {node} has not joined its cluster, and cannot assess it");
            }
            Self::NoSnapshots { name, node, .. } => {
                let why =
                    "its machine's own storage has no snapshots (`OwnStorage::supports_snapshots`)";
                return write!(f, "{name:?} cannot get a replica on node {node}: {why}");
            }
            Self::Group { group, name, loss, down } => (*group, name, loss, down),
        };
        match group {
            REGISTRY_GROUP => f.write_str("the registry")?,
            _ => write!(f, "{name:?}")?,
        }
        f.write_str(match loss {
            Loss::Data => " would lose its only copy",
            Loss::WholeCopy => " may lose its only whole copy: its other nodes have damaged data",
            Loss::Quorum => " would have no quorum",
            Loss::Writes => " would refuse writes, with fewer voters than its topic's min_in_sync",
            Loss::Space => " would refuse writes, as too many of its nodes have full disks",
            Loss::Listener => " would be only on nodes without a listener for its clients",
            Loss::Redundancy => " would have fewer live voters than it should",
        })?;
        let nodes: Vec<String> = down.iter().map(NodeId::to_string).collect();
        match nodes.len() {
            0 => Ok(()),
            1 => write!(f, " (node {} is down or has not caught up)", nodes[0]),
            _ => write!(f, " (nodes {} are down or have not caught up)", nodes.join(",")),
        }
    }
}

/// The first risks in one line, and how many more there are.
pub(super) fn summary(risks: &[Risk]) -> String {
    let mut named: Vec<String> = risks.iter().take(NAMED_MAX).map(Risk::to_string).collect();
    if risks.len() > NAMED_MAX {
        named.push(format!("and {} more", risks.len() - NAMED_MAX));
    }
    named.join("; ")
}

impl ClusterHealth {
    /// What speaks against stopping or wiping `nodes` now: the groups that have replicas there and no live majority
    /// elsewhere, or not their topic's minimum, or whose other voters are all on nodes with known damage, the worst first.
    /// Empty if it is safe. Where the cluster has a registry, trust that only if
    /// [`Self::is_confirmed`]: a node that is cut off may not know the newest replicas.
    pub fn risks_without(&self, nodes: &BTreeSet<NodeId>) -> Vec<Risk> {
        // A node that has not joined has nothing to lose itself.
        let outsider = self.outsider.filter(|own| nodes.iter().any(|node| node != own));
        let is_any_up = nodes.iter().any(|node| self.nodes.get(node).is_some_and(|n| n.is_up));
        let risks = self.group_risks(|_, group| {
            group
                .loss_without(nodes, is_any_up)
                .or_else(|| self.damage_without(group, nodes))
                .or_else(|| group.writes_without(nodes))
        });
        outsider.map(|node| Risk::NotJoined { node }).into_iter().chain(risks).collect()
    }

    /// Has the planner choose where the groups of a node go, for the calls below.
    #[doc(hidden)]
    pub fn plan_removal(
        &mut self,
        registry: &Registry,
        usages: &BTreeMap<NodeId, Usage>,
        node: NodeId,
        is_forced: bool,
    ) {
        self.planned = Some(balancer::after_removal(registry, usages, node, is_forced));
    }

    /// The command for a change, in the terms of `registry`'s version.
    pub fn command(&self, registry: &Registry, change: Change, is_forced: bool) -> Command {
        if let (&Change::RemoveNode { node, is_dead }, Some(planned)) =
            (&change, self.planned.clone())
        {
            let running = self.running(registry);
            return LayoutCommand::RemoveNode(Removal {
                node,
                is_dead,
                is_forced,
                running,
                planned,
            })
            .into();
        }
        match change {
            change if registry.version() >= WITH_CHECKS => {
                Command::Checked { change, running: self.running(registry), is_forced }
            }
            Change::RemoveNode { node, is_dead } => Command::RemoveNode { node, is_dead },
            Change::MoveGroup { group, placement } => Command::MoveGroup { group, placement },
        }
    }

    /// What speaks against a change of `registry` now, the worst first. Empty if it is safe.
    ///
    /// # Errors
    /// The registry would refuse it.
    pub fn risks_of(&self, registry: &Registry, change: &Change) -> Result<Vec<Risk>, Refusal> {
        let mut after = registry.clone();
        after.apply(self.command(registry, change.clone(), false))?;
        let stuck = self.fixed.keys().filter_map(|group| self.stuck(*group, &after, change));
        if let Change::RemoveNode { node, is_dead: true } = *change {
            let runs = self.nodes.get(&node).is_some_and(|node| node.is_up);
            let mut lost = self.risks_without(&[node].into());
            if lost.is_empty() {
                lost = self.group_risks(|id, group| {
                    let is_short = after.assignment(id)?.voters.len() < group.min_in_sync;
                    (is_short && group.voters.contains(&node))
                        .then(|| (Loss::Writes, BTreeSet::new()))
                });
            }
            return Ok(runs
                .then_some(Risk::NodeRuns { node })
                .into_iter()
                .chain(lost)
                .chain(stuck)
                .collect());
        }
        let running = self.running(registry);
        let losses = self.group_risks(|id, group| {
            let next = after.assignment(id)?.voters;
            let is_affected = match change {
                Change::RemoveNode { node, .. } => group.voters.contains(node),
                Change::MoveGroup { group, .. } => *group == id,
            };
            let has_started = |node: &NodeId| after.nodes()[node].data != 0;
            let damage = match change {
                Change::RemoveNode { node, .. } => self.damage_without(group, &[*node].into()),
                Change::MoveGroup { .. } => None,
            };
            let members = after.nodes().values().filter(|it| it.is_member()).count();
            let is_short = next.len() < after.voters_asked(id).min(group.asked.len()).min(members);
            let loss = damage.or_else(|| group.loss_on(&next, &running, has_started));
            loss.or(is_short.then(|| (Loss::Redundancy, BTreeSet::new()))).filter(|_| is_affected)
        });
        Ok(losses.into_iter().chain(stuck).collect())
    }

    /// Whether a replica of `group` has said that its machine's own storage has no snapshots.
    pub fn is_fixed(&self, group: GroupId) -> bool {
        self.fixed.contains_key(&group)
    }

    /// The risk for a fixed group, if `change` concerns it and it needs a new replica `after` that.
    fn stuck(&self, group: GroupId, after: &Registry, change: &Change) -> Option<Risk> {
        let (health, next) = (self.groups.get(&group)?, after.assignment(group)?);
        let holders = &health.voters | &self.fixed[&group];
        let is_affected = match change {
            Change::RemoveNode { node, .. } => holders.contains(node),
            Change::MoveGroup { group: moved, .. } => *moved == group,
        };
        let node = *next.voters.union(&next.learners).find(|node| !holders.contains(node))?;
        is_affected.then(|| Risk::NoSnapshots { group, name: health.name.clone(), node })
    }

    /// Damage is known by node, not by group. One voter on a sound node is enough, or lasting damage would block every restart.
    fn damage_without(
        &self,
        group: &GroupHealth,
        nodes: &BTreeSet<NodeId>,
    ) -> Option<(Loss, BTreeSet<NodeId>)> {
        let left = &group.voters - nodes;
        let is_damaged = |node: &NodeId| self.nodes.get(node).is_some_and(|it| it.bad_blocks > 0);
        (left != group.voters && !left.is_empty() && left.iter().all(is_damaged))
            .then(|| (Loss::WholeCopy, BTreeSet::new()))
    }

    /// The nodes that are up and have joined.
    fn running(&self, registry: &Registry) -> BTreeSet<NodeId> {
        let has_joined = |node: &NodeId| registry.nodes().get(node).is_some_and(|n| n.data != 0);
        let up = self.nodes.iter().filter(|(_, node)| node.is_up && node.has_answered);
        let up = up.map(|(id, _)| *id);
        up.filter(has_joined).collect()
    }

    fn group_risks(
        &self,
        loss: impl Fn(GroupId, &GroupHealth) -> Option<(Loss, BTreeSet<NodeId>)>,
    ) -> Vec<Risk> {
        let losses = self.groups.iter().filter_map(|(id, group)| Some((loss(*id, group)?, id)));
        let mut losses: Vec<_> = losses.collect();
        losses.sort_by_key(|((loss, _), _)| (!matches!(loss, Loss::Data | Loss::WholeCopy), *loss));
        let risk = |((loss, down), id): (_, &GroupId)| Risk::Group {
            group: *id,
            name: self.groups[id].name.clone(),
            loss,
            down,
        };
        losses.into_iter().map(risk).collect()
    }
}

impl GroupHealth {
    /// Has [`ClusterHealth::risks_of`] heed what nodes report for groups of its kind.
    pub fn set_obstacles(&mut self, obstacles: Vec<(NodeId, Obstacle)>) {
        self.obstacles = obstacles;
    }

    /// What the obstacles would keep from its clients if it had these `voters`.
    fn loss_by_obstacles(&self, voters: &BTreeSet<NodeId>) -> Option<Loss> {
        let free_of = |obstacles: &[Obstacle]| {
            let has_any = |node| obstacles.iter().any(|it| self.obstacles.contains(&(node, *it)));
            voters.iter().filter(|node| !has_any(**node)).count()
        };
        let needed = self.min_in_sync.max(voters.len() / 2 + 1).min(voters.len());
        let is_full = free_of(&[Obstacle::LowSpace, Obstacle::NoSpace]) < needed;
        let is_hidden = free_of(&[Obstacle::NoListener]) == 0;
        is_hidden.then_some(Loss::Listener).or(is_full.then_some(Loss::Space))
    }

    /// An open change can make voters of `nodes` only if one is up.
    fn loss_without(
        &self,
        nodes: &BTreeSet<NodeId>,
        is_any_up: bool,
    ) -> Option<(Loss, BTreeSet<NodeId>)> {
        let is_short = |set: &&Vec<(NodeId, bool)>| {
            let left = set.iter().filter(|(node, is_live)| *is_live && !nodes.contains(node));
            set.iter().any(|(node, _)| nodes.contains(node)) && left.count() * 2 <= set.len()
        };
        let short =
            self.quorums.iter().chain(is_any_up.then_some(&self.next_quorum)).find(is_short)?;
        let down = short.iter().filter(|(node, is_live)| !is_live && !nodes.contains(node));
        let loss = if self.voters.is_subset(nodes) { Loss::Data } else { Loss::Quorum };
        Some((loss, down.map(|(node, _)| *node).collect()))
    }

    fn writes_without(&self, nodes: &BTreeSet<NodeId>) -> Option<(Loss, BTreeSet<NodeId>)> {
        let left = self.live.difference(nodes).count();
        (left < self.min_in_sync.min(self.live.len()))
            .then(|| (Loss::Writes, &(&self.voters - &self.live) - nodes))
    }

    /// What the group would lose on the nodes `next`. Those that have never started get no vote, and one whose voter does not serve counts as down.
    fn loss_on(
        &self,
        next: &BTreeSet<NodeId>,
        running: &BTreeSet<NodeId>,
        has_started: impl Fn(&NodeId) -> bool,
    ) -> Option<(Loss, BTreeSet<NodeId>)> {
        let down = next - &(running - &self.unfit);
        let up = next.len() - down.len();
        if !self.has_quorum {
            return Some((Loss::Quorum, self.voters.difference(&self.live).copied().collect()));
        }
        if up * 2 <= next.iter().filter(|node| has_started(node)).count() {
            return Some((Loss::Quorum, down));
        }
        if next.len() < self.min_in_sync {
            return Some((Loss::Writes, down));
        }
        // A group that is stopped so already may move.
        if let Some(loss) = self.loss_by_obstacles(next)
            && self.loss_by_obstacles(&self.voters) != Some(loss)
        {
            return Some((loss, BTreeSet::new()));
        }
        let is_short = !down.is_empty() && up < self.live.len() || !down.is_subset(&self.asked);
        is_short.then_some((Loss::Redundancy, down))
    }
}

#[cfg(test)]
mod tests;
