//! Salvage: for a recovery, a replica with a damaged log goes on from its state and the entries that it can still read.
//!
//! Promise: the replica has no actors until after the jump, so the log that has forgotten something never votes.
//! Not here: how far it can go on, and the check of its state (`control::maintenance::salvage`).

use std::sync::Arc;

use actix::prelude::*;
use polyraft_core::ids::{GroupId, LogIndex};
use polyraft_core::ports::{StateFlush, StorageError};
use tokio::sync::oneshot;

use super::bad_entries::{completed, read_around};
use super::own_storage::on_worker;
use super::{RebuildError, open_state};
use crate::directory::GroupCell;
use crate::messages::disk::{Flush, Flushed};
use crate::node::node_parts::{NodeActors, NodeParts};
use crate::runtime::mailbox::deliver_fact;

/// Applies a replica's entries up to `last`, committed or not, and makes its state durable.
pub(super) async fn apply_up_to(
    parts: &Arc<NodeParts>,
    actors: &NodeActors,
    (group, cell): (GroupId, &Arc<GroupCell>),
    last: LogIndex,
) -> Result<(), RebuildError> {
    let (state, reader) = (open_state(actors, group).await?, actors.reader.clone());
    let applied = on_worker(parts, cell, move |parts, cell| {
        let machine = parts.new_machine(group, cell);
        let mut executor = parts.new_executor((group, cell), state, machine).behind_log(last, None);
        executor.open()?;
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
