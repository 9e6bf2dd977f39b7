//! What etcd serves over plain HTTP on its client port: `/health`, `/version`, `/metrics`, and [probes].
//!
//! | path | answers |
//! |---|---|
//! | `/health` | 200 and `{"health":"true","reason":""}` while the keyspace answers a linearizable read and the runtime knows of nothing that stops its writes, else 503 and why. With `?serializable=true` this node's replica is enough, and with `?exclude=NOSPACE` a keyspace may be full |
//! | `/version` | the etcd release whose API is spoken |
//! | `/metrics` | Prometheus text, as on the admin port, and some [under etcd's names](self::etcd_metrics); 403 if every keyspace must have authentication |
//!
//! The header `polyraft-keyspace` names the keyspace, as it does in gRPC.

mod etcd_metrics;
mod probes;

use axum::extract::{Query, RawQuery, State};
use axum::http::{HeaderMap, StatusCode};
use axum::routing::get;
use axum::{Json, Router};
use metrics_exporter_prometheus::PrometheusHandle;
use serde::{Deserialize, Serialize};

use self::etcd_metrics::EtcdMetrics;
use self::probes::{picked, probes};
use crate::grpc::etcd_version::{ETCD_API_VERSION, ETCD_MINOR_VERSION};
use crate::routing::keyspaces::Keyspaces;

const METRICS_ARE_CLOSED: &str =
    "with server.root_hash_file, only the admin interface has the metrics\n";

/// The plain HTTP routes, for every keyspace of a node.
pub(crate) fn http_routes(keyspaces: Keyspaces, metrics: PrometheusHandle) -> Router {
    let (etcds, are_closed) = (EtcdMetrics::new(keyspaces.clone()), keyspaces.are_closed());
    Router::new()
        .route("/health", get(health))
        .with_state(keyspaces.clone())
        .merge(probes(keyspaces))
        .route("/version", get(version))
        .route(
            "/metrics",
            match are_closed {
                true => get(async || (StatusCode::FORBIDDEN, METRICS_ARE_CLOSED)),
                false => get(async move || etcds.added_to(without_names(&metrics.render())).await),
            },
        )
}

/// Any client of this port gets the metrics, so they must not name Kafka's consumer groups.
fn without_names(metrics: &str) -> String {
    metrics.split_inclusive('\n').filter(|line| !line.contains("consumer_group=\"")).collect()
}

#[derive(Deserialize)]
struct HealthQuery {
    #[serde(default)]
    serializable: String,
}

/// etcd's answer: a string, not a boolean.
#[derive(Serialize)]
struct HealthReport {
    health: &'static str,
    reason: String,
}

async fn health(
    State(keyspaces): State<Keyspaces>,
    Query(query): Query<HealthQuery>,
    RawQuery(text): RawQuery,
    headers: HeaderMap,
) -> (StatusCode, Json<HealthReport>) {
    // `exclude` may be given several times.
    let may_be_full =
        text.is_some_and(|text| text.split('&').any(|part| part == "exclude=NOSPACE"));
    match trouble(&keyspaces, headers, query.serializable == "true", may_be_full).await {
        None => (StatusCode::OK, Json(HealthReport { health: "true", reason: String::new() })),
        Some(reason) => {
            (StatusCode::SERVICE_UNAVAILABLE, Json(HealthReport { health: "false", reason }))
        }
    }
}

/// Why a keyspace cannot be used.
async fn trouble(
    keyspaces: &Keyspaces,
    headers: HeaderMap,
    serializable: bool,
    may_be_full: bool,
) -> Option<String> {
    let keyspace = match picked(keyspaces, headers).await {
        Ok(keyspace) => keyspace,
        Err(status) => return Some(status.message().to_owned()),
    };
    if !serializable && !keyspace.knows_leader() {
        return Some("RAFT NO LEADER".to_owned());
    }
    if let Some(outage) = keyspace.write_outage().filter(|_| !serializable) {
        return Some(format!("RAFT NO WRITES: {outage}"));
    }
    match keyspace.extent(serializable).await {
        Ok(extent) if keyspace.is_full(&extent) && !may_be_full => Some("ALARM NOSPACE".to_owned()),
        Ok(_) => None,
        Err(status) => Some(format!("RANGE ERROR:{}", status.message())),
    }
}

#[derive(Serialize)]
struct Versions {
    etcdserver: &'static str,
    etcdcluster: &'static str,
    storage: &'static str,
}

async fn version() -> Json<Versions> {
    let minor = ETCD_MINOR_VERSION;
    Json(Versions { etcdserver: ETCD_API_VERSION, etcdcluster: minor, storage: minor })
}
