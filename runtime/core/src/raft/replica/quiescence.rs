//! Quiescence: a group in which nothing happens needs neither ticks nor heartbeats.
//!
//! ```text
//! leader: every live member has everything, and knows it ─a last heartbeat that says so→ followers quiesce
//! leader: something happens ─→ it sends that, or heartbeats again
//! follower: its leader's node is not live any more, or denies that it leads ─→ it campaigns
//! ```
//!
//! Nodes find out for all groups together which of them are live ([`crate::cluster::node_support`]). Members do not
//! agree to quiesce: a follower that missed the last heartbeat campaigns in time, which wakes its leader.
//! Raft's safety does not depend on quiescence: a quiesced replica answers all messages, and reads ask a quorum.

use std::sync::Arc;

use raft::StateRole;

use super::Replica;
use crate::cluster::node_support::LiveNodes;
use crate::entry::Member;
use crate::ids::{NodeId, ReplicaId, Term};
use crate::raft::corrections;
use crate::raft::election_timer::EarlyCampaign;
use crate::wire::message::{RaftKind, RaftMessage};

/// Whether a replica is quiesced, and what that depends on.
#[derive(Debug, Default)]
pub(super) struct Quiescence {
    /// The nodes that are live, as reported to this replica.
    live: Arc<LiveNodes>,
    /// Of a leader: it is quiesced. Of a follower: its leader has said that it is.
    pub(super) is_quiesced: bool,
}

impl Quiescence {
    /// Whether this replica's node has just started, so that others may count on its earlier incarnation.
    pub(super) fn is_node_new(&self) -> bool {
        self.live.is_new
    }

    /// Whether a node's heartbeats have stopped.
    pub(super) fn is_away(&self, node: NodeId) -> bool {
        self.live.away.contains(&node)
    }

    /// Whether node heartbeats have come from any peer: then this replica is notified when one comes back.
    pub(super) fn is_told_of_peers(&self) -> bool {
        self.live.restarts > 0
    }
}

impl<W, R> Replica<W, R> {
    /// Tells which nodes are live, before whatever else is fed. Without live nodes, groups do not quiesce.
    pub fn set_live_nodes(&mut self, live: &Arc<LiveNodes>) {
        if Arc::ptr_eq(live, &self.quiescence.live) {
            return;
        }
        let before = std::mem::replace(&mut self.quiescence.live, live.clone());
        if before.restarts != live.restarts {
            self.lease.end(self.now);
        }
        let sight = |nodes: &LiveNodes, node| {
            (nodes.supported.get(&node).copied(), nodes.supporting.get(&node).copied())
        };
        let mut nodes = self.configuration.members.iter().map(|member| member.node);
        if nodes.any(|node| sight(&before, node) != sight(live, node)) {
            self.waits.peers_changed(self.tick);
        }
        // A restart may lose the commit index, and a learner that misses the last heartbeat would never ask for it.
        let incarnation =
            |nodes: &LiveNodes, node| nodes.supporting.get(&node).map(|epoch| epoch.life);
        for member in &self.configuration.members {
            if incarnation(&before, member.node) != incarnation(live, member.node) {
                corrections::forget_commit(&mut self.raft.raft, member.replica);
            }
        }
        if !self.is_quiesced() {
            return;
        }
        if self.raft.raft.state == StateRole::Leader {
            let epoch = |nodes: &LiveNodes, node| nodes.supporting.get(&node).copied();
            let has_changed =
                |member: &Member| epoch(&before, member.node) != epoch(live, member.node);
            if self.configuration.members.iter().any(has_changed) {
                self.wake();
            }
        } else {
            let epoch = |nodes: &LiveNodes, node| nodes.supported.get(&node).copied();
            let is_lost = |leader| epoch(&before, leader) != epoch(live, leader);
            if self.leader().is_none_or(is_lost) {
                self.lose_leader();
            }
        }
    }

    /// The node of the leader says that this replica's group is not led there in `term`.
    pub fn on_denied(&mut self, term: Term) {
        let raft = &self.raft.raft;
        if raft.state == StateRole::Follower && raft.term == term.get() && self.is_quiesced() {
            self.lose_leader();
        }
    }

    /// Whether this replica needs no ticks until something happens, but for reads that wait.
    pub fn is_quiesced(&self) -> bool {
        self.quiescence.is_quiesced && self.raft.raft.leader_id != 0
    }

    /// Frees the unused room of its queues of entries, which otherwise keep the size of their largest burst.
    pub fn shrink_to_fit(&mut self) {
        self.raft.mut_store().shrink_to_fit();
        self.raft.raft.raft_log.unstable.entries.shrink_to_fit();
        self.applying.shrink_to_fit();
        self.pending.shrink_to_fit();
        self.held.shrink_to_fit();
    }

    /// A leader that has nothing to do quiesces from its next heartbeats on.
    pub(super) fn quiesce_if_settled(&mut self) {
        self.quiescence.is_quiesced = self.is_settled();
    }

