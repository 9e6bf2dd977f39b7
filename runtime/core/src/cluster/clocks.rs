//! Clocks: which wall time a node stamps, when its own clock may be wrong.
//!
//! ```text
//! own wall clock, each peer's by its heartbeats ─→ most agree with the own one ─→ the own one
//!                                                ├ most agree with a peer's ───→ that one
//!                                                └ no majority ────────────────→ the time so far goes on
//! ```
//!
//! Every clock is kept as its offset from this node's monotonic one, so a step of the own clock shows at once.
//!
//! Promise: a step that most nodes do not take is never stamped. A node that hears no peer takes it after [`STEP_WAIT`].

use std::collections::BTreeMap;
use std::time::Duration;

use crate::ids::NodeId;
use crate::mutation::Mutation;
use crate::time::Moment;

/// Clocks that differ by less agree.
pub const TOLERANCE_MS: i64 = 5_000;
/// How long a step must last that no other node can confirm. It may be the correction of a wrong clock.
pub const STEP_WAIT: Duration = Duration::from_secs(600);
/// How long a peer's clock counts after its last heartbeat.
const SAMPLE_AGE_MAX: Duration = Duration::from_secs(10);

/// What one node knows of the clocks.
#[derive(Debug, Default)]
pub struct Clocks {
    samples: BTreeMap<NodeId, Sample>,
    /// The offset of the time that is stamped; `None` before the first review.
    trusted: Option<i64>,
    /// Since when the own clock differs from that, and nobody can tell which is right.
    stepped_since: Option<Moment>,
    error_ms: Option<i64>,
    /// Whether most clocks have ever agreed. Until then `trusted` is only the clock with which this node has started.
    has_had_majority: bool,
}

#[derive(Debug, Clone, Copy)]
struct Sample {
    /// The peer's offset, if its heartbeat took no time.
    offset: i64,
    /// It took at most this long.
    delay_ms: i64,
    at: Moment,
}

impl Sample {
    fn agrees_with(self, offset: i64) -> bool {
        let latest = self.offset.saturating_add(self.delay_ms);
        (self.offset.saturating_sub(TOLERANCE_MS)..=latest.saturating_add(TOLERANCE_MS))
            .contains(&offset)
    }
}

/// A wall time less the monotonic time, in milliseconds.
fn offset(wall_ms: u64, now: Moment) -> i64 {
    i64::try_from(wall_ms).unwrap_or(i64::MAX) - now.since_start().as_millis() as i64
}

/// The time to stamp at `now`, where `trusted` is what [`Clocks::review`] has returned last.
pub fn stamp_ms(trusted: i64, wall_ms: u64, now: Moment) -> u64 {
    let is_right = offset(wall_ms, now).abs_diff(trusted) <= TOLERANCE_MS as u64;
    match is_right || Mutation::OwnClockStamped.is_on() {
        true => wall_ms,
        false => (now.since_start().as_millis() as u64).saturating_add_signed(trusted),
    }
}

impl Clocks {
    /// A heartbeat with a peer's wall time has arrived. It was sent after `sent_after`.
    pub fn on_heartbeat(&mut self, peer: NodeId, wall_ms: u64, sent_after: Moment, now: Moment) {
        let delay_ms = now.since(sent_after).as_millis() as i64;
        self.samples.insert(peer, Sample { offset: offset(wall_ms, now), delay_ms, at: now });
    }

    /// Compares the clocks, and returns the offset for [`stamp_ms`]. Call it each heartbeat interval.
    pub fn review(&mut self, wall_ms: u64, now: Moment) -> i64 {
        self.samples.retain(|_, sample| now.since(sample.at) < SAMPLE_AGE_MAX);
        let own = offset(wall_ms, now);
        let before = self.trusted.unwrap_or(own);
        let peers = self.samples.len();
        let agreeing = |offset: i64| {
            // A heartbeat that may be late agrees with every step forward, and so confirms none.
            let is_step = offset.abs_diff(before) > TOLERANCE_MS as u64;
            let counted =
                self.samples.values().filter(|it| !is_step || it.delay_ms <= TOLERANCE_MS);
            counted.filter(|it| it.agrees_with(offset)).count()
        };
        let is_most = |clocks: usize| 2 * clocks > peers + 1;
        let is_confirmed = peers > 0 && is_most(agreeing(own) + 1);
        let of_peers =
            || self.samples.values().map(|it| it.offset).find(|it| is_most(agreeing(*it)));
        let of_most = if is_confirmed { Some(own) } else { of_peers() };
        self.has_had_majority |= of_most.is_some();
        let has_stepped = own.abs_diff(before) > TOLERANCE_MS as u64;
        let is_undecided = of_most.is_none() && has_stepped && agreeing(before) == 0;
        self.stepped_since = is_undecided.then(|| self.stepped_since.unwrap_or(now));
        let has_waited = self.stepped_since.is_some_and(|since| now.since(since) >= STEP_WAIT);
        let trusted = of_most.unwrap_or(if has_stepped && !has_waited { before } else { own });
        // Without a majority it is not known who is wrong, so each says how far it is from the others.
        let other = self.samples.values().find(|it| !is_confirmed && !it.agrees_with(own));
        let compared = Some(trusted).filter(|it| *it != own).or(other.map(|it| it.offset));
        self.error_ms = compared.map(|it| own.saturating_sub(it));
        *self.trusted.insert(trusted)
    }

