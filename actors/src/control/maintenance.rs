//! Maintenance: a node's answers to the calls of backups, restores, recoveries, comparisons, scrubs and repairs.
//!
//! ```text
//! any node ─call═link═→ Reconciler ─answer→ positions, backup, restore, recovery, comparison
//! ```
//!
//! These are no actors: each call is a future, on the reconciler or on a local caller. Every call may be repeated.
//! Not here: the order of the calls, which `polyraft` has. Only comparisons and the search for a moment are led from here.

mod backup;
pub mod comparison;
pub mod known_topics;
pub mod moment;
mod passes;
pub mod positions;
mod recovery;
pub mod reports;
mod restore;
mod salvage;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft_core::apply::executor::Executor;
use polyraft_core::cluster::cluster_version::{WITH_BACKUPS, WITH_DIGESTS};
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::maintenance::MaintenanceError;
pub use polyraft_core::maintenance::MaintenanceError::{Refused, Unavailable};
use polyraft_core::maintenance::proto::call::Kind;
use polyraft_core::maintenance::proto::{Answer, Call};
use polyraft_core::ports::Contact;
use polyraft_core::status::Health;
use polyraft_core::wire::registry_wire::RegistryBody;
use prost::Message;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

pub(crate) use recovery::follow_given_up;
pub use restore::undeleted;
pub use salvage::verify_state;

use crate::control::{block_repair, entry_repair, registry_client, scrub};
use crate::directory::{GroupAddrs, GroupCell};
use crate::node::node_parts::NodeParts;

/// Longest that a node works on one call.
const WORK_MAX: Duration = Duration::from_secs(20);
/// What its caller waits longer.
const TRAVEL_MAX: Duration = Duration::from_secs(2);
/// Between two checks of something that is waited for.
const POLL: Duration = Duration::from_millis(20);

/// The outcome of a step.
pub type Outcome<T> = Result<T, MaintenanceError>;

/// Whether `node` is this one, or connected.
pub fn is_connected(parts: &NodeParts, node: NodeId) -> bool {
    node == parts.node || parts.transport.contact(node) == Contact::Connected
}

/// Whether `node` is connected, and has announced that it does not support this cluster version.
pub fn lacks_version(parts: &NodeParts, node: NodeId, needed: u32) -> bool {
    let version = parts.directory.beats.versions().get(&node).copied();
    is_connected(parts, node) && version.is_some_and(|version| version < needed)
}

/// Asks a node, which may be this one. Ends within 22 s, and at once if the link does.
///
/// # Errors
/// The node's own, or that it does not answer. All name the node.
///
/// # Cancellation
/// Dropping the future is safe; the call may be carried out all the same.
pub async fn call(parts: &Arc<NodeParts>, node: NodeId, call: Kind) -> Outcome<Answer> {
    let answered = match node == parts.node {
        true => carry_out(parts, call).await,
        false => call_peer(parts, node, call).await,
    };
    answered.map_err(|error| error.about(format_args!("node {node}")))
}

pub(super) async fn call_peer(parts: &NodeParts, node: NodeId, call: Kind) -> Outcome<Answer> {
    let needed = match call {
        Kind::Scrub(_) | Kind::ReadBlock(_) | Kind::ReadEntry(_) | Kind::CheckState(_) => {
            WITH_DIGESTS
        }
        _ => WITH_BACKUPS,
    };
    if lacks_version(parts, node, needed) {
        return Err(Refused("it runs an earlier version: upgrade it first".into()));
    }
    let body = RegistryBody::Maintain(Call { kind: Some(call) }.encode_to_vec().into());
    let answer = tokio::select! {
        biased;
        () = until(|| !is_connected(parts, node)) => None,
        answer = registry_client::call(parts, node, body, WORK_MAX + TRAVEL_MAX) => answer,
    };
    let Some(RegistryBody::Maintained(answer)) = answer else {
        return Err(Unavailable("it does not answer".into()));
    };
    match Answer::decode(answer).map_err(|error| Refused(error.to_string()))? {
        answer if answer.failed.is_empty() => Ok(answer),
        Answer { failed, is_final: true, .. } => Err(Refused(failed)),
        Answer { failed, .. } => Err(Unavailable(failed)),
    }
}

/// The answer to a peer's call.
pub(crate) async fn answer(parts: &Arc<NodeParts>, call: Bytes) -> Bytes {
    let answer = match Call::decode(call).ok().and_then(|call| call.kind) {
        Some(call) => carry_out(parts, call).await,
        None => Err(Refused("it does not know this call".into())),
    };
    let failed = |error: MaintenanceError| Answer {
        failed: error.to_string(),
        is_final: matches!(error, Refused(_)),
        ..Answer::default()
    };
    answer.unwrap_or_else(failed).encode_to_vec().into()
}

