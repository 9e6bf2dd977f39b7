//! Creating, growing and deleting topics.

use super::*;
use crate::protocol::create_partitions::*;
use crate::protocol::delete_topics::*;

const BAD_COUNT: ErrorCode = ErrorCode::INVALID_PARTITIONS;
const BAD_FACTOR: ErrorCode = ErrorCode::INVALID_REPLICATION_FACTOR;
const EXISTS: ErrorCode = ErrorCode::TOPIC_ALREADY_EXISTS;

#[tokio::test]
async fn the_topics_of_a_request_share_one_entry_and_have_leaders() {
    let cluster = start(3).await;
    let broker = &cluster.brokers[1];
    let asked = vec![
        with(topic("defaults", -1, -1), "retention.ms", Some("5")),
        with(topic("four", 4, 2), "min.insync.replicas", Some("1")),
        pinned("pinned", &[(1, &[3, 2, 1]), (0, &[2, 1, 3])]),
    ];
    let request =
        CreateTopicsRequest { topics: asked.clone(), validate_only: true, ..Default::default() };
    let validated = create_topics(broker, &caller(), 7, request).await.topics;
    assert_eq!(names::topics(&broker.node.read_metadata().await.unwrap()).count(), 0);

    let created = try_create(broker, &caller(), asked).await;
    let shapes: Vec<_> = created
        .iter()
        .map(|it| (it.error_code, it.num_partitions, it.replication_factor))
        .collect();
    assert_eq!(shapes, [(NONE, 1, 3), (NONE, 4, 2), (NONE, 2, 3)]);
    let topics = ["defaults", "four", "pinned"].map(|name| broker.topic(name).unwrap());
    for ((topic, created), validated) in topics.iter().zip(&created).zip(validated) {
        assert_eq!((topic.epoch(), topic.id().get()), (topics[0].epoch(), created.topic_id));
        assert_eq!(validated, CreatableTopicResult { topic_id: 0, ..created.clone() });
        assert!(broker.leader(&broker.node.partition(topic, 0).unwrap()).is_some());
    }
    let own = created[0].configs.iter().flatten().filter(|it| it.config_source == 1);
    assert_eq!(
        own.map(|it| (&*it.name, it.value.as_deref())).collect::<Vec<_>>(),
        [("retention.ms", Some("5"))]
    );
    assert_eq!(topics[1].min_in_sync(), 1);
    assert_eq!(replica_lists(&cluster.brokers[2], "pinned").await, [[2, 1, 3], [3, 2, 1]]);
}

fn refused_topics() -> Vec<(CreatableTopic, ErrorCode)> {
    let too_long = "0:1,".repeat(5000);
    vec![
        (topic("", 1, 1), BAD_NAME),
        (topic("..", 1, 1), BAD_NAME),
        (topic(&"x".repeat(250), 1, 1), BAD_NAME),
        (topic("t_1", 1, 1), BAD_NAME),
        (topic("t.1", 0, 0), EXISTS),
        (topic("alien", 1, 1), EXISTS),
        (topic("__consumer_offsets", 1, 1), INVALID),
        (topic("__kafka_cluster", 1, 1), INVALID),
        (topic("a", 0, 1), BAD_COUNT),
        (topic("b", -2, 1), BAD_COUNT),
        (topic("c", 0, 0), BAD_FACTOR),
        (topic("d", 1, 2), BAD_FACTOR),
        (topic("e", 1, 257), BAD_FACTOR),
        (with(topic("f", 0, 0), "cleanup.policy", Some("shred")), BAD_CONFIG),
        (with(topic("g", 1, 1), "retention.ms", None), BAD_CONFIG),
        (with(topic("h", 1, 1), "min.insync.replicas", Some("2")), BAD_CONFIG),
        (pinned("i", &[(1, &[1])]), BAD_ASSIGNMENT),
        (pinned("j", &[(0, &[1]), (0, &[1])]), BAD_ASSIGNMENT),
        (pinned("k", &[(0, &[1, 1])]), BAD_ASSIGNMENT),
        (pinned("l", &[(0, &[-1])]), BAD_ASSIGNMENT),
        (pinned("m", &[(0, &[])]), BAD_ASSIGNMENT),
        (CreatableTopic { num_partitions: 1, ..pinned("n", &[(0, &[1])]) }, INVALID),
        // Only the registry refuses this one.
        (
            with(topic("o", 1, 1), "leader.replication.throttled.replicas", Some(&too_long)),
            BAD_CONFIG,
        ),
    ]
}

#[tokio::test]
async fn each_topic_of_a_request_fails_by_itself() {
    let cluster = start(1).await;
    let broker = &cluster.brokers[0];
    create(broker, topic("t.1", 1, 1)).await;
    broker.node.create_topic(TopicSpec::new("alien", "log").voters(1)).await.unwrap();
    let mut cases = refused_topics();
    cases.insert(0, (topic("first", 1, 1), NONE));
    cases.extend([(topic("last", 1, 1), NONE), (topic("twice", 1, 1), INVALID)]);
    let asked = cases.iter().map(|(topic, _)| topic.clone()).chain([topic("twice", 2, 1)]);
    let results = try_create(broker, &caller(), asked.collect()).await;
    assert_eq!(results.len(), cases.len());
    for ((asked, code), result) in cases.iter().zip(results) {
        assert_eq!(
            (&result.name, result.error_code),
            (&asked.name, *code),
            "{:?}",
            result.error_message
        );
    }

    let writer = granted(&[(Right::Write, "")]);
    assert_eq!(try_create(broker, &writer, vec![topic("w", 1, 1)]).await[0].error_code, DENIED);
    let huge = try_create(broker, &caller(), vec![topic("x", 10_000, 1), topic("y", 1, 1)]).await;
    assert!(huge.iter().all(|it| it.error_code == ErrorCode::POLICY_VIOLATION));
    let registry = broker.node.metadata();
    assert_eq!(
        names::topics(&registry).map(|it| it.name()).collect::<Vec<_>>(),
        ["first", "last", "t.1"]
    );
}

