//! Salvage: for a recovery, a replica with a damaged log goes on from its state and the entries that it can still read.
//!
//! ```text
//! the plan: its machine opens the state, and reads all of it     the recovery: it applies those entries ─flush→ the jump
//! ```
//!
//! Promise: the replica has no actors until after the jump, so the log that has forgotten something never votes.

use std::sync::Arc;

use actix::prelude::*;
use polyraft_core::apply::executor::{ApplyFault, Executor};
use polyraft_core::error::with_causes;
use polyraft_core::ids::{GroupId, LogIndex};
use polyraft_core::maintenance::proto::ScrubCursor;
use polyraft_core::ports::{GroupState, StateFlush, StorageError};
use polyraft_core::status::Health;
use tokio::sync::oneshot;

use super::bad_entries::{completed, read_around};
use super::own_storage::on_worker;
use super::{RebuildError, new_executor, open_state, until_unused};
use crate::directory::GroupCell;
use crate::messages::disk::{Flush, Flushed};
use crate::node::node_parts::{NodeActors, NodeParts};
use crate::runtime::mailbox::deliver_fact;

/// Reads a faulted replica's whole state, which is to go on up to the entry `last`. `verdict` gets what is wrong with it.
/// Dropping its receiver ends the read.
pub(crate) async fn check_state(
    parts: &Arc<NodeParts>,
    (group, cell): (GroupId, &Arc<GroupCell>),
    last: LogIndex,
    verdict: oneshot::Sender<Result<(), String>>,
) {
    until_unused(cell).await;
    let Some(actors) = parts.actors() else { return };
    let is_faulted =
        |cell: &GroupCell| cell.with_status(|it| matches!(it.health, Health::Faulted(_)));
    // A rebuild or a removal waits for it from here on.
    let in_use = cell.storage.begin_job();
    if !is_faulted(cell) {
        return;
    }
    let state = match open_state(&actors, group).await {
        Ok(state) => state,
        Err(RebuildError::Interrupted) => return,
        Err(error) => return drop(verdict.send(Err(with_causes(&error)))),
    };
    let (for_job, cell) = (parts.clone(), cell.clone());
    parts.workers.run(Box::new(move || {
        let goes_on = || !verdict.is_closed() && !for_job.is_stopping() && is_faulted(&cell);
        let checked = opened(&for_job, (group, &cell), state, last)
            .map_err(|fault| with_causes(&fault))
            .and_then(|executor| scrub(executor, goes_on));
        if goes_on() {
            // An Err means that nobody waits any more.
            let _ = verdict.send(checked);
        }
        drop(in_use);
    }));
}

fn scrub(mut executor: Executor, goes_on: impl Fn() -> bool) -> Result<(), String> {
    let mut next = Some(ScrubCursor::default());
    while let Some(cursor) = next.filter(|_| goes_on()) {
        let step = executor.scrub(cursor).map_err(|error| with_causes(&error))?;
        if let Some(block) = step.bad_block {
            return Err(format!("{block} is bad"));
        }
        next = step.next;
    }
    Ok(())
}

/// Applies a replica's entries up to `last`, committed or not, and makes its state durable.
pub(super) async fn apply_up_to(
    parts: &Arc<NodeParts>,
    actors: &NodeActors,
    (group, cell): (GroupId, &Arc<GroupCell>),
    last: LogIndex,
) -> Result<(), RebuildError> {
    let (state, reader) = (open_state(actors, group).await?, actors.reader.clone());
    let applied = on_worker(parts, cell, move |parts, cell| {
        let mut executor = opened(parts, (group, cell), state, last)?;
        let first = executor.applied().next();
        let (entries, bad) = read_around(&*reader, group, first..last.next())?;
        let entries = completed(entries, &bad, cell);
        for entry in entries.ok_or_else(|| StorageError::BadEntry { group, index: bad[0] })? {
            executor.apply_for(&entry, false)?;
        }
        executor.persist()?;
        Ok(executor.freeze())
    });
    match applied.await? {
        Some(flush) => make_durable(actors, flush).await,
        None => Ok(()),
    }
}

fn opened(
    parts: &NodeParts,
    (group, cell): (GroupId, &GroupCell),
    state: Box<dyn GroupState>,
    last: LogIndex,
) -> Result<Executor, ApplyFault> {
    let mut executor =
        new_executor(parts, (group, cell), state, |machine| machine).behind_log(last, None);
    executor.open().map(|()| executor)
}

async fn make_durable(actors: &NodeActors, flush: StateFlush) -> Result<(), RebuildError> {
    let (reply, flushed) = oneshot::channel();
    let done = FlushWaiter(Some(reply)).start().recipient();
    deliver_fact(&actors.flusher, Flush { flush, done });
    flushed.await.map_err(|_| RebuildError::Interrupted)
}

/// Takes the flusher's answer in the place of an applier. It ends when the flusher drops its address.
struct FlushWaiter(Option<oneshot::Sender<()>>);

impl Actor for FlushWaiter {
    type Context = Context<Self>;
}

impl Handler<Flushed> for FlushWaiter {
    type Result = ();

    fn handle(&mut self, _: Flushed, _: &mut Self::Context) {
        // An Err means that the supervisor has died.
        let _ = self.0.take().map(|reply| reply.send(()));
    }
}
