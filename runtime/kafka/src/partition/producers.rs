//! Idempotent producers: each has a row with its epoch and its last five batches.
//!
//! Promise: a batch is appended once, and only after its predecessor, however often it is sent and to whichever leader.
//! Not here: when a producer may begin at another sequence than 0 (`first_batches`).
//! Source: KIP-98, KIP-360.

use polyraft::{ApplyError, State};
use polyraft_service::mutation::Mutation;
use prost::Message;

use super::rows::{Head, PRODUCERS};
use crate::protocol::ErrorCode;
use crate::records::BatchHeader;

/// As many as a client may have in flight.
const BATCHES_KEPT: usize = 5;
/// A row lasts this long after its last batch, in the log's time.
const EXPIRY_MS: u64 = 24 * 60 * 60 * 1_000;
/// Rows that each new producer examines for their expiry. More than one, so that they go faster than they come.
const EXAMINED_AT_ONCE: usize = 4;

#[derive(Clone, PartialEq, Message)]
pub struct Producer {
    #[prost(int32, tag = "1")]
    epoch: i32,
    #[prost(uint64, tag = "2")]
    seen_ms: u64,
    /// The oldest first.
    #[prost(message, repeated, tag = "3")]
    batches: Vec<Batch>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct Batch {
    #[prost(int32, tag = "1")]
    sequence: i32,
    #[prost(int32, tag = "2")]
    last_delta: i32,
    #[prost(int64, tag = "3")]
    pub base_offset: i64,
    #[prost(sint64, tag = "4")]
    pub timestamp: i64,
}

/// The circumstances of one batch.
pub struct Arrival {
    /// Whether it may begin its producer's sequence anywhere.
    pub may_be_first: bool,
    /// A restore or a recovery may have lost batches below this offset.
    pub lost_until: i64,
    pub now_ms: u64,
}

pub enum Verdict {
    Append,
    Duplicate(Batch),
    Refuse(ErrorCode),
}

/// Judges a batch for the log's end, and records it if it is to be appended.
pub fn admit(
    state: &mut dyn State,
    head: &mut Head,
    header: &BatchHeader,
    Arrival { may_be_first, lost_until, now_ms }: Arrival,
) -> Result<Verdict, ApplyError> {
    if header.producer_id < 0 {
        return Ok(Verdict::Append);
    }
    let known = PRODUCERS.get::<Producer>(state, header.producer_id)?;
    let verdict = match &known {
        Some(producer) if !producer.may_have_lost_predecessor(header, lost_until) => {
            producer.judge(header)
        }
        _ if header.base_sequence == 0 || may_be_first => Verdict::Append,
        _ => Verdict::Refuse(ErrorCode::UNKNOWN_PRODUCER_ID),
    };
    if matches!(verdict, Verdict::Append) {
        if known.is_none() {
            expire(state, head, now_ms)?;
        }
        let producer = known.unwrap_or_default().after(header, head.end, now_ms);
        PRODUCERS.put(state, header.producer_id, &producer)?;
    }
    Ok(verdict)
}

fn expire(state: &mut dyn State, head: &mut Head, now_ms: u64) -> Result<(), ApplyError> {
    let rows =
        PRODUCERS.first::<Producer>(state, head.expiry_cursor..i64::MAX, EXAMINED_AT_ONCE)?;
    head.expiry_cursor = rows.get(EXAMINED_AT_ONCE - 1).map_or(0, |(id, _)| id + 1);
    for (id, producer) in rows {
        if now_ms.saturating_sub(producer.seen_ms) > EXPIRY_MS {
            PRODUCERS.delete(state, id)?;
        }
    }
    Ok(())
}

impl Batch {
    /// Sequences wrap to 0.
    fn next_sequence(&self) -> i32 {
        self.sequence.wrapping_add(self.last_delta).wrapping_add(1) & i32::MAX
    }
}

impl Producer {
    /// Whether this row is older than a restore, and the batch is ahead of it. The producer then counts as new: it cannot send
    /// acknowledged batches again, and a sequence error would stop librdkafka for good.
    fn may_have_lost_predecessor(&self, header: &BatchHeader, lost_until: i64) -> bool {
        let Some(last) = self.batches.last().filter(|it| it.base_offset < lost_until) else {
            return false;
        };
        let epoch = i32::from(header.producer_epoch);
        let skipped = header.base_sequence.wrapping_sub(last.next_sequence()) & i32::MAX;
        epoch > self.epoch || epoch == self.epoch && (1..i32::MAX / 2).contains(&skipped)
    }

    fn judge(&self, header: &BatchHeader) -> Verdict {
        let epoch = i32::from(header.producer_epoch);
        if epoch < self.epoch {
            return Verdict::Refuse(ErrorCode::INVALID_PRODUCER_EPOCH);
        }
        let batches = if epoch == self.epoch { &self.batches[..] } else { &[] };
        let sent = (header.base_sequence, header.last_offset_delta);
        if let Some(batch) = batches.iter().find(|it| (it.sequence, it.last_delta) == sent) {
            let is_ignored = Mutation::DuplicatesAppended.is_on();
            return if is_ignored { Verdict::Append } else { Verdict::Duplicate(*batch) };
        }
        match header.base_sequence == batches.last().map_or(0, Batch::next_sequence) {
            true => Verdict::Append,
            false => Verdict::Refuse(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER),
        }
    }

    fn after(mut self, header: &BatchHeader, base_offset: i64, seen_ms: u64) -> Self {
        let epoch = i32::from(header.producer_epoch);
        let kept = if epoch == self.epoch { BATCHES_KEPT - 1 } else { 0 };
        self.batches.drain(..self.batches.len().saturating_sub(kept));
        let (sequence, last_delta) = (header.base_sequence, header.last_offset_delta);
        self.batches.push(Batch {
            sequence,
            last_delta,
            base_offset,
            timestamp: header.max_timestamp,
        });
        Self { epoch, seen_ms, ..self }
    }
}
