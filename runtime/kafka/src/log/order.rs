//! Order: a connection appends nothing behind a batch that its client will send again.
//!
//! ```text
//! batch refused ─→ its partition is closed on this connection ─┬ the client pauses, and sends that batch again → open again
//!                                                              └ it does not, or the batch timed out → the connection ends
//! ```
//!
//! A client has later batches under way when it reads a refusal, and the network may hold those back for any time. Only a batch
//! that comes a second time proves that the client has read the refusal. On a new connection clients begin with their oldest batch.
//! Not here: batches that are submitted already. The runtime's [`Pipeline`] refuses those.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use polyraft::{Applied, GroupHandle, GroupId, Pipeline, ProposeError};
use tokio::time::Instant;

use crate::partition::ConnectionId;
use crate::protocol::ErrorCode;

/// A retry is sent this long after the last refusal at least. Clients wait 80 ms or more, unless told otherwise.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(50);
/// After this pause any batch opens the partition: its client has given the refused ones up.
const GIVEN_UP_AFTER: Duration = Duration::from_secs(120);
/// How long a client may go on without a retry.
const CLOSED_MAX: Duration = Duration::from_secs(1);
/// Partitions that are kept before the idle ones are forgotten.
const KEPT_MIN: usize = 1_024;
/// A connection with more closed partitions ends. Any name may be refused as unknown, so nothing else bounds them.
const CLOSED_PARTITIONS_MAX: usize = 4_000;

/// The partitions that one connection writes to.
#[derive(Default)]
pub struct ProduceOrder {
    pub connection: ConnectionId,
    /// By the hash of the topic's name: a topic that is unknown for one batch may be known for the next.
    partitions: HashMap<(u64, i32), Arc<Mutex<Partition>>>,
    /// How many were left when the idle ones were last forgotten.
    kept: usize,
    /// How many batches were read.
    read: u64,
    must_end: bool,
}

#[derive(Default)]
struct Partition {
    pipeline: Option<(GroupId, Pipeline)>,
    /// Batches that were read and are not answered.
    unanswered: usize,
    closed: Option<Closed>,
}

struct Closed {
    since: Instant,
    /// When a batch was last answered.
    answered: Instant,
    /// After a timeout the client may have any number of batches in its buffers, so a pause proves nothing.
    is_final: bool,
    /// The number and the fingerprint of the first refused batch. Without a fingerprint, a pause is enough.
    oldest: (u64, Option<u32>),
}

/// One batch, from when it is read until it is answered.
pub struct OpenBatch {
    partition: Arc<Mutex<Partition>>,
    /// Among the connection's batches.
    number: u64,
    fingerprint: Option<u32>,
}

fn lock(partition: &Mutex<Partition>) -> MutexGuard<'_, Partition> {
    partition.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Partition {
    /// Whether nothing is left that this batch, which was sent after that moment, could overtake.
    fn is_clear(&self, sent_after: Instant, fingerprint: Option<u32>) -> bool {
        let has_paused = |it: &Closed| {
            let is_retry = it.oldest.1.is_none_or(|oldest| fingerprint == Some(oldest));
            let pause = if is_retry { RETRY_PAUSE_MIN } else { GIVEN_UP_AFTER };
            !it.is_final && sent_after >= it.answered + pause
        };
        self.unanswered == 0 && self.closed.as_ref().is_none_or(has_paused)
    }
}

impl ProduceOrder {
    /// A batch was read. Its client has sent it after `sent_after`.
    pub fn begin(
        &mut self,
        (topic, index): (&str, i32),
        fingerprint: Option<u32>,
        sent_after: Instant,
    ) -> OpenBatch {
        let topic = self.partitions.hasher().hash_one(topic);
        if self.partitions.len() >= KEPT_MIN.max(2 * self.kept) {
            self.partitions.retain(|_, partition| !lock(partition).is_clear(sent_after, None));
            self.kept = self.partitions.len();
            let closed = self.partitions.values().filter(|it| lock(it).closed.is_some());
            self.must_end |= closed.count() > CLOSED_PARTITIONS_MAX;
        }
        let shared = self.partitions.entry((topic, index)).or_default().clone();
        let mut partition = lock(&shared);
        if partition.is_clear(sent_after, fingerprint) {
            *partition = Partition::default();
        }
        partition.unanswered += 1;
        drop(partition);
        self.read += 1;
        OpenBatch { partition: shared, number: self.read, fingerprint }
    }

    /// Whether a batch that nothing else refuses may be appended.
    pub fn admits(&mut self, batch: &OpenBatch) -> bool {
        let partition = lock(&batch.partition);
        let Some(closed) = &partition.closed else { return true };
        self.must_end |= closed.is_final || closed.since.elapsed() >= CLOSED_MAX;
        false
    }

    /// Whether the connection must end once it has answered what it has read.
    pub fn must_end(&self) -> bool {
        self.must_end
    }
}

impl OpenBatch {
    /// Proposes the batch behind the connection's earlier ones.
    pub fn submit(
        &self,
        group: &GroupHandle,
        command: Bytes,
    ) -> impl Future<Output = Result<Applied, ProposeError>> + Send + use<> {
        let pipeline = &mut lock(&self.partition).pipeline;
        // The topic may have been created again.
        pipeline.take_if(|(of, _)| *of != group.id());
        pipeline.get_or_insert_with(|| (group.id(), group.pipeline())).1.submit(group, command)
    }

