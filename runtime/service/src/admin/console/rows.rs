//! Rows: the console's lists, each in the order of its names.

use std::collections::{BTreeMap, BTreeSet};

use polyraft::{GroupId, NodeId, REGISTRY_GROUP, Topic};
use serde::Serialize;

use super::findings::{Level, counted, node_findings};
use super::report::{ConsumerGroup, Figures, Lag};
use super::snapshot::Facts;
use crate::cluster::cluster_report::MemberReport;
use crate::cluster::cluster_view::GroupView;

#[derive(Default)]
pub(super) struct Lists {
    pub nodes: Vec<Row>,
    pub topics: Vec<Row>,
    pub partitions: Vec<Row>,
    /// The groups without a topic, but for the registry.
    pub keyspaces: Vec<Row>,
    pub consumers: Vec<Row>,
    pub moves: Vec<Row>,
}

/// Ids of nodes are text, because JavaScript rounds large numbers.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Row {
    pub name: String,
    pub level: Level,
    pub state: String,
    /// Of a topic, a group or a move: one replica's. Of a node: its files.
    pub bytes: Option<u64>,
    pub rate: Option<Rate>,
    #[serde(flatten)]
    pub details: Details,
}

#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct Rate {
    pub per_second: f64,
    /// Or else entries of the Raft log, each of which has a batch of commands.
    pub is_of_records: bool,
}

#[derive(Debug, Clone, Serialize)]
#[serde(untagged)]
pub(super) enum Details {
    Node(Box<NodeDetails>),
    /// `is_partial` says that the size lacks some partitions.
    Topic {
        kind: String,
        partitions: u32,
        replicas: usize,
        is_partial: bool,
    },
    Group {
        topic: Option<String>,
        leader: Option<String>,
        live: Vec<String>,
        missing: Vec<String>,
    },
    Consumer {
        members: usize,
        coordinator: String,
        lag: Option<Lag>,
    },
    Move {
        from: Vec<String>,
        to: Vec<String>,
        received_bytes: Option<u64>,
    },
}

#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct NodeDetails {
    pub is_up: bool,
    address: String,
    zone: String,
    release: Option<String>,
    uptime_ms: Option<u64>,
    disk_bytes: Option<u64>,
    free_bytes: Option<u64>,
    resident_bytes: Option<u64>,
    memory_bytes: Option<u64>,
    replicas: usize,
    leaders: usize,
    pub scrub_age_ms: Option<u64>,
    pub is_scrub_off: bool,
}

impl Lists {
    pub fn of(facts: &Facts<'_>) -> Self {
        let mut lists =
            Self { nodes: nodes(facts), consumers: consumers(facts), ..Self::default() };
        // A node that is out of service has surveyed nothing, and would call every partition lost.
        if facts.health.out_of_service.is_some() {
            return lists;
        }
        let mut in_topics = BTreeSet::new();
        for topic in facts.registry.topics() {
            let first = lists.partitions.len();
            for index in 0..topic.partitions() {
                let id = facts.registry.partition(topic, index).map(GroupId::get);
                in_topics.extend(id);
                lists.partitions.push(partition(facts, topic, index, id));
            }
            lists.topics.push(topic_row(topic, &lists.partitions[first..]));
        }
        for (id, group) in facts.health.groups() {
            if !in_topics.contains(&id) && id != REGISTRY_GROUP.get() {
                lists.keyspaces.push(group_row(facts, id, group, None));
            }
            lists.moves.extend(move_row(facts, id, group));
        }
        lists.keyspaces.sort_by(|a, b| a.name.cmp(&b.name));
        lists.moves.sort_by(|a, b| a.name.cmp(&b.name));
        lists
    }

    pub fn groups(&self) -> impl Iterator<Item = &Row> {
        self.partitions.iter().chain(&self.keyspaces)
    }
}

fn texts<'a>(nodes: impl IntoIterator<Item = &'a u64>) -> Vec<String> {
    nodes.into_iter().map(u64::to_string).collect()
}

fn nodes(facts: &Facts<'_>) -> Vec<Row> {
    let mut shares = BTreeMap::<u64, (usize, usize)>::new();
    for group in facts.health.keyspaces.values() {
        for node in &group.asked {
            shares.entry(*node).or_default().0 += 1;
        }
        group.leader.iter().for_each(|node| shares.entry(*node).or_default().1 += 1);
    }
    let members =
        facts.view.report.nodes.iter().filter(|it| facts.health.nodes.contains_key(&it.node));
    members
        .map(|it| node_row(facts, it, shares.get(&it.node).copied().unwrap_or_default()))
        .collect()
}

