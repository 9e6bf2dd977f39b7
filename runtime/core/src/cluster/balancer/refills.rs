//! The planner's part for groups that it does not balance: those of a node that leaves, those that are restored, those on named
//! nodes, and those on every node.

use std::collections::{BTreeMap, BTreeSet};

use super::{Usage, cluster, group};
use crate::cluster::cluster_version::{WITH_MOMENTS, WITH_SESSIONS};
use crate::cluster::placement::{Assignment, REPLICAS_MAX, Spread};
use crate::cluster::planner::{self, Cluster, Liveness, Move, MoveReason, PlanGroup, Targets};
use crate::cluster::registry::{Placement, REGISTRY_GROUP, Registry};
use crate::ids::{GroupId, NodeId};

type Usages = BTreeMap<NodeId, Usage>;

/// Takes the replicas that `leave` out of the `chosen` groups, and fills these up to what was asked for.
fn refill(
    registry: &Registry,
    cluster: &Cluster<'_>,
    (chosen, targets): (&BTreeSet<GroupId>, Targets),
    leave: impl Fn(GroupId, NodeId) -> bool,
) -> BTreeMap<GroupId, Assignment> {
    if chosen.is_empty() {
        return BTreeMap::new();
    }
    let plain = Vec::from_iter((0..=REPLICAS_MAX as u8).map(Spread::voters));
    let mut cluster = cluster.clone();
    for group in cluster.groups.iter_mut().filter(|it| chosen.contains(&it.id)) {
        group.spread = registry.spread(group.id).or(plain.get(registry.voters_asked(group.id)));
        group.assignment.voters.retain(|node| !leave(group.id, *node));
        group.assignment.learners.retain(|node| !leave(group.id, *node));
    }
    planner::refill(&cluster, chosen, targets)
}

fn is_everywhere(registry: &Registry, group: GroupId) -> bool {
    registry.groups()[&group].placement == Placement::Everywhere
}

/// Where the groups of a node that is `leaving` go. A forced removal waits for no node that is down.
pub fn after_removal(
    registry: &Registry,
    usages: &Usages,
    leaving: NodeId,
    is_forced: bool,
) -> BTreeMap<GroupId, Assignment> {
    let mut cluster = cluster(registry, usages);
    cluster.nodes.remove(&leaving);
    // A drained node is about to stop or to leave itself.
    cluster.nodes.values_mut().filter(|it| it.is_draining).for_each(|it| it.replicas_max = 0);
    let there = cluster.groups.iter().filter(|it| it.assignment.nodes().contains(&leaving));
    let there = there.map(|it| it.id).filter(|id| !is_everywhere(registry, *id)).collect();
    let targets = if is_forced { Targets::Up } else { Targets::UpOrSilent };
    refill(registry, &cluster, (&there, targets), |_, node| node == leaving)
}

/// The nodes of a group that is restored with this `spread`. It keeps the nodes `kept`, and gets none of `unfit`.
pub fn for_restore(
    registry: &Registry,
    usages: &Usages,
    (topic, spread): (u128, &Spread),
    kept: Assignment,
    unfit: &BTreeSet<NodeId>,
) -> Assignment {
    let mut cluster = cluster(registry, usages);
    // The backup may be of a cluster with other datacentres.
    let is_known = |name: &String| cluster.nodes.values().any(|it| it.labels.datacenter == *name);
    let mut spread = spread.clone();
    spread.voters_in.retain(|name, _| is_known(name));
    spread.leader_in.take_if(|name| !is_known(name));
    // The only id that none of the others has.
    let id = REGISTRY_GROUP;
    cluster.unfit.insert(id, unfit - &kept.nodes());
    cluster.groups.push(PlanGroup {
        id,
        topic,
        spread: Some(&spread),
        assignment: kept,
        is_leader_pinned: false,
        is_frozen: false,
        bytes: None,
        load: 0,
    });
    planner::refill(&cluster, &[id].into(), Targets::AsForNewGroups).remove(&id).unwrap_or_default()
}

/// Groups on named nodes get the voters back that a removal or a restore could not place. They leave a node only if it is dead,
/// and their topic says so.
pub(super) fn on_named_nodes(
    registry: &Registry,
    usages: &Usages,
    cluster: &Cluster<'_>,
) -> Vec<Move> {
    let is_replaced = |group, node| {
        cluster.nodes.get(&node).is_some_and(|it| it.liveness == Liveness::Dead)
            && registry.repairs_pinned(group)
    };
    let has_dead =
        |it: &PlanGroup<'_>| it.assignment.voters.iter().any(|at| is_replaced(it.id, *at));
    let short = cluster.groups.iter().filter(|it| {
        registry.spread(it.id).is_none()
            && !is_everywhere(registry, it.id)
            && (has_dead(it) || it.assignment.voters.len() < registry.voters_asked(it.id))
            && !it.is_frozen
            && !is_fixed(usages, it.id)
            && !planner::is_outage(cluster)
    });
    let chosen = short.clone().map(|it| it.id).collect();
    let mut filled = refill(registry, cluster, (&chosen, Targets::Up), is_replaced);
    let moves = short.filter_map(|it| {
        let (from, to) = (it.assignment.clone(), filled.remove(&it.id)?);
        let reason = if has_dead(it) { MoveReason::DeadNode } else { MoveReason::Spread };
        let gains = to.voters != from.voters && to.voters.len() >= from.voters.len();
        gains.then_some(Move { group: it.id, from, to, reason, bytes: it.bytes })
    });
    moves.collect()
}

fn is_fixed(usages: &Usages, group: GroupId) -> bool {
    usages.values().any(|usage| usage.led.get(&group).is_some_and(|it| it.is_fixed))
}

/// The voters of the registry, and of groups on every node, leave dead nodes and spread over failure domains. Where one domain
/// would have half of them, its other replicas are learners.
pub(super) fn on_every_node(
    registry: &Registry,
    usages: &Usages,
    cluster: &Cluster<'_>,
) -> Vec<Move> {
    let (voters, others) = match registry.version() {
        WITH_MOMENTS.. => (registry.voters_up_to(REPLICAS_MAX as u8), &cluster.groups[..]),
        WITH_SESSIONS.. if cluster.nodes.len() > REPLICAS_MAX => (REPLICAS_MAX as u8, &[][..]),
        _ => return Vec::new(),
    };
    let spread = Spread::voters(voters);
    let others = others.iter().filter(|it| is_everywhere(registry, it.id)).cloned();
    // A member that has yet to join, or to say where it is, counts for no number of voters so far.
    let is_known =
        |node: &NodeId| cluster.nodes.contains_key(node) && registry.labels(*node).is_some();
    let groups = (group(registry, REGISTRY_GROUP, usages).into_iter().chain(others))
        .filter(|it| !is_fixed(usages, it.id))
        .filter(|it| {
            cluster.nodes.len() > REPLICAS_MAX || it.assignment.nodes().iter().all(is_known)
        })
        .map(|it| PlanGroup { spread: Some(&spread), ..it });
    let (nodes, unfit) = (cluster.nodes.clone(), cluster.unfit.clone());
    let mut moves = planner::meet_rules(&Cluster { nodes, groups: groups.collect(), unfit });
    moves.retain(|it| it.to.voters != it.from.voters && it.to.voters.len() == usize::from(voters));
    for Move { from, to, .. } in &mut moves {
        let spare = (&from.nodes() - &to.voters).into_iter();
        to.learners = spare.take(REPLICAS_MAX - to.voters.len()).collect();
        to.leader.take_if(|leader| !to.voters.contains(leader));
    }
    moves
}
