//! What a partition stores beside its files. Values are protobuf messages, and numbers in keys are big-endian.
//!
//! | key | value |
//! |---|---|
//! | `h` | [`Head`] |
//! | `c` | [`super::cleaning::Cleaned`], after the first pass of compaction |
//! | `s`, base offset | a closed [`Segment`] |
//! | `i`, base offset of a batch, or the end of the one before a survivor of compaction | [`IndexRow`] |
//! | `e`, leader epoch | [`EpochRow`] |
//! | `p`, producer id | [`super::producers::Producer`] |
//! | `o`, producer id | [`super::transactions::Open`] |
//! | `a`, producer id, offset of a marker; `b`, that offset | [`super::aborts::Abort`] |
//! | `t`, the number of a part | [`PartRow`] |
//!
//! A segment is a state file, whose id is its base offset until the first compaction. It holds record batches as Kafka's protocol has them.

use std::ops::Bound::{Excluded, Included};
use std::ops::Range;

use polyraft::{ApplyError, State};
use prost::Message;

pub const HEAD: &[u8] = b"h";
pub const CLEANED: &[u8] = b"c";
/// A batch begins less than this many bytes after the last indexed one, or is indexed itself.
pub const INDEX_INTERVAL_BYTES: u64 = 64 << 10;

/// The rows of one kind, each under a number from 0.
#[derive(Debug, Clone, Copy)]
pub struct Table(u8);

pub const SEGMENTS: Table = Table(b's');
pub const INDEX: Table = Table(b'i');
pub const EPOCHS: Table = Table(b'e');
pub const PRODUCERS: Table = Table(b'p');
pub const OPEN: Table = Table(b'o');
pub const ABORTS: Table = Table(b'b');
pub const PARTS: Table = Table(b't');

#[derive(Clone, Copy, PartialEq, Message)]
pub struct Head {
    /// The first offset that may be read.
    #[prost(int64, tag = "1")]
    pub start: i64,
    /// The next record's offset.
    #[prost(int64, tag = "2")]
    pub end: i64,
    /// The leader epoch of the last batch.
    #[prost(int32, tag = "3")]
    pub epoch: i32,
    /// The segment that grows. None before the first batch, and after retention has removed all.
    #[prost(message, optional, tag = "4")]
    pub active: Option<Segment>,
    /// The position of its last indexed batch.
    #[prost(uint64, tag = "5")]
    pub indexed: u64,
    /// The producer id from which expired rows are looked for next.
    #[prost(int64, tag = "6")]
    pub expiry_cursor: i64,
    /// The id of the next file, from the first compaction on.
    #[prost(uint64, optional, tag = "7")]
    pub next_file: Option<u64>,
    /// The offset behind the last marker that has aborted records.
    #[prost(int64, tag = "8")]
    pub aborts_end: i64,
    /// Batches below this offset have come from the backup of another group.
    #[prost(int64, tag = "9")]
    pub restored_until: i64,
}

/// A file of at least one batch.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Segment {
    #[prost(int64, tag = "1")]
    pub base: i64,
    /// The offset after its last record.
    #[prost(int64, tag = "2")]
    pub end: i64,
    /// Of its file.
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
    /// The largest of its records, or of those before `front`; -1 if none has one.
    #[prost(sint64, tag = "4")]
    pub max_timestamp: i64,
    /// The log's time of its first batch.
    #[prost(uint64, tag = "5")]
    pub created_ms: u64,
    /// The same of its last.
    #[prost(uint64, tag = "6")]
    pub appended_ms: u64,
    /// See [`Self::file`].
    #[prost(uint64, optional, tag = "7")]
    pub own_file: Option<u64>,
    /// The position of its first batch. Compaction has replaced those before it.
    #[prost(uint64, tag = "8")]
    pub front: u64,
}

impl Segment {
    /// The id of its state file.
    pub fn file(&self) -> u64 {
        self.own_file.unwrap_or(self.base as u64)
    }

    /// Of its batches.
    pub fn live_bytes(&self) -> u64 {
        self.bytes - self.front
    }
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct IndexRow {
    /// Of the batch, in its segment.
    #[prost(uint64, tag = "1")]
    pub position: u64,
    /// The largest timestamp of the segment before the batch; -1 if none.
    #[prost(sint64, tag = "2")]
    pub max_timestamp_before: i64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct EpochRow {
    /// The first offset that was written in the epoch.
    #[prost(int64, tag = "1")]
    pub start: i64,
}

/// A part of a long command, until the last one comes.
#[derive(Clone, PartialEq, Message)]
pub struct PartRow {
    /// Of its entry.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(bytes = "vec", tag = "2")]
    pub piece: Vec<u8>,
}

pub fn decode<M: Message + Default>(bytes: &[u8]) -> Result<M, ApplyError> {
    M::decode(bytes).map_err(|error| ApplyError::Decode { what: error.to_string() })
}

impl Table {
    fn key(self, number: i64) -> [u8; 9] {
        let mut key = [self.0; 9];
        key[1..].copy_from_slice(&number.to_be_bytes());
        key
    }

    pub fn get<M: Message + Default>(
        self,
        state: &dyn State,
        number: i64,
    ) -> Result<Option<M>, ApplyError> {
        state.get(&self.key(number))?.map(|row| decode(&row)).transpose()
    }

    pub fn put(
        self,
        state: &mut dyn State,
        number: i64,
        row: &impl Message,
    ) -> Result<(), ApplyError> {
        Ok(state.put(&self.key(number), row.encode_to_vec().into())?)
    }

    pub fn delete(self, state: &mut dyn State, number: i64) -> Result<(), ApplyError> {
        Ok(state.delete(&self.key(number))?)
    }

    /// The first `count` rows with these numbers.
    pub fn first<M: Message + Default>(
        self,
        state: &dyn State,
        numbers: Range<i64>,
        count: usize,
    ) -> Result<Vec<(i64, M)>, ApplyError> {
        self.scan(state, numbers, count, false)
    }

    /// The last row with one of these numbers.
    pub fn last<M: Message + Default>(
        self,
        state: &dyn State,
        numbers: Range<i64>,
    ) -> Result<Option<(i64, M)>, ApplyError> {
        Ok(self.scan(state, numbers, 1, true)?.pop())
    }

    fn scan<M: Message + Default>(
        self,
        state: &dyn State,
        numbers: Range<i64>,
        count: usize,
        reverse: bool,
    ) -> Result<Vec<(i64, M)>, ApplyError> {
        let (numbers, mut rows) = (numbers.start.max(0)..numbers.end, Vec::new());
        if !numbers.is_empty() {
            let (from, to) = (self.key(numbers.start), self.key(numbers.end));
            state.scan(Included(&from), Excluded(&to), reverse, &mut |key, value| {
                let number = key[1..].try_into().map_or(0, i64::from_be_bytes);
                rows.push(decode(value).map(|row| (number, row)));
                rows.len() < count
            })?;
        }
        rows.into_iter().collect()
    }
}
