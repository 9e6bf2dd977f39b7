//! The answer of `GET /status`: a node's report, and why it does not serve.

use std::collections::BTreeMap;

use crate::cluster::{group_state, wording};
use polyraft::{GroupId, Impairment, Node, REGISTRY_GROUP};
use polyraft_api::report::{NodeReport, readiness_of};
use serde::{Deserialize, Serialize};

/// A node as of now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StatusReport {
    /// The node, its links and its groups.
    #[serde(flatten)]
    pub report: NodeReport,
    /// Why the node has left service for good, if it has.
    #[serde(default)]
    pub fenced: Option<String>,
    /// Why it is not ready, as in `/readyz`; empty if it is.
    #[serde(default)]
    pub unready: Vec<String>,
    /// A line for each replica or store with damage that is not repaired yet.
    #[serde(default)]
    pub damage: Vec<String>,
    /// Since the scrub finished reading the node's replicas; none if it has not since the node started.
    #[serde(default)]
    pub scrub_age_seconds: Option<u64>,
    /// A line for each reason why the node serves worse than it should.
    #[serde(default)]
    pub impairments: Vec<String>,
    /// `TOPIC/INDEX` of each group in the report that is a partition, by its id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub titles: BTreeMap<u64, String>,
    /// Why each group in the report takes no writes although it has a leader, by its id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub outages: BTreeMap<u64, String>,
}

impl StatusReport {
    /// What `node` says of itself now. Its configuration gives it `groups_expected` groups.
    pub fn of(node: &Node, groups_expected: usize) -> Self {
        let unready = readiness_of(node, groups_expected).err().unwrap_or_default();
        let report = NodeReport::of(node);
        let titles =
            wording::partition_titles(&node.metadata(), report.groups.iter().map(|it| it.group));
        let groups = report
            .groups
            .iter()
            .map(|it| (GroupId::new(it.group), titles.get(&it.group).unwrap_or(&it.name).as_str()));
        let damage = groups
            .filter(|(group, _)| *group != REGISTRY_GROUP)
            .chain([(REGISTRY_GROUP, "the registry")])
            .filter_map(|(group, name)| Some(format!("{name}: {}", node.damage(group)?)))
            .chain(node.store_damage())
            .collect();
        let scrub_age_seconds = node.scrub_age().map(|age| age.as_secs());
        let impairments = node.fitness().impairments().iter().map(Impairment::to_string).collect();
        Self {
            outages: group_state::refusals(node, report.groups.iter().map(|it| it.group)),
            report,
            fenced: node.fenced(),
            unready,
            damage,
            scrub_age_seconds,
            impairments,
            titles,
        }
    }
}
