//! Coordinators: the partitions of the internal topic that this node leads, and which of them has a group.
//!
//! Promise: a partition has a coordinator here only while this node leads it. When that ends, waiting calls get
//! NOT_COORDINATOR.
//! Not here: requests (`calls`).

use std::sync::Arc;
use std::time::Duration;

use polyraft::{LeaderGuard, Role, with_causes};
use polyraft_service::admin::console::{ConsumerGroup, Report};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::commands::Change;
use super::coordinator::{Coordinator, Failure};
use super::group::Phase;
use super::limits::{NAME_BYTES_MAX, PARTITIONS, ROOM_BYTES_MIN};
use super::{gauges, lag, sweep};
use crate::cluster::Cluster;
use crate::protocol::ErrorCode;

/// Between two checks for the internal topic, unless a call comes first.
const TOPIC_POLL: Duration = Duration::from_secs(2);
/// Before a coordinator that has failed is loaded again.
const RELOAD_PAUSE: Duration = Duration::from_millis(500);
/// Longest that a call waits for a new leader to load its groups.
const LOAD_WAIT_MAX: Duration = Duration::from_secs(1);

/// The consumer groups of one node.
pub struct Coordinators {
    pub(crate) cluster: Arc<Cluster>,
    /// By partition.
    loaded: [watch::Sender<Option<Arc<Coordinator>>>; PARTITIONS as usize],
    is_wanted: Notify,
}

/// Offers a coordinator to calls until it is dropped.
struct Offer<'a>(&'a watch::Sender<Option<Arc<Coordinator>>>);

/// The partition of a group: the CRC-32C of its id, modulo 16. Stored groups depend on it.
pub fn partition_of(group: &str) -> u32 {
    crc_fast::crc32_iscsi(group.as_bytes()) % PARTITIONS
}

/// The same for an id that may be too long.
pub fn checked_partition_of(group: &str) -> Result<u32, ErrorCode> {
    (group.len() <= NAME_BYTES_MAX).then(|| partition_of(group)).ok_or(ErrorCode::INVALID_GROUP_ID)
}

impl Coordinators {
    /// [`Self::run`] must be spawned.
    pub fn new(cluster: Arc<Cluster>) -> Arc<Self> {
        gauges::export();
        Arc::new(Self { cluster, loaded: Default::default(), is_wanted: Notify::new() })
    }

    /// Coordinates the groups of the partitions that this node leads, until it is dropped. It does not create their topic.
    pub async fn run(self: Arc<Self>) {
        loop {
            if let Some(topic) = self.cluster.existing_groups_topic() {
                let follow = |index| self.clone().follow(topic.clone(), index);
                (0..PARTITIONS).map(follow).collect::<JoinSet<_>>().join_all().await;
            }
            let _ = timeout(TOPIC_POLL, self.is_wanted.notified()).await;
        }
    }

    /// Adds the groups that this node coordinates to its report for the console.
    pub fn report(&self, report: &mut Report) {
        for coordinator in self.loaded.iter().filter_map(|loaded| loaded.borrow().clone()) {
            let lags = coordinator.lags.borrow();
            // One that has just been closed has no groups.
            let _ = coordinator.visit(|table| {
                for (id, group) in table.groups() {
                    let mut row = ConsumerGroup::default();
                    row.name = id.to_string();
                    row.members = group.member_count();
                    row.is_rebalancing = !matches!(group.phase(), Phase::Empty | Phase::Stable);
                    row.lag = lags.get(id).map(|it| it.lag.clone());
                    report.add_consumer_group(row);
                }
            });
        }
    }

    /// The coordinator of a group, if it is on this node.
    pub(super) async fn of_group(&self, group: &str) -> Result<Arc<Coordinator>, ErrorCode> {
        self.of_partition(checked_partition_of(group)?).await
    }

    pub(super) async fn of_partition(&self, index: u32) -> Result<Arc<Coordinator>, ErrorCode> {
        let loaded = &self.loaded[index as usize];
        if let Some(coordinator) = loaded.borrow().clone() {
            return Ok(coordinator);
        }
        let topic = self.cluster.existing_groups_topic();
        let partition = topic.and_then(|topic| self.cluster.node.partition(&topic, index));
        if !partition.is_some_and(|it| it.is_here() && it.status().role == Role::Leader) {
            return Err(ErrorCode::NOT_COORDINATOR);
        }
        self.is_wanted.notify_one();
        let _ = timeout(LOAD_WAIT_MAX, loaded.subscribe().wait_for(Option::is_some)).await;
        loaded.borrow().clone().ok_or(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
    }

    /// Far fuller than what stops producers, so that consumers can go on.
    pub(super) fn is_disk_full(&self) -> bool {
        self.cluster.node.is_short_of_space() && self.cluster.node.room_bytes() < ROOM_BYTES_MIN
    }

    /// Ends when the topic is deleted.
    async fn follow(self: Arc<Self>, topic: polyraft::Topic, index: u32) {
        while self.cluster.existing_groups_topic().is_some_and(|it| it.id() == topic.id()) {
            if let Some(partition) = self.cluster.node.partition(&topic, index) {
                while let Some(leader) = partition.lead().await {
                    leader.run(self.coordinate(&leader, index)).await;
                }
            }
            sleep(RELOAD_PAUSE).await;
        }
    }

    async fn coordinate(&self, leader: &LeaderGuard, index: u32) {
        let mut has_failed = false;
        loop {
            let outcome = self.serve(leader, index, has_failed).await;
            // A write also fails when the leadership ends. That drops this future during the pause, and is no news.
            sleep(RELOAD_PAUSE).await;
            if let Err(error) = outcome {
                let error = with_causes(&error);
                tracing::warn!(partition = index, error, "loading consumer groups again");
            }
            has_failed = true;
        }
    }

    async fn serve(
        &self,
        leader: &LeaderGuard,
        index: u32,
        has_failed: bool,
    ) -> Result<(), Failure> {
        if has_failed {
            leader.group().propose(Change::Barrier(()).of("")).await?;
        }
        let initial_delay = self.cluster.settings.group_initial_delay;
        let coordinator = Arc::new(Coordinator::load(leader, initial_delay).await?);
        let offer = Offer(&self.loaded[index as usize]);
        offer.0.send_replace(Some(coordinator.clone()));
        tokio::select! {
            biased;
            // The busiest comes last, or it would leave the others nothing of the task's budget.
            ended = lag::run(&coordinator, &self.cluster) => ended,
            ended = sweep::run(&coordinator, &self.cluster) => ended,
            ended = coordinator.run_timers() => ended,
            ended = coordinator.run_writes() => ended,
        }
    }
}

impl Drop for Offer<'_> {
    fn drop(&mut self) {
        if let Some(coordinator) = self.0.send_replace(None) {
            coordinator.close();
        }
    }
}
