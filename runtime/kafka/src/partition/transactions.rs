//! The transactions that are open in a partition.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;

use crate::participant::{Producer, Ticket};

/// A transaction that has records here, and no marker yet.
#[derive(Clone, PartialEq, Message)]
pub struct Open {
    #[prost(message, required, tag = "1")]
    pub ticket: Ticket,
    #[prost(int64, tag = "2")]
    pub first_offset: i64,
    /// The log's time of its first batch.
    #[prost(uint64, tag = "3")]
    pub since_ms: u64,
}

/// A copy of their rows.
#[derive(Default)]
pub struct OpenTransactions {
    by_producer: BTreeMap<i64, Open>,
    first_offsets: BTreeSet<i64>,
}

impl OpenTransactions {
    pub fn len(&self) -> usize {
        self.by_producer.len()
    }

    pub fn all(&self) -> impl Iterator<Item = &Open> {
        self.by_producer.values()
    }

    pub fn of(&self, producer_id: i64) -> Option<&Open> {
        self.by_producer.get(&producer_id)
    }

    /// That for a further batch, which then need not ask the coordinator. One from before a restore may have ended long ago.
    pub fn ticket_of(&self, producer: Producer, lost_until: i64) -> Option<Ticket> {
        let open = self.of(producer.id).filter(|it| it.first_offset >= lost_until)?;
        (open.ticket.producer == producer).then(|| open.ticket.clone())
    }

    /// The first offset of the oldest one.
    pub fn first_offset(&self) -> Option<i64> {
        self.first_offsets.first().copied()
    }

    pub(super) fn insert(&mut self, open: Open) {
        self.first_offsets.insert(open.first_offset);
        self.by_producer.insert(open.ticket.producer.id, open);
    }

    pub(super) fn remove(&mut self, producer_id: i64) -> Option<Open> {
        let open = self.by_producer.remove(&producer_id)?;
        self.first_offsets.remove(&open.first_offset);
        Some(open)
    }
}
