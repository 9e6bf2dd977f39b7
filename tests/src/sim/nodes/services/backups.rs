//! Workload: a careless operator backs up, restores, recovers and rebuilds a cluster with keyspaces, a bank and Kafka's topics.
//!
//! ```text
//! seed → five nodes in three zones, under load → a backup → three of: a backup (whole, partial, interrupted, pruning, beside a
//!        crash), a restore (in place, of one topic, into a new cluster), a recovery, a drain, growth and a removal
//! after each: every group has its voters, any one zone may fail, the books balance, nothing is lost that no plan has announced,
//!             the consumers get every record that was acknowledged since the last loss, and no retry is doubled
//! ```
//!
//! Backups are real files, written by the simulator's own thread.

mod bank;
pub mod held;
mod operator;
mod records;
mod retries;

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use polyraft::backup::transfer;
use polyraft::{Node, NodeId, TopicSpec};
use polyraft_kafka::PARTITION_KIND;
use polyraft_kafka::simulation::Machines;
use tempfile::TempDir;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use self::bank::{Bank, Books};
use self::records::Records;
use crate::harness::memory_node::{NodeFile, NodeRemains};
use crate::sim::nodes::world::{CALM, FIRST, World, first_nodes};
use crate::sim::nodes::{Report, Run};

struct Operator {
    world: World,
    began: Instant,
    folder: TempDir,
    books: Rc<Books>,
    records: Rc<Records>,
    clients: Vec<JoinHandle<()>>,
    /// The backups that were finished, the oldest first.
    taken: Vec<operator::Taken>,
    /// Batches that the last backup has.
    unanswered: Vec<retries::Unanswered>,
}

pub async fn play(run: Run) -> Report {
    let mut this = Operator::new(run);
    this.bootstrap().await;
    this.api().add_group(bank::PINNED, first_nodes(3)).await.expect("nothing has failed yet");
    this.check().await;
    Box::pin(this.back_up_all()).await;
    for _ in 0..3 {
        Box::pin(this.act()).await;
        this.check().await;
    }
    this.stop_clients().await;
    this.world.end().await
}

impl Operator {
    fn new(run: Run) -> Self {
        transfer::block_in_place();
        let mut world = World::new(run);
        let options = &mut world.cluster.options;
        options.machine = Arc::new(|_, _| Box::new(Bank));
        options.settings.flush_interval = Duration::from_millis(world.dice.pick(&[20, 100, 500]));
        options.settings.balance.interval = Duration::from_secs(3);
        let folder =
            TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).expect("there is room");
        let (books, records, clients, taken, unanswered) = Default::default();
        Self { world, began: Instant::now(), folder, books, records, clients, taken, unanswered }
    }

    /// Starts a new cluster, whose services create their topics.
    async fn bootstrap(&mut self) {
        self.world.files.clear();
        for node in first_nodes(5) {
            self.world.files.insert(node, NodeFile::new(first_nodes(5), &[FIRST]));
            self.start_empty(node);
        }
        let api = self.world.bootstrap_registry().await;
        let log = TopicSpec::new(records::TOPIC, PARTITION_KIND).setting("retention.ms", "-1");
        for spec in
            [TopicSpec::new(bank::TOPIC, "bank").partitions(bank::PARTITIONS), log.partitions(2)]
        {
            api.create_topic(spec).await.expect("nothing has failed yet");
        }
    }

    /// Nodes 1 to 3 have a zone each. In odd seeds all others join the first, which then has most nodes.
    fn zone_of(&self, node: NodeId) -> &'static str {
        let is_in_first = node.get() > 3 && self.world.run.seed % 2 == 1;
        if is_in_first { "a" } else { ["c", "a", "b"][node.get() as usize % 3] }
    }

    fn start(&mut self, node: NodeId, remains: NodeRemains) {
        let (machines, zone) = (Machines::default(), self.zone_of(node));
        let (options, own) = (&mut self.world.cluster.options, machines.clone());
        options.settings.profile.labels.zone = zone.into();
        options.service = Arc::new(move |group| own.of(group));
        self.world.start(node, remains);
        let started = self.world.node(node);
        started.clock.step_wall(self.began.elapsed().as_millis() as i64);
        self.records.start_broker(started, machines);
        self.books.nodes.borrow_mut().insert(node, started.api.clone());
    }

    fn start_empty(&mut self, node: NodeId) {
        let data = self.world.next_number();
        self.start(node, NodeRemains::empty(data));
    }

    async fn crash(&mut self, node: NodeId) -> NodeRemains {
        self.records.forget_broker(node);
        self.books.nodes.borrow_mut().remove(&node);
        self.world.crash(node).await
    }

    fn api(&mut self) -> Node {
        self.world.any_running().api.clone()
    }

    fn start_clients(&mut self) {
        if self.clients.is_empty() {
            for partition in 0..2 {
                let seed = self.world.dice.below(u64::MAX);
                self.clients.push(actix::spawn(self.books.clone().transfer(seed)));
                self.clients.push(actix::spawn(self.records.clone().produce(partition)));
                self.clients.push(actix::spawn(self.records.clone().consume(partition)));
            }
        }
    }

    /// Returns once their last calls have ended too.
    async fn stop_clients(&mut self) {
        self.clients.drain(..).for_each(|client| client.abort());
        self.world.pass(1_500).await;
    }

    /// Waits until every group has its voters, and would go on without any one zone.
    async fn settle(&mut self) {
        let until = Instant::now() + CALM;
        while let Some(why) = self.unsettled().await {
            assert!(Instant::now() < until, "{why}\n{}", self.world.describe());
            self.world.pass(500).await;
        }
    }

    async fn unsettled(&mut self) -> Option<String> {
        if let Some(node) = self.world.cluster.nodes.iter().find(|it| !it.api.unready().is_empty())
        {
            return Some(format!("n{} is not ready", node.id));
        }
        let health = self.api().health().await;
        let is_calm = health.registry.as_ref().is_some_and(|it| it.open_changes() == 0);
        if !health.is_confirmed || !is_calm || !health.lost_partitions().is_empty() {
            return Some(format!(
                "the registry is changing, or has lost {:?}",
                health.lost_partitions()
            ));
        }
        let short = health.groups.values().find(|it| it.lacks_replicas() || it.live.len() < 3);
        let risks = ["a", "b", "c"].into_iter().flat_map(|zone| {
            let nodes = self.world.running().into_iter().filter(|it| self.zone_of(*it) == zone);
            health.risks_without(&BTreeSet::from_iter(nodes))
        });
        short
            .map(|group| format!("{group:?}"))
            .into_iter()
            .chain(risks.map(|it| it.to_string()))
            .next()
    }

    async fn check(&mut self) {
        self.start_clients();
        self.world.pass_up_to(2_000).await;
        let (until, progress) = (Instant::now() + CALM, self.records.acknowledged());
        while !self.records.have_passed(&progress) {
            assert!(
                Instant::now() < until,
                "Kafka's clients stand still\n{}",
                self.world.describe()
            );
            self.world.pass(200).await;
        }
        self.records.assert_none_skipped(&progress);
        self.settle().await;
        Box::pin(self.retry_unanswered()).await;
        self.books.assert_balanced().await;
        let acknowledged = self.books.acknowledged.borrow().clone();
        self.books.assert_has(&acknowledged).await;
        self.world.note("acknowledged", || format!("{} transfers", acknowledged.len()));
    }
}
