//! A client of the stored topics. It repeats a call until it succeeds: leaders may still be elected.

use std::net::SocketAddr;

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    BrokerId, DescribeConfigsRequest, FetchRequest, FindCoordinatorRequest, GroupId,
    InitProducerIdRequest, ListOffsetsRequest, MetadataRequest, OffsetFetchRequest, ProduceRequest,
    TopicName,
};
use kafka_protocol::records::{Record, RecordSet};
use serde_json::Value;

use super::kafka_connection::{Connection, succeeded};
use super::kafka_records::{decode, encode};
use crate::process::wait_for;

const PASSWORD: &str = "shop-password";
const CONSUMER_GROUP: &str = "readers";
/// The timestamp that asks for a partition's first offset.
const EARLIEST: i64 = -2;
const TOPIC_RESOURCE: i8 = 2;

/// A topic and an index.
pub type Partition = (&'static str, i32);

pub struct Client {
    pub bootstrap: SocketAddr,
}

impl Client {
    fn any(&self) -> Option<Connection> {
        Connection::open(self.bootstrap, PASSWORD)
    }

    /// `None` while the broker is still advertised with its stored address, which is not this test's.
    fn broker(&self, host: &str, port: i32) -> Option<Connection> {
        let host = host.parse().ok().filter(|host| *host == self.bootstrap.ip())?;
        Connection::open(SocketAddr::new(host, port.try_into().ok()?), PASSWORD)
    }

    fn leader(&self, (topic, index): Partition) -> Option<Connection> {
        let all = self.any()?.call(9, &MetadataRequest::default().with_topics(None))?;
        let topic = all.topics.iter().find(|it| it.name == Some(name(topic)))?;
        let leader = topic.partitions.iter().find(|it| it.partition_index == index)?.leader_id;
        let broker = all.brokers.iter().find(|it| it.node_id == leader)?;
        self.broker(&broker.host, broker.port)
    }

    pub fn first_offset(&self, partition @ (topic, index): Partition) -> i64 {
        let asked =
            ListOffsetsPartition::default().with_partition_index(index).with_timestamp(EARLIEST);
        let asked = ListOffsetsTopic::default().with_name(name(topic)).with_partitions(vec![asked]);
        let request =
            ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![asked]);
        wait_for(&format!("the first offset of {topic}/{index}"), || {
            let found =
                self.leader(partition)?.call(5, &request)?.topics.pop()?.partitions.pop()?;
            succeeded(found.error_code).map(|()| found.offset)
        })
    }

    /// All batches from the one that holds `offset`.
    pub fn batches(
        &self,
        partition @ (topic, index): Partition,
        mut offset: i64,
    ) -> Vec<RecordSet> {
        let mut batches = Vec::new();
        wait_for(&format!("the end of {topic}/{index}"), || {
            let asked = FetchPartition::default()
                .with_partition(index)
                .with_fetch_offset(offset)
                .with_partition_max_bytes(8 << 20);
            let asked = FetchTopic::default().with_topic(name(topic)).with_partitions(vec![asked]);
            let request = FetchRequest::default().with_topics(vec![asked]);
            let found =
                self.leader(partition)?.call(11, &request)?.responses.pop()?.partitions.pop()?;
            succeeded(found.error_code)?;
            let mut bytes = found.records?;
            while !bytes.is_empty() {
                let batch = decode(&mut bytes);
                offset = batch.records.last().expect("no batch is empty").offset + 1;
                batches.push(batch);
            }
            (offset >= found.high_watermark).then_some(())
        });
        batches
    }

    /// The offset of the stored consumer group, if it has one.
    pub fn committed(&self, (topic, index): Partition) -> Option<i64> {
        let find = FindCoordinatorRequest::default().with_key(CONSUMER_GROUP.into());
        let asked = OffsetFetchRequestTopic::default()
            .with_name(name(topic))
            .with_partition_indexes(vec![index]);
        let request = OffsetFetchRequest::default()
            .with_group_id(GroupId(CONSUMER_GROUP.into()))
            .with_topics(Some(vec![asked]));
        let offset = wait_for(&format!("the committed offset of {topic}/{index}"), || {
            let coordinator = self.any()?.call(2, &find)?;
            succeeded(coordinator.error_code)?;
            let mut answer = self.broker(&coordinator.host, coordinator.port)?.call(5, &request)?;
            succeeded(answer.error_code)?;
            let found = answer.topics.pop()?.partitions.pop()?;
            succeeded(found.error_code).map(|()| found.committed_offset)
        });
        (offset != -1).then_some(offset)
    }

    /// An object with those of the topic's settings that `keys` names.
    pub fn settings(&self, topic: &'static str, keys: &[&'static str]) -> Value {
        let asked = DescribeConfigsResource::default()
            .with_resource_type(TOPIC_RESOURCE)
            .with_resource_name(topic.into())
            .with_configuration_keys(Some(keys.iter().map(|key| (*key).into()).collect()));
        let request = DescribeConfigsRequest::default().with_resources(vec![asked]);
        wait_for(&format!("the settings of {topic}"), || {
            let found = self.any()?.call(2, &request)?.results.pop()?;
            succeeded(found.error_code)?;
            Some(found.configs.iter().map(|it| (it.name.as_str(), it.value.as_deref())).collect())
        })
    }

    /// Appends the content of `record` as a new idempotent producer, and returns its offset.
    pub fn produce(&self, partition @ (topic, index): Partition, record: Record) -> i64 {
        let init = InitProducerIdRequest::default().with_transactional_id(None);
        let (producer_id, producer_epoch) = wait_for("a producer id", || {
            let given = self.any()?.call(1, &init)?;
            succeeded(given.error_code).map(|()| (given.producer_id.0, given.producer_epoch))
        });
        let batch =
            encode(&Record { producer_id, producer_epoch, offset: 0, sequence: 0, ..record });
        let data = PartitionProduceData::default().with_index(index).with_records(Some(batch));
        let data =
            TopicProduceData::default().with_name(name(topic)).with_partition_data(vec![data]);
        let request = ProduceRequest::default()
            .with_acks(-1)
            .with_timeout_ms(10_000)
            .with_topic_data(vec![data]);
        wait_for(&format!("a new record in {topic}/{index}"), || {
            let mut answer = self.leader(partition)?.call(8, &request)?;
            let done = answer.responses.pop()?.partition_responses.pop()?;
            succeeded(done.error_code).map(|()| done.base_offset)
        })
    }
}

fn name(topic: &'static str) -> TopicName {
    TopicName(topic.into())
}
