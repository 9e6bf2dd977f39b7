//! Calls: the handlers of Kafka's group APIs, as methods of `Coordinators`.
//!
//! Promise: errors have Kafka's precedence: grants, the request's own values, the coordinator, the group. A handler may be
//! dropped at any await; what it has queued is still written.

mod administration;
mod commit;
mod fetch;
mod membership;

use std::sync::Arc;

use polyraft::{Registry, Topic};

use super::coordinators::Coordinators;
use super::rows::PartitionId;
use crate::cluster::PARTITION_KIND;
use crate::protocol::ErrorCode;
use crate::security::{Caller, Resource, Right};

impl Coordinators {
    /// The registry. It is read anew if this node's copy lacks one of the topics, or the partition that goes with it.
    async fn registry_with(
        &self,
        wanted: Vec<(&str, Option<i32>)>,
    ) -> Result<Arc<Registry>, ErrorCode> {
        let copy = self.cluster.node.metadata();
        if wanted
            .into_iter()
            .all(|(name, index)| partition_id(topic(&copy, name), index.unwrap_or(0)).is_some())
        {
            return Ok(copy);
        }
        self.current_registry().await
    }

    async fn current_registry(&self) -> Result<Arc<Registry>, ErrorCode> {
        self.cluster.node.read_metadata().await.map_err(|_| ErrorCode::COORDINATOR_NOT_AVAILABLE)
    }
}

fn check_right(caller: &Caller, right: Right, group: &str) -> Result<(), ErrorCode> {
    let may = caller.may(right, Resource::Group(group));
    may.then_some(()).ok_or(ErrorCode::GROUP_AUTHORIZATION_FAILED)
}

fn check_sight(caller: &Caller, group: &str) -> Result<(), ErrorCode> {
    caller
        .may_see(Resource::Group(group))
        .then_some(())
        .ok_or(ErrorCode::GROUP_AUTHORIZATION_FAILED)
}

fn topic<'a>(registry: &'a Registry, name: &str) -> Option<&'a Topic> {
    registry.topic(name).filter(|topic| topic.kind() == PARTITION_KIND)
}

fn partition_id(topic: Option<&Topic>, index: i32) -> Option<PartitionId> {
    let (topic, index) = (topic?, u32::try_from(index).ok()?);
    (index < topic.partitions()).then(|| PartitionId::new(topic.id().get(), index))
}

/// The topic whose offsets the caller wants to change; `None` if it does not exist.
fn readable_topic<'a>(
    caller: &Caller,
    registry: &'a Registry,
    name: &str,
) -> Result<Option<&'a Topic>, ErrorCode> {
    let may = caller.may(Right::Read, Resource::Topic(name));
    may.then(|| topic(registry, name)).ok_or(ErrorCode::TOPIC_AUTHORIZATION_FAILED)
}

fn code<T>(outcome: Result<T, ErrorCode>) -> ErrorCode {
    outcome.err().unwrap_or(ErrorCode::NONE)
}
