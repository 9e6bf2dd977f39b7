//! Disk handle: the state of a node's stores that outlives the log writer and the state flusher.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use polyraft_core::time::Moment;

use crate::disk::lent_log::LogLender;
use crate::disk::panic_limit::PanicLimit;

/// Shared by the actors of one node.
#[derive(Default)]
pub(crate) struct DiskHandle {
    /// Keeps the open journal between two log writers.
    pub log: Arc<LogLender>,
    /// Whether a flush waits for room.
    pub is_state_full: Arc<AtomicBool>,
    /// How long the state flusher has been blocked, or without space.
    pub state_stall: StallTimer,
    /// How long the log writer has taken no messages, although its thread runs.
    pub log_writer_hang: StallTimer,
    /// Counts the panics of the state store.
    pub(super) state_panics: Arc<PanicLimit>,
    /// Why a store failed, once one has.
    pub failure: OnceLock<String>,
}

/// Since when something makes no progress.
#[derive(Default)]
pub(crate) struct StallTimer(Mutex<Option<Moment>>);

impl StallTimer {
    /// Starts it, unless it runs.
    pub fn begin(&self, now: Moment) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(now);
    }

    pub fn end(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Zero unless it runs.
    pub fn lasts(&self, now: Moment) -> Duration {
        let since = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        since.map_or(Duration::ZERO, |since| now.since(since))
    }
}
