//! Fetch.
//!
//! ```text
//! each partition's tail → places → reads, a few at once → enough? ─no→ wait for appends or the deadline → once more
//! ```
//!
//! Promise: no fetch waits for memory. While slow consumers hold it all, responses are small. `OFFSET_OUT_OF_RANGE`, which makes
//! a consumer reset, comes only from a linearizable read.
//! `read_committed` gets no aborted record, so no consumer has to filter them.
//! Fetch sessions are declined, so each request names all its partitions.

use std::sync::Arc;
use std::time::Duration;

use polyraft::{Leadership, NodeId, ReadError, Topic};
use polyraft_service::mutation::{Mutation, may_pause};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout_at};

use super::hints::Hints;
use super::read_ahead::{self, ReadAhead, Wanted};
use super::{Logs, READ_COMMITTED, Replica, all_of, code_of_read, known_in, topic};
use crate::cluster::{Cluster, TopicKey};
use crate::metrics::METERS;
use crate::partition::{
    Answer, LargeBatch, Partition, Place, Query, Records, Waiter, offset_after,
};
use crate::protocol::fetch::*;
use crate::protocol::{ApiKey, ErrorCode};
use crate::security::{Caller, Resource, Right};

/// What the large responses of a node hold together until they are written.
pub const MEMORY_BYTES: usize = 256 << 20;
/// A response of this size, or of one batch, takes none of that.
const SMALL_BYTES_MAX: usize = 256 << 10;
/// From this version on, topics are named by their ids.
const WITH_IDS: i16 = 13;
/// Of a response, and of one partition in it, unless its first batch is larger.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
const PARTITION_BYTES_MAX: usize = 4 << 20;
/// Of one request. The runtime reads 16 files at once for all.
const READS_AT_ONCE: usize = 8;
/// A response is sent as it is when its reads have cost this much. One at a tail costs 1.
const COST_MAX: usize = 16_384;
/// Of a read through the index, which takes 64 KiB more than it returns.
const INDEXED_COST: usize = 16;
/// Of one whose first batch does not fit into the rest of the response.
const MISS_COST: usize = COST_MAX / 8;
const WAIT_MAX: Duration = Duration::from_secs(30);
/// Partitions that are looked up before other requests get the thread.
const LOOKED_UP_AT_ONCE: usize = 1_024;
/// Consumers are told of damage once its repair has failed for this long. A peer may need 5 s to flush its copy.
const REPAIR_WAIT_MAX: Duration = Duration::from_secs(10);

/// A partition that has records for the response.
#[derive(Clone)]
struct Unread {
    /// Its topic and itself, in the response.
    at: (usize, usize),
    partition: Partition,
    epoch: i32,
    offset: i64,
    bytes_max: usize,
    /// Of its tail.
    known: Answer,
    /// See [`Answer::is_end`].
    skips_lost: bool,
    is_for_committed: bool,
}

/// A response, and the memory that it holds.
pub struct Fetched {
    pub response: FetchResponse,
    pub memory: Option<OwnedSemaphorePermit>,
    /// Its first batch, if the response has only a placeholder for that.
    pub large: Option<LargeBatch>,
    /// What counts for the request's limits: aborted batches too, as in Kafka.
    bytes: usize,
    sent_bytes: usize,
    /// It has an error, or more records are there already.
    is_urgent: bool,
}

