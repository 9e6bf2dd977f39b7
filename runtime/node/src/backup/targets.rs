//! A node's answers to the requests of restores: what has a group's name now, and the command that empties it.
//!
//! Promise: a restore deletes data only if it was told to, whatever its caller has checked before.

use std::collections::BTreeSet;
use std::sync::Arc;

use polyraft_actors::control::maintenance::{
    Outcome, Refused, Unavailable, call, is_connected, positions, undeleted,
};
use polyraft_actors::control::{checked_change, metadata_calls, registry_client, version_raise};
use polyraft_actors::node::node_parts::NodeParts;
use polyraft_core::cluster::cluster_version::{WITH_FILES, WITH_MOMENTS};
use polyraft_core::cluster::registry::{
    Command, OpenRestore, Refusal, Registry, RegistryError, Restoration, RestoreNodes, listed,
};
use polyraft_core::cluster::topic::Topic;
use polyraft_core::cluster::{balancer, planner};
use polyraft_core::entry::Member;
use polyraft_core::ids::{GroupId, NodeId};
use polyraft_core::maintenance::proto::call::Kind;
use polyraft_core::maintenance::survivors::Survivors;

use super::transfer::{Holds, Seed, Target};

const ADVICE: &str = "Start that node, or remove it as dead";

/// The target, and the restoration as the registry would get it now.
pub(super) async fn look(
    parts: &Arc<NodeParts>,
    restoration: Restoration,
) -> Outcome<(Target, Restoration)> {
    let registry = prepared(parts).await?;
    let restoration = restoration.replacing_topic(&registry);
    match registry.check_restoration(&restoration) {
        Err(soon @ Refusal::BeingDeleted(_)) => return Err(Unavailable(soon.to_string())),
        checked => checked.map_err(RegistryError::from)?,
    }
    let unfit = Unfit::of(&registry, &restoration);
    let (restoration, running) = fitted(parts, &registry, restoration, &unfit.nodes);
    let (mut target, open) =
        match (restoration.other_topic(&registry), registry.group_named(restoration.name())) {
            (Some(other), _) => {
                let mut all = Target { replaces_topic: true, ..Target::default() };
                // The first partition deletes the other topic, and so answers for all of it.
                let indexes = (0..other.partitions()).filter(|_| restoration.index() == Some(0));
                for group in indexes.filter_map(|index| registry.partition(other, index)) {
                    let (one, _) = of_group(parts, &registry, group, None).await?;
                    (all.holds, all.obstacle) =
                        (all.holds.max(one.holds), all.obstacle.or(one.obstacle));
                }
                (all, OpenRestore::default())
            }
            (None, Some(group)) => {
                of_group(parts, &registry, group, Some(restoration.source())).await?
            }
            (None, None) => Default::default(),
        };
    let down = restoration.awaits(&registry);
    let nowhere = || "no node can take it: see their disks and `limits.groups_max`".to_owned();
    let replaced = restoration.topic().filter(|_| target.holds > Holds::Nothing);
    target.obstacle = (unfit.leaves_none(&registry, &running))
        .or(target.obstacle)
        .or(replaced.and_then(|topic| unfit.leaves_too_few(&registry, topic)))
        .or(down.map(|node| format!("node {node} does not run. {ADVICE}")))
        .or(restoration.is_nowhere().then(nowhere));
    target.warning = (unfit.warning(&registry, restoration.kind()))
        .or_else(|| warning(&registry, &restoration, &running));
    Ok((target, restoration.noting(open)))
}

/// The registry, once it can take a restore.
async fn prepared(parts: &Arc<NodeParts>) -> Outcome<Arc<Registry>> {
    let registry = checked_change::current(parts).await?;
    if registry.version() < WITH_FILES {
        return Err(match version_raise::to_at_least(parts, &registry, WITH_FILES) {
            Ok(_) => Unavailable("the cluster version is being raised".into()),
            Err(held @ Refusal::VersionHeld(_)) => Refused(held.to_string()),
            Err(older) => Unavailable(older.to_string()),
        });
    }
    let starting = registry
        .joined_members()
        .find(|it| is_connected(parts, *it) && registry.labels(*it).is_none());
    starting.map_or(Ok(registry), |node| Err(Unavailable(format!("node {node} is still joining"))))
}

/// The members that cannot run a group once it is restored.
struct Unfit {
    nodes: BTreeSet<NodeId>,
    /// What they lack, after "a" or "no".
    machine: String,
}

impl Unfit {
    fn of(registry: &Registry, restoration: &Restoration) -> Self {
        let what = match restoration.kind() {
            "" => "groups without a topic".to_owned(),
            kind => format!("kind {kind:?}"),
        };
        let machine = match registry.version_after(restoration) {
            0 => format!("state machine for {what}"),
            version => format!("state machine for {what} in version {version} or later"),
        };
        Self { nodes: registry.nodes_unfit_to_restore(restoration), machine }
    }

