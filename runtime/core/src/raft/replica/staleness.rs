//! Staleness: how a replica finds out from its leader that its own log is not what it should be.
//!
//! ```text
//! a heartbeat commits beyond the log's end ────→ entries that were acknowledged are gone: lost
//! an append differs from a committed entry ────→ two histories were committed: diverged
//! ```
//!
//! Neither happens in Raft unless a disk went back in time. raft-rs panics at the first, and acknowledges the second
//! without a check.
//!
//! Promise: such a message is never stepped. One message takes no replica out of service: a leader has to repeat it.

use raft::{Progress, StateRole};

use super::Replica;
use crate::cluster::fence::ReplicaFence;
use crate::ids::{LogIndex, ReplicaId, Term};
use crate::raft::output::StepError;
use crate::raft::validate::InvalidMessage;
use crate::wire::message::{RaftKind, RaftMessage};

/// Heartbeat intervals for which a leader has to say the same.
const REPEATS: u64 = 3;

/// What a leader has said against this replica's log, and since which tick.
#[derive(Debug, Clone, Copy)]
pub(super) struct Doubt {
    said: (ReplicaId, Term, LogIndex),
    since: u64,
}

impl<W, R> Replica<W, R> {
    /// Passes on whether a message is `valid`, unless it shows that this replica's log is stale.
    pub(super) fn check_own_log(
        &mut self,
        sender: ReplicaId,
        message: &RaftMessage,
        valid: Result<(), InvalidMessage>,
    ) -> Result<(), StepError> {
        let repeated = REPEATS * self.config.heartbeat_ticks;
        let (invalid, index, fence, ticks) = match valid {
            Err(invalid @ InvalidMessage::CommitBeyondLast { last, .. }) => {
                (invalid, last, ReplicaFence::Lost, repeated)
            }
            Err(invalid) => return Err(invalid.into()),
            Ok(()) => {
                let Some(index) = self.contradicted(message) else {
                    self.clear_doubt(sender, message);
                    return Ok(());
                };
                // A deposed leader may have other entries there, which it cannot commit. It soon steps down.
                let deposed = 2 * self.config.election_ticks;
                let ticks = if index <= message.commit { repeated } else { deposed };
                (InvalidMessage::Contradiction { index }, index, ReplicaFence::Diverged, ticks)
            }
        };
        let said = (sender, message.term, index);
        let doubt = self.doubt.filter(|doubt| doubt.said == said);
        let Doubt { since, .. } =
            *self.doubt.insert(doubt.unwrap_or(Doubt { said, since: self.tick }));
        Err(if self.tick - since >= ticks { StepError::Stale(fence) } else { invalid.into() })
    }

    /// Whether a follower refuses an append for lack of entries that it has acknowledged. The answer is late, or the
    /// replica is lost. A leader ignores it: to send the entries again would hide the loss, and its next heartbeat shows it.
    pub(super) fn takes_back(&self, follower: ReplicaId, message: &RaftMessage) -> bool {
        let raft = &self.raft.raft;
        let has_more = |progress: &Progress| progress.matched > message.reject_hint.get();
        message.kind == RaftKind::AppendResponse
            && message.reject
            && raft.state == StateRole::Leader
            && raft.term == message.term.get()
            && raft.prs().get(follower.get()).is_some_and(has_more)
    }

    /// A leader whose append fits has nothing against this log; nor has another leader, so far.
    fn clear_doubt(&mut self, sender: ReplicaId, message: &RaftMessage) {
        let Some(Doubt { said: (leader, term, _), .. }) = self.doubt else { return };
        let (log, is_same) = (&self.raft.raft.raft_log, (sender, message.term) == (leader, term));
        let is_cleared = match message.kind {
            RaftKind::Append => log.match_term(message.index.get(), message.log_term.get()),
            RaftKind::Heartbeat => !is_same || message.commit.get() >= log.committed.max(1),
            _ => false,
        };
        if is_cleared && message.term.get() >= self.raft.raft.term {
            self.doubt = None;
        }
    }

    /// The first committed entry that an append of a leader gives another term.
    fn contradicted(&self, message: &RaftMessage) -> Option<LogIndex> {
        let log = &self.raft.raft.raft_log;
        if message.kind != RaftKind::Append || message.term.get() < self.raft.raft.term {
            return None;
        }
        let entries = message.entries.iter().map(|entry| (entry.index, entry.term));
        let told = [(message.index, message.log_term)].into_iter().chain(entries);
        let mut committed = told.take_while(|(index, _)| index.get() <= log.committed);
        // Term 0: the entry is compacted away.
        let differs = |(index, term): &(LogIndex, Term)| {
            log.term(index.get()).is_ok_and(|own| own != 0 && own != term.get())
        };
        committed.find(differs).map(|(index, _)| index)
    }
}
