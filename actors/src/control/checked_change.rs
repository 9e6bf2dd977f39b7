//! Checked changes: removals and moves that are held against the cluster's health first, and taken back.
//!
//! ```text
//! Change → the registry, raised to the newest version if it can be → survey → risks? ─none, or forced→ the registry
//! ```
//!
//! Not here: what counts as a risk ([`polyraft_core::cluster::risk`]).

use std::sync::Arc;
use std::time::Duration;

use polyraft_core::cluster::cluster_version::{NEWEST, WITH_MOMENTS};
use polyraft_core::cluster::health::ClusterHealth;
use polyraft_core::cluster::registry::{
    Change, Command, NodeState, REGISTRY_GROUP, Refusal, Registry, RegistryError,
};
use polyraft_core::cluster::risk::Risk;
use polyraft_core::cluster::topic::PartitionName;
use polyraft_core::ids::NodeId;
use tokio::time::{Instant, sleep};

use crate::control::{registry_client, survey, version_raise};
use crate::node::node_parts::NodeParts;

/// How long risks may take to pass: a node that was just started has to join, one that was killed to be missed.
const RISKS_PASS: Duration = Duration::from_secs(5);
/// Between two checks meanwhile.
const CHECK_AGAIN: Duration = Duration::from_millis(250);

/// What speaks against a change now.
///
/// # Errors
/// The registry would refuse it, or does not answer.
pub async fn risks_of(parts: &Arc<NodeParts>, change: &Change) -> Result<Vec<Risk>, RegistryError> {
    Ok(check(parts, change, false, false).await?.0)
}

/// Makes a change, unless something speaks against it and it is not forced.
///
/// # Errors
/// See [`RegistryError`].
///
/// # Cancellation
/// Dropping the future is safe. The change may be made all the same.
pub async fn make(
    parts: &Arc<NodeParts>,
    change: Change,
    is_forced: bool,
) -> Result<(), RegistryError> {
    match check(parts, &change, is_forced, !is_forced).await? {
        (risks, _) if !risks.is_empty() && !is_forced => Err(RegistryError::AtRisk(risks)),
        (_, Some(command)) => {
            if let (Change::RemoveNode { node, is_dead: true }, true) = (change, is_forced) {
                give_up_sole_copies(parts, node).await?;
            }
            registry_client::insist(parts, command).await.map(drop)
        }
        (_, None) => Ok(()),
    }
}

/// Groups without another replica could never leave a dead node, so its removal would not end.
async fn give_up_sole_copies(parts: &Arc<NodeParts>, dead: NodeId) -> Result<(), RegistryError> {
    let registry = current(parts).await?;
    let is_silent = !super::maintenance::is_connected(parts, dead);
    let loss = registry.loss_of(dead).filter(|_| is_silent && registry.version() >= WITH_MOMENTS);
    let Some(recovery) = loss else { return Ok(()) };
    tracing::warn!(node = %dead, groups = recovery.lost.len(), "groups are lost with their only node");
    registry_client::insist(parts, Command::Recover(Box::new(recovery))).await.map(drop)
}

/// The risks of a change, and its command unless the registry has it already. If it `may_wait`, risks get [`RISKS_PASS`]
/// to pass.
async fn check(
    parts: &Arc<NodeParts>,
    change: &Change,
    is_forced: bool,
    may_wait: bool,
) -> Result<(Vec<Risk>, Option<Command>), RegistryError> {
    let until = Instant::now() + RISKS_PASS;
    loop {
        let registry = current(parts).await?;
        if is_made(&registry, change) && (!is_forced || is_over(&registry, change)) {
            return Ok((Vec::new(), None));
        }
        let mut health = match *change {
            Change::RemoveNode { node, .. } if registry.version() >= WITH_MOMENTS => {
                let (mut health, usages) =
                    tokio::join!(survey::survey(parts), super::balancing::usages(parts));
                health.plan_removal(&registry, &usages, node, is_forced);
                health
            }
            _ => survey::survey(parts).await,
        };
        count_half_working_votes(parts, &mut health);
        note_obstacles(parts, &mut health);
        let risks = health.risks_of(&registry, change);
        let is_final = |risk: &Risk| matches!(risk, Risk::NoSnapshots { .. });
        let may_pass = match &risks {
            Ok(risks) => may_wait && !risks.is_empty() && !risks.iter().any(is_final),
            Err(Refusal::UnknownGroup(_)) => registry.unregistered().is_some(),
            Err(refusal) => matches!(refusal, Refusal::NotRegistered(_)),
        };
        if !may_pass || Instant::now() + CHECK_AGAIN > until {
            return Ok((risks?, Some(health.command(&registry, change.clone(), is_forced))));
        }
        sleep(CHECK_AGAIN).await;
    }
}

