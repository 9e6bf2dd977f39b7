//! The state machine of a partition: it gives batches their offsets, and removes old segments.
//!
//! Promise: a batch gets all of its offsets or none, and only compaction, a restore or a recovery leaves a gap. Replicas have identical files: segments roll by
//! the log's time.
//! Not here: checking a batch (`records`), and the queries (`index`).

mod clean;
mod parts;
mod transactions;

use std::sync::Arc;

use bytes::Bytes;
use polyraft::limits::STATE_FILE_BLOCK_BYTES;
use polyraft::{ApplyContext, ApplyError, Response, State, StateMachine};
use polyraft_service::mutation::Mutation;
use prost::Message;

use super::aborts::AbortsQuery;
use super::cleaning::Closed;
use super::commands::{Append, AppendMode, Command, Outcome, Roll, Trim};
use super::index::{ABORTS_QUERY, Index, PRODUCERS_QUERY};
use super::producers::{self, Arrival, Verdict};
use super::rows::{
    self, CLEANED, EPOCHS, EpochRow, HEAD, Head, INDEX, INDEX_INTERVAL_BYTES, IndexRow, OPEN,
    SEGMENTS, Segment,
};
use super::tail::{Summary, Tail};
use super::transactions::OpenTransactions;
use crate::cluster::leader_epoch;
use crate::protocol::ErrorCode;
use crate::records::BatchHeader;

/// With this many segments the last one grows on. The runtime allows 16,384 files.
const SEGMENTS_MAX: usize = 16_000;
/// One command removes no further segment after this many rows. The next sweep goes on.
const TRIMMED_ROWS_MAX: usize = 4_096;

pub struct PartitionMachine {
    head: Head,
    /// Shared with the tail.
    closed: Arc<Closed>,
    /// Of all batches.
    bytes: u64,
    /// Offsets below this may have been given to records that are lost. It is the index at which the group went on: that is
    /// the time in microseconds, and a partition takes fewer records than that.
    lost_until: i64,
    /// The first offset of the oldest open transaction.
    open_from: Option<i64>,
    tail: Arc<Tail>,
}

impl PartitionMachine {
    pub fn new(tail: Arc<Tail>) -> Self {
        Self {
            head: Head::default(),
            closed: Arc::default(),
            bytes: 0,
            lost_until: 0,
            open_from: None,
            tail,
        }
    }

    fn summary(&self) -> Summary {
        let oldest = self.closed.segments.front().copied().or(self.head.active);
        Summary {
            start: self.head.start,
            end: self.head.end,
            lost_until: self.lost_until,
            open_from: self.open_from,
            aborts_end: self.head.aborts_end,
            bytes: self.bytes,
            oldest,
            active: self.head.active,
            newest: self.head.active.or_else(|| self.closed.segments.back().copied()),
            can_roll: self.closed.segments.len() + 1 < SEGMENTS_MAX,
        }
    }

    fn publish(&self) {
        self.tail.reset(self.summary(), self.closed.clone());
    }

    /// Only in debug builds: a panic in `apply` would stop every replica.
    fn check_invariants(&self) {
        let (Head { start, end, active, next_file, .. }, closed) =
            (&self.head, &self.closed.segments);
        debug_assert!(start <= end, "the log begins at {start}, behind its end {end}");
        debug_assert!(active.is_none_or(|it| it.end == *end), "{active:?} does not end at {end}");
        // Without compaction, a gap ends where the group went on after a restore.
        let follows = |end: i64, base: i64| next_file.is_some() || base <= end.max(self.lost_until);
        let (last, base) = (closed.back().map(|it| it.end), active.map(|it| it.base));
        debug_assert!(
            base.is_none() || last <= base,
            "the segment that ends at {last:?} overlaps the next"
        );
        debug_assert!(
            last.zip(base).is_none_or(|(last, base)| follows(last, base)),
            "a gap at {last:?}"
        );
        let first = closed.front().or(active.as_ref()).map_or(*end, |it| it.base);
        debug_assert!(follows(*start, first), "offsets from {start} to {first} have no segment");
    }

    fn carry_out(
        &mut self,
        state: &mut dyn State,
        at: &ApplyContext,
        command: &[u8],
    ) -> Result<Outcome, ApplyError> {
        match Command::decode(command)? {
            Command::Append(append) => self.append(state, at, append),
            Command::Trim(trim) => self.trim(state, trim),
            Command::Clean(clean, survivors) => self.clean(state, &clean, survivors),
            Command::Checkpoint(checkpoint) => self.checkpoint(state, checkpoint, at.time_ms),
            Command::Close(close) => self.close(state, close),
            Command::Part(part) => self.join(state, at, part),
            Command::End(end) => self.end(state, at, end),
        }
    }

