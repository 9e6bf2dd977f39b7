//! The registry's bytes: commands, answers, queries, and the records of its state.
//!
//! The encoding is `proto/registry.proto`, read and written by prost alone.
//!
//! Promise: what is decoded has no node, group or replica 0, and no value that this build does not know.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;

use super::{
    Accepted, Change, Command, GroupRecord, NodeRecord, NodeState, OpenChange, Placement, Refusal,
    Registry, ReplicaRecord, ReplicaState, StoredGroup,
};
use crate::cluster::skip::CommandAt;
use crate::cluster::topic::TopicId;
use crate::entry::Member;
use crate::ids::{GroupId, LogIndex, NodeId, ReplicaId};

#[allow(missing_docs, clippy::all)]
pub(crate) mod proto {
    include!("../../../proto/polyraft.registry.rs");
}

mod disasters;
pub(super) mod layouts;

use proto::command::Kind;

/// Why bytes are none of the registry's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CodecError {
    /// They are no message.
    #[error("not a message")]
    Decode(#[from] prost::DecodeError),
    /// A part is missing.
    #[error("without {0}")]
    Missing(&'static str),
    /// A node, group or replica 0.
    #[error("names node, group or replica 0")]
    ZeroId,
    /// A value that this build does not know.
    #[error("unknown {field} {value}")]
    Unknown {
        /// The field.
        field: &'static str,
        /// Its value.
        value: i32,
    },
    /// A row's key does not fit its record.
    #[error("a key that does not fit its record")]
    Key,
}

fn id<T>(raw: u64, make: impl Fn(u64) -> T) -> Result<T, CodecError> {
    if raw == 0 { Err(CodecError::ZeroId) } else { Ok(make(raw)) }
}

fn bytes(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

/// Writes a command.
pub fn encode_command(command: &Command) -> Bytes {
    bytes(&to_proto(command))
}

pub(crate) fn to_proto(command: &Command) -> proto::Command {
    proto::Command { kind: Some(command_to_proto(command)) }
}

fn command_to_proto(command: &Command) -> Kind {
    match command {
        Command::Found { founder, nodes } => Kind::Found(proto::Found {
            founder: founder.get(),
            nodes: nodes.iter().map(|(node, address)| add_node(*node, address)).collect(),
        }),
        Command::AddNode { node, address } => Kind::AddNode(add_node(*node, address)),
        &Command::JoinNode { node, data, replaces } => {
            Kind::JoinNode(proto::JoinNode { node: node.get(), data, replaces })
        }
        Command::DrainNode { node, is_draining } => {
            Kind::DrainNode(proto::DrainNode { node: node.get(), is_draining: *is_draining })
        }
        Command::RemoveNode { node, is_dead } => {
            Kind::RemoveNode(proto::RemoveNode { node: node.get(), is_dead: *is_dead })
        }
        Command::RegisterGroups { node, groups } => Kind::RegisterGroups(proto::RegisterGroups {
            node: node.get(),
            groups: groups.iter().map(stored_to_proto).collect(),
        }),
        Command::AddGroup { group, name, placement } => Kind::AddGroup(proto::AddGroup {
            group: group.map_or(0, GroupId::get),
            name: name.clone(),
            placement: Some(placement_to_proto(placement)),
        }),
        Command::MoveGroup { group, placement } => {
            let placement = Some(placement_to_proto(placement));
            Kind::MoveGroup(proto::MoveGroup { group: group.get(), placement })
        }
        Command::RemoveGroup { group } => {
            Kind::RemoveGroup(proto::RemoveGroup { group: group.get() })
        }
        Command::OfferCopy { group, replica, donor } => {
            let (group, replica, donor) = (group.get(), replica.get(), donor.get());
            Kind::OfferCopy(proto::OfferCopy { group, replica, donor })
        }
        Command::Settle { group, generation } => {
            Kind::Settle(proto::Settle { group: group.get(), generation: *generation })
        }
        Command::ReplicaGone { group, replica } => {
            Kind::ReplicaGone(proto::ReplicaGone { group: group.get(), replica: replica.get() })
        }
        Command::ReplaceReplica { group, replica } => {
            let (group, replica) = (group.get(), replica.get());
            Kind::ReplaceReplica(proto::ReplaceReplica { group, replica })
        }
        Command::RaiseVersion { version, nodes } => {
            Kind::RaiseVersion(proto::RaiseVersion { version: *version, nodes: raw_nodes(nodes) })
        }
        Command::Checked { change, running, is_forced } => checked(change, running, *is_forced),
        Command::CancelRemoval { node } => {
            Kind::CancelRemoval(proto::CancelRemoval { node: node.get() })
        }
        Command::CancelMove { group } => Kind::CancelMove(proto::CancelMove { group: group.get() }),
        Command::DecideSkip { group, generation, skip } => {
            Kind::DecideSkip(skip_to_proto(*group, *generation, *skip))
        }
        Command::PutTopics(updates) => Kind::PutTopics(proto::PutTopics {
            updates: updates.iter().map(layouts::update_to_proto).collect(),
        }),
        &Command::DeleteTopic(topic, epoch) => Kind::DeleteTopic(deletion(topic, epoch)),
        &Command::DeleteRestoredTopic(topic, epoch) => {
            Kind::DeleteTopic(proto::DeleteTopic { is_restored: true, ..deletion(topic, epoch) })
        }
        Command::Layout(command) => Kind::ChangeLayout(layouts::command_to_proto(command)),
        Command::Restore(it) => Kind::Restore(disasters::restoration_to_proto(it)),
        Command::Recover(it) => Kind::Recover(disasters::recovery_to_proto(it)),
        Command::NoteBackup(time_ms) => Kind::NoteBackup(*time_ms),
    }
}

fn deletion(topic: TopicId, epoch: u64) -> proto::DeleteTopic {
    proto::DeleteTopic { id: layouts::topic_id_to_proto(topic), epoch, is_restored: false }
}

pub(crate) fn skip_to_proto(group: GroupId, generation: u64, at: Option<CommandAt>) -> proto::Skip {
    proto::Skip { group: group.get(), generation, at: at.map(at_to_proto) }
}

pub(crate) fn at_to_proto((index, sub_index): CommandAt) -> proto::CommandAt {
    proto::CommandAt { index: index.get(), sub_index }
}

pub(crate) fn at_from_proto(raw: proto::CommandAt) -> CommandAt {
    (LogIndex::new(raw.index), raw.sub_index)
}

fn checked(change: &Change, running: &BTreeSet<NodeId>, is_forced: bool) -> Kind {
    use proto::checked_change::Change::{MoveGroup, RemoveNode};
    let change = Some(match change {
        Change::RemoveNode { node, is_dead } => {
            RemoveNode(proto::RemoveNode { node: node.get(), is_dead: *is_dead })
        }
        Change::MoveGroup { group, placement } => {
            let placement = Some(placement_to_proto(placement));
            MoveGroup(proto::MoveGroup { group: group.get(), placement })
        }
    });
    Kind::CheckedChange(proto::CheckedChange { change, running: raw_nodes(running), is_forced })
}

fn checked_from_proto(raw: proto::CheckedChange) -> Result<Command, CodecError> {
    use proto::checked_change::Change::{MoveGroup, RemoveNode};
    let change = match raw.change.ok_or(CodecError::Missing("change"))? {
        RemoveNode(proto::RemoveNode { node, is_dead }) => {
            Change::RemoveNode { node: id(node, NodeId::new)?, is_dead }
        }
        MoveGroup(proto::MoveGroup { group, placement }) => Change::MoveGroup {
            group: id(group, GroupId::new)?,
            placement: placement_from_proto(placement)?,
        },
    };
    Ok(Command::Checked { change, running: nodes(raw.running)?, is_forced: raw.is_forced })
}

fn raw_nodes(nodes: &BTreeSet<NodeId>) -> Vec<u64> {
    nodes.iter().map(|node| node.get()).collect()
}

fn nodes(raw: Vec<u64>) -> Result<BTreeSet<NodeId>, CodecError> {
    raw.into_iter().map(|node| id(node, NodeId::new)).collect()
}

/// Reads a command.
///
/// # Errors
/// See [`CodecError`].
pub fn decode_command(command: &[u8]) -> Result<Command, CodecError> {
    from_proto(proto::Command::decode(command)?)
}

pub(crate) fn from_proto(command: proto::Command) -> Result<Command, CodecError> {
    let kind = command.kind.ok_or(CodecError::Missing("kind"))?;
    Ok(match kind {
        Kind::Found(raw) => Command::Found {
            founder: id(raw.founder, NodeId::new)?,
            nodes: raw
                .nodes
                .into_iter()
                .map(|raw| Ok((id(raw.node, NodeId::new)?, raw.address)))
                .collect::<Result<_, CodecError>>()?,
        },
        Kind::AddNode(raw) => {
            Command::AddNode { node: id(raw.node, NodeId::new)?, address: raw.address }
        }
        Kind::JoinNode(proto::JoinNode { node, data, replaces }) => {
            Command::JoinNode { node: id(node, NodeId::new)?, data, replaces }
        }
        Kind::DrainNode(proto::DrainNode { node, is_draining }) => {
            Command::DrainNode { node: id(node, NodeId::new)?, is_draining }
        }
        Kind::RemoveNode(proto::RemoveNode { node, is_dead }) => {
            Command::RemoveNode { node: id(node, NodeId::new)?, is_dead }
        }
        Kind::RegisterGroups(raw) => Command::RegisterGroups {
            node: id(raw.node, NodeId::new)?,
            groups: raw.groups.into_iter().map(stored_from_proto).collect::<Result<_, _>>()?,
        },
        Kind::RaiseVersion(raw) => {
            Command::RaiseVersion { version: raw.version, nodes: nodes(raw.nodes)? }
        }
        Kind::CheckedChange(raw) => checked_from_proto(raw)?,
        Kind::CancelRemoval(raw) => Command::CancelRemoval { node: id(raw.node, NodeId::new)? },
        Kind::Restore(raw) => Command::Restore(disasters::restoration_from_proto(raw)?.into()),
        Kind::Recover(raw) => Command::Recover(disasters::recovery_from_proto(raw)?.into()),
        Kind::NoteBackup(time_ms) => Command::NoteBackup(time_ms),
        kind => group_command(kind)?,
    })
}

fn group_command(kind: Kind) -> Result<Command, CodecError> {
    Ok(match kind {
        Kind::AddGroup(raw) => Command::AddGroup {
            group: (raw.group != 0).then(|| GroupId::new(raw.group)),
            name: raw.name,
            placement: placement_from_proto(raw.placement)?,
        },
        Kind::MoveGroup(raw) => Command::MoveGroup {
            group: id(raw.group, GroupId::new)?,
            placement: placement_from_proto(raw.placement)?,
        },
        Kind::RemoveGroup(raw) => Command::RemoveGroup { group: id(raw.group, GroupId::new)? },
        Kind::OfferCopy(raw) => Command::OfferCopy {
            group: id(raw.group, GroupId::new)?,
            replica: id(raw.replica, ReplicaId::new)?,
            donor: id(raw.donor, NodeId::new)?,
        },
        Kind::Settle(raw) => {
            Command::Settle { group: id(raw.group, GroupId::new)?, generation: raw.generation }
        }
        Kind::ReplicaGone(raw) => Command::ReplicaGone {
            group: id(raw.group, GroupId::new)?,
            replica: id(raw.replica, ReplicaId::new)?,
        },
        Kind::ReplaceReplica(raw) => Command::ReplaceReplica {
            group: id(raw.group, GroupId::new)?,
            replica: id(raw.replica, ReplicaId::new)?,
        },
        Kind::CancelMove(raw) => Command::CancelMove { group: id(raw.group, GroupId::new)? },
        Kind::DecideSkip(raw) => Command::DecideSkip {
            group: id(raw.group, GroupId::new)?,
            generation: raw.generation,
            skip: raw.at.map(at_from_proto),
        },
        Kind::PutTopics(raw) => Command::PutTopics(
            raw.updates.into_iter().map(layouts::update_from_proto).collect::<Result<_, _>>()?,
        ),
        Kind::DeleteTopic(raw) if raw.is_restored => {
            Command::DeleteRestoredTopic(layouts::topic_id_from_proto(&raw.id)?, raw.epoch)
        }
        Kind::DeleteTopic(raw) => {
            Command::DeleteTopic(layouts::topic_id_from_proto(&raw.id)?, raw.epoch)
        }
        Kind::ChangeLayout(raw) => layouts::command_from_proto(raw)?.into(),
        _ => return Err(CodecError::Missing("kind")),
    })
}

fn add_node(node: NodeId, address: &str) -> proto::AddNode {
    proto::AddNode { node: node.get(), address: address.to_owned() }
}

fn stored_to_proto(stored: &StoredGroup) -> proto::StoredGroup {
    proto::StoredGroup {
        group: stored.group.get(),
        name: stored.name.clone(),
        members: stored.members.iter().map(member_to_proto).collect(),
        is_everywhere: stored.is_everywhere,
    }
}

fn stored_from_proto(raw: proto::StoredGroup) -> Result<StoredGroup, CodecError> {
    Ok(StoredGroup {
        group: id(raw.group, GroupId::new)?,
        name: raw.name,
        members: raw.members.iter().map(member_from_proto).collect::<Result<_, _>>()?,
        is_everywhere: raw.is_everywhere,
    })
}

pub(crate) fn member_to_proto(member: &Member) -> proto::Member {
    proto::Member { replica: member.replica.get(), node: member.node.get() }
}

pub(crate) fn member_from_proto(raw: &proto::Member) -> Result<Member, CodecError> {
    Ok(Member { replica: id(raw.replica, ReplicaId::new)?, node: id(raw.node, NodeId::new)? })
}

fn placement_to_proto(placement: &Placement) -> proto::Placement {
    match placement {
        Placement::Everywhere => proto::Placement { is_everywhere: true, nodes: Vec::new() },
        Placement::Nodes(nodes) => {
            proto::Placement { is_everywhere: false, nodes: raw_nodes(nodes) }
        }
    }
}

fn placement_from_proto(raw: Option<proto::Placement>) -> Result<Placement, CodecError> {
    let raw = raw.ok_or(CodecError::Missing("placement"))?;
    if raw.is_everywhere {
        return Ok(Placement::Everywhere);
    }
    Ok(Placement::Nodes(nodes(raw.nodes)?))
}

/// Writes what an accepted command says.
pub fn encode_accepted(accepted: &Accepted) -> Bytes {
    bytes(&accepted_to_proto(accepted))
}

pub(crate) fn accepted_to_proto(accepted: &Accepted) -> proto::Accepted {
    let conflicts = accepted.conflicts.iter().map(|group| group.get()).collect();
    let group = accepted.group.map_or(0, GroupId::get);
    proto::Accepted { group, conflicts, revision: accepted.revision }
}

/// Reads what an accepted command said.
///
/// # Errors
/// See [`CodecError`].
pub fn decode_accepted(accepted: &[u8]) -> Result<Accepted, CodecError> {
    accepted_from_proto(proto::Accepted::decode(accepted)?)
}

pub(crate) fn accepted_from_proto(raw: proto::Accepted) -> Result<Accepted, CodecError> {
    let conflicts = raw.conflicts.into_iter().map(|group| id(group, GroupId::new));
    let group = (raw.group != 0).then(|| GroupId::new(raw.group));
    let conflicts = conflicts.collect::<Result<_, _>>()?;
    Ok(Accepted { group, conflicts, revision: raw.revision })
}

/// Writes why a command was refused.
pub fn encode_refusal(refusal: Refusal) -> Bytes {
    bytes(&refusal_to_proto(refusal))
}

pub(crate) fn refusal_to_proto(refusal: Refusal) -> proto::Refusal {
    use proto::refusal::Kind;
    let (none, no_group) = (NodeId::default(), GroupId::default());
    let (kind, node, group) = match refusal {
        Refusal::Founded => (Kind::Founded, none, no_group),
        Refusal::NotFounded => (Kind::NotFounded, none, no_group),
        Refusal::NotRegistered(node) => (Kind::NotRegistered, node, no_group),
        Refusal::UnknownNode(node) => (Kind::UnknownNode, node, no_group),
        Refusal::RemovedNode(node) => (Kind::RemovedNode, node, no_group),
        Refusal::OtherData(node) => (Kind::OtherData, node, no_group),
        Refusal::UnknownGroup(group) => (Kind::UnknownGroup, none, group),
        Refusal::NameTaken(group) => (Kind::NameTaken, none, group),
        Refusal::BadName => (Kind::BadName, none, no_group),
        Refusal::BadAddress => (Kind::BadAddress, none, no_group),
        Refusal::NoNodes(group) => (Kind::NoNodes, none, group),
        Refusal::TooManyNodes => (Kind::TooManyNodes, none, no_group),
        Refusal::ReservedGroup => (Kind::ReservedGroup, none, no_group),
        Refusal::Outdated => (Kind::Outdated, none, no_group),
        Refusal::IdTaken(group) => (Kind::IdTaken, none, group),
        Refusal::RemovedGroup(group) => (Kind::RemovedGroup, none, group),
        Refusal::AddressTaken(node) => (Kind::AddressTaken, node, no_group),
        Refusal::OlderNode(node) => (Kind::OlderNode, node, no_group),
        // The registry knows of no holds: the caller's own node finds them.
        Refusal::OlderCluster | Refusal::VersionHeld(_) => (Kind::OlderCluster, none, no_group),
        Refusal::NothingToCancel => (Kind::NothingToCancel, none, no_group),
        Refusal::FilesDiffer(node) => (Kind::FilesDiffer, node, no_group),
        Refusal::BeingDeleted(node) => (Kind::BeingDeleted, node, no_group),
        Refusal::ZeroId => (Kind::ZeroId, none, no_group),
        Refusal::Partition(group) => (Kind::Partition, none, group),
        Refusal::NotJoined(node) => (Kind::NotJoined, node, no_group),
        Refusal::BelowMinimum(group) => (Kind::BelowMinimum, none, group),
        Refusal::TooManySkips(group) => (Kind::TooManySkips, none, group),
        Refusal::NoMachine(node) => (Kind::NoMachine, node, no_group),
        Refusal::OtherTopic => (Kind::OtherTopic, none, no_group),
    };
    proto::Refusal { kind: kind.into(), node: node.get(), group: group.get() }
}

/// Reads why a command was refused.
///
/// # Errors
/// See [`CodecError`].
pub fn decode_refusal(refusal: &[u8]) -> Result<Refusal, CodecError> {
    refusal_from_proto(proto::Refusal::decode(refusal)?)
}

pub(crate) fn refusal_from_proto(raw: proto::Refusal) -> Result<Refusal, CodecError> {
    use proto::refusal::Kind;
    let (node, group) = (NodeId::new(raw.node), GroupId::new(raw.group));
    Ok(match Kind::try_from(raw.kind) {
        Ok(Kind::Founded) => Refusal::Founded,
        Ok(Kind::NotFounded) => Refusal::NotFounded,
        Ok(Kind::NotRegistered) => Refusal::NotRegistered(node),
        Ok(Kind::UnknownNode) => Refusal::UnknownNode(node),
        Ok(Kind::RemovedNode) => Refusal::RemovedNode(node),
        Ok(Kind::OtherData) => Refusal::OtherData(node),
        Ok(Kind::UnknownGroup) => Refusal::UnknownGroup(group),
        Ok(Kind::NameTaken) => Refusal::NameTaken(group),
        Ok(Kind::BadName) => Refusal::BadName,
        Ok(Kind::BadAddress) => Refusal::BadAddress,
        Ok(Kind::NoNodes) => Refusal::NoNodes(group),
        Ok(Kind::TooManyNodes) => Refusal::TooManyNodes,
        Ok(Kind::ReservedGroup) => Refusal::ReservedGroup,
        Ok(Kind::Outdated) => Refusal::Outdated,
        Ok(Kind::IdTaken) => Refusal::IdTaken(group),
        Ok(Kind::RemovedGroup) => Refusal::RemovedGroup(group),
        Ok(Kind::AddressTaken) => Refusal::AddressTaken(node),
        Ok(Kind::OlderNode) => Refusal::OlderNode(node),
        Ok(Kind::OlderCluster) => Refusal::OlderCluster,
        Ok(Kind::NothingToCancel) => Refusal::NothingToCancel,
        Ok(Kind::FilesDiffer) => Refusal::FilesDiffer(node),
        Ok(Kind::BeingDeleted) => Refusal::BeingDeleted(node),
        Ok(Kind::ZeroId) => Refusal::ZeroId,
        Ok(Kind::Partition) => Refusal::Partition(group),
        Ok(Kind::NotJoined) => Refusal::NotJoined(node),
        Ok(Kind::BelowMinimum) => Refusal::BelowMinimum(group),
        Ok(Kind::TooManySkips) => Refusal::TooManySkips(group),
        Ok(Kind::NoMachine) => Refusal::NoMachine(node),
        Ok(Kind::OtherTopic) => Refusal::OtherTopic,
        Ok(Kind::Unspecified) | Err(_) => {
            return Err(CodecError::Unknown { field: "refusal", value: raw.kind });
        }
    })
}

/// Asks for the registry, unless its revision is still `since`.
pub fn encode_query(since: u64) -> Bytes {
    bytes(&proto::Query { since, ..Default::default() })
}

/// The revision that an asker has.
///
/// # Errors
/// See [`CodecError`].
pub fn decode_query(query: &[u8]) -> Result<u64, CodecError> {
    Ok(proto::Query::decode(query)?.since)
}

/// The revision in a replica's answer to a [position](super::feed::Position).
///
/// # Errors
/// See [`CodecError`].
pub fn decode_revision(answer: Bytes) -> Result<u64, CodecError> {
    Ok(proto::Snapshot::decode(answer)?.news.ok_or(CodecError::Missing("a revision"))?.revision)
}

fn counts(registry: &Registry) -> proto::Counts {
    proto::Counts {
        revision: registry.revision,
        next_group: registry.next_group.get(),
        next_replica: registry.next_replica.get(),
        version: registry.raised_to,
        is_paused: registry.is_paused,
        replan: registry.replan,
        deleted_epoch: registry.deleted_epoch,
        backed_up_ms: registry.backed_up_ms,
        sum: None,
        recovered_ms: registry.recovered_ms,
        restored_names: registry.restored_names,
        identity: registry.identity,
    }
}

fn set_counts(registry: &mut Registry, raw: proto::Counts) {
    registry.revision = raw.revision;
    registry.next_group = GroupId::new(raw.next_group);
    registry.next_replica = ReplicaId::new(raw.next_replica);
    registry.raised_to = raw.version;
    (registry.is_paused, registry.replan) = (raw.is_paused, raw.replan);
    (registry.deleted_epoch, registry.backed_up_ms) = (raw.deleted_epoch, raw.backed_up_ms);
    (registry.recovered_ms, registry.restored_names) = (raw.recovered_ms, raw.restored_names);
    registry.identity = raw.identity;
}

pub(super) fn encode_counts(registry: &Registry, sum: Option<u64>) -> Bytes {
    bytes(&proto::Counts { sum, ..counts(registry) })
}

/// The sum in a row of counts.
pub(super) fn decode_sum(row: &[u8]) -> Result<Option<u64>, CodecError> {
    Ok(proto::Counts::decode(row)?.sum)
}

pub(super) fn decode_counts(registry: &mut Registry, row: Bytes) -> Result<(), CodecError> {
    set_counts(registry, proto::Counts::decode(row)?);
    Ok(())
}

/// Writes the whole registry.
pub fn encode_registry(registry: &Registry) -> Bytes {
    bytes(&proto::Snapshot {
        counts: Some(counts(registry)),
        nodes: registry
            .nodes
            .iter()
            .map(|(node, record)| node_to_proto(registry, *node, record))
            .collect(),
        groups: registry.groups.iter().map(|(id, g)| group_to_proto(registry, *id, g)).collect(),
        forgotten: registry.forgotten.iter().map(|group| group.get()).collect(),
        topics: registry.topics.values().map(layouts::topic_to_proto).collect(),
        news: None,
    })
}

/// Reads the whole registry.
///
/// # Errors
/// See [`CodecError`].
pub fn decode_registry(snapshot: &[u8]) -> Result<Registry, CodecError> {
    registry_from_proto(proto::Snapshot::decode(snapshot)?)
}

pub(super) fn registry_from_proto(raw: proto::Snapshot) -> Result<Registry, CodecError> {
    let mut registry = Registry::default();
    set_counts(&mut registry, raw.counts.ok_or(CodecError::Missing("counts"))?);
    for node in raw.nodes {
        read_node(&mut registry, node)?;
    }
    for topic in raw.topics {
        let topic = layouts::topic_from_proto(topic)?;
        registry.set_topic(topic.id, Some(topic));
    }
    for group in raw.groups {
        add_group(&mut registry, group)?;
    }
    let forgotten = raw.forgotten.into_iter().map(|group| id(group, GroupId::new));
    registry.forgotten = forgotten.collect::<Result<_, _>>()?;
    registry.touched = Default::default();
    Ok(registry)
}

pub(super) fn encode_node(registry: &Registry, node: NodeId, record: &NodeRecord) -> Bytes {
    bytes(&node_to_proto(registry, node, record))
}

pub(super) fn decode_node(registry: &mut Registry, row: Bytes) -> Result<NodeId, CodecError> {
    read_node(registry, proto::Node::decode(row)?)
}

fn node_to_proto(registry: &Registry, node: NodeId, record: &NodeRecord) -> proto::Node {
    let state = match record.state {
        NodeState::Member => proto::NodeState::Member,
        NodeState::Draining => proto::NodeState::Draining,
        NodeState::Leaving => proto::NodeState::Leaving,
        NodeState::Removed => proto::NodeState::Removed,
    };
    proto::Node {
        node: node.get(),
        address: record.address.clone(),
        data: record.data,
        state: state.into(),
        has_registered: record.has_registered,
        generation: record.generation,
        profile: registry.profiles.get(&node).map(layouts::profile_to_proto),
        given_up: registry.given_up.get(&node).cloned().unwrap_or_default(),
    }
}

fn read_node(registry: &mut Registry, raw: proto::Node) -> Result<NodeId, CodecError> {
    let state = match proto::NodeState::try_from(raw.state) {
        Ok(proto::NodeState::Member) => NodeState::Member,
        Ok(proto::NodeState::Draining) => NodeState::Draining,
        Ok(proto::NodeState::Leaving) => NodeState::Leaving,
        Ok(proto::NodeState::Removed) => NodeState::Removed,
        Ok(proto::NodeState::Unspecified) | Err(_) => {
            return Err(CodecError::Unknown { field: "node state", value: raw.state });
        }
    };
    let proto::Node { address, data, has_registered, generation, .. } = raw;
    let record = NodeRecord { address, data, state, has_registered, generation };
    let node = id(raw.node, NodeId::new)?;
    registry.nodes.insert(node, record);
    registry.given_up.extend((!raw.given_up.is_empty()).then_some((node, raw.given_up)));
    registry.profiles.extend(raw.profile.map(|raw| (node, layouts::profile_from_proto(raw))));
    Ok(node)
}

pub(super) fn encode_group(registry: &Registry, group: GroupId, record: &GroupRecord) -> Bytes {
    bytes(&group_to_proto(registry, group, record))
}

/// Adds the group of a row to `registry`.
pub(super) fn decode_group(registry: &mut Registry, row: Bytes) -> Result<GroupId, CodecError> {
    add_group(registry, proto::Group::decode(row)?)
}

fn group_to_proto(registry: &Registry, group: GroupId, record: &GroupRecord) -> proto::Group {
    let change = registry.changes.get(&group).map(|change| proto::OpenChange {
        before: Some(placement_to_proto(&change.before)),
        removal: change.removal.map_or(0, NodeId::get),
        is_forced: change.is_forced,
        layout: layouts::layout_to_proto(&change.layout),
        is_balancing: change.is_balancing,
    });
    let replicas = record.replicas.iter().map(|(id, r)| replica_to_proto(*id, r));
    proto::Group {
        group: group.get(),
        name: record.name.clone(),
        placement: Some(placement_to_proto(&record.placement)),
        first: record.first.iter().map(member_to_proto).collect(),
        replicas: replicas.collect(),
        is_removed: record.is_removed,
        is_settled: record.is_settled,
        generation: record.generation,
        change,
        layout: registry.layouts.get(&group).and_then(layouts::layout_to_proto),
        skips: registry.skipped(group).map(at_to_proto).collect(),
    }
}

fn add_group(registry: &mut Registry, raw: proto::Group) -> Result<GroupId, CodecError> {
    let group = id(raw.group, GroupId::new)?;
    let record = GroupRecord {
        name: raw.name,
        placement: placement_from_proto(raw.placement)?,
        first: raw.first.iter().map(member_from_proto).collect::<Result<_, _>>()?,
        replicas: raw.replicas.into_iter().map(replica_from_proto).collect::<Result<_, _>>()?,
        is_removed: raw.is_removed,
        is_settled: raw.is_settled,
        generation: raw.generation,
    };
    registry.set_group(group, Some(record));
    if let Some(proto::OpenChange { before, removal, is_forced, layout, is_balancing }) = raw.change
    {
        let removal = (removal != 0).then(|| NodeId::new(removal));
        let before = placement_from_proto(before)?;
        let layout = layouts::layout_from_proto(layout.unwrap_or_default())?;
        registry
            .changes
            .insert(group, OpenChange { before, removal, is_forced, layout, is_balancing });
    }
    if !raw.skips.is_empty() {
        registry.skips.insert(group, raw.skips.into_iter().map(at_from_proto).collect());
    }
    if let Some(layout) = raw.layout {
        registry.layouts.insert(group, layouts::layout_from_proto(layout)?);
    }
    Ok(group)
}

fn replica_to_proto(replica: ReplicaId, record: &ReplicaRecord) -> proto::Replica {
    let state = match record.state {
        ReplicaState::Wished => proto::ReplicaState::Wished,
        ReplicaState::Leaving => proto::ReplicaState::Leaving,
        ReplicaState::Retired => proto::ReplicaState::Retired,
    };
    proto::Replica {
        replica: replica.get(),
        node: record.node.get(),
        data: record.data,
        state: state.into(),
        donor: record.donor.map_or(0, NodeId::get),
    }
}

fn replica_from_proto(raw: proto::Replica) -> Result<(ReplicaId, ReplicaRecord), CodecError> {
    let state = match proto::ReplicaState::try_from(raw.state) {
        Ok(proto::ReplicaState::Wished) => ReplicaState::Wished,
        Ok(proto::ReplicaState::Leaving) => ReplicaState::Leaving,
        Ok(proto::ReplicaState::Retired) => ReplicaState::Retired,
        Ok(proto::ReplicaState::Unspecified) | Err(_) => {
            return Err(CodecError::Unknown { field: "replica state", value: raw.state });
        }
    };
    let donor = (raw.donor != 0).then(|| NodeId::new(raw.donor));
    let record = ReplicaRecord { node: id(raw.node, NodeId::new)?, data: raw.data, state, donor };
    Ok((id(raw.replica, ReplicaId::new)?, record))
}
