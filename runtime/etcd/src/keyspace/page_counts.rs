//! Page counts: how many keys follow a page of a long range.
//!
//! ```text
//! first page: counts all keys ─how many follow it at this revision→ next page: need not count
//! ```
//!
//! Each answer says how many keys the whole range has. To count them for each page, a list of a million keys would take
//! minutes. What exists at a revision never changes.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Mutex, PoisonError};

use polyraft::GroupId;

use crate::messages::etcdserverpb::{RangeRequest, RangeResponse};

/// Pages that are remembered at least, and half of what is at most.
const PAGES_MAX: usize = 16_384;

/// What follows the pages that a node has answered last.
#[derive(Debug, Default)]
pub(super) struct PageCounts {
    /// Ranges are known by 128 bits of a keyed hash, since their keys may be long.
    hashers: [RandomState; 2],
    /// The newer ones, and the older ones.
    counts: Mutex<[HashMap<[u64; 2], i64>; 2]>,
}

impl PageCounts {
    fn name(&self, range: (GroupId, i64, &[u8], &[u8])) -> [u64; 2] {
        self.hashers.each_ref().map(|hasher| hasher.hash_one(range))
    }

    /// How many keys the range of `request` has at `revision`, if it begins behind a page that was answered.
    pub fn known(&self, keyspace: GroupId, request: &RangeRequest, revision: i64) -> Option<i64> {
        let name = self.name((keyspace, revision, &request.key, &request.range_end));
        let counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        counts.iter().find_map(|counts| counts.get(&name).copied())
    }

    /// A page was answered, with the first keys of its range at `revision`.
    pub fn answered(
        &self,
        keyspace: GroupId,
        request: &RangeRequest,
        revision: i64,
        page: &RangeResponse,
    ) {
        let Some(last) = page.kvs.last().filter(|_| page.more) else { return };
        let name =
            self.name((keyspace, revision, &[&last.key[..], b"\0"].concat(), &request.range_end));
        let [newer, older] = &mut *self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        if newer.len() == PAGES_MAX {
            *older = std::mem::take(newer);
        }
        newer.insert(name, page.count - page.kvs.len() as i64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::mvccpb::KeyValue;

    #[test]
    fn the_next_page_of_the_same_keyspace_and_revision_is_known_for_a_while() {
        let (counts, keyspace) = (PageCounts::default(), GroupId::new(1));
        let kvs = vec![KeyValue { key: "a".into(), ..KeyValue::default() }];
        let page = RangeResponse { kvs, more: true, count: 5, ..RangeResponse::default() };
        let from = |key: &'static str| RangeRequest {
            key: key.into(),
            range_end: "b".into(),
            ..Default::default()
        };
        let last = 2 * PAGES_MAX as i64;
        (0..=last).for_each(|revision| counts.answered(keyspace, &from("a"), revision, &page));
        let known = [0, last / 2, last, last + 1]
            .map(|revision| counts.known(keyspace, &from("a\0"), revision));
        assert_eq!(known, [None, Some(4), Some(4), None]);
        assert_eq!(counts.known(GroupId::new(2), &from("a\0"), last), None);
    }
}
