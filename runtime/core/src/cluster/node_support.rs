//! Node support: which nodes a node counts on, and which count on it.
//!
//! ```text
//! A ─node heartbeat, each interval→ B: renews the support that B gives A     meanwhile A's leaders count on B
//! B ─heartbeat→ A: says in which epoch B supports A, and which heartbeat of A's renewed it
//! ```
//!
//! One exchange between two nodes covers all groups that they share: a group in which nothing happens needs no
//! messages of its own for as long as its nodes are live. Once support has ended, its followers elect another leader.
//!
//! Promise: what a node counts on ends before the other one takes it back, if clocks run within 10 % of true time:
//! it counts from when it *sent* the heartbeat that renewed, the other one from when that arrived, and for longer. An epoch is
//! one unbroken support: once it has ended it is never renewed.
//! Nothing is written to disk: the data directory's count of starts orders the incarnations.
//! Not here: clocks, connections, and what groups make of it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::ids::NodeId;
use crate::time::Moment;

/// Which start of a node's data directory. A later one is greater.
pub type NodeIncarnation = u64;

/// One unbroken support: the incarnation of the node that gives it, and its number there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch {
    /// Of the node that gives support.
    pub life: NodeIncarnation,
    /// Counts the node's epochs for one peer.
    pub number: u64,
}

/// What one node tells another each heartbeat interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeHeartbeat {
    /// The number of the sender's data directory. Another one has incarnations of its own.
    pub data: u64,
    /// The sender's incarnation.
    pub life: NodeIncarnation,
    /// When it was made, on the sender's clock.
    pub sent: Moment,
    /// Incarnation and time of the last heartbeat that it had from the receiver.
    pub heard: Option<(NodeIncarnation, Moment)>,
    /// The epoch in which it supports the receiver, and the receiver's heartbeat that renewed it last.
    pub support: Option<(Epoch, Moment)>,
    /// Whether it wants support: it can lead.
    pub asks: bool,
    /// How long its support lasts, and its replicas are sticky: its election timeout. Zero: it does not say.
    pub patience: Duration,
    /// Whether its disk has been stalled for half of that time. If all disks stop at once, each node so learns of the others'
    /// before it acts on its own.
    pub is_stalled: bool,
}

/// The nodes that are live, each with the epoch of the support.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LiveNodes {
    /// Those that this node supports: it follows their leaders.
    pub supported: BTreeMap<NodeId, Epoch>,
    /// Those that support this node: they follow its leaders.
    pub supporting: BTreeMap<NodeId, Epoch>,
    /// Those that this node has supported, and does no longer. A node of a version without node heartbeats is never away.
    pub away: BTreeSet<NodeId>,
    /// This node has just started, and a peer may not know yet: it may count on what the earlier incarnation promised.
    pub is_new: bool,
    /// How many starts of peers this node has noticed, the first heartbeat of each included.
    pub restarts: u64,
    /// Once this node's disk has been stalled for an election timeout: the peers that report no such trouble. Else empty.
    pub fitter: BTreeSet<NodeId>,
}

/// What is known of one other node.
#[derive(Debug, Clone, Copy, Default)]
struct Peer {
    /// The number of its data directory.
    data: u64,
    /// Incarnation and time of its last heartbeat; others are late.
    last: Option<(NodeIncarnation, Moment)>,
    /// The number of the present, or the next, epoch of support for it.
    number: u64,
    /// Until when it is supported, and the heartbeat that renewed that.
    given: Option<(Moment, Moment)>,
    /// The epoch in which it supports this node, and until when that counts here.
    taken: Option<(Epoch, Moment)>,
    /// Whether it has heard this node in its present incarnation.
    knows_incarnation: bool,
    /// Whether its support was prolonged since its last heartbeat.
    is_spared: bool,
    /// What its last heartbeat said of its disk.
    is_stalled: bool,
}

