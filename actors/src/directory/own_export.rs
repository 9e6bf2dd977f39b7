//! Own export: reads the snapshot of a machine's own storage on workers, one chunk per job.
//!
//! Promise: the machine's reader is made, read and dropped on workers. Until it is dropped, the group's next
//! incarnation waits, as it does for the machine.

use std::sync::{Arc, Mutex, PoisonError};

use polyraft_core::apply::executor::Executor;
use polyraft_core::apply::own_snapshot::Export;
use polyraft_core::ports::state_machine::ApplyError;
use polyraft_core::ports::{Chunk, StorageError};
use tokio::sync::oneshot;

use crate::directory::GroupAddrs;
use crate::messages::snapshot::ReadChunk;
use crate::runtime::workers::Workers;

/// An export, and its share of the machine's lease. The fields are dropped in this order.
struct Leased {
    export: Export,
    _lease: Option<Arc<()>>,
}

/// One export of one incarnation of a group. A reply is dropped if that incarnation has ended.
pub(crate) struct OwnExport {
    group: Arc<GroupAddrs>,
    workers: Arc<dyn Workers>,
    slot: Arc<Mutex<Option<Leased>>>,
}

impl OwnExport {
    pub fn new(group: Arc<GroupAddrs>, workers: Arc<dyn Workers>) -> Self {
        Self { group, workers, slot: Arc::default() }
    }

    /// Takes the cut between two slices. The reply is an empty chunk, so that apply waits for no read.
    pub fn begin(&self, reply: oneshot::Sender<ReadChunk>) {
        let (slot, machine) = (self.slot.clone(), self.group.machine.clone());
        self.group.desk.after_persist(Box::new(move |executor| {
            let begun = begin(executor, &slot, machine.share());
            let _ = reply.send(begun.map(|()| (Chunk::default(), None)));
        }));
    }

    /// Takes the cut now, on the worker that has the executor.
    pub fn begin_here(&self, executor: &mut Executor) -> Result<(), StorageError> {
        begin(executor, &self.slot, self.group.machine.share())
    }

    /// Reads the next chunk, after the reply to the call before.
    pub fn read(&self, reply: oneshot::Sender<ReadChunk>) {
        let (slot, scheduler) = (self.slot.clone(), self.group.desk.clone());
        self.workers.run(Box::new(move || {
            let mut slot = slot.lock().unwrap_or_else(PoisonError::into_inner);
            let Some(read) = slot.as_mut().map(|leased| leased.export.next_chunk()) else { return };
            if !matches!(read, Ok((_, None))) {
                *slot = None;
            }
            // A reader whose machine was dropped may have ended early.
            if !scheduler.has_ended() {
                let _ = reply.send(read.map_err(unreadable));
            }
        }));
    }

    /// Whether the incarnation has ended: the export must then be dropped.
    pub fn is_orphaned(&self) -> bool {
        self.group.desk.has_ended()
    }
}

impl Drop for OwnExport {
    fn drop(&mut self) {
        let slot = std::mem::take(&mut self.slot);
        self.workers.run(Box::new(move || drop(slot)));
    }
}

fn begin(
    executor: &mut Executor,
    slot: &Mutex<Option<Leased>>,
    lease: Option<Arc<()>>,
) -> Result<(), StorageError> {
    let export = Export::begin(executor).map_err(unreadable)?;
    *slot.lock().unwrap_or_else(PoisonError::into_inner) = Some(Leased { export, _lease: lease });
    Ok(())
}

fn unreadable(error: ApplyError) -> StorageError {
    StorageError::Io { doing: "exporting", source: error.into() }
}
