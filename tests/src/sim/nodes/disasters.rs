//! Workload: lost quorums, restores and replicas that differ (SN-5, PL-9).
//!
//! ```text
//! seed → three or five nodes with two groups → writes, cuts and crashes, while replicas are compared every few seconds
//!      → one of: most nodes are destroyed (`recovery`); a backup is restored (`restore`); one replica writes a wrong row
//! at every step: no replica is taken out of service that is right
//! then: every group has all its voters again, its replicas are equal, and each node reads what was acknowledged
//! in some seeds: a group is then replaced from one of its replicas (`replacement`), and the same holds
//! ```
//!
//! Not here: a backup's files (`tests/nodes/backups.rs`).

mod recovery;
mod replacement;
mod restore;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use polyraft::{ApplyContext, ApplyError, GroupId, NodeId, Response, State, StateMachine};
use polyraft_core::status::Health;
use tokio::time::Instant;

use super::world::{CALM, DEADLINE, FIRST, World, Written, first_nodes};
use super::{Report, Run};
use crate::harness::ledger::{Ledger, Outcomes, command, counts};
use crate::harness::memory_node::{NodeFile, NodeRemains};

/// The row that counts how often the machine was told of a restore, and the query for it.
const TOLD: &[u8] = b"told";
/// The row that a wrong replica has.
const WRONG: &[u8] = b"wrong";

/// A ledger that notes restores. On the node that `errs` names, it writes one row more.
struct Witness {
    node: NodeId,
    errs: Arc<AtomicU64>,
}

impl StateMachine for Witness {
    fn apply(
        &mut self,
        state: &mut dyn State,
        at: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        if at.group == FIRST && self.errs.load(Relaxed) == self.node.get() {
            state.put(WRONG, Bytes::new())?;
        }
        Ledger::default().apply(state, at, command)
    }

    fn query(&self, state: &dyn State, query: &[u8]) -> Result<Bytes, ApplyError> {
        match query {
            TOLD => Ok(state.get(TOLD)?.unwrap_or_default()),
            _ => Ledger::default().query(state, query),
        }
    }

    fn after_restore(&mut self, state: &mut dyn State, _: &ApplyContext) -> Result<(), ApplyError> {
        let told = [&state.get(TOLD)?.unwrap_or_default()[..], b"+"].concat();
        Ok(state.put(TOLD, told.into())?)
    }
}

struct Disasters {
    world: World,
    began: Instant,
    /// The node whose replica of the first group is wrong, or 0.
    errs: Arc<AtomicU64>,
    /// Data directories so far.
    directories: u64,
}

pub(super) async fn play(run: Run) -> Report {
    let mut this = Disasters::start(run).await;
    for _ in 0..2 {
        this.disturb().await;
    }
    match run.seed % 4 {
        0 => this.find_wrong_row().await,
        1 => Box::pin(this.restore_backup()).await,
        _ => Box::pin(this.recover_quorum()).await,
    }
    this.check_whole().await;
    if run.seed.is_multiple_of(4) {
        Box::pin(this.replace_from_one()).await;
        this.check_whole().await;
    }
    this.world.end().await
}

impl Disasters {
    async fn start(run: Run) -> Self {
        let (mut world, errs) = (World::new(run), Arc::<AtomicU64>::default());
        let (options, shared) = (&mut world.cluster.options, errs.clone());
        options.machine = Arc::new(move |node, _| Box::new(Witness { node, errs: shared.clone() }));
        options.settings.compare.interval = Duration::from_secs(3);
        options.settings.flush_interval = Duration::from_millis(world.dice.pick(&[100, 500]));
        let nodes = world.dice.pick(&[3, 3, 5]);
        let mut this = Self { world, began: Instant::now(), errs, directories: 100 };
        this.bootstrap(nodes, &[FIRST]).await;
        let on = first_nodes(nodes).skip(this.world.dice.below(nodes - 2) as usize).take(3);
        let second = this.world.any_running().api.add_group("second", on).await;
        this.world.add_group(second.expect("nothing has failed yet"), "second");
        this.settle().await;
        this
    }

    /// Starts a new cluster.
    async fn bootstrap(&mut self, nodes: u64, groups: &[GroupId]) {
        for node in first_nodes(nodes) {
            self.world.files.insert(node, NodeFile::new(first_nodes(nodes), groups));
            let empty = NodeRemains::empty(self.next_directory());
            self.start_node(node, empty);
        }
        for node in &self.world.cluster.nodes {
            node.started().await.ready(CALM).await.expect("nothing has failed yet");
        }
        self.world.cluster.node(1).api.found_registry().await.expect("nothing has failed yet");
    }

    fn next_directory(&mut self) -> u64 {
        self.directories += 1;
        self.directories
    }

    /// With a clock that has gone on while the node was down.
    fn start_node(&mut self, node: NodeId, remains: NodeRemains) {
        self.world.start(node, remains);
        self.world.node(node).clock.step_wall(self.began.elapsed().as_millis() as i64);
    }

    async fn restart(&mut self, node: NodeId) {
        let remains = self.world.crash(node).await;
        self.start_node(node, remains);
        self.world.node(node).started().await;
    }

    /// A few writes, and a moment for them.
    async fn load(&mut self) {
        for _ in 0..2 {
            let (node, group) = (self.world.any_running().id, self.world.any_group());
            self.world.write(node, group);
        }
        self.world.pass_up_to(300).await;
        self.judge();
    }

    async fn load_for(&mut self, millis: u64) {
        let until = Instant::now() + Duration::from_millis(millis);
        while Instant::now() < until {
            self.load().await;
        }
    }

