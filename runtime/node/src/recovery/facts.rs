//! Facts: what the nodes that are left have, and the plan that follows from it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use polyraft_actors::control::maintenance::positions::{ask_all, is_retired};
use polyraft_actors::control::maintenance::{
    Outcome, Refused, Unavailable, is_connected, known_topics, lacks_version,
};
use polyraft_actors::control::{registry_client, survey};
use polyraft_actors::node::node_parts::NodeParts;
use polyraft_core::cluster::cluster_version::{WITH_BACKUPS, WITH_MACHINES};
use polyraft_core::cluster::registry::{REGISTRY_GROUP, Registry};
use polyraft_core::cluster::topic::PartitionName;
use polyraft_core::ids::{GroupId, NodeId, ReplicaId};
use polyraft_core::maintenance::MaintenanceError;
use polyraft_core::maintenance::proto::call::Kind;
use polyraft_core::maintenance::proto::{Position, Survey, Surveyed};
use polyraft_core::maintenance::survivors::Survivors;

use super::{Fate, GroupRecovery, RecoveryPlan, Survivor};
use crate::backup::{REGISTRY_TITLE, check_unambiguous, is_named};
use crate::node::Node;

/// Dead nodes, each with its directories.
pub(super) type Dead = BTreeMap<u64, BTreeSet<u64>>;

/// A replica on whose soundness a plan depends.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Candidate {
    pub group: GroupId,
    pub node: NodeId,
    pub replica: u64,
    pub has_damaged_log: bool,
}

impl Candidate {
    pub fn new(group: GroupId, (node, position): (NodeId, &Position)) -> Self {
        Self { group, node, replica: position.replica, has_damaged_log: position.fault.is_some() }
    }
}

pub(super) struct Facts {
    /// However old; empty if the cluster has none.
    pub registry: Arc<Registry>,
    pub dead: Dead,
    /// Whether they were gathered to apply a plan.
    pub is_planned: bool,
    /// The nodes that have answered, with their directories.
    pub alive: BTreeMap<NodeId, u64>,
    silent: BTreeMap<NodeId, MaintenanceError>,
    pub groups: BTreeMap<GroupId, Survivors>,
    required_versions: BTreeMap<u64, u32>,
}

pub(super) fn nothing_to_recover() -> MaintenanceError {
    Refused("no such group has lost its quorum, so there is nothing to recover. A dead node is removed or replaced without loss".into())
}

impl Facts {
    /// If `dead` `is_planned`, a node that has returned with another directory counts as alive.
    pub async fn gather(node: &Node, mut dead: Dead, is_planned: bool) -> Outcome<Self> {
        node.check_in_service()?;
        let parts = node.parts();
        if !registry_client::knows_cluster(parts) {
            return Err(Refused(format!(
                "node {} has no data: ask a node that has survived",
                node.id()
            )));
        }
        known_topics::read_peers(parts).await;
        let health = survey::survey(parts).await;
        let (registry, known) = (health.registry.unwrap_or_default(), health.nodes);
        if let Some(unknown) = dead.keys().find(|it| !known.contains_key(&NodeId::new(**it))) {
            return Err(Refused(format!("node {unknown} is not part of the cluster")));
        }
        let may_have_data = |id: &NodeId| {
            registry.nodes().get(id).is_none_or(|it| it.data != 0 || !it.has_registered)
        };
        let is_asked = |id: &NodeId| {
            is_connected(parts, *id) || !dead.contains_key(&id.get()) && may_have_data(id)
        };
        let nodes = known.into_keys().chain(parts.peers()).filter(is_asked).collect();
        let survey = Survey { peers: dead.keys().copied().collect(), ..Survey::default() };
        let (mut answers, mut silent) = (BTreeMap::new(), BTreeMap::new());
        for (id, answer) in ask_all(parts, &nodes, Kind::Survey(survey), |it| it.surveyed).await {
            match answer {
                Ok(answer) => drop(answers.insert(id, answer)),
                Err(error) => drop(silent.insert(id, error)),
            }
        }
        let is_back = |id: u64, given_up: &BTreeSet<u64>| {
            is_planned
                && answers.get(&NodeId::new(id)).is_some_and(|it| !given_up.contains(&it.data))
        };
        dead.retain(|id, given_up| !is_back(*id, given_up));
        check_dead(&mut dead, &answers, &registry, is_planned)?;

        let alive = answers.iter().map(|(id, answer)| (*id, answer.data)).collect();
        let required = answers.values().flat_map(|it| &it.required_versions);
        let required_versions = highest(required.map(|it| (it.group, it.version)));
        let mut groups = replicas(parts, &registry, answers)?;
        if node.has_registry() {
            groups.entry(REGISTRY_GROUP).or_default();
        }
        Ok(Self { registry, dead, is_planned, alive, silent, groups, required_versions })
    }

