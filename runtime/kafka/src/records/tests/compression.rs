//! The variants of each codec that producers send, damaged streams, and the limit on inflating.

use std::io::Write;

use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};

use super::*;
use crate::records::inflater::Inflater;

/// A batch that declares `RECORDS`.
fn of_stream(codec: Codec, stream: &[u8]) -> Bytes {
    assemble(&header(codec, None, RECORDS), stream)
}

#[track_caller]
fn assert_damaged(codec: Codec, stream: &[u8], words: &str) {
    assert_refused(of_stream(codec, stream), ErrorCode::UNKNOWN_SERVER_ERROR, words);
}

fn raw_snappy(payload: &[u8]) -> Vec<u8> {
    snap::raw::Encoder::new().compress_vec(payload).unwrap()
}

fn lz4(info: FrameInfo) -> Vec<u8> {
    let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
    encoder.write_all(&payload(RECORDS)).unwrap();
    // Or `finish` adds the content's size to the header.
    encoder.flush().unwrap();
    encoder.finish().unwrap()
}

#[test]
fn zstd_needs_produce_version_7() {
    let code = |codec, produce_version| {
        let sent = compressed_batch(codec, None, RECORDS);
        check(sent, &Rules { produce_version, ..RULES }).err().map(|invalid| invalid.code)
    };
    assert_eq!(code(Codec::Zstd, 6), Some(ErrorCode::UNSUPPORTED_COMPRESSION_TYPE));
    assert_eq!(code(Codec::Zstd, 7), None);
    assert_eq!(code(Codec::Lz4, 3), None);
}

#[test]
fn an_unknown_codec_outranks_other_faults_of_the_header() {
    let sent = changed(|header| header.attributes = 5 | CONTROL_BIT);
    assert_refused(sent, ErrorCode::UNKNOWN_SERVER_ERROR, "compression type is 5");
}

#[test]
fn records_may_straddle_the_pieces() {
    let values: Vec<_> = (0..5000).map(|index| vec![index as u8; index % 37]).collect();
    let mut records: Vec<_> = values.iter().map(|value| (150, &value[..])).collect();
    records.push((160, b"last"));
    for codec in CODECS {
        let (_, stored) = check(compressed_batch(codec, None, &records), &RULES).unwrap();
        assert_eq!(first_at_or_after(&stored, 151, 0), Some((5000, 160)));
    }
}

#[test]
fn streams_may_be_concatenated_except_with_lz4() {
    let payload = payload(RECORDS);
    let halves = |codec| [&payload[..7], &[], &payload[7..]].map(|part| compress(codec, part));
    for codec in [Codec::Gzip, Codec::Snappy, Codec::Zstd] {
        check(of_stream(codec, &halves(codec).concat()), &RULES).unwrap();
    }
    assert_damaged(Codec::Lz4, &halves(Codec::Lz4).concat(), "does not end");
}

#[test]
fn a_stream_that_is_cut_off_or_goes_on_is_refused() {
    for codec in &CODECS[1..] {
        let stream = compress(*codec, &payload(RECORDS));
        for length in 0..stream.len() {
            let checked = check(of_stream(*codec, &stream[..length]), &RULES);
            assert!(checked.is_err(), "{codec:?}, cut to {length} bytes");
        }
        assert_damaged(*codec, &[&stream[..], b"and more"].concat(), "cannot be decompressed");
    }
}

#[test]
fn snappy_may_be_raw() {
    check(of_stream(Codec::Snappy, &raw_snappy(&payload(RECORDS))), &RULES).unwrap();
    let zeros: &[(i64, &[u8])] = &[(150, &[0; 500_000])];
    let densest = assemble(&header(Codec::Snappy, None, zeros), &raw_snappy(&payload(zeros)));
    check(densest.clone(), &RULES).unwrap();
    let strict = Rules { inflated_bytes_max: 500_000, ..RULES };
    assert_eq!(check(densest, &strict).unwrap_err().code, ErrorCode::MESSAGE_TOO_LARGE);
}

