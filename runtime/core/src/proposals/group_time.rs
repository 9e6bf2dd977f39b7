//! Group time: what a leader stamps on its batches while the group's time is ahead of the wall clock.
//!
//! A group's time never falls, so a stamp from the future would stop it until the clocks get there. Instead it goes on at half
//! speed, and the clocks catch up with it.

use crate::mutation::Mutation;
use crate::time::Moment;

/// One leader's stamps.
#[derive(Debug, Default)]
pub struct GroupTime {
    /// The last time that came from outside, and when it came.
    base: (u64, Moment),
}

impl GroupTime {
    /// The next stamp. `applied_ms` is the time of the last batch that this replica has applied.
    pub fn next(&mut self, wall_ms: u64, applied_ms: u64, now: Moment) -> u64 {
        let (base_ms, since) = self.base;
        let continued = base_ms.saturating_add(now.since(since).as_millis() as u64 / 2);
        let known = wall_ms.max(applied_ms);
        if known > continued || Mutation::GroupTimeStops.is_on() {
            self.base = (known, now);
            return known;
        }
        continued
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn time_goes_on_after_a_stamp_from_the_future_until_the_clock_has_caught_up() {
        let (mut time, mut applied) = (GroupTime::default(), 14_000);
        let stamps = [0, 1, 2_000, 6_000, 10_000].map(|ms| {
            applied = time.next(10_000 + ms, applied, Moment::new(Duration::from_millis(ms)));
            applied
        });
        assert_eq!(stamps, [14_000, 14_000, 15_000, 17_000, 20_000]);
    }
}
