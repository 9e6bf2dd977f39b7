//! Comparison: finds the first recorded call that failed, or that has another outcome in a replay or on another replica.
//!
//! Each replay changes one thing, which tells the likely cause. Replicas alone would not do: they share the second on the
//! clock, and keep the same stale data after a rollback.

use std::collections::BTreeMap;

use super::call::{Call, Outcome, Verdict, excerpt, write_rows};
use super::memory_state::MemoryState;
use super::recording::{Record, Recording};
use crate::{ApplyContext, GroupSpec, LogIndex, Response, Restore, State, StateMachine, Term};

/// `open` may scan the whole state, so only this many calls get a new machine each.
const REOPENED_CALLS: usize = 3_000;
/// After those, one call in this many does.
const REOPENED_ONE_IN: usize = 100;
/// Plain replays after a finding of another cause. The first may have had the same outcome by chance.
const SAME_AGAIN: usize = 24;

const NONDETERMINISM: &str = "the machine reads the clock (use `ApplyContext::time_ms`), iterates over a `HashMap` or \
    `HashSet` (use `BTreeMap` or `BTreeSet`), or uses randomness, I/O or global data";
const STALE_DATA: &str = "stale derived data: `open` must rebuild all fields from scratch (it follows a restart, a snapshot \
    and a rolled-back atomic proposal), and a rejected command must change none";
const UNANSWERED: &str = "`apply_unanswered` does not do what `apply` does";

type Machine = Box<dyn StateMachine>;
/// The position of a record, and the report about it.
type Finding = (usize, String);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Replay {
    Same,
    Reopened,
    Unanswered,
}

pub(super) struct Comparison<'a> {
    make: &'a dyn Fn(&GroupSpec) -> Machine,
    recording: Recording,
    /// For the first replay. Made early, so that a machine that measures its own age differs too.
    aged: Vec<Machine>,
    pub ignores_queries: bool,
}

impl<'a> Comparison<'a> {
    pub fn new(make: &'a dyn Fn(&GroupSpec) -> Machine, recording: Recording) -> Self {
        let mut this = Self { make, recording, aged: Vec::new(), ignores_queries: false };
        this.aged = this.make_all();
        this.add_restore();
        this
    }

    fn make_one(&self, machine: usize) -> Machine {
        (self.make)(&self.recording.machines[machine].group)
    }

    fn make_all(&self) -> Vec<Machine> {
        (0..self.recording.machines.len()).map(|machine| self.make_one(machine)).collect()
    }

    /// Ends a run that has had no restore with a call of `after_restore`, on the state behind its last command.
    fn add_restore(&mut self) {
        let records = &self.recording.records;
        if records
            .iter()
            .any(|it| it.outcome.has_failed() || matches!(it.call, Call::AfterRestore(..)))
        {
            return;
        }
        let last_command = records.iter().rev().find_map(|record| match record.call {
            Call::Apply(context, _) => Some((record.machine, context)),
            _ => None,
        });
        let Some((number, last)) = last_command else { return };
        let (mut machine, mut state) = (self.make_one(number), MemoryState::default());
        for record in records.iter().filter(|record| record.machine == number) {
            Replay::Same.repeat(record, &mut *machine, &mut state);
        }
        // As in a real restore, the log goes on at about the time in microseconds, and the terms at that in milliseconds.
        let resumed_after = LogIndex::new(last.index.get().max(last.time_ms * 1_000));
        let term = Term::new(last.term.get().max(last.time_ms) + 1);
        let context = ApplyContext { index: resumed_after.next(), term, sub_index: 0, ..last };
        state.last_restore = Some(Restore::new(last.index, resumed_after));
        let (_, outcome) = Outcome::of_restore(&mut *machine, &mut state, &context);
        let call = Call::AfterRestore(context, state.last_restore);
        self.recording.records.push(Record { machine: number, call, outcome });
    }

    /// The report about the earliest call with a finding.
    pub fn first_finding(mut self) -> Option<String> {
        let searches: [fn(&mut Self) -> Option<Finding>; 5] = [
            |this| this.failed_call(),
            |this| this.replay(Replay::Same),
            |this| this.replay(Replay::Reopened),
            |this| this.replay(Replay::Unanswered),
            |this| this.compare_replicas(),
        ];
        let mut first = None;
        for (number, search) in searches.into_iter().enumerate() {
            if let Some(found) = search(&mut self) {
                self.recording.records.truncate(found.0 + 1);
                let mut again = (0..SAME_AGAIN).filter(|_| number > 1);
                let (at, report) = again.find_map(|_| self.replay(Replay::Same)).unwrap_or(found);
                self.recording.records.truncate(at);
                first = Some(report);
            }
        }
        first
    }

