//! Produce, and InitProducerId.
//!
//! ```text
//! check each batch → wait for room in its partition → submit    then, beside the connection's next requests: the outcomes
//! ```
//!
//! Promise: one connection's batches for a partition are appended in the order in which they came.

use std::time::Duration;

use bytes::Bytes;
use polyraft::{Ack, GroupHandle, NodeId, ProposeError, Topic};
use prost::Message;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use super::{Logs, Replica, code_of_proposal, deadline, known_in, topic};
use crate::metrics::METERS;
use crate::partition::{IN_FLIGHT_BYTES_MAX, Outcome, Roll, Tail};
use crate::protocol::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use crate::protocol::produce::*;
use crate::protocol::{ApiKey, ErrorCode};
use crate::records::{BatchHeader, Invalid, Rules};
use crate::security::{Caller, Resource, Right};
use crate::topic_settings::TopicSettings;
use crate::wall_clock::now_ms;

/// Bytes of the batches that wait for their commit, on a node.
pub const MEMORY_BYTES: usize = 256 << 20;
/// Longest that a request waits for room in its partitions. Meanwhile it holds memory that other requests may need.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(2);
/// A batch counts as this many bytes at least among those in flight.
const CHARGE_MIN: usize = 1 << 10;
/// Bytes that are checked before other requests get the thread.
const CHECKED_AT_ONCE: usize = 512 << 10;
/// What a compressed batch counts as among those.
const INFLATED_BYTES_GUESS: usize = 64 << 10;
/// Delays the answer to a batch that found the runtime's queue full, and with it the client.
const OVERLOAD_PAUSE: Duration = Duration::from_millis(100);

type Appended = Result<PartitionProduceResponse, Invalid>;
type Submitted = Result<JoinHandle<Appended>, Invalid>;

/// What the partitions of one topic in a request have in common.
struct Target<'a> {
    topic: &'a Topic,
    settings: TopicSettings,
    rules: Rules,
    acks: i16,
    /// The end of its wait for room.
    room_until: Instant,
    deadline: Duration,
    full_nodes: &'a [NodeId],
}

fn refusal(code: ErrorCode, message: impl Into<String>) -> Invalid {
    Invalid { code, message: message.into(), record: None }
}

impl Logs {
    /// Submits the batches of a request. The future that it returns has the response.
    pub async fn produce(
        &self,
        caller: &Caller,
        version: i16,
        request: ProduceRequest,
    ) -> impl Future<Output = ProduceResponse> + Send + use<> {
        let (registry, full_nodes) = (self.cluster.node.metadata(), self.cluster.full_nodes());
        let (refused, mut checked_bytes) = (refusal_of(&request, version), 0);
        let room_until = Instant::now() + ROOM_WAIT_MAX;
        let mut topics = Vec::with_capacity(request.topic_data.len());
        for TopicProduceData { name, partition_data } in request.topic_data {
            let found = topic(&registry, &name, caller.may(Right::Write, Resource::Topic(&name)));
            let found = refused.clone().map_or(found.map_err(|code| refusal(code, "")), Err);
            let target = found.map(|it| {
                Target::new(
                    it,
                    version,
                    (request.acks, request.timeout_ms, room_until),
                    &full_nodes,
                )
            });
            let mut partitions = Vec::with_capacity(partition_data.len());
            for PartitionProduceData { index, records } in partition_data {
                let batch = records.unwrap_or_default();
                let is_compressed = BatchHeader::parse(&batch).is_some_and(|it| it.is_compressed());
                checked_bytes +=
                    batch.len().max(if is_compressed { INFLATED_BYTES_GUESS } else { CHARGE_MIN });
                partitions.push(match &target {
                    Ok(target) => (index, self.submit(target, index, batch).await),
                    Err(refused) => (index, Err(refused.clone())),
                });
                if checked_bytes > CHECKED_AT_ONCE {
                    checked_bytes = 0;
                    tokio::task::yield_now().await;
                }
            }
            topics.push((name, partitions));
        }
        response(topics, version)
    }

