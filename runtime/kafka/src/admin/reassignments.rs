//! AlterPartitionReassignments and ListPartitionReassignments: moves of partitions to other brokers.
//!
//! ```text
//! move the groups → prefer the first node of each list → note order and replication factor in the topic
//! ```
//!
//! Promise: each step may be repeated, so a retry completes a request that has timed out.
//! A reassigned partition is pinned: the balancer no longer moves or repairs it. The list includes the balancer's own moves.

use std::collections::{BTreeMap, HashSet};

use polyraft::{GroupId, NodeId, Registry, Topic};
use tokio::task::coop::consume_budget;

use super::failure::{self, Failure};
use super::names::{self, Partition};
use super::registry_calls::{RegistryCalls, TopicChange};
use super::replica_order;
use super::replicas::{self, Replicas, broker_id};
use crate::cluster::Cluster;
use crate::protocol::ErrorCode;
use crate::protocol::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ReassignablePartition,
    ReassignablePartitionResponse, ReassignableTopic, ReassignableTopicResponse,
};
use crate::protocol::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
    ListPartitionReassignmentsTopics, OngoingPartitionReassignment, OngoingTopicReassignment,
};
use crate::security::{Caller, Operation};
use crate::topic_settings::MIN_IN_SYNC;

/// Starts or cancels moves. It does not wait for the data.
pub async fn alter_partition_reassignments(
    cluster: &Cluster,
    caller: &Caller,
    _version: i16,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let (calls, mut responses) = (RegistryCalls::new(cluster, request.timeout_ms), Vec::new());
    let may_resize = request.allow_replication_factor_change;
    let outcome = async {
        failure::require_on_cluster(caller, Operation::Alter)?;
        let (registry, mut seen) = (calls.read().await?, HashSet::new());
        for topic in request.topics {
            consume_budget().await;
            let partitions =
                reassign_topic(calls, &registry, (&topic, may_resize), &mut seen).await;
            responses.push(ReassignableTopicResponse { name: topic.name, partitions });
        }
        Ok(())
    };
    let (error_code, error_message) = failure::fields(outcome.await);
    AlterPartitionReassignmentsResponse {
        allow_replication_factor_change: may_resize,
        error_code,
        error_message,
        responses,
        ..Default::default()
    }
}

/// A partition and its new nodes; `None` cancels its move.
type Move<'a> = (Partition<'a>, Option<Vec<NodeId>>);

async fn reassign_topic(
    calls: RegistryCalls<'_>,
    registry: &Registry,
    (asked, may_resize): (&ReassignableTopic, bool),
    seen: &mut HashSet<GroupId>,
) -> Vec<ReassignablePartitionResponse> {
    let mut moves = Vec::new();
    for partition in &asked.partitions {
        consume_budget().await;
        moves.push(match check(registry, &asked.name, partition, may_resize) {
            Ok((it, _)) if !seen.insert(it.group) => Err(Failure::duplicate("partition")),
            outcome => outcome,
        });
    }
    move_groups(calls, &mut moves).await;
    for next in &mut moves {
        if let Ok(accepted) = next
            && let Err(failure) = finish(calls, registry, accepted).await
        {
            *next = Err(failure);
        }
    }
    let made: Vec<_> = moves.iter().flatten().collect();
    let noted = note_in_topic(calls, registry, &made).await;
    let respond = |(asked, outcome): (&ReassignablePartition, Result<Move<'_>, Failure>)| {
        let (error_code, error_message) = failure::fields(outcome.and_then(|_| noted.clone()));
        let partition_index = asked.partition_index;
        ReassignablePartitionResponse { partition_index, error_code, error_message }
    };
    asked.partitions.iter().zip(moves).map(respond).collect()
}

fn check<'a>(
    registry: &'a Registry,
    name: &str,
    asked: &ReassignablePartition,
    may_resize: bool,
) -> Result<Move<'a>, Failure> {
    let partition = Partition::named(registry, name, asked.partition_index)?;
    let Some(ids) = &asked.replicas else { return Ok((partition, None)) };
    let (nodes, minimum) =
        (replicas::check_list(registry, ids, None)?, partition.topic.min_in_sync());
    if nodes.len() < minimum.into() {
        let why = format!("replicas {ids:?}: {MIN_IN_SYNC} is {minimum}; lower that first");
        return Err(Failure::invalid_assignment(why));
    }
    let factor = Replicas::of(registry, partition, None).desired.len();
    if !may_resize && nodes.len() != factor {
        let why = format!(
            "replicas {ids:?}: the partition has {factor}, and the request allows no other number"
        );
        return Err(Failure::new(ErrorCode::INVALID_REPLICATION_FACTOR, why));
    }
    Ok((partition, Some(nodes)))
}

/// Starts all moves together, and replaces those that fail.
async fn move_groups(calls: RegistryCalls<'_>, moves: &mut [Result<Move<'_>, Failure>]) {
    let (mut starting, mut groups) = (Vec::new(), Vec::new());
    for next in moves {
        if let Ok((partition, Some(nodes))) = next {
            groups.push((partition.group, nodes.clone()));
            starting.push(next);
        }
    }
    if groups.is_empty() {
        return;
    }
    let outcomes = match calls.within(calls.cluster.node.move_groups(groups)).await {
        Ok(outcomes) => outcomes.into_iter().map(|it| it.map_err(Failure::from)).collect(),
        Err(late) => vec![Err(late); starting.len()],
    };
    for (next, outcome) in starting.into_iter().zip(outcomes) {
        if let Err(failure) = outcome {
            *next = Err(failure);
        }
    }
}

