//! What is left of Raft: logs are compared, and an entry is on a quorum at once or nowhere.

use std::collections::BTreeMap;
use std::sync::Arc;

use polyraft_core::cluster::conf_change::{ConfChange, ConfChangeKind};
use polyraft_core::cluster::reconciler::Progress;
use polyraft_core::cluster::registry::{GroupRecord, ReplicaState};
use polyraft_core::entry::{Configuration, Member};
use polyraft_core::ids::{GroupId, LogIndex, NodeId, ReplicaId};

use super::{Sabotage, World};

/// Entries that a write stands for: a few writes are too many to lack for a vote.
const ENTRIES_PER_WRITE: u64 = 400;

/// A replica of a group.
#[derive(Debug, Clone)]
pub(super) struct Replica {
    pub id: ReplicaId,
    pub configuration: Arc<Configuration>,
    pub term: u64,
    /// Terms and writes.
    pub log: Vec<(u64, u64)>,
}

impl Replica {
    pub fn new(id: ReplicaId, members: Vec<Member>, log: Vec<(u64, u64)>) -> Self {
        let configuration = Arc::new(Configuration::initial(members));
        Self { id, configuration, term: 1, log }
    }

    /// A replica votes for none whose log ends before its own.
    pub fn last(&self) -> (u64, usize) {
        (self.log.last().map_or(0, |(term, _)| *term), self.log.len())
    }

    /// Whether its group has the voters that are wished for, and nobody else.
    pub fn is_as(&self, record: &GroupRecord) -> bool {
        let Configuration { voters, learners, voters_outgoing, .. } = &*self.configuration;
        let is_done = learners.is_empty() && voters_outgoing.is_empty();
        is_done && record.wished() == voters.iter().copied().collect()
    }
}

/// Whether `has` holds for most voters, in both halves of a joint configuration.
pub(super) fn is_quorum(configuration: &Configuration, has: impl Fn(ReplicaId) -> bool) -> bool {
    let Configuration { voters, voters_outgoing, .. } = configuration;
    let is_most = |voters: &Vec<ReplicaId>| {
        voters.is_empty() || voters.iter().filter(|voter| has(**voter)).count() * 2 > voters.len()
    };
    is_most(voters) && is_most(voters_outgoing)
}

/// The configuration after a change. As in raft-rs, a joint one takes no other change; unlike there, it is left only
/// when a reconciler asks for it.
fn changed(before: &Configuration, change: &ConfChange) -> Option<Configuration> {
    let mut after = before.clone();
    if change.steps.is_empty() {
        after.voters_outgoing.clear();
    } else if !before.voters_outgoing.is_empty() {
        return None;
    } else if change.steps.len() > 1 {
        after.voters_outgoing.clone_from(&before.voters);
    }
    after.members.extend(change.members.iter().filter(|new| !before.members.contains(new)));
    for step in &change.steps {
        after.voters.retain(|replica| *replica != step.replica);
        after.learners.retain(|replica| *replica != step.replica);
        match step.kind {
            ConfChangeKind::AddVoter => after.voters.push(step.replica),
            ConfChangeKind::AddLearner => after.learners.push(step.replica),
            ConfChangeKind::Remove => {}
        }
    }
    let Configuration { members, voters, learners, voters_outgoing, .. } = &mut after;
    let lists = [&*voters, &*learners, &*voters_outgoing];
    members.retain(|member| lists.iter().any(|list| list.contains(&member.replica)));
    Some(after)
}

impl World {
    /// Whether both run and reach each other.
    pub(super) fn is_linked(&self, a: NodeId, b: NodeId) -> bool {
        let is_up = |node| self.seats[&node].life.is_some() && (a == b || self.cut != Some(node));
        is_up(a) && is_up(b)
    }

    /// A member's replica, if it is there and `node` reaches it.
    fn peer(&self, node: NodeId, group: GroupId, member: &Member) -> Option<&Replica> {
        let replica = self.seats[&member.node].replicas.get(&group)?;
        (replica.id == member.replica && self.is_linked(node, member.node)).then_some(replica)
    }

    /// Whether a node leads a group, and has heard of no later term.
    pub(super) fn leads(&self, node: NodeId, group: GroupId) -> bool {
        let seat = &self.seats[&node];
        let term = seat.life.as_ref().and_then(|life| life.leads.get(&group));
        seat.replicas.get(&group).is_some_and(|replica| Some(&replica.term) == term)
    }

    /// How a leader sees the members.
    pub(super) fn progress(&self, node: NodeId, group: GroupId) -> BTreeMap<ReplicaId, Progress> {
        let own = &self.seats[&node].replicas[&group];
        let is_blind = self.is(Sabotage::HalfReadPromoted);
        let progress = |member: &Member| {
            let peer = self.peer(node, group, member);
            let lag = own.log.len().saturating_sub(peer.map_or(0, |peer| peer.log.len()));
            let (is_active, lag) = (peer.is_some() || is_blind, if is_blind { 0 } else { lag });
            (member.replica, Progress { is_active, lag: lag as u64 * ENTRIES_PER_WRITE })
        };
        own.configuration.members.iter().map(progress).collect()
    }

