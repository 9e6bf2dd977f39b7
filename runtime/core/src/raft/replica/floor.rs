//! Floor: up to where logs are cut, and what becomes of a replica that lacks what was cut.
//!
//! ```text
//! leader:  max(what everyone has, where its own log begins) ─with every message→ followers cut there too
//! follower: not committed up to the floor for an election timeout → needs a snapshot of the state
//! leader:  the follower's answers say what it has since → its log goes on behind that
//! ```
//!
//! raft-rs has no part in this: its snapshots are never used.

use raft::StateRole;

use super::Replica;
use crate::ids::LogIndex;
use crate::ports::GroupAppend;

/// Election timeouts for which a log keeps entries that all members have: five minutes by default.
const TAIL_TIMEOUTS: u64 = 300;

impl<W, R> Replica<W, R> {
    /// What another member lacks is kept while the log has at most this many charged bytes, 32 per entry
    /// included. Beyond that the oldest entries go, and the member will need a snapshot of the state.
    pub fn keep_for_members(&mut self, bytes: u64) {
        self.compaction.keep_for_members(bytes);
    }

    /// Compacts entries that all members have once the log exceeds `bytes` charged bytes. The retention's limits still apply.
    pub fn keep_for_catch_up(&mut self, bytes: u64) {
        self.compaction.keep_for_catch_up(bytes);
    }

    /// Compacts entries that all members have had for 300 election timeouts or more. Call it whenever entries are applied.
    /// Without it, the tail of a slow group keeps the journal growing for days.
    pub fn expire_tail(&mut self) {
        self.compaction.expire_tail(self.tick, TAIL_TIMEOUTS * self.config.election_ticks);
    }

    /// The charged bytes of the log. Those of entries from before the start are estimated.
    pub fn log_bytes(&self) -> u64 {
        let tail = self.raft.store();
        self.compaction.bytes(tail.compacted().index, tail.last())
    }

    pub(super) fn compact(&mut self) {
        if self.raft.raft.state == StateRole::Leader {
            self.compaction.raise_floor(self.replicated_floor());
        }
        let compacted = self.raft.store().compacted().index;
        let tail = self.raft.store();
        let Some(index) = self.compaction.due(compacted, tail.last()) else { return };
        let point = self.raft.mut_store().compact(index);
        let mut append = GroupAppend::empty(self.config.group);
        append.compact = Some(point);
        self.submit(append);
    }

    /// The floor that a leader tells: its log begins there, or everybody has the entries up to there.
    pub(super) fn floor(&self) -> LogIndex {
        self.replicated_floor().max(self.raft.store().compacted().index)
    }

    /// The index up to which every replica's log is durable, as this leader knows it.
    pub(super) fn replicated_floor(&self) -> LogIndex {
        let matched = self.raft.raft.prs().iter().map(|(_, progress)| progress.matched).min();
        LogIndex::new(matched.unwrap_or(0))
    }

    /// The leader keeps no entries up to `floor`. A replica that has them learns soon that they are committed;
    /// one that does not know it for an election timeout lacks them.
    pub(super) fn notice_gap(&mut self, floor: LogIndex) {
        let commit = LogIndex::new(self.raft.raft.raft_log.committed);
        let (since, gap) = *self.gap.get_or_insert((self.tick, floor));
        if commit >= gap {
            self.gap = (commit < floor).then_some((self.tick, floor));
        } else if self.tick - since >= self.config.election_ticks {
            self.output.needs_copy = true;
        }
    }
}
