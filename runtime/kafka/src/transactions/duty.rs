//! What the leader of a coordinator's partition does: it completes decided transactions, aborts late ones, and forgets idle ids.
//!
//! Promise: it keeps nothing that a new leader would miss, but for how long a transaction has been open by its own clock.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use polyraft::{GroupHandle, LogIndex, Topic};
use polyraft_service::mutation::Mutation;
use prost::Message;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::commands::{Change, Command, Decision, Named, Page, Question};
use super::machine::IDS_MAX;
use super::markers::Markers;
use super::{PARTITIONS, propose};
use crate::cluster::Cluster;

/// After a read or a proposal that has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Between two looks at the open transactions.
const TIMEOUT_POLL: Duration = Duration::from_secs(1);
/// Between two looks for idle ids.
const SWEEP_INTERVAL: Duration = Duration::from_secs(600);
/// An id lasts this long without a transaction, as in Kafka.
const IDLE_MAX_MS: u64 = 7 * 24 * 60 * 60 * 1_000;
/// Or at least this long, while its coordinator is more than half full.
const IDLE_MIN_MS: u64 = 60 * 60 * 1_000;

struct Duty {
    cluster: Arc<Cluster>,
    /// Its proposals count only in this node's term.
    group: GroupHandle,
}

/// Does that for the partitions that this node leads, until it is dropped. It does not create their topic.
pub async fn coordinate(cluster: Arc<Cluster>) {
    loop {
        let topic = cluster.await_metadata(|| cluster.existing_transactions_topic()).await;
        let follow = |index| follow(cluster.clone(), topic.clone(), index);
        (0..PARTITIONS).map(follow).collect::<JoinSet<_>>().join_all().await;
    }
}

/// Ends when the topic is deleted.
async fn follow(cluster: Arc<Cluster>, topic: Topic, index: u32) {
    while cluster.existing_transactions_topic().is_some_and(|it| it.id() == topic.id()) {
        if let Some(partition) = cluster.node.partition(&topic, index) {
            while let Some(leader) = partition.lead().await {
                let duty =
                    Arc::new(Duty { cluster: cluster.clone(), group: leader.group().clone() });
                let all = async {
                    if !duty.read(Question::Open(String::new())).await.is_empty() {
                        cluster.handovers.send_modify(|all| all[index as usize] += 1);
                    }
                    tokio::select! {
                        biased;
                        never = duty.forget_idle() => never,
                        never = duty.abort_late() => never,
                        never = duty.clone().complete_decided() => never,
                    }
                };
                leader.run(all).await;
            }
        }
        sleep(TIMEOUT_POLL).await;
    }
}

impl Duty {
    async fn complete_decided(self: Arc<Self>) -> Infallible {
        let (markers, mut running) = (Markers::new(self.cluster.clone()), JoinSet::new());
        let mut last = Decision::default();
        loop {
            while running.try_join_next().is_some() {}
            let applied = self.group.status().applied;
            let rows = self.read(Question::Decided(last.clone())).await;
            if rows.is_empty() {
                self.await_entry_after(applied).await;
            }
            for named in rows {
                last = Decision { index: named.row.decided_at, id: named.id.clone() };
                running.spawn(self.clone().complete(markers.clone(), named));
            }
        }
    }

    async fn complete(self: Arc<Self>, markers: Arc<Markers>, Named { id, row }: Named) {
        let mut end = row.end.expect("it is decided");
        end.commits &= !(row.is_outdated && Mutation::DecidedAborted.is_on());
        let deliveries = row.participants.iter().map(|it| markers.clone().deliver(*it, end));
        let mut deliveries: JoinSet<_> = deliveries.collect();
        while deliveries.join_next().await.is_some() && !Mutation::CompletedEarly.is_on() {}
        while !self.change(&id, Change::Complete(row.number)).await {}
    }

    /// A transaction is late by the wall clock, or by this leader's monotonic one: either may be of no use.
    async fn abort_late(&self) -> Infallible {
        let mut seen = BTreeMap::new();
        loop {
            let (applied, earlier) = (self.group.status().applied, std::mem::take(&mut seen));
            let mut after = String::new();
            while let page @ [.., last] = &self.read(Question::Open(after.clone())).await[..] {
                after.clone_from(&last.id);
                for Named { id, row } in page {
                    let (key, timeout_ms) =
                        ((row.number, row.producer.id), u64::from(row.timeout_ms));
                    let since = *seen
                        .entry(key)
                        .or_insert(earlier.get(&key).copied().unwrap_or_else(Instant::now));
                    let mut open_ms = self.cluster.expiry_ms().saturating_sub(row.began_ms);
                    if !Mutation::TimeoutByLogTime.is_on() {
                        open_ms = open_ms.max(since.elapsed().as_millis() as u64);
                    }
                    if row.is_outdated || open_ms > timeout_ms {
                        tracing::info!(
                            transactional_id = id,
                            timeout_ms,
                            is_restored = row.is_outdated,
                            "a transaction is aborted"
                        );
                        self.change(id, Change::TimeOut(row.number)).await;
                    }
                }
            }
            if seen.is_empty() {
                self.await_entry_after(applied).await;
            }
            sleep(TIMEOUT_POLL).await;
        }
    }

    async fn forget_idle(&self) -> Infallible {
        loop {
            sleep(SWEEP_INTERVAL).await;
            let (mut all, mut after) = (Vec::new(), String::new());
            while let page @ [.., last] = &self.read(Question::All(after.clone())).await[..] {
                after.clone_from(&last.id);
                let idle = page.iter().filter(|it| it.row.is_idle());
                all.extend(idle.map(|it| (it.row.used_ms, it.id.clone())));
            }
            for (used_ms, id) in expired(all, self.cluster.expiry_ms()) {
                self.change(&id, Change::Expire(used_ms)).await;
            }
        }
    }

    /// It tries until the leadership ends, and lets an idle group stay quiesced.
    async fn read(&self, question: Question) -> Vec<Named> {
        loop {
            let page = self.group.read_stale(question.clone().encoded()).await;
            match page.ok().and_then(|page| Page::decode(page).ok()) {
                Some(page) => return page.rows,
                None => sleep(RETRY_PAUSE).await,
            }
        }
    }

    async fn await_entry_after(&self, applied: LogIndex) {
        if self.group.applied_after(applied).await.is_err() {
            sleep(RETRY_PAUSE).await;
        }
    }

    /// False, after a pause, if its outcome is unknown.
    async fn change(&self, id: &str, change: Change) -> bool {
        let command = Command {
            id: id.to_owned(),
            now_ms: self.cluster.now_ms(),
            spare: None,
            change: Some(change),
        };
        let is_applied = propose(&self.group, &command).await.is_ok();
        if !is_applied {
            sleep(RETRY_PAUSE).await;
        }
        is_applied
    }
}

/// Those to forget of the `idle` ids, each with the time of its last use. Flink takes a new id for each checkpoint.
pub(super) fn expired<T: Ord>(mut idle: Vec<(u64, T)>, now_ms: u64) -> Vec<(u64, T)> {
    idle.sort_unstable();
    let surplus = idle.len().saturating_sub(IDS_MAX / 2);
    let idle_for = |ms| idle.partition_point(|(used_ms, _)| now_ms.saturating_sub(*used_ms) > ms);
    idle.truncate(idle_for(IDLE_MAX_MS).max(idle_for(IDLE_MIN_MS).min(surplus)));
    idle
}
