//! Other copies: the proof that the cluster does not need a data directory of this node.
//!
//! ```text
//! a confirmed registry has the present directory → two other voters of each group read all their data → they still serve
//! ```

use std::sync::Arc;

use polyraft_core::cluster::cluster_map::ClusterMap;
use polyraft_core::ids::{GroupId, NodeId};

use crate::control::maintenance::{Outcome, Refused, Unavailable};
use crate::control::scrub::verify_replica;
use crate::control::survey::survey;
use crate::node::node_parts::NodeParts;

/// Sound copies that each group needs on other nodes.
const COPIES: usize = 2;

/// Verifies two other copies of each group that votes on this node, or is to. `earlier` is the map in the earlier directory.
///
/// # Errors
/// Why that directory may still be needed.
///
/// # Cancellation
/// Dropping the future is safe.
pub async fn verify(parts: &Arc<NodeParts>, earlier: &ClusterMap) -> Outcome<()> {
    let copies = choose(parts, earlier).await?;
    for &(group, node) in &copies {
        verify_replica(parts, node, group)
            .await
            .map_err(|why| why.about(format!("group {group}")))?;
    }
    // That may have taken hours.
    choose(parts, earlier).await.map(drop)
}

/// Verifies one other copy of each group that votes on this node. Its bad blocks are repaired on the way, also from this node.
///
/// # Errors
/// Why this node's present directory may still be needed.
///
/// # Cancellation
/// Dropping the future is safe.
pub async fn verify_before_leaving(parts: &Arc<NodeParts>) -> Outcome<()> {
    for (id, group) in survey(parts).await.groups {
        let mut verified = match group.voters.contains(&parts.node) {
            true => Err(Unavailable("it has no other live voter".into())),
            false => Ok(()),
        };
        for node in group.live.iter().filter(|node| **node != parts.node) {
            if verified.is_err() {
                verified = verify_replica(parts, *node, id).await;
            }
        }
        verified.map_err(|why| why.about(format!("group {id}")))?;
    }
    Ok(())
}

async fn choose(parts: &Arc<NodeParts>, earlier: &ClusterMap) -> Outcome<Vec<(GroupId, NodeId)>> {
    let health = survey(parts).await;
    let Some(registry) = health.registry.as_ref().filter(|_| health.is_confirmed) else {
        return Err(Unavailable("no quorum of the registry answers".into()));
    };
    let has = |node: &NodeId, data: u64| {
        data != 0 && registry.nodes().get(node).is_some_and(|record| record.data == data)
    };
    if !has(&parts.node, parts.data) {
        return Err(Unavailable("the cluster has not taken this node back".into()));
    }
    if !earlier.nodes.iter().any(|(node, mapped)| has(node, mapped.data)) {
        return Err(Refused("it may be the data of another cluster".into()));
    }
    if registry.given_up().any(|(node, _)| node == parts.node) {
        return Err(Refused("it may have writes that a recovery has lost".into()));
    }
    let mut copies = Vec::new();
    for (id, group) in &health.groups {
        if group.voters.contains(&parts.node) || group.asked.contains(&parts.node) {
            let others = group.live.iter().filter(|node| **node != parts.node);
            if others.clone().count() < COPIES {
                return Err(Unavailable(format!("{:?} lacks two other live voters", group.name)));
            }
            copies.extend(others.take(COPIES).map(|node| (*id, *node)));
        }
    }
    Ok(copies)
}
