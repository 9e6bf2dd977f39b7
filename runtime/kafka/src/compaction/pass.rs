//! One pass over one partition, within one term of its leader.
//!
//! Promise: one `Clean` is in flight, at a low priority unless it is a long command. Bytes that are written, and an eighth of those that are read, keep to
//! the node's rate. A checkpoint follows only a pass that has walked every segment below its limit.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft::{GroupHandle, Obstacle, Priority, ProposeError, ReadError, SyncState};
use polyraft_service::memory;
use polyraft_service::mutation::Mutation;
use tokio::time::timeout;

use super::filter::Filter;
use super::pace::Pace;
use super::plan::Plan;
use crate::cluster::{Cluster, PARTITION_KIND};
use crate::metrics::METERS;
use crate::partition::{
    Aborts, Clean, Partition, Place, Query, Roll, Segment, Tail, batches, offset_after,
};
use crate::records::Unreadable;
use crate::topic_settings::{MESSAGE_BYTES_MAX, TopicSettings, WITH_COMPACTION};

/// Of the batches that one command replaces, unless the first is larger.
const CHUNK_BYTES_MAX: u64 = 512 << 10;
/// A lower rate makes them smaller, so that they keep coming this often.
const CHUNKS_PER_SECOND: u64 = 32;
const READ_BYTES_PER_WRITTEN: u64 = 8;
/// Uncompressed batches up to this size are not worth another thread.
const IN_PLACE_BYTES_MAX: usize = 4 << 10;
/// For the leadership.
const START_WAIT_MAX: Duration = Duration::from_secs(2);
const MEMORY_BYTES_DEFAULT: usize = 128 << 20;
/// Survivors leave this much of a full disk to the commands that free space.
const ROOM_BYTES_MIN: u64 = 32 << 20;

/// Why a pass has not reached its checkpoint.
#[derive(Debug, thiserror::Error)]
pub enum Stopped {
    #[error("{0}")]
    Waits(&'static str),
    #[error("a segment has changed meanwhile")]
    Changed,
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error("a batch cannot be rewritten: {0}")]
    Batch(#[from] Unreadable),
    #[error("a batch has {0} bytes once it is compressed again; {MESSAGE_BYTES_MAX} are allowed")]
    Grown(usize),
}

impl Stopped {
    /// Whether a pass over the same records would stop in the same way.
    pub fn is_permanent(&self) -> bool {
        matches!(self, Self::Batch(_) | Self::Grown(_))
    }
}

const NOT_LEADER: Stopped = Stopped::Waits("this node does not lead it");

struct Pass<'a> {
    cluster: &'a Cluster,
    tail: &'a Tail,
    partition: Partition,
    settings: TopicSettings,
    pace: Pace,
}

/// Closes the active segment if that is overdue, and cleans the log if that is due.
pub async fn run(cluster: &Cluster, tail: &Tail) -> Result<(), Stopped> {
    let group = cluster.node.group_by_id(tail.group).ok_or(NOT_LEADER)?;
    let leader = timeout(START_WAIT_MAX, group.lead()).await.ok().flatten().ok_or(NOT_LEADER)?;
    let registry = cluster.registry_for_removals().await;
    let registry = registry.ok_or(Stopped::Waits("the registry does not answer"))?;
    let Some(topic) = registry.topic_by_id(tail.topic) else { return Ok(()) };
    if cluster.node.cluster_version() < WITH_COMPACTION {
        return Err(Stopped::Waits("the cluster version is too low"));
    }
    let group = leader.group().with_priority(Priority::Low).without_topic_minimum();
    if cluster.holds_removals(&group) {
        return Err(Stopped::Waits("the registry was recovered less than ten minutes ago"));
    }
    let (partition, settings) = (Partition::new(group), TopicSettings::of(&registry, topic));
    drop(registry);
    let pace = Pace::new(cluster.settings.cleaner_bytes_per_second);
    let mut pass = Pass { cluster, tail, partition, settings, pace };
    leader.run(pass.run()).await.ok_or(NOT_LEADER)?
}

