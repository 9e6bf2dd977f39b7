//! A node's answers to the [requests](super::transfer::Request) of backups and restores.
//!
//! Promise: a restore deletes data only if it was told to, whatever its caller has checked before.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use polyraft_actors::control::maintenance::{
    Outcome, Refused, Unavailable, call, is_connected, positions,
};
use polyraft_actors::control::{checked_change, registry_client, survey, version_raise};
use polyraft_actors::node::node_parts::NodeParts;
use polyraft_core::cluster::cluster_version::{WITH_BACKUPS, WITH_FILES};
use polyraft_core::cluster::reconciler::LAG_MAX;
use polyraft_core::cluster::registry::{
    Command, REGISTRY_GROUP, Refusal, Registry, RegistryError, Restoration, codec,
};
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::maintenance::proto::call::Kind;
use polyraft_core::maintenance::proto::{OpenBackup, ReadBackup, Version, WriteRestore};

use super::transfer::{
    Catalogue, Cluster, Holds, Opened, Request, Seed, Target, json, label, parsed,
};
use crate::node::Node;

impl Cluster for Node {
    async fn ask(&self, request: Request, body: Bytes) -> Outcome<Bytes> {
        self.check_in_service()?;
        let parts = self.parts();
        match request {
            Request::Catalogue => catalogue(self).await,
            Request::Open { group } => Ok(json(&open(parts, group, parsed(&body)?).await?)),
            Request::Read { node, ticket, offset } => {
                let read = Kind::ReadBackup(ReadBackup { ticket, offset });
                Ok(call(parts, NodeId::new(node), read).await?.part)
            }
            Request::Complete { began_ms } => note(parts, began_ms).await.map(|()| Bytes::new()),
            Request::Look => Ok(json(&look(parts, &decoded(&body)?).await?.0)),
            Request::Begin { replaces, label: named } => match decoded(&body)? {
                it if label(it.name()) == named => Ok(json(&begin(parts, it, replaces).await?)),
                _ => Err(Refused("the path names another group than the body".into())),
            },
            Request::Write { node, group, replica, offset } => {
                let write = Kind::WriteRestore(WriteRestore { group, replica, offset, part: body });
                call(parts, NodeId::new(node), write).await.map(|_| Bytes::new())
            }
        }
    }
}

