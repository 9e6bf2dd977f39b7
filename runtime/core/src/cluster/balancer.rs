//! Balancer: when the registry's leader makes a plan, and which of its moves begin now.
//!
//! ```text
//! each interval, or once nodes have changed: Usage of every node → planner → queue ─within each node's limit→ Move
//! ```
//!
//! Promise: no plan is stored. A move that has begun is in the registry, so it survives a crash and can be cancelled; the next
//! leader plans the rest again.
//! Not here: which moves ([`super::planner`]), and how a group carries one out ([`super::reconciler`]).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::cluster::leadership::Leadership;
use crate::cluster::planner::{
    self, Cluster, Liveness, Measure, Move, MoveReason, Plan, PlanGroup, PlanNode,
};
use crate::cluster::registry::{
    Command, LayoutCommand, NodeState, Placement, REGISTRY_GROUP, Registry,
};
use crate::ids::{GroupId, NodeId};
use crate::time::Moment;

mod refills;

pub use refills::{after_removal, for_restore};

/// A group below this size is small, and a node takes part in up to this many moves of small groups at once.
const SMALL: (u64, usize) = (1 << 20, 64);
/// What a node can take part in at once. Each move takes a share of it.
const WHOLE: usize = 1 << 20;
/// How long nodes must stay as they are before a plan: they often come and go in a row.
const QUIET: Duration = Duration::from_secs(10);
/// Waiting moves that one step looks at.
const SCANNED_MAX: usize = 1_024;

/// How a cluster repairs and balances itself. Give all nodes the same: most values count on the registry's leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct BalanceConfig {
    /// What is evened out. Default: the number of replicas.
    pub by: Measure,
    /// Between two plans while no node changes: 100 ms to 24 h. Default 60 s.
    pub interval: Duration,
    /// How long a majority must not have heard a node before its replicas are replaced, from 1 s. Default 10 minutes.
    pub replace_after: Duration,
    /// How long a group's leader and in-sync replicas must be unchanged before its preferred leader takes over. Default 30 s.
    pub leader_delay: Duration,
    /// Moves that a node sends or receives at once, 1 to 64. Default 3. Groups known to be under 1 MiB are repaired 64 at
    /// once; they are evened out one in 100 of the cluster's groups at once, if that is more than this, and up to 64.
    pub moves_max: usize,
    /// A move without progress for this long is cancelled, like one to a dead node. At least twice `interval`. Default 300 s.
    pub move_timeout: Duration,
    /// Bytes of snapshots that a node sends, and that it receives, per second, from 64 KiB. Default 64 MiB.
    pub bytes_per_second: u64,
    /// Whether the balancer moves nothing here while this node's disk is over 80 % full, and relieves it over 85 %. New groups
    /// then avoid the node, and over 95 % it gets none. Turn it off where other programs fill that disk. Default true.
    pub check_disk: bool,
}

impl Default for BalanceConfig {
    fn default() -> Self {
        Self {
            by: Measure::Count,
            interval: Duration::from_secs(60),
            replace_after: Duration::from_secs(600),
            leader_delay: Duration::from_secs(30),
            moves_max: 3,
            move_timeout: Duration::from_secs(300),
            bytes_per_second: 64 << 20,
            check_disk: true,
        }
    }
}

/// What one node tells the planner.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Usage {
    /// See [`PlanNode::is_impaired`]. It is not sent: the node that asks has it from heartbeats.
    pub is_impaired: bool,
    /// Used and total bytes of its disk, if known.
    pub disk: Option<(u64, u64)>,
    /// The nodes that it has not heard for [`BalanceConfig::replace_after`].
    pub dead: BTreeSet<NodeId>,
    /// The groups that it leads, and those of which it has an outvoted replica.
    pub led: BTreeMap<GroupId, GroupUsage>,
    /// The bytes so far of the snapshots that it is receiving.
    pub receiving: BTreeMap<GroupId, u64>,
}

/// One group on its leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct GroupUsage {
    /// The size of its state, if known.
    pub bytes: Option<u64>,
    /// Microseconds per second that its state machine works.
    pub load: u64,
    /// Whether it must not move: it has no snapshots, or an outvoted replica.
    pub is_fixed: bool,
}

/// The moves that repair and balance a cluster, beginning with that of the registry itself.
pub fn plan(registry: &Registry, usages: &BTreeMap<NodeId, Usage>, measure: Measure) -> Plan {
    let cluster = cluster(registry, usages);
    let mut plan = planner::plan_titled(&cluster, measure, &|group| registry.title(group));
    let mut first = refills::on_every_node(registry, usages, &cluster);
    first.extend(refills::on_named_nodes(registry, usages, &cluster));
    let moved = BTreeSet::from_iter(first.iter().map(|it| it.group));
    plan.moves.retain(|it| !moved.contains(&it.group));
    plan.moves.extend(first);
    plan.moves.sort_by_key(|it| (it.group != REGISTRY_GROUP, it.reason));
    plan
}

