//! Walks over the records of a batch. Numbers are zigzag varints; a negative length means null.
//!
//! ```text
//! length | attributes (1 byte) | timestamp delta | offset delta | key | value | count | headers
//! ```
//!
//! A key, a value, and both halves of a header are a length and that many bytes.
//!
//! Promise: every length is checked. `walk` keeps no key, value or header.
//! Not here: rules for offsets and timestamps (`validation`), and the codecs (`inflater`).

use std::ops::{ControlFlow, Range};

use super::header::{BatchHeader, CODEC_BITS, Codec};
use super::inflater::{InflateError, Inflater};

/// Of 32 bits.
const VARINT_BYTES_MAX: usize = 5;

/// What the server needs to know about a record.
#[derive(Debug, Clone, Copy)]
pub(super) struct Record {
    /// Its place in the batch, from 0.
    pub index: i32,
    pub offset_delta: i32,
    /// The producer's timestamp, also in a batch with log append time.
    pub timestamp: i64,
    pub has_key: bool,
    pub has_value: bool,
}

/// A record with its content.
pub(super) struct Whole<'a> {
    pub record: Record,
    /// From its length on.
    pub bytes: &'a [u8],
    pub key: Option<&'a [u8]>,
}

/// Why the records of a batch cannot be read. A retry fails in the same way.
#[derive(Debug, thiserror::Error)]
pub(super) enum RecordError {
    #[error("the compression type is {0}, but must be from 0 to 4")]
    UnknownCodec(i16),
    #[error(transparent)]
    Inflate(#[from] InflateError),
    #[error("the batch ends before its last record does")]
    Truncated,
    #[error("bytes follow the last record that the batch declares")]
    Surplus,
    #[error("a record has a varint with too many bits")]
    Varint,
    #[error("a record declares {declared} bytes, but its fields take {actual}")]
    Length { declared: i32, actual: usize },
    #[error("a record declares {0} headers")]
    HeaderCount(i32),
    #[error("a record has a header with a null key")]
    NullHeaderKey,
}

/// Calls `visit` for each record in `payload`, the bytes after `header`, until it breaks.
pub(super) fn walk<T>(
    header: &BatchHeader,
    payload: &[u8],
    inflated_bytes_max: usize,
    visit: impl FnMut(Record) -> ControlFlow<T>,
) -> Result<Option<T>, RecordError> {
    match known_codec(header)? {
        Codec::None => walk_source(header, Plain { payload, at: 0 }, visit),
        codec => {
            let inflater = Inflater::new(codec, payload, inflated_bytes_max)?;
            walk_source(header, Inflated::new(inflater), visit)
        }
    }
}

/// As [`walk`] for a stored batch. Each record of a compressed one is in memory once.
pub(super) fn walk_whole<T>(
    header: &BatchHeader,
    payload: &[u8],
    mut visit: impl FnMut(Whole<'_>) -> ControlFlow<T>,
) -> Result<Option<T>, RecordError> {
    let (mut rest, mut buffer) = (payload, Vec::new());
    let mut inflated = match known_codec(header)? {
        Codec::None => None,
        codec => Some(Inflated::new(Inflater::new(codec, payload, usize::MAX)?)),
    };
    for index in 0..header.records {
        let front = match &mut inflated {
            Some(inflated) => inflated.next_record(&mut buffer)?,
            None => rest,
        };
        let mut source = Plain { payload: front, at: 0 };
        let (record, key) = source.record(header, index)?;
        let whole = Whole { record, bytes: &front[..source.at], key: key.map(|it| &front[it]) };
        if let ControlFlow::Break(found) = visit(whole) {
            return Ok(Some(found));
        }
        rest = rest.get(source.at..).unwrap_or_default();
    }
    Ok(None)
}

pub(super) fn known_codec(header: &BatchHeader) -> Result<Codec, RecordError> {
    header.codec().ok_or(RecordError::UnknownCodec(header.attributes & CODEC_BITS))
}

fn walk_source<T>(
    header: &BatchHeader,
    mut source: impl Source,
    mut visit: impl FnMut(Record) -> ControlFlow<T>,
) -> Result<Option<T>, RecordError> {
    for index in 0..header.records {
        if let ControlFlow::Break(found) = visit(source.record(header, index)?.0) {
            return Ok(Some(found));
        }
    }
    match source.byte() {
        Ok(_) => Err(RecordError::Surplus),
        Err(RecordError::Truncated) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The uncompressed bytes of the records. Reading past their end is `Truncated`.
trait Source {
    fn byte(&mut self) -> Result<u8, RecordError>;
    fn skip(&mut self, bytes: usize) -> Result<(), RecordError>;
    fn position(&self) -> usize;

    /// The next record, and the positions of its key.
    #[inline(always)]
    fn record(
        &mut self,
        header: &BatchHeader,
        index: i32,
    ) -> Result<(Record, Option<Range<usize>>), RecordError> {
        let declared = self.varint()?;
        let start = self.position();
        let _attributes = self.byte()?;
        // Consumers wrap too.
        let timestamp = header.first_timestamp.wrapping_add(self.zigzag(64)?);
        let offset_delta = self.varint()?;
        let key = self.skip_field()?.map(|length| self.position() - length..self.position());
        let (has_key, has_value) = (key.is_some(), self.skip_field()?.is_some());
        let headers = self.varint()?;
        if headers < 0 {
            return Err(RecordError::HeaderCount(headers));
        }
        for _ in 0..headers {
            if self.skip_field()?.is_none() {
                return Err(RecordError::NullHeaderKey);
            }
            self.skip_field()?;
        }
        let actual = self.position() - start;
        if usize::try_from(declared) != Ok(actual) {
            return Err(RecordError::Length { declared, actual });
        }
        Ok((Record { index, offset_delta, timestamp, has_key, has_value }, key))
    }

    /// Skips a length and that many bytes, and returns it; `None` for null.
    #[inline(always)]
    fn skip_field(&mut self) -> Result<Option<usize>, RecordError> {
        match usize::try_from(self.varint()?) {
            Ok(length) => self.skip(length).map(|()| Some(length)),
            Err(_) => Ok(None),
        }
    }

    #[inline(always)]
    fn varint(&mut self) -> Result<i32, RecordError> {
        self.zigzag(32).map(|value| value as i32)
    }

    /// A signed number of at most `bits` bits.
    #[inline(always)]
    fn zigzag(&mut self, bits: u32) -> Result<i64, RecordError> {
        let mut byte = self.byte()?;
        let (mut value, mut shift) = (u64::from(byte & 0x7f), 7);
        while byte >= 0x80 {
            byte = self.byte()?;
            if bits - shift < 7 && byte >> (bits - shift) != 0 {
                return Err(RecordError::Varint);
            }
            value |= u64::from(byte & 0x7f) << shift;
            shift += 7;
        }
        Ok((value >> 1) as i64 ^ -((value & 1) as i64))
    }
}

struct Plain<'a> {
    payload: &'a [u8],
    at: usize,
}

impl Source for Plain<'_> {
    #[inline(always)]
    fn byte(&mut self) -> Result<u8, RecordError> {
        let Some(&byte) = self.payload.get(self.at) else { return Err(RecordError::Truncated) };
        self.at += 1;
        Ok(byte)
    }

    #[inline(always)]
    fn skip(&mut self, bytes: usize) -> Result<(), RecordError> {
        if bytes > self.payload.len() - self.at {
            return Err(RecordError::Truncated);
        }
        self.at += bytes;
        Ok(())
    }

    #[inline(always)]
    fn position(&self) -> usize {
        self.at
    }
}

struct Inflated<'a> {
    inflater: Inflater<'a>,
    piece: Vec<u8>,
    /// The next unread byte of `piece`.
    at: usize,
}

impl<'a> Inflated<'a> {
    fn new(inflater: Inflater<'a>) -> Self {
        Self { inflater, piece: Vec::new(), at: 0 }
    }

