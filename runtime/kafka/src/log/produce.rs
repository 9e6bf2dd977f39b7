//! Produce.
//!
//! ```text
//! check each batch → wait for room in its partition → submit    then, beside the connection's next requests: the outcomes
//! ```
//!
//! Promise: one connection's batches for a partition are appended in the order in which they came. While one waits for room, the
//! connection is not read. It waits only briefly with memory that other requests need.
//! Not here: what follows a refusal (`order`).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft::limits::COMMAND_BYTES_MAX;
use polyraft::{Ack, Applied, GroupHandle, GroupId, Outage, ProposeError, Registry, Topic};
use polyraft_service::mutation::Mutation;
use prost::Message;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};

use super::duplicates::DuplicateCheck;
use super::hints::Hints;
use super::order::{OpenBatch, ProduceOrder};
use super::tickets::{ADDS_PARTITIONS, Tickets};
use super::{Logs, Replica, code_of_proposal, deadline, known_in, topic};
use crate::cluster::{Cluster, TopicKey};
use crate::metrics::METERS;
use crate::partition::{AppendMode, ConnectionId, IN_FLIGHT_BYTES_MAX, Outcome, Query, Roll, Tail};
use crate::protocol::produce::*;
use crate::protocol::{ApiKey, ErrorCode};
use crate::records::{self, BatchHeader, Invalid, Rules};
use crate::security::{Caller, Resource, Right};
use crate::topic_settings::{MESSAGE_BYTES_MAX, TopicSettings, WITH_COMPACTION};

/// Bytes of the batches that wait for their commit, on a node.
pub const MEMORY_BYTES: usize = 256 << 20;
/// What commands take at most beside their batch.
const HEADERS_BYTES_MAX: usize = 1 << 10;
/// A batch counts as this many bytes at least among those in flight.
const CHARGE_MIN: usize = 1 << 10;
/// Bytes that are checked before other requests get the thread.
const CHECKED_AT_ONCE: usize = 512 << 10;
/// What a compressed batch counts as among those.
const INFLATED_BYTES_GUESS: usize = 64 << 10;
/// Delays the answer to a batch that found the runtime's queue full, and with it the client.
const OVERLOAD_PAUSE: Duration = Duration::from_millis(100);
/// Longest wait of a request for room while others wait for its memory. They may be for partitions that have room.
const CONTENDED_WAIT_MAX: Duration = Duration::from_secs(2);
/// How often a batch that waits looks at the partition's verdict.
const HANG_CHECK_INTERVAL: Duration = Duration::from_secs(1);

type Appended = Result<PartitionProduceResponse, Invalid>;
type Submitted = Result<JoinHandle<Result<Appended, ProposeError>>, Invalid>;

/// One partition of a request.
struct Sent {
    index: i32,
    open: OpenBatch,
    /// Only such a batch gets a leader hint. The client retries at once then, and others could overtake one that is not yet refused.
    is_idempotent: bool,
    submitted: Submitted,
}

/// The connection that a request came from.
pub struct Source<'a> {
    pub order: &'a mut ProduceOrder,
    /// The client has sent the request after this.
    pub sent_after: Instant,
    /// Whether other requests wait for its memory.
    pub is_contended: &'a (dyn Fn() -> bool + Sync),
}

/// What a request asks for all of its batches.
#[derive(Clone, Copy)]
struct Terms {
    version: i16,
    acks: i16,
    /// When the request was read.
    began: Instant,
    deadline: Duration,
}

/// What the partitions of one topic in a request have in common.
struct Target<'a> {
    topic: &'a Topic,
    settings: TopicSettings,
    rules: Rules,
    terms: Terms,
    tickets: &'a Tickets,
}

pub(super) fn refusal(code: ErrorCode, message: impl Into<String>) -> Invalid {
    Invalid { code, message: message.into(), record: None }
}

