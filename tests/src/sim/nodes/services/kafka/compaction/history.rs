//! What was written to a compacted topic, when readers have seen or missed each record, and which of that is allowed.
//!
//! Its offsets have no gap. After a restore, the log's own are [translated](History::without_jump).

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

/// The topic's `delete.retention.ms`.
pub const TOMBSTONES_KEPT: Duration = Duration::from_secs(12);
/// By this much, clocks may differ that the cluster takes for right.
const CLOCK_ERROR: Duration = Duration::from_secs(5);

pub struct History {
    /// The topic's `min.compaction.lag.ms`.
    pub lag: Duration,
    /// When all clocks were a month ahead for a moment. Nothing is known of the age of earlier records.
    pub clocks_jumped: Option<Instant>,
    /// The producer's id and the batch, by its first offset.
    pub batches: BTreeMap<i64, (i64, Bytes)>,
    /// By offset.
    records: Vec<Written>,
    acknowledged: usize,
    /// The offsets that the log has left out after a restore.
    jump: Range<i64>,
}

struct Written {
    key: u64,
    is_tombstone: bool,
    sent: Instant,
    /// It was in the log at this time, or later.
    last_seen: Option<Instant>,
    first_missed: Option<Instant>,
}

impl History {
    pub fn new(lag_s: u64) -> Self {
        Self {
            lag: Duration::from_secs(lag_s),
            clocks_jumped: None,
            batches: BTreeMap::new(),
            records: Vec::new(),
            acknowledged: 0,
            jump: i64::MAX..i64::MAX,
        }
    }

    pub fn end(&self) -> i64 {
        self.records.len() as i64
    }

    pub fn sent(&mut self, key: u64, is_tombstone: bool) {
        let (sent, last_seen, first_missed) = (Instant::now(), None, None);
        self.records.push(Written { key, is_tombstone, sent, last_seen, first_missed });
    }

    /// All that was sent is, and the first record of the last batch has got `base_offset`.
    pub fn acknowledged(&mut self, base_offset: i64) {
        let first = self.acknowledged as i64;
        if first == self.jump.start {
            self.jump.end = base_offset;
        }
        assert!(
            base_offset >= first && self.without_jump(base_offset) == first,
            "a batch is lost or doubled"
        );
        self.acknowledged = self.records.len();
    }

    /// The log ends at `end` again, and may have records that were gone.
    pub fn restored(&mut self, end: i64) {
        self.records.truncate(end as usize);
        self.records.iter_mut().for_each(|it| (it.last_seen, it.first_missed) = (None, None));
        (self.acknowledged, self.jump) = (end as usize, end..i64::MAX);
    }

    pub fn without_jump(&self, offset: i64) -> i64 {
        offset.min(self.jump.start) + (offset - self.jump.end).max(0)
    }

    /// The lowest offset of the log that stands for this one.
    pub fn with_jump(&self, offset: i64) -> i64 {
        if offset <= self.jump.start { offset } else { offset - self.jump.start + self.jump.end }
    }

    /// The offset after the last acknowledged record, and when that was sent.
    pub fn last_acknowledged(&self) -> (i64, Option<Instant>) {
        (self.acknowledged as i64, self.records[..self.acknowledged].last().map(|it| it.sent))
    }

    /// A fetch has passed over `gap`, and has the record behind it. Returns its key, and whether it is a tombstone.
    pub fn seen(&mut self, gap: Range<i64>, as_of: Option<Instant>) -> (u64, bool) {
        self.missed(gap.clone());
        let record = &mut self.records[gap.end as usize];
        record.last_seen = record.last_seen.max(as_of);
        (record.key, record.is_tombstone)
    }

    fn missed(&mut self, gap: Range<i64>) {
        for record in &mut self.records[gap.start as usize..gap.end as usize] {
            record.first_missed.get_or_insert_with(Instant::now);
        }
    }

    /// Of each key's last record, unless that is a tombstone; ascending.
    pub fn live_offsets(&self) -> Vec<i64> {
        let last: BTreeMap<_, _> =
            self.records.iter().zip(0..).map(|(it, at)| (it.key, at)).collect();
        let is_live = |(record, offset): &(&Written, i64)| {
            !record.is_tombstone && last[&record.key] == *offset
        };
        self.records.iter().zip(0..).filter(is_live).map(|(_, offset)| offset).collect()
    }

    /// A record goes only after the lag, and only for a later one of its key, or as a tombstone that has long been alone.
    pub fn check(&self) {
        for (offset, record) in self.records.iter().enumerate() {
            let Some(missed) = record.first_missed else { continue };
            let age = missed - record.sent;
            let has_any_age = Some(record.sent) <= self.clocks_jumped;
            assert!(
                age + CLOCK_ERROR >= self.lag || has_any_age,
                "offset {offset} goes after {age:?}"
            );
            let of_key = |it: &&Written| it.key == record.key;
            if self.records[offset + 1..].iter().find(of_key).is_some_and(|it| it.sent <= missed) {
                continue;
            }
            assert!(
                record.is_tombstone,
                "the last value of key {} is lost, at {offset}",
                record.key
            );
            let values = self.records[..offset].iter().filter(of_key).filter(|it| !it.is_tombstone);
            let alone_since = values.filter_map(|it| it.last_seen).chain([record.sent]).max();
            let is_ripe =
                alone_since.is_some_and(|it| missed + CLOCK_ERROR >= it + TOMBSTONES_KEPT);
            assert!(
                is_ripe || has_any_age,
                "a reader may miss the deletion of key {}, at {offset}",
                record.key
            );
        }
    }
}
