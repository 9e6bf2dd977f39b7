//! Metadata: brokers, topics and the leaders of their partitions. It may create topics.
//!
//! Promise: known topics are answered from this node's copy of the registry, without asking another node. A topic is called
//! unknown only after a quorum has confirmed that; else its error is `LEADER_NOT_AVAILABLE`, and clients keep what they know.

use std::collections::HashMap;
use std::sync::Arc;

use polyraft::{NodeId, Registry, SyncState, Topic};
use tokio::task::coop::consume_budget;

use super::brokers::{self, OPERATIONS_OMITTED};
use super::create_topics;
use super::names::{self, Partition};
use super::registry_calls::RegistryCalls;
use super::replicas::{Replicas, broker_id};
use crate::audit;
use crate::cluster::{Broker, Cluster};
use crate::protocol::create_topics::CreatableTopic;
use crate::protocol::metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseBroker,
    MetadataResponsePartition, MetadataResponseTopic,
};
use crate::protocol::{ApiKey, ErrorCode};
use crate::security::{Caller, Resource};

/// Topics that one request creates. The client asks again for the others.
const CREATED_MAX: usize = 100;
const CREATE_TIMEOUT_MS: i32 = 5000;
/// Earlier versions have the field, but must not use it.
const VERSION_WITH_IDS: i16 = 12;

/// Describes the brokers, and all topics or the named ones.
pub async fn metadata(
    cluster: &Cluster,
    caller: &Caller,
    version: i16,
    request: MetadataRequest,
) -> MetadataResponse {
    brokers::learn_addresses(cluster).await;
    // Version 0 has no null, and means all topics by an empty list.
    let asked = request.topics.filter(|topics| version > 0 || !topics.is_empty());
    let may_create = request.allow_auto_topic_creation && cluster.settings.auto_create_topics;
    let (registry, answers) = match asked {
        None => all_topics(cluster, caller).await,
        Some(asked) => named_topics(cluster, caller, version, asked, may_create).await,
    };
    let view =
        View { cluster, registry: &registry, brokers: cluster.brokers(caller.listener.as_deref()) };
    let mut topics = Vec::new();
    for mut answer in answers {
        view.add_partitions(&mut answer).await;
        answer.topic_authorized_operations = match &answer.name {
            Some(name) if request.include_topic_authorized_operations && may_see(caller, name) => {
                brokers::topic_operations(caller, name)
            }
            _ => OPERATIONS_OMITTED,
        };
        topics.push(answer);
    }
    let describe =
        |Broker { id, host, port, rack }| MetadataResponseBroker { node_id: id, host, port, rack };
    MetadataResponse {
        cluster_id: Some(cluster.id()),
        controller_id: brokers::controller(cluster, &view.brokers),
        brokers: view.brokers.into_iter().map(describe).collect(),
        topics,
        cluster_authorized_operations: match request.include_cluster_authorized_operations {
            true => brokers::cluster_operations(caller),
            false => OPERATIONS_OMITTED,
        },
        ..Default::default()
    }
}

/// Topics without their partitions, and the registry in which they were found.
type Found = (Arc<Registry>, Vec<MetadataResponseTopic>);

async fn all_topics(cluster: &Cluster, caller: &Caller) -> Found {
    let confirmed = cluster.confirmed_registry().await;
    let (registry, mut answers) =
        (confirmed.unwrap_or_else(|| cluster.node.metadata()), Vec::new());
    for topic in names::topics(&registry) {
        consume_budget().await;
        answers.extend(may_see(caller, topic.name()).then(|| found(topic)));
    }
    (registry, answers)
}

