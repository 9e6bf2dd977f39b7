//! One run of a scenario: its size, its deadline and its limits.

use std::cell::Cell;
use std::fmt::Debug;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const SCENARIO_MAX: Duration = Duration::from_secs(300);
pub const WAIT_MAX: Duration = Duration::from_secs(150);

pub type Outcome<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Returns an error unless the condition holds.
macro_rules! ensure {
    ($holds:expr, $($message:tt)+) => {
        if !$holds {
            return Err(format!($($message)+).into());
        }
    };
}
pub(crate) use ensure;

pub struct Run {
    pub data_dir: PathBuf,
    is_small: bool,
    began: Instant,
    missed: Cell<u32>,
}

impl Run {
    pub fn new(is_small: bool, data_dir: PathBuf) -> Self {
        Self { data_dir, is_small, began: Instant::now(), missed: Cell::new(0) }
    }

    pub fn size<T>(&self, full: T, small: T) -> T {
        if self.is_small { small } else { full }
    }

    pub fn time_left(&self) -> Duration {
        SCENARIO_MAX.saturating_sub(self.began.elapsed())
    }

    /// Prints a figure that a slow machine can spoil, beside its limit.
    pub fn limit<T: PartialOrd + Debug>(&self, what: &str, value: T, max: T) {
        let is_met = value <= max;
        self.missed.set(self.missed.get() + u32::from(!is_met));
        let verdict = if is_met { "met" } else { self.size("MISSED", "missed, not enforced") };
        println!("  {what}: {value:.1?} (at most {max:.1?}: {verdict})");
    }

    pub fn verdict(&self) -> Outcome {
        ensure!(self.is_small || self.missed.get() == 0, "limits missed: {}", self.missed.get());
        Ok(())
    }

    /// Repeats `probe` until it succeeds. The error has its last failure.
    pub fn wait<T>(&self, what: &str, mut probe: impl FnMut() -> Outcome<T>) -> Outcome<T> {
        let (began, max) = (Instant::now(), WAIT_MAX.min(self.time_left()));
        loop {
            match probe() {
                Ok(found) => return Ok(found),
                Err(why) => ensure!(began.elapsed() < max, "waited {max:.0?} for {what}: {why}"),
            }
            // Long waits poll rarely, to disturb the nodes less.
            pause((began.elapsed().as_millis() as u64 / 10).clamp(20, 500));
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "the driver has no runtime")]
pub fn pause(millis: u64) {
    std::thread::sleep(Duration::from_millis(millis));
}

pub fn p99(times: impl IntoIterator<Item = Duration>) -> Outcome<Duration> {
    let mut times: Vec<_> = times.into_iter().collect();
    times.sort_unstable();
    Ok(*times.get(times.len() * 99 / 100).ok_or("no samples for a p99")?)
}
