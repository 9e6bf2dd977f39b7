//! Steps: carries out what one pass of the reconciler has found.
//!
//! Steps of one kind run together, so that many replicas share one sync.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use polyraft_core::cluster::reconciler::Step;
use polyraft_core::cluster::registry::{Accepted, Command, Placement, Registry, StoredGroup};
use polyraft_core::entry::Member;
use polyraft_core::ids::{GroupId, LogIndex, NodeId, ReplicaId};
use polyraft_core::ports::GroupIdentity;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::control::maintenance::is_connected;
use crate::control::registry_client::{self, ANSWER_MAX, serving_here};
use crate::control::step_aside::sound_successor;
use crate::control::{repair, survey};
use crate::directory::GroupCell;
use crate::messages::group::{ChangeMembers, ConfirmIndex, GetLatestChange, TransferLeader};
use crate::messages::snapshot::FetchSnapshot;
use crate::messages::supervisor::RemoveGroup;
use crate::node::node_parts::NodeParts;
use crate::runtime::mailbox::{ActorKind, Offer, offer};

/// Commands that one entry of the registry carries.
const COMMANDS_MAX: usize = 256;
/// Steps that run together.
const BATCH_MAX: usize = 128;
/// New groups without a committed entry, beyond which no further batch is created.
const ELECTING_MAX: usize = 384;
/// How long one pass creates replicas.
const CREATING_MAX: Duration = Duration::from_secs(2);
/// How long one pass waits for a deletion: a machine may take long to destroy its storage.
const DELETING_MAX: Duration = Duration::from_secs(1);
/// How long connected peers get to tell of a group first.
const PEERS_MAX: Duration = Duration::from_secs(10);

/// A group with a replica on each node of the configuration is meant for every node.
pub fn placement(parts: &NodeParts, nodes: std::collections::BTreeSet<NodeId>) -> Placement {
    let is_everywhere = super::first_nodes::all(parts).all(|peer| nodes.contains(&peer.node));
    if is_everywhere { Placement::Everywhere } else { Placement::Nodes(nodes) }
}

/// Carries steps out, deletions last: they cannot be taken back. Returns whether it has begun a transfer of leadership.
pub(super) async fn carry_out(parts: &Arc<NodeParts>, steps: Vec<Step>) -> bool {
    let (mut commands, mut damaged, mut deletions) = (Vec::new(), Vec::new(), Vec::new());
    let (mut settled, mut creations, mut transfers) = (Vec::new(), Vec::new(), Vec::new());
    for step in steps {
        tracing::debug!(?step, "step towards the desired state");
        match step {
            Step::Tell(command) => commands.push(command),
            Step::Register(groups) => commands.extend(registration(parts, &groups)),
            Step::Settle { group, seen, generation } => settled.push((group, seen, generation)),
            Step::Create { group, name, members, .. } => creations.push((group, name, members)),
            Step::Fetch { group, name, replica, from } => {
                let create = Some(GroupIdentity { name, replica });
                // It may have been installed since the node was surveyed.
                let is_stored = parts.directory.group(group).is_some_and(|cell| cell.is_stored());
                if let Some(transfer) = parts.directory.snapshot_transfer().filter(|_| !is_stored) {
                    let take = FetchSnapshot { group, from, create };
                    let _ = offer(&transfer, ActorKind::Copier, take);
                }
            }
            Step::Change { group, seen, change } => {
                parts.directory.tell(group, ChangeMembers { seen, change });
            }
            Step::HandOver { group, to } => {
                transfers.extend(sound_successor(parts, group, to).map(|to| (group, to)));
            }
            Step::Replace { group, replica } => damaged.push((group, replica)),
            Step::Delete { group, replica } => deletions.push((group, replica)),
        }
    }
    let transfers = survey::to_fit_targets(parts, transfers, survey::Transfer::Needed).await;
    for &(group, to) in &transfers {
        parts.directory.tell(group, TransferLeader { to });
    }
    create_paced(parts, creations).await;
    let settled = in_batches(parts, settled, |parts, (group, seen, generation)| async move {
        is_in_force(&parts, group, seen).await.then_some(Command::Settle { group, generation })
    });
    commands.extend(settled.await.into_iter().flatten());
    repair::request(parts, damaged);
    tell_all(parts, commands).await;
    in_batches(parts, deletions, delete).await;
    !transfers.is_empty()
}

/// Creates replicas no faster than their groups elect leaders: thousands of elections at once time out, and begin again. All nodes
/// go in the same order, so this also keeps them in step. The next pass creates what is left.
async fn create_paced(parts: &Arc<NodeParts>, mut creations: Vec<(GroupId, String, Vec<Member>)>) {
    let until = Instant::now() + CREATING_MAX;
    let mut electing =
        if creations.len() > BATCH_MAX { parts.directory.groups() } else { Vec::new() };
    while !creations.is_empty() && Instant::now() < until {
        let batch = creations.drain(..creations.len().min(BATCH_MAX)).collect();
        let created = in_batches(parts, batch, |parts, (group, name, members)| async move {
            if let Err(why) = registry_client::create(&parts, group, &name, members).await {
                tracing::warn!(%group, why, "a replica is not created yet");
            }
            Some((group, parts.directory.group(group)?))
        });
        electing.extend(created.await.into_iter().flatten());
        while !creations.is_empty() && Instant::now() < until {
            electing.retain(|(_, cell)| {
                cell.with_status(|it| it.commit == LogIndex::ZERO && !it.health.is_out())
            });
            if electing.len() <= ELECTING_MAX {
                break;
            }
            sleep(parts.settings.tick).await;
        }
    }
}

