//! Entry metrics: what is recorded for each batch, entry, slice and round of reads.
//!
//! Of the whole node. Recorders are looked up once, when the node is made: a lookup costs more than what it is for.

use std::time::Duration;

use metrics::{Counter, Histogram};
use polyraft_core::ports::state_machine::Response;
use polyraft_core::proposals::propose_batcher::{Cut, FlushReason};

use crate::metric_catalogue::Stage;

/// Where the metrics go.
pub(crate) struct EntryMetrics {
    /// Units that went to another node's leader.
    pub forwarded: Counter,
    read_rounds: Counter,
    read_duration: Histogram,
    batches: [Counter; FlushReason::ALL.len()],
    batch_bytes: Histogram,
    batch_commands: Histogram,
    batch_wait: Histogram,
    stages: [Histogram; STAGES.len()],
    applied_entries: Counter,
    applied_commands: Counter,
    rejected_commands: Counter,
    slice_duration: Histogram,
}

/// Those with a duration of their own; that of the first is a batch's wait.
const STAGES: [Stage; 4] = [Stage::Submitted, Stage::Persisted, Stage::Committed, Stage::Applied];

impl Default for EntryMetrics {
    fn default() -> Self {
        Self {
            forwarded: metrics::counter!("polyraft_proposals_forwarded_total"),
            read_rounds: metrics::counter!("polyraft_read_index_rounds_total"),
            read_duration: metrics::histogram!("polyraft_read_index_duration_seconds"),
            batches: FlushReason::ALL.map(
                |reason| metrics::counter!("polyraft_batches_total", "reason" => reason.as_str()),
            ),
            batch_bytes: metrics::histogram!("polyraft_batch_bytes"),
            batch_commands: metrics::histogram!("polyraft_batch_commands"),
            batch_wait: metrics::histogram!("polyraft_batch_wait_seconds"),
            stages: STAGES.map(|stage| {
                let stage = stage.as_str();
                metrics::histogram!("polyraft_proposal_stage_duration_seconds", "stage" => stage)
            }),
            applied_entries: metrics::counter!("polyraft_applied_entries_total"),
            applied_commands: metrics::counter!("polyraft_applied_commands_total"),
            rejected_commands: metrics::counter!("polyraft_rejected_commands_total"),
            slice_duration: metrics::histogram!("polyraft_apply_slice_duration_seconds"),
        }
    }
}

impl EntryMetrics {
    /// A batch was cut here.
    pub fn cut<W>(&self, cut: &Cut<W>) {
        let reason = FlushReason::ALL.iter().position(|reason| *reason == cut.reason);
        self.batches[reason.expect("all are listed")].increment(1);
        self.batch_bytes.record(cut.batch.len() as f64);
        self.batch_commands.record(cut.commands as f64);
        self.batch_wait.record(cut.waited);
    }

    /// A batch that was proposed here has reached `stage`, this long after the one before.
    pub fn reached(&self, stage: Stage, took: Duration) {
        if let Some(at) = STAGES.iter().position(|known| *known == stage) {
            self.stages[at].record(took);
        }
    }

    /// An entry was applied here, and its commands were answered so.
    pub fn applied(&self, responses: &[Response]) {
        let rejected = responses.iter().filter(|response| !response.is_accepted()).count();
        self.applied_commands.increment(responses.len() as u64);
        if rejected > 0 {
            self.rejected_commands.increment(rejected as u64);
        }
    }

    /// Records the read rounds that began, and how long the first confirmed read took.
    pub fn reads(&self, rounds: u64, took: Option<Duration>) {
        if rounds > 0 {
            self.read_rounds.increment(rounds);
        }
        if let Some(took) = took {
            self.read_duration.record(took);
        }
    }

    /// A slice of this many entries has ended.
    pub fn slice(&self, entries: u64, took: Duration) {
        self.applied_entries.increment(entries);
        self.slice_duration.record(took);
    }
}
