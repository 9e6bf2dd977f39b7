//! Fitness: how well each node can serve, by what the nodes say in their heartbeats.
//!
//! ```text
//! own disks, links, services ─→ NodeCondition ═heartbeat═→ each peer's table ─→ does another node do better? can clients write?
//! ```
//!
//! Promise: nodes are only ever compared, so nobody steps aside for a fault that all have. A node is better only after it has
//! been so for an election timeout. A node that says nothing is never better.
//! Not here: clocks ([`super::clocks`]), single replicas that are stuck, and moving leaders.

mod links;
mod probes;
mod reasons;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::links::LinkHistory;
pub use self::links::PROBED_LANES;
use self::probes::{Echo, LaneProbes, round_trip_max};
pub use self::reasons::{Impairment, Outage};
use crate::cluster::leadership::{Leadership, SyncState};
use crate::ids::{GroupId, NodeId};
use crate::mutation::Mutation;
use crate::ports::Lane;
use crate::time::Moment;

/// Election timeouts for which a peer's disks must have been sound to be better than stalled ones. One look proves nothing:
/// an equally slow disk is sound at the start of each write.
const SOUND_TIMEOUTS: u32 = 10;
/// Election timeouts after a start for which a peer that was never heard may still be connecting.
const CONNECT_TIMEOUTS: u32 = 10;

/// A log whose commits usually take this long, and [`SLOWER_TIMES`] as long as a peer's, should not lead. Leadership returns below half of either.
const SLOW_COMMIT: Duration = Duration::from_millis(250);
const SLOWER_TIMES: u32 = 8;

/// Long enough for the leadership to pass all other voters and return, and shorter than the alert waits.
const FAILING_DUTY_SHOWN: Duration = Duration::from_secs(270);
/// That time doubles up to here, if the duty fails again within [`FAILING_DUTY_RECALLED`] after its end.
const FAILING_DUTY_SHOWN_MAX: Duration = Duration::from_secs(1_080);
const FAILING_DUTY_RECALLED: Duration = Duration::from_secs(600);

/// Groups that a heartbeat names as hung.
pub const HUNG_GROUPS_MAX: usize = 4_096;

/// How a node's disks do, whichever is worse. The worse condition is greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum DiskCondition {
    /// Writes end.
    #[default]
    Sound,
    /// One has lasted for an election timeout. The gap to `Stalled` keeps equally slow nodes from taking turns.
    Slow,
    /// One has lasted for seconds, or finds no space.
    Stalled,
}

/// What keeps a service from working on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Obstacle {
    /// The disk is too full for new data. The service should take writes only while enough other voters have space.
    LowSpace,
    /// As `LowSpace`, and a replica here falls behind while enough other voters have space.
    NoSpace,
    /// The service's clients must reach a group's leader, and cannot reach this node, or are all refused there.
    NoListener,
    /// Within the last 270 s, the duty of a partition that this node led has kept failing. Clients can still write.
    FailingDuty,
}

/// What a node says of itself.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeCondition {
    /// Its disks.
    pub disk: DiskCondition,
    /// Whether only the disk of its state is stalled or full. Writes go on until its buffers are full.
    pub still_commits: bool,
    /// How long the last writes to its log's disk have usually taken, rounded up to milliseconds; zero if that is unknown.
    pub commit_time: Duration,
    /// Whether it exchanges heartbeats with at most half of the nodes, itself included.
    pub is_cut_off: bool,
    /// The peers with which it exchanges none, and those that are cut off while it is not.
    pub missing: BTreeSet<NodeId>,
    /// The peers whose heartbeats still come, each with a lane that is late or loses most frames.
    pub slow: BTreeSet<(NodeId, Lane)>,
    /// The peers to which a lane may be slow. They probe their other links then.
    pub doubted: BTreeSet<NodeId>,
    /// By kind of group.
    pub obstacles: BTreeSet<(String, Obstacle)>,
    /// Whether it bypasses some of its replicas. They may count as in sync, and still apply nothing.
    pub has_bypasses: bool,
    /// Whether an actor hangs that a new replica needs, such as its reconciler.
    pub starts_no_replicas: bool,
    /// Up to [`HUNG_GROUPS_MAX`] groups that it leads, whose machines have hung for several election timeouts.
    pub hung: BTreeSet<GroupId>,
    /// Up to [`HUNG_GROUPS_MAX`] of its groups that have reached their service's quota.
    pub at_quota: BTreeSet<GroupId>,
}

