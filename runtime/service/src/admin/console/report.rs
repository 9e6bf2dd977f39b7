//! Report: what one node tells a console about itself, as JSON.
//!
//! Promise: its size has a bound. Nodes of two releases read each other's, as every field has a default.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use polyraft::{GroupId, Impairment, Node, reports};
use serde::{Deserialize, Serialize};

use crate::listener::client_tls::first_end;

/// Groups whose figures one node reports.
const GROUPS_MAX: usize = 40_000;
/// Of its consumer groups as JSON. Those with the least lag are left out.
const CONSUMER_BYTES_MAX: usize = 1 << 20;
const _: () = assert!(GROUPS_MAX * 72 + CONSUMER_BYTES_MAX < reports::REPORT_BYTES_MAX);
/// As for the alert `PolyraftCertificateExpiring`.
const CERTIFICATE_NOTICE: Duration = Duration::from_secs(14 * 24 * 60 * 60);
/// Problems of one node.
const PROBLEMS_MAX: usize = 16;

/// What the services add to each report.
pub(crate) type Reporters = Vec<Arc<dyn Fn(&mut Report) + Send + Sync>>;

/// What the console shows of one node. A service [adds](crate::host::Host::add_to_console) what only it knows.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub(super) release: String,
    pub(super) uptime_ms: u64,
    /// Size and free bytes.
    pub(super) disk: Option<(u64, u64)>,
    pub(super) storage_bytes: u64,
    pub(super) resident_bytes: Option<u64>,
    pub(super) memory_bytes: Option<u64>,
    pub(super) scrub_age_ms: Option<u64>,
    /// 0 if the scrub is off.
    pub(super) scrub_interval_ms: u64,
    /// Each has a name, as of an [`Impairment`], and a sentence.
    pub(super) problems: Vec<(String, String)>,
    /// Of the replicas that know no other leader.
    pub(super) groups: BTreeMap<u64, Figures>,
    /// Bytes that have arrived of each incoming snapshot.
    pub(super) receiving: BTreeMap<u64, u64>,
    pub(super) consumer_groups: Vec<ConsumerGroup>,
    pub(super) consumer_groups_left_out: usize,
    /// Its age in seconds, and its name.
    pub(super) oldest_transaction: Option<(u64, String)>,
}

/// A replica's size in bytes, a count that grows with its writes, and whether that counts records instead of log entries.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Figures(pub Option<u64>, pub u64, pub bool);

/// Readers that share their positions in topics.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ConsumerGroup {
    /// Its name.
    pub name: String,
    /// How many members it has.
    pub members: usize,
    /// Whether they are dividing the partitions anew.
    pub is_rebalancing: bool,
    /// `None` until it has been measured.
    pub lag: Option<Lag>,
}

/// How far a consumer group is behind.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Lag {
    /// Records that it has yet to commit.
    pub records: u64,
    /// Whether some partition has not answered, or has no commit, so that they may be more.
    pub is_partial: bool,
    /// Whether a partition has not answered since the coordinator began, and the others have few records.
    pub is_unknown: bool,
    /// Whether they are many.
    pub is_behind: bool,
    /// Whether an operator should look at it.
    pub is_lagging: bool,
    /// The topic with most of these records; empty if it has committed nothing.
    pub topic: String,
    /// How many other topics it reads.
    pub other_topics: usize,
}

impl Report {
    /// Shows a replica's size as `bytes`, and its rate in records, of which it has taken `records` so far.
    pub fn count_records(&mut self, group: GroupId, bytes: u64, records: u64) {
        self.groups.entry(group.get()).and_modify(|it| *it = Figures(Some(bytes), records, true));
    }

    /// Lists a consumer group. Only the node that coordinates it should.
    pub fn add_consumer_group(&mut self, group: ConsumerGroup) {
        self.consumer_groups.push(group);
    }

    /// Names the oldest transaction that is open in the groups which this node leads.
    pub fn set_oldest_transaction(&mut self, name: &str, age: Duration) {
        self.oldest_transaction = Some((age.as_secs(), name.to_owned()));
    }

