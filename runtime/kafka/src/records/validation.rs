//! Checks the batch that a producer sent for one partition.
//!
//! Promise: the rules, their order and their error codes are Kafka 4's, with these exceptions.
//! - Message formats 0 and 1 get `UNSUPPORTED_FOR_MESSAGE_FORMAT`, not `INVALID_RECORD`.
//! - Offset deltas must count from 0. Kafka stores or rewrites others.
//! - A compressed batch has a limit on its inflated size, and is read as strictly as consumers do.
//!
//! Not here: `max.message.bytes`, transactions, and sequence numbers across batches.
//! Source: Kafka's `ProduceRequest.validateRecords`, `UnifiedLog.analyzeAndValidateRecords` and
//! `LogValidator`.

use std::ops::{ControlFlow, RangeInclusive};

use bytes::Bytes;

use super::header::{
    BatchHeader, CONTROL_BIT, CRC_AT, HEADER_BYTES, LENGTH_AT, LOG_APPEND_TIME_BIT, MAGIC,
    MAGIC_AT, NO_TIMESTAMP, PREFIX_BYTES, checksum, field, restamped,
};
use super::inflater::InflateError;
use super::record::{Record, RecordError, known_codec, walk};
use crate::protocol::ErrorCode;

/// The length of an empty message in format 0. No batch of any format is shorter.
const LENGTH_MIN: i32 = 14;

/// The first version of Produce that may carry zstd.
const ZSTD_PRODUCE_VERSION: i16 = 7;

/// What the request and the topic's settings ask of a batch.
#[derive(Debug, Clone)]
pub struct Rules {
    pub produce_version: i16,
    /// The create times that records may have. -1, for no timestamp, is always allowed.
    pub timestamps: RangeInclusive<i64>,
    /// The time to stamp the batch with, if the topic uses log append time. `timestamps` does not
    /// apply then.
    pub log_append_time: Option<i64>,
    /// The most bytes to which the records of a compressed batch may inflate.
    pub inflated_bytes_max: usize,
    /// Whether the topic is compacted.
    pub needs_keys: bool,
}

/// A refused batch. The same bytes are refused again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Invalid {
    pub code: ErrorCode,
    pub message: String,
    /// The index of the first record with a bad timestamp or without a key, for the response's `record_errors`.
    pub record: Option<i32>,
}

/// Checks the `records` field of one partition in a Produce, and returns the batch to store.
///
/// That is a slice of `batch`, or a copy if the header had to change: for log append time, or for
/// a wrong `max_timestamp`, as Sarama sends it. Like Kafka, this drops the beginning of a second
/// batch that is cut off.
pub fn check(mut batch: Bytes, rules: &Rules) -> Result<(BatchHeader, Bytes), Invalid> {
    let header = only_batch(&batch, rules)?;
    batch.truncate(header.bytes);
    check_integrity(&header, &batch)?;
    check_header(&header)?;
    let latest_create_time = check_records(&header, &batch[HEADER_BYTES..], rules)?;
    let (attributes, max_timestamp) = match rules.log_append_time {
        Some(now) => (header.attributes | LOG_APPEND_TIME_BIT, now),
        None => (header.attributes & !LOG_APPEND_TIME_BIT, latest_create_time),
    };
    let stamped = BatchHeader { attributes, max_timestamp, ..header };
    if stamped == header {
        return Ok((header, batch));
    }
    Ok((stamped, restamped(&batch, attributes, max_timestamp)))
}

/// A batch that [`check`] has given an append time, with this one instead.
pub fn with_append_time(batch: Bytes, time_ms: i64) -> Bytes {
    match BatchHeader::parse(&batch).filter(|header| header.max_timestamp != time_ms) {
        Some(header) => restamped(&batch, header.attributes, time_ms),
        None => batch,
    }
}

/// The header of the one batch in `bytes`.
fn only_batch(bytes: &[u8], rules: &Rules) -> Result<BatchHeader, Invalid> {
    let Some(size) = whole_batch_size(bytes)? else {
        let size = bytes.len();
        return Err(invalid(format!("the partition's {size} bytes hold no whole record batch")));
    };
    if bytes[MAGIC_AT] != MAGIC {
        let message = format!("the message format is {}, but must be 2", bytes[MAGIC_AT]);
        return Err(refusal(ErrorCode::UNSUPPORTED_FOR_MESSAGE_FORMAT, message));
    }
    let header = BatchHeader::parse(&bytes[..size]);
    let version = rules.produce_version;
    if version < ZSTD_PRODUCE_VERSION && header.is_some_and(|header| header.is_zstd()) {
        let message = format!("zstd needs Produce version {ZSTD_PRODUCE_VERSION}, not {version}");
        return Err(refusal(ErrorCode::UNSUPPORTED_COMPRESSION_TYPE, message));
    }
    if whole_batch_size(&bytes[size..])?.is_some() {
        return Err(invalid("a request may have only one record batch per partition".to_owned()));
    }
    header.ok_or_else(|| {
        corrupt(format!("the batch has {size} bytes, but its header alone needs {HEADER_BYTES}"))
    })
}

