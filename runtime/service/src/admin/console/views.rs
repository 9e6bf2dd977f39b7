//! Views: the parts of a snapshot that one screen shows. Their sizes do not grow with the cluster.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::findings::{Finding, Level};
use super::rows::{Details, Lists, Row};
use super::snapshot::Snapshot;

/// Rows in one answer.
pub(super) const PAGE_ROWS: usize = 50;
/// Findings in the overview, and sentences on gaps.
const FINDINGS_MAX: usize = 20;
/// Nodes in the overview.
const NODES_MAX: usize = 9;
/// Consumer groups in the overview.
const LAGS_MAX: usize = 5;

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct ListQuery {
    /// A part of the name, the state or the kind, in any case.
    pub q: String,
    pub sort: Sort,
    pub from: usize,
    pub topic: Option<String>,
}

/// All but the name put the greatest first.
#[derive(Debug, Default, Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Sort {
    #[default]
    State,
    Name,
    Size,
    Rate,
    Lag,
}

#[derive(Debug, Serialize)]
pub(super) struct View {
    head: Head,
    #[serde(flatten)]
    body: Body,
}

/// What every screen shows.
#[derive(Debug, Serialize)]
struct Head {
    cluster: String,
    node: String,
    age_ms: u128,
    level: Level,
    /// The first finding that is more than a note.
    cause: Option<String>,
    lists: BTreeMap<&'static str, Tally>,
    gaps: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Tally {
    rows: usize,
    /// Those with a warning or worse.
    troubled: usize,
    level: Level,
    bytes: u64,
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
enum Body {
    Overview {
        findings: Vec<Finding>,
        more_findings: usize,
        check: String,
        cluster_version: u32,
        nodes: Vec<Row>,
        nodes_up: usize,
        lags: Vec<Row>,
        has_registry: bool,
        backup_age_ms: Option<u64>,
        /// Nodes whose scrub has finished a round since their start, and the age of the oldest of those rounds.
        scrubbed: (usize, Option<u64>),
    },
    List {
        /// Rows that match.
        total: usize,
        from: usize,
        page_rows: usize,
        rows: Vec<Row>,
    },
}

impl Lists {
    fn named(&self) -> [(&'static str, &[Row]); 6] {
        [
            ("nodes", &self.nodes),
            ("topics", &self.topics),
            ("partitions", &self.partitions),
            ("keyspaces", &self.keyspaces),
            ("consumers", &self.consumers),
            ("moves", &self.moves),
        ]
    }
}

impl View {
    /// The error names the views that there are.
    pub fn of(snapshot: &Snapshot, name: &str, query: &ListQuery) -> Result<Self, String> {
        let lists = snapshot.lists.named();
        let body = match lists.iter().find(|(known, _)| *known == name) {
            Some((_, rows)) => list(rows, query),
            None if name == "overview" => overview(snapshot),
            None => {
                let known = lists.map(|(name, _)| name).join(", ");
                return Err(format!("there is no view {name:?}: use overview, {known}\n"));
            }
        };
        let findings = || snapshot.findings.iter().filter(|it| it.level > Level::Note);
        let head = Head {
            cluster: snapshot.cluster.clone(),
            node: snapshot.node.to_string(),
            age_ms: snapshot.taken.elapsed().as_millis(),
            level: findings().map(|it| it.level).max().unwrap_or(Level::Good),
            cause: findings().next().map(|it| it.what.clone()),
            lists: lists.into_iter().map(|(name, rows)| (name, Tally::of(rows))).collect(),
            gaps: snapshot.gaps.iter().take(FINDINGS_MAX).cloned().collect(),
        };
        Ok(Self { head, body })
    }
}

impl Tally {
    fn of(rows: &[Row]) -> Self {
        Self {
            rows: rows.len(),
            troubled: rows.iter().filter(|it| it.level > Level::Note).count(),
            level: rows.iter().map(|it| it.level).max().unwrap_or(Level::Good),
            bytes: rows.iter().filter_map(|it| it.bytes).fold(0, u64::saturating_add),
        }
    }
}

fn overview(snapshot: &Snapshot) -> Body {
    let Snapshot { findings, lists, .. } = snapshot;
    let nodes = || {
        lists.nodes.iter().filter_map(|it| match &it.details {
            Details::Node(node) => Some(node),
            _ => None,
        })
    };
    let scrubs = || nodes().filter_map(|it| it.scrub_age_ms);
    let first = |rows: Vec<&Row>, max| rows.into_iter().take(max).cloned().collect();
    let behind = lists.consumers.iter().filter(|it| it.lag().is_some_and(|lag| lag.records > 0));
    Body::Overview {
        findings: findings.iter().take(FINDINGS_MAX).cloned().collect(),
        more_findings: findings.len().saturating_sub(FINDINGS_MAX),
        check: snapshot.check.clone(),
        cluster_version: snapshot.cluster_version,
        nodes: first(sorted(lists.nodes.iter(), Sort::State), NODES_MAX),
        nodes_up: nodes().filter(|it| it.is_up).count(),
        lags: first(sorted(behind, Sort::State), LAGS_MAX),
        has_registry: snapshot.has_registry,
        backup_age_ms: snapshot.backup_age_ms,
        scrubbed: (scrubs().count(), scrubs().max()),
    }
}

fn list(rows: &[Row], query: &ListQuery) -> Body {
    let wanted = query.q.trim().to_lowercase();
    let has = |text: &str| wanted.is_empty() || text.to_lowercase().contains(&wanted);
    let matches = |row: &&Row| match &row.details {
        Details::Group { topic, .. } if query.topic.is_some() && *topic != query.topic => false,
        Details::Topic { kind, .. } if has(kind) => true,
        _ => has(&row.name) || has(&row.state) || row.lag().is_some_and(|lag| has(&lag.topic)),
    };
    let found = sorted(rows.iter().filter(matches), query.sort);
    // A list may have shrunk below the page that is open.
    let from = query.from.min(found.len().saturating_sub(1) / PAGE_ROWS * PAGE_ROWS);
    let rows = found[from..].iter().take(PAGE_ROWS).copied().cloned().collect();
    Body::List { total: found.len(), from, page_rows: PAGE_ROWS, rows }
}

/// Equal rows stay in the order of their names.
fn sorted<'a>(rows: impl Iterator<Item = &'a Row>, sort: Sort) -> Vec<&'a Row> {
    let (mut rows, lag) = (Vec::from_iter(rows), |row: &Row| row.lag().map(|it| it.records));
    let rate = |row: &Row| row.rate.map_or(-1.0, |it| it.per_second);
    match sort {
        Sort::State => rows.sort_by_key(|it| Reverse((it.level, lag(it)))),
        Sort::Name => {}
        Sort::Size => rows.sort_by_key(|it| Reverse(it.bytes)),
        Sort::Rate => rows.sort_by(|a, b| rate(b).total_cmp(&rate(a))),
        Sort::Lag => rows.sort_by_key(|it| Reverse(lag(it))),
    }
    rows
}
