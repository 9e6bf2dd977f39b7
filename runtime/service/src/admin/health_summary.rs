//! Health summary: what `/summary` says of the whole cluster, in a size that does not grow with its groups.
//!
//! Not here: the survey itself ([`polyraft::Node::last_health`]), and what it says of one node
//! ([`crate::admin::summary`]).

use polyraft::{
    ClusterHealth, GroupHealth, GroupId, Node, NodeHealth, NodeId, REGISTRY_GROUP, Registry,
};
use serde::Serialize;

use crate::cluster::cluster_view::unknown_nodes;
use crate::cluster::group_state::refusals;
use crate::cluster::wording;

/// Groups at risk that are named.
const GROUPS_LISTED_MAX: usize = 5;

/// The cluster as of a node's last survey. Its counts of groups include the registry, as the metrics do.
#[derive(Debug, Serialize)]
pub(crate) struct HealthSummary {
    has_registry: bool,
    /// Whether a quorum confirmed the registry during the survey.
    is_confirmed: bool,
    /// Since a quorum confirmed it last; none if that was before the node started.
    age_ms: Option<u128>,
    nodes: Vec<NodeRow>,
    groups_without_quorum: usize,
    groups_lacking_replicas: usize,
    /// A few of these groups and of those that refuse writes: the worst first, and of each kind the registry.
    groups_at_risk: Vec<GroupRow>,
}

#[derive(Debug, Serialize)]
struct NodeRow {
    node: u64,
    is_up: bool,
    /// Whether it may run though it is out of reach.
    is_unknown: bool,
    has_new_disk: bool,
    would_bootstrap: bool,
}

#[derive(Debug, Serialize)]
struct GroupRow {
    /// As text: JavaScript rounds large numbers.
    group: String,
    name: String,
    has_quorum: bool,
    /// Why it takes no writes although it has a leader.
    outage: Option<String>,
    live: usize,
    asked: usize,
}

impl HealthSummary {
    pub fn of(node: &Node, health: &ClusterHealth) -> Self {
        let unknown = unknown_nodes(node, health);
        let row = |(id, seen)| NodeRow::of(id, seen, unknown.contains_key(id));
        let outages = refusals(node, health.groups.keys().map(|id| id.get()));
        let outage = |id: &GroupId| outages.get(&id.get());
        let group_row =
            |(id, group)| GroupRow::of(health.registry.as_deref(), (id, group), outage(id));
        let groups = || health.groups.values();
        let at_risk = health
            .groups
            .iter()
            .filter(|(id, g)| !g.has_quorum || g.lacks_replicas() || outage(id).is_some());
        let mut at_risk: Vec<_> = at_risk.collect();
        at_risk.sort_by_key(|(id, group)| {
            (group.has_quorum, outage(id).is_none(), **id != REGISTRY_GROUP)
        });
        let lost = health.lost_partitions();
        Self {
            has_registry: health.registry.is_some(),
            is_confirmed: health.is_confirmed,
            age_ms: health.age.map(|age| age.as_millis()),
            nodes: health.nodes.iter().map(row).collect(),
            groups_without_quorum: groups().filter(|group| !group.has_quorum).count() + lost.len(),
            groups_lacking_replicas: groups().filter(|group| group.lacks_replicas()).count(),
            groups_at_risk: (lost.into_iter().map(GroupRow::of_lost))
                .chain(at_risk.into_iter().map(group_row))
                .take(GROUPS_LISTED_MAX)
                .collect(),
        }
    }
}

impl NodeRow {
    fn of(node: &NodeId, health: &NodeHealth, is_unknown: bool) -> Self {
        let NodeHealth { is_up, has_new_disk, would_bootstrap, .. } = *health;
        Self { node: node.get(), is_up, is_unknown, has_new_disk, would_bootstrap }
    }
}

impl GroupRow {
    fn of_lost(title: String) -> Self {
        Self {
            name: format!("{title} (lost)"),
            group: title,
            has_quorum: false,
            outage: None,
            live: 0,
            asked: 0,
        }
    }

    fn of(
        registry: Option<&Registry>,
        (id, group): (&GroupId, &GroupHealth),
        outage: Option<&String>,
    ) -> Self {
        let name = if *id == REGISTRY_GROUP { "the registry" } else { &group.name };
        let title = registry.and_then(|it| wording::partition_title(it, *id));
        Self {
            group: id.get().to_string(),
            name: title.unwrap_or_else(|| name.to_owned())
                + if group.awaits_restore { " (restore unfinished)" } else { "" },
            has_quorum: group.has_quorum,
            outage: outage.cloned(),
            live: group.live.len(),
            asked: group.asked.len().max(group.voters_asked),
        }
    }
}
