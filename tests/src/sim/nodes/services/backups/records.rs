//! Kafka's clients: for each partition a producer, and a consumer that keeps its position only in its group's offsets.
//!
//! The consumer checks no leader epoch, and goes to the end when its offset is out of range, as many real ones do.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{
    FetchRequest, FindCoordinatorRequest, GroupId, InitProducerIdRequest, OffsetCommitRequest,
    OffsetFetchRequest,
};
use kafka_protocol::protocol::{Request, StrBytes};
use kafka_protocol::records::RecordBatchDecoder;
use polyraft::NodeId;
use polyraft_kafka::KafkaSettings;
use polyraft_kafka::simulation::{Broker, Machines};
use polyraft_service::listener::Connection;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use crate::harness::memory_node::MemoryNode;
pub use crate::sim::nodes::services::kafka::TOPIC;
use crate::sim::nodes::services::kafka::link::{decoded, framed, topic};
use crate::sim::nodes::services::kafka::producer;
use crate::sim::nodes::services::kafka::records::Record;
use crate::sim::nodes::services::tasks::Tasks;

const GROUP: StrBytes = StrBytes::from_static_str("g");
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const PRODUCER_PAUSE: Duration = Duration::from_millis(200);
const CONSUMER_PAUSE: Duration = Duration::from_millis(500);

/// The numbers of records, by partition.
type Numbers = [BTreeSet<u32>; 2];

/// The answer `INVALID_RECORD`.
#[derive(Debug, PartialEq)]
pub struct Refused;

/// Shared by the clients.
#[derive(Default)]
pub struct Records {
    brokers: RefCell<BTreeMap<NodeId, (Broker, Tasks)>>,
    seen: RefCell<Seen>,
}

#[derive(Default)]
struct Seen {
    last_number: u32,
    /// Records up to this number may be lost.
    lost_upto: u32,
    acknowledged: Numbers,
    consumed: Numbers,
    /// The offset behind each partition's last acknowledged record.
    ends: [i64; 2],
}

/// The records that were acknowledged at one time, and the last number so far.
pub struct Progress(Numbers, u32);

impl Records {
    pub fn start_broker(self: &Rc<Self>, node: &MemoryNode, machines: Machines) {
        let (this, id, tasks) = (self.clone(), node.id, Tasks::of(node));
        let (parts, started) = ((node.api.clone(), machines), node.start_ended());
        tasks.clone().spawn(async move {
            started.await;
            let address = Some((format!("node-{id}"), 9092));
            let broker =
                Broker::start(parts, KafkaSettings::default(), address, |task| tasks.spawn(task));
            this.brokers.borrow_mut().insert(id, (broker, tasks));
        });
    }

    pub fn forget_broker(&self, node: NodeId) {
        self.brokers.borrow_mut().remove(&node);
    }

    /// Asks the broker at this place, and moves on to the next unless `read` takes its answer.
    async fn call<R: Request, T>(
        &self,
        place: &mut usize,
        (version, request): (i16, &R),
        read: impl FnOnce(R::Response) -> Option<T>,
    ) -> Option<T> {
        let broker = self.brokers.borrow().values().cycle().nth(*place % 60).cloned();
        let answer = async {
            let (broker, tasks) = broker?;
            let (mut own, other) = tokio::io::duplex(64 << 10);
            tasks.spawn(broker.serve(Connection::over(
                other,
                SocketAddr::from(([127, 0, 0, 1], 1)),
                None,
            ))?);
            own.write_all(&framed(version, request)).await.ok()?;
            let mut frame = vec![0; own.read_u32().await.ok()? as usize];
            own.read_exact(&mut frame).await.ok()?;
            read(decoded::<R>(version, frame.into()))
        };
        let answer = timeout(REQUEST_TIMEOUT, answer).await.ok().flatten();
        *place += usize::from(answer.is_none());
        answer
    }

    /// As a monitor does. It creates the internal topics.
    pub async fn find_coordinator(&self, place: &mut usize) {
        self.call(place, (1, &FindCoordinatorRequest::default().with_key(GROUP)), Some).await;
    }

    /// The batch's offset, if it is acknowledged. `None` if it may be sent again.
    pub async fn append(
        &self,
        place: &mut usize,
        partition: usize,
        batch: Bytes,
    ) -> Option<Result<i64, Refused>> {
        let request = producer::request(partition as i32, batch).with_timeout_ms(1_000);
        self.call(place, (8, &request), |answer| {
            let answer = answer.responses.first()?.partition_responses.first()?;
            match ResponseError::try_from_code(answer.error_code) {
                None => Some(Ok(answer.base_offset)),
                Some(error) => (error == ResponseError::InvalidRecord).then_some(Err(Refused)),
            }
        })
        .await
    }

