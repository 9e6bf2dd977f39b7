//! Builds record batches for tests, as a producer would.

use bytes::{BufMut, Bytes};

use super::deflater::deflate;
pub use super::header::Codec;
use super::header::{BatchHeader, HEADER_BYTES, MAGIC, PREFIX_BYTES, TRANSACTIONAL_BIT, seal};

/// An idempotent producer's id and epoch, and the sequence of the batch's first record.
pub type Producer = (i64, i16, i32);

/// A key or a value, which may be null.
pub type Field<'a> = Option<&'a [u8]>;

/// An uncompressed batch of records, each a timestamp and a value, without keys or headers.
pub fn batch(producer: Option<Producer>, records: &[(i64, &[u8])]) -> Bytes {
    compressed_batch(Codec::None, producer, records)
}

/// One record within a transaction.
pub fn transactional_batch(producer: Producer) -> Bytes {
    let records = [(1, &b"x"[..])];
    let header = BatchHeader {
        attributes: TRANSACTIONAL_BIT,
        ..header(Codec::None, Some(producer), &records)
    };
    assemble(&header, &payload(&records))
}

/// Like `batch`. Snappy comes in the xerial framing.
pub fn compressed_batch(
    codec: Codec,
    producer: Option<Producer>,
    records: &[(i64, &[u8])],
) -> Bytes {
    assemble(&header(codec, producer, records), &compress(codec, &payload(records)))
}

/// The header for `records`, but for its size.
pub(super) fn header(
    codec: Codec,
    producer: Option<Producer>,
    records: &[(i64, &[u8])],
) -> BatchHeader {
    let (producer_id, producer_epoch, base_sequence) = producer.unwrap_or((-1, -1, -1));
    BatchHeader {
        base_offset: 0,
        bytes: 0,
        leader_epoch: -1,
        attributes: codec as i16,
        last_offset_delta: records.len() as i32 - 1,
        first_timestamp: records.first().map_or(-1, |record| record.0),
        max_timestamp: records.iter().map(|record| record.0).max().unwrap_or(-1),
        producer_id,
        producer_epoch,
        base_sequence,
        records: records.len() as i32,
    }
}

/// The uncompressed bytes after the header.
pub(super) fn payload(records: &[(i64, &[u8])]) -> Vec<u8> {
    let mut payload = Vec::new();
    for (index, (timestamp, value)) in records.iter().enumerate() {
        let delta = timestamp.wrapping_sub(records[0].0);
        let front = varints(&[0, delta, index as i64, -1, value.len() as i64]);
        payload.extend(record(&[&front, value, &varints(&[0])]));
    }
    payload
}

/// The parts of a record with their length in front.
pub(super) fn record(parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    [varints(&[body.len() as i64]), body].concat()
}

pub(super) fn varints(numbers: &[i64]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for number in numbers {
        let mut rest = ((number << 1) ^ (number >> 63)) as u64;
        while rest >= 0x80 {
            bytes.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        bytes.push(rest as u8);
    }
    bytes
}

pub(super) fn compress(codec: Codec, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    deflate(codec, &mut out, |encoder| encoder.write_all(payload)).unwrap();
    out
}

/// A batch of records, each a timestamp, a key and a value.
pub fn keyed_batch(codec: Codec, records: &[(i64, Field<'_>, Field<'_>)]) -> Bytes {
    let field = |it: Field<'_>| {
        [&varints(&[it.map_or(-1, |it| it.len() as i64)]), it.unwrap_or_default()].concat()
    };
    let mut payload = Vec::new();
    for (index, (timestamp, key, value)) in (0..).zip(records) {
        let front = varints(&[0, timestamp - records[0].0, index]);
        payload.extend(record(&[&front, &field(*key), &field(*value), &varints(&[0])]));
    }
    let times = Vec::from_iter(records.iter().map(|it| (it.0, &[][..])));
    assemble(&header(codec, None, &times), &compress(codec, &payload))
}

/// A batch with the right length and checksum, whatever `header` and `payload` say.
pub(super) fn assemble(header: &BatchHeader, payload: &[u8]) -> Bytes {
    let mut batch = Vec::new();
    batch.put_i64(header.base_offset);
    batch.put_i32((HEADER_BYTES - PREFIX_BYTES + payload.len()) as i32);
    batch.put_i32(header.leader_epoch);
    batch.put_u8(MAGIC);
    batch.put_u32(0);
    batch.put_i16(header.attributes);
    batch.put_i32(header.last_offset_delta);
    batch.put_i64(header.first_timestamp);
    batch.put_i64(header.max_timestamp);
    batch.put_i64(header.producer_id);
    batch.put_i16(header.producer_epoch);
    batch.put_i32(header.base_sequence);
    batch.put_i32(header.records);
    batch.put_slice(payload);
    seal(&mut batch);
    batch.into()
}