    fn append(
        &mut self,
        state: &mut dyn State,
        at: &ApplyContext,
        Append { roll, header, batch, mode, ticket }: Append<'_>,
    ) -> Result<Outcome, ApplyError> {
        let lost_until = if mode.skips_lost { self.lost_until } else { 0 };
        let arrival = Arrival {
            batch,
            keeps_checksum: mode.keeps_checksum,
            may_be_first: mode.may_be_first,
            lost_until,
            now_ms: at.time_ms,
            number: ticket.as_ref().map(|it| it.number),
            objection: self.objection(&header, ticket.as_ref()),
            tail: &self.tail,
            closed: &self.closed,
        };
        let mut next = Head { end: self.head.end.max(lost_until), ..self.head };
        match producers::admit(state, &mut next, &header, &arrival)? {
            Verdict::Append => self.head = next,
            Verdict::Duplicate(it) => return Ok(self.accepted(it.base_offset, it.timestamp)),
            Verdict::Refuse(error) => return Ok(refusal(error)),
        }
        if let Some(ticket) = ticket {
            self.open_unless_open(state, ticket, at.time_ms)?;
        }
        self.write(state, at, (roll, mode), (&header, batch))
    }

    fn accepted(&self, base_offset: i64, timestamp: i64) -> Outcome {
        Outcome { error: 0, start: self.head.start, base_offset, timestamp }
    }

    /// Writes a batch at the log's end.
    fn write(
        &mut self,
        state: &mut dyn State,
        at: &ApplyContext,
        (roll, mode): (Roll, AppendMode),
        (header, batch): (&BatchHeader, &[u8]),
    ) -> Result<Outcome, ApplyError> {
        let base = self.head.end;
        let epoch = leader_epoch(self.tail.topic, at.term);
        debug_assert!(epoch >= self.head.epoch, "the leader epoch falls to {epoch}");
        if std::mem::replace(&mut self.head.epoch, epoch) != epoch {
            EPOCHS.put(state, epoch.into(), &EpochRow { start: base })?;
            parts::remove_abandoned(state, at)?;
        }
        let mut segment = self.segment_for(state, roll, batch.len() as u64, at.time_ms)?;
        // Neither the offset nor the epoch is under the batch's checksum.
        let parts = [&base.to_be_bytes(), &batch[8..12], &epoch.to_be_bytes(), &batch[16..]];
        let position = state.append_to_file(segment.file(), &parts)?;
        debug_assert_eq!(position, segment.bytes, "a segment's row and its file differ");
        if is_indexed(position, self.head.indexed, mode) {
            INDEX.put(
                state,
                base,
                &IndexRow { position, max_timestamp_before: segment.max_timestamp },
            )?;
            self.head.indexed = position;
        }
        segment.end = base + i64::from(header.last_offset_delta) + 1;
        segment.bytes += batch.len() as u64;
        segment.max_timestamp = segment.max_timestamp.max(header.max_timestamp);
        segment.appended_ms = at.time_ms;
        (self.head.end, self.head.active) = (segment.end, Some(segment));
        self.bytes += batch.len() as u64;
        state.put(HEAD, self.head.encode_to_vec().into())?;
        if position == 0 {
            self.publish();
        }
        self.tail.appended(self.summary(), base, position);
        Ok(self.accepted(base, header.max_timestamp))
    }

    /// The active segment, or a new one after it.
    fn segment_for(
        &mut self,
        state: &mut dyn State,
        roll: Roll,
        bytes: u64,
        now_ms: u64,
    ) -> Result<Segment, ApplyError> {
        if let Some(active) = self.head.active {
            let is_due = active.bytes + bytes > roll.bytes
                || now_ms.saturating_sub(active.created_ms) > roll.ms;
            // A segment has no gap.
            if active.end == self.head.end && (!is_due || !self.summary().can_roll) {
                return Ok(active);
            }
            self.add_closed(state, active)?;
        }
        let own_file = self.head.next_file;
        self.head.next_file = own_file.map(|file| file + 1);
        Ok(Segment {
            base: self.head.end,
            own_file,
            max_timestamp: -1,
            created_ms: now_ms,
            ..Segment::default()
        })
    }

    /// After any change but an append.
    fn store_head(&mut self, state: &mut dyn State) -> Result<Outcome, ApplyError> {
        state.put(HEAD, self.head.encode_to_vec().into())?;
        self.publish();
        Ok(Outcome { start: self.head.start, ..Outcome::default() })
    }

    fn add_closed(&mut self, state: &mut dyn State, segment: Segment) -> Result<(), ApplyError> {
        SEGMENTS.put(state, segment.base, &segment)?;
        Arc::make_mut(&mut self.closed).segments.push_back(segment);
        Ok(())
    }

