//! Readiness: whether a node serves, and whether the cluster can count on it.
//!
//! ```text
//! start → knows its cluster → the replicas that it had, or replaces, vote → arrived
//! arrived, and every replica that votes here is healthy and has a leader → ready
//! ```
//!
//! An operator goes on to the next node when this one is ready. So a node is not ready before its votes count.
//!
//! Promise: a replica that is moved here, or away, does not make a node unready. Nor do faulty links, if every node has as many
//! and this one still serves. The same holds for stuck replicas.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use polyraft_core::apply::required_version::MachineTooOld;
use polyraft_core::cluster::registry::{
    GroupRecord, Placement, REGISTRY_GROUP, Registry, ReplicaState,
};
use polyraft_core::cluster::topic::PartitionName;
use polyraft_core::ids::{GroupId, NodeId, Term};
use polyraft_core::ports::Contact;
use polyraft_core::status::{GroupStatus, Health, Role};

use crate::control::{first_nodes, lone_start, registry_client};
use crate::directory::bypass::Bypass;
use crate::directory::fitness::voter_nodes;
use crate::directory::{Directory, GroupCell};
use crate::disk::log_writer_progress::STALL_MAX;
use crate::node::node_parts::NodeParts;

/// The time after a node's start by which its services know whether they refuse their clients.
const SERVICES_REPORT_WITHIN: Duration = Duration::from_secs(15);

/// Why the node is not ready, one line each; empty if it is.
pub fn unready(parts: &NodeParts) -> Vec<String> {
    let mut reasons = unready_except(parts, &without_machines(parts));
    let refusals = parts.directory.fitness.refusals().into_iter();
    let own = refusals.filter(|(kind, _)| is_served_elsewhere(parts, kind)).map(|(_, why)| why);
    reasons.extend(BTreeSet::from_iter(own));
    reasons
}

/// The leaderless groups of the kinds whose factories fail here, or whose machines are too old, if another kind serves. No node does
/// better for them, and a load balancer must keep this one for the other kind.
fn without_machines(parts: &NodeParts) -> BTreeSet<GroupId> {
    let kind_of =
        |cell: &GroupCell| cell.with_status(|it| PartitionName::kind_of(&it.name).to_owned());
    let mut groups = parts.directory.groups();
    groups.retain(|(id, _)| *id != REGISTRY_GROUP);
    let lacking =
        groups.iter().filter(|(_, cell)| cell.storage.lacks_machine() || is_too_old(cell));
    let failing = BTreeSet::from_iter(lacking.map(|(_, cell)| kind_of(cell)));
    // At first it may not have heard of the leaders.
    if failing.is_empty() || parts.clock.now().since_start() < SERVICES_REPORT_WITHIN {
        return BTreeSet::new();
    }
    let (stopped, others): (Vec<_>, Vec<_>) =
        groups.iter().partition(|(_, cell)| failing.contains(&kind_of(cell)));
    let is_another_serving = others.iter().any(|(id, _)| parts.commits(*id));
    let stopped = stopped.into_iter().map(|(id, _)| *id);
    stopped.filter(|id| is_another_serving && parts.directory.leaders.of(*id).is_none()).collect()
}

fn is_too_old(cell: &GroupCell) -> bool {
    cell.with_status(
        |it| matches!(&it.health, Health::Faulted(why) if MachineTooOld::has_caused(why)),
    )
}

fn is_served_elsewhere(parts: &NodeParts, kind: &str) -> bool {
    let unfit = parts.registry_view().newest().unwrap_or_default().nodes_without(kind);
    parts.peers().into_iter().filter(|peer| !unfit.contains(peer)).any(|peer| {
        parts.directory.beats.uptime(peer) >= SERVICES_REPORT_WITHIN
            && parts.directory.fitness.conditions().could_lead(peer, kind)
    })
}

/// As [`unready`], without the state of services, and of single groups other than the registry.
pub fn unready_as_node(parts: &NodeParts) -> Vec<String> {
    reasons(parts, &|group| group == REGISTRY_GROUP, &BTreeSet::new())
}

