//! Removal: the supervisor deletes a replica, in the place of its next incarnation.
//!
//! The reconciler asks again in each pass. A deletion that fails is logged once for each cause, and waits longer each time.

use actix::prelude::*;
use polyraft_core::error::with_causes;
use polyraft_core::ids::ReplicaId;
use polyraft_core::time::Moment;

use super::{Supervisor, backoff, rebuild};
use crate::messages::supervisor::RemoveGroup;

/// A deletion that keeps failing.
pub(super) struct FailedRemoval {
    /// As it was logged.
    error: String,
    failures: u32,
    at: Moment,
}

impl Supervisor {
    /// Ends the replica's actors, and deletes all that it stores.
    pub(super) fn remove(&mut self, message: RemoveGroup, ctx: &mut Context<Self>) {
        let RemoveGroup { group, replica, done } = message;
        let cell = self.parts.directory.group(group);
        // 0 if the id cannot be read: the requester of the deletion knows it.
        let cell =
            cell.filter(|cell| [replica, ReplicaId::new(0)].contains(&cell.status().replica));
        let (Some(cell), Some(actors)) = (cell, self.node_actors()) else { return };
        // A deletion in a damaged tree may spread the damage, or hide it from the next start.
        let has_failed = self.parts.storage_failure().is_some();
        let now = self.parts.clock.now();
        let failed = self.failed_removals.get(&group);
        let must_wait = failed.is_some_and(|it| now.since(it.at) < backoff(it.failures));
        let is_busy = must_wait || self.rebuilding.contains_key(&group);
        if has_failed || is_busy || !self.removing.insert(group) {
            return;
        }
        cell.stop();
        self.witnesses.remove(&group);
        self.rows.remove(&group);
        let parts = self.parts.clone();
        let removed = async move {
            rebuild::remove(&parts, &actors, &cell, group, replica).await.map(|()| {
                tracing::info!(%group, %replica, "replica removed");
                parts.forget_fence(group);
                parts.directory.remove_group(group);
                // An Err means that the reconciler has stopped waiting.
                let _ = done.send(());
            })
        };
        let removed = removed.into_actor(self).map(move |removed, supervisor, _| {
            supervisor.removing.remove(&group);
            let before = supervisor.failed_removals.remove(&group);
            if let Err(error) = removed {
                let error = with_causes(&error);
                if before.as_ref().is_none_or(|it| it.error != error) {
                    tracing::warn!(%group, error = error.as_str(), "a replica is not removed yet");
                }
                let failures = before.map_or(1, |it| it.failures.saturating_add(1));
                let at = supervisor.parts.clock.now();
                supervisor.failed_removals.insert(group, FailedRemoval { error, failures, at });
            }
        });
        ctx.spawn(removed);
    }
}
