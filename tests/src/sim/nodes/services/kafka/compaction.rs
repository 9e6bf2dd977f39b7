//! A compacted topic: one writer, and readers that read it from its start again and again.
//!
//! Between the short faults, one node's segments are damaged and a backup is taken. In the end that is restored, in place or after
//! the topic's deletion. The old producer retries its last batch, and may begin again. Then a new topic of its name replaces it.
//! Only what clients fetch is judged, since a wrong cleaner damages all replicas alike.

mod disasters;
mod history;
mod successor;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use kafka_protocol::records::{
    self, Compression, RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};
use polyraft::{GroupId, NodeId, TopicSpec};
use polyraft_kafka::PARTITION_KIND;
use tokio::time::{Instant, sleep};

use self::disasters::Disasters;
pub use self::disasters::delete_topic;
use self::history::{History, TOMBSTONES_KEPT};
use super::link::Link;
use super::records::fetch_bytes;
use super::{Kafka, Shared, TOPIC, USER, is_retried, producer};
use crate::harness::memory_node::{MemoryNode, ServiceMachines};
use crate::sim::nodes::lasting::fault::Fault;
use crate::sim::nodes::services::clients::{Client, Clients, RETRY_PAUSE};
use crate::sim::nodes::services::{Simulated, fault_of};
use crate::sim::nodes::world::World;

/// No wrong clock is ahead by as much.
const YEAR_MS: u64 = 365 * 86_400_000;
const WRITER: Client = Client { role: "writer", number: 0, home: None, writes: true };
const READERS: u8 = 2;
/// How long the writer goes on after the restore.
const RESUMED_FOR: Duration = Duration::from_secs(8);
/// So low that a segment takes several commands, and faults meet passes.
const CLEANER_BYTES_PER_SECOND: u64 = 8 << 10;
/// A map of 60 keys, which is often full, or a large one.
const CLEANER_MEMORY_BYTES: [u64; 2] = [2_160, 1 << 20];
/// A segment may go between a fetch's lookup and its read, but not this often in a row.
const EMPTY_FETCHES_MAX: u32 = 10;
/// The place of the last offset delta in a batch's header.
const LAST_DELTA_AT: usize = 23;

pub struct Compaction {
    kafka: Kafka,
    began: Instant,
    history: Rc<RefCell<History>>,
    disasters: Disasters,
}

impl Simulated for Compaction {
    const KIND: &str = PARTITION_KIND;
    /// It waits for compaction twice, and a log whose time is ahead ages at half speed.
    const CHECK_MAX: Duration = Duration::from_secs(300);

    fn new(clients: Rc<Clients>) -> Self {
        let (memory_bytes, lag_s) =
            (CLEANER_MEMORY_BYTES[clients.below(2) as usize], 8 * clients.below(3));
        let disasters = Disasters::new(clients.any_node());
        let mut kafka = Kafka::with_users(clients, false);
        kafka.settings.cleaner_bytes_per_second = CLEANER_BYTES_PER_SECOND;
        kafka.settings.cleaner_memory_bytes = Some(memory_bytes);
        Self {
            kafka,
            began: Instant::now(),
            history: Rc::new(RefCell::new(History::new(lag_s))),
            disasters,
        }
    }

    fn machines(&mut self) -> Arc<ServiceMachines> {
        self.kafka.machines()
    }

    fn start(&mut self, node: &MemoryNode, has_listener: bool) {
        // A simulated clock begins anew at each start, and no age could then be judged.
        node.clock.step_wall(self.began.elapsed().as_millis() as i64);
        self.kafka.start(node, has_listener);
    }

    async fn begin(&mut self, world: &mut World) -> Vec<GroupId> {
        let (shared, api) = (&self.kafka.shared, world.node(NodeId::new(1)).api.clone());
        // With `delete`, segments that are far apart in time are not merged.
        let policy = world.dice.pick(&["compact", "compact,delete"]);
        let spec = TopicSpec::new(TOPIC, PARTITION_KIND)
            .setting("retention.ms", YEAR_MS.to_string())
            .voters(world.running().len() as u8)
            .setting("cleanup.policy", policy)
            .setting("message.timestamp.type", "LogAppendTime")
            .setting("segment.ms", world.dice.pick(&["1500", "6000"]))
            .setting("min.cleanable.dirty.ratio", world.dice.pick(&["0.1", "0.5"]))
            .setting("min.compaction.lag.ms", self.history.borrow().lag.as_millis().to_string())
            .setting("max.compaction.lag.ms", "25000")
            .setting("delete.retention.ms", TOMBSTONES_KEPT.as_millis().to_string());
        let topic = api.create_topic(spec).await.expect("every node runs");
        let clients = shared.clients.clone();
        let writing =
            write(shared.clone(), self.history.clone(), None, move || clients.is_ending());
        shared.clients.spawn(WRITER, writing);
        for client in
            (0..READERS).map(|number| Client { role: "reader", number, home: None, writes: false })
        {
            let mut reader = Reader::new(shared, &self.history);
            shared.clients.spawn(client, async move {
                while !reader.shared.clients.is_ending() {
                    reader.read_all(Some(client)).await;
                }
            });
        }
        let registry = api.read_metadata().await.expect("every node runs");
        Vec::from_iter(registry.partition(&topic, 0))
    }

