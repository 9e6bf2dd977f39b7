//! Idempotent producers that write before a backup, miss the answer, and retry after whatever befalls the partition.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::Operator;
use super::records::Refused;
use crate::sim::nodes::services::kafka::records::Record;
use crate::sim::nodes::world::CALM;

const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// No other client has its number.
const RECORD: Record = Record { producer: 0, number: 0 };

/// The last batch of one producer.
#[derive(Clone, Copy)]
pub struct Unanswered {
    partition: usize,
    id: i64,
    sequence: i32,
    offset: i64,
    /// Whether the present cluster has stored it.
    is_of_this_cluster: bool,
}

impl Operator {
    /// A new producer writes one or two batches to each partition.
    pub(super) async fn leave_unanswered(&mut self) {
        let id = self.new_producer_id().await;
        self.unanswered.clear();
        for partition in 0..2 {
            let (sequence, mut offset) = (self.world.dice.below(2) as i32, 0);
            for sent in 0..=sequence {
                offset = self.append(partition, RECORD.batch(id, sent)).await;
            }
            let is_of_this_cluster = true;
            self.unanswered.push(Unanswered {
                partition,
                id,
                sequence,
                offset,
                is_of_this_cluster,
            });
        }
    }

    pub(super) fn note_new_cluster(&mut self) {
        self.unanswered.iter_mut().for_each(|it| it.is_of_this_cluster = false);
    }

    /// Each retry gets the offset of its original.
    pub(super) async fn retry_unanswered(&mut self) {
        for Unanswered { partition, id, sequence, offset, is_of_this_cluster } in
            self.unanswered.clone()
        {
            // As kafkajs does. In another cluster, a batch with a new timestamp is a new one.
            let timestamp = if is_of_this_cluster { 2 } else { 1 };
            let retried = self.append(partition, RECORD.batch_at(timestamp, id, sequence)).await;
            assert_eq!(retried, offset, "a retry is doubled");
        }
    }

    pub(super) async fn new_producer_id(&self) -> i64 {
        self.until_answered(async |place| self.records.new_producer_id(place).await).await
    }

    pub(super) async fn append(&self, partition: usize, batch: Bytes) -> i64 {
        self.answer(partition, batch).await.expect("the batch is valid")
    }

    pub(super) async fn answer(&self, partition: usize, batch: Bytes) -> Result<i64, Refused> {
        self.until_answered(async |place| {
            self.records.append(place, partition, batch.clone()).await
        })
        .await
    }

    async fn until_answered<T>(&self, call: impl AsyncFn(&mut usize) -> Option<T>) -> T {
        let (until, mut place) = (Instant::now() + CALM, 0);
        loop {
            if let Some(answer) = call(&mut place).await {
                return answer;
            }
            assert!(Instant::now() < until, "a producer stands still\n{}", self.world.describe());
            sleep(RETRY_PAUSE).await;
        }
    }
}
