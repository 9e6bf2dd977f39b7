//! Redirect: a node that lacks links ends a connection after a lookup that it could not answer.
//!
//! Clients ask the broker to which they are connected, again and again, and another one only once that connection has ended. The
//! answer is still sent: it names the other brokers, and the partitions that this node can serve.

use std::time::Duration;

use polyraft_service::mutation::Mutation;
use tokio::time::Instant;

use super::End;
use crate::cluster::Cluster;
use crate::metrics::CloseReason;
use crate::protocol::ErrorCode;
use crate::protocol::describe_cluster::DescribeClusterResponse;
use crate::protocol::find_coordinator::FindCoordinatorResponse;
use crate::protocol::init_producer_id::InitProducerIdResponse;
use crate::protocol::metadata::MetadataResponse;

/// How long a connection lasts at least if its client also asks for a partition that is led here. The others may just be down.
const SERVED_MIN: Duration = Duration::from_secs(10);

/// An answer that tells a client where to go, or lets it begin.
pub trait Lookup {
    /// Whether the client will have to ask again.
    fn is_incomplete(&self) -> bool;

    /// Whether it sends the client to `broker` for something.
    fn leads_to(&self, _broker: i32) -> bool {
        false
    }
}

impl Lookup for MetadataResponse {
    fn is_incomplete(&self) -> bool {
        let partitions = self.topics.iter().flat_map(|topic| &topic.partitions);
        let mut codes =
            self.topics.iter().map(|it| it.error_code).chain(partitions.map(|it| it.error_code));
        codes.any(|code| code == ErrorCode::LEADER_NOT_AVAILABLE)
    }

    fn leads_to(&self, broker: i32) -> bool {
        self.topics.iter().flat_map(|topic| &topic.partitions).any(|it| it.leader_id == broker)
    }
}

impl Lookup for DescribeClusterResponse {
    fn is_incomplete(&self) -> bool {
        self.error_code == ErrorCode::REQUEST_TIMED_OUT
    }
}

impl Lookup for FindCoordinatorResponse {
    fn is_incomplete(&self) -> bool {
        let mut codes = self.coordinators.iter().map(|it| it.error_code).chain([self.error_code]);
        codes.any(|code| code == ErrorCode::COORDINATOR_NOT_AVAILABLE)
    }
}

impl Lookup for InitProducerIdResponse {
    fn is_incomplete(&self) -> bool {
        self.error_code == ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
    }
}

/// Why a connection that was `opened` then ends after this answer, if it does.
pub fn after(cluster: &Cluster, answer: &impl Lookup, opened: Instant) -> Option<End> {
    let is_of_use = || answer.leads_to(cluster.own_id()) && opened.elapsed() < SERVED_MIN;
    let is_lost = answer.is_incomplete() && cluster.lacks_links();
    (is_lost && !is_of_use() && !Mutation::NoRedirect.is_on()).then(|| {
        let why = "this node does not reach all others, so the client should ask another one";
        End::Because(CloseReason::Redirected, why.into())
    })
}