async fn catalogue(node: &Node) -> Outcome<Bytes> {
    let health = survey::survey(node.parts()).await;
    if health.registry.is_none() && node.has_registry() {
        return Err(Unavailable(format!(
            "node {} has not read the registry: ask another node",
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
    let groups = groups.map(|(id, it)| (id.get(), it.name.clone(), title(*id, &it.name))).collect();
    let catalogue = Catalogue {
        cluster: node.cluster().to_owned(),
        cluster_version: node.cluster_version(),
        groups,
    };
    let registry = health.registry.as_deref().map(codec::encode_registry).unwrap_or_default();
    Ok([&json(&catalogue)[..], b"\n", &registry].concat().into())
}

/// With a quorum any replica that keeps up will do, and this node's own saves the network. Without one, that with most applied.
async fn open(
    parts: &Arc<NodeParts>,
    group: u64,
    unless: Option<(u64, u64, u64)>,
) -> Outcome<Opened> {
    let (replicas, mut errors) = positions::of_group(parts, GroupId::new(group), false).await;
    let (confirms, mut order) = (replicas.is_quorum(|_| true), Vec::from_iter(replicas.serving()));
    let commit = order.iter().map(|(_, it)| it.commit).max().unwrap_or(0);
    order.sort_by_key(|(node, it)| {
        let lag = commit.saturating_sub(it.applied);
        (!confirms || lag > LAG_MAX || *node != parts.node, lag)
    });
    let faults = replicas.0.iter().filter_map(|(node, it)| Some((node, it.fault.as_ref()?)));
    errors.extend(faults.map(|(node, why)| Unavailable(format!("node {node}: {why}"))));
    let unless = unless.map(|(index, term, time_ms)| Version { index, term, time_ms });
    for (node, _) in order {
        match call(parts, node, Kind::OpenBackup(OpenBackup { group, confirms, unless })).await {
            Ok(answer) => {
                let opened = answer.opened.unwrap_or_default();
                let (ticket, written_ms) =
                    (opened.ticket, opened.version.unwrap_or_default().time_ms);
                return Ok(Opened { node: node.get(), ticket, written_ms, is_confirmed: confirms });
            }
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

/// A cluster without a registry, or of an earlier version, has no place for it.
async fn note(parts: &Arc<NodeParts>, began_ms: u64) -> Outcome<()> {
    if parts.cluster.map().version >= WITH_BACKUPS {
        let began_ms = began_ms.min(parts.clock.wall_ms());
        registry_client::insist(parts, Command::NoteBackup(began_ms)).await?;
    }
    Ok(())
}

fn decoded(body: &[u8]) -> Outcome<Restoration> {
    match codec::decode_command(body) {
        Ok(Command::Restore(restoration)) => Ok(*restoration),
        _ => Err(Refused("the body describes no group of a backup".into())),
    }
}

async fn look(
    parts: &Arc<NodeParts>,
    restoration: &Restoration,
) -> Outcome<(Target, Arc<Registry>)> {
    let registry = checked_change::current(parts).await?;
    if registry.version() < WITH_FILES {
        return Err(match version_raise::to_at_least(parts, &registry, WITH_FILES) {
            Ok(_) => Unavailable("the cluster version is being raised".into()),
            Err(held @ Refusal::VersionHeld(_)) => Refused(held.to_string()),
            Err(older) => Unavailable(older.to_string()),
        });
    }
    registry.check_restoration(restoration).map_err(RegistryError::from)?;
    let advice = "Start that node, or remove it as dead";
    let down = restoration.awaits(&registry, &running(parts, &registry));
    let down = down.map(|node| format!("node {node} does not run. {advice}"));
    let warning = restoration.oversized_topic(&registry).map(|topic| {
        let (name, voters) = (topic.name(), topic.config().spread.voters);
        format!("topic {name:?} asks for {voters} voters, and may refuse writes until you add nodes or alter it")
    });
    let Some(group) = registry.group_named(restoration.name()) else {
        return Ok((Target { holds: Holds::Absent, obstacle: down, warning }, registry));
    };
    let (replicas, errors) = positions::of_group(parts, group, true).await;
    let (source, seed) = registry.restored_from(group);
    let seeded =
        seed.map(|seed| replicas.0.get(&seed.node).filter(|it| it.replica == seed.replica.get()));
    let is_same = source == restoration.source();
    let holds = match seeded {
        Some(None) if errors.is_empty() => Holds::Nothing,
        Some(Some(seed)) if is_same && seed.fault.is_some() => Holds::Data,
        Some(Some(_)) if is_same => Holds::Copying,
        None if is_same => Holds::Restored,
        _ if replicas
            .0
            .values()
            .any(|it| it.fault.is_some() || it.version.is_some() && !it.is_empty) =>
        {
            Holds::Data
        }
        _ if replicas.0.values().all(|it| it.is_empty && it.applied == it.last) => Holds::Nothing,
        _ => return Err(Unavailable("its replicas are busy".into())),
    };
    let obstacle = errors.first().map(|error| format!("{error}. {advice}")).or(down);
    Ok((Target { holds, obstacle, warning }, registry))
}

fn running(parts: &NodeParts, registry: &Registry) -> BTreeSet<NodeId> {
    registry.nodes().keys().copied().filter(|it| is_connected(parts, *it)).collect()
}

async fn begin(parts: &Arc<NodeParts>, restoration: Restoration, replaces: bool) -> Outcome<Seed> {
    let registry = checked_change::current(parts).await?;
    let existing = registry.group_named(restoration.name());
    if let Some((group, seed)) = existing.and_then(|it| Some((it, registry.restored_from(it).1?))) {
        // Else it might be installed, and take writes, right after it was seen to be empty.
        call(parts, seed.node, Kind::CancelRestore(group.get())).await?;
    }
    drop(registry);
    let (Target { holds, obstacle, .. }, registry) = look(parts, &restoration).await?;
    if !replaces && !matches!(holds, Holds::Absent | Holds::Nothing) {
        return Err(Refused("it holds data, which only a replacement may overwrite".into()));
    }
    obstacle.map_or(Ok(()), |why| Err(Unavailable(why)))?;
    let running = running(parts, &registry);
    let (name, command) = (restoration.name().to_owned(), restoration.fitted(&registry, running));
    drop(registry);
    let accepted = registry_client::insist(parts, Command::Restore(Box::new(command))).await?;
    let group = accepted.group.unwrap_or_default();
    tracing::warn!(%group, name, had_data = holds != Holds::Absent && holds != Holds::Nothing, "a group is being restored");
    let seed = checked_change::current(parts).await?.restored_from(group).1;
    let seed = seed.ok_or_else(|| Refused("it was changed by somebody else meanwhile".into()))?;
    Ok(Seed { node: seed.node.get(), group: group.get(), replica: seed.replica.get() })
}
