//! Duplicates in a restored partition, below cluster version 16.
//!
//! Its replicas judge by sequences alone, as those of earlier releases do. So they take the new batches of a producer that begins at
//! sequence 0 again for duplicates. The leader compares the records before it answers.
//!
//! Promise: no batch is acknowledged whose records the partition does not have.

use bytes::Bytes;
use polyraft::TopicId;

use super::Replica;
use super::produce::refusal;
use crate::partition::{AppendMode, Partition};
use crate::protocol::ErrorCode;
use crate::records::{BatchHeader, Checksum, Invalid};

/// A batch that may be taken for a duplicate of one from before a restore.
pub struct DuplicateCheck {
    partition: Partition,
    topic: TopicId,
    batch: Bytes,
    /// Only the original of such a duplicate has a lower offset.
    until: i64,
}

impl DuplicateCheck {
    /// Call it before the batch is submitted. `None` if it needs no check.
    pub fn of(
        replica: &Replica,
        (header, batch): (&BatchHeader, &Bytes),
        mode: AppendMode,
    ) -> Option<Box<Self>> {
        if mode.keeps_checksum || header.producer_id < 0 {
            return None;
        }
        let (summary, topic) = (replica.tail.summary(), replica.tail.topic);
        let until = summary.end.min(summary.lost_until);
        (until > 0).then(|| {
            Box::new(Self {
                partition: replica.partition.clone(),
                topic,
                batch: batch.clone(),
                until,
            })
        })
    }

    /// Whether the batch may be acknowledged with this offset.
    pub async fn run(self: Box<Self>, base_offset: i64) -> Result<(), Invalid> {
        if base_offset >= self.until {
            return Ok(());
        }
        let found = self.partition.header_from(base_offset).await;
        let found = found.map_err(|it| refusal(ErrorCode::NOT_ENOUGH_REPLICAS, it.to_string()))?;
        let checksum = found.and_then(|(_, header)| Checksum::of(&header, self.topic.get()));
        if checksum.is_some_and(|it| it.is_of(&self.batch, self.topic.get())) {
            return Ok(());
        }
        let advice = format!(
            "the batch has the sequence of another one at offset {base_offset}, from before a restore: restart the producer, or raise the cluster version to {}",
            AppendMode::WITH_CHECKSUMS
        );
        // After an error of sequence, clients would send it again behind later batches.
        Err(refusal(ErrorCode::INVALID_RECORD, advice))
    }
}