    pub fn name(&self, group: GroupId) -> String {
        let held =
            self.groups.get(&group).into_iter().flat_map(|it| it.0.values()).map(|it| &it.name);
        let known = self.registry.groups().get(&group).map(|record| &record.name);
        known.into_iter().chain(held).find(|name| !name.is_empty()).cloned().unwrap_or_default()
    }

    pub fn title(&self, group: GroupId) -> String {
        self.registry
            .partition_of(group)
            .map_or_else(|| self.name(group), |_| self.registry.title(group))
    }

    fn is_called(&self, group: GroupId, asked: &str) -> bool {
        group == REGISTRY_GROUP && asked == REGISTRY_TITLE
            || is_named(asked, (group.get(), &self.name(group), &self.title(group)))
    }

    /// The nodes that have, or may have, a replica of the group.
    fn nodes_of(&self, group: GroupId) -> BTreeSet<NodeId> {
        let voters = self.groups[&group].voter_sets().flatten().map(|it| NodeId::new(it.node));
        let record = self.registry.groups().get(&group);
        voters
            .chain(record.into_iter().flat_map(|it| it.replicas.values().map(|it| it.node)))
            .collect()
    }

    fn has_dead_replica(&self, group: GroupId) -> bool {
        self.nodes_of(group).iter().any(|node| self.dead.contains_key(&node.get()))
    }

    /// The groups without a quorum that the recovery is about.
    fn affected(&self, only: &[String]) -> Outcome<Vec<GroupId>> {
        if let Some(unknown) =
            only.iter().find(|asked| !self.groups.keys().any(|it| self.is_called(*it, asked)))
        {
            let advice = match self.groups.get(&REGISTRY_GROUP) {
                Some(registry) if !registry.is_quorum(|_| true) => {
                    "; without the registry it may not know the name, so recover \"(registry)\" first"
                }
                _ => "",
            };
            return Err(Refused(format!("the cluster has no group or topic {unknown:?}{advice}")));
        }
        let names = self.groups.keys().map(|it| (it.get(), self.name(*it), self.title(*it)));
        let names = Vec::from_iter(names);
        for asked in only {
            let names = names.iter().map(|(group, name, title)| (*group, &**name, &**title));
            check_unambiguous(asked, names).map_err(Refused)?;
        }
        let lacks_quorum =
            |group: &GroupId| self.groups.get(group).is_some_and(|it| !it.is_quorum(|_| true));
        let has_lost_registry = lacks_quorum(&REGISTRY_GROUP);
        let is_meant = |group: &GroupId| match only {
            // A recovered registry keeps no group of which nothing is left.
            _ if *group == REGISTRY_GROUP
                || has_lost_registry && self.groups[group].0.is_empty() =>
            {
                true
            }
            [] => self.has_dead_replica(*group),
            only => only.iter().any(|asked| self.is_called(*group, asked)),
        };
        let affected: Vec<_> =
            self.groups.keys().copied().filter(lacks_quorum).filter(is_meant).collect();
        let needs_all = has_lost_registry || self.registry.version() < WITH_BACKUPS;
        let is_needed = |node: &NodeId| {
            needs_all || affected.iter().any(|it| self.nodes_of(*it).contains(node))
        };
        match self.silent.iter().find(|(node, _)| !affected.is_empty() && is_needed(node)) {
            Some((_, Unavailable(why))) => Err(Refused(format!(
                "{why}, and it may have data that the others lack: start it, or name it as dead (`--dead`), also if it runs with a new disk"
            ))),
            Some((_, error)) => Err(error.clone()),
            None => Ok(affected),
        }
    }

