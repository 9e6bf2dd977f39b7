//! New machine: calls the user's factory on a worker, before a group's actors start.
//!
//! Promise: factories that block hold half of the workers at most, and so stop no running replica. The callers of a replica that
//! waits go to other nodes.

use std::sync::Arc;
use std::time::Duration;

use polyraft_core::cluster::registry::REGISTRY_GROUP;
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
    let mut making = std::pin::pin!(async {
        let permit = factory_permits(parts).acquire_owned().await;
        let job = move |parts: &NodeParts, cell: &GroupCell| {
            let _permit = permit;
            call_factory(parts, cell)
        };
        on_worker(parts, cell, job).await
    });
    let mut warn_at = Instant::now();
    loop {
        if let Ok(made) = timeout(QUICK_MAX, &mut making).await {
            return made;
        }
        // Again each time: a node that has just started may not know the routes yet.
        parts.directory.divert_callers(cell);
        if Instant::now() >= warn_at {
            warn_at = Instant::now() + WARNING_INTERVAL;
            tracing::warn!(%group, "a replica waits for its factory, or for a free apply thread");
        }
    }
}

fn factory_permits(parts: &NodeParts) -> Arc<Semaphore> {
    let count = (parts.workers.threads_max() / 2).clamp(1, Semaphore::MAX_PERMITS);
    parts.slots.factory_permits.get_or_init(|| Arc::new(Semaphore::new(count))).clone()
}
