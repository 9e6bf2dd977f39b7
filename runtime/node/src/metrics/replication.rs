//! Replication metrics: the cluster's topics, and how the groups that are led here are replicated.
//!
//! ```text
//! registry, own leaderships ─→ counts
//!            └ per datacentre, the groups that are furthest behind ─ask their leaders→ lag
//! ```
//!
//! Promise: samples take a fixed share of the time, and a group whose members have everything gets no message.
//! It runs on the surveyor's thread, because it waits for actors.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use metrics::Gauge;
use polyraft_actors::control::leader_calls::ask_here;
use polyraft_actors::node::node_parts::NodeParts;
use polyraft_actors::runtime::gauge_share::GaugeShare;
use polyraft_core::cluster::ack::Topology;
use polyraft_core::cluster::leadership::{Leadership, SyncState};
use polyraft_core::cluster::registry::Registry;
use polyraft_core::ids::{GroupId, NodeId};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Between two samples.
const INTERVAL: Duration = Duration::from_secs(1);
/// The same for each group that is led here, where that is longer.
const INTERVAL_PER_GROUP: Duration = Duration::from_millis(1);
/// Replicas of one datacentre whose leaders are asked for one sample.
const ASKED_MAX: usize = 16;

type Led = [(GroupId, Arc<Leadership>)];

/// Never ends.
pub(super) async fn run(parts: Arc<NodeParts>) {
    let mut gauges = ReplicationGauges::new();
    loop {
        let led = parts.directory.leaders.own();
        gauges.record_counts(&parts.registry_view().newest().unwrap_or_default(), &led);
        gauges.record_lags(&lags(&parts, &led).await);
        let groups = u32::try_from(led.len()).unwrap_or(u32::MAX);
        sleep(INTERVAL.max(INTERVAL_PER_GROUP * groups)).await;
    }
}

/// Empty if the node has no such label, or the registry does not have it yet.
pub(super) fn datacenter(topology: &Topology, node: NodeId) -> &str {
    topology.get(&node).map_or("", |labels| &labels.datacenter)
}

struct ReplicationGauges {
    topics: Level,
    partitions: Level,
    paused: Level,
    /// In the order of [`shortfalls`].
    shortfalls: [GaugeShare; 4],
    /// Entries and seconds, by datacentre.
    lags: BTreeMap<String, [Level; 2]>,
}

impl ReplicationGauges {
    fn new() -> Self {
        // Only the registry's leader sets these, but every node exports the same series.
        drop([
            metrics::gauge!("polyraft_balance_moves_running"),
            metrics::gauge!("polyraft_balance_moves_waiting"),
            metrics::gauge!("polyraft_balance_warnings"),
        ]);
        let shortfalls = [
            metrics::gauge!("polyraft_groups_under_replicated"),
            metrics::gauge!("polyraft_partitions_below_min_in_sync"),
            metrics::gauge!("polyraft_groups_off_preferred_leader"),
            metrics::gauge!("polyraft_learners_out_of_sync"),
        ];
        Self {
            topics: Level::new(metrics::gauge!("polyraft_topics")),
            partitions: Level::new(metrics::gauge!("polyraft_partitions")),
            paused: Level::new(metrics::gauge!("polyraft_balance_paused")),
            shortfalls: shortfalls.map(GaugeShare::new),
            lags: BTreeMap::new(),
        }
    }

    fn record_counts(&mut self, registry: &Registry, led: &Led) {
        self.topics.set(registry.topics().count() as f64);
        self.partitions.set(registry.topics().map(|topic| topic.partitions()).sum::<u32>().into());
        self.paused.set(registry.is_balancing_paused().into());
        let mut sums = [0; 4];
        for (group, led) in led {
            sums.iter_mut().zip(shortfalls(registry, *group, led)).for_each(|(sum, n)| *sum += n);
        }
        self.shortfalls.iter_mut().zip(sums).for_each(|(share, sum)| share.set(sum));
    }

    fn record_lags(&mut self, lags: &BTreeMap<String, (u64, Duration)>) {
        for name in lags.keys() {
            self.lags.entry(name.clone()).or_insert_with(|| {
                let label = [("peer_datacenter", name.clone())];
                [
                    Level::new(metrics::gauge!("polyraft_datacenter_lag_max_entries", &label)),
                    Level::new(metrics::gauge!("polyraft_datacenter_lag_max_seconds", &label)),
                ]
            });
        }
        for (name, [entries, seconds]) in &mut self.lags {
            let (lag_entries, lag_time) = lags.get(name).copied().unwrap_or_default();
            entries.set(lag_entries as f64);
            seconds.set(lag_time.as_secs_f64());
        }
    }
}

/// Whether a group is under-replicated, below its minimum, and off its preferred leader; and its learners out of sync.
fn shortfalls(registry: &Registry, group: GroupId, led: &Leadership) -> [u64; 4] {
    let desired = registry.assignment(group).unwrap_or_default();
    let minimum = registry.partition_of(group).map_or(0, |(topic, _)| topic.min_in_sync());
    [
        led.is_short_of(desired.voters.len()).into(),
        (led.in_sync().count() < usize::from(minimum)).into(),
        desired.leader.is_some_and(|node| node != led.leader).into(),
        desired.learners.iter().filter(|node| !led.is_in_sync(**node)).count() as u64,
    ]
}

/// The largest lag in entries and in time, for each datacentre of the cluster.
async fn lags(parts: &Arc<NodeParts>, led: &Led) -> BTreeMap<String, (u64, Duration)> {
    let (topology, mut asked) = (parts.directory.policies.topology(), JoinSet::new());
    for group in furthest_behind(parts, &topology, led) {
        let parts = parts.clone();
        asked.spawn(async move { ask_here(&parts, group, None).await });
    }
    let all = topology.values().chain([&parts.settings.profile.labels]);
    let mut lags: BTreeMap<_, _> =
        all.map(|labels| (labels.datacenter.clone(), (0, Duration::ZERO))).collect();
    for lag in asked.join_all().await.into_iter().flatten().flat_map(|group| group.replicas) {
        let most = lags.entry(datacenter(&topology, lag.replica.node).to_owned()).or_default();
        *most = (lag.lag_entries.max(most.0), lag.lag_time.max(most.1));
    }
    lags
}

/// Chosen for each datacentre, so that an outage of one does not hide the lag of another.
fn furthest_behind(parts: &NodeParts, topology: &Topology, led: &Led) -> BTreeSet<GroupId> {
    let mut worst: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for (group, led) in led {
        let status = parts.directory.group(*group).map(|cell| cell.status());
        let Some(status) = status.filter(|status| status.replicated < status.last) else {
            continue;
        };
        let lacks = status.last.get() - status.replicated.get();
        for replica in &led.replicas {
            let worst = worst.entry(datacenter(topology, replica.node)).or_default();
            worst.insert((replica.state != SyncState::InSync, lacks, *group));
            if worst.len() > ASKED_MAX {
                worst.pop_first();
            }
        }
    }
    worst.into_values().flatten().map(|(.., group)| group).collect()
}

/// A gauge that is no sum. Only changes are written, so an idle node does not overwrite another of the same process.
struct Level {
    gauge: Gauge,
    last: Option<f64>,
}

impl Level {
    fn new(gauge: Gauge) -> Self {
        Self { gauge, last: None }
    }

    fn set(&mut self, value: f64) {
        if self.last.replace(value) != Some(value) {
            self.gauge.set(value);
        }
    }
}