#[tokio::test]
async fn partitions_are_added_up_to_a_total() {
    let cluster = start(3).await;
    let broker = &cluster.brokers[2];
    create(&cluster.brokers[0], topic("t", 1, 3)).await;
    let grow = async |who: &Caller, name: &str, count, lists: &[&[i32]], validate_only| {
        let assign = |ids: &&[i32]| CreatePartitionsAssignment { broker_ids: ids.to_vec() };
        let assignments = (!lists.is_empty()).then(|| lists.iter().map(assign).collect());
        let topics = vec![CreatePartitionsTopic { name: name.into(), count, assignments }];
        let request = CreatePartitionsRequest { topics, timeout_ms: 60_000, validate_only };
        create_partitions(broker, who, 3, request).await.results[0].error_code
    };
    assert_eq!(grow(&granted(&[(Right::Write, "")]), "t", 2, &[], false).await, DENIED);
    assert_eq!(grow(&caller(), "__kafka_cluster", 2, &[], false).await, UNKNOWN);
    for count in [i32::MIN, 1, i32::MAX] {
        assert_eq!(grow(&caller(), "t", count, &[], false).await, BAD_COUNT);
    }
    assert_eq!(grow(&caller(), "t", 3, &[&[1, 2, 3]], false).await, BAD_ASSIGNMENT);
    assert_eq!(grow(&caller(), "t", 2, &[&[1, 2]], false).await, BAD_ASSIGNMENT);
    assert_eq!(grow(&caller(), "t", 9, &[], true).await, NONE);
    assert_eq!(grow(&caller(), "t", 2, &[], false).await, NONE);
    assert_eq!(grow(&caller(), "t", 3, &[&[3, 2, 1]], false).await, NONE);
    assert_eq!(replica_lists(broker, "t").await[2..], [[3, 2, 1]]);
}

#[tokio::test]
async fn topics_are_deleted_by_name_and_by_id() {
    let cluster = start(1).await;
    let (broker, mut ids) = (&cluster.brokers[0], Vec::new());
    for name in ["a1", "a2", "a3", "read", "hidden"] {
        ids.push(create(broker, topic(name, 1, 1)).await);
    }
    let cases = [
        ((Some("a1"), 0), (NONE, Some("a1"), ids[0])),
        ((None, ids[1]), (NONE, Some("a2"), ids[1])),
        ((Some("a3"), ids[2]), (INVALID, Some("a3"), ids[2])),
        ((None, 0), (INVALID, None, 0)),
        ((None, 5), (ErrorCode::UNKNOWN_TOPIC_ID, None, 5)),
        ((Some("read"), 0), (DENIED, Some("read"), 0)),
        ((Some("ready"), 0), (UNKNOWN, Some("ready"), 0)),
        ((Some("secret"), 0), (DENIED, Some("secret"), 0)),
        ((None, ids[4]), (DENIED, None, ids[4])),
        ((Some("__kafka_cluster"), 0), (UNKNOWN, Some("__kafka_cluster"), 0)),
    ];
    let topics = cases
        .map(|((name, topic_id), _)| DeleteTopicState { name: name.map(Into::into), topic_id });
    let who = granted(&[(Right::Admin, "a"), (Right::Admin, "_"), (Right::Read, "read")]);
    let request = DeleteTopicsRequest { topics: topics.into(), ..Default::default() };
    let results = delete_topics(broker, &who, 6, request).await.responses;
    let results: Vec<_> =
        results.iter().map(|it| (it.error_code, it.name.as_deref(), it.topic_id)).collect();
    assert_eq!(results, cases.map(|(_, expected)| expected));

    let topic_names = ["a3", "a3", "read"].map(Into::into).into();
    let request = DeleteTopicsRequest { topic_names, ..Default::default() };
    let results = delete_topics(broker, &caller(), 5, request).await.responses;
    assert_eq!(results.iter().map(|it| it.error_code).collect::<Vec<_>>(), [INVALID, NONE]);
    let registry = broker.node.metadata();
    assert_eq!(names::topics(&registry).map(|it| it.name()).collect::<Vec<_>>(), ["a3", "hidden"]);
}

#[tokio::test]
async fn the_limit_on_added_partitions_is_for_the_whole_request() {
    let cluster = start(1).await;
    let (broker, mut topics) = (&cluster.brokers[0], Vec::new());
    for (name, count) in [("a", 6_001), ("b", 4_002), ("c", 4_001)] {
        create(broker, topic(name, 1, 1)).await;
        topics.push(CreatePartitionsTopic { name: name.into(), count, assignments: None });
    }
    let request = CreatePartitionsRequest { topics, validate_only: true, ..Default::default() };
    let results = create_partitions(broker, &caller(), 3, request).await.results;
    let codes: Vec<_> = results.iter().map(|it| it.error_code).collect();
    assert_eq!(codes, [NONE, ErrorCode::POLICY_VIOLATION, NONE]);
}
