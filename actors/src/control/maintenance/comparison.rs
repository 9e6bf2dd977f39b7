//! Comparison of replicas: on request, and in the background for the groups that this node leads.
//!
//! Promise: it writes no entry to the group and sends no Raft message, so an idle group stays idle. A replica is taken out of service
//! only if a majority of the voters agrees against it.
//! Not here: the order of the questions ([`polyraft_core::maintenance::comparison`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft_core::apply::executor::{Executor, QueryError};
use polyraft_core::cluster::cluster_version::WITH_MACHINES;
use polyraft_core::cluster::fence::ReplicaFence;
use polyraft_core::cluster::registry::LayoutCommand;
use polyraft_core::error::with_causes;
use polyraft_core::ids::{GroupId, LogIndex, NodeId, ReplicaId};
use polyraft_core::maintenance::comparison::{self, Mismatch, ROWS_MAX, Walk};
use polyraft_core::maintenance::proto::call::Kind;
use polyraft_core::maintenance::proto::{Differs, Hash, Hashed, Reinstate};
use polyraft_core::maintenance::survivors::Survivors;
use polyraft_core::ports::files::piece_of;
use polyraft_core::status::{GroupEvent, Health, Role};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::positions::{self, ask_all};
use super::{Outcome, Refused, call, running, until, with_executor};
use crate::control::registry_client;
use crate::directory::GroupCell;
use crate::messages::supervisor::Supervise;
use crate::node::node_parts::NodeParts;
use crate::runtime::mailbox::{ActorKind, offer};

/// How long a replica waits for the entry that it was asked for.
const ENTRY_MAX: Duration = Duration::from_millis(200);
/// Before a node's first round: one that is often restarted must get to it.
const FIRST_ROUND_AFTER: Duration = Duration::from_secs(15 * 60);
/// What a question counts as for the rate, beside its rows.
const QUESTION_BYTES: u64 = 32 << 10;
/// Of a key in a message.
const SHOWN_BYTES_MAX: usize = 120;

/// What a comparison of one group's replicas has found.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Comparison {
    /// The nodes whose replicas took part to the end. With fewer than two, nothing is known.
    pub nodes: BTreeSet<NodeId>,
    /// Why each other replica did not.
    pub left_out: Vec<String>,
    /// Rows that are equal.
    pub rows: u64,
    /// Bytes of their keys and values.
    pub bytes: u64,
    /// The first row that is not, if there is one.
    pub difference: Option<Difference>,
}

/// The first row in which a group's replicas differ.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Difference {
    /// The entry after which they were compared.
    pub index: LogIndex,
    /// The last key that is equal; empty if there is none.
    pub after: Bytes,
    /// The row's key. Some replicas may lack the row.
    pub key: Bytes,
    /// The nodes that agree with each other, the largest set first.
    pub sides: Vec<BTreeSet<NodeId>>,
    /// The nodes whose replicas are taken out of service. None unless a majority of the voters agrees.
    pub minority: BTreeSet<NodeId>,
}

impl std::fmt::Display for Difference {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let shown = |key: &Bytes| key[..key.len().min(SHOWN_BYTES_MAX)].escape_ascii().to_string();
        let side =
            |side: &BTreeSet<NodeId>| Vec::from_iter(side.iter().map(NodeId::to_string)).join(",");
        let sides = Vec::from_iter(self.sides.iter().map(side)).join(" against ");
        write!(f, "at entry {}, ", self.index)?;
        match piece_of(&self.key) {
            Some((file, at)) => {
                write!(f, "state file {file} differs in the 64 KiB from byte {at}")?
            }
            None => write!(f, "the row \"{}\" differs", shown(&self.key))?,
        }
        if !self.after.is_empty() && piece_of(&self.after).is_none() {
            write!(f, " (rows up to \"{}\" are equal)", shown(&self.after))?;
        }
        write!(f, ": nodes {sides}")
    }
}

