//! Probes for supervisors and load balancers: `/livez`, `/readyz`, `/readyz/KIND` and `/readyz/KIND/writes`.
//!
//! `/readyz` stays at 200 in an outage of one service that all nodes have: the other services and the operator's commands must
//! still reach them. `/readyz/KIND` is for the clients of one service, and fails then. It passes while any of them can be served
//! as well here as elsewhere. `/readyz/KIND/writes` passes only while all can.
//!
//! Promise: no probe waits for a group, a disk or a peer.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Extension, Router};
use polyraft::{GroupHandle, GroupId, Health, Impairment, Node, Outage, REGISTRY_GROUP, Registry};
use polyraft_api::report::readiness_of;

use super::Admin;
use super::cluster_routes::Answer;
use crate::cluster::wording;
use crate::kinds::Kinds;

/// A node whose threads have been silent for this long hangs.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Groups whose outages an answer names.
const OUTAGES_SHOWN: usize = 10;

/// Whether a program's service has blocked its threads for [`SILENCE_MAX`]. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct ServiceBlocked(pub Arc<AtomicBool>);

pub(super) fn routes(kinds: Kinds) -> Router<Admin> {
    Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/readyz/{kind}", get(readyz_for_kind).layer(Extension(kinds.clone())))
        .route("/readyz/{kind}/writes", get(readyz_for_writes).layer(Extension(kinds)))
}

async fn livez(State(admin): State<Admin>, blocked: Option<Extension<ServiceBlocked>>) -> Answer {
    if blocked.is_some_and(|Extension(ServiceBlocked(is_so))| is_so.load(Relaxed)) {
        return (StatusCode::SERVICE_UNAVAILABLE, "the service blocks its threads\n".to_owned());
    }
    // Not every failure asks for a restart: the process may hold the only copy of a deleted file.
    if admin.node.storage_failure().is_some()
        && let Ok(reason) = tokio::time::timeout(Duration::ZERO, admin.node.needs_restart()).await
    {
        return (StatusCode::SERVICE_UNAVAILABLE, format!("a store has failed: {reason}\n"));
    }
    liveness(admin.node.silent_for())
}

/// Whether a node is live, given how long its slowest thread has been silent. What a restart does not heal,
/// such as a lost quorum or a slow disk, is no part of it.
fn liveness(silent_for: Duration) -> Answer {
    if silent_for < SILENCE_MAX {
        return (StatusCode::OK, "ok\n".to_owned());
    }
    let reason = format!("a thread has not answered for {} s\n", silent_for.as_secs());
    (StatusCode::SERVICE_UNAVAILABLE, reason)
}

async fn readyz(State(admin): State<Admin>) -> Answer {
    readiness(&unready(&admin))
}

async fn readyz_for_kind(
    State(admin): State<Admin>,
    Extension(kinds): Extension<Kinds>,
    Path(kind): Path<String>,
) -> Result<Answer, Answer> {
    let KindState { reasons, outages } = KindState::of(&admin, &kinds, &kind)?;
    let (status, mut text) = readiness(&reasons);
    if reasons.is_empty() && outages.count > 0 {
        text +=
            &format!("groups that take no writes: {}; see /readyz/{kind}/writes\n", outages.count);
    }
    Ok((status, text))
}

async fn readyz_for_writes(
    State(admin): State<Admin>,
    Extension(kinds): Extension<Kinds>,
    Path(kind): Path<String>,
) -> Result<Answer, Answer> {
    let KindState { mut reasons, outages } = KindState::of(&admin, &kinds, &kind)?;
    let more = outages.count - outages.first.len();
    reasons.extend(outages.first);
    reasons.extend((more > 0).then(|| format!("and {more} more")));
    Ok(readiness(&reasons))
}

fn unready(admin: &Admin) -> Vec<String> {
    readiness_of(&admin.node, admin.groups_expected).err().unwrap_or_default()
}

fn readiness(reasons: &[String]) -> Answer {
    match reasons {
        [] => (StatusCode::OK, "ok\n".to_owned()),
        _ => (StatusCode::SERVICE_UNAVAILABLE, reasons.join("\n") + "\n"),
    }
}

/// How one service does, as this node sees it.
struct KindState {
    /// Why its clients should not come here.
    reasons: Vec<String>,
    outages: Outages,
}

/// The groups of a kind that take no writes.
#[derive(Default)]
struct Outages {
    count: usize,
    /// A line for each of the first.
    first: Vec<String>,
}

impl Outages {
    fn add(&mut self, line: impl FnOnce() -> String) {
        self.count += 1;
        self.first.extend((self.count <= OUTAGES_SHOWN).then(line));
    }
}

impl KindState {
    fn of(admin: &Admin, kinds: &Kinds, kind: &str) -> Result<Self, Answer> {
        if !kinds.probed().contains(&kind) {
            let known = kinds.probed().join(", ");
            let why = format!("kind {kind:?} is unknown: the kinds are {known}\n");
            return Err((StatusCode::NOT_FOUND, why));
        }
        let (node, fitness) = (&admin.node, admin.node.fitness());
        let groups = KindGroups::of(node, kinds, kind);
        let mut reasons = match node.has_registry() {
            true => fitness.unready_except(&groups.ignored),
            false => unready(admin),
        };
        let refusal = match kinds.has_listener(kind) {
            true => fitness.refusal(kinds.announced(kind)),
            false => Some(format!("this node has no listener for {kind:?}")),
        };
        reasons.extend(refusal.filter(|why| !reasons.contains(why)));
        if let Some(first) = groups.outages.first.first().filter(|_| !groups.has_readable) {
            reasons.push(format!("no group of kind {kind:?} serves its clients; {first}"));
        }
        Ok(Self { reasons, outages: groups.outages })
    }
}

