//! ListOffsets and OffsetForLeaderEpoch.
//!
//! Promise: both are linearizable. A new leader's stale end offset would make consumers read records again.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use polyraft::ReadError;

use super::{Logs, READ_COMMITTED, Replica, TIMEOUTS, code_of_read, on_each, topic};
use crate::cluster::TopicKey;
use crate::partition::{Answer, Partition, Place, Query, batches};
use crate::protocol::ErrorCode;
use crate::protocol::list_offsets::*;
use crate::protocol::offset_for_leader_epoch::*;
use crate::security::{Caller, Resource};

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
/// From version 7 on.
const MAX_TIMESTAMP: i64 = -3;
/// From versions 8, 9 and 11 on. All records are local, and none is in a remote tier or waits for one.
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;
/// The replica id with which tools ask a follower.
const ANY_REPLICA: i32 = -2;
/// The epoch and the offset for an epoch that the partition has not reached.
const UNKNOWN_END: (i32, i64) = (-1, -1);
/// Of one read in a search by time.
const SEARCH_BYTES: usize = 256 << 10;

type Found = ListOffsetsPartitionResponse;

impl Logs {
    pub async fn list_offsets(
        self: &Arc<Self>,
        caller: &Caller,
        version: i16,
        mut request: ListOffsetsRequest,
    ) -> ListOffsetsResponse {
        let (registry, repeated) = (self.cluster.node.metadata(), take_repeated(&mut request));
        let lowest = match version {
            ..=6 => EARLIEST,
            7 => MAX_TIMESTAMP,
            8 => EARLIEST_LOCAL,
            9 | 10 => LATEST_TIERED,
            11.. => EARLIEST_PENDING_UPLOAD,
        };
        let mut replicas = Vec::new();
        for ListOffsetsTopic { name, partitions } in &request.topics {
            let is_allowed = caller.may_see(Resource::Topic(name));
            let (topic, repeated) =
                (topic(&registry, TopicKey::Name(name), |_| is_allowed), repeated.get(name));
            for asked in partitions {
                let (index, epoch) = (asked.partition_index, asked.current_leader_epoch);
                let replica = match topic {
                    _ if is_allowed && repeated.is_some_and(|it| it.contains(&index)) => {
                        Err(ErrorCode::INVALID_REQUEST)
                    }
                    _ if is_allowed && asked.timestamp < lowest => {
                        Err(ErrorCode::UNSUPPORTED_VERSION)
                    }
                    Ok(topic) if request.replica_id == ANY_REPLICA => {
                        self.replica(topic, index, epoch)
                    }
                    topic => topic.and_then(|topic| self.leader(topic, index, epoch)),
                };
                replicas.push((replica, (self.clone(), asked.timestamp)));
            }
        }
        let is_for_committed = request.isolation_level == READ_COMMITTED;
        let find = move |it, (logs, time): (Arc<Self>, i64)| logs.find(it, time, is_for_committed);
        let mut found = on_each(replicas, TIMEOUTS.1, find).await;
        let result = |(asked, found): (&ListOffsetsPartition, Result<Found, ErrorCode>)| Found {
            partition_index: asked.partition_index,
            ..found.unwrap_or_else(|error_code| Found { error_code, ..Found::default() })
        };
        let topics = request.topics.into_iter().map(|ListOffsetsTopic { name, partitions }| {
            ListOffsetsTopicResponse {
                name,
                partitions: partitions.iter().zip(&mut found).map(result).collect(),
            }
        });
        ListOffsetsResponse { throttle_time_ms: 0, topics: topics.collect() }
    }

    async fn find(
        self: Arc<Self>,
        replica: Replica,
        timestamp: i64,
        is_for_committed: bool,
    ) -> Result<Found, ErrorCode> {
        let query = Query { epoch: Some(-1), ..Query::default() };
        let known @ Answer { start, end, epoch_after, .. } = replica.ask(query).await?;
        let hidden_from = known.open_from.filter(|_| is_for_committed).map(|_| known.stable());
        let shown = |found: Found| {
            if hidden_from.is_some_and(|from| found.offset >= from) {
                Found::default()
            } else {
                found
            }
        };
        let at = |offset, epoch: Option<i32>| Found {
            offset,
            leader_epoch: epoch.unwrap_or(replica.epoch),
            ..Found::default()
        };
        match timestamp {
            LATEST => Ok(at(hidden_from.unwrap_or(end), None)),
            LATEST_TIERED | EARLIEST_PENDING_UPLOAD => Ok(Found::default()),
            EARLIEST | EARLIEST_LOCAL => Ok(at(start, epoch_after.filter(|_| start < end))),
            MAX_TIMESTAMP => {
                self.latest(&replica.partition, start).await.map(shown).map_err(code_of_read)
            }
            _ => self
                .search(&replica.partition, timestamp, start)
                .await
                .map(shown)
                .map_err(code_of_read),
        }
    }