/// The conditions of one node and of its peers.
#[derive(Debug, Default)]
pub struct Conditions {
    node: NodeId,
    own: NodeCondition,
    peers: BTreeMap<NodeId, Peer>,
    given_up: BTreeSet<NodeId>,
    links: LinkHistory,
    /// By kind: when its duty has failed last, and for how long it has [`Obstacle::FailingDuty`] then.
    duty_failed_at: BTreeMap<String, (Moment, Duration)>,
    election_timeout: Duration,
    /// The time of the last review.
    now: Moment,
}

#[derive(Debug, Default)]
struct Peer {
    echo: Option<Echo>,
    /// `None` for a node of an earlier release.
    said: Option<NodeCondition>,
    /// Whether heartbeats go both ways, as of the last review.
    is_heard: bool,
    /// Since when it reaches more nodes than this one.
    better_linked_since: Option<Moment>,
    /// Since when its log commits far quicker than this node's.
    quicker_since: Option<Moment>,
    /// Since when others reach it, and this node does not.
    broken_since: Option<Moment>,
    /// When its disks were last slow or stalled.
    slow_at: Option<Moment>,
    /// When it last did worse than this node, whatever the kind of group.
    worse_at: Option<Moment>,
    /// When it last bypassed a replica.
    bypassed_at: Option<Moment>,
    /// When it last said that it is cut off.
    cut_off_at: Option<Moment>,
    probes: BTreeMap<Lane, LaneProbes>,
}

impl NodeCondition {
    /// Whether the groups of `kind` meet this obstacle there.
    pub fn has(&self, kind: &str, obstacle: Obstacle) -> bool {
        self.obstacles.iter().any(|(of, known)| of == kind && *known == obstacle)
    }

    fn lacks_space(&self, kind: &str) -> bool {
        self.has(kind, Obstacle::LowSpace) || self.has(kind, Obstacle::NoSpace)
    }

    /// Whether any kind of group lacks space on its disks.
    pub fn lacks_any_space(&self) -> bool {
        self.obstacles.iter().any(|(_, it)| matches!(it, Obstacle::LowSpace | Obstacle::NoSpace))
    }

    fn commits_slower_than(&self, other: &Self, (least, times): (Duration, u32)) -> bool {
        self.commit_time >= least.max(other.commit_time.saturating_mul(times))
            && !other.commit_time.is_zero()
            && !Mutation::SlowDisksIgnored.is_on()
    }

    /// Less is better for the leader of a group with these `voters`.
    fn links(&self, voters: &[NodeId]) -> (bool, usize, usize) {
        (self.is_cut_off, self.missing_among(voters), self.missing.len())
    }

    fn missing_among(&self, voters: &[NodeId]) -> usize {
        voters.iter().filter(|voter| self.missing.contains(voter)).count()
    }
}

impl Conditions {
    /// Of `node`, which has no peers yet.
    pub fn begin(&mut self, node: NodeId, election_timeout: Duration) {
        (self.node, self.election_timeout) = (node, election_timeout);
    }

    /// As it was given to [`Self::begin`].
    pub fn election_timeout(&self) -> Duration {
        self.election_timeout
    }

    /// The time of the last [`Self::review`].
    pub fn reviewed_at(&self) -> Moment {
        self.now
    }

    /// For this node's next heartbeats.
    pub fn own(&self) -> &NodeCondition {
        &self.own
    }

