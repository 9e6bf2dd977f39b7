//! Fitness: what this node enters in its [table](crate::directory::fitness), and what follows from that for time and groups.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::time::Duration;

use polyraft_core::cluster::cluster_version::WITH_SESSIONS;
use polyraft_core::cluster::fitness::{DiskCondition, Outage};
use polyraft_core::cluster::registry::REGISTRY_GROUP;
use polyraft_core::cluster::topic::PartitionName;
use polyraft_core::ids::{GroupId, NodeId, Term};
use polyraft_core::mutation::Mutation;
use polyraft_core::status::GroupStatus;
use polyraft_core::time::Moment;

use crate::directory::fitness::voter_nodes;
use crate::disk::log_writer_progress::STALL_MAX;
use crate::messages::link::ProbeLanes;
use crate::node::node_parts::NodeParts;
use crate::runtime::mailbox::{ActorKind, offer};

/// A disk counts as stalled after this long, so that its leaderships have moved within 5 s.
const STALLED_AFTER: Duration = Duration::from_secs(3);
/// No topic can have this kind.
const NO_KIND: &str = "/";

impl NodeParts {
    /// Before each round of heartbeats.
    pub(super) fn review_fitness(&self, now: Moment) {
        let log_stall = self.log_stall(now);
        let stall = log_stall.max(self.slots.disk.state_stall.lasts(now));
        let disk = match stall {
            _ if stall >= STALLED_AFTER.max(2 * self.election_timeout()) => DiskCondition::Stalled,
            _ if stall >= self.election_timeout() => DiskCondition::Slow,
            _ => DiskCondition::Sound,
        };
        let (fitness, peers) = (&self.directory.fitness, self.peers());
        let has_hung_actor = self.hung_actors().next().is_some();
        let given_up = self.given_up_nodes();
        let mut conditions = fitness.conditions();
        conditions.set_given_up(given_up);
        conditions.set_starts_no_replicas(has_hung_actor);
        conditions.set_commit_time(self.log_progress.usual_commit());
        conditions.set_still_commits(
            disk == DiskCondition::Stalled && log_stall < self.election_timeout(),
        );
        conditions.review(now, &peers, disk);
        let lacks_links = conditions.lacks_links();
        let (avoided, probes_all_links) =
            (conditions.avoided_peers(), conditions.probes_all_links());
        fitness.set_missing(conditions.unheard_peers().filter(|_| self.all_send_heartbeats()));
        let has_slow_votes =
            peers.iter().chain([&self.node]).any(|node| conditions.vote_delay(&[*node]) > 0);
        drop(conditions);
        fitness.has_slow_votes.store(has_slow_votes, Relaxed);
        fitness.lacks_links.store(lacks_links, Relaxed);
        self.directory.elsewhere.avoid(avoided);
        if probes_all_links {
            for link in peers.iter().filter_map(|peer| self.directory.link(*peer)) {
                let _ = offer(&link, ActorKind::PeerLink, ProbeLanes);
            }
        }
        fitness.review_clocks(self.clock.wall_ms(), now);
    }

    /// How long the log's disk has been stalled or full, or its writer hung.
    pub(crate) fn log_stall(&self, now: Moment) -> Duration {
        self.log_progress.stalled_for(now).max(self.slots.disk.log_writer_hang.lasts(now))
    }

