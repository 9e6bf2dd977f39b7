//! Each rule for a batch, by a good batch with one thing changed.

mod compression;

use bytes::Bytes;
use kafka_protocol::records as reference;
use proptest::collection::vec;
use proptest::prelude::*;

use super::header::{
    CONTROL_BIT, LENGTH_AT, LOG_APPEND_TIME_BIT, MAGIC_AT, TRANSACTIONAL_BIT, seal,
};
use super::testing::*;
use super::*;
use crate::protocol::ErrorCode;

const CODECS: [Codec; 5] = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];
const RECORDS: &[(i64, &[u8])] = &[(150, b"one"), (170, b""), (120, b"three")];
const RULES: Rules = Rules {
    produce_version: 9,
    timestamps: 100..=200,
    log_append_time: None,
    inflated_bytes_max: 1 << 20,
    needs_keys: false,
};
const STAMPING: Rules = Rules { log_append_time: Some(999), ..RULES };

fn changed(change: impl FnOnce(&mut BatchHeader)) -> Bytes {
    let mut header = header(Codec::None, None, RECORDS);
    change(&mut header);
    assemble(&header, &payload(RECORDS))
}

fn with_bytes(at: usize, bytes: &[u8]) -> Vec<u8> {
    let mut batch = batch(None, RECORDS).to_vec();
    batch[at..][..bytes.len()].copy_from_slice(bytes);
    batch
}

/// A batch that declares one record at time 150.
fn of_one_record(codec: Codec, record: &[u8]) -> Bytes {
    assemble(&header(codec, None, &RECORDS[..1]), &compress(codec, record))
}

#[track_caller]
fn assert_refused(batch: impl Into<Bytes>, code: ErrorCode, words: &str) {
    let invalid = check(batch.into(), &RULES).unwrap_err();
    assert_eq!(invalid.code, code, "{invalid:?}");
    assert!(invalid.message.contains(words), "{invalid:?}");
}

#[test]
fn a_good_batch_is_returned_without_a_copy() {
    for codec in CODECS {
        let sent = compressed_batch(codec, Some((7, 1, 40)), RECORDS);
        let (header, stored) = check(sent.clone(), &RULES).unwrap();
        assert_eq!((stored.as_ptr(), stored.len()), (sent.as_ptr(), sent.len()));
        let expected = testing::header(codec, Some((7, 1, 40)), RECORDS);
        assert_eq!(header, BatchHeader { bytes: sent.len(), ..expected });
        assert_eq!(header.is_compressed(), codec != Codec::None);
    }
}

#[test]
fn a_batch_of_another_encoder_is_understood() {
    let record = |offset: i64| reference::Record {
        transactional: true,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: 3,
        producer_id: 7,
        producer_epoch: 2,
        timestamp_type: reference::TimestampType::Creation,
        offset,
        sequence: 40 + offset as i32,
        timestamp: 110 + 80 * offset,
        key: (offset == 0).then(|| "key".into()),
        value: (offset == 1).then(|| vec![0; 300].into()),
        headers: [("a".into(), Some("b".into())), ("c".into(), None)].into_iter().collect(),
    };
    let options =
        reference::RecordEncodeOptions { version: 2, compression: reference::Compression::None };
    let mut sent = bytes::BytesMut::new();
    reference::RecordBatchEncoder::encode(&mut sent, &[record(0), record(1)], &options).unwrap();
    let expected = BatchHeader {
        bytes: sent.len(),
        leader_epoch: 3,
        attributes: TRANSACTIONAL_BIT,
        ..header(Codec::None, Some((7, 2, 40)), &[(110, b""), (190, b"")])
    };
    assert_eq!(BatchHeader::parse(&sent), Some(expected));
    assert!(expected.is_transactional());

    let (_, mut stamped) = check(sent.freeze(), &STAMPING).unwrap();
    let read = reference::RecordBatchDecoder::decode(&mut stamped).unwrap();
    assert_eq!(read.records[1].timestamp_type, reference::TimestampType::LogAppend);
}

#[test]
fn a_header_is_parsed_from_its_own_bytes_alone() {
    let sent = changed(|header| header.base_offset = 10);
    assert_eq!(BatchHeader::parse(&sent[..HEADER_BYTES]).unwrap().last_offset(), 12);
    assert_eq!(BatchHeader::parse(&sent[..HEADER_BYTES - 1]), None);
    assert_eq!(BatchHeader::parse(&with_bytes(MAGIC_AT, &[1])), None);
    assert_eq!(BatchHeader::parse(&with_bytes(LENGTH_AT, &48_i32.to_be_bytes())), None);
    assert_eq!(BatchHeader::parse(&with_bytes(LENGTH_AT, &[0xff; 4])), None);
}

