//! Salvage: how far a replica with a damaged log could go on in a recovery, and whether its state is fit for that.
//!
//! Not here: reading the state and applying the entries (`supervisor::rebuild::salvage`).

use std::sync::Arc;
use std::time::Duration;

use polyraft_core::ids::{GroupId, LogIndex, NodeId, Term};
use polyraft_core::maintenance::proto::call::Kind;
use polyraft_core::maintenance::proto::{Scrub, ScrubCursor, Scrubbed};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::{Outcome, Refused, Unavailable, blocking, call, restarted, retried};
use crate::control::{own_stores, scrub};
use crate::directory::GroupCell;
use crate::node::node_parts::NodeParts;
use crate::supervisor::rebuild::bad_entries::term_at;
use crate::supervisor::rebuild::salvage::check_state;

/// How long one call waits for the check.
const STEP_MAX: Duration = Duration::from_secs(5);

/// Has `node` read the whole state of its replica, which is out of service for a damaged log.
///
/// # Errors
/// [`Refused`] names the damage. [`Unavailable`] if it is unknown whether there is any.
///
/// # Cancellation
/// Dropping the future is safe.
pub async fn verify_state(parts: &Arc<NodeParts>, node: NodeId, group: GroupId) -> Outcome<()> {
    let mut next = Some(scrub::first_step(group));
    while let Some(step) = next {
        let answer = retried(STEP_MAX, || call(parts, node, Kind::CheckState(step.clone()))).await;
        let read = answer.map_err(|why| Unavailable(why.to_string()))?.scrubbed;
        let read =
            read.ok_or_else(|| Unavailable(format!("node {node} answers something else")))?;
        next = scrub::verdict(node, group, read)?;
    }
    Ok(())
}

/// This node's answer. The first step begins the check, and each waits a while for its end.
pub(super) async fn check(parts: &Arc<NodeParts>, call: Scrub) -> Outcome<Scrubbed> {
    let group = GroupId::new(call.group);
    let cell = parts.directory.group(group).ok_or_else(restarted)?;
    let mut running = cell.state_check.lock().await;
    let mut verdict = match running.take().filter(|_| call.cursor.is_some()) {
        Some(verdict) => verdict,
        None => {
            let (last, _) = reach(parts, group, &cell).await.ok_or_else(restarted)?;
            let (sender, verdict) = oneshot::channel();
            check_state(parts, (group, &cell), last, sender).await;
            verdict
        }
    };
    let Ok(ended) = timeout(STEP_MAX, &mut verdict).await else {
        *running = Some(verdict);
        let next = Some(Scrub { cursor: Some(ScrubCursor::default()), ..call });
        return Ok(Scrubbed { next, ..Scrubbed::default() });
    };
    Ok(Scrubbed { damage: ended.map_err(|_| restarted())?.err(), ..Scrubbed::default() })
}

/// The last entry that a replica could go on from, if its log is what keeps it out of service: the last one before an entry
/// that nobody has, or else the last one of its state.
pub(super) async fn reach(
    parts: &NodeParts,
    group: GroupId,
    cell: &GroupCell,
) -> Option<(LogIndex, Term)> {
    // Reading the log makes the log writer take the group's appends again, so its actors must be gone.
    let is_known = cell.with_status(|status| status.replica.get() != 0);
    if !(is_known && parts.is_out_for_damage(group, cell) && cell.are_retired_gone()) {
        return None;
    }
    let log = own_stores::log_of(parts, group).await;
    if let Ok(log) = &log
        && let Some(missing) = cell.missing_entries()
    {
        let last = missing.terms.first_key_value()?.0.prev();
        return Some((last, term_at(log, last)));
    }
    let state = parts.state.clone();
    let (applied, term) =
        blocking(parts, move || state.copies().applied(group)).await.ok()?.ok()?;
    let is_log_damaged = match log {
        Ok(log) => applied > log.last,
        Err(why) => matches!(why, Refused(_)),
    };
    is_log_damaged.then_some((applied, term))
}
