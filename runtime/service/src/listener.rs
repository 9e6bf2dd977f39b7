//! Listener: a TCP port that serves routes over HTTP/1.1 and HTTP/2, and so gRPC, or hands its connections to a service.
//!
//! ```text
//! accept ─→ a place? ─no→ closed, counted
//!              └yes→ [TLS] ─→ first bytes ─→ HTTP/1.1 or HTTP/2 ─→ Router       stop: refuse → drain → cut
//! ```
//!
//! Promise: a client that falls silent holds its place for a minute at most, unless it has an HTTP/1.1 answer
//! left to read. A failed accept is followed by a pause. [`Listener::serve`] returns within [`DRAIN_MAX`] of its
//! stop, whatever its clients do.
//! Not here: how many places there are ([`crate::process::descriptors`]).

pub mod client_tls;
pub mod http2_authority;
mod write_watch;

use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::io::{self, Cursor, ErrorKind};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::{Arc, LazyLock};
use std::task::Poll;
use std::time::Duration;

use axum::Router;
use axum::extract::{ConnectInfo, Request};
use axum::response::Response;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use rustix::net::{RecvFlags, recv};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, Interest};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, SemaphorePermit, watch};
use tokio::task::JoinSet;
use tower_service::Service;

use crate::listener::client_tls::{CertifiedUser, ClientTls};
use crate::listener::http2_authority::AuthorityFilter;
use crate::listener::write_watch::{WriteStall, WriteWatch};

/// The name by which log filters know this module.
const LOG_TARGET: &str = "polyraft_server::listener";

/// Connections that wait to be accepted, as in etcd; Linux takes `net.core.somaxconn` if that is less.
const BACKLOG: u32 = 4_096;
/// After an accept that failed for want of descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(200);
/// Longest that a client takes to say which protocol it speaks, and for the head of an HTTP/1.1 request.
const OPENING_MAX: Duration = Duration::from_secs(30);
/// Between two HTTP/2 pings.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// Longest that a client takes to answer one.
const PING_ANSWER_MAX: Duration = Duration::from_secs(20);
/// Requests at once on one HTTP/2 connection: more than clients want, and no reason to run out of memory.
const STREAMS_MAX: u32 = 16_384;
/// Bytes that a client may send on a stream before they are read. A larger request takes a round trip for each.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
/// The same for a connection. h2 ends one whose unread frames, each counted as 256 bytes, pass half of this. etcd's client sends
/// each keep-alive in a frame of 7 to 15 bytes, and a stream's window full of those must fit.
const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;
const _: () = assert!(STREAM_WINDOW_BYTES / 7 * 256 < CONNECTION_WINDOW_BYTES / 2);
/// Streams that a connection may spoil in its lifetime. Data for a call that was just refused counts.
const STREAM_ERRORS_MAX: usize = 1 << 16;
/// Bytes of a request's headers, and of a frame: h2's defaults. The longest token takes a quarter.
const HEADER_BYTES_MAX: u32 = 16 << 10;
const FRAME_BYTES_MAX: u32 = 16 << 10;
/// Bytes of an answer that wait for the client's window before the next message is made.
const SEND_BYTES_MAX: usize = 400 << 10;
/// What every HTTP/2 connection begins with (RFC 9113, section 3.4).
pub const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Longest that requests in progress are waited for after a stop: their own deadline, and some.
pub const DRAIN_MAX: Duration = Duration::from_secs(8);

/// A response that is being made.
pub type Answer = Pin<Box<dyn Future<Output = Result<Response, Infallible>> + Send>>;

/// Serves the most frequent requests past the router. They come without their peer's address.
pub trait Shortcut: Send + Sync {
    /// Begins to answer `request`, or gives it back for the router.
    fn serve(self: Arc<Self>, request: Request<Incoming>)
    -> Result<Answer, Box<Request<Incoming>>>;
}

/// A connection's place among those that may be open, until the last clone is dropped.
#[derive(Clone)]
pub struct Place {
    _permits: Arc<(Option<OwnedSemaphorePermit>, Option<SemaphorePermit<'static>>)>,
    close: Arc<Notify>,
    stall: WriteStall,
}

impl Place {
    /// For how long an HTTP connection's socket has taken nothing that waits for it.
    pub fn stalled_for(&self) -> Duration {
        self.stall.duration()
    }

    /// Closes an HTTP connection, and drops what it has not sent. The owner of an upgraded one must heed [`Self::closed`].
    pub fn close(&self) {
        self.close.notify_one();
    }

