//! Full read: the questions that make one replica read all of its state files and rows, and so check them.
//!
//! Promise: it covers all that was there when it began. It ends although files grow faster than they are read: a long read finds
//! their end by bisection, and stops there.

use std::ops::Range;

use bytes::Bytes;

use super::comparison::{RANGE_BYTES, ROWS_MAX};
use super::proto::{Hash, Hashed};
use crate::ids::GroupId;
use crate::ports::files::{piece_key, piece_of};

/// Ranges before the end of the files is searched, which takes as many questions.
const LONG_RANGES: u64 = 128;

/// How far the read is.
#[derive(Debug, Default)]
pub struct FullRead {
    after: Bytes,
    ranges: u64,
    /// The positions between which the files end; empty once that is found.
    search: Option<Range<u128>>,
    is_done: bool,
}

/// The file and the offset of a block's key, as one number.
fn position(key: &[u8]) -> Option<u128> {
    piece_of(key).map(|(file, offset)| u128::from(file) << 64 | u128::from(offset))
}

fn key(position: u128) -> Bytes {
    Bytes::copy_from_slice(&piece_key((position >> 64) as u64, position as u64))
}

impl FullRead {
    /// The next question; `None` at the end.
    pub fn question(&self, group: GroupId) -> Option<Hash> {
        let (after, rows_max) = match &self.search {
            Some(search) if !search.is_empty() => (key(search.start.midpoint(search.end)), 1),
            _ => (self.after.clone(), ROWS_MAX),
        };
        (!self.is_done).then_some(Hash { group: group.get(), at: 0, after, rows_max })
    }

    /// Takes the answer to [`Self::question`].
    pub fn take(&mut self, range: Hashed) {
        let reached = position(&range.last);
        if let Some(search) = self.search.as_mut().filter(|search| !search.is_empty()) {
            let middle = search.start.midpoint(search.end);
            *search = if reached.is_some() { middle + 1..search.end } else { search.start..middle };
            return;
        }
        self.is_done = range.rows < ROWS_MAX && range.bytes < RANGE_BYTES;
        (self.after, self.ranges) = (range.last, self.ranges + 1);
        match (reached, &self.search) {
            // The rows follow the last file that there can be.
            (Some(reached), Some(found)) if reached >= found.end => self.after = key(u128::MAX),
            (Some(reached), None) if self.ranges >= LONG_RANGES => {
                self.search = Some(reached..u128::MAX);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::ops::Bound::{Excluded, Unbounded};

    use super::*;

    /// Of blocks that each fill a range, in files of `per_file`; `growth` blocks are added after each question.
    fn reads_all(blocks: u64, per_file: u64, growth: u64) {
        let block = |at: u64| Bytes::copy_from_slice(&piece_key(at / per_file, at % per_file));
        let mut keys = BTreeSet::from_iter((0..blocks).map(block).chain(["row".into()]));
        let (mut unread, mut read) = (keys.clone(), FullRead::default());
        for asked in 0..10_000 {
            let Some(Hash { after, rows_max, .. }) = read.question(GroupId::new(1)) else {
                return assert_eq!(unread, BTreeSet::new());
            };
            let next = keys.range((Excluded(after), Unbounded)).next().cloned();
            unread.retain(|key| rows_max == 1 || Some(key) != next.as_ref());
            let range = |last| Hashed { last, rows: 1, bytes: RANGE_BYTES, ..Hashed::default() };
            read.take(next.map(range).unwrap_or_default());
            keys.extend((0..growth).map(|more| block(blocks + asked * growth + more)));
        }
        panic!("it does not end: {read:?}");
    }

    #[test]
    fn all_that_was_there_is_read_however_fast_the_files_grow() {
        for blocks in [0, 1, LONG_RANGES, 500] {
            for (per_file, growth) in [(7, 0), (7, 3), (u64::MAX, 0), (u64::MAX, 3)] {
                reads_all(blocks, per_file, growth);
            }
        }
    }
}
