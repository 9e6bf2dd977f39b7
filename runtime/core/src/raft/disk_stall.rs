//! Disk stall: how long appends have waited for the disk without any of them becoming durable.
//!
//! Promise: time counts only while something waits, and starts anew with every append of the node that
//! becomes durable: a busy disk is not a stalled one. Not here: what a leader does about
//! it (`Replica::successor_if_unfit`).

/// Since when there is no progress.
#[derive(Debug, Default)]
pub(crate) struct DiskStall {
    since: Option<u64>,
}

impl DiskStall {
    /// Something waits for the disk, from `tick` on if nothing did before.
    pub fn waits(&mut self, tick: u64) {
        self.since.get_or_insert(tick);
    }

    /// Something became durable at `tick`, and perhaps more waits.
    pub fn progress(&mut self, tick: u64, more_waits: bool) {
        self.since = more_waits.then_some(tick);
    }

    /// For how many ticks something has waited.
    pub fn lasts(&self, tick: u64) -> u64 {
        self.since.map_or(0, |since| tick.saturating_sub(since))
    }

    /// The first tick after `tick` at which half of `timeout` has passed, or all of it.
    pub fn due(&self, tick: u64, timeout: u64) -> Option<u64> {
        let since = self.since?;
        [timeout.div_ceil(2), timeout].into_iter().map(|wait| since + wait).find(|due| *due > tick)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_waiting_counts() {
        let mut stall = DiskStall::default();
        assert_eq!(stall.lasts(9), 0);
        stall.waits(10);
        stall.waits(12);
        assert_eq!([11, 12].map(|tick| stall.lasts(tick)), [1, 2]);
        stall.progress(12, false);
        assert_eq!(stall.lasts(20), 0);
    }

    #[test]
    fn progress_starts_anew_although_more_waits() {
        let mut stall = DiskStall::default();
        stall.waits(10);
        stall.progress(12, true);
        assert_eq!(stall.lasts(13), 1);
    }

    #[test]
    fn it_is_checked_when_half_and_all_of_the_timeout_have_passed() {
        let mut stall = DiskStall::default();
        assert_eq!(stall.due(0, 5), None);
        stall.waits(10);
        assert_eq!([10, 13, 15].map(|tick| stall.due(tick, 5)), [Some(13), Some(15), None]);
    }
}