/// A voter that applies nothing, or takes no calls, still votes for the change that replaces it.
fn count_half_working_votes(parts: &NodeParts, health: &mut ClusterHealth) {
    let runs = |node: &NodeId| {
        health.nodes.get(node).is_some_and(|it| it.has_answered)
            || parts.directory.elsewhere.is_avoided(*node)
    };
    for (id, group) in &mut health.groups {
        if !group.has_quorum && group.damaged.is_empty() && parts.commits(*id) {
            let votes =
                parts.directory.leaders.of(*id).map(|led| led.in_sync().filter(runs).count());
            group.has_quorum = votes.is_some_and(|votes| 2 * votes > group.voters.len());
        }
    }
}

/// The registry takes changes on a short disk too.
fn note_obstacles(parts: &NodeParts, health: &mut ClusterHealth) {
    for (_, group) in health.groups.iter_mut().filter(|(id, _)| **id != REGISTRY_GROUP) {
        group.set_obstacles(
            parts.directory.fitness.conditions().obstacles(PartitionName::kind_of(&group.name)),
        );
    }
}

/// Tells the registry a command that needs a later cluster version, which is raised first.
///
/// # Errors
/// See [`RegistryError`]: a member that keeps the version from being raised is named.
///
/// # Cancellation
/// As for [`make`].
pub async fn tell_newest(parts: &Arc<NodeParts>, command: Command) -> Result<(), RegistryError> {
    let registry = current(parts).await?;
    if registry.version() < command.version() {
        let raise = version_raise::to_at_least(parts, &registry, command.version())?;
        registry_client::insist(parts, raise).await?;
    }
    registry_client::insist(parts, command).await.map(drop)
}

/// Raises the cluster version to this build's, past all holds, and returns the cluster's version.
///
/// # Errors
/// See [`RegistryError`]: a member that is down or not upgraded is named.
///
/// # Cancellation
/// As for [`make`].
pub async fn raise_version(parts: &Arc<NodeParts>) -> Result<u32, RegistryError> {
    let registry = current(parts).await?;
    if registry.version() < NEWEST {
        registry_client::insist(parts, registry.raise(NEWEST, survey::upgraded(parts))?).await?;
    }
    Ok(registry.version().max(NEWEST))
}

/// The registry as a quorum confirms it: bootstrapped if there is none, and of the newest version that every member
/// supports and allows.
///
/// # Errors
/// See [`RegistryError`].
pub async fn current(parts: &Arc<NodeParts>) -> Result<Arc<Registry>, RegistryError> {
    if let Some(registry) = registry_client::confirmed(parts).await? {
        let Some(raise) = version_raise::automatic(parts, &registry) else {
            return Ok(registry);
        };
        registry_client::insist(parts, raise).await?;
    } else {
        // Any command bootstraps it; this one changes nothing.
        let nothing = Command::DrainNode { node: parts.node, is_draining: false };
        registry_client::insist(parts, nothing).await?;
    }
    let until = Instant::now() + RISKS_PASS;
    loop {
        match registry_client::confirmed(parts).await? {
            Some(registry) => return Ok(registry),
            None if Instant::now() < until => sleep(CHECK_AGAIN).await,
            None => return Err(RegistryError::Unavailable("it is being bootstrapped".into())),
        }
    }
}

/// Whether the registry has this removal already.
fn is_made(registry: &Registry, change: &Change) -> bool {
    let Change::RemoveNode { node, is_dead } = change else { return false };
    let record = registry.nodes().get(node);
    record.is_some_and(|record| !record.is_member() && (!is_dead || record.data == 0))
}

/// Whether it is carried out, too.
fn is_over(registry: &Registry, change: &Change) -> bool {
    let Change::RemoveNode { node, .. } = change else { return false };
    registry.nodes().get(node).is_some_and(|record| record.state == NodeState::Removed)
}
