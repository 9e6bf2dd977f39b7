//! Registry: which nodes and groups a cluster has, and which replicas it should have.
//!
//! ```text
//! Command ─apply→ Registry ─→ records of nodes and groups ─read by→ every node's reconciler
//!          (in the order of the registry group's log)
//! ```
//!
//! The registry holds only the desired state. Who votes in a group is decided by that group's own log, and the reconciler of its
//! leader makes it so; then it says [`Command::Settle`], and replicas that are no longer desired are retired.
//!
//! Promise: a replica's id belongs to one node and one data directory, and is never given again. A replica
//! that is retired stays retired, until its node has deleted it or its directory is void.
//! Not here: what a node does about it ([`crate::cluster::reconciler`]); bytes ([`codec`]).

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::cluster_version::{
    WITH_BACKUPS, WITH_CHECKS, WITH_MACHINES, WITH_MOMENTS, WITH_REGISTRY, WITH_SESSIONS,
    WITH_TOPICS,
};
use crate::cluster::skip::CommandAt;
use crate::cluster::topic::{Topic, TopicId};
use crate::entry::Member;
use crate::ids::{GroupId, NodeId, ReplicaId};
use crate::mutation::Mutation;

pub mod codec;
pub mod feed;
pub mod machine;

pub use crate::cluster::placement::REPLICAS_MAX;
pub use disasters::Recovery;
use index::{Index, Touched};
pub use known_topics::KnownTopics;
use layouts::{Layout, Rule};
pub use layouts::{LayoutCommand, NodeProfile, Removal};
pub use metadata_error::{MetadataError, listed};
pub use open_restore::OpenRestore;
pub use refusal::{Refusal, RegistryError};
pub use restoration::{Restoration, RestoreNodes};
pub use rows::topic_in_row;
pub use topics::{TopicDraft, TopicUpdate};

/// The registry's own group.
pub const REGISTRY_GROUP: GroupId = GroupId::new(u64::MAX);
/// Its name. Names that start like this are refused for all others.
pub const REGISTRY_NAME: &str = "__meta";
/// The replica that the registry is bootstrapped with. Configured groups number their members from 101.
pub const FIRST_REPLICA: ReplicaId = ReplicaId::new(1_001);
/// The first group that the registry numbers itself: far from what people write in files.
pub const FIRST_GROUP: GroupId = GroupId::new(1 << 32);
/// Longest address of a node, in bytes.
pub const ADDRESS_BYTES_MAX: usize = 261;
/// Longest name of a group, in bytes.
pub const NAME_BYTES_MAX: usize = 255;

/// The nodes that a group is to have replicas on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Placement {
    /// Every node, but at most [`REPLICAS_MAX`].
    Everywhere,
    /// These.
    Nodes(BTreeSet<NodeId>),
}

/// How far a node belongs to the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum NodeState {
    /// It does.
    #[default]
    Member,
    /// It keeps its replicas, and leads nothing if others can.
    Draining,
    /// Its replicas go elsewhere.
    Leaving,
    /// It has none left, and its id never returns.
    Removed,
}

/// One node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeRecord {
    /// Where its peers reach it.
    pub address: String,
    /// The number of its data directory; 0 before it has shown one, or if that is void.
    pub data: u64,
    /// Whether it belongs to the cluster.
    pub state: NodeState,
    /// Whether the registry knows the groups that it stored before.
    pub has_registered: bool,
    /// The revision that changed this record last.
    pub generation: u64,
}

impl NodeRecord {
    /// Whether it has yet to join and say what it stores, or to leave.
    pub fn is_changing(&self) -> bool {
        let has_joined = self.data != 0 && self.has_registered;
        self.state == NodeState::Leaving || self.is_member() && !has_joined
    }

    /// Whether replicas that it has may stay.
    pub fn is_member(&self) -> bool {
        matches!(self.state, NodeState::Member | NodeState::Draining)
    }
}

/// The desired state of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaState {
    /// It is to vote, unless it is one of the [assignment](Registry::assignment)'s learners.
    Wished,
    /// It is to leave its group's configuration.
    Leaving,
    /// It has left, or is damaged, for good: its node deletes it.
    Retired,
}

