//! Lag: how many records each group has yet to commit.
//!
//! Promise: a round asks a bounded number of partitions. The next goes on where it stopped, even within a group, and
//! other groups keep their last value meanwhile. Groups without members take no reads from the others. Nothing is proposed, and no read is linearizable.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft::TopicId;
use polyraft_service::admin::console;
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
/// A partition that takes longer to answer keeps the lag from falling, or leaves it unknown.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// A group with fewer records to read is not lagging.
const LAGGING_RECORDS: u64 = 1_000;
/// A group without members is lagging for this long after its lag has grown.
const GROWTH_COUNTS_FOR: Duration = Duration::from_secs(600);

/// The last measurement of each group.
pub type Measurements = BTreeMap<Arc<str>, Measurement>;

/// One group's.
#[derive(Debug, Clone)]
pub struct Measurement {
    pub lag: console::Lag,
    has_members: bool,
    /// The sum of its offsets.
    position: u64,
    grew_at: Option<Instant>,
}

/// The lags of one coordinator's groups.
#[derive(Default)]
pub struct Lags {
    by_group: Measurements,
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
#[derive(Default)]
struct Tally {
    group: Arc<str>,
    /// Offsets of other topics are left over. `None` counts all.
    subscribed: Option<BTreeSet<String>>,
    offsets: Vec<PartitionOffset>,
    /// The cursor of the next page, if there is one.
    next_page: Option<Option<Bytes>>,
    by_topic: BTreeMap<String, u64>,
    /// Of each topic in `by_topic`, the partitions without a commit.
    uncommitted: BTreeMap<String, u32>,
    position: u64,
    /// Whether a read has failed.
    is_partial: bool,
}

/// Keeps the gauges and the console current until the coordinator is closed.
pub async fn run(coordinator: &Coordinator, cluster: &Cluster) -> Result<(), Failure> {
    let (mut lags, share) = (Lags::default(), LagShare::new());
    loop {
        sleep(INTERVAL).await;
        share.set(lags.round(coordinator, cluster).await?);
        coordinator.lags.send_replace(lags.by_group.clone());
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
            for tally in pass.advance(coordinator, cluster).await? {
                let measurement =
                    Measurement::of(&tally, has_members, self.by_group.get(&tally.group));
                self.by_group.insert(tally.group, measurement);
            }
        }
        coordinator.visit(|table| {
            self.by_group.retain(|id, lag| {
                table.group(id).inspect(|group| lag.has_members = is_active(group)).is_some()
            });
        })?;
        let lag = |Measurement { lag, has_members, .. }: &Measurement| Lag {
            records: (!lag.is_unknown).then_some(lag.records),
            has_members: *has_members,
        };
        Ok(self.by_group.iter().map(|(id, it)| (id.clone(), lag(it))).collect())
    }
}

impl Measurement {
    /// A group with members is lagging if it has yet to commit records that were there at the measurement `before`. So a
    /// fast one is not, however many records lie between two of its commits.
    fn of(tally: &Tally, has_members: bool, before: Option<&Self>) -> Self {
        let records = tally.by_topic.values().copied().fold(0, u64::saturating_add);
        // A partition that does not answer has not been caught up with.
        if let Some(before) = before.filter(|it| tally.is_partial && records < it.lag.records) {
            let mut kept = Self { has_members, ..before.clone() };
            kept.lag.is_partial = true;
            return kept;
        }
        let has_grown = before.is_some_and(|it| !it.lag.is_partial && records > it.lag.records);
        let grew_at = has_grown.then(Instant::now).or(before.and_then(|it| it.grew_at));
        let is_stuck = match has_members {
            true => {
                before.is_some_and(|it| tally.position.saturating_sub(it.position) < it.lag.records)
            }
            false => grew_at.is_some_and(|at| at.elapsed() < GROWTH_COUNTS_FOR),
        };
        let largest = tally.by_topic.iter().max_by_key(|(_, records)| **records);
        let mut lag = console::Lag::default();
        lag.records = records;
        let is_uncommitted = |topic| tally.uncommitted.get(topic) != Some(&0);
        lag.is_partial = tally.is_partial || tally.subscribed.iter().flatten().any(is_uncommitted);
        lag.is_behind = records >= LAGGING_RECORDS;
        lag.is_unknown =
            tally.is_partial && !lag.is_behind && before.is_none_or(|it| it.lag.is_unknown);
        lag.is_lagging = is_stuck && lag.is_behind;
        lag.topic = largest.map(|(topic, _)| topic.clone()).unwrap_or_default();
        lag.other_topics = tally.by_topic.len().saturating_sub(1);
        Self { lag, has_members, position: tally.position, grew_at }
    }
}

