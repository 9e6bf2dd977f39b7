//! Calls: the handlers of Kafka's group APIs, as methods of `Coordinators`.
//!
//! Promise: errors have Kafka's precedence: grants, the request's own values, the coordinator, the group. A handler may be
//! dropped at any await; what it has queued is still written.

mod administration;
mod commit;
mod fetch;
mod membership;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use polyraft::{Registry, Topic};
use tokio::time::timeout;

pub use self::commit::refuse_offsets;
use super::coordinator::Coordinator;
use super::coordinators::{Coordinators, checked_partition_of};
use super::rows::PartitionId;
use crate::cluster::TopicKey;
use crate::protocol::ErrorCode;
use crate::security::{Caller, Operation, Resource};

/// Longest that a call waits for the registry. Its connection's heartbeats wait behind it.
const REGISTRY_WAIT_MAX: Duration = Duration::from_secs(2);

/// From this version on, OffsetCommit and OffsetFetch name topics by their ids.
const WITH_IDS: i16 = 10;

/// The coordinators that one request has looked for, by partition. It waits only once for one that is loading.
type Found = BTreeMap<u32, Result<Arc<Coordinator>, ErrorCode>>;

/// The registry as a quorum has confirmed it, or else this node's copy.
struct Current {
    registry: Arc<Registry>,
    is_confirmed: bool,
}

impl Coordinators {
    async fn current_registry(&self) -> Current {
        let node = &self.cluster.node;
        match timeout(REGISTRY_WAIT_MAX, node.read_metadata()).await {
            Ok(Ok(registry)) => Current { registry, is_confirmed: true },
            _ => Current { registry: node.metadata(), is_confirmed: false },
        }
    }

    async fn find_once(&self, id: &str, found: &mut Found) -> Result<Arc<Coordinator>, ErrorCode> {
        let index = checked_partition_of(id)?;
        if let Some(outcome) = found.get(&index) {
            return outcome.clone();
        }
        found.entry(index).or_insert(self.of_partition(index).await).clone()
    }
}

impl Current {
    /// A mere copy is used only if it `suffices`.
    fn get(&self, suffices: impl FnOnce(&Registry) -> bool) -> Result<&Arc<Registry>, ErrorCode> {
        let is_usable = self.is_confirmed || suffices(&self.registry);
        is_usable.then_some(&self.registry).ok_or(ErrorCode::COORDINATOR_NOT_AVAILABLE)
    }
}

fn has_partitions(registry: &Registry, topic: TopicKey<'_>, indexes: &[i32]) -> bool {
    let topic = topic.find(registry);
    indexes.iter().all(|index| partition_id(topic, *index).is_some())
}

fn check_right(caller: &Caller, operation: Operation, group: &str) -> Result<(), ErrorCode> {
    let may = caller.may(operation, Resource::Group(group));
    may.then_some(()).ok_or(ErrorCode::GROUP_AUTHORIZATION_FAILED)
}

fn check_sight(caller: &Caller, group: &str) -> Result<(), ErrorCode> {
    caller
        .may_see(Resource::Group(group))
        .then_some(())
        .ok_or(ErrorCode::GROUP_AUTHORIZATION_FAILED)
}

fn partition_id(topic: Option<&Topic>, index: i32) -> Option<PartitionId> {
    let (topic, index) = (topic?, u32::try_from(index).ok()?);
    (index < topic.partitions()).then(|| PartitionId::new(topic.id().get(), index))
}

fn code<T>(outcome: Result<T, ErrorCode>) -> ErrorCode {
    outcome.err().unwrap_or(ErrorCode::NONE)
}
