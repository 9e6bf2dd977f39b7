//! Known topics: gives a recovered registry the changes of topics that any survivor has read.
//!
//! The registry's survivor adds them to the command of its recovery, so no call has to carry them.
//!
//! Promise: no revision of the recovered registry has older settings than those. An old retention would delete data.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use polyraft_core::cluster::cluster_version::WITH_SESSIONS;
use polyraft_core::cluster::registry::{Command, KnownTopics, Registry, codec};
use polyraft_core::maintenance::proto::Recover;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{Outcome, Refused, Unavailable, is_connected};
use crate::control::{peer_registries, registry_client};
use crate::node::node_parts::NodeParts;

/// The command of `call`, with the topics that this node's replica may lack.
pub(super) async fn add_to(parts: &Arc<NodeParts>, call: &Recover) -> Outcome<Bytes> {
    let Ok(Command::Recover(mut recovery)) = codec::decode_command(&call.command) else {
        return Err(Refused("the registry's command is no recovery".into()));
    };
    let known = at_least(parts, call.known_revision).await?;
    // A replica with a damaged log does not answer, and gets all topics.
    let own = registry_client::own_revision(parts, &known).await.unwrap_or(0);
    recovery.topics = Some(KnownTopics::of(&known, own));
    Ok(codec::encode_command(&Command::Recover(recovery)))
}

/// Brings this node's copy of the registry as far as any peer's, unless a quorum answers.
pub async fn read_peers(parts: &Arc<NodeParts>) {
    let is_confirmed = parts.registry_view().age().is_some()
        && !parts.slots.cluster.is_registry_silent.load(Relaxed);
    if !is_confirmed && parts.cluster_version() >= WITH_SESSIONS {
        read_peers_until(parts, || false).await;
    }
}

async fn read_peers_until(parts: &Arc<NodeParts>, is_enough: impl Fn() -> bool) {
    let mut asked = JoinSet::new();
    let peers = parts.peers().into_iter().filter(|peer| is_connected(parts, *peer));
    for peer in peers.filter(|_| !is_enough()) {
        let parts = parts.clone();
        asked.spawn(async move { peer_registries::follow(&parts, peer).await });
    }
    while !is_enough() && asked.join_next().await.is_some() {}
}

/// This node's copy of the registry, once that has `revision`.
async fn at_least(parts: &Arc<NodeParts>, revision: u64) -> Outcome<Arc<Registry>> {
    let newest = || parts.registry_view().newest().filter(|it| it.revision() >= revision);
    read_peers_until(parts, || newest().is_some()).await;
    newest().ok_or_else(|| {
        Unavailable(format!("no node has given it revision {revision} of the registry: to go on without those changes, plan and apply at that node"))
    })
}

/// Release 0.1.2 may recover groups, but not the registry: it would drop the topics that other nodes have read.
pub(super) async fn check_has_quorum(parts: &NodeParts) -> Outcome<()> {
    let has_topics = parts.registry_view().newest().is_some_and(|it| it.topics().next().is_some());
    let confirmed = timeout(registry_client::ANSWER_MAX, registry_client::follow(parts));
    if has_topics && !confirmed.await.is_ok_and(|it| it.is_ok()) {
        let why = "it runs a later release, which keeps changes of topics: plan and apply the recovery at this node";
        return Err(Refused(why.into()));
    }
    Ok(())
}
