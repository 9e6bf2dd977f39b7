//! Heartbeat round: what this node says in its [heartbeats](crate::directory::heartbeats).

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

use polyraft_core::cluster::leader_reports::LeaderReports;
use polyraft_core::cluster::node_support::NodeSupport;
use polyraft_core::ids::NodeId;
use polyraft_core::mutation::Mutation;
use polyraft_core::split_mix::mix;
use polyraft_core::time::Moment;

use crate::directory::heartbeats::Round;
use crate::node::node_parts::NodeParts;

impl NodeParts {
    /// Starts the exchange of node heartbeats, unless it has begun, and reads the cluster version anew.
    pub(crate) fn begin_heartbeats(&self) {
        let now = self.clock.now();
        self.directory.beats.begin(now, || {
            self.directory.fitness.conditions().begin(self.node, self.election_timeout());
            self.directory.fitness.review_clocks(self.clock.wall_ms(), now);
            self.directory
                .leaders
                .begin(LeaderReports::new(self.node, mix(mix(self.data) ^ self.incarnation)));
            let mut support =
                NodeSupport::new(self.data, self.incarnation, self.election_timeout(), now);
            support.set_peers(acquaintances(self));
            support
        });
        self.note_cluster_version();
    }

    /// Stores the cluster version for frequent readers.
    pub(crate) fn note_cluster_version(&self) {
        self.directory.beats.set_cluster_version(self.cluster_version());
    }

    /// Called at each tick; sends heartbeats if `is_heartbeat`. Returns whether the live nodes have changed.
    pub(crate) fn pulse(&self, now: Moment, is_heartbeat: bool) -> bool {
        if is_heartbeat {
            self.note_cluster_version();
            self.review_fitness(now);
            self.slots.cluster.reconciler_silence.fetch_add(1, Relaxed);
        }
        self.directory.leaders.pulse(now, self.election_timeout(), &*self.transport);
        let round = is_heartbeat.then(|| Round {
            peers: self.peers(),
            acquaintances: acquaintances(self),
            can_lead: self.can_lead(now),
            sequence: self.log_progress.sequence(),
            disk_percent: self
                .disk_usage()
                .map_or(0, |(used, total)| used.saturating_mul(100).div_ceil(total) as u32),
            wall_ms: self.clock.wall_ms(),
            hold_version: self.settings.hold_version.filter(|_| !Mutation::HoldUnannounced.is_on()),
            directory: &self.directory,
            register: &*self.register,
            transport: &*self.transport,
        });
        self.directory.beats.pulse(now, self.log_progress.stalled_for(now), round)
    }
}

/// Every node that may count on an earlier incarnation of this one: also those that are not connected yet, because only
/// the registry knows them.
fn acquaintances(parts: &NodeParts) -> BTreeSet<NodeId> {
    let map = parts.cluster.map();
    let mapped = map.nodes.keys().copied().filter(|node| *node != parts.node);
    mapped.chain(parts.peers()).collect()
}