    /// Sets or clears an obstacle for the groups of `kind`.
    pub fn set_obstacle(&mut self, kind: &str, obstacle: Obstacle, is_present: bool) {
        let entry = (kind.to_owned(), obstacle);
        let obstacles = &mut self.own.obstacles;
        let _ = if is_present { obstacles.insert(entry) } else { obstacles.remove(&entry) };
    }

    /// Sets [`Obstacle::FailingDuty`]. It ends by itself.
    pub fn note_failing_duty(&mut self, kind: &str) {
        let shown = match self.duty_failed_at.get(kind) {
            Some(&(at, shown)) if self.now.since(at) < shown => shown,
            Some(&(_, shown)) => FAILING_DUTY_SHOWN_MAX.min(2 * shown),
            None => FAILING_DUTY_SHOWN,
        };
        self.duty_failed_at.insert(kind.to_owned(), (self.now, shown));
        self.set_obstacle(kind, Obstacle::FailingDuty, true);
    }

    /// Names the nodes whose data a recovery has given up. While they are silent, a majority of the others is a majority of the nodes.
    pub fn set_given_up(&mut self, nodes: BTreeSet<NodeId>) {
        self.given_up = nodes;
    }

    /// For this node's next heartbeats.
    pub fn set_bypasses(&mut self, has_bypasses: bool) {
        self.own.has_bypasses = has_bypasses;
    }

    /// For the same.
    pub fn set_commit_time(&mut self, time: Duration) {
        self.own.commit_time = time;
    }

    /// For the same.
    pub fn set_still_commits(&mut self, is_so: bool) {
        self.own.still_commits = is_so;
    }

    /// For the same.
    pub fn set_starts_no_replicas(&mut self, is_so: bool) {
        self.own.starts_no_replicas = is_so;
    }

    /// For the same.
    pub fn set_hung(&mut self, groups: impl Iterator<Item = GroupId>) {
        self.own.hung = groups.take(HUNG_GROUPS_MAX).collect();
    }

    /// For the same.
    pub fn set_at_quota(&mut self, groups: impl Iterator<Item = GroupId>) {
        self.own.at_quota = groups.take(HUNG_GROUPS_MAX).collect();
    }

    /// The outage of a group whose `leader` says that its machine hangs or is full.
    pub fn outage_of_machine(&self, group: GroupId, leader: NodeId) -> Option<Outage> {
        let said = self.of(leader)?;
        let hang = said.hung.contains(&group).then_some(Outage::NotApplying { leader });
        hang.or(said.at_quota.contains(&group).then_some(Outage::AtQuota))
    }

    /// Whether any node says that a group hangs which it leads.
    pub fn is_hung(&self, group: GroupId) -> bool {
        let mut all = self.peers.values().filter_map(Peer::condition).chain([&self.own]);
        all.any(|said| said.hung.contains(&group))
    }