impl Pass {
    /// Returns the groups that it has finished.
    async fn advance(
        &mut self,
        coordinator: &Coordinator,
        cluster: &Cluster,
    ) -> Result<Vec<Tally>, Failure> {
        let (end, mut measured) = (Instant::now() + ROUND_MAX, Vec::new());
        for _ in (0..ROUND_READS_MAX).take_while(|_| Instant::now() < end) {
            let Some(mut tally) = self.next_tally(coordinator)? else { break };
            tally.advance(coordinator, cluster).await;
            if tally.offsets.is_empty() && tally.next_page.is_none() {
                measured.push(tally);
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
        Ok(Some(Tally { group, subscribed, next_page: Some(None), ..Tally::default() }))
    }
}

impl Tally {
    /// Makes one read.
    async fn advance(&mut self, coordinator: &Coordinator, cluster: &Cluster) {
        if let Some(committed) = self.offsets.pop() {
            self.add(committed, cluster).await;
        } else if let Some(after) = self.next_page.take() {
            let query = Question::AllOffsets(()).of(&self.group, after);
            let page = coordinator.read_stale(query).await;
            self.is_partial |= page.is_err();
            let page = page.unwrap_or_default();
            (self.offsets, self.next_page) = (page.offsets, page.last.map(Some));
        }
    }

    async fn add(&mut self, committed: PartitionOffset, cluster: &Cluster) {
        let (registry, offset) = (cluster.node.metadata(), committed.offset.offset);
        let topic = registry.topic_by_id(TopicId::new(committed.partition.topic()));
        let is_read = |topic: &&polyraft::Topic| {
            offset >= 0
                && self.subscribed.as_ref().is_none_or(|topics| topics.contains(topic.name()))
        };
        let Some(topic) = topic.filter(is_read) else { return };
        let records = async {
            let group = cluster.node.partition(topic, committed.partition.index)?;
            Partition::new(group.with_deadline(ANSWER_MAX)).stale_count(offset).await.ok()
        };
        let records = records.await;
        self.is_partial |= records.is_none();
        self.position = self.position.saturating_add(offset as u64);
        let left = self.uncommitted.entry(topic.name().to_owned()).or_insert(topic.partitions());
        *left = left.saturating_sub(1);
        let sum = self.by_topic.entry(topic.name().to_owned()).or_default();
        *sum = sum.saturating_add(records.and_then(|it| it.try_into().ok()).unwrap_or(0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a group is lagging after each of some measurements of its position and its lag.
    fn verdicts(has_members: bool, samples: &[(u64, u64)]) -> Vec<bool> {
        let mut last = None;
        let verdict = |&(position, records): &(u64, u64)| {
            let tally =
                Tally { position, by_topic: [("t".into(), records)].into(), ..Tally::default() };
            let measurement = Measurement::of(&tally, has_members, last.as_ref());
            last.insert(measurement).lag.is_lagging
        };
        samples.iter().map(verdict).collect()
    }

    #[test]
    fn a_lag_does_not_fall_while_a_partition_does_not_answer() {
        let tally = Tally { by_topic: [("t".into(), 5_000)].into(), ..Tally::default() };
        let before = Measurement::of(&tally, true, None);
        let lag =
            Measurement::of(&Tally { is_partial: true, ..Tally::default() }, true, Some(&before))
                .lag;
        assert_eq!((lag.records, lag.is_partial), (5_000, true));
    }

    #[test]
    fn a_new_coordinator_does_not_know_a_lag_until_every_partition_has_answered() {
        let (silent, whole) = (Tally { is_partial: true, ..Tally::default() }, Tally::default());
        let mut last = None;
        let unknown = [&silent, &silent, &whole, &silent].map(|tally| {
            let measurement = Measurement::of(tally, true, last.as_ref());
            last.insert(measurement).lag.is_unknown
        });
        assert_eq!(unknown, [true, true, false, false]);
    }

    #[test]
    fn the_lag_of_a_topic_without_a_commit_is_not_known() {
        let tally = Tally { subscribed: Some(["t".into()].into()), ..Tally::default() };
        assert!(Measurement::of(&tally, true, None).lag.is_partial);
    }

    #[tokio::test]
    async fn a_group_lags_if_it_is_slow_or_has_died_and_not_if_it_is_fast_or_abandoned() {
        let fast = [(0, 50_000), (900_000, 70_000), (1_800_000, 90_000)];
        assert_eq!(verdicts(true, &fast), [false; 3]);
        assert_eq!(verdicts(true, &[(0, 5_000), (100, 4_900), (5_000, 0)]), [false, true, false]);
        assert_eq!(verdicts(false, &[(0, 5_000), (0, 5_000)]), [false, false]);
        assert_eq!(verdicts(false, &[(0, 0), (0, 5_000), (0, 5_000)]), [false, true, true]);
    }
}
