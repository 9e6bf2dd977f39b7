//! The gRPC routes of the client port: what is served, and a plain refusal of everything else.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::middleware::{Next, from_fn_with_state, map_response};
use axum::response::{IntoResponse, Response};
use polyraft_service::otlp::Otlp;
use tonic::Status;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::service::Routes;

use super::grpc_gate::{self, is_grpc};
use super::kv_calls::KvCalls;
use super::request_metrics::{self, RequestMetrics};
use super::services::auth::AuthService;
use super::services::cluster::ClusterService;
use super::services::election::ElectionService;
use super::services::health::health_service;
use super::services::kv::KvService;
use super::services::lease::LeaseService;
use super::services::lock::LockService;
use super::services::maintenance::MaintenanceService;
use super::services::watch::WatchService;
use super::traced_calls::TracedCalls;
use crate::messages::etcdserverpb::auth_server::AuthServer;
use crate::messages::etcdserverpb::cluster_server::ClusterServer;
use crate::messages::etcdserverpb::kv_server::KvServer;
use crate::messages::etcdserverpb::lease_server::LeaseServer;
use crate::messages::etcdserverpb::maintenance_server::MaintenanceServer;
use crate::messages::etcdserverpb::watch_server::WatchServer;
use crate::messages::v3electionpb::election_server::ElectionServer;
use crate::messages::v3lockpb::lock_server::LockServer;
use crate::routing::keyspaces::Keyspaces;
use crate::wire::framing::RESPONSE_BYTES_MAX;
use crate::wire::long_polls;

/// The etcd v3 API over `keyspaces`, for a tonic server, traced if there is somewhere to trace to.
pub fn routes(keyspaces: Keyspaces, otlp: Option<&Otlp>) -> Routes {
    let node = keyspaces.node().id();
    let frame_bytes_max = keyspaces.commons.bounds.frame_bytes_max();
    // The generated servers have these methods in common, but no trait.
    macro_rules! served {
        ($server:ident, $service:ident) => {
            $server::new($service(keyspaces.clone()))
                .accept_compressed(CompressionEncoding::Gzip)
                .max_decoding_message_size(frame_bytes_max)
                .max_encoding_message_size(RESPONSE_BYTES_MAX)
        };
    }
    let served = Routes::new(served!(KvServer, KvService))
        .add_service(served!(WatchServer, WatchService))
        .add_service(served!(AuthServer, AuthService))
        .add_service(served!(LeaseServer, LeaseService))
        .add_service(served!(LockServer, LockService))
        .add_service(served!(ElectionServer, ElectionService))
        .add_service(served!(ClusterServer, ClusterService))
        .add_service(served!(MaintenanceServer, MaintenanceService))
        .into_axum_router()
        .route_layer(map_response(long_polls::allow))
        .route_layer(from_fn_with_state(frame_bytes_max, grpc_gate::admit));
    let framed = from_fn_with_state(KvCalls::uncounted(keyspaces), frame_kv);
    let counted = from_fn_with_state(RequestMetrics::new(), request_metrics::count);
    let served = served.fallback(not_served).layer(framed).layer(counted);
    Routes::from(match otlp {
        Some(otlp) => otlp.around(served, node, &TracedCalls),
        None => served,
    })
}

/// [`routes`] and gRPC's health checks. Streams end once the node is `stopped`.
pub(crate) fn routes_until(
    keyspaces: Keyspaces,
    otlp: Option<&Otlp>,
    stopped: impl Future<Output = ()> + Send + 'static,
) -> Router {
    let ending = keyspaces.clone();
    tokio::spawn(async move {
        tokio::select! {
            biased;
            () = stopped => {}
            never = ending.follow_service() => match never {},
        }
        ending.stop();
    });
    let health = health_service(keyspaces.node().clone(), keyspaces.stopped());
    routes(keyspaces, otlp).add_service(health).into_axum_router()
}

async fn frame_kv(State(calls): State<Arc<KvCalls>>, request: Request, next: Next) -> Response {
    match calls.take(request) {
        Ok(answer) => answer.await.unwrap_or_else(|never| match never {}),
        Err(request) => next.run(*request).await,
    }
}

async fn not_served(uri: Uri, headers: HeaderMap) -> Response {
    if is_grpc(&headers) {
        let method = uri.path().trim_start_matches('/');
        let status = Status::unimplemented(format!("polyraft: {method} is not served"));
        return status.into_http::<Body>().into_response();
    }
    (StatusCode::NOT_FOUND, format!("polyraft: {} is not served\n", uri.path())).into_response()
}
