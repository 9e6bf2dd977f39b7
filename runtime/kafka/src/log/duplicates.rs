//! Duplicates in a restored partition, below cluster version 16.
//!
//! Its replicas judge by sequences alone, as those of earlier releases do. So they take the new batches of a producer that begins at
//! sequence 0 again for duplicates. The leader compares the records before it answers.
//!
//! Promise: no batch is acknowledged whose records the partition does not have.

use polyraft::{ReadError, Term};
use polyraft_service::mutation::Mutation;

use super::produce::refusal;
use super::{Replica, code_of_read};
use crate::cluster::leader_epoch;
use crate::partition::{AppendMode, Query};
use crate::protocol::ErrorCode;
use crate::records::{BatchHeader, Checksum, Invalid};

/// Restores that are further apart have different leader epochs: an epoch stands for 4,096 terms, or milliseconds.
const EPOCH_SHARED_MAX_US: u64 = 10_000_000;

/// A batch that may be taken for a duplicate of one from before a restore.
pub struct DuplicateCheck {
    replica: Replica,
    checksum: Checksum,
    skips_lost: bool,
    /// The log's end and its `lost_until` before the batch.
    before: (i64, i64),
}

impl DuplicateCheck {
    /// Call it before the batch is submitted. `None` if it needs no check.
    pub(super) fn of(
        replica: &Replica,
        (header, batch): (&BatchHeader, &[u8]),
        mode: AppendMode,
    ) -> Option<Box<Self>> {
        let is_skipped = Mutation::RestoredDuplicatesUnchecked.is_on();
        if mode.keeps_checksum || header.producer_id < 0 || is_skipped {
            return None;
        }
        let summary = replica.tail.summary();
        Some(Box::new(Self {
            replica: replica.clone(),
            checksum: Checksum::of(batch, replica.tail.topic.get())?,
            skips_lost: mode.skips_lost,
            before: (summary.end, summary.lost_until),
        }))
    }

    /// Whether the batch may be acknowledged with this offset.
    pub async fn run(self: Box<Self>, offset: i64) -> Result<(), Invalid> {
        let is_stored = async { Ok(!self.is_restored(offset).await? || self.is_at(offset).await?) };
        if is_stored.await.map_err(|error| refusal(code_of_read(error), ""))? {
            return Ok(());
        }
        let advice = format!(
            "the batch has the sequence of the one at offset {offset}, from before a restore, and may differ from it: restart the producer, or raise the cluster version to {}",
            AppendMode::WITH_CHECKSUMS
        );
        // After an error of sequence, clients would send it again behind later batches.
        Err(refusal(ErrorCode::INVALID_RECORD, advice))
    }

    /// Whether the batch at `offset` may be from before the last restore or recovery.
    async fn is_restored(&self, offset: i64) -> Result<bool, ReadError> {
        let (tail, (end, lost_before)) = (&self.replica.tail, self.before);
        let lost_until = tail.summary().lost_until;
        if offset >= lost_until || offset >= end && lost_until == lost_before {
            return Ok(false);
        }
        if self.skips_lost || self.may_share_epoch().await? {
            return Ok(true);
        }
        // Offsets have not jumped, but the term has: to the milliseconds of the restore.
        let first_epoch = leader_epoch(tail.topic, Term::new(lost_until as u64 / 1_000));
        let query = Query { epoch: Some(first_epoch - 1), ..Query::default() };
        let found = self.replica.partition.ask_stale(query).await?;
        Ok(found.epoch_after.is_none() || offset < found.epoch_after_start)
    }

    /// Whether the last restore has followed another so soon that it may not have raised the leader epoch.
    async fn may_share_epoch(&self) -> Result<bool, ReadError> {
        let restore = self.replica.partition.group.last_restore().await?;
        let apart_us =
            restore.map_or(0, |it| it.resumed_after.get().saturating_sub(it.kept_upto.get()));
        Ok(apart_us < EPOCH_SHARED_MAX_US && !Mutation::SharedEpochIgnored.is_on())
    }

    /// False also if the batch at `offset` has been removed.
    async fn is_at(&self, offset: i64) -> Result<bool, ReadError> {
        let Replica { partition, tail, .. } = &self.replica;
        let query = Query { offset: Some(offset), ..Query::default() };
        let Some(place) = partition.ask_stale(query).await?.place else { return Ok(false) };
        Ok(self.checksum.is_of(&partition.read(place, offset, 0).await?, tail.topic.get()))
    }
}
