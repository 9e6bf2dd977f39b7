//! Planner: chooses the nodes of new groups, and the moves that repair and balance a cluster.
//!
//! ```text
//! Cluster → layout → repair → balancer (replicas) → balancer (leaders) → Plan
//! ```
//!
//! Promise: the same input gives the same output, and any subset of a plan's moves is safe.
//! Not here: carrying moves out, and limiting how many run at once. The reasons are in `docs/planner.md`.

mod balancer;
mod items;
mod layout;
mod new_groups;
mod refill;
mod repair;
mod rule;
mod selection;
mod tally;
#[cfg(test)]
mod tests;
mod warnings;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use self::balancer::{Start, balance};
use self::layout::{Layout, Resource};
use crate::cluster::placement::{Assignment, NodeLabels, PlacementError, Spread};
use crate::ids::{GroupId, NodeId};
use crate::mutation::Mutation;

pub(super) use refill::{Targets, refill};

/// What the planner knows of a cluster.
#[derive(Debug, Clone, Default)]
pub struct Cluster<'a> {
    /// The members that have joined. A replica on any other node counts as on a dead one.
    pub nodes: BTreeMap<NodeId, PlanNode>,
    /// Ascending by id.
    pub groups: Vec<PlanGroup<'a>>,
    /// The nodes that must get no replica of a group, since their programs cannot run it.
    pub unfit: BTreeMap<GroupId, BTreeSet<NodeId>>,
}

impl Cluster<'_> {
    /// The cluster for new groups that these nodes cannot run.
    pub fn without(&self, nodes: &BTreeSet<NodeId>) -> Cow<'_, Self> {
        let mut cluster = Cow::Borrowed(self);
        for node in nodes {
            cluster.to_mut().nodes.remove(node);
        }
        cluster
    }
}

/// One node.
#[derive(Debug, Clone)]
pub struct PlanNode {
    /// Where it is.
    pub labels: NodeLabels,
    /// Most replicas that it may be given.
    pub replicas_max: usize,
    /// Whether it runs.
    pub liveness: Liveness,
    /// Whether it should lead nothing. It keeps its replicas, and gets new ones only if no other node can.
    pub is_draining: bool,
    /// Whether it is half working, so that no quorum should depend on it.
    pub is_impaired: bool,
    /// Used and total bytes of its disk, if known.
    pub disk: Option<(u64, u64)>,
}

/// Whether a node runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Liveness {
    /// It does.
    Up,
    /// It does not answer, and may return.
    Silent,
    /// The node has been silent for so long that its replicas are replaced.
    Dead,
}

/// One group.
#[derive(Debug, Clone)]
pub struct PlanGroup<'a> {
    /// Its id.
    pub id: GroupId,
    /// Its topic's id; 0 if it has none.
    pub topic: u128,
    /// `None` if its replicas stay where they are.
    pub spread: Option<&'a Spread>,
    /// Its desired nodes. Without a preferred leader, `leader` is the present one, if that is known.
    pub assignment: Assignment,
    /// Whether a caller chose its leader. That changes only if the replica has to be replaced.
    pub is_leader_pinned: bool,
    /// Whether it is left alone: it is moving, or has no leader.
    pub is_frozen: bool,
    /// The size of its state, if known.
    pub bytes: Option<u64>,
    /// Microseconds per second that its state machine works on its leader.
    pub load: u64,
}

/// What balancing evens out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Measure {
    /// The number of replicas.
    #[default]
    Count,
    /// The size of their states.
    Bytes,
    /// The time that their state machines take.
    Load,
}

/// Moves that would repair and balance a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Plan {
    /// At most one for each group, the most urgent first.
    pub moves: Vec<Move>,
    /// What the plan cannot mend, one sentence each.
    pub warnings: Vec<String>,
}

/// A change of one group's nodes, or only of its preferred leader.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Move {
    /// The group.
    pub group: GroupId,
    /// Before.
    pub from: Assignment,
    /// After.
    pub to: Assignment,
    /// The most urgent reason.
    pub reason: MoveReason,
    /// Bytes that each new replica receives, if known.
    pub bytes: Option<u64>,
}

