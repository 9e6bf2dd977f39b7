//! A group's state as JSON: where the registry wants it, and what its leader has reported.
//!
//! Promise: it is made from the node's memory, and asks nobody.

use std::collections::{BTreeMap, BTreeSet};

use polyraft::{
    Assignment, GroupId, Node, NodeId, NodeLabels, Outage, Registry, Spread, SyncState,
};
use serde::{Deserialize, Serialize};

/// Most rows of a list in one answer.
pub(crate) const ROWS_MAX: usize = 10_000;

/// Why each of these groups takes no writes although it has a leader, in words.
pub(crate) fn refusals(node: &Node, groups: impl Iterator<Item = u64>) -> BTreeMap<u64, String> {
    let outage = |id| node.fitness().write_outage(GroupId::new(id));
    groups.filter_map(|id| Some((id, outage(id)?.to_string()))).collect()
}

/// The desired nodes of a group.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AssignmentView {
    /// Those that vote.
    pub voters: Vec<u64>,
    /// Those that only follow.
    pub learners: Vec<u64>,
    /// The one that should lead.
    pub preferred_leader: Option<u64>,
}

/// One group.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupState {
    /// Its id.
    pub group: u64,
    /// `TOPIC/INDEX` for a partition, else its name.
    pub title: String,
    /// Where it should be.
    #[serde(flatten)]
    pub desired: AssignmentView,
    /// Whether the balancer leaves its replicas alone.
    pub is_pinned: bool,
    /// Whether an operator has chosen its preferred leader.
    pub is_leader_pinned: bool,
    /// Its leader, if one reports.
    pub leader: Option<u64>,
    /// That leader's term.
    pub term: Option<u64>,
    /// The voters and learners that are in sync.
    pub in_sync: Vec<u64>,
    /// Whether it has a leader, and its clients still cannot write.
    #[serde(default)]
    pub is_refusing_writes: bool,
    /// Why they cannot, with or without a leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<String>,
    /// Whether a replica has damage that fails reads, as of this node's last survey; or replicas differ without a majority.
    #[serde(default)]
    pub is_damaged: bool,
    /// Whether its leader reports a voter that is not in sync, the last survey has found one bypassed, or it has fewer than
    /// were asked for.
    pub is_under_replicated: bool,
    /// Whether it has a leader, and a desired learner is not in sync.
    #[serde(default)]
    pub is_learner_behind: bool,
    /// Whether replicas are being added or removed.
    pub is_moving: bool,
    /// Whether its desired nodes break its spread.
    pub is_misplaced: bool,
}

/// How many groups are in each state. A group may count in several.
#[derive(Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Counts {
    /// All of them.
    pub groups: usize,
    /// Partitions that have no group, and so are not among them.
    #[serde(default)]
    pub lost: usize,
    /// Those without a known leader.
    pub leaderless: usize,
    /// See [`GroupState::is_refusing_writes`].
    #[serde(default)]
    pub refusing_writes: usize,
    /// See [`GroupState::is_damaged`].
    #[serde(default)]
    pub damaged: usize,
    /// See [`GroupState::is_under_replicated`].
    pub under_replicated: usize,
    /// See [`GroupState::is_learner_behind`].
    #[serde(default)]
    pub learner_behind: usize,
    /// See [`GroupState::is_moving`].
    pub moving: usize,
    /// See [`GroupState::is_misplaced`].
    pub misplaced: usize,
}

/// What may make a view outdated, or block a change.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Conditions {
    /// Whether a quorum has just confirmed the registry.
    pub is_confirmed: bool,
    /// Whether the balancer is paused.
    pub is_paused: bool,
    /// The members that this node is not connected to.
    pub unconnected: Vec<u64>,
    /// The nodes on which reads fail because of damage, as of this node's last survey.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub damaged: Vec<u64>,
    /// Whether this node has a broken or slow link. Groups behind it may have leaders whose reports do not come.
    #[serde(default)]
    pub has_faulty_link: bool,
}

impl AssignmentView {
    pub(crate) fn of(assignment: &Assignment) -> Self {
        let [voters, learners] = [&assignment.voters, &assignment.learners]
            .map(|nodes| nodes.iter().map(|node| node.get()).collect());
        Self { voters, learners, preferred_leader: assignment.leader.map(NodeId::get) }
    }
}

