//! Kafka's requests and record batches, as any client may send them.

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::{ApiKey, RequestHeader};
use kafka_protocol::protocol::Encodable;
use kafka_protocol::records::{
    Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};
use polyraft_kafka::simulation::{check_batch, decode_any};

const LENGTH_AT: usize = 8;
const CRC_AT: usize = 17;
const ATTRIBUTES_AT: usize = 21;
const HEADER_BYTES: usize = 61;

/// A request is no larger in memory than a multiple of its bytes, and what follows it changes nothing.
pub fn request(frame: &[u8]) {
    let Some(fields) = decode_any(Bytes::copy_from_slice(frame)) else { return };
    assert!(fields.len() <= 200 * frame.len(), "{} bytes became {}", frame.len(), fields.len());
    assert_eq!(decode_any([frame, b"more"].concat().into()), Some(fields));
}

/// For each API, the newest version that is served. Each of its strings and arrays has one element.
pub fn request_seeds() -> Vec<Vec<u8>> {
    let frame = |key: ApiKey, version, body: &[u8]| {
        let header = RequestHeader::default().with_request_api_key(key as i16);
        let mut frame = BytesMut::new();
        let header = header.with_request_api_version(version);
        header.encode(&mut frame, key.request_header_version(version)).ok()?;
        frame.extend_from_slice(body);
        decode_any(frame.clone().into()).map(|_| frame.to_vec())
    };
    // As a compact length, 2 means one element. As tagged fields, it means two of two bytes each.
    let newest =
        |key| (0..13).rev().find_map(|it| frame(key, it, &[2; 200]).or(frame(key, it, &[0; 40])));
    ApiKey::iter().filter_map(newest).collect()
}

/// Gives a batch the length and the checksum that fit.
fn sealed(mut batch: Vec<u8>) -> Vec<u8> {
    if batch.len() >= HEADER_BYTES {
        let (length, crc) = (batch.len() - LENGTH_AT - 4, crc32c::crc32c(&batch[ATTRIBUTES_AT..]));
        batch[LENGTH_AT..][..4].copy_from_slice(&(length as u32).to_be_bytes());
        batch[CRC_AT..][..4].copy_from_slice(&crc.to_be_bytes());
    }
    batch
}

/// What is stored of a batch passes again unchanged, and a search finds its largest timestamp.
pub fn records(batch: &[u8]) {
    for (batch, append_time) in
        [(batch.to_vec(), None), (sealed(batch.to_vec()), None), (sealed(batch.to_vec()), Some(7))]
    {
        let Some(checked) = check_batch(batch.into(), append_time) else { continue };
        let (stored, largest, found) = &checked;
        assert!(found.is_some(), "no record has the largest timestamp, {largest}");
        // No producer may send a batch with an append time.
        if append_time.is_none() {
            assert_eq!(check_batch(stored.clone(), None).as_ref(), Some(&checked));
        }
    }
}

/// Three records with each codec. The compressed ones hold their bytes as literals.
pub fn record_seeds() -> Vec<Vec<u8>> {
    let record = |offset: i64| Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id: 5,
        producer_epoch: 0,
        timestamp_type: TimestampType::Creation,
        offset,
        sequence: offset as i32,
        timestamp: 1_000 - offset,
        key: (offset > 0).then(|| "k".into()),
        value: Some("value".into()),
        headers: [("h".into(), None)].into_iter().take(offset as usize).collect(),
    };
    let options = RecordEncodeOptions { version: 2, compression: Compression::None };
    let mut plain = BytesMut::new();
    RecordBatchEncoder::encode(&mut plain, &[0, 1, 2].map(record), &options).expect("it is valid");
    let (header, payload) = plain.split_at(HEADER_BYTES);
    let length = payload.len() as u8;
    let around: [(&[u8], &[u8]); 5] = [
        (&[], &[]),
        // Its checksum is wrong: the fuzzer begins with the inflation.
        (
            &[0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 3, 1, length, 0, !length, 0xff],
            &[0, 0, 0, 0, length, 0, 0, 0],
        ),
        (&[length, (length - 1) << 2], &[]),
        (&[0x04, 0x22, 0x4d, 0x18, 0x60, 0x40, 0x82, length, 0, 0, 0x80], &[0; 4]),
        (&[0x28, 0xb5, 0x2f, 0xfd, 0x20, length, length << 3 | 1, length >> 5, 0], &[]),
    ];
    let with_codec = |(codec, (before, behind)): (u8, (&[u8], &[u8]))| {
        let mut batch = [header, before, payload, behind].concat();
        batch[ATTRIBUTES_AT + 1] |= codec;
        let batch = sealed(batch);
        assert!(codec == 1 || check_batch(batch.clone().into(), None).is_some(), "codec {codec}");
        batch
    };
    (0..).zip(around).map(with_codec).collect()
}
