//! Layouts: what the registry knows of a group beyond its nodes, and of a node beyond its address. From cluster version 6 on.
//!
//! They are kept beside the records, whose public types cannot gain fields.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    GroupRecord, NodeState, OpenRestore, Placement, REGISTRY_GROUP, REPLICAS_MAX, Refusal,
    Registry, ReplicaRecord, ReplicaState,
};
use crate::cluster::cluster_version::{WITH_MOMENTS, WITH_SESSIONS};
use crate::cluster::placement::{Assignment, NodeLabels, Spread};
use crate::entry::Member;
use crate::ids::{GroupId, NodeId, ReplicaId};
use crate::mutation::Mutation;

/// Who chooses a group's nodes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) enum Rule {
    /// A caller has.
    #[default]
    Pinned,
    /// The planner, by the spread of the group's topic.
    Topic,
    /// The planner, by this spread.
    Own(Box<Spread>),
}

/// Of one group. The default is not stored.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Layout {
    pub(crate) rule: Rule,
    /// The nodes of its placement that get no vote.
    pub(crate) learners: BTreeSet<NodeId>,
    /// Learners with lower ids have had their first snapshot. A change does not wait for them: their link may be down.
    pub(crate) first_new_learner: ReplicaId,
    pub(crate) leader: Option<NodeId>,
    pub(crate) is_leader_pinned: bool,
    /// The backup that it was restored from last; else 0.
    pub(crate) source: u64,
    /// Whether that backup was taken of this very group.
    pub(crate) is_own_source: bool,
    /// The replica that receives that backup, until the group is settled; else 0.
    pub(crate) seed: ReplicaId,
    /// Of a group on named nodes, once a removal or a restore has left it with fewer; else 0.
    pub(crate) voters_asked: u8,
    pub(crate) open_restore: Option<Box<OpenRestore>>,
    /// Whether its replicas differ, and no majority agrees.
    pub(crate) is_disputed: bool,
    /// The highest version of its machines that a caller was told of.
    pub(crate) required_version: u32,
    /// Only of the registry's own group: the same for each announced kind. It outlasts the groups.
    pub(crate) kind_versions: BTreeMap<String, u32>,
}

/// What a node's configuration says about its share of the replicas.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeProfile {
    /// Where it is.
    pub labels: NodeLabels,
    /// Most replicas that the planner gives it.
    pub replicas_max: u64,
    /// The version of its state machine for each kind; `""` stands for groups without a topic. Empty: it takes every group.
    pub machines: BTreeMap<String, u32>,
}

/// A change of layouts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LayoutCommand {
    /// A node describes itself.
    SetProfile(NodeId, NodeProfile),
    /// A new group with this name, whose nodes the planner has chosen.
    AddGroup(String, Spread, Assignment),
    /// The planner chooses a group's nodes from now on. A partition takes only its topic's spread.
    SetSpread(GroupId, Spread),
    /// A caller chooses a group's leader, or leaves that to the planner.
    SetLeader(GroupId, Option<NodeId>),
    /// The balancer moves a group whose record has this generation; from cluster version 7 on also the registry.
    Move(GroupId, u64, Assignment),
    /// The balancer takes back the move of a group whose record has this generation.
    Abandon(GroupId, u64),
    /// The balancer runs, and plans at once.
    Resume,
    /// It starts no further move.
    Pause,
    /// It also takes back the moves that are under way.
    Cancel,
    /// A node leaves, and the planner has chosen where its groups go. Needs cluster version 13.
    RemoveNode(Removal),
    /// A restore of these groups has ended. Needs cluster version 13.
    EndRestore(BTreeSet<GroupId>),
    /// These groups are about to be replaced, and no longer count as restored from any backup. Likewise.
    ForgetRestore(BTreeSet<GroupId>),
    /// A comparison has found whether a group's replicas differ without a majority. Needs cluster version 14.
    SetDisputed(GroupId, bool),
    /// Raises the lowest machine version that a group's replicas must have. Needs cluster version 14.
    RequireVersion(GroupId, u32),
}

/// A checked removal of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Removal {
    pub(crate) node: NodeId,
    pub(crate) is_dead: bool,
    pub(crate) is_forced: bool,
    pub(crate) running: BTreeSet<NodeId>,
    pub(crate) planned: BTreeMap<GroupId, Assignment>,
}

impl Registry {
    /// Whether a learner of a group had caught up when an earlier change was settled.
    #[doc(hidden)]
    pub fn has_settled_learner(&self, group: GroupId, learner: ReplicaId) -> bool {
        learner < self.layout(group).first_new_learner
    }

