//! Positions: how far each replica is, asked of its node. It needs no quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use polyraft_core::cluster::registry::ReplicaState;
use polyraft_core::ids::{GroupId, LogIndex, NodeId, ReplicaId};
use polyraft_core::maintenance::MaintenanceError;
use polyraft_core::maintenance::proto::call::Kind;
use polyraft_core::maintenance::proto::{
    Answer, Directory, Member, Position, RequiredVersion, Survey, Surveyed, Version,
};
use polyraft_core::maintenance::survivors::Survivors;
use polyraft_core::status::{GroupStatus, Health, Role};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{Outcome, Unavailable, blocking, call, is_connected, salvage, until, with_executor};
use crate::directory::GroupCell;
use crate::messages::disk::Restore;
use crate::node::node_parts::NodeParts;
use crate::runtime::mailbox::deliver_fact;

/// Longest wait for a machine. One that hangs must not hide its replica.
const MACHINE_MAX: Duration = Duration::from_secs(2);
/// Of the reason of a fault.
const FAULT_CHARS_MAX: usize = 200;

/// Makes the same call of several nodes at once.
pub async fn ask_all<T: Send + 'static>(
    parts: &Arc<NodeParts>,
    nodes: &BTreeSet<NodeId>,
    question: Kind,
    pick: fn(Answer) -> Option<T>,
) -> BTreeMap<NodeId, Outcome<T>> {
    let mut asked = JoinSet::new();
    for &node in nodes {
        let (parts, question) = (parts.clone(), question.clone());
        let other = move || Unavailable(format!("node {node} answers something else"));
        asked.spawn(async move {
            (node, call(&parts, node, question).await.and_then(|it| pick(it).ok_or_else(other)))
        });
    }
    let mut answers = BTreeMap::new();
    while let Some(joined) = asked.join_next().await {
        answers.extend(joined.ok());
    }
    answers
}

/// The nodes that have a replica of a group, or are to get one, as far as this node knows.
pub fn nodes_of(parts: &NodeParts, group: GroupId) -> BTreeSet<NodeId> {
    let registry = parts.registry_view().newest();
    match registry.as_ref().and_then(|registry| registry.groups().get(&group)) {
        Some(record) => record.replicas.values().map(|it| it.node).collect(),
        None => parts.peers().into_iter().chain([parts.node]).collect(),
    }
}

/// Whether the registry has given up a replica, as far as this node knows.
pub fn is_retired(parts: &NodeParts, position: &Position) -> bool {
    let Some(registry) = parts.registry_view().newest() else { return false };
    let (group, replica) = (GroupId::new(position.group), ReplicaId::new(position.replica));
    let known = registry.groups().get(&group).and_then(|record| record.replicas.get(&replica));
    known.map_or(registry.has_numbered(replica), |it| it.state == ReplicaState::Retired)
}

/// The replicas of one group, and the errors of the nodes that have not answered.
pub async fn of_group(
    parts: &Arc<NodeParts>,
    group: GroupId,
    asks_machines: bool,
) -> (Survivors, Vec<MaintenanceError>) {
    let survey =
        Kind::Survey(Survey { groups: vec![group.get()], asks_machines, peers: Vec::new() });
    let (mut found, mut errors) = (Survivors::default(), Vec::new());
    for (node, answer) in ask_all(parts, &nodes_of(parts, group), survey, |it| it.surveyed).await {
        match answer {
            Ok(mut answer) => {
                let position = answer.positions.pop().filter(|it| !is_retired(parts, it));
                found.0.extend(position.map(|it| (node, it)));
            }
            Err(error) => errors.push(error),
        }
    }
    (found, errors)
}

/// This node's answer.
pub(super) async fn here(parts: &Arc<NodeParts>, survey: Survey) -> Outcome<Surveyed> {
    let named = survey.groups.iter().map(|id| GroupId::new(*id));
    let groups = match survey.groups.is_empty() {
        true => parts.directory.groups(),
        false => named.filter_map(|id| Some((id, parts.directory.group(id)?))).collect(),
    };
    let mut positions = Vec::new();
    let is_deleted = |cell: &GroupCell| cell.with_status(|it| it.health == Health::Stopped);
    for (_, cell) in groups.into_iter().filter(|(_, it)| it.is_stored() && !is_deleted(it)) {
        positions.push(position(parts, &cell, survey.asks_machines).await?);
    }
    let (register, peers) = (parts.register.clone(), survey.peers);
    let seen =
        move |node| Some(Directory { node, data: register.seen(NodeId::new(node))?.mark.data });
    let directories = match peers.is_empty() {
        true => Vec::new(),
        false => blocking(parts, move || peers.into_iter().filter_map(seen).collect()).await?,
    };
    let connected = parts.peers().into_iter().filter(|peer| is_connected(parts, *peer));
    let connected = connected.map(NodeId::get).collect();
    let required_versions =
        if survey.groups.is_empty() { required_versions(parts) } else { Vec::new() };
    Ok(Surveyed { data: parts.data, connected, directories, positions, required_versions })
}