    async fn disturb(&mut self, world: &mut World) {
        let (acknowledged, _) = self.history.borrow().last_acknowledged();
        self.disasters.back_up_at_times(world, acknowledged).await;
        self.disasters.damage_segment(world);
    }

    fn on_lasting_fault(&mut self, _: NodeId, _: NodeId) {
        if fault_of(self.kafka.shared.clients.seed) == Fault::WrongStamp {
            self.history.borrow_mut().clocks_jumped = Some(Instant::now());
        }
    }

    async fn check(&mut self, world: &mut World) {
        self.await_compacted().await;
        let is_deleted_first = self.kafka.shared.clients.below(2) == 0;
        let restored = self.disasters.restore(world, is_deleted_first).await;
        if let Some(saved_end) = restored {
            self.resume(saved_end, is_deleted_first).await;
            self.await_compacted().await;
        }
        successor::check(&self.kafka.shared, world, restored.is_some()).await;
    }
}

impl Compaction {
    /// Writes to a restored log, which must reach `saved_end`. The producer of its last batch retries that. It then begins at
    /// sequence 0 if it has seen the topic deleted; otherwise a new producer follows.
    async fn resume(&self, saved_end: i64, was_deleted: bool) {
        let shared = &self.kafka.shared;
        let mut link = Link::new(shared.clone(), USER, shared.clients.any_node());
        let end = loop {
            match fetch_bytes(&mut link, (0, saved_end), 1).await {
                Some((_, end)) if end >= saved_end => break end,
                _ => sleep(RETRY_PAUSE).await,
            }
        };
        self.history.borrow_mut().restored(end);
        let last = (self.history.borrow().batches.range(..end).next_back())
            .map(|(first, (id, batch))| (*first, *id, batch.clone()));
        if let Some((first, _, batch)) = &last {
            let base_offset = append(&mut link, batch, *first).await;
            assert_eq!(base_offset, *first, "a retry is doubled");
            shared.clients.note("retried after a restore", String::new);
        }
        let id = last.filter(|_| was_deleted).map(|(_, id, _)| id);
        let until = Instant::now() + RESUMED_FOR;
        write(shared.clone(), self.history.clone(), id, || Instant::now() >= until).await;
    }

    /// In the end the log has the last value of each key, its last record, and nothing else. If its time is a month ahead, only later records make it age.
    async fn await_compacted(&self) {
        let shared = &self.kafka.shared;
        let mut reader = Reader::new(shared, &self.history);
        let (live, end) = (self.history.borrow().live_offsets(), self.history.borrow().end());
        let is_compacted = |offset: &i64| *offset + 1 >= end || live.binary_search(offset).is_ok();
        while !reader.read_all(None).await.iter().all(is_compacted) {
            self.history.borrow().check();
            if self.history.borrow().clocks_jumped.is_some() {
                write(shared.clone(), self.history.clone(), None, || true).await;
            }
            sleep(10 * RETRY_PAUSE).await;
        }
        self.history.borrow().check();
        self.kafka.shared.clients.note("all compacted", String::new);
    }
}

/// One batch at a time, with idempotence: so the log has them once and in order. The last ones delete keys.
/// It begins at sequence 0, with a new producer id unless it has one.
async fn write(
    shared: Rc<Shared>,
    history: Rc<RefCell<History>>,
    id: Option<i64>,
    is_ending: impl Fn() -> bool,
) {
    let (mut link, clients) =
        (Link::new(shared.clone(), USER, shared.clients.any_node()), &shared.clients);
    let id = loop {
        let found = match id {
            None => producer::new_id(&mut link).await,
            known => known,
        };
        match found {
            Some(id) => break id,
            None => sleep(RETRY_PAUSE).await,
        }
    };
    let (began_at, mut is_last) = (history.borrow().end(), false);
    while !is_last {
        is_last = is_ending();
        let first = history.borrow().end();
        let add = |offset: i64| {
            // Most writes are of a few recent keys, so old segments lose only single records.
            let recent = offset as u64 / 8;
            let key = if clients.below(8) == 0 {
                clients.below(recent + 1)
            } else {
                recent + clients.below(4)
            };
            let is_tombstone = is_last || clients.below(4) == 0;
            history.borrow_mut().sent(key, is_tombstone);
            let sequence = (offset - began_at) as i32;
            records::Record { sequence, ..record(id, offset, key, is_tombstone) }
        };
        let (records, mut batch) =
            (Vec::from_iter((first..=first + clients.below(4) as i64).map(add)), BytesMut::new());
        let options = RecordEncodeOptions { version: 2, compression: Compression::None };
        RecordBatchEncoder::encode(&mut batch, &records, &options).expect("it is valid");
        batch[..8].fill(0);
        let batch = batch.freeze();
        history.borrow_mut().batches.insert(first, (id, batch.clone()));
        let base_offset = append(&mut link, &batch, first).await;
        history.borrow_mut().acknowledged(base_offset);
        clients.step(WRITER, || format!("{} at {first}", records.len()));
        clients.pause_up_to(400).await;
    }
}

