//! Groups machine: the replicated state of the consumer groups that hash onto one partition of the internal topic.
//!
//! Promise: no offset is committed for a generation older than the stored one, whatever the coordinator believed. A query
//! reads a page of rows at most.
//! Not here: joins, heartbeats and timers (`group`), the layout of rows (`rows`).

pub mod pending;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Included};

use bytes::Bytes;
use polyraft::{ApplyContext, ApplyError, Response, State, StateMachine};
use polyraft_service::mutation::Mutation;
use prost::Message;

use super::commands::{
    Change, Command, Commit, Committed, Page, PartitionOffset, Query, Question, StoredGroup,
    Surveyed,
};
use super::limits::{PAGE_BYTES, PAGE_ROWS_MAX};
use super::rows::{
    HEAD, Head, LAST_INCARNATION, MEMBERSHIP, Membership, OFFSET, Offset, OffsetKey, PartitionId,
    group_key,
};

/// The state machine of a partition of the internal topic.
#[derive(Debug, Default)]
pub struct GroupsMachine;

impl StateMachine for GroupsMachine {
    fn apply(
        &mut self,
        state: &mut dyn State,
        context: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        let (Command { group, change }, now_ms) = (decode(command)?, context.time_ms);
        match change.ok_or_else(|| undecodable("an unknown command"))? {
            Change::Barrier(()) => {}
            Change::Store(membership) => store(state, &group, &membership, now_ms)?,
            Change::Commit(offsets) => return commit(state, &group, offsets, context),
            Change::DeleteOffsets(list) => delete_offsets(state, &group, &list.partitions)?,
            Change::DeleteGroup(how) => delete_group(state, &group, how.unless_offsets)?,
            Change::Expire(list) => expire(state, &list.keys, now_ms)?,
            Change::End(end) => {
                let is_new = pending::end(state, &end, now_ms)?;
                return Ok(Response::Accepted(is_new.encode_to_vec().into()));
            }
        }
        Ok(Response::Accepted(Bytes::new()))
    }

    fn query(&self, state: &dyn State, query: &[u8]) -> Result<Bytes, ApplyError> {
        let Query { group, after, question } = decode(query)?;
        let page = match question.ok_or_else(|| undecodable("an unknown query"))? {
            Question::Groups(()) => groups(state, after)?,
            Question::AllOffsets(()) => Page {
                unstable: pending::unstable(state, &group)?,
                ..all_offsets(state, &group, after)?
            },
            Question::Offsets(list) => Page {
                unstable: pending::unstable(state, &group)?,
                ..offsets(state, &group, &list.partitions)?
            },
            Question::Transactions(()) => pending::open(state, after)?,
            Question::Survey(now_ms) => survey(state, after, now_ms)?,
        };
        Ok(page.encode_to_vec().into())
    }
}

fn store(
    state: &mut dyn State,
    group: &str,
    membership: &Membership,
    now_ms: u64,
) -> Result<(), ApplyError> {
    let has_members = !membership.members.is_empty();
    let head = Head {
        incarnation: head_or_new(state, group)?.incarnation,
        generation: membership.generation,
        has_members,
        emptied_ms: if has_members { 0 } else { now_ms },
    };
    put(state, &group_key(HEAD, group), &head)?;
    put(state, &group_key(MEMBERSHIP, group), membership)
}

