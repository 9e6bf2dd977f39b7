//! Frames: the requests of a connection, each after its length.
//!
//! Promise: a length is checked before anything is allocated for it. Large requests wait for memory, and only for each other. One
//! whose sender has stalled loses its memory, and its connection, as soon as another one waits.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use polyraft::Node;
use polyraft_service::memory;
use polyraft_service::mutation::Mutation;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout};

use super::End;
use crate::metrics::CloseReason;

/// Of a request: Kafka's `socket.request.max.bytes`.
pub const REQUEST_BYTES_MAX: usize = 100 << 20;
/// Of one before the sign-in. Requests up to this size take none of the node's memory for requests.
const SMALL_BYTES_MAX: usize = 64 << 10;
/// Requests up to this size share one part of that memory, and larger ones the other.
const MEDIUM_BYTES_MAX: usize = 2 << 20;
const MEMORY_PART_BYTES: usize = 128 << 20;
const BUFFER_BYTES: usize = 4 << 10;
/// Longest time between two requests: Kafka's `connections.max.idle.ms`.
const IDLE_MAX: Duration = Duration::from_secs(600);
/// The same before the sign-in; and the time for a request's bytes, with a second more for each [`BYTES_PER_SECOND_MIN`].
const SILENCE_MAX: Duration = Duration::from_secs(30);
const BYTES_PER_SECOND_MIN: usize = 256 << 10;
/// How long a request may hold memory that others wait for while nothing of it arrives, or beyond its time at that rate.
const CONTENDED_SILENCE_MAX: Duration = Duration::from_millis(500);

/// One permit per byte of the requests that a node is reading or checking.
#[derive(Clone)]
pub struct RequestMemory {
    medium: MemoryPart,
    large: MemoryPart,
    /// Of one request.
    bytes_max: usize,
}

#[derive(Clone)]
struct MemoryPart {
    bytes: Arc<Semaphore>,
    /// Each waiting request holds a receiver.
    waiters: watch::Sender<()>,
}

/// The first bytes of a request.
pub struct Begun {
    pub bytes: Vec<u8>,
    length: usize,
}

pub struct Frame {
    pub bytes: Bytes,
    pub memory: Option<OwnedSemaphorePermit>,
    /// The connection had nothing to read then.
    pub sent_after: Instant,
    part: Option<MemoryPart>,
}

pub struct Frames {
    reader: BufReader<Box<dyn AsyncRead + Send + Unpin>>,
    memory: RequestMemory,
    /// When the last wait for a request ended.
    drained: Instant,
}

impl Frame {
    /// Whether other requests wait for the memory that this one holds.
    pub fn is_contended(&self) -> bool {
        self.part.as_ref().is_some_and(MemoryPart::is_contended)
    }
}

impl RequestMemory {
    pub fn new(node: &Node) -> Self {
        let part = |bytes| MemoryPart {
            bytes: Arc::new(Semaphore::new(bytes)),
            waiters: watch::Sender::new(()),
        };
        let [medium, large] = [32, 16].map(|parts| memory::part(node, parts, MEMORY_PART_BYTES));
        Self { medium: part(medium), large: part(large), bytes_max: large.min(REQUEST_BYTES_MAX) }
    }

    /// `None` for a small request.
    fn part(&self, bytes: usize) -> Option<MemoryPart> {
        let part = if bytes <= MEDIUM_BYTES_MAX { &self.medium } else { &self.large };
        (bytes > SMALL_BYTES_MAX).then(|| part.clone())
    }
}

impl MemoryPart {
    async fn take(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        if let Ok(permit) = self.bytes.clone().try_acquire_many_owned(bytes as u32) {
            return Some(permit);
        }
        let _waiting = self.waiters.subscribe();
        self.bytes.clone().acquire_many_owned(bytes as u32).await.ok()
    }

    fn is_contended(&self) -> bool {
        self.waiters.receiver_count() > 0
    }
}

