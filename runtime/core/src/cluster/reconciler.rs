//! Reconciler: what one node does next to reach the registry's desired state.
//!
//! ```text
//! Registry (confirmed) ─┐
//! this node's replicas ─┴→ steps ─→ create, fetch, delete a replica of this node
//!                                └→ for a group that is led here: change its members, transfer leadership
//! ```
//!
//! A pure function: whatever was lost, refused or half done is found again in the next pass.
//!
//! Promise: a replica is created empty only while the registry says that it is one of a new group's first;
//! it is deleted only once the registry says that it is retired, or has dropped its record. Both hold if the registry was read whole and
//! linearizably since the process started, never goes back, and the steps of one pass are carried out or
//! dropped before the next one.
//! Not here: who votes, which the group's own log decides; the order of a change within Raft.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::cluster::conf_change::ConfChange;
use crate::cluster::peer_data::Replacement;
use crate::cluster::registry::{
    Command, GroupRecord, NodeRecord, NodeState, REGISTRY_GROUP, Registry, ReplicaRecord,
    ReplicaState,
};
use crate::entry::{Configuration, Member};
use crate::ids::{GroupId, LogIndex, NodeId, ReplicaId};
use crate::mutation::Mutation;
use lead::Led;

/// A learner this many entries behind has caught up.
pub const LAG_MAX: u64 = 1_000;

/// The progress of a group's member, as its leader sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// Whether it has answered lately.
    pub is_active: bool,
    /// Entries that it lacks.
    pub lag: u64,
}

impl Progress {
    /// Whether it would be a useful voter at once.
    pub fn has_caught_up(self) -> bool {
        self.is_active && self.lag <= LAG_MAX || Mutation::EarlyPromotion.is_on()
    }
}

/// One of this node's replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalReplica {
    /// Its id; 0 if that cannot be read.
    pub replica: ReplicaId,
    /// The configuration that is in force here.
    pub configuration: Arc<Configuration>,
    /// The members' progress, its own included, if it leads. Silent learners are left out if their nodes have no connection, or if they
    /// are out of service beside a single voter.
    pub led: Option<BTreeMap<ReplicaId, Progress>>,
    /// Whether it was taken out of service because its data is damaged.
    pub is_damaged: bool,
}

/// This node as its reconciler sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalNode {
    /// The node.
    pub node: NodeId,
    /// The number of its data directory.
    pub data: u64,
    /// Every replica in it.
    pub replicas: BTreeMap<GroupId, LocalReplica>,
}