impl GroupState {
    /// `None` if the group is unknown or removed.
    pub(crate) fn of(node: &Node, registry: &Registry, group: GroupId) -> Option<Self> {
        let assignment = registry.assignment(group)?;
        let (led, spread) = (node.leadership(group), registry.spread(group));
        let replicas = led.iter().flat_map(|led| &led.replicas);
        let outage = node.fitness().outage(group);
        let is_behind = |node: &NodeId| led.as_ref().is_some_and(|led| !led.is_in_sync(*node));
        let in_sync = replicas.filter(|it| it.state == SyncState::InSync).map(|it| it.node.get());
        let health = node.last_health();
        let surveyed = health.as_ref().and_then(|health| health.groups.get(&group));
        // A replica that applies nothing still has its leader's entries.
        let is_bypassed = |voter| {
            surveyed.is_some_and(|it| !it.live.contains(&voter)) && !node.fitness().keeps_up(voter)
        };
        Some(Self {
            group: group.get(),
            title: registry.title(group),
            desired: AssignmentView::of(&assignment),
            is_pinned: spread.is_none(),
            is_leader_pinned: registry.is_leader_pinned(group),
            leader: led.as_ref().map(|led| led.leader.get()),
            term: led.as_ref().map(|led| led.term.get()),
            in_sync: in_sync.collect(),
            is_refusing_writes: led.is_some()
                && outage.as_ref().is_some_and(|it| !it.lacks_leader()),
            outage: outage.as_ref().map(Outage::to_string),
            is_damaged: surveyed.is_some_and(|it| !it.damaged.is_empty())
                || registry.is_disputed(group),
            is_under_replicated: led.as_ref().is_some_and(|led| {
                led.is_short_of(assignment.voters.len()) || led.voters().any(is_bypassed)
            }) || assignment.voters.len() < registry.voters_asked(group),
            is_learner_behind: assignment.learners.iter().any(is_behind),
            is_moving: !registry.groups().get(&group)?.is_settled,
            is_misplaced: spread.is_some_and(|spread| !meets(registry, &assignment, spread)),
        })
    }

    /// Whether it is in each state of [`Counts`] but `damaged`: the worst first.
    pub fn troubles(&self) -> [bool; 6] {
        [
            self.leader.is_none(),
            self.is_refusing_writes,
            self.is_under_replicated,
            self.is_learner_behind,
            self.is_moving,
            self.is_misplaced,
        ]
    }
}

impl Counts {
    /// In the order of [`GroupState::troubles`].
    pub fn troubles(&self) -> [usize; 6] {
        [
            self.leaderless,
            self.refusing_writes,
            self.under_replicated,
            self.learner_behind,
            self.moving,
            self.misplaced,
        ]
    }

    pub(crate) fn add(&mut self, state: &GroupState) {
        self.groups += 1;
        self.leaderless += usize::from(state.leader.is_none());
        self.refusing_writes += usize::from(state.is_refusing_writes);
        self.damaged += usize::from(state.is_damaged);
        self.under_replicated += usize::from(state.is_under_replicated);
        self.learner_behind += usize::from(state.is_learner_behind);
        self.moving += usize::from(state.is_moving);
        self.misplaced += usize::from(state.is_misplaced);
    }
}

impl Conditions {
    pub(crate) fn of(node: &Node, registry: &Registry, is_confirmed: bool) -> Self {
        let unconnected = super::change_refusal::unconnected(node);
        let health = node.last_health();
        let nodes = health.iter().flat_map(|health| &health.nodes);
        let damaged = nodes.filter(|(_, it)| it.bad_blocks > 0).map(|(id, _)| id.get()).collect();
        let mut links = node.fitness().faulty_links().into_iter();
        let has_faulty_link = links.any(|(one, other)| [one, other].contains(&node.id()));
        let is_paused = registry.is_balancing_paused();
        Self { is_confirmed, is_paused, unconnected, damaged, has_faulty_link }
    }
}

/// Whether the replicas are where a spread demands. Who leads does not count.
fn meets(registry: &Registry, assignment: &Assignment, spread: &Spread) -> bool {
    let (Assignment { voters, learners, .. }, unlabelled) = (assignment, NodeLabels::default());
    let labels = |node: &NodeId| registry.labels(*node).unwrap_or(&unlabelled);
    let within = |nodes: &BTreeSet<NodeId>, name: &str| {
        nodes.iter().filter(|node| labels(node).datacenter == name).count()
    };
    let mut pairs = voters.iter().flat_map(|a| voters.range(..*a).map(move |b| (a, b)));
    voters.len() == usize::from(spread.voters)
        && voters.len() + learners.len() == spread.replicas()
        && spread.voters_in.iter().all(|(name, due)| within(voters, name) == usize::from(*due))
        && spread.learners_in.iter().all(|(name, due)| within(learners, name) == usize::from(*due))
        && spread.leader_in.iter().all(|name| within(voters, name) > 0)
        && spread.distinct.is_none_or(|domain| {
            pairs.all(|(a, b)| labels(a).shared_with(labels(b)) <= domain as usize)
        })
}
