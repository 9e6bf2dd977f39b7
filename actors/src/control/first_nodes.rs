//! First nodes: which nodes of the configuration bootstrap the registry, and when they may count on it.
//!
//! Promise: a new cluster that asks for a registry is not ready while one disk has the only copy of that.
//! Not here: the steps of that bootstrap (`registry_client`).

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

use polyraft_core::cluster::registry::{FIRST_REPLICA, REGISTRY_GROUP, Registry};
use polyraft_core::ids::NodeId;
use polyraft_core::ports::PeerAddress;
use polyraft_core::status::GroupStatus;

use crate::node::node_parts::NodeParts;

/// The nodes that an operator has left out of the bootstrap, and that have not been added since.
pub(crate) fn left_out(parts: &NodeParts) -> BTreeSet<NodeId> {
    let mut nodes = parts.founder.as_ref().map(|it| it.agreement().without).unwrap_or_default();
    let is_added = |node: &NodeId| {
        parts.registry_view().newest().is_some_and(|it| it.nodes().contains_key(node))
    };
    nodes.retain(|node| !is_added(node));
    nodes
}

/// The nodes of the configuration that are not [left out](left_out).
pub(crate) fn all(parts: &NodeParts) -> impl Iterator<Item = &PeerAddress> {
    let left_out = left_out(parts);
    parts.listed.iter().filter(move |peer| !left_out.contains(&peer.node))
}

/// Those of them whose data is not known to be lost.
pub(crate) fn with_data(parts: &NodeParts) -> impl Iterator<Item = NodeId> {
    let given_up = parts.register.given_up().into_iter().map(|(node, _)| node);
    let lost: BTreeSet<_> =
        parts.lost_data().iter().map(|lost| lost.peer).chain(given_up).collect();
    all(parts).map(|peer| peer.node).filter(move |node| !lost.contains(node))
}

/// The node that is to bootstrap the registry.
pub(crate) fn initiator(parts: &NodeParts) -> NodeId {
    with_data(parts).min().unwrap_or(parts.node)
}

/// Whether this node has just bootstrapped a cluster whose registry lacks its voters. Once it has had them, this stays false.
pub fn await_registry(parts: &NodeParts) -> bool {
    let cluster = &parts.slots.cluster;
    let Some(bootstrapper) = parts.founder.as_ref().filter(|it| it.was_blank) else { return false };
    if !cluster.is_registry_wanted.load(Relaxed) || cluster.had_registry_voters.load(Relaxed) {
        return false;
    }
    if has_registry_voters(parts) {
        cluster.had_registry_voters.store(true, Relaxed);
        return false;
    }
    // A node that joins waits for its own replica instead.
    bootstrapper.agreement().founders.len() > 1
        || all(parts).count() > 1 && initiator(parts) == parts.node
}

fn has_registry_voters(parts: &NodeParts) -> bool {
    // Until a follower has left the joint configuration, every election needs the first node.
    let has_grown = |status: &GroupStatus| {
        status.replica != FIRST_REPLICA
            && status.configuration.voters.len() > 1
            && status.configuration.voters_outgoing.is_empty()
    };
    // No replica is planned before all nodes have registered.
    let is_settled = |registry: &Registry| {
        registry.unregistered().is_none()
            && registry.groups().get(&REGISTRY_GROUP).is_some_and(|it| it.is_settled)
    };
    parts.directory.group(REGISTRY_GROUP).is_some_and(|cell| cell.with_status(has_grown))
        || parts.registry_view().confirmed().as_deref().is_some_and(is_settled)
}
