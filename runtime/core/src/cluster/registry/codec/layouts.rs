//! The bytes of what cluster version 6 adds to the registry: topics, layouts and nodes' profiles.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

use super::{CodecError, bytes, id, nodes, proto, raw_nodes};
use crate::cluster::placement::{Assignment, Domain, NodeLabels, Spread};
use crate::cluster::registry::{
    Layout, LayoutCommand, NodeProfile, OpenRestore, Removal, Rule, TopicUpdate,
};
use crate::cluster::topic::{Topic, TopicConfig, TopicId};
use crate::ids::{GroupId, NodeId, ReplicaId};

fn count(raw: u32) -> Result<u8, CodecError> {
    u8::try_from(raw).map_err(|_| CodecError::Unknown { field: "count", value: raw as i32 })
}

fn some_node(raw: u64) -> Option<NodeId> {
    (raw != 0).then(|| NodeId::new(raw))
}

fn spread_to_proto(spread: &Spread) -> proto::Spread {
    let counts = |counts: &BTreeMap<String, u8>| {
        let pairs = counts.clone().into_iter();
        pairs.map(|(name, count)| proto::InDatacenter { name, count: count.into() }).collect()
    };
    proto::Spread {
        voters: spread.voters.into(),
        voters_in: counts(&spread.voters_in),
        learners_in: counts(&spread.learners_in),
        distinct: spread.distinct.map(|domain| domain as u32),
        leader_in: spread.leader_in.clone(),
    }
}

fn spread_from_proto(raw: Option<proto::Spread>) -> Result<Spread, CodecError> {
    let raw = raw.ok_or(CodecError::Missing("spread"))?;
    let counts = |raw: Vec<proto::InDatacenter>| -> Result<_, CodecError> {
        raw.into_iter().map(|it| Ok((it.name, count(it.count)?))).collect()
    };
    let domain = |raw: u32| {
        Domain::ALL
            .get(raw as usize)
            .copied()
            .ok_or(CodecError::Unknown { field: "domain", value: raw as i32 })
    };
    Ok(Spread {
        voters: count(raw.voters)?,
        voters_in: counts(raw.voters_in)?,
        learners_in: counts(raw.learners_in)?,
        distinct: raw.distinct.map(domain).transpose()?,
        leader_in: raw.leader_in,
    })
}

fn assignment_to_proto(assignment: &Assignment, is_pinned: bool) -> proto::Assignment {
    let (voters, learners) = (raw_nodes(&assignment.voters), raw_nodes(&assignment.learners));
    proto::Assignment {
        voters,
        learners,
        leader: assignment.leader.map_or(0, NodeId::get),
        is_pinned,
    }
}

fn assignment_from_proto(raw: proto::Assignment) -> Result<(Assignment, bool), CodecError> {
    let (voters, learners) = (nodes(raw.voters)?, nodes(raw.learners)?);
    Ok((Assignment { voters, learners, leader: some_node(raw.leader) }, raw.is_pinned))
}

/// The default has no bytes, so that earlier rows keep theirs.
pub(super) fn layout_to_proto(layout: &Layout) -> Option<proto::Layout> {
    (*layout != Layout::default()).then(|| proto::Layout {
        follows_topic: layout.rule == Rule::Topic,
        spread: if let Rule::Own(spread) = &layout.rule {
            Some(spread_to_proto(spread))
        } else {
            None
        },
        learners: raw_nodes(&layout.learners),
        first_new_learner: layout.first_new_learner.get(),
        leader: layout.leader.map_or(0, NodeId::get),
        is_leader_pinned: layout.is_leader_pinned,
        source: layout.source,
        is_own_source: layout.is_own_source,
        seed: layout.seed.get(),
        voters_asked: layout.voters_asked.into(),
        is_disputed: layout.is_disputed,
        required_version: layout.required_version,
        kinds: layout.kind_versions.keys().cloned().collect(),
        kind_versions: layout.kind_versions.values().copied().collect(),
        open_restore: layout.open_restore.as_ref().map(|it| proto::OpenRestore {
            earlier_voters: raw_nodes(&it.earlier_voters),
            earlier_quorum: it.earlier_quorum.into(),
        }),
    })
}

pub(super) fn layout_from_proto(raw: proto::Layout) -> Result<Layout, CodecError> {
    Ok(Layout {
        rule: match raw.spread {
            None if raw.follows_topic => Rule::Topic,
            None => Rule::Pinned,
            spread => Rule::Own(Box::new(spread_from_proto(spread)?)),
        },
        learners: nodes(raw.learners)?,
        first_new_learner: ReplicaId::new(raw.first_new_learner),
        leader: some_node(raw.leader),
        is_leader_pinned: raw.is_leader_pinned,
        source: raw.source,
        is_own_source: raw.is_own_source,
        seed: ReplicaId::new(raw.seed),
        voters_asked: count(raw.voters_asked)?,
        is_disputed: raw.is_disputed,
        required_version: raw.required_version,
        kind_versions: raw.kinds.into_iter().zip(raw.kind_versions).collect(),
        open_restore: raw.open_restore.map(open_restore_from_proto).transpose()?.map(Box::new),
    })
}

