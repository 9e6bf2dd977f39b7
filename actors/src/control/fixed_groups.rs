//! Fixed groups: those whose own storage has no snapshots, so that a move to another node would never end.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use polyraft_core::cluster::registry::{Change, RegistryError};
use polyraft_core::cluster::risk::Risk;
use polyraft_core::ids::GroupId;
use tokio::time::{Instant, sleep};

use crate::control::{checked_change, machine_calls, survey};
use crate::node::node_parts::NodeParts;

/// How long a group that was just added may take to start its first replica.
const START_MAX: Duration = Duration::from_secs(2);
/// Between two surveys meanwhile.
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// The fixed ones among `groups`, as far as their replicas answer. Asks no peer if all run here and have snapshots.
pub async fn among(parts: &Arc<NodeParts>, mut groups: BTreeSet<GroupId>) -> BTreeSet<GroupId> {
    groups.retain(|group| {
        let cell = parts.directory.group(*group);
        !cell.is_some_and(|cell| cell.storage.is_known() && cell.supports_snapshots())
    });
    // A survey grows with the cluster, so a single move asks its leader first.
    if let Some(&group) = groups.first().filter(|_| groups.len() == 1)
        && let Some(led) = parts.directory.leaders.of(group)
        && machine_calls::ask(parts, led.leader, group, None)
            .await
            .is_some_and(|it| it.has_snapshots)
    {
        groups.clear();
    }
    let until = Instant::now() + START_MAX;
    while !groups.is_empty() {
        let health = survey::survey(parts).await;
        let is_silent = |group| health.groups.get(group).is_some_and(|it| it.live.is_empty());
        if !groups.iter().any(is_silent) || Instant::now() >= until {
            groups.retain(|group| health.is_fixed(*group));
            break;
        }
        sleep(ASK_AGAIN).await;
    }
    groups
}

/// Refuses a change that needs a new replica of a fixed group. Other risks are accepted.
///
/// # Errors
/// See [`RegistryError`].
pub async fn check(parts: &Arc<NodeParts>, change: &Change) -> Result<(), RegistryError> {
    let mut risks = checked_change::risks_of(parts, change).await?;
    risks.retain(|risk| matches!(risk, Risk::NoSnapshots { .. }));
    if risks.is_empty() { Ok(()) } else { Err(RegistryError::AtRisk(risks)) }
}
