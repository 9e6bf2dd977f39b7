//! Own storage: a state machine that keeps its data in an engine of its own, beside the runtime's.
//!
//! ```text
//! start:   open → durable() ── entries up to there are not applied again
//! running: begin, apply … rollback?
//! flush:   persist(applied) → then the runtime's applied index → then compaction
//! send:    persist(applied) → export
//! receive: destroy → a new machine: open, import, persist(applied) → a new machine: start
//! ```
//!
//! Promise: the index that the machine has durable decides. What it covers is not applied again; what
//! it does not cover stays in the log, because the runtime's own applied index, below which the log
//! is compacted, becomes durable only after [`OwnStorage::persist`] has returned.
//! Not here: the engine. Most machines need none: see [`crate::ports::state_machine::State`].

use std::io::Read;

use crate::ids::{GroupId, LogIndex};
use crate::ports::state_machine::ApplyError;

/// What a machine with storage of its own does for the runtime.
///
/// Such a machine reads and writes its own storage in `apply` and `query`, and writes nothing to the
/// `State` that it is handed. Nothing that it applied need be durable before `persist`: after a crash
/// the log repeats the rest. Until an earlier incarnation of the group has dropped its machine, no later one
/// is made on the node, so the storage has one user.
pub trait OwnStorage {
    /// The last entry whose effects are durable, with those of all before it and of none behind it;
    /// zero for empty storage. Asked once, after `StateMachine::open`.
    fn durable(&self) -> LogIndex;

    /// The group whose entries are in the storage, if the machine records it: it gets the id with every command
    /// ([`ApplyContext::group`](crate::ports::state_machine::ApplyContext::group)). Asked once, after `StateMachine::open`.
    ///
    /// Storage of another group faults the replica, as storage that is ahead of its log always does. A name may be
    /// given to a new group, an id never: record the id, or make it part of the storage's path.
    fn group(&self) -> Option<GroupId> {
        None
    }

    /// Starts a unit of work, which ends the one before: [`OwnStorage::rollback`] returns to here.
    fn begin(&mut self);

    /// Undoes what was applied since `begin`: a command was rejected, and with it the others of its
    /// atomic proposal.
    fn rollback(&mut self);

    /// Makes all that was applied durable, together with `applied`, atomically: after a crash
    /// [`OwnStorage::durable`] says `applied` and all of it is there, or an earlier index and the
    /// state as it was then. Called between two entries, on a worker, for each flush and each
    /// snapshot; it may block for the disk, and delays its own group only.
    ///
    /// # Errors
    /// Faults the group on this node; nothing behind the last success is assumed to be durable.
    fn persist(&mut self, applied: LogIndex) -> Result<(), ApplyError>;

    /// Whether [`Self::export`], [`Self::import`] and [`Self::destroy`] are implemented. Return a constant: it is asked
    /// before `StateMachine::open`. Without snapshots the group gets no new replicas, and its log grows while one is away.
    fn supports_snapshots(&self) -> bool {
        false
    }

    /// Returns a reader over all data as it is now, in a format of your choice. Everything applied has been persisted.
    ///
    /// The group waits for this call, so only take a stable view here, such as a read transaction. The reader is read on
    /// workers while `apply` and `persist` go on, and must not show their changes. Several may exist at once. One may
    /// outlive its machine briefly; the next machine waits for it.
    ///
    /// # Errors
    /// An error or a panic, here or in the reader, ends this transfer only. It is tried again.
    fn export(&self) -> Result<Box<dyn Read + Send>, ApplyError> {
        Err(ApplyError::OwnStorage { doing: "export", source: "it is not implemented".into() })
    }

    /// Fills empty, opened storage from another replica's export, on a worker. [`Self::persist`] follows with the export's
    /// index, and the machine is dropped. It need not be atomic: after a crash the storage is destroyed and filled again.
    ///
    /// # Errors
    /// An error or a panic faults the group on this node. The node's next start imports again.
    fn import(&mut self, export: &mut dyn Read) -> Result<(), ApplyError> {
        let _ = export;
        Err(ApplyError::OwnStorage { doing: "import", source: "it is not implemented".into() })
    }

    /// Shows the applied data as rows, ascending by key from behind `after`, until `visit` returns false. `after` is empty at
    /// first. Replicas are compared by these rows, and the scrub reads them. The group waits for this call.
    ///
    /// # Errors
    /// An error or a panic leaves this replica out of the comparison. So does the default.
    fn visit_rows(
        &self,
        after: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), ApplyError> {
        let _ = (after, visit);
        Err(ApplyError::OwnStorage { doing: "show its rows", source: Box::new(ShowsNoRows) })
    }

    /// Deletes the storage durably: when the replica is removed, and before an import. The default keeps it.
    ///
    /// Called on a worker, on a machine that **has not been opened** and is dropped next. It is repeated after a crash,
    /// so the storage may be gone already. If it takes several steps, delete the durable index first. Find the storage by
    /// the group's id: its name may be another group's by now.
    ///
    /// # Errors
    /// After an error or a panic a removal is tried again, and an import fails.
    fn destroy(&mut self) -> Result<(), ApplyError> {
        Ok(())
    }
}

/// The cause of the error of the default [`OwnStorage::visit_rows`]. Nodes of earlier versions know it by its text.
#[derive(Debug, thiserror::Error)]
#[error("it is not implemented")]
pub(crate) struct ShowsNoRows;
