//! Applying a plan of a recovery.
//!
//! ```text
//! the facts are as planned → every survivor refuses the dead → the registry → the groups → the reconcilers add replicas
//! ```
//!
//! No step keeps a record: a repetition finds by the facts what is left to do.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use polyraft_actors::control::maintenance::positions::ask_all;
use polyraft_actors::control::maintenance::{Outcome, Refused, Unavailable, call, retried};
use polyraft_actors::control::{checked_change, machine_calls, registry_client};
use polyraft_actors::node::node_parts::NodeParts;
use polyraft_core::cluster::registry::{
    Command, REGISTRY_GROUP, Recovery, Refusal, Registry, RegistryError, StoredGroup, codec,
};
use polyraft_core::entry::Member;
use polyraft_core::ids::{GroupId, NodeId, ReplicaId};
use polyraft_core::maintenance::proto::call::Kind;
use polyraft_core::maintenance::proto::{Directory, GiveUp, Recover};

use super::facts::{Facts, highest, nothing_to_recover};
use super::verdicts::Verdicts;
use super::{Fate, GroupRecovery, RecoveryPlan, Survivor};
use crate::backup::transfer::each;
use crate::node::Node;

/// How long one step is repeated.
const RETRY_MAX: Duration = Duration::from_secs(60);
/// Groups that are recovered at once.
const AT_ONCE: usize = 64;

pub(super) async fn apply(node: &Node, plan: &RecoveryPlan) -> Outcome<RecoveryPlan> {
    if plan.cluster != node.cluster() {
        return Err(Refused(format!(
            "this plan is for cluster {:?}, not {:?}",
            plan.cluster,
            node.cluster()
        )));
    }
    let mut verdicts = Verdicts::of(plan);
    let (facts, left) = left_of(node, plan, &mut verdicts).await?;
    let directories = directories(&facts);
    let given_up = node.parts().register.given_up();
    let has_begun = directories.iter().all(|it| it.1 == 0 || given_up.contains(it));
    if left.groups.is_empty() && !has_begun {
        return Err(nothing_to_recover());
    }
    tracing::warn!(dead = ?facts.dead.keys(), groups = left.groups.len(), "a recovery begins");
    let directories =
        directories.iter().map(|(id, data)| Directory { node: id.get(), data: *data }).collect();
    let alive = facts.alive.keys().copied().collect();
    let give_up = Kind::GiveUp(GiveUp { directories, keeps_topics: true });
    let refusing = ask_all(node.parts(), &alive, give_up, |_| Some(())).await;
    refusing.into_values().collect::<Outcome<()>>()?;

    // From here on no log of these groups grows.
    let (facts, left) = left_of(node, plan, &mut verdicts).await?;
    recover_registry(node, &facts, &left).await?;
    let registry = record_versions(node, &left).await?;
    let groups = left.groups.iter().filter(|it| it.group != REGISTRY_GROUP.get());
    let steps = groups.filter_map(|GroupRecovery { group, title, fate }| {
        let Fate::Recovered(survivor) = fate else { return None };
        let replicas = &facts.groups[&GroupId::new(*group)].0;
        let faulted = Vec::from_iter(
            survivor.deleted_on.iter().map(|id| replicas[&NodeId::new(*id)].replica),
        );
        let read = left.required_versions.get(group).copied().unwrap_or(0);
        let required_version = registry.version_after_recovery(GroupId::new(*group), read);
        let recover = Recover { required_version, ..recover_from(*group, survivor) };
        Some((title.clone(), survivor.node, recover, faulted))
    });
    let recovered = each(Vec::from_iter(steps), AT_ONCE, |(title, survivor, recover, faulted)| {
        let node = node.clone();
        async move {
            recover_group(&node, survivor, recover, faulted)
                .await
                .map_err(|it| it.about(format_args!("{title:?}")))
        }
    });
    recovered.await?;
    tracing::warn!(groups = left.groups.len(), "the recovery is done");
    Ok(left)
}

/// The facts, and what they leave of `plan`.
async fn left_of(
    node: &Node,
    plan: &RecoveryPlan,
    verdicts: &mut Verdicts,
) -> Outcome<(Facts, RecoveryPlan)> {
    let facts = retried(RETRY_MAX, || Facts::gather(node, plan.dead.clone(), true)).await?;
    // A group that was lost is gone by now.
    let is_lost =
        |name: &String| plan.groups.iter().any(|it| it.title == *name && it.fate == Fate::Lost);
    let is_there =
        |name: &String| !is_lost(name) || facts.groups.keys().any(|it| facts.name(*it) == *name);
    let only: Vec<_> = plan.only.iter().filter(|name| is_there(name)).cloned().collect();
    let (facts, mut left) = verdicts.plan(node, facts, &only).await?;
    left.groups.retain(|_| only.len() == plan.only.len() || !only.is_empty());
    // Once the registry is recovered, the nodes' copies of it may have less than they had for the plan.
    left.required_versions =
        highest(left.required_versions.into_iter().chain(plan.required_versions.clone()));
    if left.known_revision.is_some_and(|now| Some(now) < plan.known_revision) {
        let why =
            "nodes were restarted, and have forgotten changes of the registry: make a new plan";
        return Err(Refused(why.into()));
    }
    let planned: BTreeMap<_, _> = plan.groups.iter().map(|it| (it.group, &it.fate)).collect();
    let has_changed = |now: &&GroupRecovery| match (planned.get(&now.group), &now.fate) {
        (Some(Fate::Recovered(then)), Fate::Recovered(now)) => {
            let deletes_more = now.deleted_on.iter().any(|node| !then.deleted_on.contains(node));
            let had_quorum = now.commit > then.last;
            let has_less = (now.last_term, now.last) < (then.last_term, then.last);
            let is_worse = now.damage.is_some() && then.damage.is_none();
            has_less || had_quorum || deletes_more || is_worse
        }
        (Some(Fate::Lost), Fate::Lost) | (Some(_), Fate::Faulted(_)) => false,
        _ => true,
    };
    match left.groups.iter().find(has_changed) {
        Some(it) => {
            Err(Refused(format!("{:?} is not as the plan says: make a new plan", it.title)))
        }
        None => Ok((facts, left)),
    }
}