/// As [`unready`], without the state of services, and without waiting for the groups `ignored`.
pub fn unready_except(parts: &NodeParts, ignored: &BTreeSet<GroupId>) -> Vec<String> {
    reasons(parts, &|group| !ignored.contains(&group), ignored)
}

/// The health of a replica matters if it `counts`, and its first vote unless it is `unawaited`.
fn reasons(
    parts: &NodeParts,
    counts: &dyn Fn(GroupId) -> bool,
    unawaited: &BTreeSet<GroupId>,
) -> Vec<String> {
    if let Some(fence) = parts.fencing.of_node() {
        return vec![fence.to_string()];
    }
    if parts.is_removed() {
        return vec!["the cluster has removed this node".to_owned()];
    }
    let waits = parts.founder.iter().flat_map(|bootstrapper| bootstrapper.waits_for());
    let mut reasons: Vec<_> = waits.map(|why| format!("no group is bootstrapped: {why}")).collect();
    if reasons.is_empty() {
        let is_awaited = |lack: &Lack| lack.group.is_none_or(|it| !unawaited.contains(&it));
        let arrival = Vec::from_iter(arrive(parts).into_iter().filter(is_awaited).map(|it| it.why));
        let has_registry = parts.cluster.map().has_registry();
        let has_worse_links = parts.directory.fitness.conditions().has_worse_links();
        let (groups, registry) =
            (parts.directory.groups().into_iter(), parts.registry_view().newest());
        let leads_none = LazyCell::new(|| leads_none_outside_topics(parts));
        for (id, cell) in groups.filter(|(id, cell)| counts(*id) && is_counted_on(parts, *id, cell))
        {
            let is_new_ignored = arrival.is_empty() && (has_registry || id == REGISTRY_GROUP);
            let is_worse = has_worse_links || refuses_callers(parts, (id, &cell)) && *leads_none;
            let Some(why) = replica_trouble(parts, (id, &cell), is_new_ignored, is_worse) else {
                continue;
            };
            let title = cell.with_status(|status| title_of(status, registry.as_deref()));
            reasons.push(match parts.fencing.gate(id).panic_ahead() {
                Some(panic) if !cell.is_out() => format!("{title}: {why}; {}", panic.located()),
                _ => format!("{title}: {why}"),
            });
        }
        reasons.extend(out_of_reach(parts, |id| has_worse_links && counts(id)));
        reasons.extend(refusal(parts).filter(|_| !reasons.is_empty() || !arrival.is_empty()));
        reasons.extend(arrival);
        if reasons.is_empty() && first_nodes::await_registry(parts) {
            reasons.push(
                "the registry of this new cluster lacks its voters: all nodes must run, with an empty directory where a disk is lost".to_owned(),
            );
        }
        reasons.extend(lone_start::is_waiting(parts).then(|| lone_start::REASON.to_owned()));
    }
    let stores = [
        ("log", parts.log_progress.is_full()),
        ("state", parts.slots.disk.is_state_full.load(SeqCst)),
    ];
    let full = stores.into_iter().filter(|(_, is_full)| *is_full);
    reasons.extend(full.map(|(store, _)| format!("the disk or the map of the {store} is full")));
    if !parts.log_progress.is_full()
        && parts.log_progress.stalled_for(parts.clock.now()) >= STALL_MAX
    {
        reasons.push(format!("the disk of the log has stalled for more than {STALL_MAX:?}"));
    }
    let disk = &parts.slots.disk;
    if !disk.is_state_full.load(SeqCst) && disk.state_stall.lasts(parts.clock.now()) >= STALL_MAX {
        reasons.push(format!("the disk of the state has stalled for more than {STALL_MAX:?}"));
    }
    reasons.extend(parts.hung_actors().map(|actor| format!("the {actor} hangs")));
    // Its callers are served elsewhere before those lines appear.
    if reasons.is_empty()
        && parts.directory.fitness.conditions().is_stalled_beside(parts.peers().into_iter())
    {
        reasons.push("a disk of this node has stalled".to_owned());
    }
    reasons.extend(parts.storage_failure().map(str::to_owned));
    reasons
}

