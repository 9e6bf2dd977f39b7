//! Line room: the memory of large messages of JSON streams, charged to their keyspace until the connection has sent them.
//!
//! gRPC streams share their events and encode them in parts. A JSON stream needs a whole copy of each message, because
//! clients expect one message in each chunk. Only closing the connection takes such a copy back from a client that stands in the way.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft::GroupId;
use polyraft_service::listener::Place;
use tokio::sync::{Mutex, oneshot};
use tokio::time::Instant;
use tonic::Status;

use super::Limit;
use super::room::{SMALL_BYTES, UNREAD_MAX};
use super::shares::Shares;

const LOG_TARGET: &str = "polyraft_server::etcd::line_room";
/// KiB of encoded messages at once, for a keyspace. A larger message takes that whole share.
const KEYSPACE_KIB: usize = 32 << 10;
/// Their bytes on a node without a limit on its memory.
pub(crate) const NODE_BYTES_MAX: usize = 256 << 20;
/// Longest that a message waits for them.
const WAIT_MAX: Duration = Duration::from_secs(120);
/// Messages up to this size have a quarter as much memory again, so that they never wait behind larger ones.
const MEDIUM_BYTES_MAX: usize = 2 << 20;
/// While others wait, a client may take nothing of its line for this long.
const STALL_MAX: Duration = Duration::from_secs(1);
/// For all of the line it then has [`UNREAD_MAX`], and a second for this many bytes.
const BYTES_PER_SECOND_MIN: usize = 1 << 20;

/// The memory of a node's medium and large messages.
pub(crate) type LineShares = Arc<[Shares; 2]>;

/// Those of a node with `node_bytes` for the large ones. One keyspace never takes all.
pub(crate) fn shares(node_bytes: usize) -> LineShares {
    let node_kib = (node_bytes >> 10).max(KEYSPACE_KIB * 3 / 2);
    Arc::new([4, 1].map(|part| {
        Shares::new(
            Limit::Memory,
            "large JSON messages",
            (KEYSPACE_KIB / part, node_kib / part),
            usize::MAX,
        )
    }))
}

/// One stream's access to its keyspace's part.
#[derive(Clone)]
pub(crate) struct LineRoom {
    shares: LineShares,
    keyspace: GroupId,
    /// Held with a line, so that a stream never counts as waiting for its own memory.
    one_line: Arc<Mutex<()>>,
}

/// A line that keeps its room.
struct Charged {
    line: Bytes,
    _is_unsent: oneshot::Sender<()>,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.line
    }
}

/// A `line` that keeps `is_wanted`, and with it its memory, until it is dropped. If that takes too long while others wait, the
/// `connection` is closed.
pub(crate) fn charged(
    line: Bytes,
    connection: Option<Place>,
    is_wanted: impl Fn() -> bool + Send + 'static,
) -> Bytes {
    let (is_unsent, mut sent) = oneshot::channel();
    let bytes = line.len();
    tokio::spawn(async move {
        let until = Instant::now()
            + UNREAD_MAX
            + Duration::from_secs((bytes / BYTES_PER_SECOND_MIN) as u64);
        let is_slow = |it: &Place| it.stalled_for() >= STALL_MAX || Instant::now() >= until;
        while tokio::time::timeout(STALL_MAX / 5, &mut sent).await.is_err() {
            if let Some(connection) = connection.as_ref().filter(|it| is_slow(it) && is_wanted()) {
                Limit::Memory.count_refusal();
                tracing::warn!(
                    target: LOG_TARGET,
                    bytes,
                    "closing a connection: others wait for the memory of its unread JSON message"
                );
                connection.close();
            }
        }
    });
    Bytes::from_owner(Charged { line, _is_unsent: is_unsent })
}

impl LineRoom {
    pub(crate) fn new(shares: LineShares, keyspace: GroupId) -> Self {
        Self { shares, keyspace, one_line: Arc::default() }
    }

    /// Waits for the room of a message of `bytes`, and then for its `line`, which holds the room until it is dropped.
    pub async fn charge(
        &self,
        bytes: usize,
        connection: Option<Place>,
        line: impl Future<Output = Result<Bytes, Status>>,
    ) -> Result<Bytes, Status> {
        if bytes as u64 <= SMALL_BYTES {
            return line.await;
        }
        let one_line = self.one_line.clone().lock_owned().await;
        let kib = bytes.div_ceil(1 << 10).min(KEYSPACE_KIB) as u32;
        let shares = &self.shares[usize::from(bytes > MEDIUM_BYTES_MAX)];
        let turn = shares.turn_within(self.keyspace, (kib, WAIT_MAX), || {
            format!(
                "polyraft: other JSON streams have not read their large messages for {WAIT_MAX:?}"
            )
        });
        let turn = turn.await?;
        Ok(charged(line.await?, connection, move || {
            let _held = &one_line;
            turn.is_wanted()
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_unsent_line_holds_up_only_large_lines_of_its_keyspace() {
        let shares = shares(0);
        let [stalled, a, b] = [1, 1, 2].map(|id| LineRoom::new(shares.clone(), GroupId::new(id)));
        let line = || async { Ok(Bytes::from("line")) };
        let unsent = stalled.charge(usize::MAX, None, line()).await.unwrap();
        a.charge(MEDIUM_BYTES_MAX, None, line()).await.unwrap();
        b.charge(4 << 20, None, line()).await.unwrap();
        let never_built = async { panic!("it has no room") };
        assert!(a.charge(4 << 20, None, never_built).await.unwrap_err().message().contains("JSON"));
        drop(unsent);
        assert_eq!(a.charge(4 << 20, None, line()).await.unwrap(), "line");
    }
}
