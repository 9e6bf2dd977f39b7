//! Metadata and DescribeCluster.

use super::*;
use crate::protocol::describe_cluster::DescribeClusterRequest;

/// Asks again while the registry is too slow to confirm that a topic is unknown.
async fn ask(
    broker: &Cluster,
    who: &Caller,
    version: i16,
    request: MetadataRequest,
) -> Vec<MetadataResponseTopic> {
    until(async || {
        let topics = metadata(broker, who, version, request.clone()).await.topics;
        topics.iter().all(|it| it.error_code != ErrorCode::LEADER_NOT_AVAILABLE).then_some(topics)
    })
    .await
}

fn codes(topics: &[MetadataResponseTopic]) -> Vec<ErrorCode> {
    topics.iter().map(|it| it.error_code).collect()
}

fn names(topics: &[MetadataResponseTopic]) -> Vec<Option<&str>> {
    topics.iter().map(|it| it.name.as_deref()).collect()
}

#[tokio::test]
async fn topics_are_found_by_name_and_id_as_far_as_the_caller_may_see_them() {
    let cluster = start(1).await;
    let (broker, reader) = (&cluster.brokers[0], granted(&[(Right::Read, "a")]));
    let ids = [create(broker, topic("a", 2, 1)).await, create(broker, topic("b", 1, 1)).await, 5];
    broker.node.create_topic(TopicSpec::new("alien", "log").voters(1)).await.unwrap();

    let all = MetadataRequest { topics: None, ..Default::default() };
    assert_eq!(names(&ask(broker, &caller(), 12, all.clone()).await), [Some("a"), Some("b")]);
    assert_eq!(names(&ask(broker, &reader, 12, all).await), [Some("a")]);
    assert_eq!(ask(broker, &caller(), 0, by_names(&[])).await.len(), 2);
    assert_eq!(ask(broker, &caller(), 1, by_names(&[])).await.len(), 0);

    let mut request = by_names(&["a", "a", "b", "c", "absent", "alien", "a b"]);
    request.include_topic_authorized_operations = true;
    let topics = ask(broker, &reader, 12, request.clone()).await;
    assert_eq!(codes(&topics), [NONE, DENIED, DENIED, UNKNOWN, UNKNOWN, BAD_NAME]);
    let facts = |it: &MetadataResponseTopic| {
        (it.topic_id, it.partitions.len(), it.topic_authorized_operations)
    };
    assert_eq!([facts(&topics[0]), facts(&topics[1])], [(ids[0], 2, 1288), (0, 0, i32::MIN)]);
    assert_eq!(ask(broker, &caller(), 12, request).await[0].topic_authorized_operations, 3576);

    let topics = ids.map(|topic_id| MetadataRequestTopic { topic_id, ..Default::default() });
    let request = MetadataRequest { topics: Some(topics.into()), ..Default::default() };
    let topics = ask(broker, &reader, 12, request.clone()).await;
    assert_eq!(codes(&topics), [NONE, DENIED, ErrorCode::UNKNOWN_TOPIC_ID]);
    assert_eq!(names(&topics), [Some("a"), None, None]);
    assert!(topics[1].partitions.is_empty());
    assert_eq!(codes(&ask(broker, &reader, 11, request).await), [INVALID; 3]);
}

#[tokio::test]
async fn topics_are_created_automatically_only_if_all_allow_it() {
    let cluster = start(1).await;
    let broker = &cluster.brokers[0];
    let creating = |names| MetadataRequest { allow_auto_topic_creation: true, ..by_names(names) };
    let who = granted(&[(Right::Write, "w"), (Right::Write, "_"), (Right::Read, "r")]);
    let topics = ask(broker, &who, 12, creating(&["w", "r", "__consumer_offsets", "w w"])).await;
    assert_eq!(codes(&topics), [NONE, DENIED, UNKNOWN, BAD_NAME]);
    assert_eq!(topics[0].partitions.len(), 1);
    assert_eq!(codes(&ask(broker, &who, 12, by_names(&["w2"])).await), [UNKNOWN]);

    let mut settings = broker.settings.clone();
    settings.auto_create_topics = false;
    let strict = Cluster::new(broker.node.clone(), settings, None);
    let _follower = tokio::spawn(strict.clone().run());
    assert_eq!(codes(&ask(&strict, &who, 12, creating(&["w3"])).await), [UNKNOWN]);
    assert_eq!(names::topics(&broker.node.metadata()).count(), 1);
}

