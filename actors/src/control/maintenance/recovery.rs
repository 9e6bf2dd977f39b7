//! Recovery: a survivor's part. It refuses the directories that are given up, and makes a replica its group's only voter.
//!
//! ```text
//! the replica applies all of its log ─durable→ between two incarnations: the jump, in one transaction ─→ it leads
//! ```
//!
//! A replica with a damaged log has no incarnation before the jump, and applies what it can read (`salvage`).
//!
//! Promise: after a crash the replica is either as it was, with more applied, or recovered.

use std::collections::BTreeSet;
use std::sync::Arc;

use polyraft_core::cluster::registry::Registry;
use polyraft_core::entry::Member;
use polyraft_core::ids::{GroupId, LogIndex, NodeId, ReplicaId, Term};
use polyraft_core::maintenance::proto::{GiveUp, Recover};
use polyraft_core::ports::Jump;
use tokio::sync::oneshot;

use super::{
    Outcome, Refused, Unavailable, blocking, is_connected, known_topics, restarted, running,
    salvage, until,
};
use crate::messages::group::CommitAll;
use crate::messages::supervisor::InstallGroup;
use crate::node::node_parts::NodeParts;
use crate::runtime::mailbox::deliver_fact;

pub(super) async fn give_up(parts: &NodeParts, call: &GiveUp) -> Outcome<()> {
    if !call.keeps_topics {
        known_topics::check_has_quorum(parts).await?;
    }
    let all: BTreeSet<_> =
        call.directories.iter().map(|it| (NodeId::new(it.node), it.data)).collect();
    record(parts, all.iter().copied().filter(|(_, data)| *data != 0).collect()).await?;
    // A link that came up a moment ago stays.
    match all.iter().find(|(node, _)| is_connected(parts, *node)) {
        Some((node, _)) => Err(Refused(format!("node {node} is connected: stop it"))),
        None => Ok(()),
    }
}

/// Takes over the directories that the registry has given up, for a node that had no part in that.
pub(crate) async fn follow_given_up(parts: &NodeParts, registry: &Registry) {
    if let Err(error) = record(parts, registry.given_up().collect()).await {
        tracing::warn!(%error, "directories that were given up cannot be written down");
    }
}

async fn record(parts: &NodeParts, directories: BTreeSet<(NodeId, u64)>) -> Outcome<()> {
    if directories.is_subset(&parts.register.given_up()) {
        return Ok(());
    }
    tracing::warn!(?directories, "data directories are given up, and refused from now on");
    let register = parts.register.clone();
    let saved = blocking(parts, move || register.give_up(&directories)).await?;
    saved.map_err(|error| Refused(format!("its data directory cannot be written: {error}")))
}

pub(super) async fn recover(parts: &Arc<NodeParts>, mut call: Recover) -> Outcome<()> {
    let group = GroupId::new(call.group);
    let cell = parts.directory.group(group).filter(|cell| cell.is_stored());
    let cell = cell.ok_or_else(|| Unavailable("it has no replica".into()))?;
    if cell.status().replica.get() != call.replica {
        return Err(Refused("it has another replica by now".into()));
    }
    if call.known_revision != 0 {
        call.command = known_topics::add_to(parts, &call).await?;
    }
    match salvage::reach(parts, group, &cell).await {
        Some(end) if end.0.get() == call.last => {
            cell.await_salvage(end.0);
            jump(parts, call, end).await
        }
        Some(_) => Err(Refused("its damaged log has changed: make a new plan".into())),
        None => recover_running(parts, call).await,
    }
}

async fn recover_running(parts: &Arc<NodeParts>, call: Recover) -> Outcome<()> {
    let ((cell, addrs), group) = (running(parts, call.group)?, GroupId::new(call.group));
    let before = cell.status();
    if before.configuration.voters == [before.replica]
        && before.configuration.voters_outgoing.is_empty()
    {
        return Ok(());
    }
    if before.last.get() != call.last {
        return Err(Refused("its log has changed: the group may have a quorum again".into()));
    }
    if before.persisted < before.last || !parts.directory.tell(group, CommitAll) {
        return Err(Unavailable("its replica is busy".into()));
    }
    until(|| addrs.desk.request_durable(before.last) || addrs.desk.has_ended()).await;
    let term = running(parts, call.group)?.0.status().term;
    jump(parts, call, (before.last, term)).await
}

async fn jump(parts: &NodeParts, call: Recover, (last, term): (LogIndex, Term)) -> Outcome<()> {
    let (group, (done, installed)) = (GroupId::new(call.group), oneshot::channel());
    let voter = Member { replica: ReplicaId::new(call.replica), node: parts.node };
    let jump = Jump::new((last, term), voter, parts.time_ms(), call.command)
        .requiring(call.required_version);
    let (cut, jump) = (jump.cut.clone(), Some(Box::new(jump)));
    let install = InstallGroup { group, copy: 0, cut, create: None, jump, done };
    deliver_fact(&parts.supervisor().ok_or_else(restarted)?, install);
    if installed.await != Ok(true) {
        return Err(restarted());
    }
    tracing::warn!(%group, %last, "a group is recovered: this replica is its only voter");
    Ok(())
}
