//! Checksum: tells whether a batch has the records of an earlier one, which need not be at hand.
//!
//! It keeps the CRC that the earlier batch's header has, so making one reads no record.

use prost::Message;

use super::header::{BatchHeader, CRC_AT, LOG_APPEND_TIME_BIT, field, restamped};

/// The CRC of a batch, and the fields under it that depend on the topic's type of timestamps.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Checksum {
    /// XOR the low 32 bits of the topic's id.
    #[prost(fixed32, tag = "1")]
    crc: u32,
    /// From its first timestamp to its largest.
    #[prost(sint64, tag = "2")]
    span_ms: i64,
    #[prost(bool, tag = "3")]
    has_log_append_time: bool,
}

impl Checksum {
    /// Of a batch for the topic with this id. It reads only the header; `None` if there is none.
    pub fn of(batch: &[u8], topic: u128) -> Option<Self> {
        let header = BatchHeader::parse(batch)?;
        Some(Self {
            crc: u32::from_be_bytes(field(batch, CRC_AT)?) ^ topic as u32,
            span_ms: header.max_timestamp.wrapping_sub(header.first_timestamp),
            has_log_append_time: header.has_log_append_time(),
        })
    }

    /// Whether a whole `batch` has the same topic, producer, sequence and records, with the same timestamps from the producer.
    pub fn is_of(&self, batch: &[u8], topic: u128) -> bool {
        let Some(header) = BatchHeader::parse(batch) else { return false };
        let time_bit = if self.has_log_append_time { LOG_APPEND_TIME_BIT } else { 0 };
        let attributes = header.attributes & !LOG_APPEND_TIME_BIT | time_bit;
        let max_timestamp = header.first_timestamp.wrapping_add(self.span_ms);
        Self::of(&restamped(batch, attributes, max_timestamp), topic) == Some(*self)
    }
}
