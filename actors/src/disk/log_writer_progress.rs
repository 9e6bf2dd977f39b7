//! The log writer's progress, readable by anyone at any time: a heartbeat and a status page must not wait
//! for a thread that is blocked in a sync (RT-7, RL-6).

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use polyraft_core::time::Moment;

/// After a stall this long, a node is unready and its replicas do not count as live.
pub(crate) const STALL_MAX: Duration = Duration::from_secs(5);

/// Writes whose median is the usual time of a commit.
pub const RECENT_WRITES: usize = 5;

/// Written by the log writer, read without a lock. Each value is exact, but two of them read one
/// after the other may be of different commits.
#[derive(Debug, Default)]
pub struct LogWriterProgress {
    queued: AtomicU64,
    commits: AtomicU64,
    durable_commits: AtomicU64,
    sequence: AtomicU64,
    last_commit_us: AtomicU64,
    /// How long the last commits and probes took, plus one.
    recent_writes_ms: [AtomicU64; RECENT_WRITES],
    /// Microseconds of the node's clock plus one; 0 while no commit or collection is in progress.
    commit_since: AtomicU64,
    /// The same of a full disk; 0 while there is room.
    full_since: AtomicU64,
    /// The same of the first probe of the disk since one has succeeded.
    probed_since: AtomicU64,
    poisoned: AtomicBool,
}

impl LogWriterProgress {
    /// Appends that the writer has taken from its mailbox and not yet made durable.
    pub fn queued(&self) -> u64 {
        self.queued.load(Relaxed)
    }

    /// Commits tried since the start, successful or not.
    pub fn commits(&self) -> u64 {
        self.commits.load(Relaxed)
    }

    /// Commits since the start that became durable.
    pub fn durable_commits(&self) -> u64 {
        self.durable_commits.load(Relaxed)
    }

    /// The journal's last durable record; 0 before this process has written one.
    pub fn sequence(&self) -> u64 {
        self.sequence.load(Relaxed)
    }

    pub(crate) fn commit_is_durable(&self, sequence: u64) {
        self.sequence.store(sequence, Relaxed);
        self.probe_succeeded();
        self.durable_commits.fetch_add(1, Relaxed);
    }

    /// How long the last commit took.
    pub fn last_commit(&self) -> Duration {
        Duration::from_micros(self.last_commit_us.load(Relaxed))
    }

    /// The median time of the last writes, rounded up to milliseconds; zero until there were enough.
    pub(crate) fn usual_commit(&self) -> Duration {
        let mut recent = self.recent_writes_ms.each_ref().map(|it| it.load(Relaxed));
        recent.sort_unstable();
        Duration::from_millis(recent[RECENT_WRITES / 2])
    }

    /// A commit or a probe has ended. Probes keep the usual time current while the log is idle.
    pub fn note_write(&self, took: Duration) {
        let mut later = took.as_millis() as u64 + 1;
        for slot in &self.recent_writes_ms {
            later = slot.swap(later, Relaxed);
        }
    }

    /// How long the commit, or the piece of garbage collection, in progress has been going on at `now`,
    /// a reading of the node's clock; `None` between them.
    pub fn in_commit_for(&self, now: Moment) -> Option<Duration> {
        since(&self.commit_since, now)
    }

    /// How long the disk has been stalled at `now`, with something to write. A full disk counts as stalled.
    pub fn stalled_for(&self, now: Moment) -> Duration {
        // Nobody waits for a probe, so a slow one is no reason to wake groups or to move leaders.
        let probe = since(&self.probed_since, now).filter(|lasted| *lasted >= STALL_MAX);
        self.in_commit_for(now).max(since(&self.full_since, now)).max(probe).unwrap_or_default()
    }

    /// A write to the log's disk begins that only tests it. It lasts until it, a later one or a commit succeeds.
    pub fn probe_started(&self, now: Moment) {
        let _ = self.probed_since.compare_exchange(0, mark(now), Relaxed, Relaxed);
    }

