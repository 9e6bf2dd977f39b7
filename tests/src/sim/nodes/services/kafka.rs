//! Kafka's service in the simulator: producers with and without idempotence, a consumer group, and a user who is removed.
//!
//! The clients use the codec of the crate `kafka-protocol`, which shares nothing with the server's.

mod compaction;
mod consumer;
pub(super) mod link;
mod newcomer;
pub(super) mod producer;
pub(super) mod records;
mod stalled_senders;
mod transactions;
mod waiting_reader;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::ResponseError;
use polyraft::{GroupId, NodeId, TopicSpec};
use polyraft_kafka::simulation::{Broker, Machines};
use polyraft_kafka::{KafkaSettings, PARTITION_KIND};
use tokio::time::{Instant, sleep};

pub use self::compaction::{Compaction, delete_topic};
use self::link::Link;
use self::records::Told;
pub use self::transactions::Transactions;
use super::clients::{Client, Clients, RETRY_PAUSE};
use super::tasks::Tasks;
use super::{SETTLE_TIMEOUTS, Simulated, USERS_AGE_MAX};
use crate::harness::memory_node::{MemoryNode, ServiceMachines};
use crate::sim::nodes::world::World;

pub const TOPIC: &str = "t";
const PARTITIONS: i32 = 2;
/// One with idempotence and one without, for each partition.
const PRODUCERS: u8 = 2 * PARTITIONS as u8;
/// In some seeds, larger commands go through the log in parts. Every batch is larger.
const WHOLE_COMMAND_BYTES: usize = 80;
const USER: &str = "app";
const REMOVED_USER: &str = "former";

/// What the clients of one run share.
struct Shared {
    clients: Rc<Clients>,
    has_users: bool,
    brokers: RefCell<BTreeMap<NodeId, (Broker, Tasks)>>,
    told: RefCell<Told>,
}

pub struct Kafka {
    shared: Rc<Shared>,
    /// Of the node that starts next.
    machines: Machines,
    settings: KafkaSettings,
}

impl Kafka {
    fn with_users(clients: Rc<Clients>, has_users: bool) -> Self {
        let ((brokers, told), mut settings) = (Default::default(), KafkaSettings::default());
        (settings.sasl, settings.group_initial_delay) = (has_users, Duration::ZERO);
        let shared = Rc::new(Shared { clients, has_users, brokers, told });
        Self { shared, machines: Machines::default(), settings }
    }
}

/// Whether Kafka's clients try again after this error.
fn is_retried(code: i16) -> bool {
    ResponseError::try_from_code(code).is_some_and(|error| error.is_retriable())
}

impl Shared {
    fn broker(&self, node: NodeId) -> Option<(Broker, Tasks)> {
        self.brokers.borrow().get(&node).cloned()
    }

    async fn set_user(&self, through: NodeId, name: &str, exists: bool) {
        loop {
            let (broker, _) = self.broker(through).expect("that node runs");
            match broker.set_user(name, exists).await {
                // An earlier attempt may have removed it.
                Err(why) if exists || !why.contains("there is no Kafka user") => {
                    sleep(RETRY_PAUSE).await;
                }
                _ => return,
            }
        }
    }
}

impl Simulated for Kafka {
    const KIND: &str = PARTITION_KIND;

    fn new(clients: Rc<Clients>) -> Self {
        let has_users = clients.below(2) == 0;
        Self::with_users(clients, has_users)
    }

    fn machines(&mut self) -> Arc<ServiceMachines> {
        self.machines = match self.shared.clients.seed % 4 {
            3 => Machines::with_long_commands(WHOLE_COMMAND_BYTES),
            _ => Machines::default(),
        };
        let machines = self.machines.clone();
        Arc::new(move |group| machines.of(group))
    }