    /// Blocks.
    fn of(node: &Node, reporters: &Reporters) -> Self {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let status = node.status();
        let led = status.groups.iter().filter(|it| it.leader.is_none_or(|id| id == status.node));
        let figures = led.take(GROUPS_MAX).map(|it| {
            (it.group.get(), Figures(reports::state_bytes(node, it.group), it.commit.get(), false))
        });
        let mut report = Self {
            release: env!("CARGO_PKG_VERSION").to_owned(),
            uptime_ms: millis(node.fitness().uptime()),
            disk: reports::disk_and_free_bytes(node),
            storage_bytes: status.storage_bytes,
            resident_bytes: reports::resident_bytes(),
            memory_bytes: node.config().memory_bytes(),
            scrub_age_ms: node.scrub_age().map(millis),
            scrub_interval_ms: millis(node.config().compare().interval),
            problems: problems(node, &status),
            groups: figures.collect(),
            receiving: node.copies().iter().map(|it| (it.group.get(), it.bytes)).collect(),
            ..Self::default()
        };
        reporters.iter().for_each(|add| add(&mut report));
        report.cut_consumer_groups();
        report
    }

    pub(super) fn cut_consumer_groups(&mut self) {
        let (all, mut bytes) = (self.consumer_groups.len(), 0);
        self.consumer_groups.sort_by_key(|it| Reverse(it.lag.as_ref().map(|lag| lag.records)));
        self.consumer_groups.retain(|group| {
            bytes += serde_json::to_vec(group).map_or(0, |json| json.len() + 1);
            bytes <= CONSUMER_BYTES_MAX
        });
        self.consumer_groups_left_out = all - self.consumer_groups.len();
    }
}

fn problems(node: &Node, status: &polyraft::NodeStatus) -> Vec<(String, String)> {
    let mut found = Vec::new();
    found.extend(
        node.storage_failure().map(|why| ("storage_failed", format!("a store has failed: {why}"))),
    );
    found
        .extend(node.store_damage().map(|what| ("damaged", format!("a store is damaged: {what}"))));
    for impairment in node.fitness().impairments() {
        found.push(match impairment.as_str() {
            "low_space" => ("low_space", "its disk is too full for new data".to_owned()),
            // A node may lack a listener on purpose. The survey names what that costs, and failing duties too.
            _ if matches!(impairment, Impairment::Obstacle { .. }) => continue,
            name => (name, impairment.to_string()),
        });
    }
    found.extend(ending_certificate(status));
    let mut faulted = status.groups.iter().filter_map(|it| match &it.health {
        polyraft::Health::Faulted(why) => Some((it.group, why)),
        _ => None,
    });
    if let Some((group, why)) = faulted.next() {
        let (title, more) =
            (node.metadata().title(group), super::findings::and_more(faulted.count()));
        found.push(("faulted", format!("its replica of {title:?}{more} is faulted: {why}")));
    }
    let faults = node.chaos().into_iter().flat_map(|chaos| chaos.faults());
    if faults.into_iter().any(|it| it.ended_ms.is_none()) {
        found.push(("injected", "injected faults are in force".to_owned()));
    }
    found.dedup();
    found.into_iter().take(PROBLEMS_MAX).map(|(name, text)| (name.to_owned(), text)).collect()
}

/// Of this node, for its peers or any port.
fn ending_certificate(status: &polyraft::NodeStatus) -> Option<(&'static str, String)> {
    let for_peers = status.certificates.leaf_expires().min(status.certificates.authority_expires());
    let for_clients = first_end().map(|end| end.try_into().unwrap_or(0));
    let end = UNIX_EPOCH + Duration::from_secs(for_clients.unwrap_or(u64::MAX).min(for_peers));
    // A node without TLS has none.
    let (now, time) = (SystemTime::now(), humantime::format_rfc3339_seconds(end));
    (for_peers > 0 && end < now + CERTIFICATE_NOTICE).then(|| match end < now {
        true => ("expired", format!("one of its certificates has expired, at {time}")),
        false => ("certificate", format!("one of its certificates is valid only until {time}")),
    })
}

/// Answers the requests for this node's report, one at a time: a disk that hangs blocks one thread.
pub(super) async fn serve(node: Node, reporters: Reporters) -> Infallible {
    let mut requests = reports::requests(&node);
    while let Some(request) = requests.recv().await {
        let (node, reporters) = (node.clone(), reporters.clone());
        let made = move || serde_json::to_vec(&Report::of(&node, &reporters));
        if let Ok(Ok(report)) = tokio::task::spawn_blocking(made).await {
            // An Err means that the console has stopped waiting.
            let _ = request.send(Bytes::from(report));
        }
    }
    // Another admin interface of the same node has taken over.
    std::future::pending().await
}
