//! A transactional producer. Each transaction writes to one partition or both, and commits its number as an offset.
//!
//! Amid short faults it also stalls beyond its timeout, aborts while a batch is under way, sends an EndTxn that comes late, and is replaced by a successor.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Request, StrBytes};
use kafka_protocol::records::{
    self, Compression, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};
use polyraft::NodeId;
use tokio::time::{sleep, timeout};

use super::ledger::{Fate, Id, Ledger};
use crate::sim::nodes::services::clients::{Client, RETRY_PAUSE};
use crate::sim::nodes::services::kafka::link::{Link, topic};
use crate::sim::nodes::services::kafka::{PARTITIONS, Shared, USER, is_retried, producer};

const TIMEOUT: Duration = Duration::from_secs(6);
/// FindCoordinator's key types, and the places of their links.
const OF_GROUP: usize = 0;
const OF_TRANSACTION: usize = 1;
const BEHIND: i16 = 45;

pub struct Producer {
    shared: Rc<Shared>,
    ledger: Rc<RefCell<Ledger>>,
    number: u8,
    /// Its transactional id, and its group.
    name: StrBytes,
    coordinators: [Link; 2],
    leaders: Vec<Link>,
    /// Its id and its epoch, once it has them.
    identity: Option<(i64, i16)>,
    /// Whether it must have a new epoch before its next transaction.
    is_spent: bool,
    sequences: [i32; PARTITIONS as usize],
    /// Whether a request of this transaction may still arrive.
    has_lost_request: bool,
}

fn is_repeated(code: i16) -> bool {
    is_retried(code) || code == ResponseError::ConcurrentTransactions.code()
}

impl Producer {
    pub fn new(shared: &Rc<Shared>, ledger: &Rc<RefCell<Ledger>>, number: u8) -> Self {
        let link = || Link::new(shared.clone(), USER, shared.clients.any_node());
        Self {
            shared: shared.clone(),
            ledger: ledger.clone(),
            number,
            name: StrBytes::from_string(format!("p{number}")),
            coordinators: [link(), link()],
            leaders: (0..PARTITIONS).map(|_| link()).collect(),
            identity: None,
            is_spent: true,
            sequences: Default::default(),
            has_lost_request: false,
        }
    }

    pub async fn run(mut self, client: Client) {
        let clients = self.shared.clients.clone();
        while !clients.is_ending() {
            match self.transaction(!self.at_times(3)).await {
                Some(Fate::Committed) => clients.step(client, String::new),
                Some(_) => clients.note("aborted", || format!("producer {}", self.number)),
                None => clients.note("fenced", || format!("producer {}", self.number)),
            }
            clients.pause_up_to(if clients.is_turbulent() { 200 } else { 1_500 }).await;
        }
    }

    fn is_older(&self) -> bool {
        self.number.is_multiple_of(2)
    }

    fn at_times(&self, one_in: u64) -> bool {
        self.shared.clients.is_turbulent() && self.shared.clients.below(one_in) == 0
    }

    /// `None` if the producer has lost its epoch meanwhile.
    pub async fn transaction(&mut self, commits: bool) -> Option<Fate> {
        if std::mem::replace(&mut self.is_spent, true) {
            self.init().await?;
        }
        let first = self.shared.clients.below(2) as i32;
        let partitions = &[first, 1 - first][..1 + self.shared.clients.below(3).min(1) as usize];
        let id = self.ledger.borrow_mut().begin(self.number, partitions);
        for &partition in partitions {
            self.produce(id, partition).await?;
            if self.at_times(60) {
                self.shared.clients.note("stalled", String::new);
                sleep(TIMEOUT + TIMEOUT / 2).await;
            }
        }
        self.commit_offset(id.1).await?;
        if self.at_times(30) {
            let old = self.identity.take();
            self.init().await?;
            let new = std::mem::replace(&mut self.identity, old);
            assert_eq!(
                self.end(true).await,
                None,
                "{id:?} commits after its producer was replaced"
            );
            self.identity = new;
            return None;
        }
        if commits {
            self.ledger.borrow_mut().set(id, Fate::Unknown);
        } else if self.at_times(2) {
            self.produce_late(id, 1 - first).await?;
        }
        if self.at_times(8) {
            let ((version, request), delay) = (self.end_request(commits)?, self.lateness());
            self.coordinators[OF_TRANSACTION].send_late(delay, version, &request);
        }
        self.end(commits).await?;
        let fate = if commits { Fate::Committed } else { Fate::Aborted };
        self.ledger.borrow_mut().set(id, fate);
        // In the older protocol, such a request could join the next transaction.
        self.is_spent = std::mem::take(&mut self.has_lost_request) && self.is_older();
        if self.shared.clients.below(4) == 0 && !self.is_spent {
            self.stable_offset().await;
        }
        Some(fate)
    }

