//! Congestion control: CUBIC, which on a long path passes over rare losses.
//!
//! CUBIC takes each loss for congestion, and needs seconds to regain its window when a round trip takes tens of milliseconds. Between
//! datacentres, one lost packet in a thousand would hold it to a few MiB/s.
//!
//! Promise: on a short path this is CUBIC. On any path it slows down for ECN marks, for persistent congestion, and for losses above 2 %.
//! Source: RFC 9438 (CUBIC). The threshold is that of BBR's `loss_thresh` (draft-ietf-ccwg-bbr).

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory, CubicConfig};
use quinn_proto::RttEstimator;

/// A path is long if no round trip was shorter.
const LONG_ROUND_TRIP: Duration = Duration::from_millis(5);
/// A loss of more than 1 byte in 50, or 2 %, means congestion.
const BYTES_PER_LOST_BYTE: u64 = 50;
/// Losses are counted over the last one or two windows, but over this many datagrams at least.
const COUNTED_DATAGRAMS: u64 = 256;
/// Up to this window, a long path regains a quarter in each round trip. From a collapsed one, CUBIC gains half a datagram.
const REGAINED_BYTES_MAX: u64 = 128 << 10;

/// Makes the controller of each connection.
pub(super) struct Congestion;

impl ControllerFactory for Congestion {
    fn build(self: Arc<Self>, now: Instant, datagram_bytes: u16) -> Box<dyn Controller> {
        let cubic = Arc::new(CubicConfig::default()).build(now, datagram_bytes);
        Box::new(TolerantCubic::new(cubic, datagram_bytes))
    }
}

struct TolerantCubic {
    cubic: Box<dyn Controller>,
    is_long: bool,
    losses: Losses,
    /// A second window, which counts if it is larger. It grows while losses are rare and no queue forms, and ends with any congestion.
    regained_bytes: u64,
    /// The shortest one since that. The connection's own may be that of an earlier route.
    least_round_trip: Duration,
}

impl TolerantCubic {
    fn new(cubic: Box<dyn Controller>, datagram_bytes: u16) -> Self {
        let losses = Losses::new(datagram_bytes);
        Self { cubic, is_long: false, losses, regained_bytes: 0, least_round_trip: Duration::MAX }
    }

    /// `idle`: the sender does not fill its window, which then shows nothing of the path.
    fn count_acknowledged(&mut self, bytes: u64, round_trip: Duration, idle: bool) {
        self.losses.count(bytes, 0, self.cubic.window());
        self.least_round_trip = self.least_round_trip.min(round_trip);
        if round_trip > self.least_round_trip * 5 / 4 {
            self.regained_bytes = self.regained_bytes.saturating_sub(bytes / 4);
        } else if self.is_long && !idle && self.losses.are_rare(0) {
            self.regained_bytes = REGAINED_BYTES_MAX.min(self.window() + bytes / 4);
        }
    }
}

/// The share of recent bytes that were lost.
#[derive(Clone)]
struct Losses {
    datagram_bytes: u64,
    /// Acknowledged or lost.
    all_bytes: u64,
    lost_bytes: u64,
}

impl Losses {
    fn new(datagram_bytes: u16) -> Self {
        Self { datagram_bytes: datagram_bytes.into(), all_bytes: 0, lost_bytes: 0 }
    }

    fn span_bytes(&self, window: u64) -> u64 {
        window.max(COUNTED_DATAGRAMS * self.datagram_bytes)
    }

    fn count(&mut self, acknowledged: u64, lost: u64, window: u64) {
        self.all_bytes += acknowledged + lost;
        self.lost_bytes += lost;
        if self.all_bytes > 2 * self.span_bytes(window) {
            (self.all_bytes, self.lost_bytes) = (self.all_bytes / 2, self.lost_bytes / 2);
        }
    }

    fn are_rare(&self, window: u64) -> bool {
        self.lost_bytes * BYTES_PER_LOST_BYTE <= self.all_bytes.max(self.span_bytes(window))
    }
}