fn is_counted_on(parts: &NodeParts, id: GroupId, cell: &GroupCell) -> bool {
    !cell.has_left() || misses_vote(parts, id, cell)
}

/// A replica whose factory blocks has sent its callers away, but the others miss its vote. If the group has stopped, no node does better.
fn misses_vote(parts: &NodeParts, id: GroupId, cell: &GroupCell) -> bool {
    cell.storage.is_factory_blocked.load(SeqCst)
        && is_led_elsewhere(parts, id)
        && parts.directory.leaders.of(id).is_some_and(|led| led.voters().any(|it| it == parts.node))
}

fn is_led_elsewhere(parts: &NodeParts, id: GroupId) -> bool {
    parts.directory.leaders.of(id).is_some_and(|led| led.leader != parts.node) && parts.commits(id)
}

fn is_outside_topics(status: &GroupStatus) -> bool {
    status.group != REGISTRY_GROUP && PartitionName::kind_of(&status.name).is_empty()
}

/// Whether services send away the clients of this group, which is outside of topics.
fn refuses_callers(parts: &NodeParts, (id, cell): (GroupId, &GroupCell)) -> bool {
    parts.is_cut_off_from(id)
        && !parts.is_served_by_detour(id)
        && cell.with_status(is_outside_topics)
}

/// Otherwise its peers may send their clients here, and a load balancer must keep it.
fn leads_none_outside_topics(parts: &NodeParts) -> bool {
    let leads = |status: &GroupStatus| status.role == Role::Leader && is_outside_topics(status);
    !parts.directory.groups().iter().any(|(_, cell)| cell.with_status(leads))
}

/// Why clients cannot count on a replica here. A faulty link counts only if they would do better elsewhere, or have no detour.
fn replica_trouble(
    parts: &NodeParts,
    (id, cell): (GroupId, &GroupCell),
    is_new_ignored: bool,
    is_worse: bool,
) -> Option<String> {
    if misses_vote(parts, id, cell) {
        return Some("its factory blocks".to_owned());
    }
    let is_cut_off = parts.is_cut_off_from(id);
    let stuck = cell
        .bypass
        .get()
        .filter(|it| it.is_stuck() && !are_all_stuck_and_serving(parts, (id, cell)));
    let bypass = stuck.or((is_cut_off && is_worse).then_some(Bypass::SlowLink));
    let has_detour = is_cut_off && bypass.is_none() && parts.is_served_by_detour(id);
    cell.with_status(|status| match status.health {
        Health::Healthy if has_detour => None,
        _ => trouble(status, is_new_ignored).or(bypass.map(|it| it.to_string())),
    })
}

/// Whether the group goes on, and all its other voters' nodes bypass some replica too. A load balancer would then have none left.
fn are_all_stuck_and_serving(parts: &NodeParts, (id, cell): (GroupId, &GroupCell)) -> bool {
    let voters = cell.with_status(|status| voter_nodes(&status.configuration));
    let does_better = |node: &NodeId| {
        let conditions = parts.directory.fitness.conditions();
        conditions.reaches(*node) && conditions.keeps_up(*node)
    };
    is_led_elsewhere(parts, id) && !voters.iter().any(does_better)
}

/// A line for each group that this node's callers use without a replica here, and that its own links keep from them. A group
/// that no node reaches must not make every node unready.
fn out_of_reach(parts: &NodeParts, counts: impl Fn(GroupId) -> bool) -> Vec<String> {
    let (directory, registry) = (&parts.directory, parts.registry_view().newest());
    let is_cut_off = directory.fitness.conditions().own().is_cut_off;
    let is_own_fault = |status: &GroupStatus| is_cut_off || parts.has_detour(status.group);
    let used = directory.elsewhere.ids().into_iter();
    used.filter(|id| counts(*id) && parts.is_cut_off_from(*id) && directory.group(*id).is_none())
        .filter_map(|id| Some(directory.elsewhere.group(id)?.status()))
        .filter(is_own_fault)
        .map(|status| format!("{}: {}", title_of(&status, registry.as_deref()), Bypass::SlowLink))
        .collect()
}

