//! Time: what a replica does when nobody speaks, and when it has to be asked next.
//!
//! ```text
//! message ─elapsed→ raft-rs ─began anew?→ Waits      a leader was heard, a vote given, a leadership transfer begun
//! on_tick ─→ a leader: heartbeats, aborts a transfer, steps down
//!            another:  campaigns;   both: reads are asked again, a disk that is stalled is noticed
//! ```
//!
//! raft-rs is never ticked: it counts one by one, and would need every tick of every group.
//!
//! Promise: a tick before [`Replica::due`] changes nothing, so it may be left out.
//! Two times are kept apart: a wait *begins* now; whether it *has lasted* is judged at a tick, behind all messages that
//! came before it. So a replica that was kept from working does not take its leader for silent.
//! A replica that campaigns in vain does so ever more rarely, but not before it would be notified of peers that return.

use raft::StateRole;

use super::Replica;
use crate::raft::corrections;
use crate::raft::election_timer::EarlyCampaign;
use crate::time::Moment;
use crate::wire::message::{RaftKind, RaftMessage};

/// Since when a replica waits, in ticks.
#[derive(Debug, Default)]
pub(super) struct Waits {
    /// The tick that was judged last.
    pub(super) judged: u64,
    /// Last heard of a leader, campaigned, or gave a vote. Of a leader: began to transfer leadership.
    pub(super) quiet_since: u64,
    /// A leader's last heartbeats.
    pinged: u64,
    /// Campaigns since the replica last heard of a leader, or had reason to hope.
    in_vain: u32,
    /// The last term in which it has known a leader, or else the one in which it was made.
    settled_term: u64,
    /// How long a message may wait for the slowest voter's disk: for the write under way, and for its own.
    pub(super) for_disk: u64,
}

/// How often waits double: they last up to 16 election timeouts.
const DOUBLINGS_MAX: u32 = 3;

impl Waits {
    /// The replica has no leader, as of `tick`.
    pub(super) fn begin_anew(&mut self, tick: u64) {
        self.quiet_since = tick;
    }

    /// The wait before the next campaign, of which `timeout` was drawn. The first campaign may just have come too early.
    fn grown(&self, timeout: u64) -> u64 {
        timeout << self.in_vain.saturating_sub(1).min(DOUBLINGS_MAX)
    }

    /// A peer has come or gone, as of `tick`: the next campaign may succeed.
    pub(super) fn peers_changed(&mut self, tick: u64) {
        if std::mem::take(&mut self.in_vain) > 1 {
            self.begin_anew(tick);
        }
    }

    /// A leader's next tick sends heartbeats.
    pub(super) fn ping_soon(&mut self) {
        self.pinged = 0;
    }
}

impl<W, R> Replica<W, R> {
    /// One tick of the configured length has passed.
    pub fn on_tick(&mut self) {
        self.on_tick_at(self.tick + 1);
    }

    /// The ticks that have passed since the replica was made, as last reported to it.
    pub fn ticks(&self) -> u64 {
        self.tick
    }

    /// Checks all waits at `tick`, counted from when the replica was made. What arrived before must have been fed.
    pub fn on_tick_at(&mut self, tick: u64) {
        self.set_tick(tick);
        self.waits.judged = tick;
        self.output.reads_failed.extend(self.reads.on_tick(tick));
        if corrections::would_win_unpersisted(&self.raft.raft) {
            return;
        }
        self.review_members(true);
        self.probe_others_disks();
        self.wake_if_unsettled();
        if self.is_quiesced() {
            return;
        }
        self.step_down_if_cut_off();
        let successor = self.successor_if_unfit();
        match self.raft.raft.state {
            StateRole::Leader => self.keep_leading(),
            _ => self.campaign_if_silent(),
        }
        self.campaign_if_due();
        self.resign(successor);
        self.heed_resets();
    }

    /// Sets the present tick: waits that begin from now on count from there.
    pub fn set_tick(&mut self, tick: u64) {
        self.tick = self.tick.max(tick);
    }

    /// Sets the present moment, which every input needs if [`read_lease`](super::ReplicaConfig::read_lease) is more than
    /// zero: reads that are fed up to then are answered as of then.
    pub fn set_now(&mut self, now: Moment) {
        self.now = self.now.max(now);
    }

    /// Sets how long a write takes on the slowest voter, or a message on late links, in thousandths of an election timeout. Waits for votes and for a quorum
    /// grow with it. Call it before a tick.
    pub fn set_write_time(&mut self, per_mille: u64) {
        self.waits.for_disk = (2 * per_mille * self.config.election_ticks).div_ceil(1_000);
    }

    /// How much longer an election may take in which this replica has voted: the candidate's disk, and then a voter's.
    fn wait_for_votes(&self) -> u64 {
        let raft = &self.raft.raft;
        let has_voted = raft.vote != 0 && raft.state != StateRole::PreCandidate;
        if has_voted && raft.term != self.waits.settled_term { 2 * self.waits.for_disk } else { 0 }
    }

    /// The next tick that changes anything, unless something is fed before.
    pub fn due(&mut self) -> u64 {
        let (raft, waits, timeout) = (&self.raft.raft, &self.waits, self.config.election_ticks);
        let (lapse, voted) =
            (waits.quiet_since + timeout, waits.quiet_since + self.wait_for_votes());
        let role = match raft.state {
            _ if self.is_quiesced() => u64::MAX,
            StateRole::Leader => waits.pinged + self.config.heartbeat_ticks,
            // From then on it no longer protects its leader from candidates.
            _ if raft.leader_id != 0 && (waits.judged < lapse || self.is_leader_away()) => lapse,
            _ if raft.promotable() => {
                voted + waits.grown(self.timer.timeout(raft.term, raft.state as u8))
            }
            _ => u64::MAX,
        };
        let early = self.early_campaign.map(|campaign| campaign.due);
        let joining =
            self.tracking.has_joining.then_some(waits.judged + self.config.heartbeat_ticks);
        let others = [early, joining, self.reads.due(), self.stall.due(waits.judged, timeout)];
        others.into_iter().flatten().fold(role, u64::min)
    }

