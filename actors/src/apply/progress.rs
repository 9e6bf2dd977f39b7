//! Apply progress: what a group's state machine shows to others without waking them.
//!
//! ```text
//! worker ─reach→ [applied] ←─at its next turn─ Group
//!           └ only if the group waits for it: Applied
//! ```
//!
//! Most applied entries change nothing for Raft, so they need no turn of the group. Each side stores first and loads
//! then, so that at least one of them sees the other.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};

use polyraft_core::ids::LogIndex;

/// Of one incarnation of a group.
#[derive(Debug, Default)]
pub struct ApplyProgress {
    applied: AtomicU64,
    is_awaited: AtomicBool,
    wants_flush: AtomicBool,
}

impl ApplyProgress {
    /// Everything up to `index` is applied. Returns whether the group waits to be told.
    pub(crate) fn reach(&self, index: LogIndex) -> bool {
        self.applied.store(index.get(), SeqCst);
        self.is_awaited.load(SeqCst)
    }

    /// The last applied index; zero until the state is open.
    pub(crate) fn applied(&self) -> LogIndex {
        LogIndex::new(self.applied.load(SeqCst))
    }

    /// Says whether the group waits for more than `known`. Returns whether it does, and has missed that already.
    pub(crate) fn set_awaited(&self, is_awaited: bool, known: LogIndex) -> bool {
        if self.is_awaited.load(Relaxed) != is_awaited {
            self.is_awaited.store(is_awaited, SeqCst);
        }
        is_awaited && self.applied() > known
    }

    /// Whether a `FlushTick` has anything to do.
    pub(crate) fn wants_flush(&self) -> bool {
        self.wants_flush.load(Relaxed)
    }

    pub(crate) fn set_wants_flush(&self, wants_flush: bool) {
        self.wants_flush.store(wants_flush, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_comes_second_sees_the_other() {
        let (progress, [one, two]) = (ApplyProgress::default(), [1, 2].map(LogIndex::new));
        assert!(!progress.reach(one));
        assert!(progress.set_awaited(true, LogIndex::ZERO), "the group has missed entry 1");
        assert!(!progress.set_awaited(true, one));
        assert!(progress.reach(two), "the group is told of entry 2");
    }
}