    /// The disk has taken a write.
    pub fn probe_succeeded(&self) {
        self.probed_since.store(0, Relaxed);
    }

    /// Whether the disk is full: nothing is acknowledged until it has room.
    pub fn is_full(&self) -> bool {
        self.full_since.load(Relaxed) != 0
    }

    /// Whether the store failed: nothing is acknowledged ever again.
    pub fn is_poisoned(&self) -> bool {
        self.poisoned.load(Relaxed)
    }

    pub(crate) fn commit_started(&self, now: Moment, queued: usize) {
        self.queued.store(queued as u64, Relaxed);
        self.write_started(now);
    }

    /// Returns how long the commit took.
    pub(crate) fn commit_ended(&self, now: Moment, queued: usize) -> Duration {
        let took = self.in_commit_for(now).unwrap_or_default();
        self.last_commit_us.store(took.as_micros() as u64, Relaxed);
        self.note_write(took);
        self.write_ended();
        self.commits.fetch_add(1, Relaxed);
        self.queued.store(queued as u64, Relaxed);
        took
    }

    /// Of a piece of garbage collection too: it waits for the same disk, and holds up the commits behind it.
    pub(crate) fn write_started(&self, now: Moment) {
        self.commit_since.store(mark(now), Relaxed);
    }

    pub(crate) fn write_ended(&self) {
        self.commit_since.store(0, Relaxed);
    }

    /// There is no room at `now`, be it for the first time or still.
    pub(crate) fn found_full(&self, now: Moment) {
        let _ = self.full_since.compare_exchange(0, mark(now), Relaxed, Relaxed);
    }

    pub(crate) fn found_room(&self) {
        self.full_since.store(0, Relaxed);
    }

    pub(crate) fn set_poisoned(&self) {
        self.poisoned.store(true, Relaxed);
    }
}

fn mark(now: Moment) -> u64 {
    now.since_start().as_micros() as u64 + 1
}

fn since(mark: &AtomicU64, now: Moment) -> Option<Duration> {
    let since = mark.load(Relaxed).checked_sub(1)?;
    Some(now.since(Moment::new(Duration::from_micros(since))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_is_seen_while_it_lasts() {
        let progress = LogWriterProgress::default();
        let ms = Duration::from_millis;
        let at = |n| Moment::new(ms(n));
        assert_eq!(progress.in_commit_for(at(5)), None);
        progress.commit_started(Moment::START, 3);
        assert_eq!(progress.in_commit_for(at(700)), Some(ms(700)));
        assert_eq!(progress.queued(), 3);
        assert_eq!(progress.commit_ended(at(900), 1), ms(900));
        assert_eq!((progress.in_commit_for(at(901)), progress.queued()), (None, 1));
        assert_eq!((progress.last_commit(), progress.commits()), (ms(900), 1));
        assert_eq!(progress.stalled_for(at(901)), Duration::ZERO);
        progress.found_full(at(1_000));
        progress.commit_started(at(1_200), 1);
        progress.found_full(at(1_200));
        assert_eq!(progress.stalled_for(at(1_300)), ms(300), "another attempt is no progress");
    }

    #[test]
    fn the_usual_commit_ignores_outliers() {
        let (progress, ms) = (LogWriterProgress::default(), Duration::from_millis);
        let usual = [600, 0, 600, 700, 1, 0].map(|took| {
            progress.note_write(ms(took));
            progress.usual_commit()
        });
        assert_eq!(usual, [0, 0, 1, 601, 601, 2].map(ms));
    }

    #[test]
    fn probes_that_do_not_succeed_block_the_log_until_a_write_does() {
        let (progress, at) =
            (LogWriterProgress::default(), |s| Moment::new(Duration::from_secs(s)));
        [0, 4].into_iter().for_each(|second| progress.probe_started(at(second)));
        assert_eq!(progress.stalled_for(at(4)), Duration::ZERO);
        assert_eq!(progress.stalled_for(at(5)), STALL_MAX);
        progress.commit_is_durable(1);
        assert_eq!(progress.stalled_for(at(6)), Duration::ZERO);
    }
}
