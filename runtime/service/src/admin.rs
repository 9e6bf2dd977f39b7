//! The admin HTTP interface, for probes, Prometheus and `polyraft status`.
//!
//! | path | role | answers |
//! |---|---|---|
//! | `/livez` | none | 200 while requests are served, no failed store needs a restart, and every thread that must never block answers, else 503; never asks a group (OB-6) |
//! | `/readyz` | none | 200 if the stores work and every local group is healthy and has a leader, and no fault of its own links keeps a group from it, else 503 and why |
//! | `/readyz/KIND` | none | the same, if this node also serves the clients of that kind of group: see `probes` |
//! | `/readyz/KIND/writes` | none | the same, if all groups of that kind also take writes |
//! | `/` | none | the console's page: see [`crate::admin::page`] |
//! | `/console/VIEW` | read | what it shows of the cluster: see [`console`] |
//! | `/summary`, `/events` | read | what it shows of this node |
//! | `/metrics` | read | Prometheus text |
//! | `/status` | read | the node, its links, its groups and why it is not ready, as JSON |
//! | `/groups?top=20&by=hottest` | read | the first groups, at most 1000, by `hottest`, `lag`, `term` or `name`, or after a second by `cost`: see [`crate::admin::group_ranking`]; 400 and why if it is asked otherwise |
//! | `POST /certificates/reload` | operate | 200 once the configured files are in force, 409 and why if they cannot be |
//! | `/batching`, `POST /batching` | read, operate | when batches are cut, as in `[batching]`; 400 and everything that is wrong with what was sent |
//! | `/cluster`, `POST /cluster/changes`, `POST /cluster/removals` | read, operate, destroy | nodes and keyspaces of the running cluster: see `cluster_routes` |
//! | `POST /cluster/skips/…` | destroy | skips a command that has faulted its group: see `cluster_routes` |
//! | `/cluster/check?without=3,4` | read | 200 if these nodes may be stopped now, 503 and the groups at risk if not: see `cluster_check` |
//! | `POST /cluster/found?without=3,4` | destroy | 200 once the node bootstraps its first groups without these nodes, 409 and why if it cannot |
//! | `/topics/…` | read, operate, destroy | topics and their partitions: see `topic_routes` |
//! | `/balance/…`, `POST /cluster/spreads` | read, operate | placement and the balancer: see `balance_routes` |
//! | `/backup/…`, `/restore/…`, `/cluster/recoveries/…`, `/cluster/comparisons/…`, `/cluster/replacements/…` | operate, destroy | see `maintenance_routes` |
//! | `/chaos/…` | destroy | fault injection, if it is enabled: see [`crate::admin::chaos_routes`] |
//!
//! During a long start, every route answers 503: see [`starting`].
//!
//! Roles, their tokens and the audit log are described in [`crate::access`]. Services add routes of their own with
//! [`Host::add_admin_routes`](crate::host::Host::add_admin_routes).
//!
//! Promise: no read-only route waits for a group, a disk or a peer, except below `/cluster`, `/topics`, `/balance`, `/backup`, `/console` and `/kafka`.
//! Those ask other nodes for some seconds at most, or half a minute for a plan.

mod balance_routes;
pub mod chaos_routes;
mod cluster_check;
mod cluster_routes;
pub mod console;
pub mod event_log;
pub mod event_watch;
pub mod group_costs;
pub mod group_ranking;
mod group_rates;
mod health_summary;
pub mod latency;
mod maintenance_routes;
mod metadata;
pub mod page;
pub(crate) mod probes;
pub mod starting;
pub mod status_report;
pub mod summary;
mod topic_routes;
mod zone_check;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::Future;
use std::sync::Arc;

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use metrics_exporter_prometheus::PrometheusHandle;
use polyraft::{GroupHandle, Node, NodeId};
use polyraft_api::report::GroupReport;
use tokio::net::TcpListener;