    fn keep_leading(&mut self) {
        let (raft, waits) = (&mut self.raft.raft, &mut self.waits);
        let interval = self.config.heartbeat_ticks;
        // Followers that get entries, and answer, need no heartbeat.
        let served = self.contact.all_sent(raft.prs(), raft.id, waits.judged, 2 * interval);
        waits.pinged = waits.pinged.max(served.unwrap_or(0));
        let transferring_for = waits.judged.saturating_sub(waits.quiet_since);
        if raft.lead_transferee.is_some()
            && transferring_for >= self.config.election_ticks + waits.for_disk
        {
            raft.abort_leader_transfer();
        }
        if waits.judged.saturating_sub(waits.pinged) >= interval {
            waits.pinged = waits.judged;
            self.quiesce_if_settled();
            self.raft.raft.ping();
        }
    }

    fn campaign_if_silent(&mut self) {
        let silent_for = self.waits.judged.saturating_sub(self.waits.quiet_since);
        if silent_for >= self.config.election_ticks && self.is_leader_away() {
            return self.lose_leader(); // Turns are quicker than random timeouts.
        }
        let (may_campaign, for_votes) = (self.may_vote(), self.wait_for_votes());
        let (raft, waits) = (&self.raft.raft, &mut self.waits);
        let timeout = for_votes + waits.grown(self.timer.timeout(raft.term, raft.state as u8));
        if may_campaign
            && raft.promotable()
            && waits.judged.saturating_sub(waits.quiet_since) >= timeout
        {
            waits.quiet_since = waits.judged;
            let _ = self.raft.campaign();
            // It does not while a change of members waits to be applied.
            let campaigns = self.raft.raft.state != StateRole::Follower;
            self.waits.in_vain += u32::from(campaigns && self.quiescence.is_told_of_peers());
            self.timer.draw();
        }
    }

    /// raft-rs protects a follower's leader from candidates for an election timeout, and a leader itself for as long
    /// as it leads.
    pub(super) fn tell_elapsed(&mut self) {
        let quiet_for = match self.raft.raft.state {
            StateRole::Leader => 0,
            _ if self.is_quiesced() => 0,
            _ => self.waits.judged.saturating_sub(self.waits.quiet_since),
        };
        let ticks = usize::try_from(quiet_for).unwrap_or(usize::MAX);
        corrections::tell_elapsed(&mut self.raft.raft, ticks);
    }

    /// To be called after each input.
    pub(super) fn heed_resets(&mut self) {
        let raft = &mut self.raft.raft;
        if raft.state == StateRole::Candidate {
            self.contact.campaigns(raft.term, self.tick);
        }
        if raft.leader_id != 0 {
            self.waits.settled_term = raft.term;
        }
        if corrections::was_reset(raft) {
            self.waits.quiet_since = self.tick;
            if raft.leader_id != 0 {
                self.waits.in_vain = 0;
            }
            if raft.lead_transferee.is_none() {
                self.waits.pinged = self.tick; // It may just have been elected.
                self.quiescence.is_quiesced = false;
            } else {
                self.lease.begin_transfer(raft.term);
            }
        }
        self.wake_if_unsettled();
    }

    /// A candidate whose log is shorter than this one cannot win: this replica is not to wait for long.
    pub(super) fn heed_shorter_log(&mut self, message: &RaftMessage) {
        let asks = matches!(message.kind, RaftKind::RequestPreVote | RaftKind::RequestVote);
        let (index, term) = (message.index.get(), message.log_term.get());
        if asks && !self.raft.raft.raft_log.is_up_to_date(index, term) {
            self.waits.in_vain = 0;
        }
    }

    /// This replica's place among the voters, so that replicas that campaign for one reason do so one by one.
    pub(super) fn turn(&self) -> u64 {
        self.configuration.voters.iter().position(|voter| *voter == self.id).unwrap_or(0) as u64
    }

    /// See [`stands_first`](super::ReplicaConfig::stands_first).
    pub(super) fn plan_first_campaign(&mut self) {
        self.waits.settled_term = self.raft.raft.term;
        let voted = self.saved_hard_state.vote;
        if voted == Some(self.id) || self.config.stands_first {
            let turn = if voted.is_none_or(|candidate| candidate == self.id) { 1 } else { 3 };
            self.campaign_early(turn);
        }
    }

    /// Plans to campaign after twice `turn` heartbeat intervals, unless there is a leader by then.
    pub(super) fn campaign_early(&mut self, turn: u64) {
        let wait = 2 * self.config.heartbeat_ticks;
        self.early_campaign = Some(EarlyCampaign { due: self.tick + turn * wait, wait });
    }

    fn campaign_if_due(&mut self) {
        if self.raft.raft.leader_id != 0 {
            self.early_campaign = None;
        }
        let Some(EarlyCampaign { due, wait }) = self.early_campaign else { return };
        let voted = self.waits.quiet_since + self.wait_for_votes();
        if self.wait_for_votes() > 0 && due.max(self.waits.judged) < voted {
            self.early_campaign = Some(EarlyCampaign { due: voted, wait });
        } else if self.waits.judged >= due && self.may_vote() {
            let wait = 2 * wait; // An election that takes longer than the wait is not cut short for ever.
            let next = EarlyCampaign { due: due + wait, wait };
            self.early_campaign = (wait < self.config.election_ticks).then_some(next);
            self.campaign();
        }
    }
}