    /// Where a node is, once it has said so.
    pub fn labels(&self, node: NodeId) -> Option<&NodeLabels> {
        self.profiles.get(&node).map(|profile| &profile.labels)
    }

    #[doc(hidden)]
    pub fn profile(&self, node: NodeId) -> Option<&NodeProfile> {
        self.profiles.get(&node)
    }

    /// The rule by which the cluster chooses a group's nodes; `None` for a group on named nodes, or on all.
    pub fn spread(&self, group: GroupId) -> Option<&Spread> {
        match &self.layouts.get(&group)?.rule {
            Rule::Pinned => None,
            Rule::Topic => self.partition_of(group).map(|(topic, _)| &topic.config.spread),
            Rule::Own(spread) => Some(spread),
        }
    }

    /// The desired voters, learners and leader of a group; `None` if it is unknown or removed.
    pub fn assignment(&self, group: GroupId) -> Option<Assignment> {
        let mut voters =
            self.nodes_of(self.groups.get(&group).filter(|record| !record.is_removed)?);
        let (mut learners, layout) = (BTreeSet::new(), self.layouts.get(&group));
        // If the last voter's node has left and no other was free, the learners take over.
        if let Some(layout) = layout.filter(|layout| !voters.is_subset(&layout.learners)) {
            learners.extend(layout.learners.iter().filter(|node| voters.remove(node)));
        }
        let leader = layout.and_then(|layout| layout.leader).filter(|node| voters.contains(node));
        Some(Assignment { voters, learners, leader })
    }

    /// Whether a caller has chosen a group's preferred leader, rather than the balancer.
    pub fn is_leader_pinned(&self, group: GroupId) -> bool {
        self.layouts.get(&group).is_some_and(|layout| layout.is_leader_pinned)
    }

    /// Whether a comparison has found that a group's replicas differ without a majority, and none has found all equal since.
    pub fn is_disputed(&self, group: GroupId) -> bool {
        self.layouts.get(&group).is_some_and(|layout| layout.is_disputed)
    }

    /// Whether the balancer is paused.
    pub fn is_balancing_paused(&self) -> bool {
        self.is_paused
    }

    /// The groups that the balancer is moving now.
    pub fn balancing(&self) -> impl Iterator<Item = GroupId> {
        self.changes.iter().filter(|(_, open)| open.is_balancing).map(|(group, _)| *group)
    }

    /// The node that `leader` should transfer a group's leadership to.
    pub(crate) fn better_leader(&self, group: GroupId, leader: NodeId) -> Option<NodeId> {
        let layout =
            self.layouts.get(&group).filter(|it| it.is_leader_pinned || !self.is_paused)?;
        let node =
            layout.leader.filter(|node| *node != leader && !self.changes.contains_key(&group))?;
        (self.nodes.get(&node)?.state == NodeState::Member).then_some(node)
    }

    /// A group's desired replicas: the voters and the learners.
    pub(crate) fn desired(&self, group: GroupId, record: &GroupRecord) -> [BTreeSet<ReplicaId>; 2] {
        let has_learners = self.layouts.get(&group).is_some_and(|it| !it.learners.is_empty());
        if !has_learners || Mutation::RemoteLearnerPromoted.is_on() {
            return [record.wished(), BTreeSet::new()];
        }
        let learners = self.assignment(group).unwrap_or_default().learners;
        let votes = |replica: &ReplicaId| !learners.contains(&record.replicas[replica].node);
        record.wished().into_iter().partition::<BTreeSet<_>, _>(votes).into()
    }

    pub(crate) fn layout(&self, group: GroupId) -> Layout {
        self.layouts.get(&group).cloned().unwrap_or_default()
    }

    pub(super) fn change_layout(&mut self, group: GroupId, change: impl FnOnce(&mut Layout)) {
        let (before, mut layout) = (self.layout(group), self.layout(group));
        change(&mut layout);
        if layout.learners != before.learners {
            self.change_group(group, |record| record.is_settled = false);
        }
        if layout != before {
            self.touch(group);
            self.layouts.remove(&group);
            self.layouts.extend((layout != Layout::default()).then_some((group, layout)));
        }
    }

