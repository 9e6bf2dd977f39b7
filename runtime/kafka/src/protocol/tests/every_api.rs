//! Every version of every API, compared with the crate `kafka-protocol` and fed with damaged bytes.
//!
//! That crate must read what we write, write the same bytes again, and show each value under the
//! same field name. Reading those bytes must give us the message that we began with.

use std::fmt::Debug;

use bytes::{Buf, Bytes};
use kafka_protocol::messages as reference;
use kafka_protocol::protocol::{Decodable, Encodable};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::protocol::sample::{Sample, Sampler};
use crate::protocol::*;

/// One API, with its types erased.
struct Api {
    key: ApiKey,
    compare: fn(version: i16, round: u32),
    /// The frame of a sample, without its length.
    request: fn(version: i16, round: u32) -> Bytes,
    decodes: fn(frame: Bytes, version: i16) -> bool,
}

macro_rules! apis {
    ($($module:ident::$request:ident,)*) => {
        const APIS: &[Api] = &[$(Api {
            key: $module::$request::KEY,
            compare: compare::<$module::$request, reference::$request>,
            request: sample_frame::<$module::$request>,
            decodes: decodes::<$module::$request>,
        }),*];
    };
}

with_every_request!(apis);

#[test]
fn the_list_has_every_api() {
    assert_eq!(APIS.iter().map(|api| api.key).collect::<Vec<_>>(), ApiKey::ALL);
    for &key in ApiKey::ALL {
        assert_eq!(ApiKey::from_code(key.code()), Some(key));
        assert_eq!(key.name(), format!("{:?}", reference::ApiKey::try_from(key.code()).unwrap()));
    }
}

#[test]
fn error_codes_have_the_names_of_the_reference() {
    for code in (-1..200).filter(|&code| code != 0) {
        let ours = ErrorCode(code).to_string();
        let theirs = format!("{:?}", kafka_protocol::ResponseError::try_from_code(code).unwrap());
        assert!(
            ours == format!("error code {code}") || ours.replace('_', "") == theirs.to_uppercase()
        );
    }
}

#[test]
fn every_version_agrees_with_the_reference() {
    for api in APIS {
        let first = if api.key == ApiKey::Produce { 3 } else { 0 };
        for version in api.key.versions().filter(|&version| version >= first) {
            (0..Sampler::ROUNDS).for_each(|round| (api.compare)(version, round));
        }
    }
}

#[test]
fn every_truncated_request_is_malformed() {
    for api in APIS {
        for version in api.key.versions() {
            let frame = (api.request)(version, 0);
            assert!((api.decodes)(frame.clone(), version));
            for length in 0..frame.len() {
                let decoded = (api.decodes)(frame.slice(..length), version);
                assert!(!decoded, "{:?} {version}, cut to {length} bytes", api.key);
            }
        }
    }
}

proptest! {
    #[test]
    fn damaged_requests_never_panic(
        round in 0..Sampler::ROUNDS,
        changes in vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
        noise in vec(prop_oneof![0..4_u8, any::<u8>()], 0..100),
    ) {
        for api in APIS {
            for version in api.key.versions() {
                let mut frame = (api.request)(version, round).to_vec();
                (api.decodes)([&frame[..8], &[0, 0], &noise].concat().into(), version);
                for (place, byte) in &changes {
                    *place.get_mut(&mut frame) = *byte;
                }
                (api.decodes)(frame.into(), version);
            }
        }
    }
}

fn sample_frame<R: Request + Sample>(version: i16, round: u32) -> Bytes {
    let request = R::sample(&mut Sampler::new(version, round));
    without_length(encode_request(&request, version, 7, "client"))
}

fn decodes<R: Request>(mut frame: Bytes, version: i16) -> bool {
    decode_header(&mut frame).is_ok() && decode_request::<R>(frame, version).is_ok()
}

