//! Pace: keeps the bytes of a pass to a rate.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// After a delay, the bytes of this much time may come at once.
const CATCH_UP_MAX: Duration = Duration::from_millis(30);

pub struct Pace {
    bytes_per_second: u64,
    /// When the bytes so far are within the rate.
    until: Instant,
}

impl Pace {
    pub fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, until: Instant::now() }
    }

    /// Waits until the bytes so far are within the rate, and counts these.
    pub async fn admit(&mut self, bytes: u64) {
        sleep_until(self.until).await;
        let earliest = Instant::now().checked_sub(CATCH_UP_MAX).unwrap_or(self.until);
        let time = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        self.until = self.until.max(earliest) + time;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn bytes_keep_to_the_rate_and_a_pause_earns_no_burst() {
        let mut pace = Pace::new(1_000);
        tokio::time::sleep(Duration::from_secs(60)).await;
        let began = Instant::now();
        for _ in 0..=20 {
            pace.admit(100).await;
        }
        assert!((1_950..=2_000).contains(&began.elapsed().as_millis()), "{:?}", began.elapsed());
    }
}
