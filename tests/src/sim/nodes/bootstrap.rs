//! Workload: a cluster's first start, while it grows in its configuration files.
//!
//! ```text
//! seed → nodes start with an earlier or a later file, crash in the middle of a bootstrap, are cut off; one is wiped
//! then: all start with the later file; some node serves, and each that does has what was acknowledged
//! ```
//!
//! No program asks for a registry here, so groups keep the members that they were created with.

use polyraft::NodeId;
use tokio::time::Instant;

use super::world::{CALM, FIRST, World, first_nodes};
use super::{Report, Run, Sabotage};
use crate::harness::memory_node::{NodeFile, NodeRemains};

/// Rounds of starts and crashes.
const ROUNDS: u64 = 4;

pub(super) async fn play(run: Run) -> Report {
    let mut world = World::new(run);
    world.cluster.options.weather.delay *= 2;
    let (earlier, later) = world.dice.pick(&[(1, 2), (1, 3), (1, 3), (3, 3), (3, 5), (2, 3)]);
    let mut this = Bootstrap { world, earlier, later, wiped: None, may_wipe: later > 2 };
    this.world.down = first_nodes(later).map(|node| (node, NodeRemains::default())).collect();
    if this.world.dice.per_mille(250) {
        this.run_old_version().await;
    }
    for _ in 0..ROUNDS {
        this.round().await;
    }
    this.heal().await;
    this.world.end().await
}

struct Bootstrap {
    world: World,
    /// How many nodes the two files list.
    earlier: u64,
    later: u64,
    wiped: Option<NodeId>,
    may_wipe: bool,
}

impl Bootstrap {
    /// The earlier file's nodes get data without an agreement, as in release 0.1.0. One may never start.
    async fn run_old_version(&mut self) {
        let is_short = self.earlier > 2 && self.world.dice.per_mille(300);
        self.may_wipe &= !is_short;
        self.world.cluster.options.bootstraps_by_consent = false;
        first_nodes(self.earlier - u64::from(is_short))
            .for_each(|node| self.start(node, self.earlier));
        self.world.cluster.options.bootstraps_by_consent = true;
        self.serve().await;
        self.crash(1_000).await;
    }

    async fn round(&mut self) {
        let is_tidy = self.world.dice.per_mille(500);
        let dice = &mut self.world.dice;
        let cut: Vec<_> =
            first_nodes(self.later).filter(|_| !is_tidy && dice.per_mille(300)).collect();
        self.world.set_cut(cut);
        for node in self.world.down.keys().copied().collect::<Vec<_>>() {
            // A new disk comes with the current file: a blank node that lists only itself cannot know better.
            let may_be_earlier = node.get() <= self.earlier && self.wiped != Some(node);
            let is_earlier = !is_tidy && may_be_earlier && self.world.dice.per_mille(700);
            if is_tidy || self.world.dice.per_mille(800) {
                self.start(node, if is_earlier { self.earlier } else { self.later });
                self.world.pass_up_to(300).await;
            }
        }
        match self.world.dice.per_mille(if is_tidy { 700 } else { 200 }) {
            true => self.interrupt().await,
            false => self.serve().await,
        }
        let per_mille = self.world.dice.pick(&[400, 1_000]);
        self.crash(per_mille).await;
        self.wipe();
    }

    fn start(&mut self, node: NodeId, listed: u64) {
        let remains = self.world.down.remove(&node).expect("it does not run");
        self.world.files.insert(node, NodeFile::new(first_nodes(listed), &[FIRST]));
        self.world.start(node, remains);
    }

    /// Clients write through every node, for longer than a bootstrap and an election take.
    async fn serve(&mut self) {
        for _ in 0..5 {
            self.world.running().into_iter().for_each(|node| self.world.write(node, FIRST));
            self.world.pass(1_000).await;
        }
    }

    /// The first nodes that agree receive nothing more, and crash once their agreement has left.
    async fn interrupt(&mut self) {
        let (mut deaf, links) = (Vec::new(), self.world.cluster.network.clone());
        for _ in 0..=self.world.dice.below(2) {
            let next = |world: &World| {
                world.running().into_iter().find(|id| {
                    let node = world.node(*id);
                    !deaf.contains(id)
                        && !node.endpoint.has_groups()
                        && agreed_with(&node.remains) > 1
                })
            };
            self.world.wait_for(3_000, |world| next(world).is_some()).await;
            let Some(node) = next(&self.world) else { break };
            first_nodes(self.later).for_each(|from| links.cut(from, node));
            self.world.note("interrupted", || node.to_string());
            deaf.push(node);
        }
        self.serve().await;
        for node in deaf {
            self.take_down(node).await;
            first_nodes(self.later).for_each(|from| links.heal(from, node));
        }
    }

    /// Crashes each node with this chance.
    async fn crash(&mut self, per_mille: u64) {
        for node in self.world.running() {
            if self.world.dice.per_mille(per_mille) {
                self.take_down(node).await;
            }
        }
    }

    async fn take_down(&mut self, node: NodeId) {
        let forgets = match self.world.stores(node, FIRST) {
            true => Sabotage::AgreementChanged,
            false => Sabotage::ForgottenAgreement,
        };
        let remains = self.world.crash(node).await;
        if self.world.run.is(forgets) {
            remains.records.lock().bootstrap = Default::default();
        }
        self.world.down.insert(node, remains);
    }

    /// One node may lose its disk, if the others can do without it.
    fn wipe(&mut self) {
        let node = NodeId::new(1 + self.world.dice.below(self.later));
        let is_spare = |remains: &NodeRemains| {
            agreed_with(remains) > 2 || self.earlier > 2 || node.get() > self.earlier
        };
        if self.may_wipe
            && self.world.down.get(&node).is_some_and(is_spare)
            && self.world.dice.per_mille(500)
        {
            (self.may_wipe, self.wiped) = (false, Some(node));
            self.world.note("wiped", || node.to_string());
            self.world.down.insert(node, NodeRemains::wiped());
        }
    }

    async fn heal(&mut self) {
        self.crash(1_000).await;
        self.world.set_cut([]);
        first_nodes(self.later).for_each(|node| self.start(node, self.later));
        let (until, mut serving) = (Instant::now() + CALM, 0);
        while serving == 0 {
            assert!(Instant::now() < until, "no node serves\n{}", self.world.describe());
            self.serve().await;
            self.world.finish_writes().await;
            for node in first_nodes(self.later) {
                serving += u64::from(self.world.check_read(node, FIRST).await.is_ok());
            }
        }
        let what = if serving < self.later { "served by some" } else { "served by all" };
        self.world.note(what, || serving.to_string());
    }
}

/// The size of the agreement that a directory has recorded.
fn agreed_with(remains: &NodeRemains) -> usize {
    remains.records.lock().bootstrap.agreement.founders.len()
}
