//! A partition's commands and their answer.
//!
//! | first byte | rest |
//! |---|---|
//! | 1 | [`Roll`] in two big-endian numbers of 8 bytes, then one record batch |
//! | 2 | [`Trim`] |
//! | 3 | as 1; an unknown producer may begin at any sequence |
//! | 5, 7 | as 1 and 3; the first batch that begins in a block of its file is indexed. From cluster version 12 on |
//! | 9 to 15, odd | as 1 to 7; the batch gets no offset that may have been lost. From cluster version 13 on |
//! | 16 | the length of a [`Clean`] as a varint, that, and the surviving batches. From cluster version 15 on, as are the next three |
//! | 17 | [`Checkpoint`] |
//! | 18 | [`Close`] |
//! | 19 | a [`Part`]: its number in a byte, 1 for the last or else 0, and its piece of a long command |
//! | 20 | the length of a [`Ticket`] as a varint, that, and an append. From cluster version 16 on, as are the rest |
//! | 21 | [`End`] |
//! | 33 to 47, odd | as 1 to 15; the producer's row keeps the batch's checksum |
//!
//! Settings travel in the command, because replicas read the registry at different times.

use bytes::{Buf, BufMut, Bytes};
use polyraft::ApplyError;
use prost::Message;

use super::cleaning::{CHECKPOINT, CLEAN, CLOSE, Checkpoint, Clean, Close};
use super::long_commands::{PART, Part};
use super::rows::{self, Segment};
use crate::participant::{End, Ticket};
use crate::records::BatchHeader;
use crate::topic_settings::TopicSettings;

const APPEND: u8 = 1;
const TRIM: u8 = 2;
const WITH_TICKET: u8 = 20;
const END: u8 = 21;
/// Bits that are added to [`APPEND`].
const MAY_BE_FIRST: u8 = 2;
const INDEXES_BLOCKS: u8 = 4;
const SKIPS_LOST: u8 = 8;
const KEEPS_CHECKSUM: u8 = 32;
/// A segment has at most this part of what retention keeps, since retention removes whole segments.
const SEGMENTS_KEPT: u64 = 8;
/// Records with old timestamps stay this long after they were written, unless their retention is shorter. Kafka looks that often.
const FRESH_MS: u64 = 300_000;
/// Retention makes no segment smaller or younger than this.
const ROLL_MIN: Roll = Roll { bytes: 1 << 20, ms: 1_000 };

pub enum Command<'a> {
    Append(Append<'a>),
    Trim(Trim),
    Clean(Clean, &'a [u8]),
    Checkpoint(Checkpoint),
    Close(Close),
    Part(Part<'a>),
    End(End),
}

pub struct Append<'a> {
    pub roll: Roll,
    pub header: BatchHeader,
    pub batch: &'a [u8],
    pub mode: AppendMode,
    pub ticket: Option<Ticket>,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct AppendMode {
    /// An unknown producer may begin at any sequence.
    pub may_be_first: bool,
    /// The index has the first batch of each block, so that no batch is found only through a block before its own.
    pub indexes_blocks: bool,
    /// The batch gets no offset that a restore or a recovery may have lost.
    pub skips_lost: bool,
    /// The producer's row keeps the batch's checksum, by which a restored partition knows its retry.
    pub keeps_checksum: bool,
}

/// When a new segment begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Roll {
    pub bytes: u64,
    pub ms: u64,
}

/// Removes the oldest records.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Trim {
    /// Records below this offset go; -1 is the end.
    #[prost(sint64, tag = "1")]
    pub offset: i64,
    /// Segments go whose records are all older than this time.
    #[prost(uint64, tag = "2")]
    pub before_ms: u64,
    /// Segments go as long as this many bytes remain.
    #[prost(uint64, optional, tag = "3")]
    pub bytes_kept: Option<u64>,
    /// `before_ms` spares a segment whose last batch was appended after this time, and before the next one. From cluster version 15 on.
    #[prost(uint64, tag = "4")]
    pub fresh_after_ms: u64,
    /// A later time is that of a wrong clock.
    #[prost(uint64, tag = "5")]
    pub fresh_before_ms: u64,
}

/// The answer to an accepted command. That to a rejected one has only `error`.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Outcome {
    /// Kafka's code.
    #[prost(int32, tag = "1")]
    pub error: i32,
    /// The log's start.
    #[prost(int64, tag = "2")]
    pub start: i64,
    /// Of the batch.
    #[prost(int64, tag = "3")]
    pub base_offset: i64,
    /// The batch's largest, as it was first appended.
    #[prost(sint64, tag = "4")]
    pub timestamp: i64,
}

impl AppendMode {
    /// The cluster version that `indexes_blocks` needs.
    pub const WITH_BLOCKS: u32 = 12;
    /// The same for `skips_lost`.
    pub const WITH_JUMPS: u32 = 13;
    /// The same for `keeps_checksum`.
    pub const WITH_CHECKSUMS: u32 = 16;

    fn encode(self) -> u8 {
        let bit = |is_set, bit| if is_set { bit } else { 0 };
        APPEND
            | bit(self.may_be_first, MAY_BE_FIRST)
            | bit(self.indexes_blocks, INDEXES_BLOCKS)
            | bit(self.skips_lost, SKIPS_LOST)
            | bit(self.keeps_checksum, KEEPS_CHECKSUM)
    }

