//! How replicas and leaders are spread over the nodes, and the balancer's plan, as JSON. The registry's group is left out.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use polyraft::{
    Move, Node, NodeId, NodeLabels, NodeRecord, NodeState, Plan, REGISTRY_GROUP, Registry,
};
use serde::{Deserialize, Serialize};

use crate::cluster::cluster_report::state_of;
use crate::cluster::group_state::{AssignmentView, Conditions, Counts, GroupState, ROWS_MAX};

/// The first cluster version whose nodes all report their labels and leaders.
pub(crate) const VERSION_WITH_BALANCING: u32 = 6;

/// The answer of `GET /balance`.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BalanceView {
    /// Of the cluster.
    pub conditions: Conditions,
    /// The nodes that are not removed, by zone.
    pub nodes: Vec<NodeShare>,
    /// Of the groups.
    pub counts: Counts,
    /// The groups with [troubles](GroupState::troubles), the worst first.
    pub groups: Vec<GroupState>,
    /// How many more have some.
    pub more: usize,
}

/// Where a node is, and what it has.
#[derive(Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeShare {
    /// Its id.
    pub node: u64,
    /// As in `GET /cluster`.
    pub state: String,
    /// Its region, datacentre and zone, as far as it has them, joined by `/`.
    pub zone: String,
    /// Its rack.
    pub rack: String,
    /// Its weight.
    pub weight: u32,
    /// The voters and learners that it should have.
    pub replicas: usize,
    /// Those of them that no leader reports as in sync.
    pub out_of_sync: usize,
    /// The groups that it leads.
    pub leaders: usize,
}

/// The answer of `GET /balance/plan`.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PlanView {
    /// The most urgent first.
    pub moves: Vec<MoveView>,
    /// How many more there are.
    pub more: usize,
    /// What all moves of known size copy.
    pub bytes: u64,
    /// What the plan cannot mend.
    pub warnings: Vec<String>,
}

/// One planned move.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MoveView {
    /// See [`GroupState::title`].
    pub title: String,
    /// Before.
    pub from: AssignmentView,
    /// After.
    pub to: AssignmentView,
    /// `dead_node`, `spread`, `full_disk`, `replicas` or `leaders`.
    pub reason: String,
    /// What its new replicas receive together, if known.
    pub bytes: Option<u64>,
}

impl BalanceView {
    /// Of all groups, or `only` one. It lists `limit` of them at most.
    pub(crate) fn of(
        node: &Node,
        registry: &Registry,
        conditions: Conditions,
        only: Option<u64>,
        limit: usize,
    ) -> Self {
        let kept = registry.nodes().iter().filter(|(_, it)| it.state != NodeState::Removed);
        let mut nodes: BTreeMap<_, _> =
            kept.map(|(id, it)| (id.get(), NodeShare::of(registry, *id, it))).collect();
        let mut counts = Counts { lost: registry.lost_partitions().count(), ..Counts::default() };
        let mut groups = Vec::new();
        let ids = registry.groups().keys().filter(|id| **id != REGISTRY_GROUP);
        let ids = ids.filter(|id| only.is_none_or(|only| only == id.get()));
        for state in ids.filter_map(|id| GroupState::of(node, registry, *id)) {
            counts.add(&state);
            count_shares(&mut nodes, &state);
            groups.extend(state.troubles().contains(&true).then_some(state));
        }
        groups.sort_by_key(|state| Reverse(state.troubles()));
        let more = groups.len().saturating_sub(limit);
        groups.truncate(limit);
        let mut nodes: Vec<_> = nodes.into_values().collect();
        nodes.sort_by(|a, b| a.zone.cmp(&b.zone));
        Self { conditions, nodes, counts, groups, more }
    }
}

fn count_shares(nodes: &mut BTreeMap<u64, NodeShare>, state: &GroupState) {
    for node in state.desired.voters.iter().chain(&state.desired.learners) {
        nodes.entry(*node).and_modify(|share| {
            share.replicas += 1;
            share.out_of_sync += usize::from(!state.in_sync.contains(node));
        });
    }
    if let Some(share) = state.leader.and_then(|leader| nodes.get_mut(&leader)) {
        share.leaders += 1;
    }
}

impl NodeShare {
    fn of(registry: &Registry, node: NodeId, record: &NodeRecord) -> Self {
        let NodeLabels { region, datacenter, zone, rack, weight, .. } =
            registry.labels(node).cloned().unwrap_or_default();
        let path: Vec<_> =
            [region, datacenter, zone].into_iter().filter(|it| !it.is_empty()).collect();
        let state = state_of(record).to_owned();
        Self { node: node.get(), state, zone: path.join("/"), rack, weight, ..Self::default() }
    }
}

impl PlanView {
    pub(crate) fn of(registry: &Registry, plan: Plan) -> Self {
        let view = |next: &Move| MoveView {
            title: registry.title(next.group),
            from: AssignmentView::of(&next.from),
            to: AssignmentView::of(&next.to),
            reason: next.reason.as_str().to_owned(),
            bytes: copied_bytes(next),
        };
        Self {
            moves: plan.moves.iter().take(ROWS_MAX).map(view).collect(),
            more: plan.moves.len().saturating_sub(ROWS_MAX),
            bytes: plan.moves.iter().filter_map(copied_bytes).fold(0, u64::saturating_add),
            warnings: plan.warnings.into_iter().take(ROWS_MAX).collect(),
        }
    }
}

fn copied_bytes(next: &Move) -> Option<u64> {
    match (&next.to.nodes() - &next.from.nodes()).len() as u64 {
        0 => Some(0),
        added => next.bytes.map(|bytes| bytes.saturating_mul(added)),
    }
}
