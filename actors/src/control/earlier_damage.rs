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
use tokio::time::sleep;

use crate::control::block_repair::reaches_most_members;
use crate::control::maintenance::{Outcome, Unavailable, blocking};
use crate::control::scrub;
use crate::directory::GroupCell;
use crate::node::node_parts::NodeParts;
use crate::supervisor::rebuild;

/// Between two rounds, while replicas cannot be read yet.
const PAUSE: Duration = Duration::from_millis(500);
/// The same after a read that has failed.
const FAILED_PAUSE: Duration = Duration::from_secs(10);
/// Bytes of entries that are read at once.
const STEP_BYTES: usize = 256 << 10;

/// Reads one such replica after the other, at full speed. Ends when none is left.
pub(super) async fn run(parts: Arc<NodeParts>) {
    while !parts.fencing.unverified().is_empty() {
        let mut pause = PAUSE;
        for group in parts.fencing.unverified() {
            let cell = parts.directory.group(group).filter(|cell| !cell.is_damaged());
            let outcome = match cell {
                None => Ok(()),
                // A replica that reaches no peer would stay in service with its damage.
                Some(cell) if cell.is_out() || !reaches_most_members(&parts, &cell) => continue,
                Some(cell) => verify(&parts, group, &cell).await,
            };
            match outcome {
                Ok(()) => parts.fencing.note_verified(group),
                Err(why) => {
                    tracing::warn!(%group, %why, "a replica that was damaged cannot be read yet");
                    pause = FAILED_PAUSE;
                }
            }
        }
        sleep(pause).await;
    }
}

/// Takes a replica out of service that has kept its damage only because it reached no peer.
pub(super) fn end_tolerance(parts: &NodeParts) {
    for (group, cell) in parts.directory.damaged() {
        if let Some(damage) = cell.tolerated()
            && !cell.is_out()
            && !cell.is_sole_voter()
            && reaches_most_members(parts, &cell)
        {
            parts.quarantine(group, format!("the state is damaged: {damage}"), true);
        }
    }
}

/// `Ok` if the replica is sound, or its damage is known again.
async fn verify(parts: &Arc<NodeParts>, group: GroupId, cell: &GroupCell) -> Outcome<()> {
    tracing::info!(%group, "reading a replica that was damaged before the restart");
    match scrub::verify_replica(parts, parts.node, group).await {
        Ok(()) => read_log(parts, group).await,
        Err(_) if cell.has_known_damage() => Ok(()),
        Err(why) => Err(why),
    }
}

async fn read_log(parts: &NodeParts, group: GroupId) -> Outcome<()> {
    let actors = parts.actors().ok_or_else(|| Unavailable("the node has not started".into()))?;
    let mut next = LogIndex::ZERO;
    let mut end = None;
    loop {
        let log = rebuild::restore(&actors, group, LogIndex::new(u64::MAX)).await;
        let log = log.map_err(|error| Unavailable(with_causes(&error)))?;
        // Entries are compacted and appended meanwhile.
        let range = next.max(log.compacted.index.next())..*end.get_or_insert(log.last.next());
        if range.is_empty() {
            return Ok(());
        }
        let reader = actors.reader.clone();
        match blocking(parts, move || reader.entries(group, range, STEP_BYTES)).await? {
            Ok(entries) => match entries.last() {
                Some(entry) => next = entry.index.next(),
                None => return Ok(()),
            },
            Err(error) if error.is_damage() => {
                let reason = format!("the log cannot be read: {}", with_causes(&error));
                parts.quarantine(group, reason, true);
                return Ok(());
            }
            Err(error) => return Err(Unavailable(with_causes(&error))),
        }
    }
}