    pub async fn new_producer_id(&self, place: &mut usize) -> Option<i64> {
        let request = InitProducerIdRequest::default().with_transactional_id(None);
        self.call(place, (4, &request), |it| (it.error_code == 0).then_some(it.producer_id.0)).await
    }

    pub async fn produce(self: Rc<Self>, partition: usize) {
        let mut place = 0;
        loop {
            self.seen.borrow_mut().last_number += 1;
            let number = self.seen.borrow().last_number;
            let batch = Record { producer: 0, number }.batch(-1, -1);
            if let Some(Ok(offset)) = self.append(&mut place, partition, batch).await {
                let seen = &mut *self.seen.borrow_mut();
                seen.acknowledged[partition].insert(number);
                seen.ends[partition] = offset + 1;
            }
            sleep(PRODUCER_PAUSE).await;
        }
    }

    pub async fn consume(self: Rc<Self>, partition: usize) {
        let [mut coordinator, mut leader] = [0; 2];
        loop {
            let round = async {
                let from = self.committed(&mut coordinator, partition).await?;
                let next = self.fetch(&mut leader, partition, from).await?;
                let offset = OffsetCommitRequestPartition::default()
                    .with_partition_index(partition as i32)
                    .with_committed_offset(next);
                let offsets = OffsetCommitRequestTopic::default()
                    .with_name(topic())
                    .with_partitions(vec![offset]);
                let commit = OffsetCommitRequest::default()
                    .with_group_id(GroupId(GROUP))
                    .with_topics(vec![offsets]);
                self.call(&mut coordinator, (6, &commit), Some).await
            };
            if round.await.is_none() {
                self.find_coordinator(&mut coordinator).await;
            }
            sleep(CONSUMER_PAUSE).await;
        }
    }

    async fn committed(&self, place: &mut usize, partition: usize) -> Option<i64> {
        let asked = OffsetFetchRequestTopic::default()
            .with_name(topic())
            .with_partition_indexes(vec![partition as i32]);
        let request = OffsetFetchRequest::default()
            .with_group_id(GroupId(GROUP))
            .with_topics(Some(vec![asked]));
        self.call(place, (5, &request), |answer| {
            Some(answer.topics.first()?.partitions.first()?.committed_offset.max(0))
        })
        .await
    }

    /// Returns the next offset.
    async fn fetch(&self, place: &mut usize, partition: usize, from: i64) -> Option<i64> {
        let asked = FetchPartition::default()
            .with_partition(partition as i32)
            .with_fetch_offset(from)
            .with_partition_max_bytes(1 << 20);
        let request = FetchRequest::default().with_topics(vec![
            FetchTopic::default().with_topic(topic()).with_partitions(vec![asked]),
        ]);
        let codes = [0, ResponseError::OffsetOutOfRange.code()];
        let found = self.call(place, (10, &request), |mut answer| {
            answer.responses.pop()?.partitions.pop().filter(|it| codes.contains(&it.error_code))
        });
        let found = found.await?;
        let seen = &mut *self.seen.borrow_mut();
        let mut next = if found.error_code == 0 { from } else { seen.ends[partition] };
        let mut bytes: Bytes = found.records.unwrap_or_default();
        let batches = RecordBatchDecoder::decode_all(&mut bytes).expect("whole batches");
        for record in batches.into_iter().flat_map(|batch| batch.records) {
            seen.consumed[partition].insert(record.value.unwrap_or_default().slice(1..).get_u32());
            next = record.offset + 1;
        }
        Some(next)
    }

    /// The records so far need not be consumed any more.
    pub fn accept_loss(&self) {
        let seen = &mut *self.seen.borrow_mut();
        seen.lost_upto = seen.last_number;
    }

    pub fn acknowledged(&self) -> Progress {
        let seen = self.seen.borrow();
        Progress(seen.acknowledged.clone(), seen.last_number)
    }

    /// Whether each consumer has got a later record.
    pub fn have_passed(&self, Progress(_, last): &Progress) -> bool {
        self.seen.borrow().consumed.iter().all(|numbers| numbers.last() > Some(last))
    }

    pub fn assert_none_skipped(&self, Progress(acknowledged, _): &Progress) {
        let seen = self.seen.borrow();
        for (due, consumed) in acknowledged.iter().zip(&seen.consumed) {
            let skipped =
                Vec::from_iter(due.difference(consumed).filter(|it| **it > seen.lost_upto));
            assert!(skipped.is_empty(), "a consumer has skipped the records {skipped:?}");
        }
    }
}
