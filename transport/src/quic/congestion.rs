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
/// The least window on a long path that has shown no congestion of late. From a collapsed one, CUBIC gains half a datagram in a round trip.
const CALM_WINDOW_BYTES: u64 = 128 << 10;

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
    /// Bytes that have yet to be acknowledged, without congestion, before the path counts as calm.
    until_calm_bytes: u64,
}

impl TolerantCubic {
    fn new(cubic: Box<dyn Controller>, datagram_bytes: u16) -> Self {
        let until_calm_bytes = CALM_WINDOW_BYTES;
        Self { cubic, is_long: false, losses: Losses::new(datagram_bytes), until_calm_bytes }
    }

    fn count_acknowledged(&mut self, bytes: u64) {
        self.losses.count(bytes, 0, self.cubic.window());
        self.until_calm_bytes = self.until_calm_bytes.saturating_sub(bytes);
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
        self.count_acknowledged(bytes);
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
            self.until_calm_bytes = CALM_WINDOW_BYTES;
        }
    }

    fn on_mtu_update(&mut self, datagram_bytes: u16) {
        self.losses.datagram_bytes = datagram_bytes.into();
        self.cubic.on_mtu_update(datagram_bytes);
    }

    fn window(&self) -> u64 {
        let is_calm = self.is_long && self.until_calm_bytes == 0 && self.losses.are_rare(0);
        self.cubic.window().max(if is_calm { CALM_WINDOW_BYTES } else { 0 })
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

    #[test]
    fn a_collapsed_window_returns_once_a_long_path_is_calm() {
        let (began, bytes) = (Instant::now(), u64::from(DATAGRAM));
        let cubic = Arc::new(CubicConfig::default()).build(began, DATAGRAM);
        let mut controller = TolerantCubic { is_long: true, ..TolerantCubic::new(cubic, DATAGRAM) };
        for (second, persists, lost) in [(1, true, 1), (2, false, 40), (3, false, 0)] {
            let now = began + Duration::from_secs(second);
            controller.on_congestion_event(now, now, persists, lost * bytes);
            controller.count_acknowledged(10 * bytes);
            assert!(controller.window() < 10 * bytes, "after second {second}");
            (0..4 * COUNTED_DATAGRAMS).for_each(|_| controller.count_acknowledged(bytes));
            assert_eq!(controller.window(), CALM_WINDOW_BYTES);
        }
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
