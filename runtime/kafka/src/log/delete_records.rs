//! DeleteRecords. The records are unreadable at once; their space returns with their whole segment.

use std::time::Duration;

use prost::Message;

use super::{Logs, Replica, all_of, code_of_proposal, deadline, topic};
use crate::partition::{Outcome, Trim};
use crate::protocol::ErrorCode;
use crate::protocol::delete_records::*;
use crate::security::{Caller, Resource, Right};

impl Logs {
    pub async fn delete_records(
        &self,
        caller: &Caller,
        _: i16,
        request: DeleteRecordsRequest,
    ) -> DeleteRecordsResponse {
        let (registry, deadline) = (self.cluster.node.metadata(), deadline(request.timeout_ms));
        let mut calls = Vec::new();
        for DeleteRecordsTopic { name, partitions } in &request.topics {
            let topic = topic(&registry, name, caller.may(Right::Admin, Resource::Topic(name)));
            for &DeleteRecordsPartition { partition_index, offset } in partitions {
                let replica = topic.and_then(|topic| self.leader(topic, partition_index, -1));
                calls.push(async move {
                    let start = async { Box::pin(delete(replica?, offset, deadline)).await }.await;
                    let (low_watermark, error_code) =
                        (start.unwrap_or(-1), start.err().unwrap_or(ErrorCode::NONE));
                    DeleteRecordsPartitionResult { partition_index, low_watermark, error_code }
                });
            }
        }
        let mut results = all_of(calls).await.into_iter();
        let of_topic = |DeleteRecordsTopic { name, partitions }| DeleteRecordsTopicResult {
            name,
            partitions: results.by_ref().take(Vec::len(&partitions)).collect(),
        };
        DeleteRecordsResponse {
            throttle_time_ms: 0,
            topics: request.topics.into_iter().map(of_topic).collect(),
        }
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