use crate::access::{Access, AccessRole, with_audited_bodies};
use crate::admin::console::{Console, Reporters};
use crate::admin::group_costs::{BY_COST, costliest};
use crate::admin::group_ranking::{RankedGroup, Ranking, Titled};
use crate::admin::group_rates::GroupRates;
use crate::admin::status_report::StatusReport;
use crate::admin::summary::SummarySource;
use crate::kinds::Kinds;
use crate::listener::Listener;
use crate::listener::client_tls::ClientTls;
use crate::process::descriptors;

/// What the routes answer from.
#[derive(Clone)]
pub struct Admin {
    /// The node.
    pub node: Node,
    /// The process's metrics.
    pub metrics: PrometheusHandle,
    /// Groups the node is configured to have; fewer is not ready.
    pub groups_expected: usize,
    /// Who may do what.
    pub access: Access,
    /// What the console shows.
    pub summary: SummarySource,
}

impl Admin {
    /// Serves on `listener` until `stopped`, and then what is in progress, for some seconds at most.
    ///
    /// # Errors
    /// None; the result is kept for callers.
    pub async fn serve(
        self,
        listener: TcpListener,
        stopped: impl Future<Output = ()> + Send + 'static,
    ) -> std::io::Result<()> {
        self.serve_services(Kinds::default(), Router::new(), listener, stopped).await;
        Ok(())
    }

    /// As [`Self::serve`], for a node with groups of these kinds, and with the routes that its services have `added`.
    #[doc(hidden)]
    pub async fn serve_services(
        self,
        kinds: Kinds,
        added: Router,
        listener: TcpListener,
        stopped: impl Future<Output = ()> + Send + 'static,
    ) {
        let (routes, watch) = self.into_routes(kinds, added, Reporters::default());
        let listener = Listener::new(listener, "admin", descriptors::for_admin());
        tokio::select! {
            () = listener.serve(routes, stopped) => {}
            never = watch => match never {},
        }
    }

    /// The routes for a node with groups of these kinds, with those that its services have `added`; and a task that they need.
    pub(crate) fn into_routes(
        self,
        kinds: Kinds,
        added: Router,
        reporters: Reporters,
    ) -> (Router, impl Future<Output = Infallible> + Send + use<>) {
        let rates = GroupRates::default();
        let watch = rates.clone().watch(self.node.clone());
        let console = Console::new(self.node.clone());
        let added = added.merge(self.access.guard(AccessRole::Read, console.clone().routes()));
        let tasks = async {
            tokio::select! {
                never = watch => never,
                never = console.run(reporters) => never,
            }
        };
        (self.routes(rates, kinds, added), tasks)
    }

    fn routes(self, rates: GroupRates, kinds: Kinds, added: Router) -> Router {
        let access = self.access.clone();
        let open = probes::routes(kinds.clone());
        let read = Router::new()
            .route("/metrics", get(metrics))
            .route("/status", get(status))
            .route("/batching", get(batching));
        let groups =
            Router::new().route("/groups", get(groups)).with_state((self.node.clone(), rates));
        let operate = Router::new()
            .route("/certificates/reload", post(reload_certificates))
            .route("/batching", post(set_batching));
        let found = Router::new().route("/cluster/found", post(found_without));
        let cluster = cluster_routes::routes(self.node.clone(), kinds.clone(), &access)
            .merge(topic_routes::routes(self.node.clone(), kinds, &access))
            .merge(balance_routes::routes(self.node.clone(), &access))
            .merge(maintenance_routes::routes(self.node.clone(), &access));
        let destroy = self.node.chaos().map(|c| chaos_routes::routes(c.clone(), &access));
        let routes = open
            .merge(page::open_routes())
            .merge(access.guard(AccessRole::Read, read.merge(page::read_routes())))
            .merge(access.guard(AccessRole::Operate, with_audited_bodies(operate)))
            .merge(access.guard(AccessRole::Destroy, found))
            .with_state(self)
            .merge(access.guard(AccessRole::Read, groups))
            .merge(cluster)
            .merge(added)
            .merge(destroy.unwrap_or_default());
        access.audited(routes)
    }
}

async fn metrics(State(admin): State<Admin>) -> String {
    admin.metrics.render()
}

