//! The filter in front of the HTTP/2 server that it exists for, and over connections that arrive in pieces.

use std::time::Duration;

use axum::http::Request;
use proptest::prelude::*;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};

use super::frames::Frames;
use super::{AuthorityFilter, huffman};

/// The preface and empty settings.
const HELLO: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// Ends the headers and the stream.
const END: u8 = 0x05;
const DEADLINE: Duration = Duration::from_secs(60);

/// What etcd's clients send, and a host and port.
const AUTHORITIES: [&str; 7] = [
    "127.0.0.1:2379",
    "127.0.0.1:2379/",
    "http://127.0.0.1:2379",
    "#initially=[127.0.0.1:2379]",
    "#initially=[http://127.0.0.1:2379;http://127.0.0.1:2479]",
    "etcd-endpoints://0xc0003b4000/127.0.0.1:2379",
    "/run/etcd/etcd.sock",
];

fn headers(stream: u8, block: &[u8]) -> Vec<u8> {
    [&[0, 0, u8::try_from(block.len()).unwrap(), 1, END, 0, 0, 0, stream], block].concat()
}

fn string(text: &str, is_coded: bool) -> Vec<u8> {
    let bytes = if is_coded { huffman::encode(text.as_bytes()) } else { text.as_bytes().to_vec() };
    [&[bytes.len() as u8 | u8::from(is_coded) << 7], &bytes[..]].concat()
}

/// Two requests: the first spells out its fields, the second refers to them.
fn two_requests(authority: &str, is_coded: bool) -> Vec<u8> {
    let first = [
        b"\x83\x86\x44\x08/kv/call".to_vec(), // POST, http, path
        [b"\x41".to_vec(), string(authority, is_coded)].concat(),
        b"\x40\x04mark\x03yes".to_vec(),
    ];
    [HELLO, &headers(1, &first.concat()), &headers(3, b"\x83\x86\xc0\xbf\xbe")].concat()
}

/// The first `count` requests that a server takes from a client that sends `bytes`, of which the connection
/// holds `capacity` at a time.
async fn served<S: AsyncRead + AsyncWrite + Unpin>(
    bytes: Vec<u8>,
    capacity: usize,
    wrap: impl Fn(DuplexStream) -> S,
    count: usize,
) -> Vec<Request<()>> {
    let (client, server) = tokio::io::duplex(capacity);
    let (mut answers, mut to_server) = tokio::io::split(client);
    let served = async {
        let mut server = h2::server::handshake(wrap(server)).await.unwrap();
        let mut requests = Vec::new();
        while requests.len() < count {
            let (request, _) = server.accept().await.expect("the client stays").unwrap();
            requests.push(request.map(drop));
        }
        requests
    };
    let mut dropped = tokio::io::sink();
    let client = async {
        let _ =
            tokio::join!(to_server.write_all(&bytes), tokio::io::copy(&mut answers, &mut dropped));
        std::future::pending().await
    };
    let first = async {
        tokio::select! { requests = served => requests, () = client => unreachable!() }
    };
    tokio::time::timeout(DEADLINE, first).await.expect("requests arrive")
}

/// Goal: a request arrives whatever its authority, and so does the next, which refers to the first one's
/// fields. Method: the HTTP/2 library's own server, byte by byte and at once.
#[tokio::test]
async fn requests_arrive_whatever_their_authority() {
    for authority in AUTHORITIES {
        for (is_coded, capacity) in [(false, 1), (true, 1), (true, 4096)] {
            let bytes = two_requests(authority, is_coded);
            for request in served(bytes, capacity, AuthorityFilter::new, 2).await {
                assert_eq!(request.uri().path(), "/kv/call");
                assert_eq!(request.headers()["mark"], "yes");
                let seen = request.uri().authority().unwrap().as_str();
                assert_eq!(seen.len(), authority.len(), "{authority} became {seen}");
                assert!(authority != AUTHORITIES[0] || seen == authority);
            }
        }
    }
}

/// Goal: the filter is needed. Should this fail, the library has become lenient, and the filter can go.
/// Method: without it, only a third request arrives, which has no authority.
#[tokio::test]
async fn the_server_alone_refuses_them() {
    for authority in &AUTHORITIES[1..] {
        let bytes = [two_requests(authority, false), headers(5, b"\x83\x86\x84")].concat();
        let requests = served(bytes, 4096, |stream| stream, 1).await;
        assert_eq!(requests[0].uri().path(), "/", "{authority}");
    }
}

/// A frame of any kind, or one with an authority to replace.
fn frame() -> impl Strategy<Value = Vec<u8>> {
    let block = ("[ -~]{0,40}", any::<bool>())
        .prop_map(|(authority, is_coded)| [b"\x41", &string(&authority, is_coded)[..]].concat());
    let any = (0..10_u8, any::<u8>(), proptest::collection::vec(any::<u8>(), 0..60));
    prop_oneof![
        block.prop_map(|block| headers(1, &block)),
        any.prop_map(|(kind, flags, payload)| {
            [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, 1], &payload[..]].concat()
        }),
    ]
}

proptest! {
    /// Goal: what the server reads does not depend on how the bytes arrive or are read, and nothing is lost
    /// at the end. Method: the same stream at once, and in pieces, cut anywhere.
    #[test]
    fn pieces_make_no_difference(
        frames in proptest::collection::vec(frame(), 0..6),
        cut in 0..30_usize,
        capacity in 1..40_usize,
        read_bytes in 1..40_usize,
    ) {
        let mut bytes = [HELLO, &frames.concat()].concat();
        bytes.truncate(bytes.len() - cut);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let read = runtime.block_on(async {
            let (mut client, server) = tokio::io::duplex(capacity);
            let sent = async {
                client.write_all(&bytes).await.unwrap();
                drop(client);
            };
            let mut filter = AuthorityFilter::new(server);
            let read = async {
                let (mut all, mut piece) = (Vec::new(), vec![0; read_bytes]);
                loop {
                    match filter.read(&mut piece).await.unwrap() {
                        0 => break,
                        length => all.extend_from_slice(&piece[..length]),
                    }
                }
                all
            };
            tokio::time::timeout(DEADLINE, async { tokio::join!(read, sent).0 }).await
        });
        Frames::default().walk(&mut bytes);
        prop_assert_eq!(read.expect("the stream ends"), bytes);
    }
}