    /// A group of the node has a write if it is led here, or an election if it is led by nobody in reach.
    pub(super) fn serve(&mut self, node: NodeId) -> Result<(), String> {
        let groups: Vec<GroupId> = self.seats[&node].replicas.keys().copied().collect();
        if groups.is_empty() {
            return Ok(());
        }
        let group = groups[self.dice.below(groups.len() as u64) as usize];
        let own = &self.seats[&node].replicas[&group];
        let members = &own.configuration.members;
        let is_unknown = |member: &Member| {
            self.is_linked(node, member.node)
                && !self.seats[&member.node].replicas.contains_key(&group)
        };
        if self.is(Sabotage::DeletedWhenUnknown) && members.iter().any(is_unknown) {
            return self.delete(node, group, own.id);
        }
        if self.leads(node, group) {
            let write = self.commit(node, group, None);
            if let (Some(write), Some(writes)) = (write, self.acknowledged.get_mut(&group)) {
                writes.insert(write);
                self.counts.add("acknowledged", 1);
            }
            return Ok(());
        }
        let leads =
            |member: &Member| self.is_linked(node, member.node) && self.leads(member.node, group);
        if members.iter().any(leads) && !self.dice.per_mille(20) {
            return Ok(());
        }
        self.elect(node, group)
    }

    /// A node leads a group from now on, if a quorum votes for it.
    pub(super) fn elect(&mut self, node: NodeId, group: GroupId) -> Result<(), String> {
        let Some(own) = self.seats[&node].replicas.get(&group).cloned() else { return Ok(()) };
        let votes = |member: &&Member| {
            let peer = self.peer(node, group, member);
            peer.is_some_and(|peer| peer.last() <= own.last())
        };
        let votes: Vec<Member> = own.configuration.members.iter().filter(votes).copied().collect();
        let has_vote = |voter| votes.iter().any(|member| member.replica == voter);
        if !own.configuration.is_voter(own.id) || !is_quorum(&own.configuration, has_vote) {
            return Ok(());
        }
        let is_retired =
            |member: &&Member| self.state_of(group, member.replica) == Some(ReplicaState::Retired);
        let acknowledged = self.acknowledged.get(&group);
        if let Some(retired) = votes.iter().find(is_retired).filter(|_| acknowledged.is_some()) {
            return Err(format!("group {group}: {retired:?} is retired, and votes for n{node}"));
        }
        let has = |write: &&u64| own.log.iter().any(|(_, had)| had == *write);
        if let Some(lost) = acknowledged.into_iter().flatten().find(|write| !has(write)) {
            return Err(format!("group {group}: n{node} leads without the write {lost}"));
        }
        let peers = votes.iter().filter_map(|member| self.seats[&member.node].replicas.get(&group));
        let term = 1 + peers.map(|peer| peer.term).max().unwrap_or_default();
        for member in &votes {
            let replica = self.seat(member.node).replicas.get_mut(&group);
            replica.expect("it has just voted").term = term;
        }
        let life = self.seat(node).life.as_mut().expect("it has just voted for itself");
        life.leads.insert(group, term);
        self.note("election", || format!("n{node} leads group {group} in term {term}"));
        self.commit(node, group, None);
        Ok(())
    }

    /// Adds an entry to a group that is led here, with a new configuration or as a write, whose number is returned.
    /// Without a quorum nothing happens.
    pub(super) fn commit(
        &mut self,
        node: NodeId,
        group: GroupId,
        configuration: Option<Configuration>,
    ) -> Option<u64> {
        if !self.leads(node, group) {
            return None;
        }
        let mut own = self.seats[&node].replicas[&group].clone();
        let follows =
            |member: &&Member| self.peer(node, group, member).is_some_and(|r| r.term <= own.term);
        let followers: Vec<Member> =
            own.configuration.members.iter().filter(follows).copied().collect();
        let has_it = |voter| followers.iter().any(|member| member.replica == voter);
        if own.configuration.node_of(own.id).is_none() || !is_quorum(&own.configuration, has_it) {
            return None;
        }
        let write = self.number();
        own.log.push((own.term, write));
        if let Some(configuration) = configuration {
            let index = LogIndex::new(own.log.len() as u64);
            own.configuration = Arc::new(Configuration { index, ..configuration });
        }
        for member in followers {
            let replica = Replica { id: member.replica, ..own.clone() };
            self.seat(member.node).replicas.insert(group, replica);
        }
        Some(write)
    }

    /// A reconciler's change of a group that is led here, unless the configuration is another one by now.
    pub(super) fn change(
        &mut self,
        node: NodeId,
        group: GroupId,
        seen: LogIndex,
        change: &ConfChange,
    ) {
        let Some(replica) = self.seats[&node].replicas.get(&group) else { return };
        let is_left = change.steps.is_empty() && self.is(Sabotage::JointNeverLeft);
        if is_left || replica.configuration.index != seen {
            return;
        }
        let after = changed(&replica.configuration, change);
        if after.is_some() && self.commit(node, group, after).is_some() {
            self.note("change of members", || format!("group {group}: {change:?}"));
        }
    }
}
