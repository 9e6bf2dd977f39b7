//! Additions: whether the disk has room for a write that adds data, decided before it is proposed.
//!
//! The room of a disk shows only what was flushed, and each keyspace may buffer megabytes more. Together they could use up what
//! is kept for deletions.
//!
//! Promise: a write waits while those before it may take half of the room. Small writes wait only for their own keyspace's flush.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tonic::Status;

use super::keyspaces::KeyspaceHandle;
use super::limits::{Limit, WAIT_MAX};
use super::statuses;
use crate::messages::etcdserverpb::TxnRequest;
use crate::messages::etcdserverpb::request_op::Request;
use crate::messages::keyspace::Space;
use crate::messages::keyspace::command::Kind as CommandKind;

/// The largest small write.
const SMALL_BYTES: u64 = 1 << 10;
/// Between two polls of the flushes.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Counts a write's bytes as proposed on this node, until it is dropped.
pub(super) struct Proposed<'k>(&'k AtomicU64, u64);

impl Drop for Proposed<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Relaxed);
    }
}

/// Bytes that may be on their way to the disk. Each takes up to four there: in the log, in a flush's parts, and in half-empty pages.
pub(super) fn unflushed_max(space: Space) -> u64 {
    space.room_bytes / 8
}

/// The puts of a command that write a stored value again, in any branch.
pub(super) fn kept_values(command: &CommandKind) -> u64 {
    fn of_txn(txn: &TxnRequest) -> u64 {
        let kept = txn.success.iter().chain(&txn.failure).map(|op| match &op.request {
            Some(Request::RequestPut(put)) => put.ignore_value.into(),
            Some(Request::RequestTxn(nested)) => of_txn(nested),
            _ => 0,
        });
        kept.sum()
    }
    match command {
        CommandKind::Put(put) => put.ignore_value.into(),
        CommandKind::Txn(txn) => of_txn(txn),
        _ => 0,
    }
}

/// Waits until the disk has room for a command of `bytes` with `kept` [values](kept_values). Refuses it on a short disk.
pub(super) async fn admit(
    keyspace: &KeyspaceHandle,
    bytes: usize,
    kept: u64,
) -> Result<Proposed<'_>, Status> {
    let (commons, group, mut since) = (keyspace.commons(), keyspace.group(), None);
    let bytes = bytes as u64 + kept * commons.bounds.request_bytes_max as u64;
    loop {
        let space = keyspace.space(bytes).await?;
        if space.is_short {
            return Err(Limit::Disk.refuse(statuses::NO_SPACE));
        }
        let before = commons.proposed.fetch_add(bytes, Relaxed) + commons.node.unflushed_bytes();
        let proposed = Proposed(&commons.proposed, bytes);
        if before <= unflushed_max(space) || bytes <= SMALL_BYTES && !group.is_flushing() {
            return Ok(proposed);
        }
        drop(proposed);
        if since.get_or_insert_with(Instant::now).elapsed() > WAIT_MAX {
            return Err(Limit::Disk.refuse(format!(
                "polyraft: the disk has little room, and this write has waited {WAIT_MAX:?} for earlier ones; try again"
            )));
        }
        Box::pin(sleep(POLL_INTERVAL)).await;
    }
}

/// The refusal of a command whose kept values and answer have more than `bytes_max`.
pub(super) fn too_much_kept(bytes_max: u64) -> Status {
    Limit::Disk.refuse(format!(
        "polyraft: puts with ignore_value write their values again, and the disk has room for {} KiB in one request; send \
         fewer at once",
        bytes_max >> 10
    ))
}
