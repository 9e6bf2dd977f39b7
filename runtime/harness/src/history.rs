//! The history checker: what clients were answered, against the writes that were applied.
//!
//! Raft has already found the order that linearizability asks for, and every answer names its position in it: a log
//! index or a revision. So nothing is searched. A history is linearizable if
//!
//! - no write is applied twice ([`AppliedWrites::duplicates`]),
//! - each write is applied as its client was answered ([`AppliedWrites::check_write`]),
//! - each read returns the last write up to its position ([`AppliedWrites::last_write`]), and
//! - positions agree with real time ([`AppliedWrites::out_of_order`]).
//!
//! Promise: near-linear time. A write of unknown outcome may be applied once, at any time after it began, or never.
//! No two writes may have the same value. `P` is a position, `K` a key, `V` a value and `T` a time.
//! Not here: recording histories and wording violations.
//! Source: Herlihy and Wing, "Linearizability: a correctness condition for concurrent objects".

use std::collections::BTreeMap;
use std::ops::{Range, RangeBounds};

/// What a client was answered.
#[derive(Debug, Clone, Copy)]
pub enum Outcome<P> {
    /// It took effect at this position.
    Done(P),
    /// It did not take effect and never will.
    Refused,
    /// It may have taken effect, or may do so later.
    Unknown,
}

/// How a write contradicts its outcome. Exhaustive, so that no caller can overlook a new kind.
#[derive(Debug, Clone, Copy)]
pub enum WriteAnomaly<P> {
    /// Acknowledged at this position, and not applied.
    Lost(P),
    /// Acknowledged at the first position, and applied at the second.
    Moved(P, P),
    /// Refused, and applied at this position.
    RefusedButApplied(P),
}

impl<P: Copy + Eq> Outcome<P> {
    /// Compares a write's outcome with where it was `applied`.
    pub fn check(self, applied: Option<P>) -> Option<WriteAnomaly<P>> {
        match (self, applied) {
            (Self::Done(at), None) => Some(WriteAnomaly::Lost(at)),
            (Self::Done(at), Some(found)) if at != found => Some(WriteAnomaly::Moved(at, found)),
            (Self::Refused, Some(found)) => Some(WriteAnomaly::RefusedButApplied(found)),
            _ => None,
        }
    }
}

/// One request of a client.
#[derive(Debug, Clone)]
pub struct Request<T, P, V> {
    /// From its start to its answer.
    pub during: Range<T>,
    /// The value that it writes; `None` for a read.
    pub writes: Option<V>,
    /// Its answer.
    pub outcome: Outcome<P>,
}

/// The writes that one group applied, by value and by key.
#[derive(Debug)]
pub struct AppliedWrites<P, K, V> {
    values: BTreeMap<V, Vec<P>>,
    keys: BTreeMap<K, BTreeMap<P, V>>,
}

impl<P: Copy + Ord, K: Copy + Ord, V: Copy + Ord> AppliedWrites<P, K, V> {
    /// Indexes `writes`, which ascend by position.
    pub fn new(writes: impl Iterator<Item = (P, K, V)>) -> Self {
        let mut applied = Self { values: BTreeMap::new(), keys: BTreeMap::new() };
        for (at, key, value) in writes {
            applied.values.entry(value).or_default().push(at);
            applied.keys.entry(key).or_default().insert(at, value);
        }
        applied
    }

    /// Where `value` was written, ascending.
    pub fn positions(&self, value: V) -> &[P] {
        self.values.get(&value).map_or(&[], Vec::as_slice)
    }

    /// The values that were written more than once, ascending, with their positions.
    pub fn duplicates(&self) -> impl Iterator<Item = (V, &[P])> {
        let repeated = self.values.iter().filter(|(_, at)| at.len() > 1);
        repeated.map(|(value, at)| (*value, at.as_slice()))
    }

    /// The last write to `key` within `positions`.
    pub fn last_write(&self, key: K, positions: impl RangeBounds<P>) -> Option<(P, V)> {
        self.keys.get(&key)?.range(positions).next_back().map(|(at, value)| (*at, *value))
    }

