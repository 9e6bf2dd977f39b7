//! Survey: asks every connected node what it has, and the registry where that should be.
//!
//! ```text
//! Survey ═link═→ each peer's Reconciler ─Inventory→ ┐
//! the registry: confirmed, or as it was last ────┴→ ClusterHealth
//! ```
//!
//! Promise: it ends within [`SURVEY_MAX`], with or without a quorum.
//! Not here: what follows from the answers ([`polyraft_core::cluster::health`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use polyraft_core::cluster::cluster_version::{NEWEST, WITH_CHECKS, WITH_DIGESTS};
use polyraft_core::cluster::health::{ClusterHealth, HeldReplica, Inventory, Survey};
use polyraft_core::cluster::registry::{REGISTRY_GROUP, REGISTRY_NAME};
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::ports::Contact;
use polyraft_core::wire::registry_wire::RegistryBody;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::control::registry_client;
use crate::disk::log_writer_progress::STALL_MAX;
use crate::node::node_parts::NodeParts;

/// Longest that a survey takes.
pub const SURVEY_MAX: Duration = Duration::from_millis(2_500);
/// Longest wait for a peer, and for a quorum of the registry.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(2);
/// Longest that a transfer of leadership waits for its target's inventory.
const TARGET_MAX: Duration = Duration::from_millis(500);

/// The cluster as this node sees it now.
///
/// # Cancellation
/// Dropping the future is safe.
pub async fn survey(parts: &Arc<NodeParts>) -> ClusterHealth {
    let (versions, mut asked) = (versions(parts), JoinSet::new());
    let can_answer = versions.iter().filter(|(_, version)| **version >= Some(WITH_CHECKS));
    for peer in can_answer.map(|(peer, _)| *peer).filter(|peer| *peer != parts.node) {
        let parts = parts.clone();
        asked.spawn(async move { Some((peer, inventory_of(&parts, peer, ANSWER_MAX).await?)) });
    }
    let has_registry = registry_client::is_in_reach(parts);
    let is_confirmed = has_registry && refresh(parts).await;
    let own = (parts.node, inventory(parts));
    let groups = parts.directory.groups().into_iter();
    let names = groups.map(|(group, cell)| (group, cell.with_status(|status| status.name.clone())));
    let mapped = parts.cluster.map();
    let known = mapped.nodes.keys().copied().chain(parts.peers()).chain([parts.node]);
    ClusterHealth::from(Survey {
        node: parts.node,
        has_joined: registry_client::knows_cluster(parts) && parts.fencing.of_node().is_none(),
        registry: parts.registry_view().newest(),
        is_confirmed,
        age: parts.registry_view().age(),
        known: known.collect(),
        versions,
        new_disks: parts.new_disks().iter().map(|lost| lost.peer).collect(),
        names: names.chain(has_registry.then(|| (REGISTRY_GROUP, REGISTRY_NAME.into()))).collect(),
        inventories: asked.join_all().await.into_iter().flatten().chain([own]).collect(),
    })
}

/// Why leadership is transferred.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Transfer {
    /// The leader has to go.
    Needed,
    /// Another node is preferred.
    Preferred,
}

/// Drops the transfers of leadership whose target says that its replica does not serve. A witness is in sync, but ignores a
/// transfer, and writes stall meanwhile. A preferred leader must have no damage either, or it would only hand over again.
pub(super) async fn to_fit_targets(
    parts: &NodeParts,
    mut transfers: Vec<(GroupId, NodeId)>,
    why: Transfer,
) -> Vec<(GroupId, NodeId)> {
    if parts.cluster_version() < WITH_DIGESTS {
        return transfers;
    }
    let is_preferred = why == Transfer::Preferred;
    // Only a replica that its group needs for a quorum stays a witness.
    let may_be_witness = |group, to| !parts.directory.leaders.has_quorum_without(group, to);
    let may_be_stuck = |to| !parts.directory.fitness.conditions().keeps_up(to);
    let asked = transfers
        .iter()
        .filter(|(group, to)| is_preferred || may_be_witness(*group, *to) || may_be_stuck(*to));
    for peer in BTreeSet::from_iter(asked.map(|(_, to)| *to)) {
        if let Some(held) = inventory_of(parts, peer, TARGET_MAX).await {
            let is_fit = |group: &GroupId| {
                held.replicas.get(group).is_none_or(|it| it.serves)
                    && !(is_preferred && held.damaged.contains(group))
            };
            transfers.retain(|(group, to)| *to != peer || is_fit(group));
        }
    }
    transfers
}

