//! The rows of the benchmark `sizes`, the rules that polyraft's must meet, and their Markdown.
//!
//! The other keyspace's p99 is printed beside its p99 at rest, without a verdict: on shared cores the controls vary as much.

use std::time::Duration;

use crate::large_calls::Answer;
use crate::probers::Findings;
use crate::single_server::System;

/// A put of the same keyspace may take this long, or as long as with etcd.
const STALL_MAX: Duration = Duration::from_millis(100);
/// What the sizing guide gives a node with one keyspace that asks for large answers: 40 MiB and three of the largest.
const MEMORY_KIB_MAX: f64 = (40.0 + 3.0 * 256.0) * 1024.0;
const REFUSAL_MAX: Duration = Duration::from_secs(2);

/// The first two lines of the table.
pub const HEAD: &str = "\
| call | system | result | time ms | runs | answer bytes | longest put ms \
| other keyspace: p99 / at rest / longest ms | lease | peak MiB | verdict |
|---|---|---|---|---|---|---|---|---|---|---|";

/// How a call ended.
#[derive(Debug)]
pub enum Outcome {
    /// With its answer.
    Answered(Answer),
    /// With `ResourceExhausted`: the server keeps to a limit.
    Refused(String),
    /// With another error, a wrong answer or a time-out.
    Failed(String),
    /// The server died.
    Died(String),
}

/// One call on one system.
#[derive(Debug)]
pub struct Row {
    /// The call's name.
    pub call: &'static str,
    /// The server.
    pub system: System,
    /// A failure if there was one, else a refusal if there was one.
    pub outcome: Outcome,
    /// The median time of the answers; the longest of the refusals; that of the failure.
    pub time: Duration,
    /// How often the call was made.
    pub runs: usize,
    /// What the probers measured meanwhile.
    pub findings: Findings,
    /// The other keyspace's p99 without a call.
    pub p99_at_rest: Option<Duration>,
}

impl Row {
    /// A call that could not be made.
    pub fn not_run(call: &'static str, system: System, why: &str) -> Self {
        let outcome = Outcome::Failed(format!("not run: {}", first_words(why)));
        let (time, findings) = (Duration::ZERO, Findings::default());
        Self { call, system, outcome, time, runs: 0, findings, p99_at_rest: None }
    }

    /// The rules that this row misses, beside etcd's row of the same call.
    pub fn misses(&self, etcd: Option<&Row>) -> Vec<&'static str> {
        match self.outcome {
            Outcome::Died(_) => return vec!["died"],
            Outcome::Failed(_) if self.runs == 0 => return vec!["not run"],
            _ => {}
        }
        // The last put to a server that died measures the death.
        let etcd = etcd.filter(|row| !matches!(row.outcome, Outcome::Died(_)));
        let etcd_stall = etcd.and_then(|row| row.findings.same.longest());
        let stall_max = STALL_MAX.max(etcd_stall.unwrap_or_default());
        let Findings { same, other, lease_survived, memory_kib } = &self.findings;
        let rules = [
            ("failed", matches!(self.outcome, Outcome::Failed(_))),
            (
                "slow refusal",
                matches!(self.outcome, Outcome::Refused(_)) && self.time > REFUSAL_MAX,
            ),
            ("stall", same.longest().is_none_or(|longest| longest > stall_max)),
            ("no put to the other keyspace", other.count() == 0),
            ("memory", *memory_kib > MEMORY_KIB_MAX),
            ("lease", *lease_survived != Some(true)),
        ];
        rules.into_iter().filter_map(|(name, is_missed)| is_missed.then_some(name)).collect()
    }

    /// Its line of the table.
    pub fn line(&self, verdict: &str) -> String {
        let Findings { same, other, lease_survived, memory_kib } = &self.findings;
        let (mut result, bytes) = match &self.outcome {
            Outcome::Answered(Answer { bytes, answered_after: None }) => ("ok".to_owned(), *bytes),
            Outcome::Answered(Answer { bytes, answered_after }) => {
                (format!("ok, answered after {} ms", milliseconds(*answered_after)), *bytes)
            }
            Outcome::Refused(why) | Outcome::Failed(why) | Outcome::Died(why) => (why.clone(), 0),
        };
        let failures = same.failures + other.failures;
        if failures > 0 && !matches!(self.outcome, Outcome::Died(_)) {
            result += &format!("; {failures} puts failed");
        }
        let others = [other.p99(), self.p99_at_rest, other.longest()].map(milliseconds);
        let cells = [
            self.call,
            self.system.name(),
            &result,
            &milliseconds((self.runs > 0).then_some(self.time)),
            &self.runs.to_string(),
            &if bytes > 0 { bytes.to_string() } else { "–".to_owned() },
            &milliseconds(same.longest()),
            &if other.count() > 0 { others.join(" / ") } else { "–".to_owned() },
            lease_survived.map_or("unknown", |survived| if survived { "kept" } else { "expired" }),
            &format!("{:.0}", memory_kib / 1024.0),
            verdict,
        ];
        format!("| {} |", cells.join(" | "))
    }
}

/// The start of a message, fit for a cell.
pub fn first_words(message: &str) -> String {
    let line = message.lines().next().unwrap_or_default().replace('|', "/");
    line.split_whitespace().take(10).collect::<Vec<_>>().join(" ")
}

fn milliseconds(time: Option<Duration>) -> String {
    time.map_or("–".to_owned(), |time| format!("{:.1}", time.as_secs_f64() * 1e3))
}