/// The size of the batch, of any format, with which `bytes` begin. `None` if it is cut off.
fn whole_batch_size(bytes: &[u8]) -> Result<Option<usize>, Invalid> {
    let Some(length) = field(bytes, LENGTH_AT).map(i32::from_be_bytes) else { return Ok(None) };
    if length < LENGTH_MIN {
        return Err(corrupt(format!("a batch has the length {length}, below {LENGTH_MIN}")));
    }
    if let Some(magic) = bytes.get(MAGIC_AT).filter(|&&magic| magic > MAGIC) {
        return Err(corrupt(format!("a batch has the unknown message format {magic}")));
    }
    Ok(Some(PREFIX_BYTES + length as usize).filter(|&size| size <= bytes.len()))
}

fn check_integrity(header: &BatchHeader, batch: &[u8]) -> Result<(), Invalid> {
    if header.base_offset != 0 {
        return Err(invalid(format!("the base offset is {}, but must be 0", header.base_offset)));
    }
    let (stored, computed) = (field(batch, CRC_AT).map_or(0, u32::from_be_bytes), checksum(batch));
    if stored != computed {
        let message = format!("the batch has the CRC-32C {computed}, but declares {stored}");
        return Err(corrupt(message));
    }
    Ok(())
}

fn check_header(header: &BatchHeader) -> Result<(), Invalid> {
    known_codec(header)?;
    let BatchHeader { records, last_offset_delta, producer_id, base_sequence, .. } = *header;
    let message = if records <= 0 {
        format!("the batch declares {records} records, but must have at least 1")
    } else if last_offset_delta != records - 1 {
        format!("the last offset delta is {last_offset_delta}, but there are {records} records")
    } else if header.attributes & CONTROL_BIT != 0 {
        "clients may not write control batches".to_owned()
    } else if producer_id >= 0 && base_sequence < 0 {
        format!("producer {producer_id} sent the sequence {base_sequence}, which is negative")
    } else {
        return Ok(());
    };
    Err(invalid(message))
}

/// Returns the latest create time. A record that cannot be read outranks a bad timestamp.
fn check_records(header: &BatchHeader, payload: &[u8], rules: &Rules) -> Result<i64, Invalid> {
    let (earliest, latest) = match rules.log_append_time {
        Some(_) => (i64::MIN, i64::MAX),
        None => (*rules.timestamps.start(), *rules.timestamps.end()),
    };
    let mut max_timestamp = NO_TIMESTAMP;
    let (mut untimely, mut keyless) = (None, None);
    let misplaced = walk(header, payload, rules.inflated_bytes_max, |record| {
        if record.offset_delta != record.index {
            return ControlFlow::Break(record);
        }
        if !(earliest..=latest).contains(&record.timestamp) && record.timestamp != NO_TIMESTAMP {
            untimely.get_or_insert(record);
        }
        if rules.needs_keys && !record.has_key {
            keyless.get_or_insert(record.index);
        }
        max_timestamp = max_timestamp.max(record.timestamp);
        ControlFlow::Continue(())
    })?;
    if let Some(Record { index, offset_delta, .. }) = misplaced {
        return Err(invalid(format!("record {index} has the offset delta {offset_delta}")));
    }
    check_timestamp_type(header, rules)?;
    let Some(Record { index, timestamp, .. }) = untimely else {
        let Some(index) = keyless else { return Ok(max_timestamp) };
        let message = format!("record {index} has no key, which a compacted topic needs");
        return Err(Invalid { record: Some(index), ..invalid(message) });
    };
    let message =
        format!("record {index} has the timestamp {timestamp}, outside {earliest} to {latest}");
    Err(Invalid { code: ErrorCode::INVALID_TIMESTAMP, message, record: Some(index) })
}

/// Only a broker sets log append time. Kafka overlooks the bit if it has a create time to check.
fn check_timestamp_type(header: &BatchHeader, rules: &Rules) -> Result<(), Invalid> {
    let overlooked = rules.log_append_time.is_none() && header.max_timestamp != NO_TIMESTAMP;
    if !header.has_log_append_time() || overlooked {
        return Ok(());
    }
    let message = "a producer may not set the timestamp type LogAppendTime".to_owned();
    Err(Invalid { code: ErrorCode::INVALID_TIMESTAMP, message, record: Some(0) })
}

impl From<RecordError> for Invalid {
    fn from(error: RecordError) -> Self {
        let code = match error {
            // Java producers then split the batch.
            RecordError::Inflate(InflateError::TooLarge(_)) => ErrorCode::MESSAGE_TOO_LARGE,
            // As in Kafka. Clients would retry after `CORRUPT_MESSAGE`.
            RecordError::Inflate(InflateError::Damaged(_)) | RecordError::UnknownCodec(_) => {
                ErrorCode::UNKNOWN_SERVER_ERROR
            }
            _ => ErrorCode::INVALID_RECORD,
        };
        refusal(code, error.to_string())
    }
}

fn refusal(code: ErrorCode, message: String) -> Invalid {
    Invalid { code, message, record: None }
}

fn invalid(message: String) -> Invalid {
    refusal(ErrorCode::INVALID_RECORD, message)
}

fn corrupt(message: String) -> Invalid {
    refusal(ErrorCode::CORRUPT_MESSAGE, message)
}
