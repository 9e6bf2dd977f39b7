//! `Range`: select, filter, sort, cut, in etcd's order.
//!
//! ```text
//! slice ─pairs that may be in the answer→ ┐
//! slice ─…→                               ┴─ Selection::finish → the answer
//! ```
//!
//! Promise: a value is read only if it decides what is selected, or if its pair is.

use std::cmp::Ordering;

use bytes::Bytes;

use super::budget::PAIR_BYTES;
use super::reader::{Live, Reader, Values};
use super::refused::Refused;
use super::rows::{KeyRange, Revision};
use super::writer::header;
use crate::messages::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::messages::etcdserverpb::{RangeRequest, RangeResponse};
use crate::messages::keyspace::{Refusal, Slice};
use crate::messages::mvccpb::KeyValue;

/// Which pairs of a range can be in its answer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Selection {
    /// How many. One more than the limit tells whether there is more.
    pub keep: usize,
    /// Whether they are the first in the order asked for. Otherwise they are the first by key.
    pub is_ranked: bool,
}

impl Selection {
    pub fn of(request: &RangeRequest) -> Self {
        let keep = match usize::try_from(request.limit) {
            _ if request.count_only => 0,
            Ok(limit @ 1..) => limit.saturating_add(1),
            _ => usize::MAX,
        };
        // etcd cuts before it sorts, unless an order or a filter is given.
        let sorts_first = request.sort_order() != SortOrder::None || is_filtered(request);
        let is_cut = (1..usize::MAX).contains(&keep);
        Self { keep, is_ranked: is_cut && sorts_first && is_sorted(request) }
    }

    /// Whether this many pairs are worth a [`Self::rank`].
    pub fn is_worth_ranking(&self, pairs: usize) -> bool {
        self.is_ranked && pairs / 2 >= self.keep
    }

    /// Drops the pairs that cannot be in the answer.
    pub fn rank(&self, request: &RangeRequest, kvs: &mut Vec<KeyValue>) {
        kvs.sort_by(|a, b| order(request, a, b));
        kvs.truncate(self.keep);
    }

    /// Makes the answer of the pairs of all slices.
    pub fn finish(request: &RangeRequest, response: &mut RangeResponse) {
        let kvs = &mut response.kvs;
        if is_sorted(request) {
            kvs.sort_by(|a, b| order(request, a, b));
        }
        let limit = request.limit.max(0) as usize;
        response.more = limit > 0 && kvs.len() > limit;
        if response.more {
            kvs.truncate(limit);
        }
        if request.keys_only && request.sort_target() == SortTarget::Value {
            kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
        }
    }
}

/// Answers `request` from what `reader` sees, if its budget allows. With a known `count`, it reads no key just to count it.
pub(super) fn range(
    reader: &Reader<'_>,
    request: &RangeRequest,
    count: Option<i64>,
) -> Result<RangeResponse, Refused> {
    let whole = Slice { is_counted: count.is_some(), ..Slice::default() };
    let (mut response, rest) = slice(reader, request, &whole)?;
    response.count = count.unwrap_or(response.count);
    reader.budget.check()?;
    // Pairs that were ranked out have given their bytes back, but the scan has ended for them.
    rest.map_or(Ok(response), |_| Err(Refusal::AnswerTooLarge.into()))
}

/// Answers as much as the budget allows, and says what is left. Only a slice that is the first and the last one is
/// [finished](Selection::finish).
pub(super) fn slice(
    reader: &Reader<'_>,
    request: &RangeRequest,
    slice: &Slice,
) -> Result<(RangeResponse, Option<Slice>), Refused> {
    let (mut range, is_first) =
        (KeyRange::new(&request.key, &request.range_end), slice.from.is_empty());
    let at = reader.resolve(if is_first { request.revision } else { slice.revision })?;
    if !is_first {
        range = range.rest_from(&slice.from);
    }
    let mut selection = Selection::of(request);
    if !selection.is_ranked {
        selection.keep = selection.keep.saturating_sub(slice.found as usize);
    }
    let mut response =
        RangeResponse { header: header(reader.revision), ..RangeResponse::default() };
    let rest = if slice.measures {
        return measure(reader, request, (range, at), slice).map(|rest| (response, rest));
    } else if selection.keep == 0 && slice.is_counted {
        None
    } else if selection.keep == 0 {
        count(reader, (range, at), &mut response)?
    } else {
        let rest = select(reader, request, (range, at), selection, &mut response)?;
        match rest {
            Rest::Unselected(_) if slice.is_counted => None,
            Rest::Unselected(from) => count(reader, (range.rest_from(&from), at), &mut response)?,
            Rest::Unread(from) => from,
        }
    };
    let found = slice.found + response.kvs.len() as u64;
    let rest = rest.map(|from| Slice { from: from.into(), revision: at, found, ..slice.clone() });
    if is_first && rest.is_none() {
        Selection::finish(request, &mut response);
    }
    Ok((response, rest))
}

/// Where a selection has ended.
enum Rest {
    /// It has enough. The keys from here on are only counted.
    Unselected(Vec<u8>),
    /// The budget is spent here, or the range is over.
    Unread(Option<Vec<u8>>),
}

