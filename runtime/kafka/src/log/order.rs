//! Order: a connection appends nothing behind a batch that its client will send again.
//!
//! ```text
//! batch refused ─→ its partition is closed on this connection ─┬ the client pauses to retry → open again
//!                                                              └ it does not, or the batch timed out → the connection ends
//! ```
//!
//! A client has later batches under way when it reads a refusal, and without idempotence nothing tells them from its retry. But
//! clients wait before they retry. On a new connection they begin with their oldest batch.
//! Not here: batches that are submitted already. The runtime's [`Pipeline`] refuses those.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use polyraft::{Applied, GroupHandle, Pipeline, ProposeError, TopicId};
use tokio::time::Instant;

use crate::protocol::ErrorCode;

/// A batch that is sent this long after the last refusal is the retry. Clients wait 80 ms at least, unless told otherwise.
pub const RETRY_PAUSE_MIN: Duration = Duration::from_millis(50);
/// How long a client may go on without that pause.
const CLOSED_MAX: Duration = Duration::from_secs(1);
/// Partitions that are kept before the idle ones are forgotten.
const KEPT_MIN: usize = 1_024;

/// The partitions that one connection writes to.
#[derive(Default)]
pub struct ProduceOrder {
    partitions: HashMap<(TopicId, i32), Arc<Mutex<Partition>>>,
    /// How many were left when the idle ones were last forgotten.
    kept: usize,
    must_end: bool,
}

#[derive(Default)]
struct Partition {
    pipeline: Option<Pipeline>,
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
}

/// One batch, from when it is read until it is answered.
pub struct OpenBatch(Arc<Mutex<Partition>>);

fn lock(partition: &Mutex<Partition>) -> MutexGuard<'_, Partition> {
    partition.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Partition {
    /// Whether nothing is left that a batch which was sent after this moment could overtake.
    fn is_clear(&self, sent_after: Instant) -> bool {
        let has_paused = |it: &Closed| !it.is_final && sent_after >= it.answered + RETRY_PAUSE_MIN;
        self.unanswered == 0 && self.closed.as_ref().is_none_or(has_paused)
    }
}

impl ProduceOrder {
    /// A batch was read. Its client has sent it after `sent_after`.
    pub fn begin(&mut self, topic: TopicId, index: i32, sent_after: Instant) -> OpenBatch {
        if self.partitions.len() >= KEPT_MIN.max(2 * self.kept) {
            self.partitions.retain(|_, partition| !lock(partition).is_clear(sent_after));
            self.kept = self.partitions.len();
        }
        let shared = self.partitions.entry((topic, index)).or_default().clone();
        let mut partition = lock(&shared);
        if partition.is_clear(sent_after) {
            *partition = Partition::default();
        }
        partition.unanswered += 1;
        drop(partition);
        OpenBatch(shared)
    }

    /// Whether a batch that nothing else refuses may be appended.
    pub fn admits(&mut self, batch: &OpenBatch) -> bool {
        let partition = lock(&batch.0);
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
        lock(&self.0).pipeline.get_or_insert_with(|| group.pipeline()).submit(group, command)
    }

    /// The batch is answered with `code`. That closes the partition if the client will send it again.
    pub fn refuse(&self, code: ErrorCode) {
        let retried = [
            ErrorCode::NOT_LEADER_OR_FOLLOWER,
            ErrorCode::REQUEST_TIMED_OUT,
            ErrorCode::NOT_ENOUGH_REPLICAS,
            ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND,
            ErrorCode::KAFKA_STORAGE_ERROR,
        ];
        if retried.contains(&code) {
            let (mut partition, now) = (lock(&self.0), Instant::now());
            let closed = Closed { since: now, answered: now, is_final: false };
            partition.closed.get_or_insert(closed).is_final |= code == ErrorCode::REQUEST_TIMED_OUT;
        }
    }
}

impl Drop for OpenBatch {
    fn drop(&mut self) {
        let partition = &mut *lock(&self.0);
        partition.unanswered -= 1;
        if let Some(closed) = &mut partition.closed {
            closed.answered = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOPIC: TopicId = TopicId::new(1);

    /// Sends a batch to partition 0 that nothing else refuses.
    fn is_appended(order: &mut ProduceOrder, sent_after: Instant) -> bool {
        let batch = order.begin(TOPIC, 0, sent_after);
        order.admits(&batch)
    }

    fn after_refusal(code: ErrorCode) -> (ProduceOrder, Instant) {
        let mut order = ProduceOrder::default();
        let before = Instant::now();
        order.begin(TOPIC, 0, before).refuse(code);
        (order, before)
    }

    fn paused() -> Instant {
        Instant::now() + RETRY_PAUSE_MIN
    }

    #[test]
    fn only_a_batch_that_follows_a_pause_is_taken_for_the_retry() {
        let (mut order, before) = after_refusal(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        let other = order.begin(TOPIC, 1, before);
        assert!(order.admits(&other), "another partition");
        let unanswered = order.begin(TOPIC, 0, before);
        assert!(!order.admits(&unanswered) && !is_appended(&mut order, paused()));
        drop(unanswered);
        assert!(!is_appended(&mut order, Instant::now()));
        assert!(is_appended(&mut order, paused()) && is_appended(&mut order, before));
    }

    #[test]
    fn a_timeout_ends_the_connection_and_a_final_refusal_closes_nothing() {
        let (mut order, _) = after_refusal(ErrorCode::REQUEST_TIMED_OUT);
        assert!(!order.must_end() && !is_appended(&mut order, paused()) && order.must_end());
        let (mut order, before) = after_refusal(ErrorCode::MESSAGE_TOO_LARGE);
        assert!(is_appended(&mut order, before));
    }

    #[test]
    fn idle_partitions_are_forgotten_and_closed_ones_are_not() {
        let (mut order, before) = after_refusal(ErrorCode::KAFKA_STORAGE_ERROR);
        (1..100_000).for_each(|index| drop(order.begin(TOPIC, index, before)));
        assert!(order.partitions.len() <= KEPT_MIN && !is_appended(&mut order, before));
    }
}
