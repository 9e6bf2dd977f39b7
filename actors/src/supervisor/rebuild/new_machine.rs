//! New machine: calls the user's factory on a worker, before a group's actors start.
//!
//! Promise: factories that block stop no running replica. The callers of a replica that waits go to other nodes.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use polyraft_core::cluster::registry::REGISTRY_GROUP;
use polyraft_core::cluster::topic::PartitionName;
use polyraft_core::ids::GroupId;
use polyraft_core::ports::state_machine::StateMachine;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout};

use super::RebuildError;
use super::own_storage::on_worker;
use crate::directory::GroupCell;
use crate::node::node_parts::NodeParts;

/// A factory that takes longer is slow.
const QUICK_MAX: Duration = Duration::from_secs(1);
/// One that takes this long is reported.
const BLOCKED_AFTER: Duration = Duration::from_secs(10);
/// Between two warnings about it.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// A machine that no applier has yet. The fields are dropped in this order.
pub(super) struct NewMachine {
    pub machine: Box<dyn StateMachine>,
    /// Keeps a later incarnation from making another one over the same storage.
    pub in_use: Arc<()>,
}

pub(super) async fn make(
    parts: &Arc<NodeParts>,
    cell: &Arc<GroupCell>,
    group: GroupId,
) -> Result<NewMachine, RebuildError> {
    let runtime = Handle::current();
    let call_factory = move |parts: &NodeParts, cell: &GroupCell| {
        // A factory may spawn tasks.
        let _entered = runtime.enter();
        Ok(NewMachine { machine: parts.new_machine(group, cell), in_use: cell.storage.begin_job() })
    };
    if group == REGISTRY_GROUP {
        return call_factory(parts, cell);
    }
    let called_at = OnceLock::new();
    let mut making = std::pin::pin!(async {
        let (name, threads) = (cell.status().name, parts.workers.threads_max());
        let permits =
            parts.slots.factory_permits.take(PartitionName::kind_of(&name), threads).await;
        called_at.get_or_init(Instant::now);
        let job = move |parts: &NodeParts, cell: &GroupCell| {
            let _permits = permits;
            call_factory(parts, cell)
        };
        on_worker(parts, cell, job).await
    });
    let mut warn_at = Instant::now();
    let made = loop {
        match timeout(QUICK_MAX, &mut making).await {
            Ok(made) => break made,
            Err(_) if parts.is_stopping() || cell.is_out() => break Err(RebuildError::Interrupted),
            // Again each time: a node that has just started may not know the routes yet.
            Err(_) => parts.directory.divert_callers(cell),
        }
        let is_blocked = called_at.get().is_some_and(|at| at.elapsed() >= BLOCKED_AFTER);
        cell.storage.is_factory_blocked.store(is_blocked, SeqCst);
        if is_blocked && Instant::now() >= warn_at {
            warn_at = Instant::now() + WARNING_INTERVAL;
            tracing::warn!(%group, "a replica waits for its factory, and others may wait behind it");
        }
    };
    cell.storage.is_factory_blocked.store(false, SeqCst);
    made
}