    /// The best survivor of each affected group. For a new plan also all replicas of the other named groups: their quorums may
    /// rest on damage that no read has met.
    pub fn candidates(&self, only: &[String]) -> Outcome<Vec<Candidate>> {
        let affected = BTreeSet::from_iter(self.affected(only)?);
        let mut candidates = Vec::new();
        for (&group, replicas) in &self.groups {
            let candidate = |replica| Candidate::new(group, replica);
            if affected.contains(&group) {
                candidates.extend(replicas.most_advanced().map(candidate));
            } else if !self.is_planned && only.iter().any(|asked| self.is_called(group, asked)) {
                candidates.extend(replicas.serving().map(candidate));
            }
        }
        Ok(candidates)
    }

    /// A node of release 0.1.2 neither passes on the topics that it has read nor takes them over, and its retention does not wait.
    fn check_releases(&self, parts: &NodeParts) -> Outcome<()> {
        let older = self.alive.keys().filter(|id| lacks_version(parts, **id, WITH_MACHINES));
        let older = Vec::from_iter(older.map(NodeId::to_string));
        let is_partition = |group: &GroupId| PartitionName::parse(&self.name(*group)).is_some();
        let has_topics =
            self.registry.topics().next().is_some() || self.groups.keys().any(is_partition);
        if older.is_empty() || !has_topics {
            return Ok(());
        }
        Err(Refused(format!(
            "an earlier release runs on nodes [{}], and might delete records by an older retention: note what `polyraft topic describe` \
             says there, install this release on them, plan again, and repeat those settings within ten minutes after the recovery",
            older.join(", ")
        )))
    }

    pub async fn plan(&self, node: &Node, only: &[String]) -> Outcome<RecoveryPlan> {
        let affected = self.affected(only)?;
        let survey = Survey {
            groups: affected.iter().map(|it| it.get()).collect(),
            asks_machines: true,
            peers: Vec::new(),
        };
        let nodes = self.alive.keys().copied().filter(|_| !affected.is_empty()).collect();
        let mut details = BTreeMap::new();
        for (id, answer) in
            ask_all(node.parts(), &nodes, Kind::Survey(survey), |it| it.surveyed).await
        {
            let positions = answer.into_iter().flat_map(|it| it.positions);
            details.extend(positions.map(|it| ((it.group, id), it)));
        }
        let is_left_out = |(group, replicas): &(&GroupId, &Survivors)| {
            affected.binary_search(group).is_err()
                && !replicas.is_quorum(|_| true)
                && self.has_dead_replica(**group)
        };
        let left_out =
            self.groups.iter().filter(is_left_out).map(|(it, _)| self.title(*it)).collect();
        let known_revision = affected.contains(&REGISTRY_GROUP).then(|| self.registry.revision());
        if known_revision.is_some() {
            self.check_releases(node.parts())?;
        }
        let mut groups = Vec::new();
        for group in affected {
            let fate = fate(group, &self.groups[&group], &details)?;
            groups.push(GroupRecovery { group: group.get(), title: self.title(group), fate });
        }
        Ok(RecoveryPlan {
            cluster: node.cluster().to_owned(),
            dead: self.dead.clone(),
            only: only.to_vec(),
            groups,
            left_out,
            required_versions: self.required_versions.clone(),
            known_revision,
        })
    }
}

/// The highest value of each id.
pub(super) fn highest<K: Ord, V: Ord>(values: impl Iterator<Item = (K, V)>) -> BTreeMap<K, V> {
    // Of equal keys the last one stays.
    BTreeSet::from_iter(values).into_iter().collect()
}

/// `details` has the positions, by group and node, for which machines and the logs of faulted replicas were asked too.
fn fate(
    group: GroupId,
    replicas: &Survivors,
    details: &BTreeMap<(u64, NodeId), Position>,
) -> Outcome<Fate> {
    let detail = |node: NodeId| details.get(&(group.get(), node));
    let best = replicas.most_advanced();
    let others = || replicas.0.iter().filter(|(id, _)| best.is_none_or(|(node, _)| node != **id));
    let faulted = || others().filter_map(|(id, it)| Some((*id, it.fault.as_ref()?)));
    let faults = Vec::from_iter(faulted().map(|(id, why)| format!("node {id}: {why}")));
    let Some((node, best)) = best else {
        if group == REGISTRY_GROUP {
            let advice = "no sound replica of the registry is left: back up the survivors, and restore that into a new cluster";
            return Err(Refused([vec![advice.to_owned()], faults].concat().join("; ")));
        }
        return Ok(if faults.is_empty() { Fate::Lost } else { Fate::Faulted(faults.join("; ")) });
    };
    let written_ms = detail(node).and_then(|it| it.version.as_ref()).map(|it| it.time_ms);
    let ends = faulted().filter_map(|(id, _)| detail(id)).map(|it| it.last.max(it.commit));
    let (last_term, last) = best.reach().unwrap_or_default();
    let own = detail(node).filter(|_| best.fault.is_some());
    Ok(Fate::Recovered(Survivor {
        node: node.get(),
        replica: best.replica,
        last,
        last_term,
        commit: own.unwrap_or(best).commit.min(last),
        written_ms: written_ms.filter(|ms| *ms > 0),
        deleted_on: faulted().map(|(id, _)| id.get()).collect(),
        faults,
        deleted_last: ends.chain(own.map(|it| it.last)).max().filter(|end| *end > last),
        log_damage: best.fault.clone(),
        damage: None,
        is_unverified: false,
    }))
}

