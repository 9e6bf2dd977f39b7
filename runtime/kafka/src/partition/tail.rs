//! Tails: what each replica on this node has applied, in memory, for fetches and retention.
//!
//! ```text
//! apply ─→ Tail: start, end, the last batches' places ─→ wakes the long polls that have enough
//! ```
//!
//! Promise: a fetch at the end of a log, and a sweep that finds nothing due, wake no group.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use polyraft::{GroupId, TopicId};
use tokio::sync::{Notify, Semaphore};

use super::cleaning::Closed;
use super::commands::Trim;
use super::first_batches::FirstBatches;
use super::index::{Answer, Place};
use super::long_commands::LongCommands;
use super::rows::Segment;
use super::transactions::OpenTransactions;

/// Batches whose places are kept.
const RECENT_MAX: usize = 32;
/// Bytes that producers may have in flight to one partition. More wait, and so do their connections.
pub const IN_FLIGHT_BYTES_MAX: usize = 8 << 20;

/// How far an append time can be ahead of its entry's time. Both come from clocks that are within 5 s of the cluster's.
const APPEND_TIME_LEAD_MAX_MS: u64 = 60_000;

/// The tails of one node.
#[derive(Default)]
pub struct Tails {
    all: Mutex<BTreeMap<(TopicId, u32), Weak<Tail>>>,
    long_commands: Arc<LongCommands>,
}

/// It lasts as long as its state machine.
pub struct Tail {
    pub group: GroupId,
    pub topic: TopicId,
    pub index: u32,
    /// One permit per byte of [`IN_FLIGHT_BYTES_MAX`].
    pub in_flight: Arc<Semaphore>,
    pub first_batches: FirstBatches,
    /// The node's.
    pub long_commands: Arc<LongCommands>,
    append_time: Mutex<AppendTime>,
    applied: Mutex<Applied>,
    open: Mutex<OpenTransactions>,
}

/// The last time that this node has given a batch under `LogAppendTime`.
#[derive(Default)]
pub struct AppendTime {
    /// The leader epoch in which it did.
    pub epoch: i32,
    pub ms: u64,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Summary {
    pub start: i64,
    pub end: i64,
    /// See [`Answer::lost_until`].
    pub lost_until: i64,
    /// See [`Answer::open_from`] and [`Answer::aborts_end`].
    pub open_from: Option<i64>,
    pub aborts_end: i64,
    /// Of all segments.
    pub bytes: u64,
    pub oldest: Option<Segment>,
    pub active: Option<Segment>,
    /// That, or else the last closed one.
    pub newest: Option<Segment>,
    /// Whether one more segment is allowed.
    pub can_roll: bool,
}

#[derive(Default)]
struct Applied {
    summary: Summary,
    closed: Arc<Closed>,
    /// The base offsets and positions of the active segment's last batches.
    recent: VecDeque<(i64, u64)>,
    waiters: Vec<Weak<Waiter>>,
    /// The last stable offset after the last append.
    stable: i64,
}

/// A long poll on any number of partitions.
pub struct Waiter {
    missing_bytes: AtomicI64,
    /// Whether it reads only up to the last stable offset.
    is_for_committed: bool,
    enough: Notify,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Tails {
    #[cfg(feature = "simulation")]
    pub fn with(long_commands: LongCommands) -> Self {
        Self { long_commands: long_commands.into(), ..Self::default() }
    }

    /// The tail for a new state machine. It replaces that of the partition's earlier one.
    pub fn open(&self, group: GroupId, topic: TopicId, index: u32) -> Arc<Tail> {
        let in_flight = Arc::new(Semaphore::new(IN_FLIGHT_BYTES_MAX));
        let (first_batches, append_time, applied, open) = Default::default();
        let long_commands = self.long_commands.clone();
        let tail = Arc::new(Tail {
            group,
            topic,
            index,
            in_flight,
            first_batches,
            long_commands,
            append_time,
            applied,
            open,
        });
        lock(&self.all).insert((topic, index), Arc::downgrade(&tail));
        tail
    }

    pub fn get(&self, topic: TopicId, index: u32) -> Option<Arc<Tail>> {
        lock(&self.all).get(&(topic, index))?.upgrade()
    }

    /// It also forgets those whose machines are gone.
    pub fn all(&self) -> Vec<Arc<Tail>> {
        let mut all = Vec::new();
        lock(&self.all).retain(|_, tail| tail.upgrade().map(|tail| all.push(tail)).is_some());
        all
    }
}

impl Summary {
    /// The answer to the empty query.
    pub fn bounds(&self) -> Answer {
        let Self { start, end, lost_until, open_from, aborts_end, .. } = *self;
        Answer { start, end, lost_until, open_from, aborts_end, ..Answer::default() }
    }