    /// The first record with the largest timestamp. A segment's row may have that of a removed record: its batches are read then.
    async fn latest(&self, partition: &Partition, start: i64) -> Result<Found, ReadError> {
        let (mut offset, mut largest) = (start, -1);
        loop {
            let query = Query { offset: Some(offset), max_timestamp: true, ..Query::default() };
            let Answer { place, max_timestamp, .. } = partition.ask_stale(query).await?;
            let Some((place, bound)) = place.zip(max_timestamp.filter(|it| *it > largest)) else {
                break;
            };
            let found = self.search(partition, bound, offset).await?;
            if found.offset >= 0 {
                return Ok(found);
            }
            while offset < place.segment.end {
                let query = Query { offset: Some(offset), ..Query::default() };
                let Answer { place: Some(place), start, .. } = partition.ask_stale(query).await?
                else {
                    break;
                };
                offset = offset.max(start);
                let data = partition.read(place, offset, SEARCH_BYTES).await?;
                for (at, header) in batches(&data) {
                    largest = largest.max(match header.base_offset < offset {
                        true => {
                            self.inflation.latest(data.slice(at..at + header.bytes), offset).await
                        }
                        false => header.max_timestamp,
                    });
                    offset = header.last_offset() + 1;
                }
            }
        }
        if largest < 0 {
            Ok(Found::default())
        } else {
            self.search(partition, largest, start).await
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
            let data = partition.read(place, offset, SEARCH_BYTES).await?;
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
        let (registry, mut replicas) = (self.cluster.node.metadata(), Vec::new());
        for OffsetForLeaderTopic { topic: name, partitions } in &request.topics {
            let topic =
                topic(&registry, TopicKey::Name(name), |it| caller.may_see(Resource::Topic(it)));
            for asked in partitions {
                let leader =
                    |topic| self.leader(topic, asked.partition, asked.current_leader_epoch);
                replicas.push((topic.and_then(leader), asked.leader_epoch));
            }
        }
        let mut ends = on_each(replicas, TIMEOUTS.1, end_of_epoch).await;
        let result = |(asked, end): (&OffsetForLeaderPartition, Result<(i32, i64), ErrorCode>)| {
            let (error_code, (leader_epoch, end_offset)) =
                (end.err().unwrap_or(ErrorCode::NONE), end.unwrap_or(UNKNOWN_END));
            EpochEndOffset { error_code, partition: asked.partition, leader_epoch, end_offset }
        };
        let topics =
            request.topics.into_iter().map(|OffsetForLeaderTopic { topic, partitions }| {
                OffsetForLeaderTopicResult {
                    topic,
                    partitions: partitions.iter().zip(&mut ends).map(result).collect(),
                }
            });
        OffsetForLeaderEpochResponse { throttle_time_ms: 0, topics: topics.collect() }
    }
}

/// Leaves the first mention of each partition in the request, and returns those that had more.
fn take_repeated(request: &mut ListOffsetsRequest) -> HashMap<String, HashSet<i32>> {
    let (mut seen, mut repeated) = (HashMap::<_, HashSet<_>>::new(), HashMap::new());
    for ListOffsetsTopic { name, partitions } in &mut request.topics {
        let (seen, mut again) = (seen.entry(name.clone()).or_default(), Vec::new());
        again.extend(partitions.extract_if(.., |it| !seen.insert(it.partition_index)));
        let of_topic: &mut HashSet<_> = repeated.entry(name.clone()).or_default();
        of_topic.extend(again.iter().map(|it| it.partition_index));
    }
    repeated
}

/// The last epoch up to `asked`, and the offset after its last record. Source: KIP-101, KIP-279, KIP-320.
async fn end_of_epoch(replica: Replica, asked: i32) -> Result<(i32, i64), ErrorCode> {
    let answer = replica.ask(Query { epoch: Some(asked), ..Query::default() }).await?;
    if !(0..=replica.epoch).contains(&asked) {
        return Ok(UNKNOWN_END);
    }
    let found = answer.epoch_before.filter(|_| asked < replica.epoch).unwrap_or(asked);
    Ok((found, answer.epoch_after.map_or(answer.end, |_| answer.epoch_after_start)))
}
