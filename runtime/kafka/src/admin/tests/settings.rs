//! Describing and changing settings.

use super::super::registry_calls::{RegistryCalls, TopicChange};
use super::*;
use crate::protocol::alter_configs as whole;
use crate::protocol::describe_configs::*;
use crate::protocol::incremental_alter_configs::*;
use crate::topic_settings::TopicSettings;
use crate::topic_settings::cluster_defaults::ClusterDefaults;

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;
const THROTTLED: &str = "leader.replication.throttled.replicas";

type Change<'a> = (i8, &'a str, Option<&'a str>);

fn changing(
    resource_type: i8,
    name: &str,
    changes: &[Change<'_>],
) -> IncrementalAlterConfigsRequest {
    let change = |(config_operation, name, value): &Change<'_>| AlterableConfig {
        name: name.to_string(),
        config_operation: *config_operation,
        value: value.map(Into::into),
    };
    let configs = changes.iter().map(change).collect();
    let resources =
        vec![AlterConfigsResource { resource_type, resource_name: name.into(), configs }];
    IncrementalAlterConfigsRequest { resources, validate_only: false }
}

async fn alter(
    broker: &Cluster,
    who: &Caller,
    request: IncrementalAlterConfigsRequest,
) -> ErrorCode {
    incremental_alter_configs(broker, who, 1, request).await.responses[0].error_code
}

async fn describe(
    broker: &Cluster,
    who: &Caller,
    resource_type: i8,
    name: &str,
    keys: &[&str],
) -> DescribeConfigsResult {
    let configuration_keys = Some(keys.iter().map(|key| key.to_string()).collect());
    let resources = vec![DescribeConfigsResource {
        resource_type,
        resource_name: name.into(),
        configuration_keys,
    }];
    let request =
        DescribeConfigsRequest { resources, include_synonyms: true, include_documentation: false };
    until(async || {
        let result = describe_configs(broker, who, 4, request.clone()).await.results.pop();
        result.filter(|it| it.error_code != ErrorCode::REQUEST_TIMED_OUT)
    })
    .await
}

/// The settings of topic `t` that are no defaults.
async fn own(broker: &Cluster) -> Vec<String> {
    let configs = describe(broker, &caller(), TOPIC, "t", &[]).await.configs.into_iter();
    configs
        .filter(|it| it.config_source == 1)
        .map(|it| format!("{}={}", it.name, it.value.unwrap()))
        .collect()
}

#[tokio::test]
async fn a_topics_settings_change_together_or_not_at_all() {
    let cluster = start(1).await;
    let broker = &cluster.brokers[0];
    create(broker, with(topic("t", 1, 1), "segment.ms", Some("7"))).await;
    let set = (SET, "retention.ms", Some("5"));
    for (second, code) in [
        ((SET, "cleanup.policy", Some("shred")), BAD_CONFIG),
        ((APPEND, "cleanup.policy", Some("shred")), BAD_CONFIG),
        ((APPEND, "segment.ms", Some("1")), BAD_CONFIG),
        ((SET, "unheard.of", Some("1")), BAD_CONFIG),
        ((SET, "min.insync.replicas", Some("2")), BAD_CONFIG),
        ((SET, "segment.ms", None), INVALID),
        ((9, "segment.ms", Some("1")), INVALID),
        (set, INVALID),
    ] {
        assert_eq!(
            alter(broker, &caller(), changing(TOPIC, "t", &[set, second])).await,
            code,
            "{second:?}"
        );
    }
    let request = changing(TOPIC, "t", &[set]);
    assert_eq!(alter(broker, &granted(&[(Right::Write, "")]), request.clone()).await, DENIED);
    let validating = IncrementalAlterConfigsRequest { validate_only: true, ..request };
    assert_eq!(alter(broker, &caller(), validating).await, NONE);
    assert_eq!(alter(broker, &caller(), changing(TOPIC, "__kafka_cluster", &[set])).await, UNKNOWN);
    assert_eq!(own(broker).await, ["segment.ms=7"]);

    for changes in [
        [set, (APPEND, THROTTLED, Some("0:1,1:1"))],
        [(DELETE, "segment.ms", None), (APPEND, THROTTLED, Some("1:1, 2:1"))],
        [(DELETE, "unheard.of", None), (SUBTRACT, THROTTLED, Some("0:1"))],
    ] {
        assert_eq!(alter(broker, &caller(), changing(TOPIC, "t", &changes)).await, NONE);
    }
    assert_eq!(own(broker).await, [&format!("{THROTTLED}=1:1,2:1"), "retention.ms=5"]);

    let hold = crate::RETENTION_HOLD_SETTING;
    assert_eq!(
        alter(broker, &caller(), changing(TOPIC, "t", &[(SET, hold, Some("9"))])).await,
        NONE
    );
    let configs = vec![whole::AlterableConfig {
        name: "min.insync.replicas".into(),
        value: Some("1".into()),
    }];
    let resources = vec![whole::AlterConfigsResource {
        resource_type: TOPIC,
        resource_name: "t".into(),
        configs,
    }];
    alter_configs(
        broker,
        &caller(),
        2,
        whole::AlterConfigsRequest { resources, validate_only: false },
    )
    .await;
    assert_eq!(own(broker).await, ["min.insync.replicas=1", &format!("{hold}=9")]);
}