async fn named_topics(
    cluster: &Cluster,
    caller: &Caller,
    version: i16,
    asked: Vec<MetadataRequestTopic>,
    may_create: bool,
) -> Found {
    let key =
        |it: &MetadataRequestTopic| (it.topic_id, it.name.clone().filter(|_| it.topic_id == 0));
    let asked = names::distinct(asked, key).await;
    let mut lookup = Lookup { caller, version, registry: cluster.node.metadata(), asked: &asked };
    let mut answers = lookup.answers().await;
    if !answers.iter().any(is_unknown) {
        return (lookup.registry, answers);
    }
    let Some(confirmed) = cluster.confirmed_registry().await else {
        let unknown = answers.iter_mut().filter(|answer| is_unknown(answer));
        unknown.for_each(|answer| answer.error_code = ErrorCode::LEADER_NOT_AVAILABLE);
        return (lookup.registry, answers);
    };
    lookup.registry = confirmed;
    answers = lookup.answers().await;
    if may_create {
        let mut codes = create_missing(cluster, caller, &lookup.registry, &answers).await;
        lookup.registry = cluster.node.metadata();
        answers = lookup.answers().await;
        for answer in answers.iter_mut().filter(|answer| is_unknown(answer)) {
            let code = answer.name.as_ref().and_then(|name| codes.remove(name));
            answer.error_code = code.unwrap_or(answer.error_code);
        }
    }
    (lookup.registry, answers)
}

/// Creates the unknown topics among `answers`. Returns the error that each has if it is still unknown afterwards.
async fn create_missing(
    cluster: &Cluster,
    caller: &Caller,
    registry: &Registry,
    answers: &[MetadataResponseTopic],
) -> HashMap<String, ErrorCode> {
    let (mut codes, mut missing) = (HashMap::new(), Vec::new());
    let is_free = |name: &&String| !names::is_reserved(name) && registry.topic(name).is_none();
    for name in
        answers.iter().filter(|it| is_unknown(it)).filter_map(|it| it.name.as_ref()).filter(is_free)
    {
        consume_budget().await;
        if !caller.may_create_by_use(name) {
            codes.insert(name.clone(), ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        } else if missing.len() < created_max(cluster.default_partitions(registry)) {
            let (name, num_partitions, replication_factor) = (name.clone(), -1, -1);
            missing.push(CreatableTopic {
                name,
                num_partitions,
                replication_factor,
                ..Default::default()
            });
        }
    }
    let calls = RegistryCalls::new(cluster, CREATE_TIMEOUT_MS);
    for (asked, outcome) in missing.iter().zip(create_topics::create(calls, &missing).await) {
        if outcome.is_ok() {
            let created = format!("creates topic {:?}", asked.name);
            audit::note(cluster, caller, ApiKey::Metadata, created).await;
        }
        let code = match outcome.map_err(|failure| failure.code) {
            Ok(_) | Err(ErrorCode::REQUEST_TIMED_OUT | ErrorCode::TOPIC_ALREADY_EXISTS) => {
                ErrorCode::LEADER_NOT_AVAILABLE
            }
            Err(code) => code,
        };
        codes.insert(asked.name.clone(), code);
    }
    codes
}

/// More topics would all be refused for the sum of their partitions, each time the client asks.
fn created_max(partitions: u32) -> usize {
    (create_topics::PARTITIONS_MAX / partitions.max(1) as usize).clamp(1, CREATED_MAX)
}

/// Finds the topics that a request names.
struct Lookup<'a> {
    caller: &'a Caller,
    version: i16,
    registry: Arc<Registry>,
    asked: &'a [(MetadataRequestTopic, bool)],
}

impl Lookup<'_> {
    async fn answers(&self) -> Vec<MetadataResponseTopic> {
        let mut answers = Vec::new();
        for (asked, _) in self.asked {
            consume_budget().await;
            let (name, topic_id) = (asked.name.clone(), asked.topic_id);
            answers.push(self.find(asked).map_or_else(
                |error_code| {
                    let name = name.filter(|_| topic_id == 0);
                    MetadataResponseTopic { error_code, name, topic_id, ..Default::default() }
                },
                found,
            ));
        }
        answers
    }

    fn find(&self, asked: &MetadataRequestTopic) -> Result<&Topic, ErrorCode> {
        let (is_seen, denied) =
            (|name| may_see(self.caller, name), ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        match (asked.topic_id, &asked.name) {
            (0, Some(name)) if !is_seen(name) => Err(denied),
            (0, Some(name)) => {
                let topic = names::check(name).and_then(|()| names::topic(&self.registry, name));
                topic.map_err(|failure| failure.code)
            }
            (id @ 1.., _) if self.version >= VERSION_WITH_IDS => {
                let topic =
                    names::topic_by_id(&self.registry, id).ok_or(ErrorCode::UNKNOWN_TOPIC_ID)?;
                if is_seen(topic.name()) { Ok(topic) } else { Err(denied) }
            }
            _ => Err(ErrorCode::INVALID_REQUEST),
        }
    }
}