/// One replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaRecord {
    /// Its node.
    pub node: NodeId,
    /// The data directory that it belongs to. In any other it is lost.
    pub data: u64,
    /// Its desired state.
    pub state: ReplicaState,
    /// The node that offers it a snapshot of the group's state, once the group has taken it in.
    pub donor: Option<NodeId>,
}

/// One group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupRecord {
    /// Its name.
    pub name: String,
    /// Where it is to be.
    pub placement: Placement,
    /// The members that create it, each once. Empty for a group that existed before the registry.
    pub first: Vec<Member>,
    /// Its replicas, until they are deleted.
    pub replicas: BTreeMap<ReplicaId, ReplicaRecord>,
    /// Whether all of it is to be deleted.
    pub is_removed: bool,
    /// Whether its voters are the desired ones, as its leader said last.
    pub is_settled: bool,
    /// The revision that changed this record last.
    pub generation: u64,
}

impl GroupRecord {
    /// The replicas that are to be members: voters, and learners if the group has any.
    pub fn wished(&self) -> BTreeSet<ReplicaId> {
        let desired = self.replicas.iter().filter(|(_, r)| r.state == ReplicaState::Wished);
        desired.map(|(id, _)| *id).collect()
    }

    /// The nodes that they are on.
    pub fn wished_nodes(&self) -> BTreeSet<NodeId> {
        let desired = self.replicas.values().filter(|r| r.state == ReplicaState::Wished);
        desired.map(|replica| replica.node).collect()
    }
}

/// A group as a node stored it before the cluster had a registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredGroup {
    /// The group.
    pub group: GroupId,
    /// Its name.
    pub name: String,
    /// Its members.
    pub members: Vec<Member>,
    /// Whether it is meant for every node.
    pub is_everywhere: bool,
}

/// A change that can cost data or a quorum, and is checked first.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change {
    /// A node leaves for good; its replicas go to other nodes.
    RemoveNode {
        /// The node.
        node: NodeId,
        /// Whether it will never answer: its data is given up at once.
        is_dead: bool,
    },
    /// A group goes to other nodes.
    MoveGroup {
        /// The group.
        group: GroupId,
        /// Where.
        placement: Placement,
    },
}

/// The last change of a group, until it is carried out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OpenChange {
    /// Where the group was to be before.
    pub(crate) before: Placement,
    /// The node whose removal caused it; `None` for a move.
    pub(crate) removal: Option<NodeId>,
    /// Whether it may leave the group with fewer live voters than are asked for.
    pub(crate) is_forced: bool,
    /// The group's layout before.
    pub(crate) layout: Layout,
    /// Whether the balancer began it.
    pub(crate) is_balancing: bool,
}

