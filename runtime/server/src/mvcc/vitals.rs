//! Figures of a keyspace that its node reads without asking the group.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};

use super::leases::Leases;

/// The leases, the size and the history of one keyspace.
#[derive(Debug, Default)]
pub struct Vitals {
    /// Its leases.
    pub leases: Leases,
    bytes: AtomicU64,
    revision: AtomicI64,
    compacted: AtomicI64,
    has_garbage: AtomicBool,
}

impl Vitals {
    /// Its size in bytes, history included, as far as this replica has applied.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// The oldest revision that can be read, and the newest.
    pub(crate) fn history(&self) -> (i64, i64) {
        (self.compacted.load(Relaxed).max(1), self.revision.load(Relaxed))
    }

    /// Whether compacted versions are left to free.
    pub(crate) fn has_garbage(&self) -> bool {
        self.has_garbage.load(Relaxed)
    }

    pub(super) fn tell(&self, bytes: u64, (compacted, revision): (i64, i64), has_garbage: bool) {
        self.bytes.store(bytes, Relaxed);
        self.compacted.store(compacted, Relaxed);
        self.revision.store(revision, Relaxed);
        self.has_garbage.store(has_garbage, Relaxed);
    }
}
