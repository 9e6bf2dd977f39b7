//! Topics and their partitions, as JSON.

use std::collections::BTreeMap;
use std::time::Duration;

use polyraft::{GroupId, Node, Registry, ReplicaLag, Topic};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::cluster::group_state::{Conditions, Counts, GroupState, ROWS_MAX};
use crate::cluster::topic_request::SpreadChange;

/// Longest wait for a leader's lags.
const LAG_TIMEOUT: Duration = Duration::from_secs(5);

/// The answer of `GET /topics`.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopicList {
    /// Of the cluster.
    pub conditions: Conditions,
    /// Ascending by name.
    pub topics: Vec<TopicSummary>,
    /// How many more follow.
    pub more: usize,
}

/// A topic, without the parts that may be large.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopicSummary {
    /// Its name.
    pub name: String,
    /// Its kind.
    pub kind: String,
    /// Its epoch.
    pub epoch: u64,
    /// The name of a partition's group is this and its index.
    pub group_prefix: String,
    /// The replicas of each partition.
    pub spread: SpreadChange,
    /// Voters that must have a write before it is acknowledged.
    pub min_in_sync: u8,
    /// Of all its partitions.
    pub counts: Counts,
    /// Partitions that have no group: a recovery has lost them, or a restore has left them out.
    #[serde(default)]
    pub missing: usize,
}

/// The answer of `GET /topics/NAME`.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopicView {
    /// Of the cluster.
    pub conditions: Conditions,
    /// The topic.
    #[serde(flatten)]
    pub topic: TopicSummary,
    /// Its settings.
    pub settings: BTreeMap<String, String>,
    /// Its metadata. Bytes that are not UTF-8 are replaced.
    pub metadata: String,
    /// The requested partitions, ascending.
    pub partitions: Vec<PartitionView>,
}

/// One partition.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PartitionView {
    /// Its index.
    pub index: u32,
    /// Its group.
    #[serde(flatten)]
    pub state: GroupState,
    /// Of each replica, if that was requested and the leader has answered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lag: Vec<LagView>,
}

/// How far one replica is behind its leader.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LagView {
    /// Its node.
    pub node: u64,
    /// `in_sync`, `joining`, `catching_up` or `unreachable`.
    pub state: String,
    /// Entries that its disk lacks.
    pub entries: u64,
    /// For how long it has lacked one.
    pub time_ms: u64,
}

impl TopicList {
    pub(crate) fn of(
        node: &Node,
        registry: &Registry,
        conditions: Conditions,
        after: &str,
    ) -> Self {
        let mut rest = registry.topics().filter(|topic| topic.name() > after);
        let first = rest.by_ref().take(ROWS_MAX);
        let topics = first.map(|topic| TopicSummary::of(node, registry, topic)).collect();
        Self { conditions, topics, more: rest.count() }
    }
}

impl TopicSummary {
    fn of(node: &Node, registry: &Registry, topic: &Topic) -> Self {
        let mut counts = Counts::default();
        partitions(node, registry, topic, 0).for_each(|partition| counts.add(&partition.state));
        counts.lost = (topic.partitions() as usize).saturating_sub(counts.groups);
        Self {
            name: topic.name().to_owned(),
            kind: topic.kind().to_owned(),
            epoch: topic.epoch(),
            group_prefix: topic.group_name(0).trim_end_matches('0').to_owned(),
            spread: SpreadChange::of(&topic.config().spread),
            min_in_sync: topic.min_in_sync(),
            missing: counts.lost,
            counts,
        }
    }
}

impl TopicView {
    pub(crate) fn of(
        node: &Node,
        registry: &Registry,
        conditions: Conditions,
        topic: &Topic,
        (from, limit): (u32, usize),
    ) -> Self {
        Self {
            conditions,
            topic: TopicSummary::of(node, registry, topic),
            settings: topic.config().settings.clone(),
            metadata: String::from_utf8_lossy(&topic.config().metadata).into_owned(),
            partitions: partitions(node, registry, topic, from).take(limit).collect(),
        }
    }

    /// Asks the leaders of the listed partitions, all at once.
    pub(crate) async fn add_lag(&mut self, node: &Node) {
        let mut calls = JoinSet::new();
        for (at, partition) in self.partitions.iter().enumerate() {
            let (node, group) = (node.clone(), GroupId::new(partition.state.group));
            calls.spawn(async move {
                (at, tokio::time::timeout(LAG_TIMEOUT, node.replication(group)).await)
            });
        }
        while let Some(answer) = calls.join_next().await {
            if let Ok((at, Ok(Ok(replication)))) = answer {
                self.partitions[at].lag = replication.replicas.iter().map(LagView::of).collect();
            }
        }
    }
}

impl LagView {
    fn of(lag: &ReplicaLag) -> Self {
        Self {
            node: lag.replica.node.get(),
            state: lag.replica.state.as_str().to_owned(),
            entries: lag.lag_entries,
            time_ms: u64::try_from(lag.lag_time.as_millis()).unwrap_or(u64::MAX),
        }
    }
}

fn partitions(
    node: &Node,
    registry: &Registry,
    topic: &Topic,
    from: u32,
) -> impl Iterator<Item = PartitionView> {
    (from..topic.partitions()).filter_map(move |index| {
        let state = GroupState::of(node, registry, registry.partition(topic, index)?)?;
        Some(PartitionView { index, state, lag: Vec::new() })
    })
}
