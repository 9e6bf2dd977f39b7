//! Fitness: what this node enters in its [table](crate::directory::fitness), and what follows from that for time and groups.

use polyraft_core::cluster::fitness::{DiskCondition, Outage};
use polyraft_core::cluster::registry::REGISTRY_GROUP;
use polyraft_core::ids::GroupId;
use polyraft_core::time::Moment;

use crate::disk::log_writer_progress::STALL_MAX;
use crate::node::node_parts::NodeParts;

impl NodeParts {
    /// Before each round of heartbeats.
    pub(super) fn review_fitness(&self, now: Moment) {
        let stall = self.log_progress.stalled_for(now).max(self.slots.disk.state_stall.lasts(now));
        let disk = match stall {
            _ if stall >= STALL_MAX.max(2 * self.election_timeout()) => DiskCondition::Stalled,
            _ if stall >= self.election_timeout() => DiskCondition::Slow,
            _ => DiskCondition::Sound,
        };
        let (fitness, peers) = (&self.directory.fitness, self.peers());
        fitness.conditions().review(now, &peers, disk);
        fitness.review_clocks(self.clock.wall_ms(), now);
    }

    /// The wall time that this node stamps, in milliseconds since the Unix epoch: that of most nodes, if its own clock is wrong.
    pub fn time_ms(&self) -> u64 {
        self.directory.fitness.time_ms(self.clock.wall_ms(), self.clock.now())
    }

    /// Why a group's clients cannot write; `None` if they can.
    pub fn outage(&self, group: GroupId) -> Option<Outage> {
        let registry = self.registry_view().newest();
        let topic = registry.as_ref().and_then(|it| it.partition_of(group)).map(|(topic, _)| topic);
        let (kind, minimum) = topic.map_or(("", 0), |topic| (topic.kind(), topic.min_in_sync()));
        let led = self.directory.leaders.of(group);
        let outage =
            self.directory.fitness.conditions().outage(led.as_deref(), kind, minimum.into());
        // The registry takes changes on a short disk: they may free space.
        outage.filter(|it| group != REGISTRY_GROUP || !matches!(it, Outage::NoSpace { .. }))
    }
}
