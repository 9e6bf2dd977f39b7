//! Health: which nodes run, and which groups lack replicas or a quorum, from what the nodes say that they have.
//!
//! ```text
//! Inventory of each node that answers ─┐
//! Registry, however old, if any ───────┴→ ClusterHealth ─→ status, alerts, checks (`risk`)
//! ```
//!
//! The registry says where replicas should be; only their nodes know whether they serve. So this needs no quorum.
//!
//! Promise: a voter counts as live only if its own node says so, or runs a version that cannot be asked.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::cluster::cluster_version::WITH_CHECKS;
use crate::cluster::fitness::Obstacle;
use crate::cluster::placement::Assignment;
use crate::cluster::reconciler::LAG_MAX;
use crate::cluster::registry::{
    GroupRecord, NodeState, REGISTRY_GROUP, REGISTRY_NAME, Registry, ReplicaState,
};
use crate::entry::Member;
use crate::ids::{GroupId, LogIndex, NodeId, ReplicaId, Term};
use crate::status::{GroupStatus, Health, Role};

/// What one node has.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Inventory {
    /// The peers that it is connected to.
    pub connected: BTreeSet<NodeId>,
    /// Whether its configuration names no other node.
    pub would_bootstrap: bool,
    /// Its replicas.
    pub replicas: BTreeMap<GroupId, HeldReplica>,
    /// Those whose own storage has no snapshots.
    pub fixed: BTreeSet<GroupId>,
    /// See [`NodeHealth::bad_blocks`].
    pub bad_blocks: u64,
    /// The groups whose replicas have known damage.
    pub damaged: BTreeSet<GroupId>,
}

/// One replica, as its node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldReplica {
    /// Its id.
    pub replica: ReplicaId,
    /// Whether it is in service.
    pub serves: bool,
    /// The term in which it leads, if it does.
    pub leads_in: Option<Term>,
    /// The last entry that it knows to be committed.
    pub commit: LogIndex,
    /// The index of the configuration in force there.
    pub configuration: LogIndex,
    /// The voters of that configuration.
    pub voters: Vec<Member>,
    /// Those before, while it is a joint one.
    pub voters_outgoing: Vec<Member>,
}

impl From<&GroupStatus> for HeldReplica {
    fn from(status: &GroupStatus) -> Self {
        let configuration = &status.configuration;
        let among = |ids: &[ReplicaId]| {
            configuration.members.iter().copied().filter(|m| ids.contains(&m.replica)).collect()
        };
        let serves = status.health == Health::Healthy;
        Self {
            replica: status.replica,
            serves,
            leads_in: (serves && status.role == Role::Leader).then_some(status.term),
            commit: status.commit,
            configuration: configuration.index,
            voters: among(&configuration.voters),
            voters_outgoing: among(&configuration.voters_outgoing),
        }
    }
}

/// What a node has gathered about its cluster.
#[derive(Debug, Clone, Default)]
pub struct Survey {
    /// The node that has asked.
    pub node: NodeId,
    /// Whether it belongs to a cluster: a node with an empty directory may know nothing yet, and a fenced one knows the past.
    pub has_joined: bool,
    /// The newest registry that it has.
    pub registry: Option<Arc<Registry>>,
    /// Whether a quorum has confirmed that just now.
    pub is_confirmed: bool,
    /// Since a quorum confirmed it last.
    pub age: Option<Duration>,
    /// The nodes that it knows of without the registry, itself included.
    pub known: BTreeSet<NodeId>,
    /// The connected ones, each with the cluster version that it has announced, if it has.
    pub versions: BTreeMap<NodeId, Option<u32>>,
    /// Peers that it refuses because they came with an empty directory.
    pub new_disks: BTreeSet<NodeId>,
    /// What the nodes have answered, itself included.
    pub inventories: BTreeMap<NodeId, Inventory>,
    /// The names of its own groups, and that of the registry if it knows that its cluster has one.
    pub names: BTreeMap<GroupId, Arc<str>>,
}