#[test]
fn the_versions_of_the_snappy_framing_are_ignored() {
    let mut stream = compress(Codec::Snappy, &payload(RECORDS));
    stream[8..16].fill(0);
    check(of_stream(Codec::Snappy, &stream), &RULES).unwrap();
}

#[test]
fn snappy_cannot_declare_more_than_its_bytes_hold() {
    assert_damaged(Codec::Snappy, b"\xff\xff\xff\xff\x0f\0a", "cannot hold 4294967295");
}

#[test]
fn an_empty_block_hides_nothing_after_it() {
    let stream = compress(Codec::Snappy, &payload(RECORDS));
    let sent = of_stream(Codec::Snappy, &[&stream[..], b"\0\0\0\x01\0", &stream[16..]].concat());
    assert_refused(sent, ErrorCode::INVALID_RECORD, "bytes follow");

    let frame = lz4(FrameInfo::new());
    let blocks_and_empty = [&frame[..frame.len() - 4], b"\x01\0\0\0\0"].concat();
    let sent = of_stream(Codec::Lz4, &[&blocks_and_empty, &frame[7..]].concat());
    assert_refused(sent, ErrorCode::INVALID_RECORD, "bytes follow");
}

#[test]
fn lz4_may_have_every_option_that_java_reads() {
    let size = Some(payload(RECORDS).len() as u64);
    let info = FrameInfo::new().block_size(BlockSize::Max4MB).content_size(size);
    let mut frame = lz4(info.block_checksums(true).content_checksum(true));
    check(of_stream(Codec::Lz4, &frame), &RULES).unwrap();
    *frame.last_mut().unwrap() ^= 1;
    assert_damaged(Codec::Lz4, &frame, "Checksum");
    assert_damaged(Codec::Lz4, &lz4(FrameInfo::new().block_mode(BlockMode::Linked)), "linked");
}

#[test]
fn the_window_of_zstd_is_limited() {
    let frame = |window_log: u8| {
        let mut encoder = zstd::Encoder::new(Vec::new(), 1).unwrap();
        encoder.write_all(&payload(RECORDS)).unwrap();
        let mut frame = encoder.finish().unwrap();
        // The window descriptor follows the magic and the flags.
        frame[5] = (window_log - 10) << 3;
        frame
    };
    check(of_stream(Codec::Zstd, &frame(27)), &RULES).unwrap();
    assert_damaged(Codec::Zstd, &frame(28), "too much memory");
}

#[test]
fn the_limit_on_inflating_is_exact() {
    let size = payload(RECORDS).len();
    for codec in CODECS {
        let code = |inflated_bytes_max| {
            let sent = compressed_batch(codec, None, RECORDS);
            check(sent, &Rules { inflated_bytes_max, ..RULES }).err().map(|invalid| invalid.code)
        };
        assert_eq!(code(size), None);
        assert_eq!(code(size - 1), (codec != Codec::None).then_some(ErrorCode::MESSAGE_TOO_LARGE));
    }
}

#[test]
fn a_batch_that_inflates_a_thousandfold_needs_little_memory() {
    let zeros = vec![0; 4 << 20];
    for codec in &CODECS[1..] {
        let sent = compressed_batch(*codec, None, &[(150, &zeros)]);
        assert!(*codec != Codec::Zstd || sent.len() * 1000 < zeros.len());
        assert_refused(sent.clone(), ErrorCode::MESSAGE_TOO_LARGE, "limit of 1048576 bytes");
        check(sent.clone(), &Rules { inflated_bytes_max: 5 << 20, ..RULES }).unwrap();

        let mut inflater = Inflater::new(*codec, &sent[HEADER_BYTES..], usize::MAX).unwrap();
        let mut piece = vec![0];
        while !piece.is_empty() {
            inflater.next_piece(&mut piece).unwrap();
        }
        assert!(inflater.inflated_bytes() > zeros.len());
        assert!(piece.capacity() <= 32 * 1024, "{codec:?}: {}", piece.capacity());
    }
}