fn node_row(facts: &Facts<'_>, member: &MemberReport, (replicas, leaders): (usize, usize)) -> Row {
    let (id, report) = (member.node, facts.report(member.node));
    let labels = facts.registry.labels(NodeId::new(id)).cloned().unwrap_or_default();
    let mut zone = vec![labels.region, labels.datacenter, labels.zone];
    zone.retain(|it| !it.is_empty());
    let disk = report.and_then(|it| it.disk);
    let details = NodeDetails {
        is_up: facts.health.is_up(id),
        address: member.address.clone(),
        zone: zone.join("/"),
        release: report.map(|it| it.release.clone()),
        uptime_ms: report.map(|it| it.uptime_ms),
        disk_bytes: disk.map(|(bytes, _)| bytes),
        free_bytes: disk.map(|(_, free)| free),
        resident_bytes: report.and_then(|it| it.resident_bytes),
        memory_bytes: report.and_then(|it| it.memory_bytes),
        replicas,
        leaders,
        scrub_age_ms: report.and_then(|it| it.scrub_age_ms),
        is_scrub_off: report.is_some_and(|it| it.scrub_interval_ms == 0),
    };
    let worst = node_findings(facts, id).into_iter().rev().max_by_key(|(_, it)| it.level);
    let (level, mut state) =
        worst.map_or((Level::Good, "up".into()), |(word, it)| (it.level, word));
    if member.state != "member" {
        state = format!("{state}, {}", member.state);
    }
    let (name, bytes) = (format!("node {id}"), report.map(|it| it.storage_bytes));
    Row { name, level, state, bytes, rate: None, details: Details::Node(details.into()) }
}

fn partition(facts: &Facts<'_>, topic: &Topic, index: u32, id: Option<u64>) -> Row {
    let (name, topic) = (format!("{}/{index}", topic.name()), Some(topic.name().to_owned()));
    if let Some((id, group)) = id.and_then(|id| Some((id, facts.health.keyspaces.get(&id)?))) {
        return group_row(facts, id, group, topic);
    }
    let details = Details::Group { topic, leader: None, live: Vec::new(), missing: Vec::new() };
    Row { name, level: Level::Outage, state: "lost".into(), bytes: None, rate: None, details }
}

fn title(id: u64, group: &GroupView) -> String {
    match id == REGISTRY_GROUP.get() {
        true => "(registry)".to_owned(),
        false => group.title.clone().unwrap_or_else(|| group.name.clone()),
    }
}

fn is_moving(facts: &Facts<'_>, id: u64) -> bool {
    facts.registry.groups().get(&GroupId::new(id)).is_some_and(|it| !it.is_settled)
}

fn group_row(facts: &Facts<'_>, id: u64, group: &GroupView, topic: Option<String>) -> Row {
    let (level, state) = match &group.outage {
        _ if group.awaits_restore => (Level::Outage, "restore unfinished".into()),
        _ if group.is_unseen => (Level::Degraded, "hidden from this node by a fault".into()),
        Some(why) => (Level::Outage, format!("no writes: {why}")),
        None if !group.takes_writes() => (Level::Outage, "no quorum".into()),
        None if facts.damaged.1.contains(&id) => (Level::Degraded, "damaged".into()),
        None if group.lacks_replicas || !group.has_quorum => {
            (Level::Degraded, "lacks replicas".into())
        }
        None if is_moving(facts, id) => (Level::Note, "moving".into()),
        None => (Level::Good, "healthy".into()),
    };
    let (bytes, rate) = figures(facts, id, group).unwrap_or_default();
    let details = Details::Group {
        topic,
        leader: group.leader.map(|node| node.to_string()),
        live: texts(&group.live),
        missing: texts(group.asked.difference(&group.live)),
    };
    Row { name: title(id, group), level, state, bytes, rate, details }
}