fn open_restore_from_proto(raw: proto::OpenRestore) -> Result<OpenRestore, CodecError> {
    Ok(OpenRestore {
        earlier_voters: nodes(raw.earlier_voters)?,
        earlier_quorum: count(raw.earlier_quorum)?,
    })
}

pub(super) fn profile_to_proto(profile: &NodeProfile) -> proto::Profile {
    let NodeLabels { region, datacenter, zone, rack, weight } = profile.labels.clone();
    let (kinds, machine_versions) = profile.machines.clone().into_iter().unzip();
    let replicas_max = profile.replicas_max;
    proto::Profile { region, datacenter, zone, rack, weight, replicas_max, kinds, machine_versions }
}

pub(super) fn profile_from_proto(raw: proto::Profile) -> NodeProfile {
    let proto::Profile { region, datacenter, zone, rack, weight, replicas_max, .. } = raw;
    let labels = NodeLabels { region, datacenter, zone, rack, weight };
    let machines = raw.kinds.into_iter().zip(raw.machine_versions).collect();
    NodeProfile { labels, replicas_max, machines }
}

pub(super) fn topic_id_to_proto(id: TopicId) -> Bytes {
    Bytes::copy_from_slice(&id.get().to_be_bytes())
}

pub(super) fn topic_id_from_proto(raw: &[u8]) -> Result<TopicId, CodecError> {
    let raw = raw.try_into().map_err(|_| CodecError::Missing("topic id"))?;
    Ok(TopicId::new(u128::from_be_bytes(raw)))
}

pub(super) fn topic_to_proto(topic: &Topic) -> proto::Topic {
    let Topic { id, name, kind, epoch, partitions, config, request, restored_at } = topic.clone();
    proto::Topic {
        id: topic_id_to_proto(id),
        name,
        kind,
        epoch,
        partitions,
        spread: Some(spread_to_proto(&config.spread)),
        min_in_sync: config.min_in_sync.map(u32::from),
        settings: config
            .settings
            .into_iter()
            .map(|(key, value)| proto::Setting { key, value })
            .collect(),
        metadata: config.metadata,
        voters_max: config.voters_max.map(u32::from),
        repairs_pinned: config.repairs_pinned,
        request,
        restored_at,
    }
}

pub(super) fn topic_from_proto(raw: proto::Topic) -> Result<Topic, CodecError> {
    let config = TopicConfig {
        spread: spread_from_proto(raw.spread)?,
        min_in_sync: raw.min_in_sync.map(count).transpose()?,
        settings: raw.settings.into_iter().map(|it| (it.key, it.value)).collect(),
        voters_max: raw.voters_max.map(count).transpose()?,
        repairs_pinned: raw.repairs_pinned,
        // A slice would keep the whole frame in memory.
        metadata: Bytes::copy_from_slice(&raw.metadata),
    };
    let proto::Topic { id, name, kind, epoch, partitions, request, restored_at, .. } = raw;
    let id = topic_id_from_proto(&id)?;
    Ok(Topic { id, name, kind, epoch, partitions, config, request, restored_at })
}

pub(crate) fn encode_topic(topic: &Topic) -> Bytes {
    bytes(&topic_to_proto(topic))
}

pub(crate) fn decode_topic(row: Bytes) -> Result<Topic, CodecError> {
    topic_from_proto(proto::Topic::decode(row)?)
}

pub(super) fn update_to_proto(update: &TopicUpdate) -> proto::TopicUpdate {
    let added = update.added.iter().map(|(it, is_pinned)| assignment_to_proto(it, *is_pinned));
    proto::TopicUpdate {
        topic: Some(topic_to_proto(&update.topic)),
        added: added.collect(),
        seen: update.seen,
    }
}

pub(super) fn update_from_proto(raw: proto::TopicUpdate) -> Result<TopicUpdate, CodecError> {
    Ok(TopicUpdate {
        seen: raw.seen,
        topic: topic_from_proto(raw.topic.ok_or(CodecError::Missing("topic"))?)?,
        added: raw.added.into_iter().map(assignment_from_proto).collect::<Result<_, _>>()?,
    })
}

fn removal_to_proto(removal: &Removal) -> proto::Removal {
    proto::Removal {
        is_dead: removal.is_dead,
        is_forced: removal.is_forced,
        running: raw_nodes(&removal.running),
        groups: removal.planned.keys().map(|group| group.get()).collect(),
        assignments: removal.planned.values().map(|it| assignment_to_proto(it, false)).collect(),
    }
}

