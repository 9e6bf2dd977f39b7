//! Lag: how many records each group has yet to commit.
//!
//! Promise: a round asks a bounded number of partitions. The next goes on where it stopped, even within a group, and
//! other groups keep their last value meanwhile. Groups without members take no reads from the others. Nothing is proposed, and no read is linearizable.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft::TopicId;
use tokio::time::{Instant, sleep};

use super::commands::{PartitionOffset, Question};
use super::coordinator::{Coordinator, Failure};
use super::gauges::{Lag, LagShare};
use super::group::{Group, Phase};
use crate::cluster::Cluster;
use crate::partition::Partition;

const INTERVAL: Duration = Duration::from_secs(15);
/// Pages of offsets and partitions' ends that one round reads, for groups with members and again for the others.
const ROUND_READS_MAX: usize = 512;
/// No read begins later than this in either half of a round.
const ROUND_MAX: Duration = Duration::from_secs(5);
/// A partition that takes longer to answer counts as 0.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// The lags of one coordinator's groups.
#[derive(Default)]
pub struct Lags {
    by_group: BTreeMap<Arc<str>, Lag>,
    with_members: Pass,
    without_members: Pass,
}

/// One measurement of each of some groups.
#[derive(Default)]
struct Pass {
    /// The groups that it has yet to measure.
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
    /// Measures some groups, and returns the lags of all.
    pub async fn round(
        &mut self,
        coordinator: &Coordinator,
        cluster: &Cluster,
    ) -> Result<BTreeMap<Arc<str>, Lag>, Failure> {
        let is_active = |group: &Group| group.phase() != Phase::Empty;
        for (pass, has_members) in
            [(&mut self.with_members, true), (&mut self.without_members, false)]
        {
            if pass.waiting.is_empty() && pass.current.is_none() {
                coordinator.visit(|table| {
                    let groups =
                        table.groups().filter(|(_, group)| is_active(group) == has_members);
                    pass.waiting.extend(groups.map(|(id, _)| id.clone()));
                })?;
            }
            let measured = pass.advance(coordinator, cluster).await?;
            let lags = measured.into_iter().map(|(id, records)| (id, Lag { records, has_members }));
            self.by_group.extend(lags);
        }
        coordinator.visit(|table| {
            self.by_group.retain(|id, lag| {
                table.group(id).inspect(|group| lag.has_members = is_active(group)).is_some()
            });
        })?;
        Ok(self.by_group.clone())
    }
}

impl Pass {
    /// Returns the groups that it has finished, with their lags.
    async fn advance(
        &mut self,
        coordinator: &Coordinator,
        cluster: &Cluster,
    ) -> Result<Vec<(Arc<str>, u64)>, Failure> {
        let (end, mut measured) = (Instant::now() + ROUND_MAX, Vec::new());
        for _ in (0..ROUND_READS_MAX).take_while(|_| Instant::now() < end) {
            let Some(mut tally) = self.next_tally(coordinator)? else { break };
            tally.advance(coordinator, cluster).await;
            if tally.offsets.is_empty() && tally.next_page.is_none() {
                measured.push((tally.group, tally.records));
            } else {
                self.current = Some(tally);
            }
        }
        Ok(measured)
    }

    fn next_tally(&mut self, coordinator: &Coordinator) -> Result<Option<Tally>, Failure> {
        if self.current.is_some() {
            return Ok(self.current.take());
        }
        let Some(group) = self.waiting.pop_front() else { return Ok(None) };
        let subscribed = coordinator.visit(|table| match table.group(&group) {
            Some(group) if group.phase() == Phase::Empty => None,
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
