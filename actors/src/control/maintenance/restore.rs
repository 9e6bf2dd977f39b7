//! Restore: a stream of chunks becomes the first replica of a group, as a snapshot from a leader would.
//!
//! ```text
//! the registry names this node's replica ─ the earlier ones are deleted ─→ chunks ─→ installed, as the only voter
//! ```
//!
//! Promise: the group serves nothing before all of it is here, and never beside a quorum of its earlier state.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft_core::cluster::registry::{Registry, ReplicaState};
use polyraft_core::entry::Member;
use polyraft_core::error::with_causes;
use polyraft_core::ids::{GroupId, NodeId, ReplicaId};
use polyraft_core::maintenance::frames::Decoder;
use polyraft_core::maintenance::proto::WriteRestore;
use polyraft_core::ports::{Chunk, GroupIdentity, Jump};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::{Outcome, Refused, Unavailable, is_connected};
use crate::control::registry_client;
use crate::messages::snapshot::ReceiveSnapshot;
use crate::messages::supervisor::InstallGroup;
use crate::node::node_parts::NodeParts;
use crate::node::transfers::Sink;
use crate::runtime::mailbox::deliver_fact;

/// How long the last call waits for the replica to start. A machine may take far longer to import.
const START_MAX: Duration = Duration::from_secs(5);

pub(super) async fn write(parts: &Arc<NodeParts>, call: WriteRestore) -> Outcome<()> {
    let (group, replica) = (GroupId::new(call.group), ReplicaId::new(call.replica));
    let all = &parts.slots.transfers.restores;
    let is_known = match all.get(call.group) {
        Some(sink) => sink.lock().await.replica == replica,
        None => false,
    };
    if !is_known && call.offset == 0 {
        let registry = registry_client::confirmed(parts).await?.unwrap_or_default();
        check(parts, &registry, group, replica)?;
        keep(parts, (group, replica), None).await?;
        let sink =
            Sink { group, replica, offset: 0, decoder: Decoder::default(), is_broken: false };
        all.insert(call.group, sink)?;
    }
    let ended = || Refused("this restore was interrupted, or another one has begun".into());
    let sink = all.get(call.group).ok_or_else(ended)?;
    let mut sink = sink.lock().await;
    let end = call.offset.saturating_add(call.part.len() as u64);
    match (sink.is_broken || sink.replica != replica, sink.offset) {
        (false, taken) if taken == end => Ok(()),
        (false, taken) if taken == call.offset => {
            sink.is_broken = true;
            let is_done = sink.take(parts, &call.part).await?;
            (sink.offset, sink.is_broken) = (end, false);
            if is_done {
                all.remove(call.group);
            }
            Ok(())
        }
        _ => Err(ended()),
    }
}

/// Once it returns, no restore that was under way installs its group.
pub(super) async fn cancel(parts: &NodeParts, group: u64) {
    if let Some(sink) = parts.slots.transfers.restores.remove(group) {
        sink.lock().await.is_broken = true;
    }
}

/// Whether `replica` may be made here now; returns the group's name.
fn check(
    parts: &NodeParts,
    registry: &Registry,
    group: GroupId,
    replica: ReplicaId,
) -> Outcome<String> {
    let seed = Member { replica, node: parts.node };
    let record =
        registry.groups().get(&group).filter(|_| registry.restored_from(group).1 == Some(seed));
    let record = record.ok_or_else(|| Refused("the group awaits no restore here".into()))?;
    if let Some(node) = undeleted(parts, registry, group) {
        return Err(Unavailable(format!("node {node} has not deleted its earlier replica yet")));
    }
    match parts.directory.group(group).filter(|cell| cell.is_stored()) {
        Some(cell) if cell.status().replica == replica => {
            Err(Refused("it is restored already".into()))
        }
        Some(_) => Err(Unavailable("it has not deleted its earlier replica yet".into())),
        None => Ok(record.name.clone()),
    }
}

/// A node whose replica of a group's earlier state must be deleted first. From cluster version 13 on, nodes that are down
/// are not waited for while they have only a minority: they can commit nothing, and delete theirs when they return.
pub fn undeleted(parts: &NodeParts, registry: &Registry, group: GroupId) -> Option<NodeId> {
    let replicas = registry.groups().get(&group)?.replicas.values();
    let old = replicas.filter(|it| it.state == ReplicaState::Retired).map(|it| it.node);
    let (up, down): (BTreeSet<_>, _) = old.partition(|node| is_connected(parts, *node));
    up.first().copied().or_else(|| match registry.open_restore(group) {
        Some((_, open)) => open.awaited(&down),
        None => down.first().copied(),
    })
}

impl Sink {
    /// Returns whether the part was the last one.
    async fn take(&mut self, parts: &NodeParts, part: &[u8]) -> Outcome<bool> {
        let Self { group, replica, .. } = *self;
        self.decoder.push(part);
        let damaged = |error| Refused(format!("what has arrived is damaged: {error}"));
        while let Some(mut chunk) = self.decoder.take().map_err(damaged)? {
            let Some(cut) = chunk.cut.take() else {
                keep(parts, (group, replica), Some(chunk)).await?;
                continue;
            };
            keep(parts, (group, replica), Some(chunk)).await?;
            let (voter, now_ms) = (Member { replica, node: parts.node }, parts.time_ms());
            let registry = parts.registry_view().newest().unwrap_or_default();
            let Jump { cut, row, .. } =
                Jump::new((cut.applied, cut.term), voter, now_ms, Bytes::new())
                    .requiring(registry.required_version(group))
                    .of_other_group(registry.is_source_other_group(group));
            let mark = Chunk { rows: vec![(row.0, Some(row.1))], ..Chunk::default() };
            keep(parts, (group, replica), Some(mark)).await?;

            let name =
                check(parts, &parts.registry_view().newest().unwrap_or_default(), group, replica)?;
            let (create, (done, installed)) =
                (Some(GroupIdentity { name, replica }), oneshot::channel());
            let install =
                InstallGroup { group, copy: replica.get(), cut, create, jump: None, done };
            if let Some(supervisor) = parts.supervisor() {
                deliver_fact(&supervisor, install);
            }
            return match timeout(START_MAX, installed).await {
                Ok(Ok(true)) | Err(_) => Ok(true),
                Ok(_) => Err(Refused("its replica does not start: its log says why".into())),
            };
        }
        Ok(false)
    }
}

/// Makes a chunk durable, or makes room for the first.
async fn keep(
    parts: &NodeParts,
    (group, replica): (GroupId, ReplicaId),
    chunk: Option<Chunk>,
) -> Outcome<()> {
    let (reply, kept) = oneshot::channel();
    if let Some(actors) = parts.actors() {
        deliver_fact(&actors.flusher, ReceiveSnapshot { group, copy: replica.get(), chunk, reply });
    }
    let kept = kept.await.map_err(|_| Refused("its state flusher was restarted".into()))?;
    kept.map_err(|error| Refused(with_causes(&error)))
}
