//! Server: a node with its services and its admin interface, from its start to its stop.
//!
//! ```text
//! start: the runtime → the services → the admin interface
//! stop:  transfer leaderships → refuse → drain → stop the runtime
//! ```
//!
//! Promise: every step of a stop has a bound, 20 s in all, whatever clients, peers and disks do.
//! Not here: files, signals and systemd ([`crate::node_command`]).

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::{Extension, Router};
use metrics_exporter_prometheus::PrometheusHandle;
use polyraft::{GroupSpec, Node, NodeConfig, StartError};
use polyraft_api::access_token::AccessToken;
use tokio::net::TcpListener;
use tokio::runtime::Handle;

use crate::access::{ADMIN_TLS, Access, AccessError, AdminAccessConfig, AdminSecurity};
use crate::admin::event_log::EventLog;
use crate::admin::probes::ServiceBlocked;
use crate::admin::summary::SummarySource;
use crate::admin::{Admin, PortCertificates, event_watch, starting};
use crate::host::{Host, Service};
use crate::listener::client_tls::ClientTls;
use crate::listener::{self, Listener};
use crate::otlp::Otlp;
use crate::process::descriptors;

/// The name by which log filters know this module.
const LOG_TARGET: &str = "polyraft_server::instance";
/// Between two attempts to bootstrap the cluster's registry.
const BOOTSTRAP_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Longest that the runtime is given to stop: a disk may stall.
const NODE_STOP_MAX: Duration = Duration::from_secs(10);

/// What the process gives to a server.
#[non_exhaustive]
pub struct Process<'a> {
    /// The process's metrics.
    pub metrics: PrometheusHandle,
    /// With a token, its bearer can inject faults into the node, as can any caller with the destroy role.
    pub chaos_token: Option<AccessToken>,
    /// With an exporter, requests and their proposals are traced.
    pub otlp: Option<&'a Otlp>,
    /// Where the admin interface and the server's own tasks run. Default: beside the services.
    pub(crate) admin_threads: Option<Handle>,
    security: AdminSecurity,
}

impl<'a> Process<'a> {
    /// Of its fields.
    pub fn new(
        metrics: PrometheusHandle,
        chaos_token: Option<AccessToken>,
        otlp: Option<&'a Otlp>,
    ) -> Self {
        Self { metrics, chaos_token, otlp, admin_threads: None, security: AdminSecurity::default() }
    }

    /// The same, with TLS or stricter roles on the admin interface. Default: neither.
    #[must_use]
    pub fn securing_admin(self, security: AdminSecurity) -> Self {
        Self { security, ..self }
    }
}

/// An address cannot be bound.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address} for the {what}")]
#[non_exhaustive]
pub struct ListenError {
    /// What was to be served there.
    pub what: &'static str,
    /// The address.
    pub address: SocketAddr,
    /// Why.
    pub source: io::Error,
}