/// A cluster as one of its nodes sees it at one moment.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ClusterHealth {
    /// The newest registry that the node has, confirmed or not; `None` if it has none.
    pub registry: Option<Arc<Registry>>,
    /// Whether a quorum confirmed that registry during this survey.
    pub is_confirmed: bool,
    /// Since a quorum confirmed it last; `None` if none has since the node started.
    pub age: Option<Duration>,
    /// Every node that has not been removed.
    pub nodes: BTreeMap<NodeId, NodeHealth>,
    /// Every group that has not been removed, the registry's own included.
    pub groups: BTreeMap<GroupId, GroupHealth>,
    /// The node that has asked, if it does not know its cluster yet.
    pub(super) outsider: Option<NodeId>,
    /// The groups without snapshots, each with the nodes that have said so.
    pub(super) fixed: BTreeMap<GroupId, BTreeSet<NodeId>>,
    /// Where the planner sends the groups of the node whose removal is checked.
    pub(super) planned: Option<BTreeMap<GroupId, Assignment>>,
}

/// One node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct NodeHealth {
    /// Whether it is connected to the node that has asked, or to one that has answered.
    pub is_up: bool,
    /// The newest cluster version that it supports, if it is connected and has said.
    pub version: Option<u32>,
    /// Groups that it leads, without the registry.
    pub leads: usize,
    /// Whether its configuration has no `join` and lists no other node although the cluster has some. With an empty
    /// directory, and out of their reach, it would found a second cluster.
    pub would_bootstrap: bool,
    /// Whether it came back with an empty directory and has not been taken back. That waits for as long as one of its
    /// groups has no quorum without it.
    pub has_new_disk: bool,
    /// Whether it has answered this survey, or cannot be asked. A link outlasts a killed node by seconds.
    pub has_answered: bool,
    /// Blocks of its state files that are known to be bad, and are not repaired yet. Reads of them fail there. A replica
    /// with other damage counts as one more. So do one whose damage from before a restart is being looked for, and a store
    /// with damaged pages.
    pub bad_blocks: u64,
}

/// One group.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupHealth {
    /// Its name; its id in digits if the node does not know the name.
    pub name: String,
    /// The node that leads it, if one of those that have answered does.
    pub leader: Option<NodeId>,
    /// The nodes that are to have its voters.
    pub asked: BTreeSet<NodeId>,
    /// How many voters it should have. That is more than [`Self::asked`] has while no node can take the others.
    pub voters_asked: usize,
    /// Whether a restore has emptied it, and has not filled it yet.
    pub awaits_restore: bool,
    /// The nodes whose replicas vote.
    pub voters: BTreeSet<NodeId>,
    /// Those of them that serve and have caught up.
    pub live: BTreeSet<NodeId>,
    /// The nodes whose replicas have known damage. Reads that meet it fail there.
    pub damaged: BTreeSet<NodeId>,
    /// Whether most voters serve.
    pub has_quorum: bool,
    /// What nodes report for groups of its kind. A survey leaves it empty.
    pub(super) obstacles: Vec<(NodeId, Obstacle)>,
    /// The voters whose nodes say that they do not serve.
    pub(super) unfit: BTreeSet<NodeId>,
    /// Of its topic; 0 if it is no partition.
    pub(super) min_in_sync: usize,
    /// Each set of replicas of which a majority is needed now, with whether each is live.
    pub(super) quorums: Vec<Vec<(NodeId, bool)>>,
    /// The same of the replicas that an open change makes the voters, which it may do at any moment.
    pub(super) next_quorum: Vec<(NodeId, bool)>,
}

impl ClusterHealth {
    /// The partitions that their topics lack, each as `TOPIC/INDEX`. They are in no [group](Self::groups), and serve nobody.
    pub fn lost_partitions(&self) -> Vec<String> {
        let lost = self.registry.iter().flat_map(|registry| registry.lost_partitions());
        lost.map(|(topic, index)| format!("{}/{index}", topic.name())).collect()
    }

    /// Whether a node has said that the group's own storage has no snapshots.
    #[doc(hidden)]
    pub fn lacks_snapshots(&self, group: GroupId) -> bool {
        self.fixed.contains_key(&group)
    }
}

impl GroupHealth {
    /// Whether it has fewer live voters than it is to have.
    pub fn lacks_replicas(&self) -> bool {
        self.live.len() < self.asked.len().max(self.voters_asked).max(self.min_in_sync)
    }
}

