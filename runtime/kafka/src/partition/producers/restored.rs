//! Producers whose rows are older than a restore or a recovery.
//!
//! To a client, a topic that returns after its deletion, under another name or in another cluster may be a new one, where it begins
//! at sequence 0 again. Or it still retries a batch that the backup has. Sequences do not tell the two apart, so the records do.
//!
//! Promise: a batch counts as a duplicate there only if the topic has its records and their timestamps, from the same producer and under the same sequence.

use polyraft::{ApplyError, State};
use polyraft_service::mutation::Mutation;

use super::{Arrival, Batch, Producer};
use crate::partition::index::Index;
use crate::partition::rows::Head;
use crate::records::{BatchHeader, Checksum};

impl Producer {
    /// Takes its batches if its client may have forgotten them, unless the new batch is of an earlier epoch. It then counts as new.
    pub(super) fn take_restored(
        &mut self,
        header: &BatchHeader,
        head: &Head,
        arrival: &Arrival<'_>,
    ) -> Vec<Batch> {
        let is_restored = |last: &Batch| {
            // A restore below cluster version 16 has not recorded whose state it has brought.
            let is_unrecorded = arrival.keeps_checksum && last.checksum.is_none();
            last.base_offset < head.restored_until
                || is_unrecorded && last.base_offset < arrival.lost_until
        };
        let is_current = i32::from(header.producer_epoch) >= self.epoch;
        match is_current && self.batches.last().is_some_and(is_restored) {
            true => std::mem::take(&mut self.batches),
            false => Vec::new(),
        }
    }

    /// Whether this row is older than a restore, and the batch is ahead of it. The producer then counts as new: it cannot send
    /// acknowledged batches again, and a sequence error would stop librdkafka for good.
    pub(super) fn may_have_lost_predecessor(&self, header: &BatchHeader, lost_until: i64) -> bool {
        let Some(last) = self.batches.last().filter(|it| it.base_offset < lost_until) else {
            return false;
        };
        let epoch = i32::from(header.producer_epoch);
        let skipped = header.base_sequence.wrapping_sub(last.next_sequence()) & i32::MAX;
        epoch > self.epoch || epoch == self.epoch && (1..i32::MAX / 2).contains(&skipped)
    }
}

/// The one of the `restored` batches that the new one repeats. Its producer has no earlier batch to send.
pub(super) fn original(
    state: &dyn State,
    head: &Head,
    restored: &[Batch],
    (header, arrival): (&BatchHeader, &Arrival<'_>),
) -> Result<Option<Batch>, ApplyError> {
    let Some(&stored) = restored.iter().find(|it| it.has_sequences_of(header)) else {
        return Ok(None);
    };
    // The records of an aborted transaction are often sent again in the next one.
    let is_in = |number| {
        let all = arrival.tail.open();
        let open = all.of(header.producer_id).filter(|it| it.ticket.number == number);
        open.is_some_and(|it| it.first_offset <= stored.base_offset)
    };
    if !arrival.number.is_none_or(is_in) || Mutation::RestoredRetriesAppended.is_on() {
        return Ok(None);
    }
    let topic = arrival.tail.topic.get();
    let checksum = match stored.checksum {
        None => {
            let index = Index { state, head, closed: arrival.closed };
            index.header_at(stored.base_offset)?.and_then(|it| Checksum::of(&it, topic))
        }
        kept => kept,
    };
    Ok(checksum.is_some_and(|it| it.is_of(arrival.batch, topic)).then_some(stored))
}