    /// After each input: something may have happened to a quiesced leader.
    pub(super) fn wake_if_unsettled(&mut self) {
        if self.is_quiesced() && self.raft.raft.state == StateRole::Leader && !self.is_settled() {
            self.wake();
        }
    }

    /// A leader sends heartbeats again, from the next tick on.
    fn wake(&mut self) {
        self.quiescence.is_quiesced = false;
        self.contact.begin_anew(self.tick);
        self.waits.ping_soon();
    }

    /// What a message says of quiescence, once it was stepped.
    pub(super) fn note_quiescence(&mut self, sender: ReplicaId, message: &QuiescenceSign) {
        let raft = &self.raft.raft;
        match (message.kind, raft.state) {
            // Somebody misses this leader.
            (RaftKind::RequestPreVote | RaftKind::RequestVote, StateRole::Leader)
                if self.is_quiesced() =>
            {
                self.wake();
            }
            (RaftKind::Append | RaftKind::Heartbeat, StateRole::Follower)
                if message.term == raft.term && sender.get() == raft.leader_id =>
            {
                let supported = &self.quiescence.live.supported;
                let is_live = self.leader().is_some_and(|leader| supported.contains_key(&leader));
                self.quiescence.is_quiesced = message.is_quiesced && is_live;
                self.early_campaign = self.early_campaign.filter(|_| !self.quiescence.is_quiesced);
            }
            _ => {}
        }
    }

    /// Whether nothing is under way. Members whose nodes are away keep nobody awake.
    fn is_settled(&self) -> bool {
        let raft = &self.raft.raft;
        let last = raft.raft_log.last_index();
        let has_all = |id: u64| {
            raft.prs().get(id).is_some_and(|p| p.matched == last && p.committed_index == last)
        };
        let ids = || raft.prs().iter().map(|(id, _)| *id);
        self.persisted == self.appended
            && raft.raft_log.committed == last
            && raft.lead_transferee.is_none()
            && self.configuration.is_voter(self.id)
            && !self.reads.is_late()
            && self.are_members_known()
            && ids().filter(|id| *id != raft.id && self.is_live(*id)).all(has_all)
            && raft.prs().has_quorum(&ids().filter(|id| self.is_live(*id)).collect())
    }

    /// Whether each member is live or away. One that answers although its node is not live may be of a version that
    /// knows nothing of node heartbeats, and does not keep to what goes with them.
    pub(super) fn are_members_known(&self) -> bool {
        let (tick, timeout) = (self.waits.judged, self.config.election_ticks);
        let is_away = |id: u64| !self.contact.was_heard(id, tick, timeout);
        self.raft.raft.prs().iter().all(|(id, _)| self.is_live(*id) || is_away(*id))
    }

    pub(super) fn is_live(&self, id: u64) -> bool {
        let node = self.configuration.node_of(ReplicaId::new(id));
        id == self.id.get()
            || node.is_some_and(|node| self.quiescence.live.supporting.contains_key(&node))
    }

    /// Whether this node's disk is stalled, and a quorum of other members is live whose nodes report no such trouble.
    pub(super) fn are_others_fitter(&self) -> bool {
        let (fitter, progress) = (&self.quiescence.live.fitter, self.raft.raft.prs());
        let members = self.configuration.members.iter();
        let ids = members.filter(|member| fitter.contains(&member.node)).map(|m| m.replica.get());
        !fitter.is_empty() && progress.has_quorum(&ids.filter(|id| self.is_live(*id)).collect())
    }

    /// Whether this replica follows a leader whose node is away.
    pub(super) fn is_leader_away(&self) -> bool {
        let is_away = |leader| self.quiescence.live.away.contains(&leader);
        self.raft.raft.state == StateRole::Follower && self.leader().is_some_and(is_away)
    }

    /// A follower has no leader any more. The voters campaign one after the other; groups begin with different ones.
    /// One that a leader may still count on waits as if it had heard it just now.
    pub(super) fn lose_leader(&mut self) {
        if self.is_sticky() {
            self.quiescence.is_quiesced = false;
            return;
        }
        let lost = ReplicaId::new(self.raft.raft.leader_id);
        corrections::forget_leader(&mut self.raft.raft);
        self.quiescence.is_quiesced = false;
        self.waits.begin_anew(self.tick);
        let others: Vec<_> = self.configuration.voters.iter().filter(|id| **id != lost).collect();
        let place = others.iter().position(|id| **id == self.id).unwrap_or(0) as u64;
        let len = others.len().max(1) as u64;
        let turn = (place + self.config.group.get() % len) % len;
        let interval = self.config.heartbeat_ticks;
        // The others notice up to an interval later, and protect the leader until then.
        let due = self.tick + (2 * turn + 1) * interval;
        self.early_campaign = Some(EarlyCampaign { due, wait: 2 * interval });
    }
}

/// The part of a message that tells of quiescence.
pub(super) struct QuiescenceSign {
    kind: RaftKind,
    term: u64,
    is_quiesced: bool,
}

impl QuiescenceSign {
    pub(super) fn of(message: &RaftMessage) -> Self {
        Self { kind: message.kind, term: message.term.get(), is_quiesced: message.rests }
    }
}
