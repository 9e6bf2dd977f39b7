//! Resolver: the leader of a participant asks the coordinator about each transaction that is open there for long.
//!
//! Promise: no transaction hangs, also when a restore or a recovery has made the two disagree. Otherwise this decides none.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use polyraft::{GroupHandle, TopicId};
use polyraft_service::admin::console::Report;
use polyraft_service::mutation::Mutation;
use tokio::time::{Instant, sleep};

use super::row::{Phase, Row};
use super::{Transactions, is_led_here, markers, partition_of, row_of};
use crate::cluster::Cluster;
use crate::consumers;
use crate::participant::{End, PartitionId, Ticket};
use crate::partition::Tails;

/// Between two rounds. A transaction is asked about from the second one that sees it on.
const INTERVAL: Duration = Duration::from_secs(5);

/// A transaction in one participant.
type Key = (PartitionId, i64, u64);
/// By transactional id; an error if its coordinator has not answered.
type Answers = BTreeMap<String, Result<Option<Row>, ()>>;

pub struct Resolver {
    transactions: Transactions,
    tails: Arc<Tails>,
    /// The id of the oldest transaction that is open in a partition led here, and for how long it is.
    oldest: Mutex<Option<(String, Duration)>>,
    /// How often it has ended a transaction in a participant.
    pub ended: AtomicU64,
}

impl Resolver {
    pub fn new(cluster: Arc<Cluster>, tails: Arc<Tails>) -> Arc<Self> {
        let (oldest, ended) = Default::default();
        Arc::new(Self { transactions: Transactions::new(cluster), tails, oldest, ended })
    }

    /// Runs until it is dropped.
    pub async fn run(self: Arc<Self>) {
        let (gauge, mut seen) =
            (metrics::gauge!("polyraft_kafka_transaction_oldest_seconds"), BTreeMap::new());
        gauge.set(0);
        self.transactions.cluster.in_use().await;
        loop {
            sleep(INTERVAL).await;
            let (earlier, open) = (std::mem::take(&mut seen), self.open().await);
            let key = |participant, ticket: &Ticket| -> Key {
                (participant, ticket.producer.id, ticket.number)
            };
            let now_ms = self.transactions.cluster.now_ms();
            let ages = open.iter().map(|(participant, ticket, since_ms)| {
                let key = key(*participant, ticket);
                let since = *seen
                    .entry(key)
                    .or_insert(earlier.get(&key).copied().unwrap_or_else(Instant::now));
                (
                    since.elapsed().max(Duration::from_millis(now_ms.saturating_sub(*since_ms))),
                    &ticket.transactional_id,
                )
            });
            let oldest = ages.max().map(|(age, id)| (id.clone(), age));
            gauge.set(oldest.as_ref().map_or(0.0, |(_, age)| age.as_secs_f64()));
            *self.oldest.lock().unwrap_or_else(PoisonError::into_inner) = oldest;

            let (mut answers, mut silent) = (Answers::new(), Vec::new());
            for (participant, ticket, _) in
                open.iter().filter(|it| earlier.contains_key(&key(it.0, &it.1)))
            {
                let id = &ticket.transactional_id;
                // One that does not answer is asked once in a round.
                if !answers.contains_key(id) && !silent.contains(&partition_of(id)) {
                    let answer = self.ask(id).await.inspect_err(|()| silent.push(partition_of(id)));
                    answers.insert(id.clone(), answer);
                }
                if let Some(Ok(row)) = answers.get(id) {
                    self.resolve(*participant, ticket, row.as_ref()).await;
                }
            }
        }
    }

    pub fn report(&self, report: &mut Report) {
        if let Some((id, age)) = &*self.oldest.lock().unwrap_or_else(PoisonError::into_inner) {
            report.set_oldest_transaction(id, *age);
        }
    }

    /// In the participants that are led here, each with the log's time of its first write.
    async fn open(&self) -> Vec<(PartitionId, Ticket, u64)> {
        let (cluster, mut all) = (&self.transactions.cluster, Vec::new());
        let id = |topic: TopicId, index| PartitionId::new(topic.get(), index);
        for tail in self.tails.all().into_iter().filter(|it| it.summary().open_from.is_some()) {
            if cluster.node.group_by_id(tail.group).is_some_and(|it| is_led_here(&it)) {
                let participant = id(tail.topic, tail.index);
                all.extend(
                    tail.open().all().map(|it| (participant, it.ticket.clone(), it.since_ms)),
                );
            }
        }
        let Some(topic) = cluster.existing_groups_topic() else { return all };
        for index in 0..topic.partitions() {
            let led = cluster.node.partition(&topic, index).filter(is_led_here);
            let Some(group) = led.map(|it: GroupHandle| it.with_deadline(INTERVAL / 10)) else {
                continue;
            };
            let open = consumers::open_transactions(&group).await.unwrap_or_default();
            all.extend(open.into_iter().map(|it| (id(topic.id(), index), it.ticket, it.since_ms)));
        }
        all
    }

    /// By linearizable reads. There is no row if the coordinators' topic is gone, or that partition of it is lost.
    async fn ask(&self, id: &str) -> Result<Option<Row>, ()> {
        let cluster = &self.transactions.cluster;
        if let Ok(group) = self.transactions.group_of(id) {
            return row_of(&group, id).await.map_err(drop);
        }
        let registry = cluster.confirmed_registry().await.ok_or(())?;
        let topic = cluster.existing_transactions_topic();
        topic.and_then(|it| registry.partition(&it, partition_of(id))).map_or(Ok(None), |_| Err(()))
    }

    /// `row` was read after the transaction was seen open. If it has ended since, the participant ignores this.
    async fn resolve(&self, participant: PartitionId, ticket: &Ticket, row: Option<&Row>) {
        let (cluster, Ticket { producer, number, .. }) = (&self.transactions.cluster, ticket);
        let own = row.filter(|it| it.number == *number);
        if own.is_some_and(|it| it.phase() == Phase::Open) || Mutation::NothingResolved.is_on() {
            return;
        }
        let abort =
            End { producer: *producer, number: *number, commits: false, time_ms: cluster.now_ms() };
        let end =
            own.and_then(|it| it.end).filter(|it| it.producer.id == producer.id).unwrap_or(abort);
        let is_new = markers::attempt(cluster, participant, &end).await == Ok(true);
        // Otherwise it has only come before the coordinator's marker.
        if is_new && own.is_none_or(Row::is_idle) {
            self.ended.fetch_add(1, Relaxed);
            let (transactional_id, commits) = (&ticket.transactional_id, end.commits);
            tracing::warn!(
                transactional_id,
                commits,
                partition = participant.index,
                "a partition has ended a transaction that its coordinator does not have open"
            );
        }
    }
}