impl Logs {
    /// `stop` ends a long poll early.
    pub async fn fetch(
        &self,
        (caller, ahead): (&Caller, &Arc<ReadAhead>),
        version: i16,
        request: FetchRequest,
        stop: impl Future<Output = ()>,
    ) -> Fetched {
        if request.session_id != 0 && request.session_epoch > 0 {
            let error_code = ErrorCode::FETCH_SESSION_ID_NOT_FOUND;
            return Fetched::new(FetchResponse { error_code, ..Default::default() });
        }
        let until =
            Instant::now() + Duration::from_millis(request.max_wait_ms.max(0) as u64).min(WAIT_MAX);
        let may_wait =
            request.max_wait_ms > 0 && request.min_bytes > 0 && !request.topics.is_empty();
        let waiter = may_wait
            .then(|| Waiter::new(request.min_bytes, request.isolation_level == READ_COMMITTED));
        let mut fetched = self.gather((caller, ahead), version, &request, waiter.as_ref()).await;
        if let Some(waiter) =
            waiter.filter(|_| !fetched.is_urgent && fetched.bytes < request.min_bytes as usize)
        {
            waiter.count(fetched.bytes as u64);
            drop(fetched);
            tokio::select! {
                biased;
                _ = timeout_at(until, waiter.wait()) => {}
                () = stop => {}
            }
            fetched = self.gather((caller, ahead), version, &request, None).await;
        }
        self.add_hints(caller, &mut fetched.response, version);
        METERS.fetched_bytes.increment(fetched.sent_bytes as u64);
        fetched
    }

    fn add_hints(&self, caller: &Caller, response: &mut FetchResponse, version: i16) {
        let mut hints = Hints::new(caller);
        for FetchableTopicResponse { topic, topic_id, partitions } in &mut response.responses {
            let topic = TopicKey::of(version >= WITH_IDS, topic, *topic_id);
            for answer in partitions {
                let (index, code) = (answer.partition_index, answer.error_code);
                answer.current_leader =
                    hints.leader(&self.cluster, topic, index, code).unwrap_or_default();
            }
        }
        response.node_endpoints = hints.into_endpoints();
    }

    async fn gather(
        &self,
        (caller, ahead): (&Caller, &Arc<ReadAhead>),
        version: i16,
        request: &FetchRequest,
        waiter: Option<&Arc<Waiter>>,
    ) -> Fetched {
        let registry = self.cluster.node.metadata();
        let (mut fetched, mut unread) = (Fetched::new(FetchResponse::default()), Vec::new());
        let mut looked_up = 0;
        for (topic_at, FetchTopic { topic: name, topic_id, partitions }) in
            request.topics.iter().enumerate()
        {
            let key = TopicKey::of(version >= WITH_IDS, name, *topic_id);
            let topic = topic(&registry, key, |it| caller.may(Right::Read, Resource::Topic(it)));
            let mut answers = Vec::with_capacity(partitions.len());
            for (partition_at, asked) in partitions.iter().enumerate() {
                let mut answer = blank(asked.partition, request.isolation_level);
                match topic.and_then(|topic| self.serving(topic, asked, version)) {
                    Ok(replica) => {
                        answer.preferred_read_replica =
                            self.nearer(caller, &replica, &request.rack_id).unwrap_or(-1);
                        unread.extend(look_up(
                            replica,
                            asked,
                            self.skips_lost(),
                            waiter,
                            (topic_at, partition_at),
                            &mut answer,
                        ));
                    }
                    Err(error) => fail(&mut answer, error),
                }
                fetched.is_urgent |=
                    answer.error_code != ErrorCode::NONE || answer.preferred_read_replica != -1;
                answers.push(answer);
                looked_up += 1;
                if looked_up % LOOKED_UP_AT_ONCE == 0 {
                    tokio::task::yield_now().await;
                }
            }
            fetched.response.responses.push(FetchableTopicResponse {
                topic: name.clone(),
                topic_id: *topic_id,
                partitions: answers,
            });
        }
        let room;
        (room, fetched.memory) = self.room(request.max_bytes, &unread);
        let behind = behind(&unread, room);
        fetched.read((&self.cluster, ahead), unread, room, version).await;
        behind.into_iter().for_each(|unread| self.read_ahead(ahead, unread, &fetched));
        fetched
    }