#[tokio::test]
async fn one_request_creates_a_hundred_topics_at_most() {
    let cluster = start(1).await;
    let names: Vec<_> = (0..101).map(|number| format!("t{number}")).collect();
    let mut request = by_names(&names.iter().map(String::as_str).collect::<Vec<_>>());
    request.allow_auto_topic_creation = true;
    let topics = until(async || {
        let topics = metadata(&cluster.brokers[0], &caller(), 12, request.clone()).await.topics;
        (topics[0].error_code == NONE).then_some(topics)
    })
    .await;
    assert_eq!(codes(&topics[99..]), [NONE, UNKNOWN]);
}

#[tokio::test]
async fn every_node_follows_the_loss_of_brokers() {
    let cluster = start(3).await;
    let [first, second, third] = &cluster.brokers[..] else { unreachable!() };
    create(first, pinned("t", &[(0, &[1, 3, 2])])).await;
    create(first, pinned("lone", &[(0, &[1])])).await;
    for broker in [second, third] {
        let found = metadata(broker, &caller(), 12, by_names(&["lone"])).await.topics.remove(0);
        assert_ne!(found.error_code, UNKNOWN, "it was just created through another node");
        let described = describe_cluster(broker, &caller(), 0, Default::default()).await;
        assert_eq!((described.controller_id, described.brokers.len()), (1, 3));
    }
    let in_sync = async |count| {
        let is_there =
            |it: &MetadataResponsePartition| it.error_code == NONE && it.isr_nodes.len() == count;
        until(async || partitions(third, "t").await.pop().filter(is_there)).await
    };
    let before = in_sync(3).await;
    assert_eq!((before.replica_nodes, before.isr_nodes), (vec![1, 3, 2], vec![1, 3, 2]));

    first.node.stop().await;
    let after = in_sync(2).await;
    assert_eq!((after.isr_nodes, after.offline_replicas), (vec![3, 2], vec![1]));
    assert!(
        after.leader_id != 1 && (before.leader_id != 1 || after.leader_epoch > before.leader_epoch)
    );
    let lone = partitions(third, "lone").await.remove(0);
    assert_eq!((lone.error_code, lone.leader_id), (ErrorCode::LEADER_NOT_AVAILABLE, -1));
    assert_eq!(metadata(third, &caller(), 12, by_names(&[])).await.controller_id, 2);

    second.node.stop().await;
    // The registry's leader still confirms reads until its lease ends.
    let topics = until(async || {
        let topics = metadata(third, &caller(), 12, by_names(&["t", "absent"])).await.topics;
        (topics[1].error_code != UNKNOWN).then_some(topics)
    })
    .await;
    assert_eq!(codes(&topics), [NONE, ErrorCode::LEADER_NOT_AVAILABLE]);
    let request = CreateTopicsRequest {
        topics: vec![topic("late", 1, 1)],
        timeout_ms: 50,
        validate_only: false,
    };
    let late = create_topics(third, &caller(), 7, request).await.topics.remove(0);
    assert_eq!(late.error_code, ErrorCode::REQUEST_TIMED_OUT);
}

#[tokio::test]
async fn a_cluster_has_only_brokers_to_describe() {
    let cluster = start(1).await;
    let (mismatched, unsupported) =
        (ErrorCode::MISMATCHED_ENDPOINT_TYPE, ErrorCode::UNSUPPORTED_ENDPOINT_TYPE);
    for (endpoint_type, expected) in [(1, (NONE, 1)), (2, (mismatched, 0)), (3, (unsupported, 0))] {
        let request = DescribeClusterRequest { endpoint_type, ..Default::default() };
        let described = describe_cluster(&cluster.brokers[0], &caller(), 1, request).await;
        assert_eq!((described.error_code, described.brokers.len()), expected);
    }
}

#[tokio::test]
async fn a_lost_partition_is_listed_without_a_leader_until_it_is_recreated() {
    let (cluster, dir) = (start(1).await, tempfile::tempdir().unwrap());
    let (broker, node) = (&cluster.brokers[0], &cluster.brokers[0].node);
    create(broker, topic("t", 2, 1)).await;
    node.backup(&dir, Default::default()).await.unwrap();
    let old = node.metadata().topic("t").unwrap().clone();
    node.delete_topic(old.id(), old.epoch()).await.unwrap();
    until(async || (node.open_changes() == 0).then_some(())).await;
    let mut first = polyraft::backup::RestoreOptions::default();
    first.groups = vec!["t/0".into()];
    node.restore(&dir, first).await.unwrap();

    let lost = partitions(broker, "t").await.remove(1);
    assert_eq!((lost.error_code, lost.leader_id), (ErrorCode::LEADER_NOT_AVAILABLE, -1));
    node.recreate_partitions(&["t".into()]).await.unwrap();
    assert_eq!(replica_lists(broker, "t").await, [[1], [1]]);
}