impl Frames {
    pub fn new(reader: Box<dyn AsyncRead + Send + Unpin>, memory: RequestMemory) -> Self {
        Self {
            reader: BufReader::with_capacity(BUFFER_BYTES, reader),
            memory,
            drained: Instant::now(),
        }
    }

    /// Reads the next request up to where it needs memory, so that one which is only announced takes none from others.
    pub async fn begin(&mut self, is_authenticated: bool) -> Result<Begun, End> {
        let (idle_max, bytes_max) = match is_authenticated {
            true => (IDLE_MAX, self.memory.bytes_max),
            false => (SILENCE_MAX, SMALL_BYTES_MAX),
        };
        if !self.has_input().await {
            timeout(idle_max, self.reader.fill_buf()).await.map_err(|_| End::Quietly)??;
            self.drained = Instant::now();
        }
        let length =
            timeout(SILENCE_MAX, self.reader.read_u32()).await.map_err(|_| stalled(4))?? as usize;
        if length > bytes_max {
            return Err(oversized(length, bytes_max));
        }
        let mut bytes = Vec::new();
        self.read(&mut bytes, length.min(SMALL_BYTES_MAX), None).await?;
        Ok(Begun { bytes, length })
    }

    pub async fn finish(&mut self, Begun { mut bytes, length }: Begun) -> Result<Frame, End> {
        let part = self.memory.part(length);
        let memory = match &part {
            Some(part) => part.take(length).await,
            None => None,
        };
        self.read(&mut bytes, length, part.as_ref()).await?;
        Ok(Frame { bytes: bytes.into(), memory, sent_after: self.drained, part })
    }

    /// Drops all that the client sends, until it ends the connection.
    pub async fn discard(&mut self) {
        let _ = tokio::io::copy_buf(&mut self.reader, &mut tokio::io::sink()).await;
    }

    /// Whether a read would not wait. A task that has only used up its turn would otherwise seem to wait too.
    async fn has_input(&mut self) -> bool {
        let poll =
            poll_fn(|cx| Poll::Ready(Pin::new(&mut self.reader).poll_fill_buf(cx).is_ready()));
        unconstrained(poll).await
    }

    /// Fills `bytes` up to `length`, which may hold memory of a `part`.
    async fn read(
        &mut self,
        bytes: &mut Vec<u8>,
        length: usize,
        part: Option<&MemoryPart>,
    ) -> Result<(), End> {
        bytes.reserve_exact(length - bytes.len());
        let began = Instant::now();
        let mut heard = began;
        while let missing @ 1.. = length - bytes.len() {
            let mut rest = bytes.limit(missing);
            match timeout(CONTENDED_SILENCE_MAX, self.reader.read_buf(&mut rest)).await {
                Ok(Ok(0) | Err(_)) => return Err(End::Quietly),
                Ok(Ok(_)) => heard = Instant::now(),
                Err(_) => {}
            }
            let is_contended =
                part.is_some_and(MemoryPart::is_contended) && !Mutation::StalledSendersKept.is_on();
            let allowed = if is_contended { CONTENDED_SILENCE_MAX } else { SILENCE_MAX };
            let earned = Duration::from_millis((1_000 * bytes.len() / BYTES_PER_SECOND_MIN) as u64);
            if bytes.len() < length
                && (heard.elapsed() >= allowed || began.elapsed() >= allowed + earned)
            {
                return Err(stalled(length));
            }
        }
        Ok(())
    }
}

fn stalled(length: usize) -> End {
    End::Because(CloseReason::Stalled, format!("{length} bytes of a request do not arrive in time"))
}

fn oversized(length: usize, bytes_max: usize) -> End {
    let why = match &(length as u32).to_be_bytes() {
        [0x16, 0x03, ..] => "it speaks TLS, but server.kafka.tls is not set".to_owned(),
        b"GET " | b"POST" | b"PRI " => {
            "it speaks HTTP, but this port is for Kafka's protocol".to_owned()
        }
        _ => format!("a request has {length} bytes; at most {bytes_max} are allowed"),
    };
    End::Because(CloseReason::Oversized, why)
}
