//! Elections and reassignments.

use polyraft::NodeId;

use super::*;
use crate::protocol::alter_partition_reassignments::*;
use crate::protocol::elect_leaders::*;
use crate::protocol::list_partition_reassignments::*;

const NOT_NEEDED: ErrorCode = ErrorCode::ELECTION_NOT_NEEDED;

/// The results of an election for these partitions of topic `t`, or for all.
async fn elect(
    broker: &Cluster,
    election_type: i8,
    partitions: Option<&[i32]>,
) -> Vec<(i32, ErrorCode)> {
    let topic_partitions =
        partitions.map(|it| vec![TopicPartitions { topic: "t".into(), partitions: it.into() }]);
    let request = ElectLeadersRequest { election_type, topic_partitions, ..Default::default() };
    let results = elect_leaders(broker, &caller(), 2, request).await.replica_election_results;
    results
        .into_iter()
        .flat_map(|it| it.partition_result)
        .map(|it| (it.partition_id, it.error_code))
        .collect()
}

async fn reassign(broker: &Cluster, lists: &[(i32, Option<&[i32]>)]) -> Vec<ErrorCode> {
    let partition = |(index, ids): &(i32, Option<&[i32]>)| ReassignablePartition {
        partition_index: *index,
        replicas: ids.map(Into::into),
    };
    let topics = vec![ReassignableTopic {
        name: "t".into(),
        partitions: lists.iter().map(partition).collect(),
    }];
    let request = AlterPartitionReassignmentsRequest { topics, ..Default::default() };
    let mut response = alter_partition_reassignments(broker, &caller(), 0, request).await;
    response.responses.remove(0).partitions.iter().map(|it| it.error_code).collect()
}

async fn ongoing(broker: &Cluster) -> Vec<OngoingPartitionReassignment> {
    let response = list_partition_reassignments(broker, &caller(), 0, Default::default()).await;
    assert_eq!(response.error_code, NONE);
    response.topics.into_iter().flat_map(|it| it.partitions).collect()
}

async fn settled(broker: &Cluster) -> Vec<Vec<i32>> {
    until(async || ongoing(broker).await.is_empty().then_some(())).await;
    replica_lists(broker, "t").await
}

#[tokio::test]
async fn elections_return_to_the_preferred_leader_if_it_runs() {
    let cluster = start(3).await;
    let broker = &cluster.brokers[2];
    create(broker, pinned("t", &[(0, &[1, 2, 3]), (1, &[1, 2, 3])])).await;
    let lead = async |index: u32, to: i32| {
        let group = broker.node.partition(&broker.topic("t").unwrap(), index).unwrap().id();
        until(async || broker.node.move_leader(group, NodeId::new(to as u64)).await.ok()).await;
    };
    let led_by = async |leaders: [i32; 2]| {
        let is_led =
            async || partitions(broker, "t").await.iter().map(|it| it.leader_id).eq(leaders);
        until(async || is_led().await.then_some(())).await;
    };
    lead(0, 1).await;
    lead(1, 2).await;
    led_by([1, 2]).await;
    assert_eq!(
        elect(broker, 0, Some(&[0, 2, -1])).await,
        [(0, NOT_NEEDED), (2, UNKNOWN), (-1, UNKNOWN)]
    );
    assert_eq!(elect(broker, 1, Some(&[1])).await, [(1, NOT_NEEDED)]);
    assert_eq!(elect(broker, 2, Some(&[1])).await, [(1, INVALID)]);
    // The leader may not count the preferred replica as in sync yet.
    let unavailable = ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE;
    let elected =
        until(async || Some(elect(broker, 0, None).await).filter(|it| *it != [(1, unavailable)]));
    assert_eq!(elected.await, [(1, NONE)]);
    led_by([1, 1]).await;

    cluster.brokers[0].node.stop().await;
    lead(0, 2).await;
    until(async || (broker.brokers(None).len() == 2).then_some(())).await;
    assert_eq!(elect(broker, 0, Some(&[0])).await, [(0, unavailable)]);
}

