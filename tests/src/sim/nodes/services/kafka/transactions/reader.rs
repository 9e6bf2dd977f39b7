//! A reader of committed records, which reads its partition from the start again and again.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::records::RecordBatchDecoder;
use tokio::time::sleep;

use super::ledger::{Id, Ledger};
use crate::sim::nodes::services::clients::{Client, REQUEST_TIMEOUT, RETRY_PAUSE};
use crate::sim::nodes::services::kafka::link::{Link, topic};
use crate::sim::nodes::services::kafka::{Shared, USER, is_retried};

/// So long that compaction can replace a segment during one fetch.
const PATIENCE: Duration = Duration::from_secs(10);
/// The place of the last offset delta in a batch's header.
const LAST_DELTA_AT: usize = 23;

pub struct Reader {
    shared: Rc<Shared>,
    ledger: Rc<RefCell<Ledger>>,
    link: Link,
    partition: i32,
}

/// One reading of the partition.
#[derive(Default)]
struct Reading {
    /// `read_uncommitted`, which alone shows the order of aborted records and their markers.
    is_of_all: bool,
    position: i64,
    /// The highest that it was told of.
    stable: i64,
    end: i64,
    /// By the records with keys of their own, which compaction keeps.
    visible: BTreeSet<Id>,
    /// By producer, the transaction of the last record with its one shared key.
    latest: BTreeMap<u8, i64>,
    /// By producer id, the value of its last record, and its epoch until a marker follows.
    written: BTreeMap<i64, (Bytes, Option<i16>)>,
}

impl Reader {
    pub fn new(shared: &Rc<Shared>, ledger: &Rc<RefCell<Ledger>>, partition: i32) -> Self {
        let link = Link::new(shared.clone(), USER, shared.clients.any_node());
        Self { shared: shared.clone(), ledger: ledger.clone(), link, partition }
    }

    /// It gets ahead only with records, so a transaction that hangs stops it.
    pub async fn run(mut self, client: Client) {
        let (clients, mut reading) = (self.shared.clients.clone(), Reading::default());
        while !clients.is_ending() {
            let before = reading.position;
            self.fetch(&mut reading).await;
            if reading.position > before {
                clients.step(client, || format!("at {}", reading.position));
            }
            if reading.position >= reading.stable && clients.below(60) == 0 {
                self.check_order_of_all().await;
                reading = Reading::default();
            }
            clients.pause_up_to(if clients.is_turbulent() { 100 } else { 500 }).await;
        }
    }

    /// It waits until no transaction is open.
    pub async fn read_to_the_end(mut self) -> BTreeSet<Id> {
        let mut reading = Reading::default();
        while self.fetch(&mut reading).await.is_none() || reading.position < reading.end {
            sleep(RETRY_PAUSE / 10).await;
        }
        self.check_order_of_all().await;
        reading.visible
    }

    /// Ends at the first fetch without records.
    async fn check_order_of_all(&mut self) {
        let (mut reading, mut before) = (Reading { is_of_all: true, ..Reading::default() }, 0);
        while self.fetch(&mut reading).await.is_some()
            && (before + 1..reading.end).contains(&reading.position)
        {
            before = reading.position;
        }
    }

    async fn fetch(&mut self, reading: &mut Reading) -> Option<()> {
        self.link.find_leader(self.partition).await?;
        let asked = FetchPartition::default()
            .with_partition(self.partition)
            .with_fetch_offset(reading.position);
        let doublings = if reading.is_of_all { 10 } else { self.shared.clients.below(6) };
        let partitions = vec![asked.with_partition_max_bytes(1_024 << doublings)];
        let topics = vec![FetchTopic::default().with_topic(topic()).with_partitions(partitions)];
        let request = FetchRequest::default()
            .with_max_wait_ms(300)
            .with_min_bytes(1)
            .with_isolation_level((!reading.is_of_all).into());
        let patience = if self.shared.clients.is_turbulent() { PATIENCE } else { REQUEST_TIMEOUT };
        let answer = self
            .link
            .call_within(patience, 12, &request.with_topics(topics))
            .await?
            .responses
            .remove(0)
            .partitions
            .remove(0);
        if answer.error_code != 0 {
            assert!(
                is_retried(answer.error_code),
                "a fetch at {} fails: {answer:?}",
                reading.position
            );
            self.link.is_routed = false;
            return None;
        }
        reading.take(answer, &mut self.ledger.borrow_mut());
        Some(())
    }
}

impl Reading {
    /// Filters nothing: `read_committed` gets no aborted record.
    fn take(&mut self, answer: PartitionData, ledger: &mut Ledger) {
        (self.stable, self.end) =
            (self.stable.max(answer.last_stable_offset), self.end.max(answer.high_watermark));
        let mut data = answer.records.unwrap_or_default();
        while data.has_remaining() {
            self.position =
                (&data[..]).get_i64() + i64::from((&data[LAST_DELTA_AT..]).get_i32()) + 1;
            let records = RecordBatchDecoder::decode(&mut data).expect("a valid batch").records;
            for record in records {
                let (key, value) =
                    (record.key.unwrap_or_default(), record.value.unwrap_or_default());
                let epoch = record.producer_epoch;
                self.check_order(
                    (record.producer_id, epoch),
                    (!record.control).then_some(&value),
                    ledger,
                );
                if !record.control && !self.is_of_all {
                    self.note(&key, value, ledger);
                }
            }
        }
        // Compaction stays below the last stable offset, so all that has replaced a record is read by now.
        if self.position >= self.stable {
            let last: BTreeMap<_, _> = self.visible.iter().copied().collect();
            assert_eq!(self.latest, last, "the last values of the shared keys");
        }
    }

    /// A transaction's records come before its own marker, which has no `value`.
    fn check_order(&mut self, (id, epoch): (i64, i16), value: Option<&Bytes>, ledger: &Ledger) {
        let (last, open_in) = self.written.entry(id).or_default();
        if let Some(value) = value {
            assert!(open_in.is_some() || last != value, "{value:?} is written after its marker");
            (*last, *open_in) = (value.clone(), Some(epoch));
        } else if let Some(own) = open_in.take().filter(|_| !ledger.may_lack_markers) {
            assert!(epoch <= own + 1, "the marker of a later transaction ends {last:?}");
        }
    }

    fn note(&mut self, key: &[u8], mut value: Bytes, ledger: &mut Ledger) {
        let id = (value.get_u8(), value.get_i64());
        ledger.seen(id);
        match key.len() {
            4 => drop(self.latest.insert(id.0, id.1)),
            _ => assert!(self.visible.insert(id), "{id:?} is doubled"),
        }
    }
}
