//! Store kind: which of a node's stores, and what both count alike.

use polyraft_core::ports::StorageError;

/// Which of a node's two stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StoreKind {
    /// The journal of every group's log.
    Log,
    /// The state machines' state.
    State,
}

impl StoreKind {
    /// Its name in metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::State => "state",
        }
    }
}

/// Counts damaged data that was met.
pub(crate) fn note_damage(store: StoreKind, error: &StorageError) {
    if error.is_damage() {
        count_damage(store, 1);
    }
}

/// Counts damaged data that was met `times` times.
pub(crate) fn count_damage(store: StoreKind, times: usize) {
    metrics::counter!("polyraft_checksum_failures_total", "store" => store.as_str())
        .increment(times as u64);
}

/// Whether a store has failed for good.
pub(crate) fn record_failed(store: StoreKind, failed: bool) {
    metrics::gauge!("polyraft_storage_failed", "store" => store.as_str())
        .set(f64::from(u8::from(failed)));
}
