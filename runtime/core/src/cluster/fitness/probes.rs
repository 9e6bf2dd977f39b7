//! Probes: whether a link carries entries and calls, and not only heartbeats.
//!
//! ```text
//! a numbered probe ═behind the lane's frames═→ the peer ─its next heartbeat names it→ passed
//!                                                       └ it echoes a much later heartbeat first → failed
//! ```
//!
//! Probes are compared with heartbeats, and not with the clock. So a node that is starved of processor time fails none.

use std::collections::VecDeque;
use std::time::Duration;

use crate::time::Moment;

/// Equal results in a row that change the verdict.
const STREAK: u32 = 6;
/// Probes that wait for their results.
const OPEN_MAX: usize = 32;

/// Those of one lane to one peer.
#[derive(Debug, Default)]
pub(super) struct LaneProbes {
    /// Oldest first.
    open: VecDeque<Probe>,
    /// Results in a row that contradict `is_slow`.
    streak: u32,
    is_slow: bool,
}

#[derive(Debug)]
struct Probe {
    number: u64,
    sent: Moment,
    has_arrived: bool,
}

impl LaneProbes {
    pub fn is_slow(&self) -> bool {
        self.is_slow
    }

    /// Whether it is sound, and awaits no result.
    pub fn is_settled(&self) -> bool {
        !self.is_slow && self.streak == 0 && self.open.is_empty()
    }

    /// Returns whether to send the probe `number` now. A sound lane that is not used needs none.
    pub fn begin(&mut self, number: u64, is_used: bool, now: Moment, timeout: Duration) -> bool {
        let is_overdue = |probe: &Probe| now.since(probe.sent) >= timeout / 2;
        let is_in_doubt =
            self.is_slow || self.streak > 0 || self.open.front().is_some_and(is_overdue);
        let is_due = (is_used || is_in_doubt) && self.open.len() < OPEN_MAX;
        if is_due {
            self.open.push_back(Probe { number, sent: now, has_arrived: false });
        }
        is_due
    }

    pub fn on_arrived(&mut self, numbers: &[u64]) {
        self.open.iter_mut().for_each(|it| it.has_arrived |= numbers.contains(&it.number));
    }

    /// The peer has had the heartbeat that was sent at `echoed`.
    pub fn review(&mut self, echoed: Moment, timeout: Duration) {
        while let Some(&Probe { sent, has_arrived, .. }) = self.open.front()
            && (has_arrived || echoed >= sent.after(timeout))
        {
            self.open.pop_front();
            self.streak = if has_arrived == self.is_slow { self.streak + 1 } else { 0 };
            if self.streak == STREAK {
                (self.is_slow, self.streak) = (!self.is_slow, 0);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);

    /// Rounds are 200 ms apart. Returns the number of probes, and the rounds in which the verdict has changed.
    fn run(is_used: impl Fn(u64) -> bool, passes: impl Fn(u64) -> bool) -> (usize, Vec<u64>) {
        let (mut lane, mut probes, mut changes) = (LaneProbes::default(), 0, Vec::new());
        for round in 0..100 {
            let (now, was_slow) = (Moment::new(Duration::from_millis(200 * round)), lane.is_slow());
            probes += usize::from(lane.begin(round, is_used(round), now, TIMEOUT));
            lane.on_arrived(passes(round).then_some(round).as_slice());
            lane.review(now, TIMEOUT);
            changes.extend((lane.is_slow() != was_slow).then_some(round));
        }
        (probes, changes)
    }

    #[test]
    fn an_idle_lane_costs_nothing() {
        assert_eq!(run(|round| round == 7, |_| true), (1, vec![]));
    }

    #[test]
    fn some_losses_do_not_count() {
        assert_eq!(run(|_| true, |round| round % 3 == 0), (100, vec![]));
    }

    #[test]
    fn one_frame_is_enough_to_find_a_blocked_lane_and_its_recovery() {
        assert_eq!(run(|round| round == 0, |round| round >= 50).1, [12, 55]);
    }
}
