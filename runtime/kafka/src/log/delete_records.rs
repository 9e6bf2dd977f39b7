//! DeleteRecords. The records are unreadable at once; their space returns with their whole segment.
//!
//! As in Kafka, it is refused unless the topic's `cleanup.policy` has `delete`.

use std::time::Duration;

use prost::Message;

use super::{Logs, Replica, code_of_proposal, deadline, on_each, topic};
use crate::cluster::TopicKey;
use crate::partition::{Outcome, Trim};
use crate::protocol::ErrorCode;
use crate::protocol::delete_records::*;
use crate::security::{Caller, Operation, Resource};
use crate::topic_settings::TopicSettings;

impl Logs {
    pub async fn delete_records(
        &self,
        caller: &Caller,
        _: i16,
        request: DeleteRecordsRequest,
    ) -> DeleteRecordsResponse {
        let (registry, deadline) = (self.cluster.node.metadata(), deadline(request.timeout_ms));
        let mut replicas = Vec::new();
        for DeleteRecordsTopic { name, partitions } in &request.topics {
            let may = |name: &str| caller.may(Operation::Delete, Resource::Topic(name));
            let topic = topic(&registry, TopicKey::Name(name), may);
            let deletes = topic.is_ok_and(|topic| TopicSettings::of(&registry, topic).deletes);
            for &DeleteRecordsPartition { partition_index, offset } in partitions {
                let replica = topic.and_then(|topic| self.leader(topic, partition_index, -1));
                let replica =
                    replica.and_then(|it| deletes.then_some(it).ok_or(ErrorCode::POLICY_VIOLATION));
                replicas.push((replica, offset));
            }
        }
        let mut starts =
            on_each(replicas, deadline, move |it, offset| delete(it, offset, deadline)).await;
        let result = |(asked, start): (&DeleteRecordsPartition, Result<i64, ErrorCode>)| {
            DeleteRecordsPartitionResult {
                partition_index: asked.partition_index,
                low_watermark: start.unwrap_or(-1),
                error_code: start.err().unwrap_or(ErrorCode::NONE),
            }
        };
        let topics = request.topics.into_iter().map(|DeleteRecordsTopic { name, partitions }| {
            DeleteRecordsTopicResult {
                name,
                partitions: partitions.iter().zip(&mut starts).map(result).collect(),
            }
        });
        DeleteRecordsResponse { throttle_time_ms: 0, topics: topics.collect() }
    }
}

/// Returns the log's new start.
async fn delete(replica: Replica, offset: i64, deadline: Duration) -> Result<i64, ErrorCode> {
    let group = replica.partition.group.with_deadline(deadline).without_topic_minimum();
    let applied = group.propose(Trim { offset, ..Trim::default() }.command()).await;
    let answer = applied.map_err(|error| code_of_proposal(&error))?.response;
    match Outcome::decode(&answer.body()[..]).map_err(|_| ErrorCode::UNKNOWN_SERVER_ERROR)? {
        Outcome { error: 0, start, .. } => Ok(start),
        Outcome { error, .. } => Err(ErrorCode(error as i16)),
    }
}