    async fn submit(&self, target: &Target<'_>, index: i32, batch: Bytes) -> Submitted {
        let replica = self.leader(target.topic, index, -1).map_err(|code| refusal(code, ""));
        if !(-1..=1).contains(&target.acks)
            && (0..target.topic.partitions() as i32).contains(&index)
        {
            let rule = format!("acks = {}: must be 0, 1 or -1", target.acks);
            return Err(refusal(ErrorCode::INVALID_REQUIRED_ACKS, rule));
        }
        let Replica { partition, tail, .. } = replica?;
        let may_be_first =
            BatchHeader::parse(&batch).is_some_and(|it| tail.first_batches.arrived(&it));
        target.admit(&partition.group, batch.len())?;
        let (header, batch) = self.inflation.check(batch, &target.rules).await?;
        let charge = batch.len().clamp(CHARGE_MIN, IN_FLIGHT_BYTES_MAX) as u32;
        let room = async {
            let of_partition = tail.in_flight.clone().acquire_many_owned(charge).await;
            (of_partition, self.produce_memory.clone().acquire_many_owned(charge).await)
        };
        let overloaded = |_| {
            refusal(
                ErrorCode::REQUEST_TIMED_OUT,
                "the partition is overloaded; the batch was not appended",
            )
        };
        let room = timeout_at(target.room_until, room).await.map_err(overloaded)?;
        let command = self.roll(&target.settings, &tail)?.append(&batch, may_be_first);
        let applied = target.handle(&partition.group).submit_here(command);
        let is_log_time = target.settings.log_append_time;
        // A task of its own returns the room even if the client reads no answers.
        Ok(tokio::spawn(async move {
            let applied = applied.await;
            drop(room);
            if matches!(applied, Err(ProposeError::Overloaded { .. })) {
                tokio::time::sleep(OVERLOAD_PAUSE).await;
            }
            let applied =
                applied.map_err(|error| refusal(code_of_proposal(&error), error.to_string()))?;
            appended(applied.response.body(), &header, is_log_time, &tail)
        }))
    }

    /// A segment with known damage gets no further batch, which could share a bad block and be unreadable too.
    fn roll(&self, settings: &TopicSettings, tail: &Tail) -> Result<Roll, Invalid> {
        let roll = Roll::of(settings);
        let summary = tail.summary();
        let node = &self.cluster.node;
        match summary.active.filter(|it| node.file_damage(tail.group, it.base as u64).is_some()) {
            None => Ok(roll),
            // Not 0, or each batch in flight would begin a segment.
            Some(damaged) if summary.can_roll => Ok(Roll { bytes: damaged.bytes, ..roll }),
            Some(_) => {
                let rule =
                    "the last segment is damaged, and the partition has too many: delete records";
                Err(refusal(ErrorCode::KAFKA_STORAGE_ERROR, rule))
            }
        }
    }

