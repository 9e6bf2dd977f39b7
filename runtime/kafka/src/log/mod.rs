//! The requests that write and read partitions.
//!
//! Promise: they are served by the partition's leader, or for a fetch by a replica that is in sync, as Kafka's clients expect.
//! Not here: what a partition stores (`partition`), and sockets (`connection`).

mod delete_records;
mod duplicates;
mod fetch;
mod hints;
mod inflation;
mod log_dirs;
mod offsets;
pub mod order;
pub mod produce;
mod producers;
pub mod read_ahead;
mod tickets;

use std::sync::Arc;
use std::time::Duration;

use polyraft::{GroupStatus, ProposeError, ReadError, Registry, Role, Topic};
use polyraft_service::memory;
use polyraft_service::mutation::Mutation;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use self::inflation::Inflation;
pub use self::tickets::ADDS_PARTITIONS;
use crate::cluster::{Cluster, TopicKey, leader_epoch};
use crate::partition::{Answer, Partition, Query, Tail, Tails};
use crate::protocol::ErrorCode;
use crate::transactions::Transactions;

/// The isolation level that hides open and aborted transactions.
const READ_COMMITTED: i8 = 1;
/// Partitions of one request that are asked at once.
const ASKED_AT_ONCE: usize = 64;
/// The shortest and the longest time that a request's `timeout_ms` can mean.
const TIMEOUTS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));
/// Longest read of a partition that hangs. The other partitions of its request wait for it.
const HUNG_READ_MAX: Duration = Duration::from_millis(50);

/// The partitions of one node.
pub struct Logs {
    pub cluster: Arc<Cluster>,
    pub tails: Arc<Tails>,
    pub transactions: Transactions,
    inflation: Inflation,
    /// One permit per byte that large fetch responses may hold.
    fetch_memory: Arc<Semaphore>,
    /// The same for the batches that wait for their commit.
    produce_memory: Arc<Semaphore>,
    /// And for records that are read before their fetch.
    ahead_memory: Arc<Semaphore>,
}

/// A replica on this node.
#[derive(Clone)]
struct Replica {
    partition: Partition,
    tail: Arc<Tail>,
    is_leader: bool,
    epoch: i32,
}

impl Logs {
    pub fn new(cluster: Arc<Cluster>, tails: Arc<Tails>) -> Arc<Self> {
        let [fetch_memory, produce_memory] = [fetch::MEMORY_BYTES, produce::MEMORY_BYTES]
            .map(|bytes_max| Arc::new(Semaphore::new(memory::part(&cluster.node, 16, bytes_max))));
        let ahead_bytes = memory::part(&cluster.node, 256, read_ahead::MEMORY_BYTES);
        let (ahead_memory, inflation) = (Arc::new(Semaphore::new(ahead_bytes)), Inflation::new());
        let transactions = Transactions::new(cluster.clone());
        Arc::new(Self {
            cluster,
            tails,
            transactions,
            inflation,
            fetch_memory,
            produce_memory,
            ahead_memory,
        })
    }

    /// Whether offsets jump after a restore or a recovery.
    fn skips_lost(&self) -> bool {
        self.cluster.node.cluster_version() >= crate::partition::AppendMode::WITH_JUMPS
            && !Mutation::LostOffsetsReused.is_on()
    }

    /// `known_epoch` is the client's leader epoch, or negative.
    fn replica(&self, topic: &Topic, index: i32, known_epoch: i32) -> Result<Replica, ErrorCode> {
        let index = u32::try_from(index).ok().filter(|index| *index < topic.partitions());
        let index = index.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        let tail = self.tails.get(topic.id(), index).ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
        let group =
            self.cluster.node.group_by_id(tail.group).ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
        let group = match self.cluster.node.fitness().is_hung(tail.group) {
            true => group.with_deadline(HUNG_READ_MAX),
            false => group,
        };
        let GroupStatus { role, term, .. } = group.status();
        let (is_leader, epoch) = (role == Role::Leader, leader_epoch(topic.id(), term));
        match known_epoch {
            known if (0..epoch).contains(&known) => Err(ErrorCode::FENCED_LEADER_EPOCH),
            known if known > epoch => Err(ErrorCode::UNKNOWN_LEADER_EPOCH),
            _ => Ok(Replica { partition: Partition::new(group), tail, is_leader, epoch }),
        }
    }

    fn leader(&self, topic: &Topic, index: i32, known_epoch: i32) -> Result<Replica, ErrorCode> {
        let replica = self.replica(topic, index, known_epoch)?;
        replica.is_leader.then_some(replica).ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)
    }
}

