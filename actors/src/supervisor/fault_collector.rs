//! Fault collector: where actors report deaths and failures, whichever supervisor is alive.
//!
//! ```text
//! group, applier, log writer ─GroupFailed, ReplicaStale, ApplyFailed, GroupRefused→ collector → quarantine
//! log writer, flusher ─StorageFailed→ collector → the node stops acknowledging
//! DownGuard ─Down→ collector → the current Supervisor
//! ```
//!
//! A failure is reported once. A supervisor that dies with the report in its mailbox would leave the
//! group hanging, neither served nor faulted (RT-12); the collector does nothing that could panic, and so
//! outlives every supervisor. Not here: rebuilding (`supervisor`).

use std::sync::Arc;

use actix::prelude::*;
use polyraft_core::apply::executor::ApplyFault;
use polyraft_core::cluster::fence::ReplicaFence;
use polyraft_core::error::with_causes;
use polyraft_core::ports::StorageError;
use polyraft_core::ports::files::Block;
use polyraft_core::status::GroupEvent;

use crate::messages::group::ApplyFailed;
use crate::messages::supervisor::{GroupFailed, GroupRefused, ReplicaStale, StorageFailed};
use crate::node::node_parts::NodeParts;
use crate::runtime::guard::{Down, Kill, KillMode};
use crate::runtime::mailbox::deliver_fact;

/// The actor. Runs with the supervisor.
pub struct FaultCollector {
    parts: Arc<NodeParts>,
}

impl FaultCollector {
    /// The collector of a node.
    pub fn new(parts: Arc<NodeParts>) -> Self {
        Self { parts }
    }
}

impl Actor for FaultCollector {
    type Context = Context<Self>;
}

impl Handler<Down> for FaultCollector {
    type Result = ();

    fn handle(&mut self, down: Down, _: &mut Self::Context) {
        if let Some(group) = down.group
            && let Some(cell) = self.parts.directory.group(group)
        {
            cell.note_down(down.incarnation, down.actor);
            if let Some(panic) = self.parts.fencing.gate(group).take_new_panic() {
                let (index, sub_index, reason) = (panic.index, panic.sub_index, panic.located());
                tracing::error!(%group, reason, "the replica is rebuilt after a panic");
                cell.raise(GroupEvent::MachinePanicked { index, sub_index, reason });
            }
        }
        if let Some(supervisor) = self.parts.supervisor() {
            deliver_fact(&supervisor, down);
        }
    }
}

impl Handler<ApplyFailed> for FaultCollector {
    type Result = ();

    fn handle(&mut self, failed: ApplyFailed, _: &mut Self::Context) {
        let ApplyFailed { group, index, reason, .. } = failed;
        if let ApplyFault::OwnStorageAhead { applied, durable } = reason {
            self.parts.note_fence(group, ReplicaFence::StorageAhead { applied, durable });
        }
        if let ApplyFault::Damaged(damage) = &reason
            && let Some(block) = Block::of(damage)
            && let Some(cell) = self.parts.directory.group(group)
        {
            cell.note_stopped_by(block);
        }
        let is_damaged =
            matches!(reason, ApplyFault::Damaged(_) | ApplyFault::OwnStorageBehind { .. });
        let command = match self.parts.fencing.gate(group).report().stopped_at {
            Some((at, sub_index)) if at == index && !is_damaged => {
                format!("group {group}, entry {index}, command {sub_index}: ")
            }
            _ => String::new(),
        };
        let reason = format!(
            "applied up to {}, and no further: {command}{}",
            index.prev(),
            with_causes(&reason)
        );
        self.parts.quarantine(group, reason, is_damaged);
    }
}

impl Handler<GroupRefused> for FaultCollector {
    type Result = ();

    fn handle(&mut self, refused: GroupRefused, _: &mut Self::Context) {
        let GroupRefused { group, error } = refused;
        self.parts.quarantine(group, with_causes(&error), error.is_damage());
    }
}

impl Handler<GroupFailed> for FaultCollector {
    type Result = ();

    fn handle(&mut self, GroupFailed { group, error }: GroupFailed, _: &mut Self::Context) {
        if let StorageError::BadEntry { index, .. } = error {
            // One that is applied is compacted later (`control::applied_entries`). Any other is fetched by the rebuild.
            let addrs = self.parts.directory.group(group).and_then(|cell| cell.addrs());
            if let Some(addrs) = addrs.filter(|addrs| index > addrs.desk.progress.applied()) {
                deliver_fact(&addrs.group, Kill { mode: KillMode::Stop });
            }
            return;
        }
        let reason = format!("the log cannot be read: {}", with_causes(&error));
        self.parts.quarantine(group, reason, error.is_damage());
    }
}

impl Handler<ReplicaStale> for FaultCollector {
    type Result = ();

    fn handle(&mut self, ReplicaStale { group, fence }: ReplicaStale, _: &mut Self::Context) {
        self.parts.note_fence(group, fence);
        if let Some(cell) = self.parts.directory.group(group) {
            self.parts.heed_fence(group, cell.with_status(|status| status.replica));
        }
    }
}

impl Handler<StorageFailed> for FaultCollector {
    type Result = ();

    fn handle(&mut self, failed: StorageFailed, _: &mut Self::Context) {
        let reason = format!("the {:?} store failed: {}", failed.store, with_causes(&failed.error));
        tracing::error!(reason, "storage failed: this node acknowledges nothing any more");
        self.parts.storage_failed(reason);
    }
}