    /// Resolves after [`Self::close`], for the one task that owns the connection. Cancel safe.
    pub async fn closed(&self) {
        self.close.notified().await;
    }
}

/// A connection of [`Listener::serve_streams`].
#[non_exhaustive]
pub struct Connection {
    /// What the client sends.
    pub reader: Box<dyn AsyncRead + Send + Unpin>,
    /// What it gets.
    pub writer: Box<dyn AsyncWrite + Send + Unpin>,
    /// Its address.
    pub peer: SocketAddr,
    /// Whether it has TLS.
    pub is_tls: bool,
    /// The common name of its certificate.
    pub user: Option<CertifiedUser>,
    /// Becomes true when the listener stops. The connection is cut [`DRAIN_MAX`] later.
    pub stop: watch::Receiver<bool>,
}

impl Connection {
    /// One over any stream, of a listener that never stops. With a `user` it counts as having TLS.
    pub fn over(
        stream: impl AsyncRead + AsyncWrite + Send + 'static,
        peer: SocketAddr,
        user: Option<CertifiedUser>,
    ) -> Self {
        // A receiver whose sender is gone counts as stopped.
        static NEVER: LazyLock<watch::Sender<bool>> = LazyLock::new(watch::Sender::default);
        let (reader, writer) = tokio::io::split(stream);
        let (is_tls, stop) = (user.is_some(), NEVER.subscribe());
        Self { reader: Box::new(reader), writer: Box::new(writer), peer, is_tls, user, stop }
    }

    async fn open(
        stream: TcpStream,
        &Client { peer, .. }: &Client,
        tls: Option<Arc<ClientTls>>,
        mut stop: watch::Receiver<bool>,
    ) -> Option<Self> {
        let Some(tls) = tls else {
            let (reader, writer) = stream.into_split();
            let (reader, writer) = (Box::new(reader), Box::new(writer));
            return Some(Self { reader, writer, peer, is_tls: false, user: None, stop });
        };
        let (stream, user) = in_time(tls.accept(stream), &mut stop).await?;
        let (reader, writer) = tokio::io::split(stream);
        let (reader, writer) = (Box::new(reader), Box::new(writer));
        Some(Self { reader, writer, peer, is_tls: true, user, stop })
    }
}

/// What a port serves.
#[derive(Clone)]
struct Handlers {
    routes: Router,
    shortcut: Option<Arc<dyn Shortcut>>,
}

impl Handlers {
    fn answer(&self, mut request: Request<Incoming>, client: &Client) -> Answer {
        if let Some(user) = &client.user {
            request.extensions_mut().insert(user.clone());
        }
        if let Some(shortcut) = self.shortcut.clone() {
            match shortcut.serve(request) {
                Ok(answer) => return answer,
                Err(other) => request = *other,
            }
        }
        request.extensions_mut().insert(ConnectInfo(client.peer));
        request.extensions_mut().insert(client.place.clone());
        Box::pin(self.routes.clone().call(request))
    }
}

/// A bound port.
pub struct Listener {
    socket: TcpListener,
    api: &'static str,
    places: &'static Semaphore,
    /// Places that only this port may use, and what they were taken from `places` with.
    own: (Arc<Semaphore>, Option<SemaphorePermit<'static>>),
    tls: Option<Arc<ClientTls>>,
    shortcut: Option<Arc<dyn Shortcut>>,
}

impl Listener {
    /// Serves what connects to `socket`, each connection on a permit of `places`. `api` names it in metrics:
    /// `etcd`, `kafka`, `admin` or `service`.
    pub fn new(socket: TcpListener, api: &'static str, places: &'static Semaphore) -> Self {
        polyraft::metric_catalogue::describe_table(crate::metric_catalogue::METRICS);
        let own = (Arc::new(Semaphore::new(0)), None);
        Self { socket, api, places, own, tls: None, shortcut: None }
    }

    /// The same, with `count` of the places kept for this port alone, if they are free.
    #[must_use]
    pub fn keeping(self, count: u32) -> Self {
        let kept = self.places.try_acquire_many(count).ok();
        let own = Arc::new(Semaphore::new(kept.as_ref().map_or(0, SemaphorePermit::num_permits)));
        Self { own: (own, kept), ..self }
    }

    /// The same, with TLS.
    #[must_use]
    pub fn secured(self, tls: Option<Arc<ClientTls>>) -> Self {
        Self { tls, ..self }
    }

