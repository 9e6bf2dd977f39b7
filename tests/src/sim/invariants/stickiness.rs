//! A follower that has just heard its leader neither campaigns nor votes for another candidate.
//!
//! It owes that for an election timeout on its own clock, and a leader's lease counts on it. The debt ends early if the
//! leader itself campaigns or transfers leadership, and passes on to a leader of a later term.
//! Source: Raft thesis §6.4.1.

use std::collections::BTreeMap;

use polyraft_core::ids::{NodeId, Term};
use polyraft_core::status::{GroupStatus, Role};
use polyraft_core::time::Moment;
use polyraft_core::wire::message::{RaftKind, RaftMessage};

use super::Violation;

/// What the replica on each node owes.
#[derive(Debug, Default)]
pub struct Stickiness {
    owed: BTreeMap<NodeId, Owed>,
}

#[derive(Debug)]
struct Owed {
    leader: NodeId,
    term: Term,
    /// On the follower's clock.
    until: Moment,
}

impl Stickiness {
    /// `message` of `from` is about to reach the replica on `node`: it may release it.
    pub fn arrives(&mut self, node: NodeId, from: NodeId, message: &RaftMessage) {
        let Some(owed) = self.owed.get(&node) else { return };
        let is_leaders = from == owed.leader;
        let releases = match message.kind {
            RaftKind::TimeoutNow => is_leaders && message.term == owed.term,
            // Marked: the leader has told that candidate to campaign.
            RaftKind::RequestVote if !message.context.is_empty() => true,
            RaftKind::RequestVote | RaftKind::RequestPreVote => {
                is_leaders && message.term > owed.term
            }
            _ => false,
        };
        if releases {
            self.owed.remove(&node);
        }
    }

    /// The replica on `node` has heard `leader`, which it follows in `term`.
    pub fn follows(&mut self, node: NodeId, leader: NodeId, term: Term, until: Moment) {
        self.owed.insert(node, Owed { leader, term, until });
    }

    /// The replica on `node` is now like this.
    ///
    /// # Errors
    /// It has not kept to its leader.
    pub fn check(&self, node: NodeId, status: &GroupStatus, now: Moment) -> Result<(), Violation> {
        let Some(owed) = self.owed.get(&node).filter(|owed| now < owed.until) else {
            return Ok(());
        };
        if status.role == Role::Follower && status.term == owed.term {
            return Ok(());
        }
        let (role, term) = (status.role, status.term);
        let what = format!("n{node} is {role:?} in term {term}, and owes its vote until {owed:?}");
        Err(Violation::new("stickiness", what))
    }

    /// The process on `node` has ended.
    pub fn stopped(&mut self, node: NodeId) {
        self.owed.remove(&node);
    }
}