    /// Copies the next record, from its length on, into `buffer`.
    fn next_record<'b>(&mut self, buffer: &'b mut Vec<u8>) -> Result<&'b [u8], RecordError> {
        buffer.clear();
        while buffer.last().is_none_or(|byte| *byte >= 0x80) && buffer.len() < VARINT_BYTES_MAX {
            buffer.push(self.byte()?);
        }
        let declared = Plain { payload: buffer, at: 0 }.varint()?;
        let mut missing = usize::try_from(declared).unwrap_or(0);
        while missing > 0 {
            if self.at == self.piece.len() {
                self.next_piece()?;
            }
            let taken = missing.min(self.piece.len() - self.at);
            buffer.extend_from_slice(&self.piece[self.at..self.at + taken]);
            (self.at, missing) = (self.at + taken, missing - taken);
        }
        Ok(buffer)
    }

    #[cold]
    fn next_piece(&mut self) -> Result<(), RecordError> {
        self.inflater.next_piece(&mut self.piece)?;
        self.at = 0;
        if self.piece.is_empty() { Err(RecordError::Truncated) } else { Ok(()) }
    }
}

impl Source for Inflated<'_> {
    #[inline(always)]
    fn byte(&mut self) -> Result<u8, RecordError> {
        if self.at == self.piece.len() {
            self.next_piece()?;
        }
        self.at += 1;
        Ok(self.piece[self.at - 1])
    }

    #[inline(always)]
    fn skip(&mut self, mut bytes: usize) -> Result<(), RecordError> {
        while bytes > self.piece.len() - self.at {
            bytes -= self.piece.len() - self.at;
            self.next_piece()?;
        }
        self.at += bytes;
        Ok(())
    }

    #[inline(always)]
    fn position(&self) -> usize {
        self.inflater.inflated_bytes() - (self.piece.len() - self.at)
    }
}
