//! Idempotent producers: each has a row with its epoch and its last five batches.
//!
//! Promise: a batch is appended once, and only after its predecessor, however often it is sent and to whichever leader.
//! Not here: when a producer may begin at another sequence than 0 (`first_batches`), and what a restore changes (`restored`).
//! Source: KIP-98, KIP-360.

mod restored;

use std::collections::BTreeMap;

use polyraft::{ApplyError, State};
use polyraft_service::mutation::Mutation;
use prost::Message;

use super::cleaning::Closed;
use super::rows::{Head, PRODUCERS};
use super::tail::Tail;
use crate::participant::End;
use crate::protocol::ErrorCode;
use crate::records::{BatchHeader, Checksum};

/// As many as a client may have in flight.
const BATCHES_KEPT: usize = 5;
/// A row lasts this long after its last batch, in the log's time.
const EXPIRY_MS: u64 = 24 * 60 * 60 * 1_000;
/// Rows that each new producer examines for their expiry. More than one, so that they go faster than they come.
const EXAMINED_AT_ONCE: usize = 4;
/// Producers without an open transaction that tools are shown.
const DESCRIBED_MAX: usize = 1_000;

#[derive(Clone, PartialEq, Message)]
pub struct Producer {
    #[prost(int32, tag = "1")]
    epoch: i32,
    #[prost(uint64, tag = "2")]
    seen_ms: u64,
    /// The oldest first.
    #[prost(message, repeated, tag = "3")]
    batches: Vec<Batch>,
    /// The number of its last transaction that has ended here.
    #[prost(uint64, tag = "4")]
    ended: u64,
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
    /// From cluster version 16 on.
    #[prost(message, optional, tag = "5")]
    checksum: Option<Checksum>,
}

/// A producer, for tools.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Described {
    #[prost(int64, tag = "1")]
    pub id: i64,
    #[prost(int32, tag = "2")]
    pub epoch: i32,
    #[prost(sint32, tag = "3")]
    pub last_sequence: i32,
    #[prost(sint64, tag = "4")]
    pub last_timestamp: i64,
    #[prost(int64, optional, tag = "5")]
    pub open_from: Option<i64>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Producers {
    #[prost(message, repeated, tag = "1")]
    pub producers: Vec<Described>,
}

/// The circumstances of one batch.
pub struct Arrival<'a> {
    /// All of it.
    pub batch: &'a [u8],
    /// Whether its row is to keep its checksum.
    pub keeps_checksum: bool,
    /// Whether it may begin its producer's sequence anywhere.
    pub may_be_first: bool,
    /// A restore or a recovery may have lost batches below this offset.
    pub lost_until: i64,
    pub now_ms: u64,
    /// Of its transaction.
    pub number: Option<u64>,
    /// Refuses it, unless it is a duplicate or of an earlier epoch.
    pub objection: Option<ErrorCode>,
    pub tail: &'a Tail,
    pub closed: &'a Closed,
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
    arrival: &Arrival<'_>,
) -> Result<Verdict, ApplyError> {
    let Arrival { may_be_first, lost_until, now_ms, number, objection, tail, .. } = *arrival;
    if header.producer_id < 0 {
        return Ok(Verdict::Append);
    }
    let mut known = match number {
        Some(_) => transactional(state, header.producer_id, tail)?,
        None => PRODUCERS.get::<Producer>(state, header.producer_id)?,
    };
    // Any writer of the topic could send it, and the producer's own batch would then count as its duplicate.
    let is_foreign = number.is_none() && known.as_ref().is_some_and(|it| it.ended > 0);
    let objection = objection.or(is_foreign.then_some(ErrorCode::INVALID_TXN_STATE));
    let restored = known.as_mut().map(|it| it.take_restored(header, head, arrival));
    let restored = restored.unwrap_or_default();
    let verdict = match &known {
        Some(producer)
            if restored.is_empty() && !producer.may_have_lost_predecessor(header, lost_until) =>
        {
            producer.judge(header)
        }
        _ if header.base_sequence == 0 || may_be_first => {
            let original = restored::original(state, head, &restored, (header, arrival))?;
            original.map_or(Verdict::Append, Verdict::Duplicate)
        }
        _ => Verdict::Refuse(ErrorCode::UNKNOWN_PRODUCER_ID),
    };
    let has_ended = number.zip(known.as_ref()).is_some_and(|(number, it)| number <= it.ended)
        && !Mutation::NumberUnchecked.is_on();
    let verdict =
        match (verdict, has_ended.then_some(ErrorCode::CONCURRENT_TRANSACTIONS).or(objection)) {
            (Verdict::Append, Some(code)) => Verdict::Refuse(code),
            (verdict, _) => verdict,
        };
    if matches!(verdict, Verdict::Append) {
        if known.is_none() {
            expire(state, head, (tail, now_ms))?;
        }
        let checksum = Checksum::of(arrival.batch, tail.topic.get());
        let batch = Batch {
            sequence: header.base_sequence,
            last_delta: header.last_offset_delta,
            base_offset: head.end,
            timestamp: header.max_timestamp,
            checksum: checksum.filter(|_| arrival.keeps_checksum),
        };
        let producer = known.unwrap_or_default().after(batch, header.producer_epoch.into(), now_ms);
        PRODUCERS.put(state, header.producer_id, &producer)?;
    }
    Ok(verdict)
}