/// The planner's input. Nodes without a usage are down.
pub fn cluster<'a>(registry: &'a Registry, usages: &BTreeMap<NodeId, Usage>) -> Cluster<'a> {
    let members = registry.nodes().iter().filter(|(_, node)| node.is_member() && node.data != 0);
    let count = members.clone().count();
    let nodes = members.map(|(id, record)| {
        let is_dead = usages.values().filter(|usage| usage.dead.contains(id)).count() * 2 > count;
        let liveness = match (usages.get(id), registry.profile(*id)) {
            (Some(_), Some(_)) => Liveness::Up,
            (None, _) if is_dead => Liveness::Dead,
            _ => Liveness::Silent,
        };
        let profile = registry.profile(*id).cloned().unwrap_or_default();
        let node = PlanNode {
            labels: profile.labels,
            replicas_max: profile.replicas_max as usize,
            liveness,
            is_draining: record.state == NodeState::Draining,
            is_impaired: usages.get(id).is_some_and(|usage| usage.is_impaired),
            disk: usages.get(id).and_then(|usage| usage.disk),
        };
        (*id, node)
    });
    let groups = registry.groups().keys().filter(|id| **id != REGISTRY_GROUP);
    let is_uniform = registry.has_uniform_machines();
    let unfit = groups.clone().filter(|_| !is_uniform);
    Cluster {
        nodes: nodes.collect(),
        unfit: unfit.map(|id| (*id, registry.nodes_unfit_for(*id))).collect(),
        groups: groups.filter_map(|id| group(registry, *id, usages)).collect(),
    }
}

fn group<'a>(
    registry: &'a Registry,
    id: GroupId,
    usages: &BTreeMap<NodeId, Usage>,
) -> Option<PlanGroup<'a>> {
    let mut assignment = registry.assignment(id)?;
    let report = |node: &NodeId| Some((*node, *usages.get(node)?.led.get(&id)?));
    // Beside the leader, the node of an outvoted replica reports the group, as fixed.
    let is_fixed = assignment.voters.iter().filter_map(report).any(|(_, it)| it.is_fixed);
    let led = assignment.voters.iter().filter_map(report).min_by_key(|(_, it)| it.is_fixed);
    let GroupUsage { bytes, load, .. } = led.unwrap_or_default().1;
    let is_leader_pinned = assignment.leader.is_some() && registry.is_leader_pinned(id);
    assignment.leader = assignment.leader.or(led.map(|(node, _)| node));
    Some(PlanGroup {
        id,
        topic: registry.partition_of(id).map_or(0, |(topic, _)| topic.id().get()),
        spread: registry.spread(id).filter(|_| !is_fixed),
        assignment,
        is_leader_pinned,
        is_frozen: led.is_none() || registry.changes.contains_key(&id),
        bytes,
        load,
    })
}

/// The node that a group's leader should transfer leadership to, once `led` has been unchanged for
/// [`BalanceConfig::leader_delay`].
pub fn better_leader(registry: &Registry, group: GroupId, led: &Leadership) -> Option<NodeId> {
    registry.better_leader(group, led.leader).filter(|node| led.in_sync().any(|it| it == *node))
}

/// What decides how many moves run at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Class {
    Large,
    /// Small, and it restores redundancy or makes room.
    Urgent,
    /// Small, and it only evens out: callers should not notice.
    Gradual,
}

impl Class {
    fn of(next: &Move, is_copied: bool) -> Self {
        match next.reason {
            _ if is_copied && next.bytes.is_none_or(|bytes| bytes >= SMALL.0) => Self::Large,
            MoveReason::Replicas | MoveReason::Leaders => Self::Gradual,
            _ => Self::Urgent,
        }
    }
}

/// A move that has begun.
#[derive(Debug)]
struct Moving {
    /// Those that send or receive a snapshot.
    nodes: BTreeSet<NodeId>,
    class: Class,
    /// Of its record and of its snapshots, and when either changed last.
    generation: u64,
    received: u64,
    since: Moment,
}

/// The balancer of one leader of the registry.
#[derive(Debug, Default)]
pub struct Balancer {
    config: BalanceConfig,
    /// What the plan depends on: the last change of a node's record, and the nodes that are live and dead.
    nodes: (u64, BTreeSet<NodeId>, BTreeSet<NodeId>),
    replan: Option<u64>,
    due: Moment,
    /// Each with the generation of its group's record.
    queue: VecDeque<(Move, u64)>,
    moving: BTreeMap<GroupId, Moving>,
}

impl Balancer {
    /// One that has no plan yet.
    pub fn new(config: BalanceConfig) -> Self {
        Self { config, ..Self::default() }
    }

    /// Moves that have not begun.
    pub fn waiting(&self) -> usize {
        self.queue.len()
    }

