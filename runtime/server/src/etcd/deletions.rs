//! Deletions: whether the disk has room for one, decided before it is proposed.
//!
//! A deletion writes two rows for each key, and splits the pages that they go to. Only a later compaction frees anything. So a
//! deletion that fills the disk would stop the compaction that is its cure.
//!
//! Promise: a deletion of ranges takes at most half of the room that this node has, by an estimate that is rather too high.

use std::time::Duration;

use polyraft::GroupHandle;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::keyspaces::KeyspaceHandle;
use super::limits::{Limit, WAIT_MAX};
use super::reads::{Read, Source};
use super::shares::Turn;
use crate::messages::etcdserverpb::request_op::Request;
use crate::messages::etcdserverpb::{DeleteRangeRequest, RangeRequest, TxnRequest};
use crate::messages::keyspace::Slice;
use crate::messages::keyspace::command::Kind as CommandKind;
use crate::messages::keyspace::query::Kind as QueryKind;

/// A deletion that needs no more, some 500 keys, passes on any disk.
const ALWAYS_BYTES: u64 = 256 << 10;
/// One that needs at most this part of the room waits for no other.
const SMALL_PART: u64 = 64;
/// What a deleted key takes of the disk, in what it takes of an answer: two rows, and their copies while they are flushed.
const KEY_FACTOR: u64 = 3;
/// The same for the page that it splits, at most. Larger values have pages of their own.
const PAGE_FACTOR: u64 = 32;
/// Between two looks at a flush.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);

/// The node's turn for a large deletion. It ends once this is dropped and the deletion is in the state's file: only then can
/// the next one know its room.
pub(super) struct Admitted(Option<(Turn, GroupHandle)>);

impl Drop for Admitted {
    fn drop(&mut self) {
        if let Some((turn, group)) = self.0.take() {
            tokio::spawn(async move {
                flushed(&group, 3 * WAIT_MAX).await;
                drop(turn);
            });
        }
    }
}

/// Waits until this node's file has all that is committed now. Returns false if that takes longer than `limit`.
pub(super) async fn flushed(group: &GroupHandle, limit: Duration) -> bool {
    let status = group.status();
    let reached = async {
        while group.durable().is_some_and(|durable| durable < status.commit.max(status.applied)) {
            sleep(LOOK_INTERVAL).await;
        }
    };
    timeout(limit, reached).await.is_ok()
}

/// The ranges that a command may delete, in any branch. Single keys are left out.
pub(super) fn ranges_of(command: &CommandKind) -> Vec<&DeleteRangeRequest> {
    fn add<'t>(txn: &'t TxnRequest, ranges: &mut Vec<&'t DeleteRangeRequest>) {
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(Request::RequestTxn(nested)) => add(nested, ranges),
                Some(Request::RequestDeleteRange(it)) if !it.range_end.is_empty() => {
                    ranges.push(it)
                }
                _ => {}
            }
        }
    }
    let mut ranges = Vec::new();
    match command {
        CommandKind::DeleteRange(it) if !it.range_end.is_empty() => ranges.push(it),
        CommandKind::Txn(txn) => add(txn, &mut ranges),
        _ => {}
    }
    ranges
}

/// Refuses the deletion of `ranges` if this node's replica has no room for it.
pub(super) async fn admit(
    keyspace: &KeyspaceHandle,
    ranges: &[&DeleteRangeRequest],
) -> Result<Admitted, Status> {
    let (commons, group) = (keyspace.commons(), keyspace.group());
    let (room, mut needed) = (|| commons.node.room_bytes(), 0);
    for range in ranges.iter().filter(|_| group.is_here()) {
        needed += needed_for(keyspace, range, room() / SMALL_PART / ranges.len() as u64).await;
    }
    if needed <= ALWAYS_BYTES.max(room() / SMALL_PART) {
        return Ok(Admitted(None));
    }
    let turn = timeout(WAIT_MAX, commons.deletions.turn(group.id())).await.map_err(|_| {
        Limit::Disk.refuse(format!(
            "polyraft: large deletions take turns while the disk has little room, and this one has waited {WAIT_MAX:?}"
        ))
    })??;
    if needed > room() / 2 {
        // A compaction may just have made room.
        flushed(group, WAIT_MAX).await;
    }
    match room() {
        room if needed > room / 2 => Err(Limit::Disk.refuse(format!(
            "polyraft: deleted keys take room until they are compacted, and these need some {} KiB; a deletion may take half \
             of the {} KiB that are left on the disk; delete the range in parts, and compact after each",
            needed >> 10,
            room >> 10
        ))),
        _ => Ok(Admitted(Some((turn, group.clone())))),
    }
}

/// Bytes of the disk that the deletion of `range` needs. Below `enough` the estimate is rougher.
async fn needed_for(keyspace: &KeyspaceHandle, range: &DeleteRangeRequest, enough: u64) -> u64 {
    let keys = measured(keyspace, range, true).await;
    let most = (KEY_FACTOR + PAGE_FACTOR) * keys;
    match most <= enough {
        true => most,
        false => KEY_FACTOR * keys + measured(keyspace, range, false).await.min(PAGE_FACTOR * keys),
    }
}

/// The size of an answer with all of `range`, as far as it can be read. The deletion itself reports what is wrong.
async fn measured(keyspace: &KeyspaceHandle, range: &DeleteRangeRequest, keys_only: bool) -> u64 {
    let (key, range_end) = (range.key.clone(), range.range_end.clone());
    let query = QueryKind::Range(RangeRequest { key, range_end, keys_only, ..Default::default() });
    let (mut read, mut bytes) = (Read::new(keyspace, Source::Local), 0);
    let mut rest = Some(Slice { measures: true, ..Slice::default() });
    while let Some(slice) = rest.take()
        && let Ok(part) = read.ask(query.clone(), slice).await
    {
        (bytes, rest) = (bytes + part.bytes, part.rest);
    }
    bytes
}
