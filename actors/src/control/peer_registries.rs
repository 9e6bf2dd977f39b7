//! Peers' registries: while no quorum of the registry answers, this node reads the newest replica that it reaches.
//!
//! Its own replica gets no entries then, and proposals to partitions need their topics' latest minimums. What any replica has
//! applied is committed.
//!
//! Promise: a peer has one open question at most, and a slow one delays no other.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use polyraft_core::cluster::cluster_version::WITH_SESSIONS;
use polyraft_core::cluster::registry::feed::Reader;
use polyraft_core::ids::NodeId;
use polyraft_core::wire::registry_wire::RegistryBody;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::control::maintenance::is_connected;
use crate::control::registry_client::{ANSWER_MAX, call};
use crate::node::node_parts::NodeParts;

const ROUND_INTERVAL: Duration = Duration::from_millis(250);

/// Never ends.
pub(crate) async fn run(parts: Arc<NodeParts>) {
    let (mut questions, mut asked) = (JoinSet::new(), BTreeSet::new());
    parts.directory.policies.note_heard([parts.node]);
    loop {
        sleep(ROUND_INTERVAL).await;
        let mut has_tried = false;
        while let Some(Ok(peer)) = questions.try_join_next() {
            has_tried |= asked.remove(&peer);
        }
        if !parts.slots.cluster.is_registry_silent.load(Relaxed) {
            continue;
        }
        let (map, can_ask) = (parts.cluster.map(), parts.cluster_version() >= WITH_SESSIONS);
        let connected = parts.peers().into_iter().filter(|peer| is_connected(&parts, *peer));
        let (holders, others): (Vec<_>, Vec<_>) =
            connected.partition(|peer| can_ask && map.holders().any(|it| it == *peer));
        // The others have no replica to tell of.
        if has_tried || holders.is_empty() {
            parts.directory.policies.note_heard(others);
        }
        for peer in holders.into_iter().filter(|peer| asked.insert(*peer)) {
            let parts = parts.clone();
            questions.spawn(async move {
                follow(&parts, peer).await;
                peer
            });
        }
    }
}

/// Brings this node's view as far as a peer's replica, if the peer answers.
async fn follow(parts: &NodeParts, peer: NodeId) {
    let view = parts.registry_view();
    let mut reader = Reader::new(view.newest().map_or(0, |known| known.revision()));
    while let Some(position) = reader.position() {
        let question = RegistryBody::FollowUnconfirmed(position);
        let Some(answer) = call(parts, peer, question, ANSWER_MAX).await else { return };
        // A replica that is out of service, or behind this node's view, has nothing to add.
        let RegistryBody::State(Ok(page)) = answer else { break };
        let Ok(update) = reader.take(page) else { break };
        view.learn(update, &parts.directory);
    }
    parts.directory.policies.note_heard([peer]);
}