    /// Begins the read that follows the records of `unread` in the response. It takes no batch above the limit, which is all that it is charged with.
    fn read_ahead(&self, ahead: &ReadAhead, unread: Unread, fetched: &Fetched) {
        let records = &fetched.response.responses[unread.at.0].partitions[unread.at.1].records;
        let within_limit = records.as_deref().filter(|it| it.len() <= unread.bytes_max);
        let Some(offset) = within_limit.and_then(offset_after) else { return };
        if offset < unread.known.end {
            // Unfiltered: only a fetch that meets no transaction takes it.
            let next = Unread { offset, is_for_committed: false, ..unread };
            let cluster = self.cluster.clone();
            let wanted = next.wanted(next.bytes_max);
            ahead.begin(wanted, &self.ahead_memory, async move {
                let (_, records) = next.read(cluster, wanted.bytes_max, false).await.ok()?;
                Some(records.bytes).filter(|it| !it.is_empty())
            });
        }
    }

    /// Followers serve from version 11 on, as in Kafka.
    fn serving(
        &self,
        topic: &Topic,
        asked: &FetchPartition,
        version: i16,
    ) -> Result<Replica, ErrorCode> {
        let replica = self.replica(topic, asked.partition, asked.current_leader_epoch)?;
        let is_current = || {
            let led = replica.partition.group.leadership();
            led.is_some_and(|led| self.is_current(&led, self.cluster.node.id()))
        };
        let serves = replica.is_leader || version >= 11 && is_current();
        serves.then_some(replica).ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)
    }

    /// A replica that is in sync may still apply nothing.
    fn is_current(&self, led: &Leadership, node: NodeId) -> bool {
        led.is_in_sync(node) && self.cluster.node.fitness().keeps_up(node)
    }

    /// A replica in sync in the client's rack, if this one leads and is not there.
    fn nearer(&self, caller: &Caller, replica: &Replica, rack: &str) -> Option<i32> {
        let in_rack = |node: NodeId| {
            self.cluster
                .broker(node, caller.listener.as_deref())
                .filter(|it| it.rack.as_deref() == Some(rack))
        };
        if rack.is_empty() || !replica.is_leader || in_rack(self.cluster.node.id()).is_some() {
            return None;
        }
        let led = replica.partition.group.leadership()?;
        let mut in_sync =
            led.replicas.iter().map(|it| it.node).filter(|node| self.is_current(&led, *node));
        in_sync.find_map(in_rack).map(|broker| broker.id)
    }

    /// The bytes that a response may have, and the memory for them.
    fn room(&self, max_bytes: i32, unread: &[Unread]) -> (usize, Option<OwnedSemaphorePermit>) {
        let limit = (max_bytes.max(0) as usize).min(RESPONSE_BYTES_MAX);
        let wanted = unread.iter().map(Unread::bytes).sum::<usize>().min(limit);
        if wanted <= SMALL_BYTES_MAX {
            return (limit, None);
        }
        match self.fetch_memory.clone().try_acquire_many_owned(wanted as u32) {
            Ok(memory) => (limit, Some(memory)),
            Err(_) => (SMALL_BYTES_MAX, None),
        }
    }
}

fn blank(partition_index: i32, isolation_level: i8) -> PartitionData {
    let aborted_transactions = (isolation_level == READ_COMMITTED).then(Vec::new);
    PartitionData { partition_index, aborted_transactions, ..Default::default() }
}

fn set_bounds(answer: &mut PartitionData, known: Answer) {
    (answer.log_start_offset, answer.high_watermark) = (known.start, known.end);
    answer.last_stable_offset = known.stable();
}

fn fail(answer: &mut PartitionData, error: ErrorCode) {
    METERS.count_error(ApiKey::Fetch, error);
    answer.error_code = error;
    set_bounds(answer, Answer { start: -1, end: -1, ..Answer::default() });
}