/// A pair that may be in the answer.
struct Candidate {
    kv: KeyValue,
    sub: u32,
    /// Of its row.
    bytes: usize,
    charged: usize,
}

fn select(
    reader: &Reader<'_>,
    request: &RangeRequest,
    (range, at): (KeyRange<'_>, i64),
    Selection { keep, is_ranked }: Selection,
    response: &mut RangeResponse,
) -> Result<Rest, Refused> {
    let ranks_by_value =
        is_ranked && !matches!(request.sort_target(), SortTarget::Key | SortTarget::Mod);
    let decides =
        ranks_by_value || request.min_create_revision != 0 || request.max_create_revision != 0;
    let has_values = keeps_values(request);
    let by_heads = !has_values && !decides && reader.begins_large(range)?;
    let values = Values::read_if(decides || reader.answers && !is_ranked && !by_heads);
    let rank = |found: &mut Vec<Candidate>| {
        found.sort_by(|a, b| order(request, &a.kv, &b.kv));
        found.drain(keep.min(found.len())..).for_each(|out| reader.budget.release(out.charged));
    };
    let mut found = Vec::new();
    let rest = reader.visit(range, at, values, &mut |live| {
        response.count += 1;
        reader.budget.read(if decides || !has_values { live.bytes } else { 0 });
        let (mut kv, charged) = (live.decode()?, charge(&live, has_values));
        if is_wanted(request, &kv) {
            kv.value = if has_values { kv.value } else { Bytes::new() };
            reader.budget.hold(charged);
            if by_heads && !is_ranked {
                reader.budget.look_up_later();
            }
            found.push(Candidate { kv, sub: live.sub, bytes: live.bytes, charged });
        }
        if is_ranked && found.len() / 2 >= keep {
            rank(&mut found);
        }
        Ok(is_ranked || found.len() < keep)
    })?;
    let rest = match found.last() {
        Some(last) if !is_ranked && found.len() == keep => {
            Rest::Unselected([&last.kv.key[..], &[0]].concat())
        }
        _ => Rest::Unread(rest),
    };
    if is_ranked {
        rank(&mut found);
    }
    let is_built = reader.answers || reader.budget.is_kept();
    for Candidate { kv, sub, bytes, .. } in found.into_iter().filter(|_| is_built) {
        reader.budget.step();
        let revision = Revision { main: kv.mod_revision, sub };
        response.kvs.push(match values {
            Values::Read => kv,
            Values::Skipped if has_values => reader.load(kv.key, revision)?,
            Values::Skipped => reader.load_head(kv.key, revision, bytes)?,
        });
    }
    Ok(rest)
}

fn count(
    reader: &Reader<'_>,
    (range, at): (KeyRange<'_>, i64),
    response: &mut RangeResponse,
) -> Result<Option<Vec<u8>>, Refused> {
    reader.visit(range, at, Values::Skipped, &mut |_| {
        response.count += 1;
        Ok(true)
    })
}

/// Charges the budget with all pairs, without reading them.
fn measure(
    reader: &Reader<'_>,
    request: &RangeRequest,
    (range, at): (KeyRange<'_>, i64),
    slice: &Slice,
) -> Result<Option<Slice>, Refused> {
    let mut bytes = 0;
    let rest = reader.visit(range, at, Values::Skipped, &mut |live| {
        bytes += charge(&live, keeps_values(request));
        Ok(true)
    })?;
    reader.budget.hold(bytes);
    Ok(rest.map(|from| Slice { from: from.into(), revision: at, ..slice.clone() }))
}

/// What a pair takes in an answer.
pub(super) fn charge(live: &Live<'_>, has_value: bool) -> usize {
    PAIR_BYTES + live.prefix.len() + if has_value { live.bytes } else { 0 }
}

fn keeps_values(request: &RangeRequest) -> bool {
    !request.keys_only || request.sort_target() == SortTarget::Value
}

/// Whether some keys of the range may be left out of its answer, whatever its limit.
pub(crate) fn is_filtered(request: &RangeRequest) -> bool {
    request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0
}

fn is_wanted(request: &RangeRequest, kv: &KeyValue) -> bool {
    let within =
        |value: i64, min: i64, max: i64| (min == 0 || value >= min) && (max == 0 || value <= max);
    within(kv.mod_revision, request.min_mod_revision, request.max_mod_revision)
        && within(kv.create_revision, request.min_create_revision, request.max_create_revision)
}

/// Whether the answer has another order than that of the keys. Any target but the key means ascending, unless the request
/// says otherwise.
fn is_sorted(request: &RangeRequest) -> bool {
    request.sort_target() != SortTarget::Key || request.sort_order() == SortOrder::Descend
}

/// For a stable sort: ties stay in key order, whichever the direction.
fn order(request: &RangeRequest, a: &KeyValue, b: &KeyValue) -> Ordering {
    let ascending = match request.sort_target() {
        SortTarget::Key => a.key.cmp(&b.key),
        SortTarget::Version => a.version.cmp(&b.version),
        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
        SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
        SortTarget::Value => a.value.cmp(&b.value),
    };
    if request.sort_order() == SortOrder::Descend { ascending.reverse() } else { ascending }
}
