//! Replication: which members a leader counts as in sync, and whether an entry is on enough disks to be acknowledged.
//!
//! Promise: nothing is carried over from an earlier term. Members that are in sync are reviewed at ticks only, so an
//! acknowledgement costs next to nothing.

use std::sync::Arc;
use std::time::Duration;

use raft::StateRole;
use smallvec::SmallVec;

use super::Replica;
use crate::cluster::ack::{Condition, Topology, Verdict};
use crate::cluster::leadership::{
    InSyncConfig, Leadership, ReplicaLag, ReplicaSync, Replication, SyncState,
};
use crate::entry::Member;
use crate::ids::{LogIndex, NodeId, ReplicaId, Term};
use crate::mutation::Mutation;
use crate::raft::in_sync::{Follower, Limits, Sample};

/// What a leader knows of its members.
#[derive(Debug, Default)]
pub(super) struct Tracking {
    /// With the length of a tick. Without them nothing is tracked.
    limits: Option<(Limits, Duration)>,
    /// The term and the configuration that `members` are of.
    of: (u64, LogIndex),
    /// In the order of the published replicas.
    members: Vec<(Member, Follower)>,
    published: Option<Arc<Leadership>>,
    is_due: bool,
    /// Whether a member is joining, which takes ticks and its acknowledgements.
    pub(super) has_joining: bool,
}

impl Tracking {
    pub(super) fn heard(&mut self, replica: ReplicaId, tick: u64) {
        if let Some((_, follower)) = self.members.iter_mut().find(|(it, _)| it.replica == replica) {
            follower.heard(tick);
            self.is_due |= follower.state != SyncState::InSync;
        }
    }
}

impl<W, R> Replica<W, R> {
    /// Tracks which members are in sync whenever this replica leads. `tick` is the length of a tick.
    pub fn track_in_sync(&mut self, config: InSyncConfig, tick: Duration) {
        let ticks = config.lag_time_max.as_nanos().div_ceil(tick.as_nanos().max(1));
        let (ticks, timeout) = (ticks.try_into().unwrap_or(u64::MAX), self.config.election_ticks);
        self.tracking.limits =
            Some((Limits { entries: config.lag_entries_max, ticks, timeout }, tick));
    }

    /// The members of the group that this replica leads, as of the last output or tick. Another `Arc` after each change.
    pub fn leadership(&self) -> Option<&Arc<Leadership>> {
        self.tracking.published.as_ref()
    }

    /// `node` says that its replica is out of service, which an idle leader would never notice.
    pub fn on_member_out(&mut self, node: NodeId) {
        for (member, follower) in &mut self.tracking.members {
            if member.node == node && !Mutation::IdleKeepsFaultedReplica.is_on() {
                follower.lose();
                self.tracking.is_due = true;
            }
        }
    }

    /// How far each member is; `None` unless this replica leads.
    pub fn replication(&mut self) -> Option<Replication> {
        self.review_members(false);
        let (led, (_, tick), log) =
            (self.leadership()?, self.tracking.limits?, &self.raft.raft.raft_log);
        let lag = |((member, follower), replica): (&(Member, Follower), &ReplicaSync)| {
            let matched = self.matched(member.replica);
            ReplicaLag {
                replica: *replica,
                durable: LogIndex::new(matched),
                lag_entries: log.last_index().saturating_sub(matched),
                lag_time: tick * follower.behind(matched, self.tick).try_into().unwrap_or(u32::MAX),
            }
        };
        let replicas = self.tracking.members.iter().zip(&led.replicas).map(lag).collect();
        let (last, commit) = (LogIndex::new(log.last_index()), LogIndex::new(log.committed));
        Some(Replication { leader: led.leader, term: led.term, last, commit, replicas })
    }

    /// Whether an entry that is committed now needs [`Self::acknowledges`].
    pub fn must_hold(&self, condition: Condition) -> bool {
        !condition.is_met_by_commit(self.configuration.voters.len())
    }