    fn start(&mut self, node: &MemoryNode, has_listener: bool) {
        let (shared, id, tasks) = (self.shared.clone(), node.id, Tasks::of(node));
        let (parts, started) = ((node.api.clone(), self.machines.clone()), node.start_ended());
        let settings = self.settings.clone();
        shared.brokers.borrow_mut().remove(&id);
        tasks.clone().spawn(async move {
            started.await;
            let address = has_listener.then(|| (format!("node-{id}"), 9092));
            let broker = Broker::start(parts, settings, address, |task| tasks.spawn(task));
            shared.brokers.borrow_mut().insert(id, (broker, tasks));
        });
    }

    async fn begin(&mut self, world: &mut World) -> Vec<GroupId> {
        let (shared, first) = (&self.shared, NodeId::new(1));
        let api = world.node(first).api.clone();
        let spec = TopicSpec::new(TOPIC, PARTITION_KIND).partitions(PARTITIONS as u32);
        let spec = spec.voters(world.running().len() as u8).setting("retention.ms", "-1");
        let spec = spec.setting("message.timestamp.type", "LogAppendTime");
        let topic = api.create_topic(spec.setting("segment.ms", "20000")).await;
        let topic = topic.expect("every node runs");
        for user in [USER, REMOVED_USER].into_iter().filter(|_| shared.has_users) {
            shared.set_user(first, user, true).await;
        }
        let client = |role, number, writes| Client { role, number, home: None, writes };
        for number in 0..PRODUCERS {
            let client = client("producer", number, true);
            shared.clients.spawn(client, producer::run(shared.clone(), client));
        }
        for client in (0..PARTITIONS as u8).map(|number| client("consumer", number, false)) {
            shared.clients.spawn(client, consumer::run(shared.clone(), client));
        }
        for node in shared.clients.nodes() {
            shared.clients.spawn_unjudged(newcomer::run(shared.clone(), node));
        }
        let registry = api.read_metadata().await.expect("every node runs");
        (0..PARTITIONS as u32).filter_map(|index| registry.partition(&topic, index)).collect()
    }

    /// Removes a user, who goes on calling the victim, where readers wait too. Later some clients of the sound node stall.
    fn on_lasting_fault(&mut self, victim: NodeId, sound: NodeId) {
        for partition in 0..PARTITIONS {
            self.shared.clients.spawn_unjudged(waiting_reader::run(
                self.shared.clone(),
                victim,
                partition,
            ));
        }
        if self.shared.clients.below(3) == 0 {
            let stall = stalled_senders::run(self.shared.clone(), sound);
            self.shared.clients.spawn_unjudged(async {
                sleep(Duration::from_secs(SETTLE_TIMEOUTS)).await;
                stall.await;
            });
        }
        let shared = self.shared.clone();
        actix::spawn(async move {
            if shared.has_users {
                shared.set_user(sound, REMOVED_USER, false).await;
                sleep(USERS_AGE_MAX).await;
                let until = Instant::now() + USERS_AGE_MAX;
                while Instant::now() < until {
                    let mut link = Link::new(shared.clone(), REMOVED_USER, victim);
                    let told = link.metadata().await.map(|answer| answer.topics[0].error_code);
                    let is_refused = |code| code == ResponseError::TopicAuthorizationFailed.code();
                    assert!(told.is_none_or(is_refused), "n{victim} lets a removed user in");
                    shared.clients.note("removed user refused", String::new);
                    sleep(10 * RETRY_PAUSE).await;
                }
            }
        });
    }

    async fn check(&mut self, _: &mut World) {
        for partition in 0..PARTITIONS {
            let mut link = Link::new(self.shared.clone(), USER, NodeId::new(1));
            let mut log = Vec::new();
            loop {
                match records::fetch(&mut link, partition, log.len() as i64).await {
                    Some((more, end)) if log.len() as i64 >= end && more.is_empty() => break,
                    Some((more, _)) => log.extend(more),
                    None => sleep(RETRY_PAUSE).await,
                }
            }
            self.shared.told.borrow().check(partition, &log);
        }
    }
}
