//! Fitness to lead: when a leader goes, before others have to notice, and when a candidate campaigns again.
//!
//! ```text
//! on_tick ─┬ hears no quorum ─────────────────────→ steps down, campaigns: its pre-vote tells who still hears it
//!          ├ its disk is stalled, others' are not ─┐
//!          └ no longer a voter ────────────────────┴→ transfers leadership to the voter that answers and has the most
//! ```
//!
//! Promise: a leader transfers leadership only if the others can elect without it; until then it goes on serving
//! reads.

use raft::StateRole;
use raft::eraftpb::Entry;

use super::Replica;
use crate::ids::ReplicaId;
use crate::mutation::Mutation;
use crate::raft::corrections;
use crate::raft::election_timer::EarlyCampaign;

impl<W, R> Replica<W, R> {
    /// A leader that hears no quorum for an election timeout steps down. Others may still hear it, and
    /// wait for it: it campaigns, so that its pre-vote tells them (see `forget_ended_leader`).
    pub(super) fn step_down_if_cut_off(&mut self) {
        let (tick, timeout) = (self.waits.judged, self.config.election_ticks);
        let raft = &mut self.raft.raft;
        if raft.state != StateRole::Leader {
            return;
        }
        self.contact.leads(raft.term, tick);
        if self.contact.is_lost(raft.prs(), raft.id, tick, timeout + self.waits.for_disk) {
            corrections::step_down(raft);
            let wait = 2 * self.config.heartbeat_ticks;
            self.early_campaign = Some(EarlyCampaign { due: tick + 1, wait });
        }
    }

    /// A leader ends its leadership without a successor, and lets the others campaign first. It may have the longest log.
    pub fn step_down(&mut self) {
        if self.raft.raft.state == StateRole::Leader && !self.raft.raft.prs().is_singleton() {
            corrections::step_down(&mut self.raft.raft);
            // Its pre-vote tells them not to wait. A follower ignores their answers.
            self.campaign();
            corrections::step_down(&mut self.raft.raft);
            self.heed_resets();
            self.early_campaign = None;
            self.waits.begin_anew(self.tick + 2 * self.config.election_ticks);
        }
    }

    /// An idle leader on a stalled disk appends an empty entry. Nodes that write nothing cannot know that their own disks
    /// move: only their acknowledgements prove that they could elect a successor.
    pub(super) fn probe_others_disks(&mut self) {
        let log = &self.raft.raft.raft_log;
        let is_idle = log.persisted == log.last_index();
        if self.are_others_fitter() && is_idle && self.refuse_proposal().is_none() {
            // If raft-rs refuses it, the group is awake, and the next tick tries again.
            let _ = self.step_proposal(Entry::default());
        }
    }

    /// A leader whose disk is stalled for an election timeout applies nothing (RL-6), and one that a
    /// change left without a vote does not step down in raft-rs.
    pub(super) fn successor_if_unfit(&mut self) -> Option<ReplicaId> {
        let is_stalled = self.stall.lasts(self.waits.judged) >= self.config.election_ticks
            || self.are_others_fitter();
        let raft = &self.raft.raft;
        let must_go = !self.configuration.is_voter(self.id) || is_stalled && self.others_persist();
        if raft.state != StateRole::Leader || !must_go {
            return None;
        }
        self.successor()
    }

    /// The other voter that answers and has the most.
    pub(super) fn successor(&self) -> Option<ReplicaId> {
        let progress = self.raft.raft.prs();
        let (tick, timeout) = (self.waits.judged, self.config.election_ticks);
        let fitness = |id: &&ReplicaId| {
            let is_live = self.contact.was_heard(id.get(), tick, timeout);
            progress.get(id.get()).map(|progress| (is_live, progress.matched))
        };
        let others = self.configuration.voters.iter().filter(|voter| **voter != self.id);
        others.max_by_key(fitness).copied()
    }

    /// Whether a quorum without this replica has made durable what this one has not. Where every disk is
    /// full, a successor could not make its votes durable: nobody would lead, and nobody serve reads (ST-5).
    fn others_persist(&self) -> bool {
        let raft = &self.raft.raft;
        let persisted = raft.raft_log.persisted;
        let ahead = raft.prs().iter().filter(|(_, progress)| progress.matched > persisted);
        raft.prs().has_quorum(&ahead.map(|(id, _)| *id).filter(|id| *id != raft.id).collect())
    }

    /// After its pre-vote a candidate is refused because another campaigns too. Where the votes were split,
    /// nobody waits for a further election timeout: they campaign again, one after the other.
    ///
    /// A turn lasts for a pre-vote and a vote, each as long as this refusal of `term` took. Shorter ones would end every
    /// campaign before its votes arrive.
    pub(super) fn campaign_again_in_turn(&mut self, term: u64) {
        let Some(took) = self.contact.since_campaign(term, self.tick) else { return };
        let wait = 2 * took.max(self.config.heartbeat_ticks);
        let is_early = wait < self.config.election_ticks;
        if is_early && self.raft.raft.leader_id == 0 && self.early_campaign.is_none() {
            let due = self.tick + (1 + self.turn()) * wait;
            self.early_campaign = Some(EarlyCampaign { due, wait });
        }
    }

    pub(super) fn resign(&mut self, successor: Option<ReplicaId>) {
        let raft = &self.raft.raft;
        let is_idle = raft.state == StateRole::Leader && raft.lead_transferee.is_none();
        if let Some(successor) = successor.filter(|_| is_idle) {
            self.raft.transfer_leader(successor.get());
        }
    }

    /// `follower` has answered a heartbeat. raft-rs tells a successor once to campaign, and that one ignores it while it has a change
    /// of members to apply. The group would then take no proposals for an election timeout.
    pub(super) fn repeat_transfer(&mut self, follower: ReplicaId) {
        let (raft, id) = (&mut self.raft.raft, follower.get());
        if raft.lead_transferee == Some(id)
            && raft.prs().get(id).is_some_and(|it| it.matched == raft.raft_log.last_index())
            && !Mutation::TransferNotRepeated.is_on()
        {
            raft.send_timeout_now(id);
        }
    }

    /// The node's disk has made something durable, of whatever group: it is not stalled.
    pub fn on_disk_progress(&mut self) {
        self.stall.progress(self.tick, self.persisted < self.appended);
    }
}
