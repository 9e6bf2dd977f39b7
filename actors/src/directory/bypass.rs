//! Bypass: whether a replica that runs is left out when this node serves its callers.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering::Relaxed};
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
    /// Its actor hangs, or does not answer its leader although their nodes reach each other.
    Silent,
    /// Entries or calls hardly pass between it and its leader.
    SlowLink,
    /// Its batcher hangs, or the actor of a group's only voter.
    NoProposals,
}

/// The bypass of one replica, if any.
#[derive(Default)]
pub struct BypassSlot {
    cause: AtomicU8,
    seen: AtomicU64,
    lacks_too_much: AtomicBool,
    is_measured: AtomicBool,
    /// To the other members, in a cluster without a registry. They never change there.
    route: OnceLock<Arc<RemoteGroup>>,
}

impl BypassSlot {
    /// `None` while the replica serves.
    pub fn get(&self) -> Option<Bypass> {
        use Bypass::*;
        let raw = self.cause.load(Relaxed);
        [Stuck, DiskStalled, NoSpace, Silent, SlowLink, NoProposals]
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

    /// Whether it takes no entries, and those that it lacks would fill the disk.
    pub(crate) fn is_too_far_behind(&self) -> bool {
        self.get() == Some(Bypass::NoSpace) && self.lacks_too_much.load(Relaxed)
    }

    pub(crate) fn set_too_far_behind(&self, is_so: bool) {
        self.lacks_too_much.store(is_so, Relaxed);
        self.is_measured.store(true, Relaxed);
    }

    /// Whether that was set since the node has started.
    pub(crate) fn is_measured(&self) -> bool {
        self.is_measured.load(Relaxed)
    }

    pub(crate) fn set(&self, bypass: Option<Bypass>) {
        self.lacks_too_much.fetch_and(bypass == Some(Bypass::NoSpace), Relaxed);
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

impl Bypass {
    /// Whether the replica itself is the cause, and not its node's disk or link.
    pub(crate) fn is_stuck(self) -> bool {
        matches!(self, Self::Stuck | Self::Silent | Self::NoProposals)
    }
}

impl fmt::Display for Bypass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Stuck => "it applies nothing, although another replica does",
            Self::Silent => "it does not answer the other replicas",
            Self::NoProposals => "it takes no proposals, as one of its actors hangs",
            Self::SlowLink => "the link to its leader is slow or broken",
            Self::DiskStalled => "its disk is stalled or full",
            Self::NoSpace => "it takes no entries, as its disk is nearly full",
        })
    }
}
