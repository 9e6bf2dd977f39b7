//! The client port: gRPC, the JSON gateway and plain HTTP on one address.

use metrics_exporter_prometheus::PrometheusHandle;
use polyraft_service::otlp::Otlp;
use tonic::service::Routes;

use crate::gateway::gateway;
use crate::grpc::routes_until;
use crate::http::http_routes;
use crate::routing::keyspaces::Keyspaces;

/// All that clients find on their port: [`routes`](crate::routes), the same as JSON, gRPC's health checks, and what etcd serves there over
/// plain HTTP (`/health`, `/version`, `/metrics`). Streams end once the node is `stopped`.
///
/// # Panics
/// Outside of a tokio runtime.
pub fn client_routes(
    keyspaces: Keyspaces,
    otlp: Option<&Otlp>,
    metrics: PrometheusHandle,
    stopped: impl Future<Output = ()> + Send + 'static,
) -> Routes {
    let routes = routes_until(keyspaces.clone(), otlp, stopped);
    let gateway = gateway(routes.clone());
    routes.merge(gateway).merge(http_routes(keyspaces, metrics)).into()
}