    /// Why a group cannot be restored, if no member that runs has its state machine.
    fn leaves_none(&self, registry: &Registry, running: &BTreeSet<NodeId>) -> Option<String> {
        let Self { nodes, machine } = self;
        let lacks_all = !nodes.is_empty() && running.is_subset(nodes);
        lacks_all.then(|| match registry.joined_members().find(|node| !nodes.contains(node)) {
            None => format!("no node's program has a {machine}, which this backup needs"),
            Some(node) => {
                format!("node {node} does not run, and no other has a {machine}. {ADVICE}")
            }
        })
    }

    /// Why no data is deleted for a partition, if too few members have its state machine for a write.
    fn leaves_too_few(&self, registry: &Registry, topic: &Topic) -> Option<String> {
        let able = registry.joined_members().filter(|node| !self.nodes.contains(node)).count();
        let needed = topic.min_in_sync();
        (able < needed.into() && !self.nodes.is_empty()).then(|| {
            format!(
                "it would take no writes: they need {needed} nodes with a {}, and the cluster has {able}. Start a newer \
                 program on more nodes, or the older one on all",
                self.machine
            )
        })
    }

    fn warning(&self, registry: &Registry, kind: &str) -> Option<String> {
        let too_old = &self.nodes - &registry.nodes_without(kind);
        let who = match too_old.len() {
            0 => return None,
            1 => format!("node {} gets no replica until it has", listed(&too_old)),
            _ => format!("nodes {} get no replica until they have", listed(&too_old)),
        };
        Some(format!("{who} a {}, so groups may lack replicas or refuse writes", self.machine))
    }
}

/// With the members that run.
fn fitted(
    parts: &NodeParts,
    registry: &Registry,
    restoration: Restoration,
    unfit: &BTreeSet<NodeId>,
) -> (Restoration, BTreeSet<NodeId>) {
    let mut usages = metadata_calls::usages(parts);
    usages.retain(|node, _| is_connected(parts, *node));
    let full = usages.iter().filter(|(_, it)| it.disk.is_some_and(planner::is_too_full));
    let nodes = RestoreNodes {
        running: registry.joined_members().filter(|node| is_connected(parts, *node)).collect(),
        full: full.map(|(node, _)| *node).collect(),
    };
    let fitted = restoration.fitted(registry, &nodes, |rule, kept| {
        balancer::for_restore(registry, &usages, rule, kept, unfit)
    });
    (fitted, nodes.running)
}

fn warning(
    registry: &Registry,
    restoration: &Restoration,
    running: &BTreeSet<NodeId>,
) -> Option<String> {
    if let Some(topic) = restoration.oversized_topic(registry) {
        let (name, voters) = (topic.name(), topic.config().spread.voters);
        let refuses = usize::from(topic.min_in_sync()) > running.len();
        let effect = if refuses { "refuses writes" } else { "lacks replicas" };
        return Some(format!(
            "topic {name:?} asks for {voters} voters, and {effect} until you add nodes or alter it"
        ));
    }
    if let Some(saved) = restoration.topic()
        && let Some(now) = registry.topic_by_id(saved.id())
        && now.partitions() > saved.partitions()
    {
        let (name, first) = (now.name(), saved.partitions());
        return Some(format!(
            "the partitions of topic {name:?} from {first} on are newer than the backup, and keep their data"
        ));
    }
    let down = registry.joined_members().find(|node| !running.contains(node))?;
    Some(format!(
        "node {down} does not run, and has no vote in the restored groups: let it catch up before another node stops"
    ))
}