    /// No batch has a later append time.
    pub fn last_append_time_ms(&self) -> u64 {
        let Some(Segment { appended_ms, max_timestamp, .. }) = self.newest else { return 0 };
        // A timestamp that is further ahead is a producer's, from before the topic had `LogAppendTime`.
        let is_append_time = |ms: &u64| ms.saturating_sub(appended_ms) <= APPEND_TIME_LEAD_MAX_MS;
        u64::try_from(max_timestamp).ok().filter(is_append_time).unwrap_or(0).max(appended_ms)
    }

    /// The oldest segment, if `trim` removes it.
    pub fn due(&self, trim: &Trim) -> Option<Segment> {
        self.oldest.filter(|oldest| trim.takes(oldest, self.start, self.bytes))
    }
}

impl Tail {
    pub fn summary(&self) -> Summary {
        lock(&self.applied).summary
    }

    /// Both are of one moment.
    pub fn with_closed(&self) -> (Summary, Arc<Closed>) {
        let applied = lock(&self.applied);
        (applied.summary, applied.closed.clone())
    }

    /// Only the state machine changes them.
    pub fn open(&self) -> MutexGuard<'_, OpenTransactions> {
        lock(&self.open)
    }

    pub fn append_time(&self) -> MutexGuard<'_, AppendTime> {
        lock(&self.append_time)
    }

    /// The log's start and end, and the place of `offset` if that is among the last batches. `waiter` counts all later ones.
    pub fn locate(&self, offset: i64, waiter: Option<&Arc<Waiter>>) -> Answer {
        let Applied { summary, recent, waiters, .. } = &mut *lock(&self.applied);
        if let Some(waiter) = waiter {
            if waiters.len() == waiters.capacity() {
                waiters.retain(|waiter| waiter.strong_count() > 0);
            }
            waiters.push(Arc::downgrade(waiter));
        }
        let batch = recent
            .iter()
            .rfind(|(base, _)| (summary.start.max(*base)..summary.end).contains(&offset));
        let place = summary.active.zip(batch);
        let place =
            place.map(|(segment, &(_, position))| Place { segment, position, is_exact: true });
        Answer { place, ..summary.bounds() }
    }

    pub(super) fn appended(&self, summary: Summary, base_offset: i64, position: u64) {
        let applied = &mut *lock(&self.applied);
        if applied.recent.len() == RECENT_MAX {
            applied.recent.pop_front();
        }
        applied.recent.push_back((base_offset, position));
        applied.summary = summary;
        let bytes = summary.active.map_or(0, |active| active.bytes - position);
        let stable = summary.bounds().stable();
        let stable_bytes = match std::mem::replace(&mut applied.stable, stable) {
            before if before >= stable => 0,
            before if before == base_offset => bytes,
            // A transaction has ended, whose size is not known.
            _ => i32::MAX as u64,
        };
        let has_enough =
            |it: Arc<Waiter>| it.count(if it.is_for_committed { stable_bytes } else { bytes });
        applied.waiters.retain(|it| !it.upgrade().is_none_or(has_enough));
    }

    /// Ends the long polls: the topic is deleted, or the replica has left this node.
    pub(super) fn close(&self) {
        let waiters = std::mem::take(&mut lock(&self.applied).waiters);
        waiters.iter().filter_map(Weak::upgrade).for_each(|waiter| waiter.enough.notify_one());
    }

    /// After any change but an append to the same segment.
    pub(super) fn reset(&self, summary: Summary, closed: Arc<Closed>) {
        let applied = &mut *lock(&self.applied);
        if applied.summary.active != summary.active {
            applied.recent.clear();
        }
        (applied.summary, applied.closed) = (summary, closed);
    }
}

impl Waiter {
    pub fn new(min_bytes: i32, is_for_committed: bool) -> Arc<Self> {
        let missing_bytes = AtomicI64::new(min_bytes.into());
        Arc::new(Self { missing_bytes, is_for_committed, enough: Notify::new() })
    }

    /// Counts bytes that can be read. True once they are enough.
    pub fn count(&self, bytes: u64) -> bool {
        let is_enough = self.missing_bytes.fetch_sub(bytes as i64, Relaxed) <= bytes as i64;
        if is_enough {
            self.enough.notify_one();
        }
        is_enough
    }

    pub async fn wait(&self) {
        self.enough.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_leader_goes_on_from_the_last_append_time_but_not_from_a_producers_time() {
        let after = |max_timestamp| {
            let active = Segment { appended_ms: 1_000, max_timestamp, ..Segment::default() };
            Summary { newest: Some(active), ..Summary::default() }.last_append_time_ms()
        };
        assert_eq!([-1, 900, 5_000, 3_600_000].map(after), [1_000, 1_000, 5_000, 1_000]);
    }
}