/// A step of a node. It may be repeated, and may fail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Create this node's replica of a new group.
    Create {
        /// The group.
        group: GroupId,
        /// Its name.
        name: String,
        /// The replica.
        replica: ReplicaId,
        /// All members that the group is created with.
        members: Vec<Member>,
    },
    /// Fetch a snapshot of a group's state, which creates this node's replica.
    Fetch {
        /// The group.
        group: GroupId,
        /// Its name.
        name: String,
        /// The replica.
        replica: ReplicaId,
        /// The node that has the snapshot.
        from: NodeId,
    },
    /// Delete this node's replica with all that it stores.
    Delete {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// Have this node's damaged replica replaced, if others serve its group.
    Replace {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// Propose a change of members, unless the configuration is another one by now.
    Change {
        /// The group.
        group: GroupId,
        /// The index of the configuration that the change was made for.
        seen: LogIndex,
        /// The change.
        change: ConfChange,
    },
    /// Tell the registry that a group has the desired members. The node first reads from the
    /// group, linearizably, and does nothing if the configuration is another one then: a leader that was
    /// deposed does not know.
    Settle {
        /// The group.
        group: GroupId,
        /// The index of the configuration that was compared.
        seen: LogIndex,
        /// The record that it was compared with.
        generation: u64,
    },
    /// Transfer leadership.
    HandOver {
        /// The group.
        group: GroupId,
        /// The node that is to lead.
        to: NodeId,
    },
    /// Tell the registry of these groups, which are stored here.
    Register(Vec<GroupId>),
    /// Tell the registry.
    Tell(Command),
}

/// Whether a group's leader may have something to do: then it needs to know the members' progress.
pub fn has_pending_change(
    registry: &Registry,
    leader: NodeId,
    group: GroupId,
    configuration: &Configuration,
) -> bool {
    let Some(record) = registry.groups().get(&group) else { return false };
    let members = [&configuration.voters, &configuration.learners];
    let is_settled = record.is_settled
        && configuration.voters_outgoing.is_empty()
        && registry.desired(group, record)
            == members.map(|ids| ids.iter().copied().collect::<BTreeSet<_>>());
    let is_member = |node: &NodeRecord| node.state == NodeState::Member;
    !is_settled || !registry.nodes().get(&leader).is_some_and(is_member)
}

/// The next steps of a node. Deletions come last, for they cannot be taken back.
pub fn next(registry: &Registry, local: &LocalNode) -> Vec<Step> {
    let Some(own) = registry.nodes().get(&local.node) else { return Vec::new() };
    if own.state == NodeState::Leaving && own.data == 0 {
        return after_given_up(registry, local);
    }
    if own.data != local.data {
        // What the registry says may be about another directory.
        let (node, data, replaces) = (local.node, local.data, own.data);
        let join = Step::Tell(Command::JoinNode { node, data, replaces });
        let is_new = own.data == 0 || local.replicas.is_empty();
        return if own.is_member() && is_new { vec![join] } else { Vec::new() };
    }
    let mut steps: Vec<Step> = unregistered(registry, local, own).into_iter().collect();
    let mut deletions = Vec::new();
    let is_late = lacks_registry(registry, local);
    let groups: BTreeSet<_> =
        registry.groups_on(local.node).chain(local.replicas.keys().copied()).collect();
    for (group, record) in groups.iter().filter_map(|id| registry.groups().get_key_value(id)) {
        let stored = local.replicas.get(group);
        if !record.is_removed && stored.is_some_and(|s| is_apart(registry, local.node, record, s)) {
            continue;
        }
        let here =
            || record.replicas.iter().filter(|(_, r)| r.node == local.node && r.data == own.data);
        // A node has one replica of a group at a time: an unreadable one is the oldest that it is known to have.
        let oldest = here().map(|(replica, _)| *replica).next();
        let is_it = |stored: &LocalReplica, replica| {
            stored.replica == replica || stored.replica.get() == 0 && oldest == Some(replica)
        };
        for (replica, desired) in here() {
            if desired.state == ReplicaState::Retired {
                let is_stored = stored.is_some_and(|stored| is_it(stored, *replica));
                deletions.push(delete(*group, *replica, is_stored));
            } else if stored.is_some_and(|stored| is_it(stored, *replica) && stored.is_damaged) {
                steps.push(Step::Replace { group: *group, replica: *replica });
            } else if stored.is_none() && (*group == REGISTRY_GROUP || !is_late) {
                steps.extend(begin(*group, record, *replica, desired));
            }
        }
        if let Some(replica) = stored
            && let Some(progress) = &replica.led
            && !record.is_removed
        {
            let (node, group) = (local.node, *group);
            steps.extend(Led { registry, node, group, record, replica, progress }.next());
        }
    }
    deletions.extend(left_over(registry, local));
    steps.extend(deletions);
    steps
}

/// The steps of a node that was called dead and runs: it transfers the leadership of its groups, which saves them, and deletes
/// those that were removed, whose names may be in use again.
fn after_given_up(registry: &Registry, local: &LocalNode) -> Vec<Step> {
    let (node, mut steps, mut deletions) = (local.node, Vec::new(), Vec::new());
    for (&group, replica) in &local.replicas {
        let is_own = |record: &&GroupRecord| {
            let known = record.replicas.get(&replica.replica);
            known.is_some_and(|known| known.node == node && known.data == local.data)
        };
        if registry.is_forgotten(group) {
            deletions.push(Step::Delete { group, replica: replica.replica });
        } else if let Some(record) = registry.groups().get(&group).filter(is_own)
            && let Some(progress) = &replica.led
        {
            steps.extend(Led { registry, node, group, record, replica, progress }.next());
        }
    }
    steps.extend(deletions);
    steps
}

/// Groups that were bootstrapped here apart from those that the cluster has under the same ids. Neither continues the
/// other, so both stay as they are.
pub fn bootstrapped_apart(registry: &Registry, local: &LocalNode) -> Vec<GroupId> {
    let has_registered = registry.nodes().get(&local.node).is_some_and(|own| own.has_registered);
    let is_apart = |(group, stored): &(&GroupId, &LocalReplica)| {
        let record = registry.groups().get(group).filter(|it| has_registered && !it.is_removed);
        record.is_some_and(|record| is_apart(registry, local.node, record, stored))
    };
    local.replicas.iter().filter(is_apart).map(|(group, _)| *group).collect()
}

/// Whether a stored replica is of another group than the registry's record. Ids below those that the registry gives
/// repeat from group to group, so a group that is as it was bootstrapped must also have all first members of the record.
fn is_apart(
    registry: &Registry,
    node: NodeId,
    record: &GroupRecord,
    stored: &LocalReplica,
) -> bool {
    let is_first = |replica: ReplicaId| replica.get() != 0 && !registry.has_numbered(replica);
    let is_here = record.replicas.get(&stored.replica).is_some_and(|replica| replica.node == node);
    let Configuration { members, index, .. } = &*stored.configuration;
    let is_unknown = |(replica, desired): (&ReplicaId, &ReplicaRecord)| {
        is_first(*replica)
            && desired.state == ReplicaState::Wished
            && !members.iter().any(|member| member.replica == *replica)
    };
    let is_as_bootstrapped = *index == LogIndex::ZERO && !members.is_empty();
    let lacks_some = is_as_bootstrapped && record.replicas.iter().any(is_unknown);
    is_first(stored.replica) && (!is_here || lacks_some)
}

/// What a node tells the registry of peers that have lost their data, once these were not heard of for long.
pub fn replaced<'a>(
    registry: &'a Registry,
    replacements: &'a [Replacement],
) -> impl Iterator<Item = Step> + 'a {
    replacements.iter().filter_map(|&Replacement { peer, known, shown }| {
        let node = registry.nodes().get(&peer)?;
        if node.state == NodeState::Leaving && node.data == known {
            // Its replicas are gone, and it will never say so.
            return Some(Step::Tell(Command::RemoveNode { node: peer, is_dead: true }));
        }
        // It may have lost its data before it ever joined.
        let returns = node.is_member() && (node.data == known || node.data == 0);
        returns.then_some(Step::Tell(Command::JoinNode {
            node: peer,
            data: shown,
            replaces: known,
        }))
    })
}

