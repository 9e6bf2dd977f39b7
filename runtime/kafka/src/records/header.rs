//! The header of a record batch. All numbers are big-endian.
//!
//! ```text
//!  0 base offset     17 CRC-32C of all after it    35 max timestamp     57 number of records
//!  8 length of rest  21 attributes                 43 producer id
//! 12 leader epoch    23 last offset delta          51 producer epoch
//! 16 magic           27 first timestamp            53 base sequence
//! ```
//!
//! The checksum leaves out the base offset and the leader epoch, so a leader sets them in place.
//! Not here: whether the values make sense (`validation`).

use bytes::Bytes;

use super::record::Record;

/// The size of a batch without its records.
pub const HEADER_BYTES: usize = 61;

/// The base offset and the length, which the length does not count.
pub(super) const PREFIX_BYTES: usize = 12;
pub(super) const LENGTH_AT: usize = 8;
pub(super) const MAGIC_AT: usize = 16;
pub(super) const CRC_AT: usize = 17;
pub(super) const ATTRIBUTES_AT: usize = 21;
pub(super) const LAST_DELTA_AT: usize = 23;
pub(super) const MAX_TIMESTAMP_AT: usize = 35;
pub(super) const RECORDS_AT: usize = 57;

/// The number of the message format.
pub(super) const MAGIC: u8 = 2;

/// The timestamp of a record that has none.
pub(super) const NO_TIMESTAMP: i64 = -1;

// The bits of the attributes.
pub(super) const CODEC_BITS: i16 = 0x07;
pub(super) const LOG_APPEND_TIME_BIT: i16 = 0x08;
pub(super) const TRANSACTIONAL_BIT: i16 = 0x10;
pub(super) const CONTROL_BIT: i16 = 0x20;

/// How the records of a batch are compressed. The values are those in the attributes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Codec {
    None = 0,
    Gzip = 1,
    Snappy = 2,
    Lz4 = 3,
    Zstd = 4,
}

/// The fields in front of a batch's records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchHeader {
    pub base_offset: i64,
    /// The size of the whole batch, from its base offset on. At least `HEADER_BYTES`.
    pub bytes: usize,
    pub leader_epoch: i32,
    pub attributes: i16,
    pub last_offset_delta: i32,
    pub first_timestamp: i64,
    pub max_timestamp: i64,
    /// Negative unless the producer is idempotent.
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub base_sequence: i32,
    pub records: i32,
}

impl BatchHeader {
    /// Reads only the first `HEADER_BYTES`. `None` if there are fewer, if the format is not 2, or
    /// if the length is too small for a header.
    pub fn parse(batch: &[u8]) -> Option<Self> {
        let length = usize::try_from(i32::from_be_bytes(field(batch, LENGTH_AT)?)).ok()?;
        let header = Self {
            base_offset: i64::from_be_bytes(field(batch, 0)?),
            bytes: PREFIX_BYTES + length,
            leader_epoch: i32::from_be_bytes(field(batch, 12)?),
            attributes: i16::from_be_bytes(field(batch, ATTRIBUTES_AT)?),
            last_offset_delta: i32::from_be_bytes(field(batch, LAST_DELTA_AT)?),
            first_timestamp: i64::from_be_bytes(field(batch, 27)?),
            max_timestamp: i64::from_be_bytes(field(batch, MAX_TIMESTAMP_AT)?),
            producer_id: i64::from_be_bytes(field(batch, 43)?),
            producer_epoch: i16::from_be_bytes(field(batch, 51)?),
            base_sequence: i32::from_be_bytes(field(batch, 53)?),
            records: i32::from_be_bytes(field(batch, RECORDS_AT)?),
        };
        (batch[MAGIC_AT] == MAGIC && header.bytes >= HEADER_BYTES).then_some(header)
    }

    pub fn is_compressed(&self) -> bool {
        self.codec() != Some(Codec::None)
    }

    pub fn is_zstd(&self) -> bool {
        self.codec() == Some(Codec::Zstd)
    }

    pub fn is_transactional(&self) -> bool {
        self.attributes & TRANSACTIONAL_BIT != 0
    }

    /// Whether it ends a transaction.
    pub fn is_marker(&self) -> bool {
        self.attributes & CONTROL_BIT != 0
    }

    pub fn last_offset(&self) -> i64 {
        self.base_offset.saturating_add(self.last_offset_delta.into())
    }

    /// Whether `max_timestamp` counts as the timestamp of every record.
    pub(super) fn has_log_append_time(&self) -> bool {
        self.attributes & LOG_APPEND_TIME_BIT != 0
    }

    /// The one that consumers see.
    pub(super) fn timestamp_of(&self, record: &Record) -> i64 {
        if self.has_log_append_time() { self.max_timestamp } else { record.timestamp }
    }

    /// `None` for a codec that Kafka does not have.
    pub(super) fn codec(&self) -> Option<Codec> {
        const CODECS: [Codec; 5] =
            [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];
        CODECS.get((self.attributes & CODEC_BITS) as usize).copied()
    }
}

/// The `N` bytes from position `at` on, if there are as many.
pub(super) fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

/// The checksum that belongs into `batch`, which has a whole header.
pub(super) fn checksum(batch: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(&batch[ATTRIBUTES_AT..])
}

/// Renews the checksum of `batch` after a change.
pub(super) fn seal(batch: &mut [u8]) {
    let crc = checksum(batch);
    batch[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&crc.to_be_bytes());
}

/// A copy of `batch`, which has a whole header, with these two fields.
pub(super) fn restamped(batch: &[u8], attributes: i16, max_timestamp: i64) -> Bytes {
    let mut copy = batch.to_vec();
    copy[ATTRIBUTES_AT..][..2].copy_from_slice(&attributes.to_be_bytes());
    copy[MAX_TIMESTAMP_AT..][..8].copy_from_slice(&max_timestamp.to_be_bytes());
    seal(&mut copy);
    copy.into()
}