#[tokio::test]
async fn a_change_of_an_outdated_topic_is_decided_again() {
    let cluster = start(1).await;
    let broker = &cluster.brokers[0];
    create(broker, topic("t", 1, 1)).await;
    let (outdated, calls) = (broker.topic("t").unwrap(), RegistryCalls::new(broker, 0));
    alter(broker, &caller(), changing(TOPIC, "t", &[(SET, "retention.ms", Some("5"))])).await;
    let decide = |topic: &polyraft::Topic| {
        let mut config = topic.config().clone();
        config.settings.insert("segment.ms".into(), "7".into());
        Ok(TopicChange::Alter(config))
    };
    calls.change_topic(&outdated, decide).await.unwrap();
    assert_eq!(own(broker).await, ["retention.ms=5", "segment.ms=7"]);

    let delete = async || calls.change_topic(&outdated, |_| Ok(TopicChange::Delete)).await;
    assert_eq!(delete().await, Ok(None));
    create(broker, topic("t", 1, 1)).await;
    assert_eq!(delete().await.unwrap_err().code, UNKNOWN, "its successor stays");
}

#[tokio::test]
async fn descriptions_have_sources_and_single_brokers_are_read_only() {
    let cluster = start(1).await;
    let (broker, reader) = (&cluster.brokers[0], granted(&[(Right::Read, "t")]));
    create(broker, with(topic("t", 1, 1), "retention.ms", Some("5"))).await;
    let configs =
        describe(broker, &reader, TOPIC, "t", &["retention.ms", "unheard.of"]).await.configs;
    let synonyms =
        configs.iter().flat_map(|it| &it.synonyms).map(|it| (it.value.as_deref(), it.source));
    assert_eq!(synonyms.collect::<Vec<_>>(), [(Some("5"), 1), (Some("604800000"), 5)]);
    let denied = ErrorCode::CLUSTER_AUTHORIZATION_FAILED;
    for (kind, name, code) in
        [(TOPIC, "u", DENIED), (TOPIC, "t2", UNKNOWN), (BROKER, "1", denied), (8, "1", INVALID)]
    {
        assert_eq!(describe(broker, &reader, kind, name, &[]).await.error_code, code);
    }

    let facts =
        describe(broker, &caller(), BROKER, "1", &["node.id", "message.max.bytes"]).await.configs;
    let facts: Vec<_> = facts.iter().map(|it| (it.value.as_deref(), it.read_only)).collect();
    assert_eq!(facts, [(Some("1"), true), (Some("1048588"), false)]);
    let address = describe(broker, &caller(), BROKER, "1", &["advertised.listeners"]).await.configs;
    assert_eq!(address[0].value.as_deref(), Some("PLAINTEXT://node-1:9092"));
    assert_eq!(describe(broker, &caller(), BROKER, "2", &[]).await.error_code, INVALID);
    let rate = "leader.replication.throttled.rate";
    for (change, code) in [
        ((SET, rate, Some("1000")), NONE),
        ((DELETE, rate, None), NONE),
        ((SET, rate, Some("fast")), INVALID),
        ((SET, "num.partitions", Some("3")), INVALID),
    ] {
        assert_eq!(alter(broker, &caller(), changing(BROKER, "1", &[change])).await, code);
        assert_eq!(alter(broker, &reader, changing(BROKER, "1", &[change])).await, denied);
    }
}

