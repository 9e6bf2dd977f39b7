//! Deletions: whether the disk has room for one, decided before it is carried out.
//!
//! A deletion writes two rows for each key, and splits the pages that they go to. Only a later compaction frees anything, and it
//! frees whole pages only where the keys followed each other. A deletion that fills the disk would stop that compaction.
//!
//! Promise: the large deletions and the ends of large leases on a node take at most half of the room, by an estimate that is rather too high.

use std::time::Duration;

use bytes::Bytes;
use polyraft::GroupHandle;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::deletion_room::{PARTS, UNITS};
use super::handle::{KeyspaceHandle, Source};
use super::reads::Read;
use super::spaces::is_outdated;
use crate::limits::room::SMALL_BYTES;
use crate::limits::shares::Turn;
use crate::limits::{Limit, WAIT_MAX};
use crate::messages::etcdserverpb::request_op::Request;
use crate::messages::etcdserverpb::{DeleteRangeRequest, RangeRequest, TxnRequest};
use crate::messages::keyspace::command::Kind as CommandKind;
use crate::messages::keyspace::{Limits, Slice, Space};

/// What a deleted key takes of the disk at most: its rows, and a page that is split.
const KEY_BYTES_MAX: u64 = 4_608;
/// Keys that a deletion of ranges may have on any disk.
const ALWAYS_KEYS: u64 = 256;
/// What a deleted key takes of the disk, in what it takes of an answer: two rows, and their copies while they are flushed.
const KEY_FACTOR: u64 = 3;
/// The same for the page that it splits, at most. Larger values have pages of their own.
const PAGE_FACTOR: u64 = 32;
/// With less room, a keyspace's deletions of many keys go one at a time.
const TIGHT_BYTES: u64 = 1 << 30;
/// With less room, a node that is short of space deletes only ranges.
const NEARLY_FULL_BYTES: u64 = 8 << 20;
/// Bytes that a keyspace's deletions may add on a node that is short of space, until it is compacted.
const GROWTH_BYTES_MAX: u64 = 2 << 20;
/// Deletions of single keys may add only this part of the room: some 80 bytes of them split a page.
const SCATTERED_PART: u64 = 100;
/// Leases of a keyspace that end at once.
const LEASES_MAX: usize = 8_192;
/// Between two polls of a flush.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// About when another node has flushed a deletion, and this one knows its room again.
const REMOTE_FLUSH: Duration = Duration::from_millis(1_500);

/// A first key, and the end of a range unless it has none.
type Range = (Bytes, Option<Bytes>);

/// Whether single keys and leases must stay.
pub(crate) fn is_nearly_full(space: Space) -> bool {
    space.is_short && space.room_bytes < NEARLY_FULL_BYTES
}

/// Refuses to delete keys that need not follow each other, if the disk is nearly full.
fn check_scattered(space: Space) -> Result<(), Status> {
    match is_nearly_full(space) {
        true => Err(Limit::Disk.refuse(format!(
            "polyraft: the disk has {} KiB left, too little to delete single keys or leases; delete a range or a prefix, \
             then compact",
            space.room_bytes >> 10
        ))),
        false => Ok(()),
    }
}

/// Whether deletions of many keys must [take turns](admit_tight).
pub(crate) fn is_tight(space: Space) -> bool {
    space.room_bytes < TIGHT_BYTES || is_outdated(space)
}

/// Waits for the keyspace's earlier deletions, and returns the room that they have left. Each of them may be too small to be
/// measured, and together they would fill the disk.
pub(crate) async fn admit_tight(keyspace: &KeyspaceHandle) -> Result<(Turn, Space), Status> {
    let (shares, group) = (&keyspace.commons().tight_deletions, keyspace.group());
    let turn = shares.turn_within(group.id(), (1, WAIT_MAX), waited_too_long).await?;
    let mut space = keyspace.space(u64::MAX).await?;
    if is_outdated(space) {
        // Only its own flush: another keyspace's may be waiting for the room that this one makes.
        settled(keyspace).await;
        space = keyspace.space(u64::MAX).await?;
    }
    Ok((turn, space))
}