/// Why a group moves, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum MoveReason {
    /// One of its nodes is dead.
    DeadNode,
    /// Its replicas do not meet its [`Spread`], or could be in more failure domains.
    Spread,
    /// One of its disks is over 85 % full.
    FullDisk,
    /// One of its nodes has more than its share of replicas.
    Replicas,
    /// Its leader's node leads more than its share, or should not lead it.
    Leaders,
}

impl MoveReason {
    /// Its name in metrics and reports.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::DeadNode => "dead_node",
            Self::Spread => "spread",
            Self::FullDisk => "full_disk",
            Self::Replicas => "replicas",
            Self::Leaders => "leaders",
        }
    }
}

/// New groups with one rule.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    /// Their topic's id; 0 if they have none.
    pub topic: u128,
    /// The rule.
    pub spread: &'a Spread,
    /// How many. With 0, the rule is only checked.
    pub count: usize,
}

/// Nodes and a preferred leader for each new group, in the order of `requests`.
///
/// # Errors
/// A request cannot be met.
pub fn place(
    cluster: &Cluster<'_>,
    requests: &[Request<'_>],
) -> Result<Vec<Assignment>, PlacementError> {
    new_groups::place(cluster, requests)
}

/// The moves that repair and balance `cluster`.
pub fn plan(cluster: &Cluster<'_>, measure: Measure) -> Plan {
    plan_titled(cluster, measure, &|group| group.to_string())
}

/// The same, with warnings that name groups by `title`.
pub(super) fn plan_titled(
    cluster: &Cluster<'_>,
    measure: Measure,
    title: &dyn Fn(GroupId) -> String,
) -> Plan {
    if let Some(warning) = warnings::outage(cluster) {
        return Plan { moves: Vec::new(), warnings: vec![warning] };
    }
    let mut layout = Layout::new(cluster, measure);
    let is_paused = layout.nodes.iter().any(|node| node.liveness == Liveness::Silent);
    let is_draining = layout.nodes.iter().any(|node| node.is_up() && node.is_draining);
    repair::meet_rules(&mut layout);
    repair::relieve_disks(&mut layout);
    let has_moved = !is_paused && balance(&mut layout, Resource::Replicas, Start::Threshold);
    if !is_paused && Mutation::MovesWithoutGain.is_on() {
        balancer::move_without_gain(&mut layout);
    }
    repair::choose_leaders(&mut layout);
    if !is_paused && !is_draining {
        let start = if has_moved { Start::Overall } else { Start::Threshold };
        balance(&mut layout, Resource::Leaders, start);
    }
    Plan { moves: moves(cluster, &layout), warnings: warnings::remaining(cluster, &layout, title) }
}

/// Only the moves that replace dead replicas and meet spreads.
pub(super) fn meet_rules(cluster: &Cluster<'_>) -> Vec<Move> {
    let mut layout = Layout::new(cluster, Measure::Count);
    if !is_outage(cluster) {
        repair::meet_rules(&mut layout);
    }
    moves(cluster, &layout)
}

/// Whether too many nodes are down for anything to move.
pub(super) fn is_outage(cluster: &Cluster<'_>) -> bool {
    warnings::outage(cluster).is_some()
}

/// How many nodes can get a replica of a new group.
pub(super) fn usable_nodes(cluster: &Cluster<'_>) -> usize {
    Layout::new(cluster, Measure::Count).nodes.iter().filter_map(new_groups::tier).count()
}

/// Whether a disk with these used and total bytes should get no further replica.
pub fn is_too_full((used, total): (u64, u64)) -> bool {
    i128::from(used) * 100 > i128::from(total) * layout::DISK_TARGET_PERCENT
}

/// The difference between `cluster` and `layout`.
fn moves(cluster: &Cluster<'_>, layout: &Layout<'_>) -> Vec<Move> {
    let changes = cluster.groups.iter().zip(&layout.groups).filter_map(|(before, after)| {
        let reason = after.reason?;
        let (from, to) = (before.assignment.clone(), layout.assignment(after));
        let is_in_place = from.voters == to.voters && from.learners == to.learners;
        let reason = if is_in_place { MoveReason::Leaders } else { reason };
        (from != to).then_some(Move { group: before.id, from, to, reason, bytes: before.bytes })
    });
    let mut moves: Vec<_> = changes.collect();
    moves.sort_by_cached_key(|step| (step.reason, step.group));
    moves
}