    /// It keeps its coordinator's log going until `is_due`. Then it begins a transaction, and is never heard of again.
    pub async fn vanish(mut self, is_due: Rc<Cell<bool>>) {
        while !is_due.get() {
            // It gives up amid faults, so that it is not late.
            _ = timeout(TIMEOUT, self.init()).await;
            self.coordinators.iter_mut().for_each(Link::abandon);
            sleep(8 * RETRY_PAUSE).await;
        }
        let id = self.ledger.borrow_mut().begin(self.number, &[0]);
        if self.identity.is_some() {
            // Later it would hold the readers up while they are judged.
            _ = timeout(TIMEOUT / 2, self.produce(id, 0)).await;
        }
    }

    /// About as long as two transactions take, at most.
    fn lateness(&self) -> Duration {
        Duration::from_millis(self.shared.clients.below(600))
    }

    /// Asks a coordinator until the answer is final.
    async fn ask<R: Request>(
        &mut self,
        of: usize,
        (version, request): (i16, &R),
        code: impl Fn(&R::Response) -> i16,
    ) -> R::Response {
        loop {
            let link = &mut self.coordinators[of];
            if !link.is_routed {
                let find = FindCoordinatorRequest::default()
                    .with_key(self.name.clone())
                    .with_key_type(of as i8);
                if let Some(found) = link.call(3, &find).await.filter(|it| it.error_code == 0) {
                    link.go_to(NodeId::new(found.node_id.0 as u64));
                }
            }
            if link.is_routed {
                match link.call(version, request).await {
                    Some(answer) if !is_repeated(code(&answer)) => return answer,
                    Some(_) => link.is_routed = false,
                    None => self.has_lost_request |= R::KEY == TxnOffsetCommitRequest::KEY,
                }
            }
            sleep(RETRY_PAUSE / 4).await;
        }
    }

    /// `None` for the codes after which a client takes a new epoch, or starts again.
    fn heed(&self, code: i16) -> Option<()> {
        use ResponseError::*;
        let Some(error) = ResponseError::try_from_code(code) else { return Some(()) };
        let is_expected = matches!(
            error,
            ProducerFenced | InvalidProducerEpoch | InvalidProducerIdMapping | InvalidTxnState
        );
        assert!(is_expected, "producer {} is told {error:?}", self.number);
        None
    }

