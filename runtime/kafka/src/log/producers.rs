//! DescribeProducers.

use super::{Logs, Replica, TIMEOUTS, code_of_read, on_each, topic};
use crate::cluster::TopicKey;
use crate::protocol::ErrorCode;
use crate::protocol::describe_producers::*;
use crate::security::{Caller, Resource, Right};

/// Partitions of one request. Each may have thousands of producers.
const PARTITIONS_MAX: usize = 1_000;

impl Logs {
    pub async fn describe_producers(
        &self,
        caller: &Caller,
        _: i16,
        request: DescribeProducersRequest,
    ) -> DescribeProducersResponse {
        let (registry, mut replicas) = (self.cluster.node.metadata(), Vec::new());
        for TopicRequest { name, partition_indexes } in &request.topics {
            let may = |name: &str| caller.may(Right::Read, Resource::Topic(name));
            let topic = topic(&registry, TopicKey::Name(name), may);
            for &index in partition_indexes {
                let topic = topic.and_then(|it| {
                    (replicas.len() < PARTITIONS_MAX)
                        .then_some(it)
                        .ok_or(ErrorCode::INVALID_REQUEST)
                });
                replicas.push((topic.and_then(|topic| self.replica(topic, index, -1)), ()));
            }
        }
        let mut found = on_each(replicas, TIMEOUTS.1, |replica, ()| producers_of(replica)).await;
        let result = |(partition_index, found): (i32, Result<Vec<ProducerState>, ErrorCode>)| {
            let error_code = found.as_ref().err().copied().unwrap_or_default();
            let is_excess = error_code == ErrorCode::INVALID_REQUEST;
            let error_message =
                is_excess.then(|| format!("a request may name {PARTITIONS_MAX} partitions"));
            PartitionResponse {
                partition_index,
                error_code,
                error_message,
                active_producers: found.unwrap_or_default(),
            }
        };
        let topics = request.topics.into_iter().map(|TopicRequest { name, partition_indexes }| {
            TopicResponse {
                name,
                partitions: partition_indexes.into_iter().zip(&mut found).map(result).collect(),
            }
        });
        DescribeProducersResponse { throttle_time_ms: 0, topics: topics.collect() }
    }
}

async fn producers_of(replica: Replica) -> Result<Vec<ProducerState>, ErrorCode> {
    let found = replica.partition.producers().await.map_err(code_of_read)?;
    let states = found.producers.into_iter().map(|it| ProducerState {
        producer_id: it.id,
        producer_epoch: it.epoch,
        last_sequence: it.last_sequence,
        last_timestamp: it.last_timestamp,
        coordinator_epoch: -1,
        current_txn_start_offset: it.open_from.unwrap_or(-1),
    });
    Ok(states.collect())
}
