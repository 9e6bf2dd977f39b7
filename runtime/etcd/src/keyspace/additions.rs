//! Additions: whether the disk has room for a write that adds data, decided before it is proposed.
//!
//! The room of a disk shows only what was flushed, and each keyspace may buffer megabytes more. Together they could use up what
//! is kept for deletions.
//!
//! Promise: a write waits while those before it may take half of the room. Keyspaces that wait take turns. Small writes
//! wait only for their own keyspace's flush.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use polyraft::Outage;
use polyraft_service::mutation::Mutation;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::commons::Commons;
use super::handle::KeyspaceHandle;
use crate::limits::{Limit, WAIT_MAX, statuses};
use crate::messages::keyspace::Space;

/// The largest small write.
pub(crate) const SMALL_BYTES: u64 = 1 << 10;
/// A node does not see what others have proposed for the same disks. It assumes that this many propose as much as it does.
const NODES: u64 = 5;
/// Between two polls of the flushes.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Counts a write's bytes as proposed on this node, until it is dropped.
pub(crate) struct Proposed(Arc<Commons>, u64);

impl Drop for Proposed {
    fn drop(&mut self) {
        self.0.proposed.fetch_sub(self.1, Relaxed);
    }
}

/// Bytes that may be on their way to the disk. Each takes up to four there: in the log, in a flush's parts, and in half-empty pages.
pub(crate) fn unflushed_max(space: Space) -> u64 {
    space.room_bytes / 8
}

/// Waits until the disk has room for `bytes` more. Refuses them if too many voters are short of space.
pub(crate) async fn admit(keyspace: &KeyspaceHandle, bytes: u64) -> Result<Proposed, Status> {
    if let Some(proposed) = try_admit(keyspace, bytes).await? {
        return Ok(proposed);
    }
    Box::pin(timeout(WAIT_MAX, admit_in_turn(keyspace, bytes))).await.unwrap_or_else(|_| {
        Err(Limit::Disk.refuse(format!(
            "polyraft: the disk has little room, and this write has waited {WAIT_MAX:?} for earlier ones; try again"
        )))
    })
}

async fn admit_in_turn(keyspace: &KeyspaceHandle, bytes: u64) -> Result<Proposed, Status> {
    // Without a replica here it waits for another node's disk, and must not hold up those that wait for this one.
    let (commons, group) = (keyspace.commons(), keyspace.group());
    let queue = if group.is_here() { &commons.additions } else { &commons.remote_additions };
    let _turn = match bytes > SMALL_BYTES {
        true => Some(queue.turn(group.id()).await?),
        false => None,
    };
    loop {
        match try_admit(keyspace, bytes).await? {
            Some(proposed) => return Ok(proposed),
            None => sleep(POLL_INTERVAL).await,
        }
    }
}

/// The space by which a write is admitted.
async fn space_for(keyspace: &KeyspaceHandle, bytes: u64) -> Result<Space, Status> {
    let no_space = || Limit::Disk.refuse(statuses::NO_SPACE);
    let outage = keyspace.commons().node.fitness().outage(keyspace.group().id());
    if matches!(outage, Some(Outage::NoSpace { .. })) && !Mutation::FullDisksIgnored.is_on() {
        return Err(no_space());
    }
    let space = keyspace.space(bytes).await?;
    if space.is_short { Err(no_space()) } else { Ok(space) }
}

async fn try_admit(keyspace: &KeyspaceHandle, bytes: u64) -> Result<Option<Proposed>, Status> {
    let (commons, space) = (keyspace.commons(), space_for(keyspace, bytes).await?);
    let before = NODES * commons.proposed.fetch_add(bytes, Relaxed) + space.unflushed_bytes;
    let proposed = Proposed(commons.clone(), bytes);
    let has_room =
        before <= unflushed_max(space) || bytes <= SMALL_BYTES && !keyspace.group().is_flushing();
    Ok(has_room.then_some(proposed))
}

/// The refusal of a command whose kept values and answer have more than `bytes_max`.
pub(crate) fn too_much_kept(bytes_max: u64) -> Status {
    Limit::Disk.refuse(format!(
        "polyraft: puts with ignore_value write their values again, and the disk has room for {} KiB in one request; send \
         fewer at once",
        bytes_max >> 10
    ))
}
