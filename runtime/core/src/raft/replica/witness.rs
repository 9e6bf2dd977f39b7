//! Witness: a replica without its state. It votes and appends, so that a sound replica has a quorum.
//!
//! ```text
//! a voter with a shorter log asks for a vote → the witness campaigns → sends its entries → transfers leadership
//! ```
//!
//! Promise: it applies no command, compacts nothing, and campaigns for no other reason. Witnesses alone elect nobody.
//! Not here: when one runs.

use std::time::Duration;

use super::Replica;
use crate::entry::LogEntry;
use crate::ids::{LogIndex, NodeId, ReadyNumber};
use crate::raft::compaction::Compaction;
use crate::raft::log_tail::Fetch;
use crate::raft::output::{Output, StepError};
use crate::raft::read_lease::ReadLease;
use crate::status::Role;
use crate::wire::message::{Body, Envelope, RaftKind};

/// A replica that takes no proposal and no read.
pub struct Witness<W, R> {
    replica: Replica<W, R>,
    /// Attempts to transfer leadership. It cannot tell which voter is sound, so it tries them in turn.
    transfers: usize,
}

impl<W, R> Witness<W, R> {
    /// Takes over a replica that has had no input yet.
    pub fn new(mut replica: Replica<W, R>) -> Self {
        // Nothing counts as durably applied: the state may still be mended, and then needs the log.
        replica.compaction = Compaction::new(replica.config.retention, LogIndex::ZERO);
        replica.lease = ReadLease::new(Duration::ZERO);
        replica.owes_until = replica.config.election_ticks;
        Self { replica, transfers: 0 }
    }

    /// See [`Replica::on_message`].
    ///
    /// # Errors
    /// It was refused and changed nothing.
    pub fn on_message(&mut self, from: NodeId, envelope: Envelope) -> Result<(), StepError> {
        let Body::Raft(message) = &envelope.body else { return Err(StepError::NotRaft) };
        if message.kind == RaftKind::TimeoutNow {
            return Ok(());
        }
        let log = &self.replica.raft.raft.raft_log;
        let lacks_entries = message.kind == RaftKind::RequestPreVote
            && self.replica.configuration.is_voter(envelope.from)
            && !log.is_up_to_date(message.index.get(), message.log_term.get());
        self.replica.on_message(from, envelope)?;
        if lacks_entries && self.replica.role() != Role::Leader {
            self.replica.campaign();
        }
        Ok(())
    }

    /// Sets the ticks since it was made. Call it before each batch of messages, too.
    pub fn on_tick_at(&mut self, tick: u64) {
        let replica = &mut self.replica;
        if replica.role() != Role::Leader {
            replica.set_tick(tick);
            replica.waits.judged = tick;
            return;
        }
        replica.on_tick_at(tick);
        if replica.raft.raft.lead_transferee.is_none() {
            self.transfers += 1;
            let voters = &replica.configuration.voters;
            // raft-rs ignores a transfer to the leader itself.
            let successor = voters[self.transfers % voters.len()];
            replica.resign(Some(successor));
            replica.heed_resets();
        }
    }

    /// See [`Replica::on_persisted`].
    pub fn on_persisted(&mut self, number: ReadyNumber) {
        self.replica.on_persisted(number);
    }

    /// See [`Replica::on_fetched`].
    pub fn on_fetched(&mut self, fetch: Fetch, entries: Vec<LogEntry>) {
        self.replica.on_fetched(fetch, entries);
    }

    /// See [`Replica::take_output`]. The entries to apply are skipped, so that changes of members take effect. If there are
    /// any, more output may follow.
    pub fn take_output(&mut self) -> Output<W, R> {
        let output = self.replica.take_output();
        if let Some(committed) = output.apply.last() {
            self.replica.on_applied(committed.entry.index, LogIndex::ZERO);
        }
        output
    }

    /// Charged bytes of the entries that its state lacks.
    pub fn unapplied_bytes(&self) -> u64 {
        self.replica.raft.store().end_bytes()
    }
}