    /// Drops a plan that is out of date. Returns whether the nodes should be asked for their usage now.
    pub fn is_due(
        &mut self,
        registry: &Registry,
        live: BTreeSet<NodeId>,
        dead: BTreeSet<NodeId>,
        now: Moment,
    ) -> bool {
        let nodes =
            (registry.nodes().values().map(|node| node.generation).max().unwrap_or(0), live, dead);
        if nodes != self.nodes {
            // A node that comes and goes must not put repairs off for ever.
            let soon = now.after(QUIET.min(self.config.interval));
            (self.nodes, self.due) =
                (nodes, if self.replan.is_some() { self.due.min(soon) } else { soon });
            self.queue.clear();
        }
        if self.replan.replace(registry.replan).is_some_and(|seen| seen != registry.replan) {
            self.due = now;
            self.queue.clear();
        }
        if registry.is_balancing_paused() {
            self.queue.clear();
        }
        now >= self.due
    }

    /// Takes the nodes' answers. Returns whether a plan is wanted.
    pub fn on_usages(
        &mut self,
        registry: &Registry,
        usages: &BTreeMap<NodeId, Usage>,
        now: Moment,
    ) -> bool {
        self.due = now.after(self.config.interval);
        for (group, moving) in &mut self.moving {
            let received = usages.values().filter_map(|usage| usage.receiving.get(group)).sum();
            // A snapshot that begins again and again makes no progress.
            if received > moving.received {
                (moving.received, moving.since) = (received, now);
            }
        }
        self.queue.is_empty() && !registry.is_balancing_paused()
    }

    /// Takes a plan for `registry`.
    pub fn on_plan(&mut self, registry: &Registry, plan: Plan) {
        let queued =
            |it: Move| registry.groups().get(&it.group).map(|record| (it, record.generation));
        self.queue = plan.moves.into_iter().filter_map(queued).collect();
    }

    /// The moves to begin now, each with its reason, and those to cancel. `registry` must show the commands of the step before.
    pub fn step(&mut self, registry: &Registry, now: Moment) -> Vec<(Command, Option<MoveReason>)> {
        self.track(registry, now);
        let is_stuck = |(group, moving): &(&GroupId, &Moving)| {
            now.since(moving.since) > self.config.move_timeout
                || !targets(registry, **group).is_disjoint(&self.nodes.2)
        };
        let stuck = self.moving.iter().filter(is_stuck);
        let mut commands: Vec<_> = stuck
            .map(|(group, it)| (LayoutCommand::Abandon(*group, it.generation).into(), None))
            .collect();
        let (shares, mut used) = (self.shares(registry), BTreeMap::new());
        for moving in self.moving.values() {
            let share = shares[moving.class as usize];
            moving.nodes.iter().for_each(|node| *used.entry(*node).or_insert(0) += share);
        }
        let mut rest = self.queue.split_off(self.queue.len().min(SCANNED_MAX));
        self.queue.retain(|&(ref next, generation)| {
            let mut nodes = &next.to.nodes() - &next.from.nodes();
            let class = Class::of(next, !nodes.is_empty());
            let is_involved = |node: &NodeId| {
                (!nodes.is_empty() || class == Class::Gradual) && self.nodes.1.contains(node)
            };
            nodes.extend(next.from.leader.filter(is_involved));
            let share = shares[class as usize];
            if nodes.iter().any(|node| used.get(node).unwrap_or(&0) + share > WHOLE) {
                return true;
            }
            nodes.iter().for_each(|node| *used.entry(*node).or_insert(0) += share);
            let moving = Moving { nodes, class, generation, received: 0, since: now };
            self.moving.insert(next.group, moving);
            commands.push((
                LayoutCommand::Move(next.group, generation, next.to.clone()).into(),
                Some(next.reason),
            ));
            false
        });
        self.queue.append(&mut rest);
        commands
    }

    /// The share of [`WHOLE`] that a move of each [`Class`] takes.
    fn shares(&self, registry: &Registry) -> [usize; 3] {
        let large = self.config.moves_max.max(1);
        let gradual = (registry.groups().len() / 100).min(SMALL.1).max(large);
        [large, SMALL.1, gradual].map(|at_once| WHOLE / at_once)
    }

    /// Forgets the moves that have ended, and adopts those of an earlier leader.
    fn track(&mut self, registry: &Registry, now: Moment) {
        let mut known = std::mem::take(&mut self.moving);
        for group in registry.balancing() {
            let record = &registry.groups()[&group];
            let mut moving = known.remove(&group).unwrap_or_else(|| {
                let nodes = targets(registry, group);
                Moving { nodes, class: Class::Large, generation: 0, received: 0, since: now }
            });
            if moving.generation != record.generation {
                (moving.generation, moving.received, moving.since) = (record.generation, 0, now);
            }
            self.moving.insert(group, moving);
        }
    }
}

/// The nodes that a group's open change adds.
fn targets(registry: &Registry, group: GroupId) -> BTreeSet<NodeId> {
    match &registry.changes[&group].before {
        Placement::Nodes(before) => &registry.nodes_of(&registry.groups()[&group]) - before,
        Placement::Everywhere => BTreeSet::new(),
    }
}