#[test]
fn there_must_be_exactly_one_whole_batch() {
    let good = batch(None, RECORDS);
    for length in 0..good.len() {
        assert_refused(good.slice(..length), ErrorCode::INVALID_RECORD, "no whole record batch");
    }
    assert_refused(good.repeat(2), ErrorCode::INVALID_RECORD, "only one record batch");
    assert_refused([&good[..], &[0; 12]].concat(), ErrorCode::CORRUPT_MESSAGE, "length 0");
    let with_a_beginning = Bytes::from([&good[..], &good[..30]].concat());
    assert_eq!(check(with_a_beginning, &RULES).unwrap().1, good);
}

#[test]
fn only_format_2_is_accepted() {
    for (magic, code) in [
        (0, ErrorCode::UNSUPPORTED_FOR_MESSAGE_FORMAT),
        (1, ErrorCode::UNSUPPORTED_FOR_MESSAGE_FORMAT),
        (3, ErrorCode::CORRUPT_MESSAGE),
        (255, ErrorCode::CORRUPT_MESSAGE),
    ] {
        assert_refused(with_bytes(MAGIC_AT, &[magic]), code, "message format");
    }
}

#[test]
fn a_wrong_length_or_checksum_is_corruption() {
    for (length, words) in [(-1_i32, "length -1"), (13, "length 13"), (48, "header alone")] {
        let sent = with_bytes(LENGTH_AT, &length.to_be_bytes())[..60].to_vec();
        assert_refused(sent, ErrorCode::CORRUPT_MESSAGE, words);
    }
    let good = batch(None, RECORDS);
    for at in MAGIC_AT + 1..good.len() {
        assert_refused(with_bytes(at, &[!good[at]]), ErrorCode::CORRUPT_MESSAGE, "CRC-32C");
    }
}

#[test]
fn the_header_must_be_that_of_a_producer() {
    for (sent, words) in [
        (changed(|header| header.base_offset = 1), "base offset is 1"),
        (batch(None, &[]), "declares 0 records"),
        (changed(|header| header.records = i32::MIN), "at least 1"),
        (changed(|header| header.last_offset_delta = 3), "last offset delta is 3"),
        (changed(|header| header.attributes = CONTROL_BIT), "control"),
        (batch(Some((0, 0, -1)), RECORDS), "sequence -1"),
    ] {
        assert_refused(sent, ErrorCode::INVALID_RECORD, words);
    }
}

#[test]
fn the_header_must_count_the_records() {
    for codec in CODECS {
        for (records, words) in [(2, "bytes follow"), (4, "ends before"), (i32::MAX, "ends before")]
        {
            let header = BatchHeader {
                records,
                last_offset_delta: records - 1,
                ..header(codec, None, RECORDS)
            };
            let sent = assemble(&header, &compress(codec, &payload(RECORDS)));
            assert_refused(sent, ErrorCode::INVALID_RECORD, words);
        }
    }
}

#[test]
fn every_field_of_a_record_is_checked() {
    // Attributes, timestamp delta, offset delta, key, value, headers.
    let fields = |numbers: &[i64]| record(&[&varints(numbers)]);
    let cases = [
        (fields(&[0, 0, 1, -1, -1, 0]), "offset delta 1"),
        (fields(&[0, 0, 0, 9, -1, 0]), "ends before"),
        (fields(&[0, 0, 0, -1, i32::MAX.into(), 0]), "ends before"),
        (fields(&[0, 0, 0, -1, -1, -1]), "-1 headers"),
        (fields(&[0, 0, 0, -1, -1, i32::MAX.into(), 0, 0]), "ends before"),
        (fields(&[0, 0, 0, -1, -1, 1, -1, 0]), "null key"),
        (fields(&[0, 0, 0, -1, -1, 1, 0, 9]), "ends before"),
        (fields(&[0, 0, 0, -1, -1, 0, 0]), "declares 7 bytes, but its fields take 6"),
        (varints(&[5, 0, 0, 0, -1, -1, 0]), "declares 5 bytes"),
        (varints(&[-6, 0, 0, 0, -1, -1, 0]), "declares -6 bytes"),
        (fields(&[0, 0, 1 << 31, -1, -1, 0]), "varint"),
        (record(&[&[0], &[0x80; 10], &varints(&[0, 0, -1, -1, 0])]), "varint"),
    ];
    for codec in CODECS {
        let good = fields(&[0, 0, 0, 1, 0, -1, 2, 0, -1, 1, 0, 1, 0]);
        check(of_one_record(codec, &good), &RULES).unwrap();
        for (record, words) in &cases {
            assert_refused(of_one_record(codec, record), ErrorCode::INVALID_RECORD, words);
        }
    }
}

