//! Raising the cluster version: automatically up to the lowest hold, or past all holds at an operator's request.
//!
//! ```text
//! node heartbeats: the supported version, and `cluster.hold_version` ─every member supports it→ RaiseVersion → registry
//! ```
//!
//! Promise: one member's hold is enough. A raise needs a heartbeat of every member, and that heartbeat carries the hold.
//! Not here: what each version adds ([`polyraft_core::cluster::cluster_version`]).

use polyraft_core::cluster::cluster_version::NEWEST;
use polyraft_core::cluster::registry::{Command, Refusal, Registry};

use crate::control::survey;
use crate::node::node_parts::NodeParts;

/// The command that raises the version as far as the holds allow, if one is due.
pub(crate) fn automatic(parts: &NodeParts, registry: &Registry) -> Option<Command> {
    let is_older = (1..NEWEST).contains(&registry.version());
    is_older.then(|| to_at_least(parts, registry, registry.version() + 1).ok()).flatten()
}

/// The command that raises the version as far as the holds allow, for a caller that needs version `needed`.
///
/// # Errors
/// [`Refusal::VersionHeld`] if a node holds it below `needed`; [`Refusal::OlderNode`] if a member is down or not upgraded.
pub fn to_at_least(
    parts: &NodeParts,
    registry: &Registry,
    needed: u32,
) -> Result<Command, Refusal> {
    // Before the holds: a node whose first heartbeat arrives in between must not count without its hold.
    let upgraded = survey::upgraded(parts);
    match parts.version_holds().into_iter().min_by_key(|(_, version)| *version) {
        Some((node, version)) if version < needed => Err(Refusal::VersionHeld(node)),
        Some((_, version)) => registry.raise(version.min(NEWEST), upgraded),
        None => registry.raise(NEWEST, upgraded),
    }
}

/// Whether this node may store the formats of `version`, after which it cannot return to an earlier release.
///
/// Without a registry, [`NodeParts::cluster_version`] is not enough: it is high while no peer is known, and it counts the
/// last heartbeat of a peer that may have restarted since.
pub fn may_store(parts: &NodeParts, version: u32) -> bool {
    // Before the map: a node that joins learns of the registry before it gets groups.
    let has_groups = parts.register.has_groups();
    let map = parts.cluster.map();
    if map.has_registry() {
        return map.version >= version;
    }
    let peers = parts.peers();
    let knows_peers = has_groups && (parts.is_listed_alone || !peers.is_empty());
    // Before the holds, as in `to_at_least`.
    let upgraded = survey::upgraded(parts);
    knows_peers
        && peers.iter().all(|peer| upgraded.contains(peer))
        && parts.allowed_version() >= version
}

/// Takes this node out of service if the cluster has a version that this build does not know. Returns whether it has.
pub(crate) fn stop_if_unsupported(parts: &NodeParts, registry: &Registry) -> bool {
    let version = registry.version();
    if version > NEWEST {
        parts.storage_failed(format!(
            "the cluster has version {version}, and this release supports up to {NEWEST}: upgrade this node"
        ));
    }
    version > NEWEST
}
