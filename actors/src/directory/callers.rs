//! Callers: what other nodes have said about this one while no link came of it.
//!
//! Not here: what follows from it (`control::caller_check`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use polyraft_core::ids::NodeId;
use polyraft_core::ports::Caller;
use tokio::time::Instant;

/// Callers that are remembered.
pub(crate) const CALLERS_MAX: usize = 256;

/// What the transport has passed on.
#[derive(Debug, Default)]
pub struct Callers(Mutex<Heard>);

#[derive(Debug, Default)]
pub(crate) struct Heard {
    /// Nodes with groups that are no peers, each with the data that it knows this node by.
    pub unknown: BTreeMap<NodeId, Option<u64>>,
    /// Those of them that have met a later state of this node's data.
    pub know_later: BTreeSet<NodeId>,
    /// A peer that has.
    pub knows_later: Option<NodeId>,
    /// A peer that says that a recovery has given this node's data up.
    pub has_given_up: Option<NodeId>,
    /// Since when there have been enough unknown nodes, with this node in touch with its own cluster.
    pub in_touch_since: Option<Instant>,
}

impl Callers {
    pub(crate) fn heard(&self) -> MutexGuard<'_, Heard> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A node with groups has dialled this one, which has groups too.
    pub(crate) fn called(&self, caller: &Caller) {
        let Heard { unknown, know_later, .. } = &mut *self.heard();
        if unknown.len() < CALLERS_MAX && know_later.len() < CALLERS_MAX {
            unknown.insert(caller.node, caller.knows);
            know_later.extend(caller.knows_later.then_some(caller.node));
        }
    }

    /// `peer` has seen a later state of this node's data.
    pub(crate) fn knows_later(&self, peer: NodeId) {
        self.heard().knows_later.get_or_insert(peer);
    }
}