/// A change of the registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// The first one: the nodes that consented to the bootstrap, with their addresses and data directories.
    Found {
        /// The node that has the registry's first replica.
        founder: NodeId,
        /// All nodes, the bootstrapping node included.
        nodes: BTreeMap<NodeId, String>,
    },
    /// A node may join, or lives at another address.
    AddNode {
        /// The node.
        node: NodeId,
        /// Where it is reached.
        address: String,
    },
    /// A node has shown its data directory.
    JoinNode {
        /// The node.
        node: NodeId,
        /// Its directory's number.
        data: u64,
        /// The directory that is known to be lost, or 0.
        replaces: u64,
    },
    /// A node is to lead nothing, or may lead again.
    DrainNode {
        /// The node.
        node: NodeId,
        /// Which of the two.
        is_draining: bool,
    },
    /// A node is to leave for good.
    RemoveNode {
        /// The node.
        node: NodeId,
        /// Whether it will never answer: its directory is void at once.
        is_dead: bool,
    },
    /// The groups that a node has stored.
    RegisterGroups {
        /// The node.
        node: NodeId,
        /// Its groups.
        groups: Vec<StoredGroup>,
    },
    /// A new group.
    AddGroup {
        /// Its id, if a file or a program has picked one. Asked for again under the same name, it stays as it
        /// is.
        group: Option<GroupId>,
        /// Its name.
        name: String,
        /// Where it is to be.
        placement: Placement,
    },
    /// A group is to move to other nodes.
    MoveGroup {
        /// The group.
        group: GroupId,
        /// Where.
        placement: Placement,
    },
    /// A group is to be deleted.
    RemoveGroup {
        /// The group.
        group: GroupId,
    },
    /// A group's leader has taken a replica in, which may fetch a snapshot.
    OfferCopy {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
        /// The node that has a snapshot for it.
        donor: NodeId,
    },
    /// The voters of a group are the desired ones, said its leader.
    Settle {
        /// The group.
        group: GroupId,
        /// The record that it compared with.
        generation: u64,
    },
    /// A node has deleted a retired replica.
    ReplicaGone {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// A replica's data is damaged, and its group goes on without it: another one takes its place.
    ReplaceReplica {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// The cluster has a later [version](super::cluster_version) from now on.
    RaiseVersion {
        /// That version.
        version: u32,
        /// The nodes that have announced it.
        nodes: BTreeSet<NodeId>,
    },
    /// A change, with what its check has found. Needs cluster version 2.
    Checked {
        /// The change.
        change: Change,
        /// The nodes that ran: they take over the replicas of a node that leaves.
        running: BTreeSet<NodeId>,
        /// Whether it may leave groups with fewer live voters than are asked for.
        is_forced: bool,
    },
    /// A node that is leaving stays. Needs cluster version 2.
    CancelRemoval {
        /// The node.
        node: NodeId,
    },
    /// A group that is moving stays where it was. Needs cluster version 2.
    CancelMove {
        /// The group.
        group: GroupId,
    },
    /// Creates, alters or extends topics, all or none. A retry gets the first answer. Needs cluster version 6.
    PutTopics(Vec<TopicUpdate>),
    /// Deletes a topic that has this epoch. Needs cluster version 6.
    DeleteTopic(TopicId, u64),
    /// The same for a topic whose terms have jumped. From cluster version 15 on, later topics of its name learn of that.
    DeleteRestoredTopic(TopicId, u64),
    /// Needs cluster version 6.
    Layout(Box<LayoutCommand>),
    /// Decides about the commands that a group's replicas [hold](super::skip). Needs cluster version 7.
    DecideSkip {
        /// The group.
        group: GroupId,
        /// The generation of its record for which they are held.
        generation: u64,
        /// The one to skip, if any.
        skip: Option<CommandAt>,
    },
    /// Prepares a group for its backup. Needs cluster version 8.
    Restore(Box<Restoration>),
    /// Gives up data directories, and raises the cluster version to 8. Every other node must support that.
    Recover(Box<Recovery>),
    /// A backup of all groups is complete, which began at this time, in milliseconds since the Unix epoch. Needs cluster version 8.
    NoteBackup(u64),
}

impl From<LayoutCommand> for Command {
    fn from(command: LayoutCommand) -> Self {
        Self::Layout(Box::new(command))
    }
}

impl Command {
    /// The cluster version that every replica of the registry must support.
    pub fn version(&self) -> u32 {
        match self {
            Self::Checked { .. } | Self::CancelRemoval { .. } | Self::CancelMove { .. } => {
                WITH_CHECKS
            }
            Self::Layout(command) => match &**command {
                LayoutCommand::SetProfile(_, profile) if !profile.machines.is_empty() => {
                    WITH_MACHINES
                }
                LayoutCommand::SetDisputed(..) | LayoutCommand::RequireVersion(..) => WITH_MACHINES,
                LayoutCommand::RemoveNode(_)
                | LayoutCommand::EndRestore(_)
                | LayoutCommand::ForgetRestore(_) => WITH_MOMENTS,
                _ => WITH_TOPICS,
            },
            Self::PutTopics(_) | Self::DeleteTopic(..) | Self::DeleteRestoredTopic(..) => {
                WITH_TOPICS
            }
            Self::DecideSkip { .. } => WITH_SESSIONS,
            Self::Restore(_) | Self::NoteBackup(_) => WITH_BACKUPS,
            _ => WITH_REGISTRY,
        }
    }
}

/// What an accepted command says.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Accepted {
    /// The group that was added.
    pub group: Option<GroupId>,
    /// Stored groups that contradict the registry, which leaves them alone.
    pub conflicts: Vec<GroupId>,
    /// The registry's, with the change.
    pub revision: u64,
}

