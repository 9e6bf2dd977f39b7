//! A client's connection: requests in, responses out, in the same order.
//!
//! ```text
//! frames → dispatch ─ a queue of responses to come → writer
//! ```
//!
//! Produce requests overlap. Any other request runs alone, as in Kafka.
//! Promise: a malformed or oversized request ends its connection, and costs nothing else. A client that sends faster than the
//! cluster commits is not read meanwhile.
//! Not here: accepting and TLS (`polyraft_service::listener`).

mod dispatch;
mod frames;
mod handover;
mod redirect;
#[cfg(test)]
mod tests;
mod versions;

use std::io::IoSlice;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use polyraft_service::listener::Connection;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;

use self::dispatch::Dispatcher;
use self::frames::{Frames, RequestMemory};
use crate::consumers::Coordinators;
use crate::log::Logs;
use crate::metrics::{CloseReason, METERS};
use crate::partition::LargeBatch;
use crate::protocol::ApiKey;
use crate::warning_limit::WarningLimit;

/// Produce requests of one connection that may wait for their responses.
const IN_FLIGHT_MAX: u32 = 64;
/// Longest that a client may read nothing of a response.
const WRITE_STALL_MAX: Duration = Duration::from_secs(30);
/// Longest wait for a client to end a connection that this node has ended, and whose requests it may send again.
const LINGER_MAX: Duration = Duration::from_secs(2);
/// Of one vectored write.
const CHUNKS_MAX: usize = 64;

/// What the connections of one node share.
pub struct Server {
    logs: Arc<Logs>,
    pub(crate) coordinators: Arc<Coordinators>,
    memory: RequestMemory,
    /// One permit per password that is being checked.
    sign_ins: Arc<Semaphore>,
    end_warnings: WarningLimit<1>,
}

/// What differs between the listeners of a node.
#[derive(Clone)]
pub struct ListenerRules {
    /// `None` for the first one.
    pub name: Option<Arc<str>>,
    /// Whether its clients must be users.
    pub sasl: bool,
}

/// Why a connection ends.
#[derive(Debug)]
enum End {
    /// The client has left or was idle, or the node stops.
    Quietly,
    Because(CloseReason, String),
}

/// A response; without chunks for `acks=0`.
#[derive(Default)]
struct Reply {
    chunks: Vec<Bytes>,
    /// What the placeholder among the chunks stands for.
    large: Option<LargeBatch>,
    _memory: Option<OwnedSemaphorePermit>,
    /// Why the connection ends after it, if it does.
    end: Option<End>,
}

type Pending = Pin<Box<dyn Future<Output = Result<Reply, End>> + Send>>;
/// With its request's turn.
type Queued = (Pending, OwnedSemaphorePermit);

impl End {
    /// Whether a sound client may connect again, and repeat what it has no answer to.
    fn is_retried(&self) -> bool {
        use CloseReason::*;
        matches!(self, Self::Because(Order | Redirected | Stalled, _))
    }
}

impl From<std::io::Error> for End {
    fn from(_: std::io::Error) -> Self {
        Self::Quietly
    }
}

/// Counts a connection while it is open.
struct Counted;

impl Drop for Counted {
    fn drop(&mut self) {
        METERS.connections.decrement(1);
    }
}

impl Server {
    pub fn new(logs: Arc<Logs>, coordinators: Arc<Coordinators>) -> Arc<Self> {
        std::sync::LazyLock::force(&METERS);
        let sign_ins = Arc::new(Semaphore::new(
            polyraft_service::process::request_threads::half_of_the_cores(),
        ));
        Arc::new(Self {
            memory: RequestMemory::new(&logs.cluster.node),
            logs,
            coordinators,
            sign_ins,
            end_warnings: WarningLimit::default(),
        })
    }

    /// As [`Self::serve_by`], for the first listener.
    #[cfg(any(test, feature = "simulation"))]
    pub async fn serve(self: Arc<Self>, connection: Connection) {
        let rules = ListenerRules { name: None, sasl: self.logs.cluster.settings.sasl };
        self.serve_by(rules, connection).await;
    }

    /// Serves a connection until its end. After a stop it answers what it has read.
    pub async fn serve_by(self: Arc<Self>, rules: ListenerRules, connection: Connection) {
        METERS.connections.increment(1);
        let (_counted, peer) = (Counted, connection.peer);
        let dispatcher = Dispatcher::new(self.clone(), rules, &connection);
        let mut frames = Frames::new(connection.reader, self.memory.clone());
        let (queue, responses) = mpsc::channel(IN_FLIGHT_MAX as usize);
        let mut must_linger = false;
        let reading = async {
            let end = read_requests(&mut frames, dispatcher, queue).await;
            must_linger = end.is_retried();
            self.report(peer, end);
            std::future::pending().await
        };
        let end = tokio::select! {
            biased;
            end = reading => end,
            end = write_responses(connection.writer, responses) => end,
        };
        must_linger |= end.is_retried();
        self.report(peer, end);
        // To close with unread requests resets the connection. The client might lose its answers, and send those batches twice.
        if must_linger {
            let _ = timeout(LINGER_MAX, frames.discard()).await;
        }
    }