    /// A new id each time. A producer that is not transactional raises its epoch by itself.
    pub async fn init_producer_id(
        &self,
        caller: &Caller,
        _: i16,
        request: InitProducerIdRequest,
    ) -> InitProducerIdResponse {
        let id = if request.transactional_id.is_some() {
            Err(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
        } else if !caller.may_write_any_topic() {
            Err(ErrorCode::CLUSTER_AUTHORIZATION_FAILED)
        } else if (request.producer_id == -1) != (request.producer_epoch == -1) {
            Err(ErrorCode::INVALID_REQUEST)
        } else {
            self.cluster.producer_id().await.map_err(|_| ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
        };
        match id {
            Ok(producer_id) => InitProducerIdResponse { producer_id, ..Default::default() },
            Err(error_code) => {
                InitProducerIdResponse { error_code, producer_epoch: -1, ..Default::default() }
            }
        }
    }
}

impl<'a> Target<'a> {
    fn new(
        topic: &'a Topic,
        version: i16,
        (acks, timeout_ms, room_until): (i16, i32, Instant),
        full_nodes: &'a [NodeId],
    ) -> Self {
        let (settings, now) = (TopicSettings::of(topic), now_ms() as i64);
        let rules = Rules {
            produce_version: version,
            timestamps: now.saturating_sub_unsigned(settings.timestamp_before_max_ms)
                ..=now.saturating_add_unsigned(settings.timestamp_after_max_ms),
            log_append_time: settings.log_append_time.then_some(now),
            inflated_bytes_max: 0,
        };
        Self {
            topic,
            settings,
            rules,
            acks,
            room_until,
            deadline: deadline(timeout_ms),
            full_nodes,
        }
    }

    fn admit(&self, group: &GroupHandle, bytes: usize) -> Result<(), Invalid> {
        let max = self.settings.max_message_bytes;
        if bytes > max {
            let rule =
                format!("a record batch has {bytes} bytes; the topic's max.message.bytes is {max}");
            return Err(refusal(ErrorCode::MESSAGE_TOO_LARGE, rule));
        }
        let has_replica =
            |node: &&NodeId| group.status().configuration.replica_on(**node).is_some();
        match self.full_nodes.iter().find(has_replica) {
            Some(node) => {
                let rule = format!(
                    "the disk of broker {node} is full: delete records or topics, or lower their retention"
                );
                Err(refusal(ErrorCode::KAFKA_STORAGE_ERROR, rule))
            }
            None => Ok(()),
        }
    }

    fn handle(&self, group: &GroupHandle) -> GroupHandle {
        match (self.acks == -1, group.with_deadline(self.deadline)) {
            (true, group) if self.settings.ack == Ack::Quorum => group,
            (true, group) => group.with_ack(self.settings.ack),
            (false, group) => group.without_topic_minimum(),
        }
    }
}

/// Why all partitions of a request are refused.
fn refusal_of(request: &ProduceRequest, version: i16) -> Option<Invalid> {
    if version < 3 {
        return Some(refusal(ErrorCode::UNSUPPORTED_FOR_MESSAGE_FORMAT, ""));
    }
    let batches = request.topic_data.iter().flat_map(|it| &it.partition_data);
    let mut headers = batches.filter_map(|it| BatchHeader::parse(it.records.as_ref()?));
    let is_transactional =
        request.transactional_id.is_some() || headers.any(|it| it.is_transactional());
    let rule = "this server has no transactions: unset transactional.id";
    is_transactional.then(|| refusal(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED, rule))
}

fn appended(answer: &[u8], header: &BatchHeader, is_log_time: bool, tail: &Tail) -> Appended {
    let outcome = Outcome::decode(answer)
        .map_err(|_| refusal(ErrorCode::UNKNOWN_SERVER_ERROR, String::from_utf8_lossy(answer)))?;
    if outcome.error == i32::from(ErrorCode::UNKNOWN_PRODUCER_ID.0) {
        tail.first_batches.refused(header);
        let advice =
            "the producer is new here, and its sequence is not 0: send its oldest batch again";
        // Every client retries this code, in order.
        return Err(refusal(ErrorCode::NOT_LEADER_OR_FOLLOWER, advice));
    }
    if outcome.error != 0 {
        let BatchHeader { producer_id, producer_epoch, base_sequence, .. } = header;
        let rule = format!(
            "sequence {base_sequence} in epoch {producer_epoch} does not follow the last batch of producer {producer_id}"
        );
        return Err(refusal(ErrorCode(outcome.error as i16), rule));
    }
    METERS.produced_bytes.increment(header.bytes as u64);
    METERS.produced_records.increment(header.records as u64);
    Ok(PartitionProduceResponse {
        base_offset: outcome.base_offset,
        log_append_time_ms: if is_log_time { outcome.timestamp } else { -1 },
        log_start_offset: outcome.start,
        ..Default::default()
    })
}

async fn response(topics: Vec<(String, Vec<(i32, Submitted)>)>, version: i16) -> ProduceResponse {
    let mut responses = Vec::with_capacity(topics.len());
    for (name, partitions) in topics {
        let mut partition_responses = Vec::with_capacity(partitions.len());
        for (index, submitted) in partitions {
            let appended = match submitted {
                Ok(task) => {
                    task.await.unwrap_or_else(|_| Err(refusal(ErrorCode::REQUEST_TIMED_OUT, "")))
                }
                Err(refused) => Err(refused),
            };
            partition_responses.push(PartitionProduceResponse {
                index,
                ..appended.unwrap_or_else(|it| failure(it, version))
            });
        }
        responses.push(TopicProduceResponse { name, partition_responses });
    }
    ProduceResponse { responses, throttle_time_ms: 0 }
}

fn failure(Invalid { code, message, record }: Invalid, version: i16) -> PartitionProduceResponse {
    METERS.count_error(ApiKey::Produce, code);
    let error_message = Some(message).filter(|message| !message.is_empty());
    let of_record = |batch_index| BatchIndexAndErrorMessage {
        batch_index,
        batch_index_error_message: error_message.clone(),
    };
    let record_errors = record.map(of_record).into_iter().collect();
    PartitionProduceResponse {
        error_code: known_in(version >= 4, code),
        base_offset: -1,
        record_errors,
        error_message,
        ..Default::default()
    }
}
