//! Commit metrics: what the log writer records for each commit. Recorders are looked up once.

use std::time::Duration;

use metrics::{Counter, Gauge, Histogram};
use polyraft_core::ports::{CommitStats, LogStats};

/// Where the metrics go.
pub(super) struct CommitMetrics {
    queue_appends: Gauge,
    journal_bytes: Gauge,
    duration: Histogram,
    sync_duration: Histogram,
    appends: Histogram,
    bytes: Counter,
    entries: Counter,
}

impl CommitMetrics {
    pub fn new() -> Self {
        Self {
            queue_appends: metrics::gauge!("polyraft_log_queue_appends"),
            journal_bytes: metrics::gauge!("polyraft_journal_bytes"),
            duration: metrics::histogram!("polyraft_log_commit_duration_seconds"),
            sync_duration: metrics::histogram!("polyraft_log_sync_duration_seconds"),
            appends: metrics::histogram!("polyraft_log_commit_appends"),
            bytes: metrics::counter!("polyraft_log_commit_bytes_total"),
            entries: metrics::counter!("polyraft_log_commit_entries_total"),
        }
    }

    /// So many appends are not durable yet.
    pub fn queued(&self, appends: usize) {
        self.queue_appends.set(appends as f64);
    }

    pub fn stored(&self, stats: LogStats) {
        self.journal_bytes.set(stats.bytes as f64);
    }

    pub fn committed(&self, stats: CommitStats, took: Duration, appends: usize) {
        self.duration.record(took);
        self.sync_duration.record(stats.sync);
        self.appends.record(appends as f64);
        self.bytes.increment(stats.bytes);
        self.entries.increment(stats.entries);
    }
}