/// A lost partition is listed too, or producers would spread their keys over the others.
fn lost(index: u32) -> MetadataResponsePartition {
    MetadataResponsePartition {
        error_code: ErrorCode::LEADER_NOT_AVAILABLE,
        partition_index: index as i32,
        leader_id: -1,
        leader_epoch: -1,
        ..Default::default()
    }
}

/// The cluster at one moment.
struct View<'a> {
    cluster: &'a Cluster,
    registry: &'a Registry,
    brokers: Vec<Broker>,
}

impl View<'_> {
    async fn add_partitions(&self, answer: &mut MetadataResponseTopic) {
        consume_budget().await;
        let topic = names::topic_by_id(self.registry, answer.topic_id);
        let Some(topic) = topic.filter(|_| answer.error_code == ErrorCode::NONE) else { return };
        for index in 0..topic.partitions() {
            consume_budget().await;
            let partition = Partition::of(self.registry, topic, index);
            answer.partitions.push(partition.map_or_else(|| lost(index), |it| self.describe(it)));
        }
    }

    fn describe(&self, partition: Partition<'_>) -> MetadataResponsePartition {
        let node = &self.cluster.node;
        let led = node.leadership(partition.group);
        let replicas = Replicas::of(self.registry, partition, led.as_deref());
        let group = node.partition(partition.topic, partition.index);
        let leader = group.and_then(|group| self.cluster.leader(&group));
        let live_leader = leader.map(|(node, _)| node).filter(|node| self.is_live(*node));
        // After each election the followers are `Joining` for a moment, though they lack nothing.
        let is_in_sync = |node: &NodeId| {
            let replica = led.iter().flat_map(|led| &led.replicas).find(|it| it.node == *node);
            let follows = replica
                .is_some_and(|it| matches!(it.state, SyncState::InSync | SyncState::Joining));
            Some(*node) == live_leader || follows && self.is_live(*node)
        };
        MetadataResponsePartition {
            error_code: live_leader.map_or(ErrorCode::LEADER_NOT_AVAILABLE, |_| ErrorCode::NONE),
            partition_index: partition.index as i32,
            leader_id: live_leader.map_or(-1, broker_id),
            leader_epoch: leader.map_or(-1, |(_, epoch)| epoch),
            replica_nodes: replicas.all().map(broker_id).collect(),
            isr_nodes: replicas.all().filter(is_in_sync).map(broker_id).collect(),
            offline_replicas: replicas
                .all()
                .filter(|it| !self.is_live(*it))
                .map(broker_id)
                .collect(),
        }
    }

    fn is_live(&self, node: NodeId) -> bool {
        self.brokers.iter().any(|broker| broker.id == broker_id(node))
    }
}

fn found(topic: &Topic) -> MetadataResponseTopic {
    let (name, topic_id) = (Some(topic.name().to_owned()), topic.id().get());
    MetadataResponseTopic { name, topic_id, ..Default::default() }
}

fn is_unknown(answer: &MetadataResponseTopic) -> bool {
    matches!(answer.error_code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID)
}

fn may_see(caller: &Caller, name: &str) -> bool {
    caller.may_see(Resource::Topic(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fewer_topics_are_created_at_once_if_they_are_large() {
        assert_eq!([1, 100, 128, 10_000].map(created_max), [100, 100, 78, 1]);
    }
}
