//! Records: how clients write and fetch them, and what the log must hold in the end.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::records::{
    self, Compression, RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};

use super::link::{Link, topic};

/// The place of the largest timestamp in a batch's header.
const APPEND_TIME_AT: usize = 35;

/// A producer, and how many records it has made before this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record {
    pub producer: u8,
    pub number: u32,
}

/// A record with its append time.
pub type Stored = (Record, i64);

/// What producers and consumers were told.
#[derive(Default)]
pub struct Told {
    /// By partition and offset.
    records: BTreeMap<(i32, i64), Record>,
    /// The last acknowledged commit of each partition.
    pub committed: BTreeMap<i32, i64>,
    /// The consumer that has each partition, by generation.
    pub owners: BTreeMap<(i32, i32), u8>,
}

impl Record {
    pub fn is_idempotent(self) -> bool {
        self.producer.is_multiple_of(2)
    }

    pub fn partition(self) -> i32 {
        i32::from(self.producer / 2) % super::PARTITIONS
    }

    /// A batch of its own. Without idempotence the id and the sequence are -1.
    pub fn batch(self, producer_id: i64, sequence: i32) -> Bytes {
        self.batch_at(1, producer_id, sequence)
    }

    /// The same with this timestamp.
    pub fn batch_at(self, timestamp: i64, producer_id: i64, sequence: i32) -> Bytes {
        let mut value = BytesMut::new();
        value.put_u8(self.producer);
        value.put_u32(self.number);
        let record = records::Record {
            transactional: false,
            control: false,
            delete_horizon: false,
            partition_leader_epoch: -1,
            producer_id,
            producer_epoch: if producer_id < 0 { -1 } else { 0 },
            timestamp_type: TimestampType::Creation,
            offset: 0,
            sequence,
            timestamp,
            key: None,
            value: Some(value.into()),
            headers: Default::default(),
        };
        let options = RecordEncodeOptions { version: 2, compression: Compression::None };
        let mut batch = BytesMut::new();
        RecordBatchEncoder::encode(&mut batch, [&record], &options).expect("it is valid");
        batch.into()
    }
}

impl Told {
    /// A record was acknowledged, or fetched, at this offset.
    pub fn note(&mut self, offset: i64, record: Record) {
        let before = *self.records.entry((record.partition(), offset)).or_insert(record);
        assert_eq!(before, record, "two records at offset {offset}");
    }

    /// The offset behind the last record that anyone was told of.
    pub fn end(&self, partition: i32) -> i64 {
        let mut known = self.records.range((partition, 0)..(partition + 1, 0));
        known.next_back().map_or(0, |((_, offset), _)| offset + 1)
    }

    pub fn check(&self, partition: i32, log: &[Stored]) {
        for ((_, offset), record) in self.records.range((partition, 0)..(partition + 1, 0)) {
            let found = log.get(*offset as usize).map(|(record, _)| record);
            assert_eq!(found, Some(record), "offset {offset} of partition {partition} is lost");
        }
        assert!(log.is_sorted_by_key(|(_, time)| time), "the append time falls");
        let mut next = BTreeMap::<u8, u32>::new();
        for (offset, (record, _)) in log.iter().enumerate() {
            let next = next.entry(record.producer).or_default();
            assert!(record.number <= *next, "{record:?} at {offset} has overtaken {next}");
            let is_new = record.number == *next;
            assert!(is_new || !record.is_idempotent(), "{record:?} is doubled at {offset}");
            *next += u32::from(is_new);
        }
    }
}

/// The batches from an offset on, and the partition's end; `None` after a failure.
pub async fn fetch_bytes(
    link: &mut Link,
    (partition, offset): (i32, i64),
    bytes_max: i32,
) -> Option<(Bytes, i64)> {
    link.find_leader(partition).await?;
    let asked = FetchPartition::default().with_partition(partition).with_fetch_offset(offset);
    let partitions = vec![asked.with_partition_max_bytes(bytes_max)];
    let topics = vec![FetchTopic::default().with_topic(topic()).with_partitions(partitions)];
    let request = FetchRequest::default().with_max_wait_ms(300).with_min_bytes(1);
    let answer = link.call(12, &request.with_topics(topics)).await?.responses.remove(0);
    let answer = &answer.partitions[0];
    if answer.error_code != 0 {
        assert!(super::is_retried(answer.error_code), "a fetch at {offset} fails: {answer:?}");
        link.is_routed = false;
        return None;
    }
    Some((answer.records.clone().unwrap_or_default(), answer.high_watermark))
}

/// The same with their records.
pub async fn fetch(link: &mut Link, partition: i32, offset: i64) -> Option<(Vec<Stored>, i64)> {
    let ((mut bytes, end), mut found) =
        (fetch_bytes(link, (partition, offset), 1 << 20).await?, Vec::new());
    while bytes.has_remaining() {
        // The decoder does not give a record its batch's append time.
        let time = (&bytes[APPEND_TIME_AT..]).get_i64();
        let batch = RecordBatchDecoder::decode(&mut bytes).expect("a valid batch");
        for record in batch.records {
            assert_eq!(record.offset, offset + found.len() as i64, "offsets have a gap");
            let mut value = record.value.expect("it was written with one");
            found.push((Record { producer: value.get_u8(), number: value.get_u32() }, time));
        }
    }
    Some((found, end))
}