/// Whether this node is to have a replica of the registry, and has none yet. It comes before all others: a node
/// with groups and without the registry would take its file for all that there is.
fn lacks_registry(registry: &Registry, local: &LocalNode) -> bool {
    let is_here = |r: &ReplicaRecord| r.node == local.node && r.state == ReplicaState::Wished;
    let record = registry.groups().get(&REGISTRY_GROUP);
    !local.replicas.contains_key(&REGISTRY_GROUP)
        && record.is_some_and(|record| record.replicas.values().any(is_here))
}

/// The groups that are here, once; later those that the registry has never known.
fn unregistered(registry: &Registry, local: &LocalNode, own: &NodeRecord) -> Option<Step> {
    let is_new =
        |group: &GroupId| !registry.groups().contains_key(group) && !registry.is_forgotten(*group);
    let stored = local.replicas.keys().copied().filter(|group| *group != REGISTRY_GROUP);
    if !own.has_registered {
        return Some(Step::Register(
            stored.filter(|_| !Mutation::StoredGroupLeftOut.is_on()).collect(),
        ));
    }
    let new: Vec<GroupId> = stored.filter(is_new).collect();
    (!new.is_empty()).then_some(Step::Register(new))
}

/// Replicas that were retired before they were here: a snapshot arrived after the registry heard that there was
/// nothing to delete.
fn left_over(registry: &Registry, local: &LocalNode) -> impl Iterator<Item = Step> {
    let is_gone = |group: &GroupId, replica: ReplicaId| {
        let record = registry.groups().get(group);
        let is_absent = |record: &GroupRecord| !record.replicas.contains_key(&replica);
        registry.has_numbered(replica)
            && record.map_or_else(|| registry.is_forgotten(*group), is_absent)
    };
    let gone = local.replicas.iter().filter(move |(group, local)| is_gone(group, local.replica));
    gone.map(|(group, local)| Step::Delete { group: *group, replica: local.replica })
}

fn delete(group: GroupId, replica: ReplicaId, is_stored: bool) -> Step {
    if is_stored {
        Step::Delete { group, replica }
    } else {
        Step::Tell(Command::ReplicaGone { group, replica })
    }
}

/// How a replica that is not here comes into being.
fn begin(
    group: GroupId,
    record: &GroupRecord,
    replica: ReplicaId,
    desired: &ReplicaRecord,
) -> Option<Step> {
    let name = record.name.clone();
    if record.first.iter().any(|member| member.replica == replica) {
        return Some(Step::Create { group, name, replica, members: record.first.clone() });
    }
    let from = desired.donor.filter(|_| desired.state == ReplicaState::Wished)?;
    Some(Step::Fetch { group, name, replica, from })
}

mod lead;

#[cfg(test)]
mod tests;
