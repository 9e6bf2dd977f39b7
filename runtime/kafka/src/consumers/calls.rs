//! Calls: the handlers of Kafka's group APIs, as methods of `Coordinators`.
//!
//! Promise: errors have Kafka's precedence: grants, the request's own values, the coordinator, the group. A handler may be
//! dropped at any await; what it has queued is still written.

mod administration;
mod commit;
mod fetch;
mod membership;

use std::sync::Arc;
use std::time::Duration;

use polyraft::{Registry, Topic};
use tokio::time::timeout;

use super::coordinators::Coordinators;
use super::rows::PartitionId;
use crate::cluster::PARTITION_KIND;
use crate::protocol::ErrorCode;
use crate::security::{Caller, Resource, Right};

/// Longest that a call waits for the registry. Its connection's heartbeats wait behind it.
const REGISTRY_WAIT_MAX: Duration = Duration::from_secs(2);

impl Coordinators {
    /// The registry as a quorum confirms it. Without a quorum it is this node's copy, if that `suffices`.
    async fn current_registry(
        &self,
        suffices: impl FnOnce(&Registry) -> bool,
    ) -> Result<Arc<Registry>, ErrorCode> {
        let node = &self.cluster.node;
        if let Ok(Ok(registry)) = timeout(REGISTRY_WAIT_MAX, node.read_metadata()).await {
            return Ok(registry);
        }
        let copy = node.metadata();
        suffices(&copy).then_some(copy).ok_or(ErrorCode::COORDINATOR_NOT_AVAILABLE)
    }
}

fn has_partitions(registry: &Registry, name: &str, indexes: &[i32]) -> bool {
    let topic = topic(registry, name);
    indexes.iter().all(|index| partition_id(topic, *index).is_some())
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
