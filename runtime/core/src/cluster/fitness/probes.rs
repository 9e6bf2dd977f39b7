//! Probes: whether a link carries entries and calls, and not only heartbeats.
//!
//! ```text
//! a numbered probe ═behind the lane's frames═→ the peer ─its next heartbeat names it→ passed
//!                                                       ├ it echoes a much later heartbeat first → failed
//!                                                       └ its heartbeats go on, but much later → failed
//! ```
//!
//! Only a peer's heartbeats fail a probe. So the link to a node that is paused or dead is not slow.

use std::collections::VecDeque;
use std::time::Duration;

use crate::time::Moment;

/// Equal results in a row that change the verdict.
const STREAK: u32 = 5;
/// Probes that wait for their results.
const OPEN_MAX: usize = 32;

/// The latest of this node's heartbeats that a peer has confirmed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Echo {
    pub sent: Moment,
    /// When the confirmation came.
    pub arrived: Moment,
}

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

    /// Whether it is slow, or may turn out to be.
    pub fn is_in_doubt(&self, now: Moment, timeout: Duration) -> bool {
        let is_overdue = |probe: &Probe| now.since(probe.sent) >= timeout * 2 / 5;
        self.is_slow || self.streak > 0 || self.open.front().is_some_and(is_overdue)
    }

    /// Returns whether to send the probe `number` now. A sound lane that is not used needs none.
    pub fn begin(&mut self, number: u64, is_used: bool, now: Moment, timeout: Duration) -> bool {
        let is_due = (is_used || self.is_in_doubt(now, timeout)) && self.open.len() < OPEN_MAX;
        if is_due {
            self.open.push_back(Probe { number, sent: now, has_arrived: false });
        }
        is_due
    }

    pub fn on_arrived(&mut self, numbers: &[u64], now: Moment, timeout: Duration) {
        let in_time =
            self.open.iter_mut().filter(|it| now.since(it.sent) < round_trip_max(timeout));
        in_time.for_each(|it| it.has_arrived |= numbers.contains(&it.number));
    }

    /// Those that were sent before `at` get no result.
    pub fn forget_before(&mut self, at: Moment) {
        self.open.retain(|probe| probe.sent >= at);
    }

    pub fn review(&mut self, echo: Echo, timeout: Duration) {
        let has_failed = |sent: Moment| {
            echo.sent >= sent.after(timeout) || echo.arrived >= sent.after(round_trip_max(timeout))
        };
        while let Some(&Probe { sent, has_arrived, .. }) = self.open.front()
            && (has_arrived || has_failed(sent))
        {
            self.open.pop_front();
            self.streak = if has_arrived == self.is_slow { self.streak + 1 } else { 0 };
            if self.streak >= STREAK {
                (self.is_slow, self.streak) = (!self.is_slow, 0);
            }
        }
    }
}

/// The time within which a heartbeat or a probe must be confirmed.
pub(super) fn round_trip_max(election_timeout: Duration) -> Duration {
    election_timeout * 3 / 2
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
            lane.on_arrived(passes(round).then_some(round).as_slice(), now, TIMEOUT);
            lane.review(Echo { sent: now, arrived: now }, TIMEOUT);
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
        assert_eq!(run(|round| round == 0, |round| round >= 50).1, [10, 54]);
    }

    #[test]
    fn a_lane_that_is_as_late_as_its_heartbeats_is_slow_but_not_that_to_a_silent_peer() {
        let at = |round: u64| Moment::new(Duration::from_millis(200 * round));
        for (rounds_late, is_silent, is_slow) in
            [(6, false, false), (8, false, true), (8, true, false)]
        {
            let mut lane = LaneProbes::default();
            for round in 0..30 {
                lane.begin(round, true, at(round), TIMEOUT);
                let heard = if is_silent { 0 } else { round };
                let confirmed = heard.saturating_sub(rounds_late);
                lane.on_arrived(&[confirmed], at(round), TIMEOUT);
                lane.review(Echo { sent: at(confirmed), arrived: at(heard) }, TIMEOUT);
            }
            assert_eq!(lane.is_slow(), is_slow, "{rounds_late} {is_silent}");
        }
    }
}
