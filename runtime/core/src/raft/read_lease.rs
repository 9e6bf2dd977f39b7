//! Read lease: a leader that a quorum has just followed answers reads without asking again.
//!
//! ```text
//! leader ─heartbeats of a read round→ followers: each gives its vote to nobody for an election timeout
//!        ←answers of a quorum────────            the leader counts on that for less, from when it asked
//! ```
//!
//! Promise: while the lease holds there is no later leader, if clocks run within 10 % of true time. What else followers
//! must do for it is in `replica/stickiness.rs`.
//! A lease ends with whatever may free a follower early: another configuration, a peer that has started anew. A leader
//! that has begun to transfer leadership has none for the rest of its term, since the order to campaign may still be on its way.
//! Source: Raft thesis §6.4.1.

use std::time::Duration;

use crate::time::Moment;

/// How long a leader may count on followers that keep to it for `election_ticks`: less a tick that has begun and one
/// that comes late, on clocks that are both 10 % wrong.
pub fn read_lease(tick: Duration, election_ticks: u32) -> Duration {
    tick * election_ticks.saturating_sub(2) * 4 / 5
}

/// What one leader may count on. Terms tell whose it is.
#[derive(Debug, Default)]
pub(crate) struct ReadLease {
    /// How long a quorum's answer counts; zero if clocks are not trusted.
    lasts: Duration,
    /// Rounds that were asked up to then prove nothing any more.
    ended: Moment,
    /// The present term as a leader, and its first round.
    first: (u64, Option<Moment>),
    /// The term in which a quorum has answered last, and until when that counts.
    held: (u64, Moment),
    /// When a round was last asked to renew it.
    renewed: Moment,
    /// The latest term in which a leadership transfer was begun.
    transfer_term: u64,
}

impl ReadLease {
    /// A lease that lasts for this long after each round. With zero there is none.
    pub fn new(lasts: Duration) -> Self {
        Self { lasts, ..Self::default() }
    }

    /// The leader of `term` has a quorum asked, in a round that is named by a moment of its own.
    pub fn asks(&mut self, term: u64, round: Option<Moment>) {
        if self.first.0 != term {
            self.first = (term, round);
        }
    }

    /// That quorum has answered: it followed the leader of `term` after `round`. What a replica asked before it led is
    /// ignored: then one other replica answered.
    pub fn confirmed(&mut self, term: u64, round: Option<Moment>) {
        let is_own = !self.lasts.is_zero() && self.first.0 == term && self.first.1 <= round;
        if let Some(asked) = round.filter(|asked| is_own && *asked > self.ended) {
            self.held = self.held.max((term, asked.after(self.lasts)));
        }
    }

    /// At `now` something has happened that may free a follower.
    pub fn end(&mut self, now: Moment) {
        self.ended = now;
        self.held.1 = Moment::START;
    }

    /// The leader of `term` transfers leadership.
    pub fn begin_transfer(&mut self, term: u64) {
        self.transfer_term = self.transfer_term.max(term);
    }

    /// Whether nobody but the leader of `term` leads at `now`.
    pub fn holds(&self, term: u64, now: Moment) -> bool {
        self.held.0 == term && now < self.held.1 && self.transfer_term < term
    }

    /// Whether it is time to ask a quorum again, so that a lease that holds goes on. Says so once per quarter of it.
    pub fn is_to_be_renewed(&mut self, now: Moment) -> bool {
        let is_due = now.after(self.lasts / 2) > self.held.1;
        let is_asked = now.since(self.renewed) < self.lasts / 4;
        if is_due && !is_asked {
            self.renewed = now;
        }
        is_due && !is_asked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Moment {
        Moment::new(Duration::from_millis(ms))
    }

    fn lease() -> ReadLease {
        ReadLease::new(Duration::from_millis(800))
    }

    fn confirm(lease: &mut ReadLease, term: u64, ms: u64) {
        lease.asks(term, Some(at(ms)));
        lease.confirmed(term, Some(at(ms)));
    }

    #[test]
    fn a_lease_counts_from_the_question_and_for_one_term() {
        let mut lease = lease();
        assert!(!lease.holds(3, at(1)));
        confirm(&mut lease, 3, 100);
        assert!(lease.holds(3, at(899)) && !lease.holds(3, at(900)) && !lease.holds(4, at(500)));
        lease.confirmed(3, Some(at(100)));
        assert!(lease.holds(3, at(899)), "nor does a second answer change anything");
    }

    #[test]
    fn what_a_follower_asked_proves_nothing_of_the_leader_that_it_became() {
        let mut lease = lease();
        lease.asks(3, Some(at(200)));
        lease.confirmed(3, Some(at(100)));
        assert!(!lease.holds(3, at(201)));
    }

    #[test]
    fn what_was_asked_before_the_end_proves_nothing() {
        let mut lease = lease();
        confirm(&mut lease, 3, 100);
        lease.end(at(200));
        assert!(!lease.holds(3, at(201)));
        confirm(&mut lease, 3, 200);
        assert!(!lease.holds(3, at(201)));
        confirm(&mut lease, 3, 201);
        assert!(lease.holds(3, at(202)));
    }

    #[test]
    fn a_leader_that_begins_a_transfer_has_no_lease_until_the_next_term() {
        let mut lease = lease();
        confirm(&mut lease, 3, 100);
        lease.begin_transfer(3);
        confirm(&mut lease, 3, 200);
        assert!(!lease.holds(3, at(201)));
        confirm(&mut lease, 4, 300);
        assert!(lease.holds(4, at(301)));
    }

    #[test]
    fn it_is_renewed_from_its_half_on_and_not_for_each_read() {
        let mut lease = lease();
        confirm(&mut lease, 3, 1_000);
        let asked: Vec<_> = (1_000..1_800).filter(|ms| lease.is_to_be_renewed(at(*ms))).collect();
        assert_eq!(asked, [1_401, 1_601]);
    }

    #[test]
    fn without_trusted_clocks_there_is_none() {
        let mut lease = ReadLease::new(Duration::ZERO);
        confirm(&mut lease, 3, 100);
        assert!(!lease.holds(3, at(100)) && !lease.holds(3, at(99)));
    }
}
