//! Transactions over two partitions and a group's offsets: producers of both protocols, and readers of committed records.
//!
//! On five nodes a coordinator may have no replica of a partition. Half of the runs compact the topic. Some take a backup between the short faults, and in the end restore all of it, the topic, or the coordinators.

mod ledger;
mod producer;
mod reader;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use polyraft::backup::{BackupOptions, RestoreOptions, transfer};
use polyraft::{GroupId, NodeId, TopicSpec};
use polyraft_kafka::PARTITION_KIND;
use polyraft_service::mutation::{Mutation, set_pauses};
use tempfile::TempDir;
use tokio::time::sleep;

use self::ledger::{Fate, Ledger};
use self::producer::Producer;
use self::reader::Reader;
use super::{Kafka, PARTITIONS, Shared, TOPIC};
use crate::harness::memory_node::{MemoryNode, ServiceMachines};
use crate::sim::nodes::services::Simulated;
use crate::sim::nodes::services::clients::{Client, Clients, RETRY_PAUSE};
use crate::sim::nodes::world::World;

/// Those with an even number speak the older protocol. One more vanishes as the lasting fault begins.
const PRODUCERS: u8 = 4;
const COORDINATORS: &str = "__transaction_state";
/// So low that a segment takes several commands, and fetches meet passes.
const CLEANER_BYTES_PER_SECOND: u64 = 32 << 10;

pub struct Transactions {
    kafka: Kafka,
    began: tokio::time::Instant,
    ledger: Rc<RefCell<Ledger>>,
    saved: Option<Saved>,
    has_lasting_fault: Rc<Cell<bool>>,
}

struct Saved {
    folder: TempDir,
    is_of_one_moment: bool,
    /// As it was before the backup began.
    ledger: Ledger,
}

fn compacts(seed: u64) -> bool {
    seed.is_multiple_of(2)
}

/// The one topic that a seed restores; `None` for all.
fn restored_alone(seed: u64) -> Option<&'static str> {
    match seed % 7 {
        3 => Some(COORDINATORS),
        2 | 5 => Some(TOPIC),
        _ => None,
    }
}

impl Simulated for Transactions {
    const KIND: &str = PARTITION_KIND;
    const CHECK_MAX: Duration = Duration::from_secs(300);

    fn new(clients: Rc<Clients>) -> Self {
        transfer::block_in_place();
        let dice = clients.clone();
        set_pauses(Some(Box::new(move || {
            let pauses = dice.is_turbulent() && dice.below(6) == 0;
            pauses.then(|| Duration::from_millis(dice.below(1 << (4 + dice.below(10)))))
        })));
        let mut kafka = Kafka::with_users(clients, false);
        kafka.settings.cleaner_bytes_per_second = CLEANER_BYTES_PER_SECOND;
        kafka.settings.cleaner_memory_bytes = Some(1 << 20);
        let (ledger, saved, has_lasting_fault) = Default::default();
        Self { kafka, began: tokio::time::Instant::now(), ledger, saved, has_lasting_fault }
    }

    fn machines(&mut self) -> Arc<ServiceMachines> {
        self.kafka.machines()
    }

    fn start(&mut self, node: &MemoryNode, has_listener: bool) {
        // A simulated clock begins anew at each start.
        node.clock.step_wall(self.began.elapsed().as_millis() as i64);
        self.kafka.start(node, has_listener);
    }

    async fn begin(&mut self, world: &mut World) -> Vec<GroupId> {
        let (shared, api) = (&self.kafka.shared, world.node(NodeId::new(1)).api.clone());
        let spec = TopicSpec::new(TOPIC, PARTITION_KIND)
            .partitions(PARTITIONS as u32)
            .voters(3)
            .setting("retention.ms", "-1")
            .setting(
                "cleanup.policy",
                if compacts(shared.clients.seed) { "compact" } else { "delete" },
            )
            .setting("segment.ms", world.dice.pick(&["1000", "6000"]))
            .setting("min.cleanable.dirty.ratio", "0.05")
            .setting("delete.retention.ms", world.dice.pick(&["0", "5000"]));
        self.ledger.borrow_mut().may_lack_markers = compacts(shared.clients.seed);
        let topic = api.create_topic(spec).await.expect("every node runs");
        for number in 0..PRODUCERS {
            let client = Client { role: "producer", number, home: None, writes: true };
            shared.clients.spawn(client, Producer::new(shared, &self.ledger, number).run(client));
        }
        let vanishing = Producer::new(shared, &self.ledger, PRODUCERS);
        actix::spawn(vanishing.vanish(self.has_lasting_fault.clone()));
        for number in 0..PARTITIONS as u8 {
            let client = Client { role: "reader", number, home: None, writes: false };
            shared
                .clients
                .spawn(client, Reader::new(shared, &self.ledger, number.into()).run(client));
        }
        let registry = api.read_metadata().await.expect("every node runs");
        let groups = (0..PARTITIONS as u32).filter_map(|index| registry.partition(&topic, index));
        let groups = Vec::from_iter(groups);
        shared.clients.spawn_unjudged(repeat_markers(shared.clone(), groups.clone()));
        groups
    }

