//! Offsets within transactions: they wait in rows of their own, and the transaction's end publishes or drops them.
//!
//! | key | value |
//! |---|---|
//! | `w`, producer id | [`OpenTransaction`] |
//! | `p`, length of the group id (2), group id, producer id | [`Pending`] |
//! | `e`, producer id | [`Ended`] |
//! | `c` | [`Counts`] |
//!
//! Promise: of two commits for a partition the later one counts, whenever their transactions end.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included};

use bytes::Bytes;
use polyraft::{ApplyContext, ApplyError, State};
use prost::Message;

use super::{Scan, decode, head, put, scan};
use crate::consumers::commands::{OpenTransaction, Page, PartitionOffset};
use crate::consumers::limits::WRITE_BYTES_MAX;
use crate::consumers::rows::{Offset, OffsetKey, PartitionId};
use crate::participant::{End, OPEN_MAX, Ticket};
use crate::protocol::ErrorCode;

const OPEN: u8 = b'w';
const PENDING: u8 = b'p';
const ENDED: u8 = b'e';
const COUNTS: &[u8] = b"c";
/// Of one transaction, for each of its groups.
const OFFSETS_MAX: usize = 4_096;
/// Of one transaction in one partition of the internal topic.
const GROUPS_MAX: usize = 16;
/// A row [`Ended`] lasts this long, in the log's time. Only a commit that is under way needs it.
const ENDED_KEPT_MS: u64 = 24 * 60 * 60 * 1_000;
/// Such rows that each new one examines for their expiry.
const EXAMINED_AT_ONCE: usize = 4;

/// The offsets of one transaction for one group.
#[derive(Clone, PartialEq, Message)]
pub struct Pending {
    #[prost(message, repeated, tag = "1")]
    offsets: Vec<PendingOffset>,
}

#[derive(Clone, PartialEq, Message)]
pub struct PendingOffset {
    #[prost(message, required, tag = "1")]
    pub partition: PartitionId,
    #[prost(message, required, tag = "2")]
    offset: Offset,
    /// The entry of its commit, and the place in that.
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(uint32, tag = "4")]
    sub_index: u32,
}

/// A producer's last transaction that has ended here.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Ended {
    #[prost(uint64, tag = "1")]
    number: u64,
    #[prost(uint64, tag = "2")]
    time_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct Counts {
    /// Of open transactions.
    #[prost(uint64, tag = "1")]
    open: u64,
    /// The producer id from which expired rows are looked for next.
    #[prost(int64, tag = "2")]
    expiry_cursor: i64,
}

fn key(table: u8, producer_id: i64) -> Vec<u8> {
    [&[table][..], &producer_id.to_be_bytes()].concat()
}

fn pending_key(group: &str, producer_id: i64) -> Vec<u8> {
    [
        &[PENDING][..],
        &(group.len() as u16).to_be_bytes(),
        group.as_bytes(),
        &producer_id.to_be_bytes(),
    ]
    .concat()
}

fn get<M: Message + Default>(state: &dyn State, key: &[u8]) -> Result<Option<M>, ApplyError> {
    state.get(key)?.map(|row| decode(&row)).transpose()
}

/// Those of all transactions, with their keys.
fn of_group(state: &dyn State, group: &str) -> Result<Vec<(Vec<u8>, Pending)>, ApplyError> {
    let ([from, to], mut rows) = ([0, i64::MAX].map(|it| pending_key(group, it)), Vec::new());
    state.scan(Included(&from), Included(&to), false, &mut |key, row| {
        rows.push(decode(row).map(|row| (key.to_vec(), row)));
        true
    })?;
    rows.into_iter().collect()
}

/// Returns why not. The command must then be rejected.
pub fn add(
    state: &mut dyn State,
    group: &str,
    ticket: Ticket,
    offsets: Vec<PartitionOffset>,
    at: &ApplyContext,
) -> Result<Option<ErrorCode>, ApplyError> {
    let producer_id = ticket.producer.id;
    let (open_key, pending_key) = (key(OPEN, producer_id), pending_key(group, producer_id));
    let (open, ended) =
        (get::<OpenTransaction>(state, &open_key)?, get::<Ended>(state, &key(ENDED, producer_id))?);
    let has_ended = ended.is_some_and(|it| ticket.number <= it.number);
    let mut counts: Counts = get(state, COUNTS)?.unwrap_or_default();
    counts.open += u64::from(open.is_none());
    // The retry asks the coordinator.
    if has_ended
        || open.as_ref().is_some_and(|it| it.ticket.number != ticket.number)
        || counts.open > OPEN_MAX as u64
    {
        return Ok(Some(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));
    }
    let mut open =
        open.unwrap_or(OpenTransaction { ticket, since_ms: at.time_ms, groups: Vec::new() });
    if !open.groups.iter().any(|it| it == group) {
        open.groups.push(group.to_owned());
    }
    let (index, sub_index) = (at.index.get(), at.sub_index);
    let new = offsets.into_iter().map(|PartitionOffset { partition, offset }| PendingOffset {
        partition,
        offset,
        index,
        sub_index,
    });
    let all =
        get::<Pending>(state, &pending_key)?.unwrap_or_default().offsets.into_iter().chain(new);
    let pending = Pending {
        offsets: BTreeMap::from_iter(all.map(|it| (it.partition, it))).into_values().collect(),
    };
    if pending.offsets.len() > OFFSETS_MAX
        || pending.encoded_len() > WRITE_BYTES_MAX
        || open.groups.len() > GROUPS_MAX
    {
        return Ok(Some(ErrorCode::INVALID_COMMIT_OFFSET_SIZE));
    }
    // Each commit and each fetch of the group reads all of them.
    let others = of_group(state, group)?.into_iter().filter(|(key, _)| *key != pending_key);
    if others.map(|(_, it)| it.encoded_len()).sum::<usize>() + pending.encoded_len()
        > WRITE_BYTES_MAX
    {
        return Ok(Some(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));
    }
    put(state, COUNTS, &counts)?;
    put(state, &open_key, &open)?;
    put(state, &pending_key, &pending).map(|()| None)
}