/// The cluster as the registry knows it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Registry {
    /// Counts accepted commands.
    pub(crate) revision: u64,
    pub(crate) next_group: GroupId,
    pub(crate) next_replica: ReplicaId,
    pub(crate) nodes: BTreeMap<NodeId, NodeRecord>,
    pub(crate) groups: BTreeMap<GroupId, GroupRecord>,
    /// Groups with ids from files that were removed: a file does not bring them back.
    pub(crate) forgotten: BTreeSet<GroupId>,
    /// 0 until it is raised for the first time.
    pub(crate) raised_to: u32,
    pub(crate) changes: BTreeMap<GroupId, OpenChange>,
    topics: BTreeMap<TopicId, Topic>,
    layouts: BTreeMap<GroupId, Layout>,
    skips: BTreeMap<GroupId, BTreeSet<CommandAt>>,
    profiles: BTreeMap<NodeId, NodeProfile>,
    /// Of the balancer.
    is_paused: bool,
    /// The last revision that asked the balancer for a new plan.
    pub(crate) replan: u64,
    /// The highest epoch of any deleted topic.
    deleted_epoch: u64,
    /// For each restored topic that was deleted, a bit that its name selects.
    restored_names: u64,
    /// The number of one of its data directories, which stays when that is replaced. 0 below cluster version 16.
    identity: u64,
    backed_up_ms: u64,
    recovered_ms: u64,
    /// The last data directories of each node that recoveries have given up.
    given_up: BTreeMap<NodeId, Vec<u64>>,
    index: Index,
    touched: Touched,
}

impl Registry {
    /// Grows with every accepted command; 0 before the registry was bootstrapped.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The cluster version: which commands every member understands. 0 before the registry was bootstrapped.
    pub fn version(&self) -> u32 {
        if self.revision == 0 { 0 } else { self.raised_to.max(WITH_REGISTRY) }
    }

    /// The nodes that must support a cluster version before it counts. Those that have yet to join are refused if they
    /// do not.
    pub(crate) fn version_holders(&self) -> impl Iterator<Item = NodeId> {
        let counts = |node: &NodeRecord| node.data != 0 || !node.has_registered;
        self.nodes.iter().filter(move |(_, node)| counts(node)).map(|(id, _)| *id)
    }

    /// The command that raises the cluster version, given the nodes that have announced `version`.
    ///
    /// # Errors
    /// A member has not.
    pub fn raise(&self, version: u32, nodes: BTreeSet<NodeId>) -> Result<Command, Refusal> {
        match self
            .version_holders()
            .find(|node| !nodes.contains(node) && !Mutation::VersionRaisedEarly.is_on())
        {
            Some(node) => Err(Refusal::OlderNode(node)),
            None => Ok(Command::RaiseVersion { version, nodes }),
        }
    }

    /// Whether a group's open change was forced.
    pub fn is_forced(&self, group: GroupId) -> bool {
        self.changes.get(&group).is_some_and(|change| change.is_forced)
    }

    /// Every node that was ever part of the cluster.
    pub fn nodes(&self) -> &BTreeMap<NodeId, NodeRecord> {
        &self.nodes
    }

    /// Every group, the registry's own included, and those that are being deleted.
    pub fn groups(&self) -> &BTreeMap<GroupId, GroupRecord> {
        &self.groups
    }

    /// The group with this name, unless it is being deleted.
    pub fn group_named(&self, name: &str) -> Option<GroupId> {
        self.index.groups_named(name).find(|group| !self.groups[group].is_removed)
    }

    /// A node of a removed group of this name, while its remaining replicas could be a quorum.
    fn still_serves(&self, name: &str) -> Option<NodeId> {
        let removed =
            self.index.groups_named(name).map(|id| &self.groups[&id]).filter(|g| g.is_removed);
        let mut most = removed.filter(|g| g.replicas.len() * 2 > self.nodes_of(g).len());
        most.next()?.replicas.values().next().map(|replica| replica.node)
    }