    async fn disturb(&mut self, world: &mut World) {
        if self.saved.is_some() || !world.dice.per_mille(300) {
            return;
        }
        let folder =
            TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).expect("there is room");
        let (api, mut options) = (world.any_running().api.clone(), BackupOptions::default());
        options.groups = [TOPIC, "__consumer_offsets", COORDINATORS].map(String::from).into();
        options.groups.retain(|it| it != COORDINATORS || !Mutation::CoordinatorsLeftOut.is_on());
        let ledger = self.ledger.borrow().clone();
        let taken = Box::pin(api.backup(folder.path(), options)).await;
        let taken = taken.unwrap_or_else(|error| panic!("{error}\n{}", world.describe()));
        if let Some(missing) = taken.manifest.missing.first() {
            // Some seeds have less memory than one write buffer takes.
            let has_memory = world.cluster.options.settings.memory_bytes == usize::MAX;
            assert!(!has_memory, "the backup lacks {}: {}", missing.title, missing.why);
            return world.note("backup incomplete", || missing.why.clone());
        }
        let is_of_one_moment = taken.manifest.groups.iter().all(|it| it.is_at_moment);
        self.saved = Some(Saved { folder, is_of_one_moment, ledger });
    }

    fn on_lasting_fault(&mut self, _: NodeId, _: NodeId) {
        self.has_lasting_fault.set(true);
    }

    async fn check(&mut self, world: &mut World) {
        self.check_all(true).await;
        for (node, (broker, _)) in self.kafka.shared.brokers.borrow().iter() {
            assert_eq!(broker.resolved(), 0, "a participant on n{node} has ended a transaction");
        }
        let Some(Saved { folder, is_of_one_moment, ledger }) = self.saved.take() else { return };
        let (api, mut options) = (world.any_running().api.clone(), RestoreOptions::default());
        let (what, only) = match restored_alone(self.kafka.shared.clients.seed) {
            None if is_of_one_moment => ("restored", None),
            Some(COORDINATORS) => ("coordinators restored", Some(COORDINATORS)),
            _ => ("topic restored", Some(TOPIC)),
        };
        options.replace = true;
        options.groups.extend(only.map(String::from));
        let restored = Box::pin(api.restore(folder.path(), options)).await;
        restored.unwrap_or_else(|error| panic!("{error}\n{}", world.describe()));
        world.note(what, String::new);
        if only != Some(COORDINATORS) {
            self.ledger.borrow_mut().go_back_to(&ledger, only.is_none());
        }
        let has_offsets = only != Some(TOPIC);
        self.check_all(has_offsets).await;

        for number in 0..PRODUCERS {
            let mut producer = Producer::new(&self.kafka.shared, &self.ledger, number);
            let fate = producer.transaction(true).await;
            assert_eq!(fate, Some(Fate::Committed), "a new producer after the restore");
        }
        self.check_all(has_offsets).await;
    }
}

/// Amid short faults, markers come a second time, up to some transactions later.
async fn repeat_markers(shared: Rc<Shared>, partitions: Vec<GroupId>) {
    let clients = &shared.clients;
    while !clients.is_ending() {
        sleep(5 * RETRY_PAUSE).await;
        if let Some((broker, tasks)) =
            shared.broker(clients.any_node()).filter(|_| clients.is_turbulent())
        {
            let id = format!("p{}", clients.below(PRODUCERS.into()));
            let partition = partitions[clients.below(PARTITIONS as u64) as usize];
            let delay = Duration::from_millis(clients.below(1_000));
            tasks.spawn(async move { _ = broker.repeat_marker(&id, partition, delay).await });
        }
    }
}

impl Transactions {
    /// Whether a seed has what this broken variant needs.
    pub fn can_show(mutation: Mutation, seed: u64) -> bool {
        use Mutation::*;
        match mutation {
            OpenCompacted | AbortedKeysMapped | MarkersAreKeys | FileUnconfirmed => compacts(seed),
            EmptyEndForgotten => !compacts(seed),
            NothingResolved => restored_alone(seed) == Some(TOPIC),
            ProducerIdKept => restored_alone(seed) == Some(COORDINATORS),
            CoordinatorsLeftOut | DecidedAborted => restored_alone(seed).is_none(),
            _ => true,
        }
    }

    /// Waits until no transaction is open. With `has_offsets`, the committed offsets must match the records.
    async fn check_all(&self, has_offsets: bool) {
        let (shared, mut visible) = (&self.kafka.shared, Vec::new());
        let mut offsets = Vec::new();
        for number in (0..PRODUCERS).filter(|_| has_offsets) {
            offsets.push(Producer::new(shared, &self.ledger, number).stable_offset().await);
        }
        for partition in 0..PARTITIONS {
            visible.push(Reader::new(shared, &self.ledger, partition).read_to_the_end().await);
        }
        self.ledger.borrow_mut().check(&visible, &offsets);
    }
}
