//! The scenarios about acknowledgements, idle groups, leader reports, moves and the cluster version.

use polyraft::{Ack, NodeId, ProposeError, REGISTRY_GROUP, Registry, RegistryRefusal, TopicSpec};
use polyraft_core::cluster::cluster_version::{NEWEST, WITH_TOPICS};
use polyraft_core::mutation::Mutation;

use super::faults::Fault::{self, *};
use super::judge::NOTICED;
use super::{Topics, VOTERS, lock};
use crate::harness::ledger::command;
use crate::harness::memory_node::{NodeFile, NodeRemains, address, keep_short_logs, spec};
use crate::sim::nodes::Sabotage;
use crate::sim::nodes::world::FIRST;

const FAULTS: [Fault; 7] = [Crash, Cut, Deaf, LostFrames, SlowDisk, StalledDisk, FaultedReplica];

impl Topics {
    /// Writes in every mode, under one or two faults at a time.
    pub(super) async fn play_acks(&mut self) {
        if self.world.dice.per_mille(250) {
            keep_short_logs(&mut self.world.cluster.options.settings, 1 << 10);
        }
        self.min_in_sync = self.world.dice.pick(&[2, 2, 2, VOTERS]);
        self.start_cluster(&["aaar", "aabr"], 0, &[]);
        self.create(1).await;
        self.is_loaded = true;
        for _ in 0..2 {
            for _ in 0..=self.world.dice.below(2) {
                self.steps(300).await;
                self.inflict_any(&FAULTS).await;
            }
            let millis = self.world.dice.pick(&[500, 1_500, 3_000, 3_000]);
            self.steps(millis).await;
            self.heal().await;
        }
    }

    /// A replica fails while nobody writes.
    pub(super) async fn play_idle(&mut self) {
        self.start_cluster(&["abc", "aaarr"], 0, &[]);
        self.create(2).await;
        let millis = self.world.dice.below(1_500);
        self.steps(millis).await;
        self.inflict_any(&[Crash, Cut, FaultedReplica, FaultedReplica]).await;
        self.steps(NOTICED.as_millis() as u64 + 700).await;
        self.heal().await;
    }

    /// Leaders move: in a healthy cluster, then under faults. Each partition has a node without a replica.
    pub(super) async fn play_reports(&mut self) {
        // A broken variant must show at a change of leaders, not while members are added.
        Mutation::set(None);
        self.start_cluster(&["aaaa"], 0, &[]);
        self.create(2).await;
        Mutation::set(self.world.run.sabotage.and_then(Sabotage::mutation));
        self.is_loaded = self.world.dice.per_mille(500);
        for faults in [&[][..], &[LostReports], &FAULTS] {
            let (group, node) = (self.world.any_group(), self.any_node().await);
            let (_, led) = self.leader(group).expect("the cluster has settled");
            let others: Vec<_> = led.in_sync().filter(|it| *it != led.leader).collect();
            let to = self.world.dice.pick(&others);
            if self.world.dice.per_mille(700) {
                let set = self.call("leader preferred", node.set_preferred_leader(group, Some(to)));
                set.await.expect("the cluster is healthy");
            }
            if !faults.is_empty() {
                self.inflict_any(faults).await;
            }
            let moved = actix::spawn(async move { node.move_leader(group, to).await });
            if !faults.is_empty() {
                let millis = 300 + self.world.dice.below(1_500);
                self.steps(millis).await;
                self.heal().await;
            }
            let moved =
                self.call("leader moved", async { moved.await.expect("no call panics") }).await;
            let leads =
                moved.is_ok() && self.leader(group).is_some_and(|(_, led)| led.leader == to);
            assert!(leads || !faults.is_empty(), "g{group}: n{to} does not lead: {moved:?}");
            self.until(Self::difference).await;
        }
    }

    /// A node is added, and the moves to it are disturbed. Then another node may die for good.
    pub(super) async fn play_moves(&mut self) {
        self.start_cluster(&["aaaa", "aaaa", "aaara"], 1, &[]);
        self.create(3).await;
        self.is_loaded = self.world.dice.per_mille(700);
        let (before, node) = (self.revisions.newest().clone(), self.any_node().await);
        let new = NodeId::new(self.datacenters.0.len() as u64);
        self.call("node added", node.add_node(new, address(new)))
            .await
            .expect("the cluster is healthy");
        self.world.files.insert(new, NodeFile::new([new, node.id()], &[]));
        self.start(new, NodeRemains::default());
        self.until(|this| (this.revisions.moves() == 0).then(|| "no move begins".into())).await;
        let millis = self.world.dice.below(400);
        self.steps(millis).await;
        match self.world.dice.below(5) {
            choice @ (0 | 1) => self.interrupt_moves(&before, choice == 0).await,
            choice => {
                let leader = self.leader(REGISTRY_GROUP).map_or(new, |(node, _)| node.id());
                let victim = [new, leader, node.id()][choice as usize - 2];
                let (fault, millis) = (
                    self.world.dice.pick(&FAULTS),
                    self.world.dice.pick(&[300, 2_000, 2_000, 7_000]),
                );
                self.inflict(fault, victim).await;
                self.steps(millis).await;
                self.heal().await;
            }
        }
        self.settle().await;
        if self.world.dice.per_mille(500) {
            let dead = NodeId::new(1 + self.world.dice.below(3));
            self.world.note("node dead", || dead.to_string());
            self.inflict(Crash, dead).await;
        }
    }

