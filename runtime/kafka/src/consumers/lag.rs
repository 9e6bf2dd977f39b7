//! Lag: how many records the slowest group with members has yet to commit.
//!
//! Promise: a round asks a bounded number of partitions. The next goes on where it stopped, even within a group, and
//! other groups keep their last value meanwhile. Nothing is proposed, and no read is linearizable.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft::TopicId;
use tokio::time::{Instant, sleep};

use super::commands::{PartitionOffset, Question};
use super::coordinator::{Coordinator, Failure};
use super::gauges::LagShare;
use super::group::{Group, Phase};
use crate::cluster::Cluster;
use crate::partition::Partition;

const INTERVAL: Duration = Duration::from_secs(15);
/// Pages of offsets and partitions' ends that one round reads.
const ROUND_READS_MAX: usize = 512;
/// No read begins later than this in a round.
const ROUND_MAX: Duration = Duration::from_secs(10);
/// A partition that takes longer to answer counts as 0.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// The lags of one coordinator's groups.
#[derive(Default)]
pub struct Lags {
    by_group: BTreeMap<Arc<str>, u64>,
    /// The groups that this pass has yet to measure.
    waiting: VecDeque<Arc<str>>,
    current: Option<Tally>,
}

/// A group that is being measured.
struct Tally {
    group: Arc<str>,
    /// Offsets of other topics are left over. `None` counts all.
    subscribed: Option<BTreeSet<String>>,
    offsets: Vec<PartitionOffset>,
    /// The cursor of the next page, if there is one.
    next_page: Option<Option<Bytes>>,
    records: u64,
}

/// Keeps the gauge current until the coordinator is closed.
pub async fn run(coordinator: &Coordinator, cluster: &Cluster) -> Result<(), Failure> {
    let (mut lags, share) = (Lags::default(), LagShare::new());
    loop {
        sleep(INTERVAL).await;
        share.set(lags.round(coordinator, cluster).await?);
    }
}

impl Lags {
    /// Measures some groups, and returns the largest lag of all.
    pub async fn round(
        &mut self,
        coordinator: &Coordinator,
        cluster: &Cluster,
    ) -> Result<u64, Failure> {
        coordinator.visit(|table| {
            let has_members = |group: &Group| group.phase() != Phase::Empty;
            self.by_group.retain(|id, _| table.group(id).is_some_and(has_members));
            if self.waiting.is_empty() && self.current.is_none() {
                let groups = table.groups().filter(|(_, group)| has_members(group));
                self.waiting.extend(groups.map(|(id, _)| id.clone()));
            }
        })?;
        let end = Instant::now() + ROUND_MAX;
        for _ in (0..ROUND_READS_MAX).take_while(|_| Instant::now() < end) {
            let Some(mut tally) = self.next_tally(coordinator)? else { break };
            tally.advance(coordinator, cluster).await;
            if tally.offsets.is_empty() && tally.next_page.is_none() {
                self.by_group.insert(tally.group, tally.records);
            } else {
                self.current = Some(tally);
            }
        }
        Ok(self.by_group.values().copied().max().unwrap_or(0))
    }

    fn next_tally(&mut self, coordinator: &Coordinator) -> Result<Option<Tally>, Failure> {
        if self.current.is_some() {
            return Ok(self.current.take());
        }
        let Some(group) = self.waiting.pop_front() else { return Ok(None) };
        let subscribed = coordinator.visit(|table| match table.group(&group) {
            Some(group) => group.subscribed_topics(),
            None => Some(BTreeSet::new()),
        })?;
        Ok(Some(Tally {
            group,
            subscribed,
            offsets: Vec::new(),
            next_page: Some(None),
            records: 0,
        }))
    }
}

impl Tally {
    /// Makes one read.
    async fn advance(&mut self, coordinator: &Coordinator, cluster: &Cluster) {
        if let Some(committed) = self.offsets.pop() {
            let records = self.lag_of(committed, cluster).await.unwrap_or(0);
            self.records = self.records.saturating_add(records);
        } else if let Some(after) = self.next_page.take() {
            let query = Question::AllOffsets(()).of(&self.group, after);
            let page = coordinator.read_stale(query).await.unwrap_or_default();
            (self.offsets, self.next_page) = (page.offsets, page.last.map(Some));
        }
    }

    async fn lag_of(&self, committed: PartitionOffset, cluster: &Cluster) -> Option<u64> {
        let offset = Some(committed.offset.offset).filter(|offset| *offset >= 0)?;
        let registry = cluster.node.metadata();
        let topic = registry.topic_by_id(TopicId::new(committed.partition.topic()))?;
        if self.subscribed.as_ref().is_some_and(|topics| !topics.contains(topic.name())) {
            return None;
        }
        let group = cluster.node.partition(topic, committed.partition.index)?;
        let records =
            Partition::new(group.with_deadline(ANSWER_MAX)).stale_count(offset).await.ok()?;
        u64::try_from(records).ok()
    }
}
