//! Members: how a group's membership changes, and its members' progress.
//!
//! A change is proposed by the leader and takes effect on each replica when its entry is applied.
//! Not here: which change is wanted ([`crate::cluster::reconciler`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raft::StateRole;
use raft::eraftpb::{Entry, EntryType};

use super::Replica;
use crate::cluster::conf_change::{ConfChange, ConfChangeKind};
use crate::cluster::reconciler::Progress;
use crate::ids::{LogIndex, ReplicaId, Term};
use crate::mutation::Mutation;
use crate::ports::GroupAppend;
use crate::raft::corrections;
use crate::raft::output::Refusal;
use crate::raft::raft_bridge;
use crate::status::GroupEvent;
use crate::wire::message::{Body, Envelope, RaftKind, RaftMessage};

/// Election timeouts for which a [`VoterTest`] counts. Far longer than between two passes of the reconciler.
const TESTED_TIMEOUTS: u64 = 60;
/// The same after it was found unfinished. Its change may be withdrawn, and be asked for again after the next fault.
const UNFINISHED_TIMEOUTS: u64 = 2;

/// An empty entry that the next voters must store before a change.
#[derive(Debug)]
pub(super) struct VoterTest {
    /// The term, the index of the configuration, and the next voters. It counts for no others.
    subject: (u64, LogIndex, BTreeSet<ReplicaId>),
    index: u64,
    end_tick: u64,
}

impl<W, R> Replica<W, R> {
    /// Whether the voters after `change` can commit. If they are other ones, this appends an empty entry, and is false until a
    /// quorum of them has stored it: a stalled log or a lost lane still answers heartbeats, and takes seconds to be noticed.
    pub fn test_next_voters(&mut self, change: &ConfChange) -> bool {
        let before = BTreeSet::from_iter(self.configuration.voters.iter().copied());
        let mut next = before.clone();
        for step in &change.steps {
            match step.kind {
                ConfChangeKind::AddVoter => next.insert(step.replica),
                ConfChangeKind::AddLearner | ConfChangeKind::Remove => next.remove(&step.replica),
            };
        }
        if next == before || Mutation::NextVotersUntested.is_on() {
            return true;
        }
        let raft = &self.raft.raft;
        let subject = (raft.term, self.configuration.index, next);
        let is_current = |it: &VoterTest| it.subject == subject && self.tick < it.end_tick;
        if let Some(mut test) = self.voter_test.take().filter(|it| is_current(it)) {
            let has_stored = |id: &&ReplicaId| {
                raft.prs().get(id.get()).is_some_and(|it| it.matched >= test.index)
            };
            let (.., next) = &subject;
            let has_passed = 2 * next.iter().filter(has_stored).count() > next.len();
            test.end_tick = self.tick + UNFINISHED_TIMEOUTS * self.config.election_ticks;
            self.voter_test = (!has_passed).then_some(test);
            return has_passed;
        }
        let may_propose = self.refuse_proposal().is_none() && !raft.has_pending_conf();
        if may_propose && self.step_proposal(Entry::default()).is_ok() {
            let index = self.raft.raft.raft_log.last_index();
            let end_tick = self.tick + TESTED_TIMEOUTS * self.config.election_ticks;
            self.voter_test = Some(Box::new(VoterTest { subject, index, end_tick }));
        }
        false
    }

    /// Proposes a change of membership. It takes effect when its entry is applied; if another one
    /// turns out to be pending, raft-rs makes an empty entry of it, and nothing changes.
    ///
    /// # Errors
    /// This replica does not lead, or a change is pending: nothing was proposed.
    pub fn propose_members(&mut self, change: &ConfChange) -> Result<LogIndex, Refusal> {
        if let Some(why) = self.refuse_proposal() {
            return Err(why);
        }
        if self.raft.raft.has_pending_conf() {
            return Err(Refusal::ChangePending);
        }
        let mut entry = Entry { data: change.encode(), ..Entry::default() };
        entry.set_entry_type(EntryType::EntryConfChangeV2);
        self.step_proposal(entry).map_err(|_| Refusal::UncommittedFull)?;
        Ok(LogIndex::new(self.raft.raft.raft_log.last_index()))
    }

    /// The index of the configuration, if this replica leads and its log has no later one.
    pub fn latest_change(&self) -> Option<LogIndex> {
        let raft = &self.raft.raft;
        let is_latest = raft.state == StateRole::Leader && !raft.has_pending_conf();
        is_latest.then_some(self.configuration.index)
    }

