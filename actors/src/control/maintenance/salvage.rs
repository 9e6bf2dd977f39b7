//! Salvage: how far a replica with a damaged log could go on in a recovery, and whether its state is fit for that.
//!
//! Not here: applying the entries (`supervisor::rebuild::salvage`).

use std::sync::Arc;
use std::time::Duration;

use polyraft_core::apply::executor::{Executor, QueryError, ScrubStep};
use polyraft_core::error::with_causes;
use polyraft_core::ids::{GroupId, LogIndex, NodeId, Term};
use polyraft_core::maintenance::proto::call::Kind;
use polyraft_core::maintenance::proto::{Scrub, ScrubCursor, Scrubbed};
use polyraft_core::status::Health;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::{Outcome, Refused, Unavailable, blocking, call, restarted, retried};
use crate::control::{own_stores, scrub};
use crate::directory::{GroupCell, StateVerdict};
use crate::node::node_parts::NodeParts;

/// How long one call waits for the check.
const STEP_MAX: Duration = Duration::from_secs(5);

/// Has `node` read the whole state of its replica, which is out of service for a damaged log. Returns the state's damage.
///
/// # Errors
/// [`Refused`] if no recovery can go on from it. [`Unavailable`] if that is unknown.
///
/// # Cancellation
/// Dropping the future is safe.
pub async fn verify_state(
    parts: &Arc<NodeParts>,
    node: NodeId,
    group: GroupId,
) -> Outcome<Option<String>> {
    let mut step = scrub::first_step(group);
    loop {
        let answer =
            retried(STEP_MAX, || call(parts, node, Kind::CheckState(step.clone()))).await?;
        match answer.scrubbed {
            Some(Scrubbed { next: Some(next), .. }) => step = next,
            Some(read) => return Ok(read.damage),
            None => return Err(Unavailable(format!("node {node} answers something else"))),
        }
    }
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
    Ok(Scrubbed {
        damage: ended.map_err(|_| restarted())?.map_err(Refused)?,
        ..Scrubbed::default()
    })
}

/// Reads a faulted replica's whole state, which is to go on up to the entry `last`. `verdict` gets what is wrong with it.
/// Dropping its receiver ends the read.
async fn check_state(
    parts: &Arc<NodeParts>,
    (group, cell): (GroupId, &Arc<GroupCell>),
    last: LogIndex,
    verdict: oneshot::Sender<StateVerdict>,
) {
    cell.until_unused().await;
    let is_faulted =
        |cell: &GroupCell| cell.with_status(|it| matches!(it.health, Health::Faulted(_)));
    // A rebuild or a removal waits for it from here on.
    let in_use = cell.storage.begin_job();
    if !is_faulted(cell) {
        return;
    }
    let state = match own_stores::open_state(parts, group).await {
        Ok(state) => state,
        Err(Unavailable(_)) => return,
        Err(why) => return drop(verdict.send(Err(why.to_string()))),
    };
    let (for_job, cell) = (parts.clone(), cell.clone());
    parts.workers.run(Box::new(move || {
        let goes_on = || !verdict.is_closed() && !for_job.is_stopping() && is_faulted(&cell);
        let machine = for_job.new_machine(group, &cell);
        let executor = for_job.new_executor((group, &cell), state, machine).behind_log(last, None);
        let checked = read_all(executor, &cell, goes_on);
        if goes_on() {
            // An Err means that nobody waits any more.
            let _ = verdict.send(checked);
        }
        drop(in_use);
    }));
}

/// Damage is noted, so that it outlasts the recovery.
fn read_all(mut executor: Executor, cell: &GroupCell, goes_on: impl Fn() -> bool) -> StateVerdict {
    executor.open().map_err(|fault| with_causes(&fault))?;
    let mut next = Some(ScrubCursor::default());
    while let Some(cursor) = next.filter(|_| goes_on()) {
        next = match executor.scrub(cursor) {
            Ok(ScrubStep { bad_block: Some(block), .. }) => {
                cell.note_bad_block(block);
                return Ok(Some(format!("{block} is bad")));
            }
            Ok(step) => step.next,
            Err(QueryError::Damaged(damage)) => {
                cell.note_tolerated(&damage);
                return Ok(Some(damage.to_string()));
            }
            Err(error) => return Err(with_causes(&error)),
        };
    }
    Ok(None)
}

/// The last entry that a replica could go on from, if its log is what keeps it out of service: the last one before an entry
/// that nobody has, or else the last one of its state.
pub(super) async fn reach(
    parts: &NodeParts,
    group: GroupId,
    cell: &GroupCell,
) -> Option<(LogIndex, Term)> {
    let is_known = cell.with_status(|status| status.replica.get() != 0);
    if !(is_known && parts.is_out_for_damage(group, cell) && cell.are_retired_gone()) {
        return None;
    }
    let log = own_stores::log_of(parts, group).await;
    if let Ok(log) = &log
        && let Some(missing) = cell.missing_entries()
    {
        let last = missing.terms.first_key_value()?.0.prev();
        return Some((last, log.term_at(last)));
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