    /// Whether the committed entry `index` meets `condition`. Ask after [`Self::take_output`].
    pub fn acknowledges(
        &self,
        index: LogIndex,
        condition: Condition,
        topology: &Topology,
    ) -> Verdict {
        let Some(led) = self.leadership() else { return Verdict::Unmet };
        let has = |(member, _): &(Member, Follower)| {
            self.raft.raft.prs().get(member.replica.get()).is_some_and(|it| {
                it.matched >= index.get()
                    || Mutation::SentCountsAsDurable.is_on() && it.next_idx > index.get()
            })
        };
        let members = led.replicas.iter().copied().zip(self.tracking.members.iter().map(has));
        condition.after_commit(&members.collect::<SmallVec<[_; 8]>>(), topology)
    }

    fn matched(&self, replica: ReplicaId) -> u64 {
        self.raft.raft.prs().get(replica.get()).map_or(0, |progress| progress.matched)
    }

    /// Brings [`Self::leadership`] up to date.
    pub(super) fn review_members(&mut self, is_tick: bool) {
        let (raft, tracking) = (&self.raft.raft, &mut self.tracking);
        let Some((limits, _)) = tracking.limits.filter(|_| raft.state == StateRole::Leader) else {
            if tracking.published.is_some() {
                *tracking = Tracking { limits: tracking.limits, ..Tracking::default() };
            }
            return;
        };
        let mut has_changed = tracking.of != (raft.term, self.configuration.index);
        if !(std::mem::take(&mut tracking.is_due) || is_tick || has_changed) {
            return;
        }
        let mut members = std::mem::take(&mut tracking.members);
        if has_changed {
            members = self.present_members(&members);
        }
        for (member, follower) in &mut members {
            let before = follower.state;
            follower.review(self.sample(*member), limits);
            if member.replica == self.id {
                follower.state = SyncState::InSync;
            }
            has_changed |= follower.state != before;
        }
        self.tracking.members = members;
        if has_changed {
            self.publish_members();
        }
    }

    fn present_members(&self, before: &[(Member, Follower)]) -> Vec<(Member, Follower)> {
        let raft = &self.raft.raft;
        let before = if self.tracking.of.0 == raft.term { before } else { &[] };
        let new = Follower::new(raft.raft_log.last_index(), self.tick);
        let known = |member: &Member| before.iter().find(|(it, _)| it == member).copied();
        let mut members: Vec<_> =
            self.configuration.members.iter().map(|it| known(it).unwrap_or((*it, new))).collect();
        members.sort_by_key(|(member, _)| member.node);
        members
    }

    fn sample(&self, member: Member) -> Sample {
        let log = &self.raft.raft.raft_log;
        Sample {
            matched: self.matched(member.replica),
            commit: log.committed,
            last: log.last_index(),
            is_live: self.is_live(member.replica.get()),
            is_away: self.quiescence.is_away(member.node),
            tick: self.tick,
            judged: self.waits.judged,
        }
    }

    fn publish_members(&mut self) {
        let (configuration, tracking) = (&self.configuration, &mut self.tracking);
        let sync = |(member, follower): &(Member, Follower)| ReplicaSync {
            node: member.node,
            is_voter: configuration.is_voter(member.replica),
            state: follower.state,
        };
        let replicas: Vec<_> = tracking.members.iter().map(sync).collect();
        tracking.has_joining = replicas.iter().any(|it| it.state == SyncState::Joining);
        tracking.of = (self.raft.raft.term, configuration.index);
        // A leader that a change has removed leads until it has transferred leadership.
        let leader =
            configuration.node_of(self.id).or(tracking.published.as_ref().map(|it| it.leader));
        let term = Term::new(self.raft.raft.term);
        tracking.published = leader.map(|leader| Arc::new(Leadership { leader, term, replicas }));
    }
}
