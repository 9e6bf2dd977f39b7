//! Caller check: fences this node if its [callers](crate::directory::callers) show that it is stale.
//!
//! ```text
//! "you are an older copy", or "given up" ───────────────→ the node is fenced
//! an unknown node with groups dials ─this node is blank─→ it joins that cluster (`bootstrap`)
//!                                   ├it has seen a later state→ this is a copy from before it came: the node is fenced
//!                                   └it has bootstrapped one─→ there are two of one name: the node is fenced
//! ```
//!
//! One forgotten node of an earlier cluster must not stop a new one. So the callers have to be as many as this node's own
//! peers: with fewer, their cluster has no majority. A caller that knows no directory of this node may be a new member of
//! this node's own cluster. It counts only once this node would have learnt of it.

use std::collections::BTreeSet;

use polyraft_core::cluster::bootstrap::LISTEN;
use polyraft_core::cluster::fence::NodeFence;
use polyraft_core::ids::NodeId;
use polyraft_core::ports::Contact;
use tokio::time::Instant;

use crate::control::registry_client;
use crate::directory::callers::{Callers, Heard};
use crate::node::node_parts::NodeParts;

/// Fences the node if what it has heard says so.
pub(crate) fn judge(parts: &NodeParts) {
    let callers = &parts.directory.callers;
    let knows_later = callers.heard().knows_later;
    // Judged once: the node that has said so may return with another directory.
    let has_given_up = callers.heard().has_given_up.take();
    let older = knows_later.map(|by| NodeFence::OlderCopy { by });
    // Two sides may have recovered, each without the other. Both go on, and never mix.
    let has_given_up = has_given_up.filter(|by| !parts.given_up_nodes().contains(by));
    let given_up = has_given_up.map(|by| NodeFence::GivenUp { by });
    if let Some(fence) = given_up.or(older).or_else(|| by_unknown(parts, callers)) {
        parts.fence_node(fence);
    }
}

fn by_unknown(parts: &NodeParts, callers: &Callers) -> Option<NodeFence> {
    if callers.heard().unknown.is_empty() {
        return None;
    }
    let ((known, members), is_in_touch) = (own_cluster(parts)?, is_in_touch(parts));
    let Heard { unknown, know_later, in_touch_since, .. } = &mut *callers.heard();
    unknown.retain(|node, knows| !known.contains(node) && *knows != Some(parts.data));
    let are_enough = |count: usize| count > 0 && count + 1 >= members;
    if let Some(by) = know_later.first().filter(|_| are_enough(know_later.len())) {
        return Some(NodeFence::OlderCopy { by: *by });
    }
    let since = in_touch_since.take().unwrap_or_else(Instant::now);
    *in_touch_since = (is_in_touch && are_enough(unknown.len())).then_some(since);
    let is_sure = members == 1
        || are_enough(unknown.values().flatten().count())
        || in_touch_since.is_some_and(|since| since.elapsed() >= LISTEN);
    unknown.keys().next().filter(|_| is_sure).map(|by| NodeFence::FoundedBeside { by: *by })
}

/// Whether this node learns of new members of its cluster: from the registry, or from the peer that has bootstrapped
/// one.
fn is_in_touch(parts: &NodeParts) -> bool {
    let is_connected = |peer| parts.transport.contact(peer) == Contact::Connected;
    match registry_client::is_in_reach(parts) {
        true => parts.registry_view().age().is_some_and(|age| age < LISTEN / 2),
        false => parts.peers().into_iter().all(is_connected),
    }
}

/// Every node that was ever part of this node's cluster, and how many are now; `None` while it cannot say.
fn own_cluster(parts: &NodeParts) -> Option<(BTreeSet<NodeId>, usize)> {
    let listed = parts.listed.iter().map(|peer| peer.node);
    if !registry_client::is_in_reach(parts) {
        return Some((listed.collect(), parts.listed.len()));
    }
    let registry = parts.registry_view().confirmed()?;
    // Bootstrap nodes have data before the registry knows it.
    let nodes = registry.nodes().values();
    let members = nodes.filter(|node| node.data != 0 || !node.has_registered).count();
    Some((registry.nodes().keys().copied().chain(listed).collect(), members))
}
