//! Leader calls: asks a group's leader about its members, or has it transfer leadership, from any node.
//!
//! They go to the reported leader, and do not involve the registry.

use std::time::Duration;

use polyraft_core::cluster::leadership::{LeaderError, Replication, SyncState};
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::wire::registry_wire::RegistryBody;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::control::registry_client;
use crate::messages::group::AskLeader;
use crate::node::node_parts::NodeParts;

/// Longest wait for one answer.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// Before the leader is asked again, unless its report changes.
const ASK_AGAIN: Duration = Duration::from_millis(250);

/// Asks this node's replica; `None` unless it leads.
pub async fn ask_here(
    parts: &NodeParts,
    group: GroupId,
    transfer_to: Option<NodeId>,
) -> Option<Replication> {
    let (reply, answer) = oneshot::channel();
    parts.directory.tell(group, AskLeader { transfer_to, reply });
    timeout(ANSWER_MAX, answer).await.ok()?.ok()?
}

async fn ask(
    parts: &NodeParts,
    leader: NodeId,
    group: GroupId,
    to: Option<NodeId>,
) -> Option<Replication> {
    if leader == parts.node {
        return ask_here(parts, group, to).await;
    }
    match registry_client::call(parts, leader, RegistryBody::AskLeader(group, to), ANSWER_MAX)
        .await?
    {
        RegistryBody::Replication(replication) => replication,
        _ => None,
    }
}

/// The members of a group as its leader sees them. With `to`, leadership goes to that node first.
///
/// # Errors
/// See [`LeaderError`].
///
/// # Cancellation
/// Dropping the future is safe. The transfer may take place all the same.
pub async fn call(
    parts: &NodeParts,
    group: GroupId,
    to: Option<NodeId>,
    deadline: Duration,
) -> Result<Replication, LeaderError> {
    let (directory, mut late) = (&parts.directory, LeaderError::NoLeader { group, deadline });
    let is_known =
        || directory.group(group).is_some() || directory.elsewhere.group(group).is_some();
    let answered = async {
        loop {
            let led = directory.leaders.of(group);
            if let Some(led) = &led
                && let Some(replication) = ask(parts, led.leader, group, to).await
            {
                let Some(node) = to.filter(|to| *to != replication.leader) else {
                    return Ok(replication);
                };
                let mut voters =
                    replication.replicas.iter().map(|lag| lag.replica).filter(|it| it.is_voter);
                if !voters.any(|it| {
                    it.node == node && matches!(it.state, SyncState::InSync | SyncState::Joining)
                }) {
                    return Err(LeaderError::NotInSync { group, node });
                }
                late = LeaderError::TimedOut { group, node, deadline };
            } else if led.is_none()
                && !is_known()
                && registry_client::catch_up(parts, ANSWER_MAX).await.is_ok()
                && !is_known()
            {
                return Err(LeaderError::UnknownGroup(group));
            }
            let _ = timeout(ASK_AGAIN, directory.leaders.changed(group, led.as_deref())).await;
        }
    };
    let outcome = timeout(deadline, answered).await;
    outcome.unwrap_or(Err(late))
}