    fn trim(&mut self, state: &mut dyn State, trim: Trim) -> Result<Outcome, ApplyError> {
        let offset = if trim.offset == -1 { self.head.end } else { trim.offset };
        if !(0..=self.head.end).contains(&offset) {
            return Ok(refusal(ErrorCode::OFFSET_OUT_OF_RANGE));
        }
        self.head.start = self.head.start.max(offset);
        let mut rows = 0;
        while let Some(oldest) = self.summary().due(&trim).filter(|_| rows < TRIMMED_ROWS_MAX) {
            rows += self.remove(state, &oldest)?;
        }
        self.remove_outdated_aborts(state, TRIMMED_ROWS_MAX)?;
        let epochs = EPOCHS.first::<EpochRow>(state, 0..i64::MAX, TRIMMED_ROWS_MAX)?;
        for pair in epochs.windows(2).take_while(|pair| pair[1].1.start <= self.head.start) {
            EPOCHS.delete(state, pair[0].0)?;
        }
        self.store_head(state)
    }

    /// Removes the oldest segment. Returns how many rows that took.
    fn remove(&mut self, state: &mut dyn State, oldest: &Segment) -> Result<usize, ApplyError> {
        let indexed = INDEX.first::<IndexRow>(state, oldest.base..oldest.end, usize::MAX)?;
        indexed.iter().try_for_each(|(offset, _)| INDEX.delete(state, *offset))?;
        state.remove_file(oldest.file())?;
        match Arc::make_mut(&mut self.closed).segments.pop_front() {
            Some(_) => SEGMENTS.delete(state, oldest.base)?,
            None => self.head.active = None,
        }
        self.bytes -= oldest.live_bytes();
        self.head.start = self.head.start.max(oldest.end);
        Ok(indexed.len() + 2)
    }
}

impl Drop for PartitionMachine {
    fn drop(&mut self) {
        self.tail.close();
    }
}

/// Whether the batch at `position` gets an index row, if the last row is of that at `indexed`.
fn is_indexed(position: u64, indexed: u64, mode: AppendMode) -> bool {
    let is_in_new_block = position / STATE_FILE_BLOCK_BYTES > indexed / STATE_FILE_BLOCK_BYTES;
    position == 0
        || position - indexed >= INDEX_INTERVAL_BYTES
        || mode.indexes_blocks && is_in_new_block
}

fn refusal(error: ErrorCode) -> Outcome {
    Outcome { error: error.0.into(), ..Outcome::default() }
}

impl StateMachine for PartitionMachine {
    fn open(&mut self, state: &dyn State) -> Result<(), ApplyError> {
        self.head = rows::decode(&state.get(HEAD)?.unwrap_or_default())?;
        let closed = SEGMENTS.first(state, 0..i64::MAX, 2 * SEGMENTS_MAX)?;
        self.lost_until = state.last_restore().map_or(0, |it| it.resumed_after.get() as i64);
        let segments = closed.into_iter().map(|(_, segment)| segment).collect();
        let cleaned = rows::decode(&state.get(CLEANED)?.unwrap_or_default())?;
        self.closed = Arc::new(Closed { segments, cleaned });
        self.bytes =
            self.closed.segments.iter().chain(&self.head.active).map(Segment::live_bytes).sum();
        let mut open = OpenTransactions::default();
        OPEN.first(state, 0..i64::MAX, usize::MAX)?.into_iter().for_each(|(_, it)| open.insert(it));
        self.open_from = open.first_offset();
        *self.tail.open() = open;
        self.publish();
        Ok(())
    }

    fn apply(
        &mut self,
        state: &mut dyn State,
        at: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        let outcome = self.carry_out(state, at, command)?;
        self.check_invariants();
        let body = outcome.encode_to_vec().into();
        Ok(if outcome.error == 0 { Response::Accepted(body) } else { Response::Rejected(body) })
    }

    fn after_restore(
        &mut self,
        state: &mut dyn State,
        at: &ApplyContext,
    ) -> Result<(), ApplyError> {
        self.lost_until = at.index.prev().get() as i64;
        if state.last_restore().is_some_and(|it| it.is_of_other_group)
            && !Mutation::OtherSequencesKept.is_on()
            || Mutation::OwnSequencesForgotten.is_on()
        {
            self.head.restored_until = self.head.end;
            state.put(HEAD, self.head.encode_to_vec().into())?;
        }
        self.publish();
        Ok(())
    }

    fn query(&self, state: &dyn State, query: &[u8]) -> Result<Bytes, ApplyError> {
        let index = Index { state, head: &self.head, closed: &self.closed };
        let summary = self.summary();
        let answer = match query.split_first() {
            Some((&ABORTS_QUERY, query)) => {
                let query: AbortsQuery = rows::decode(query)?;
                let segment = index.segments_from(query.from).next();
                query.answer(state, segment, summary.bounds().stable())?.encode_to_vec()
            }
            Some((&PRODUCERS_QUERY, _)) => producers::describe(state, &self.tail)?.encode_to_vec(),
            _ => index.answer(summary.bounds(), rows::decode(query)?)?.encode_to_vec(),
        };
        Ok(answer.into())
    }

    fn state_bytes(&self) -> Option<u64> {
        Some(self.bytes)
    }
}