    fn report(&self, peer: SocketAddr, end: End) {
        let End::Because(reason, why) = end else { return };
        METERS.count_closed(reason);
        if self.end_warnings.allows() {
            tracing::warn!(%peer, why, "a Kafka client's connection is ended");
        }
    }
}

async fn read_requests(
    frames: &mut Frames,
    mut dispatcher: Dispatcher,
    queue: mpsc::Sender<Queued>,
) -> End {
    let turns = Arc::new(Semaphore::new(IN_FLIGHT_MAX as usize));
    loop {
        let served = async {
            let (stopped, is_authenticated) = (dispatcher.stopped(), dispatcher.is_authenticated());
            let begun = tokio::select! {
                biased;
                () = stopped => return Err(End::Quietly),
                begun = frames.begin(is_authenticated) => begun?,
                // kafkajs would take an interrupted sign-in for a wrong password.
                end = dispatcher.handover.due(), if is_authenticated => return Err(end),
            };
            let is_produce = begun.bytes.starts_with(&ApiKey::Produce.code().to_be_bytes());
            let count = if is_produce { 1 } else { IN_FLIGHT_MAX };
            let turn = turns.clone().acquire_many_owned(count).await.map_err(|_| End::Quietly)?;
            let pending = dispatcher.dispatch(frames.finish(begun).await?).await?;
            queue.send((pending, turn)).await.map_err(|_| End::Quietly)?;
            dispatcher.check_end()
        };
        if let Err(end) = served.await {
            return end;
        }
    }
}

async fn write_responses(
    mut writer: Box<dyn AsyncWrite + Send + Unpin>,
    mut responses: mpsc::Receiver<Queued>,
) -> End {
    while let Some((pending, _turn)) = responses.recv().await {
        let written = async {
            let mut reply = pending.await?;
            match &mut reply.large {
                None => write(&mut writer, &mut reply.chunks).await?,
                Some(large) => Box::pin(write_large(&mut writer, &mut reply.chunks, large)).await?,
            }
            reply.end.take().map_or(Ok(()), Err)
        };
        if let Err(end) = written.await {
            if end.is_retried() {
                let _ = timeout(LINGER_MAX, writer.shutdown()).await;
            }
            return end;
        }
    }
    let _ = timeout(WRITE_STALL_MAX, writer.shutdown()).await;
    End::Quietly
}

/// Writes `large` in the place of its placeholder. The client fetches again if the connection ends within it.
async fn write_large(
    writer: &mut (impl AsyncWrite + Unpin),
    chunks: &mut [Bytes],
    large: &mut LargeBatch,
) -> Result<(), End> {
    let place = chunks.iter().position(LargeBatch::is_placeholder).expect("it is not copied");
    write(writer, &mut chunks[..place]).await?;
    for at in large.pieces() {
        let lost = |why: &str| {
            End::Because(
                CloseReason::Stalled,
                format!("a large batch cannot be read to its end: {why}"),
            )
        };
        let piece = large.piece(at).await.map_err(|error| lost(&error.to_string()))?;
        write(writer, &mut [piece.ok_or_else(|| lost("it was removed or compacted"))?]).await?;
    }
    write(writer, &mut chunks[place + 1..]).await
}

async fn write(
    writer: &mut (impl AsyncWrite + Unpin),
    mut chunks: &mut [Bytes],
) -> Result<(), End> {
    let stalled = |_| {
        End::Because(CloseReason::Stalled, format!("it has read nothing for {WRITE_STALL_MAX:?}"))
    };
    while let Some(first) = chunks.iter().position(|chunk| !chunk.is_empty()) {
        chunks = &mut chunks[first..];
        let slices: Vec<_> =
            chunks.iter().take(CHUNKS_MAX).map(|chunk| IoSlice::new(chunk)).collect();
        let mut written =
            timeout(WRITE_STALL_MAX, writer.write_vectored(&slices)).await.map_err(stalled)??;
        if written == 0 {
            return Err(End::Quietly);
        }
        for chunk in chunks.iter_mut().take(CHUNKS_MAX) {
            let done = written.min(chunk.len());
            chunk.advance(done);
            written -= done;
        }
    }
    Ok(timeout(WRITE_STALL_MAX, writer.flush()).await.map_err(stalled)??)
}