    /// The names of the node's own actors that hang. Groups' actors and links are reported elsewhere.
    pub(crate) fn hung_actors(&self) -> impl Iterator<Item = &'static str> {
        let cluster = &self.slots.cluster;
        let log_hang = self.slots.disk.log_writer_hang.lasts(self.clock.now());
        let heartbeat = self.settings.tick * self.settings.heartbeat_ticks as u32;
        let silence = heartbeat * cluster.reconciler_silence.load(Relaxed);
        let all = [
            ("log writer", log_hang >= self.election_timeout()),
            ("supervisor", cluster.is_supervisor_hung.load(Relaxed)),
            ("reconciler", silence >= STALL_MAX.max(2 * self.election_timeout())),
        ];
        all.into_iter().filter(|(_, hangs)| *hangs).map(|(actor, _)| actor)
    }

    /// A node whose tick hangs sends no heartbeats, and must notice that it is cut off.
    pub(crate) fn review_fitness_if_late(&self) {
        let (now, reviewed_at) =
            (self.clock.now(), self.directory.fitness.conditions().reviewed_at());
        if now.since(reviewed_at) >= self.election_timeout() {
            self.review_fitness(now);
            self.directory.leaders.pulse(now, self.election_timeout(), &*self.transport);
        }
    }

    /// False while a peer may have gone back to a release that sends none.
    fn all_send_heartbeats(&self) -> bool {
        self.directory.beats.cluster_version() >= WITH_SESSIONS
    }

    /// The peers whose heartbeats have ended or are late.
    pub fn unheard_peers(&self) -> BTreeSet<NodeId> {
        let conditions = self.directory.fitness.conditions();
        conditions.unheard_peers().filter(|_| self.all_send_heartbeats()).collect()
    }

    /// The wall time that this node stamps, in milliseconds since the Unix epoch: that of most nodes, if its own clock is wrong.
    pub fn time_ms(&self) -> u64 {
        self.directory.fitness.time_ms(self.clock.wall_ms(), self.clock.now())
    }

    /// A time that has passed even if one clock is wrong; `None` while this node reaches no majority.
    pub fn expiry_time_ms(&self) -> Option<u64> {
        let fitness = &self.directory.fitness;
        let time_ms = || fitness.earliest_time_ms(self.clock.wall_ms(), self.clock.now());
        fitness.has_compared_clocks.load(Acquire).then(time_ms)
    }

    /// Whether the group could go on out of this node's reach.
    pub fn is_cut_off_from(&self, group: GroupId) -> bool {
        self.voters_if_links_lack(group).is_some_and(|voters| {
            let leader = self.directory.leaders.of(group).map(|led| led.leader);
            self.directory.fitness.conditions().is_cut_off_from(leader, &voters)
        })
    }

    /// Whether this node's callers reach a group's leader only through another node.
    pub(crate) fn has_detour(&self, group: GroupId) -> bool {
        self.voters_if_links_lack(group).is_some_and(|voters| {
            let leader = self.directory.leaders.of(group).map(|led| led.leader);
            self.directory.fitness.conditions().needs_detour(leader, &voters)
        })
    }

    /// Whether the group has such a detour, and the last read by it has not failed.
    pub fn is_served_by_detour(&self, group: GroupId) -> bool {
        self.has_detour(group) && !self.has_detour_failed(group)
    }

    fn has_detour_failed(&self, group: GroupId) -> bool {
        self.directory.fitness.detour_reads().get(&group) == Some(&None)
    }

    /// The leader that the last read by such a detour has named, with its term.
    pub fn leader_by_detour(&self, group: GroupId) -> Option<(NodeId, Term)> {
        self.has_detour(group).then(|| *self.directory.fitness.detour_reads().get(&group)?)?
    }

    /// Of the replica here, or what this node knows without one.
    pub(crate) fn status_anywhere(&self, group: GroupId) -> Option<GroupStatus> {
        let own = self.directory.group(group).map(|cell| cell.status());
        own.or_else(|| Some(self.directory.elsewhere.group(group)?.status()))
    }

    /// The nodes of a group's voters; `None` if it is unknown, or this node's links are sound.
    fn voters_if_links_lack(&self, group: GroupId) -> Option<Vec<NodeId>> {
        let directory = &self.directory;
        // Nodes of early releases send no heartbeats, and report no leaders.
        if !directory.fitness.lacks_links.load(Relaxed) || self.cluster_version() < WITH_SESSIONS {
            return None;
        }
        Some(voter_nodes(&self.status_anywhere(group)?.configuration))
    }

    /// Whether the planner should let no group depend on `node`.
    pub(crate) fn should_get_no_quorum(&self, node: NodeId) -> bool {
        self.directory.fitness.conditions().should_get_no_quorum(node)
    }

    /// Whether `node` has sound disks, and a listener for a group's clients.
    pub fn could_lead(&self, node: NodeId, status: &GroupStatus) -> bool {
        self.directory.fitness.conditions().could_lead(node, PartitionName::kind_of(&status.name))
    }

    /// Whether `node` would lead a group no worse than this one now.
    pub fn would_keep_leading(&self, node: NodeId, status: &GroupStatus) -> bool {
        let (kind, voters) =
            (PartitionName::kind_of(&status.name), voter_nodes(&status.configuration));
        self.directory.fitness.conditions().would_keep_leading(
            node,
            (kind, &voters),
            Duration::ZERO,
        )
    }

    /// Why a group's clients cannot write; `None` if they can.
    pub fn outage(&self, group: GroupId) -> Option<Outage> {
        self.outage_without(group, &BTreeSet::new())
            .filter(|_| !Mutation::OutagesUnreported.is_on())
    }

    /// The same, unless it is the lack of a leader.
    pub fn write_outage(&self, group: GroupId) -> Option<Outage> {
        self.outage(group).filter(|outage| !outage.lacks_leader())
    }

    /// Whether a group has no outage, or only one that its service imposes.
    pub fn commits(&self, group: GroupId) -> bool {
        matches!(self.outage(group), None | Some(Outage::AtQuota))
    }

    /// The outage if the replicas on the nodes `stopped` were out of sync.
    pub fn outage_without(&self, group: GroupId, stopped: &BTreeSet<NodeId>) -> Option<Outage> {
        let registry = self.registry_view().newest();
        let topic = registry.as_ref().and_then(|it| it.partition_of(group)).map(|(topic, _)| topic);
        let (kind, minimum) = topic.map_or(("", 0), |topic| (topic.kind(), topic.min_in_sync()));
        // Its callers find no leader until then.
        let led = self.directory.leaders.of(group).filter(|_| !self.directory.awaits_peers(group));
        let may_be_led = led.is_none() && !self.has_detour_failed(group);
        let unled_voters = may_be_led.then(|| self.voters_if_links_lack(group)).flatten();
        let conditions = self.directory.fitness.conditions();
        if unled_voters.is_some_and(|voters| conditions.may_miss_leader(&voters)) {
            return Some(Outage::Unknown);
        }
        // No service's obstacle stops the registry. It takes changes even on a short disk: they may free space.
        let kind = if group == REGISTRY_GROUP { NO_KIND } else { kind };
        conditions
            .outage_without(led.as_deref(), (kind, minimum.into()), stopped)
            .or_else(|| conditions.outage_of_machine(group, led?.leader))
    }
}
