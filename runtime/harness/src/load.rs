//! The load driver: when calls begin, when they stop, how many succeeded and how long they took.
//!
//! ```text
//! Driver ─spawn→ while caller.next().await { call; caller.record(is_ok) }     a slow answer delays the next call
//! OpenLoop ─clock→ a task for each call that is due                           it does not
//! ```
//!
//! Promise: a load that finishes waits for every answer; one that is dropped cancels its calls. An unpaced call costs two
//! readings of the clock and one sharded lock. Not here: what a call does.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hdrhistogram::Histogram;
use tokio::task::JoinSet;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, sleep, sleep_until};

/// Callers share this many tallies, so that they do not wait for one another to record.
const SHARDS: usize = 16;

/// When a caller makes its next call.
#[derive(Debug, Clone, Copy)]
pub enum Pace {
    /// At once.
    Unpaced,
    /// At once, or after this pause if the call failed.
    Backoff(Duration),
    /// After this pause.
    Pause(Duration),
    /// At a limited rate.
    Every {
        /// From the start of one call to that of the next. Missed calls are not made up for.
        period: Duration,
        /// The pause after a failure, which replaces the rest of the period.
        backoff: Duration,
    },
}

#[derive(Debug)]
struct Shared {
    pace: Pace,
    is_stopped: AtomicBool,
    is_measuring: AtomicBool,
    shards: Vec<Mutex<Tally>>,
}

#[derive(Debug)]
struct Tally {
    latencies: Histogram<u64>,
    failed: u64,
}

fn histogram() -> Histogram<u64> {
    Histogram::new(3).expect("three digits are allowed")
}

fn lock(shard: &Mutex<Tally>) -> MutexGuard<'_, Tally> {
    shard.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Callers, each a task that returns a `T`.
#[derive(Debug)]
pub struct Driver<T = ()> {
    shared: Arc<Shared>,
    began: Instant,
    callers: JoinSet<T>,
}

impl<T: Send + 'static> Driver<T> {
    /// A driver without callers, which measures.
    pub fn new(pace: Pace) -> Self {
        let shards =
            (0..SHARDS).map(|_| Tally { latencies: histogram(), failed: 0 }.into()).collect();
        let shared = Shared { pace, is_stopped: false.into(), is_measuring: true.into(), shards };
        Self { shared: Arc::new(shared), began: Instant::now(), callers: JoinSet::new() }
    }

    /// Starts one more caller on the current runtime.
    pub fn spawn<F: Future<Output = T> + Send + 'static>(&mut self, run: impl FnOnce(Caller) -> F) {
        let (shared, shard) = (self.shared.clone(), (self.callers.len() % SHARDS) as u8);
        self.callers.spawn(run(Caller {
            shared,
            shard,
            ticks: None,
            began: None,
            has_failed: false,
        }));
    }

    /// Sets whether the calls that end from now on are counted.
    pub fn measure(&self, is_on: bool) {
        self.shared.is_measuring.store(is_on, Relaxed);
    }

    /// Calls that succeeded.
    pub fn succeeded(&self) -> u64 {
        self.shared.shards.iter().map(|shard| lock(shard).latencies.len()).sum()
    }

    /// Calls that failed.
    pub fn failed(&self) -> u64 {
        self.shared.shards.iter().map(|shard| lock(shard).failed).sum()
    }

    /// Latencies of the calls that succeeded, in microseconds, to three digits.
    pub fn latencies(&self) -> Histogram<u64> {
        self.shared.shards.iter().fold(histogram(), |all, shard| all + &lock(shard).latencies)
    }

    /// The latency that this share of them does not exceed; 1 gives the longest.
    pub fn latency(&self, share: f64) -> Duration {
        Duration::from_micros(self.latencies().value_at_quantile(share))
    }

    /// Lets each caller finish its call. Returns their results in any order, and passes their panics on.
    pub async fn finish(&mut self) -> Vec<T> {
        self.shared.is_stopped.store(true, Relaxed);
        std::mem::take(&mut self.callers).join_all().await
    }

    /// Finishes when `time` has passed since the driver was made.
    pub async fn finish_after(&mut self, time: Duration) -> Vec<T> {
        sleep_until(self.began + time).await;
        self.finish().await
    }
}

/// One caller's side of a [`Driver`].
#[derive(Debug)]
pub struct Caller {
    shared: Arc<Shared>,
    shard: u8,
    /// Boxed, to keep the tasks of other paces small.
    ticks: Option<Box<Interval>>,
    /// The start of the latest call.
    began: Option<Instant>,
    has_failed: bool,
}

impl Caller {
    /// Waits until the next call is due. Returns `false` if the load is over.
    #[inline]
    pub async fn next(&mut self) -> bool {
        match self.shared.pace {
            Pace::Pause(pause) if self.began.is_some() => sleep(pause).await,
            Pace::Backoff(backoff) | Pace::Every { backoff, .. } if self.has_failed => {
                (self.ticks, self.has_failed) = (None, false);
                sleep(backoff).await;
            }
            _ => {}
        }
        if self.is_stopped() {
            return false;
        }
        if let Pace::Every { period, .. } = self.shared.pace {
            let start = || Box::new(ticks(Instant::now(), period, MissedTickBehavior::Delay));
            self.ticks.get_or_insert_with(start).tick().await;
        }
        self.began = Some(Instant::now());
        true
    }