    pub(super) fn carry_out_layout(
        &mut self,
        command: LayoutCommand,
    ) -> Result<Option<GroupId>, Refusal> {
        match command {
            LayoutCommand::SetProfile(node, profile) => {
                self.node(node)?;
                if self.profiles.insert(node, profile).is_none() {
                    self.keep_plain_groups_off(node);
                }
                let generation = self.revision + 1;
                self.change_node(node, |record| record.generation = generation);
                self.fit_topics();
            }
            LayoutCommand::RemoveNode(Removal { node, is_dead, is_forced, running, planned }) => {
                self.remove_node(node, is_dead, Some((&running, is_forced)), &planned)?;
            }
            LayoutCommand::AddGroup(name, spread, assignment) => {
                self.check_new_name(&name)?;
                self.check_assignment(&assignment)?;
                self.check_machines("", assignment.nodes())?;
                let layout = Layout { rule: Rule::Own(Box::new(spread)), ..Layout::default() };
                return Ok(Some(self.create_assigned(name, &assignment, layout)));
            }
            LayoutCommand::SetSpread(group, spread) => self.set_spread(group, spread)?,
            LayoutCommand::SetLeader(group, leader) => {
                self.find(group)?;
                self.change_layout(group, |layout| {
                    (layout.leader, layout.is_leader_pinned) =
                        (leader.or(layout.leader), leader.is_some());
                });
            }
            LayoutCommand::Move(REGISTRY_GROUP, generation, to)
                if self.version() >= WITH_SESSIONS =>
            {
                self.move_registry(generation, &to)?
            }
            LayoutCommand::Move(group, generation, to) => self.balance(group, generation, &to)?,
            LayoutCommand::Abandon(group, generation) => {
                self.check_generation(group, generation)?;
                self.cancel_move(group)?;
            }
            LayoutCommand::Resume => (self.is_paused, self.replan) = (false, self.revision + 1),
            LayoutCommand::EndRestore(groups) => self.end_restore(groups),
            LayoutCommand::ForgetRestore(groups) => self.forget_restore(groups),
            LayoutCommand::SetDisputed(group, is_disputed) => {
                if group != REGISTRY_GROUP {
                    self.find(group)?;
                }
                self.change_layout(group, |layout| layout.is_disputed = is_disputed);
            }
            LayoutCommand::RequireVersion(group, version) => {
                self.require_version(group, version)?
            }
            LayoutCommand::Pause => self.is_paused = true,
            LayoutCommand::Cancel => {
                self.is_paused = true;
                for group in self.balancing().collect::<Vec<_>>() {
                    // A group whose former nodes have all left moves on.
                    let _ = self.cancel_move(group);
                }
            }
        }
        Ok(None)
    }

    fn set_spread(&mut self, group: GroupId, spread: Spread) -> Result<(), Refusal> {
        self.find(group)?;
        let rule = match self.partition_of(group) {
            Some((topic, _)) if topic.config.spread == spread => Rule::Topic,
            Some(_) => return Err(Refusal::Partition(group)),
            None => Rule::Own(Box::new(spread)),
        };
        let nodes = self.nodes_of(&self.groups[&group]);
        self.change_group(group, |record| record.placement = Placement::Nodes(nodes));
        self.change_layout(group, |layout| layout.rule = rule);
        self.replan = self.revision + 1;
        Ok(())
    }

    fn check_generation(&self, group: GroupId, generation: u64) -> Result<(), Refusal> {
        self.find(group)?;
        if self.groups[&group].generation == generation { Ok(()) } else { Err(Refusal::Outdated) }
    }

    fn balance(&mut self, group: GroupId, generation: u64, to: &Assignment) -> Result<(), Refusal> {
        self.check_generation(group, generation)?;
        let from = self.assignment(group).unwrap_or_default();
        let moves = (&from.voters, &from.learners) != (&to.voters, &to.learners);
        let is_everywhere = self.groups[&group].placement == Placement::Everywhere;
        let is_refilled =
            from.voters.is_subset(&to.voters) && to.voters.len() <= self.voters_asked(group);
        let may_move = self.spread(group).is_some()
            || self.raised_to >= WITH_MOMENTS
                && (is_everywhere || is_refilled || self.repairs_pinned(group));
        if self.is_paused || self.changes.contains_key(&group) || moves && !may_move {
            return Err(Refusal::Outdated);
        }
        if moves {
            self.check_assignment(to)?;
            self.place(group, Placement::Nodes(to.nodes()), None, false);
            self.changes.entry(group).and_modify(|open| open.is_balancing = true);
        }
        self.change_layout(group, |layout| {
            layout.is_leader_pinned &= layout.leader == to.leader;
            (layout.learners, layout.leader) = (to.learners.clone(), to.leader);
        });
        self.plan(group);
        if is_everywhere && self.raised_to >= WITH_MOMENTS {
            // This keeps the desired replicas, and fills up when a node leaves.
            self.change_group(group, |record| record.placement = Placement::Everywhere);
        }
        Ok(())
    }

