//! Adaptive linger: how long a batch that could be cut waits for more commands.
//!
//! ```text
//! push ─→ commands per second ─→ a good batch within 8 ms? ─no→ cut at once
//!                                        └yes→ wait ─┬ commands came: go on so
//!                                                    └ none came any more: pause, each time for twice as long
//! ```
//!
//! An entry costs nearly the same for one command as for a hundred, so that a group with many commands saves much
//! processor time by waiting a little. Callers that propose again only once they are answered gain nothing: when each
//! of them has proposed, no command comes before the batch is cut. A wait that ends without new commands shows such
//! callers.
//!
//! From 2,000 per second on, commands wait for the batch in flight. So batches grow with the time that commits take.
//!
//! Promise: with nothing in flight, a group with fewer than 8,000 commands per second never waits. No wait is extended
//! beyond [`LINGER_MAX`].

use std::time::Duration;

use crate::time::Moment;

/// Commands of a batch that is worth a wait: an entry's own cost is small beside theirs.
const BATCH_TARGET: usize = 64;
/// The same for a wait that ends with the batch in flight, which callers cannot pass anyway.
const BATCH_TARGET_BEHIND: usize = BATCH_TARGET / 4;
/// The wait in configured lingers, up to [`LINGER_MAX`]: without a linger there is none.
const LINGERS: u32 = 8;
const LINGER_MAX: Duration = Duration::from_millis(8);
/// The rate is sampled after each span of at least this.
const SPAN_MIN: Duration = Duration::from_millis(10);
/// A wait was for nobody if no command came in the last part of it, this being the divisor.
const LAST_PART: u32 = 4;
/// Pause after such a wait, at first and at most.
const PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(6));

/// What one group's commands say of a wait.
#[derive(Debug, Default)]
pub(crate) struct AdaptiveLinger {
    /// Commands since `began`.
    commands: usize,
    began: Moment,
    /// Commands per second: rises at once, and falls by half of the difference with each span.
    rate: f64,
    last_push: Moment,
    pause: Duration,
    paused_until: Moment,
}

impl AdaptiveLinger {
    /// Commands were pushed.
    pub(crate) fn on_push(&mut self, now: Moment, commands: usize) {
        self.last_push = now;
        self.commands += commands;
        let span = now.since(self.began);
        if span >= SPAN_MIN {
            let rate = self.commands as f64 / span.as_secs_f64();
            self.rate = rate.max(f64::midpoint(self.rate, rate));
            (self.began, self.commands) = (now, 0);
        }
    }

    /// How long the oldest of the `queued` commands waits for more; zero if a wait is not worth it. `linger` is the
    /// configured one.
    pub(crate) fn get(&self, now: Moment, linger: Duration, queued: usize) -> Duration {
        if now < self.paused_until {
            return Duration::ZERO;
        }
        self.wait_for(BATCH_TARGET, linger, queued)
    }

    /// The same behind a batch in flight; never less than the configured `linger`.
    pub(crate) fn behind_another(&self, linger: Duration, queued: usize) -> Duration {
        self.wait_for(BATCH_TARGET_BEHIND, linger, queued).max(linger)
    }

    /// The longest wait, if the batch is still small and `commands` are expected meanwhile; else zero.
    fn wait_for(&self, commands: usize, linger: Duration, queued: usize) -> Duration {
        let wait = (linger * LINGERS).min(LINGER_MAX);
        let is_worth_it = self.rate * wait.as_secs_f64() >= commands as f64;
        if queued < BATCH_TARGET && is_worth_it { wait } else { Duration::ZERO }
    }