async fn carry_out(parts: &Arc<NodeParts>, call: Kind) -> Outcome<Answer> {
    if parts.fencing.of_node().is_some() || parts.is_stopping() {
        return Err(Refused("it is out of service".into()));
    }
    let mut answer = Answer::default();
    let work = async {
        match call {
            Kind::Survey(call) => answer.surveyed = Some(positions::here(parts, call).await?),
            Kind::OpenBackup(call) => answer.opened = Some(backup::open(parts, call).await?),
            Kind::ReadBackup(call) => answer.part = backup::read(parts, call).await?,
            Kind::OpenPass(call) => answer.opened = Some(passes::open(parts, call).await?),
            Kind::RenewBackup(backup) => answer.groups = passes::renew(parts, backup),
            Kind::EndBackup(backup) => passes::end(parts, backup),
            Kind::Hold(call) => answer.surveyed = Some(moment::hold(parts, &call)),
            Kind::PinPasses(call) => passes::pin_all(parts, &call),
            Kind::WriteRestore(call) => restore::write(parts, call).await?,
            Kind::CancelRestore(group) => restore::cancel(parts, group).await,
            Kind::Hash(call) => answer.hashed = Some(comparison::hash(parts, call).await?),
            Kind::Differs(call) => comparison::fence(parts, &call).await?,
            Kind::Reinstate(call) => comparison::reinstate(parts, call).await?,
            Kind::GiveUp(call) => recovery::give_up(parts, &call).await?,
            Kind::Recover(call) => recovery::recover(parts, call).await?,
            Kind::Scrub(call) => answer.scrubbed = Some(scrub::answer(parts, call).await?),
            Kind::ReadBlock(call) => answer.part = block_repair::answer(parts, call).await?,
            Kind::ReadEntry(call) => answer.part = entry_repair::answer(parts, call).await?,
            Kind::CheckState(call) => answer.scrubbed = Some(salvage::check(parts, call).await?),
            Kind::Report(_) => answer.part = reports::answer(parts).await?,
        }
        Ok(())
    };
    let late = || Err(Unavailable(format!("it is not done after {WORK_MAX:?}")));
    timeout(WORK_MAX, work).await.unwrap_or_else(|_| late()).map(|()| answer)
}

async fn until(is_so: impl Fn() -> bool) {
    while !is_so() {
        sleep(POLL).await;
    }
}

/// This node's replica of a group, and its actors.
pub(super) fn running(parts: &NodeParts, group: u64) -> Outcome<(Arc<GroupCell>, Arc<GroupAddrs>)> {
    let cell = parts.directory.group(GroupId::new(group)).filter(|cell| cell.is_stored());
    let cell = cell.ok_or_else(|| Unavailable("it has no replica".into()))?;
    match (cell.status().health, cell.addrs()) {
        (Health::Faulted(why), _) => Err(Refused(format!("its replica is faulted: {why}"))),
        (_, Some(addrs)) => Ok((cell, addrs)),
        (_, None) => Err(restarted()),
    }
}

fn restarted() -> MaintenanceError {
    Unavailable("its replica is being restarted".into())
}

/// Runs `job` on a worker, between two slices of the group.
pub(super) async fn with_executor<T: Send + 'static>(
    addrs: &GroupAddrs,
    job: impl FnOnce(&mut Executor) -> T + Send + 'static,
) -> Outcome<T> {
    let (reply, done) = oneshot::channel();
    addrs.desk.between_slices(Box::new(move |executor| drop(reply.send(job(executor)))));
    done.await.map_err(|_| restarted())
}

/// Runs `job` on a worker.
pub(crate) async fn blocking<T: Send + 'static>(
    parts: &NodeParts,
    job: impl FnOnce() -> T + Send + 'static,
) -> Outcome<T> {
    let (reply, done) = oneshot::channel();
    parts.workers.run(Box::new(move || drop(reply.send(job()))));
    done.await.map_err(|_| Unavailable("it is stopping".into()))
}

/// Repeats `attempt` while it is unavailable, for up to `within`.
///
/// # Errors
/// That of the last attempt.
pub async fn retried<T, F: Future<Output = Outcome<T>>>(
    within: Duration,
    mut attempt: impl FnMut() -> F,
) -> Outcome<T> {
    let (until, mut pause) = (Instant::now() + within, POLL);
    loop {
        match attempt().await {
            Err(Unavailable(_)) if Instant::now() < until => sleep(pause).await,
            outcome => return outcome,
        }
        pause = (2 * pause).min(Duration::from_millis(500));
    }
}
