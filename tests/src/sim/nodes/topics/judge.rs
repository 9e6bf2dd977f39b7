//! What must hold of leaders and in-sync sets at every step, and of a cluster that has healed.

use std::collections::BTreeSet;
use std::time::Duration;

use polyraft::{GroupId, Health, Leadership, NodeId, REGISTRY_GROUP, Role, SyncState};
use polyraft_core::cluster::cluster_version::WITH_TOPICS;
use tokio::time::Instant;

use super::{CALM, Topics, lock};
use crate::harness::memory_node::MemoryNode;
use crate::sim::nodes::world::first_nodes;

/// Within which others must notice a silent node or a faulted replica: two election timeouts and some ticks.
pub(super) const NOTICED: Duration = Duration::from_millis(2_500);
/// Added to the lag limits: a slow disk's answer, and two heartbeat intervals.
const SLACK: Duration = Duration::from_secs(1);

impl Topics {
    pub(super) async fn inspect(&mut self) {
        self.take_answers();
        for group in self.groups() {
            self.note_outages(group);
            self.world.cluster.nodes.iter().for_each(|node| self.check_view(node, group));
        }
        let older = lock(&self.frames).older;
        for node in &self.world.cluster.nodes {
            let is_early = older.is_some() && node.api.cluster_version() >= WITH_TOPICS;
            assert!(!is_early, "the version was raised without {older:?}");
            let is_past = self.holder.is_some() && node.api.cluster_version() >= WITH_TOPICS;
            assert!(!is_past, "the version was raised past the hold of {:?}", self.holder);
            self.revisions.follow(node).await;
        }
    }

    fn groups(&self) -> Vec<GroupId> {
        self.world.groups.keys().copied().chain([REGISTRY_GROUP]).collect()
    }

    fn note_outages(&mut self, group: GroupId) {
        let (world, cut) = (&self.world, self.world.cut());
        for node in first_nodes(world.files.len() as u64) {
            let why = if !world.runs(node) || cut.contains(&node) {
                "silent"
            } else if world
                .node(node)
                .status(group)
                .is_some_and(|it| matches!(it.health, Health::Faulted(_)))
            {
                "faulted"
            } else {
                self.outages.remove(&(group, node));
                continue;
            };
            self.outages.entry((group, node)).or_insert((why, Instant::now()));
        }
    }

