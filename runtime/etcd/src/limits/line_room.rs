//! Line room: the memory of large messages of JSON streams, charged to their keyspace until the connection has sent them.
//!
//! gRPC streams share their events and encode them in parts. A JSON stream needs a whole copy of each message, because
//! clients expect one message in each chunk.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft::GroupId;
use tonic::Status;

use super::Limit;
use super::room::SMALL_BYTES;
use super::shares::{Shares, Turn};

/// KiB of encoded messages at once, for a keyspace. A larger message takes that whole share.
const KEYSPACE_KIB: usize = 32 << 10;
/// Their bytes on a node without a limit on its memory.
pub(crate) const NODE_BYTES_MAX: usize = 256 << 20;
/// Longest that a message waits for them.
const WAIT_MAX: Duration = Duration::from_secs(120);

/// Those of a node with `node_bytes` for them. One keyspace never takes all.
pub(crate) fn shares(node_bytes: usize) -> Arc<Shares> {
    let kib = (KEYSPACE_KIB, (node_bytes >> 10).max(KEYSPACE_KIB * 3 / 2));
    Arc::new(Shares::new(Limit::Memory, "large JSON messages", kib, usize::MAX))
}

/// One keyspace's part.
#[derive(Clone)]
pub(crate) struct LineRoom {
    shares: Arc<Shares>,
    keyspace: GroupId,
}

/// A line that keeps its room.
struct Charged {
    line: Bytes,
    _turn: Turn,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.line
    }
}

impl LineRoom {
    pub(crate) fn new(shares: Arc<Shares>, keyspace: GroupId) -> Self {
        Self { shares, keyspace }
    }

    /// Waits for the room of a message of `bytes`, and then for its `line`, which holds the room until it is dropped.
    pub async fn charge(
        &self,
        bytes: usize,
        line: impl Future<Output = Result<Bytes, Status>>,
    ) -> Result<Bytes, Status> {
        if bytes as u64 <= SMALL_BYTES {
            return line.await;
        }
        let kib = bytes.div_ceil(1 << 10).min(KEYSPACE_KIB) as u32;
        let turn = self.shares.turn_within(self.keyspace, (kib, WAIT_MAX), || {
            format!(
                "polyraft: other JSON streams have not read their large messages for {WAIT_MAX:?}"
            )
        });
        Ok(Bytes::from_owner(Charged { _turn: turn.await?, line: line.await? }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_unsent_line_holds_up_only_large_lines_of_its_keyspace() {
        let shares = shares(0);
        let [a, b] = [1, 2].map(|id| LineRoom::new(shares.clone(), GroupId::new(id)));
        let line = || async { Ok(Bytes::from("line")) };
        let unsent = a.charge(usize::MAX, line()).await.unwrap();
        a.charge(SMALL_BYTES as usize, line()).await.unwrap();
        b.charge(1 << 20, line()).await.unwrap();
        let never_built = async { panic!("it has no room") };
        assert!(a.charge(1 << 20, never_built).await.unwrap_err().message().contains("JSON"));
        drop(unsent);
        assert_eq!(a.charge(1 << 20, line()).await.unwrap(), "line");
    }
}
