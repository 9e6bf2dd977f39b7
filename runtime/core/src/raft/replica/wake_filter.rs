//! Wake filter: which inputs would let nothing go on, so that they can wait for the next one that does.
//!
//! ```text
//! leader: append ─→ own sync ─→ first acknowledgement ─→ second acknowledgement
//!                   can wait    commits                  can wait
//! ```
//!
//! Promise: an input that can wait commits nothing, and releases no message, if it is fed at once. The shell feeds it
//! before any later input, at the latest before the next tick: a leader with such inputs to come does not quiesce.

use raft::{Progress, ProgressState, StateRole};

use super::Replica;
use crate::ids::{LogIndex, Term};
use crate::wire::message::{Body, Envelope, RaftKind};

/// The inputs that can wait, until the replica is fed next. The default lets nothing wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct WakeFilter {
    /// Whether [`Replica::on_persisted`] can wait.
    pub for_disk: bool,
    /// Acknowledgements of this term can wait, up to this index.
    acknowledged: Option<(Term, LogIndex)>,
}

impl WakeFilter {
    /// Whether a peer's message can wait.
    pub fn covers(&self, envelope: &Envelope) -> bool {
        let (Body::Raft(message), Some((term, commit))) = (&envelope.body, self.acknowledged)
        else {
            return false;
        };
        let is_acknowledgement = message.kind == RaftKind::AppendResponse && !message.reject;
        is_acknowledgement && message.term == term && message.index <= commit
    }
}

impl<W, R> Replica<W, R> {
    /// Which inputs can wait. Ask after [`Self::take_output`].
    pub fn wake_filter(&self) -> WakeFilter {
        let raft = &self.raft.raft;
        let is_steady = raft.state == StateRole::Leader
            && raft.lead_transferee.is_none()
            && self.promised.max(self.configured) <= self.persisted
            && !self.tracking.has_joining
            && !self.is_quiesced();
        if !is_steady {
            return WakeFilter::default();
        }
        let log = &raft.raft_log;
        let (commit, last) = (log.committed, log.last_index());
        let followers = || raft.prs().iter().filter(|(id, _)| **id != raft.id).map(|(_, p)| p);
        let was_sent_all = |follower: &Progress| {
            follower.state == ProgressState::Replicate
                && follower.next_idx > last
                && !follower.ins.full()
        };
        let needs_follower = self.configuration.voters.len() > 1
            && commit < last
            && followers().all(|follower| follower.matched <= commit);
        WakeFilter {
            for_disk: needs_follower && commit <= log.persisted,
            acknowledged: followers()
                .all(was_sent_all)
                .then_some((Term::new(raft.term), LogIndex::new(commit))),
        }
    }
}
