//! Commands and queries of the coordinators' state machine, and their answers: prost messages.
//!
//! Promise: tags never change their meaning, because commands stay in logs.

use prost::{Message, Oneof};

use super::row::Row;
use crate::participant::{PartitionId, Producer};

#[derive(Clone, PartialEq, Message)]
pub struct Command {
    /// The transactional id.
    #[prost(string, tag = "1")]
    pub id: String,
    /// By the proposer's clock. The log's time stands still after a clock has jumped ahead.
    #[prost(uint64, tag = "2")]
    pub now_ms: u64,
    /// An unused producer id. A change that lacks one answers `UNKNOWN_PRODUCER_ID`.
    #[prost(int64, optional, tag = "3")]
    pub spare: Option<i64>,
    #[prost(oneof = "Change", tags = "4, 5, 6, 7, 8, 9")]
    pub change: Option<Change>,
}

#[derive(Clone, PartialEq, Oneof)]
pub enum Change {
    #[prost(message, tag = "4")]
    Init(Init),
    #[prost(message, tag = "5")]
    Add(Add),
    #[prost(message, tag = "6")]
    Decide(Decide),
    /// Every participant has ended the transaction of this number.
    #[prost(uint64, tag = "7")]
    Complete(u64),
    /// Aborts the transaction of this number, if it is still open.
    #[prost(uint64, tag = "8")]
    TimeOut(u64),
    /// Forgets the id, if it was last used at this time.
    #[prost(uint64, tag = "9")]
    Expire(u64),
}

/// Gives the id to a producer, with a new epoch.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Init {
    #[prost(uint32, tag = "1")]
    pub timeout_ms: u32,
    /// What the producer has now; `None` for a new one. Source: KIP-360.
    #[prost(message, optional, tag = "2")]
    pub had: Option<Producer>,
}

/// Opens a transaction unless one is open.
#[derive(Clone, PartialEq, Message)]
pub struct Add {
    #[prost(message, required, tag = "1")]
    pub producer: Producer,
    #[prost(message, repeated, tag = "2")]
    pub participants: Vec<PartitionId>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct Decide {
    #[prost(message, required, tag = "1")]
    pub producer: Producer,
    #[prost(bool, tag = "2")]
    pub commits: bool,
    /// For an older client: the highest number that it can mean. Without one the epoch rises, as in KIP-890.
    #[prost(uint64, optional, tag = "3")]
    pub number_max: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct Outcome {
    /// Kafka's code.
    #[prost(int32, tag = "1")]
    pub error: i32,
    /// Who has the id now.
    #[prost(message, required, tag = "2")]
    pub producer: Producer,
    /// Of its last transaction.
    #[prost(uint64, tag = "3")]
    pub number: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct Query {
    #[prost(oneof = "Question", tags = "1, 2, 3, 4")]
    pub question: Option<Question>,
}

/// Each is answered with a [`Page`]. An empty one is the last.
#[derive(Clone, PartialEq, Oneof)]
pub enum Question {
    /// The row of this id.
    #[prost(string, tag = "1")]
    One(String),
    /// The rows behind this id, without their participants.
    #[prost(string, tag = "2")]
    All(String),
    /// The same for open transactions.
    #[prost(string, tag = "3")]
    Open(String),
    /// The decided transactions behind this one, in the order of their decisions.
    #[prost(message, tag = "4")]
    Decided(Decision),
}

/// The entry that has decided a transaction, and its id.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Decision {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(string, tag = "2")]
    pub id: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct Page {
    #[prost(message, repeated, tag = "1")]
    pub rows: Vec<Named>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Named {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, required, tag = "2")]
    pub row: Row,
}

impl Question {
    pub fn encoded(self) -> Vec<u8> {
        Query { question: Some(self) }.encode_to_vec()
    }
}