fn commit(
    state: &mut dyn State,
    group: &str,
    commit: Commit,
    context: &ApplyContext,
) -> Result<Response, ApplyError> {
    let Head { incarnation, generation, has_members, .. } = head_or_new(state, group)?;
    // A higher generation is valid: one is stored only when its assignments are known.
    let is_old = match commit.generation {
        // A producer need not know its consumer's generation.
        ..0 => has_members && commit.ticket.is_none(),
        own => own < generation,
    };
    let is_fenced = is_old && !Mutation::GenerationIgnored.is_on();
    let mut answer = Committed { is_fenced, ..Committed::default() };
    if is_fenced {
        return Ok(Response::Rejected(answer.encode_to_vec().into()));
    }
    let (key, mut offsets) =
        (|partition| OffsetKey { group, incarnation, partition }.encode(), Vec::new());
    for (position, it) in (0..).zip(commit.offsets) {
        match commit.is_disk_full && state.get(&key(it.partition))?.is_none() {
            true => answer.skipped.push(position),
            false => offsets.push(it),
        }
    }
    if let Some(ticket) = commit.ticket {
        if let Some(code) = pending::add(state, group, ticket, offsets, context)? {
            answer.error = code.0.into();
            return Ok(Response::Rejected(answer.encode_to_vec().into()));
        }
    } else {
        let written = BTreeSet::from_iter(offsets.iter().map(|it| it.partition));
        for PartitionOffset { partition, offset } in offsets {
            put(state, &key(partition), &Offset { committed_ms: context.time_ms, ..offset })?;
        }
        pending::drop_where(state, group, |it| written.contains(&it.partition))?;
    }
    Ok(Response::Accepted(answer.encode_to_vec().into()))
}

fn delete_offsets(
    state: &mut dyn State,
    group: &str,
    partitions: &[PartitionId],
) -> Result<(), ApplyError> {
    let Some(Head { incarnation, .. }) = head(state, group)? else { return Ok(()) };
    for &partition in partitions {
        state.delete(&OffsetKey { group, incarnation, partition }.encode())?;
    }
    let partitions = BTreeSet::from_iter(partitions);
    pending::drop_where(state, group, |it| partitions.contains(&it.partition))
}

/// Offsets beyond the first page belong to no incarnation afterwards, and the sweep removes them.
fn delete_group(
    state: &mut dyn State,
    group: &str,
    unless_offsets: bool,
) -> Result<(), ApplyError> {
    let offsets = offset_rows(state, group, None)?.rows;
    if unless_offsets && !(offsets.is_empty() && pending::unstable(state, group)?.is_empty()) {
        return Err(ApplyError::reject(format_args!("group {group:?} has offsets")));
    }
    for (key, _) in offsets {
        state.delete(&key)?;
    }
    pending::drop_where(state, group, |_| true)?;
    state.delete(&group_key(HEAD, group))?;
    Ok(state.delete(&group_key(MEMBERSHIP, group))?)
}

fn expire(state: &mut dyn State, keys: &[Bytes], now_ms: u64) -> Result<(), ApplyError> {
    for key in keys {
        let Some(value) = state.get(key)? else { continue };
        if is_expired(state, key, &value, now_ms)? {
            state.delete(key)?;
        }
    }
    Ok(())
}

fn is_expired(
    state: &dyn State,
    key: &[u8],
    value: &[u8],
    now_ms: u64,
) -> Result<bool, ApplyError> {
    let key = offset_key(key)?;
    match head(state, key.group)? {
        Some(head) if head.incarnation == key.incarnation => {
            Ok(decode::<Offset>(value)?.is_expired(&head, now_ms))
        }
        _ => Ok(true),
    }
}

fn groups(state: &dyn State, after: Option<Bytes>) -> Result<Page, ApplyError> {
    let Scan { rows, last } = scan(state, &[HEAD], &[HEAD + 1], after)?;
    let (mut page, mut bytes) = (Page { last, ..Page::default() }, 0);
    for (key, _) in rows {
        let id = String::from_utf8_lossy(&key[1..]).into_owned();
        let membership = state.get(&group_key(MEMBERSHIP, &id))?.unwrap_or_default();
        bytes += membership.len();
        page.groups.push(StoredGroup { id, membership: decode(&membership)? });
        if bytes >= PAGE_BYTES {
            page.last = Some(key);
            break;
        }
    }
    Ok(page)
}

fn all_offsets(state: &dyn State, group: &str, after: Option<Bytes>) -> Result<Page, ApplyError> {
    let Scan { rows, last } = offset_rows(state, group, after)?;
    let mut page = Page { last, ..Page::default() };
    for (key, value) in rows {
        let partition = offset_key(&key)?.partition;
        page.offsets.push(PartitionOffset { partition, offset: decode(&value)? });
    }
    Ok(page)
}

