//! A partition's replicas as Kafka lists them, and the checks of lists that clients send.
//!
//! Promise: the preferred leader is first. Learners follow the voters, and replicas that are leaving are last.

use polyraft::{Leadership, NodeId, Registry, ReplicaState};

use super::failure::Failure;
use super::names::Partition;
use super::replica_order;
use crate::protocol::ErrorCode;

/// The runtime's limit for one group.
const REPLICAS_MAX: usize = 7;

/// The nodes of one partition.
#[derive(Debug)]
pub struct Replicas {
    /// Where it should be.
    pub desired: Vec<NodeId>,
    /// Where it is until its move is complete.
    pub leaving: Vec<NodeId>,
}

impl Replicas {
    /// Without a preference the present leader counts as preferred.
    pub fn of(registry: &Registry, partition: Partition<'_>, led: Option<&Leadership>) -> Self {
        let assignment = registry.assignment(partition.group).unwrap_or_default();
        let mut desired: Vec<_> = assignment.voters.into_iter().collect();
        let preferred = assignment.leader.or(led.map(|led| led.leader));
        if let Some(place) = desired.iter().position(|node| Some(*node) == preferred) {
            desired[..=place].rotate_right(1);
            replica_order::arrange(partition.topic.config(), partition.index, &mut desired[1..]);
        }
        desired.extend(assignment.learners);
        let records = registry.groups().get(&partition.group).into_iter();
        let mut leaving: Vec<_> = (records.flat_map(|group| group.replicas.values()))
            .filter(|it| it.state == ReplicaState::Leaving && !desired.contains(&it.node))
            .map(|replica| replica.node)
            .collect();
        leaving.sort();
        leaving.dedup();
        Self { desired, leaving }
    }

    /// All of them.
    pub fn all(&self) -> impl Iterator<Item = NodeId> {
        self.desired.iter().chain(&self.leaving).copied()
    }
}

/// Kafka's id of a node; -1 if it does not fit.
pub fn broker_id(node: NodeId) -> i32 {
    node.get().try_into().unwrap_or(-1)
}

/// The nodes that a client lists for a partition, which must be `count` if that is given.
pub fn check_list(
    registry: &Registry,
    ids: &[i32],
    count: Option<usize>,
) -> Result<Vec<NodeId>, Failure> {
    let refuse = |why: String| Err(Failure::invalid_assignment(why));
    if !(1..=REPLICAS_MAX).contains(&ids.len()) {
        return refuse(format!("{} replicas: a partition has 1 to {REPLICAS_MAX}", ids.len()));
    }
    let mut nodes = Vec::new();
    for id in ids {
        match usable_nodes(registry).find(|node| u64::try_from(*id) == Ok(node.get())) {
            None => return refuse(format!("replicas {ids:?}: the cluster has no broker {id}")),
            Some(node) if nodes.contains(&node) => {
                return refuse(format!("replicas {ids:?}: broker {id} appears more than once"));
            }
            Some(node) => nodes.push(node),
        }
    }
    match count.filter(|count| *count != nodes.len()) {
        Some(count) => refuse(format!("replicas {ids:?}: the other partitions have {count}")),
        None => Ok(nodes),
    }
}

/// A replication factor as a number of voters, if the cluster has enough nodes.
pub fn check_factor(registry: &Registry, factor: i16) -> Result<u8, Failure> {
    let nodes = usable_nodes(registry).count();
    let allowed = 1..=nodes.min(REPLICAS_MAX);
    u8::try_from(factor).ok().filter(|voters| allowed.contains(&(*voters).into())).ok_or_else(
        || {
            let rule =
                format!("from 1 to {REPLICAS_MAX}, and at most the number of nodes, {nodes}");
            let why = format!("replication factor {factor}: it must be {rule}");
            Failure::new(ErrorCode::INVALID_REPLICATION_FACTOR, why)
        },
    )
}

/// The members that have joined.
fn usable_nodes(registry: &Registry) -> impl Iterator<Item = NodeId> {
    let nodes = registry.nodes().iter();
    nodes.filter(|(_, node)| node.is_member() && node.data != 0).map(|(id, _)| *id)
}