    fn failed_call(&self) -> Option<Finding> {
        let Recording { records, machines, .. } = &self.recording;
        let at = records.iter().position(|record| record.outcome.has_failed())?;
        let Record { machine, call, outcome } = &records[at];
        Some((at, format!("{call} failed\n  {}: {outcome}", machines[*machine].name)))
    }

    fn replay(&mut self, replay: Replay) -> Option<Finding> {
        let mut machines = std::mem::take(&mut self.aged);
        if machines.is_empty() {
            machines = self.make_all();
        }
        let mut states = vec![MemoryState::default(); machines.len()];
        let (name, causes) = replay.name_and_causes();
        self.recording.records.iter().enumerate().find_map(|(at, record)| {
            let (machine, state) = (&mut machines[record.machine], &mut states[record.machine]);
            let is_due = at < REOPENED_CALLS || at.is_multiple_of(REOPENED_ONE_IN);
            if replay == Replay::Reopened && is_due && !matches!(record.call, Call::Open(..)) {
                *machine = self.make_one(record.machine);
                if let (Err(_), outcome) = Outcome::of_open(|| machine.open(state)) {
                    return Some((
                        at,
                        format!("`open` of a new machine before {} {outcome}", record.call),
                    ));
                }
            }
            let outcome = replay.repeat(record, &mut **machine, state);
            let is_ignored = self.ignores_queries && matches!(record.call, Call::Query(_));
            (outcome != record.outcome && !is_ignored)
                .then(|| (at, self.report(record, name, &outcome, causes)))
        })
    }

    fn compare_replicas(&self) -> Option<Finding> {
        let mut firsts = BTreeMap::new();
        self.recording.records.iter().enumerate().find_map(|(at, record)| {
            let position = match &record.call {
                Call::Apply(at, _) => (at.group, at.index, Some(at.sub_index)),
                Call::AfterRestore(at, _) => (at.group, at.index, None),
                Call::Open(..) | Call::Query(_) => return None,
            };
            let first = *firsts.entry(position).or_insert(record);
            let name = &self.recording.machines[record.machine].name;
            (first.outcome != record.outcome)
                .then(|| (at, self.report(first, name, &record.outcome, STALE_DATA)))
        })
    }

    fn report(&self, record: &Record, other_name: &str, other: &Outcome, causes: &str) -> String {
        let (call, name) = (&record.call, &self.recording.machines[record.machine].name);
        let (one, other) = (record.outcome.to_string(), other.to_string());
        let equal = one.chars().zip(other.chars()).take_while(|(a, b)| a == b).count();
        let (one, other) = (excerpt(&one, equal), excerpt(&other, equal));
        format!(
            "{call} has two results\n  {name}: {one}\n  {other_name}: {other}\nlikely causes: {causes}"
        )
    }
}

impl Replay {
    fn name_and_causes(self) -> (&'static str, &'static str) {
        match self {
            Self::Same => ("a replay of the same calls", NONDETERMINISM),
            Self::Reopened => ("a new machine on the same state", STALE_DATA),
            Self::Unanswered => ("a replay with `apply_unanswered`", UNANSWERED),
        }
    }

    fn repeat(
        self,
        record: &Record,
        machine: &mut dyn StateMachine,
        state: &mut MemoryState,
    ) -> Outcome {
        let files = state.files.clone();
        let outcome = self.call(record, machine, state);
        if outcome.verdict != Verdict::Ok {
            state.files = files;
        }
        outcome
    }

    fn call(
        self,
        record: &Record,
        machine: &mut dyn StateMachine,
        state: &mut MemoryState,
    ) -> Outcome {
        match &record.call {
            Call::Open(rows, files, last_restore) => {
                state.files = files.clone();
                state.last_restore = *last_restore;
                write_rows(state, rows);
                Outcome::of_open(|| machine.open(state)).1
            }
            Call::Apply(context, command) if self == Self::Unanswered => {
                let unbuilt = Response::Accepted(match record.outcome.body.clone() {
                    body if body.len() > crate::limits::SESSION_ANSWER_BYTES_MAX => body,
                    _ => "None, in the place of an answer that a retry may need".into(),
                });
                let apply = |state: &mut dyn State| {
                    Ok(machine.apply_unanswered(state, context, command)?.unwrap_or(unbuilt))
                };
                Outcome::of_apply(state, apply).1
            }
            Call::Apply(context, command) => {
                Outcome::of_apply(state, |state| machine.apply(state, context, command)).1
            }
            Call::AfterRestore(context, last_restore) => {
                state.last_restore = *last_restore;
                Outcome::of_restore(machine, state, context).1
            }
            Call::Query(query) => Outcome::of_query(|| machine.query(state, query)).1,
        }
    }
}