/// Its size and rate as its leader reports them, or else any other node.
fn figures(facts: &Facts<'_>, id: u64, group: &GroupView) -> Option<(Option<u64>, Option<Rate>)> {
    let of = |node: &u64| facts.report(*node).and_then(|it| Some((*node, it, it.groups.get(&id)?)));
    let (node, report, &Figures(bytes, count, is_of_records)) =
        group.leader.iter().chain(&group.voters).find_map(of)?;
    let rate = || {
        let earlier = facts.earlier.get(&node)?.as_ref().ok()?;
        let Figures(_, before, was_of_records) = *earlier.groups.get(&id)?;
        // The node may have restarted meanwhile.
        let millis = report.uptime_ms.checked_sub(earlier.uptime_ms).filter(|it| *it > 0)?;
        let per_second = count.checked_sub(before)? as f64 * 1_000.0 / millis as f64;
        (was_of_records == is_of_records).then_some(Rate { per_second, is_of_records })
    };
    Some((bytes, rate()))
}

fn topic_row(topic: &Topic, partitions: &[Row]) -> Row {
    let level = partitions.iter().map(|it| it.level).max().unwrap_or(Level::Good);
    let count = partitions.iter().filter(|it| it.level == level).count();
    let state = match partitions.iter().find(|it| it.level == level) {
        Some(worst) if level > Level::Good => {
            format!("{}: {}", counted(count, "partition"), worst.state)
        }
        _ => "healthy".to_owned(),
    };
    let sum = |a: Rate, b: Rate| Rate { per_second: a.per_second + b.per_second, ..a };
    let replicas = partitions.iter().map(|it| match &it.details {
        Details::Group { live, missing, .. } => live.len() + missing.len(),
        _ => 0,
    });
    let details = Details::Topic {
        kind: topic.kind().to_owned(),
        partitions: topic.partitions(),
        replicas: replicas.max().unwrap_or(0),
        is_partial: partitions.iter().any(|it| it.bytes.is_none()),
    };
    Row {
        name: topic.name().to_owned(),
        level,
        state,
        bytes: partitions.iter().filter_map(|it| it.bytes).reduce(u64::saturating_add),
        rate: partitions.iter().filter_map(|it| it.rate).reduce(sum),
        details,
    }
}

fn move_row(facts: &Facts<'_>, id: u64, group: &GroupView) -> Option<Row> {
    let received = facts.all_reports().filter_map(|(_, it)| it.receiving.get(&id).copied()).max();
    let absent = facts.health.down(&group.asked);
    let (level, state) = match (is_moving(facts, id), received) {
        (_, Some(_)) => (Level::Note, "copying".to_owned()),
        (false, None) => return None,
        _ if !absent.is_empty() => {
            (Level::Warning, format!("waits for node {}", texts(&absent).join(", ")))
        }
        _ if group.voters.is_empty() => (Level::Note, "being created".to_owned()),
        _ => (Level::Note, "changing members".to_owned()),
    };
    let bytes = figures(facts, id, group).and_then(|(bytes, _)| bytes);
    let details = Details::Move {
        from: texts(&group.voters),
        to: texts(&group.asked),
        received_bytes: received,
    };
    Some(Row { name: title(id, group), level, state, bytes, rate: None, details })
}

fn consumers(facts: &Facts<'_>) -> Vec<Row> {
    // While its coordinator moves, two nodes may list a group.
    let mut by_name = BTreeMap::new();
    for (node, report) in facts.all_reports() {
        by_name.extend(report.consumer_groups.iter().map(|it| (&it.name, (node, it))));
    }
    by_name.into_values().map(|(node, group)| consumer_row(node, group)).collect()
}

fn consumer_row(node: u64, group: &ConsumerGroup) -> Row {
    let ConsumerGroup { name, members, is_rebalancing, lag } = group.clone();
    let (level, state) = match (lag.as_ref().is_some_and(|it| it.is_lagging), members) {
        (true, 0) => (Level::Warning, "lagging, no members"),
        (true, _) => (Level::Warning, "lagging"),
        _ if lag.as_ref().is_some_and(|it| it.is_unknown) => (Level::Note, "lag unknown"),
        _ if is_rebalancing => (Level::Note, "rebalancing"),
        (false, 0) if lag.as_ref().is_some_and(|it| it.is_behind) => {
            (Level::Note, "behind, no members")
        }
        (false, 0) => (Level::Good, "no members"),
        _ => (Level::Good, "stable"),
    };
    let details = Details::Consumer { members, coordinator: node.to_string(), lag };
    Row { name, level, state: state.into(), bytes: None, rate: None, details }
}

impl Row {
    /// Of a consumer group.
    pub fn lag(&self) -> Option<&Lag> {
        match &self.details {
            Details::Consumer { lag, .. } => lag.as_ref(),
            _ => None,
        }
    }
}