fn removal_from_proto(node: NodeId, raw: proto::Removal) -> Result<Removal, CodecError> {
    let proto::Removal { is_dead, is_forced, running, groups, assignments } = raw;
    let one = |(group, to)| Ok((id(group, GroupId::new)?, assignment_from_proto(to)?.0));
    let planned =
        groups.into_iter().zip(assignments).map(one).collect::<Result<_, CodecError>>()?;
    Ok(Removal { node, is_dead, is_forced, running: nodes(running)?, planned })
}

pub(super) fn command_to_proto(command: &LayoutCommand) -> proto::ChangeLayout {
    use proto::change_layout::Kind;
    let mut raw = proto::ChangeLayout::default();
    let kind = match command {
        LayoutCommand::SetProfile(node, profile) => {
            (raw.node, raw.profile) = (node.get(), Some(profile_to_proto(profile)));
            Kind::SetProfile
        }
        LayoutCommand::AddGroup(name, spread, to) => {
            (raw.name, raw.spread) = (name.clone(), Some(spread_to_proto(spread)));
            raw.assignment = Some(assignment_to_proto(to, false));
            Kind::AddGroup
        }
        LayoutCommand::SetSpread(group, spread) => {
            (raw.group, raw.spread) = (group.get(), Some(spread_to_proto(spread)));
            Kind::SetSpread
        }
        LayoutCommand::SetLeader(group, leader) => {
            (raw.group, raw.node) = (group.get(), leader.map_or(0, NodeId::get));
            Kind::SetLeader
        }
        LayoutCommand::Move(group, generation, to) => {
            (raw.group, raw.generation) = (group.get(), *generation);
            raw.assignment = Some(assignment_to_proto(to, false));
            Kind::Move
        }
        LayoutCommand::Abandon(group, generation) => {
            (raw.group, raw.generation) = (group.get(), *generation);
            Kind::Abandon
        }
        LayoutCommand::RemoveNode(removal) => {
            (raw.node, raw.removal) = (removal.node.get(), Some(removal_to_proto(removal)));
            Kind::RemoveNode
        }
        LayoutCommand::EndRestore(groups) => {
            raw.groups = groups.iter().map(|group| group.get()).collect();
            Kind::EndRestore
        }
        LayoutCommand::ForgetRestore(groups) => {
            raw.groups = groups.iter().map(|group| group.get()).collect();
            Kind::ForgetRestore
        }
        LayoutCommand::SetDisputed(group, is_disputed) => {
            raw.group = group.get();
            if *is_disputed { Kind::Dispute } else { Kind::EndDispute }
        }
        LayoutCommand::RequireVersion(group, version) => {
            (raw.group, raw.version) = (group.get(), *version);
            Kind::RequireVersion
        }
        LayoutCommand::Resume => Kind::Resume,
        LayoutCommand::Pause => Kind::Pause,
        LayoutCommand::Cancel => Kind::Cancel,
    };
    proto::ChangeLayout { kind: kind.into(), ..raw }
}

pub(super) fn command_from_proto(raw: proto::ChangeLayout) -> Result<LayoutCommand, CodecError> {
    use proto::change_layout::Kind;
    let (kind, group, spread) =
        (raw.kind(), id(raw.group, GroupId::new), spread_from_proto(raw.spread));
    let to = assignment_from_proto(raw.assignment.unwrap_or_default())?.0;
    let groups: Result<_, _> =
        raw.groups.into_iter().map(|group| id(group, GroupId::new)).collect();
    Ok(match kind {
        Kind::SetProfile => {
            let profile = raw.profile.ok_or(CodecError::Missing("profile"))?;
            LayoutCommand::SetProfile(id(raw.node, NodeId::new)?, profile_from_proto(profile))
        }
        Kind::AddGroup => LayoutCommand::AddGroup(raw.name, spread?, to),
        Kind::SetSpread => LayoutCommand::SetSpread(group?, spread?),
        Kind::SetLeader => LayoutCommand::SetLeader(group?, some_node(raw.node)),
        Kind::Move => LayoutCommand::Move(group?, raw.generation, to),
        Kind::Abandon => LayoutCommand::Abandon(group?, raw.generation),
        Kind::RemoveNode => {
            let removal = raw.removal.ok_or(CodecError::Missing("removal"))?;
            LayoutCommand::RemoveNode(removal_from_proto(id(raw.node, NodeId::new)?, removal)?)
        }
        Kind::EndRestore => LayoutCommand::EndRestore(groups?),
        Kind::ForgetRestore => LayoutCommand::ForgetRestore(groups?),
        Kind::Dispute => LayoutCommand::SetDisputed(group?, true),
        Kind::EndDispute => LayoutCommand::SetDisputed(group?, false),
        Kind::RequireVersion => LayoutCommand::RequireVersion(group?, raw.version),
        Kind::Resume => LayoutCommand::Resume,
        Kind::Pause => LayoutCommand::Pause,
        Kind::Cancel => LayoutCommand::Cancel,
        Kind::Unspecified => {
            return Err(CodecError::Unknown { field: "layout command", value: raw.kind });
        }
    })
}
