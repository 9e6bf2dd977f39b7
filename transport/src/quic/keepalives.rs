//! Keepalives: liveness checks at application level, on a stream of their own (TR-8).
//!
//! ```text
//! each interval: | keepalives received so far: u64 BE |  →  the peer learns that it is heard
//! ```
//!
//! A stream apart from the lanes, so that a receiver which is merely busy is not taken for dead.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use quinn::{ReadExactError, RecvStream, SendStream, WriteError};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::lanes::LaneEnd;
use super::liveness::Sample;
use super::refusal::Refusal;

/// One connection's keepalives.
#[derive(Debug)]
pub(super) struct Keepalives {
    sent: AtomicU64,
    received: AtomicU64,
    /// How many of ours the peer says it received.
    echoed: AtomicU64,
    heard_at: Mutex<Instant>,
}

impl Keepalives {
    pub(super) fn new() -> Self {
        let zero = || AtomicU64::new(0);
        let heard_at = Mutex::new(Instant::now());
        Self { sent: zero(), received: zero(), echoed: zero(), heard_at }
    }

    /// What is known of being heard.
    pub(super) fn sample(&self) -> Sample {
        Sample { asked: self.sent.load(Relaxed), acknowledged: self.echoed.load(Relaxed) }
    }

    /// When the last keepalive arrived; when the connection was made, before the first.
    pub(super) fn heard_at(&self) -> Instant {
        *self.heard_at.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Sends a keepalive each `every`, for as long as the connection lasts.
    pub(super) async fn write(&self, mut stream: SendStream, every: Duration) -> LaneEnd {
        let mut tick = interval(every);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            let keepalive = self.received.load(Relaxed).to_be_bytes();
            self.sent.fetch_add(1, Relaxed);
            match stream.write_all(&keepalive).await {
                Ok(()) => {}
                Err(WriteError::Stopped(_)) => return LaneEnd::Violation(Refusal::LaneClosed),
                Err(_) => return LaneEnd::Lost,
            }
        }
    }

    /// Takes the peer's keepalives, for as long as the connection lasts.
    pub(super) async fn read(&self, mut stream: RecvStream) -> LaneEnd {
        let mut keepalive = [0; 8];
        loop {
            match stream.read_exact(&mut keepalive).await {
                Ok(()) => self.hear(u64::from_be_bytes(keepalive)),
                Err(ReadExactError::FinishedEarly(_))
                | Err(ReadExactError::ReadError(quinn::ReadError::Reset(_))) => {
                    return LaneEnd::Violation(Refusal::LaneClosed);
                }
                Err(_) => return LaneEnd::Lost,
            }
        }
    }

    fn hear(&self, echoed: u64) {
        self.received.fetch_add(1, Relaxed);
        self.echoed.fetch_max(echoed, Relaxed);
        let mut heard_at = self.heard_at.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        *heard_at = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_echo_counts_once_and_never_goes_back() {
        let keepalives = Keepalives::new();
        for (echoed, acknowledged) in [(0, 0), (2, 2), (2, 2), (1, 2), (5, 5)] {
            keepalives.hear(echoed);
            assert_eq!(keepalives.sample().acknowledged, acknowledged);
        }
        assert_eq!(keepalives.received.load(Relaxed), 5);
    }
}
