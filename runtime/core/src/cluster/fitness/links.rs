//! Links: which pairs of nodes are badly connected, and what follows for a group.
//!
//! A link is *broken* if its heartbeats do not pass although both nodes run. It is *slow* if they pass, and its
//! [probes](super::probes) do not.
//!
//! Promise: a slow link moves a leader only if that has no quorum without it, and another voter has.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{CONNECT_TIMEOUTS, Conditions, Peer};
use crate::cluster::leadership::Leadership;
use crate::ids::NodeId;
use crate::mutation::Mutation;
use crate::ports::Lane;
use crate::time::Moment;

/// The lanes that heartbeats do not take.
pub const PROBED_LANES: [Lane; 2] = [Lane::Append, Lane::Request];
/// Probes of one lane in an election timeout.
const PROBES_PER_TIMEOUT: u32 = 5;
/// Election timeouts for which a slow link is remembered. It seems sound once its load has moved away.
const REMEMBERED_TIMEOUTS: u32 = 30;

/// Two nodes, ascending.
type Link = (NodeId, NodeId);

/// What the conditions of all nodes have said over time.
#[derive(Debug, Default)]
pub(super) struct LinkHistory {
    /// Since when each is broken or slow.
    faulty_since: BTreeMap<Link, Moment>,
    /// When each was slow last.
    slow_at: BTreeMap<Link, Moment>,
    /// The number of this node's last probe.
    probe: u64,
}

fn link(one: NodeId, other: NodeId) -> Link {
    (one.min(other), one.max(other))
}

impl Conditions {
    /// The time between two calls of [`Self::next_probe`] for one lane.
    pub fn probe_interval(&self) -> Duration {
        self.election_timeout / PROBES_PER_TIMEOUT
    }