/// Why a node with groups has no links, if its peers know it by another data directory.
fn refusal(parts: &NodeParts) -> Option<String> {
    let contacts: Vec<Contact> =
        parts.peers().into_iter().map(|peer| parts.transport.contact(peer)).collect();
    let is_refused =
        contacts.contains(&Contact::Foreign) && !contacts.contains(&Contact::Connected);
    (is_refused && registry_client::has_bootstrapped(parts)).then(|| {
        "its peers know this node by another data directory: bring that back, or empty this one"
            .to_owned()
    })
}

fn title(group: GroupId, name: &str) -> &str {
    if group == REGISTRY_GROUP { "the registry" } else { name }
}

/// `TOPIC/INDEX` for a partition that the registry knows.
fn title_of(status: &GroupStatus, registry: Option<&Registry>) -> String {
    match registry.filter(|registry| registry.partition_of(status.group).is_some()) {
        Some(registry) => registry.title(status.group),
        None => title(status.group, &status.name).to_owned(),
    }
}

/// Why clients cannot count on a replica. A group in term 0 was just created.
fn trouble(status: &GroupStatus, is_new_ignored: bool) -> Option<String> {
    let configuration = &status.configuration;
    let is_coming = !configuration.members.is_empty()
        && (!configuration.is_voter(status.replica)
            || is_new_ignored && status.term == Term::default());
    match &status.health {
        Health::Faulted(reason) => Some(format!("faulted: {reason}")),
        // It is being deleted.
        Health::Stopped if is_new_ignored => None,
        _ if is_coming => None,
        Health::Healthy => status.leader.is_none().then(|| "no leader".to_owned()),
        health => Some(health.as_str().to_owned()),
    }
}

/// Something that a node has lacked since its start.
pub(crate) struct Lack {
    /// The group that it waits for; `None` if it concerns the whole node.
    group: Option<GroupId>,
    why: String,
}

impl Lack {
    fn only(group: Option<GroupId>, why: impl Into<String>) -> Vec<Self> {
        vec![Self { group, why: why.into() }]
    }
}

/// What the node still lacks since its start. Once that is nothing, it stays so.
pub(crate) fn arrive(parts: &NodeParts) -> Vec<Lack> {
    if parts.slots.cluster.has_arrived.load(SeqCst) {
        return Vec::new();
    }
    let lacks = if !registry_client::knows_cluster(parts) {
        Lack::only(
            None,
            "this node has an empty data directory, and has not joined or bootstrapped a cluster yet",
        )
    } else if registry_client::is_in_reach(parts) {
        let registry = parts.registry_view().confirmed();
        // With one replica's copy of it, the node can serve topics.
        let group = parts.registry_view().newest().map(|_| REGISTRY_GROUP);
        let unread = || Lack::only(group, "the registry has not answered since this node started");
        registry.map_or_else(unread, |registry| missing(parts, &registry))
    } else {
        Vec::new()
    };
    // A node without groups may still find a cluster that has some for it.
    let is_final = lacks.is_empty() && registry_client::has_bootstrapped(parts);
    parts.slots.cluster.has_arrived.fetch_or(is_final, SeqCst);
    lacks
}

