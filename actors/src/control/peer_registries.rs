//! Peers' registries: while no quorum of the registry answers, this node reads the newest copy that it reaches.
//!
//! Its own replica gets no entries then. Proposals need their topics' latest minimums, and a recovery needs the latest topics. What any
//! node has read is committed. Peers with a replica are asked again and again, and so are all by a node that has
//! heard no quorum since its start. The others are asked until they have answered once.
//!
//! Promise: a peer has one open question at most, and a slow one delays no other.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use polyraft_core::cluster::cluster_version::WITH_SESSIONS;
use polyraft_core::cluster::registry::feed::{Position, Reader};
use polyraft_core::ids::NodeId;
use polyraft_core::wire::registry_wire::RegistryBody;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::control::maintenance::is_connected;
use crate::control::registry_client::{ANSWER_MAX, await_own, call, follow_own, read_own};
use crate::node::node_parts::NodeParts;

const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// A peer that has run this long has read the copies that it reaches.
const INFORMED_AFTER: Duration = Duration::from_secs(15);

/// Never ends.
pub(crate) async fn run(parts: Arc<NodeParts>) {
    let (mut questions, mut asked, mut answered) =
        (JoinSet::new(), BTreeSet::new(), BTreeSet::new());
    parts.directory.policies.note_heard([parts.node]);
    loop {
        sleep(ROUND_INTERVAL).await;
        while let Some(Ok((peer, has_answered))) = questions.try_join_next() {
            asked.remove(&peer);
            if has_answered {
                answered.insert(peer);
            }
        }
        if !parts.slots.cluster.is_registry_silent.load(Relaxed) {
            answered.clear();
            continue;
        }
        answered.retain(|peer| is_connected(&parts, *peer));
        let connected = parts.peers().into_iter().filter(|peer| is_connected(&parts, *peer));
        if parts.cluster_version() < WITH_SESSIONS {
            // They cannot be asked.
            parts.directory.policies.note_heard(connected);
            continue;
        }
        let map = parts.cluster.map();
        let is_unconfirmed = parts.registry_view().age().is_none();
        let is_due = |peer: &NodeId| {
            is_unconfirmed || !answered.contains(peer) || map.holders().any(|it| it == *peer)
        };
        for peer in connected.filter(is_due).filter(|peer| asked.insert(*peer)) {
            let parts = parts.clone();
            questions.spawn(async move { (peer, follow(&parts, peer).await) });
        }
    }
}

/// This node's answer to a peer: from its view, which may be newer than its replica, or else from that.
pub(crate) async fn answer(parts: &NodeParts, at: &Position) -> Option<Bytes> {
    await_own(parts).await;
    follow_own(parts).await;
    match parts.registry_view().answer(at) {
        Some(answer) => Some(answer),
        None => read_own(parts, at).await,
    }
}

/// Brings this node's view as far as a peer's. Returns whether the peer has answered.
pub(crate) async fn follow(parts: &NodeParts, peer: NodeId) -> bool {
    let view = parts.registry_view();
    let is_informed = parts.directory.beats.uptime(peer) >= INFORMED_AFTER;
    let mut reader = Reader::new(view.newest().map_or(0, |known| known.revision()));
    while let Some(position) = reader.position() {
        let question = RegistryBody::FollowUnconfirmed(position);
        let Some(answer) = call(parts, peer, question, ANSWER_MAX).await else { return false };
        // A peer that is behind this node has nothing to add.
        let RegistryBody::State(Ok(page)) = answer else { break };
        let Ok(update) = reader.take(page) else { break };
        view.learn(update, &parts.directory);
    }
    parts.directory.policies.note_heard([peer]);
    if is_informed {
        parts.directory.policies.note_informed(peer);
    }
    true
}
