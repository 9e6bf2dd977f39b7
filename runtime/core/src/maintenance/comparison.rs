//! Comparison: a walk over a group's rows, range by range, that ends at the first row in which its replicas differ.
//!
//! ```text
//! Hash of the next rows, at one entry ─→ every replica ─┬ equal:   the next range
//!                                                       └ unequal: the same range in smaller steps, down to one row
//! ```
//!
//! Each range has an entry of its own, so no replica keeps an old state. Nothing is written to the log.
//!
//! Promise: only hashes of the same entry are compared.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::proto::{Hash, Hashed};
use crate::ids::{GroupId, LogIndex, NodeId};
use crate::mutation::Mutation;

/// Rows of one range. Apply waits while they are hashed.
pub const ROWS_MAX: u32 = 4_096;
/// A range also ends with the row that reaches this size.
pub const RANGE_BYTES: u64 = 512 << 10;
/// By how much a range shrinks when it differs.
const NARROWING: u32 = 8;
/// Attempts at one range before replicas that keep another pace are left out.
const MISSES_MAX: u32 = 12;

/// How often replicas are compared and scrubbed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct CompareConfig {
    /// Between two comparisons of the groups that this node leads, and between two scrubs of its replicas: 1 s to 365 days, or zero for none. Default 24 h.
    pub interval: Duration,
    /// What each replica reads for a comparison, and this node for its scrub, from 64 KiB. Default 8 MiB.
    pub bytes_per_second: u64,
}

impl Default for CompareConfig {
    fn default() -> Self {
        Self { interval: Duration::from_secs(24 * 60 * 60), bytes_per_second: 8 << 20 }
    }
}

/// The first row in which replicas differ.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mismatch {
    /// The entry after which they were compared.
    pub at: LogIndex,
    /// Rows up to this key are equal; empty for none.
    pub after: Bytes,
    /// The row's key. Some replicas may lack it.
    pub key: Bytes,
    /// The nodes that agree with each other, the largest set first.
    pub sides: Vec<BTreeSet<NodeId>>,
}

/// What a round of answers has shown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// Another round follows.
    GoesOn,
    /// All rows are equal.
    Equal,
    /// They are not.
    Differs(Mismatch),
    /// Fewer than two replicas are left.
    Alone,
}

/// One comparison.
#[derive(Debug)]
pub struct Walk {
    group: GroupId,
    nodes: BTreeSet<NodeId>,
    after: Bytes,
    rows_max: u32,
    equal_in_a_row: u32,
    /// How far ahead of a busy group the next entry is chosen; 0 for an idle one.
    lead: u64,
    misses: u32,
    /// Rows and bytes that are equal so far.
    pub equal: (u64, u64),
}

impl Walk {
    /// Of the replicas on `nodes`.
    pub fn new(group: GroupId, nodes: BTreeSet<NodeId>) -> Self {
        let (after, equal_in_a_row, lead, misses, equal) = Default::default();
        Self { group, nodes, after, rows_max: ROWS_MAX, equal_in_a_row, lead, misses, equal }
    }

    /// The nodes that still take part.
    pub fn nodes(&self) -> &BTreeSet<NodeId> {
        &self.nodes
    }

    /// For a busy group, the question that only asks how far a replica is.
    pub fn probe(&self) -> Option<Hash> {
        (self.lead > 0).then(|| Hash { group: self.group.get(), ..Hash::default() })
    }

    /// The next question, given the highest entry in the answers to [`Self::probe`].
    pub fn question(&self, reached: u64) -> Hash {
        let (group, after, rows_max) = (self.group.get(), self.after.clone(), self.rows_max);
        Hash { group, at: reached + self.lead.saturating_sub(1), after, rows_max }
    }

    /// Takes the answers to the question for the entry `asked`. A node without one leaves the comparison.
    pub fn take(&mut self, asked: u64, mut answers: BTreeMap<NodeId, Hashed>) -> Outcome {
        let entries = sides(&answers, |it| it.at);
        if entries.len() > 1 && !Mutation::EntriesMixed.is_on() {
            self.misses += 1;
            if self.misses < MISSES_MAX {
                let has_passed = answers.values().any(|it| it.at > asked);
                self.lead = if has_passed { (4 * self.lead).max(1) } else { self.lead.div_ceil(2) };
                self.nodes = answers.into_keys().collect();
                return Outcome::GoesOn;
            }
            answers.retain(|node, _| entries[0].contains(node));
        }
        (self.nodes, self.misses) = (answers.keys().copied().collect(), 0);
        let Some(first) = answers.values().next().filter(|_| answers.len() > 1) else {
            return Outcome::Alone;
        };
        if first.at < asked {
            self.lead /= 2;
        }
        let sides = sides(&answers, |it| (it.rows, it.bytes, it.sum, it.last.clone()));
        match sides.len() {
            1 => self.advance(first),
            _ => self.narrow(&answers, sides),
        }
    }

