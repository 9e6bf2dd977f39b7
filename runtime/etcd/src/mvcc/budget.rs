//! Budget: what one command, or one slice of a query, may still look at and hold.
//!
//! Promise: a command's budget runs out at the same row on every replica. Only that of a slice looks at a clock.

use std::cell::Cell;
use std::time::{Duration, Instant};

use crate::messages::keyspace::{Limits, Refusal};

/// Charged for a pair beside its key and value: about what it takes in memory.
pub(crate) const PAIR_BYTES: usize = 128;
/// A slice ends after this many rows, bytes, or this time.
pub(super) const SLICE_ROWS: u64 = 8_192;
pub(super) const SLICE_BYTES: u64 = 512 << 10;
const SLICE_TIME: Duration = Duration::from_micros(500);
/// But time ends no slice before this many rows: more than one key can take, so that every slice gets ahead.
const SLICE_ROWS_MIN: u64 = 64;
/// A slice that can end at any row does so after this time: each of its rows may wait for the disk.
const SLICE_TIME_MAX: Duration = Duration::from_millis(5);
/// Rows between two checks of the clock.
const CLOCK_ROWS: u64 = 16;
/// Bytes of a value that count as one more row when they are read.
const ROW_BYTES: usize = 512;
/// Rows that a slice is charged for a row that it will look up after its scan.
const LOOKUP_ROWS: u64 = 24;
/// Bytes of a key that count as one more key when it is deleted.
const KEY_BYTES: usize = 128;

const NO_LIMITS: Limits = Limits { answer_bytes: u64::MAX, deleted_keys: u64::MAX, rows: u64::MAX };

pub(super) struct Budget {
    limits: Limits,
    bytes: Cell<u64>,
    deleted_keys: Cell<u64>,
    rows: Cell<u64>,
    /// Rows that were looked at, whatever they cost.
    visited: Cell<u64>,
    steps: Cell<u64>,
    is_timed: bool,
    began: Cell<Option<Instant>>,
    is_late: Cell<bool>,
}

impl Budget {
    /// Requests of earlier versions have no limits.
    pub fn within(limits: Option<Limits>) -> Self {
        let (bytes, deleted_keys, rows, visited, steps, began, is_late) = Default::default();
        let limits = limits.unwrap_or(NO_LIMITS);
        Self { limits, bytes, deleted_keys, rows, visited, steps, is_timed: false, began, is_late }
    }

    pub fn of_slice() -> Self {
        let limits = Limits { answer_bytes: SLICE_BYTES, rows: SLICE_ROWS, ..NO_LIMITS };
        // Tests want the same slices on every machine.
        Self { is_timed: !cfg!(test), ..Self::within(Some(limits)) }
    }

    /// The budget of a slice whose time is over.
    #[cfg(test)]
    pub fn of_overdue_slice() -> Self {
        let began = Cell::new(Some(Instant::now() - 10 * SLICE_TIME_MAX));
        Self { is_timed: true, began, ..Self::of_slice() }
    }

    /// A row is looked at.
    pub fn visit_row(&self) {
        self.rows.update(|rows| rows + 1);
        self.visited.update(|visited| visited + 1);
        self.step();
        let visited = self.visited.get();
        if self.is_timed && visited.is_multiple_of(CLOCK_ROWS) {
            self.is_late.set(self.elapsed() > SLICE_TIME && visited >= SLICE_ROWS_MIN);
        }
    }

    /// Since the clock was first read.
    fn elapsed(&self) -> Duration {
        let now = super::now();
        let began = self.began.get().unwrap_or(now);
        self.began.set(Some(began));
        now - began
    }

    /// Whether a slice must end, however few rows it has. It reads the clock.
    pub fn is_overdue(&self) -> bool {
        self.has_taken(SLICE_TIME_MAX)
    }

    /// Whether a slice has taken longer than `time`. It reads the clock.
    pub fn has_taken(&self, time: Duration) -> bool {
        self.is_timed && self.elapsed() > time
    }

    /// Gives the rest of a slice its whole time.
    pub fn restart_clock(&self) {
        self.began.set(None);
    }

    /// A row is worked on, at no charge. Long work lets other threads go first.
    pub fn step(&self) {
        self.steps.update(|steps| steps + 1);
        polyraft::yield_core_at(self.steps.get());
    }

    /// A value has to be read, whether or not a caller waits for the answer.
    pub fn read(&self, bytes: usize) {
        self.rows.update(|rows| rows + (bytes / ROW_BYTES) as u64);
    }

    /// A row will be looked up when the clock is watched no more. Commands pay nothing: only one replica does it.
    pub fn look_up_later(&self) {
        self.rows.update(|rows| rows + if self.is_timed { LOOKUP_ROWS } else { 0 });
    }

    /// The answer grows.
    pub fn hold(&self, bytes: usize) {
        self.bytes.update(|held| held + bytes as u64);
    }

    /// Something has left the answer again.
    pub fn release(&self, bytes: usize) {
        self.bytes.update(|held| held - bytes as u64);
    }

    pub fn delete(&self, key: &[u8]) {
        self.step();
        self.deleted_keys.update(|keys| keys + 1 + (key.len() / KEY_BYTES) as u64);
    }

    /// The keys that were [deleted](Self::delete), as its limit counts them.
    pub fn deleted_keys(&self) -> u64 {
        self.deleted_keys.get()
    }

    /// Bytes of the answer.
    pub fn held(&self) -> u64 {
        self.bytes.get()
    }

    /// Whether the answer so far is small enough to be kept for a retry. Every replica builds such answers.
    pub fn is_kept(&self) -> bool {
        self.held() <= polyraft::limits::SESSION_ANSWER_BYTES_MAX as u64
    }

    /// Names the limit that was passed, if one was.
    pub fn check(&self) -> Result<(), Refusal> {
        let Limits { answer_bytes, deleted_keys, rows } = self.limits;
        if self.bytes.get() > answer_bytes {
            Err(Refusal::AnswerTooLarge)
        } else if self.deleted_keys.get() > deleted_keys {
            Err(Refusal::DeletionTooLarge)
        } else if self.rows.get() > rows || self.is_late.get() {
            Err(Refusal::TooManyRows)
        } else {
            Ok(())
        }
    }

    /// Whether a slice has had its time.
    pub fn is_late(&self) -> bool {
        self.is_late.get()
    }

    pub fn is_spent(&self) -> bool {
        self.check().is_err()
    }
}