/// The supports that one node gives and takes.
#[derive(Debug)]
pub struct NodeSupport {
    data: u64,
    incarnation: NodeIncarnation,
    /// How long support lasts without a heartbeat: the election timeout.
    timeout: Duration,
    /// How long this node's disk has been stalled.
    stall: Duration,
    peers: BTreeMap<NodeId, Peer>,
    /// Until when a peer may count on an earlier incarnation of this node.
    new_until: Moment,
    restarts: u64,
    /// When this node last checked which nodes are live, or heard a heartbeat.
    awake: Moment,
}

impl NodeSupport {
    /// Of a node with the data directory `data`, in its present incarnation.
    pub fn new(data: u64, incarnation: NodeIncarnation, timeout: Duration, now: Moment) -> Self {
        let new_until = if incarnation > 1 { now.after(timeout) } else { now };
        let (stall, peers) = Default::default();
        Self { data, incarnation, timeout, stall, peers, new_until, restarts: 0, awake: now }
    }

    /// Sets how long this node's disk has been stalled with something to write.
    pub fn set_stall(&mut self, stall: Duration) {
        self.stall = stall;
    }

    /// The nodes to exchange heartbeats with. Others are forgotten.
    pub fn set_peers(&mut self, peers: impl IntoIterator<Item = NodeId>) {
        let mut before = std::mem::take(&mut self.peers);
        self.peers = peers
            .into_iter()
            .map(|peer| (peer, before.remove(&peer).unwrap_or_default()))
            .collect();
    }

    /// The next heartbeat for `peer`.
    pub fn heartbeat(&mut self, peer: NodeId, now: Moment, asks: bool) -> NodeHeartbeat {
        let (life, epoch) = (self.incarnation, self.supports(peer, now));
        let known = self.peers.get(&peer).copied().unwrap_or_default();
        let support = epoch.zip(known.given.map(|(_, by)| by));
        let (data, heard, patience) = (self.data, known.last, self.timeout);
        let is_stalled = self.stall >= patience / 2;
        NodeHeartbeat { data, life, sent: now, heard, support, asks, patience, is_stalled }
    }

    /// When this incarnation sent the heartbeat that a peer's echoes, if that echoes one.
    pub fn echoed(&self, heartbeat: &NodeHeartbeat) -> Option<Moment> {
        let heard = heartbeat.heard.filter(|(incarnation, _)| *incarnation == self.incarnation);
        heard.map(|(_, sent)| sent)
    }

    /// A heartbeat of `peer` has arrived.
    pub fn on_heartbeat(&mut self, peer: NodeId, heartbeat: &NodeHeartbeat, now: Moment) {
        self.wake(now);
        let (echoed, timeout) = (self.echoed(heartbeat), self.timeout);
        let Some(known) = self.peers.get_mut(&peer) else { return };
        if known.last.is_none_or(|(incarnation, _)| {
            known.data != heartbeat.data || incarnation < heartbeat.life
        }) {
            self.restarts += 1;
        }
        if known.data != heartbeat.data {
            known.end();
            *known = Peer { data: heartbeat.data, number: known.number, ..Peer::default() };
        }
        if known.last.is_some_and(|last| (heartbeat.life, heartbeat.sent) <= last) {
            return; // Connections overlap: nothing is revived by what is late.
        }
        known.expire(now);
        if known.last.is_some_and(|(incarnation, _)| incarnation < heartbeat.life) {
            known.end();
            known.taken = None;
        }
        known.last = Some((heartbeat.life, heartbeat.sent));
        known.is_stalled = heartbeat.is_stalled;
        known.knows_incarnation |= echoed.is_some();
        // A node that can send but not receive cannot lead.
        if heartbeat.asks && echoed.is_some_and(|sent| now.since(sent) < timeout * 3 / 4) {
            known.given = Some((now.after(timeout), heartbeat.sent));
            known.is_spared = false;
        }
        // An earlier incarnation of this node had another clock. Election timeouts are changed node by node: support that ends
        // earlier than this one expects is not counted on.
        let counts = echoed.is_some() && heartbeat.patience >= timeout;
        let support = heartbeat.support.filter(|_| counts);
        known.taken = match (support, known.taken) {
            (Some((epoch, _)), Some((before, _))) if epoch < before => known.taken,
            (Some((epoch, by)), _) => Some((epoch, by.after(timeout * 4 / 5))),
            (None, _) => None,
        };
    }

