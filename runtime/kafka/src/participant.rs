//! What the participants of a transaction share: partitions, and the partitions of consumer groups.
//!
//! A transaction has a number, which rises with each of its id. Every write carries it, and a participant refuses those of a
//! number that has ended there. So no late write opens a transaction again.
//! Not here: the coordinator (`transactions`).

use prost::Message;

/// The transactions that may be open in one participant.
pub const OPEN_MAX: usize = 4_096;

/// A producer id with its epoch.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Producer {
    #[prost(int64, tag = "1")]
    pub id: i64,
    #[prost(int32, tag = "2")]
    pub epoch: i32,
}

/// The transaction that a write belongs to, as its coordinator has confirmed it.
#[derive(Clone, PartialEq, Message)]
pub struct Ticket {
    #[prost(string, tag = "1")]
    pub transactional_id: String,
    #[prost(message, required, tag = "2")]
    pub producer: Producer,
    #[prost(uint64, tag = "3")]
    pub number: u64,
}

/// Ends a transaction in one participant. A repetition does nothing, and only its answer is empty.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct End {
    /// Earlier epochs are fenced from now on.
    #[prost(message, required, tag = "1")]
    pub producer: Producer,
    #[prost(uint64, tag = "2")]
    pub number: u64,
    #[prost(bool, tag = "3")]
    pub commits: bool,
    /// Of the marker. The log's time may be far ahead after a wrong clock.
    #[prost(uint64, tag = "4")]
    pub time_ms: u64,
}

/// A partition of a topic of any kind.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct PartitionId {
    #[prost(fixed64, tag = "1")]
    topic_high: u64,
    #[prost(fixed64, tag = "2")]
    topic_low: u64,
    #[prost(uint32, tag = "3")]
    pub index: u32,
}

impl Producer {
    pub fn new(id: i64, epoch: i16) -> Self {
        Self { id, epoch: epoch.into() }
    }
}

impl PartitionId {
    pub fn new(topic: u128, index: u32) -> Self {
        Self { topic_high: (topic >> 64) as u64, topic_low: topic as u64, index }
    }

    pub fn topic(self) -> u128 {
        u128::from(self.topic_high) << 64 | u128::from(self.topic_low)
    }
}