    fn decode(kind: u8) -> Option<Self> {
        let (may_be_first, indexes_blocks) = (kind & MAY_BE_FIRST != 0, kind & INDEXES_BLOCKS != 0);
        let (skips_lost, keeps_checksum) = (kind & SKIPS_LOST != 0, kind & KEEPS_CHECKSUM != 0);
        Some(Self { may_be_first, indexes_blocks, skips_lost, keeps_checksum })
            .filter(|mode| mode.encode() == kind)
    }
}

impl Roll {
    pub fn of(settings: &TopicSettings) -> Self {
        let part =
            |kept: Option<u64>, min: u64| kept.map_or(u64::MAX, |it| min.max(it / SEGMENTS_KEPT));
        Self {
            bytes: settings.segment_bytes.min(part(settings.retention_bytes, ROLL_MIN.bytes)),
            ms: settings.segment_ms.min(part(settings.retention_ms, ROLL_MIN.ms)),
        }
    }

    /// The command that appends a checked batch.
    pub fn append(self, batch: &[u8], mode: AppendMode) -> Bytes {
        self.append_behind(Vec::new(), batch, mode)
    }

    /// The same within a transaction.
    pub fn append_with(self, ticket: &Ticket, batch: &[u8], mode: AppendMode) -> Bytes {
        self.append_behind(
            [vec![WITH_TICKET], ticket.encode_length_delimited_to_vec()].concat(),
            batch,
            mode,
        )
    }

    fn append_behind(self, mut command: Vec<u8>, batch: &[u8], mode: AppendMode) -> Bytes {
        command.reserve_exact(17 + batch.len());
        command.put_u8(mode.encode());
        command.put_u64(self.bytes);
        command.put_u64(self.ms);
        command.put_slice(batch);
        command.into()
    }
}

impl Trim {
    /// What a topic's retention removes at this time.
    pub fn of(settings: &TopicSettings, now_ms: u64) -> Self {
        if now_ms < settings.held_until_ms {
            return Self::default();
        }
        let by_size = Self { bytes_kept: settings.retention_bytes, ..Self::default() };
        settings.retention_ms.map_or(by_size, |kept| Self {
            before_ms: now_ms.saturating_sub(kept),
            fresh_after_ms: now_ms.saturating_sub(kept.min(FRESH_MS)),
            fresh_before_ms: now_ms + FRESH_MS,
            ..by_size
        })
    }

    /// The same for a cluster whose nodes may not all know which segments are fresh.
    pub fn without_fresh(self) -> Self {
        Self { fresh_after_ms: 0, fresh_before_ms: 0, ..self }
    }

    pub fn command(&self) -> Bytes {
        [&[TRIM], &self.encode_to_vec()[..]].concat().into()
    }

    /// Whether it removes the oldest segment of a log with this start and size.
    pub fn takes(&self, oldest: &Segment, start: i64, bytes: u64) -> bool {
        let newest_ms = u64::try_from(oldest.max_timestamp).ok();
        let is_fresh =
            (self.fresh_after_ms + 1..self.fresh_before_ms).contains(&oldest.appended_ms);
        oldest.end <= start
            || !is_fresh && newest_ms.unwrap_or(oldest.appended_ms) < self.before_ms
            || self.bytes_kept.is_some_and(|kept| bytes - oldest.live_bytes() >= kept)
    }
}

/// The command that ends a transaction in a partition.
pub fn end_command(end: &End) -> Bytes {
    [&[END], &end.encode_to_vec()[..]].concat().into()
}

impl<'a> Command<'a> {
    pub fn decode(command: &'a [u8]) -> Result<Self, ApplyError> {
        let unknown = || ApplyError::Decode { what: "a command for a partition".into() };
        match command.split_first().ok_or_else(unknown)? {
            (&TRIM, rest) => rows::decode(rest).map(Self::Trim),
            (&CLEAN, mut rest) => {
                let clean = Clean::decode_length_delimited(&mut rest).map_err(|_| unknown())?;
                Ok(Self::Clean(clean, rest))
            }
            (&CHECKPOINT, rest) => rows::decode(rest).map(Self::Checkpoint),
            (&CLOSE, rest) => rows::decode(rest).map(Self::Close),
            (&END, rest) => rows::decode(rest).map(Self::End),
            (&WITH_TICKET, mut rest) => {
                let ticket =
                    Some(Ticket::decode_length_delimited(&mut rest).map_err(|_| unknown())?);
                match Self::decode(rest)? {
                    Self::Append(append) => Ok(Self::Append(Append { ticket, ..append })),
                    _ => Err(unknown()),
                }
            }
            (&PART, &[number, is_last @ 0..=1, ref piece @ ..]) => {
                Ok(Self::Part(Part { number, is_last: is_last == 1, piece }))
            }
            (&kind, mut rest) if rest.len() > 16 => {
                let mode = AppendMode::decode(kind).ok_or_else(unknown)?;
                let roll = Roll { bytes: rest.get_u64(), ms: rest.get_u64() };
                let header = BatchHeader::parse(rest)
                    .filter(|it| it.bytes == rest.len() && it.last_offset_delta >= 0);
                let header = header.ok_or_else(unknown)?;
                Ok(Self::Append(Append { roll, header, batch: rest, mode, ticket: None }))
            }
            _ => Err(unknown()),
        }
    }
}