/// A group as far as its replicas answer, and the registry's note if it were restored now. `source` names the backup that is meant for it.
async fn of_group(
    parts: &Arc<NodeParts>,
    registry: &Registry,
    group: GroupId,
    source: Option<u64>,
) -> Outcome<(Target, OpenRestore)> {
    let (replicas, errors) = positions::of_group(parts, group, true).await;
    let mut down = positions::nodes_of(parts, group);
    down.retain(|node| !is_connected(parts, *node));
    let (restored, seed) = registry.restored_from(group);
    let is_unfinished = registry.open_restore(group).is_some_and(|(of, _)| Some(of) == source);
    let is_unfilled = replicas.0.is_empty()
        && seed.is_some_and(|it| !down.contains(&it.node) || !registry.has_directory(it.node));
    let given_up = down.iter().filter(|it| !registry.has_directory(**it));
    // Replicas on nodes that are down have no acknowledged write that a quorum lacks, and get none.
    let is_known = errors.len() <= given_up.count()
        || errors.len() <= down.len() && (is_unfilled || replicas.is_quorum(|_| true));
    let is_same = source == Some(restored);
    let is_filled = is_same && seed.is_none_or(|seed| serves_backup(&replicas, seed));
    let holds = match seed {
        _ if is_unfilled && is_known => Holds::Nothing,
        Some(_) if is_filled && !has_all_but(&replicas, registry, group, &down) => Holds::Copying,
        _ if is_filled => Holds::Restored,
        _ if replicas
            .0
            .values()
            .any(|it| it.fault.is_some() || it.version.is_some() && !it.is_empty) =>
        {
            Holds::Data
        }
        _ if replicas.0.values().all(|it| it.is_empty && it.applied == it.last) => Holds::Nothing,
        // Their last entries would never be applied.
        _ if !down.is_empty() && !replicas.is_quorum(|_| true) => Holds::Data,
        _ => return Err(Unavailable("its replicas are busy".into())),
    };
    let unknown = errors.first().filter(|_| !is_known).map(ToString::to_string);
    let open = next_note(registry, group, &replicas);
    down.retain(|node| registry.has_directory(*node));
    let awaited =
        if registry.version() >= WITH_MOMENTS { open.awaited(&down) } else { down.pop_first() };
    let undeletable = awaited.map(|node| format!("node {node} does not run"));
    let target = Target {
        holds,
        is_faulted: replicas.0.values().any(|it| it.fault.is_some()),
        obstacle: unknown.or(undeletable).map(|why| format!("{why}. {ADVICE}")),
        undeleted: undeleted(parts, registry, group).map(NodeId::get),
        group: (registry.version() >= WITH_MOMENTS).then_some(group.get()),
        is_unfinished,
        ..Target::default()
    };
    Ok((target, open))
}

/// Whether the `seed` has its backup, or has passed it on to a quorum. Replicas of the earlier state have lower ids.
fn serves_backup(replicas: &Survivors, seed: Member) -> bool {
    let is_new = |node| {
        replicas
            .0
            .get(&node)
            .is_some_and(|it| it.replica >= seed.replica.get() && it.fault.is_none())
    };
    is_new(seed.node) || replicas.is_quorum(is_new)
}

/// A group that was emptied before keeps its note: no replica is left that could name the earlier voters.
fn next_note(registry: &Registry, group: GroupId, replicas: &Survivors) -> OpenRestore {
    let mut sets: Vec<BTreeSet<NodeId>> = replicas
        .voter_sets()
        .map(|set| set.iter().map(|it| NodeId::new(it.node)).collect())
        .collect();
    if let Some((_, open)) = registry.open_restore(group).filter(|_| sets.is_empty()) {
        return open.clone();
    }
    sets.extend(registry.assignment(group).map(|it| it.voters));
    OpenRestore::after(&sets)
}

/// Whether a group has several voters, and lacks only replicas on nodes that are `down`. It is settled when those return.
fn has_all_but(
    replicas: &Survivors,
    registry: &Registry,
    group: GroupId,
    down: &BTreeSet<NodeId>,
) -> bool {
    let nodes = registry.assignment(group).unwrap_or_default().nodes();
    !nodes.is_disjoint(down)
        && nodes.difference(down).all(|node| replicas.0.contains_key(node))
        && replicas.voter_sets().all(|voters| voters.len() > 1)
}

pub(super) async fn begin(
    parts: &Arc<NodeParts>,
    restoration: Restoration,
    replaces: bool,
) -> Outcome<Seed> {
    let registry = checked_change::current(parts).await?;
    let existing = registry.group_named(restoration.name());
    if let Some((group, seed)) = existing.and_then(|it| Some((it, registry.restored_from(it).1?)))
        && registry.has_directory(seed.node)
    {
        // Else it might be installed, and take writes, right after it was seen to be empty.
        call(parts, seed.node, Kind::CancelRestore(group.get())).await?;
    }
    drop(registry);
    let (Target { holds, obstacle, replaces_topic, .. }, fitted) = look(parts, restoration).await?;
    let had_data = holds > Holds::Nothing;
    if had_data && !replaces {
        return Err(Refused("it holds data, which only a replacement may overwrite".into()));
    }
    if replaces_topic && fitted.index() != Some(0) {
        return Err(RegistryError::from(Refusal::OtherTopic).into());
    }
    obstacle.map_or(Ok(()), |why| Err(Unavailable(why)))?;
    let name = fitted.title();
    let accepted = registry_client::insist(parts, Command::Restore(Box::new(fitted))).await?;
    let group = accepted.group.unwrap_or_default();
    tracing::warn!(%group, name, had_data, replaces_topic, "a group is being restored");
    let seed = checked_change::current(parts).await?.restored_from(group).1;
    let seed = seed.ok_or_else(|| Refused("it was changed by somebody else meanwhile".into()))?;
    Ok(Seed { node: seed.node.get(), group: group.get(), replica: seed.replica.get() })
}