async fn tell_all(parts: &Arc<NodeParts>, mut commands: Vec<Command>) {
    let mut outcomes = Vec::new();
    while !commands.is_empty() {
        let rest = commands.split_off(commands.len().min(COMMANDS_MAX));
        if serving_here(parts).is_some() {
            outcomes.extend(registry_client::propose(parts, commands).await);
        } else {
            // They leave in order. One that overtakes another is at worst refused, and repeated by the next pass.
            let tell = |parts, command| async move { registry_client::tell(&parts, command).await };
            outcomes.extend(in_batches(parts, commands, tell).await);
        }
        commands = rest;
    }
    for outcome in outcomes {
        match outcome {
            Ok(Accepted { conflicts, .. }) => parts.note_apart(conflicts),
            // The registry has moved on: the next pass sees how.
            Err(error) => tracing::debug!(%error, "a command to the registry failed"),
        }
    }
}

/// The command that tells the registry of groups on this node; none while one of them is still being read.
fn registration(parts: &NodeParts, groups: &[GroupId]) -> Option<Command> {
    let mut stored = Vec::new();
    for group in groups {
        let cell = parts.directory.group(*group)?;
        let (status, members) = (cell.status(), members_to_tell(parts, *group, &cell)?);
        let nodes = members.iter().map(|member| member.node).collect();
        let is_everywhere =
            parts.everywhere.contains(group) || placement(parts, nodes) == Placement::Everywhere;
        let name = status.name.to_string();
        if name.is_empty() {
            // Its identity cannot be read: its peers tell of it.
            continue;
        }
        stored.push(StoredGroup { group: *group, name, members, is_everywhere });
    }
    Some(Command::RegisterGroups { node: parts.node, groups: stored })
}

/// A replica's members, as far as it can read them; `None` if it is too early to tell.
fn members_to_tell(parts: &NodeParts, group: GroupId, cell: &GroupCell) -> Option<Vec<Member>> {
    let (status, registry) = (cell.status(), parts.registry_view().newest()?);
    let in_log = cell.missing_entries().map(|missing| missing.members);
    let members = in_log.unwrap_or_else(|| status.configuration.members.clone());
    if !members.is_empty() || status.health.is_out() && registry.groups().contains_key(&group) {
        return Some(members);
    }
    let alone = Member { replica: status.replica, node: parts.node };
    (status.health.is_out() && !waits_for_peers(parts, &registry)).then(|| vec![alone])
}

/// Whether a peer may still tell the registry of a group whose members cannot be read here. Peers that are connected and silent
/// may be waiting too. While one is away, the registry changes no group anyway.
fn waits_for_peers(parts: &NodeParts, registry: &Registry) -> bool {
    let untold = registry.nodes().iter().filter(|(_, it)| it.is_member() && !it.has_registered);
    let peers = Vec::from_iter(untold.map(|(node, _)| *node).filter(|node| *node != parts.node));
    if peers.is_empty() {
        return false;
    }
    let mut since = parts.slots.cluster.waits_since.lock().unwrap_or_else(PoisonError::into_inner);
    let are_connected = peers.iter().all(|peer| is_connected(parts, *peer));
    *since = are_connected.then(|| since.unwrap_or_else(Instant::now));
    since.is_none_or(|since| since.elapsed() < PEERS_MAX)
}

/// Whether the configuration that this node saw is still the group's latest. It does not wait for the group to apply its commands.
async fn is_in_force(parts: &NodeParts, group: GroupId, seen: LogIndex) -> bool {
    let Some(cell) = parts.directory.group(group) else { return false };
    // First, since a leader that was deposed does not know. One that leads after a quorum has answered has all earlier changes.
    if registry_client::ask(&cell, |reply| ConfirmIndex { reply }).await.is_none() {
        return false;
    }
    let (reply, latest) = oneshot::channel();
    parts.directory.tell(group, GetLatestChange { reply });
    timeout(ANSWER_MAX, latest).await == Ok(Ok(Some(seen)))
}

async fn delete(parts: Arc<NodeParts>, (group, replica): (GroupId, ReplicaId)) {
    let (done, deleted) = oneshot::channel();
    let Some(supervisor) = parts.supervisor() else { return };
    let remove = RemoveGroup { group, replica, done };
    if offer(&supervisor, ActorKind::Supervisor, remove) == Offer::Queued {
        // A longer deletion goes on, and a later pass sees its end.
        let _ = timeout(DELETING_MAX, deleted).await;
    }
}

/// Runs `step` for each item, a batch at a time.
async fn in_batches<I, T: Send + 'static, F: Future<Output = T> + Send + 'static>(
    parts: &Arc<NodeParts>,
    items: Vec<I>,
    step: impl Fn(Arc<NodeParts>, I) -> F,
) -> Vec<T> {
    let (mut items, mut done) = (items.into_iter(), Vec::new());
    while items.len() > 0 {
        let batch: JoinSet<T> =
            items.by_ref().take(BATCH_MAX).map(|item| step(parts.clone(), item)).collect();
        done.extend(batch.join_all().await);
    }
    done
}