    fn advance(&mut self, range: &Hashed) -> Outcome {
        self.equal = (self.equal.0 + u64::from(range.rows), self.equal.1 + range.bytes);
        if range.rows < self.rows_max && range.bytes < RANGE_BYTES {
            return Outcome::Equal;
        }
        (self.after, self.equal_in_a_row) = (range.last.clone(), self.equal_in_a_row + 1);
        // The row that differed was written since.
        if self.equal_in_a_row > 2 * NARROWING {
            self.rows_max = (self.rows_max * NARROWING).min(ROWS_MAX);
        }
        Outcome::GoesOn
    }

    fn narrow(
        &mut self,
        answers: &BTreeMap<NodeId, Hashed>,
        sides: Vec<BTreeSet<NodeId>>,
    ) -> Outcome {
        let found = || answers.values().filter(|it| it.rows > 0);
        let rows = found().map(|it| it.rows).max().unwrap_or(0);
        if rows > 1 {
            (self.rows_max, self.equal_in_a_row) = ((rows / NARROWING).max(1), 0);
            return Outcome::GoesOn;
        }
        let at = LogIndex::new(found().map(|it| it.at).max().unwrap_or(0));
        let key = found().map(|it| it.last.clone()).min().unwrap_or_default();
        Outcome::Differs(Mismatch { at, after: self.after.clone(), key, sides })
    }
}

/// The nodes whose answers have the same `value`, the largest set first.
fn sides<V: Ord>(
    answers: &BTreeMap<NodeId, Hashed>,
    value: impl Fn(&Hashed) -> V,
) -> Vec<BTreeSet<NodeId>> {
    let mut by_value = BTreeMap::<V, BTreeSet<NodeId>>::new();
    for (node, answer) in answers {
        by_value.entry(value(answer)).or_default().insert(*node);
    }
    let mut sides: Vec<_> = by_value.into_values().collect();
    sides.sort_by_key(|side| (usize::MAX - side.len(), side.first().copied()));
    sides
}

impl Hashed {
    /// Adds the next row. Returns whether the range takes another one.
    pub(crate) fn add(&mut self, key: &[u8], value: &[u8], rows_max: u32) -> bool {
        // Not a CRC: a change that a row's checksum misses must not be missed here.
        self.sum = [key, value].into_iter().fold(self.sum, twox_hash::XxHash64::oneshot);
        self.last = Bytes::copy_from_slice(key);
        (self.rows, self.bytes) = (self.rows + 1, self.bytes + (key.len() + value.len()) as u64);
        self.rows < rows_max && self.bytes < RANGE_BYTES
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Bound::{Excluded, Unbounded};

    use super::*;

    type Rows = BTreeMap<Bytes, Bytes>;

    fn key(number: u32) -> Bytes {
        Bytes::copy_from_slice(&number.to_be_bytes())
    }

    fn rows() -> Rows {
        (1..=10_000).map(|number| (key(2 * number), "value".into())).collect()
    }

    /// Says which entry a replica has reached when it is asked for one.
    type Reach = fn(u64) -> u64;

    fn walk(replicas: [(&Rows, Reach); 3]) -> (Outcome, Walk) {
        let mut walk = Walk::new(GroupId::new(1), (1..=3).map(NodeId::new).collect());
        for _ in 0..200 {
            let Hash { at, after, rows_max, .. } = walk.question(100);
            let answer = |node: &NodeId| {
                let (rows, reach) = replicas[node.get() as usize - 1];
                let mut hashed = Hashed { at: reach(at), ..Hashed::default() };
                let mut rows = rows.range((Excluded(after.clone()), Unbounded));
                let _ = rows.all(|(key, value)| hashed.add(key, value, rows_max));
                (*node, hashed)
            };
            match walk.take(at, walk.nodes().iter().map(answer).collect()) {
                Outcome::GoesOn => {}
                outcome => return (outcome, walk),
            }
        }
        panic!("it does not end: {walk:?}");
    }

    #[test]
    fn a_changed_a_missing_and_an_added_row_are_named() {
        for (number, value) in [
            (2, Some("other")),
            (9_000, None),
            (20_000, None),
            (8_193, Some("")),
            (30_000, Some("")),
        ] {
            let (equal, mut other) = (rows(), rows());
            match value {
                Some(value) => other.insert(key(number), value.into()),
                None => other.remove(&key(number)),
            };
            let (outcome, _) = walk([(&equal, |_| 7), (&other, |_| 7), (&equal, |_| 7)]);
            let Outcome::Differs(mismatch) = outcome else { panic!("{number}: {outcome:?}") };
            assert_eq!((mismatch.key, mismatch.at.get()), (key(number), 7));
            assert_eq!(mismatch.sides[1], [NodeId::new(2)].into());
        }
    }

    #[test]
    fn a_replica_that_stays_at_another_entry_is_left_out() {
        let (equal, older) = (rows(), Rows::new());
        let (outcome, walk) = walk([(&older, |_| 3), (&equal, |_| 7), (&equal, |_| 7)]);
        assert_eq!((outcome, walk.nodes().len(), walk.equal.0), (Outcome::Equal, 2, 10_000));
    }

    #[test]
    fn busy_replicas_are_met_at_an_entry_ahead() {
        let rows = rows();
        let (outcome, walk) =
            walk([(&rows, |at| at.max(900)), (&rows, |at| at.max(400)), (&rows, |at| at)]);
        assert_eq!((outcome, walk.nodes().len()), (Outcome::Equal, 3));
    }
}