impl Logs {
    /// Submits the batches of a request. The future that it returns has the response.
    pub async fn produce(
        &self,
        caller: &Caller,
        version: i16,
        request: ProduceRequest,
        mut source: Source<'_>,
    ) -> impl Future<Output = ProduceResponse> + Send + use<> {
        let (registry, is_current) = self.registry_for(caller, &request).await;
        let refused = self.refusal_of(caller, &request, version);
        let tickets = match refused {
            None => self.tickets(caller, version, &request, &registry).await,
            Some(_) => Tickets::default(),
        };
        let (acks, deadline) = (request.acks, deadline(request.timeout_ms));
        let terms = Terms { version, acks, began: Instant::now(), deadline };
        let mut checked_bytes = 0;
        let mut topics = Vec::with_capacity(request.topic_data.len());
        for TopicProduceData { name, partition_data } in request.topic_data {
            let may = |name: &str| caller.may(Right::Write, Resource::Topic(name));
            let found = topic(&registry, TopicKey::Name(&name), may);
            let found = refused.clone().map_or(found.map_err(|code| refusal(code, "")), Err);
            let target = found
                .map(|it| Target::new(&registry, it, (terms, &tickets), self.cluster.now_ms()));
            let mut partitions = Vec::with_capacity(partition_data.len());
            for PartitionProduceData { index, records } in partition_data {
                let batch = records.unwrap_or_default();
                let (is_compressed, is_idempotent) = BatchHeader::parse(&batch)
                    .map_or((false, false), |it| (it.is_compressed(), it.producer_id >= 0));
                checked_bytes +=
                    batch.len().max(if is_compressed { INFLATED_BYTES_GUESS } else { CHARGE_MIN });
                let open = source.order.begin(
                    (&name, index),
                    records::fingerprint(&batch),
                    source.sent_after,
                );
                let submitted = match &target {
                    Ok(target) => self.submit(target, index, batch, (&mut source, &open)).await,
                    Err(refused) => Err(refused.clone()),
                };
                let submitted = submitted
                    .map_err(|refused| match refused.code {
                        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION if !is_current => refusal(
                            ErrorCode::NOT_LEADER_OR_FOLLOWER,
                            "the registry does not answer",
                        ),
                        _ => refused,
                    })
                    .inspect_err(|refused| open.refuse(refused.code));
                partitions.push(Sent { index, open, is_idempotent, submitted });
                if checked_bytes > CHECKED_AT_ONCE {
                    checked_bytes = 0;
                    tokio::task::yield_now().await;
                }
            }
            topics.push((name, partitions));
        }
        response(self.cluster.clone(), topics, version, Hints::new(caller))
    }

    /// Why all partitions of a request are refused.
    fn refusal_of(
        &self,
        caller: &Caller,
        request: &ProduceRequest,
        version: i16,
    ) -> Option<Invalid> {
        if version < 3 {
            return Some(refusal(ErrorCode::UNSUPPORTED_FOR_MESSAGE_FORMAT, ""));
        }
        let batches = request.topic_data.iter().flat_map(|it| &it.partition_data);
        let mut headers = batches.filter_map(|it| BatchHeader::parse(it.records.as_ref()?));
        if !headers.any(|it| it.is_transactional()) {
            return None;
        }
        let rule = match &request.transactional_id {
            None => "a transactional batch needs a transactional id".into(),
            Some(id) => self.transactions.check_may(caller, Right::Write, id).err()?,
        };
        Some(refusal(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED, rule))
    }

    /// This node's copy may be behind the client's, so a quorum confirms that a partition is unknown. Returns false if none has.
    async fn registry_for(
        &self,
        caller: &Caller,
        request: &ProduceRequest,
    ) -> (Arc<Registry>, bool) {
        let copy = self.cluster.node.metadata();
        let is_known = |data: &TopicProduceData| {
            let count = copy.topic(&data.name).map_or(0, Topic::partitions);
            data.partition_data.iter().all(|it| i64::from(it.index) < i64::from(count))
                || !caller.may(Right::Write, Resource::Topic(&data.name))
        };
        if request.topic_data.iter().all(is_known) {
            return (copy, true);
        }
        Box::pin(self.cluster.confirmed_registry()).await.map_or((copy, false), |it| (it, true))
    }