fn required_versions(parts: &NodeParts) -> Vec<RequiredVersion> {
    let registry = parts.registry_view().newest().unwrap_or_default();
    let of = |group: &GroupId| RequiredVersion {
        group: group.get(),
        version: registry.required_version(*group),
    };
    registry.groups().keys().map(of).filter(|it| it.version > 0).collect()
}

/// A replica's position by its status. Its last entry need not be durable.
pub(super) fn published(status: &GroupStatus) -> Position {
    let among = |ids: &[ReplicaId]| {
        let members = status.configuration.members.iter().filter(|it| ids.contains(&it.replica));
        members.map(|it| Member { replica: it.replica.get(), node: it.node.get() }).collect()
    };
    Position {
        group: status.group.get(),
        replica: status.replica.get(),
        last: status.last.get(),
        term: status.term.get(),
        leads: status.role == Role::Leader && status.health == Health::Healthy,
        commit: status.commit.get(),
        applied: status.applied.get(),
        configuration: status.configuration.index.get(),
        voters: among(&status.configuration.voters),
        voters_outgoing: among(&status.configuration.voters_outgoing),
        fault: match &status.health {
            Health::Faulted(why) => Some(format!("{why:.FAULT_CHARS_MAX$}")),
            Health::Healthy | Health::Restarting | Health::Stopped => None,
        },
        ..Position::default()
    }
}

async fn position(parts: &NodeParts, cell: &GroupCell, asks_machine: bool) -> Outcome<Position> {
    let status = cell.status();
    let mut position = Position { name: status.name.to_string(), last: 0, ..published(&status) };
    if position.fault.is_none() {
        match log_end(parts, status.group).await? {
            Ok(end) => (position.last_term, position.last) = end,
            Err(why) => position.fault = Some(why),
        }
    } else if asks_machine && parts.storage_failure().is_none() {
        // Its log may be sound, and grows no more once its actors are gone.
        let read = async {
            until(|| cell.are_retired_gone()).await;
            log_end(parts, status.group).await
        };
        if let Ok(Ok(Ok(end))) = timeout(MACHINE_MAX, read).await {
            (position.last_term, position.last) = end;
        }
        // Beside a damaged log, only the state shows what a recovery would lose.
        let (state, group) = (parts.state.clone(), status.group);
        let applied = blocking(parts, move || state.copies().applied_index(group));
        if let Ok(Ok(Ok(applied))) = timeout(MACHINE_MAX, applied).await {
            position.commit = position.commit.max(applied.get());
        }
    }
    if let Ok(Some((index, term))) =
        timeout(MACHINE_MAX, salvage::reach(parts, status.group, cell)).await
    {
        position.version = Some(Version { index: index.get(), term: term.get(), time_ms: 0 });
    } else if let Some(addrs) = cell.addrs().filter(|_| asks_machine) {
        let asked =
            with_executor(&addrs, |executor| (Some(executor.version()), executor.is_empty()));
        let answer = timeout(MACHINE_MAX, asked).await.ok().and_then(Result::ok);
        (position.version, position.is_empty) = answer.unwrap_or_default();
    }
    Ok(position)
}

/// The term and the index of the last durable entry, or why the log cannot be read.
async fn log_end(parts: &NodeParts, group: GroupId) -> Outcome<Result<(u64, u64), String>> {
    let gone = || Unavailable("its log writer is being restarted".into());
    let (reply, restored) = oneshot::channel();
    let restore = Restore { group, applied: LogIndex::new(u64::MAX), reply };
    deliver_fact(&parts.actors().ok_or_else(gone)?.log_writer, restore);
    Ok(restored
        .await
        .map_err(|_| gone())?
        .map_err(|error| error.to_string())
        .map(|log| (log.term_at(log.last).get(), log.last.get())))
}