    /// Nodes and groups that are not yet as they were asked to be.
    pub fn open_changes(&self) -> usize {
        self.nodes.values().filter(|node| node.is_changing()).count() + self.index.open
    }

    /// Whether a group was removed for good.
    pub fn is_forgotten(&self, group: GroupId) -> bool {
        match self.groups.get(&group) {
            Some(record) => record.is_removed,
            None => self.has_numbered_group(group) || self.forgotten.contains(&group),
        }
    }

    /// Whether the registry has given out this id itself.
    pub(crate) fn has_numbered_group(&self, group: GroupId) -> bool {
        (FIRST_GROUP..self.next_group).contains(&group)
    }

    /// Whether the registry has given out this id itself.
    pub fn has_numbered(&self, replica: ReplicaId) -> bool {
        (FIRST_REPLICA..self.next_replica).contains(&replica)
    }

    /// A node whose stored groups are not known yet. Until there is none, no reconciler acts on the desired state.
    pub fn unregistered(&self) -> Option<NodeId> {
        let waits = |node: &NodeRecord| !node.has_registered && node.state != NodeState::Removed;
        self.nodes.iter().find(|(_, node)| waits(node)).map(|(id, _)| *id)
    }

    /// The nodes that a group is to have replicas on, whether they have joined or not.
    pub fn nodes_of(&self, group: &GroupRecord) -> BTreeSet<NodeId> {
        let is_member = |node: &NodeId| self.nodes.get(node).is_some_and(NodeRecord::is_member);
        let named = match &group.placement {
            Placement::Nodes(nodes) => return nodes.iter().copied().filter(is_member).collect(),
            Placement::Everywhere => {
                group.replicas.values().filter(|r| r.state == ReplicaState::Wished).map(|r| r.node)
            }
        };
        let mut nodes: BTreeSet<NodeId> = named.filter(is_member).collect();
        let mut others: Vec<_> = self.nodes.iter().collect();
        // Nodes that have started come first.
        others.sort_by_key(|(_, record)| self.raised_to >= WITH_CHECKS && record.data == 0);
        for (node, record) in others {
            if nodes.len() < REPLICAS_MAX && record.state == NodeState::Member {
                nodes.insert(*node);
            }
        }
        // A drain passes, and must not cost a replica. Earlier versions used such nodes only if all were drained.
        if nodes.is_empty() || self.raised_to >= WITH_MOMENTS {
            for node in self.nodes.keys().copied().filter(is_member) {
                nodes.extend((nodes.len() < REPLICAS_MAX).then_some(node));
            }
        }
        nodes
    }

    /// Carries a command out.
    ///
    /// # Errors
    /// It is refused, and nothing has changed.
    pub fn apply(&mut self, command: Command) -> Result<Accepted, Refusal> {
        let outcome = self.apply_touching(command);
        self.touched = Touched::default();
        outcome
    }

    /// The same, but the caller must take `touched`.
    fn apply_touching(&mut self, command: Command) -> Result<Accepted, Refusal> {
        if let Command::PutTopics(updates) = &command
            && let Some(revision) = self.accepted_before(updates)
        {
            return Ok(Accepted { revision, ..Accepted::default() });
        }
        let is_bootstrap = matches!(command, Command::Found { .. });
        match (self.revision, is_bootstrap) {
            (0, false) => return Err(Refusal::NotFounded),
            (0, true) | (_, false) => {}
            (_, true) => return Err(Refusal::Founded),
        }
        if !is_bootstrap && command.version() > self.version() {
            return Err(Refusal::OlderCluster);
        }
        let accepted = self.carry_out(command)?;
        self.choose_identity();
        self.revision += 1;
        Ok(Accepted { revision: self.revision, ..accepted })
    }