impl Controller for TolerantCubic {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.cubic.on_sent(now, bytes, last_packet_number);
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, idle: bool, rtt: &RttEstimator) {
        self.is_long = rtt.min() >= LONG_ROUND_TRIP;
        self.count_acknowledged(bytes, rtt.get(), idle);
        self.cubic.on_ack(now, sent, bytes, idle, rtt);
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, idle: bool, largest: Option<u64>) {
        self.cubic.on_end_acks(now, in_flight, idle, largest);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, persists: bool, lost: u64) {
        let (window, is_ecn_mark) = (self.cubic.window(), lost == 0);
        self.losses.count(0, lost, window);
        if !self.is_long || persists || is_ecn_mark || !self.losses.are_rare(window) {
            self.cubic.on_congestion_event(now, sent, persists, lost);
            (self.regained_bytes, self.least_round_trip) = (0, Duration::MAX);
        }
    }

    fn on_mtu_update(&mut self, datagram_bytes: u16) {
        self.losses.datagram_bytes = datagram_bytes.into();
        self.cubic.on_mtu_update(datagram_bytes);
    }

    fn window(&self) -> u64 {
        self.cubic.window().max(self.regained_bytes)
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self { cubic: self.cubic.clone_box(), losses: self.losses.clone(), ..*self })
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DATAGRAM: u16 = 1_452;

    /// Whether the window falls, after `acknowledged` datagrams and then `lost` ones.
    fn slows_down(is_long: bool, (acknowledged, lost): (u64, u64), persists: bool) -> bool {
        let (began, bytes) = (Instant::now(), u64::from(DATAGRAM));
        let cubic = Arc::new(CubicConfig::default()).build(began, DATAGRAM);
        let mut controller = TolerantCubic { is_long, ..TolerantCubic::new(cubic, DATAGRAM) };
        let before = controller.window();
        (0..acknowledged).for_each(|_| controller.losses.count(bytes, 0, before));
        let later = began + Duration::from_secs(1);
        controller.on_congestion_event(later, later, persists, lost * bytes);
        controller.window() < before
    }

    #[test]
    fn only_a_long_path_passes_over_rare_losses() {
        assert!(slows_down(false, (1_000, 1), false));
        assert!(!slows_down(true, (1_000, 1), false));
        assert!(!slows_down(true, (0, 1), false), "the first packet says nothing of the share");
    }

    #[test]
    fn a_long_path_slows_down_for_many_losses_persistent_congestion_and_ecn_marks() {
        assert!(slows_down(true, (1_000_000, 11), false), "old acknowledgements must not count");
        assert!(slows_down(true, (1_000, 1), true));
        assert!(slows_down(true, (1_000, 0), false));
    }

    /// The largest window in 30 round trips after a collapse, on a path of 80 ms that holds `path_bytes` and queues the rest.
    fn regained_on(path_bytes: u64) -> u64 {
        let (began, bytes) = (Instant::now(), u64::from(DATAGRAM));
        let cubic = Arc::new(CubicConfig::default()).build(began, DATAGRAM);
        let mut controller = TolerantCubic { is_long: true, ..TolerantCubic::new(cubic, DATAGRAM) };
        controller.count_acknowledged(bytes, LONG_ROUND_TRIP, false);
        let later = began + Duration::from_secs(1);
        controller.on_congestion_event(later, later, true, bytes);
        let round = |_| {
            let window = controller.window();
            let round_trip = Duration::from_millis(80 * window.max(path_bytes) / path_bytes);
            (0..window / bytes)
                .for_each(|_| controller.count_acknowledged(bytes, round_trip, false));
            window
        };
        (0..30).map(round).max().unwrap()
    }

    #[test]
    fn a_collapsed_window_returns_as_far_as_the_path_holds_it() {
        assert_eq!(regained_on(1 << 20), REGAINED_BYTES_MAX);
        let narrow = regained_on(10_000);
        assert!((10_000..16_000).contains(&narrow), "{narrow} bytes at 1 Mbit/s");
    }

    #[test]
    fn losses_are_forgotten() {
        let (mut losses, bytes) = (Losses::new(DATAGRAM), u64::from(DATAGRAM));
        losses.count(0, 100 * bytes, 0);
        assert!(!losses.are_rare(0));
        (0..8 * COUNTED_DATAGRAMS).for_each(|_| losses.count(bytes, 0, 0));
        assert!(losses.are_rare(0));
    }
}