/// With 0 for a node whose directory nobody knows.
fn directories(facts: &Facts) -> BTreeSet<(NodeId, u64)> {
    let of = |(id, all): (&u64, &BTreeSet<u64>)| {
        Vec::from_iter(
            all.iter()
                .copied()
                .chain(all.is_empty().then_some(0))
                .map(|data| (NodeId::new(*id), data)),
        )
    };
    facts.dead.iter().flat_map(of).collect()
}

async fn recover_registry(node: &Node, facts: &Facts, left: &RecoveryPlan) -> Outcome<()> {
    let lost =
        left.groups.iter().filter(|it| it.fate == Fate::Lost).map(|it| GroupId::new(it.group));
    let mut recovery =
        Recovery { dead: directories(facts), lost: lost.collect(), ..Recovery::default() };
    let parts = node.parts();
    match left.groups.last().filter(|it| it.group == REGISTRY_GROUP.get()) {
        Some(GroupRecovery { group, fate: Fate::Recovered(survivor), .. }) => {
            let address = |id| node.address_of(id).unwrap_or_default();
            recovery.survivors =
                facts.alive.iter().map(|(id, data)| (*id, (address(*id), *data))).collect();
            recovery.held = facts.groups.keys().filter_map(|group| held(facts, *group)).collect();
            recovery.time_ms = parts.time_ms();
            let command = codec::encode_command(&Command::Recover(Box::new(recovery)));
            let known_revision = facts.registry.revision();
            let recover = Recover { command, known_revision, ..recover_from(*group, survivor) };
            force(node, survivor.node, recover).await?;
        }
        _ => {
            let command = Command::Recover(Box::new(recovery));
            retried(RETRY_MAX, || async {
                Ok(registry_client::insist(parts, command.clone()).await?)
            })
            .await?;
        }
    }
    let knows_groups = || async {
        let registry = registry_client::confirmed(parts).await?;
        let waits = registry.map_or(Some(node.id()), |it| it.unregistered());
        waits.map_or(Ok(()), |id| {
            Err(Unavailable(format!("node {id} has not told the registry of its groups")))
        })
    };
    retried(RETRY_MAX, knows_groups).await
}

/// Gives the registry back the versions that its survivor had missed. Returns it as it was before.
async fn record_versions(node: &Node, plan: &RecoveryPlan) -> Outcome<Arc<Registry>> {
    let current = || async { Ok(checked_change::current(node.parts()).await?) };
    let registry = retried(RETRY_MAX, current).await?;
    for (&group, &read) in &plan.required_versions {
        let group = GroupId::new(group);
        let version = registry.version_after_recovery(group, read);
        if registry.required_version(group) < version {
            let record = || async {
                Ok(machine_calls::require_version(node.parts(), group, version).await?)
            };
            if !retried(RETRY_MAX, record).await? {
                tracing::warn!(%group, version, "the recovered registry is too old to keep a machine version");
            }
        }
    }
    Ok(registry)
}

fn held(facts: &Facts, group: GroupId) -> Option<StoredGroup> {
    let readable = facts.groups[&group].0.iter().filter(|(_, it)| it.replica != 0);
    let members: Vec<_> = readable
        .map(|(id, it)| Member { replica: ReplicaId::new(it.replica), node: *id })
        .collect();
    (!members.is_empty()).then(|| StoredGroup {
        group,
        name: facts.name(group),
        members,
        is_everywhere: true,
    })
}

/// Faulted replicas go first: they might come back, and be a quorum of the old members.
async fn recover_group(
    node: &Node,
    survivor: u64,
    recover: Recover,
    faulted: Vec<u64>,
) -> Outcome<()> {
    for replica in faulted.into_iter().filter(|replica| *replica != 0) {
        retire(node.parts(), GroupId::new(recover.group), replica).await?;
    }
    force(node, survivor, recover).await
}

/// Has the registry replace a replica, unless it has done so.
pub(super) async fn retire(parts: &Arc<NodeParts>, group: GroupId, replica: u64) -> Outcome<()> {
    let replace = Command::ReplaceReplica { group, replica: ReplicaId::new(replica) };
    let attempt = || async {
        match registry_client::insist(parts, replace.clone()).await {
            Ok(_) | Err(RegistryError::Refused(Refusal::Outdated)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    };
    retried(RETRY_MAX, attempt).await
}

fn recover_from(group: u64, survivor: &Survivor) -> Recover {
    Recover { group, replica: survivor.replica, last: survivor.last, ..Recover::default() }
}

async fn force(node: &Node, survivor: u64, recover: Recover) -> Outcome<()> {
    let attempt = || call(node.parts(), NodeId::new(survivor), Kind::Recover(recover.clone()));
    retried(RETRY_MAX, attempt).await.map(drop)
}