/// False if the transaction has ended before.
pub fn end(state: &mut dyn State, end: &End, now_ms: u64) -> Result<bool, ApplyError> {
    let (open_key, ended_key) = (key(OPEN, end.producer.id), key(ENDED, end.producer.id));
    let (open, ended) =
        (get::<OpenTransaction>(state, &open_key)?, get::<Ended>(state, &ended_key)?);
    let is_old = ended.is_some_and(|it| end.number <= it.number)
        || open.as_ref().is_some_and(|it| end.number < it.ticket.number);
    if is_old {
        return Ok(false);
    }
    let mut counts: Counts = get(state, COUNTS)?.unwrap_or_default();
    if ended.is_none() {
        counts.expiry_cursor = expire(state, counts.expiry_cursor, now_ms)?;
    }
    put(state, &ended_key, &Ended { number: end.number, time_ms: now_ms })?;
    if let Some(OpenTransaction { ticket, groups, .. }) = open {
        counts.open -= 1;
        state.delete(&open_key)?;
        for group in groups {
            let key = pending_key(&group, end.producer.id);
            let pending = get::<Pending>(state, &key)?.unwrap_or_default();
            state.delete(&key)?;
            if end.commits && ticket.number == end.number {
                publish(state, &group, pending, now_ms)?;
            }
        }
    }
    put(state, COUNTS, &counts).map(|()| true)
}

fn publish(
    state: &mut dyn State,
    group: &str,
    pending: Pending,
    committed_ms: u64,
) -> Result<(), ApplyError> {
    let Some(head) = head(state, group)? else { return Ok(()) };
    let mut places = BTreeMap::new();
    for PendingOffset { partition, offset, index, sub_index } in pending.offsets {
        let key = OffsetKey { group, incarnation: head.incarnation, partition };
        put(state, &key.encode(), &Offset { committed_ms, ..offset })?;
        places.insert(partition, (index, sub_index));
    }
    drop_where(state, group, |it| {
        places.get(&it.partition).is_some_and(|place| (it.index, it.sub_index) < *place)
    })
}

/// Drops those offsets of a group's open transactions that something later has replaced or deleted.
pub fn drop_where(
    state: &mut dyn State,
    group: &str,
    is_replaced: impl Fn(&PendingOffset) -> bool,
) -> Result<(), ApplyError> {
    for (key, mut pending) in of_group(state, group)? {
        if pending.offsets.extract_if(.., |it| is_replaced(it)).count() > 0 {
            put(state, &key, &pending)?;
        }
    }
    Ok(())
}

/// Returns the next cursor.
fn expire(state: &mut dyn State, cursor: i64, now_ms: u64) -> Result<i64, ApplyError> {
    let mut rows = Vec::new();
    state.scan(Included(&key(ENDED, cursor)), Excluded(&[ENDED + 1]), false, &mut |key, row| {
        rows.push((key[1..].try_into().map_or(0, i64::from_be_bytes), decode::<Ended>(row)));
        rows.len() < EXAMINED_AT_ONCE
    })?;
    let next = rows.get(EXAMINED_AT_ONCE - 1).map_or(0, |(id, _)| id + 1);
    for (id, ended) in rows {
        if now_ms.saturating_sub(ended?.time_ms) > ENDED_KEPT_MS {
            state.delete(&key(ENDED, id))?;
        }
    }
    Ok(next)
}

/// The group's partitions that an open transaction has an offset for, ascending.
pub fn unstable(state: &dyn State, group: &str) -> Result<Vec<PartitionId>, ApplyError> {
    let offsets = of_group(state, group)?.into_iter().flat_map(|(_, pending)| pending.offsets);
    Ok(Vec::from_iter(BTreeSet::from_iter(offsets.map(|it| it.partition))))
}

/// A page of the open transactions.
pub fn open(state: &dyn State, after: Option<Bytes>) -> Result<Page, ApplyError> {
    let Scan { rows, last } = scan(state, &[OPEN], &[OPEN + 1], after)?;
    let transactions = rows.iter().map(|(_, row)| decode(row)).collect::<Result<_, _>>()?;
    Ok(Page { last, transactions, ..Page::default() })
}