    /// Whether those calls must go on, even if no lane to `peer` is used.
    pub fn is_probing(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|it| !it.probes.values().all(|lane| lane.is_settled()))
    }

    /// The number of a probe that is to be sent to `peer` now. `is_used` says whether the lane has had frames since the last call.
    pub fn next_probe(&mut self, peer: NodeId, lane: Lane, is_used: bool) -> Option<u64> {
        // Its other links tell whether this node is the cause.
        let is_used = is_used || self.has_faulty_link();
        let peer = self.peers.get_mut(&peer).filter(|peer| peer.condition().is_some())?;
        let (probes, number) = (peer.probes.entry(lane).or_default(), self.links.probe + 1);
        probes.begin(number, is_used, self.now, self.election_timeout).then(|| {
            self.links.probe = number;
            number
        })
    }

    /// A heartbeat of `peer` names the probes that have arrived there.
    pub fn on_probes_arrived(&mut self, peer: NodeId, numbers: &[u64]) {
        let lanes = self.peers.get_mut(&peer).into_iter().flat_map(|it| it.probes.values_mut());
        lanes.for_each(|lane| lane.on_arrived(numbers));
    }

    /// The last part of [`Self::review`].
    pub(super) fn review_links(&mut self) {
        let (now, timeout) = (self.now, self.election_timeout);
        self.own.slow.clear();
        for (node, peer) in &mut self.peers {
            if peer.condition().is_none() || Mutation::SlowLinksIgnored.is_on() {
                peer.probes.clear();
            }
            for (lane, probes) in &mut peer.probes {
                probes.review(peer.echoed.unwrap_or_default(), timeout);
                self.own.slow.extend(probes.is_slow().then_some((*node, *lane)));
            }
        }
        let (mut slow, mut broken) = (BTreeSet::new(), BTreeSet::new());
        for &node in self.peers.keys().chain([&self.node]) {
            let Some(said) = self.of(node) else { continue };
            slow.extend(said.slow.iter().map(|(peer, _)| link(node, *peer)));
            let missing = said.missing.iter().filter(|peer| self.is_broken(node, **peer));
            broken.extend(missing.map(|peer| link(node, *peer)));
        }
        let LinkHistory { faulty_since, slow_at, .. } = &mut self.links;
        let since = |link: &Link| (*link, faulty_since.get(link).copied().unwrap_or(now));
        *faulty_since = slow.union(&broken).map(since).collect();
        slow_at.retain(|_, at| now.since(*at) < REMEMBERED_TIMEOUTS * timeout);
        slow_at.extend(slow.into_iter().map(|link| (link, now)));
    }

    /// The pairs of running nodes whose links have been broken or slow for an election timeout.
    pub fn faulty_links(&self) -> impl Iterator<Item = Link> {
        let all = self.links.faulty_since.iter();
        all.filter(|(_, since)| self.has_lasted(Some(**since))).map(|(link, _)| *link)
    }

    /// Whether this node is an end of a broken or slow link.
    pub fn has_faulty_link(&self) -> bool {
        self.links.faulty_since.keys().any(|(one, other)| [one, other].contains(&&self.node))
    }

    /// Whether any node says that it misses another.
    pub fn has_missing_links(&self) -> bool {
        let mut all = self.peers.values().filter_map(Peer::condition).chain([&self.own]);
        all.any(|it| !it.missing.is_empty())
    }

    /// Whether two nodes run, and one says that it misses the other.
    pub(super) fn is_broken(&self, one: NodeId, other: NodeId) -> bool {
        let runs = |node| {
            self.of(node).is_some()
                || self.peers.get(&node).is_some_and(|it| it.broken_since.is_some())
        };
        let misses =
            |from, to| runs(to) && self.of(from).is_some_and(|it| it.missing.contains(&to));
        misses(one, other) || misses(other, one)
    }

    /// Whether this node has not reached one of `nodes` for an election timeout, although others do.
    pub(super) fn has_broken_link_to(&self, nodes: &[NodeId]) -> bool {
        let mut peers = nodes.iter().filter_map(|node| self.peers.get(node));
        peers.any(|peer| self.has_lasted(peer.broken_since))
    }

    /// Whether a lane between two nodes is slow now, in either direction.
    pub(super) fn is_slow(&self, one: NodeId, other: NodeId) -> bool {
        self.links.slow_at.get(&link(one, other)) == Some(&self.now)
    }

    /// Whether `node` reaches a majority of the `voters` by links that have not been slow of late.
    pub(super) fn has_fast_quorum(&self, node: NodeId, voters: &[NodeId]) -> bool {
        self.has_quorum(node, voters, |voter| self.was_slow(node, voter))
    }

    fn was_slow(&self, one: NodeId, other: NodeId) -> bool {
        self.links.slow_at.contains_key(&link(one, other))
    }

    fn has_quorum(
        &self,
        node: NodeId,
        voters: &[NodeId],
        is_left_out: impl Fn(NodeId) -> bool,
    ) -> bool {
        let is_missing = |voter| self.of(node).is_some_and(|it| it.missing.contains(voter));
        2 * voters.iter().filter(|it| !is_missing(*it) && !is_left_out(**it)).count() > voters.len()
    }

    /// Whether this node should end its leadership of a group of `kind`: its quorum needs a slow link, and another voter's does
    /// not. A transfer would wait for the entries that are stuck there.
    pub fn should_step_down(&self, led: &Leadership, kind: &str) -> bool {
        // Under equal load the other links turn slow meanwhile.
        let stays_slow = |voter| {
            self.is_slow(self.node, voter)
                && self.has_lasted(self.links.faulty_since.get(&link(self.node, voter)).copied())
        };
        let voters = Vec::from_iter(led.voters());
        // This node has the longest log, so it votes for nobody.
        let helps =
            |voter| voter != self.node && self.could_lead(voter, "") && !led.is_unreachable(voter);
        let does_better = |node| {
            helps(node)
                && self.could_lead(node, kind)
                && self.has_quorum(node, &voters, |it| !helps(it) || self.was_slow(node, it))
        };
        led.voters().any(stays_slow)
            && !self.has_quorum(self.node, &voters, stays_slow)
            && led.voters().any(does_better)
    }

    /// Whether a `lane` between this node and a group's `leader` is slow, while the group goes on without it.
    pub fn is_left_behind(&self, leader: NodeId, voters: &[NodeId], lane: Lane) -> bool {
        let says = |from, to| self.of(from).is_some_and(|it| it.slow.contains(&(to, lane)));
        (says(self.node, leader) || says(leader, self.node))
            && self.has_quorum(leader, voters, |voter| self.is_slow(leader, voter))
    }

    /// Whether a group could go on out of this node's reach. Either its calls to the `leader` are stuck, or it reaches no leader,
    /// and lacks a majority of the `voters` or one that others reach.
    pub fn is_cut_off_from(&self, leader: Option<NodeId>, voters: &[NodeId]) -> bool {
        let is_starting = self.now.since_start() < CONNECT_TIMEOUTS * self.election_timeout;
        let is_lost = |node: &NodeId| {
            let peer = self.peers.get(node);
            peer.is_some_and(|peer| !peer.is_heard && (peer.echoed.is_some() || !is_starting))
        };
        match leader.filter(|leader| !is_lost(leader)) {
            Some(leader) => self.is_left_behind(leader, voters, Lane::Request),
            None => {
                let lost = voters.iter().filter(|node| is_lost(node)).count();
                let others = voters.iter().filter(|node| **node != self.node).count();
                2 * lost > voters.len()
                    || 2 * others > voters.len() && self.has_broken_link_to(voters)
            }
        }
    }
}
