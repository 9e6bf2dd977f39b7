//! The handlers against a cluster of real nodes. This file has the requests that several tests send.

mod lookups;
mod moves;
mod settings;
mod topics;

use polyraft::TopicSpec;

use super::*;
use crate::cluster::testing::{TestCluster, caller, until};
use crate::cluster::{Cluster, ClusterMachine};
use crate::protocol::ErrorCode;
use crate::protocol::create_topics::*;
use crate::protocol::metadata::*;
use crate::security::{Caller, Grant, Right, Scope};

const NONE: ErrorCode = ErrorCode::NONE;
const UNKNOWN: ErrorCode = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
const DENIED: ErrorCode = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
const INVALID: ErrorCode = ErrorCode::INVALID_REQUEST;
const BAD_NAME: ErrorCode = ErrorCode::INVALID_TOPIC_EXCEPTION;
const BAD_CONFIG: ErrorCode = ErrorCode::INVALID_CONFIG;
const BAD_ASSIGNMENT: ErrorCode = ErrorCode::INVALID_REPLICA_ASSIGNMENT;

/// No test writes to a partition, so any state machine will do.
async fn start(nodes: u64) -> TestCluster {
    TestCluster::start(nodes, |_, _| Box::new(ClusterMachine)).await
}

/// A caller with rights on the topics with these prefixes.
fn granted(rights: &[(Right, &str)]) -> Caller {
    let grant = |(right, prefix): &(Right, &str)| Grant {
        scope: Scope::Topics,
        prefix: prefix.to_string(),
        right: *right,
    };
    Caller::restricted("test".into(), caller().peer, rights.iter().map(grant).collect::<Vec<_>>())
}

fn topic(name: &str, num_partitions: i32, replication_factor: i16) -> CreatableTopic {
    CreatableTopic { name: name.into(), num_partitions, replication_factor, ..Default::default() }
}

fn pinned(name: &str, lists: &[(i32, &[i32])]) -> CreatableTopic {
    let assign = |(index, ids): &(i32, &[i32])| CreatableReplicaAssignment {
        partition_index: *index,
        broker_ids: ids.to_vec(),
    };
    CreatableTopic { assignments: lists.iter().map(assign).collect(), ..topic(name, -1, -1) }
}

fn with(mut topic: CreatableTopic, name: &str, value: Option<&str>) -> CreatableTopic {
    topic.configs.push(CreatableTopicConfig { name: name.into(), value: value.map(Into::into) });
    topic
}

async fn try_create(
    broker: &Cluster,
    who: &Caller,
    topics: Vec<CreatableTopic>,
) -> Vec<CreatableTopicResult> {
    create_topics(broker, who, 7, CreateTopicsRequest { topics, ..Default::default() }).await.topics
}

/// Returns the topic's id.
async fn create(broker: &Cluster, topic: CreatableTopic) -> u128 {
    let result = try_create(broker, &caller(), vec![topic]).await.remove(0);
    assert_eq!((result.error_code, result.error_message), (NONE, None));
    result.topic_id
}

fn by_names(names: &[&str]) -> MetadataRequest {
    let by_name = |name: &&str| MetadataRequestTopic { topic_id: 0, name: Some(name.to_string()) };
    let topics = Some(names.iter().map(by_name).collect());
    MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() }
}

/// Waits for a registry that answers, and lists the topic's partitions.
async fn partitions(broker: &Cluster, name: &str) -> Vec<MetadataResponsePartition> {
    broker.node.read_metadata().await.unwrap();
    metadata(broker, &caller(), 12, by_names(&[name])).await.topics.remove(0).partitions
}

async fn replica_lists(broker: &Cluster, name: &str) -> Vec<Vec<i32>> {
    partitions(broker, name).await.into_iter().map(|it| it.replica_nodes).collect()
}

/// Connections are spawned, so this must compile.
fn _handlers_can_be_spawned(cluster: &Cluster, caller: &Caller) {
    fn is_send(_: impl Send) {}
    is_send(metadata(cluster, caller, 0, Default::default()));
    is_send(describe_cluster(cluster, caller, 0, Default::default()));
    is_send(create_topics(cluster, caller, 0, Default::default()));
    is_send(delete_topics(cluster, caller, 0, Default::default()));
    is_send(create_partitions(cluster, caller, 0, Default::default()));
    is_send(describe_configs(cluster, caller, 0, Default::default()));
    is_send(alter_configs(cluster, caller, 0, Default::default()));
    is_send(incremental_alter_configs(cluster, caller, 0, Default::default()));
    is_send(elect_leaders(cluster, caller, 0, Default::default()));
    is_send(alter_partition_reassignments(cluster, caller, 0, Default::default()));
    is_send(list_partition_reassignments(cluster, caller, 0, Default::default()));
}
