//! Leader stickiness: what a follower owes to a leader that it has just answered, so that the leader can count on it.
//!
//! ```text
//! a leader's message → sticky for an election timeout: no vote for others, no campaign, no later term but a leader's
//! a replica that starts → an earlier incarnation may owe that: no vote and no campaign until nobody counts on it
//! ```
//!
//! Stickiness ends at once if the leader itself campaigns or transfers leadership.
//! See [`crate::raft::read_lease`] for what it is good for.

use raft::StateRole;

use super::Replica;
use crate::ids::ReplicaId;
use crate::status::{GroupStatus, Role};
use crate::wire::message::{RaftKind, RaftMessage};

impl<W, R> Replica<W, R> {
    /// Whether a leader may count on this follower. Ticks are counted as they pass, not as they are judged: none comes
    /// early, so this never ends too soon.
    pub(super) fn is_sticky(&self) -> bool {
        let raft = &self.raft.raft;
        let heard = self.tick.saturating_sub(self.waits.quiet_since);
        raft.state == StateRole::Follower
            && raft.leader_id != 0
            && heard < self.config.election_ticks
    }

    /// Whether what an earlier incarnation owes is over: its node's peers know of this incarnation, or it has waited long enough.
    pub(super) fn may_vote(&self) -> bool {
        !self.quiescence.is_node_new() && self.tick >= self.owes_until
    }

    /// Whether a message would make a sticky follower, or one that may owe stickiness, help another candidate.
    pub(super) fn would_break_stickiness(&self, sender: ReplicaId, message: &RaftMessage) -> bool {
        let is_later = message.term.get() > self.raft.raft.term;
        match message.kind {
            // raft-rs protects a leader that it knows of; that one may itself campaign again.
            RaftKind::RequestVote | RaftKind::RequestPreVote => {
                !self.may_vote() && sender.get() != self.raft.raft.leader_id
            }
            RaftKind::Append | RaftKind::Heartbeat | RaftKind::TimeoutNow => false,
            _ => is_later && self.is_sticky(),
        }
    }

    /// The replica was rebuilt in a process that goes on, in which it was last seen as `before`. A leader asks at once
    /// who leads now; a follower goes on to follow.
    pub fn resume(&mut self, before: &GroupStatus) {
        let is_same_term = before.term.get() == self.raft.raft.term;
        let leader = before.leader.and_then(|node| self.configuration.replica_on(node));
        match leader.filter(|_| is_same_term) {
            Some(leader) if leader != self.id => {
                self.raft.raft.leader_id = leader.get();
                self.early_campaign = None;
            }
            Some(_) if before.role == Role::Leader => self.campaign_early(0),
            _ => self.owes_until = self.tick + self.config.election_ticks,
        }
    }
}
