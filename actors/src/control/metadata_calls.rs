//! Metadata calls: changes of topics and layouts, from any node.
//!
//! ```text
//! the registry, confirmed → the caller checks and plans → command ─┬ accepted → this node reads it back
//!           ↑                                                      ├ no answer → the same command again
//!           └──────────────────────────────────────────────────────┴ outdated
//! ```
//!
//! Promise: a call ends within [`CALL_MAX`]. Any error but `Unavailable` means that nothing has changed.

use std::sync::Arc;
use std::time::Duration;

use polyraft_core::cluster::balancer::{self, Usage};
use polyraft_core::cluster::cluster_version::WITH_TOPICS;
use polyraft_core::cluster::planner::Cluster;
use polyraft_core::cluster::registry::{
    Accepted, Command, MetadataError, Refusal, Registry, RegistryError,
};
use polyraft_core::ids::NodeId;
use polyraft_core::ports::Contact;
use tokio::time::{Instant, sleep, timeout_at};

use crate::control::{checked_change, registry_client, version_raise};
use crate::node::node_parts::NodeParts;

/// Longest that a call takes.
pub const CALL_MAX: Duration = Duration::from_secs(30);
/// How long nodes that have just started may take to announce their versions and labels.
const START_MAX: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(50);

/// The planner's input for new groups, without asking any node. They have no size yet, so percentages do for disks.
pub fn cluster<'a>(parts: &NodeParts, registry: &'a Registry) -> Cluster<'a> {
    balancer::cluster(registry, &usages(parts))
}

/// The usage of each running node, by its heartbeats.
pub fn usages(parts: &NodeParts) -> std::collections::BTreeMap<NodeId, Usage> {
    let of_peer = |peer| (peer, Some((parts.directory.beats.disk_percent(peer).into(), 100)));
    let peers = parts.directory.leaders.live().into_iter().map(of_peer);
    let disks = peers.chain([(parts.node, parts.disk_usage())]);
    let usages = disks.map(|(node, disk)| {
        (node, Usage { disk, is_impaired: parts.should_get_no_quorum(node), ..Usage::default() })
    });
    usages.collect()
}

/// The registry as a quorum confirms it, which is bootstrapped if there is none: a node cannot know that no other has just
/// done so.
///
/// # Errors
/// It does not answer within [`CALL_MAX`].
pub async fn read(parts: &Arc<NodeParts>) -> Result<Arc<Registry>, RegistryError> {
    let mut why = format!("no answer within {CALL_MAX:?}");
    let outcome = timeout_at(Instant::now() + CALL_MAX, current(parts, &mut why)).await;
    outcome.map_err(|_| RegistryError::Unavailable(why))?
}

/// Asks until the registry answers, and notes why it has not.
async fn current(parts: &Arc<NodeParts>, why: &mut String) -> Result<Arc<Registry>, RegistryError> {
    loop {
        match checked_change::current(parts).await {
            Err(RegistryError::Unavailable(reason)) if !parts.is_stopping() => *why = reason,
            outcome => return outcome,
        }
        sleep(PAUSE).await;
    }
}

/// Commits the command that `make` derives from the current registry, and returns it with its answer.
///
/// # Errors
/// That of `make`, or the registry's.
///
/// # Cancellation
/// Dropping the future is safe. The command may be carried out all the same.
pub async fn commit(
    parts: &Arc<NodeParts>,
    make: impl Fn(&Registry) -> Result<Command, MetadataError>,
) -> Result<(Command, Accepted), MetadataError> {
    let until = Instant::now() + CALL_MAX;
    // One at a time, so that each plan counts the replicas of those before.
    let Ok(_turn) = timeout_at(until, parts.slots.cluster.metadata_calls.lock()).await else {
        let why = "earlier calls of this node wait for it".to_owned();
        return Err(RegistryError::Unavailable(why).into());
    };
    commit_until(parts, make, until).await
}

/// The same for a command that places no replica. Many of these may be under way, and then share entries.
///
/// # Errors
/// That of `make`, or the registry's.
///
/// # Cancellation
/// Dropping the future is safe. The command may be carried out all the same.
pub async fn commit_unplanned(
    parts: &Arc<NodeParts>,
    make: impl Fn(&Registry) -> Result<Command, MetadataError>,
) -> Result<(Command, Accepted), MetadataError> {
    commit_until(parts, make, Instant::now() + CALL_MAX).await
}

async fn commit_until(
    parts: &Arc<NodeParts>,
    make: impl Fn(&Registry) -> Result<Command, MetadataError>,
    until: Instant,
) -> Result<(Command, Accepted), MetadataError> {
    let mut why = format!("no answer within {CALL_MAX:?}");
    let outcome = timeout_at(until, attempts(parts, make, &mut why)).await;
    let committed = outcome.map_err(|_| RegistryError::Unavailable(why))??;
    let read_back = async {
        while registry_client::follow(parts).await.is_err() {
            sleep(PAUSE).await;
        }
    };
    // The change is made, whether this node gets to see it or not.
    let _ = timeout_at(until, read_back).await;
    Ok(committed)
}

async fn attempts(
    parts: &Arc<NodeParts>,
    make: impl Fn(&Registry) -> Result<Command, MetadataError>,
    why: &mut String,
) -> Result<(Command, Accepted), MetadataError> {
    loop {
        let command = make(&*prepared(parts, why).await?)?;
        let mut is_repeated = false;
        let error = loop {
            match registry_client::insist(parts, command.clone()).await {
                Ok(accepted) => return Ok((command, accepted)),
                Err(RegistryError::Unavailable(reason)) if !parts.is_stopping() => {
                    (*why, is_repeated) = (reason, true)
                }
                Err(error) => break error,
            }
            sleep(PAUSE).await;
        };
        if is_repeated {
            // The first attempt may be what the last one was refused for.
            if let Command::DeleteTopic(topic, _) | Command::DeleteRestoredTopic(topic, _) = command
                && prepared(parts, why)
                    .await
                    .is_ok_and(|registry| registry.topic_by_id(topic).is_none())
            {
                return Ok((command, Accepted::default()));
            }
            return Err(RegistryError::Unavailable(format!("{why}; the outcome is unknown")).into());
        }
        if error != Refusal::Outdated.into() {
            return Err(error.into());
        }
        sleep(PAUSE).await;
    }
}

/// The registry, once it has topics and the labels of the nodes that run.
async fn prepared(
    parts: &Arc<NodeParts>,
    why: &mut String,
) -> Result<Arc<Registry>, RegistryError> {
    let mut first_read = None;
    let runs =
        |node: NodeId| node == parts.node || parts.transport.contact(node) == Contact::Connected;
    loop {
        let registry = current(parts, why).await?;
        let is_late = first_read.get_or_insert_with(Instant::now).elapsed() > START_MAX;
        let mut members =
            registry.nodes().iter().filter(|(id, node)| node.is_member() && runs(**id));
        let is_complete = members.all(|(id, _)| registry.labels(*id).is_some())
            && registry.unregistered().is_none();
        if registry.version() >= WITH_TOPICS && (is_complete || is_late) {
            return Ok(registry);
        } else if is_late {
            version_raise::to_at_least(parts, &registry, WITH_TOPICS)?;
        }
        sleep(PAUSE).await;
    }
}
