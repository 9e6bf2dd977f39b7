//! DeleteTopics, by name or by id.
//!
//! Promise: a topic that takes the name meanwhile is not deleted. A caller that may not see a topic does not learn its name.

use std::collections::BTreeSet;

use futures_util::{StreamExt, stream};
use polyraft::{Registry, Topic};
use tokio::task::coop::consume_budget;

use super::failure::{self, Failure};
use super::names;
use super::registry_calls::{RegistryCalls, TopicChange};
use crate::cluster::Cluster;
use crate::protocol::ErrorCode;
use crate::protocol::delete_topics::{
    DeletableTopicResult, DeleteTopicState, DeleteTopicsRequest, DeleteTopicsResponse,
};
use crate::security::{Caller, Operation, Resource};

/// Their deletions share entries of the registry.
const DELETED_AT_ONCE: usize = 64;

/// Deletes topics. Each succeeds or fails by itself.
pub async fn delete_topics(
    cluster: &Cluster,
    caller: &Caller,
    _version: i16,
    request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    let calls = RegistryCalls::new(cluster, request.timeout_ms);
    let by_name = |name| DeleteTopicState { name: Some(name), topic_id: 0 };
    let asked = request.topic_names.into_iter().map(by_name).chain(request.topics).collect();
    let asked = names::distinct(asked, |it| (it.name.clone(), it.topic_id)).await;
    let ids = asked.iter().filter(|(it, _)| it.name.is_none()).map(|(it, _)| it.topic_id).collect();
    let registry = calls.read().await;
    let delete = |(DeleteTopicState { name, topic_id }, is_repeated)| {
        let mut result = DeletableTopicResult { name, topic_id, ..Default::default() };
        let found = match &registry {
            _ if is_repeated => Err(Failure::duplicate("topic")),
            Ok(registry) => find(registry, caller, &ids, &mut result).cloned(),
            Err(failure) => Err(failure.clone()),
        };
        async move {
            consume_budget().await;
            let outcome = async { calls.change_topic(&found?, |_| Ok(TopicChange::Delete)).await };
            (result.error_code, result.error_message) = failure::fields(outcome.await);
            result
        }
    };
    let responses = stream::iter(asked).map(delete).buffered(DELETED_AT_ONCE).collect().await;
    DeleteTopicsResponse { responses, ..Default::default() }
}

/// The topic to delete. Adds the missing name or id to `asked`. `ids` are those that the request has.
fn find<'a>(
    registry: &'a Registry,
    caller: &Caller,
    ids: &BTreeSet<u128>,
    asked: &mut DeletableTopicResult,
) -> Result<&'a Topic, Failure> {
    let may_see = |name: &str| caller.may_see(Resource::Topic(name));
    match (&asked.name, asked.topic_id) {
        (Some(name), 0) => {
            let topic = names::topic(registry, name);
            if topic.is_ok() || !may_see(name) {
                failure::require_on_topic(caller, Operation::Delete, name)?;
            }
            let topic = topic?;
            asked.topic_id = topic.id().get();
            if ids.contains(&asked.topic_id) { Err(Failure::duplicate("topic")) } else { Ok(topic) }
        }
        (None, id @ 1..) => {
            let unknown = || Failure::new(ErrorCode::UNKNOWN_TOPIC_ID, "no topic has this id");
            let topic = names::topic_by_id(registry, id).ok_or_else(unknown)?;
            asked.name = may_see(topic.name()).then(|| topic.name().to_owned());
            failure::require_on_topic(caller, Operation::Delete, topic.name()).map(|()| topic)
        }
        _ => Err(Failure::invalid_request("give either the name or the id of a topic")),
    }
}
