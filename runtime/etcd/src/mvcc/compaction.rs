//! Compaction: the revision moves at once, rows are freed a few per command.
//!
//! ```text
//! Compact(r): 'm' = r          later commands: events < r, oldest first, each
//!                              ─ frees the version it superseded
//!                              ─ frees itself, if it is a deletion
//! ```
//!
//! Only what was written since the last compaction is walked: a version that outlives one has lost
//! its event, and is found again as the version superseded by a later event. The events of the compacted
//! revision itself stay until the next compaction: it can be watched from there. What they have superseded is freed last.

use std::ops::Bound;

use bytes::Bytes;
use polyraft::{ApplyError, State};

use super::refused::Refused;
use super::rows::{self, Revision};
use super::size;
use crate::messages::keyspace::Refusal;

/// Events walked by an ordinary command while compacted rows are left.
pub(super) const SWEEP_EVENTS_PER_COMMAND: usize = 64;
/// The same from cluster version 5 on. Commands are not paced: with more, small puts fill the write buffer and wait for its flush.
pub(super) const SWEEP_EVENTS_PER_WRITE: usize = 2;
/// Events walked by a command that came to compact.
pub(super) const SWEEP_EVENTS_PER_SWEEP: usize = 1024;

/// No compaction yet; reads at any revision from 0 on are allowed.
pub(super) const NEVER_COMPACTED: i64 = -1;

/// Reads the compacted revision.
pub(super) fn load(state: &dyn State) -> Result<i64, ApplyError> {
    let Some(row) = state.get(rows::META_ROW)? else { return Ok(NEVER_COMPACTED) };
    let raw = row.as_ref().try_into().map_err(|_| ApplyError::Decode {
        what: format!("a metadata row of {} bytes", row.len()),
    })?;
    Ok(i64::from_be_bytes(raw))
}

/// Moves the compacted revision to `revision`, which must be newer than `compacted`.
pub(super) fn compact(
    state: &mut dyn State,
    revision: i64,
    current: i64,
    compacted: i64,
) -> Result<(), Refused> {
    if revision <= compacted {
        return Err(Refusal::Compacted.into());
    }
    if revision > current {
        return Err(Refusal::FutureRevision.into());
    }
    state.put(rows::META_ROW, Bytes::copy_from_slice(&revision.to_be_bytes()))?;
    Ok(())
}

/// The result of a sweep.
pub(super) struct Swept {
    /// Bytes that were freed.
    pub freed: u64,
    /// Whether compacted events are left.
    pub more: bool,
}

/// Frees what at most `events_max` compacted events left behind. No event is left before `from`, which moves on: a scan from the
/// start would step over every deletion that is not flushed yet.
pub(super) fn sweep(
    state: &mut dyn State,
    (from, compacted): (&mut Revision, i64),
    events_max: usize,
) -> Result<Swept, ApplyError> {
    let (events, more) = compacted_events(state, (*from, compacted), events_max)?;
    let (mut freed, events_left) = (0, events_max - events.len());
    for (row, (event, key)) in (0..).zip(events) {
        polyraft::yield_core_at(row);
        *from = rows::event_revision(&event);
        for (row, bytes) in freed_rows(state, &key, *from)? {
            freed += free(state, row, bytes)?;
        }
        freed += size::of_row(&event, &key);
        state.delete(&event)?;
    }
    if more {
        return Ok(Swept { freed, more });
    }
    let last = sweep_compacted(state, compacted, events_left)?;
    Ok(Swept { freed: freed + last.freed, ..last })
}

/// Notes that what the compacted revision has superseded is to be freed, too.
pub(super) fn include_compacted(state: &mut dyn State) -> Result<(), ApplyError> {
    Ok(state.put(rows::SWEPT_ROW, Bytes::copy_from_slice(&0u32.to_be_bytes()))?)
}

/// Frees what at most `events_max` events of the compacted revision have superseded, if that was asked for.
fn sweep_compacted(
    state: &mut dyn State,
    main: i64,
    events_max: usize,
) -> Result<Swept, ApplyError> {
    let Some(sub) = state.get(rows::SWEPT_ROW)? else { return Ok(Swept { freed: 0, more: false }) };
    let sub = sub[..].try_into().map_or(0, u32::from_be_bytes);
    let (from, to) =
        (rows::event_row(Revision { main, sub }), rows::event_row(Revision::end_of(main)));
    let (mut events, mut freed) = (Vec::new(), 0);
    state.scan(Bound::Included(&from), Bound::Included(&to), false, &mut |row, key| {
        events.push((rows::event_revision(row), key.clone()));
        events.len() <= events_max
    })?;
    let next = (events.len() > events_max).then(|| events.pop()).flatten();
    for (row, (revision, key)) in (0..).zip(events) {
        polyraft::yield_core_at(row);
        for (row, bytes) in freed_rows(state, &key, revision)? {
            if rows::split_version_row(&row).1.main < main {
                freed += free(state, row, bytes)?;
            }
        }
    }
    match &next {
        Some((next, _)) => {
            state.put(rows::SWEPT_ROW, Bytes::copy_from_slice(&next.sub.to_be_bytes()))?
        }
        None => state.delete(rows::SWEPT_ROW)?,
    }
    Ok(Swept { freed, more: next.is_some() })
}

/// Whether a sweep would free anything.
pub(super) fn has_garbage(state: &dyn State, compacted: i64) -> Result<bool, ApplyError> {
    Ok(compacted_events(state, (Revision::default(), compacted), 0)?.1
        || state.get(rows::SWEPT_ROW)?.is_some())
}

type Events = Vec<(Vec<u8>, Bytes)>;

/// The oldest compacted events from a revision on, and whether there are more of them.
fn compacted_events(
    state: &dyn State,
    (from, compacted): (Revision, i64),
    events_max: usize,
) -> Result<(Events, bool), ApplyError> {
    let mut events = Vec::new();
    let mut more = false;
    let (from, (_, to)) = (rows::event_row(from), rows::event_bounds());
    state.scan(Bound::Included(&from), to, false, &mut |row, key| {
        let due = rows::event_revision(row).main < compacted;
        more = due && events.len() == events_max;
        if due && !more {
            events.push((row.to_vec(), key.clone()));
        }
        due && !more
    })?;
    Ok((events, more))
}

/// Deletes a version whose value has `bytes`, and returns what it counted for the keyspace's size.
fn free(state: &mut dyn State, row: Vec<u8>, bytes: usize) -> Result<u64, ApplyError> {
    let freed = size::of_row(&row, &[]) + bytes as u64;
    state.delete(&row)?;
    if bytes >= rows::LARGE_BYTES {
        state.delete(&rows::head_row(row))?;
    }
    Ok(freed)
}

/// The version that the one at `revision` superseded, and that one itself if it is a deletion; each with its value's size.
fn freed_rows(
    state: &dyn State,
    key: &[u8],
    revision: Revision,
) -> Result<Vec<(Vec<u8>, usize)>, ApplyError> {
    let own = rows::version_row(key, revision);
    let end = rows::after_key(&rows::key_prefix(key));
    let mut freed = Vec::new();
    state.scan_keys(Bound::Included(&own), Bound::Excluded(&end), false, &mut |row, bytes| {
        let is_own = row == own;
        if !is_own || bytes == 0 {
            freed.push((row.to_vec(), bytes));
        }
        is_own
    })?;
    Ok(freed)
}