/// The cluster's groups, as the probe of one kind counts them.
#[derive(Default)]
struct KindGroups {
    /// The registry, the groups of other kinds, and those that no other node serves either.
    ignored: BTreeSet<GroupId>,
    outages: Outages,
    /// Whether one of the kind answers reads, or may: where this node's links are the cause, its own reasons say so.
    has_readable: bool,
}

impl KindGroups {
    fn of(node: &Node, kinds: &Kinds, kind: &str) -> Self {
        let (registry, mut groups) = (node.metadata(), Self::default());
        groups.ignored.insert(REGISTRY_GROUP);
        let mut of_kind = Vec::new();
        for (group, name) in names(node, &registry) {
            if kinds.of(&name) != kind {
                groups.ignored.insert(group);
                continue;
            }
            let outage = node.fitness().outage(group);
            let why = why_no_writes(node, &registry, group, outage.as_ref());
            let may_be_read = |it: &Outage| *it == Outage::Unknown || it.allows_reads();
            groups.has_readable |= why.is_none() || outage.as_ref().is_some_and(may_be_read);
            if let Some(why) = why {
                let title =
                    || wording::partition_title(&registry, group).unwrap_or(name.into_owned());
                groups.outages.add(|| format!("{}: {why}", title()));
            }
            of_kind.push((group, outage));
        }
        // Any one group of the file may have been removed on purpose.
        if of_kind.is_empty() && registry.revision() > 0 {
            let listed = node.config().cluster().groups().iter().map(|group| group.name());
            for name in listed.filter(|name| kinds.of(name) == kind) {
                groups
                    .outages
                    .add(|| format!("{name}: it is in this node's file, and does not exist"));
            }
        }
        let is_cut_off = node.fitness().impairments().contains(&Impairment::CutOff);
        groups.ignored.extend(served_nowhere(&of_kind, is_cut_off));
        for (topic, at) in registry.lost_partitions().filter(|(topic, _)| topic.kind() == kind) {
            groups.outages.add(|| format!("{}/{at}: it is lost", topic.name()));
        }
        groups
    }
}

/// The groups whose clients would do no better at another node. Faulty links can hide that. Such groups are included unless they
/// are the majority: a few that nobody serves must not fail every node.
fn served_nowhere(groups: &[(GroupId, Option<Outage>)], is_cut_off: bool) -> Vec<GroupId> {
    let (mut nowhere, mut in_doubt) = (Vec::new(), Vec::new());
    for (group, outage) in groups {
        match outage {
            Some(Outage::Unknown) => in_doubt.push(*group),
            Some(outage) if is_cut_off && outage.lacks_leader() => in_doubt.push(*group),
            Some(outage) if !outage.allows_reads() => nowhere.push(*group),
            _ => {}
        }
    }
    if 2 * in_doubt.len() <= groups.len() {
        nowhere.append(&mut in_doubt);
    }
    nowhere
}

fn why_no_writes(
    node: &Node,
    registry: &Registry,
    group: GroupId,
    outage: Option<&Outage>,
) -> Option<String> {
    // An unconfirmed registry gives routes only to partitions.
    let has_route = || {
        node.fitness().metadata_age().is_some()
            || registry.partition_of(group).is_some()
            || node.group_by_id(group).is_some()
    };
    match outage {
        None if has_route() => None,
        None => Some("the registry has not told this node where it is".to_owned()),
        Some(outage) if outage.lacks_leader() && registry.restored_from(group).1.is_some() => {
            Some("its restore is unfinished".to_owned())
        }
        Some(outage) => Some(match node.group_by_id(group).map(|it| it.status().health) {
            Some(Health::Faulted(why)) => format!("{outage}; its replica here is faulted: {why}"),
            _ => outage.to_string(),
        }),
    }
}

/// All groups but the registry. Without a registry, those with a replica here.
fn names<'r>(node: &Node, registry: &'r Registry) -> Vec<(GroupId, Cow<'r, str>)> {
    if !node.has_registry() {
        let name = |group: &GroupHandle| (group.id(), group.status().name.to_string().into());
        return node.groups().iter().map(name).collect();
    }
    let kept = registry.groups().iter().filter(|(id, it)| **id != REGISTRY_GROUP && !it.is_removed);
    kept.map(|(id, record)| (*id, record.name.as_str().into())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_out_of_reach_count_against_a_node_once_they_are_the_majority() {
        use Outage::{AtQuota, NoLeader, Unknown};
        let excused = |outages: &[Option<Outage>], is_cut_off| {
            let groups = Vec::from_iter((1..).map(GroupId::new).zip(outages.iter().cloned()));
            Vec::from_iter(served_nowhere(&groups, is_cut_off).into_iter().map(GroupId::get))
        };
        assert_eq!(excused(&[Some(Unknown), None], false), [1]);
        assert_eq!(excused(&[Some(Unknown), Some(Unknown), Some(NoLeader)], false), [3]);
        assert_eq!(excused(&[Some(NoLeader), Some(NoLeader), Some(AtQuota)], false), [1, 2]);
        assert_eq!(excused(&[Some(NoLeader), Some(NoLeader), None], true), [0; 0]);
    }

    #[test]
    fn a_node_lives_until_a_thread_has_been_silent_for_too_long() {
        let just = SILENCE_MAX - Duration::from_millis(1);
        assert_eq!(liveness(just), (StatusCode::OK, "ok\n".to_owned()));
        let (code, reason) = liveness(SILENCE_MAX);
        assert_eq!(code, StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(reason, "a thread has not answered for 15 s\n");
    }
}
