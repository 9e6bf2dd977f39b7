//! Goal: a topic that returns after its deletion neither doubles a retry nor drops a new batch, whichever cluster versions its backup
//! and its restore have. Method: one node, whose version is raised on the way.

use std::net::SocketAddr;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{ProduceRequest, TopicName};
use kafka_protocol::records::{Record, TimestampType};

use crate::cluster::Cluster;
use crate::old_data::kafka_connection::Connection;
use crate::old_data::kafka_records::encode;
use crate::process::{free_address, wait_for};
use crate::upgrade::new_binary;

/// The last cluster version without checksums in producers' rows.
const HELD: u32 = 15;

/// Sends a batch of one producer until its answer is final.
fn produce(
    (address, topic): (SocketAddr, &'static str),
    sequence: i32,
    value: &'static str,
) -> Result<i64, ResponseError> {
    let batch = encode(&Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id: 7,
        producer_epoch: 0,
        timestamp_type: TimestampType::Creation,
        offset: 0,
        sequence,
        timestamp: 1,
        key: None,
        value: Some(value.into()),
        headers: Default::default(),
    });
    let data = vec![PartitionProduceData::default().with_records(Some(batch))];
    let data =
        TopicProduceData::default().with_name(TopicName(topic.into())).with_partition_data(data);
    let request =
        ProduceRequest::default().with_acks(-1).with_timeout_ms(10_000).with_topic_data(vec![data]);
    wait_for("a final answer", || {
        let mut answer = Connection::without_user(address)?.call(8, &request)?;
        let done = answer.responses.pop()?.partition_responses.pop()?;
        match ResponseError::try_from_code(done.error_code) {
            None => Some(Ok(done.base_offset)),
            Some(error) => (!error.is_retriable()).then_some(Err(error)),
        }
    })
}

#[test]
fn a_deleted_topic_that_returns_tells_retries_from_new_batches() {
    let (mut cluster, address, mut binary) =
        (Cluster::new(), free_address(), new_binary(Some(HELD)));
    binary.env("POLYRAFT_SERVER__KAFKA__LISTEN", address.to_string());
    cluster.start_as(binary, 1, &[1]);
    let (topic, backups) = ((address, "t"), cluster.path("backups").display().to_string());
    let restore = format!("cluster restore {backups} --group t");
    let delete_and_restore = || {
        cluster.succeeds(1, "topic delete t --yes", "");
        cluster.succeeds(1, &restore, "");
    };
    let assert_told_apart = |second_offset, (old, new)| {
        assert_eq!(produce(topic, 1, old), Ok(second_offset), "a retry");
        assert!(produce(topic, 0, new).unwrap() > second_offset, "a new batch");
        produce(topic, 1, new).unwrap()
    };
    cluster.succeeds(1, "kafka user set ada", "");
    cluster.succeeds(1, "topic create t --voters 1 --kind kafka --set retention.ms=-1", "");
    assert_eq!([0, 1].map(|sequence| produce(topic, sequence, "a")), [Ok(0), Ok(1)]);
    cluster.succeeds(1, &format!("cluster backup {backups}"), "");

    delete_and_restore();
    assert_eq!(produce(topic, 1, "a"), Ok(1));
    assert_eq!(produce(topic, 0, "b"), Err(ResponseError::InvalidRecord));
    cluster.succeeds(1, "cluster raise-version", "");
    wait_for("the raise at the node", || cluster.version(1).filter(|it| *it > HELD));
    assert_told_apart(1, ("a", "b"));

    delete_and_restore();
    let second_offset = assert_told_apart(1, ("a", "b"));

    cluster.succeeds(1, &format!("cluster backup {backups}"), "");
    delete_and_restore();
    assert_told_apart(second_offset, ("b", "c"));
    cluster.succeeds(1, &format!("{restore} --as u"), "");
    assert!(produce((address, "u"), 0, "b").unwrap() > second_offset, "a copy gets no retry");
}
