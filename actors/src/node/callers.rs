//! Callers: what other nodes have said about this one while no link came of it.
//!
//! ```text
//! "you are an older copy" ──────────────────────────────→ the node is fenced
//! an unknown node with groups dials ─this node is blank─→ it joins that cluster (`founder`)
//!                                   └it has founded one─→ there are two of one name: the node is fenced
//! ```
//!
//! One forgotten node of an earlier cluster must not stop a new one. So the callers have to be as many as this node's own
//! peers: with fewer, their cluster has no majority.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use polyraft_core::ids::NodeId;
use polyraft_core::membership::fence::NodeFence;
use polyraft_core::membership::peer_data::Caller;

use crate::node::node_parts::NodeParts;
use crate::node::registry_client;

/// Callers that are remembered.
pub(crate) const CALLERS_MAX: usize = 256;

/// What the transport has passed on.
#[derive(Debug, Default)]
pub struct Callers(Mutex<Heard>);

#[derive(Debug, Default, Clone)]
struct Heard {
    /// Nodes with groups that are no peers, each with the data that it knows this node by.
    unknown: BTreeMap<NodeId, Option<u64>>,
    /// A peer that has met a later state of this node's data.
    knows_later: Option<NodeId>,
}

impl Callers {
    fn heard(&self) -> MutexGuard<'_, Heard> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A node with groups has dialled this one, which has groups too.
    pub(crate) fn called(&self, caller: &Caller) {
        let unknown = &mut self.heard().unknown;
        if unknown.len() < CALLERS_MAX {
            unknown.insert(caller.node, caller.knows);
        }
    }

    /// `peer` has met a later state of this node's data.
    pub(crate) fn knows_later(&self, peer: NodeId) {
        self.heard().knows_later.get_or_insert(peer);
    }
}

/// Fences the node if what it has heard says so.
pub(crate) fn judge(parts: &NodeParts) {
    let Heard { unknown, knows_later } = parts.directory.callers.heard().clone();
    if let Some(by) = knows_later {
        return parts.fence_node(NodeFence::OlderCopy { by });
    }
    if unknown.is_empty() {
        return;
    }
    let Some((known, members)) = own_cluster(parts) else { return };
    let is_foreign =
        |node: &NodeId, knows: &Option<u64>| !known.contains(node) && *knows != Some(parts.data);
    let mut heard = parts.directory.callers.heard();
    heard.unknown.retain(|node, knows| is_foreign(node, knows));
    let by = heard.unknown.keys().next().copied().filter(|_| heard.unknown.len() + 1 >= members);
    drop(heard);
    if let Some(by) = by {
        parts.fence_node(NodeFence::FoundedBeside { by });
    }
}

/// Every node that was ever part of this node's cluster, and how many are now; `None` while it cannot say.
fn own_cluster(parts: &NodeParts) -> Option<(BTreeSet<NodeId>, usize)> {
    let listed = parts.listed.iter().map(|peer| peer.node);
    if !registry_client::is_in_reach(parts) {
        return Some((listed.collect(), parts.listed.len()));
    }
    let registry = parts.registry_view().confirmed()?;
    let members = registry.nodes().values().filter(|node| node.data != 0).count();
    Some((registry.nodes().keys().copied().chain(listed).collect(), members))
}