fn compare<Ours, Theirs>(version: i16, round: u32)
where
    Ours: Request<Response: Sample + Debug + PartialEq> + Sample + Debug + PartialEq,
    Theirs: kafka_protocol::protocol::Request<Response: Debug> + Debug,
{
    // The check `same` compares the few later ones with a real broker.
    if version > Theirs::VERSIONS.max {
        return;
    }
    let case = format!("{:?} {version}, round {round}", Ours::KEY);
    let request = Ours::sample(&mut Sampler::new(version, round));
    let body = request_body(Ours::KEY, version, encode_request(&request, version, 7, "client"));
    assert_same_fields(&request, &read_and_rewrite::<Theirs>(&body, version, &case), &case);
    assert_eq!(decode_request(body, version), Ok(request), "{case}");

    let response = Ours::Response::sample(&mut Sampler::new(version, round));
    let frame = without_length(encode_response::<Ours>(&response, version, 7).concat().into());
    let body = response_body(Ours::KEY, version, frame.clone());
    let theirs = read_and_rewrite::<Theirs::Response>(&body, version, &case);
    assert_same_fields(&response, &theirs, &case);
    assert_eq!(decode_response::<Ours>(frame, version), Ok((7, response)), "{case}");
}

fn without_length(mut frame: Bytes) -> Bytes {
    assert_eq!(frame.get_i32() as usize, frame.len());
    frame
}

/// Checks that both codecs read the same header.
fn request_body(key: ApiKey, version: i16, frame: Bytes) -> Bytes {
    let mut ours = without_length(frame);
    let mut theirs = ours.clone();
    let layout = reference::ApiKey::try_from(key.code()).unwrap().request_header_version(version);
    let header = reference::RequestHeader::decode(&mut theirs, layout).unwrap();
    assert_eq!((header.request_api_key, header.request_api_version), (key.code(), version));
    assert_eq!((header.correlation_id, header.client_id.as_deref()), (7, Some("client")));
    let expected = RequestHeader {
        api_key: key.code(),
        version,
        correlation_id: 7,
        client_id: "client".into(),
    };
    assert_eq!(decode_header(&mut ours), Ok(expected));
    assert_eq!(ours, theirs);
    ours
}

fn response_body(key: ApiKey, version: i16, mut frame: Bytes) -> Bytes {
    let layout = reference::ApiKey::try_from(key.code()).unwrap().response_header_version(version);
    assert_eq!(reference::ResponseHeader::decode(&mut frame, layout).unwrap().correlation_id, 7);
    frame
}

fn read_and_rewrite<M: Decodable + Encodable>(body: &Bytes, version: i16, case: &str) -> M {
    let message = M::decode(&mut body.clone(), version).expect(case);
    let mut rewritten = Vec::new();
    message.encode(&mut rewritten, version).expect(case);
    assert_eq!(rewritten, &body[..], "{case}");
    message
}

/// The reference has more fields, so our printed lines must be among its lines, in order. Fields
/// that the version lacks are printed too, which compares their defaults.
fn assert_same_fields(ours: &dyn Debug, theirs: &dyn Debug, case: &str) {
    // Kafka has renamed this field in some requests.
    let printed = |message: &dyn Debug| format!("{message:#?}").replace("_or_member_epoch", "");
    let (ours, theirs) = (printed(ours), printed(theirs));
    let mut lines = theirs.lines().map(with_plain_numbers);
    for line in ours.lines().map(with_plain_numbers) {
        assert!(lines.any(|other| other == line), "{case}: no `{line}` in {theirs}");
    }
}

/// We print UUIDs as numbers, and the reference prints error codes as numbers.
fn with_plain_numbers(line: &str) -> String {
    match line.split_once("topic_id: ") {
        Some((indent, id)) if id.contains('-') => {
            let id = u128::from_str_radix(&id.replace(['-', ','], ""), 16).unwrap();
            format!("{indent}topic_id: {id},")
        }
        _ => line.replace("error code ", "").replace("NONE", "0"),
    }
}
