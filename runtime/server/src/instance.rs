//! One running node: the runtime, its etcd API and its admin interface.
//!
//! ```text
//! start: bind both listeners → start the runtime → serve
//! stop:  transfer leaderships → refuse → drain → stop the runtime
//! ```
//!
//! Promise: a port that is taken is found before the runtime starts. Every step of a stop has a bound, 20 s
//! in all, whatever clients, peers and disks do.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use metrics_exporter_prometheus::{BuildError, PrometheusHandle};
use polyraft::{ConfigErrors, GroupSpec, Node, NodeConfig, NodeId, StartError, StateMachine};
use polyraft_etcd::{self as etcd, Compactor, Keyspaces, Lessor};
use polyraft_service::access::{Access, AccessError};
use polyraft_service::admin::Admin;
use polyraft_service::admin::event_log::EventLog;
use polyraft_service::admin::event_watch;
use polyraft_service::admin::summary::SummarySource;
use polyraft_service::listener::client_tls::{ClientTls, ClientTlsError};
use polyraft_service::listener::{self, Listener, Shortcut};
use polyraft_service::otlp::Otlp;
use polyraft_service::process::descriptors;
use polyraft_service::process::recorder;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::access_token::AccessToken;
pub use crate::server_config::{ServerConfig, ServerSettings};

/// Between two attempts to bootstrap the cluster's registry.
const BOOTSTRAP_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Longest that the runtime is given to stop: a disk may stand still.
const NODE_STOP_MAX: Duration = Duration::from_secs(10);