/// `None` if the answer is complete without records.
fn look_up(
    replica: Replica,
    asked: &FetchPartition,
    skips_lost: bool,
    waiter: Option<&Arc<Waiter>>,
    at: (usize, usize),
    answer: &mut PartitionData,
) -> Option<Unread> {
    let (offset, known) = (asked.fetch_offset, replica.tail.locate(asked.fetch_offset, waiter));
    let is_end = known.is_end(offset, skips_lost);
    // A client knows that it has read everything only if the end is its own position, which may be a lost offset.
    set_bounds(answer, Answer { end: if is_end { offset } else { known.end }, ..known });
    let bytes_max = (asked.partition_max_bytes.max(0) as usize).min(PARTITION_BYTES_MAX);
    let is_for_committed = answer.aborted_transactions.is_some();
    let waits = is_for_committed && (known.stable()..known.end).contains(&offset);
    let has_more = !is_end && !waits && answer.preferred_read_replica == -1;
    has_more.then_some(Unread {
        at,
        partition: replica.partition,
        epoch: replica.epoch,
        offset,
        bytes_max,
        known,
        skips_lost,
        is_for_committed,
    })
}

/// `records` without the undecided and the aborted ones. None if compaction or retention has come between: the client asks again.
async fn committed(
    partition: &Partition,
    (place, known): (Place, &Answer),
    mut records: Records,
) -> Result<Records, ReadError> {
    if known.open_from.is_some() && !Mutation::OpenRecordsFetched.is_on() {
        records.cut_at(known.stable());
    }
    if known.aborts_end <= place.segment.base {
        return Ok(records);
    }
    may_pause().await;
    let aborts = partition.aborts(place, records.headers().into_iter(), known.aborts_end).await?;
    records.withhold(&aborts);
    Ok(if aborts.is_confirmed { records } else { Records::default() })
}

/// For a segment in which a read has met damage.
fn is_beyond_repair(cluster: &Cluster, partition: &Partition, place: Place) -> bool {
    let failing_for = cluster.node.file_damage(partition.group.id(), place.segment.file());
    failing_for >= Some(REPAIR_WAIT_MAX)
        || partition.group.status().configuration.members.len() == 1
}

/// The partitions to read ahead, each with the limit that it will have. None if that would depend on the others' records.
fn behind(unread: &[Unread], room: usize) -> Vec<Unread> {
    let limit = |it: &Unread| it.bytes_max.min(room);
    if unread.len() > read_ahead::PARTITIONS_MAX || unread.iter().map(limit).sum::<usize>() > room {
        return Vec::new();
    }
    let behind = unread.iter().filter(|it| it.is_behind() && !it.meets_transactions());
    behind.map(|it| Unread { bytes_max: limit(it), ..it.clone() }).collect()
}

impl Unread {
    /// Whether it is before the last batches, whose places the tail has.
    fn is_behind(&self) -> bool {
        self.known.place.is_none() && (self.known.start..self.known.end).contains(&self.offset)
    }

    /// Whether its reader must be spared some records.
    fn meets_transactions(&self) -> bool {
        self.is_for_committed
            && (self.known.open_from.is_some() || self.offset < self.known.aborts_end)
    }

    fn wanted(&self, bytes_max: usize) -> Wanted {
        Wanted {
            group: self.partition.group.id(),
            epoch: self.epoch,
            offset: self.offset,
            bytes_max,
        }
    }

    /// As [`Self::read`], unless the records were read `ahead`.
    async fn take_or_read(
        self,
        (cluster, ahead): (Arc<Cluster>, Arc<ReadAhead>),
        bytes_max: usize,
        at_least_one: bool,
    ) -> Result<(Answer, Records), ErrorCode> {
        if self.is_behind()
            && !self.meets_transactions()
            && let Some(records) = ahead.take(self.wanted(bytes_max)).await
        {
            return Ok((self.known, records.into()));
        }
        self.read(cluster, bytes_max, at_least_one).await
    }

    /// The most that it returns, but for one large batch.
    fn bytes(&self) -> usize {
        self.known.place.as_ref().map_or(usize::MAX, Place::bytes_left).min(self.bytes_max)
    }

