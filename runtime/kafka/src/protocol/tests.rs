//! The codec's limits and corner cases, on bytes that are written out.

mod every_api;

use bytes::Bytes;

use super::api_versions::{ApiVersionsRequest, ApiVersionsResponse};
use super::delete_groups::DeleteGroupsRequest;
use super::fetch::{FetchRequest, FetchResponse, FetchableTopicResponse, PartitionData};
use super::heartbeat::HeartbeatRequest;
use super::join_group::{JoinGroupRequest, JoinGroupResponse};
use super::metadata::MetadataRequest;
use super::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestTopic};
use super::produce::{
    PartitionProduceResponse, ProduceRequest, ProduceResponse, TopicProduceResponse,
};
use super::reader::{ELEMENTS_MAX, STRING_BYTES_MAX};
use super::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use super::writer::COPIED_BYTES_MAX;
use super::*;

fn decode<R: Request>(version: i16, parts: &[&[u8]]) -> Result<R, Malformed> {
    decode_request(parts.concat().into(), version)
}

fn as_received<R: Request>(request: &R, version: i16) -> Result<R, Malformed> {
    let mut frame = encode_request(request, version, 1, "client").slice(4..);
    decode_header(&mut frame)?;
    decode_request(frame, version)
}

fn as_answered<R: Request>(response: &R::Response, version: i16) -> R::Response {
    let frame = Bytes::from(encode_response::<R>(response, version, 1).concat());
    decode_response::<R>(frame.slice(4..), version).unwrap().1
}

#[test]
fn the_header_of_an_unknown_api_or_version_is_left_to_the_caller() {
    for (api_key, version) in [(18_i16, 99_i16), (999, 0), (-1, -1)] {
        let front = [api_key.to_be_bytes(), version.to_be_bytes()].concat();
        let mut frame = Bytes::from([&front[..], b"\0\0\0\x07\0\x01c\xff\xff"].concat());
        let expected = RequestHeader { api_key, version, correlation_id: 7, client_id: "c".into() };
        assert_eq!(decode_header(&mut frame), Ok(expected));
    }
    let refused = Malformed::Version { api: "ApiVersions", version: 99 };
    assert_eq!(decode::<ApiVersionsRequest>(99, &[]), Err(refused));
}

#[test]
fn a_flexible_header_may_have_no_client_id_and_unknown_tags() {
    let mut frame = Bytes::from_static(b"\0\x12\0\x03\0\0\0\x07\xff\xff\x01\x05\x02xybody");
    assert_eq!(decode_header(&mut frame).unwrap().client_id, "");
    assert_eq!(frame, "body");
}

#[test]
fn the_answer_to_a_too_new_api_versions_has_the_oldest_layout() {
    let response =
        ApiVersionsResponse { error_code: ErrorCode::UNSUPPORTED_VERSION, ..Default::default() };
    let frame = encode_response::<ApiVersionsRequest>(&response, 0, 7).concat();
    assert_eq!(frame, b"\0\0\0\x0a\0\0\0\x07\0\x23\0\0\0\0");
}

/// The reference crate has dropped these versions.
#[test]
fn produce_before_version_3_can_be_read_and_answered() {
    let topics = b"\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\x05";
    let partition = PartitionProduceResponse {
        index: 5,
        error_code: ErrorCode::UNSUPPORTED_VERSION,
        base_offset: -1,
        ..Default::default()
    };
    let topic = TopicProduceResponse { name: "t".into(), partition_responses: vec![partition] };
    let response =
        ProduceResponse { responses: vec![topic], throttle_time_ms: 9, ..Default::default() };
    let ends: [&[u8]; 3] = [b"", b"\0\0\0\x09", b"\xff\xff\xff\xff\xff\xff\xff\xff\0\0\0\x09"];
    for (version, end) in (0..).zip(ends) {
        let request: ProduceRequest =
            decode(version, &[b"\0\x01\0\0\0\x64", topics, b"\0\0\0\x02ab"]).unwrap();
        assert_eq!((request.acks, request.timeout_ms), (1, 100));
        assert_eq!(request.topic_data[0].partition_data[0].records, Some("ab".into()));
        let frame = encode_response::<ProduceRequest>(&response, version, 7).concat();
        assert_eq!(frame[8..], [topics, &b"\0\x23"[..], &[0xff; 8], end].concat());
    }
}

#[test]
fn unknown_tagged_fields_and_trailing_bytes_are_skipped() {
    let tags = b"\x02\x00\x00\x81\x01\x03abc";
    let request: MetadataRequest =
        decode(9, &[b"\x02\x02t", tags, b"\0\x01\0", tags, b"?"]).unwrap();
    assert_eq!(request.topics.unwrap()[0].name.as_deref(), Some("t"));
    assert!(!request.allow_auto_topic_creation);
    assert!(request.include_cluster_authorized_operations);
}