/// Compares the groups that this node leads, one after the other, once an interval.
pub(crate) async fn run(parts: Arc<NodeParts>) {
    let config = parts.settings.compare;
    metrics::counter!("polyraft_replica_differences_total").increment(0);
    metrics::counter!("polyraft_comparisons_total").increment(0);
    if config.interval.is_zero() {
        return;
    }
    let mut due = Instant::now() + config.interval.min(FIRST_ROUND_AFTER);
    loop {
        sleep_until(due).await;
        due = Instant::now() + config.interval;
        let mut groups = parts.directory.groups();
        // A round that a restart ends must not always miss the same groups.
        let first = parts.clock.wall_ms() as usize % groups.len().max(1);
        groups.rotate_left(first);
        for (group, cell) in groups {
            let (role, members) = cell.with_status(|it| (it.role, it.configuration.members.len()));
            if role == Role::Leader && members > 1 && !parts.is_stopping() {
                compare(&parts, group, config.bytes_per_second).await;
            }
        }
    }
}

/// Compares the replicas of a group, from any node, and takes a minority out of service.
///
/// # Cancellation
/// Dropping the future is safe.
pub async fn compare(parts: &Arc<NodeParts>, group: GroupId, bytes_per_second: u64) -> Comparison {
    let (replicas, errors) = positions::of_group(parts, group, false).await;
    let mut left_out: Vec<_> = errors.iter().map(ToString::to_string).collect();
    let faults = replicas.0.iter().filter_map(|(node, it)| Some((node, it.fault.as_ref()?)));
    left_out.extend(faults.map(|(node, why)| format!("node {node}: {why}")));
    let mut walk = Walk::new(group, replicas.serving().map(|(node, _)| node).collect());
    let outcome = loop {
        let (began, before) = (Instant::now(), walk.nodes().clone());
        let probed = match walk.probe() {
            Some(probe) => ask(parts, &before, probe, &mut Vec::new()).await,
            None => BTreeMap::new(),
        };
        let question = walk.question(probed.values().map(|it| it.at).max().unwrap_or(0));
        let (at, answers) = (question.at, ask(parts, &before, question, &mut left_out).await);
        let answered: BTreeSet<NodeId> = answers.keys().copied().collect();
        let bytes = QUESTION_BYTES + answers.values().map(|it| it.bytes).max().unwrap_or(0);
        let outcome = walk.take(at, answers);
        let behind = answered.difference(walk.nodes());
        left_out
            .extend(behind.map(|node| format!("node {node}: it does not reach the same entry")));
        let pause = Duration::from_secs_f64(bytes as f64 / bytes_per_second.max(1) as f64);
        sleep(pause.saturating_sub(began.elapsed())).await;
        if outcome != comparison::Outcome::GoesOn {
            break outcome;
        }
    };
    metrics::counter!("polyraft_comparisons_total").increment(u64::from(walk.nodes().len() > 1));
    let difference = match outcome {
        comparison::Outcome::Differs(mismatch) => {
            Some(act(parts, group, &replicas, mismatch).await)
        }
        _ => None,
    };
    let (nodes, (rows, bytes)) = (walk.nodes().clone(), walk.equal);
    match &difference {
        Some(found) if found.minority.is_empty() => note_dispute(parts, group, true).await,
        None if left_out.is_empty() && !nodes.is_empty() => note_dispute(parts, group, false).await,
        // A later row, or a replica that was left out, may still differ.
        _ => {}
    }
    Comparison { nodes, left_out, rows, bytes, difference }
}

/// Has the registry keep whether a group's replicas differ without a majority, since nothing else about the group shows it.
async fn note_dispute(parts: &Arc<NodeParts>, group: GroupId, is_disputed: bool) {
    let Some(registry) = parts.registry_view().newest() else { return };
    if registry.version() < WITH_MACHINES || registry.is_disputed(group) == is_disputed {
        return;
    }
    let noted = LayoutCommand::SetDisputed(group, is_disputed).into();
    if let Err(error) = registry_client::insist(parts, noted).await {
        tracing::error!(%group, is_disputed, %error, "the registry lacks the result of a comparison");
    }
}

async fn ask(
    parts: &Arc<NodeParts>,
    nodes: &BTreeSet<NodeId>,
    question: Hash,
    left_out: &mut Vec<String>,
) -> BTreeMap<NodeId, Hashed> {
    let answers = ask_all(parts, nodes, Kind::Hash(question), |it| it.hashed).await.into_iter();
    let kept = answers.filter_map(|(node, answer)| {
        Some((node, answer.map_err(|error| left_out.push(error.to_string())).ok()?))
    });
    kept.collect()
}

