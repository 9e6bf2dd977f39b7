//! When and how far a log is compacted.
//!
//! ```text
//! index:  compacted … target │ … catch-up tail … safe │ … needed … last
//! ```
//!
//! A log keeps what some replica lacks and what is not durably applied here: everything after `safe`.
//! Before it, it keeps a tail for replicas that will lag, of at most `keep_entries` entries, and only
//! while the log as a whole has at most `keep_bytes` (RF-9), or its share if that is less. The floor is what every replica
//! has durably, as its leader says with every append and heartbeat. What a replica lacks is kept up to a
//! limit: beyond it the oldest entries go, and the replica will need a snapshot of the state. A tail may also expire with time.
//!
//! Bytes are known for the entries that this incarnation has appended or restored into memory. They are marked a sixteenth
//! of the cap apart, or half of the share, so a log may be cut that much, plus one entry, too far. Older entries count as
//! nothing for the tail, whose length is bounded anyway. For the limit they count with the mean size of the known ones:
//! otherwise each restart would allow a log the whole limit again.

use std::collections::VecDeque;

use crate::ids::LogIndex;

/// What stays in a log for replicas that lag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// Entries kept after everyone has them.
    pub keep_entries: u64,
    /// Charged bytes of a log beyond which fewer entries are kept than that.
    pub keep_bytes: u64,
    /// Compact only when at least this many entries go at once, or the bytes are exceeded.
    pub step_entries: u64,
}

/// Marks per cap: what a mark costs against how closely the cap is used.
const MARKS_PER_CAP: u64 = 16;
/// A share may be a few entries only, and each mark leads to a compaction.
const MARKS_PER_SHARE: u64 = 2;
/// The estimate for older entries is at most this many times the known bytes. Otherwise one large entry could get other logs cut.
const ESTIMATED_PER_KNOWN: u64 = 16;

/// The bounds of one log's compaction; both only grow.
#[derive(Debug)]
pub struct Compaction {
    retention: Retention,
    floor: LogIndex,
    /// Charged bytes of a log beyond which entries go although a replica lacks them.
    needed_bytes: u64,
    /// Charged bytes of a log beyond which its tail is cut, to leave room for the tails of other logs.
    share_bytes: u64,
    durable_applied: LogIndex,
    /// Indexes, ascending, with the bytes of the log up to and including each.
    marks: VecDeque<(LogIndex, u64)>,
    /// The bytes up to the last mark that was compacted away.
    start_bytes: u64,
    /// The bytes up to the end of the log.
    end_bytes: u64,
    /// The first entry whose bytes are known.
    known_from: Option<LogIndex>,
    /// The tail has expired up to here.
    expired: LogIndex,
    /// The index up to which it expires next, and the tick at which it does.
    expiring: (LogIndex, u64),
}

impl Compaction {
    /// Nothing is known of other replicas yet.
    pub fn new(retention: Retention, durable_applied: LogIndex) -> Self {
        Self {
            retention,
            floor: LogIndex::ZERO,
            needed_bytes: u64::MAX,
            share_bytes: u64::MAX,
            durable_applied,
            marks: VecDeque::new(),
            start_bytes: 0,
            end_bytes: 0,
            known_from: None,
            expired: LogIndex::ZERO,
            expiring: (LogIndex::ZERO, 0),
        }
    }

    /// Every replica has everything up to `floor`.
    pub fn raise_floor(&mut self, floor: LogIndex) {
        self.floor = self.floor.max(floor);
    }

    /// The highest floor so far.
    pub fn floor(&self) -> LogIndex {
        self.floor
    }

    /// What a replica lacks is kept while the log has at most this many charged bytes; without limit, unless
    /// this is called.
    pub fn keep_for_members(&mut self, bytes: u64) {
        self.needed_bytes = bytes;
    }

    /// Cuts the catch-up tail once the log exceeds `bytes` charged bytes. The limits of [`Retention`] still apply.
    pub fn keep_for_catch_up(&mut self, bytes: u64) {
        self.share_bytes = bytes;
    }

    /// Gives up the part of the tail that has been safe for `lifetime` ticks or more. With frequent calls, no entry stays twice as long.
    pub(crate) fn expire_tail(&mut self, tick: u64, lifetime: u64) {
        let (index, due) = self.expiring;
        if tick >= due {
            self.expired = index;
            self.expiring = (self.floor.min(self.durable_applied), tick + lifetime);
        }
    }

