//! Pace: a limit on bytes per second, shared by a node's snapshots in one direction.

use std::time::Duration;

use crate::time::Moment;

/// Unused time that may be made up for, so that coarse timers cost no throughput.
const BURST: Duration = Duration::from_millis(50);
/// The longest pause. Earlier releases send whole parts at any rate, and forget a snapshot that pauses for long.
pub const PAUSE_MAX: Duration = Duration::from_secs(5);
/// No rate makes a part or a window smaller than this.
const SHARE_BYTES_MIN: usize = 1 << 10;

/// A token bucket that may go into debt.
#[derive(Debug)]
pub struct Pace {
    bytes_per_second: u64,
    paid_until: Duration,
}

impl Pace {
    /// A limit of `bytes_per_second`.
    pub fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second: bytes_per_second.max(1), paid_until: Duration::ZERO }
    }

    /// Whether more bytes may pass.
    pub fn is_open(&self, now: Moment) -> bool {
        self.paid_until <= now.since_start()
    }

    /// How long it is until then.
    pub fn pause(&self, now: Moment) -> Duration {
        self.paid_until.saturating_sub(now.since_start())
    }

    /// Counts bytes that have passed.
    pub fn charge(&mut self, bytes: usize, now: Moment) {
        let nanos = (bytes as u64).saturating_mul(1_000_000_000) / self.bytes_per_second;
        let from = self.paid_until.max(now.since_start().saturating_sub(BURST));
        self.paid_until = (from + Duration::from_nanos(nanos)).min(now.since_start() + PAUSE_MAX);
    }

    /// One of `shares` equal shares of a second's bytes.
    pub fn share(&self, shares: usize) -> usize {
        let bytes = usize::try_from(self.bytes_per_second).unwrap_or(usize::MAX);
        (bytes / shares.max(1)).max(SHARE_BYTES_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_saves_one_burst_and_every_pause_ends() {
        let at = |ms| Moment::new(Duration::from_millis(ms));
        let mut pace = Pace::new(1_000);
        pace.charge(1_000, at(60_000));
        assert!(!pace.is_open(at(60_949)));
        assert!(pace.is_open(at(60_950)));
        pace.charge(usize::MAX, at(61_000));
        assert!(pace.is_open(at(61_000).after(PAUSE_MAX)));
    }
}
