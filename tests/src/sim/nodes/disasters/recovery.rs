//! Most nodes are destroyed while the others lag, each by its own amount. The recovery may be interrupted.
//!
//! Promise under test: what the plan calls committed is kept, and so is all that any survivor has applied.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use polyraft::recovery::{Fate, RecoveryPlan};
use polyraft::{GroupId, NodeId};
use polyraft_core::cluster::fence::NodeFence;
use tokio::time::{Instant, timeout};

use super::Disasters;
use crate::harness::ledger::counts;
use crate::harness::memory_node::NodeRemains;
use crate::sim::nodes::world::{CALM, DEADLINE, World};

impl Disasters {
    pub(super) async fn recover_quorum(&mut self) {
        self.settle().await;
        let (dead, unknown) = self.destroy_most().await;
        let applied = self.applied_by_survivors().await;
        let plan = self.plan(&dead).await;
        self.apply(&plan).await;
        for group in Vec::from_iter(self.world.groups.keys().copied()) {
            let fate = plan.groups.iter().find(|it| it.group == group.get()).map(|it| &it.fate);
            match fate {
                Some(Fate::Recovered(survivor)) => {
                    let indexes = self.world.groups[&group].indexes.clone();
                    let seen = indexes.values().map(|it| it.get()).max().unwrap_or(0);
                    let kept = self.go_on(group, seen).await;
                    assert!(applied[&group].is_subset(&kept), "g{group} lacks what a survivor had");
                    for (number, index) in indexes.iter().filter(|(it, _)| !kept.contains(it)) {
                        assert!(index.get() > survivor.commit, "g{group} has lost entry {index}");
                        self.world.note("lost as predicted", || format!("g{group} {number}"));
                    }
                }
                Some(Fate::Lost) => {
                    assert!(applied[&group].is_empty(), "g{group} had a survivor");
                    self.world.note("group lost", || group.to_string());
                    self.world.groups.remove(&group);
                }
                Some(fate) => panic!("g{group}: {fate:?}"),
                None => self.world.note("quorum kept", || group.to_string()),
            }
        }
        self.bring_back(dead).await;
        self.settle().await;
        let api = self.world.any_running().api.clone();
        let new = api.add_group("new", self.world.running()).await.expect("the cluster is whole");
        assert_ne!(Some(new), unknown, "the id of a group is given again");
        self.world.add_group(new, "new");
    }

    /// Returns the disks of the dead, and a group that was added while the others were cut off.
    async fn destroy_most(&mut self) -> (BTreeMap<NodeId, NodeRemains>, Option<GroupId>) {
        let mut dead = self.world.running();
        let mut survivors = Vec::new();
        while dead.len() > survivors.len() + 2 {
            survivors.push(dead.remove(self.world.dice.below(dead.len() as u64) as usize));
        }
        // A change of members may be in the log, and not applied.
        if self.world.dice.per_mille(300) {
            let (api, group) = (self.world.node(dead[0]).api.clone(), self.world.any_group());
            let to = Vec::from_iter(dead.iter().chain(&survivors).copied().take(3));
            let millis = Duration::from_millis(self.world.dice.below(1_500));
            let moved = self.under_load(timeout(millis, api.move_group(group, to))).await;
            self.world.note("moved", || format!("g{group}: {moved:?}"));
        }
        let mut unknown = None;
        if self.world.dice.per_mille(800) {
            for cut in 1..=survivors.len() {
                self.world.set_cut(survivors[..cut].to_vec());
                let millis = self.world.dice.below(3_000);
                self.load_for(millis).await;
            }
            let api = self.world.node(dead[0]).api.clone();
            unknown = self.under_load(api.add_group("unknown", dead.clone())).await.ok();
        }
        let mut disks = BTreeMap::new();
        for node in dead {
            disks.insert(node, self.world.crash(node).await);
        }
        self.world.set_cut([]);
        self.world.finish_writes().await;
        self.world.pass(1_000).await;
        (disks, unknown)
    }

    async fn applied_by_survivors(&self) -> BTreeMap<GroupId, BTreeSet<u64>> {
        let mut applied = BTreeMap::new();
        for group in self.world.groups.keys() {
            let numbers: &mut BTreeSet<u64> = applied.entry(*group).or_default();
            for node in self.world.running().into_iter().filter(|it| self.world.stores(*it, *group))
            {
                let state = self.world.node(node).read_stale(*group, Bytes::new(), DEADLINE).await;
                numbers.extend(counts(&state.unwrap_or_default()).iter().map(|(number, _)| number));
            }
        }
        applied
    }

    async fn plan(&mut self, dead: &BTreeMap<NodeId, NodeRemains>) -> RecoveryPlan {
        let api = self.world.any_running().api.clone();
        let plan = api.plan_recovery(dead.keys().copied(), []).await;
        let plan = plan.unwrap_or_else(|error| panic!("{error}\n{}", self.world.describe()));
        self.world.note("planned", || format!("{plan:?}"));
        plan
    }

    async fn apply(&mut self, plan: &RecoveryPlan) {
        while self.world.dice.per_mille(400) {
            let (api, millis) =
                (self.world.any_running().api.clone(), self.world.dice.below(1_500));
            if timeout(Duration::from_millis(millis), api.recover(plan)).await.is_err() {
                self.world.note("recovery interrupted", String::new);
            }
            let node = self.world.any_running().id;
            self.restart(node).await;
            self.world.pass(1_000).await;
        }
        let done = self.world.any_running().api.clone().recover(plan).await;
        done.unwrap_or_else(|error| panic!("{error}\n{}", self.world.describe()));
        self.world.note("recovered", String::new);
    }

    /// Each dead node returns with an empty disk, or with its old one, which must be fenced.
    async fn bring_back(&mut self, dead: BTreeMap<NodeId, NodeRemains>) {
        for (node, old) in dead {
            let data = self.next_directory();
            if self.world.dice.per_mille(300) {
                self.start_node(node, NodeRemains::empty(data));
                continue;
            }
            self.start_node(node, old);
            let until = Instant::now() + CALM;
            let fence = |world: &World| world.node(node).parts.fencing.of_node();
            while !matches!(fence(&self.world), Some(NodeFence::GivenUp { .. })) {
                assert!(Instant::now() < until, "n{node} is not fenced\n{}", self.world.describe());
                self.world.pass(200).await;
            }
            self.world.note("fenced", || node.to_string());
            let empty = self.world.crash(node).await.set_aside(data);
            self.start_node(node, empty.expect("a start sets such data aside"));
        }
    }
}