    /// Compares a write with its outcome. An acknowledged write that went to another key is lost.
    pub fn check_write(&self, key: K, value: V, outcome: Outcome<P>) -> Option<WriteAnomaly<P>> {
        outcome.check(self.positions(value).first().copied()).or_else(|| {
            let Outcome::Done(at) = outcome else { return None };
            self.last_write(key, at..=at).is_none().then_some(WriteAnomaly::Lost(at))
        })
    }

    /// Stale reads, and writes against real time, in the order in which they began. Each is its index in `requests`,
    /// its position, and the newest position that was answered before it began: at least `start`.
    pub fn out_of_order<T: Copy + Ord>(
        &self,
        start: P,
        requests: &[Request<T, P, V>],
    ) -> Vec<(usize, P, P)> {
        let (mut placed, mut answers) = (Vec::new(), Vec::new());
        for (index, Request { during, writes, outcome }) in requests.iter().enumerate() {
            if let Outcome::Done(at) = *outcome {
                answers.push((during.end, at));
                placed.push((during.start, index, at));
            } else if let Some(at) = writes.and_then(|value| self.positions(value).first()) {
                placed.push((during.start, index, *at));
            }
        }
        placed.sort_unstable();
        answers.sort_unstable();
        let (mut answers, mut newest, mut late) = (answers.iter().peekable(), start, Vec::new());
        for (began, index, at) in placed {
            while let Some((_, answered)) = answers.next_if(|(ended, _)| *ended < began) {
                newest = newest.max(*answered);
            }
            if at < newest || (at == newest && requests[index].writes.is_some()) {
                late.push((index, at, newest));
            }
        }
        late
    }
}

/// How a keyspace departs from one write per revision.
#[derive(Debug, Clone)]
pub enum RevisionAnomaly {
    /// These revisions have no write.
    Gap(Range<i64>),
    /// This revision has several.
    Shared(i64),
}

/// Checks that the ascending revisions of `writes` have each of `expected` once.
pub fn check_revisions(
    writes: impl IntoIterator<Item = i64>,
    expected: Range<i64>,
) -> Vec<RevisionAnomaly> {
    let (mut next, mut anomalies) = (expected.start, Vec::new());
    for revision in writes {
        anomalies.extend((revision < next).then_some(RevisionAnomaly::Shared(revision)));
        anomalies.extend((revision > next).then_some(RevisionAnomaly::Gap(next..revision)));
        next = next.max(revision + 1);
    }
    anomalies.extend((next < expected.end).then_some(RevisionAnomaly::Gap(next..expected.end)));
    anomalies
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applied() -> AppliedWrites<u8, char, u8> {
        AppliedWrites::new([(1, 'a', 10), (2, 'a', 20)].into_iter())
    }

    #[test]
    fn a_write_is_applied_as_answered() {
        let check = |key, value, outcome| applied().check_write(key, value, outcome);
        assert!(check('a', 20, Outcome::Done(2)).or(check('a', 20, Outcome::Unknown)).is_none());
        assert!(matches!(check('a', 30, Outcome::Done(2)), Some(WriteAnomaly::Lost(2))));
        assert!(matches!(check('b', 20, Outcome::Done(2)), Some(WriteAnomaly::Lost(2))));
        assert!(matches!(check('a', 20, Outcome::Done(1)), Some(WriteAnomaly::Moved(1, 2))));
    }

    #[test]
    fn only_a_read_may_share_an_answered_position() {
        let after_a_read = |during, writes, outcome| {
            let read = Request { during: 0..5, writes: None, outcome: Outcome::Done(2) };
            applied().out_of_order(0, &[Request { during, writes, outcome }, read])
        };
        assert_eq!(after_a_read(6..7, None, Outcome::Done(2)), []);
        assert_eq!(after_a_read(5..7, None, Outcome::Done(1)), [], "they overlap");
        assert_eq!(after_a_read(6..7, None, Outcome::Done(1)), [(0, 1, 2)]);
        assert_eq!(after_a_read(6..7, Some(20), Outcome::Unknown), [(0, 2, 2)]);
    }
}