/// What a peer has, if it says so within `wait_max`.
pub(super) async fn inventory_of(
    parts: &NodeParts,
    peer: NodeId,
    wait_max: Duration,
) -> Option<Inventory> {
    match registry_client::call(parts, peer, RegistryBody::Survey, wait_max).await? {
        RegistryBody::Inventory(held) => Some(held),
        _ => None,
    }
}

/// Brings this node's view of the registry up to date. Returns whether a quorum has confirmed it.
async fn refresh(parts: &NodeParts) -> bool {
    if let Ok(Ok(registry)) = timeout(ANSWER_MAX, registry_client::follow(parts)).await {
        return registry.revision() > 0;
    }
    let _ = timeout(SURVEY_MAX - ANSWER_MAX, registry_client::follow_own(parts)).await;
    false
}

/// This node and the connected ones, each with the cluster version that it supports, once it has said.
pub(crate) fn versions(parts: &NodeParts) -> BTreeMap<NodeId, Option<u32>> {
    let announced = parts.directory.beats.versions();
    let peers = parts.peers().into_iter().filter_map(|peer| match parts.transport.contact(peer) {
        Contact::Connected => Some((peer, announced.get(&peer).copied())),
        Contact::Older => Some((peer, Some(0))),
        _ => None,
    });
    peers.chain([(parts.node, Some(NEWEST))]).collect()
}

/// The nodes that support this build's cluster version, as far as this node can tell now.
pub fn upgraded(parts: &NodeParts) -> BTreeSet<NodeId> {
    let heard = parts.directory.beats.heard_on_link().clone();
    let is_current = |node: &NodeId| *node == parts.node || heard.contains(node);
    let versions = versions(parts).into_iter().filter(|(node, _)| is_current(node));
    versions.filter(|(_, version)| *version >= Some(NEWEST)).map(|(node, _)| node).collect()
}

/// What this node has.
pub(crate) fn inventory(parts: &NodeParts) -> Inventory {
    let stored = parts.directory.groups().into_iter().filter(|(_, cell)| cell.is_stored());
    // A replica that cannot persist or apply is healthy and follows the commit index, but is no lasting help to a quorum.
    let persists = !parts.log_progress.is_full() && parts.log_stall(parts.clock.now()) < STALL_MAX;
    let held = stored.map(|(group, cell)| {
        let held = cell.with_status(|status| HeldReplica::from(status));
        let serves = held.serves && persists && cell.bypass.get().is_none();
        (group, HeldReplica { serves, ..held })
    });
    let fixed = parts.directory.groups().into_iter().filter(|(_, it)| !it.supports_snapshots());
    let mut damaged = parts.fencing.unverified();
    let mut bad_blocks = damaged.len() + usize::from(parts.store_damage().flaw().is_some());
    for (group, cell) in parts.directory.damaged() {
        let known = cell.bad_blocks().len() + usize::from(cell.tolerated().is_some());
        let known = known.max(usize::from(cell.is_damaged()));
        // An unverified replica is counted once already.
        bad_blocks += if damaged.insert(group) { known } else { known.saturating_sub(1) };
    }
    Inventory {
        connected: versions(parts).into_keys().filter(|node| *node != parts.node).collect(),
        would_bootstrap: parts.would_bootstrap,
        replicas: held.collect(),
        fixed: fixed.map(|(group, _)| group).collect(),
        bad_blocks: bad_blocks as u64,
        damaged,
    }
}