/// The row of a transactional producer. One that only plain batches have made is somebody else's.
fn transactional(state: &dyn State, id: i64, tail: &Tail) -> Result<Option<Producer>, ApplyError> {
    let row = PRODUCERS.get::<Producer>(state, id)?;
    Ok(row.filter(|it| it.ended > 0 || tail.open().of(id).is_some()))
}

/// Those with an open transaction, and the first of the others.
pub fn describe(state: &dyn State, tail: &Tail) -> Result<Producers, ApplyError> {
    let mut rows =
        BTreeMap::from_iter(PRODUCERS.first::<Producer>(state, 0..i64::MAX, DESCRIBED_MAX)?);
    let open =
        BTreeMap::from_iter(tail.open().all().map(|it| (it.ticket.producer.id, it.first_offset)));
    for &id in open.keys() {
        rows.extend(PRODUCERS.get(state, id)?.map(|row| (id, row)));
    }
    let described = |(id, row): (i64, Producer)| {
        let (last_sequence, last_timestamp) = row.last().unwrap_or((-1, row.seen_ms as i64));
        Described {
            id,
            epoch: row.epoch,
            last_sequence,
            last_timestamp,
            open_from: open.get(&id).copied(),
        }
    };
    Ok(Producers { producers: rows.into_iter().map(described).collect() })
}

/// Records that a transaction has ended, also if it has written nothing here. False if that is known.
pub fn end(
    state: &mut dyn State,
    head: &mut Head,
    end: &End,
    (tail, now_ms): (&Tail, u64),
) -> Result<bool, ApplyError> {
    let mut producer = match transactional(state, end.producer.id, tail)? {
        Some(known) if known.ended >= end.number => return Ok(false),
        Some(known) => known,
        None => expire(state, head, (tail, now_ms)).map(|()| Producer::default())?,
    };
    if end.producer.epoch > producer.epoch {
        (producer.epoch, producer.batches) = (end.producer.epoch, Vec::new());
    }
    (producer.ended, producer.seen_ms) = (end.number, now_ms);
    PRODUCERS.put(state, end.producer.id, &producer).map(|()| true)
}

fn expire(
    state: &mut dyn State,
    head: &mut Head,
    (tail, now_ms): (&Tail, u64),
) -> Result<(), ApplyError> {
    let rows =
        PRODUCERS.first::<Producer>(state, head.expiry_cursor..i64::MAX, EXAMINED_AT_ONCE)?;
    head.expiry_cursor = rows.get(EXAMINED_AT_ONCE - 1).map_or(0, |(id, _)| id + 1);
    for (id, producer) in rows {
        if now_ms.saturating_sub(producer.seen_ms) > EXPIRY_MS && tail.open().of(id).is_none() {
            PRODUCERS.delete(state, id)?;
        }
    }
    Ok(())
}

impl Batch {
    fn has_sequences_of(&self, header: &BatchHeader) -> bool {
        (self.sequence, self.last_delta) == (header.base_sequence, header.last_offset_delta)
    }

    /// Sequences wrap to 0.
    fn next_sequence(&self) -> i32 {
        self.sequence.wrapping_add(self.last_delta).wrapping_add(1) & i32::MAX
    }
}

impl Producer {
    /// The last sequence and the timestamp of its last batch.
    fn last(&self) -> Option<(i32, i64)> {
        self.batches.last().map(|it| (it.next_sequence().wrapping_sub(1) & i32::MAX, it.timestamp))
    }

    fn judge(&self, header: &BatchHeader) -> Verdict {
        let epoch = i32::from(header.producer_epoch);
        if epoch < self.epoch {
            return Verdict::Refuse(ErrorCode::INVALID_PRODUCER_EPOCH);
        }
        let batches = if epoch == self.epoch { &self.batches[..] } else { &[] };
        if let Some(batch) = batches.iter().find(|it| it.has_sequences_of(header)) {
            let is_ignored = Mutation::DuplicatesAppended.is_on();
            return if is_ignored { Verdict::Append } else { Verdict::Duplicate(*batch) };
        }
        match header.base_sequence == batches.last().map_or(0, Batch::next_sequence) {
            true => Verdict::Append,
            false => Verdict::Refuse(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER),
        }
    }

    fn after(mut self, batch: Batch, epoch: i32, seen_ms: u64) -> Self {
        let kept = if epoch == self.epoch { BATCHES_KEPT - 1 } else { 0 };
        self.batches.drain(..self.batches.len().saturating_sub(kept));
        self.batches.push(batch);
        Self { epoch, seen_ms, ..self }
    }
}
