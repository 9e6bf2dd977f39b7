//! Lone start: a node that has met no majority of the nodes since its start serves no group of which it is the only voter.
//!
//! Only a peer can tell it that its data is an older copy, or that the cluster has removed it. One peer is not enough: two removed nodes accept each other.
//!
//! Promise: the wait ends once most nodes accept this one, with a registry that a quorum confirms, or at an operator's word.
//! Not here: how callers wait ([`crate::directory::router`]).

use std::sync::atomic::Ordering::Relaxed;

use polyraft_core::ids::NodeId;
use polyraft_core::mutation::Mutation;
use polyraft_core::ports::Contact;

use crate::node::node_parts::NodeParts;

/// What the log and the node's readiness say meanwhile.
pub(crate) const REASON: &str = "most nodes have not answered since the start, so the groups whose only voter is here do not serve: \
    start more nodes, or create the file `serve-alone` in the data directory";

/// Has such groups wait, unless the cluster has answered already.
pub fn begin(parts: &NodeParts) {
    if !has_met_cluster(parts) && !Mutation::LoneStartServes.is_on() {
        tracing::warn!("{REASON}");
        parts.directory.has_met_no_majority.store(true, Relaxed);
    }
}

/// Whether they wait.
pub fn is_waiting(parts: &NodeParts) -> bool {
    parts.directory.has_met_no_majority.load(Relaxed)
}

/// Lets them serve.
pub fn end(parts: &NodeParts) {
    if parts.directory.has_met_no_majority.swap(false, Relaxed) {
        tracing::info!("the groups whose only voter is here wait no longer");
    }
}

/// Ends the wait if the cluster has answered.
pub(crate) fn review(parts: &NodeParts) {
    if is_waiting(parts) && has_met_cluster(parts) {
        end(parts);
    }
}

fn has_met_cluster(parts: &NodeParts) -> bool {
    let is_connected = |peer: &&NodeId| parts.transport.contact(**peer) == Contact::Connected;
    let peers = parts.peers();
    let is_majority = 2 * (peers.iter().filter(is_connected).count() + 1) > peers.len() + 1;
    is_majority || parts.registry_view().confirmed().is_some()
}
