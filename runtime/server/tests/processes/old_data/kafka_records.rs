//! Kafka's record batches, and the digest of their records that `expected.json` has.

use std::io::{self, Read};

use bytes::{Buf, Bytes};
use kafka_protocol::records::{Compression, Record, RecordBatchDecoder, RecordBatchEncoder};
use kafka_protocol::records::{RecordEncodeOptions, RecordSet, TimestampType};

use super::sha256;

/// Where a batch has its greatest timestamp.
const MAX_TIMESTAMP_AT: usize = 35;

/// Takes the first batch off `bytes`.
pub fn decode(bytes: &mut Bytes) -> RecordSet {
    let appended_at = (&bytes[MAX_TIMESTAMP_AT..]).get_i64();
    let inflate = |bytes: &mut Bytes, codec| Ok(inflate(bytes, codec)?.into());
    let mut batch =
        RecordBatchDecoder::decode_with_custom_compression(bytes, Some(inflate)).expect("a batch");
    // Consumers do this, but the decoder does not.
    for record in &mut batch.records {
        if record.timestamp_type == TimestampType::LogAppend {
            record.timestamp = appended_at;
        }
    }
    batch
}

fn inflate(bytes: &[u8], codec: Compression) -> io::Result<Vec<u8>> {
    let mut decoder: Box<dyn Read> = match codec {
        Compression::None => Box::new(bytes),
        Compression::Gzip => Box::new(flate2::read::GzDecoder::new(bytes)),
        Compression::Snappy => return Ok(snap::raw::Decoder::new().decompress_vec(bytes)?),
        Compression::Lz4 => Box::new(lz4_flex::frame::FrameDecoder::new(bytes)),
        Compression::Zstd => {
            Box::new(ruzstd::decoding::StreamingDecoder::new(bytes).map_err(io::Error::other)?)
        }
    };
    let mut inflated = Vec::new();
    decoder.read_to_end(&mut inflated)?;
    Ok(inflated)
}

/// A batch of one record.
pub fn encode(record: &Record) -> Bytes {
    let options = RecordEncodeOptions { version: 2, compression: Compression::None };
    let mut batch = Vec::new();
    RecordBatchEncoder::encode(&mut batch, [record], &options).expect("a valid record");
    batch.into()
}

/// SHA-256 of Python's `repr` of a list of `(offset, key, value, headers, (timestamp type, timestamp))`.
pub fn digest(records: &[Record]) -> String {
    let repr = |bytes: &Option<Bytes>| {
        bytes.as_ref().map_or("None".into(), |bytes| format!("b'{}'", bytes.escape_ascii()))
    };
    let row = |record: &Record| {
        let Record { offset, key, value, headers, timestamp, .. } = record;
        let headers = headers.iter().map(|(name, value)| format!("('{name}', {})", repr(value)));
        let (headers, kind) = (Vec::from_iter(headers).join(", "), record.timestamp_type as u8 + 1);
        format!("({offset}, {}, {}, [{headers}], ({kind}, {timestamp}))", repr(key), repr(value))
    };
    sha256(&format!("[{}]", Vec::from_iter(records.iter().map(row)).join(", ")))
}