    /// Why a replica cannot follow, if others must have noticed by now.
    fn outage(&self, group: GroupId, node: NodeId) -> Option<&'static str> {
        self.outages
            .get(&(group, node))
            .filter(|(_, at)| at.elapsed() > NOTICED)
            .map(|(why, _)| *why)
    }

    fn check_view(&self, node: &MemoryNode, group: GroupId) {
        let (id, Some(led)) = (node.id, node.api.leadership(group)) else { return };
        if led.leader == id {
            let others =
                led.replicas.iter().filter(|it| it.node != id && it.state == SyncState::InSync);
            return others.for_each(|it| self.check_in_sync(group, &led, it.node));
        }
        if let Some(why) = self.outage(group, led.leader) {
            panic!("g{group}: n{id} names a leader that is {why}: {led:?}");
        }
        let own =
            node.status(group).filter(|it| it.role == Role::Leader && it.health == Health::Healthy);
        assert!(
            own.is_none_or(|own| own.term < led.term),
            "g{group}: n{id} leads, but names an earlier leader: {led:?}"
        );
    }

    /// Checks a leader's claim that `node` is in sync.
    fn check_in_sync(&self, group: GroupId, led: &Leadership, node: NodeId) {
        if let Some(why) = self.outage(group, node) {
            panic!("g{group}: n{node} is in sync although {why}: {led:?}");
        }
        let (disks, limits) = (lock(&self.disks), self.world.cluster.options.settings.in_sync);
        let Some(log) = disks.log(group, node).filter(|log| log.term >= led.term) else {
            panic!("g{group}: n{node} is in sync without an entry of the term: {led:?}");
        };
        let own = disks.log(group, led.leader).expect("a leader has a log");
        for (age, max) in [(SLACK, limits.lag_entries_max), (limits.lag_time_max + SLACK, 0)] {
            let lag = log.lag(own.last(age));
            assert!(
                lag <= max,
                "g{group}: n{node} is in sync without {lag} entries older than {age:?}: {led:?}"
            );
        }
    }

    /// A difference from the desired state.
    pub(super) fn difference(&self) -> Option<String> {
        let registry = self.revisions.newest();
        if registry.open_changes() > 0 {
            return Some(format!("moves do not end: {registry:?}"));
        }
        let mut nodes = self.world.cluster.nodes.iter();
        if let Some(node) = nodes.find(|it| it.api.metadata().revision() != registry.revision()) {
            return Some(format!("n{} is not at revision {}", node.id, registry.revision()));
        }
        registry
            .groups()
            .keys()
            .find_map(|group| Some(format!("g{group}: {}", self.group_difference(*group)?)))
    }

    fn group_difference(&self, group: GroupId) -> Option<String> {
        let Some((_, led)) = self.leader(group) else { return Some("no leader".into()) };
        for node in &self.world.cluster.nodes {
            let view = node.api.leadership(group);
            if view.as_ref() != Some(&led) {
                return Some(format!("nodes disagree: n{} has {view:?}, not {led:?}", node.id));
            }
        }
        let registry = self.revisions.newest();
        let mut desired = registry.assignment(group)?;
        desired.voters.retain(|node| group != REGISTRY_GROUP || self.world.runs(*node));
        let is_right = led.in_sync().collect::<BTreeSet<_>>() == desired.voters
            && desired
                .nodes()
                .into_iter()
                .all(|node| led.is_in_sync(node) && self.world.runs(node))
            && (registry.is_balancing_paused() || desired.leader.is_none_or(|it| it == led.leader));
        (!is_right).then(|| format!("{led:?} is not {desired:?}"))
    }

    /// Waits until the desired state is reached, and the balancer wants no other.
    pub(super) async fn settle(&mut self) {
        let until = Instant::now() + CALM;
        loop {
            self.until(|this| {
                let moves = this.revisions.moves();
                assert!(moves <= 6 * this.world.groups.len(), "moves do not end: {moves} so far");
                this.difference()
            })
            .await;
            let node = self.any_node().await;
            let plan = self.call("planned", node.plan_balance()).await;
            if plan.as_ref().is_ok_and(|it| it.moves.is_empty()) && self.difference().is_none() {
                return;
            }
            assert!(Instant::now() < until, "moves do not end: {plan:?}");
            self.steps(300).await;
        }
    }

    /// A settled cluster takes every write without its registry, and then falls silent.
    pub(super) async fn check_steady(&mut self) {
        self.finish_writes().await;
        self.until(|this| {
            let mut records = this.revisions.newest().groups().values();
            let left = records.find(|it| {
                it.replicas.values().filter(|it| this.world.runs(it.node)).count()
                    > it.wished().len()
            });
            left.map(|it| format!("a replica is not deleted: {it:?}")).or_else(|| this.difference())
        })
        .await;
        let failures = |this: &Self| -> usize {
            this.world
                .groups
                .values()
                .map(|it| it.outcomes.refused.len() + it.outcomes.unknown.len())
                .sum()
        };
        let (revision, failed) = (self.revisions.newest().revision(), failures(self));
        self.is_loaded = true;
        self.steps(600).await;
        self.finish_writes().await;
        assert_eq!(failures(self), failed, "writes fail in a healthy cluster");
        self.steps(1_200).await;
        lock(&self.frames).is_idle = true;
        self.steps(600).await;
        lock(&self.frames).is_idle = false;
        assert_eq!(
            self.revisions.newest().revision(),
            revision,
            "steady load changes the registry"
        );
    }
}
