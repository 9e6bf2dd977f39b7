//! New machine: calls the user's factory on a worker, before a group's actors start.
//!
//! Promise: factories that block hold half of the workers at most, and so stop no running replica. Those of one kind leave room
//! for other kinds. The callers of a replica that waits go to other nodes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use polyraft_core::cluster::registry::REGISTRY_GROUP;
use polyraft_core::cluster::topic::PartitionName;
use polyraft_core::ids::GroupId;
use polyraft_core::ports::state_machine::StateMachine;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::RebuildError;
use super::own_storage::on_worker;
use crate::directory::GroupCell;
use crate::node::node_parts::NodeParts;

/// A factory that takes longer is slow.
const QUICK_MAX: Duration = Duration::from_secs(1);
/// Between two warnings about a slow one.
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
    let is_called = AtomicBool::new(false);
    let mut making = std::pin::pin!(async {
        let permits = parts.slots.factory_permits.take(parts, cell).await;
        is_called.store(true, SeqCst);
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
            Err(_) => cell.storage.awaits_factory.store(true, SeqCst),
        }
        // Again each time: a node that has just started may not know the routes yet.
        parts.directory.divert_callers(cell);
        if is_called.load(SeqCst) && Instant::now() >= warn_at {
            warn_at = Instant::now() + WARNING_INTERVAL;
            tracing::warn!(%group, "a replica waits for its factory, and others may wait behind it");
        }
    };
    cell.storage.awaits_factory.store(false, SeqCst);
    made
}

/// Limits the factories that run at once: to half of the workers, and those of one kind to three quarters of that.
#[derive(Default)]
pub(crate) struct FactoryPermits {
    of_node: OnceLock<Arc<Semaphore>>,
    by_kind: Mutex<BTreeMap<String, Arc<Semaphore>>>,
}

impl FactoryPermits {
    /// The factory may run while the result is held.
    async fn take(&self, parts: &NodeParts, cell: &GroupCell) -> impl Send + use<> {
        let count = (parts.workers.threads_max() / 2).clamp(1, Semaphore::MAX_PERMITS);
        let kind = cell.with_status(|status| PartitionName::kind_of(&status.name).to_owned());
        let of_node = self.of_node.get_or_init(|| Arc::new(Semaphore::new(count))).clone();
        let of_kind = {
            let mut by_kind = self.by_kind.lock().unwrap_or_else(PoisonError::into_inner);
            by_kind
                .entry(kind)
                .or_insert_with(|| Arc::new(Semaphore::new(count - count / 4)))
                .clone()
        };
        (of_kind.acquire_owned().await, of_node.acquire_owned().await)
    }
}