    /// Commands are cut after a `wait` that [`Self::get`] gave; `queued` counts those that waited.
    pub(crate) fn on_cut(&mut self, now: Moment, queued: usize, wait: Duration) {
        if queued >= BATCH_TARGET {
            self.pause = Duration::ZERO;
        } else if !wait.is_zero() && now.since(self.last_push) > wait / LAST_PART {
            self.pause = (self.pause * 2).clamp(PAUSE.0, PAUSE.1);
            self.paused_until = now.after(self.pause);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::proposals::batch::Unit;
    use crate::proposals::batch_config::BatchConfig;
    use crate::proposals::propose_batcher::{BatcherStats, ProposeBatcher};

    /// Between two polls of the batcher.
    const STEP: Duration = Duration::from_micros(50);
    /// From a batch's cut to its callers' answers.
    const COMMIT: Duration = Duration::from_micros(400);

    /// One group under a load.
    struct Driven {
        batcher: ProposeBatcher<()>,
        now: Moment,
        commit: Duration,
        /// When each batch in flight is decided, and how many commands it has.
        in_flight: Vec<(Moment, usize)>,
    }

    impl Driven {
        fn new(config: BatchConfig) -> Self {
            let batcher = ProposeBatcher::new(config).expect("valid");
            Self { batcher, now: Moment::START, commit: COMMIT, in_flight: Vec::new() }
        }

        /// Pushes new commands, lets one step of time pass, and returns how many commands were answered.
        fn step(&mut self, commands: usize) -> usize {
            let mut answered = 0;
            self.now = self.now.after(STEP);
            while let Some(&(_, commands)) =
                self.in_flight.first().filter(|(at, _)| *at <= self.now)
            {
                self.in_flight.remove(0);
                self.batcher.on_decided(self.now);
                answered += commands;
            }
            for _ in 0..commands {
                let unit = Unit { atomic: false, commands: vec![Bytes::new()] };
                self.batcher.push(self.now, unit, None, ()).expect("room");
            }
            while let Some(cut) = self.batcher.poll(self.now, 1) {
                self.in_flight.push((self.now.after(self.commit), cut.commands));
            }
            answered
        }

        /// Commands that come whatever becomes of the earlier ones; returns the mean batch.
        fn open_loop(&mut self, per_second: u32, length: Duration) -> f64 {
            let (before, began, mut pushed) = (self.batcher.stats(), self.now, 0);
            while self.now.since(began) < length {
                let due = (self.now.since(began).as_secs_f64() * f64::from(per_second)) as usize;
                self.step(due - pushed);
                pushed = due;
            }
            mean_batch(before, self.batcher.stats())
        }

        /// Callers that each wait for their answer before they propose again; returns commands per second.
        fn closed_loop(&mut self, callers: usize, length: Duration) -> f64 {
            let (began, mut answered, mut ready) = (self.now, 0, callers);
            while self.now.since(began) < length {
                ready = self.step(ready);
                answered += ready;
            }
            answered as f64 / length.as_secs_f64()
        }
    }

    fn mean_batch(before: BatcherStats, after: BatcherStats) -> f64 {
        let batches = |stats: BatcherStats| stats.cut_batches.iter().sum::<u64>();
        (after.cut_commands - before.cut_commands) as f64
            / (batches(after) - batches(before)) as f64
    }

    /// Goal: batches follow the rate both ways (BP-6). Method: 10, 10,000 and again 10 commands per second.
    #[test]
    fn batches_grow_and_shrink_with_the_rate() {
        let mut group = Driven::new(BatchConfig::default());
        let second = Duration::from_secs(1);
        assert!(group.open_loop(10, second) < 1.5);
        let grown = group.open_loop(10_000, second);
        assert!(grown >= 50.0, "{grown} commands per batch in the first second");
        group.open_loop(10, second);
        let shrunk = group.open_loop(10, second);
        assert!(shrunk <= 2.0, "{shrunk} commands per batch in the second after the drop");
    }

    /// Goal: batches follow the time that commits take, both ways (BP-6). Method: 5,000 commands per second.
    #[test]
    fn batches_grow_and_shrink_with_the_commit_latency() {
        let mut group = Driven::new(BatchConfig::default());
        let means = [1, 6, 50, 1].map(|ms| {
            group.commit = Duration::from_millis(ms);
            (group.open_loop(5_000, Duration::from_secs(2)) / 5.0).round()
        });
        assert_eq!(means, [1.0, 6.0, 8.0, 1.0], "milliseconds of commands in a batch");
    }

    /// Goal: callers that wait for their answers are not held up for others that never come. Method: 64 of them, with
    /// and without waits.
    #[test]
    fn callers_that_wait_are_not_waited_for() {
        let length = Duration::from_secs(5);
        let without = BatchConfig { linger: Duration::ZERO, ..BatchConfig::default() };
        let fastest = Driven::new(without).closed_loop(64, length);
        let adaptive = Driven::new(BatchConfig::default()).closed_loop(64, length);
        assert!(adaptive > 0.97 * fastest, "{adaptive} instead of {fastest} commands per second");
    }

    /// Goal: few commands do not wait. Method: a rate that makes no good batch within the longest wait.
    #[test]
    fn few_commands_do_not_wait() {
        let mut group = Driven::new(BatchConfig::default());
        group.open_loop(7_000, Duration::from_secs(1));
        let stats = group.batcher.stats();
        let mean =
            stats.waited / u32::try_from(stats.cut_batches.iter().sum::<u64>()).expect("few");
        assert!(mean < COMMIT, "the oldest command of a batch waited {mean:?}");
    }
}
