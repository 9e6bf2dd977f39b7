//! Known topics: gives a recovered registry the changes of topics that any survivor has read.
//!
//! The registry's survivor adds them to the command of its recovery, so no call has to carry them.
//!
//! Promise: no revision of the recovered registry has older settings than those. An old retention would delete data.

use std::sync::Arc;

use bytes::Bytes;
use polyraft_core::cluster::cluster_version::WITH_MACHINES;
use polyraft_core::cluster::registry::feed::Position;
use polyraft_core::cluster::registry::{Command, KnownTopics, Registry, codec};
use polyraft_core::ids::NodeId;
use polyraft_core::maintenance::proto::Recover;
use polyraft_core::wire::registry_wire::RegistryBody;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{Outcome, Refused, Unavailable, is_connected, lacks_version};
use crate::control::{peer_registries, registry_client};
use crate::node::node_parts::NodeParts;

/// The command of `call`, with the topics that this node's replica may lack.
pub(super) async fn add_to(parts: &Arc<NodeParts>, call: &Recover) -> Outcome<Bytes> {
    let Ok(Command::Recover(mut recovery)) = codec::decode_command(&call.command) else {
        return Err(Refused("the registry's command is no recovery".into()));
    };
    let known = at_least(parts, call.known_revision).await?;
    // A replica with a damaged log does not answer, and gets all topics.
    let answer = registry_client::read_own(parts, &position_of(&known)).await;
    let own = answer.and_then(|it| revision_in(it, &known)).unwrap_or(0);
    recovery.topics = Some(KnownTopics::of(&known, own));
    Ok(codec::encode_command(&Command::Recover(recovery)))
}

/// This node's copy of the registry, once that has `revision`.
async fn at_least(parts: &Arc<NodeParts>, revision: u64) -> Outcome<Arc<Registry>> {
    let newest = || parts.registry_view().newest().filter(|it| it.revision() >= revision);
    let mut asked = JoinSet::new();
    let peers = parts.peers().into_iter().filter(|peer| is_connected(parts, *peer));
    for peer in peers.filter(|_| newest().is_none()) {
        let parts = parts.clone();
        asked.spawn(async move { peer_registries::follow(&parts, peer).await });
    }
    while newest().is_none() && asked.join_next().await.is_some() {}
    newest().ok_or_else(|| {
        Unavailable(format!("no node has given it revision {revision} of the registry: to go on without those changes, plan and apply at that node"))
    })
}

/// Checks that a recovery from the registry's replica on `survivor` would keep the topics of `known`.
///
/// # Errors
/// That node runs release 0.1.2, which adds no topics, and its replica does not show that it has them.
pub async fn check_survivor(parts: &NodeParts, survivor: NodeId, known: &Registry) -> Outcome<()> {
    let Some(needed) = known.topics().map(|topic| topic.epoch()).max() else { return Ok(()) };
    if !lacks_version(parts, survivor, WITH_MACHINES) {
        return Ok(());
    }
    // That release answers from its replica.
    let question = RegistryBody::FollowUnconfirmed(position_of(known));
    let own =
        match registry_client::call(parts, survivor, question, registry_client::ANSWER_MAX).await {
            Some(RegistryBody::State(answer)) => answer.ok().and_then(|it| revision_in(it, known)),
            _ => return Err(Unavailable(format!("node {survivor} does not answer"))),
        };
    if own.is_none_or(|own| own < needed) {
        return Err(Refused(format!(
            "node {survivor} has the registry's survivor, which lacks changes of topics, and its release cannot take them over: install this release there, restart that node and plan again"
        )));
    }
    Ok(())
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

fn position_of(known: &Registry) -> Position {
    Position { since: known.revision(), after: Bytes::new() }
}

/// The revision of the replica that has given this answer to the position of `known`.
fn revision_in(answer: Bytes, known: &Registry) -> Option<u64> {
    if answer.is_empty() { Some(known.revision()) } else { codec::decode_revision(answer).ok() }
}
