//! How a partition takes part in transactions.
//!
//! Promise: a batch joins only the transaction of its number, and only until that has ended here.

use std::collections::BTreeSet;

use polyraft::{ApplyContext, ApplyError, State};
use polyraft_service::mutation::Mutation;

use super::PartitionMachine;
use crate::participant::{End, OPEN_MAX, Ticket};
use crate::partition::aborts::{self, Abort};
use crate::partition::commands::{AppendMode, Outcome, Roll};
use crate::partition::producers;
use crate::partition::rows::OPEN;
use crate::partition::transactions::Open;
use crate::protocol::ErrorCode;
use crate::records::{self, BatchHeader};

/// Rows of removed markers that each new abort deletes. More than one, so that they go faster than they come.
const OUTDATED_AT_ONCE: usize = 4;
/// A marker begins a segment only if there is none.
const NO_ROLL: Roll = Roll { bytes: u64::MAX, ms: u64::MAX };

impl PartitionMachine {
    /// Why a new batch does not fit the open transactions, if it does not.
    pub(super) fn objection(
        &self,
        header: &BatchHeader,
        ticket: Option<&Ticket>,
    ) -> Option<ErrorCode> {
        if header.producer_id < 0 {
            return None;
        }
        let all = self.tail.open();
        match (all.of(header.producer_id), ticket) {
            (Some(_), None) => Some(ErrorCode::INVALID_TXN_STATE),
            // Only a restore or a recovery leaves an older one open, and only until the coordinator is asked.
            (Some(open), Some(ticket)) if open.ticket.number != ticket.number => {
                Some(ErrorCode::CONCURRENT_TRANSACTIONS)
            }
            (None, Some(_)) if all.len() >= OPEN_MAX => Some(ErrorCode::THROTTLING_QUOTA_EXCEEDED),
            _ => None,
        }
    }

    /// Before a batch is written at the log's end.
    pub(super) fn open_unless_open(
        &mut self,
        state: &mut dyn State,
        ticket: Ticket,
        since_ms: u64,
    ) -> Result<(), ApplyError> {
        let mut all = self.tail.open();
        if all.of(ticket.producer.id).is_none() {
            let open = Open { ticket, first_offset: self.head.end, since_ms };
            OPEN.put(state, open.ticket.producer.id, &open)?;
            all.insert(open);
            self.open_from = all.first_offset();
        }
        Ok(())
    }

    pub(super) fn end(
        &mut self,
        state: &mut dyn State,
        at: &ApplyContext,
        mut end: End,
    ) -> Result<Outcome, ApplyError> {
        let producer_id = end.producer.id;
        let open_number = self.tail.open().of(producer_id).map(|it| it.ticket.number);
        if let Some(number) = open_number.filter(|_| Mutation::EndIgnoresNumbers.is_on()) {
            end.number = number;
        }
        if open_number > Some(end.number)
            || open_number.is_none() && Mutation::EmptyEndForgotten.is_on()
            || !producers::end(state, &mut self.head, &end, (&self.tail, at.time_ms))?
        {
            return Ok(Outcome::default());
        }
        let commits = end.commits && open_number.is_none_or(|open| open == end.number);
        self.head.end = self.head.end.max(self.lost_until);
        let open = self.tail.open().remove(producer_id);
        self.open_from = self.tail.open().first_offset();
        if let Some(Open { first_offset, .. }) = open {
            OPEN.delete(state, producer_id)?;
            if !commits {
                self.remove_outdated_aborts(state, OUTDATED_AT_ONCE)?;
                aborts::add(state, &Abort { producer_id, first_offset, marker: self.head.end })?;
                self.head.aborts_end = self.head.end + 1;
            }
        }
        let marker =
            records::marker((producer_id, end.producer.epoch as i16), commits, end.time_ms as i64);
        let header = BatchHeader::parse(&marker).expect("it has one");
        let mode = AppendMode { indexes_blocks: true, ..AppendMode::default() };
        self.write(state, at, (NO_ROLL, mode), (&header, &marker))
    }

    /// Those whose markers are in no file any more.
    pub(super) fn remove_outdated_aborts(
        &self,
        state: &mut dyn State,
        count: usize,
    ) -> Result<(), ApplyError> {
        let stored_from = self.summary().oldest.map_or(self.head.end, |it| it.base);
        aborts::remove(state, 0..stored_from.min(self.head.aborts_end), count, &BTreeSet::new())
    }
}
