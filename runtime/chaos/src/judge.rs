//! The judge: what clients saw, against what the cluster holds in the end.
//!
//! ```text
//! history (requests, times, answers) ─┐
//! ledgers (revision → key, value)  ───┼─→ violations
//! sightings (leaders, applied), hashes ┘
//! ```
//!
//! A keyspace keeps every revision, so its final state gives the order of all writes.
//!
//! Not here: the rules of linearizability ([`polyraft_harness::history`]).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use polyraft_harness::history::{
    AppliedWrites, Outcome, Request, RevisionAnomaly, WriteAnomaly, check_revisions,
};

use super::history::{Call, Operation, PutOutcome, Sight, ValueId};
use super::violation::Violation;

/// One write as a keyspace holds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Row {
    /// The revision at which it was applied.
    pub revision: i64,
    /// The key, by its number.
    pub key: u32,
    /// What was put; `None` if no client of this run made such a value.
    pub value: Option<ValueId>,
}

/// Everything that one keyspace applied.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ledger {
    /// The keyspace's name.
    pub name: String,
    /// Its revision before the load.
    pub before: i64,
    /// Its revision in the end.
    pub revision: i64,
    /// Every write to the load's keys, ascending by revision.
    pub rows: Vec<Row>,
    /// Hashes of everything up to `revision`, by node.
    pub hashes: BTreeMap<u64, u32>,
}

/// Judges every keyspace. `alone`: nobody but this load wrote to them, so each revision is one put.
pub fn judge(history: &[Operation], ledgers: &[Ledger], alone: bool) -> Vec<Violation> {
    let mut by_keyspace = vec![Vec::new(); ledgers.len()];
    for operation in history {
        by_keyspace[operation.keyspace].push(operation);
    }
    let mut violations = Vec::new();
    for (ledger, operations) in ledgers.iter().zip(&by_keyspace) {
        let case = Case::new(ledger);
        case.judge_rows(alone, &mut violations);
        case.judge_puts(operations, &mut violations);
        case.judge_reads(operations, &mut violations);
        case.judge_order(operations, &mut violations);
        judge_hashes(ledger, &mut violations);
    }
    violations
}

fn judge_hashes(ledger: &Ledger, violations: &mut Vec<Violation>) {
    if ledger.hashes.values().collect::<BTreeSet<_>>().len() > 1 {
        let (keyspace, hashes) = (ledger.name.clone(), ledger.hashes.clone());
        violations.push(Violation::Diverged { keyspace, revision: ledger.revision, hashes });
    }
}

/// One keyspace's ledger, by revision and by value.
struct Case<'l> {
    ledger: &'l Ledger,
    applied: AppliedWrites<i64, u32, Option<ValueId>>,
}

impl<'l> Case<'l> {
    fn new(ledger: &'l Ledger) -> Self {
        let writes = ledger.rows.iter().map(|row| (row.revision, row.key, row.value));
        Self { ledger, applied: AppliedWrites::new(writes) }
    }

    fn name(&self) -> String {
        self.ledger.name.clone()
    }

    /// Values that are there twice; revisions without a put, or with several.
    fn judge_rows(&self, alone: bool, violations: &mut Vec<Violation>) {
        for (value, revisions) in self.applied.duplicates() {
            let Some(ValueId(value)) = value else { continue };
            let (keyspace, revisions) = (self.name(), revisions.to_vec());
            violations.push(Violation::AppliedTwice { keyspace, value, revisions });
        }
        let Ledger { before, revision, rows, .. } = self.ledger;
        for anomaly in
            check_revisions(rows.iter().map(|row| row.revision), before + 1..revision + 1)
        {
            let keyspace = self.name();
            violations.push(match anomaly {
                RevisionAnomaly::Shared(revision) => {
                    Violation::SharedRevision { keyspace, revision }
                }
                RevisionAnomaly::Gap(_) if !alone => continue,
                RevisionAnomaly::Gap(gap) => {
                    Violation::Gap { keyspace, from: gap.start, to: gap.end }
                }
            });
        }
    }

    /// Each put is applied as its client was answered, and nothing else is applied.
    fn judge_puts(&self, operations: &[&Operation], violations: &mut Vec<Violation>) {
        let mut put = BTreeSet::new();
        for operation in operations {
            let Call::Put { value, .. } = operation.call else { continue };
            put.insert(value);
            let (keyspace, key) = (self.name(), operation.key);
            let anomaly = self.applied.check_write(key, Some(value), request(operation).outcome);
            let ValueId(value) = value;
            violations.extend(anomaly.map(|anomaly| match anomaly {
                WriteAnomaly::Lost(revision) => Violation::Lost { keyspace, key, value, revision },
                WriteAnomaly::Moved(acknowledged, found) => {
                    Violation::Moved { keyspace, value, acknowledged, found }
                }
                WriteAnomaly::RefusedButApplied(revision) => {
                    Violation::FailedButApplied { keyspace, value, revision }
                }
            }));
        }
        for row in &self.ledger.rows {
            if row.value.is_none_or(|value| !put.contains(&value)) {
                let (keyspace, revision) = (self.name(), row.revision);
                violations.push(Violation::Unaccounted { keyspace, revision });
            }
        }
    }

    /// Each read saw the state at the revision that it names.
    fn judge_reads(&self, operations: &[&Operation], violations: &mut Vec<Violation>) {
        for operation in operations {
            let Call::Get(Some(Sight { revision, seen })) = operation.call else { continue };
            let last = self.applied.last_write(operation.key, ..=revision);
            let expected = last.and_then(|(at, value)| Some((value?, at)));
            // Beyond the ledger's end there is nothing that it could have seen.
            if seen != expected || revision > self.ledger.revision {
                violations.push(Violation::WrongRead {
                    keyspace: self.name(),
                    key: operation.key,
                    revision,
                    seen: seen.map(|(value, at)| (value.0, at)),
                    expected: expected.map(|(value, at)| (value.0, at)),
                });
            }
        }
    }

    /// Revisions agree with real time.
    fn judge_order(&self, operations: &[&Operation], violations: &mut Vec<Violation>) {
        let requests: Vec<_> = operations.iter().copied().map(request).collect();
        for (at, revision, answered) in self.applied.out_of_order(self.ledger.before, &requests) {
            let (keyspace, is_write) = (self.name(), requests[at].writes.is_some());
            let began_ms = operations[at].began.as_millis() as u64;
            violations.push(Violation::OutOfOrder {
                keyspace,
                is_write,
                revision,
                answered,
                began_ms,
            });
        }
    }
}

fn request(operation: &Operation) -> Request<Duration, i64, Option<ValueId>> {
    let outcome = match operation.call {
        Call::Put { outcome: PutOutcome::Acknowledged(revision), .. }
        | Call::Get(Some(Sight { revision, .. })) => Outcome::Done(revision),
        Call::Put { outcome: PutOutcome::Failed, .. } => Outcome::Refused,
        Call::Put { outcome: PutOutcome::Unknown, .. } | Call::Get(None) => Outcome::Unknown,
    };
    let writes = match operation.call {
        Call::Put { value, .. } => Some(Some(value)),
        Call::Get(_) => None,
    };
    Request { during: operation.began..operation.ended, writes, outcome }
}

#[cfg(test)]
mod tests;