/// Its value is its offset.
fn record(producer_id: i64, offset: i64, key: u64, is_tombstone: bool) -> records::Record {
    records::Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id,
        producer_epoch: 0,
        timestamp_type: TimestampType::Creation,
        offset,
        sequence: 0,
        timestamp: 1,
        key: Some(key.to_string().into()),
        value: (!is_tombstone).then(|| offset.to_string().into()),
        headers: Default::default(),
    }
}

/// Sends a batch until it is acknowledged.
async fn append(link: &mut Link, batch: &Bytes, offset: i64) -> i64 {
    loop {
        match produce(link, batch.clone(), offset).await {
            Some(base_offset) => return base_offset,
            None => sleep(RETRY_PAUSE).await,
        }
    }
}

async fn produce(link: &mut Link, batch: Bytes, offset: i64) -> Option<i64> {
    link.find_leader(0).await?;
    let answer = link.call(producer::VERSION, &producer::request(0, batch)).await?;
    let answer = &answer.responses[0].partition_responses[0];
    if answer.error_code != 0 {
        assert!(is_retried(answer.error_code), "the batch at {offset} fails: {answer:?}");
        link.is_routed = false;
        return None;
    }
    Some(answer.base_offset)
}

struct Reader {
    shared: Rc<Shared>,
    link: Link,
    history: Rc<RefCell<History>>,
}

impl Reader {
    fn new(shared: &Rc<Shared>, history: &Rc<RefCell<History>>) -> Self {
        let link = Link::new(shared.clone(), USER, shared.clients.any_node());
        Self { shared: shared.clone(), link, history: history.clone() }
    }

    /// The offsets of all records up to the last that was acknowledged before the call. Each fetch is a step of `client`.
    async fn read_all(&mut self, client: Option<Client>) -> Vec<i64> {
        let (clients, (end, _)) =
            (self.shared.clients.clone(), self.history.borrow().last_acknowledged());
        let (mut found, mut position, mut empty_fetches) = (Vec::new(), 0, 0);
        while position < end {
            let (known_end, as_of) = self.history.borrow().last_acknowledged();
            let bytes_max = 1 << (8 + clients.below(7));
            let offset = self.history.borrow().with_jump(position);
            let Some((data, log_end)) = fetch_bytes(&mut self.link, (0, offset), bytes_max).await
            else {
                sleep(RETRY_PAUSE).await;
                continue;
            };
            let log_end = self.history.borrow().without_jump(log_end);
            empty_fetches =
                if data.is_empty() && position < log_end { empty_fetches + 1 } else { 0 };
            assert!(empty_fetches < EMPTY_FETCHES_MAX, "a reader stays at {position} of {log_end}");
            // A replica that is behind may show what others have removed long ago.
            position =
                self.judge(data, position, as_of.filter(|_| log_end >= known_end), &mut found);
            if let Some(client) = client {
                clients.step(client, || format!("at {position}"));
                clients.pause_up_to(100).await;
            }
        }
        sleep(RETRY_PAUSE).await;
        found
    }

    /// Notes the records of one fetch, and returns the position after them.
    fn judge(
        &self,
        mut data: Bytes,
        mut position: i64,
        as_of: Option<Instant>,
        found: &mut Vec<i64>,
    ) -> i64 {
        let mut history = self.history.borrow_mut();
        while data.has_remaining() {
            let end = (&data[..]).get_i64() + i64::from((&data[LAST_DELTA_AT..]).get_i32()) + 1;
            let end = history.without_jump(end);
            assert!(end > position, "a batch that ends at {end} follows {position}");
            let mut batch = RecordBatchDecoder::decode(&mut data).expect("a valid batch");
            batch.records.iter_mut().for_each(|it| it.offset = history.without_jump(it.offset));
            let asked = position;
            for fetched in batch.records.into_iter().filter(|it| it.offset >= asked) {
                assert!(fetched.offset >= position, "offsets fall at {position}");
                let (key, is_tombstone) = history.seen(position..fetched.offset, as_of);
                let written = record(0, fetched.offset, key, is_tombstone);
                assert_eq!((fetched.key, fetched.value), (written.key, written.value));
                found.push(fetched.offset);
                position = fetched.offset + 1;
            }
            assert_eq!(position, end, "some clients stay at a batch that ends with no record");
        }
        position
    }
}