#[tokio::test]
async fn a_reassignment_keeps_its_order_and_changes_the_replication_factor() {
    let cluster = start(3).await;
    let broker = &cluster.brokers[1];
    create(broker, pinned("t", &[(0, &[1, 2]), (1, &[1, 2])])).await;
    for ids in [&[][..], &[1], &[1, 1], &[1, 4]] {
        assert_eq!(reassign(broker, &[(0, Some(ids))]).await, [BAD_ASSIGNMENT], "{ids:?}");
    }
    let nothing = ErrorCode::NO_REASSIGNMENT_IN_PROGRESS;
    assert_eq!(reassign(broker, &[(0, None), (2, Some(&[1, 2]))]).await, [nothing, UNKNOWN]);
    let voters = || broker.topic("t").unwrap().config().spread.voters;

    assert_eq!(reassign(broker, &[(0, Some(&[3, 2, 1])), (1, Some(&[3, 1]))]).await, [NONE, NONE]);
    assert_eq!((settled(broker).await, voters()), (vec![vec![3, 2, 1], vec![3, 1]], 2));
    assert_eq!(reassign(broker, &[(1, Some(&[2, 3, 1]))]).await, [NONE]);
    assert_eq!((settled(broker).await, voters()), (vec![vec![3, 2, 1], vec![2, 3, 1]], 3));
}

#[tokio::test]
async fn a_move_to_a_stopped_broker_is_listed_until_it_is_cancelled() {
    let cluster = start(3).await;
    let broker = &cluster.brokers[0];
    create(broker, pinned("t", &[(0, &[1, 2])])).await;
    cluster.brokers[2].node.stop().await;
    assert_eq!(reassign(broker, &[(0, Some(&[1, 3]))]).await, [NONE]);
    let (replicas, adding_replicas, removing_replicas) = (vec![1, 3, 2], vec![3], vec![2]);
    let listed = OngoingPartitionReassignment {
        partition_index: 0,
        replicas,
        adding_replicas,
        removing_replicas,
    };
    assert_eq!(ongoing(broker).await, [listed]);
    assert_eq!(replica_lists(broker, "t").await, [[1, 3, 2]]);

    let (who, denied) = (granted(&[(Right::Admin, "t")]), ErrorCode::CLUSTER_AUTHORIZATION_FAILED);
    assert_eq!(elect_leaders(broker, &who, 2, Default::default()).await.error_code, denied);
    assert_eq!(
        list_partition_reassignments(broker, &who, 0, Default::default()).await.error_code,
        denied
    );
    assert_eq!(
        alter_partition_reassignments(broker, &who, 0, Default::default()).await.error_code,
        denied
    );

    assert_eq!(reassign(broker, &[(0, None)]).await, [NONE]);
    assert_eq!(settled(broker).await, [[1, 2]]);
}

#[tokio::test]
async fn repetitions_cause_neither_moves_nor_long_answers() {
    let cluster = start(1).await;
    let broker = &cluster.brokers[0];
    create(broker, topic("t", 1, 1)).await;
    let partitions = vec![ReassignablePartition { partition_index: 0, replicas: Some(vec![1]) }];
    let names = ["t".to_owned(), "t".to_owned(), "\u{1}".repeat(200)];
    let topics = names.map(|name| ReassignableTopic { name, partitions: partitions.clone() });
    let request =
        AlterPartitionReassignmentsRequest { topics: topics.into(), ..Default::default() };
    let response = alter_partition_reassignments(broker, &caller(), 0, request).await;
    let results: Vec<_> = response.responses.into_iter().flat_map(|it| it.partitions).collect();
    assert_eq!(Vec::from_iter(results.iter().map(|it| it.error_code)), [NONE, INVALID, UNKNOWN]);
    assert!(results[2].error_message.as_ref().unwrap().len() < 50);
}
