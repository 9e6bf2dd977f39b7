//! Counts: the number of keys in a range of a write, from an earlier count and the events since.
//!
//! A write is atomic, so its keyspace waits while it counts. The proposer therefore counts large ranges beforehand, in slices.
//!
//! Promise: the result is that of a scan.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Included};

use super::range::{Selection, is_filtered};
use super::reader::{Reader, Values};
use super::refused::Refused;
use super::rows::{self, KEY_ENCODED_BYTES_MAX, KeyRange, Revision};
use crate::messages::etcdserverpb::request_op::Request;
use crate::messages::etcdserverpb::{RangeRequest, TxnRequest};
use crate::messages::keyspace::Count;

/// Counts in one command. Further ranges are scanned.
const COUNTS_MAX: usize = 16;
/// An event costs about as much as the scan of this many keys.
const KEYS_PER_EVENT: i64 = 4;

/// A count of each range, in any branch, whose keys are mostly just counted.
pub(crate) fn counts_for(txn: &TxnRequest) -> Vec<RangeRequest> {
    fn add(txn: &TxnRequest, counts: &mut Vec<RangeRequest>) {
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(Request::RequestTxn(nested)) => add(nested, counts),
                Some(Request::RequestRange(range)) if gains_by_a_count(range) => {
                    let RangeRequest { key, range_end, revision, .. } = range.clone();
                    let count = RangeRequest {
                        key,
                        range_end,
                        revision,
                        count_only: true,
                        ..Default::default()
                    };
                    if counts.len() < COUNTS_MAX && !counts.contains(&count) {
                        counts.push(count);
                    }
                }
                _ => {}
            }
        }
    }
    let mut counts = Vec::new();
    add(txn, &mut counts);
    counts
}

fn gains_by_a_count(request: &RangeRequest) -> bool {
    let Selection { keep, is_ranked } = Selection::of(request);
    let ends_early = keep == 0 || keep < usize::MAX && !is_ranked && !is_filtered(request);
    // The command repeats the bounds.
    let is_short = request.key.len().max(request.range_end.len()) <= KEY_ENCODED_BYTES_MAX;
    ends_early && is_short && !request.range_end.is_empty()
}

/// The count of `request`. `None` if no earlier count fits, if its events are compacted, or if a scan is cheaper.
pub(super) fn updated(
    reader: &Reader<'_>,
    request: &RangeRequest,
    counts: &[Count],
) -> Result<Option<i64>, Refused> {
    let at = reader.resolve(request.revision)?;
    let fitting = counts.iter().filter(|count| {
        (&count.key, &count.range_end) == (&request.key, &request.range_end)
            && (reader.compacted..=at).contains(&count.revision)
    });
    let Some(earlier) = fitting.max_by_key(|count| count.revision) else { return Ok(None) };
    let range = KeyRange::new(&request.key, &request.range_end);
    let [from, to] = [earlier.revision, at].map(|main| rows::event_row(Revision::end_of(main)));
    let (mut changed, mut events_left) = (BTreeSet::new(), earlier.keys.max(0) / KEYS_PER_EVENT);
    reader.state.scan(Excluded(&from), Included(&to), false, &mut |_, key| {
        reader.budget.visit_row();
        changed.extend(range.contains(key).then(|| key.clone()));
        events_left -= 1;
        events_left >= 0 && !reader.budget.is_spent()
    })?;
    reader.budget.check()?;
    if events_left < 0 {
        return Ok(None);
    }
    let mut keys = earlier.keys;
    for key in changed {
        for (revision, change) in [(earlier.revision, -1), (at, 1)] {
            reader.visit(KeyRange::One(&key), revision, Values::Skipped, &mut |_| {
                keys = keys.saturating_add(change);
                Ok(false)
            })?;
        }
        reader.budget.check()?;
    }
    Ok(Some(keys))
}
