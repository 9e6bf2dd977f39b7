//! Call metrics: how callers' proposals and reads end, and how long they took.
//!
//! ```text
//! propose, read ─begin→ Call ─end→ one outcome, one duration      dropped: nobody waits, no outcome
//! ```
//!
//! Of the caller's node, whichever node leads. Recorders are looked up once per node, not per call.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use metrics::{Counter, Gauge, Histogram};
use polyraft_actors::metric_catalogue::{PROPOSAL_OUTCOME_NAMES, READ_OUTCOMES};
use polyraft_core::error::{ProposeError, ReadError};
use polyraft_core::wire::message::AppliedUnit;

/// Where the metrics of a node's calls go.
#[derive(Debug)]
pub(crate) struct CallMetrics {
    pending: Gauge,
    proposals: [Counter; PROPOSAL_OUTCOME_NAMES.len()],
    proposal_duration: Histogram,
    linearizable: ReadMetrics,
    stale: ReadMetrics,
}

#[derive(Debug)]
struct ReadMetrics {
    outcomes: [Counter; READ_OUTCOMES.len()],
    duration: Histogram,
}

impl ReadMetrics {
    fn of(consistency: &'static str) -> Self {
        Self {
            outcomes: READ_OUTCOMES.map(|outcome| {
                metrics::counter!(
                    "polyraft_reads_total",
                    "consistency" => consistency,
                    "outcome" => outcome
                )
            }),
            duration: metrics::histogram!(
                "polyraft_read_duration_seconds",
                "consistency" => consistency
            ),
        }
    }
}

impl CallMetrics {
    /// To the process's recorder.
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            pending: metrics::gauge!("polyraft_proposals_pending"),
            proposals: std::array::from_fn(
                |at| metrics::counter!("polyraft_proposals_total", "outcome" => PROPOSAL_OUTCOME_NAMES[at]),
            ),
            proposal_duration: metrics::histogram!("polyraft_proposal_duration_seconds"),
            linearizable: ReadMetrics::of("linearizable"),
            stale: ReadMetrics::of("stale"),
        })
    }

    /// A proposal begins.
    pub(crate) fn propose(&self) -> Proposing<'_> {
        self.pending.increment(1.0);
        Proposing { metrics: self, started: Instant::now() }
    }

    /// A read that began at `started` has ended.
    pub(crate) fn read(
        &self,
        is_stale: bool,
        started: Instant,
        outcome: &Result<Bytes, ReadError>,
    ) {
        let metrics = if is_stale { &self.stale } else { &self.linearizable };
        let outcome = outcome.as_ref().map_or_else(ReadError::as_str, |_| "answered");
        count(&READ_OUTCOMES, &metrics.outcomes, outcome);
        metrics.duration.record(started.elapsed());
    }
}

/// A proposal that waits for its outcome, or is given up by being dropped.
pub(crate) struct Proposing<'a> {
    metrics: &'a CallMetrics,
    started: Instant,
}

impl Proposing<'_> {
    /// The outcome is there.
    pub(crate) fn end(self, outcome: &Result<AppliedUnit, ProposeError>) {
        let outcome = outcome.as_ref().map_or_else(ProposeError::as_str, |_| "applied");
        count(PROPOSAL_OUTCOME_NAMES, &self.metrics.proposals, outcome);
        self.metrics.proposal_duration.record(self.started.elapsed());
    }
}

impl Drop for Proposing<'_> {
    fn drop(&mut self) {
        self.metrics.pending.decrement(1.0);
    }
}

fn count(names: &[&str], counters: &[Counter], outcome: &str) {
    let counted = names.iter().zip(counters).find(|(name, _)| **name == outcome);
    debug_assert!(counted.is_some(), "{outcome} is no outcome of the catalogue");
    if let Some((_, counter)) = counted {
        counter.increment(1);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use polyraft_core::ids::{GroupId, Term};

    use super::*;

    /// Goal: every error has a series, and no series waits for an outcome that does not exist. Method:
    /// one error of each kind, compared with the catalogue's labels.
    #[test]
    fn every_error_is_an_outcome_of_the_catalogue() {
        let (group, deadline, what) = (GroupId::new(1), Duration::ZERO, "a queue");
        let proposals = [
            ProposeError::NotLeader { group, term: Term::default(), leader: None },
            ProposeError::Overloaded { group, what },
            ProposeError::Expired { group, deadline },
            ProposeError::TooLarge { group, bytes: 2, max: 1 },
            ProposeError::BatchLength { group, commands: 2, max: 1 },
            ProposeError::Superseded { group },
            ProposeError::Unknown { group },
            ProposeError::TimedOut { group, deadline },
            ProposeError::Faulted { group },
            ProposeError::Stopped { group },
            ProposeError::NotEnoughReplicas { group, what, in_sync: 1, needed: 2 },
            ProposeError::NotReplicated { group, index: Default::default() },
            ProposeError::OlderCluster { group, version: 5 },
            ProposeError::AnswerLost { group, index: Default::default() },
            ProposeError::SessionExpired { group, index: Default::default() },
            ProposeError::Deposed { group, term: Term::default() },
        ];
        assert_eq!(proposals.map(|error| error.as_str()), PROPOSAL_OUTCOME_NAMES[1..]);
        let reads = [
            ReadError::TimedOut { group, deadline },
            ReadError::Overloaded { group, what },
            ReadError::Query { group, what: String::new() },
            ReadError::Faulted { group },
            ReadError::Stopped { group },
        ];
        assert_eq!(reads.map(|error| error.as_str()), READ_OUTCOMES[1..]);
    }
}
