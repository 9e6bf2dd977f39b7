//! What clients send below gRPC and JSON: frames of HTTP/2, requests of HTTP/1.1, and WebSockets, written by hand.

use std::time::Duration;

use polyraft_service::listener::HTTP2_PREFACE;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::api::Lone;
use super::streams::serving;

const DEADLINE: Duration = Duration::from_secs(60);
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;

async fn connect(node: &Lone, sent: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(node.instance.client_address()).await.unwrap();
    stream.write_all(sent).await.unwrap();
    stream
}

/// What comes until it has `wanted`, or the connection ends.
async fn read_until(stream: &mut TcpStream, wanted: &str) -> String {
    let mut read = Vec::new();
    while !String::from_utf8_lossy(&read).contains(wanted)
        && timeout(DEADLINE, stream.read_buf(&mut read)).await.expect(wanted).unwrap() > 0
    {}
    String::from_utf8_lossy(&read).into_owned()
}

/// The answer to a JSON call with its head; of a stream, up to the first line. Each header ends with its line.
pub(super) async fn post(node: &Lone, call: &str, headers: &str, body: &str) -> String {
    let head = format!("POST /v3/{call} HTTP/1.1\r\nConnection: close\r\n{headers}");
    let request = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
    read_until(&mut connect(node, request.as_bytes()).await, "}\n").await
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let len = (payload.len() as u32).to_be_bytes();
    [&len[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

fn call(stream: u32, method: &str) -> Vec<u8> {
    let fields = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", method),
        ("content-type", "application/grpc"),
    ];
    let literal = |(name, value): (&str, &str)| {
        [&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat()
    };
    frame(HEADERS, 4, stream, &fields.map(literal).concat())
}

/// Sends frames before the node reads any, since it runs on this thread, and waits for the given number of bytes of answers on `stream`.
async fn answers_come(node: &Lone, frames: &[u8], stream: u32, mut bytes: usize) {
    let opening = [HTTP2_PREFACE, &frame(SETTINGS, 0, 0, &[]), frames].concat();
    let mut connection = connect(node, &opening).await;
    while bytes > 0 {
        let mut head = [0; 9];
        timeout(DEADLINE, connection.read_exact(&mut head)).await.unwrap().unwrap();
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        connection.read_exact(&mut payload).await.unwrap();
        assert_ne!(head[3], GOAWAY, "{}", payload.escape_ascii());
        if head[3] == DATA && head[5..] == stream.to_be_bytes() {
            bytes = bytes.saturating_sub(payload.len());
        }
    }
}

#[tokio::test]
async fn thousands_of_keep_alives_in_frames_of_their_own_are_answered() {
    let node = Lone::start(1).await;
    serving(&node).await;
    let keep_alives = frame(DATA, 0, 1, &[0, 0, 0, 0, 2, 8, 1]).repeat(9_000);
    let frames = [call(1, "/etcdserverpb.Lease/LeaseKeepAlive"), keep_alives].concat();
    answers_come(&node, &frames, 1, 60_000).await;
}

#[tokio::test]
async fn a_connection_outlives_hundreds_of_cancelled_calls() {
    let node = Lone::start(1).await;
    serving(&node).await;
    let range = |stream| {
        [call(stream, "/etcdserverpb.KV/Range"), frame(DATA, 1, stream, b"\0\0\0\0\x03\x0a\x01k")]
            .concat()
    };
    let cancelled = |stream| [range(stream), frame(RESET, 0, stream, &8u32.to_be_bytes())].concat();
    let frames: Vec<_> = (1..601).step_by(2).flat_map(cancelled).chain(range(601)).collect();
    answers_come(&node, &frames, 601, 1).await;
}

#[tokio::test]
async fn what_a_browser_can_send_anywhere_is_no_call_of_grpc() {
    let node = Lone::start(1).await;
    serving(&node).await;
    for (method, kind, status) in
        [("GET", "application/grpc", "405"), ("POST", "text/plain", "415")]
    {
        let head = format!("{method} /etcdserverpb.KV/Put HTTP/1.1\r\nContent-Type: {kind}\r\n");
        let request = format!("{head}Content-Length: 8\r\n\r\n\0\0\0\0\x03\x0a\x01z");
        let answer = read_until(&mut connect(&node, request.as_bytes()).await, "\r\n").await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{answer}");
    }
    assert!(!post(&node, "kv/range", "", r#"{"key":"eg=="}"#).await.contains("kvs"));
}

#[tokio::test]
async fn a_streamed_json_request_is_answered_while_its_body_is_open() {
    let node = Lone::start(1).await;
    serving(&node).await;
    let head = "POST /v3/lease/keepalive HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n";
    let mut stream = connect(&node, head.as_bytes()).await;
    for (sent, wanted) in [
        (r#"{"ID":1}{"I"#, r#""ID":"1""#),
        (r#"D":2}"#, r#""ID":"2""#),
        ("]", r#"{"error":{"code":3"#),
    ] {
        stream.write_all(format!("{:x}\r\n{sent}\r\n", sent.len()).as_bytes()).await.unwrap();
        assert!(read_until(&mut stream, wanted).await.contains(wanted), "{wanted}");
    }
}

#[tokio::test]
async fn the_timeout_of_a_json_call_ends_its_wait() {
    let node = Lone::start(1).await;
    serving(&node).await;
    assert!(post(&node, "lock/lock", "", r#"{"name":"bA=="}"#).await.contains("200 OK"));
    let second = post(&node, "lock/lock", "Grpc-Timeout: 100m\r\n", r#"{"name":"bA=="}"#).await;
    assert!(second.starts_with("HTTP/1.1 504"), "{second}");
}

#[tokio::test]
async fn a_websocket_carries_requests_answers_and_the_cause_of_its_end() {
    let node = Lone::start(1).await;
    serving(&node).await;
    let head = "GET /v3/watch HTTP/1.1\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
                Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n";
    let mut socket = connect(&node, head.as_bytes()).await;
    assert!(read_until(&mut socket, "\r\n\r\n").await.starts_with("HTTP/1.1 101"));
    let request = br#"{"create_request":{"key":"Zmlyc3Q=","start_revision":1}}"#;
    let text = [&[0x81, 0x80 | request.len() as u8, 0, 0, 0, 0][..], request].concat();
    let too_large = [&[0x81, 0xFF][..], &(1u64 << 30).to_be_bytes(), &[0; 4]].concat();
    for (sent, wanted) in
        [(text, r#""events":[{"kv":{"key":"Zmlyc3Q=""#), (too_large, r#"{"error":"#)]
    {
        socket.write_all(&sent).await.unwrap();
        assert!(read_until(&mut socket, wanted).await.contains(wanted), "{wanted}");
    }
}
