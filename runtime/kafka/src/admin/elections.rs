//! ElectLeaders: moves leaders to their preferred replicas.
//!
//! Promise: no election loses a record. An unclean one therefore does nothing: Raft elects a leader whenever a majority is there.

use std::collections::BTreeMap;

use polyraft::{GroupId, LeaderError, Node, NodeId, NodeState, Registry};
use tokio::task::JoinSet;
use tokio::task::coop::consume_budget;

use super::failure::{self, Failure};
use super::names::{self, Partition};
use super::registry_calls::RegistryCalls;
use super::replicas::{Replicas, broker_id};
use crate::cluster::{Broker, Cluster};
use crate::protocol::ErrorCode;
use crate::protocol::elect_leaders::{
    ElectLeadersRequest, ElectLeadersResponse, PartitionResult, ReplicaElectionResult,
    TopicPartitions,
};
use crate::security::{Caller, Operation};

// Kafka's types of elections.
const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

const TRANSFERS_AT_ONCE: usize = 64;

/// Each group's next leader, and the places of its topic and its partition in the response: several if it is named again.
type Transfers = BTreeMap<GroupId, (NodeId, Vec<(usize, usize)>)>;

/// Holds elections for the named partitions, or for all that need one.
pub async fn elect_leaders(
    cluster: &Cluster,
    caller: &Caller,
    _version: i16,
    request: ElectLeadersRequest,
) -> ElectLeadersResponse {
    let (calls, kind) = (RegistryCalls::new(cluster, request.timeout_ms), request.election_type);
    let registry = match failure::require_on_cluster(caller, Operation::Alter) {
        Ok(()) if matches!(kind, PREFERRED | UNCLEAN) => calls.read().await,
        Ok(()) => Err(Failure::invalid_request(format!("election type {kind}: use 0 or 1"))),
        Err(denied) => Err(denied),
    };
    let (brokers, is_for_all) = (cluster.brokers(None), request.topic_partitions.is_none());
    let asked = request.topic_partitions.or_else(|| registry.as_deref().ok().map(all_partitions));
    let (mut results, transfers) = plan(asked.unwrap_or_default(), is_for_all, |topic, index| {
        let registry = registry.as_ref().map_err(Failure::clone)?;
        decide(cluster, &brokers, registry, Partition::named(registry, topic, index)?, kind)
    })
    .await;
    let _ = calls.within(transfer_all(&cluster.node, transfers, &mut results)).await;
    let error_code = failure::fields(registry).0;
    ElectLeadersResponse { error_code, replica_election_results: results, ..Default::default() }
}

/// The transfers to make, and the results in which each of them counts as late until it is complete.
async fn plan(
    asked: Vec<TopicPartitions>,
    omits_needless: bool,
    decide: impl Fn(&str, i32) -> Result<(GroupId, NodeId), Failure>,
) -> (Vec<ReplicaElectionResult>, Transfers) {
    let (mut results, mut transfers) = (Vec::new(), Transfers::new());
    for TopicPartitions { topic, partitions } in asked {
        let mut partition_result = Vec::new();
        for partition_id in partitions {
            consume_budget().await;
            let Failure { code, message } = match decide(&topic, partition_id) {
                Err(failure) => failure,
                Ok((group, to)) => {
                    let (_, places) = transfers.entry(group).or_insert((to, Vec::new()));
                    places.push((results.len(), partition_result.len()));
                    Failure::new(ErrorCode::REQUEST_TIMED_OUT, "the leader has not moved yet")
                }
            };
            if !(omits_needless && code == ErrorCode::ELECTION_NOT_NEEDED) {
                let (error_code, error_message) = (code, Some(message));
                partition_result.push(PartitionResult { partition_id, error_code, error_message });
            }
        }
        results.push(ReplicaElectionResult { topic, partition_result });
    }
    (results, transfers)
}

fn all_partitions(registry: &Registry) -> Vec<TopicPartitions> {
    let topics = names::topics(registry).map(|topic| TopicPartitions {
        topic: topic.name().to_owned(),
        partitions: (0..topic.partitions() as i32).collect(),
    });
    topics.collect()
}

/// The partition's group and the node that should take over.
fn decide(
    cluster: &Cluster,
    brokers: &[Broker],
    registry: &Registry,
    partition: Partition<'_>,
    kind: i8,
) -> Result<(GroupId, NodeId), Failure> {
    let group = cluster.node.partition(partition.topic, partition.index);
    let leader = group.and_then(|group| cluster.leader(&group)).map(|(node, _)| node);
    let is_live = |node: NodeId| brokers.iter().any(|broker| broker.id == broker_id(node));
    let leader = leader.filter(|node| is_live(*node));
    let led = cluster.node.leadership(partition.group);
    let preferred = Replicas::of(registry, partition, led.as_deref()).desired.first().copied();
    let may_lead = |node: NodeId| {
        let is_member = registry.nodes().get(&node).is_some_and(|it| it.state == NodeState::Member);
        is_member && is_live(node)
    };
    let (code, why) = match (leader, preferred) {
        (Some(leader), _) if kind == UNCLEAN || Some(leader) == preferred => {
            (ErrorCode::ELECTION_NOT_NEEDED, format!("broker {leader} leads already"))
        }
        _ if kind == UNCLEAN => {
            let why = "a majority of the replicas must run: there are no unclean elections";
            (ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE, why.to_owned())
        }
        (Some(_), Some(preferred)) if may_lead(preferred) => {
            return Ok((partition.group, preferred));
        }
        _ => {
            let why = "the preferred leader is down or drained, or the partition has no majority";
            (ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE, why.to_owned())
        }
    };
    Err(Failure::new(code, why))
}

async fn transfer_all(node: &Node, transfers: Transfers, results: &mut [ReplicaElectionResult]) {
    let (mut waiting, mut under_way) = (transfers.into_iter(), JoinSet::new());
    loop {
        for (group, (to, places)) in waiting.by_ref().take(TRANSFERS_AT_ONCE - under_way.len()) {
            let node = node.clone();
            under_way.spawn(async move { (places, node.move_leader(group, to).await) });
        }
        let Some(Ok((places, outcome))) = under_way.join_next().await else { return };
        let fields = failure::fields(outcome.map_err(failure_of));
        for (topic, partition) in places {
            consume_budget().await;
            let result = &mut results[topic].partition_result[partition];
            (result.error_code, result.error_message) = fields.clone();
        }
    }
}

fn failure_of(error: LeaderError) -> Failure {
    let code = match error {
        LeaderError::UnknownGroup(_) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        LeaderError::TimedOut { .. } => ErrorCode::REQUEST_TIMED_OUT,
        _ => ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE,
    };
    Failure::new(code, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_partition_that_is_named_again_moves_once() {
        let asked = vec![TopicPartitions { topic: "t".into(), partitions: vec![0, 0] }; 2];
        let (group, to) = (GroupId::new(1), NodeId::new(2));
        let (_, transfers) = plan(asked, false, |_, _| Ok((group, to))).await;
        assert_eq!(transfers, [(group, (to, vec![(0, 0), (0, 1), (1, 0), (1, 1)]))].into());
    }
}
