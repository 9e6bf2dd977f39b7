//! Frames: the requests of a connection, each after its length.
//!
//! Promise: a length is checked before anything is allocated for it. Large requests wait for memory, and only for each other.

use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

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

/// One permit per byte of the requests that a node is reading or checking.
#[derive(Clone)]
pub struct RequestMemory {
    medium: Arc<Semaphore>,
    large: Arc<Semaphore>,
}

/// The first bytes of a request.
pub struct Begun {
    pub bytes: Vec<u8>,
    length: usize,
}

pub struct Frame {
    pub bytes: Bytes,
    pub memory: Option<OwnedSemaphorePermit>,
}

pub struct Frames {
    reader: BufReader<Box<dyn AsyncRead + Send + Unpin>>,
    memory: RequestMemory,
}

impl RequestMemory {
    pub fn new() -> Self {
        let part = || Arc::new(Semaphore::new(MEMORY_PART_BYTES));
        Self { medium: part(), large: part() }
    }

    async fn take(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let part = if bytes <= MEDIUM_BYTES_MAX { &self.medium } else { &self.large };
        part.clone().acquire_many_owned(bytes as u32).await.ok()
    }
}

impl Frames {
    pub fn new(reader: Box<dyn AsyncRead + Send + Unpin>, memory: RequestMemory) -> Self {
        Self { reader: BufReader::with_capacity(BUFFER_BYTES, reader), memory }
    }

    /// Reads the next request up to where it needs memory, so that one which is only announced takes none from others.
    pub async fn begin(&mut self, is_authenticated: bool) -> Result<Begun, End> {
        let (idle_max, bytes_max) = match is_authenticated {
            true => (IDLE_MAX, REQUEST_BYTES_MAX),
            false => (SILENCE_MAX, SMALL_BYTES_MAX),
        };
        timeout(idle_max, self.reader.fill_buf()).await.map_err(|_| End::Quietly)??;
        let length =
            timeout(SILENCE_MAX, self.reader.read_u32()).await.map_err(|_| stalled(4))?? as usize;
        if length > bytes_max {
            return Err(oversized(length, bytes_max));
        }
        let mut bytes = Vec::new();
        self.read(&mut bytes, length.min(SMALL_BYTES_MAX)).await?;
        Ok(Begun { bytes, length })
    }

    pub async fn finish(&mut self, Begun { mut bytes, length }: Begun) -> Result<Frame, End> {
        let memory = if length > SMALL_BYTES_MAX { self.memory.take(length).await } else { None };
        self.read(&mut bytes, length).await?;
        Ok(Frame { bytes: bytes.into(), memory })
    }

    async fn read(&mut self, bytes: &mut Vec<u8>, length: usize) -> Result<(), End> {
        bytes.reserve_exact(length - bytes.len());
        let fill = async {
            while let missing @ 1.. = length - bytes.len() {
                let mut rest = bytes.limit(missing);
                if timeout(SILENCE_MAX, self.reader.read_buf(&mut rest))
                    .await
                    .map_err(|_| stalled(length))??
                    == 0
                {
                    return Err(End::Quietly);
                }
            }
            Ok(())
        };
        let allowed = SILENCE_MAX + Duration::from_secs((length / BYTES_PER_SECOND_MIN) as u64);
        timeout(allowed, fill).await.map_err(|_| stalled(length))?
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
