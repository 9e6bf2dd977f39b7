//! CreatePartitions: raises the number of a topic's partitions.
//!
//! Promise: the request names a total, so a repetition adds nothing.

use polyraft::{NodeId, PartitionSpec, Registry, Topic};
use tokio::task::coop::consume_budget;

use super::create_topics::{PARTITIONS_MAX, check_total};
use super::failure::{self, Failure};
use super::registry_calls::{RegistryCalls, TopicChange};
use super::{names, replica_order, replicas};
use crate::cluster::Cluster;
use crate::protocol::ErrorCode;
use crate::protocol::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic,
    CreatePartitionsTopicResult,
};
use crate::security::{Caller, Operation};

/// Adds partitions to topics, and waits for their leaders.
pub async fn create_partitions(
    cluster: &Cluster,
    caller: &Caller,
    _version: i16,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let calls = RegistryCalls::new(cluster, request.timeout_ms);
    let (registry, mut results, mut grown) = (calls.read().await, Vec::new(), Vec::new());
    let mut added = 0;
    for (asked, is_repeated) in names::distinct(request.topics, |it| it.name.clone()).await {
        consume_budget().await;
        let outcome = async {
            if is_repeated {
                return Err(Failure::duplicate("topic"));
            }
            failure::require_on_topic(caller, Operation::Alter, &asked.name)?;
            let registry = registry.as_ref().map_err(Failure::clone)?;
            let topic = names::topic(registry, &asked.name)?;
            let pins = check(registry, topic, &asked)?;
            let total = added + asked.count as usize - topic.partitions() as usize;
            check_total(total)?;
            added = total;
            if !request.validate_only {
                let changed = grow(calls, registry, topic, &asked).await?;
                if let (Some(topic), Some(pins)) = (&changed, pins) {
                    store_order(calls, topic, &pins).await;
                }
                grown.extend(changed.map(|changed| (changed, topic.partitions())));
            }
            Ok(())
        };
        let (error_code, error_message) = failure::fields(outcome.await);
        results.push(CreatePartitionsTopicResult { name: asked.name, error_code, error_message });
    }
    calls
        .await_leaders(&grown.iter().map(|(topic, first)| (topic, *first)).collect::<Vec<_>>())
        .await;
    CreatePartitionsResponse { results, ..Default::default() }
}

/// New partitions with the nodes that the client has chosen.
type Pins = Vec<(u32, Vec<NodeId>)>;

fn check(
    registry: &Registry,
    topic: &Topic,
    asked: &CreatePartitionsTopic,
) -> Result<Option<Pins>, Failure> {
    let (present, voters) = (topic.partitions(), topic.config().spread.voters);
    let added = usize::try_from(i64::from(asked.count) - i64::from(present)).unwrap_or(0);
    if !(1..=PARTITIONS_MAX).contains(&added) {
        let rule = format!("the topic has {present}, and one request adds 1 to {PARTITIONS_MAX}");
        let why = format!("{} partitions: {rule}", asked.count);
        return Err(Failure::new(ErrorCode::INVALID_PARTITIONS, why));
    }
    let Some(assignments) = &asked.assignments else {
        return replicas::check_factor(registry, voters.into()).map(|_| None);
    };
    if assignments.len() != added {
        let why = format!("{} assignments, but {added} new partitions", assignments.len());
        return Err(Failure::invalid_assignment(why));
    }
    let lists = assignments
        .iter()
        .map(|it| replicas::check_list(registry, &it.broker_ids, Some(voters.into())));
    (present..)
        .zip(lists)
        .map(|(index, nodes)| Ok((index, nodes?)))
        .collect::<Result<_, _>>()
        .map(Some)
}

async fn grow(
    calls: RegistryCalls<'_>,
    registry: &Registry,
    topic: &Topic,
    asked: &CreatePartitionsTopic,
) -> Result<Option<Topic>, Failure> {
    let decide = |topic: &Topic| {
        Ok(TopicChange::Grow(match check(registry, topic, asked)? {
            Some(pins) => {
                pins.into_iter().map(|(index, on)| PartitionSpec::on(index, on)).collect()
            }
            None => (topic.partitions()..asked.count as u32).map(PartitionSpec::from).collect(),
        }))
    };
    calls.change_topic(topic, decide).await
}

/// The partitions exist by now, so the request succeeds even if this fails.
async fn store_order(calls: RegistryCalls<'_>, topic: &Topic, pins: &Pins) {
    let decide = |topic: &Topic| {
        let mut config = topic.config().clone();
        replica_order::store(&mut config, pins.iter().map(|(index, nodes)| (*index, &nodes[..])));
        Ok(TopicChange::Alter(config))
    };
    if let Err(failure) = calls.change_topic(topic, decide).await {
        tracing::warn!(
            topic = topic.name(),
            "the order of replicas is not stored: {}",
            failure.message
        );
    }
}
