//! Clients that speak, are silent, are too many. Time is paused: it goes on when every task waits, so that
//! what would take a minute takes none.

use std::sync::Arc;

use axum::routing::get;
use polyraft_api::admin_client;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::*;

/// An empty SETTINGS frame, which a client sends after the preface.
const SETTINGS: &[u8] = &[0, 0, 0, 4, 0, 0, 0, 0, 0];

/// A listener, and what stops it.
struct Served {
    address: String,
    stop: oneshot::Sender<()>,
    ended: JoinHandle<()>,
}

fn serve(routes: Router, places: usize) -> Served {
    serve_among(routes, Box::leak(Box::new(Semaphore::new(places))), 0)
}

fn serve_among(routes: Router, places: &'static Semaphore, kept: u32) -> Served {
    let socket = bind(SocketAddr::from(([127, 0, 0, 1], 0))).expect("a free port");
    let address = socket.local_addr().expect("it is bound").to_string();
    let listener = Listener::new(socket, "etcd", places).keeping(kept);
    let (stop, stopped) = oneshot::channel();
    let stopped = async { drop(stopped.await) };
    Served { address, stop, ended: tokio::spawn(listener.serve(routes, stopped)) }
}

impl Served {
    /// A client that has sent this much, and says no more.
    async fn client(&self, sent: &[u8]) -> TcpStream {
        let mut client = TcpStream::connect(&self.address).await.expect("it listens");
        client.write_all(sent).await.expect("it is open");
        client
    }

    /// How long the listener takes to stop.
    async fn stop(self) -> Duration {
        let from = Instant::now();
        self.stop.send(()).expect("it runs");
        self.ended.await.expect("no panic");
        from.elapsed()
    }
}

fn hello() -> Router {
    Router::new().route("/", get(async || "hello"))
}

/// What the listener still sends before it closes the connection.
async fn rest(mut client: TcpStream) -> Vec<u8> {
    let mut rest = Vec::new();
    // A reset ends a connection too.
    let _ = client.read_to_end(&mut rest).await;
    rest
}

#[tokio::test]
async fn one_port_speaks_http_1_and_2() {
    let served = serve(hello(), 10);
    assert_eq!(admin_client::get(&served.address, "/").await.expect("it answers"), b"hello");
    let mut client = served.client(&[HTTP2_PREFACE, SETTINGS].concat()).await;
    let mut head = [0; 9];
    client.read_exact(&mut head).await.expect("a frame");
    assert_eq!(head[3], 4, "the first frame is SETTINGS: {head:?}");
    let mut settings = vec![0; head[2].into()];
    client.read_exact(&mut settings).await.expect("its payload");
    let streams = settings.chunks(6).find(|setting| setting[..2] == [0, 3]).expect("a limit");
    let streams = u32::from_be_bytes(streams[2..].try_into().expect("four bytes"));
    assert!(streams >= 10_000, "clients with many watches would wait at {streams} requests");
}

/// Goal: etcd's Go clients are served, whose authorities are no host and port.
#[tokio::test]
async fn a_request_is_answered_whatever_its_authority() {
    let served = serve(hello(), 10);
    let block = b"\x82\x86\x84\x41\x0f127.0.0.1:2379/"; // GET, http, the root, the authority
    let headers = [&[0, 0, block.len() as u8, 1, 5, 0, 0, 0, 1], &block[..]].concat();
    let mut client = served.client(&[HTTP2_PREFACE, SETTINGS, &headers].concat()).await;
    let (kind, payload) = loop {
        let mut head = [0; 9];
        client.read_exact(&mut head).await.expect("a frame");
        let mut payload = vec![0; u16::from_be_bytes([head[1], head[2]]).into()];
        client.read_exact(&mut payload).await.expect("its payload");
        if head[8] == 1 {
            break (head[3], payload);
        }
    };
    assert_eq!((kind, payload[0]), (1, 0x88), "HEADERS that begin with status 200");
}

/// Goal: a connection whose client has gone silent ends, wherever in the conversation it is.
#[tokio::test(start_paused = true)]
async fn silent_clients_are_given_up() {
    let served = serve(hello(), 10);
    let idle = [HTTP2_PREFACE, SETTINGS].concat();
    let sent: [&[u8]; 5] = [b"", b"PRI * HT", b"GET / HTT", b"GET / HTTP/1.1\r\n\r\n", &idle];
    for sent in sent {
        let from = Instant::now();
        let client = served.client(sent).await;
        rest(client).await;
        let after = from.elapsed();
        let text = String::from_utf8_lossy(sent);
        assert!((OPENING_MAX..Duration::from_secs(60)).contains(&after), "{text:?}: {after:?}");
    }
}

