//! Earlier damage: replicas that were damaged before the node started are read again, so that a restart hides nothing.
//!
//! ```text
//! `fenced` names the group → it counts as damaged, and serves → its state and log are read ─┬→ the damage is met, and repaired
//!                                                                                           └→ it is gone
//! ```
//!
//! Such a replica is not simply kept out of service: the fault may have been in a cable or in memory, and on all nodes.

use std::sync::Arc;
use std::time::Duration;

use polyraft_core::error::with_causes;
use polyraft_core::ids::{GroupId, LogIndex};
use polyraft_core::ports::StorageError;
use tokio::time::sleep;

use crate::control::block_repair::reaches_most_members;
use crate::control::maintenance::{Outcome, Unavailable, blocking};
use crate::control::{own_stores, scrub};
use crate::directory::GroupCell;
use crate::messages::store_kind::{StoreKind, count_damage};
use crate::node::node_parts::NodeParts;

/// Between two rounds, while replicas cannot be read yet.
const PAUSE: Duration = Duration::from_millis(500);
/// The same after a read that has failed.
const FAILED_PAUSE: Duration = Duration::from_secs(10);
/// Bytes of entries that are read at once.
const STEP_BYTES: usize = 256 << 10;

/// Reads one such replica after the other, at full speed. Ends when none is left.
pub(super) async fn run(parts: Arc<NodeParts>) {
    count_damage(StoreKind::State, parts.fencing.unverified().len());
    let mut pause = PAUSE;
    while !parts.fencing.unverified().is_empty() {
        sleep(std::mem::replace(&mut pause, PAUSE)).await;
        for group in parts.fencing.unverified() {
            let cell = parts.directory.group(group).filter(|cell| !cell.is_damaged());
            let Some(cell) = cell else {
                parts.fencing.note_verified(group);
                continue;
            };
            if !is_due(&parts, &cell) {
                continue;
            }
            match verify(&parts, group).await {
                Ok(()) => parts.fencing.note_verified(group),
                Err(_) if cell.has_known_damage() => {}
                Err(why) => {
                    tracing::warn!(%group, %why, "a replica that was damaged cannot be read yet");
                    pause = FAILED_PAUSE;
                }
            }
        }
    }
}

fn is_due(parts: &NodeParts, cell: &GroupCell) -> bool {
    // A read ends at the first bad block, so it is repeated once that is repaired.
    !cell.has_known_damage() && !cell.is_out() && may_leave_service(parts, cell)
}

/// A replica that reaches no peer may be all that is left. An operator who accepts damage wants to read around it.
fn may_leave_service(parts: &NodeParts, cell: &GroupCell) -> bool {
    reaches_most_members(parts, cell) && !parts.store_damage().is_accepted()
}

/// Takes a replica out of service that has kept its damage only because it reached no peer.
pub(super) fn end_tolerance(parts: &NodeParts) {
    for (group, cell) in parts.directory.damaged() {
        if let Some(damage) = cell.tolerated()
            && !cell.is_out()
            && !cell.is_sole_voter()
            && may_leave_service(parts, &cell)
        {
            parts.quarantine(group, format!("the state is damaged: {damage}"), true);
        }
    }
}

async fn verify(parts: &Arc<NodeParts>, group: GroupId) -> Outcome<()> {
    tracing::info!(%group, "reading a replica that was damaged before the restart");
    scrub::verify_replica(parts, parts.node, group).await?;
    read_log(parts, group).await
}

async fn read_log(parts: &NodeParts, group: GroupId) -> Outcome<()> {
    let mut next = LogIndex::ZERO;
    let mut end = None;
    loop {
        let log = own_stores::log_of(parts, group).await?;
        // Entries are compacted and appended meanwhile.
        let range = next.max(log.compacted.index.next())..*end.get_or_insert(log.last.next());
        if range.is_empty() {
            return Ok(());
        }
        let reader = own_stores::actors(parts)?.reader;
        match blocking(parts, move || reader.entries(group, range, STEP_BYTES)).await? {
            Ok(entries) => match entries.last() {
                Some(entry) => next = entry.index.next(),
                None => return Ok(()),
            },
            Err(StorageError::BadEntry { index, .. }) => {
                return Err(Unavailable(format!("its entry {index} is damaged")));
            }
            Err(error) if error.is_damage() => {
                let reason = format!("the log cannot be read: {}", with_causes(&error));
                parts.quarantine(group, reason, true);
                return Ok(());
            }
            Err(error) => return Err(Unavailable(with_causes(&error))),
        }
    }
}
