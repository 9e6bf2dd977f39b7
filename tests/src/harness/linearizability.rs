//! Linearizability: the simulated clients' history, checked against the log.
//!
//! ```text
//! clients ─began, ended, position, value→ operations ┐
//! replicas ─applied, in log order──────→ log ────────┴→ check → the first contradiction
//! ```
//!
//! Values are the numbers of the operations that wrote them, so that no two writes are alike.
//! Not here: the rules ([`polyraft_harness::history`]); a search that trusts no log (`stateright`, in the tests).

use std::collections::BTreeMap;

use polyraft_harness::history::{AppliedWrites, Outcome, Request, WriteAnomaly};

/// A place in a group's log: the entry, and the command in it.
pub type Position = (u64, u32);

/// What one client asked of one key, and the answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Operation {
    /// Its number, unique in the history and not 0.
    pub number: u64,
    /// The key.
    pub key: u64,
    /// Whether it writes its number to the key.
    pub writes: bool,
    /// When it began, in the order of all beginnings and ends.
    pub began: u64,
    /// When it was answered, in the same order.
    pub ended: u64,
    /// The answer.
    pub heard: Heard,
}

/// What a client was answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Heard {
    /// It happened at this place in the log; of a read: everything up to there is visible.
    Done {
        /// The place.
        at: Position,
        /// The operation that had written the key last, or 0.
        value: u64,
    },
    /// It did not happen and never will.
    Refused,
    /// It may happen, or have happened.
    Unknown,
}

/// A write as the replicas applied it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Write {
    /// The operation.
    pub number: u64,
    /// The key that it wrote to.
    pub key: u64,
}

/// Every write that any replica applied, in the order of the log.
pub type Log = BTreeMap<Position, Write>;

/// Why a history is not linearizable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Contradiction {
    /// A write is in the log more than once.
    #[error("operation {number} is applied at {first:?} and again at {second:?}")]
    AppliedTwice {
        /// The operation.
        number: u64,
        /// Where it is.
        first: Position,
        /// Where it is as well.
        second: Position,
    },
    /// A write was acknowledged and is not where its client was told.
    #[error("operation {0:?} is acknowledged, and something else is there")]
    Lost(Operation),
    /// A write was refused as never proposed, and was applied.
    #[error("operation {0:?} is refused, and applied at {1:?}")]
    RefusedAndApplied(Operation, Position),
    /// An answer is not what the log says.
    #[error("operation {0:?} saw another value than {1}, which is there")]
    WrongValue(Operation, u64),
    /// An operation is not ordered after one that had ended when it began.
    #[error("operation {0:?} began when everything up to {1:?} had been seen")]
    OutOfOrder(Operation, Position),
}

/// Checks one group's history.
///
/// # Errors
/// The first contradiction found.
pub fn check(log: &Log, operations: &[Operation]) -> Result<(), Contradiction> {
    let applied = AppliedWrites::new(log.iter().map(|(at, write)| (*at, write.key, write.number)));
    if let Some((number, at)) = applied.duplicates().min_by_key(|(_, at)| at[1]) {
        return Err(Contradiction::AppliedTwice { number, first: at[0], second: at[1] });
    }
    operations.iter().try_for_each(|operation| check_answer(&applied, operation))?;
    let requests: Vec<_> = operations.iter().map(request).collect();
    match applied.out_of_order((0, 0), &requests).first() {
        Some(&(index, _, seen)) => Err(Contradiction::OutOfOrder(operations[index], seen)),
        None => Ok(()),
    }
}

fn request(operation: &Operation) -> Request<u64, Position, u64> {
    let outcome = match operation.heard {
        Heard::Done { at, .. } => Outcome::Done(at),
        Heard::Refused => Outcome::Refused,
        Heard::Unknown => Outcome::Unknown,
    };
    let writes = operation.writes.then_some(operation.number);
    Request { during: operation.began..operation.ended, writes, outcome }
}