    /// Whether heartbeats with a condition go both ways between this node and `peer`.
    pub fn reaches(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).and_then(Peer::condition).is_some()
    }

    /// False if `node` says that it bypasses some of its replicas.
    pub fn keeps_up(&self, node: NodeId) -> bool {
        self.of(node).is_none_or(|it| !it.has_bypasses) || Mutation::BypassesUntold.is_on()
    }

    /// Whether that holds for every node.
    pub fn all_keep_up(&self) -> bool {
        self.peers.keys().chain([&self.node]).all(|node| self.keeps_up(*node))
    }

    /// Whether any peer has bypassed a replica `within` this time.
    pub fn has_peer_bypassed(&self, within: Duration) -> bool {
        self.peers
            .values()
            .filter_map(|peer| peer.bypassed_at)
            .any(|at| self.now.since(at) < within)
    }

    /// Whether `node` says that the groups of `kind` meet this obstacle there.
    pub fn has_obstacle(&self, node: NodeId, kind: &str, obstacle: Obstacle) -> bool {
        self.of(node).is_some_and(|it| it.has(kind, obstacle))
    }

    /// A heartbeat has arrived. It echoes the one that this node sent at `echoed`.
    pub fn on_heartbeat(
        &mut self,
        from: NodeId,
        echoed: Option<Moment>,
        said: Option<NodeCondition>,
    ) {
        if let Some(peer) = self.peers.get_mut(&from) {
            if said.as_ref().is_some_and(|said| said.is_cut_off) {
                peer.cut_off_at = Some(self.now);
            }
            peer.said = said;
            if let Some(sent) = echoed {
                peer.on_echo(sent, self.now, self.election_timeout);
            }
        }
    }

    /// Brings everything up to date. Call it each heartbeat interval.
    pub fn review(&mut self, now: Moment, peers: &[NodeId], disk: DiskCondition) {
        // Two threads may review.
        let now = now.max(self.now);
        self.now = now;
        self.peers.retain(|node, _| peers.contains(node));
        for node in peers {
            let peer = self.peers.entry(*node).or_default();
            let limit = round_trip_max(self.election_timeout);
            peer.is_heard = peer.echo.is_some_and(|echo| now.since(echo.sent) < limit);
        }
        let heard = self.peers.values().filter(|peer| peer.is_heard).count();
        let unheard =
            self.peers.iter().filter(|(node, it)| !it.is_heard && !self.given_up.contains(node));
        let is_cut_off = unheard.count() > heard;
        // Nodes that are cut off together may still be a group's quorum.
        let is_missing = |peer: &Peer| {
            !peer.is_heard || !is_cut_off && peer.said.as_ref().is_some_and(|said| said.is_cut_off)
        };
        self.own.disk = disk;
        self.own.is_cut_off = is_cut_off;
        self.own.missing =
            self.peers.iter().filter(|(_, peer)| is_missing(peer)).map(|(node, _)| *node).collect();
        let is_reached = |node: &&NodeId| {
            let mut others = self.peers.values().filter_map(Peer::condition);
            !self.peers[*node].is_heard && others.any(|other| !other.missing.contains(node))
        };
        let broken: Vec<NodeId> = self.own.missing.iter().filter(is_reached).copied().collect();
        for (node, peer) in &mut self.peers {
            let links = peer.condition().map(|said| said.links(&[]).cmp(&self.own.links(&[])));
            let has_worse_disk = peer.condition().is_some_and(|it| {
                it.disk > disk
                    || it.commits_slower_than(&self.own, (SLOW_COMMIT / 2, SLOWER_TIMES / 2))
            });
            let is_quicker = peer.condition().is_some_and(|it| {
                it.disk == DiskCondition::Sound
                    && self.own.commits_slower_than(it, (SLOW_COMMIT, SLOWER_TIMES))
            });
            keep_since(&mut peer.quicker_since, is_quicker, now);
            if peer.condition().is_some_and(|it| it.disk != DiskCondition::Sound) {
                peer.slow_at = Some(now);
            }
            keep_since(&mut peer.better_linked_since, links == Some(Ordering::Less), now);
            keep_since(&mut peer.broken_since, broken.contains(node), now);
            let has_bypasses = peer.condition().is_some_and(|it| it.has_bypasses);
            peer.bypassed_at = has_bypasses.then_some(now).or(peer.bypassed_at);
            let has_worse_replicas = has_bypasses && !self.own.has_bypasses;
            if links == Some(Ordering::Greater) || has_worse_disk || has_worse_replicas {
                peer.worse_at = Some(now);
            }
        }
        self.review_links();
        self.review_duties();
    }

    fn review_duties(&mut self) {
        self.duty_failed_at.retain(|kind, (at, shown)| {
            let age = self.now.since(*at);
            if age >= *shown {
                self.own.obstacles.remove(&(kind.clone(), Obstacle::FailingDuty));
            }
            age < *shown + FAILING_DUTY_RECALLED
        });
    }

    fn of(&self, node: NodeId) -> Option<&NodeCondition> {
        if node == self.node { Some(&self.own) } else { self.peers.get(&node)?.condition() }
    }

    fn has_lasted(&self, since: Option<Moment>) -> bool {
        since.is_some_and(|since| self.now.since(since) >= self.election_timeout)
    }

    fn has_been_sound(&self, peer: &Peer) -> bool {
        peer.condition().is_some_and(|it| it.disk == DiskCondition::Sound)
            && peer
                .slow_at
                .is_none_or(|at| self.now.since(at) >= SOUND_TIMEOUTS * self.election_timeout)
    }

    /// False if [`Self::does_better`] holds for no peer and kind.
    pub fn may_be_outdone(&self) -> bool {
        self.own.disk == DiskCondition::Stalled
            || !self.own.obstacles.is_empty()
            || self.has_faulty_link()
            || self.peers.values().any(|it| it.better_linked_since.or(it.quicker_since).is_some())
    }

    /// Whether `node` should lead a group of `kind` in this node's place. The first difference decides, so that leadership
    /// never goes in a circle: the listener, the disk, the links to the `voters`, all links, free space, the time of a commit.
    pub fn does_better(&self, node: NodeId, kind: &str, voters: &[NodeId]) -> bool {
        let Some(peer) = self.peers.get(&node).filter(|_| self.could_lead(node, kind)) else {
            return false;
        };
        let (own, Some(other)) = (&self.own, peer.condition()) else { return false };
        if own.has(kind, Obstacle::NoListener) {
            return !Mutation::ObstaclesIgnored.is_on();
        }
        match (own.disk, other.links(voters).cmp(&own.links(voters))) {
            (DiskCondition::Stalled, _) => self.has_been_sound(peer),
            (DiskCondition::Slow, _) | (_, Ordering::Greater) => false,
            _ if self.has_slower_quorum(node, voters) => false,
            _ if self.is_easier_to_call(node, voters) => true,
            (_, Ordering::Less) if !self.is_only_less_loaded(other, voters) => {
                let reaches_more_voters = other.missing_among(voters) < own.missing_among(voters)
                    && self.has_broken_link_to(voters);
                (reaches_more_voters || self.has_lasted(peer.better_linked_since))
                    && !Mutation::BrokenLinksIgnored.is_on()
            }
            _ if own.lacks_space(kind) != other.lacks_space(kind) => own.lacks_space(kind),
            _ => self.has_lasted(peer.quicker_since) && self.has_quicker_quorum(voters),
        }
    }

    /// Without one, writes would wait for a slow disk under any leader.
    fn has_quicker_quorum(&self, voters: &[NodeId]) -> bool {
        let is_quicker = |node| self.peers.get(node).is_some_and(|it| it.quicker_since.is_some());
        2 * voters.iter().filter(|node| is_quicker(*node)).count() > voters.len()
    }

    /// How long a commit usually takes on the slowest of `nodes`, or a message if all their links are late. In thousandths of an
    /// election timeout, up to 3,000. It is 0 while no election could be late for that.
    pub fn vote_delay(&self, nodes: &[NodeId]) -> u64 {
        let slowest = nodes.iter().filter_map(|node| Some(self.of(*node)?.commit_time)).max();
        let slowest = slowest.max(self.delay_of_all(nodes));
        let per_mille =
            slowest.unwrap_or_default().as_micros() / self.election_timeout.as_millis().max(1);
        let counts = per_mille >= 250 && !Mutation::SlowDisksIgnored.is_on();
        if counts { per_mille.min(3_000) as u64 } else { 0 }
    }

    fn has_slower_quorum(&self, node: NodeId, voters: &[NodeId]) -> bool {
        !self.has_fast_quorum(node, voters)
            && (self.has_fast_quorum(self.node, voters) || self.has_slower_links(node, self.node))
    }

    /// Whether `node` says that its disks are sound, and has a listener for `kind`.
    pub fn could_lead(&self, node: NodeId, kind: &str) -> bool {
        self.of(node).is_some_and(|it| {
            it.disk == DiskCondition::Sound && !it.has(kind, Obstacle::NoListener)
        })
    }

    /// Whether `node` has a stalled disk, starts no replicas, lacks any service's listener, or is the worse end of a faulty link.
    pub fn should_get_no_quorum(&self, node: NodeId) -> bool {
        let is_impaired = |said: &NodeCondition| {
            said.disk == DiskCondition::Stalled
                || said.starts_no_replicas
                || said.obstacles.iter().any(|(_, obstacle)| *obstacle == Obstacle::NoListener)
        };
        self.of(node).is_some_and(is_impaired) || self.is_worse_end(node)
    }

    /// The obstacles that the nodes in reach report for the groups of `kind`.
    pub fn obstacles(&self, kind: &str) -> Vec<(NodeId, Obstacle)> {
        let of_node = |&node: &NodeId| {
            let all = self.of(node).into_iter().flat_map(|said| &said.obstacles);
            all.filter(|(of, _)| of == kind).map(move |(_, obstacle)| (node, *obstacle))
        };
        self.peers.keys().chain([&self.node]).flat_map(of_node).collect()
    }

    /// Whether `node` would keep the leadership of a group of `kind`, and has done no worse than this node for `steady_for`.
    pub fn would_keep_leading(
        &self,
        node: NodeId,
        (kind, voters): (&str, &[NodeId]),
        steady_for: Duration,
    ) -> bool {
        let Some(peer) = self.peers.get(&node) else { return true };
        let is_only_there = |has: fn(&NodeCondition, &str) -> bool| {
            peer.condition().is_some_and(|it| has(it, kind)) && !has(&self.own, kind)
        };
        let is_steady = peer.worse_at.is_none_or(|at| self.now.since(at) > steady_for);
        Mutation::UnfitLeaderPreferred.is_on()
            || is_steady
                // Its replicas may answer although its heartbeats have ended.
                && (peer.is_heard || peer.said.is_none())
                && peer.condition().is_none_or(|it| it.links(voters) <= self.own.links(voters))
                && !self.has_slower_quorum(node, voters)
                && !is_only_there(NodeCondition::lacks_space)
                && !is_only_there(|it, kind| it.has(kind, Obstacle::NoListener))
                && !is_only_there(|it, kind| it.has(kind, Obstacle::FailingDuty))
    }

    /// Whether `node` says that it makes no entries durable. It may still answer Raft's heartbeats.
    pub fn is_log_stalled(&self, node: NodeId) -> bool {
        self.of(node).is_some_and(|it| it.disk == DiskCondition::Stalled && !it.still_commits)
    }

    /// The nodes in reach that say that a disk of theirs is stalled or full, this one included.
    pub fn stalled_nodes(&self) -> BTreeSet<NodeId> {
        let is_stalled =
            |node: &NodeId| self.of(*node).is_some_and(|it| it.disk == DiskCondition::Stalled);
        self.peers.keys().copied().chain([self.node]).filter(is_stalled).collect()
    }

    /// Whether this node's disk is stalled, and that of one of `nodes` has been sound for a while.
    pub fn is_stalled_beside(&self, mut nodes: impl Iterator<Item = NodeId>) -> bool {
        self.own.disk == DiskCondition::Stalled
            && nodes.any(|node| self.peers.get(&node).is_some_and(|peer| self.has_been_sound(peer)))
    }

    /// Whether this node's replica should take no entries: its disk is nearly full, and writes go on without it. Otherwise it
    /// must take them, since they may free space.
    pub fn should_fall_behind(&self, led: &Leadership, kind: &str, min_in_sync: usize) -> bool {
        let has_space = |node: &NodeId| self.of(*node).is_some_and(|it| !it.lacks_space(kind));
        self.own.has(kind, Obstacle::NoSpace)
            && led.leader != self.node
            && led.in_sync().filter(has_space).count() >= needed(led, min_in_sync)
    }

    /// Why clients cannot write to a group of `kind` that is `led` so; `None` if they can.
    pub fn outage(
        &self,
        led: Option<&Leadership>,
        kind: &str,
        min_in_sync: usize,
    ) -> Option<Outage> {
        self.outage_without(led, (kind, min_in_sync), &BTreeSet::new())
    }

    /// The same if the replicas on the nodes `stopped` were out of sync. If the leader is among them, the best other voter leads.
    pub fn outage_without(
        &self,
        led: Option<&Leadership>,
        (kind, min_in_sync): (&str, usize),
        stopped: &BTreeSet<NodeId>,
    ) -> Option<Outage> {
        let Some(led) = led else { return Some(Outage::NoLeader) };
        let (leader, needed) = (led.leader, needed(led, min_in_sync));
        if self.has_obstacle(leader, kind, Obstacle::NoListener) {
            return Some(Outage::NoListener { leader });
        }
        let voters = || led.replicas.iter().filter(|it| it.is_voter && !stopped.contains(&it.node));
        let lacks_space = |node: &NodeId| self.of(*node).is_some_and(|it| it.lacks_space(kind));
        let nodes: BTreeSet<NodeId> = voters().map(|it| it.node).filter(lacks_space).collect();
        // A write waits for a joining voter.
        let counted =
            || voters().filter(|it| matches!(it.state, SyncState::InSync | SyncState::Joining));
        if !nodes.is_empty() && counted().filter(|it| !nodes.contains(&it.node)).count() < needed {
            return Some(Outage::NoSpace { nodes });
        }
        if self.is_log_stalled(leader) {
            return Some(Outage::DiskStalled { leader });
        }
        // Its leader counts such a voter until it lags by `in_sync.lag_time_max`.
        let counted = || counted().filter(|it| !self.is_log_stalled(it.node));
        let is_faulty = |one, other| self.is_broken(one, other) || self.is_slow(one, other);
        let reach = |node| counted().filter(|it| !is_faulty(node, it.node)).count();
        let voters = counted().count();
        if voters < needed {
            return Some(Outage::TooFewInSync { voters, needed });
        }
        if !stopped.contains(&leader) {
            return None;
        }
        let successors = || counted().map(|it| it.node).filter(|node| reach(*node) >= needed);
        let Some(leader) = successors().next() else { return Some(Outage::NoLeader) };
        successors()
            .all(|node| self.has_obstacle(node, kind, Obstacle::NoListener))
            .then_some(Outage::NoListener { leader })
    }

    /// Those of this node's impairments that its heartbeats show.
    pub fn impairments(&self) -> Vec<Impairment> {
        let NodeCondition { disk, commit_time, is_cut_off, obstacles, .. } = &self.own;
        let is_slower = self.peers.values().any(|peer| self.has_lasted(peer.quicker_since));
        let broken = self.peers.iter().filter(|(_, peer)| self.has_lasted(peer.broken_since));
        let slow = self.peers.keys().filter(|peer| self.is_slow(self.node, **peer));
        let obstacles = obstacles.iter().cloned();
        (*disk == DiskCondition::Stalled)
            .then_some(Impairment::DiskStalled)
            .or(is_slower.then_some(Impairment::DiskSlow { commit_time: *commit_time }))
            .into_iter()
            .chain(is_cut_off.then_some(Impairment::CutOff))
            .chain(broken.map(|(peer, _)| Impairment::BrokenLink { peer: *peer }))
            .chain(slow.map(|peer| Impairment::SlowLink { peer: *peer }))
            .chain(obstacles.map(|(kind, obstacle)| Impairment::Obstacle { kind, obstacle }))
            .collect()
    }
}

impl Peer {
    fn condition(&self) -> Option<&NodeCondition> {
        self.said.as_ref().filter(|_| self.is_heard)
    }
}

/// The voters that a write needs.
fn needed(led: &Leadership, min_in_sync: usize) -> usize {
    min_in_sync.max(led.voters().count() / 2 + 1)
}

fn keep_since(since: &mut Option<Moment>, is_so: bool, now: Moment) {
    *since = is_so.then(|| since.unwrap_or(now));
}

#[cfg(test)]
mod tests;
