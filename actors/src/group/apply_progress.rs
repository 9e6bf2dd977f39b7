//! Apply progress: what an applier shows to others without waking them.
//!
//! ```text
//! Applier ─reach→ [applied] ←─at its next turn─ Group
//!            └ only if the group waits for it: Applied
//! ```
//!
//! Most applied entries change nothing for Raft, so they need no turn of the group. A group
//! and its applier share a thread, so neither misses what the other has just stored.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use polyraft_core::ids::LogIndex;

/// Of one life of a group.
#[derive(Debug, Default)]
pub struct ApplyProgress {
    applied: AtomicU64,
    is_awaited: AtomicBool,
    wants_flush: AtomicBool,
}

impl ApplyProgress {
    /// Everything up to `index` is applied. Returns whether the group waits to be told.
    pub(crate) fn reach(&self, index: LogIndex) -> bool {
        self.applied.store(index.get(), Relaxed);
        self.is_awaited.load(Relaxed)
    }

    /// The last applied index; zero until the state is open.
    pub(crate) fn applied(&self) -> LogIndex {
        LogIndex::new(self.applied.load(Relaxed))
    }

    pub(crate) fn set_awaited(&self, is_awaited: bool) {
        self.is_awaited.store(is_awaited, Relaxed);
    }

    /// Whether a `FlushTick` has anything to do.
    pub(crate) fn wants_flush(&self) -> bool {
        self.wants_flush.load(Relaxed)
    }

    pub(crate) fn set_wants_flush(&self, wants_flush: bool) {
        self.wants_flush.store(wants_flush, Relaxed);
    }
}