/// The error names the declared length, so it comes before any element is read or stored.
#[test]
fn huge_lengths_are_refused_before_anything_is_allocated() {
    let refused = Malformed::Truncated { needed: i32::MAX as usize, left: 2 };
    let (old, huge) = (b"\x7f\xff\xff\xff\0\0", b"\x80\x80\x80\x80\x08\0\0");
    assert_eq!(decode::<MetadataRequest>(1, &[old]), Err(refused));
    assert_eq!(decode::<SaslAuthenticateRequest>(1, &[old]), Err(refused));
    assert_eq!(decode::<MetadataRequest>(9, &[huge]), Err(refused));
    assert_eq!(decode::<SaslAuthenticateRequest>(2, &[huge]), Err(refused));
    assert_eq!(decode::<HeartbeatRequest>(4, &[huge]), Err(refused));

    let tag = Malformed::Truncated { needed: 1 << 31, left: 2 };
    assert_eq!(decode::<DeleteGroupsRequest>(2, &[b"\x01\x01\0", huge]), Err(tag));
    let tags = Malformed::Truncated { needed: 1, left: 0 };
    assert_eq!(decode::<DeleteGroupsRequest>(2, &[b"\x01", huge]), Err(tags));
}

#[test]
fn a_varint_has_at_most_32_bits() {
    for varint in [&b"\x81\x80\x80\x80\x10\0"[..], b"\x81\x80\x80\x80\x80\0\0"] {
        assert_eq!(decode::<DeleteGroupsRequest>(2, &[varint]), Err(Malformed::Varint));
    }
}

#[test]
fn the_limit_on_elements_counts_all_arrays_of_a_request() {
    let request = |last: usize| {
        let topic =
            |count| OffsetFetchRequestTopic { name: "t".into(), partition_indexes: vec![0; count] };
        let topics = Some(vec![topic(ELEMENTS_MAX / 2), topic(last)]);
        OffsetFetchRequest { topics, ..Default::default() }
    };
    for version in [5, 6] {
        assert!(as_received(&request(ELEMENTS_MAX / 2 - 2), version).is_ok());
        let refused = as_received(&request(ELEMENTS_MAX / 2 - 1), version);
        assert_eq!(refused.err(), Some(Malformed::TooManyElements));
    }
}

#[test]
fn null_is_read_and_written_only_where_the_version_allows_it() {
    let null = [0xff; 4];
    assert_eq!(decode::<HeartbeatRequest>(0, &[&null]), Err(Malformed::Null));
    assert_eq!(decode::<SaslAuthenticateRequest>(0, &[&null]), Err(Malformed::Null));
    assert_eq!(decode::<DeleteGroupsRequest>(0, &[&null]), Err(Malformed::Null));
    assert_eq!(decode::<MetadataRequest>(0, &[&null]), Err(Malformed::Null));
    assert_eq!(decode::<MetadataRequest>(1, &[&null]).unwrap().topics, None);

    let response = JoinGroupResponse { protocol_name: None, ..Default::default() };
    assert_eq!(as_answered::<JoinGroupRequest>(&response, 6).protocol_name.as_deref(), Some(""));
    assert_eq!(as_answered::<JoinGroupRequest>(&response, 7).protocol_name, None);
}

#[test]
fn strings_of_requests_are_bounded_and_made_valid() {
    let long = [b'a'; STRING_BYTES_MAX + 1];
    let refused = decode::<DeleteGroupsRequest>(2, &[b"\x02\x81\x80\x02", &long, b"\0"]);
    assert_eq!(refused, Err(Malformed::LongString(STRING_BYTES_MAX + 1)));
    let mended: DeleteGroupsRequest = decode(2, &[b"\x02\x03a\xff\0"]).unwrap();
    assert_eq!(mended.groups_names, ["a\u{fffd}"]);
}

#[test]
fn a_long_string_of_a_response_is_cut_between_characters() {
    let error_message = Some("é".repeat(STRING_BYTES_MAX));
    let response = SaslAuthenticateResponse { error_message, ..Default::default() };
    for version in [1, 2] {
        let answered = as_answered::<SaslAuthenticateRequest>(&response, version);
        assert_eq!(answered.error_message, Some("é".repeat(STRING_BYTES_MAX / 2)));
    }
}

#[test]
fn byte_fields_of_a_request_are_slices_of_it() {
    let body = Bytes::from(b"\0\0\0\x03abc".to_vec());
    let request: SaslAuthenticateRequest = decode_request(body.clone(), 0).unwrap();
    assert_eq!(request.auth_bytes.as_ptr(), body[4..].as_ptr());
}

#[test]
fn large_byte_fields_of_a_response_are_shared() {
    let (small, large) = (vec![1; COPIED_BYTES_MAX], Bytes::from(vec![2; COPIED_BYTES_MAX + 1]));
    let partitions = [large.clone(), small.into(), large.clone()]
        .map(|records| PartitionData { records: Some(records), ..Default::default() });
    let topic =
        FetchableTopicResponse { topic: "t".into(), topic_id: 0, partitions: partitions.into() };
    let response = FetchResponse { responses: vec![topic], ..Default::default() };
    // Only a flexible version has bytes after the last records.
    for (version, count) in [(11, 4), (12, 5)] {
        let chunks = encode_response::<FetchRequest>(&response, version, 1);
        assert_eq!(chunks.len(), count);
        assert_eq!([chunks[1].as_ptr(), chunks[3].as_ptr()], [large.as_ptr(); 2]);
        let frame = chunks.concat();
        assert_eq!(frame[..4], (frame.len() as i32 - 4).to_be_bytes());
        assert_eq!(as_answered::<FetchRequest>(&response, version), response);
    }
}