    /// The same, with a shortcut.
    #[must_use]
    pub fn with_shortcut(self, shortcut: Option<Arc<dyn Shortcut>>) -> Self {
        Self { shortcut, ..self }
    }

    /// Serves `routes` until `stopped`, and then what is in progress, for [`DRAIN_MAX`] at most.
    ///
    /// # Cancellation
    /// Dropping the future closes the port and every connection.
    pub async fn serve(self, routes: Router, stopped: impl Future<Output = ()>) {
        let routes = Handlers { routes: routes.with_state(()), shortcut: self.shortcut.clone() };
        let serve =
            |stream, client, tls, stop| serve_client(stream, client, tls, routes.clone(), stop);
        self.serve_each(serve, stopped).await;
    }

    /// As [`Self::serve`], for a protocol other than HTTP: `serve` gets each connection once it is secured.
    ///
    /// # Cancellation
    /// As for [`Self::serve`].
    pub async fn serve_streams<F: Future<Output = ()> + Send>(
        self,
        serve: impl FnOnce(Connection) -> F + Clone + Send + 'static,
        stopped: impl Future<Output = ()>,
    ) {
        let serve = move |stream, client, tls, stop| {
            let serve = serve.clone();
            async move {
                if let Some(connection) = Connection::open(stream, &client, tls, stop).await {
                    serve(connection).await;
                }
            }
        };
        self.serve_each(serve, stopped).await;
    }

    async fn serve_each<F: Future<Output = ()> + Send + 'static>(
        self,
        serve: impl Fn(TcpStream, Client, Option<Arc<ClientTls>>, watch::Receiver<bool>) -> F,
        stopped: impl Future<Output = ()>,
    ) {
        let refused = metrics::counter!("polyraft_connections_refused_total", "api" => self.api);
        let (stopping, stop) = watch::channel(false);
        let mut connections = JoinSet::new();
        let mut stopped = pin!(stopped);
        loop {
            let (stream, peer) = tokio::select! {
                accepted = accept(&self.socket) => accepted,
                () = &mut stopped => break,
            };
            while connections.try_join_next().is_some() {}
            let own = self.own.0.clone().try_acquire_owned().ok();
            let common = own.is_none().then(|| self.places.try_acquire().ok()).flatten();
            if own.is_none() && common.is_none() {
                refused.increment(1);
                continue;
            }
            // An answer in two writes would wait 40 ms for the client's delayed acknowledgement of the first.
            let _ = stream.set_nodelay(true);
            let place = Place {
                _permits: Arc::new((own, common)),
                close: Arc::default(),
                stall: WriteStall::default(),
            };
            let client = Client { peer, user: None, place };
            connections.spawn(serve(stream, client, self.tls.clone(), stop.clone()));
        }
        // Clients find another node at once, instead of waiting in the backlog.
        drop(self.socket);
        stopping.send_replace(true);
        let drained = async { while connections.join_next().await.is_some() {} };
        if tokio::time::timeout(DRAIN_MAX, drained).await.is_err() {
            tracing::warn!(target: LOG_TARGET, api = self.api, open = connections.len(), "connections are cut");
        }
    }
}

/// Binds `address`, in the way of a server.
///
/// # Errors
/// The system refuses the address.
pub fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // Connections of an earlier process may still be in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// The next connection.
async fn accept(socket: &TcpListener) -> (TcpStream, SocketAddr) {
    let mut is_reported = false;
    loop {
        match socket.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => after_failure(&error, &mut is_reported).await,
        }
    }
}

/// Returns when another try is worth while: at once if the client failed, else after a pause. Of failures in a
/// row the first is logged.
async fn after_failure(error: &io::Error, is_reported: &mut bool) {
    if matches!(error.kind(), ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset) {
        return;
    }
    if !std::mem::replace(is_reported, true) {
        tracing::error!(target: LOG_TARGET, %error, "no connection can be accepted; trying on");
    }
    tokio::time::sleep(ACCEPT_PAUSE).await;
}

/// Serves one connection until its end, or, after `stop`, until its requests are answered.
async fn serve_client(
    stream: TcpStream,
    client: Client,
    tls: Option<Arc<ClientTls>>,
    routes: Handlers,
    mut stop: watch::Receiver<bool>,
) {
    let Some(tls) = tls else {
        if in_time(opened(&stream), &mut stop).await.is_some() {
            serve_stream(stream, client, routes, stop).await;
        }
        return;
    };
    let secured = async {
        let (stream, user) = tls.accept(stream).await?;
        Ok((opened_secure(stream).await?, user))
    };
    if let Some((stream, user)) = in_time(secured, &mut stop).await {
        serve_stream(stream, Client { user, ..client }, routes, stop).await;
    }
}

