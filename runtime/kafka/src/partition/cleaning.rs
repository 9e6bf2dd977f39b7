//! What a partition knows of its compaction, and the commands that the cleaner sends.
//!
//! ```text
//! preceding segment ←survivors─ [front of a closed segment │ its rest]       then, once for each pass: Checkpoint
//! ```
//!
//! Promise: each command leaves a valid log, so a pass may stop anywhere.
//! Not here: which records survive (`compaction`), and how a command is applied (`machine`).

use std::collections::VecDeque;

use bytes::Bytes;
use prost::Message;

use super::rows::Segment;

pub(super) const CLEAN: u8 = 16;
pub(super) const CHECKPOINT: u8 = 17;
pub(super) const CLOSE: u8 = 18;
/// Each ripe one costs a pass. With fewer, tombstones stay longer.
const MARKS_MAX: usize = 16;

/// All of a log but its active segment. It changes rarely.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Closed {
    pub segments: VecDeque<Segment>,
    pub cleaned: Cleaned,
}

/// The row `c`.
#[derive(Clone, PartialEq, Message)]
pub struct Cleaned {
    /// Below this offset no key has two records.
    #[prost(int64, tag = "1")]
    pub until: i64,
    /// Of the passes that have left tombstones, ascending.
    #[prost(message, repeated, tag = "2")]
    pub marks: Vec<Mark>,
}

/// The tombstones below `limit` have had no earlier record of their keys since `time_ms`.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Mark {
    #[prost(int64, tag = "1")]
    pub limit: i64,
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
}

/// Replaces the first batches of a closed segment by their survivors. It is rejected unless the segment is as it says.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Clean {
    #[prost(uint64, tag = "1")]
    pub file: u64,
    /// The segment's base offset and its first position.
    #[prost(int64, tag = "2")]
    pub from: i64,
    #[prost(uint64, tag = "3")]
    pub front: u64,
    /// The same after the command.
    #[prost(int64, tag = "4")]
    pub to: i64,
    #[prost(uint64, tag = "5")]
    pub next_front: u64,
    /// The survivors join the preceding segment, unless that would then be larger than this, or span more time.
    #[prost(uint64, tag = "6")]
    pub bytes_max: u64,
    #[prost(uint64, tag = "7")]
    pub span_max_ms: u64,
}

/// Ends a pass.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Checkpoint {
    #[prost(int64, tag = "1")]
    pub limit: i64,
    /// The pass has removed the tombstones below this offset.
    #[prost(int64, tag = "2")]
    pub ripe_until: i64,
    /// Whether it has met new ones.
    #[prost(bool, tag = "3")]
    pub has_tombstones: bool,
}

/// Closes the active segment, if it has this file.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Close {
    #[prost(uint64, tag = "1")]
    pub file: u64,
}

impl Clean {
    pub fn command(&self, survivors: &[u8]) -> Bytes {
        [&[CLEAN], &self.encode_length_delimited_to_vec()[..], survivors].concat().into()
    }

    /// Whether `bytes` of survivors from `source` go into `preceding`.
    pub fn joins(&self, preceding: &Segment, source: &Segment, bytes: u64) -> bool {
        preceding.bytes + bytes <= self.bytes_max
            && source.created_ms.saturating_sub(preceding.created_ms) <= self.span_max_ms
    }
}

impl Checkpoint {
    pub fn command(&self) -> Bytes {
        [&[CHECKPOINT], &self.encode_to_vec()[..]].concat().into()
    }
}

impl Close {
    pub fn command(&self) -> Bytes {
        [&[CLOSE], &self.encode_to_vec()[..]].concat().into()
    }
}

impl Closed {
    /// The segments with offsets from `offset` on.
    pub fn from(&self, offset: i64) -> impl Iterator<Item = &Segment> + Clone {
        self.segments.range(self.segments.partition_point(|segment| segment.end <= offset)..)
    }

    /// The segment before the one with this base offset.
    pub fn before(&self, base: i64) -> Option<&Segment> {
        self.segments.get(self.segments.partition_point(|it| it.base < base).checked_sub(1)?)
    }
}

impl Cleaned {
    pub(super) fn add(&mut self, checkpoint: Checkpoint, time_ms: u64) {
        let Checkpoint { limit, ripe_until, has_tombstones } = checkpoint;
        self.marks.retain(|mark| mark.limit > ripe_until);
        if has_tombstones && limit > self.until {
            self.marks.push(Mark { limit, time_ms });
        }
        self.until = self.until.max(limit);
        // The tombstones of a dropped mark wait for the next one. The oldest stays, or none would ever become ripe.
        let gap = |at: &usize| self.marks[at + 1].time_ms.abs_diff(self.marks[at - 1].time_ms);
        if self.marks.len() > MARKS_MAX
            && let Some(closest) = (1..MARKS_MAX).min_by_key(gap)
        {
            self.marks.remove(closest);
        }
    }

    /// The offset below which tombstones have been alone since a time that `is_ripe`; 0 if there are none.
    pub fn ripe_until(&self, is_ripe: impl Fn(u64) -> bool) -> i64 {
        self.marks.iter().take_while(|it| is_ripe(it.time_ms)).last().map_or(0, |it| it.limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tombstones_become_ripe_never_early_and_soon_however_frequent_passes_are() {
        const KEPT_MS: u64 = 1_000;
        let (mut cleaned, mut removed_until) = (Cleaned::default(), 0);
        for now_ms in 1..10 * KEPT_MS {
            let ripe_until = cleaned.ripe_until(|time_ms| time_ms + KEPT_MS <= now_ms);
            cleaned
                .add(Checkpoint { limit: now_ms as i64, ripe_until, has_tombstones: true }, now_ms);
            removed_until = removed_until.max(ripe_until as u64);
            let oldest_ms = now_ms - removed_until;
            assert!(removed_until == 0 || oldest_ms >= KEPT_MS, "at {now_ms}");
            assert!(oldest_ms < KEPT_MS * 5 / 4 && cleaned.marks.len() <= MARKS_MAX, "at {now_ms}");
        }
    }
}
