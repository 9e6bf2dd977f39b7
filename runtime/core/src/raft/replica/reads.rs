//! Reads: which index they wait for, and who has to be asked for it.
//!
//! ```text
//! a leader with a lease ─────────────────────→ its commit index, at once
//! otherwise: a round ─quorum, or the leader──→ the index
//! ```

use raft::{ReadState, StateRole};

use super::Replica;
use crate::ids::LogIndex;

impl<W, R> Replica<W, R> {
    /// Whether this replica leads and would answer a linearizable read without a message, as of [`Self::set_now`].
    pub fn holds_lease(&self) -> bool {
        let raft = &self.raft.raft;
        raft.state == StateRole::Leader && self.lease.holds(raft.term, self.now)
    }

    /// Reads go to raft-rs only when it will not drop them: a leader first commits in its own term
    /// (RD-3), a follower needs to know its leader.
    pub(super) fn start_reads(&mut self) {
        let raft = &self.raft.raft;
        let is_ready = match raft.state {
            StateRole::Leader => raft.commit_to_current_term(),
            _ => raft.leader_id != 0,
        };
        if !is_ready || self.reads.is_empty() {
            return;
        }
        if self.holds_lease() {
            let commit = LogIndex::new(raft.raft_log.committed);
            self.output.reads.extend(self.reads.drain().into_iter().map(|reader| (reader, commit)));
            self.renew_lease();
        } else if let Some(context) = self.reads.start_round(self.tick, self.now) {
            self.ask_quorum(context);
        }
    }

    /// Asks a quorum in time, so that reads need not wait for it.
    pub(super) fn renew_lease(&mut self) {
        if self.lease.is_to_be_renewed(self.now) {
            let context = self.reads.new_context(self.now);
            self.ask_quorum(context);
        }
    }

    /// Has a quorum confirm this leader, or has the leader asked for it.
    fn ask_quorum(&mut self, context: Vec<u8>) {
        let raft = &self.raft.raft;
        if raft.state == StateRole::Leader {
            self.lease.asks(raft.term, self.reads.asked_at(&context));
        }
        self.raft.read_index(context);
        self.output.read_rounds += 1;
    }

    pub(super) fn confirm_reads(&mut self, reads: Vec<ReadState>) {
        for read in reads {
            let index = LogIndex::new(read.index);
            if self.raft.raft.state == StateRole::Leader && self.are_members_known() {
                let asked = self.reads.asked_at(&read.request_ctx);
                self.lease.confirmed(self.raft.raft.term, asked);
            }
            self.output.reads.extend(self.reads.confirmed(&read.request_ctx, index));
        }
    }
}
