//! Own storage: imports and destroys a machine's storage on a worker, while its group has no actors.
//!
//! A replica answers its leader only after its import, so it is never promoted on a snapshot that it cannot use.
//!
//! Promise: the storage has one user, even if the supervisor dies while a job runs.

use std::sync::Arc;
use std::time::Duration;

use polyraft_core::apply::own_snapshot::{self, Import};
use polyraft_core::cluster::registry::REGISTRY_GROUP;
use polyraft_core::ids::GroupId;
use polyraft_core::ports::state_machine::{ApplyError, StateError};
use polyraft_core::ports::{GroupState, StateFlush};
use tokio::sync::oneshot;

use super::RebuildError;
use crate::apply::factory::make_machine;
use crate::directory::GroupCell;
use crate::node::node_parts::NodeParts;

/// After a destruction has failed. The reconciler would repeat it at once.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Between two warnings about a destruction that has not ended.
const SLOW: Duration = Duration::from_secs(30);

/// Imports the export that `state` holds, if any. The flush then deletes it.
pub(super) async fn import(
    parts: &Arc<NodeParts>,
    cell: &Arc<GroupCell>,
    group: GroupId,
    state: Box<dyn GroupState>,
) -> Result<(Box<dyn GroupState>, Option<StateFlush>), RebuildError> {
    let Some(import) = Import::pending(group, &*state).map_err(failure)? else {
        return Ok((state, None));
    };
    parts.directory.divert_callers(cell);
    let imported = on_worker(parts, cell, move |parts, cell| {
        let (name, is_cancelled) = (cell.status().name, || parts.is_stopping() || cell.is_out());
        let imported = import.run(state, &|| (parts.machine)(group, &name), &is_cancelled);
        if is_cancelled() { Err(RebuildError::Interrupted) } else { imported.map_err(failure) }
    });
    imported.await.map(|(state, flush)| (state, Some(flush)))
}

/// Destroys the storage of a replica that is being removed, if it has any.
pub(super) async fn destroy(
    parts: &Arc<NodeParts>,
    cell: &Arc<GroupCell>,
    group: GroupId,
) -> Result<(), RebuildError> {
    // An earlier attempt may still run.
    cell.until_unused().await;
    if !may_have_storage(parts, cell, group) {
        return Ok(());
    }
    let destroying = on_worker(parts, cell, move |parts, cell| {
        // A group whose machine cannot be made must stay removable.
        let machine = make_machine(|| (parts.machine)(group, &cell.status().name));
        match machine.missing_machine_reason() {
            None => own_snapshot::destroy(machine).map_err(failure)?,
            Some(why) => {
                tracing::warn!(%group, why, "no machine can be made: its own storage, if any, stays")
            }
        }
        cell.storage.mark_destroyed();
        Ok(())
    });
    let mut destroying = std::pin::pin!(destroying);
    let destroyed = loop {
        match tokio::time::timeout(SLOW, &mut destroying).await {
            Ok(destroyed) => break destroyed,
            Err(_) => tracing::warn!(%group, "the machine is still destroying its own storage"),
        }
    };
    if destroyed.is_err() {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    destroyed
}

/// Only a new machine can tell for a replica that has not run since the start. None is made for a name that is
/// unreadable or has passed to another group: factories may keep things by name.
fn may_have_storage(parts: &NodeParts, cell: &GroupCell, group: GroupId) -> bool {
    if cell.storage.is_known() {
        return cell.storage.is_own();
    }
    let (name, mut all) = (cell.status().name, parts.directory.groups().into_iter());
    let is_reused = all.any(|(id, other)| id != group && other.with_status(|it| it.name == name));
    group != REGISTRY_GROUP && !name.is_empty() && !is_reused
}

pub(super) async fn on_worker<T: Send + 'static>(
    parts: &Arc<NodeParts>,
    cell: &Arc<GroupCell>,
    job: impl FnOnce(&NodeParts, &GroupCell) -> Result<T, RebuildError> + Send + 'static,
) -> Result<T, RebuildError> {
    let ((reply, done), in_use) = (oneshot::channel(), cell.storage.begin_job());
    let (for_job, cell) = (parts.clone(), cell.clone());
    parts.workers.run(Box::new(move || {
        let result = job(&for_job, &cell);
        drop(in_use);
        // An Err means that the supervisor has died.
        let _ = reply.send(result);
    }));
    done.await.map_err(|_| RebuildError::Interrupted)?
}

fn failure(error: ApplyError) -> RebuildError {
    match error {
        ApplyError::State(StateError::Storage(error)) => RebuildError::Storage(error),
        error => RebuildError::OwnStorage(error),
    }
}