    /// The batch is answered with `code`. That closes the partition if the client will send it again.
    pub fn refuse(&self, code: ErrorCode) {
        let retried = [
            ErrorCode::NOT_LEADER_OR_FOLLOWER,
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            ErrorCode::REQUEST_TIMED_OUT,
            ErrorCode::NOT_ENOUGH_REPLICAS,
            ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND,
            ErrorCode::KAFKA_STORAGE_ERROR,
        ];
        if retried.contains(&code) {
            let (mut partition, now) = (lock(&self.partition), Instant::now());
            let own = (self.number, self.fingerprint);
            let closed = Closed { since: now, answered: now, is_final: false, oldest: own };
            let closed = partition.closed.get_or_insert(closed);
            closed.is_final |= code == ErrorCode::REQUEST_TIMED_OUT;
            // An earlier batch may fail later.
            closed.oldest = closed.oldest.min(own);
        }
    }
}

impl Drop for OpenBatch {
    fn drop(&mut self) {
        let partition = &mut *lock(&self.partition);
        partition.unanswered -= 1;
        if let Some(closed) = &mut partition.closed {
            closed.answered = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOPIC: &str = "t";

    /// Sends a batch to partition 0 that nothing else refuses.
    fn is_appended(order: &mut ProduceOrder, sent_after: Instant) -> bool {
        let batch = order.begin((TOPIC, 0), None, sent_after);
        order.admits(&batch)
    }

    fn after_refusal(code: ErrorCode) -> (ProduceOrder, Instant) {
        let mut order = ProduceOrder::default();
        let before = Instant::now();
        order.begin((TOPIC, 0), None, before).refuse(code);
        (order, before)
    }

    fn paused() -> Instant {
        Instant::now() + RETRY_PAUSE_MIN
    }

    #[test]
    fn only_a_batch_that_follows_a_pause_is_taken_for_the_retry() {
        let (mut order, before) = after_refusal(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        let other = order.begin((TOPIC, 1), None, before);
        assert!(order.admits(&other), "another partition");
        let unanswered = order.begin((TOPIC, 0), None, before);
        assert!(!order.admits(&unanswered) && !is_appended(&mut order, paused()));
        drop(unanswered);
        assert!(!is_appended(&mut order, Instant::now()));
        assert!(is_appended(&mut order, paused()) && is_appended(&mut order, before));
    }

    #[test]
    fn a_batch_that_the_network_has_held_back_is_not_taken_for_the_retry() {
        let mut order = ProduceOrder::default();
        let refused = [1, 2].map(|sent| order.begin((TOPIC, 0), Some(sent), Instant::now()));
        refused.into_iter().rev().for_each(|it| it.refuse(ErrorCode::KAFKA_STORAGE_ERROR));
        let mut is_appended = |fingerprint, pause| {
            let batch = order.begin((TOPIC, 0), Some(fingerprint), Instant::now() + pause);
            order.admits(&batch)
        };
        assert!(!is_appended(2, GIVEN_UP_AFTER / 2));
        assert!(is_appended(1, RETRY_PAUSE_MIN) && is_appended(2, Duration::ZERO));
    }

    #[test]
    fn a_timeout_ends_the_connection_and_a_final_refusal_closes_nothing() {
        let (mut order, _) = after_refusal(ErrorCode::REQUEST_TIMED_OUT);
        assert!(!order.must_end() && !is_appended(&mut order, paused()) && order.must_end());
        let (mut order, before) = after_refusal(ErrorCode::MESSAGE_TOO_LARGE);
        assert!(is_appended(&mut order, before));
    }

    #[test]
    fn a_topic_that_has_become_known_takes_nothing_behind_its_refused_batch() {
        let mut order = ProduceOrder::default();
        order.begin((TOPIC, 0), Some(1), paused()).refuse(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        for (fingerprint, is_admitted) in [(2, false), (1, true)] {
            let batch = order.begin((TOPIC, 0), Some(fingerprint), paused());
            assert_eq!(order.admits(&batch), is_admitted);
        }
    }

    #[test]
    fn a_connection_ends_before_it_keeps_many_closed_partitions() {
        let mut order = ProduceOrder::default();
        let ended_at = (0..3 * CLOSED_PARTITIONS_MAX).find(|index| {
            let batch = order.begin((TOPIC, *index as i32), Some(1), paused());
            batch.refuse(ErrorCode::NOT_LEADER_OR_FOLLOWER);
            order.must_end()
        });
        assert!(ended_at > Some(CLOSED_PARTITIONS_MAX), "{ended_at:?}");
    }

    #[test]
    fn idle_partitions_are_forgotten_and_closed_ones_are_not() {
        let (mut order, before) = after_refusal(ErrorCode::KAFKA_STORAGE_ERROR);
        (1..100_000).for_each(|index| drop(order.begin((TOPIC, index), None, before)));
        assert!(order.partitions.len() <= KEPT_MIN && !is_appended(&mut order, before));
    }
}
