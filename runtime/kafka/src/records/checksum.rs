//! Checksum: tells whether a batch has the records of an earlier one, which need not be at hand.
//!
//! It keeps the CRC that the earlier batch's header has, so making one reads no record.

use prost::Message;

use super::header::{
    ATTRIBUTES_AT, BatchHeader, CRC_AT, FIRST_TIMESTAMP_AT, HEADER_BYTES, LOG_APPEND_TIME_BIT,
    MAX_TIMESTAMP_AT, field,
};

/// The CRC of a batch, and those fields under it that may differ in its retry.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Checksum {
    /// XOR the low 32 bits of the topic's id.
    #[prost(fixed32, tag = "1")]
    crc: u32,
    #[prost(sint64, tag = "2")]
    first_timestamp: i64,
    /// From there to the largest timestamp.
    #[prost(sint64, tag = "3")]
    span_ms: i64,
    #[prost(bool, tag = "4")]
    has_log_append_time: bool,
}

impl Checksum {
    /// Of a batch for the topic with this id. It reads only the header; `None` if there is none.
    pub fn of(batch: &[u8], topic: u128) -> Option<Self> {
        let header = BatchHeader::parse(batch)?;
        Some(Self {
            crc: u32::from_be_bytes(field(batch, CRC_AT)?) ^ topic as u32,
            first_timestamp: header.first_timestamp,
            span_ms: header.max_timestamp.wrapping_sub(header.first_timestamp),
            has_log_append_time: header.has_log_append_time(),
        })
    }

    /// Whether a whole `batch` has the same topic, producer, sequence and records. Their timestamps may all have moved alike.
    pub fn has_records_of(&self, batch: &[u8], topic: u128) -> bool {
        let Some(header) = BatchHeader::parse(batch) else { return false };
        let time_bit = if self.has_log_append_time { LOG_APPEND_TIME_BIT } else { 0 };
        let attributes = header.attributes & !LOG_APPEND_TIME_BIT | time_bit;
        let max_timestamp = self.first_timestamp.wrapping_add(self.span_ms);
        let mut front = batch[..HEADER_BYTES].to_vec();
        front[ATTRIBUTES_AT..][..2].copy_from_slice(&attributes.to_be_bytes());
        front[FIRST_TIMESTAMP_AT..][..8].copy_from_slice(&self.first_timestamp.to_be_bytes());
        front[MAX_TIMESTAMP_AT..][..8].copy_from_slice(&max_timestamp.to_be_bytes());
        let mut sum = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
        sum.update(&front[ATTRIBUTES_AT..]);
        sum.update(&batch[HEADER_BYTES..]);
        sum.finalize() as u32 == self.crc ^ topic as u32
    }

    /// The same, and the producer has given them the same timestamps.
    pub fn is_of(&self, batch: &[u8], topic: u128) -> bool {
        BatchHeader::parse(batch).is_some_and(|it| it.first_timestamp == self.first_timestamp)
            && self.has_records_of(batch, topic)
    }
}