    /// For a recovery only: applies every entry that this replica has, committed or not. No quorum of the group may be left.
    pub fn commit_all(&mut self) {
        corrections::commit_all(&mut self.raft.raft);
        self.heed_resets();
    }

    /// Whether a replica is of a group that was bootstrapped apart from this one under the same id. Its entries would go
    /// into this log unnoticed. While this group is as it was bootstrapped, with this replica as its only voter and no
    /// change in the log, nobody else can have become a member.
    pub(super) fn is_of_other_group(&self, replica: ReplicaId) -> bool {
        let (configuration, log) = (&self.configuration, self.raft.store());
        let is_change = |entry: &Entry| entry.get_entry_type() != EntryType::EntryNormal;
        configuration.index == LogIndex::ZERO
            && configuration.voters[..] == [self.id]
            && configuration.node_of(replica).is_none()
            // Entries that are no longer in memory are applied.
            && !log.entries_after(log.tail_start().prev()).any(is_change)
    }

    pub(super) fn configure(&mut self, entry: &Entry) {
        let index = LogIndex::new(entry.index);
        if index <= self.configuration.index {
            return; // A replay after a restart: this configuration is already in force.
        }
        let change = ConfChange::decode(&entry.data).expect("changes are checked before the log");
        let raft_change = raft_bridge::conf_change_to_raft(&change);
        let before: Vec<(u64, u64)> =
            self.raft.raft.prs().iter().map(|(id, progress)| (*id, progress.matched)).collect();
        let Ok(state) = self.raft.apply_conf_change(&raft_change) else { return };
        before.into_iter().for_each(|(replica, matched)| self.part_with(replica, matched));
        let configuration =
            raft_bridge::configuration_after(&self.configuration, &change, index, &state);
        self.configuration = Arc::new(configuration.clone());
        self.lease.end(self.now);
        if self.configuration.node_of(self.id).is_none() {
            self.output.reads_failed.extend(self.reads.drain());
        }
        self.step_down_if_removed();
        self.waits.peers_changed(self.tick);
        self.unknown_peers.clear();
        self.contact.joined(self.raft.raft.prs(), self.tick);
        let mut append = GroupAppend::empty(self.config.group);
        append.configuration = Some(configuration.clone());
        self.submit(append);
        self.configured = self.appended;
        self.output.events.push(GroupEvent::ConfChanged { configuration });
    }

    /// Tells a replica that has just left so, as far as its log reaches: this leader sends it nothing else any
    /// more. If the message is lost, its node learns it from the registry.
    fn part_with(&mut self, replica: u64, matched: u64) {
        let raft = &self.raft.raft;
        let has_left = raft.prs().get(replica).is_none() && replica != self.id.get();
        let to = ReplicaId::new(replica);
        let Some(to_node) = self.node_of(to) else { return };
        if raft.state == StateRole::Leader && has_left {
            let mut message = RaftMessage::new(RaftKind::Heartbeat, Term::new(raft.term));
            message.commit = LogIndex::new(raft.raft_log.committed.min(matched));
            let (group, from, body) = (self.config.group, self.id, Body::Raft(message));
            self.output.send.push(Envelope { group, from, to, to_node, body });
        }
    }

    /// A leader that a change has removed goes on in raft-rs until it has transferred leadership. But it panics when further
    /// entries become durable or committed: with such entries it transfers leadership at once, and goes.
    fn step_down_if_removed(&mut self) {
        let raft = &self.raft.raft;
        let (log, leads) = (&raft.raft_log, raft.state == StateRole::Leader);
        let is_done = log.committed.min(log.persisted) == log.last_index();
        if !leads || is_done || raft.prs().get(self.id.get()).is_some() {
            return;
        }
        self.resign(self.successor());
        corrections::step_down(&mut self.raft.raft);
    }

    /// The progress of each member, this leader included; nothing if it does not lead. A member that has none of the log yet
    /// is not active: its node may not have the replica. In a quiesced group, nodes answer for their members.
    pub fn progress(&self) -> BTreeMap<ReplicaId, Progress> {
        let raft = &self.raft.raft;
        if raft.state != StateRole::Leader {
            return BTreeMap::new();
        }
        let (last, timeout) = (raft.raft_log.last_index(), self.config.election_ticks);
        let progress = raft.prs().iter().map(|(id, progress)| {
            let is_heard = self.contact.was_heard(*id, self.tick, timeout)
                || self.is_quiesced() && self.is_live(*id);
            let is_active = *id == self.id.get() || is_heard && progress.matched > 0;
            let lag = last - progress.matched.min(last);
            (ReplicaId::new(*id), Progress { is_active, lag })
        });
        progress.collect()
    }
}