    async fn under_load<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = Box::pin(work);
        loop {
            tokio::select! {
                biased;
                outcome = &mut work => return outcome,
                () = self.load() => {}
            }
        }
    }

    /// Only a wrong replica may be out of service.
    fn judge(&self) {
        for node in &self.world.cluster.nodes {
            for (group, cell) in node.parts.directory.groups() {
                let is_wrong = group == FIRST && node.id.get() == self.errs.load(Relaxed);
                if let (Health::Faulted(why), false) = (cell.status().health, is_wrong) {
                    panic!("n{} g{group} is out of service: {why}", node.id);
                }
            }
        }
    }

    /// One node is cut off or crashes, under load.
    async fn disturb(&mut self) {
        let (node, millis) = (self.world.any_running().id, self.world.dice.below(3_000));
        match self.world.dice.per_mille(500) {
            true => self.world.set_cut([node]),
            false => self.restart(node).await,
        }
        self.load_for(millis).await;
        self.world.set_cut([]);
        self.load_for(500).await;
    }

    /// Waits until every group is as the registry wants it, on nodes that all run.
    async fn settle(&mut self) {
        let until = Instant::now() + CALM;
        let is_ready = |world: &World| {
            world.cluster.nodes.iter().all(|node| {
                let knows = |it: &Written| node.api.group(&it.name).is_some();
                let is_calm = node.api.open_changes() == 0 && node.api.unready().is_empty();
                node.has_started() && is_calm && world.groups.values().all(knows)
            })
        };
        while !is_ready(&self.world) {
            assert!(Instant::now() < until, "never whole:\n{}", self.world.describe());
            self.world.pass(250).await;
            self.judge();
        }
    }

    async fn check_whole(&mut self) {
        self.settle().await;
        self.compare_all().await;
        self.world.check_reads(self.world.running()).await;
    }

    /// Compares each group while it takes writes, which reach its replicas at different times.
    async fn compare_all(&mut self) {
        for group in Vec::from_iter(self.world.groups.keys().copied()) {
            let node = self.world.any_running();
            let (id, api) = (node.id, node.api.clone());
            for _ in 0..3 {
                self.world.write(id, group);
                self.world.pass_up_to(20).await;
            }
            let compared = self.under_load(api.compare_replicas(group)).await;
            let compared = compared.expect("the node is in service");
            assert_eq!(compared.difference, None, "a false alarm in g{group}");
            let what = if compared.nodes.len() > 1 { "compared" } else { "not compared" };
            self.world.note(what, || format!("g{group}: {compared:?}"));
        }
    }

    async fn find_wrong_row(&mut self) {
        self.settle().await;
        let node = self.world.any_running().id;
        self.errs.store(node.get(), Relaxed);
        let until = Instant::now() + CALM;
        let why = loop {
            assert!(Instant::now() < until, "never found:\n{}", self.world.describe());
            self.load().await;
            if let Some(Health::Faulted(why)) =
                self.world.node(node).status(FIRST).map(|it| it.health)
            {
                break why;
            }
        };
        assert!(why.contains("the row \"wrong\" differs"), "{why}");
        self.world.note("wrong row found", || why.to_string());
        self.restart(node).await;
        self.load_for(1_000).await;
        let wrong = self.world.node(node).status(FIRST).expect("its data is kept");
        assert!(matches!(wrong.health, Health::Faulted(_)), "a restart has ended the fence");
        let api = self.world.any_running().api.clone();
        self.under_load(api.replace_replica(FIRST, node)).await.expect("the others are a quorum");
        let is_gone = |world: &World| {
            world.node(node).status(FIRST).is_none_or(|it| it.replica != wrong.replica)
        };
        assert!(self.world.wait_for(30_000, is_gone).await, "{}", self.world.describe());
        self.errs.store(0, Relaxed);
    }

    /// A linearizable read, as soon as the group answers.
    async fn read(&mut self, group: GroupId, query: &'static [u8]) -> Bytes {
        let (until, name) = (Instant::now() + CALM, self.world.groups[&group].name.clone());
        loop {
            if let Some(handle) = self.world.any_running().api.group(&name)
                && let Ok(answer) = handle.with_deadline(DEADLINE).read(query).await
            {
                return answer;
            }
            assert!(Instant::now() < until, "g{group} does not serve:\n{}", self.world.describe());
            self.world.pass(200).await;
        }
    }

    /// Checks a group that was recovered or restored, and returns its numbers. Clients go on from these.
    async fn go_on(&mut self, group: GroupId, seen_upto: u64) -> BTreeSet<u64> {
        let told = self.read(group, TOLD).await;
        assert_eq!(&told[..], b"+", "how often g{group}'s machine was told");
        let kept = counts(&self.read(group, b"").await);
        assert!(kept.iter().all(|(_, count)| *count == 1), "applied more than once: {kept:?}");
        let kept = BTreeSet::from_iter(kept.into_iter().map(|(number, _)| number));
        let (number, name) = (self.world.next_number(), self.world.groups[&group].name.clone());
        let handle = self.world.cluster.nodes.iter().find_map(|it| it.api.group(&name));
        let written = handle.expect("it has answered").propose(command(number)).await;
        if let Ok(applied) = &written {
            assert!(applied.index.get() > seen_upto, "g{group} uses entry {} again", applied.index);
        }
        let acknowledged = Vec::from_iter(kept.iter().copied());
        let mut outcomes = Outcomes { acknowledged, ..Outcomes::default() };
        outcomes.note(number, &written);
        self.world.groups.insert(group, Written { name, outcomes, ..Written::default() });
        kept
    }
}