    /// The earliest offset that may be the true one, where `trusted` is what the last review has returned. What expires by it
    /// expires late at worst.
    pub fn earliest(&self, trusted: i64) -> i64 {
        let rivals =
            self.samples.values().filter(|it| !self.has_had_majority && !it.agrees_with(trusted));
        rivals.map(|it| it.offset).fold(trusted, i64::min)
    }

    /// How far the own clock is ahead, if it is wrong or unconfirmed.
    pub fn error_ms(&self) -> Option<i64> {
        self.error_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_MS: u64 = 1_800_000_000_000;
    const DAY: i64 = 86_400_000;

    /// Reviews at second `at`, with these errors of the own clock and of the peers'. Returns the stamp's error, and the reported one.
    fn review(clocks: &mut Clocks, at: u64, own: i64, peers: &[i64]) -> (i64, Option<i64>) {
        let (now, true_ms) = (Moment::new(Duration::from_secs(at)), START_MS + 1_000 * at);
        for (peer, error) in (2..).zip(peers) {
            clocks.on_heartbeat(NodeId::new(peer), true_ms.saturating_add_signed(*error), now, now);
        }
        let wall_ms = true_ms.saturating_add_signed(own);
        let stamp = stamp_ms(clocks.review(wall_ms, now), wall_ms, now);
        (stamp as i64 - true_ms as i64, clocks.error_ms())
    }

    #[test]
    fn the_time_of_most_nodes_is_stamped_from_the_start() {
        let first = |own, peers: &[i64]| review(&mut Clocks::default(), 1, own, peers);
        assert_eq!(first(DAY, &[0, 40]), (0, Some(DAY)));
        assert_eq!(first(-DAY, &[0, 0, 0, DAY]), (0, Some(-DAY)));
        assert_eq!(first(40, &[0, DAY]), (40, None));
        assert_eq!(first(0, &[DAY]), (0, Some(-DAY)), "one of the two is wrong");
    }

    #[test]
    fn the_earlier_of_two_clocks_counts_until_most_have_agreed() {
        let earliest = |clocks: &mut Clocks, own, peers: &[i64]| {
            review(clocks, 1, own, peers);
            clocks.earliest(clocks.trusted.expect("it was reviewed")) - START_MS as i64
        };
        assert_eq!(earliest(&mut Clocks::default(), DAY, &[0]), 0);
        assert_eq!(earliest(&mut Clocks::default(), 0, &[DAY]), 0);
        let mut clocks = Clocks::default();
        assert_eq!([0, -DAY].map(|peer| earliest(&mut clocks, 0, &[peer])), [0, 0]);
    }

    #[test]
    fn a_step_is_not_stamped_before_the_next_review() {
        let now = Moment::new(Duration::from_secs(1));
        let trusted = Clocks::default().review(START_MS, Moment::START);
        assert_eq!(stamp_ms(trusted, START_MS + 30 * DAY as u64, now), START_MS + 1_000);
    }

    #[test]
    fn a_step_counts_once_most_have_taken_it() {
        let mut clocks = Clocks::default();
        review(&mut clocks, 1, 0, &[0, 0]);
        assert_eq!(review(&mut clocks, 2, DAY, &[0]), (0, Some(DAY)));
        assert_eq!(review(&mut clocks, 5_000, DAY, &[0]), (0, Some(DAY)), "node 3 is down");
        assert_eq!(review(&mut clocks, 9_000, DAY, &[0]), (0, Some(DAY)));
        assert_eq!(review(&mut clocks, 9_001, DAY, &[0, DAY]), (DAY, None));
    }

    #[test]
    fn a_single_node_takes_a_step_that_lasts() {
        let mut clocks = Clocks::default();
        review(&mut clocks, 1, 0, &[]);
        assert_eq!(review(&mut clocks, 2, DAY, &[]), (0, Some(DAY)));
        assert_eq!(review(&mut clocks, 500, 0, &[]), (0, None));
        assert_eq!(review(&mut clocks, 501, DAY, &[]).0, 0);
        assert_eq!(review(&mut clocks, 1_100, DAY, &[]).0, 0);
        assert_eq!(review(&mut clocks, 1_101, DAY, &[]), (DAY, None));
    }

    #[test]
    fn the_first_heartbeat_of_a_restarted_peer_confirms_no_step() {
        let mut clocks = Clocks::default();
        review(&mut clocks, 1, 0, &[0, 0]);
        let now = Moment::new(Duration::from_secs(90_000));
        clocks.on_heartbeat(NodeId::new(3), START_MS + 90_000_000, Moment::START, now);
        assert_eq!(review(&mut clocks, 90_000, DAY, &[0]), (0, Some(DAY)));
    }

    #[test]
    fn late_heartbeats_are_no_wrong_clock() {
        let (mut clocks, now) = (Clocks::default(), Moment::new(Duration::from_secs(60)));
        for peer in [2, 3].map(NodeId::new) {
            clocks.on_heartbeat(peer, START_MS, Moment::START, now);
        }
        clocks.review(START_MS + 60_000, now);
        assert_eq!(clocks.error_ms(), None);
    }
}