/// Refuses a deletion on a disk that is short of space, if the keyspace must be compacted first.
pub(crate) async fn check_short(
    keyspace: &KeyspaceHandle,
    space: Space,
    has_ranges: bool,
) -> Result<(), Status> {
    let mut most = GROWTH_BYTES_MAX;
    if !has_ranges {
        check_scattered(space)?;
        most = most.min(space.room_bytes / SCATTERED_PART);
    }
    let (commons, id) = (keyspace.commons(), keyspace.group().id());
    match commons.growth.of(id, keyspace.extent(false).await?.bytes) > most {
        true => Err(Limit::Disk.refuse(
            "polyraft: the disk is nearly full, and deleted keys take room until they are compacted; compact this keyspace, \
             then go on",
        )),
        false => Ok(()),
    }
}

/// Keys that a write may delete without being [admitted](admit).
pub(crate) fn unmeasured(space: Space) -> u64 {
    ALWAYS_KEYS.max(space.room_bytes / PARTS / KEY_BYTES_MAX)
}

/// A large deletion's part of the room. It is given back once this is dropped and the deletion is in the state's file: only
/// then can the next one know its room.
pub(crate) struct Admitted(Option<(Turn, Box<KeyspaceHandle>)>);

impl Drop for Admitted {
    fn drop(&mut self) {
        if let Some((turn, keyspace)) = self.0.take() {
            tokio::spawn(async move {
                settled(&keyspace).await;
                drop(turn);
            });
        }
    }
}

/// Waits until this node's file has all that is committed now. Returns false if that takes longer than `limit`.
pub(crate) async fn flushed(group: &GroupHandle, limit: Duration) -> bool {
    let status = group.status();
    let reached = async {
        while group.durable().is_some_and(|durable| durable < status.commit.max(status.applied)) {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(limit, reached).await.is_ok()
}

/// Waits until the room that a keyspace has shows what is committed now, for a limited time.
pub(crate) async fn settled(keyspace: &KeyspaceHandle) {
    match keyspace.needs_own_disk() {
        true => drop(flushed(keyspace.group(), WAIT_MAX).await),
        false => sleep(REMOTE_FLUSH).await,
    }
}

/// The ranges that a command may delete in any branch, ascending and without overlaps. Single keys are left out.
pub(crate) fn ranges_of(command: &CommandKind) -> Vec<Range> {
    fn add_txn(txn: &TxnRequest, ranges: &mut Vec<Range>) {
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(Request::RequestTxn(nested)) => add_txn(nested, ranges),
                Some(Request::RequestDeleteRange(delete)) => add(delete, ranges),
                _ => {}
            }
        }
    }
    fn add(
        DeleteRangeRequest { key, range_end, .. }: &DeleteRangeRequest,
        ranges: &mut Vec<Range>,
    ) {
        match &range_end[..] {
            [0] => ranges.push((key.clone(), None)),
            end if *end > **key => ranges.push((key.clone(), Some(range_end.clone()))),
            _ => {}
        }
    }
    let mut ranges = Vec::new();
    match command {
        CommandKind::DeleteRange(delete) => add(delete, &mut ranges),
        CommandKind::Txn(txn) => add_txn(txn, &mut ranges),
        _ => {}
    }
    ranges.sort();
    ranges.dedup_by(|(key, end), (_, kept)| {
        let overlaps = kept.as_ref().is_none_or(|kept| *key <= *kept);
        if overlaps {
            *kept = kept.take().zip(end.take()).map(|(kept, end)| kept.max(end));
        }
        overlaps
    });
    ranges
}

/// Refuses the deletion of `ranges` if the keyspace's disk has no room for it.
pub(crate) async fn admit(keyspace: &KeyspaceHandle, ranges: &[Range]) -> Result<Admitted, Status> {
    let room = async || Ok::<_, Status>(keyspace.space(0).await?.room_bytes);
    let part = part_of(keyspace.space(0).await?);
    let keys = measured(keyspace, ranges, true).await?;
    if (KEY_FACTOR + PAGE_FACTOR) * keys <= part {
        return Ok(Admitted(None));
    }
    let needed =
        KEY_FACTOR * keys + measured(keyspace, ranges, false).await?.min(PAGE_FACTOR * keys);
    if needed <= part {
        return Ok(Admitted(None));
    }
    let admitted = in_turn(keyspace, needed.div_ceil(part)).await?;
    if needed > usable(room().await?) {
        // A compaction may just have made room.
        settled(keyspace).await;
    }
    match room().await? {
        room if needed > usable(room) => Err(Limit::Disk.refuse(format!(
            "polyraft: deleted keys take room until they are compacted, and these need some {} KiB; the disk has room for a \
             deletion of {} KiB; delete the range in parts, and compact after each",
            needed >> 10,
            usable(room) >> 10
        ))),
        _ => Ok(admitted),
    }
}