/// Each group's replicas. Retired ones count if the registry has no quorum: no node deletes them then, and they may be the last.
fn replicas(
    parts: &NodeParts,
    registry: &Registry,
    answers: BTreeMap<NodeId, Surveyed>,
) -> Outcome<BTreeMap<GroupId, Survivors>> {
    let kept = registry.groups().iter().filter(|(_, record)| !record.is_removed);
    let mut groups: BTreeMap<_, _> = kept.map(|(id, _)| (*id, Survivors::default())).collect();
    let mut retired = Vec::new();
    for (id, answer) in answers {
        for position in answer.positions {
            let group = GroupId::new(position.group);
            if position.fault.is_none() && position.voters.is_empty() {
                return Err(Unavailable(format!("node {id} is still starting its replicas")));
            } else if is_retired(parts, &position) {
                retired.push((group, id, position));
            } else if !registry.is_forgotten(group) {
                groups.entry(group).or_default().0.insert(id, position);
            }
        }
    }
    if groups.get(&REGISTRY_GROUP).is_some_and(|it| !it.is_quorum(|_| true)) {
        for (group, id, position) in retired.into_iter().filter(|it| it.2.fault.is_none()) {
            let (record, replica) = (registry.groups().get(&group), position.replica);
            if record.is_some_and(|it| it.replicas.contains_key(&ReplicaId::new(replica)))
                && let Some(replicas) = groups.get_mut(&group)
            {
                replicas.0.insert(id, position);
            }
        }
    }
    Ok(groups)
}

/// Refuses dead nodes that anybody is connected to. Unless that `is_planned`, adds each directory that anybody knows them by.
fn check_dead(
    dead: &mut Dead,
    answers: &BTreeMap<NodeId, Surveyed>,
    registry: &Registry,
    is_planned: bool,
) -> Outcome<()> {
    for (id, given_up) in dead {
        let is_seen = |(by, it): (&NodeId, &Surveyed)| by.get() == *id || it.connected.contains(id);
        if answers.iter().any(is_seen) {
            return Err(Refused(format!(
                "node {id} is running, or was a moment ago: only a node that stays down can be given up"
            )));
        }
        let seen = answers.values().flat_map(|it| &it.directories).filter(|it| it.node == *id);
        let recorded = registry.nodes().get(&NodeId::new(*id)).map(|it| it.data);
        given_up.extend(
            seen.map(|it| it.data).chain(recorded).filter(|data| *data != 0 && !is_planned),
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of replicas on nodes 1, 2, …, each with its last entry and its fault.
    fn fate_of(replicas: &[(u64, Option<&str>)]) -> Fate {
        let positions = replicas.iter().zip(1..).map(|(&(last, fault), node)| {
            let fault = fault.map(String::from);
            (NodeId::new(node), Position { last, fault, ..Position::default() })
        });
        let replicas = Survivors(positions.collect());
        let details = replicas.0.iter().map(|(node, it)| ((1, *node), it.clone())).collect();
        fate(GroupId::new(1), &replicas, &details).unwrap()
    }

    #[test]
    fn a_plan_says_what_damage_costs() {
        let Fate::Recovered(next) = fate_of(&[(9, Some("bad row")), (7, None), (5, None)]) else {
            panic!("two replicas are sound");
        };
        assert_eq!((next.node, next.last, next.deleted_last), (2, 7, Some(9)));
        assert_eq!(next.faults, ["node 1: bad row"]);
        let none = fate_of(&[(9, Some("bad row")), (7, Some("bad block"))]);
        assert_eq!(none, Fate::Faulted("node 1: bad row; node 2: bad block".into()));
    }
}
