//! Flush progress: when a group's write buffer is frozen and flushed.
//!
//! Promise: one flush is outstanding at most, and none begins before the machine's own storage has persisted.

use polyraft_core::apply::executor::Executor;
use polyraft_core::ids::LogIndex;
use polyraft_core::ports::StateFlush;

/// A write buffer that grows by this much in a flush interval may wait for the next one, up to [`PUT_OFF_MAX`] times. A
/// flush writes each page that has changed, so that one large flush writes far less than several small ones. That does not
/// hold for appends to state files, which would only take memory meanwhile.
const FILLS_FAST_BYTES: usize = 128 << 10;
const PUT_OFF_MAX: u32 = 4;
/// A buffer with such appends waits while it is below this size, up to [`APPENDS_PUT_OFF_MAX`] times. Each flush writes
/// a file's last page again, and the pages of the row with its length.
const APPENDS_FEW_BYTES: usize = 256 << 10;
const APPENDS_PUT_OFF_MAX: u32 = 9;
/// While a node's write buffers hold more than this together, a larger one with such appends does not wait for the interval either.
const NODE_BYTES_MAX: usize = 32 << 20;

/// The flush under way, if any, and whether the next one is due.
#[derive(Default)]
pub(super) struct FlushProgress {
    outstanding: Option<StateFlush>,
    /// Its bytes.
    frozen_bytes: usize,
    /// It has become durable, and the state does not know yet.
    completed: bool,
    /// An interval has passed, or the buffer is full.
    due: bool,
    /// In the write buffer, as of the last turn.
    buffered_bytes: usize,
    /// As of the last turn too. A removal does not wait, as a full disk may need its room.
    has_only_appended: bool,
    /// Somebody waits for the next flush.
    is_awaited: bool,
    /// Intervals that were left out since the last flush, and the buffer's bytes at the last of them.
    put_off: (u32, usize),
}

impl FlushProgress {
    /// Whether applying has to wait for the outstanding flush.
    pub fn is_buffer_full(&self, flush_bytes: usize) -> bool {
        self.outstanding.is_some() && self.buffered_bytes >= 2 * flush_bytes
    }

    /// The bytes of the outstanding flush, unless that is durable.
    pub fn frozen_bytes(&self) -> usize {
        if self.is_outstanding() && !self.completed { self.frozen_bytes } else { 0 }
    }

    /// Whether a flush is outstanding.
    pub fn is_outstanding(&self) -> bool {
        self.outstanding.is_some()
    }

    /// Whether a flush is due, and none is outstanding.
    pub fn may_begin(&self) -> bool {
        self.due && self.outstanding.is_none()
    }

    /// The flush that a flusher still has to carry out.
    pub fn to_submit(&self) -> Option<StateFlush> {
        self.outstanding.clone().filter(|_| !self.completed)
    }

    /// A flush interval has passed, with or without something to flush.
    pub fn on_interval(&mut self, is_behind: bool) {
        let (intervals, before) = self.put_off;
        let gains_by_waiting = match self.has_only_appended {
            true => intervals < APPENDS_PUT_OFF_MAX && self.buffered_bytes < APPENDS_FEW_BYTES,
            false => intervals < PUT_OFF_MAX && self.buffered_bytes >= before + FILLS_FAST_BYTES,
        };
        let puts_off = gains_by_waiting && !self.is_awaited;
        if is_behind {
            self.put_off = (intervals + u32::from(puts_off), self.buffered_bytes);
        }
        self.due = is_behind && !puts_off;
    }

    /// The next flush is not put off.
    pub fn await_next(&mut self) {
        self.is_awaited = true;
    }

    /// A flush up to `applied` is durable. Returns whether that is the outstanding one: two flushers may report the same.
    pub fn on_flushed(&mut self, applied: LogIndex) -> bool {
        let is_ours = self.outstanding.as_ref().is_some_and(|flush| flush.applied == applied);
        self.completed |= is_ours;
        is_ours
    }

    /// Tells the state of a flush that is durable, and freezes its buffer if the next one is due, or if the buffer has
    /// `flush_bytes`. All buffers of the node hold `node_bytes`. Returns whether there is a new flush to submit.
    pub fn turn(&mut self, executor: &mut Executor, flush_bytes: usize, node_bytes: usize) -> bool {
        if std::mem::take(&mut self.completed) {
            // First, so that the state decides where a large buffer is freed.
            self.outstanding = None;
            executor.flushed();
        }
        self.buffered_bytes = executor.buffered_bytes();
        self.has_only_appended = executor.has_only_appended();
        self.due |= self.buffered_bytes >= flush_bytes || self.only_takes_memory(node_bytes);
        // The machine's own storage comes first, on a worker.
        let begins = self.may_begin() && !executor.must_persist();
        if begins {
            let (frozen_bytes, outstanding) = (self.buffered_bytes, executor.freeze());
            *self = Self {
                outstanding,
                frozen_bytes,
                buffered_bytes: executor.buffered_bytes(),
                ..Self::default()
            };
        }
        begins
    }

    fn only_takes_memory(&self, node_bytes: usize) -> bool {
        self.has_only_appended
            && self.buffered_bytes >= APPENDS_FEW_BYTES
            && node_bytes > NODE_BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn intervals_until_due(mut progress: FlushProgress) -> usize {
        let is_due = |_: &usize| {
            progress.on_interval(true);
            progress.may_begin()
        };
        (1..100).find(is_due).unwrap()
    }

    #[test]
    fn only_large_appends_on_a_busy_node_are_flushed_before_their_interval() {
        let is_early = |has_only_appended, buffered_bytes, node_bytes| {
            FlushProgress { has_only_appended, buffered_bytes, ..FlushProgress::default() }
                .only_takes_memory(node_bytes)
        };
        assert!(is_early(true, APPENDS_FEW_BYTES, NODE_BYTES_MAX + 1));
        assert!(!is_early(true, APPENDS_FEW_BYTES, NODE_BYTES_MAX));
        assert!(!is_early(true, APPENDS_FEW_BYTES - 1, usize::MAX));
        assert!(!is_early(false, APPENDS_FEW_BYTES, usize::MAX));
    }

    #[test]
    fn small_appends_wait_for_more_unless_the_flush_is_awaited() {
        let appends = |buffered_bytes| FlushProgress {
            buffered_bytes,
            has_only_appended: true,
            ..FlushProgress::default()
        };
        assert_eq!(intervals_until_due(FlushProgress::default()), 1);
        assert_eq!(intervals_until_due(appends(100)), 10);
        assert_eq!(intervals_until_due(appends(APPENDS_FEW_BYTES)), 1);
        let rows = FlushProgress { has_only_appended: false, ..appends(APPENDS_FEW_BYTES) };
        assert_eq!(intervals_until_due(rows), 2);
        assert_eq!(intervals_until_due(FlushProgress { is_awaited: true, ..appends(100) }), 1);
    }
}