impl Replica {
    /// A linearizable answer that belongs to [`Self::epoch`]. An offset of a later epoch would look like a truncation to the client.
    async fn ask(&self, query: Query) -> Result<Answer, ErrorCode> {
        let answer = self.partition.ask(query).await.map_err(code_of_read)?;
        let is_current =
            leader_epoch(self.tail.topic, self.partition.group.status().term) == self.epoch;
        is_current.then_some(answer).ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)
    }
}

/// The topic, if its name `is_allowed` to the client.
fn topic<'a>(
    registry: &'a Registry,
    key: TopicKey<'_>,
    is_allowed: impl FnOnce(&str) -> bool,
) -> Result<&'a Topic, ErrorCode> {
    key.find_if(registry, is_allowed).map_err(|code| match registry.revision() {
        // A node that has just started knows no topic yet. Clients would take that for a deletion.
        0 if code != ErrorCode::TOPIC_AUTHORIZATION_FAILED => ErrorCode::NOT_LEADER_OR_FOLLOWER,
        _ => code,
    })
}

fn deadline(timeout_ms: i32) -> Duration {
    Duration::from_millis(timeout_ms.max(0) as u64).clamp(TIMEOUTS.0, TIMEOUTS.1)
}

fn code_of_proposal(error: &ProposeError) -> ErrorCode {
    match error {
        ProposeError::NotEnoughReplicas { .. } => ErrorCode::NOT_ENOUGH_REPLICAS,
        ProposeError::NotReplicated { .. } => ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND,
        ProposeError::TooLarge { .. } => ErrorCode::MESSAGE_TOO_LARGE,
        ProposeError::Faulted { .. } => ErrorCode::KAFKA_STORAGE_ERROR,
        ProposeError::Overloaded { .. } | ProposeError::Expired { .. } => {
            ErrorCode::REQUEST_TIMED_OUT
        }
        _ if error.may_have_committed() => ErrorCode::REQUEST_TIMED_OUT,
        _ => ErrorCode::NOT_LEADER_OR_FOLLOWER,
    }
}

/// Every client answers both codes by reading the metadata and trying again.
fn code_of_read(error: ReadError) -> ErrorCode {
    match error {
        ReadError::Damaged { .. } | ReadError::Faulted { .. } | ReadError::Query { .. } => {
            ErrorCode::KAFKA_STORAGE_ERROR
        }
        _ => ErrorCode::NOT_LEADER_OR_FOLLOWER,
    }
}

/// Old clients would not retry `KAFKA_STORAGE_ERROR`.
fn known_in(version_has_storage_error: bool, error: ErrorCode) -> ErrorCode {
    match error {
        ErrorCode::KAFKA_STORAGE_ERROR if !version_has_storage_error => {
            ErrorCode::NOT_LEADER_OR_FOLLOWER
        }
        error => error,
    }
}

/// `call` on each replica that was found, in their order. All share one deadline.
async fn on_each<
    A: Send + 'static,
    T: Send + 'static,
    F: Future<Output = Result<T, ErrorCode>> + Send + 'static,
>(
    replicas: Vec<(Result<Replica, ErrorCode>, A)>,
    deadline: Duration,
    call: impl Fn(Replica, A) -> F + Clone + Send + 'static,
) -> impl Iterator<Item = Result<T, ErrorCode>> {
    let until = Instant::now() + deadline;
    let in_time = |(replica, argument): (Result<Replica, ErrorCode>, A)| {
        let call = call.clone();
        async move {
            let replica = replica.and_then(|it| {
                (Instant::now() < until).then_some(it).ok_or(ErrorCode::REQUEST_TIMED_OUT)
            })?;
            let called = Box::pin(call(replica, argument));
            timeout_at(until, called).await.map_err(|_| ErrorCode::REQUEST_TIMED_OUT)?
        }
    };
    let calls: Vec<_> = replicas.into_iter().map(in_time).collect();
    all_of(calls).await.into_iter()
}

/// The results of `calls` in their order. A few run at once, and dropping the future ends them.
async fn all_of<T: Send + 'static>(calls: Vec<impl Future<Output = T> + Send + 'static>) -> Vec<T> {
    let (mut running, mut results) = (JoinSet::new(), Vec::with_capacity(calls.len()));
    if calls.len() == 1 {
        let call = calls.into_iter().next().expect("there is one");
        return vec![call.await];
    }
    for (at, call) in calls.into_iter().enumerate() {
        if running.len() == ASKED_AT_ONCE {
            results.extend(running.join_next().await.map(|it| it.expect("a call does not panic")));
        }
        running.spawn(async move { (at, call.await) });
    }
    results.extend(running.join_all().await);
    results.sort_unstable_by_key(|(at, _)| *at);
    results.into_iter().map(|(_, result)| result).collect()
}