/// Reports a difference, and fences the minority.
async fn act(
    parts: &Arc<NodeParts>,
    group: GroupId,
    replicas: &Survivors,
    found: Mismatch,
) -> Difference {
    let Mismatch { at: index, after, key, sides } = found;
    let majority = sides.iter().find(|side| replicas.is_quorum(|node| side.contains(&node)));
    let others = sides.iter().filter(|side| majority.is_some_and(|it| it != *side));
    let minority: BTreeSet<NodeId> = others.flatten().copied().collect();
    let difference = Difference { index, after, key: key.clone(), sides, minority };
    tracing::error!(%group, %difference, "replicas differ");
    metrics::counter!("polyraft_replica_differences_total").increment(1);
    let minority = Vec::from_iter(difference.minority.iter().copied());
    for node in &minority {
        let (replica, detail) = (replicas.0[node].replica, difference.to_string());
        let differs = Kind::Differs(Differs { group: group.get(), replica, detail });
        if let Err(error) = call(parts, *node, differs).await {
            tracing::error!(%group, %error, "a replica that differs is still in service");
        }
    }
    parts.directory.raise(group, GroupEvent::ReplicasDiffer { index, key, minority });
    difference
}

/// This node's answer.
pub(super) async fn hash(parts: &NodeParts, call: Hash) -> Outcome<Hashed> {
    let ((_, addrs), group) = (running(parts, call.group)?, GroupId::new(call.group));
    let Hash { at, after, rows_max, .. } = call;
    let hash = move |executor: &mut Executor| executor.hash(&after, rows_max.min(ROWS_MAX));
    let ((reply, reached), then) = (oneshot::channel(), hash.clone());
    let job = move |executor: &mut Executor| {
        if !reply.is_closed() {
            let _ = reply.send(then(executor));
        }
    };
    with_executor(&addrs, move |it| it.at_entry(LogIndex::new(at), Box::new(job))).await?;
    let hashed = match timeout(ENTRY_MAX, reached).await {
        Ok(Ok(hashed)) => hashed,
        _ => with_executor(&addrs, hash).await?,
    };
    hashed.map_err(|error| match &error {
        QueryError::Machine(error) => Refused(with_causes(error)),
        QueryError::Damaged(damage) => {
            parts.heed_damage(group, damage);
            Refused(error.to_string())
        }
    })
}

/// Takes this node's replica out of service. Returns once its actors are gone, and a restart would not bring it back.
pub(super) async fn fence(parts: &NodeParts, call: &Differs) -> Outcome<()> {
    let (group, fence) = (GroupId::new(call.group), ReplicaFence::Differs);
    let cell = cell_of(parts, group, call.replica)?;
    parts.note_fence(group, fence);
    if !cell.is_out() {
        parts.quarantine(group, format!("{fence}: {}", call.detail), false);
    }
    until(|| cell.are_retired_gone() && parts.fencing.is_fence_saved(group)).await;
    Ok(())
}

/// Undoes [`fence`]. Returns once the replica runs.
pub(super) async fn reinstate(parts: &NodeParts, call: Reinstate) -> Outcome<()> {
    let group = GroupId::new(call.group);
    let cell = cell_of(parts, group, call.replica)?;
    let fence = parts.fencing.of_replica(group, ReplicaId::new(call.replica));
    let is_faulted = cell.with_status(|it| matches!(it.health, Health::Faulted(_)));
    if fence == Some(ReplicaFence::Differs) && is_faulted && !cell.is_damaged() {
        tracing::warn!(%group, "a fenced replica returns to service");
        parts.lift_fence(group);
        cell.publish_health(Health::Restarting);
        if let Some(supervisor) = parts.supervisor() {
            // It also checks every interval.
            let _ = offer(&supervisor, ActorKind::Supervisor, Supervise);
        }
    }
    let has_started = || cell.with_status(|it| it.health != Health::Restarting);
    until(|| has_started() && parts.fencing.is_fence_saved(group)).await;
    running(parts, call.group).map(drop)
}

fn cell_of(parts: &NodeParts, group: GroupId, replica: u64) -> Outcome<Arc<GroupCell>> {
    let cell = parts.directory.group(group).filter(|it| it.status().replica.get() == replica);
    cell.ok_or_else(|| Refused("it has another replica by now".into()))
}
