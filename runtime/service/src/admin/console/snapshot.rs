//! Snapshot: everything that the console shows, as of one survey.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use polyraft::{Node, NodeId, Registry, reports};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::findings::{self, Finding};
use super::report::Report;
use super::rows::Lists;
use crate::admin::cluster_check::{self, Survey};
use crate::cluster::cluster_view::{ClusterView, HealthView};

/// Longest wait for a node's report; as for its part in the survey.
const REPORT_MAX: Duration = Duration::from_millis(2_500);
/// Rates are the means of about this time.
const RATE_WINDOW: Duration = Duration::from_secs(10);
/// Reports that are older give no rate.
const RATE_WINDOW_MAX: Duration = Duration::from_secs(60);

/// Each node's report, or why there is none.
pub(super) type Reports = BTreeMap<u64, Result<Report, String>>;

pub(super) struct Snapshot {
    pub taken: Instant,
    pub cluster: String,
    pub node: u64,
    pub cluster_version: u32,
    /// The causes first.
    pub findings: Vec<Finding>,
    /// The answer of `cluster check`.
    pub check: String,
    pub lists: Lists,
    /// Sentences on what the lists lack.
    pub gaps: Vec<String>,
    pub has_registry: bool,
    pub backup_age_ms: Option<u64>,
}

/// What a snapshot is made of.
pub(super) struct Facts<'a> {
    pub view: &'a ClusterView,
    pub health: &'a HealthView,
    pub registry: &'a Registry,
    pub reports: &'a Reports,
    /// Those of some seconds ago.
    pub earlier: &'a Reports,
    /// The nodes with known damage, and the groups.
    pub damaged: (BTreeSet<u64>, BTreeSet<u64>),
    /// The answer of `cluster check`, if it fails.
    pub objection: Option<&'a str>,
    pub backup_age_ms: Option<u64>,
}

/// The reports of the last snapshots.
#[derive(Default)]
pub(super) struct History(VecDeque<(Instant, Arc<Reports>)>);

impl History {
    /// Adds reports, and returns those to compare them with.
    fn advance(&mut self, reports: Arc<Reports>) -> Arc<Reports> {
        self.0.retain(|(at, _)| at.elapsed() < RATE_WINDOW_MAX);
        while self.0.get(1).is_some_and(|(at, _)| at.elapsed() >= RATE_WINDOW) {
            self.0.pop_front();
        }
        let earlier = self.0.front().map(|(_, reports)| reports.clone());
        self.0.push_back((Instant::now(), reports));
        earlier.unwrap_or_default()
    }
}

impl Snapshot {
    /// Takes some seconds at most. `None` if the runtime is shutting down.
    pub async fn take(node: &Node, history: &mut History) -> Option<Self> {
        let (survey, reports) = tokio::join!(Survey::take(node), reports(node));
        let reports = Arc::new(reports);
        let (node, earlier) = (node.clone(), history.advance(reports.clone()));
        // It visits every group, so it does not run on the threads that serve clients.
        tokio::task::spawn_blocking(move || Self::of(&node, &survey, &reports, &earlier)).await.ok()
    }

    fn of(node: &Node, survey: &Survey, reports: &Reports, earlier: &Reports) -> Self {
        let (view, surveyed) = (survey.view(node), &survey.health);
        let (status, check) = cluster_check::assess(node, survey, &view, &BTreeSet::new(), false);
        let registry = surveyed.registry.clone().unwrap_or_default();
        let damaged_nodes = surveyed.nodes.iter().filter(|(_, it)| it.bad_blocks > 0);
        let damaged_groups = (surveyed.groups.iter())
            .filter(|(id, it)| !it.damaged.is_empty() || registry.is_disputed(**id));
        let now_ms = node.fitness().time_ms();
        let facts = Facts {
            view: &view,
            health: view.health.as_ref().expect("a node's own view has it"),
            registry: &registry,
            reports,
            earlier,
            damaged: (
                damaged_nodes.map(|(id, _)| id.get()).collect(),
                damaged_groups.map(|(id, _)| id.get()).collect(),
            ),
            objection: (!status.is_success()).then_some(&check),
            backup_age_ms: registry.backed_up_ms().map(|began| now_ms.saturating_sub(began)),
        };
        Self { check: check.clone(), ..Self::of_facts(node.cluster(), &facts) }
    }

    pub fn of_facts(cluster: &str, facts: &Facts<'_>) -> Self {
        let lists = Lists::of(facts);
        Self {
            taken: Instant::now(),
            cluster: cluster.to_owned(),
            node: facts.health.node,
            cluster_version: facts.health.cluster_version,
            findings: findings::all(facts, &lists),
            check: String::new(),
            lists,
            gaps: facts.gaps(),
            has_registry: facts.view.report.has_registry,
            backup_age_ms: facts.backup_age_ms,
        }
    }
}

impl Facts<'_> {
    pub fn report(&self, node: u64) -> Option<&Report> {
        self.reports.get(&node)?.as_ref().ok()
    }

    /// With their nodes.
    pub fn all_reports(&self) -> impl Iterator<Item = (u64, &Report)> {
        self.reports.iter().filter_map(|(node, report)| Some((*node, report.as_ref().ok()?)))
    }

    fn gaps(&self) -> Vec<String> {
        let running = self.reports.iter().filter(|(node, _)| self.health.is_up(**node));
        let gap = |(node, report): (&u64, &Result<Report, String>)| match report {
            Err(why) => Some(format!("Sizes, rates and consumer groups are missing of {why}.")),
            Ok(Report { consumer_groups_left_out: 0, .. }) => None,
            Ok(Report { consumer_groups_left_out: count, .. }) => Some(format!(
                "Node {node} has left out {count} consumer groups, those with the least lag."
            )),
        };
        let mut gaps = Vec::from_iter(running.filter_map(gap));
        // The leaders of an internal topic coordinate them.
        let is_internal = |title: &String| title.starts_with("__");
        if self
            .health
            .keyspaces
            .values()
            .any(|it| it.leader.is_none() && it.title.as_ref().is_some_and(is_internal))
        {
            gaps.push(
                "Consumer groups may be missing, as an internal topic lacks a leader.".into(),
            );
        }
        gaps
    }
}

async fn reports(node: &Node) -> Reports {
    let mut asked = JoinSet::new();
    for id in node.links().iter().map(|link| link.peer).chain([node.id()]) {
        let node = node.clone();
        asked.spawn(async move { (id.get(), report(&node, id).await) });
    }
    asked.join_all().await.into_iter().collect()
}

/// The error begins with the node.
async fn report(node: &Node, of: NodeId) -> Result<Report, String> {
    let answer = timeout(REPORT_MAX, reports::ask(node, of)).await;
    let answer = answer.map_err(|_| format!("node {of}: it does not answer in time"))?;
    let json = answer.map_err(|error| error.to_string())?;
    serde_json::from_slice(&json)
        .map_err(|error| format!("node {of}: its report is unreadable: {error}"))
}