fn check_answer(
    applied: &AppliedWrites<Position, u64, u64>,
    operation: &Operation,
) -> Result<(), Contradiction> {
    let Operation { number, key, writes, heard, .. } = *operation;
    if writes && let Some(anomaly) = applied.check_write(key, number, request(operation).outcome) {
        return Err(match anomaly {
            WriteAnomaly::Lost(_) | WriteAnomaly::Moved(..) => Contradiction::Lost(*operation),
            WriteAnomaly::RefusedButApplied(at) => Contradiction::RefusedAndApplied(*operation, at),
        });
    }
    let Heard::Done { at, value } = heard else { return Ok(()) };
    // A write returns the value that it replaced.
    let last = if writes { applied.last_write(key, ..at) } else { applied.last_write(key, ..=at) };
    let there = last.map_or(0, |(_, number)| number);
    if there == value { Ok(()) } else { Err(Contradiction::WrongValue(*operation, there)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two writes to key 1, one after the other, and a read after both.
    fn sound() -> (Log, Vec<Operation>) {
        let log = Log::from([
            ((1, 0), Write { number: 1, key: 1 }),
            ((2, 0), Write { number: 2, key: 1 }),
        ]);
        let write = |number, began, at, value| {
            let heard = Heard::Done { at, value };
            Operation { number, key: 1, writes: true, began, ended: began + 1, heard }
        };
        let heard = Heard::Done { at: (2, 0), value: 2 };
        let read = Operation { number: 3, key: 1, writes: false, began: 4, ended: 5, heard };
        (log, vec![write(1, 0, (1, 0), 0), write(2, 2, (2, 0), 1), read])
    }

    #[test]
    fn a_sound_history_passes_in_any_order_of_listing() {
        let (log, mut operations) = sound();
        assert_eq!(check(&log, &operations), Ok(()));
        operations.reverse();
        assert_eq!(check(&log, &operations), Ok(()));
    }

    #[test]
    fn a_stale_read_is_found_unless_it_overlaps_the_write() {
        let (log, mut operations) = sound();
        operations[2].heard = Heard::Done { at: (1, 0), value: 1 };
        let stale = operations[2];
        assert_eq!(check(&log, &operations), Err(Contradiction::OutOfOrder(stale, (2, 0))));
        operations[2].began = 2;
        assert_eq!(check(&log, &operations), Ok(()), "it began before the second write ended");
        operations[2].heard = Heard::Done { at: (1, 0), value: 2 };
        assert!(matches!(check(&log, &operations), Err(Contradiction::WrongValue(_, 1))));
    }

    #[test]
    fn a_lost_write_is_found() {
        let (mut log, operations) = sound();
        log.remove(&(2, 0));
        assert_eq!(check(&log, &operations), Err(Contradiction::Lost(operations[1])));
        log.insert((2, 0), Write { number: 9, key: 1 });
        assert_eq!(check(&log, &operations), Err(Contradiction::Lost(operations[1])));
    }

    #[test]
    fn a_write_applied_twice_is_found_whatever_its_client_heard() {
        let (mut log, mut operations) = sound();
        log.insert((3, 0), Write { number: 1, key: 1 });
        for heard in [operations[0].heard, Heard::Unknown] {
            operations[0].heard = heard;
            let twice = Contradiction::AppliedTwice { number: 1, first: (1, 0), second: (3, 0) };
            assert_eq!(check(&log, &operations), Err(twice));
        }
    }

    #[test]
    fn a_refused_write_must_be_absent_and_an_unknown_one_may_come_late_but_not_early() {
        let (log, mut operations) = sound();
        operations[1].heard = Heard::Unknown;
        assert_eq!(check(&log, &operations), Ok(()));
        operations[1].began = 6;
        let early = operations[1];
        assert_eq!(check(&log, &operations), Err(Contradiction::OutOfOrder(early, (2, 0))));
        operations[1].heard = Heard::Refused;
        let refused = operations[1];
        let found = Err(Contradiction::RefusedAndApplied(refused, (2, 0)));
        assert_eq!(check(&log, &operations), found);
    }
}
