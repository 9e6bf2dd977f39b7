//! Metrics of a keyspace that its node reads without asking the group.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};

use super::leases::Leases;
use crate::messages::keyspace::Space;

/// Whom the keyspaces of a node ask for its room, once it runs and for as long as it does.
pub(crate) type SpaceNow = OnceLock<Weak<dyn Fn() -> Space + Send + Sync>>;

/// The leases, the size and the history of one keyspace.
#[derive(Debug, Default)]
pub struct Vitals {
    /// Its leases.
    pub leases: Leases,
    bytes: AtomicU64,
    revision: AtomicI64,
    compacted: AtomicI64,
    has_garbage: AtomicBool,
    space: Arc<SpaceNow>,
}

impl Vitals {
    pub(crate) fn on(space: Arc<SpaceNow>) -> Self {
        Self { space, ..Self::default() }
    }

    /// The room of its node. No command may depend on it.
    pub(super) fn space(&self) -> Option<Space> {
        Some(self.space.get()?.upgrade()?())
    }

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
