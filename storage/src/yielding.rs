//! Yielding: long work lets short work of other threads go first.
//!
//! Linux often wakes a thread on a core that is busy, even beside an idle one, and has it wait there for milliseconds. A small
//! call passes half a dozen threads. So a thread with long work yields its core every 0.1 ms.
//!
//! Promise: a thread works at least as long as it has yielded, so that long work goes on where all cores are busy.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// Between two yields, if the last one was short. A yield to nobody takes less than a microsecond.
const RUN: Duration = Duration::from_micros(100);
/// Rows of work between two readings of the clock.
const CLOCK_ROWS: u64 = 16;
/// Work of fewer rows is short, and never yields.
const LONG_ROWS: u64 = 64;

thread_local! {
    static DUE: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Lets other threads of this core go first, unless this thread has done so within the last 0.1 ms. Call it between the steps
/// of work that takes milliseconds. Where all cores are busy, the work takes up to twice as long.
///
/// # Examples
/// See [`yield_core_at`].
pub fn yield_core() {
    let now = Instant::now();
    if DUE.get().is_none_or(|due| now >= due) {
        std::thread::yield_now();
        DUE.set(Some(next_due(now, Instant::now())));
    }
}

fn next_due(yielded: Instant, resumed: Instant) -> Instant {
    resumed + RUN.max(resumed - yielded)
}

/// [`yield_core`] for a loop over rows that may be short. `row` counts from 0; the first 64 never yield, and only every 16th
/// reads the clock.
///
/// # Examples
/// ```
/// # use polyraft_storage::yielding::yield_core_at;
/// # fn total(rows: &[Vec<u8>]) -> u64 {
/// let mut checksum = 0;
/// for (row, value) in (0..).zip(rows) {
///     yield_core_at(row);
///     checksum += value.iter().map(|byte| u64::from(*byte)).sum::<u64>();
/// }
/// # checksum }
/// ```
pub fn yield_core_at(row: u64) {
    if row >= LONG_ROWS && row.is_multiple_of(CLOCK_ROWS) {
        yield_core();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_works_as_long_as_it_has_yielded() {
        let (began, long) = (Instant::now(), 40 * RUN);
        assert_eq!(next_due(began, began), began + RUN);
        assert_eq!(next_due(began, began + long), began + 2 * long);
    }

    #[test]
    fn short_work_never_yields() {
        (0..LONG_ROWS).for_each(yield_core_at);
        assert_eq!(DUE.get(), None);
        yield_core_at(LONG_ROWS);
        assert!(DUE.get().is_some());
    }
}