#[test]
fn create_times_must_be_in_range_or_absent() {
    let sent = |timestamp| batch(None, &[(150, b""), (timestamp, b""), (timestamp, b"")]);
    for timestamp in [100, 200, -1] {
        check(sent(timestamp), &RULES).unwrap();
    }
    for timestamp in [99, 201, -2, i64::MIN, i64::MAX] {
        let invalid = check(sent(timestamp), &RULES).unwrap_err();
        assert_eq!((invalid.code, invalid.record), (ErrorCode::INVALID_TIMESTAMP, Some(1)));
        assert!(invalid.message.contains(&format!("{timestamp}, outside 100 to 200")));
        check(sent(timestamp), &STAMPING).unwrap();
    }
}

#[test]
fn an_unreadable_record_outranks_a_bad_timestamp() {
    let late: &[(i64, &[u8])] = &[(999, b"")];
    let sent = assemble(&header(Codec::None, None, late), &[payload(late), vec![0]].concat());
    assert_refused(sent, ErrorCode::INVALID_RECORD, "bytes follow");
}

#[test]
fn a_wrong_max_timestamp_is_mended() {
    for codec in CODECS {
        let good = check(compressed_batch(codec, None, RECORDS), &RULES).unwrap();
        for max_timestamp in [-1, 150, 9999] {
            let sent = assemble(&BatchHeader { max_timestamp, ..good.0 }, &good.1[HEADER_BYTES..]);
            assert_eq!(check(sent, &RULES).unwrap(), good);
        }
    }
}

#[test]
fn log_append_time_is_stamped_into_the_header() {
    let expected =
        changed(|header| (header.attributes, header.max_timestamp) = (LOG_APPEND_TIME_BIT, 999));
    let stamped = check(batch(None, RECORDS), &STAMPING).unwrap();
    assert_eq!(stamped, (BatchHeader::parse(&expected).unwrap(), expected));
}

#[test]
fn a_producer_cannot_claim_log_append_time() {
    let sent = changed(|header| header.attributes = LOG_APPEND_TIME_BIT);
    assert_eq!(check(sent.clone(), &STAMPING).unwrap_err().code, ErrorCode::INVALID_TIMESTAMP);
    assert_eq!(check(sent, &RULES).unwrap().1, batch(None, RECORDS));
    let timeless =
        changed(|header| (header.attributes, header.max_timestamp) = (LOG_APPEND_TIME_BIT, -1));
    assert_refused(timeless, ErrorCode::INVALID_TIMESTAMP, "LogAppendTime");
}

/// A batch as a partition stores it, from offset 10 on.
fn stored(codec: Codec, rules: &Rules) -> Vec<u8> {
    let (_, batch) = check(compressed_batch(codec, None, RECORDS), rules).unwrap();
    [&10_i64.to_be_bytes(), &batch[8..]].concat()
}

#[test]
fn a_lookup_finds_the_first_record_that_is_late_enough() {
    for codec in CODECS {
        let batch = stored(codec, &RULES);
        assert_eq!(first_at_or_after(&batch, 120, 0), Some((10, 150)));
        assert_eq!(first_at_or_after(&batch, 151, 0), Some((11, 170)));
        assert_eq!(first_at_or_after(&batch, 170, 11), Some((11, 170)));
        assert_eq!(first_at_or_after(&batch, 120, 12), Some((12, 120)));
        assert_eq!(first_at_or_after(&batch.repeat(2), 121, 12), None);
        assert_eq!(first_at_or_after(&batch, 171, 0), None);
        assert_eq!(first_at_or_after(&batch[..batch.len() - 1], 0, 0), None);
    }
}

#[test]
fn a_lookup_uses_the_log_append_time() {
    let batch = stored(Codec::None, &STAMPING);
    assert_eq!(first_at_or_after(&batch, 999, 0), Some((10, 999)));
    assert_eq!(first_at_or_after(&batch, 0, 12), Some((12, 999)));
    assert_eq!(first_at_or_after(&batch, 0, 13), None);
    assert_eq!(first_at_or_after(&batch, 1000, 0), None);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4000))]

    /// The checksum is renewed, or it would stop nearly every change.
    #[test]
    fn a_changed_batch_is_refused_or_stays_readable(
        codec in prop::sample::select(&CODECS[..]),
        changes in vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let mut sent = compressed_batch(codec, None, RECORDS).to_vec();
        for (place, byte) in changes {
            *place.get_mut(&mut sent) = byte;
        }
        seal(&mut sent);
        first_at_or_after(&sent, 160, 0);
        if let Ok((header, stored)) = check(sent.into(), &RULES) {
            prop_assert_eq!(check(stored.clone(), &RULES), Ok((header, stored.clone())));
            let last = first_at_or_after(&stored, i64::MIN, header.last_offset());
            prop_assert_eq!(last.map(|found| found.0), Some(header.last_offset()));
            prop_assert!(first_at_or_after(&stored, header.max_timestamp, 0).is_some());
        }
    }
}
