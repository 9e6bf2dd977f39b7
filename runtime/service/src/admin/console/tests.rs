//! The console's views of made-up clusters.

use polyraft::Registry;
use serde_json::{Value, json};

use super::report::{ConsumerGroup, Figures, Lag, Report};
use super::snapshot::{Facts, Reports, Snapshot};
use super::views::{ListQuery, PAGE_ROWS, Sort, View};
use crate::cluster::cluster_view::ClusterView;
use crate::cluster::cluster_view::testing::APP;

/// Three healthy nodes, until a test changes them.
struct Cluster {
    view: ClusterView,
    reports: Reports,
    earlier: Reports,
    objection: Option<&'static str>,
}

impl Cluster {
    fn new() -> Self {
        let reports = || (1..=3).map(|node| (node, Ok(Report::default()))).collect();
        Self {
            view: ClusterView::of_three(),
            reports: reports(),
            earlier: reports(),
            objection: None,
        }
    }

    fn report(&mut self, node: u64) -> &mut Report {
        self.reports.get_mut(&node).unwrap().as_mut().unwrap()
    }

    fn ask(&self, name: &str, query: ListQuery) -> Value {
        let facts = Facts {
            view: &self.view,
            health: self.view.health.as_ref().unwrap(),
            registry: &Registry::default(),
            reports: &self.reports,
            earlier: &self.earlier,
            damaged: Default::default(),
            objection: self.objection,
            backup_age_ms: None,
        };
        json!(View::of(&Snapshot::of_facts("db", &facts), name, &query).unwrap())
    }

    fn first_row(&self, list: &str) -> Value {
        self.ask(list, ListQuery::default())["rows"][0].take()
    }

    /// Its level, and its cause.
    fn verdict(&self) -> (String, String) {
        let head = &self.ask("overview", ListQuery::default())["head"];
        let text = |name: &str| head[name].as_str().unwrap_or_default().to_owned();
        (text("level"), text("cause"))
    }
}

fn consumers(name: String, records: u64, is_lagging: bool) -> ConsumerGroup {
    let lag = Lag { records, is_lagging, topic: "orders".into(), ..Lag::default() };
    ConsumerGroup { name, lag: Some(lag), ..ConsumerGroup::default() }
}

#[test]
fn a_dead_node_is_the_cause_in_every_view() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.verdict(), ("good".into(), String::new()), "no backup is only a note");
    cluster.view.stop(3);
    assert_eq!(cluster.verdict(), ("degraded".into(), "Node 3 is down, or out of reach.".into()));
    let (node, keyspace) = (cluster.first_row("nodes"), cluster.first_row("keyspaces"));
    assert_eq!([&node["name"], &node["state"]], ["node 3", "down"]);
    assert_eq!([&keyspace["state"], &keyspace["missing"][0]], ["lacks replicas", "3"]);
    cluster.view.stop(2);
    assert_eq!(cluster.verdict().0, "outage");
    assert_eq!(cluster.first_row("keyspaces")["state"], "no quorum");
}

#[test]
fn a_full_disk_comes_before_the_writes_that_it_stops() {
    let mut cluster = Cluster::new();
    cluster.report(2).disk = Some((1_000, 100));
    assert_eq!(cluster.verdict(), ("warning".into(), "Node 2: its disk is 90 % full.".into()));
    cluster.report(2).problems = vec![("low_space".into(), "its disk is too full".into())];
    cluster.view.app().outage = Some("too few have space".into());
    assert_eq!(cluster.verdict(), ("outage".into(), "Node 2: its disk is too full (90 %).".into()));
    assert_eq!(cluster.first_row("nodes")["state"], "disk full");
}

#[test]
fn nothing_is_healthy_that_the_check_refuses_or_this_node_cannot_see() {
    let mut cluster = Cluster::new();
    cluster.objection = Some("not safe: the registry is new\n");
    let expected = ("degraded".into(), "The cluster is not safe: the registry is new.".into());
    assert_eq!(cluster.verdict(), expected);
    cluster.view.health_mut().out_of_service = Some("node 1 is fenced".into());
    assert_eq!(cluster.verdict().0, "outage");
}

#[test]
fn a_running_node_without_a_report_is_named_as_a_gap() {
    let mut cluster = Cluster::new();
    cluster.reports.insert(2, Err("node 2: it does not know this call".into()));
    let gaps = &cluster.ask("consumers", ListQuery::default())["head"]["gaps"];
    assert!(gaps[0].as_str().unwrap().contains("node 2: it does not know"), "{gaps}");
}

#[test]
fn a_rate_needs_two_reports_of_one_run() {
    let mut cluster = Cluster::new();
    let mut rate_after = |uptime_ms, count| {
        cluster.earlier = std::mem::replace(&mut cluster.reports, Cluster::new().reports);
        cluster.report(1).uptime_ms = uptime_ms;
        cluster.report(1).groups.insert(APP, Figures(Some(5), count, false));
        let query = ListQuery { q: "APP".into(), ..ListQuery::default() };
        cluster.ask("keyspaces", query)["rows"][0]["rate"]["per_second"].as_f64()
    };
    assert_eq!(rate_after(10_000, 100), None);
    assert_eq!(rate_after(12_000, 160), Some(30.0));
    assert_eq!(rate_after(1_000, 170), None, "the node has restarted");
}

#[test]
fn lists_are_searched_sorted_and_paged() {
    let mut cluster = Cluster::new();
    for number in 0..120 {
        let group = consumers(format!("g{number:03}"), number, number == 7);
        cluster.report(1 + number % 3).add_consumer_group(group);
    }
    let page = |q: &str, sort, from| {
        let view = cluster.ask("consumers", ListQuery { q: q.into(), sort, from, topic: None });
        let first = view["rows"][0]["name"].as_str().unwrap_or_default().to_owned();
        (view["total"].as_u64().unwrap(), view["rows"].as_array().unwrap().len(), first)
    };
    assert_eq!(page("", Sort::State, 0), (120, PAGE_ROWS, "g007".into()));
    assert_eq!(page("", Sort::Lag, 0), (120, PAGE_ROWS, "g119".into()));
    assert_eq!(page("", Sort::Name, 100), (120, 20, "g100".into()));
    assert_eq!(page("G01", Sort::Name, usize::MAX), (10, 10, "g010".into()));
    assert_eq!(page("nothing", Sort::Name, 50), (0, 0, String::new()));
    let (level, cause) = cluster.verdict();
    assert!(level == "warning" && cause.contains("\"g007\" is 7 records behind"), "{cause}");
}

#[test]
fn a_report_keeps_the_largest_lags_within_its_bound() {
    let mut report = Report::default();
    for number in 0..1_000 {
        report.add_consumer_group(consumers("\u{1}".repeat(1_024), number, false));
    }
    report.cut_consumer_groups();
    assert!(serde_json::to_vec(&report).unwrap().len() < polyraft::reports::REPORT_BYTES_MAX / 3);
    assert_eq!(report.consumer_groups.len() + report.consumer_groups_left_out, 1_000);
    assert_eq!(report.consumer_groups[0].lag.as_ref().unwrap().records, 999);
}
