//! FindCoordinator: the leader of the internal partition that has a group, or a transactional id.

use std::sync::Arc;
use std::time::Duration;

use polyraft::Topic;
use tokio::task::consume_budget;
use tokio::time::{Instant, sleep};

use crate::cluster::{Broker, Cluster, Unavailable};
use crate::consumers::{self, NAME_BYTES_MAX};
use crate::protocol::ErrorCode;
use crate::protocol::find_coordinator::{
    Coordinator, FindCoordinatorRequest, FindCoordinatorResponse,
};
use crate::security::{Caller, Operation, Resource};
use crate::transactions::{self, ID_BYTES_MAX, Transactions};

/// The types of keys.
const GROUP_KEY: i8 = 0;
const TRANSACTION_KEY: i8 = 1;
/// Longest that a request waits for an election, and the time between two checks.
const ELECTION_WAIT_MAX: Duration = Duration::from_secs(2);
const ELECTION_POLL: Duration = Duration::from_millis(50);
/// From this version on, it has a list of keys.
const WITH_MANY_KEYS: i16 = 4;

type Refusal = (ErrorCode, String);

/// The internal topic, and until when its elections are waited for. The keys of one request share it.
struct Search {
    topic: Result<Topic, Unavailable>,
    end: Instant,
}

/// The transactional id in a request of a version with one key. Clients that take a new epoch for each transaction use later ones.
pub fn older_clients_id(request: &FindCoordinatorRequest) -> Option<&str> {
    (request.key_type == TRANSACTION_KEY && !request.key.is_empty()).then_some(&request.key)
}

/// The first call for a type of key creates its internal topic.
pub async fn find_coordinator(
    cluster: &Arc<Cluster>,
    caller: &Caller,
    version: i16,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let keys = if version < WITH_MANY_KEYS { vec![request.key] } else { request.coordinator_keys };
    let (mut search, mut coordinators) = (None, Vec::new());
    for key in keys {
        consume_budget().await;
        let found = async {
            let index = match request.key_type {
                GROUP_KEY => partition_of_group(caller, &key)?,
                TRANSACTION_KEY => partition_of_id(cluster, caller, &key)?,
                other => {
                    let why = format!("the key type {other} is not supported");
                    return Err((ErrorCode::INVALID_REQUEST, why));
                }
            };
            let search = match &mut search {
                Some(search) => search,
                none => none.insert(Search::begin(cluster, request.key_type).await),
            };
            let leader = search.leader(cluster, caller, index).await;
            leader.map_err(|why| (ErrorCode::COORDINATOR_NOT_AVAILABLE, why))
        };
        let (error_code, error_message, node_id, host, port) = match found.await {
            Ok(Broker { id, host, port, .. }) => (ErrorCode::NONE, None, id, host, port),
            Err((error, message)) => (error, Some(message), -1, String::new(), -1),
        };
        coordinators.push(Coordinator { key, node_id, host, port, error_code, error_message });
    }
    match coordinators.pop_if(|_| version < WITH_MANY_KEYS) {
        Some(Coordinator { error_code, error_message, node_id, host, port, .. }) => {
            let blank = FindCoordinatorResponse::default();
            FindCoordinatorResponse { error_code, error_message, node_id, host, port, ..blank }
        }
        None => FindCoordinatorResponse { coordinators, ..Default::default() },
    }
}

fn partition_of_group(caller: &Caller, group: &str) -> Result<u32, Refusal> {
    if !caller.may_see(Resource::Group(group)) {
        let why = "the user has no grant on this group";
        return Err((ErrorCode::GROUP_AUTHORIZATION_FAILED, why.into()));
    }
    consumers::checked_partition_of(group).map_err(|code| {
        (code, format!("the group id has {} bytes; {NAME_BYTES_MAX} are allowed", group.len()))
    })
}

fn partition_of_id(cluster: &Arc<Cluster>, caller: &Caller, id: &str) -> Result<u32, Refusal> {
    let may = Transactions::new(cluster.clone()).check_may(caller, Operation::Describe, id);
    may.map_err(|why| (ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED, why))?;
    // After any other code, librdkafka asks again until its time is up.
    transactions::checked_partition_of(id).map_err(|_| {
        let why =
            format!("the transactional id has {} bytes; 1 to {ID_BYTES_MAX} are allowed", id.len());
        (ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED, why)
    })
}

impl Search {
    async fn begin(cluster: &Arc<Cluster>, key_type: i8) -> Self {
        let topic = async {
            cluster.ready().await?;
            match key_type {
                GROUP_KEY => cluster.groups_topic().await,
                _ => cluster.transactions_topic().await,
            }
        };
        Self { topic: topic.await, end: Instant::now() + ELECTION_WAIT_MAX }
    }

    async fn leader(
        &self,
        cluster: &Cluster,
        caller: &Caller,
        index: u32,
    ) -> Result<Broker, String> {
        let topic = self.topic.as_ref().map_err(|it| it.0.clone())?;
        loop {
            let leader = cluster.node.partition(topic, index).and_then(|it| cluster.leader(&it));
            match leader.and_then(|(node, _)| cluster.broker(node, caller.listener.as_deref())) {
                Some(broker) => return Ok(broker),
                None if Instant::now() < self.end => sleep(ELECTION_POLL).await,
                None => break,
            }
        }
        Err(format!(
            "partition {index} of {} has no leader that serves Kafka's clients",
            topic.name()
        ))
    }
}