/// Goal: no client keeps a listener from stopping. Method: one that is silent, one that answers no ping, and
/// one whose request has no end.
#[tokio::test(start_paused = true)]
async fn a_stop_waits_for_requests_and_for_no_client() {
    let served = serve(hello(), 10);
    let _silent = served.client(b"").await;
    assert_eq!(admin_client::get(&served.address, "/").await.expect("it answers"), b"hello");
    assert!(served.stop().await < Duration::from_secs(1), "silence is no request");

    let (asked, answer) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let (told, wait) = (asked.clone(), answer.clone());
    let slow = get(async move || {
        told.notify_one();
        wait.notified().await;
        "done"
    });
    let served = serve(Router::new().route("/", slow), 10);
    let client = served.client(b"GET / HTTP/1.1\r\n\r\n").await;
    asked.notified().await;
    let address = served.address.clone();
    let stopped = tokio::spawn(served.stop());
    while TcpStream::connect(&address).await.is_ok() {}
    answer.notify_one();
    let text = String::from_utf8(rest(client).await).expect("text");
    assert!(text.ends_with("done"), "a request in progress is answered: {text}");
    stopped.await.expect("no panic");

    let served = serve(Router::new().route("/", get(std::future::pending::<()>)), 10);
    let _mute = served.client(&[HTTP2_PREFACE, SETTINGS].concat()).await;
    let _endless = served.client(b"GET / HTTP/1.1\r\n\r\n").await;
    let took = served.stop().await;
    assert!((DRAIN_MAX..DRAIN_MAX * 2).contains(&took), "{took:?}");
}

#[tokio::test]
async fn a_client_too_many_is_refused_at_once_and_the_next_finds_the_place_of_one_who_left() {
    let served = serve(hello(), 1);
    let idle = [HTTP2_PREFACE, SETTINGS].concat();
    let mut first = served.client(&idle).await;
    first.read_exact(&mut [0; 9]).await.expect("it is served");
    let mut second = TcpStream::connect(&served.address).await.expect("the port is open");
    assert!(matches!(second.read(&mut [0; 1]).await, Ok(0) | Err(_)), "it is closed");
    drop(first);
    while admin_client::get(&served.address, "/").await.is_err() {}
}

#[tokio::test(start_paused = true)]
async fn a_failed_accept_is_followed_by_a_pause_unless_the_client_failed() {
    let (from, mut is_reported) = (Instant::now(), false);
    after_failure(&ErrorKind::ConnectionAborted.into(), &mut is_reported).await;
    assert_eq!((from.elapsed(), is_reported), (Duration::ZERO, false));
    for tries in 1..4 {
        after_failure(&rustix::io::Errno::MFILE.into(), &mut is_reported).await;
        assert!(from.elapsed() >= ACCEPT_PAUSE * tries && is_reported, "{:?}", from.elapsed());
    }
}

/// Goal: answers that are ready together share a write. Method: a stand-in for a connection takes what tasks send to it.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_connection_runs_after_the_calls_that_are_ready() {
    let connection = async {
        let (answer, mut answers) = tokio::sync::mpsc::unbounded_channel();
        let first_write = async move {
            for answer in vec![answer; 10] {
                tokio::spawn(async move { answer.send(()) });
            }
            answers.recv_many(&mut Vec::new(), 100).await
        };
        behind_others(pin!(first_write)).await
    };
    assert_eq!(tokio::spawn(connection).await.expect("no panic"), 10);
}

#[tokio::test]
async fn the_clients_of_one_port_leave_places_for_another() {
    let places = Box::leak(Box::new(Semaphore::new(4)));
    let [crowded, other] =
        [(); 2].map(|()| serve_among(Router::new().route("/", get(async || "ok")), places, 1));
    let mut idle = Vec::new();
    for _ in 0..4 {
        idle.push(crowded.client(b"").await);
    }
    assert_eq!(idle[3].read(&mut [0]).await.ok(), Some(0), "the fourth is one too many");
    assert_eq!(admin_client::get(&other.address, "/").await.expect("it has a place"), b"ok");
    crowded.stop().await;
    other.stop().await;
    assert_eq!(places.available_permits(), 4);
}
