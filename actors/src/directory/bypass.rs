//! Bypass: whether a replica that runs is left out when this node serves its callers.

use std::fmt;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use polyraft_core::ids::LogIndex;

use super::route_table::RemoteGroup;
use super::{Directory, GroupCell};

/// Why other replicas serve the callers of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bypass {
    /// It applies nothing, although another replica does.
    Stuck = 1,
    /// A disk of its node is stalled.
    DiskStalled,
    /// It takes no entries, to save its disk.
    NoSpace,
}

/// The bypass of one replica, if any.
#[derive(Default)]
pub struct BypassSlot {
    cause: AtomicU8,
    seen: AtomicU64,
    /// To the other members, in a cluster without a registry. They never change there.
    route: OnceLock<Arc<RemoteGroup>>,
}

impl BypassSlot {
    /// `None` while the replica serves.
    pub fn get(&self) -> Option<Bypass> {
        let raw = self.cause.load(Relaxed);
        [Bypass::Stuck, Bypass::DiskStalled, Bypass::NoSpace]
            .into_iter()
            .find(|it| *it as u8 == raw)
    }

    /// The last entry that callers have seen elsewhere. The replica may lack it yet when it serves again.
    pub(crate) fn seen(&self) -> LogIndex {
        LogIndex::new(self.seen.load(Relaxed))
    }

    pub(crate) fn note_seen(&self, index: LogIndex) {
        self.seen.fetch_max(index.get(), Relaxed);
    }

    pub(crate) fn set(&self, bypass: Option<Bypass>) {
        self.cause.store(bypass.map_or(0, |it| it as u8), Relaxed);
    }
}

impl Directory {
    /// The route that a bypassed replica's callers take. It remembers the last entry that they have seen.
    pub(crate) fn route_around(&self, cell: &GroupCell) -> Arc<RemoteGroup> {
        let beside = || Arc::new(RemoteGroup::beside(cell.status()));
        self.elsewhere
            .group(cell.group)
            .unwrap_or_else(|| cell.bypass.route.get_or_init(beside).clone())
    }
}

impl fmt::Display for Bypass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Stuck => "it applies nothing, although another replica does",
            Self::DiskStalled => "its disk is stalled or full",
            Self::NoSpace => "it takes no entries, as its disk is nearly full",
        })
    }
}