    /// The epoch in which this node supports `peer`; `None` if it does not, or no longer.
    pub fn supports(&mut self, peer: NodeId, now: Moment) -> Option<Epoch> {
        let life = self.incarnation;
        let known = self.peers.get_mut(&peer)?;
        known.expire(now);
        known.given.map(|_| Epoch { life, number: known.number })
    }

    /// The epoch in which `peer` supports this node, while that can be counted on.
    pub fn is_supported_by(&self, peer: NodeId, now: Moment) -> Option<Epoch> {
        let (epoch, until) = self.peers.get(&peer)?.taken?;
        (now < until).then_some(epoch)
    }

    /// After a pause of this process, the heartbeats that came meanwhile are heard before support ends, but only once: a
    /// process that pauses again and again would support others for ever.
    fn wake(&mut self, now: Moment) {
        let grace = self.timeout / 5;
        if now.since(self.awake) > grace {
            for peer in self.peers.values_mut().filter(|peer| !peer.is_spared) {
                if let Some((until, _)) = &mut peer.given {
                    *until = (*until).max(now.after(grace));
                    peer.is_spared = true;
                }
            }
        }
        self.awake = now;
    }

    /// The nodes that are live now.
    pub fn live_nodes(&mut self, now: Moment) -> LiveNodes {
        self.wake(now);
        let peers: Vec<_> = self.peers.keys().copied().collect();
        let supported = peers.iter().filter_map(|peer| Some((*peer, self.supports(*peer, now)?)));
        let supported = supported.collect();
        if self.peers.values().all(|peer| peer.knows_incarnation) {
            self.new_until = self.new_until.min(now);
        }
        let supporting =
            peers.iter().filter_map(|peer| Some((*peer, self.is_supported_by(*peer, now)?)));
        let (supporting, is_new) = (supporting.collect(), now < self.new_until);
        let is_fitter = |peer: &NodeId| self.stall >= self.timeout && !self.peers[peer].is_stalled;
        let fitter = peers.into_iter().filter(is_fitter).collect();
        let ended = self.peers.iter().filter(|(_, peer)| peer.given.is_none() && peer.number > 0);
        let away = ended.map(|(id, _)| *id).collect();
        LiveNodes { supported, supporting, away, is_new, restarts: self.restarts, fitter }
    }
}

impl Peer {
    fn expire(&mut self, now: Moment) {
        if self.given.is_some_and(|(until, _)| now >= until) {
            self.end();
        }
    }