    async fn init(&mut self) -> Option<()> {
        let (id, epoch) = self.identity.take().unwrap_or((-1, -1));
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(self.name.clone().into()))
            .with_transaction_timeout_ms(TIMEOUT.as_millis() as i32)
            .with_producer_id(id.into())
            .with_producer_epoch(epoch);
        let answer = self.ask(OF_TRANSACTION, (4, &request), |it| it.error_code).await;
        self.heed(answer.error_code)?;
        self.begin_epoch((answer.producer_id.0, answer.producer_epoch));
        self.stable_offset().await;
        Some(())
    }

    fn begin_epoch(&mut self, identity: (i64, i16)) {
        (self.identity, self.sequences, self.has_lost_request) =
            (Some(identity), Default::default(), false);
    }

    /// Waits until the group's offset is in no open transaction.
    pub async fn stable_offset(&mut self) -> i64 {
        let topics = vec![
            OffsetFetchRequestTopic::default().with_name(topic()).with_partition_indexes(vec![0]),
        ];
        let request = OffsetFetchRequest::default()
            .with_group_id(self.name.clone().into())
            .with_topics(Some(topics));
        let code = |it: &OffsetFetchResponse| {
            it.topics.first().map_or(it.error_code, |it| it.partitions[0].error_code)
        };
        let answer = self.ask(OF_GROUP, (7, &request.with_require_stable(true)), code).await;
        assert_eq!(code(&answer), 0, "{answer:?}");
        let offset = answer.topics[0].partitions[0].committed_offset;
        self.ledger.borrow_mut().fetched(self.number, offset);
        offset
    }

    fn produce_version(&self) -> i16 {
        if self.is_older() { 9 } else { 12 }
    }

    /// With a record whose key no other has, and one whose key all of this producer's transactions have.
    fn produce_request(&self, (number, transaction): Id, partition: i32) -> ProduceRequest {
        let (producer_id, producer_epoch) = self.identity.expect("it has one");
        let value = Bytes::from([&[number][..], &transaction.to_be_bytes()].concat());
        // Those of the first two producers are also the keys of markers.
        let shared_key = Bytes::from(vec![0, 0, 0, number]);
        let records = [(0, value.clone()), (1, shared_key)].map(|(offset, key)| records::Record {
            transactional: true,
            control: false,
            delete_horizon: false,
            partition_leader_epoch: -1,
            producer_id,
            producer_epoch,
            timestamp_type: TimestampType::Creation,
            offset,
            sequence: self.sequences[partition as usize] + offset as i32,
            timestamp: 1,
            key: Some(key),
            value: Some(value.clone()),
            headers: Default::default(),
        });
        let (options, mut batch) =
            (RecordEncodeOptions { version: 2, compression: Compression::None }, BytesMut::new());
        RecordBatchEncoder::encode(&mut batch, &records, &options).expect("it is valid");
        producer::request(partition, batch.into())
            .with_transactional_id(Some(self.name.clone().into()))
    }

    /// Its batch may arrive after the transaction's end.
    async fn produce_late(&mut self, id: Id, partition: i32) -> Option<()> {
        self.add_partition(partition).await?;
        let (request, version) = (self.produce_request(id, partition), self.produce_version());
        let link = &mut self.leaders[partition as usize];
        link.find_leader(partition).await;
        link.send_late(Duration::ZERO, version, &request);
        self.has_lost_request = true;
        self.shared.clients.pause_up_to(30).await;
        Some(())
    }

    async fn add_partition(&mut self, partition: i32) -> Option<()> {
        if self.is_older() {
            let (producer_id, epoch) = self.identity?;
            let topics = vec![
                AddPartitionsToTxnTopic::default()
                    .with_name(topic())
                    .with_partitions(vec![partition]),
            ];
            let request = AddPartitionsToTxnRequest::default()
                .with_v3_and_below_transactional_id(self.name.clone().into())
                .with_v3_and_below_producer_id(producer_id.into())
                .with_v3_and_below_producer_epoch(epoch)
                .with_v3_and_below_topics(topics);
            let code = |it: &AddPartitionsToTxnResponse| {
                it.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
            };
            let answer = self.ask(OF_TRANSACTION, (3, &request), code).await;
            self.heed(code(&answer))?;
        }
        Some(())
    }

    async fn produce(&mut self, id: Id, partition: i32) -> Option<()> {
        self.add_partition(partition).await?;
        let (request, version) = (self.produce_request(id, partition), self.produce_version());
        loop {
            let link = &mut self.leaders[partition as usize];
            if link.find_leader(partition).await.is_some()
                && let Some(answer) = link.call(version, &request).await
            {
                let code = answer.responses[0].partition_responses[0].error_code;
                assert_ne!(code, BEHIND, "{id:?} has one batch under way");
                if !is_retried(code) {
                    self.sequences[partition as usize] += 2;
                    return self.heed(code);
                }
                link.is_routed = false;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn commit_offset(&mut self, offset: i64) -> Option<()> {
        let ((producer_id, epoch), name) = (self.identity?, self.name.clone());
        if self.is_older() {
            let request = AddOffsetsToTxnRequest::default()
                .with_transactional_id(name.clone().into())
                .with_producer_id(producer_id.into())
                .with_producer_epoch(epoch)
                .with_group_id(name.clone().into());
            let answer = self.ask(OF_TRANSACTION, (3, &request), |it| it.error_code).await;
            self.heed(answer.error_code)?;
        }
        let partitions =
            vec![TxnOffsetCommitRequestPartition::default().with_committed_offset(offset)];
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(name.clone().into())
            .with_group_id(name.into())
            .with_producer_id(producer_id.into())
            .with_producer_epoch(epoch)
            .with_topics(vec![
                TxnOffsetCommitRequestTopic::default()
                    .with_name(topic())
                    .with_partitions(partitions),
            ]);
        let code = |it: &TxnOffsetCommitResponse| it.topics[0].partitions[0].error_code;
        let answer =
            self.ask(OF_GROUP, (if self.is_older() { 3 } else { 5 }, &request), code).await;
        self.heed(code(&answer))
    }

    fn end_request(&self, commits: bool) -> Option<(i16, EndTxnRequest)> {
        let (producer_id, epoch) = self.identity?;
        let request = EndTxnRequest::default()
            .with_transactional_id(self.name.clone().into())
            .with_producer_id(producer_id.into())
            .with_producer_epoch(epoch)
            .with_committed(commits);
        Some((if self.is_older() { 3 } else { 5 }, request))
    }

    async fn end(&mut self, commits: bool) -> Option<()> {
        let (version, request) = self.end_request(commits)?;
        let answer = self.ask(OF_TRANSACTION, (version, &request), |it| it.error_code).await;
        self.heed(answer.error_code)?;
        if !self.is_older() {
            self.begin_epoch((answer.producer_id.0, answer.producer_epoch));
        }
        Some(())
    }
}