    fn carry_out(&mut self, command: Command) -> Result<Accepted, Refusal> {
        let added = |group| Accepted { group, ..Accepted::default() };
        match command {
            Command::Found { founder, nodes } => self.bootstrap(founder, nodes)?,
            Command::AddNode { node, address } => self.add_node(node, address)?,
            Command::JoinNode { node, data, replaces } => self.join_node(node, data, replaces)?,
            Command::DrainNode { node, is_draining } => self.drain_node(node, is_draining)?,
            Command::RemoveNode { node, is_dead } => {
                self.remove_node(node, is_dead, None, &BTreeMap::new())?
            }
            Command::RegisterGroups { node, groups } => {
                let conflicts = self.register_groups(node, groups)?;
                return Ok(Accepted { conflicts, ..Accepted::default() });
            }
            Command::AddGroup { group, name, placement } => {
                return Ok(added(Some(self.add_group(group, name, placement)?)));
            }
            Command::MoveGroup { group, placement } => self.move_group(group, placement, false)?,
            Command::RemoveGroup { group } => self.remove_group(group)?,
            Command::OfferCopy { group, replica, donor } => {
                self.offer_snapshot(group, replica, donor)?;
            }
            Command::Settle { group, generation } => self.settle(group, generation)?,
            Command::ReplicaGone { group, replica } => self.replica_gone(group, replica)?,
            Command::ReplaceReplica { group, replica } => self.replace_replica(group, replica)?,
            Command::RaiseVersion { version, nodes } => {
                self.raise(version, nodes)?;
                self.raised_to = self.raised_to.max(version);
                if version >= WITH_TOPICS {
                    self.plan_all();
                }
            }
            Command::Checked { change, running, is_forced } => match change {
                Change::RemoveNode { node, is_dead } => {
                    self.remove_node(node, is_dead, Some((&running, is_forced)), &BTreeMap::new())?;
                }
                Change::MoveGroup { group, placement } => {
                    self.move_group(group, placement, is_forced)?;
                }
            },
            Command::CancelRemoval { node } => self.cancel_removal(node)?,
            Command::CancelMove { group } => self.cancel_move(group)?,
            Command::DecideSkip { group, generation, skip } => {
                self.decide_skip(group, generation, skip)?;
            }
            Command::PutTopics(updates) => self.put_topics(updates)?,
            Command::DeleteTopic(topic, epoch) => self.delete_topic(topic, epoch)?,
            Command::DeleteRestoredTopic(topic, epoch) => self.delete_restored(topic, epoch)?,
            Command::Layout(command) => return Ok(added(self.carry_out_layout(*command)?)),
            Command::Restore(restoration) => return Ok(added(Some(self.restore(*restoration)?))),
            Command::Recover(recovery) => self.recover(*recovery),
            Command::NoteBackup(time_ms) => self.backed_up_ms = time_ms,
        }
        Ok(Accepted::default())
    }

    fn bootstrap(&mut self, first: NodeId, nodes: BTreeMap<NodeId, String>) -> Result<(), Refusal> {
        if !nodes.contains_key(&first) {
            return Err(Refusal::UnknownNode(first));
        }
        (self.next_group, self.next_replica) = (FIRST_GROUP, FIRST_REPLICA.next());
        let generation = self.revision + 1;
        let record = |address| NodeRecord { address, generation, ..NodeRecord::default() };
        self.nodes = nodes.into_iter().map(|(node, address)| (node, record(address))).collect();
        let state = ReplicaState::Wished;
        let replica = ReplicaRecord { node: first, data: 0, state, donor: None };
        let registry = GroupRecord {
            name: REGISTRY_NAME.to_owned(),
            placement: Placement::Everywhere,
            first: Vec::new(),
            replicas: [(FIRST_REPLICA, replica)].into(),
            is_removed: false,
            is_settled: true,
            generation,
        };
        self.set_group(REGISTRY_GROUP, Some(registry));
        Ok(())
    }
}

mod changes;
mod disasters;
mod groups;
mod index;
mod known_topics;
mod layouts;
mod metadata_error;
mod node_machines;
mod nodes;
mod open_restore;
mod refusal;
mod restoration;
mod row_hashes;
mod rows;
mod skips;
mod topics;
mod voter_counts;

#[cfg(test)]
mod tests;