    /// The state of this replica is durable up to `index`.
    pub fn durable_applied(&mut self, index: LogIndex) {
        self.durable_applied = self.durable_applied.max(index);
    }

    /// The log was replaced from `first` on and ends at `last` now; `end_bytes` were charged for all
    /// that this incarnation has seen of it, compacted entries included, replaced ones not.
    pub fn log_changed(&mut self, first: LogIndex, last: LogIndex, end_bytes: u64) {
        while self.marks.back().is_some_and(|&(at, _)| at >= first) {
            self.marks.pop_back();
        }
        self.known_from.get_or_insert(first);
        self.end_bytes = end_bytes;
        let marked = self.marks.back().map_or(self.start_bytes, |&(_, bytes)| bytes);
        let unmarked = end_bytes - marked;
        if unmarked * MARKS_PER_CAP >= self.retention.keep_bytes
            || unmarked * MARKS_PER_SHARE >= self.share_bytes
        {
            self.marks.push_back((last, end_bytes));
        }
    }

    /// The charged bytes of the log behind `compacted`, with an estimate for the entries from before the start.
    pub fn bytes(&self, compacted: LogIndex, last: LogIndex) -> u64 {
        let of_older = |(older, mean): (LogIndex, u64)| {
            (older.distance_from(compacted) * mean).min(ESTIMATED_PER_KNOWN * self.end_bytes)
        };
        self.end_bytes.saturating_sub(self.start_bytes)
            + self.older_entries(compacted, last).map_or(0, of_older)
    }

    /// The last entry whose bytes are unknown, and the mean bytes of those behind it.
    fn older_entries(&self, compacted: LogIndex, last: LogIndex) -> Option<(LogIndex, u64)> {
        let older = self.known_from.filter(|known| *known > compacted.next())?.prev();
        Some((older, self.end_bytes.checked_div(last.distance_from(older))?))
    }

    fn tail_bytes_max(&self) -> u64 {
        self.retention.keep_bytes.min(self.share_bytes)
    }

    /// The index to compact to, if enough would go. `last` is the end of this replica's log: a
    /// leader's floor may be ahead of what this replica knows.
    pub fn due(&mut self, compacted: LogIndex, last: LogIndex) -> Option<LogIndex> {
        let own = self.durable_applied.min(last);
        let given_up = self.first_mark_to_keep(own, self.needed_bytes).unwrap_or_default();
        let safe = self.floor.max(given_up).min(own);
        let by_entries = LogIndex::new(safe.get().saturating_sub(self.retention.keep_entries));
        let gain = by_entries.distance_from(compacted);
        let by_entries = (gain > 0 && gain >= self.retention.step_entries).then_some(by_entries);
        let by_bytes =
            self.first_mark_to_keep(safe, self.tail_bytes_max()).filter(|mark| *mark > compacted);
        let by_age = Some(self.expired.min(safe)).filter(|expired| *expired > compacted);
        let target =
            by_entries.max(by_bytes).max(by_age).max(self.cut_of_older(compacted, last))?;
        while let Some(&(_, bytes)) = self.marks.front().filter(|(at, _)| *at <= target) {
            self.marks.pop_front();
            self.start_bytes = bytes;
        }
        Some(target)
    }

    /// How far the entries that were applied before the start must go for the log to keep its limit, if that frees a
    /// sixteenth of it.
    fn cut_of_older(&self, compacted: LogIndex, last: LogIndex) -> Option<LogIndex> {
        let (older, mean) = self.older_entries(compacted, last)?;
        let limit = self.needed_bytes.max(self.tail_bytes_max());
        let kept = limit.saturating_sub(self.end_bytes).checked_div(mean)?;
        let cut = LogIndex::new(older.get().saturating_sub(kept)).min(self.durable_applied);
        (cut.distance_from(compacted).saturating_mul(mean) > limit / MARKS_PER_CAP).then_some(cut)
    }

    /// If the log has more bytes than may be kept: the first mark behind which it has not, or the
    /// last one up to `safe`.
    fn first_mark_to_keep(&self, safe: LogIndex, keep_bytes: u64) -> Option<LogIndex> {
        let mut bytes_before = self.start_bytes;
        let exceeding = self.marks.iter().take_while(|&&(at, bytes)| {
            let exceeds = self.end_bytes - bytes_before > keep_bytes;
            bytes_before = bytes;
            at <= safe && exceeds
        });
        exceeding.last().map(|&(at, _)| at)
    }
}

#[cfg(test)]
mod tests;
