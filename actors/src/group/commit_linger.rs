//! Commit linger: how long a commit index waits for an append to travel with.
//!
//! Alone it costs a message and a turn on every replica. But until it arrives, followers do not apply the entry. So it
//! waits longer only in a group whose proposals follow each other closely, and no longer than the commit itself took.

use std::time::Duration;

use polyraft_core::time::Moment;

const LINGER_MIN: Duration = Duration::from_millis(2);
const LINGER_MAX: Duration = Duration::from_millis(50);

/// Of one leader.
#[derive(Debug, Default)]
pub(super) struct CommitLinger {
    committed: Moment,
    /// How long that commit took.
    took: Duration,
    /// Whether the last proposal came within that time after a commit.
    is_busy: bool,
}

impl CommitLinger {
    /// A batch is committed, `took` after it was proposed.
    pub fn committed(&mut self, now: Moment, took: Duration) {
        (self.committed, self.took) = (now, took.clamp(LINGER_MIN, LINGER_MAX));
    }

    /// A batch is appended.
    pub fn submitted(&mut self, now: Moment) {
        self.is_busy = now.since(self.committed) < self.took;
    }

    /// From 2 to 50 ms.
    pub fn get(&self) -> Duration {
        if self.is_busy { self.took } else { LINGER_MIN }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_busy_group_with_slow_commits_waits_long() {
        let (mut linger, mut now) = (CommitLinger::default(), Moment::START);
        let pauses_and_commits = [(0, 20), (5, 20), (5, 900), (60, 20), (1, 1)];
        let lingers = pauses_and_commits.map(|(pause, commit)| {
            linger.submitted(now.after(Duration::from_millis(pause)));
            now = now.after(Duration::from_millis(pause + commit));
            linger.committed(now, Duration::from_millis(commit));
            linger.get().as_millis()
        });
        assert_eq!(lingers, [2, 20, 50, 2, 2]);
    }
}