async fn status(State(admin): State<Admin>) -> Json<StatusReport> {
    Json(StatusReport::of(&admin.node, admin.groups_expected))
}

async fn batching(State(admin): State<Admin>) -> String {
    admin.node.batching().to_string()
}

/// Takes lines of `[batching]`, and answers with all of them.
async fn set_batching(State(admin): State<Admin>, lines: String) -> (StatusCode, String) {
    let changed = admin.node.batching().changed_by(&lines);
    match changed.and_then(|batching| admin.node.set_batching(batching)) {
        Ok(()) => (StatusCode::OK, admin.node.batching().to_string()),
        Err(errors) => (StatusCode::BAD_REQUEST, format!("{errors}\n")),
    }
}

async fn groups(
    State((node, rates)): State<(Node, GroupRates)>,
    Query(mut query): Query<BTreeMap<String, String>>,
) -> Result<Response, (StatusCode, String)> {
    let by_cost = query.extract_if(.., |name, by| name == "by" && by == BY_COST).count() > 0;
    let ranking = Ranking::from_query(&query);
    let ranking = ranking.map_err(|error| (StatusCode::BAD_REQUEST, format!("{error}\n")))?;
    let replicas: BTreeMap<_, _> =
        node.status().groups.into_iter().map(|it| (it.group, it)).collect();
    let ranked = |group: &GroupHandle| {
        // A handle reports how far its callers are, which may be beyond a stuck replica.
        let status = replicas.get(&group.id()).cloned().unwrap_or_else(|| group.status());
        RankedGroup::new(GroupReport::from(&status), rates.of(group.id().get()))
    };
    Ok(match by_cost {
        true => {
            let body = costliest(&node, ranking.top, ranked).await;
            let ids = body.groups.iter().map(|it| it.ranked.group.group);
            Json(Titled::of(&node, ids.collect(), body)).into_response()
        }
        false => {
            let body = ranking.pick(node.id().get(), node.groups().iter().map(ranked).collect());
            let ids = body.groups.iter().map(|it| it.group.group);
            Json(Titled::of(&node, ids.collect(), body)).into_response()
        }
    })
}

async fn found_without(
    State(admin): State<Admin>,
    Query(query): Query<BTreeMap<String, String>>,
) -> (StatusCode, String) {
    let without = query.get("without").map(String::as_str).unwrap_or_default();
    let nodes: Result<Vec<u64>, _> = without.split(',').map(str::parse).collect();
    let Ok(nodes) = nodes else {
        let rule = format!("without = {without:?}: must be node ids, such as 3 or 3,4\n");
        return (StatusCode::BAD_REQUEST, rule);
    };
    match admin.node.found_without(nodes.into_iter().map(NodeId::new)) {
        Ok(()) => (
            StatusCode::OK,
            format!(
                "groups will be bootstrapped without {without} once all other nodes have answered\n"
            ),
        ),
        Err(error) => (StatusCode::CONFLICT, format!("{error}\n")),
    }
}

/// The certificates of a server's ports for clients and operators.
#[derive(Clone, Default)]
pub(crate) struct PortCertificates(pub Vec<Arc<ClientTls>>);

async fn reload_certificates(
    State(admin): State<Admin>,
    ports: Option<Extension<PortCertificates>>,
) -> (StatusCode, String) {
    let Extension(PortCertificates(ports)) = ports.unwrap_or_default();
    let reload = move || {
        let of_ports = Vec::from_iter(ports.iter().map(|tls| tls.try_reload()));
        admin.node.reload_certificates().map_err(|error| error.told())?;
        of_ports.into_iter().try_for_each(|it| it.map_err(|error| polyraft::with_causes(&error)))
    };
    // Files are read.
    match tokio::task::spawn_blocking(reload).await {
        Ok(Ok(())) => (StatusCode::OK, "reloaded\n".to_owned()),
        Ok(Err(why)) => (StatusCode::CONFLICT, format!("{why}; the old ones stay in force\n")),
        Err(_) => (StatusCode::INTERNAL_SERVER_ERROR, "the reload was interrupted\n".to_owned()),
    }
}
