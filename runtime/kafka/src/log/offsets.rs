//! ListOffsets and OffsetForLeaderEpoch.
//!
//! Promise: both are linearizable. A new leader's stale end offset would make consumers read records again.

use std::sync::Arc;

use polyraft::ReadError;

use super::{Logs, Replica, TIMEOUTS, all_of, code_of_read, topic};
use crate::partition::{Answer, Partition, Place, Query, batches};
use crate::protocol::ErrorCode;
use crate::protocol::list_offsets::*;
use crate::protocol::offset_for_leader_epoch::*;
use crate::security::{Caller, Resource};

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
/// From version 7 on.
const MAX_TIMESTAMP: i64 = -3;
/// The replica id with which tools ask a follower.
const ANY_REPLICA: i32 = -2;
/// Of one read in a search by time.
const SEARCH_BYTES: usize = 256 << 10;

type Found = ListOffsetsPartitionResponse;

impl Logs {
    pub async fn list_offsets(
        self: &Arc<Self>,
        caller: &Caller,
        version: i16,
        request: ListOffsetsRequest,
    ) -> ListOffsetsResponse {
        let (registry, mut calls) = (self.cluster.node.metadata(), Vec::new());
        for ListOffsetsTopic { name, partitions } in &request.topics {
            let topic = topic(&registry, name, caller.may_see(Resource::Topic(name)));
            for &ListOffsetsPartition { partition_index, current_leader_epoch, timestamp } in
                partitions
            {
                let replica = topic.and_then(|topic| match request.replica_id {
                    _ if timestamp < if version < 7 { EARLIEST } else { MAX_TIMESTAMP } => {
                        Err(ErrorCode::UNSUPPORTED_VERSION)
                    }
                    ANY_REPLICA => self.replica(topic, partition_index, current_leader_epoch),
                    _ => self.leader(topic, partition_index, current_leader_epoch),
                });
                let logs = self.clone();
                calls.push(async move {
                    let found = async { logs.find_in_time(replica?, timestamp).await }.await;
                    Found {
                        partition_index,
                        ..found
                            .unwrap_or_else(|error_code| Found { error_code, ..Found::default() })
                    }
                });
            }
        }
        let mut found = all_of(calls).await.into_iter();
        let of_topic = |ListOffsetsTopic { name, partitions }| ListOffsetsTopicResponse {
            name,
            partitions: found.by_ref().take(Vec::len(&partitions)).collect(),
        };
        ListOffsetsResponse {
            throttle_time_ms: 0,
            topics: request.topics.into_iter().map(of_topic).collect(),
        }
    }

    async fn find_in_time(&self, replica: Replica, timestamp: i64) -> Result<Found, ErrorCode> {
        let found = tokio::time::timeout(TIMEOUTS.1, Box::pin(self.find(replica, timestamp))).await;
        found.map_err(|_| ErrorCode::REQUEST_TIMED_OUT)?.map_err(code_of_read)
    }

    async fn find(
        &self,
        Replica { partition, epoch, .. }: Replica,
        timestamp: i64,
    ) -> Result<Found, ReadError> {
        let query = Query {
            epoch: Some(-1),
            max_timestamp: timestamp == MAX_TIMESTAMP,
            ..Query::default()
        };
        let Answer { start, end, epoch_after, max_timestamp, .. } = partition.ask(query).await?;
        let at = |offset, leader_epoch| Found { offset, leader_epoch, ..Found::default() };
        match (timestamp, max_timestamp) {
            (LATEST, _) => Ok(at(end, epoch)),
            (EARLIEST, _) => Ok(at(start, epoch_after.filter(|_| start < end).unwrap_or(epoch))),
            (MAX_TIMESTAMP, None | Some(..0)) => Ok(Found::default()),
            (MAX_TIMESTAMP, Some(timestamp)) | (timestamp, _) => {
                self.search(&partition, timestamp, start).await
            }
        }
    }

    /// The first record from `offset` on that has this time or a later one.
    async fn search(
        &self,
        partition: &Partition,
        timestamp: i64,
        mut offset: i64,
    ) -> Result<Found, ReadError> {
        loop {
            let query =
                Query { offset: Some(offset), timestamp: Some(timestamp), ..Query::default() };
            let Answer { place: Some(place), start, .. } = partition.ask_stale(query).await? else {
                return Ok(Found::default());
            };
            offset = offset.max(start);
            let place = Place { is_exact: false, ..place };
            let data = partition.read(place, offset, SEARCH_BYTES, true).await?;
            for (at, header) in batches(&data) {
                let batch = data.slice(at..at + header.bytes);
                if header.max_timestamp >= timestamp
                    && let Some((offset, timestamp)) =
                        self.inflation.find(batch, timestamp, offset).await
                {
                    return Ok(Found {
                        offset,
                        timestamp,
                        leader_epoch: header.leader_epoch,
                        ..Found::default()
                    });
                }
                offset = header.last_offset() + 1;
            }
        }
    }

    pub async fn offset_for_leader_epoch(
        &self,
        caller: &Caller,
        _: i16,
        request: OffsetForLeaderEpochRequest,
    ) -> OffsetForLeaderEpochResponse {
        let (registry, mut calls) = (self.cluster.node.metadata(), Vec::new());
        for OffsetForLeaderTopic { topic: name, partitions } in &request.topics {
            let topic = topic(&registry, name, caller.may_see(Resource::Topic(name)));
            for &OffsetForLeaderPartition { partition, current_leader_epoch, leader_epoch } in
                partitions
            {
                let replica =
                    topic.and_then(|topic| self.leader(topic, partition, current_leader_epoch));
                calls.push(async move {
                    match async { Box::pin(end_of_epoch(replica?, leader_epoch)).await }.await {
                        Ok((leader_epoch, end_offset)) => EpochEndOffset {
                            partition,
                            leader_epoch,
                            end_offset,
                            ..Default::default()
                        },
                        Err(error_code) => {
                            EpochEndOffset { partition, error_code, ..Default::default() }
                        }
                    }
                });
            }
        }
        let mut ends = all_of(calls).await.into_iter();
        let of_topic = |OffsetForLeaderTopic { topic, partitions }| OffsetForLeaderTopicResult {
            topic,
            partitions: ends.by_ref().take(Vec::len(&partitions)).collect(),
        };
        OffsetForLeaderEpochResponse {
            throttle_time_ms: 0,
            topics: request.topics.into_iter().map(of_topic).collect(),
        }
    }
}

/// The last epoch up to `asked`, and the offset after its last record. Source: KIP-101, KIP-279, KIP-320.
async fn end_of_epoch(
    Replica { partition, epoch, .. }: Replica,
    asked: i32,
) -> Result<(i32, i64), ErrorCode> {
    if !(0..=epoch).contains(&asked) {
        return Ok((-1, -1));
    }
    let answer = partition
        .ask(Query { epoch: Some(asked), ..Query::default() })
        .await
        .map_err(code_of_read)?;
    let found = answer.epoch_before.filter(|_| asked < epoch).unwrap_or(asked);
    Ok((found, answer.epoch_after.map_or(answer.end, |_| answer.epoch_after_start)))
}