    /// Writes down that support has ended, so that it is never renewed.
    fn end(&mut self) {
        if self.given.take().is_some() {
            self.number += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const A: NodeId = NodeId::new(1);
    const B: NodeId = NodeId::new(2);
    const TIMEOUT: Duration = Duration::from_millis(1_000);

    fn at(ms: u64) -> Moment {
        Moment::new(Duration::from_millis(ms))
    }

    fn node(peer: NodeId, incarnation: NodeIncarnation) -> NodeSupport {
        node_with(1, peer, incarnation)
    }

    fn node_with(data: u64, peer: NodeId, incarnation: NodeIncarnation) -> NodeSupport {
        let mut support = NodeSupport::new(data, incarnation, TIMEOUT, at(0));
        support.set_peers([peer]);
        support
    }

    /// Two nodes that exchange two heartbeats each, from `ms` on.
    fn exchange(a: &mut NodeSupport, b: &mut NodeSupport, ms: u64) {
        for ms in [ms, ms + 2] {
            let heartbeat = a.heartbeat(B, at(ms), true);
            b.on_heartbeat(A, &heartbeat, at(ms));
            let heartbeat = b.heartbeat(A, at(ms + 1), true);
            a.on_heartbeat(B, &heartbeat, at(ms + 1));
        }
    }

    #[test]
    fn support_begins_with_a_round_trip_and_lasts_while_heartbeats_come() {
        let (mut a, mut b) = (node(B, 1), node(A, 1));
        let heartbeat = a.heartbeat(B, at(0), true);
        b.on_heartbeat(A, &heartbeat, at(0));
        assert_eq!(b.supports(A, at(0)), None, "A may hear nobody");
        for ms in (100..2_000).step_by(100) {
            exchange(&mut a, &mut b, ms);
            let epoch = b.supports(A, at(ms + 3)).expect("A hears B");
            assert_eq!(epoch, Epoch { life: 1, number: 0 });
            assert_eq!(a.is_supported_by(B, at(ms + 3)), Some(epoch));
        }
    }

    #[test]
    fn who_is_silent_loses_support_after_it_has_stopped_counting_on_it() {
        let (mut a, mut b) = (node(B, 1), node(A, 1));
        exchange(&mut a, &mut b, 100);
        exchange(&mut a, &mut b, 200);
        let counts = (200..2_000).find(|ms| a.is_supported_by(B, at(*ms)).is_none());
        let given = (200..2_000).find(|ms| b.supports(A, at(*ms)).is_none());
        assert!(counts < given, "{counts:?} {given:?}");
        exchange(&mut a, &mut b, 2_000);
        exchange(&mut a, &mut b, 2_100);
        assert_eq!(b.supports(A, at(2_100)), Some(Epoch { life: 1, number: 1 }));
    }

    /// Goal: while the election timeout is changed node by node, nobody counts on support that ends too early.
    #[test]
    fn who_gives_support_for_less_time_is_not_counted_on() {
        let mut hasty = NodeSupport::new(1, 1, TIMEOUT / 3, at(0));
        hasty.set_peers([A]);
        let mut patient = node(B, 1);
        exchange(&mut patient, &mut hasty, 100);
        assert!(hasty.supports(A, at(103)).is_some());
        assert_eq!(patient.is_supported_by(B, at(103)), None);
        assert!(hasty.is_supported_by(A, at(103)).is_some());
    }

    /// Goal: a node that was paused does not elect leaders for those that it has not heard meanwhile.
    #[test]
    fn a_pause_of_this_node_is_no_silence_of_others() {
        let (mut a, mut b) = (node(B, 1), node(A, 1));
        exchange(&mut a, &mut b, 100);
        let epoch = b.supports(A, at(103));
        assert_eq!(b.live_nodes(at(9_000)).supported.get(&A).copied(), epoch);
        exchange(&mut a, &mut b, 9_100);
        assert_eq!(b.supports(A, at(9_103)), epoch);
        assert!(b.live_nodes(at(12_000)).supported.contains_key(&A));
        assert!(b.live_nodes(at(15_000)).supported.is_empty(), "nothing came between two pauses");
    }

    #[test]
    fn a_peer_is_fitter_while_only_this_disk_stalls() {
        let (none, half) = (Duration::ZERO, TIMEOUT / 2);
        for (own, other, is_fitter) in
            [(TIMEOUT, none, true), (half, none, false), (TIMEOUT, half, false)]
        {
            let (mut a, mut b) = (node(B, 1), node(A, 1));
            a.set_stall(own);
            b.set_stall(other);
            exchange(&mut a, &mut b, 100);
            assert_eq!(a.live_nodes(at(110)).fitter.contains(&B), is_fitter, "{own:?} {other:?}");
            assert!(b.supports(A, at(110)).is_some(), "a stalled disk costs no support");
        }
    }

    #[test]
    fn a_later_incarnation_ends_what_the_earlier_one_had() {
        let (mut a, mut b) = (node(B, 1), node(A, 1));
        exchange(&mut a, &mut b, 100);
        exchange(&mut a, &mut b, 200);
        let late = a.heartbeat(B, at(201), true);
        let mut again = node(B, 2);
        let heartbeat = again.heartbeat(B, at(10), true);
        b.on_heartbeat(A, &heartbeat, at(210));
        assert_eq!(b.supports(A, at(210)), None);
        b.on_heartbeat(A, &late, at(211));
        assert_eq!(b.supports(A, at(211)), None, "a late heartbeat revives nothing");
    }

    #[test]
    fn a_node_that_starts_anew_is_new_until_its_peers_know_or_it_has_waited() {
        let mut again = node(B, 2);
        let is_new = |node: &mut NodeSupport, ms| node.live_nodes(at(ms)).is_new;
        assert!(is_new(&mut again, 0) && is_new(&mut again, 999) && !is_new(&mut again, 1_000));
        let (mut again, mut b) = (node(B, 2), node(A, 1));
        b.on_heartbeat(A, &node(B, 1).heartbeat(B, at(0), true), at(0));
        assert_eq!(b.live_nodes(at(1)).restarts, 1);
        exchange(&mut again, &mut b, 100);
        assert!(!is_new(&mut again, 110));
        assert_eq!(b.live_nodes(at(110)).restarts, 2);
        assert!(!is_new(&mut node(B, 1), 0), "there was no earlier incarnation");
    }

    #[test]
    fn who_is_live_supports_or_is_supported() {
        let (mut a, mut b) = (node(B, 1), node(A, 7));
        exchange(&mut a, &mut b, 100);
        let epoch = |life| Epoch { life, number: 0 };
        let nodes = |node, epoch| BTreeMap::from([(node, epoch)]);
        let live = a.live_nodes(at(110));
        assert_eq!((live.supported, live.supporting), (nodes(B, epoch(1)), nodes(B, epoch(7))));
        assert_eq!(
            a.live_nodes(at(950)).supporting,
            BTreeMap::new(),
            "B may soon take its support back"
        );
        let mut replaced = node_with(2, B, 1);
        b.on_heartbeat(A, &replaced.heartbeat(B, at(110), true), at(110));
        let live = b.live_nodes(at(110));
        assert_eq!((live.supported, live.supporting), Default::default());
        exchange(&mut replaced, &mut b, 120);
        let again = b.live_nodes(at(130)).supported;
        assert_eq!(again, nodes(A, Epoch { life: 7, number: 1 }), "no epoch comes twice");
    }

    proptest! {
        /// Goal: what is counted on is given. Method: clocks that run 10 % wrong, heartbeats that are lost, late or in another
        /// order, nodes that start anew; at every step both sides are compared.
        #[test]
        fn what_is_counted_on_is_given(
            steps in proptest::collection::vec((0u64..300, 0u8..8, 0u64..400), 1..200),
            fast in any::<bool>(),
        ) {
            // The clock of the node that counts, in tenths of the true one.
            let on_a = |ms: u64| at(ms * if fast { 11 } else { 9 } / 10);
            let (mut a, mut b, mut incarnations) = (node(B, 1), node(A, 1), (1, 1));
            let (mut now, mut began, mut under_way) = (0, (0, 0), Vec::new());
            for (wait, what, delay) in steps {
                now += wait;
                match what {
                    0 => {
                        incarnations.0 += 1;
                        began.0 = now;
                        a = node(B, incarnations.0);
                    }
                    1 => {
                        incarnations.1 += 1;
                        began.1 = now;
                        b = node(A, incarnations.1);
                    }
                    2..=4 => under_way.push((now + delay, true, a.heartbeat(B, on_a(now - began.0), true))),
                    _ => under_way.push((now + delay, false, b.heartbeat(A, at(now - began.1), true))),
                }
                under_way.retain(|(due, to_b, heartbeat)| {
                    if *due > now {
                        return true;
                    }
                    match to_b {
                        true => b.on_heartbeat(A, heartbeat, at(now - began.1)),
                        false => a.on_heartbeat(B, heartbeat, on_a(now - began.0)),
                    }
                    false
                });
                let counted = a.is_supported_by(B, on_a(now - began.0));
                // An earlier incarnation's promise is kept by not voting.
                if let Some(epoch) = counted.filter(|epoch| epoch.life == incarnations.1) {
                    prop_assert_eq!(b.supports(A, at(now - began.1)), Some(epoch));
                }
            }
        }
    }
}