    /// Records the outcome of the call that began with [`Self::next`].
    #[inline]
    pub fn record(&mut self, is_ok: bool) {
        self.has_failed = !is_ok;
        let Some(began) = self.began.filter(|_| self.shared.is_measuring.load(Relaxed)) else {
            return;
        };
        let micros = began.elapsed().as_micros() as u64;
        let mut tally = lock(&self.shared.shards[usize::from(self.shard)]);
        match is_ok {
            true => tally.latencies.record(micros).expect("the histogram grows"),
            false => tally.failed += 1,
        }
    }

    /// Calls once per `period` until the load is over, as [`OpenLoop::run`] does. Records nothing.
    pub async fn open_loop<F>(self, period: Duration, call: impl FnMut(u64, Instant) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let load = OpenLoop { rate: (1, period), step: period, in_flight_max: usize::MAX };
        load.run(|_| self.is_stopped(), call, drop).await;
    }

    fn is_stopped(&self) -> bool {
        self.shared.is_stopped.load(Relaxed)
    }
}

fn ticks(first: Instant, period: Duration, missed: MissedTickBehavior) -> Interval {
    let mut ticks = interval_at(first, period);
    ticks.set_missed_tick_behavior(missed);
    ticks
}

/// Calls at a fixed rate, whatever becomes of the earlier ones.
#[derive(Debug, Clone, Copy)]
pub struct OpenLoop {
    /// A number of calls, and the time that they are spread over.
    pub rate: (u64, Duration),
    /// Between two polls for due calls and answers.
    pub step: Duration,
    /// While this many calls have no answer, due calls are shed.
    pub in_flight_max: usize,
}

/// What an [`OpenLoop`] has offered.
#[derive(Debug, Clone, Copy)]
pub struct Offered {
    /// Calls that were due.
    pub calls: u64,
    /// Those of them that were not made.
    pub shed: u64,
    /// How long it offered them.
    pub took: Duration,
}

impl OpenLoop {
    /// Runs until `is_over` holds for the elapsed time. `call` gets each call's number and due time, `answer` its result.
    pub async fn run<F: Future<Output: Send + 'static> + Send + 'static>(
        self,
        is_over: impl Fn(Duration) -> bool,
        mut call: impl FnMut(u64, Instant) -> F,
        mut answer: impl FnMut(F::Output),
    ) -> Offered {
        let (count, nanos) = (u128::from(self.rate.0), self.rate.1.as_nanos());
        let (began, mut tasks, mut calls, mut shed) = (Instant::now(), JoinSet::new(), 0, 0);
        let mut steps = ticks(began, self.step, MissedTickBehavior::Skip);
        while !is_over(began.elapsed()) {
            steps.tick().await;
            while let Some(ended) = tasks.try_join_next() {
                answer(ended.expect("a call never panics"));
            }
            let due = (began.elapsed().as_nanos() * count).div_ceil(nanos) as u64;
            for number in std::mem::replace(&mut calls, due)..due {
                let at = began + Duration::from_nanos((u128::from(number) * nanos / count) as u64);
                match tasks.len() < self.in_flight_max {
                    true => drop(tasks.spawn(call(number, at))),
                    false => shed += 1,
                }
            }
        }
        let took = began.elapsed();
        while let Some(ended) = tasks.join_next().await {
            answer(ended.expect("a call never panics"));
        }
        Offered { calls, shed, took }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Calls of 10 ms, of which the second fails. Returns the millisecond at which each began.
    async fn calls(mut caller: Caller) -> Vec<u128> {
        let (began, mut starts) = (Instant::now(), Vec::new());
        while caller.next().await {
            starts.push(began.elapsed().as_millis());
            sleep(10 * MS).await;
            caller.record(starts.len() != 2);
        }
        starts
    }

    #[tokio::test(start_paused = true)]
    async fn calls_begin_at_their_pace_and_the_last_one_is_answered() {
        for (pace, starts) in [
            (Pace::Unpaced, [0, 10, 20, 30]),
            (Pace::Backoff(3 * MS), [0, 10, 23, 33]),
            (Pace::Pause(3 * MS), [0, 13, 26, 39]),
            (Pace::Every { period: 20 * MS, backoff: 3 * MS }, [0, 20, 33, 53]),
        ] {
            let mut driver = Driver::new(pace);
            (0..20).for_each(|_| driver.spawn(calls));
            assert_eq!(driver.finish_after((starts[3] as u32 + 1) * MS).await, [starts; 20]);
            assert_eq!((driver.succeeded(), driver.failed()), (60, 20));
            assert_eq!((driver.latencies().len(), driver.latency(1.0).as_millis()), (60, 10));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_warm_up_is_not_counted() {
        let mut driver = Driver::new(Pace::Unpaced);
        driver.measure(false);
        driver.spawn(calls);
        sleep(25 * MS).await;
        assert_eq!(driver.latency(0.5), Duration::ZERO);
        driver.measure(true);
        driver.finish_after(35 * MS).await;
        assert_eq!((driver.succeeded(), driver.failed()), (2, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn an_open_loop_keeps_its_rate_without_answers_and_sheds_beyond_its_bound() {
        let load = OpenLoop { rate: (500, 1_000 * MS), step: 5 * MS, in_flight_max: 30 };
        let (began, mut answers) = (Instant::now(), 0);
        let call = |number, due| {
            assert_eq!(due, began + 2 * MS * number as u32);
            sleep(1_000 * MS)
        };
        let offered = load.run(|elapsed| elapsed >= 100 * MS, call, |()| answers += 1).await;
        assert_eq!((offered.calls, offered.shed, offered.took, answers), (50, 20, 100 * MS, 30));
    }
}
