//! Sticky: whatever reaches a replica, be it a message or an order to campaign, it keeps to the leader that it has just heard.

use polyraft_core::ids::{NodeId, Term};
use polyraft_core::status::Role;
use polyraft_core::wire::message::{Body, Envelope, RaftKind, RaftMessage};

use super::clock::TICK;
use super::world::{Seat, World};
use crate::sim::host::Sabotage;
use crate::sim::invariants::Violation;

impl World {
    /// A message reaches a replica.
    pub fn deliver(
        &mut self,
        at: usize,
        from: NodeId,
        envelope: Envelope,
    ) -> Result<(), Violation> {
        self.tell_time(at);
        let Body::Raft(message) = &envelope.body else { return Ok(()) };
        let (kind, term) = (message.kind, message.term);
        if self.sabotage == Some(Sabotage::AnyTermFollowed) && is_answer(message) {
            self.expire_stickiness(at, |now| term > now);
        }
        let Seat { host, clock, .. } = &mut self.seats[at];
        let (node, now) = (host.node(), clock.now());
        let Some(replica) = host.replica_mut() else { return Ok(()) };
        self.history.stickiness.arrives(node, from, message);
        if let Err(error) = replica.on_message(from, envelope) {
            self.history.note(format_args!("n{node} refused n{from}: {error}"));
            return Ok(());
        }
        let status = replica.status();
        let follows = status.role == Role::Follower && status.leader == Some(from);
        if matches!(kind, RaftKind::Append | RaftKind::Heartbeat) && follows && term == status.term
        {
            // Less a tick that had begun, and one that comes early after a pause.
            let until = now.after(TICK * (self.election_ticks - 2));
            self.history.stickiness.follows(node, from, term, until);
        }
        self.history.stickiness.check(node, &status, now)
    }

    /// A replica is told to campaign.
    pub fn command(&mut self, at: usize) -> Result<(), Violation> {
        if self.sabotage == Some(Sabotage::CampaignsOnCommand) {
            self.expire_stickiness(at, |_| true);
        }
        if let Some(replica) = self.seats[at].host.replica_mut() {
            replica.campaign();
        }
        self.check_stickiness(at)
    }

    /// A follower whose leader has lost its vote is told to campaign. That leader may still count on it.
    pub fn tempt_if_leader_dropped(&mut self, at: usize) -> Result<(), Violation> {
        let Some(replica) = self.seats[at].host.replica() else { return Ok(()) };
        let configuration = replica.status().configuration;
        let votes =
            |node| configuration.replica_on(node).is_some_and(|id| configuration.is_voter(id));
        if replica.role() != Role::Follower || replica.leader().is_none_or(votes) {
            return Ok(());
        }
        if self.sabotage == Some(Sabotage::DroppedLeaderForgotten) {
            self.expire_stickiness(at, |_| true);
        }
        self.command(at)
    }

    /// A replica that could answer a read alone leads the latest term in which any replica leads.
    pub fn check_lease(&self, at: usize) -> Result<(), Violation> {
        let holds = self.seats[at].host.replica().is_some_and(|replica| replica.holds_lease());
        match holds.then(|| self.leader()).flatten().filter(|latest| *latest != at) {
            None => Ok(()),
            Some(latest) => {
                let what = format!("n{} holds one, and n{} leads a later term", at + 1, latest + 1);
                Err(Violation::new("read lease", what))
            }
        }
    }

    /// Whether the replica keeps to the leader that it has just heard.
    pub fn check_stickiness(&self, at: usize) -> Result<(), Violation> {
        let Seat { host, clock, .. } = &self.seats[at];
        let Some(replica) = host.replica() else { return Ok(()) };
        self.history.stickiness.check(host.node(), &replica.status(), clock.now())
    }

    /// A replica in a term that is `meant` believes that an election timeout has passed.
    fn expire_stickiness(&mut self, at: usize, meant: impl Fn(Term) -> bool) {
        let Some(replica) = self.seats[at].host.replica_mut() else { return };
        if meant(replica.status().term) {
            replica.set_tick(replica.ticks() + u64::from(self.election_ticks));
        }
    }
}

/// Whether a message answers something, in the sender's own term. A pre-vote that is granted names the candidate's.
fn is_answer(message: &RaftMessage) -> bool {
    match message.kind {
        RaftKind::RequestPreVoteResponse => message.reject,
        RaftKind::AppendResponse | RaftKind::HeartbeatResponse | RaftKind::RequestVoteResponse => {
            true
        }
        _ => false,
    }
}
