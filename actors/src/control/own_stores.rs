//! Own stores: the calls that repairs make to this node's log writer and state flusher.

use polyraft_core::error::with_causes;
use polyraft_core::ids::{GroupId, LogIndex};
use polyraft_core::ports::{GroupState, RestoredLog, StorageError};
use tokio::sync::oneshot;

use crate::control::maintenance::{Outcome, Refused, Unavailable};
use crate::messages::disk::{OpenState, RemoveState, Restore};
use crate::node::node_parts::{NodeActors, NodeParts};
use crate::runtime::mailbox::deliver_fact;

/// A group's log without its entries.
pub(super) async fn log_of(parts: &NodeParts, group: GroupId) -> Outcome<RestoredLog> {
    let (reply, restored) = oneshot::channel();
    let applied = LogIndex::new(u64::MAX);
    deliver_fact(&actors(parts)?.log_writer, Restore { group, applied, reply });
    answer(restored).await
}

/// Opens a group's state. Its actors must be gone.
pub(super) async fn open_state(parts: &NodeParts, group: GroupId) -> Outcome<Box<dyn GroupState>> {
    let (reply, opened) = oneshot::channel();
    deliver_fact(&actors(parts)?.flusher, OpenState { group, reply });
    answer(opened).await
}

/// Deletes a group's state. Its actors must be gone.
pub(super) async fn remove_state(parts: &NodeParts, group: GroupId) -> Outcome<()> {
    let (reply, removed) = oneshot::channel();
    deliver_fact(&actors(parts)?.flusher, RemoveState { group, reply });
    answer(removed).await
}

pub(super) fn actors(parts: &NodeParts) -> Outcome<NodeActors> {
    parts.actors().ok_or_else(|| Unavailable("the node has not started".into()))
}

async fn answer<T>(reply: oneshot::Receiver<Result<T, StorageError>>) -> Outcome<T> {
    let answer = reply.await.map_err(|_| Unavailable("the store's actor has died".into()))?;
    answer.map_err(|error| Refused(with_causes(&error)))
}