fn missing(parts: &NodeParts, registry: &Registry) -> Vec<Lack> {
    if registry.nodes().get(&parts.node).is_none_or(|own| own.data != parts.data) {
        return Lack::only(None, "the cluster has not accepted this data directory yet");
    }
    if let Some(node) = blocks_first_replicas(registry, &parts.directory) {
        let why = format!("this node gets no replicas until node {node} has registered its groups");
        return Lack::only(None, why);
    }
    let kept = registry.groups().iter().filter(|(_, record)| !record.is_removed);
    let awaited = kept.filter(|(group, record)| is_awaited(parts, registry, **group, record));
    let lack = |(&group, record): (&GroupId, &GroupRecord)| Lack {
        group: Some(group),
        why: format!("{}: this node's replica does not vote yet", title(group, &record.name)),
    };
    awaited.map(lack).collect()
}

/// The node that a node without replicas waits for. The registry plans no replica until every node has registered its
/// groups, so until then "none is planned here" does not mean that none will come.
fn blocks_first_replicas(registry: &Registry, directory: &Directory) -> Option<NodeId> {
    registry.unregistered().filter(|_| !directory.groups().iter().any(|(_, cell)| cell.is_stored()))
}

/// Whether a replica that this node had, replaces, or gets as any node does, has yet to vote.
fn is_awaited(
    parts: &NodeParts,
    registry: &Registry,
    group: GroupId,
    record: &GroupRecord,
) -> bool {
    let here = || record.replicas.iter().filter(|(_, replica)| replica.node == parts.node);
    let Some((replica, _)) = here().find(|(_, r)| r.state == ReplicaState::Wished) else {
        return false;
    };
    if registry.assignment(group).is_some_and(|it| it.learners.contains(&parts.node)) {
        return false;
    }
    let is_replacement = here().count() > 1;
    if !(record.is_settled || is_replacement || record.placement == Placement::Everywhere) {
        return false;
    }
    let status = parts.directory.group(group).filter(|cell| cell.is_stored()).map(|c| c.status());
    let Some(status) = status.filter(|status| status.replica == *replica) else { return true };
    // A group takes voters in two at a time, and the other one's node may never start.
    let waits_for_others =
        !is_replacement && record.wished().len() < registry.nodes_of(record).len();
    let votes = status.configuration.voters.contains(replica)
        && status.configuration.voters_outgoing.is_empty();
    // Of a replica that is out of service, its health says more.
    !(votes || waits_for_others && status.leader.is_some() || status.health.is_out())
}

#[cfg(test)]
mod tests {
    use polyraft_core::cluster::registry::Command;
    use polyraft_core::entry::Configuration;
    use polyraft_core::ids::ReplicaId;
    use polyraft_core::ports::GroupIdentity;
    use polyraft_core::status::initial_status;

    use super::*;

    /// Goal: a late node is not ready before its replicas are planned. Method: it registers before another node does.
    #[test]
    fn a_node_without_replicas_waits_until_all_nodes_have_registered() {
        let [first, slow, late] = [1, 2, 3].map(NodeId::new);
        let nodes = [first, slow, late].map(|node| (node, format!("node-{node}:1"))).into();
        let mut registry = Registry::default();
        registry.apply(Command::Found { founder: first, nodes }).expect("it is new");
        let mut register = |node: NodeId| {
            let join = Command::JoinNode { node, data: node.get(), replaces: 0 };
            for command in [join, Command::RegisterGroups { node, groups: Vec::new() }] {
                registry.apply(command).expect("it is a member");
            }
            registry.clone()
        };
        register(first);
        let (before, after) = (register(late), register(slow));
        let is_planned =
            |registry: &Registry| registry.groups()[&REGISTRY_GROUP].wished_nodes().contains(&late);
        assert!(!is_planned(&before) && is_planned(&after));

        let (directory, group) = (Directory::default(), GroupId::new(1));
        let identity = GroupIdentity { name: "g".into(), replica: ReplicaId::new(103) };
        let status = initial_status(group, &identity, Configuration::default());
        let (cell, _) = directory.insert_group(group, status);
        assert_eq!(blocks_first_replicas(&before, &directory), Some(slow));
        assert_eq!(blocks_first_replicas(&after, &directory), None);
        cell.mark_stored();
        assert_eq!(blocks_first_replicas(&before, &directory), None, "it serves what it has");
    }
}