    /// Opens no change: if a new node dies, the next plan replaces it like any other.
    fn move_registry(&mut self, generation: u64, to: &Assignment) -> Result<(), Refusal> {
        let group = REGISTRY_GROUP;
        let is_current = self.groups.get(&group).is_some_and(|it| it.generation == generation);
        let is_free = !self.is_paused && !self.changes.contains_key(&group);
        let is_newest = self.raised_to >= WITH_MOMENTS;
        let voters =
            if is_newest { self.voters_up_to(REPLICAS_MAX as u8).into() } else { REPLICAS_MAX };
        if !is_current || !is_free || to.voters.len() != voters {
            return Err(Refusal::Outdated);
        }
        self.check_assignment(to)?;
        self.change_group(group, |record| record.placement = Placement::Nodes(to.nodes()));
        if is_newest {
            self.change_layout(group, |layout| layout.learners.clone_from(&to.learners));
        }
        self.plan(group);
        // This keeps the desired replicas, and fills up when a node leaves.
        self.change_group(group, |record| record.placement = Placement::Everywhere);
        Ok(())
    }

    /// Refuses nodes that have not joined, and what no planner makes.
    pub(super) fn check_assignment(&self, assignment: &Assignment) -> Result<(), Refusal> {
        if assignment.voters.is_empty() || !assignment.voters.is_disjoint(&assignment.learners) {
            return Err(Refusal::Outdated);
        }
        self.check(self.next_group, &Placement::Nodes(assignment.nodes()))?;
        let absent = assignment.voters.iter().find(|node| self.nodes[*node].data == 0);
        absent.map_or(Ok(()), |node| Err(Refusal::NotJoined(*node)))
    }

    /// Adds a group whose assignment was checked. Its voters create it, and its leader then adds the learners.
    pub(super) fn create_assigned(
        &mut self,
        name: String,
        assignment: &Assignment,
        layout: Layout,
    ) -> GroupId {
        let group = self.free_id();
        self.next_group = group.next();
        let mut voters: Vec<NodeId> = assignment.voters.iter().copied().collect();
        if let Some(leader) = voters.iter().position(|node| Some(*node) == assignment.leader) {
            let campaigns_first = (group.get() % voters.len() as u64) as usize;
            voters.swap(leader, campaigns_first);
        }
        let (mut first, mut replicas) = (Vec::new(), BTreeMap::new());
        for node in voters {
            let (replica, data) = (self.next_replica, self.nodes[&node].data);
            self.next_replica = replica.next();
            first.push(Member { replica, node });
            replicas.insert(
                replica,
                ReplicaRecord { node, data, state: ReplicaState::Wished, donor: None },
            );
        }
        let (placement, generation) = (Placement::Nodes(assignment.nodes()), self.revision + 1);
        let record = GroupRecord {
            name,
            placement,
            first,
            replicas,
            is_removed: false,
            is_settled: true,
            generation,
        };
        self.set_group(group, Some(record));
        let (learners, leader) = (assignment.learners.clone(), assignment.leader);
        self.change_layout(group, |new| *new = Layout { learners, leader, ..layout });
        if !assignment.learners.is_empty() {
            self.plan(group);
        }
        group
    }

    /// How badly `node` would take the place of `leaving` beside `others`; `None` if it would break the group's spread.
    pub(super) fn misfit(
        &self,
        group: GroupId,
        (leaving, node): (NodeId, NodeId),
        others: &BTreeSet<NodeId>,
    ) -> Option<[usize; 4]> {
        let (unlabelled, layout) = (NodeLabels::default(), self.layout(group));
        let of = |node: NodeId| self.labels(node).unwrap_or(&unlabelled);
        let (old, new, is_learner) = (of(leaving), of(node), layout.learners.contains(&leaving));
        let peers = others.iter().filter(|other| layout.learners.contains(other) == is_learner);
        let shared = [0, 1, 2, 3]
            .map(|level| peers.clone().filter(|it| of(**it).shared_with(new) > level).count());
        let Some(spread) = self.spread(group) else { return Some(shared) };
        let is_bound =
            |labels: &NodeLabels| is_learner || spread.voters_in.contains_key(&labels.datacenter);
        let strays = old.datacenter != new.datacenter && (is_bound(old) || is_bound(new));
        let collides =
            !is_learner && spread.distinct.is_some_and(|domain| shared[domain as usize] > 0);
        (!strays && !collides).then_some(shared)
    }
}
