//! Quorum contact: when a leader last heard each voter of its term, and whether that is too long ago.
//!
//! Promise: a leader that has lost its quorum notices that after one election timeout, once a quorum has answered it. raft-rs checks once per
//! election timeout who answered since its last check, which takes up to two of them; meanwhile a leader
//! that can send but not receive keeps everyone else from campaigning. Not here: stepping down (`replica/fitness.rs`).

use std::collections::BTreeMap;

use raft::ProgressTracker;

/// What one leader has heard.
#[derive(Debug, Default)]
pub(crate) struct QuorumContact {
    /// The term that it leads.
    term: u64,
    /// When that began, in ticks: a member that has been silent since counts from here.
    since: u64,
    /// How many ticks its votes took. The first answers will take as long, which may be more than an election timeout.
    round_trip: u64,
    /// The term of its last campaign, and when it asked for the votes.
    campaign: (u64, u64),
    heard: BTreeMap<u64, u64>,
    /// When each was sent an append, which does for a follower what a heartbeat does.
    sent: BTreeMap<u64, u64>,
}

impl QuorumContact {
    /// The replica asks for the votes of `term`.
    pub fn campaigns(&mut self, term: u64, tick: u64) {
        if self.campaign.0 != term {
            self.campaign = (term, tick);
        }
    }

    /// The ticks since it has asked for those votes; `None` unless that was its last campaign.
    pub fn since_campaign(&self, term: u64, tick: u64) -> Option<u64> {
        let (asked_for, asked) = self.campaign;
        (asked_for == term).then(|| tick.saturating_sub(asked))
    }

    /// The replica leads `term`. Of a new one, those who voted for it have just been heard.
    pub fn leads(&mut self, term: u64, tick: u64) {
        if self.term != term {
            let round_trip = self.since_campaign(term, tick).unwrap_or(0);
            *self = Self { term, since: tick, round_trip, ..Self::default() };
        }
    }

    /// Time counts from `tick`, for all: the leader has not asked before.
    pub fn begin_anew(&mut self, tick: u64) {
        self.since = tick;
        self.heard.values_mut().for_each(|heard| *heard = tick);
    }

    /// `peer` has answered in the leader's term.
    pub fn heard(&mut self, peer: u64, tick: u64) {
        self.heard.insert(peer, tick);
    }

    /// `peer` was sent an append.
    pub fn sent(&mut self, peer: u64, tick: u64) {
        self.sent.insert(peer, tick);
    }

    /// The latest tick up to which every peer of `own` has been sent an append; `None` if one of them has not, or did
    /// not answer within `timeout` ticks.
    pub fn all_sent(
        &self,
        progress: &ProgressTracker,
        own: u64,
        tick: u64,
        timeout: u64,
    ) -> Option<u64> {
        let peers = progress.iter().map(|(peer, _)| *peer).filter(|peer| *peer != own);
        let sent = peers.map(|peer| {
            self.sent.get(&peer).copied().filter(|_| self.was_heard(peer, tick, timeout))
        });
        sent.collect::<Option<Vec<_>>>()?.into_iter().min()
    }

    /// Whether `peer` was heard within `timeout` ticks.
    pub fn was_heard(&self, peer: u64, tick: u64, timeout: u64) -> bool {
        self.heard.get(&peer).is_some_and(|heard| tick.saturating_sub(*heard) <= timeout)
    }

    /// The membership has changed: a new member counts from now.
    pub fn joined(&mut self, progress: &ProgressTracker, tick: u64) {
        for (peer, _) in progress.iter() {
            self.heard.entry(*peer).or_insert(tick);
        }
    }

    /// Whether `own` and those heard within `timeout` ticks are no quorum of `progress`.
    pub fn is_lost(&self, progress: &ProgressTracker, own: u64, tick: u64, timeout: u64) -> bool {
        let is_live = |peer: u64| {
            let heard = self.heard.get(&peer).copied().unwrap_or(self.since);
            peer == own || tick.saturating_sub(heard) <= timeout
        };
        let peers = || progress.iter().map(|(peer, _)| *peer);
        let awaits_first_answers = || {
            tick <= self.since + self.round_trip + timeout
                && !progress.has_quorum(&self.heard.keys().copied().chain([own]).collect())
        };
        !peers().all(is_live)
            && !progress.has_quorum(&peers().filter(|peer| is_live(*peer)).collect())
            && !awaits_first_answers()
    }
}
