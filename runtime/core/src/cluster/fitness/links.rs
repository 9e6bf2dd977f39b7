//! Links: which pairs of nodes are badly connected, and what follows for a group.
//!
//! A link is *broken* if its heartbeats do not pass in time although both nodes run. It is *slow* if they still come, and its
//! [probes](super::probes) fail.
//!
//! Promise: a slow link moves a leader only if that has no quorum without it, and another voter has, or can be called by more nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use super::probes::Echo;
use super::{CONNECT_TIMEOUTS, Conditions, NodeCondition, Peer};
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
/// Links that turn slow within this many election timeouts after others did have probably got the load of those.
const LOAD_MOVES_TIMEOUTS: u32 = 10;
/// Election timeouts without a new echo after which a link is broken, and not only overloaded.
const STALLED_TIMEOUTS: u32 = 10;
/// A link that stops calls again within this many election timeouts after it has recovered is unsteady, until it has held for as many.
const STEADY_TIMEOUTS: u32 = 10;
/// Election timeouts without a new echo after which a peer's probes are forgotten. Its followers have campaigned by then.
const SILENT_TIMEOUTS: u32 = 2;

/// Two nodes, ascending.
type Link = (NodeId, NodeId);

/// What the conditions of all nodes have said over time.
#[derive(Debug, Default)]
pub(super) struct LinkHistory {
    /// Since when each is broken or slow.
    faulty_since: BTreeMap<Link, Moment>,
    /// The last time in which each was slow.
    slow_spells: BTreeMap<Link, RangeInclusive<Moment>>,
    /// When each recovered from a fault that had counted, if that was of late.
    recovered_at: BTreeMap<Link, Moment>,
    /// The unsteady ones, each with the last time at which it stopped calls.
    unsteady_at: BTreeMap<Link, Moment>,
    /// The peers whose link to this node has failed again as another of theirs recovered, each with the last sign that this goes on.
    overloaded_at: BTreeMap<NodeId, Moment>,
    /// Whether this node is an end of a link that is faulty, or may turn out to be.
    has_doubts: bool,
    /// The number of this node's last probe.
    probe: u64,
}

fn link(one: NodeId, other: NodeId) -> Link {
    (one.min(other), one.max(other))
}

impl Peer {
    /// Whether its heartbeats have ended or are late. A node of an earlier release says nothing, and is never heard.
    fn is_unheard(&self) -> bool {
        self.said.is_some() && !self.is_heard
    }

    /// It has confirmed the heartbeat that this node sent at `sent`.
    pub(super) fn on_echo(&mut self, sent: Moment, now: Moment, timeout: Duration) {
        let before = self.echo.map(|echo| echo.sent);
        if before >= Some(sent) {
            return;
        }
        let was_down = before.is_some_and(|before| sent.since(before) >= timeout * 3 / 4);
        if was_down && now.since(sent) < timeout / 2 {
            // Heartbeats were lost too, as in a restart. That says nothing about a lane.
            self.probes.values_mut().for_each(|lane| lane.forget_before(sent));
        }
        self.echo = Some(Echo { sent, arrived: now });
    }

    /// Its last echo, if it takes probes and still answers, however late.
    fn recent_echo(&self, now: Moment, timeout: Duration) -> Option<Echo> {
        self.echo
            .filter(|it| self.said.is_some() && now.since(it.arrived) < SILENT_TIMEOUTS * timeout)
    }
}