fn offsets(state: &dyn State, group: &str, partitions: &[PartitionId]) -> Result<Page, ApplyError> {
    let mut page = Page::default();
    if partitions.len() > PAGE_ROWS_MAX {
        let count = partitions.len();
        return Err(ApplyError::reject(format_args!("{count} partitions; {PAGE_ROWS_MAX} fit")));
    }
    let Some(Head { incarnation, .. }) = head(state, group)? else { return Ok(page) };
    for &partition in partitions {
        if let Some(value) = state.get(&OffsetKey { group, incarnation, partition }.encode())? {
            page.offsets.push(PartitionOffset { partition, offset: decode(&value)? });
        }
    }
    Ok(page)
}

fn survey(state: &dyn State, after: Option<Bytes>, now_ms: u64) -> Result<Page, ApplyError> {
    let Scan { rows, last } = scan(state, &[OFFSET], &[OFFSET + 1], after)?;
    let mut page = Page { last, ..Page::default() };
    for (key, value) in rows {
        let is_expired = is_expired(state, &key, &value, now_ms)?;
        page.surveyed.push(Surveyed { key, is_expired });
    }
    Ok(page)
}

/// A page of rows, and its last key if more may follow.
#[derive(Default)]
struct Scan {
    rows: Vec<(Bytes, Bytes)>,
    last: Option<Bytes>,
}

fn offset_rows(state: &dyn State, group: &str, after: Option<Bytes>) -> Result<Scan, ApplyError> {
    let Some(Head { incarnation, .. }) = head(state, group)? else { return Ok(Scan::default()) };
    let [from, to] = [incarnation, incarnation + 1].map(|it| OffsetKey::first(group, it).encode());
    // A cursor from before the group was deleted and made again must not show what is left of the old one.
    let after = after.filter(|after| **after >= *from);
    scan(state, &from, &to, after)
}

fn scan(
    state: &dyn State,
    from: &[u8],
    to: &[u8],
    after: Option<Bytes>,
) -> Result<Scan, ApplyError> {
    let (mut page, mut bytes) = (Scan::default(), 0);
    let from = after.as_deref().map_or(Included(from), Excluded);
    state.scan(from, Excluded(to), false, &mut |key, value| {
        let key = Bytes::copy_from_slice(key);
        bytes += key.len() + value.len();
        page.rows.push((key.clone(), value.clone()));
        page.last = (page.rows.len() >= PAGE_ROWS_MAX || bytes >= PAGE_BYTES).then_some(key);
        page.last.is_none()
    })?;
    Ok(page)
}

fn head(state: &dyn State, group: &str) -> Result<Option<Head>, ApplyError> {
    state.get(&group_key(HEAD, group))?.map(|value| decode(&value)).transpose()
}

fn head_or_new(state: &mut dyn State, group: &str) -> Result<Head, ApplyError> {
    if let Some(head) = head(state, group)? {
        return Ok(head);
    }
    let last = state.get(LAST_INCARNATION)?.map_or(Ok([0; 8]), |value| value[..].try_into());
    let incarnation = u64::from_be_bytes(last.map_err(undecodable)?) + 1;
    state.put(LAST_INCARNATION, Bytes::copy_from_slice(&incarnation.to_be_bytes()))?;
    let head = Head { incarnation, ..Head::default() };
    put(state, &group_key(HEAD, group), &head)?;
    Ok(head)
}

fn put(state: &mut dyn State, key: &[u8], value: &impl Message) -> Result<(), ApplyError> {
    Ok(state.put(key, value.encode_to_vec().into())?)
}

fn offset_key(key: &[u8]) -> Result<OffsetKey<'_>, ApplyError> {
    OffsetKey::parse(key).ok_or_else(|| undecodable("the key of an offset"))
}

fn decode<T: Message + Default>(bytes: &[u8]) -> Result<T, ApplyError> {
    T::decode(bytes).map_err(undecodable)
}

fn undecodable(what: impl std::fmt::Display) -> ApplyError {
    ApplyError::Decode { what: format!("consumer groups: {what}") }
}
