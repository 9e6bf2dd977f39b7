//! A node's answers to the [requests](super::transfer::Request) of backups and restores.
//!
//! Not here: what a restore finds and changes (`targets`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft_actors::control::maintenance::{
    Outcome, Refused, Unavailable, call, moment, positions,
};
use polyraft_actors::control::{registry_client, survey};
use polyraft_actors::node::node_parts::NodeParts;
use polyraft_core::cluster::cluster_version::WITH_BACKUPS;
use polyraft_core::cluster::reconciler::LAG_MAX;
use polyraft_core::cluster::registry::{
    Command, LayoutCommand, REGISTRY_GROUP, Restoration, codec,
};
use polyraft_core::cluster::topic::PartitionName;
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::maintenance::proto::call::Kind;
use polyraft_core::maintenance::proto::{
    KnownFile, OpenBackup, OpenPass, PassEnd, ReadBackup, Version, WriteRestore,
};

use super::manifest::REGISTRY_TITLE;
use super::targets::{begin, look};
use super::transfer::{
    Catalogue, Cluster, Moment, Opened, Pass, PassKind, Request, json, label, parsed,
};
use crate::node::Node;

/// For this long after a node's start, a registry that it has not read may only be late. Later a backup does without it.
const REGISTRY_WAIT: Duration = Duration::from_secs(10);

impl Cluster for Node {
    fn now_ms(&self) -> u64 {
        self.parts().clock.wall_ms()
    }

    async fn ask(&self, request: Request, body: Bytes) -> Outcome<Bytes> {
        self.check_in_service()?;
        let parts = self.parts();
        match request {
            Request::Catalogue => catalogue(self).await,
            Request::Open { group } => {
                let pass = Pass { unless: parsed(&body)?, ..Pass::default() };
                Ok(json(&open(parts, (None, group), pass).await?))
            }
            Request::Pass { backup, group } => {
                Ok(json(&open(parts, (Some(backup), group), parsed(&body)?).await?))
            }
            Request::Moment { backup, hold_ms } => {
                let moment::Found { entries, without_quorum, time_ms, held } =
                    moment::find(parts, backup, Duration::from_millis(hold_ms)).await;
                Ok(json(&Moment {
                    entries,
                    without_quorum,
                    time_ms,
                    held_ms: held.as_millis() as u64,
                }))
            }
            Request::Renew { backup } => {
                Ok(json(&moment::tell_all(parts, Kind::RenewBackup(backup)).await.len()))
            }
            Request::End { backup } => {
                Ok(json(&moment::tell_all(parts, Kind::EndBackup(backup)).await.len()))
            }
            Request::Read { node, ticket, offset } => {
                let read = Kind::ReadBackup(ReadBackup { ticket, offset });
                Ok(call(parts, NodeId::new(node), read).await?.part)
            }
            Request::Complete { began_ms } => note(parts, began_ms).await.map(|()| Bytes::new()),
            Request::Look => Ok(json(&look(parts, decoded(&body)?).await?.0)),
            Request::Begin { replaces, label: named } => match decoded(&body)? {
                it if label(it.name()) == named => Ok(json(&begin(parts, it, replaces).await?)),
                _ => Err(Refused("the path names another group than the body".into())),
            },
            Request::Finish => mark(parts, &body, LayoutCommand::EndRestore).await,
            Request::Forget => mark(parts, &body, LayoutCommand::ForgetRestore).await,
            Request::Write { node, group, replica, offset } => {
                let write = Kind::WriteRestore(WriteRestore { group, replica, offset, part: body });
                call(parts, NodeId::new(node), write).await.map(|_| Bytes::new())
            }
        }
    }
}

async fn catalogue(node: &Node) -> Outcome<Bytes> {
    let health = survey::survey(node.parts()).await;
    let lacks_registry = health.registry.is_none() && node.has_registry();
    if lacks_registry && node.parts().clock.now().since_start() < REGISTRY_WAIT {
        return Err(Unavailable(format!(
            "node {} has just started, and has not read the registry: try again in {REGISTRY_WAIT:?}, or ask another node",
            node.id()
        )));
    }
    let title = |id, name: &String| {
        health
            .registry
            .as_ref()
            .filter(|it| it.partition_of(id).is_some())
            .map_or(name.clone(), |it| it.title(id))
    };
    let groups = health.groups.iter().filter(|(id, _)| **id != REGISTRY_GROUP);
    let mut groups =
        Vec::from_iter(groups.map(|(id, it)| (id.get(), it.name.clone(), title(*id, &it.name))));
    let mut lost = health.lost_partitions();
    if lacks_registry {
        // Only the registry has the topics, and the names of the groups on other nodes.
        let is_unknown = |(id, name, _): &mut (u64, String, String)| {
            PartitionName::parse(name).is_some()
                || node.parts().directory.group(GroupId::new(*id)).is_none()
        };
        lost.push(REGISTRY_TITLE.to_owned());
        lost.extend(groups.extract_if(.., is_unknown).map(|(id, ..)| format!("id:{id}")));
    }
    let catalogue = Catalogue {
        cluster: node.cluster().to_owned(),
        cluster_version: node.cluster_version(),
        groups,
        lost,
        number: Some(node.parts().entropy.next_u64() >> 12),
    };
    let registry = health.registry.as_deref().map(codec::encode_registry).unwrap_or_default();
    Ok([&json(&catalogue)[..], b"\n", &registry].concat().into())
}

