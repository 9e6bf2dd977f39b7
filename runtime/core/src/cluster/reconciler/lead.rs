//! The next step of a group's leader towards the desired members.
//!
//! ```text
//! learners added → each offered a snapshot → caught up → one joint change → settled: the others are retired
//! ```
//!
//! Source: Ongaro's thesis §4.2.1 (new servers catch up first), §4.2.2 (a leader that goes), §4.3 (joint).

use std::collections::{BTreeMap, BTreeSet};

use super::{LocalReplica, Progress, Step};
use crate::cluster::conf_change::{ConfChange, ConfChangeKind, ConfChangeStep, ConfTransition};
use crate::cluster::registry::{
    Command, GroupRecord, NodeState, Registry, ReplicaRecord, ReplicaState,
};
use crate::entry::{Configuration, Member};
use crate::ids::{GroupId, NodeId, ReplicaId};
use crate::mutation::Mutation;

/// A group that is led here.
pub(super) struct Led<'a> {
    pub(super) registry: &'a Registry,
    pub(super) node: NodeId,
    pub(super) group: GroupId,
    pub(super) record: &'a GroupRecord,
    pub(super) replica: &'a LocalReplica,
    pub(super) progress: &'a BTreeMap<ReplicaId, Progress>,
}

impl Led<'_> {
    /// The leader's next steps.
    pub(super) fn next(&self) -> Vec<Step> {
        let mut steps = self.offers();
        steps.extend(self.step());
        steps
    }

    fn configuration(&self) -> &Configuration {
        &self.replica.configuration
    }

    /// Learners that this leader has not offered a snapshot yet; only leaders send snapshots.
    fn offers(&self) -> Vec<Step> {
        let is_new =
            |r: &ReplicaRecord| r.state == ReplicaState::Wished && r.donor != Some(self.node);
        let waits = |replica: &&ReplicaId| {
            self.record.replicas.get(replica).is_some_and(is_new) && !self.has_snapshot(**replica)
        };
        let offer = |replica: &ReplicaId| {
            let (group, replica, donor) = (self.group, *replica, self.node);
            Step::Tell(Command::OfferCopy { group, replica, donor })
        };
        self.configuration().learners.iter().filter(waits).map(offer).collect()
    }

    fn step(&self) -> Option<Step> {
        let Configuration { voters, voters_outgoing, learners, .. } = self.configuration();
        if !voters_outgoing.is_empty() {
            // Raft leaves a joint configuration by itself, but forgets to if its proposal was dropped.
            return (!Mutation::JointNeverLeft.is_on()).then(|| self.change(Vec::new()));
        }
        let voters: BTreeSet<ReplicaId> = voters.iter().copied().collect();
        let [desired, copies] = self.registry.desired(self.group, self.record);
        let has_copies = copies.iter().all(|replica| self.has_snapshot(*replica));
        if voters == desired && copies == learners.iter().copied().collect() {
            return self.settle().filter(|_| has_copies).or_else(|| self.spare());
        }
        let is_member = |replica: &ReplicaId| self.configuration().node_of(*replica).is_some();
        let missing = desired.union(&copies).filter(|replica| !is_member(replica));
        let missing: Vec<_> = missing.map(|r| (ConfChangeKind::AddLearner, *r)).collect();
        if !missing.is_empty() {
            return Some(self.change(missing));
        }
        if !desired.contains(&self.replica.replica)
            && let Some(to) = self.successor(|replica| desired.contains(&replica))
        {
            return Some(Step::HandOver { group: self.group, to });
        }
        let target = self.target(&voters, &desired);
        let new = target.difference(&voters).map(|r| (ConfChangeKind::AddVoter, *r));
        let old =
            voters.iter().chain(learners).filter(|r| !target.contains(r) && !desired.contains(r));
        let old =
            old.filter_map(|replica| match (copies.contains(replica), voters.contains(replica)) {
                (true, votes) => votes.then_some((ConfChangeKind::AddLearner, *replica)),
                (false, votes) => {
                    (votes || has_copies).then_some((ConfChangeKind::Remove, *replica))
                }
            });
        let changes: Vec<_> = new.chain(old).collect();
        let is_safe = self.is_quorum(&target) && self.keeps_voters(&voters, &target);
        (!changes.is_empty() && is_safe).then(|| self.change(changes))
    }

    /// The voters to go to now.
    ///
    /// - Every desired replica has caught up: these, unless more nodes are still to join a growing group. Old voters
    ///   keep the places of nodes that have never started.
    /// - A growing group takes in as many as leave it with an odd number of voters. It takes an even number if all others
    ///   are down, given up or out of service, and it takes no writes with fewer, or was restored to a single voter.
    /// - A group that loses voters waits for all new ones. Meanwhile a lost voter makes way for its successor.
    fn target(
        &self,
        voters: &BTreeSet<ReplicaId>,
        desired: &BTreeSet<ReplicaId>,
    ) -> BTreeSet<ReplicaId> {
        let is_new = |replica: &&ReplicaId| !voters.contains(replica);
        let ready: Vec<ReplicaId> =
            desired.iter().filter(is_new).copied().filter(|r| self.has_caught_up(*r)).collect();
        let missing = desired.iter().filter(is_new).count() - ready.len();
        let is_growing = voters.is_subset(desired);
        let is_complete = desired.len() == self.voters_asked();
        if missing == 0 && (is_complete || !is_growing) {
            let unstarted = self.voters_asked().saturating_sub(desired.len());
            let places = if self.registry.is_forced(self.group) { 0 } else { unstarted };
            let stay = voters.difference(desired).filter(|r| self.has_data(r)).take(places);
            // A leader that nobody can succeed yet stays until the next change.
            return desired.iter().chain(stay).copied().chain([self.replica.replica]).collect();
        }
        if !is_growing && Mutation::OldReplicaRemovedEarly.is_on() {
            return voters.intersection(desired).copied().chain([self.replica.replica]).collect();
        }
        if !is_growing {
            let node_of = |replica: &ReplicaId| self.configuration().node_of(*replica);
            let successor = |old| ready.iter().find(|new| node_of(new) == node_of(old));
            return voters.iter().map(|old| *successor(old).unwrap_or(old)).collect();
        }
        let len = voters.len() + ready.len();
        let running = desired.iter().filter(|replica| self.progress.contains_key(replica)).count();
        let topic = self.registry.partition_of(self.group);
        let is_restored = self.registry.restored_from(self.group).1.is_some();
        let is_minimum = topic.is_some_and(|(it, _)| usize::from(it.min_in_sync()) == len);
        let needs_all = is_restored && len == 2 || is_minimum && self.voters_asked() > running;
        let count = if len % 2 == 1 || len == running && needs_all {
            ready.len()
        } else {
            ready.len().saturating_sub(1)
        };
        voters.iter().copied().chain(ready.into_iter().take(count)).collect()
    }

    /// Whether more than half of `voters` answer.
    fn is_quorum(&self, voters: &BTreeSet<ReplicaId>) -> bool {
        self.live(voters) * 2 > voters.len()
    }

    fn live(&self, voters: &BTreeSet<ReplicaId>) -> usize {
        voters.iter().filter(|r| self.progress.get(r).is_some_and(|p| p.is_active)).count()
    }

    /// Whether `target` has as many voters as are asked for or as there are now: those that answer, and those that have
    /// their data. A forced change only needs somewhere to go.
    fn keeps_voters(&self, voters: &BTreeSet<ReplicaId>, target: &BTreeSet<ReplicaId>) -> bool {
        if self.registry.is_forced(self.group) || Mutation::OldReplicaRemovedEarly.is_on() {
            return !self.record.wished().is_empty();
        }
        let asked = self.voters_asked();
        self.live(target) >= self.live(voters).min(asked)
            && target.len() >= voters.iter().filter(|r| self.has_data(r)).count().min(asked)
    }

    /// Whether a replica's node still has the directory that it is in.
    fn has_data(&self, replica: &ReplicaId) -> bool {
        let record = self.record.replicas.get(replica);
        record.filter(|r| r.state != ReplicaState::Retired && r.data != 0).is_some_and(|r| {
            self.registry.nodes().get(&r.node).is_some_and(|node| node.data == r.data)
        })
    }

    fn voters_asked(&self) -> usize {
        self.registry.assignment(self.group).map_or(0, |assignment| assignment.voters.len())
    }

    /// Whether a learner has caught up now, or had before an earlier change was settled.
    fn has_snapshot(&self, replica: ReplicaId) -> bool {
        self.has_caught_up(replica) || self.registry.has_settled_learner(self.group, replica)
    }

    fn has_caught_up(&self, replica: ReplicaId) -> bool {
        self.progress.get(&replica).is_some_and(|progress| progress.has_caught_up())
    }

    /// The node of another voter that could lead at once: the preferred one, or that with the least to catch up.
    fn successor(&self, may_lead: impl Fn(ReplicaId) -> bool) -> Option<NodeId> {
        let own = self.replica.replica;
        let others = self.configuration().voters.iter().copied().filter(|r| *r != own);
        let fit = others.filter(|r| self.has_caught_up(*r) && may_lead(*r));
        let preferred = self.registry.layout(self.group).leader;
        let is_other = |replica: &ReplicaId| self.configuration().node_of(*replica) != preferred;
        let best = fit.min_by_key(|r| (is_other(r), self.progress.get(r).map(|p| p.lag), *r))?;
        self.configuration().node_of(best)
    }

    fn leads_gladly(&self, node: NodeId) -> bool {
        self.registry.nodes().get(&node).is_some_and(|record| record.state == NodeState::Member)
    }

    /// The members are the desired ones: nobody needs the others any more.
    fn settle(&self) -> Option<Step> {
        let (group, generation) = (self.group, self.record.generation);
        (!self.record.is_settled).then_some(Step::Settle {
            group,
            seen: self.configuration().index,
            generation,
        })
    }

    /// A node that is being drained leads nothing that another one can lead.
    fn spare(&self) -> Option<Step> {
        if self.leads_gladly(self.node) {
            return None;
        }
        let is_free = |replica| {
            self.configuration().node_of(replica).is_some_and(|node| self.leads_gladly(node))
        };
        self.successor(is_free).map(|to| Step::HandOver { group: self.group, to })
    }

    fn change(&self, changes: Vec<(ConfChangeKind, ReplicaId)>) -> Step {
        let member = |(kind, replica): &(ConfChangeKind, ReplicaId)| {
            let node = self.record.replicas.get(replica).map(|record| record.node)?;
            (*kind != ConfChangeKind::Remove).then_some(Member { replica: *replica, node })
        };
        let members = changes.iter().filter_map(member).collect();
        let steps = changes.into_iter().map(|(kind, replica)| ConfChangeStep { kind, replica });
        let mut change = ConfChange { steps: steps.collect(), members, ..ConfChange::default() };
        if Mutation::JointNeverLeft.is_on() {
            change.transition = ConfTransition::Explicit;
        }
        Step::Change { group: self.group, seen: self.configuration().index, change }
    }
}