/// Chooses the leader of a move that has begun, or cancels one.
async fn finish(
    calls: RegistryCalls<'_>,
    before: &Registry,
    (partition, nodes): &Move<'_>,
) -> Result<(), Failure> {
    let (node, group) = (&calls.cluster.node, partition.group);
    let Some(nodes) = nodes else { return Ok(calls.within(node.cancel_move(group)).await??) };
    let (leader, preferred) =
        (nodes.first().copied(), before.assignment(group).and_then(|it| it.leader));
    if before.is_leader_pinned(group) && leader == preferred {
        return Ok(());
    }
    Ok(calls.within(node.set_preferred_leader(group, leader)).await??)
}

/// Stores the order of the lists. Once all partitions have another number of voters, that is the topic's replication factor.
async fn note_in_topic(
    calls: RegistryCalls<'_>,
    before: &Registry,
    moves: &[&Move<'_>],
) -> Result<(), Failure> {
    let Some((Partition { topic, .. }, _)) = moves.first() else { return Ok(()) };
    let after = calls.read().await?;
    let factor = common_factor(before, &after, topic).await;
    let decide = |topic: &Topic| {
        let mut config = topic.config().clone();
        let lists =
            moves.iter().map(|(it, nodes)| (it.index, nodes.as_deref().unwrap_or_default()));
        replica_order::store(&mut config, lists);
        // Kafka's tools name nodes to move a partition, not to turn its repair off.
        config.repairs_pinned = true;
        // A rule about datacentres is the operator's to change.
        if let Some(factor) = factor.filter(|_| config.spread.voters_in.is_empty()) {
            config.spread.voters = factor;
        }
        Ok(TopicChange::Alter(config))
    };
    calls.change_topic(topic, decide).await.map(drop)
}

/// The number of voters that all partitions have, unless the balancer has yet to bring them to the topic's.
async fn common_factor(before: &Registry, after: &Registry, topic: &Topic) -> Option<u8> {
    let (mut counts, mut has_changed, mut is_pinned) = (HashSet::new(), false, true);
    for Partition { group, .. } in Partition::all(after, topic) {
        consume_budget().await;
        let voters = |registry: &Registry| registry.assignment(group).map(|it| it.voters.len());
        counts.insert(voters(after)?);
        has_changed |= voters(before) != voters(after);
        is_pinned &= after.spread(group).is_none();
    }
    let is_common = counts.len() == 1 && (has_changed || is_pinned);
    counts.into_iter().next().filter(|_| is_common)?.try_into().ok()
}

/// Lists the moves that are under way, of all partitions or the named ones.
pub async fn list_partition_reassignments(
    cluster: &Cluster,
    caller: &Caller,
    _version: i16,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let mut moving = BTreeMap::<String, BTreeMap<u32, _>>::new();
    let outcome = async {
        failure::require_on_cluster(caller, Operation::Describe)?;
        let registry = RegistryCalls::new(cluster, request.timeout_ms).read().await?;
        for partition in select(&registry, request.topics).await {
            consume_budget().await;
            if let Some(ongoing) = ongoing(cluster, &registry, partition) {
                let name = partition.topic.name().to_owned();
                moving.entry(name).or_default().insert(partition.index, ongoing);
            }
        }
        Ok(())
    };
    let (error_code, error_message) = failure::fields(outcome.await);
    let topics = moving.into_iter().map(|(name, partitions)| OngoingTopicReassignment {
        name,
        partitions: partitions.into_values().collect(),
    });
    ListPartitionReassignmentsResponse {
        error_code,
        error_message,
        topics: topics.collect(),
        ..Default::default()
    }
}

/// The partitions among `asked` that exist, or all.
async fn select(
    registry: &Registry,
    asked: Option<Vec<ListPartitionReassignmentsTopics>>,
) -> Vec<Partition<'_>> {
    let whole = |topic: &Topic| ListPartitionReassignmentsTopics {
        name: topic.name().to_owned(),
        partition_indexes: (0..topic.partitions() as i32).collect(),
    };
    let mut selected = Vec::new();
    for topic in asked.unwrap_or_else(|| names::topics(registry).map(whole).collect()) {
        for index in topic.partition_indexes {
            consume_budget().await;
            selected.extend(Partition::named(registry, &topic.name, index));
        }
    }
    selected
}

fn ongoing(
    cluster: &Cluster,
    registry: &Registry,
    partition: Partition<'_>,
) -> Option<OngoingPartitionReassignment> {
    registry.groups().get(&partition.group).filter(|record| !record.is_settled)?;
    let led = cluster.node.leadership(partition.group);
    let replicas = Replicas::of(registry, partition, led.as_deref());
    // A new replica gets its vote once it has caught up.
    let voters = registry.assignment(partition.group)?.voters;
    let is_new = |node: &&NodeId| {
        let has_arrived = |it: &polyraft::ReplicaSync| {
            it.node == **node && (it.is_voter || !voters.contains(node))
        };
        led.as_ref().is_some_and(|led| !led.replicas.iter().any(has_arrived))
    };
    Some(OngoingPartitionReassignment {
        partition_index: partition.index as i32,
        replicas: replicas.all().map(broker_id).collect(),
        adding_replicas: replicas.desired.iter().filter(is_new).copied().map(broker_id).collect(),
        removing_replicas: replicas.leaving.iter().copied().map(broker_id).collect(),
    })
}