impl Pass<'_> {
    async fn run(&mut self) -> Result<(), Stopped> {
        if let Some(close) = self.plan().closes {
            self.propose(close.command()).await?;
        }
        let plan = self.plan();
        if !plan.is_due {
            return Ok(());
        }
        self.check_may_write(0)?;
        let filter = self.map(&plan).await?;
        if Mutation::CheckpointFirst.is_on() {
            self.propose(filter.checkpoint.command()).await?;
        }
        let mut offset = 0;
        while let Some(segment) = self.segment_from(offset, filter.checkpoint.limit) {
            let cleaned = self.clean(segment, &filter).await;
            self.unless_trimmed(&segment, cleaned)?;
            offset = segment.end;
        }
        self.propose(filter.checkpoint.command()).await
    }

    fn plan(&self) -> Plan {
        let (summary, closed) = self.tail.with_closed();
        Plan::of((&summary, &closed), &self.settings, self.cluster.expiry_ms())
    }

    /// The first closed segment with offsets from `offset` on, if it begins below `limit`.
    fn segment_from(&self, offset: i64, limit: i64) -> Option<Segment> {
        let closed = self.tail.with_closed().1;
        closed.from(offset).next().copied().filter(|it| it.base < limit)
    }

    /// Retention may remove a segment at any time.
    fn unless_trimmed(
        &self,
        segment: &Segment,
        outcome: Result<(), Stopped>,
    ) -> Result<(), Stopped> {
        match outcome {
            Err(Stopped::Changed) if self.tail.summary().start >= segment.end => Ok(()),
            outcome => outcome,
        }
    }

    async fn map(&mut self, plan: &Plan) -> Result<Arc<Filter>, Stopped> {
        let memory_bytes = self.cluster.settings.cleaner_memory_bytes.map(|it| it as usize);
        let default = || memory::part(&self.cluster.node, 16, MEMORY_BYTES_DEFAULT);
        // The rest is for the batches that are read, and for survivors until they are flushed.
        let mut filter = Filter::new(plan, memory_bytes.unwrap_or_else(default) / 4 * 3);
        let mut offset = (plan.dirty_from - 1).max(self.tail.summary().start);
        while offset < filter.checkpoint.limit {
            // After retention the place is in a later segment, or there is none.
            let query = Query { offset: Some(offset), ..Query::default() };
            let Some(place) = self.partition.ask_stale(query).await?.place else { break };
            let (data, aborts) = match self.read(place, offset).await {
                Err(Stopped::Changed) if self.tail.summary().start > offset => {
                    offset = self.tail.summary().start;
                    continue;
                }
                data => data?,
            };
            offset = offset_after(&data).ok_or(Stopped::Changed)?;
            filter = work_on(data, move |data| filter.map(data, &aborts).map(|()| filter)).await?;
        }
        Ok(Arc::new(filter))
    }

    /// Replaces all of a segment by its survivors, unless that would neither remove a record nor a file.
    async fn clean(&mut self, segment: Segment, filter: &Arc<Filter>) -> Result<(), Stopped> {
        let Roll { bytes: bytes_max, ms } = Roll::of(&self.settings);
        let span_max_ms = if self.settings.retention_ms.is_some() { ms } else { u64::MAX };
        let (file, to, next_front) = (segment.file(), segment.base, segment.front);
        let mut clean = Clean { file, to, next_front, bytes_max, span_max_ms, ..Clean::default() };
        let preceding = self.tail.with_closed().1.before(segment.base).copied();
        let is_merged = preceding.is_some_and(|it| clean.joins(&it, &segment, segment.bytes));
        if segment.front == 0 && !is_merged && !self.changes(segment, filter).await? {
            return Ok(());
        }
        while clean.next_front < segment.bytes {
            (clean.from, clean.front) = (clean.to, clean.next_front);
            let (data, aborts) = self.read_at(segment, clean.front).await?;
            clean.to = offset_after(&data).ok_or(Stopped::Changed)?;
            clean.next_front += data.len() as u64;
            let (filter, bytes) = (filter.clone(), data.len());
            let survivors = work_on(data, move |data| filter.survivors(data, &aborts)).await?;
            if survivors.len() > MESSAGE_BYTES_MAX {
                return Err(Stopped::Grown(survivors.len()));
            }
            self.pace.admit(survivors.len() as u64).await;
            self.check_may_write(survivors.len())?;
            self.propose(clean.command(&survivors)).await?;
            METERS.compacted_bytes.increment(bytes.saturating_sub(survivors.len()) as u64);
        }
        Ok(())
    }

    async fn changes(&mut self, segment: Segment, filter: &Arc<Filter>) -> Result<bool, Stopped> {
        let mut position = segment.front;
        // That variant looks only at the first batches.
        let end = if Mutation::SmallGainSkipped.is_on() { position + 1 } else { segment.bytes };
        while position < end {
            let ((data, aborts), filter) = (self.read_at(segment, position).await?, filter.clone());
            position += data.len() as u64;
            if work_on(data, move |data| filter.changes(data, &aborts)).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn read_at(
        &mut self,
        segment: Segment,
        position: u64,
    ) -> Result<(Bytes, Aborts), Stopped> {
        self.read(Place { segment, position, is_exact: true }, 0).await
    }

    /// One batch at least, and the aborts among those that are decided.
    async fn read(&mut self, place: Place, offset: i64) -> Result<(Bytes, Aborts), Stopped> {
        let rate = self.cluster.settings.cleaner_bytes_per_second;
        let bytes_max = CHUNK_BYTES_MAX.min(rate / CHUNKS_PER_SECOND) as usize;
        let data = self.partition.read(place, offset, bytes_max).await?;
        self.pace.admit(data.len() as u64 / READ_BYTES_PER_WRITTEN).await;
        let known = self.tail.summary().bounds();
        let decided =
            batches(&data).map(|(_, it)| it).filter(|it| it.last_offset() < known.stable());
        let aborts = self.partition.aborts(place, decided, known.aborts_end).await?;
        if data.is_empty() || !aborts.is_confirmed {
            Err(Stopped::Changed)
        } else {
            Ok((data, aborts))
        }
    }

    /// Survivors take space before their segment frees any, and a replica that copies the files would never catch up with them.
    fn check_may_write(&self, bytes: usize) -> Result<(), Stopped> {
        let node = &self.cluster.node;
        let registry = node.metadata();
        let settings =
            registry.topic_by_id(self.tail.topic).map(|it| TopicSettings::of(&registry, it));
        let is_short =
            node.fitness().obstacles(PARTITION_KIND).contains(&(node.id(), Obstacle::NoSpace));
        if settings.as_ref() != Some(&self.settings) {
            Err(Stopped::Waits("the topic's settings have changed"))
        } else if bytes > 0 && is_short && node.room_bytes() < ROOM_BYTES_MIN {
            Err(Stopped::Waits("this node's disk has no space for the survivors"))
        } else if catches_up(&self.partition.group) {
            Err(Stopped::Waits("a replica catches up"))
        } else {
            Ok(())
        }
    }

    async fn propose(&self, command: Bytes) -> Result<(), Stopped> {
        let (group, long_commands) = (&self.partition.group, &self.tail.long_commands);
        let applied = if long_commands.is_long(&command) {
            let (group, mut pipeline) = (group.with_priority(Priority::Normal), group.pipeline());
            let submitted =
                long_commands.submit(command, &mut |part| pipeline.submit(&group, part));
            submitted.await?
        } else {
            group.propose(command).await?
        };
        applied.response.is_accepted().then_some(()).ok_or(Stopped::Changed)
    }
}

/// Whether a member that answers lacks entries which the leader's log no longer has.
fn catches_up(group: &GroupHandle) -> bool {
    let (status, led) = (group.status(), group.leadership());
    status.replicated < status.compacted
        && led.is_some_and(|led| led.replicas.iter().any(|it| it.state == SyncState::CatchingUp))
}

async fn work_on<T: Send + 'static>(
    data: Bytes,
    work: impl FnOnce(&[u8]) -> T + Send + 'static,
) -> T {
    if data.len() <= IN_PLACE_BYTES_MAX && !batches(&data).any(|(_, it)| it.is_compressed()) {
        return work(&data);
    }
    let done = tokio::task::spawn_blocking(move || work(&data)).await;
    done.expect("reading a batch does not panic")
}