    async fn read(
        self,
        cluster: Arc<Cluster>,
        bytes_max: usize,
        at_least_one: bool,
    ) -> Result<(Answer, Records), ErrorCode> {
        let Self { ref partition, offset, mut known, skips_lost, is_for_committed, .. } = self;
        let is_within = |known: &Answer| {
            (known.start..known.end).contains(&offset) || known.is_end(offset, skips_lost)
        };
        let query = Query { offset: Some(offset), ..Query::default() };
        let has_room = bytes_max > 0 || at_least_one;
        if is_within(&known) && known.place.is_none() && has_room {
            known = partition.ask_stale(query).await.map_err(code_of_read)?;
        }
        if !is_within(&known) {
            known = partition.ask(query).await.map_err(code_of_read)?;
        }
        match known.place.filter(|_| has_room) {
            _ if !is_within(&known) => Err(ErrorCode::OFFSET_OUT_OF_RANGE),
            Some(place) => match partition
                .read_for_client(place, offset, bytes_max, at_least_one)
                .await
            {
                Ok(records) if is_for_committed => {
                    let records = committed(partition, (place, &known), records).await;
                    Ok((known, records.map_err(code_of_read)?))
                }
                Ok(records) => Ok((known, records)),
                // Clients pass this code to the application. They retry a storage error in silence.
                Err(ReadError::Damaged { .. }) if is_beyond_repair(&cluster, partition, place) => {
                    Err(ErrorCode::CORRUPT_MESSAGE)
                }
                Err(error) => Err(code_of_read(error)),
            },
            None => Ok((known, Records::default())),
        }
    }
}

impl Fetched {
    fn new(response: FetchResponse) -> Self {
        Self { response, memory: None, large: None, bytes: 0, sent_bytes: 0, is_urgent: false }
    }

    /// Fills the response in the request's order. Only its first batch may exceed a limit, or a marker by a few bytes.
    async fn read(
        &mut self,
        (cluster, ahead): (&Arc<Cluster>, &Arc<ReadAhead>),
        unread: Vec<Unread>,
        room: usize,
        version: i16,
    ) {
        let (mut unread, mut cost) = (unread.into_iter().peekable(), 0);
        while unread.peek().is_some() && cost < COST_MAX {
            let (mut left, mut reads, mut places) =
                (room.saturating_sub(self.bytes), Vec::new(), Vec::new());
            // Reads run together if all fit, and none may turn out to be the first with records.
            while let Some(next) = unread
                .next_if(|it| reads.is_empty() || it.bytes() <= left && reads.len() < READS_AT_ONCE)
            {
                let (bytes, is_first) =
                    (next.bytes().min(left), self.bytes == 0 && reads.is_empty());
                let is_whole = next.known.place.is_some_and(|place| place.bytes_left() <= bytes);
                left -= bytes;
                places.push((next.at, bytes < next.bytes() && bytes > 0));
                cost += if next.known.place.is_none() && bytes > 0 { INDEXED_COST } else { 1 };
                reads.push(next.take_or_read((cluster.clone(), ahead.clone()), bytes, is_first));
                if is_first && !is_whole {
                    break;
                }
            }
            for ((at, is_cut), read) in places.into_iter().zip(all_of(reads).await) {
                if is_cut && read.as_ref().is_ok_and(|(_, records)| records.bytes.is_empty()) {
                    cost += MISS_COST;
                }
                self.add(at, read, version);
            }
        }
        self.is_urgent |= unread.peek().is_some();
    }

    fn add(
        &mut self,
        (topic, partition): (usize, usize),
        read: Result<(Answer, Records), ErrorCode>,
        version: i16,
    ) {
        let answer = &mut self.response.responses[topic].partitions[partition];
        match read {
            Ok((known, Records { bytes: records, large, withheld_bytes })) => {
                set_bounds(answer, known);
                let is_for_committed = answer.aborted_transactions.is_some();
                let end = if is_for_committed { known.stable() } else { known.end };
                self.large = self.large.take().or(large);
                self.is_urgent |= self.large.is_some() || offset_after(&records) != Some(end);
                self.bytes += records.len() + withheld_bytes;
                self.sent_bytes += records.len();
                answer.records = Some(records);
            }
            Err(error) => {
                fail(answer, known_in(version >= 6, error));
                self.is_urgent = true;
            }
        }
    }
}
