//! Aborted transactions: their rows, and the query for those among some batches.
//!
//! Promise: a row outlives the batches that it aborts. An answer counts only if the batches that were read are still stored.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Included};
use std::ops::Range;

use polyraft::{ApplyError, State};
use polyraft_service::mutation::Mutation;
use prost::Message;

use super::rows::{self, ABORTS, Segment};
use crate::records::BatchHeader;

const BY_PRODUCER: u8 = b'a';

/// The batches of one producer from `first_offset` up to `marker`.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Abort {
    #[prost(int64, tag = "1")]
    pub producer_id: i64,
    #[prost(int64, tag = "2")]
    pub first_offset: i64,
    #[prost(int64, tag = "3")]
    pub marker: i64,
}

/// Asks for the aborts among batches that were read from this position of a file.
#[derive(Clone, PartialEq, Message)]
pub struct AbortsQuery {
    #[prost(uint64, tag = "1")]
    pub file: u64,
    #[prost(uint64, tag = "2")]
    pub position: u64,
    /// The offsets of their records within transactions.
    #[prost(int64, tag = "3")]
    pub from: i64,
    #[prost(int64, tag = "4")]
    pub to: i64,
    #[prost(int64, repeated, tag = "5")]
    pub producer_ids: Vec<i64>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Aborts {
    /// Otherwise the batches must be read again.
    #[prost(bool, tag = "1")]
    pub is_confirmed: bool,
    /// By producer, then by offset.
    #[prost(message, repeated, tag = "2")]
    pub aborts: Vec<Abort>,
}

impl Aborts {
    /// For batches without any.
    pub fn none() -> Self {
        Self { is_confirmed: true, aborts: Vec::new() }
    }

    /// Whether the records of this batch are aborted.
    pub fn has(&self, header: &BatchHeader) -> bool {
        let own = (header.producer_id, header.base_offset);
        let next = self.aborts.partition_point(|it| (it.producer_id, it.marker) <= own);
        self.aborts.get(next).is_some_and(|it| {
            header.is_transactional() && it.producer_id == own.0 && it.first_offset <= own.1
        })
    }
}

impl AbortsQuery {
    /// `None` if no batch is within a transaction and before `aborts_end`.
    pub fn of(
        (file, position): (u64, u64),
        headers: impl Iterator<Item = BatchHeader>,
        aborts_end: i64,
    ) -> Option<Self> {
        let may_be_aborted = |it: &BatchHeader| {
            it.is_transactional() && !it.is_marker() && it.base_offset < aborts_end
        };
        let headers = Vec::from_iter(headers.filter(may_be_aborted));
        let (from, to) = (headers.first()?.base_offset, headers.last()?.last_offset() + 1);
        let producer_ids =
            Vec::from_iter(BTreeSet::from_iter(headers.iter().map(|it| it.producer_id)));
        Some(Self { file, position, from, to, producer_ids })
    }

    /// `segment` is the one with the offset `from`. Transactions are decided below `stable`.
    pub(super) fn answer(
        &self,
        state: &dyn State,
        segment: Option<&Segment>,
        stable: i64,
    ) -> Result<Aborts, ApplyError> {
        let is_stored =
            segment.is_some_and(|it| it.file() == self.file && it.front <= self.position);
        if !is_stored && !Mutation::FileUnconfirmed.is_on() || self.to > stable {
            return Ok(Aborts::default());
        }
        let mut found = Vec::new();
        let end = if Mutation::LaterAbortsForgotten.is_on() { self.to } else { i64::MAX };
        for &producer_id in &self.producer_ids {
            let (first, last) = (key(producer_id, self.from), key(producer_id, end));
            state.scan(Included(&first), Excluded(&last), false, &mut |_, row| {
                let abort = rows::decode::<Abort>(row);
                let is_later = abort.as_ref().is_ok_and(|it| it.first_offset >= self.to);
                found.extend((!is_later).then_some(abort));
                !is_later
            })?;
        }
        Ok(Aborts { is_confirmed: true, aborts: found.into_iter().collect::<Result<_, _>>()? })
    }
}

fn key(producer_id: i64, marker: i64) -> Vec<u8> {
    [&[BY_PRODUCER][..], &producer_id.to_be_bytes(), &marker.to_be_bytes()].concat()
}

pub(super) fn add(state: &mut dyn State, abort: &Abort) -> Result<(), ApplyError> {
    state.put(&key(abort.producer_id, abort.marker), abort.encode_to_vec().into())?;
    ABORTS.put(state, abort.marker, abort)
}

/// Removes the first `count` rows whose markers had these offsets, but for those that `stay`.
pub(super) fn remove(
    state: &mut dyn State,
    markers: Range<i64>,
    count: usize,
    stay: &BTreeSet<i64>,
) -> Result<(), ApplyError> {
    for (marker, abort) in ABORTS.first::<Abort>(state, markers, count)? {
        if !stay.contains(&marker) {
            state.delete(&key(abort.producer_id, marker))?;
            ABORTS.delete(state, marker)?;
        }
    }
    Ok(())
}