/// Waits until a client has opened its connection. `None` if that fails or takes too long, or the listener stops.
async fn in_time<T>(
    opening: impl Future<Output = io::Result<T>>,
    stop: &mut watch::Receiver<bool>,
) -> Option<T> {
    let opened = tokio::select! {
        opened = tokio::time::timeout(OPENING_MAX, opening) => opened.ok()?,
        () = stopped(stop) => return None,
    };
    opened.inspect_err(|error| tracing::debug!(target: LOG_TARGET, %error, "a client did not open its connection")).ok()
}

/// Resolves when the listener is to stop, or gone.
async fn stopped(stop: &mut watch::Receiver<bool>) {
    let _ = stop.wait_for(|stop| *stop).await;
}

/// Resolves once the client has sent enough to tell its protocol; takes nothing from the stream.
async fn opened(stream: &TcpStream) -> io::Result<()> {
    let mut first = [0; HTTP2_PREFACE.len()];
    let peek = || {
        let (seen, _) = recv(stream, &mut first, RecvFlags::PEEK)?;
        let is_undecided = (1..HTTP2_PREFACE.len()).contains(&seen);
        if is_undecided && HTTP2_PREFACE.starts_with(&first[..seen]) {
            return Err(ErrorKind::WouldBlock.into());
        }
        Ok(())
    };
    stream.async_io(Interest::READABLE, peek).await
}

/// The same for a TLS stream, which cannot be peeked: the bytes read are put in front of the rest.
async fn opened_secure<S: AsyncRead + AsyncWrite>(
    stream: S,
) -> io::Result<impl AsyncRead + AsyncWrite + Unpin> {
    let (mut reader, writer) = tokio::io::split(stream);
    let mut first = Vec::with_capacity(HTTP2_PREFACE.len());
    while first.len() < HTTP2_PREFACE.len()
        && HTTP2_PREFACE.starts_with(&first)
        && reader.read_buf(&mut first).await? > 0
    {}
    Ok(tokio::io::join(Cursor::new(first).chain(reader), writer))
}

/// A connected client.
struct Client {
    peer: SocketAddr,
    user: Option<CertifiedUser>,
    place: Place,
}

/// Serves the bytes of one connection, whatever carries them.
async fn serve_stream(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    client: Client,
    routes: Handlers,
    mut stop: watch::Receiver<bool>,
) {
    let (peer, place) = (client.peer, client.place.clone());
    let service = service_fn(move |request| routes.answer(request, &client));
    let (http, stream) = (http(), WriteWatch::new(stream, place.stall.clone()));
    let mut connection = pin!(
        http.serve_connection_with_upgrades(TokioIo::new(AuthorityFilter::new(stream)), service)
    );
    let served = tokio::select! {
        served = behind_others(connection.as_mut()) => served,
        () = place.closed() => Ok(()),
        () = stopped(&mut stop) => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = served {
        tracing::debug!(target: LOG_TARGET, %peer, error, "a connection failed");
    }
}

/// Polls `connection` only after the other tasks that are ready, so that their answers share one write. tokio would run
/// it right after each task that wakes it.
fn behind_others<T>(
    mut connection: Pin<&mut (dyn Future<Output = T> + Send)>,
) -> impl Future<Output = T> + Send {
    let mut is_next = true;
    poll_fn(move |context| {
        is_next = !is_next;
        if is_next {
            return connection.as_mut().poll(context);
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
}

fn http() -> auto::Builder<TokioExecutor> {
    let mut http = auto::Builder::new(TokioExecutor::new());
    http.http1().timer(TokioTimer::new()).header_read_timeout(OPENING_MAX);
    http.http2()
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_ANSWER_MAX)
        .max_concurrent_streams(STREAMS_MAX)
        // A client may cancel all that it may have open, also before this node has looked at any.
        .max_pending_accept_reset_streams(STREAMS_MAX as usize)
        .max_local_error_reset_streams(STREAM_ERRORS_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_header_list_size(HEADER_BYTES_MAX)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_send_buf_size(SEND_BYTES_MAX);
    http
}

#[cfg(test)]
mod tests;