    async fn submit(
        &self,
        target: &Target<'_>,
        index: i32,
        batch: Bytes,
        (source, open): (&mut Source<'_>, &OpenBatch),
    ) -> Submitted {
        let replica = self.leader_for(target, index)?;
        let (group, tail, epoch) = (&replica.partition.group, replica.tail.clone(), replica.epoch);
        let connection = source.order.connection;
        let may_be_first = BatchHeader::parse(&batch)
            .is_some_and(|it| tail.first_batches.arrived(&it, epoch, connection))
            || Mutation::FirstBatchOvertaken.is_on();
        self.admit(target, group, batch.len())?;
        if !Mutation::RefusedBatchOvertaken.is_on() && !source.order.admits(open) {
            let advice = "an earlier batch for this partition was refused: send that again first";
            return Err(refusal(ErrorCode::NOT_LEADER_OR_FOLLOWER, advice));
        }
        let (header, batch) = self.inflation.check(batch, &target.rules).await?;
        let ticket = target.tickets.of((target.topic, index), &header, target.terms.version)?;
        // Such a producer begins each transaction at 0.
        let begins_at_0 = ticket.is_some() && target.terms.version >= ADDS_PARTITIONS;
        let may_be_first = may_be_first && !begins_at_0;
        let room = self.room_for(target, &tail, batch.len(), source.is_contended).await?;
        let (roll, handle) = (self.roll(&target.settings, &tail)?, target.handle(group));
        let mode = self.append_mode(may_be_first);
        let duplicate_check = DuplicateCheck::of(&replica, (&header, &batch), mode);
        let submit = |batch: &[u8]| {
            let command = match ticket {
                Some(ticket) => roll.append_with(ticket, batch, mode),
                None => roll.append(batch, mode),
            };
            tail.long_commands.submit(command, &mut |it| open.submit(&handle, it))
        };
        let is_log_time = target.settings.log_append_time;
        let applied = match is_log_time {
            true => self.submit_stamped(&replica, batch, submit).await?,
            false => submit(&batch),
        };
        let (cluster, group, began) = (self.cluster.clone(), group.id(), target.terms.began);
        // A task of its own returns the room even if the client reads no answers.
        Ok(tokio::spawn(async move {
            let applied = tokio::select! {
                biased;
                applied = applied => applied,
                // Its answer holds up those of other partitions. Only an idempotent producer's retry doubles nothing.
                _ = hang_of(&cluster, group), if header.producer_id >= 0 => {
                    Err(ProposeError::TimedOut { group, deadline: began.elapsed() })
                }
            };
            drop(room);
            if matches!(applied, Err(ProposeError::Overloaded { .. })) {
                sleep(OVERLOAD_PAUSE).await;
            }
            let answer = appended(
                &applied?,
                &header,
                (is_log_time, begins_at_0),
                (&tail, epoch),
                connection,
            );
            Ok(match (answer, duplicate_check) {
                (Ok(answer), Some(check)) => {
                    Box::pin(check.run(answer.base_offset)).await.map(|()| answer)
                }
                (answer, _) => answer,
            })
        }))
    }

    /// A wrong `acks` outranks all but an unknown partition.
    fn leader_for(&self, target: &Target<'_>, index: i32) -> Result<Replica, Invalid> {
        if !(-1..=1).contains(&target.terms.acks)
            && (0..target.topic.partitions() as i32).contains(&index)
        {
            let rule = format!("acks = {}: must be 0, 1 or -1", target.terms.acks);
            return Err(refusal(ErrorCode::INVALID_REQUIRED_ACKS, rule));
        }
        self.leader(target.topic, index, -1).map_err(|code| refusal(code, ""))
    }

    /// What all nodes understand.
    fn append_mode(&self, may_be_first: bool) -> AppendMode {
        let version = self.cluster.node.cluster_version();
        AppendMode {
            may_be_first,
            indexes_blocks: version >= AppendMode::WITH_BLOCKS,
            skips_lost: self.skips_lost(),
            keeps_checksum: version >= AppendMode::WITH_CHECKSUMS,
        }
    }

    /// Waits until the partition and the node may have these bytes in flight. They count until the result is dropped.
    async fn room_for(
        &self,
        target: &Target<'_>,
        tail: &Tail,
        bytes: usize,
        is_contended: &(dyn Fn() -> bool + Sync),
    ) -> Result<impl Send + use<>, Invalid> {
        let charge = bytes.clamp(CHARGE_MIN, IN_FLIGHT_BYTES_MAX) as u32;
        let room = async {
            let of_partition = tail.in_flight.clone().acquire_many_owned(charge).await;
            (of_partition, self.produce_memory.clone().acquire_many_owned(charge).await)
        };
        tokio::select! {
            biased;
            room = room => Ok(room),
            () = target.end_of_wait(is_contended) => {
                let why = "the partition is overloaded; the batch was not appended";
                Err(refusal(ErrorCode::REQUEST_TIMED_OUT, why))
            }
            hang = hang_of(&self.cluster, tail.group) => {
                Err(refusal(ErrorCode::KAFKA_STORAGE_ERROR, hang.to_string()))
            }
        }
    }

    /// Submits a batch with an append time that is not below that of any batch before it.
    async fn submit_stamped<T>(
        &self,
        replica: &Replica,
        batch: Bytes,
        submit: impl FnOnce(&[u8]) -> T,
    ) -> Result<T, Invalid> {
        let tail = &replica.tail;
        if tail.append_time().epoch != replica.epoch {
            // The batches of earlier leaders must be applied here first.
            replica.ask(Query::default()).await.map_err(|code| refusal(code, ""))?;
        }
        let applied_ms = tail.summary().last_append_time_ms();
        // Held until the batch is queued, so that the log has the order of the times.
        let mut last = tail.append_time();
        let floor_ms = if Mutation::AppendTimeFalls.is_on() { 0 } else { last.ms.max(applied_ms) };
        (last.epoch, last.ms) = (replica.epoch, floor_ms.max(self.cluster.log_time_ms()));
        Ok(submit(&records::with_append_time(batch, last.ms as i64)))
    }

    /// The limit that a batch of this size exceeds, and its name.
    fn exceeded(&self, settings: &TopicSettings, bytes: usize) -> Option<(usize, &'static str)> {
        let node = &self.cluster.node;
        let whole_max = COMMAND_BYTES_MAX - HEADERS_BYTES_MAX;
        let (max, limit) = match settings.max_message_bytes {
            MESSAGE_BYTES_MAX if bytes > MESSAGE_BYTES_MAX => {
                (MESSAGE_BYTES_MAX, "this server's limit")
            }
            max if bytes > max => (max, "the topic's max.message.bytes"),
            _ if bytes <= whole_max => return None,
            _ if node.cluster_version() < WITH_COMPACTION => {
                (whole_max, "the limit below cluster version 15")
            }
            // All parts of a long command wait in the queue together.
            _ => {
                let queued_max = node.batching().queue_bytes_max.saturating_sub(HEADERS_BYTES_MAX);
                (queued_max, "the limit by batching.queue_bytes_max")
            }
        };
        (bytes > max).then_some((max, limit))
    }

    fn admit(&self, target: &Target<'_>, group: &GroupHandle, bytes: usize) -> Result<(), Invalid> {
        if let Some((max, limit)) = self.exceeded(&target.settings, bytes) {
            let rule = format!("a record batch has {bytes} bytes; {limit} is {max}");
            return Err(refusal(ErrorCode::MESSAGE_TOO_LARGE, rule));
        }
        match self.cluster.node.fitness().outage(group.id()) {
            Some(Outage::NoSpace { nodes, .. }) if !Mutation::FullDisksIgnored.is_on() => {
                let node = nodes.first().copied().unwrap_or_default();
                let rule = format!(
                    "the disk of broker {node} is full: delete records or topics, or lower their retention"
                );
                Err(refusal(ErrorCode::KAFKA_STORAGE_ERROR, rule))
            }
            // Its answer would hold up those of the connection's other partitions.
            Some(outage @ Outage::NotApplying { .. }) => {
                Err(refusal(ErrorCode::KAFKA_STORAGE_ERROR, outage.to_string()))
            }
            // The proposal finds any other outage, and knows more of it.
            _ => Ok(()),
        }
    }

    /// A segment with known damage gets no further batch, which could share a bad block and be unreadable too.
    fn roll(&self, settings: &TopicSettings, tail: &Tail) -> Result<Roll, Invalid> {
        let roll = Roll::of(settings);
        let summary = tail.summary();
        let node = &self.cluster.node;
        match summary.active.filter(|it| node.file_damage(tail.group, it.file()).is_some()) {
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
}

impl<'a> Target<'a> {
    fn new(
        registry: &Registry,
        topic: &'a Topic,
        (terms, tickets): (Terms, &'a Tickets),
        now_ms: u64,
    ) -> Self {
        let (settings, now) = (TopicSettings::of(registry, topic), now_ms as i64);
        let rules = Rules {
            produce_version: terms.version,
            timestamps: now.saturating_sub_unsigned(settings.timestamp_before_max_ms)
                ..=now.saturating_add_unsigned(settings.timestamp_after_max_ms),
            log_append_time: settings.log_append_time.then_some(now),
            inflated_bytes_max: 0,
            needs_keys: settings.compaction.is_some(),
        };
        Self { topic, settings, rules, terms, tickets }
    }

    /// Returns when the request may wait for room no longer.
    async fn end_of_wait(&self, is_contended: &(dyn Fn() -> bool + Sync)) {
        let (end, mut next) =
            (self.terms.began + self.terms.deadline, self.terms.began + CONTENDED_WAIT_MAX);
        loop {
            sleep_until(next.min(end)).await;
            if next >= end || is_contended() {
                return;
            }
            next += CONTENDED_WAIT_MAX / 4;
        }
    }

    fn handle(&self, group: &GroupHandle) -> GroupHandle {
        match (self.terms.acks == -1, group.with_deadline(self.terms.deadline)) {
            (true, group) if self.settings.ack == Ack::Quorum => group,
            (true, group) => group.with_ack(self.settings.ack),
            (false, group) => group.without_topic_minimum(),
        }
    }
}

/// Returns once the group's leader applies nothing.
async fn hang_of(cluster: &Cluster, group: GroupId) -> Outage {
    loop {
        sleep(HANG_CHECK_INTERVAL).await;
        if let Some(hang @ Outage::NotApplying { .. }) = cluster.node.fitness().outage(group) {
            return hang;
        }
    }
}

fn appended(
    applied: &Applied,
    header: &BatchHeader,
    (is_log_time, begins_at_0): (bool, bool),
    (tail, epoch): (&Tail, i32),
    connection: ConnectionId,
) -> Appended {
    let answer: &[u8] = applied.response.body();
    let outcome = Outcome::decode(answer)
        .map_err(|_| refusal(ErrorCode::UNKNOWN_SERVER_ERROR, String::from_utf8_lossy(answer)))?;
    match ErrorCode(outcome.error as i16) {
        ErrorCode::NONE => {}
        ErrorCode::UNKNOWN_PRODUCER_ID if !begins_at_0 => {
            tail.first_batches.refused(header, epoch, connection);
            let advice =
                "the producer is new here, and its sequence is not 0: send its oldest batch again";
            // Every client retries this code, in order.
            return Err(refusal(ErrorCode::NOT_LEADER_OR_FOLLOWER, advice));
        }
        code => return Err(rejection(code, header)),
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

/// The client's error for a batch that the state machine has rejected with `code`.
fn rejection(code: ErrorCode, header: &BatchHeader) -> Invalid {
    let BatchHeader { producer_id, producer_epoch, base_sequence, .. } = header;
    let out_of_order = format!(
        "sequence {base_sequence} in epoch {producer_epoch} does not follow the last batch of producer {producer_id}"
    );
    match code {
        ErrorCode::CORRUPT_MESSAGE => refusal(code, "a part of the batch was skipped"),
        ErrorCode::INVALID_TXN_STATE => {
            refusal(code, "a transactional producer may send only transactional batches")
        }
        // The retry asks the coordinator.
        ErrorCode::CONCURRENT_TRANSACTIONS => refusal(
            ErrorCode::NOT_ENOUGH_REPLICAS,
            "the batch is of another transaction than the partition's",
        ),
        ErrorCode::THROTTLING_QUOTA_EXCEEDED => {
            refusal(ErrorCode::NOT_ENOUGH_REPLICAS, "the partition has 4,096 open transactions")
        }
        ErrorCode::UNKNOWN_PRODUCER_ID => {
            refusal(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER, out_of_order)
        }
        code => refusal(code, out_of_order),
    }
}

async fn response(
    cluster: Arc<Cluster>,
    topics: Vec<(String, Vec<Sent>)>,
    version: i16,
    mut hints: Hints,
) -> ProduceResponse {
    let mut responses = Vec::with_capacity(topics.len());
    let mut answered = Vec::new();
    for (name, partitions) in topics {
        let mut partition_responses = Vec::with_capacity(partitions.len());
        for Sent { index, open, is_idempotent, submitted } in partitions {
            let failed = |code, message| {
                open.refuse(code);
                Err(refusal(code, message))
            };
            let appended = match submitted {
                Ok(task) => match task.await {
                    Ok(Ok(appended)) => appended,
                    Ok(Err(error)) => failed(code_of_proposal(&error), error.to_string()),
                    Err(_) => failed(ErrorCode::REQUEST_TIMED_OUT, String::new()),
                },
                Err(refused) => Err(refused),
            };
            // It counts as answered only with its whole request.
            answered.push(open);
            let mut answer = appended.unwrap_or_else(|it| failure(it, version));
            if is_idempotent {
                let leader =
                    hints.leader(&cluster, TopicKey::Name(&name), index, answer.error_code);
                answer.current_leader = leader.unwrap_or_default();
            }
            partition_responses.push(PartitionProduceResponse { index, ..answer });
        }
        responses.push(TopicProduceResponse { name, partition_responses });
    }
    ProduceResponse { responses, throttle_time_ms: 0, node_endpoints: hints.into_endpoints() }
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
