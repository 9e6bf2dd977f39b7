//! Commands and queries of the groups' state machine, and their answers: prost messages.
//!
//! Promise: tags never change their meaning, because commands stay in logs.
//! Not here: what they do (`machine`).

use bytes::Bytes;
use prost::{Message, Oneof};

use super::rows::{Membership, Offset, PartitionId};
use crate::participant::{End, Ticket};

/// A command.
#[derive(Clone, PartialEq, Message)]
pub struct Command {
    /// Empty for [`Change::Barrier`] and [`Change::Expire`].
    #[prost(string, tag = "1")]
    pub group: String,
    #[prost(oneof = "Change", tags = "2, 3, 4, 5, 6, 7, 8")]
    pub change: Option<Change>,
}

/// What a command does.
#[derive(Clone, PartialEq, Oneof)]
pub enum Change {
    /// Nothing. Once it is applied, the outcome of all earlier proposals is settled.
    #[prost(message, tag = "2")]
    Barrier(()),
    /// Replaces the generation.
    #[prost(message, tag = "3")]
    Store(Membership),
    /// Answers [`Committed`].
    #[prost(message, tag = "4")]
    Commit(Commit),
    #[prost(message, tag = "5")]
    DeleteOffsets(Partitions),
    #[prost(message, tag = "6")]
    DeleteGroup(DeleteGroup),
    /// Removes those of the offsets that are still expired.
    #[prost(message, tag = "7")]
    Expire(OffsetKeys),
    /// From cluster version 16 on.
    #[prost(message, tag = "8")]
    End(End),
}

#[derive(Clone, PartialEq, Message)]
pub struct Commit {
    /// Negative for a client that is no member.
    #[prost(sint32, tag = "1")]
    pub generation: i32,
    #[prost(message, repeated, tag = "2")]
    pub offsets: Vec<PartitionOffset>,
    /// Skips partitions that have no offset yet.
    #[prost(bool, tag = "3")]
    pub is_disk_full: bool,
    /// With it, the offsets wait for the end of that transaction. From cluster version 16 on.
    #[prost(message, optional, tag = "4")]
    pub ticket: Option<Ticket>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Committed {
    /// The commit is of an old generation, and was rejected.
    #[prost(bool, tag = "1")]
    pub is_fenced: bool,
    /// Positions in [`Commit::offsets`] that were skipped, in rising order.
    #[prost(uint32, repeated, tag = "2")]
    pub skipped: Vec<u32>,
    /// Kafka's code, if it was rejected for its transaction.
    #[prost(int32, tag = "3")]
    pub error: i32,
}

#[derive(Clone, PartialEq, Message)]
pub struct DeleteGroup {
    /// Rejects the command if the group has offsets.
    #[prost(bool, tag = "1")]
    pub unless_offsets: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct PartitionOffset {
    #[prost(message, required, tag = "1")]
    pub partition: PartitionId,
    #[prost(message, required, tag = "2")]
    pub offset: Offset,
}

#[derive(Clone, PartialEq, Message)]
pub struct Partitions {
    #[prost(message, repeated, tag = "1")]
    pub partitions: Vec<PartitionId>,
}

#[derive(Clone, PartialEq, Message)]
pub struct OffsetKeys {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub keys: Vec<Bytes>,
}

/// A query. Its answer is a [`Page`].
#[derive(Clone, PartialEq, Message)]
pub struct Query {
    /// Empty for [`Question::Groups`] and [`Question::Survey`].
    #[prost(string, tag = "1")]
    pub group: String,
    /// [`Page::last`] of the page before.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub after: Option<Bytes>,
    #[prost(oneof = "Question", tags = "3, 4, 5, 6, 7")]
    pub question: Option<Question>,
}

/// What a query asks for.
#[derive(Clone, PartialEq, Oneof)]
pub enum Question {
    /// Fills [`Page::groups`].
    #[prost(message, tag = "3")]
    Groups(()),
    /// Fills [`Page::offsets`] with all of the group's.
    #[prost(message, tag = "4")]
    AllOffsets(()),
    /// Fills [`Page::offsets`], for a page of partitions at most.
    #[prost(message, tag = "5")]
    Offsets(Partitions),
    /// Fills [`Page::surveyed`] with the offsets of all groups, judged at this time in milliseconds.
    #[prost(uint64, tag = "6")]
    Survey(u64),
    /// Fills [`Page::transactions`].
    #[prost(message, tag = "7")]
    Transactions(()),
}

#[derive(Clone, PartialEq, Message)]
pub struct Page {
    /// The last key that was read, if more may follow.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub last: Option<Bytes>,
    #[prost(message, repeated, tag = "2")]
    pub groups: Vec<StoredGroup>,
    #[prost(message, repeated, tag = "3")]
    pub offsets: Vec<PartitionOffset>,
    #[prost(message, repeated, tag = "4")]
    pub surveyed: Vec<Surveyed>,
    /// Beside offsets: the group's partitions that an open transaction has an offset for.
    #[prost(message, repeated, tag = "5")]
    pub unstable: Vec<PartitionId>,
    #[prost(message, repeated, tag = "6")]
    pub transactions: Vec<OpenTransaction>,
}

/// A transaction with offsets in this partition of the internal topic.
#[derive(Clone, PartialEq, Message)]
pub struct OpenTransaction {
    #[prost(message, required, tag = "1")]
    pub ticket: Ticket,
    /// The log's time of its first commit.
    #[prost(uint64, tag = "2")]
    pub since_ms: u64,
    #[prost(string, repeated, tag = "3")]
    pub groups: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub struct StoredGroup {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, required, tag = "2")]
    pub membership: Membership,
}

#[derive(Clone, PartialEq, Message)]
pub struct Surveyed {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    #[prost(bool, tag = "2")]
    pub is_expired: bool,
}

impl Change {
    /// The command that makes this change to a group.
    pub fn of(self, group: &str) -> Bytes {
        Command { group: group.to_owned(), change: Some(self) }.encode_to_vec().into()
    }
}

impl Question {
    /// The query for the page behind `after`.
    pub fn of(self, group: &str, after: Option<Bytes>) -> Bytes {
        Query { group: group.to_owned(), after, question: Some(self) }.encode_to_vec().into()
    }
}
