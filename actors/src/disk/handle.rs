//! Disk handle: the state of a node's stores that outlives the log writer and the state flusher.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use crate::disk::lent_log::LogLender;
use crate::disk::panic_limit::PanicLimit;

/// Shared by the actors of one node.
#[derive(Default)]
pub(crate) struct DiskHandle {
    /// Keeps the open journal between two log writers.
    pub log: Arc<LogLender>,
    /// Whether a flush waits for room.
    pub is_state_full: Arc<AtomicBool>,
    /// Counts the panics of the state store.
    pub(super) state_panics: Arc<PanicLimit>,
    /// Why a store failed, once one has.
    pub failure: OnceLock<String>,
}