/// With a quorum any replica that keeps up will do, and this node's own saves the network. Without one, that with most applied.
async fn open(
    parts: &Arc<NodeParts>,
    (backup, group): (Option<u64>, u64),
    pass: Pass,
) -> Outcome<Opened> {
    if let Some(node) = pass.source.filter(|_| pass.kind != PassKind::Alone) {
        return open_at(parts, NodeId::new(node), (backup, group), &pass, false).await;
    }
    let (replicas, mut errors) = positions::of_group(parts, GroupId::new(group), false).await;
    let (confirms, mut order) = (replicas.is_quorum(|_| true), Vec::from_iter(replicas.serving()));
    let commit = order.iter().map(|(_, it)| it.commit).max().unwrap_or(0);
    order.sort_by_key(|(node, it)| {
        let lag = commit.saturating_sub(it.applied);
        let preferred = pass.source.map_or(parts.node, NodeId::new);
        let is_avoided = confirms && pass.avoided.contains(&node.get());
        (is_avoided, !confirms || lag > LAG_MAX || *node != preferred, lag)
    });
    let faults = replicas.0.iter().filter_map(|(node, it)| Some((node, it.fault.as_ref()?)));
    errors.extend(faults.map(|(node, why)| Unavailable(format!("node {node}: {why}"))));
    for (node, _) in order {
        match open_at(parts, node, (backup, group), &pass, confirms).await {
            Ok(opened) => return Ok(opened),
            Err(error) => errors.push(error),
        }
    }
    let registry = parts.registry_view().newest().unwrap_or_default();
    let is_seeded = registry.restored_from(GroupId::new(group)).1.is_some();
    Err(Unavailable(match Vec::from_iter(errors.iter().map(ToString::to_string)).join("; ") {
        reasons if reasons.is_empty() && is_seeded => "its restore is unfinished".to_owned(),
        reasons if reasons.is_empty() => "no node has a replica".to_owned(),
        reasons => reasons,
    }))
}

/// Without the number of a `backup`, the pass is a whole snapshot.
async fn open_at(
    parts: &Arc<NodeParts>,
    node: NodeId,
    (backup, group): (Option<u64>, u64),
    pass: &Pass,
    confirms: bool,
) -> Outcome<Opened> {
    let unless = pass.unless.map(|(index, term, time_ms)| Version { index, term, time_ms });
    let end = match pass.kind {
        PassKind::Changes => PassEnd::Anywhere,
        PassKind::Pinned => PassEnd::AtPin,
        PassKind::Alone if confirms => PassEnd::Confirmed,
        PassKind::Alone => PassEnd::Committed,
    };
    let is_first = pass.source != Some(node.get());
    let files = pass.files.iter().map(|&(file, stored, crc)| KnownFile { file, stored, crc });
    let kind = match backup {
        Some(backup) => Kind::OpenPass(OpenPass {
            backup,
            group,
            is_first,
            files: files.collect(),
            unless,
            end: end.into(),
        }),
        None => Kind::OpenBackup(OpenBackup { group, confirms, unless }),
    };
    let opened = call(parts, node, kind).await?.opened.unwrap_or_default();
    if opened.version.is_some_and(|it| it.index == 0) && pass.kind == PassKind::Alone {
        return Err(Unavailable(format!("node {node}: the group has never had a leader")));
    }
    Ok(Opened {
        node: node.get(),
        ticket: opened.ticket,
        written_ms: opened.version.unwrap_or_default().time_ms,
        is_confirmed: end == PassEnd::Confirmed,
        is_increment: backup.is_some() && !opened.is_whole,
        is_deferred: opened.ticket == 0 && opened.version != unless,
    })
}

/// A cluster without a registry, or of an earlier version, has no place for it.
async fn note(parts: &Arc<NodeParts>, began_ms: u64) -> Outcome<()> {
    if parts.cluster.map().version >= WITH_BACKUPS {
        let began_ms = began_ms.min(parts.clock.wall_ms());
        registry_client::insist(parts, Command::NoteBackup(began_ms)).await?;
    }
    Ok(())
}

/// Tells the registry a command about the groups in the `body`.
async fn mark(
    parts: &Arc<NodeParts>,
    body: &[u8],
    command: fn(BTreeSet<GroupId>) -> LayoutCommand,
) -> Outcome<Bytes> {
    let groups = parsed::<Vec<u64>>(body)?.into_iter().map(GroupId::new).collect();
    registry_client::insist(parts, command(groups).into()).await?;
    Ok(Bytes::new())
}

fn decoded(body: &[u8]) -> Outcome<Restoration> {
    match codec::decode_command(body) {
        Ok(Command::Restore(restoration)) => Ok(*restoration),
        _ => Err(Refused("the body describes no group of a backup".into())),
    }
}
