//! CreateTopics, and the creation of topics for Metadata.
//!
//! Promise: each topic succeeds or fails by itself, yet those of one request share one entry of the registry if none fails there.
//! Not here: the checks of one topic (`topic_draft`).

use polyraft::{Registry, Topic, TopicConfig, TopicSpec};
use tokio::task::coop::consume_budget;

use super::describe_configs::topic_entries;
use super::failure::{self, Failure};
use super::names;
use super::registry_calls::RegistryCalls;
use super::topic_draft::{self, Drafter, TopicDraft};
use crate::cluster::Cluster;
use crate::protocol::ErrorCode;
use crate::protocol::create_topics::{
    CreatableTopic, CreatableTopicConfigs, CreatableTopicResult, CreateTopicsRequest,
    CreateTopicsResponse,
};
use crate::security::{Caller, Operation};

/// The most partitions that one request adds, as in Kafka.
pub const PARTITIONS_MAX: usize = 10_000;

/// Creates topics, and waits for their leaders.
pub async fn create_topics(
    cluster: &Cluster,
    caller: &Caller,
    _version: i16,
    request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let calls = RegistryCalls::new(cluster, request.timeout_ms);
    let (mut allowed, mut refused) = (Vec::new(), Vec::new());
    for (asked, is_repeated) in names::distinct(request.topics, |it| it.name.clone()).await {
        consume_budget().await;
        match failure::require_on_topic(caller, Operation::Create, &asked.name) {
            _ if is_repeated => refused.push(failed(asked.name, Failure::duplicate("topic"))),
            Err(failure) if !caller.may_create(&asked.name) => {
                refused.push(failed(asked.name, failure));
            }
            _ => allowed.push(asked),
        }
    }
    let outcomes: Vec<_> = if request.validate_only {
        let checked = |draft: TopicDraft| (0, draft.partitions, draft.config);
        drafts(calls, &allowed).await.into_iter().map(|draft| draft.map(checked)).collect()
    } else {
        let created = |it: Topic| (it.id().get(), it.partitions(), it.config().clone());
        create(calls, &allowed).await.into_iter().map(|topic| topic.map(created)).collect()
    };
    let (registry, mut topics) = (cluster.node.metadata(), Vec::new());
    for (asked, outcome) in allowed.into_iter().zip(outcomes) {
        consume_budget().await;
        topics.push(match outcome {
            Ok((id, partitions, config)) => {
                succeeded(asked.name, id, partitions, &config, &registry)
            }
            Err(failure) => failed(asked.name, failure),
        });
    }
    topics.append(&mut refused);
    CreateTopicsResponse { topics, ..Default::default() }
}

/// Creates topics with different names, without checking grants. Returns the outcomes in the same order.
pub async fn create(
    calls: RegistryCalls<'_>,
    asked: &[CreatableTopic],
) -> Vec<Result<Topic, Failure>> {
    let (mut outcomes, mut specs) = (Vec::new(), Vec::new());
    for (place, draft) in drafts(calls, asked).await.into_iter().enumerate() {
        consume_budget().await;
        match draft {
            Ok(draft) => specs.push((place, draft.into_spec())),
            Err(failure) => outcomes.push((place, Err(failure))),
        }
    }
    outcomes.extend(commit(calls, &specs).await);
    outcomes.sort_by_key(|(place, _)| *place);
    let created = outcomes.iter().filter_map(|(_, outcome)| Some((outcome.as_ref().ok()?, 0)));
    calls.await_leaders(&created.collect::<Vec<_>>()).await;
    outcomes.into_iter().map(|(_, outcome)| outcome).collect()
}

async fn drafts(
    calls: RegistryCalls<'_>,
    asked: &[CreatableTopic],
) -> Vec<Result<TopicDraft, Failure>> {
    if asked.is_empty() {
        return Vec::new();
    }
    let registry = async {
        calls.within(calls.cluster.ready()).await??;
        let registry = calls.read().await?;
        let partitions =
            asked.iter().map(|it| topic_draft::partitions(calls.cluster, &registry, it));
        check_total(partitions.sum()).map(|()| registry)
    };
    let registry = match registry.await {
        Ok(registry) => registry,
        Err(failure) => return vec![Err(failure); asked.len()],
    };
    let (mut drafter, mut drafts) = (Drafter::new(calls.cluster, &registry).await, Vec::new());
    for topic in asked {
        consume_budget().await;
        drafts.push(drafter.draft(topic));
    }
    drafts
}

/// Refuses a request that adds this many partitions, if they are too many.
pub fn check_total(partitions: usize) -> Result<(), Failure> {
    if partitions <= PARTITIONS_MAX {
        return Ok(());
    }
    let why = format!("{partitions} partitions: one request creates at most {PARTITIONS_MAX}");
    Err(Failure::new(ErrorCode::POLICY_VIOLATION, why))
}

/// The registry takes all topics of a batch or none, so a refused batch is halved until the culprits are alone.
async fn commit(
    calls: RegistryCalls<'_>,
    specs: &[(usize, TopicSpec)],
) -> Vec<(usize, Result<Topic, Failure>)> {
    let (mut outcomes, mut batches) = (Vec::new(), Vec::new());
    batches.extend((!specs.is_empty()).then_some(specs));
    while let Some(batch) = batches.pop() {
        let (places, specs): (Vec<usize>, Vec<TopicSpec>) = batch.iter().cloned().unzip();
        let outcome = calls.within(calls.cluster.node.create_topics(specs)).await;
        match outcome.and_then(|created| Ok(created?)) {
            Ok(topics) => outcomes.extend(places.into_iter().zip(topics.into_iter().map(Ok))),
            Err(failure) if batch.len() == 1 || failure.code == ErrorCode::REQUEST_TIMED_OUT => {
                outcomes.extend(places.into_iter().map(|place| (place, Err(failure.clone()))));
            }
            Err(_) => {
                let (first, second) = batch.split_at(batch.len() / 2);
                batches.extend([second, first]);
            }
        }
    }
    outcomes
}

fn succeeded(
    name: String,
    topic_id: u128,
    partitions: u32,
    config: &TopicConfig,
    registry: &Registry,
) -> CreatableTopicResult {
    let configs = topic_entries(registry, config).map(|entry| CreatableTopicConfigs {
        name: entry.name.to_owned(),
        config_source: entry.source,
        value: Some(entry.value),
        ..Default::default()
    });
    CreatableTopicResult {
        name,
        topic_id,
        error_code: ErrorCode::NONE,
        error_message: None,
        num_partitions: partitions as i32,
        replication_factor: config.spread.voters.into(),
        configs: Some(configs.collect()),
    }
}

fn failed(name: String, Failure { code, message }: Failure) -> CreatableTopicResult {
    CreatableTopicResult {
        name,
        error_code: code,
        error_message: Some(message),
        ..Default::default()
    }
}