/// Keeps as many of `leases` as may end now, at least the first, and returns the limits of their commands. All their keys take a
/// quarter of the room at most; a lease that alone has more ends in steps.
pub(crate) async fn admit_leases(
    keyspace: &KeyspaceHandle,
    leases: &mut Vec<i64>,
) -> Result<(Option<Limits>, Admitted), Status> {
    let mut admitted = Admitted(None);
    leases.truncate(LEASES_MAX);
    loop {
        let space = keyspace.space(0).await?;
        check_scattered(space)?;
        let (most, limits) =
            (leased_keys_max(space), keyspace.commons().limits(space, SMALL_BYTES));
        let limits = limits.map(|it| Limits { deleted_keys: it.deleted_keys.min(most), ..it });
        if !keyspace.commons().has_proofs() {
            return Ok((limits, admitted));
        }
        let keys = loop {
            let keys = Read::new(keyspace, Source::Leader).leased_keys(leases, most).await?;
            if keys <= most || leases.len() == 1 {
                break keys.min(most);
            }
            leases.truncate(leases.len() / 2);
        };
        let parts = (keys * KEY_BYTES_MAX).div_ceil(part_of(space));
        if parts <= 1 || admitted.0.is_some() {
            return Ok((limits, admitted));
        }
        // Those before it take of the room, so it is counted again.
        admitted = in_turn(keyspace, parts).await?;
    }
}

fn leased_keys_max(space: Space) -> u64 {
    (space.room_bytes / 4 / KEY_BYTES_MAX).max(ALWAYS_KEYS)
}

fn part_of(space: Space) -> u64 {
    (space.room_bytes / PARTS).max(1)
}

/// Waits until `parts` parts of the room are free.
async fn in_turn(keyspace: &KeyspaceHandle, parts: u64) -> Result<Admitted, Status> {
    let (group, units) = (keyspace.group(), parts.min(UNITS.0 as u64) as u32);
    let turn =
        keyspace.commons().deletions.turn_within(group.id(), (units, WAIT_MAX), waited_too_long);
    Ok(Admitted(Some((turn.await?, Box::new(keyspace.clone())))))
}

fn waited_too_long() -> String {
    format!(
        "polyraft: deletions take turns while the disk has little room, and this one has waited {WAIT_MAX:?}; try again"
    )
}

/// What a deletion may take of `room`. A compaction needs some, too.
fn usable(room: u64) -> u64 {
    room.saturating_sub(NEARLY_FULL_BYTES / 2) / 2
}

/// The size of an answer with all of `ranges`.
async fn measured(
    keyspace: &KeyspaceHandle,
    ranges: &[Range],
    keys_only: bool,
) -> Result<u64, Status> {
    let (mut read, mut bytes) = (Read::new(keyspace, Source::Latest), 0);
    for (key, end) in ranges.iter().cloned() {
        let range_end = end.unwrap_or(Bytes::from_static(&[0]));
        let range = RangeRequest { key, range_end, keys_only, ..RangeRequest::default() };
        bytes += read.measure(&range, Slice::default(), u64::MAX).await?;
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::etcdserverpb::RequestOp;

    #[test]
    fn no_key_is_measured_twice() {
        let delete = |(key, end): (&'static str, &'static str)| {
            let delete =
                DeleteRangeRequest { key: key.into(), range_end: end.into(), prev_kv: false };
            RequestOp { request: Some(Request::RequestDeleteRange(delete)) }
        };
        let success =
            [("b", "d"), ("x", "y"), ("f", ""), ("a", "c"), ("h", "g")].map(delete).into();
        let failure = [("b", "c"), ("w", "\0")].map(delete).into();
        let ranges = ranges_of(&CommandKind::Txn(TxnRequest { success, failure, compare: vec![] }));
        assert_eq!(ranges, [("a".into(), Some("d".into())), ("w".into(), None)]);
    }
}