/// Why a server has not started. Nothing is left running.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// Nobody can say who may use the admin interface.
    #[error(transparent)]
    Access(#[from] AccessError),
    /// The admin interface has no port.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The runtime did not start.
    #[error("the node did not start")]
    Start(#[from] StartError),
}

/// Binds `address` for `what`. Returns the port, and its address with the number that the system has chosen for port 0.
///
/// # Errors
/// The address is taken, or not of this machine.
pub fn listen(
    what: &'static str,
    address: SocketAddr,
) -> Result<(TcpListener, SocketAddr), ListenError> {
    let bound = || {
        let listener = listener::bind(address)?;
        let address = listener.local_addr()?;
        Ok((listener, address))
    };
    bound().map_err(|source| ListenError { what, address, source })
}

/// A node that serves.
pub struct Server {
    host: Host,
    admin_address: SocketAddr,
    admin_routes: Router,
    groups_expected: usize,
    client_tls: Vec<Arc<ClientTls>>,
    pub(crate) service_blocked: ServiceBlocked,
}

impl Server {
    /// Starts a node with `services`, and serves its admin interface at `admin_listen`. Each of `client_tls` is read again when its
    /// files change. A port that is taken is found before the runtime starts.
    ///
    /// # Errors
    /// See [`ServerError`].
    ///
    /// # Panics
    /// As for [`Host::start`].
    ///
    /// # Cancellation
    /// Dropping the future is as safe as a crash.
    pub async fn start(
        config: NodeConfig,
        (admin_listen, access): (SocketAddr, &AdminAccessConfig),
        services: Vec<Box<dyn Service>>,
        mut client_tls: Vec<Arc<ClientTls>>,
        Process { metrics, chaos_token, otlp, admin_threads, security }: Process<'_>,
    ) -> Result<Self, ServerError> {
        let config = if chaos_token.is_some() { config.with_chaos() } else { config };
        let config = otlp.iter().fold(config, |config, otlp| config.with_trace_sink(otlp.sink()));
        let access = Access::load_with(access, &security.roles, admin_listen, chaos_token)?;
        let admin_tls = security.tls.map(|tls| ClientTls::load_table(ADMIN_TLS, &tls));
        let admin_tls = admin_tls.transpose().map_err(AccessError::from)?.map(Arc::new);
        client_tls.extend(admin_tls.clone());
        let admin_threads = admin_threads.unwrap_or_else(Handle::current);
        let (admin, admin_address) = {
            let _entered = admin_threads.enter();
            listen("admin interface", admin_listen)?
        };
        let groups_expected = groups_here(&config);
        let start = Host::start(config, services, access, metrics, otlp);
        let mut host = starting::refuse_securely_during(&admin, admin_tls.clone(), start).await?;
        let _entered = admin_threads.enter();
        bootstrap_registry(&mut host);
        for tls in client_tls.iter().cloned() {
            host.until_stopped(tls.watch(host.node.config().tls_reload_interval()));
        }
        let service_blocked = ServiceBlocked::default();
        let admin_routes = admin_routes(&mut host, groups_expected)
            .layer(Extension(service_blocked.clone()))
            .layer(Extension(PortCertificates(client_tls.clone())));
        let admin = Listener::new(admin, "admin", descriptors::for_admin()).secured(admin_tls);
        host.spawn(admin.serve(admin_routes.clone(), host.stopped()));
        Ok(Self { host, admin_address, admin_routes, groups_expected, client_tls, service_blocked })
    }

    /// The runtime.
    pub fn node(&self) -> &Node {
        &self.host.node
    }

    /// Where the admin interface is served.
    pub fn admin_address(&self) -> SocketAddr {
        self.admin_address
    }

    /// Groups that this node is configured to have.
    pub fn groups_expected(&self) -> usize {
        self.groups_expected
    }

    /// Who may do what on the admin interface.
    pub fn access(&self) -> &Access {
        &self.host.access
    }

    /// Transfers leaderships while requests are still answered; then as [`Self::stop_with_peers`].
    pub async fn stop(self) {
        self.host.node.hand_over().await;
        self.stop_with_peers().await;
    }

    /// Refuses new connections, finishes requests in progress, stops the runtime. For a cluster that stops
    /// as a whole: nobody is left to lead.
    pub async fn stop_with_peers(mut self) {
        self.host.stop_tasks().await;
        if tokio::time::timeout(NODE_STOP_MAX, self.host.node.stop()).await.is_err() {
            tracing::warn!(target: LOG_TARGET, "the node's threads do not end; the process ends without them");
        }
    }

    pub(crate) fn host(&mut self) -> &mut Host {
        &mut self.host
    }

    pub(crate) fn admin_routes(&self) -> Router {
        self.admin_routes.clone()
    }

    pub(crate) fn all_client_tls(&self) -> Vec<Arc<ClientTls>> {
        self.client_tls.clone()
    }
}

/// How many groups the configuration gives this node.
fn groups_here(config: &NodeConfig) -> usize {
    let is_here =
        |group: &&GroupSpec| group.nodes().is_empty() || group.nodes().contains(&config.node_id());
    config.cluster().groups().iter().filter(is_here).count()
}

/// Also starts the tasks that the routes answer from.
fn admin_routes(host: &mut Host, groups_expected: usize) -> Router {
    let events = EventLog::new(host.node.id().get());
    host.spawn(event_watch::run(host.node.clone(), events.clone(), host.stopped()));
    let admin = Admin {
        node: host.node.clone(),
        metrics: host.metrics.clone(),
        groups_expected,
        access: host.access.clone(),
        summary: SummarySource::new(events),
    };
    let (routes, watch) =
        admin.into_routes(host.kinds.clone(), host.admin_routes(), host.reporters.clone());
    host.until_stopped(async { match watch.await {} });
    routes
}

/// Bootstraps the cluster's registry, so that a node which loses its data returns by itself. A node that is
/// alone has nobody to get it from.
fn bootstrap_registry(host: &mut Host) {
    let node = host.node.clone();
    if node.config().cluster().nodes().len() < 2 {
        return;
    }
    host.until_stopped(async move {
        while let Err(error) = node.found_registry().await {
            tracing::debug!(target: LOG_TARGET, %error, "the registry is not bootstrapped yet");
            tokio::time::sleep(BOOTSTRAP_RETRY_INTERVAL).await;
        }
    });
}
