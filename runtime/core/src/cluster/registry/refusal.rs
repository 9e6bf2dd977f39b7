//! Why the registry does not carry out a command.

use super::{ADDRESS_BYTES_MAX, NAME_BYTES_MAX, REGISTRY_GROUP, REPLICAS_MAX};
use crate::cluster::risk::{self, Risk};
use crate::cluster::skip::SKIPS_MAX;
use crate::ids::{GroupId, NodeId};

/// Why a command changed nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// There is a registry already.
    #[error("the cluster has a registry")]
    Founded,
    /// There is none yet.
    #[error("the cluster has no registry yet")]
    NotFounded,
    /// A node has not said which groups it stores.
    #[error("node {0} has not said yet which groups it stores")]
    NotRegistered(NodeId),
    /// There is no such node.
    #[error("node {0} is not part of the cluster")]
    UnknownNode(NodeId),
    /// The node was removed, or is leaving; its id does not return.
    #[error("node {0} was removed; its id is not used again")]
    RemovedNode(NodeId),
    /// The node is known by another data directory.
    #[error("node {0} is known by another data directory")]
    OtherData(NodeId),
    /// There is no such group.
    #[error("there is no group {0}")]
    UnknownGroup(GroupId),
    /// Another group has the name.
    #[error("group {0} has this name")]
    NameTaken(GroupId),
    /// The id has another name.
    #[error("group {0} has another name")]
    IdTaken(GroupId),
    /// The group was removed; its id does not return.
    #[error("group {0} was removed; its id is not used again")]
    RemovedGroup(GroupId),
    /// The name is empty, too long or reserved.
    #[error("a group's name has 1 to {NAME_BYTES_MAX} bytes and does not start with __")]
    BadName,
    /// A node cannot be reached there.
    #[error("a node's address is host:port, with at most {ADDRESS_BYTES_MAX} bytes and no space")]
    BadAddress,
    /// A group would be left without a node.
    #[error("{} would be on no node", group_title(*.0))]
    NoNodes(GroupId),
    /// Too many nodes for one group.
    #[error("a group has replicas on at most {REPLICAS_MAX} nodes")]
    TooManyNodes,
    /// The registry's own group cannot be moved or removed.
    #[error("the registry's own group stays where it is")]
    ReservedGroup,
    /// The registry has changed since; look again.
    #[error("the registry has changed since")]
    Outdated,
    /// Another node of the cluster is reached there.
    #[error("node {0} has this address")]
    AddressTaken(NodeId),
    /// The change needs a cluster version that a member has not announced.
    #[error(
        "node {0} is down or runs an earlier version; this needs all nodes upgraded and running once"
    )]
    OlderNode(NodeId),
    /// The command needs a later cluster version.
    #[error("the cluster's version is too low for this")]
    OlderCluster,
    /// No such change is under way, or it is past the point where it can be taken back.
    #[error("there is nothing to cancel: the change is complete, final, or was never made")]
    NothingToCancel,
    /// The cluster cannot get a registry while its nodes' configurations differ.
    #[error("the configuration of node {0} lists other nodes; all must list the same")]
    FilesDiffer(NodeId),
    /// A removed group of this name could still serve: most of its replicas are not deleted.
    #[error(
        "node {0} has not deleted its replica of an earlier group of this name, and could take writes for it: \
         start the node, remove it as dead, or choose another name"
    )]
    BeingDeleted(NodeId),
    /// The command names node 0 or group 0.
    #[error("0 is no id: those of nodes and groups begin at 1")]
    ZeroId,
    /// A partition is deleted only with its topic, and has no spread of its own.
    #[error("group {0} is a partition: alter or delete its topic")]
    Partition(GroupId),
    /// The node was added, but has never started.
    #[error("node {0} has not joined the cluster yet")]
    NotJoined(NodeId),
    /// A partition would refuse all proposals.
    #[error("group {0} would have fewer voters than its topic's min_in_sync")]
    BelowMinimum(GroupId),
    /// The group can skip no more commands.
    #[error(
        "group {0} has skipped {SKIPS_MAX} commands, which is the limit: correct its state machine"
    )]
    TooManySkips(GroupId),
    /// A backup has a topic whose name another topic has now.
    #[error("another topic has this name by now: delete that first")]
    OtherTopic,
    /// The change needs a later cluster version, and this node holds the version.
    #[error(
        "this needs a later cluster version, and node {0} sets cluster.hold_version: raise the version first"
    )]
    VersionHeld(NodeId),
    /// The node's program cannot run a replica of the group.
    #[error(
        "the program on node {0} has no state machine for this kind of group, or an older one than the group's nodes: choose other nodes, or a number of voters"
    )]
    NoMachine(NodeId),
}

/// How messages call a group.
fn group_title(group: GroupId) -> String {
    if group == REGISTRY_GROUP { "the registry".to_owned() } else { format!("group {group}") }
}

/// Why a change did not become part of the registry, as far as is known.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RegistryError {
    /// The registry refuses it; nothing has changed.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The registry did not answer. The change may still be carried out; to repeat it is safe.
    #[error("the registry does not answer: {0}")]
    Unavailable(String),
    /// The change could cost data, a quorum or replicas; nothing has changed.
    #[error("{}", risk::summary(.0))]
    AtRisk(Vec<Risk>),
}