#[tokio::test]
async fn the_clusters_defaults_count_for_topics_without_their_own_values() {
    let cluster = start(3).await;
    let (broker, other) = (&cluster.brokers[0], &cluster.brokers[1]);
    create(broker, topic("t", 1, 1)).await;
    create(broker, with(topic("own", 1, 1), "retention.ms", Some("5"))).await;
    let set =
        async |changes: &[Change<'_>]| alter(other, &caller(), changing(BROKER, "", changes)).await;
    let defaults = [
        (SET, "log.retention.ms", Some("-1")),
        (SET, "num.partitions", Some("4")),
        (SET, "default.replication.factor", Some("2")),
    ];
    until(async || (set(&defaults).await == NONE).then_some(())).await;
    for (name, value, code) in [
        ("log.retention.ms", "soon", INVALID),
        ("log.retention.hours", "1", INVALID),
        ("default.replication.factor", "4", INVALID),
    ] {
        assert_eq!(set(&[(DELETE, "num.partitions", None), (SET, name, Some(value))]).await, code);
    }
    let (reader, change) = (granted(&[(Right::Admin, "t")]), changing(BROKER, "", &defaults));
    assert_eq!(alter(broker, &reader, change).await, ErrorCode::CLUSTER_AUTHORIZATION_FAILED);
    assert_eq!(describe(broker, &caller(), BROKER, "", &[]).await.configs.len(), 3);
    let retention = async |name| {
        let described = describe(broker, &caller(), TOPIC, name, &["retention.ms"]).await.configs;
        let settings = TopicSettings::of(&broker.node.metadata(), &broker.topic(name).unwrap());
        (settings.retention_ms, described[0].config_source)
    };
    assert_eq!([retention("t").await, retention("own").await], [(None, 3), (Some(5), 1)]);
    let new = try_create(broker, &caller(), vec![topic("new", -1, -1)]).await.remove(0);
    assert_eq!((new.num_partitions, new.replication_factor), (4, 2));
    let why = ClusterDefaults::of(&broker.node.metadata()).check_none().unwrap_err();
    assert!(why.contains("log.retention.ms, num.partitions"), "{why}");

    assert_eq!(set(&[(DELETE, "log.retention.ms", None)]).await, NONE);
    assert_eq!(retention("t").await, (Some(604_800_000), 5));
}

#[tokio::test]
async fn settings_and_members_that_no_quorum_has_confirmed_for_long_are_refused() {
    let cluster = start(3).await;
    let broker = &cluster.brokers[0];
    create(broker, topic("t", 1, 3)).await;
    let code = async || {
        let resource = DescribeConfigsResource {
            resource_type: TOPIC,
            resource_name: "t".into(),
            configuration_keys: None,
        };
        let request = DescribeConfigsRequest { resources: vec![resource], ..Default::default() };
        describe_configs(broker, &caller(), 4, request).await.results[0].error_code
    };
    assert_eq!(code().await, NONE);
    cluster.lose_quorum().await;
    until(async || (code().await == ErrorCode::REQUEST_TIMED_OUT).then_some(())).await;
    assert!(broker.node.fitness().metadata_age().is_some_and(|age| age.as_secs() >= 10));
    let members = describe_cluster(broker, &caller(), 0, Default::default()).await;
    assert_eq!(members.error_code, ErrorCode::REQUEST_TIMED_OUT);
}