impl From<Survey> for ClusterHealth {
    fn from(survey: Survey) -> Self {
        let mut groups = BTreeMap::new();
        match &survey.registry {
            Some(registry) if registry.unregistered().is_none() => {
                let kept = registry.groups().iter().filter(|(_, record)| !record.is_removed);
                groups.extend(kept.map(|(id, record)| (*id, survey.group(*id, Some(record)))));
            }
            _ => {
                let held = survey.inventories.values().flat_map(|node| node.replicas.keys());
                let mut held: BTreeSet<GroupId> = held.copied().collect();
                // If no node that answers has a replica, it lacks its quorum like any other group.
                held.extend(survey.names.contains_key(&REGISTRY_GROUP).then_some(REGISTRY_GROUP));
                groups.extend(held.into_iter().map(|id| (id, survey.group(id, None))));
            }
        }
        let mut nodes = survey.nodes();
        let led = groups.iter().filter(|(id, _)| **id != REGISTRY_GROUP);
        for leader in led.filter_map(|(_, group)| group.leader) {
            nodes.entry(leader).and_modify(|node| node.leads += 1);
        }
        let mut fixed = BTreeMap::<_, BTreeSet<_>>::new();
        for (node, inventory) in &survey.inventories {
            inventory.fixed.iter().for_each(|id| _ = fixed.entry(*id).or_default().insert(*node));
        }
        let Survey { registry, is_confirmed, age, node, has_joined, .. } = survey;
        Self {
            registry,
            is_confirmed,
            age,
            nodes,
            groups,
            fixed,
            planned: None,
            outsider: (!has_joined).then_some(node),
        }
    }
}

impl Survey {
    fn nodes(&self) -> BTreeMap<NodeId, NodeHealth> {
        let ids: BTreeSet<NodeId> = match &self.registry {
            Some(registry) => {
                let kept = registry.nodes().iter().filter(|(_, n)| n.state != NodeState::Removed);
                kept.map(|(id, _)| *id).collect()
            }
            None => self.known.clone(),
        };
        let health = |node: NodeId| {
            let is_seen = self.inventories.values().any(|other| other.connected.contains(&node));
            // A node with a new disk is connected to other such nodes, and to those that are new.
            let has_new_disk = self.new_disks.contains(&node);
            let is_alone = self.inventories.get(&node).is_some_and(|own| own.would_bootstrap);
            NodeHealth {
                is_up: node == self.node || is_seen && !has_new_disk,
                version: self.versions.get(&node).copied().flatten(),
                leads: 0,
                would_bootstrap: is_alone && ids.len() > 1,
                has_new_disk,
                has_answered: self.inventories.contains_key(&node) || self.is_older(node),
                bad_blocks: self.inventories.get(&node).map_or(0, |own| own.bad_blocks),
            }
        };
        ids.iter().map(|node| (*node, health(*node))).collect()
    }

    /// Whether a node is connected, and runs a version that cannot be asked.
    fn is_older(&self, node: NodeId) -> bool {
        self.versions.get(&node).is_some_and(|version| version.is_some_and(|v| v < WITH_CHECKS))
    }

    /// The replicas of a group that nodes have reported, but for those that the registry has given up or never known.
    fn held(&self, group: GroupId, record: Option<&GroupRecord>) -> BTreeMap<NodeId, &HeldReplica> {
        let is_given_up = |node: NodeId, held: &HeldReplica| {
            record.is_some_and(|record| match record.replicas.get(&held.replica) {
                Some(known) => known.node != node || known.state == ReplicaState::Retired,
                // An old registry does not know the latest replicas.
                None => self.is_confirmed,
            })
        };
        let all = self.inventories.iter();
        let held =
            all.filter_map(|(node, inventory)| Some((*node, inventory.replicas.get(&group)?)));
        held.filter(|(node, held)| !is_given_up(*node, held)).collect()
    }

