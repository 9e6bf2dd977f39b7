//! Absent members: those that answer their leader, and on which no change of members may count all the same.
//!
//! A leader remembers for an election timeout who answered, and a half-working node goes on answering. A group that shrank onto
//! such a member would stop, and one that handed over to it would get the leadership back.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use polyraft_core::cluster::fitness::Obstacle;
use polyraft_core::cluster::health::Inventory;
use polyraft_core::cluster::reconciler::Progress;
use polyraft_core::cluster::topic::PartitionName;
use polyraft_core::entry::Member;
use polyraft_core::ids::{NodeId, ReplicaId};
use polyraft_core::mutation::Mutation;
use polyraft_core::status::GroupStatus;

use crate::control::maintenance::is_connected;
use crate::control::survey;
use crate::node::node_parts::NodeParts;

/// For one pass of the reconciler.
pub(super) struct AbsentMembers<'a> {
    parts: &'a NodeParts,
    /// Of the peers that were asked; `None` if one has not answered.
    inventories: BTreeMap<NodeId, Option<Inventory>>,
}

impl<'a> AbsentMembers<'a> {
    pub fn new(parts: &'a NodeParts) -> Self {
        Self { parts, inventories: BTreeMap::new() }
    }

    /// Marks those of the group with this `status` as inactive, and drops the learners that it should not wait for.
    pub async fn mark(&mut self, status: &GroupStatus, led: &mut BTreeMap<ReplicaId, Progress>) {
        for (&replica, progress) in led.iter_mut().filter(|(_, it)| it.is_active) {
            let member = status.configuration.node_of(replica).map(|node| Member { replica, node });
            progress.is_active = match member {
                Some(member) => {
                    self.is_sound(member.node) && !self.is_bypassed(status, member).await
                }
                None => false,
            };
        }
        let configuration = &status.configuration;
        let runs = |replica| {
            configuration.node_of(replica).is_some_and(|node| is_connected(self.parts, node))
        };
        led.retain(|id, progress| progress.is_active || configuration.is_voter(*id) || runs(*id));
        if configuration.voters.len() == 1 && led.values().filter(|it| it.is_active).count() == 2 {
            self.drop_out_of_service(status, led).await;
        }
    }

    /// A single voter waits for two learners at once. One that is silent may still get its snapshot, or be faulted for good.
    async fn drop_out_of_service(
        &mut self,
        status: &GroupStatus,
        led: &mut BTreeMap<ReplicaId, Progress>,
    ) {
        for &member in &status.configuration.members {
            if led.get(&member.replica).is_some_and(|it| !it.is_active)
                && !status.configuration.is_voter(member.replica)
                && (!self.is_sound(member.node) || self.is_out(status, member).await)
            {
                led.remove(&member.replica);
            }
        }
    }

    fn is_sound(&self, node: NodeId) -> bool {
        let parts = self.parts;
        let is_late = parts.unheard_peers().contains(&node);
        let is_connected = is_connected(parts, node);
        let conditions = parts.directory.fitness.conditions();
        // Links that are all as bad stop no change.
        let has_worse_links =
            is_late && !conditions.own().is_cut_off || conditions.is_harder_to_call(node);
        is_connected
            && !conditions.is_log_stalled(node)
            && (!has_worse_links || Mutation::HalfWorkingMembersCounted.is_on())
    }

    /// A replica on a full disk is left to the leader's test of the next voters: it may serve again once it is needed.
    async fn is_bypassed(&mut self, status: &GroupStatus, member: Member) -> bool {
        let (parts, node) = (self.parts, member.node);
        let may_be_stuck = {
            let conditions = parts.directory.fitness.conditions();
            !conditions.keeps_up(node)
                && !conditions.has_obstacle(
                    node,
                    PartitionName::kind_of(&status.name),
                    Obstacle::NoSpace,
                )
        };
        if node == parts.node || !may_be_stuck || Mutation::HalfWorkingMembersCounted.is_on() {
            return false;
        }
        self.is_out(status, member).await
    }

    /// Whether the member's node says that it has this replica, and that it does not serve.
    async fn is_out(&mut self, status: &GroupStatus, Member { replica, node }: Member) -> bool {
        let inventory = match self.inventories.entry(node) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                new.insert(survey::inventory_of(self.parts, node, survey::ANSWER_MAX).await)
            }
        };
        // Without an answer it may be any of them.
        let Some(inventory) = inventory else { return true };
        inventory.replicas.get(&status.group).is_some_and(|it| it.replica == replica && !it.serves)
    }
}
