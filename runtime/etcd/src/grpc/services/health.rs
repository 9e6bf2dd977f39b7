//! `grpc.health.v1.Health`: whether clients should use this node.
//!
//! The node serves until a store has failed, its cluster has removed it, it is fenced, or it stops. A keyspace
//! without a leader changes nothing here, as in etcd: another node would not serve it either.

use std::time::Duration;

use polyraft::Node;
use polyraft_service::cluster::cluster_view::out_of_service;
use tonic_health::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::server::{HealthReporter, health_reporter};

/// Between two polls of the stores.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The name that stands for the whole server.
const SERVER: &str = "";

/// The service for `node`. Watches end once the node is `stopped`.
pub(crate) fn health_service(
    node: Node,
    stopped: impl Future<Output = ()> + Send + 'static,
) -> HealthServer<impl Health> {
    let (mut reporter, service) = health_reporter();
    tokio::spawn(async move {
        tokio::select! {
            biased;
            never = report(&node, &reporter) => match never {},
            () = stopped => {}
        }
        reporter.set_service_status(SERVER, ServingStatus::NotServing).await;
        reporter.clear_service_status(SERVER).await;
    });
    service
}

async fn report(node: &Node, reporter: &HealthReporter) -> std::convert::Infallible {
    let mut interval = tokio::time::interval(POLL_INTERVAL);
    let mut told = ServingStatus::Serving;
    loop {
        interval.tick().await;
        let is_out = node.storage_failure().is_some() || out_of_service(node).is_some();
        let status = if is_out { ServingStatus::NotServing } else { ServingStatus::Serving };
        // Every call notifies all watchers.
        if status != told {
            reporter.set_service_status(SERVER, status).await;
            told = status;
        }
    }
}