    /// Pauses or cancels the first moves since `before`, and resumes once the cluster is at rest.
    async fn interrupt_moves(&mut self, before: &Registry, cancels: bool) {
        let node = self.any_node().await;
        match cancels {
            true => self.call("cancelled", node.cancel_balancing()).await,
            false => self.call("paused", node.pause_balancing()).await,
        }
        .expect("the cluster is healthy");
        self.until(Self::difference).await;
        let last = self.revisions.all.values().rfind(|it| !it.is_balancing_paused());
        let last = last.expect("a move has begun");
        for group in last.balancing() {
            let nodes = |registry: &Registry| registry.assignment(group).map(|it| it.nodes());
            let due = nodes(if cancels { before } else { last });
            assert_eq!(nodes(self.revisions.newest()), due, "g{group}, cancelled: {cancels}");
        }
        self.call("resumed", node.resume_balancing()).await.expect("the cluster is healthy");
    }

    /// Nothing new works while one node is of an earlier release, whether it runs or not.
    pub(super) async fn play_version(&mut self) {
        let older = NodeId::new(1 + self.world.dice.below(3));
        lock(&self.frames).older = Some(older);
        self.world.add_group(FIRST, spec(FIRST).name());
        self.start_cluster(&["abc"], 0, &[FIRST]);
        let node = self.world.node(NodeId::new(older.get() % 3 + 1)).started().await.clone();
        let read = async { node.read_metadata().await.map(|it| it.revision()) };
        self.call("metadata read", read).await.expect("the registry is older than topics");
        self.until(Self::difference).await;
        let fault = self.world.dice.pick(&[Crash, Cut, SlowDisk]);
        self.inflict(fault, older).await;
        let handle = node.group_by_id(FIRST).expect("its file lists it").with_ack(Ack::AllInSync);
        let write = actix::spawn(async move { handle.propose(command(1)).await });
        let created =
            self.call("topic created", node.create_topic(TopicSpec::new("early", "ledger"))).await;
        assert_eq!(created, Err(RegistryRefusal::OlderNode(older).into()));
        let written = write.await.expect("no call panics");
        assert!(matches!(written, Err(ProposeError::OlderCluster { .. })), "{written:?}");
        let raised = self.call("version raised", node.upgrade().raise_version()).await;
        assert_eq!(raised, Err(RegistryRefusal::OlderNode(older).into()));
        if self.world.runs(older) {
            self.inflict(Crash, older).await;
        }
        self.world.note("upgraded", || older.to_string());
        lock(&self.frames).older = None;
        self.holder = self.world.dice.per_mille(600).then_some(older);
        self.heal().await;
        if let Some(holder) = self.holder {
            self.hold_and_raise(holder).await;
        }
        self.create(1).await;
    }

    /// One node's hold binds all, through faults of any node, until the operator raises the version.
    async fn hold_and_raise(&mut self, holder: NodeId) {
        self.until_version(WITH_TOPICS - 1).await;
        for _ in 0..2 {
            let victim = self.any_node().await.id();
            let fault = self.world.dice.pick(&[Crash, Cut, Deaf, LostFrames]);
            self.inflict(fault, victim).await;
            self.steps(3_000).await;
            self.heal().await;
            self.steps(3_000).await;
        }
        self.until(Self::difference).await;
        let node = self.any_node().await;
        let created =
            self.call("topic created", node.create_topic(TopicSpec::new("held", "ledger"))).await;
        assert_eq!(created, Err(RegistryRefusal::VersionHeld(holder).into()));
        // The running node keeps its setting.
        self.holder = None;
        let raised = self.call("version raised", node.upgrade().raise_version()).await;
        assert_eq!(raised, Ok(NEWEST));
        self.until_version(NEWEST).await;
    }

    async fn until_version(&mut self, version: u32) {
        self.until(|this| {
            let mut nodes = this.world.cluster.nodes.iter();
            let other = nodes.find(|node| node.api.cluster_version() != version)?;
            Some(format!("node {} has cluster version {}", other.id, other.api.cluster_version()))
        })
        .await;
    }
}