/// Why a node does not serve.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InstanceError {
    /// The configuration is wrong.
    #[error(transparent)]
    Config(#[from] ConfigErrors),
    /// A key of `client_urls` is not a node id.
    #[error("server.client_urls: {key:?} is not a node id")]
    ClientUrl {
        /// The key.
        key: String,
    },
    /// Nobody can say who may use the admin interface.
    #[error(transparent)]
    Access(#[from] AccessError),
    /// The TLS files for clients cannot be used.
    #[error(transparent)]
    ClientTls(#[from] ClientTlsError),
    /// An address cannot be bound.
    #[error("cannot listen on {address} for the {what}")]
    Listen {
        /// What was to be served there.
        what: &'static str,
        /// The address.
        address: SocketAddr,
        /// Why.
        #[source]
        source: std::io::Error,
    },
    /// The process's metrics recorder could not be installed.
    #[error("cannot install the metrics recorder")]
    Metrics(#[from] BuildError),
    /// The runtime did not start.
    #[error("the node did not start")]
    Start(#[from] StartError),
}

/// Installs the process's metrics recorder, and keeps its buffers small though nobody may scrape.
/// Once per process, within a tokio runtime, before the first node starts.
///
/// # Errors
/// There is one already.
pub fn install_metrics() -> Result<PrometheusHandle, InstanceError> {
    Ok(recorder::install()?)
}

/// A node that serves.
pub struct Instance {
    node: Node,
    client_address: SocketAddr,
    endpoint_addresses: Vec<SocketAddr>,
    admin_address: SocketAddr,
    groups_expected: usize,
    access: Access,
    client_tls: Option<Arc<ClientTls>>,
    stopping: watch::Sender<bool>,
    services: JoinSet<()>,
}

/// How many groups the configuration gives this node.
fn groups_here(config: &NodeConfig) -> usize {
    let is_here =
        |group: &&GroupSpec| group.nodes().is_empty() || group.nodes().contains(&config.node_id());
    config.cluster().groups().iter().filter(is_here).count()
}

impl Instance {
    /// Starts a node and serves it. With a token, its bearer can inject faults into the node, as can
    /// whoever has the destroy role. With an exporter, requests and their proposals are traced.
    ///
    /// # Errors
    /// A token or an address cannot be used, or the runtime does not start. Nothing is left running.
    pub async fn start(
        config: NodeConfig,
        server: impl Into<ServerSettings>,
        metrics: PrometheusHandle,
        chaos_token: Option<AccessToken>,
        otlp: Option<&Otlp>,
    ) -> Result<Self, InstanceError> {
        let server: ServerSettings = server.into();
        let (bounds, isolated) = (server.bounds(), server.isolated());
        let client_tls = server.client_tls.as_ref().map(ClientTls::load).transpose()?.map(Arc::new);
        let urls = client_urls(&server.client_urls)?;
        let has_chaos = chaos_token.is_some();
        let access = Access::load(&server.admin_access, server.admin_listen, chaos_token)?;
        let client = listen("etcd API", server.client_listen)?;
        let endpoints = server.endpoints.iter().map(|endpoint| {
            let urls = client_urls(&endpoint.client_urls)?;
            let (listener, address) = listen("endpoint of a keyspace", endpoint.listen)?;
            Ok((endpoint.keyspace.as_str(), urls, listener, address))
        });
        let endpoints: Vec<_> = endpoints.collect::<Result<_, InstanceError>>()?;
        let admin = listen("admin interface", server.admin_listen)?;
        let groups_expected = groups_here(&config);
        let config = if has_chaos { config.with_chaos() } else { config };
        let config = otlp.iter().fold(config, |config, otlp| config.with_trace_sink(otlp.sink()));
        let lessor = Arc::new(Lessor::default());
        let machines = lessor.clone();
        let machine = move |spec: &GroupSpec| -> Box<dyn StateMachine> {
            Box::new(machines.keyspace(spec.name()))
        };
        let node = Node::start(config, machine).await?;
        let (stopping, _) = watch::channel(false);
        let mut instance = Self {
            node: node.clone(),
            client_address: client.1,
            endpoint_addresses: endpoints.iter().map(|(.., address)| *address).collect(),
            admin_address: admin.1,
            groups_expected,
            access: access.clone(),
            client_tls,
            stopping,
            services: JoinSet::new(),
        };
        instance.bootstrap_registry();
        let quota = server.quota_per_keyspace.unwrap_or(0);
        let compactor = Compactor::new(server.auto_compaction, server.auto_compaction_by_keyspace);
        instance.until_stopped(compactor.run(node.clone(), lessor.clone()));
        instance.watch_certificates();
        let scheme = if instance.client_tls.is_some() { "https" } else { "http" };
        let keyspaces =
            Keyspaces::new(node.clone(), etcd::advertised(urls, &node, client.1, scheme))
                .with_quota(quota)
                .within(bounds)
                .isolating(isolated)
                .with_operators(server.operators_keyspace, &access)
                .by_user(server.keyspace_by_user)
                .progress_every(server.watch_progress_interval);
        let leased = keyspaces.clone();
        instance.until_stopped(async move { lessor.run_for(&leased).await });
        for (keyspace, urls, listener, address) in endpoints {
            let only = keyspaces.only(keyspace, etcd::advertised(urls, &node, address, scheme));
            instance.serve_clients(listener, only, otlp, metrics.clone());
        }
        instance.serve_clients(client.0, keyspaces, otlp, metrics.clone());
        let summary = instance.watch_events();
        let served = Admin { node, metrics, groups_expected, access, summary };
        instance.serve_admin(admin.0, served);
        Ok(instance)
    }

    /// The runtime.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Where the etcd API is served.
    pub fn client_address(&self) -> SocketAddr {
        self.client_address
    }

    /// Where the configured endpoints are served, in their order.
    pub fn endpoint_addresses(&self) -> &[SocketAddr] {
        &self.endpoint_addresses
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
        &self.access
    }

    /// TLS of the client ports, if there is any.
    pub fn client_tls(&self) -> Option<Arc<ClientTls>> {
        self.client_tls.clone()
    }

    /// Transfers leaderships while requests are still answered; then as [`Self::stop_with_peers`].
    pub async fn stop(self) {
        self.node.hand_over().await;
        self.stop_with_peers().await;
    }

    /// Refuses new connections, finishes requests in progress, stops the runtime. For a cluster that stops
    /// as a whole: nobody is left to lead.
    pub async fn stop_with_peers(mut self) {
        self.stopping.send_replace(true);
        while self.services.join_next().await.is_some() {}
        if tokio::time::timeout(NODE_STOP_MAX, self.node.stop()).await.is_err() {
            tracing::warn!("the node's threads do not end; the process ends without them");
        }
    }

    fn serve_clients(
        &mut self,
        listener: TcpListener,
        keyspaces: Keyspaces,
        otlp: Option<&Otlp>,
        metrics: PrometheusHandle,
    ) {
        let shortcut =
            otlp.is_none().then(|| etcd::KvCalls::new(keyspaces.clone()) as Arc<dyn Shortcut>);
        let routes = etcd::client_routes(keyspaces, otlp, metrics, self.stopped());
        let listener = Listener::new(listener, "etcd", descriptors::for_clients())
            .keeping(descriptors::kept_by_each(1 + self.endpoint_addresses.len()))
            .secured(self.client_tls.clone())
            .with_shortcut(shortcut);
        self.services.spawn(listener.serve(routes.into_axum_router(), self.stopped()));
    }

    fn serve_admin(&mut self, listener: TcpListener, admin: Admin) {
        let server = admin.serve(listener, self.stopped());
        self.services.spawn(async move {
            if let Err(error) = server.await {
                tracing::error!(%error, "the admin interface stopped");
            }
        });
    }

    /// Bootstraps the cluster's registry, so that a node which loses its data returns by itself. A node that is
    /// alone has nobody to get it from.
    fn bootstrap_registry(&mut self) {
        let node = self.node.clone();
        if node.config().cluster().nodes().len() < 2 {
            return;
        }
        self.until_stopped(async move {
            while let Err(error) = node.found_registry().await {
                tracing::debug!(%error, "the registry is not founded yet");
                tokio::time::sleep(BOOTSTRAP_RETRY_INTERVAL).await;
            }
        });
    }

    /// Runs `work` in the background until the node stops.
    fn until_stopped(&mut self, work: impl Future<Output = ()> + Send + 'static) {
        let stopped = self.stopped();
        self.services.spawn(async move {
            tokio::select! {
                () = work => {}
                () = stopped => {}
            }
        });
    }

    /// Uses new certificates for clients once their files have changed.
    fn watch_certificates(&mut self) {
        let Some(tls) = self.client_tls.clone() else { return };
        let interval = self.node.config().tls_reload_interval();
        let stopped = self.stopped();
        self.services.spawn(async move {
            tokio::select! {
                () = tls.watch(interval) => {}
                () = stopped => {}
            }
        });
    }

    /// Notes the node's events from now on.
    fn watch_events(&mut self) -> SummarySource {
        let events = EventLog::new(self.node.id().get());
        let (node, log, stopped) = (self.node.clone(), events.clone(), self.stopped());
        self.services.spawn(event_watch::run(node, log, stopped));
        SummarySource::new(events)
    }

    /// Resolves when the instance is told to stop, or dropped.
    fn stopped(&self) -> impl Future<Output = ()> + Send + 'static {
        let mut stopping = self.stopping.subscribe();
        async move {
            let _ = stopping.wait_for(|stop| *stop).await;
        }
    }
}

fn client_urls(urls: &BTreeMap<String, String>) -> Result<BTreeMap<NodeId, String>, InstanceError> {
    urls.iter()
        .map(|(key, url)| match key.parse::<u64>() {
            Ok(id) if id > 0 => Ok((NodeId::new(id), url.clone())),
            _ => Err(InstanceError::ClientUrl { key: key.clone() }),
        })
        .collect()
}

fn listen(
    what: &'static str,
    address: SocketAddr,
) -> Result<(TcpListener, SocketAddr), InstanceError> {
    let bound = || {
        let listener = listener::bind(address)?;
        let address = listener.local_addr()?;
        Ok((listener, address))
    };
    bound().map_err(|source| InstanceError::Listen { what, address, source })
}