impl Conditions {
    /// Whether idle links are probed too. They tell whether this node is the cause of a faulty one.
    pub fn probes_all_links(&self) -> bool {
        self.links.has_doubts
    }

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
        let (now, timeout) = (self.now, self.election_timeout);
        let is_used = is_used || self.probes_all_links();
        let peer = self.peers.get_mut(&peer).filter(|it| it.recent_echo(now, timeout).is_some())?;
        let (probes, number) = (peer.probes.entry(lane).or_default(), self.links.probe + 1);
        probes.begin(number, is_used, now, timeout).then(|| {
            self.links.probe = number;
            number
        })
    }

    /// A heartbeat of `peer` names the probes that have arrived there.
    pub fn on_probes_arrived(&mut self, peer: NodeId, numbers: &[u64]) {
        let lanes = self.peers.get_mut(&peer).into_iter().flat_map(|it| it.probes.values_mut());
        lanes.for_each(|lane| lane.on_arrived(numbers, self.now, self.election_timeout));
    }

    /// The last part of [`Self::review`].
    pub(super) fn review_links(&mut self) {
        let (now, timeout) = (self.now, self.election_timeout);
        self.review_probes();
        let counted = Vec::from_iter(self.faulty_links());
        let (mut slow, mut broken) = (BTreeSet::new(), BTreeSet::new());
        for &node in self.peers.keys().chain([&self.node]) {
            let Some(said) = self.of(node) else { continue };
            slow.extend(said.slow.iter().map(|(peer, _)| link(node, *peer)));
            let missing = said.missing.iter().filter(|peer| self.is_broken(node, **peer));
            broken.extend(missing.map(|peer| link(node, *peer)));
        }
        let LinkHistory { faulty_since, slow_spells, .. } = &mut self.links;
        let since = |link: &Link| (*link, faulty_since.get(link).copied().unwrap_or(now));
        *faulty_since = slow.union(&broken).map(since).collect();
        slow_spells.retain(|_, spell| now.since(*spell.end()) < REMEMBERED_TIMEOUTS * timeout);
        slow_spells.extend(slow.into_iter().map(|link| (link, faulty_since[&link]..=now)));
        self.review_recoveries(&counted);
        self.review_overloads();
        let mut others = self.peers.values().filter_map(Peer::condition);
        let is_doubted = others.any(|it| it.doubted.contains(&self.node));
        self.links.has_doubts =
            is_doubted || !self.own.doubted.is_empty() || self.has_faulty_link();
    }

    /// Notes the links that have recovered, and those that have failed again. `counted` were the faulty links before this review.
    fn review_recoveries(&mut self, counted: &[Link]) {
        let (now, timeout) = (self.now, self.election_timeout);
        // Calls pass a link on which only entries are late.
        let stops_calls = |&(one, other): &Link| {
            self.is_broken(one, other) || self.is_lane_slow(one, other, Lane::Request)
        };
        let failing = Vec::from_iter(self.links.faulty_since.keys().copied().filter(stops_calls));
        // A link is no longer faulty either once one end is down or cut off.
        let has_recovered = |&(one, other): &Link| {
            !self.links.faulty_since.contains_key(&(one, other))
                && !self.misses(one, other)
                && !self.misses(other, one)
        };
        let recovered = Vec::from_iter(counted.iter().copied().filter(has_recovered));
        let LinkHistory { recovered_at, unsteady_at, .. } = &mut self.links;
        recovered_at.extend(recovered.into_iter().map(|link| (link, now)));
        recovered_at.retain(|_, at| now.since(*at) < REMEMBERED_TIMEOUTS * timeout);
        unsteady_at.retain(|_, at| now.since(*at) < STEADY_TIMEOUTS * timeout);
        for link in &failing {
            // A node's start breaks its links for a moment.
            let has_failed_again = counted.contains(link)
                && recovered_at
                    .get(link)
                    .is_some_and(|at| now.since(*at) < STEADY_TIMEOUTS * timeout);
            if has_failed_again || unsteady_at.contains_key(link) {
                unsteady_at.insert(*link, now);
            }
        }
    }

    /// Finds the peers whose fault follows their leaders from link to link.
    fn review_overloads(&mut self) {
        let (now, timeout) = (self.now, self.election_timeout);
        let LinkHistory { faulty_since, recovered_at, overloaded_at, .. } = &mut self.links;
        overloaded_at.retain(|_, at| now.since(*at) < REMEMBERED_TIMEOUTS * timeout);
        for (&peer, Peer { echo, .. }) in &self.peers {
            let own = link(self.node, peer);
            let Some(&since) = faulty_since.get(&own) else { continue };
            let has_moved = recovered_at.iter().any(|(other, at)| {
                *other != own
                    && [other.0, other.1].contains(&peer)
                    && at.since(since).max(now.since(*at)) < LOAD_MOVES_TIMEOUTS * timeout
            });
            // Two links also fail in a row by chance, as after a restart. The fault must come back.
            let has_returned = has_moved && recovered_at.contains_key(&own);
            if echo.is_none_or(|it| now.since(it.arrived) >= STALLED_TIMEOUTS * timeout) {
                overloaded_at.remove(&peer);
            } else if has_returned || overloaded_at.contains_key(&peer) {
                overloaded_at.insert(peer, now);
            }
        }
    }

    /// Whether the links of `other` only look better because it does not lead, and this node has a quorum of the `voters`.
    pub(super) fn is_only_less_loaded(&self, other: &NodeCondition, voters: &[NodeId]) -> bool {
        let mut missed_only_here = self.own.missing.difference(&other.missing);
        missed_only_here.all(|node| self.links.overloaded_at.contains_key(node))
            && !self.own.is_cut_off
            && self.has_quorum(self.node, voters, |_| false)
            && !Mutation::IdleLinksTrusted.is_on()
    }

    /// Sets what this node says of its own lanes.
    fn review_probes(&mut self) {
        let (now, timeout) = (self.now, self.election_timeout);
        self.own.slow.clear();
        self.own.doubted.clear();
        for (node, peer) in &mut self.peers {
            let echo = peer.recent_echo(now, timeout);
            let Some(echo) = echo.filter(|_| !Mutation::SlowLinksIgnored.is_on()) else {
                peer.probes.clear();
                continue;
            };
            // Its heartbeats are late themselves.
            let mut is_doubted = !peer.is_heard;
            for (lane, probes) in &mut peer.probes {
                probes.review(echo, timeout);
                self.own.slow.extend(probes.is_slow().then_some((*node, *lane)));
                is_doubted |= probes.is_in_doubt(now, timeout);
            }
            self.own.doubted.extend(is_doubted.then_some(*node));
        }
    }

    /// The pairs of running nodes whose links have been broken or slow for an election timeout.
    pub fn faulty_links(&self) -> impl Iterator<Item = Link> {
        let all = self.links.faulty_since.iter();
        all.filter(|(_, since)| self.has_lasted(Some(**since))).map(|(link, _)| *link)
    }

    /// Whether `node` has a faulty link whose other end has fewer of them, or as many and a lower id.
    pub(super) fn is_worse_end(&self, node: NodeId) -> bool {
        let links_of = |end| self.faulty_links().filter(move |it| [it.0, it.1].contains(&end));
        let rank = |end| (links_of(end).count(), end);
        links_of(node).any(|(one, other)| rank(one).max(rank(other)).1 == node)
    }

    /// The peers whose heartbeats have ended or are late.
    pub fn unheard_peers(&self) -> impl Iterator<Item = NodeId> {
        self.peers.iter().filter(|(_, peer)| peer.is_unheard()).map(|(node, _)| *node)
    }

    /// Whether this node is an end of a broken or slow link.
    pub(super) fn has_faulty_link(&self) -> bool {
        self.links.faulty_since.keys().any(|(one, other)| [one, other].contains(&&self.node))
    }

    /// Whether this node misses a peer, or a link may keep a group from it.
    pub fn lacks_links(&self) -> bool {
        !self.own.missing.is_empty() || self.has_faulty_link() || !self.links.unsteady_at.is_empty()
    }

    /// Whether clients would do better elsewhere: this node is cut off, or reaches one that has fewer faulty or unsteady links.
    pub fn has_worse_links(&self) -> bool {
        let LinkHistory { faulty_since, unsteady_at, .. } = &self.links;
        let all = BTreeSet::from_iter(faulty_since.keys().chain(unsteady_at.keys()));
        let count = |node| all.iter().filter(|(one, other)| [*one, *other].contains(&node)).count();
        let (own, mut reached) =
            (count(self.node), self.peers.keys().filter(|it| self.reaches(**it)));
        self.own.is_cut_off || reached.any(|peer| count(*peer) < own)
    }

    /// Whether the `peer`'s heartbeats still come, over an election timeout late, and it has been cut off of late.
    fn is_late_everywhere(&self, peer: &Peer) -> bool {
        let (now, timeout) = (self.now, self.election_timeout);
        peer.recent_echo(now, timeout).is_some_and(|it| it.arrived.since(it.sent) >= timeout)
            && peer.cut_off_at.is_some_and(|at| now.since(at) < STEADY_TIMEOUTS * timeout)
    }

    /// Whether most nodes and most `voters` still answer, and all those voters are late everywhere. Clients would do no better on any of them.
    fn are_all_late(&self, voters: &[NodeId]) -> bool {
        let answers = |peer: &Peer| peer.recent_echo(self.now, self.election_timeout).is_some();
        let others = || voters.iter().filter(|voter| self.peers.get(voter).is_some_and(answers));
        // A node is also cut off if most nodes are dead, while it reaches the other voters well.
        let doubts_the_rest = |voter: &NodeId| {
            let said = self.peers[voter].said.as_ref();
            said.is_some_and(|said| others().all(|it| it == voter || said.doubted.contains(it)))
        };
        2 * (others().count() + usize::from(voters.contains(&self.node))) > voters.len()
            && others().all(|it| self.is_late_everywhere(&self.peers[it]) && doubts_the_rest(it))
            && 2 * (self.peers.values().filter(|it| answers(it)).count() + 1) > self.peers.len() + 1
    }

    /// Half of the longest round trip to these `voters`, if all of them are late.
    pub(super) fn delay_of_all(&self, voters: &[NodeId]) -> Option<Duration> {
        let echo = |voter| self.peers.get(voter)?.recent_echo(self.now, self.election_timeout);
        let delays = voters.iter().filter_map(echo).map(|it| it.arrived.since(it.sent) / 2);
        delays.max().filter(|_| self.are_all_late(voters))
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
        runs(other) && self.misses(one, other) || runs(one) && self.misses(other, one)
    }

    /// Whether `node` says that it misses `peer`.
    fn misses(&self, node: NodeId, peer: NodeId) -> bool {
        self.of(node).is_some_and(|it| it.missing.contains(&peer))
    }

    /// Whether this node has not reached one of `nodes` for an election timeout, although others do.
    pub(super) fn has_broken_link_to(&self, nodes: &[NodeId]) -> bool {
        let mut peers = nodes.iter().filter_map(|node| self.peers.get(node));
        peers.any(|peer| self.has_lasted(peer.broken_since))
    }

    /// Whether a lane between two nodes is slow now, in either direction.
    pub(super) fn is_slow(&self, one: NodeId, other: NodeId) -> bool {
        self.links.slow_spells.get(&link(one, other)).is_some_and(|spell| *spell.end() == self.now)
    }

    /// Whether `node` reaches a majority of the `voters` by links that have not been slow of late.
    pub(super) fn has_fast_quorum(&self, node: NodeId, voters: &[NodeId]) -> bool {
        self.has_quorum(node, voters, |voter| self.was_slow(node, voter))
    }

    fn was_slow(&self, one: NodeId, other: NodeId) -> bool {
        self.links.slow_spells.contains_key(&link(one, other))
    }

    /// Whether `node` has had slow links to more third nodes of late `than` the other one.
    pub(super) fn has_slower_links(&self, node: NodeId, than: NodeId) -> bool {
        let thirds = || self.peers.keys().filter(|it| ![node, than].contains(it));
        let count = |end| thirds().filter(|third| self.was_slow(end, **third)).count();
        count(node) > count(than)
    }

    /// Whether this node's calls to `node` are stuck, and the cause is there.
    pub fn is_harder_to_call(&self, node: NodeId) -> bool {
        self.are_calls_stuck(self.node, node) && self.has_slower_links(node, self.node)
    }

    /// Whether this leader should transfer to `node`, which more of the other nodes can call. Its quorum needs a slow link,
    /// but entries still pass. So this works where the others could elect nobody without its vote, as in a group of two.
    pub(super) fn is_easier_to_call(&self, node: NodeId, voters: &[NodeId]) -> bool {
        let stops_calls = |peer: &NodeId| {
            self.is_lane_slow(self.node, *peer, Lane::Request)
                && self.has_lasted(self.spell_start(self.node, *peer))
        };
        self.peers.keys().filter(|peer| **peer != node).any(stops_calls)
            && self.has_slower_links(self.node, node)
            && !self.is_lane_slow(self.node, node, Lane::Append)
            && !self.has_quorum(self.node, voters, |voter| self.is_slow(self.node, voter))
    }

    fn has_quorum(
        &self,
        node: NodeId,
        voters: &[NodeId],
        is_left_out: impl Fn(NodeId) -> bool,
    ) -> bool {
        let reached = voters.iter().filter(|it| !self.misses(node, **it) && !is_left_out(**it));
        2 * reached.count() > voters.len()
    }

    /// Whether this node should end its leadership of a group of `kind`: its quorum needs a slow link, and another voter's does
    /// not. A transfer would wait for the entries that are stuck there.
    pub fn should_step_down(&self, led: &Leadership, kind: &str) -> bool {
        let voters = Vec::from_iter(led.voters());
        let others = || voters.iter().filter(|voter| **voter != self.node);
        let doubts = |said: &NodeCondition| others().any(|other| said.doubted.contains(other));
        let since = self.slow_since(self.node, &voters);
        // Under equal load the links between the others are in doubt by now, and turn slow meanwhile.
        since.is_some()
            && (self.has_lasted(since) || !others().filter_map(|it| self.of(*it)).any(doubts))
            && !self.has_quorum(self.node, &voters, |voter| self.is_slow(self.node, voter))
            && self.could_replace(self.node, (kind, &voters), Some(led))
    }

    /// Whether this node's replica should take no orders from `node`, so that the other `voters` elect one of their own. That
    /// node's heartbeats are too late for it to learn that they could, and its messages would prevent each election. `led` is the
    /// group's last report.
    pub fn should_ignore(&self, node: NodeId, voters: &[NodeId], led: Option<&Leadership>) -> bool {
        let is_late = self.peers.get(&node).is_some_and(Peer::is_unheard);
        let has_lost_it = |voter| self.is_slow(node, voter) || self.misses(voter, node);
        is_late
            && !self.has_quorum(node, voters, has_lost_it)
            && self.could_replace(node, ("", voters), led)
            && !Mutation::LateLeaderObeyed.is_on()
    }

    /// When the last slow spell of a link began, if it is remembered.
    fn spell_start(&self, one: NodeId, other: NodeId) -> Option<Moment> {
        self.links.slow_spells.get(&link(one, other)).map(|spell| *spell.start())
    }

    /// Since when `node` has a slow link to one of the `voters`.
    fn slow_since(&self, node: NodeId, voters: &[NodeId]) -> Option<Moment> {
        let slow = voters.iter().filter(|voter| self.is_slow(node, **voter));
        slow.filter_map(|voter| self.spell_start(node, *voter)).min()
    }

    /// Whether the other `voters` could elect a leader without `leader`, over links that promise more than its own.
    fn could_replace(
        &self,
        leader: NodeId,
        (kind, voters): (&str, &[NodeId]),
        led: Option<&Leadership>,
    ) -> bool {
        let since = self.slow_since(leader, voters).unwrap_or(self.now);
        let had_the_load = |at| since.since(at) < LOAD_MOVES_TIMEOUTS * self.election_timeout;
        let is_no_better = |one, other| {
            self.is_slow(one, other) || self.spell_start(one, other).is_some_and(had_the_load)
        };
        // The leader has the longest log, so it votes for nobody.
        let helps = |voter| {
            voter != leader
                && self.could_lead(voter, "")
                && led.is_none_or(|led| !led.is_unreachable(voter))
        };
        voters.iter().any(|&node| {
            helps(node)
                && self.could_lead(node, kind)
                && self.has_quorum(node, voters, |it| !helps(it) || is_no_better(node, it))
        })
    }

    /// Whether either of two nodes says that this lane between them is slow.
    fn is_lane_slow(&self, one: NodeId, other: NodeId, lane: Lane) -> bool {
        let says = |from, to| self.of(from).is_some_and(|it| it.slow.contains(&(to, lane)));
        says(one, other) || says(other, one)
    }

    /// Whether a `lane` between this node and a group's `leader` is slow, while the group goes on without it.
    pub fn is_left_behind(&self, leader: NodeId, voters: &[NodeId], lane: Lane) -> bool {
        let is_left_out = |voter| match lane {
            // A voter whose calls are stuck still stores entries, so the leader's own callers go on.
            Lane::Request => self.is_lane_slow(leader, voter, Lane::Append),
            _ => self.is_slow(leader, voter),
        };
        self.is_lane_slow(self.node, leader, lane) && self.has_quorum(leader, voters, is_left_out)
    }

    /// Whether calls between two running nodes are lost or late.
    pub fn are_calls_stuck(&self, one: NodeId, other: NodeId) -> bool {
        let since = self.links.faulty_since.get(&link(one, other)).copied();
        self.is_lane_slow(one, other, Lane::Request)
            || self.has_lasted(since) && self.is_broken(one, other)
    }

    /// The peers to which this node's calls are stuck.
    pub fn avoided_peers(&self) -> BTreeSet<NodeId> {
        self.peers.keys().copied().filter(|peer| self.are_calls_stuck(self.node, *peer)).collect()
    }

    /// Whether this node's calls reach a group's `leader` only through another of its `voters`. It knows of none behind a broken link.
    pub fn needs_detour(&self, leader: Option<NodeId>, voters: &[NodeId]) -> bool {
        let is_stuck = |node| self.are_calls_stuck(self.node, node);
        let passes_on = |voter| leader.is_none_or(|leader| !self.are_calls_stuck(voter, leader));
        leader.map_or_else(|| self.has_broken_link_to(voters), is_stuck)
            && voters
                .iter()
                .any(|voter| self.reaches(*voter) && !is_stuck(*voter) && passes_on(*voter))
    }

    /// Whether this node's link to `leader` is unsteady, and that has a quorum of the `voters` by better ones.
    fn is_unsteady_with(&self, leader: NodeId, voters: &[NodeId]) -> bool {
        let is_unsteady = |voter| self.links.unsteady_at.contains_key(&link(leader, voter));
        is_unsteady(self.node)
            && self.has_quorum(leader, voters, |it| is_unsteady(it) || self.is_slow(leader, it))
    }

    /// Whether one of the `voters` may lead unseen: this node reaches most nodes, but its link to that one is broken or slow.
    pub fn may_miss_leader(&self, voters: &[NodeId]) -> bool {
        let is_to_voter = |faulty| voters.iter().any(|voter| faulty == link(self.node, *voter));
        !self.own.is_cut_off && self.faulty_links().any(is_to_voter)
    }

    /// Whether a group could go on out of this node's reach. Either its calls to the `leader` are stuck, now or often, or it
    /// reaches no leader, and lacks a majority of the `voters` or one that others reach. Links that are all as late cut nobody off.
    pub fn is_cut_off_from(&self, leader: Option<NodeId>, voters: &[NodeId]) -> bool {
        if self.are_all_late(voters) {
            return false;
        }
        let is_starting = self.now.since_start() < CONNECT_TIMEOUTS * self.election_timeout;
        let is_lost = |node: &NodeId| {
            let peer = self.peers.get(node);
            peer.is_some_and(|peer| !peer.is_heard && (peer.echo.is_some() || !is_starting))
        };
        match leader.filter(|leader| !is_lost(leader)) {
            Some(leader) => {
                self.is_left_behind(leader, voters, Lane::Request)
                    || self.is_unsteady_with(leader, voters)
            }
            None => {
                let lost = voters.iter().filter(|node| is_lost(node)).count();
                let others = voters.iter().filter(|node| **node != self.node).count();
                2 * lost > voters.len()
                    || 2 * others > voters.len() && self.has_broken_link_to(voters)
                    || voters.iter().any(|voter| self.is_unsteady_with(*voter, voters))
            }
        }
    }
}