    fn group(&self, group: GroupId, record: Option<&GroupRecord>) -> GroupHealth {
        let held = self.held(group, record);
        let told = held.values().filter(|held| !held.voters.is_empty());
        let newest = told.max_by_key(|held| held.configuration);
        let assignment =
            self.registry.as_ref().zip(record).and_then(|(all, _)| all.assignment(group));
        let voting = |mut members: Vec<Member>| {
            members.retain(|m| assignment.as_ref().is_none_or(|it| !it.learners.contains(&m.node)));
            members
        };
        let desired = voting(members(record, |state| state == ReplicaState::Wished));
        let sets = match newest {
            Some(newest) => vec![newest.voters.clone(), newest.voters_outgoing.clone()],
            None => vec![voting(members(record, |state| state != ReplicaState::Retired))],
        };
        let commit = held.values().map(|held| held.commit.get()).max().unwrap_or(0);
        let serving = |member: &Member| {
            held.get(&member.node).filter(|held| held.serves && held.replica == member.replica)
        };
        // A voter that has yet to learn the newest configuration counts on the voters before it.
        let is_current = |held: &&HeldReplica| {
            newest.is_some_and(|newest| newest.configuration == held.configuration)
                && held.commit.get().saturating_add(LAG_MAX) >= commit
        };
        let is_live = |m: &Member| serving(m).is_some_and(is_current) || self.is_older(m.node);
        let judged = |set: &Vec<Member>| set.iter().map(|m| (m.node, is_live(m))).collect();
        let is_most = |set: &Vec<Member>| {
            let serve = set.iter().filter(|m| serving(m).is_some() || self.is_older(m.node));
            serve.count() * 2 > set.len()
        };
        let sets = || sets.iter().filter(|set| !set.is_empty());
        let voters: BTreeSet<NodeId> = sets().flatten().map(|member| member.node).collect();
        let leaders = held.iter().filter_map(|(node, held)| Some((held.leads_in?, *node)));
        let asked = assignment.map(|assignment| assignment.voters);
        let is_changing = record.is_some_and(|record| !record.is_settled);
        let partition = self.registry.as_ref().and_then(|all| all.partition_of(group));
        let damaged = self.inventories.iter().filter(|(_, it)| it.damaged.contains(&group));
        let is_unfit =
            |m: &&Member| held.get(&m.node).is_some_and(|it| it.replica == m.replica && !it.serves);
        GroupHealth {
            voters_asked: self.registry.as_ref().map_or(0, |all| all.voters_asked(group)),
            awaits_restore: held.is_empty() && self.is_seed_accounted_for(group),
            obstacles: Vec::new(),
            unfit: sets().flatten().filter(is_unfit).map(|member| member.node).collect(),
            damaged: damaged.map(|(node, _)| *node).collect(),
            min_in_sync: partition.map_or(0, |(topic, _)| topic.min_in_sync().into()),
            name: self.name(group, record),
            leader: leaders.max().map(|(_, node)| node),
            asked: asked.unwrap_or_else(|| voters.clone()),
            live: sets().flatten().filter(|m| is_live(m)).map(|member| member.node).collect(),
            has_quorum: !voters.is_empty() && sets().all(is_most),
            voters,
            quorums: sets().map(judged).collect(),
            next_quorum: if is_changing { judged(&desired) } else { Vec::new() },
        }
    }

    /// Whether the node that is to receive a group's backup has answered, or was given up.
    fn is_seed_accounted_for(&self, group: GroupId) -> bool {
        let Some(registry) = &self.registry else { return false };
        let seed = registry.restored_from(group).1.map(|seed| seed.node);
        seed.is_some_and(|node| {
            self.inventories.contains_key(&node) || !registry.has_directory(node)
        })
    }

    fn name(&self, group: GroupId, record: Option<&GroupRecord>) -> String {
        match (record, self.names.get(&group)) {
            (Some(record), _) => record.name.clone(),
            _ if group == REGISTRY_GROUP => REGISTRY_NAME.to_owned(),
            (None, Some(name)) => name.to_string(),
            (None, None) => group.to_string(),
        }
    }
}

/// The replicas of a record that are in one of these states.
fn members(record: Option<&GroupRecord>, is_in: impl Fn(ReplicaState) -> bool) -> Vec<Member> {
    let replicas = record.into_iter().flat_map(|record| &record.replicas);
    let replicas = replicas.filter(|(_, replica)| is_in(replica.state));
    replicas.map(|(id, replica)| Member { replica: *id, node: replica.node }).collect()
}
