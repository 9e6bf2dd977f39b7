//! Machine calls: ask all replicas of a group for their machines' versions, or have them skip a command. From any node.
//!
//! Not here: why a skip is safe ([`polyraft_core::cluster::skip`]); the replicas' side (`holds`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use polyraft_core::cluster::cluster_version::{WITH_MACHINES, WITH_SESSIONS};
use polyraft_core::cluster::registry::{
    Command, GroupRecord, LayoutCommand, REGISTRY_GROUP, Refusal, Registry, RegistryError,
    ReplicaRecord, ReplicaState,
};
use polyraft_core::cluster::skip::{self, CommandAt, MachineReport, ReplicaError};
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::ports::Contact;
use polyraft_core::wire::registry_wire::RegistryBody;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::control::{checked_change, holds, registry_client, survey, version_raise};
use crate::node::node_parts::NodeParts;

/// Longest wait for one answer.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// How long a call is repeated while nodes, replicas or the registry may just be starting.
const RETRY_MAX: Duration = Duration::from_secs(5);
/// Between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The lowest version among the machines of all replicas that a group has, or is to have.
///
/// # Errors
/// See [`ReplicaError`].
pub async fn lowest_version(parts: &Arc<NodeParts>, group: GroupId) -> Result<u32, ReplicaError> {
    retried(|| async move {
        let nodes = match registry_client::confirmed(parts).await? {
            Some(registry) => {
                let record = record(&registry, group)?;
                &holders(parts, &registry, record) | &registry.nodes_of(record)
            }
            // Members do not change without a registry.
            None => {
                let cell = parts.directory.group(group).ok_or(Refusal::UnknownGroup(group))?;
                cell.status().configuration.members.iter().map(|member| member.node).collect()
            }
        };
        let reports = ask_all(parts, &nodes, group, None).await?;
        // `None` is the least.
        let lowest = reports.iter().map(|(node, report)| (report.version, *node)).min();
        let (version, node) = lowest.unwrap_or((None, parts.node));
        version.ok_or(ReplicaError::NotOpen(node))
    })
    .await
}

/// Has the registry keep that a group needs machines of `version`, so that this outlasts a restore. Returns false if the cluster has
/// no registry, or is below version 14.
///
/// # Errors
/// The registry does not answer, or has no such group.
pub async fn require_version(
    parts: &Arc<NodeParts>,
    group: GroupId,
    version: u32,
) -> Result<bool, RegistryError> {
    let registry = registry_client::confirmed(parts).await?;
    let Some(registry) = registry.filter(|it| it.version() >= WITH_MACHINES) else {
        return Ok(false);
    };
    if registry.required_version(group) < version {
        registry_client::insist(parts, LayoutCommand::RequireVersion(group, version).into())
            .await?;
        // A recovery asks for this node's copy: the registry's last replica may lack the version.
        registry_client::confirmed(parts).await?;
    }
    Ok(true)
}

/// Has every replica of a group skip a command. Returns once the registry has the decision.
///
/// # Errors
/// See [`ReplicaError`].
///
/// # Cancellation
/// Dropping the future is safe. The command may be skipped all the same.
pub async fn skip(
    parts: &Arc<NodeParts>,
    group: GroupId,
    at: CommandAt,
) -> Result<(), ReplicaError> {
    retried(|| async move {
        let registry = checked_change::current(parts).await?;
        let record = record(&registry, group)?;
        if registry.version() < WITH_SESSIONS {
            version_raise::to_at_least(parts, &registry, WITH_SESSIONS)?;
            return Err(Refusal::Outdated.into());
        }
        if registry.skipped(group).any(|skipped| skipped == at) {
            return Ok(());
        }
        let (nodes, generation) = (holders(parts, &registry, record), record.generation);
        // The first round changes nothing, so that a mistaken call stops no replica.
        for hold in [None, Some((at, generation))] {
            skip::check(at, &ask_all(parts, &nodes, group, hold).await?)?;
        }
        let decision = Command::DecideSkip { group, generation, skip: Some(at) };
        registry_client::insist(parts, decision).await?;
        tracing::warn!(%group, index = %at.0, sub_index = at.1, "a command is skipped");
        Ok(())
    })
    .await
}

async fn retried<T, F: Future<Output = Result<T, ReplicaError>>>(
    attempt: impl Fn() -> F,
) -> Result<T, ReplicaError> {
    use Refusal::{NotRegistered, Outdated};
    use RegistryError::{Refused, Unavailable};
    let until = Instant::now() + RETRY_MAX;
    loop {
        match attempt().await {
            Err(
                ReplicaError::NoAnswer(_)
                | ReplicaError::NotOpen(_)
                | ReplicaError::Registry(Unavailable(_) | Refused(NotRegistered(_) | Outdated)),
            ) if Instant::now() < until => sleep(RETRY_PAUSE).await,
            outcome => return outcome,
        }
    }
}

fn record(registry: &Registry, group: GroupId) -> Result<&GroupRecord, Refusal> {
    if let Some(node) = registry.unregistered() {
        return Err(Refusal::NotRegistered(node));
    }
    let record = registry.groups().get(&group);
    record
        .filter(|it| !it.is_removed && group != REGISTRY_GROUP)
        .ok_or(Refusal::UnknownGroup(group))
}

/// The nodes whose replicas are members, or may become members. One whose data was given up counts only if it runs.
fn holders(parts: &NodeParts, registry: &Registry, record: &GroupRecord) -> BTreeSet<NodeId> {
    let counts = |replica: &&ReplicaRecord| {
        let node = replica.node;
        let runs = node == parts.node || parts.transport.contact(node) == Contact::Connected;
        let has_data = registry.nodes().get(&node).is_some_and(|it| it.data != 0);
        replica.state != ReplicaState::Retired && (has_data || runs)
    };
    record.replicas.values().filter(counts).map(|replica| replica.node).collect()
}

async fn ask_all(
    parts: &Arc<NodeParts>,
    nodes: &BTreeSet<NodeId>,
    group: GroupId,
    hold: Option<(CommandAt, u64)>,
) -> Result<BTreeMap<NodeId, MachineReport>, ReplicaError> {
    let mut asked = JoinSet::new();
    for &node in nodes {
        let parts = parts.clone();
        asked.spawn(async move { Some((node, ask(&parts, node, group, hold).await?)) });
    }
    let reports: BTreeMap<_, _> = asked.join_all().await.into_iter().flatten().collect();
    match nodes.iter().find(|node| !reports.contains_key(node)) {
        Some(node) => Err(ReplicaError::NoAnswer(*node)),
        None => Ok(reports),
    }
}

pub(super) async fn ask(
    parts: &NodeParts,
    node: NodeId,
    group: GroupId,
    hold: Option<(CommandAt, u64)>,
) -> Option<MachineReport> {
    if node == parts.node {
        return holds::answer(parts, group, hold).await;
    }
    if survey::versions(parts).remove(&node).flatten()? < WITH_SESSIONS {
        // It cannot be asked, and its machines cannot state a version.
        return Some(MachineReport { version: Some(0), ..MachineReport::default() });
    }
    match registry_client::call(parts, node, RegistryBody::AskMachine(group, hold), ANSWER_MAX)
        .await?
    {
        RegistryBody::Machine(report) => report,
        _ => None,
    }
}
