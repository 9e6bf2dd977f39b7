//! Fitness: how well this node can serve, and whether each group's clients can write.

use std::collections::BTreeSet;
use std::sync::PoisonError;
use std::time::Duration;

use polyraft_actors::control::{first_nodes, readiness};
use polyraft_actors::node::node_parts::NodeParts;
use polyraft_core::cluster::fitness::{Impairment, Obstacle, Outage};
use polyraft_core::ids::{GroupId, NodeId, Term};

use crate::node::Node;

impl Node {
    /// How well this node can serve. A node that does worse than another gives up its leaderships by itself.
    ///
    /// # Examples
    /// ```
    /// # fn run(node: polyraft::Node) {
    /// for impairment in node.fitness().impairments() {
    ///     eprintln!("{impairment}");
    /// }
    /// # }
    /// ```
    pub fn fitness(&self) -> Fitness<'_> {
        Fitness { node: self, parts: self.parts() }
    }
}

/// What node heartbeats tell of the nodes' disks, links and clocks. Made by [`Node::fitness`]. No call waits.
#[derive(Clone, Copy)]
pub struct Fitness<'a> {
    node: &'a Node,
    parts: &'a NodeParts,
}

impl Fitness<'_> {
    /// Why this node serves worse than it should; empty if it is sound. A service whose clients choose their nodes should send
    /// them elsewhere after [`Impairment::CutOff`] or [`Impairment::BrokenLink`]: this node may not know the leaders.
    pub fn impairments(self) -> Vec<Impairment> {
        self.parts.directory.fitness.impairments()
    }

    /// As [`Node::unready`], for the clients of one service: the groups `ignored` do not count, nor does any service's
    /// [refusal](Self::refusal).
    pub fn unready_except(self, ignored: &BTreeSet<GroupId>) -> Vec<String> {
        readiness::unready_except(self.parts, ignored)
    }

    /// How long this node has run. At first it knows little of the others.
    pub fn uptime(self) -> Duration {
        self.parts.clock.now().since_start()
    }

    /// The pairs of running nodes, ascending, whose links have been broken or slow for an election timeout, as far as one of
    /// them has told this node.
    pub fn faulty_links(self) -> Vec<(NodeId, NodeId)> {
        self.parts.directory.fitness.conditions().faulty_links().collect()
    }

    /// The peers that have confirmed no heartbeat of the last 1.5 election timeouts. They are down, or their links too bad for
    /// an election, even if they still answer calls.
    pub fn unheard_peers(self) -> BTreeSet<NodeId> {
        self.parts.unheard_peers()
    }

    /// The nodes in reach, this one included, whose heartbeats report [`Impairment::DiskStalled`].
    pub fn stalled_nodes(self) -> BTreeSet<NodeId> {
        self.parts.directory.fitness.conditions().stalled_nodes()
    }

    /// Whether this node's cluster is new, and would not survive the loss of one disk yet: its registry lacks its voters.
    pub fn awaits_registry(self) -> bool {
        first_nodes::await_registry(self.parts)
    }

    /// Whether the group may go on out of this node's reach. Calls here wait in vain or take a detour, so a service should send its clients
    /// to another node, unless [`Self::leader_by_detour`] names a leader. That is so if calls to the leader are stuck on a slow link. It is also so if this node has reached no
    /// leader for 1.5 election timeouts, and lacks a majority of the voters or one that others reach.
    ///
    /// False for an unknown group, and for one that has no quorum without the nodes in reach. It is cheap enough for each request.
    pub fn is_cut_off_from(self, group: GroupId) -> bool {
        self.parts.is_cut_off_from(group)
    }

    /// A group's leader and term, if that leader is behind a faulty link and this node's calls reach it through another replica.
    /// A service may then keep its clients, despite [`Self::is_cut_off_from`].
    ///
    /// It is the result of a read that is repeated every election timeout, or less often with hundreds of such groups.
    pub fn leader_by_detour(self, group: GroupId) -> Option<(NodeId, Term)> {
        self.parts.leader_by_detour(group)
    }

    /// Whether this node [is cut off from](Self::is_cut_off_from) a group, and has no [detour](Self::leader_by_detour) either.
    pub fn is_out_of_reach(self, group: GroupId) -> bool {
        self.is_cut_off_from(group) && self.leader_by_detour(group).is_none()
    }

    /// False while `node`, which may be this one, has replicas that apply nothing or fall behind although others go on, and
    /// while its heartbeats are missing. Its replicas may still count as in sync. A service that lets followers answer clients should not send them there.
    pub fn keeps_up(self, node: NodeId) -> bool {
        !self.parts.unheard_peers().contains(&node)
            && self.parts.directory.fitness.conditions().keeps_up(node)
    }

    /// Tells all nodes that the partitions of topics of `kind` meet an obstacle here, or no longer. Leaders then move to voters
    /// without it. It lasts until the node stops.
    pub fn set_obstacle(self, kind: &str, obstacle: Obstacle, is_present: bool) {
        self.parts.directory.fitness.conditions().set_obstacle(kind, obstacle, is_present);
    }

    /// The obstacles that this node and its live peers report for the topics of `kind`, each with its node.
    pub fn obstacles(self, kind: &str) -> Vec<(NodeId, Obstacle)> {
        self.parts.directory.fitness.conditions().obstacles(kind)
    }

    /// Says why the service of `kind` refuses all its clients here, or with `None` that it serves them. A refusal brings
    /// [`Obstacle::NoListener`] until it ends. [`Node::unready`] has the reason while a peer that has run for 15 s lacks that obstacle. If no node
    /// does better, a load balancer must keep them all for the other services.
    pub fn set_refusal(self, kind: &str, why: Option<&str>) {
        self.set_refusal_by("", kind, why);
    }

    /// As [`Self::set_refusal`], for one of several parts of a process. The refusal lasts while any `source` has a reason.
    pub fn set_refusal_by(self, source: &str, kind: &str, why: Option<&str>) {
        self.parts.directory.fitness.set_refusal(kind, source, why);
    }

    /// A reason that was given to [`Self::set_refusal`] and still holds, whether or not a peer does better.
    pub fn refusal(self, kind: &str) -> Option<String> {
        self.parts.directory.fitness.refusals().get(kind).cloned()
    }

    /// Tells all nodes which groups with replicas here have reached a quota of their service. The verdict on those that this
    /// node leads is then [`Outage::AtQuota`]. Each call replaces the one before, and the first 4,096 groups count.
    pub fn set_at_quota(self, groups: &[GroupId]) {
        self.parts.directory.fitness.conditions().set_at_quota(groups.iter().copied());
    }

    /// Whether any node says that it leads this group, and that it hangs there.
    pub fn is_hung(self, group: GroupId) -> bool {
        self.parts.directory.fitness.conditions().is_hung(group)
    }

    /// Whether a group has no [outage](Self::outage), or only [`Outage::AtQuota`].
    pub fn commits(self, group: GroupId) -> bool {
        self.parts.commits(group)
    }

    /// Has the node set the obstacles of `kind` by its free space, for a service that stores bulk data. [`Obstacle::LowSpace`] begins
    /// at a margin of 5 % of the disk, but 256 MiB to 4 GiB, and a quarter at most. [`Obstacle::NoSpace`] begins at a quarter of that
    /// margin. The node also reserves up to 128 MiB for deletions on a full disk. It lasts until the node stops.
    ///
    /// The service should refuse new data while [`Self::outage`] is [`Outage::NoSpace`]. Groups outside of topics get that verdict
    /// without this call, once too many of their voters are [short of space](Node::is_short_of_space).
    pub fn keep_space_margin(self, kind: &str) {
        if let Some(adapters) = self.node.adapters() {
            let kinds = adapters.margin_kinds.lock();
            kinds.unwrap_or_else(PoisonError::into_inner).insert(kind.to_owned());
        }
    }

    /// Why a group's clients cannot write, as its leader and the nodes last reported it here; `None` if they can. A group that
    /// this node does not know has [`Outage::NoLeader`].
    pub fn outage(self, group: GroupId) -> Option<Outage> {
        self.parts.outage(group)
    }

    /// The [outage](Self::outage) of a group that has a leader and still takes no writes; `None` without a leader.
    pub fn write_outage(self, group: GroupId) -> Option<Outage> {
        self.parts.write_outage(group)
    }

    /// The [outage](Self::outage) if the replicas on the nodes `stopped` were out of sync. If the leader is among them, it is
    /// [`Outage::NoLeader`] where broken links would keep the others from electing one, and [`Outage::NoListener`] where none has a listener.
    pub fn outage_without(self, group: GroupId, stopped: &BTreeSet<NodeId>) -> Option<Outage> {
        self.parts.outage_without(group, stopped)
    }

    /// The time since a quorum last confirmed [`Node::metadata`]; usually less than a second. `None` if none has since the start.
    /// A service should not present older settings or members as current.
    pub fn metadata_age(self) -> Option<Duration> {
        self.parts.registry_view().age()
    }

    /// Whether the registry itself was [recovered](crate::recovery) within the last ten minutes. Ask after [`Node::read_metadata`](crate::Node::read_metadata).
    ///
    /// It may then lack a change that no survivor has read, such as a longer retention. Whatever deletes by a topic's settings
    /// should wait, so that an operator can repeat the change. Below cluster version 14 the ten minutes begin anew at each start of this node.
    pub fn is_just_recovered(self) -> bool {
        self.parts.registry_view().is_just_recovered(self.time_ms())
    }

    /// The wall time in milliseconds since the Unix epoch: this node's, or that of most nodes if it differs by more than 5 s.
    /// A step that no other node can confirm counts after ten minutes.
    pub fn time_ms(self) -> u64 {
        self.parts.time_ms()
    }

    /// The time for whatever deletes by age: [`Self::time_ms`], or a peer's earlier one while no majority has decided between them.
    /// `None` while this node reaches no majority of the nodes: it may have started with a wrong clock.
    pub fn expiry_time_ms(self) -> Option<u64> {
        self.parts.expiry_time_ms()
    }
}
