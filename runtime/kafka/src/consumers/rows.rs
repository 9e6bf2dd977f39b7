//! Rows: the stored state of a partition of the internal topic.
//!
//! | key | value |
//! |---|---|
//! | `g`, group id | [`Head`] |
//! | `m`, group id | [`Membership`]; absent if the group never had members |
//! | `n` | the last incarnation that was given out, 8 bytes |
//! | `o`, length of the group id (2), group id, incarnation (8), topic id (16), partition (4) | [`Offset`] |
//! | `c`, `e`, `p` and `w` | [offsets within transactions](super::machine::pending) |
//!
//! Numbers are big-endian, and values are prost messages.
//! Not here: the commands that change rows (`commands`, `machine`).

use bytes::Bytes;
use prost::Message;

use super::limits::OFFSET_RETENTION_MS;
pub use crate::participant::PartitionId;

pub const HEAD: u8 = b'g';
pub const MEMBERSHIP: u8 = b'm';
pub const LAST_INCARNATION: &[u8] = b"n";
pub const OFFSET: u8 = b'o';

/// The row that a commit is checked against. It is separate from the members, which may have megabytes.
#[derive(Clone, PartialEq, Message)]
pub struct Head {
    /// Tells this group's offsets from those of a deleted group with the same id.
    #[prost(uint64, tag = "1")]
    pub incarnation: u64,
    #[prost(int32, tag = "2")]
    pub generation: i32,
    #[prost(bool, tag = "3")]
    pub has_members: bool,
    /// Log time at which the last member left; 0 if there never was one.
    #[prost(uint64, tag = "4")]
    pub emptied_ms: u64,
}

/// A generation of a group: stable, or empty.
#[derive(Clone, PartialEq, Message)]
pub struct Membership {
    #[prost(int32, tag = "1")]
    pub generation: i32,
    #[prost(string, tag = "2")]
    pub protocol_type: String,
    #[prost(string, tag = "3")]
    pub protocol: String,
    #[prost(string, tag = "4")]
    pub leader: String,
    #[prost(message, repeated, tag = "5")]
    pub members: Vec<StoredMember>,
}

/// The part of a member that survives a failover.
#[derive(Clone, PartialEq, Message)]
pub struct StoredMember {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(string, optional, tag = "2")]
    pub instance_id: Option<String>,
    #[prost(string, tag = "3")]
    pub client_id: String,
    #[prost(string, tag = "4")]
    pub client_host: String,
    #[prost(uint32, tag = "5")]
    pub session_timeout_ms: u32,
    #[prost(uint32, tag = "6")]
    pub rebalance_timeout_ms: u32,
    /// The preferred one first.
    #[prost(message, repeated, tag = "7")]
    pub protocols: Vec<Protocol>,
    #[prost(bytes = "bytes", tag = "8")]
    pub assignment: Bytes,
}

/// An assignor that a member offers, with its subscription.
#[derive(Clone, PartialEq, Message)]
pub struct Protocol {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(bytes = "bytes", tag = "2")]
    pub metadata: Bytes,
}

/// A committed offset.
#[derive(Clone, PartialEq, Message)]
pub struct Offset {
    #[prost(int64, tag = "1")]
    pub offset: i64,
    #[prost(sint32, tag = "2")]
    pub leader_epoch: i32,
    #[prost(string, tag = "3")]
    pub metadata: String,
    /// Log time; set by `apply`.
    #[prost(uint64, tag = "4")]
    pub committed_ms: u64,
    /// A retention of the client's own, counted from the commit.
    #[prost(uint64, optional, tag = "5")]
    pub retention_ms: Option<u64>,
}

/// The parts of an offset's key.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct OffsetKey<'a> {
    pub group: &'a str,
    pub incarnation: u64,
    pub partition: PartitionId,
}

impl Offset {
    /// Whether the retention has passed. Offsets of a group with members never expire.
    pub fn is_expired(&self, head: &Head, now_ms: u64) -> bool {
        let end_ms = match self.retention_ms {
            Some(retention_ms) => self.committed_ms.saturating_add(retention_ms),
            None => self.committed_ms.max(head.emptied_ms).saturating_add(OFFSET_RETENTION_MS),
        };
        !head.has_members && end_ms <= now_ms
    }
}

impl<'a> OffsetKey<'a> {
    /// The lowest key that an incarnation of a group can have.
    pub fn first(group: &'a str, incarnation: u64) -> Self {
        Self { group, incarnation, partition: PartitionId::default() }
    }

    pub fn encode(self) -> Vec<u8> {
        let parts: [&[u8]; 6] = [
            &[OFFSET],
            &(self.group.len() as u16).to_be_bytes(),
            self.group.as_bytes(),
            &self.incarnation.to_be_bytes(),
            &self.partition.topic().to_be_bytes(),
            &self.partition.index.to_be_bytes(),
        ];
        parts.concat()
    }

    pub fn parse(key: &'a [u8]) -> Option<Self> {
        let (length, rest) = key.strip_prefix(&[OFFSET])?.split_first_chunk()?;
        let (group, rest) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
        let (incarnation, rest) = rest.split_first_chunk()?;
        let (topic, index) = rest.split_first_chunk()?;
        let index = u32::from_be_bytes(index.try_into().ok()?);
        Some(Self {
            group: std::str::from_utf8(group).ok()?,
            incarnation: u64::from_be_bytes(*incarnation),
            partition: PartitionId::new(u128::from_be_bytes(*topic), index),
        })
    }
}

/// The key of a group's [`HEAD`] or [`MEMBERSHIP`].
pub fn group_key(table: u8, group: &str) -> Vec<u8> {
    [&[table], group.as_bytes()].concat()
}
