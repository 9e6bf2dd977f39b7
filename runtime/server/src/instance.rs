//! One running node: the runtime, its services and its admin interface.
//!
//! ```text
//! start: bind all listeners → start the runtime → serve
//! stop:  transfer leaderships → refuse → drain → stop the runtime
//! ```
//!
//! Promise: a port that is taken is found before the runtime starts. Every step of a stop has a bound, 20 s
//! in all, whatever clients, peers and disks do.

mod etcd_service;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use metrics_exporter_prometheus::{BuildError, PrometheusHandle};
use polyraft::{ConfigErrors, GroupSpec, Node, NodeConfig, StartError};
use polyraft_kafka::{KafkaPort, SettingsError};
use polyraft_service::access::{Access, AccessError};
use polyraft_service::admin::event_log::EventLog;
use polyraft_service::admin::summary::SummarySource;
use polyraft_service::admin::{Admin, event_watch, starting};
use polyraft_service::host::{Host, Service};
use polyraft_service::listener;
use polyraft_service::listener::client_tls::{ClientTls, ClientTlsError};
use polyraft_service::otlp::Otlp;
use polyraft_service::process::{descriptors, recorder};
use tokio::net::TcpListener;

use self::etcd_service::EtcdService;
use crate::access_token::AccessToken;
pub use crate::server_config::{ServerConfig, ServerSettings};

/// The table with the TLS of Kafka's port.
pub(crate) const KAFKA_TLS: &str = "server.kafka.tls";
/// Between two attempts to bootstrap the cluster's registry.
const BOOTSTRAP_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Longest that the runtime is given to stop: a disk may stall.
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
    /// The keys of `[server.kafka]` do not fit each other.
    #[error(transparent)]
    Kafka(#[from] SettingsError),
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
    host: Host,
    client_address: SocketAddr,
    endpoint_addresses: Vec<SocketAddr>,
    admin_address: SocketAddr,
    groups_expected: usize,
    client_tls: Option<Arc<ClientTls>>,
    kafka_address: Option<SocketAddr>,
    kafka_tls: Option<Arc<ClientTls>>,
}

/// How many groups the configuration gives this node.
fn groups_here(config: &NodeConfig) -> usize {
    let is_here =
        |group: &&GroupSpec| group.nodes().is_empty() || group.nodes().contains(&config.node_id());
    config.cluster().groups().iter().filter(is_here).count()
}

impl Instance {
    /// Starts a node and serves it. With a token, its bearer can inject faults into the node, as can
    /// any caller with the destroy role. With an exporter, requests and their proposals are traced.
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
        Self::start_with(config, server.into(), metrics, chaos_token, otlp, Vec::new()).await
    }

    /// As [`Self::start`], with `services` beside those for etcd's and Kafka's clients.
    async fn start_with(
        config: NodeConfig,
        server: ServerSettings,
        metrics: PrometheusHandle,
        chaos_token: Option<AccessToken>,
        otlp: Option<&Otlp>,
        mut services: Vec<Box<dyn Service>>,
    ) -> Result<Self, InstanceError> {
        let client_tls = server.client_tls.as_ref().map(ClientTls::load).transpose()?.map(Arc::new);
        let config = if chaos_token.is_some() { config.with_chaos() } else { config };
        let config = otlp.iter().fold(config, |config, otlp| config.with_trace_sink(otlp.sink()));
        let admin_listen = server.admin_listen;
        let access = Access::load(&server.admin_access, admin_listen, chaos_token)?;
        let (kafka, kafka_address) = bind_kafka(&server, &config)?.unzip();
        let kafka_tls = kafka.as_ref().and_then(|port| port.tls.clone());
        services.extend(polyraft_kafka::services(kafka));
        let etcd = EtcdService::bind(server, client_tls.clone())?;
        let client_address = etcd.client.address;
        let endpoint_addresses = etcd.endpoints.iter().map(|(_, port)| port.address).collect();
        services.push(Box::new(etcd));
        let (admin, admin_address) = listen("admin interface", admin_listen)?;
        let groups_expected = groups_here(&config);
        let start = Host::start(config, services, access, metrics, otlp);
        let host = starting::refuse_during(&admin, start).await?;
        let mut instance = Self {
            host,
            client_address,
            endpoint_addresses,
            admin_address,
            groups_expected,
            client_tls,
            kafka_address,
            kafka_tls,
        };
        instance.bootstrap_registry();
        instance.watch_certificates();
        instance.serve_admin(admin);
        Ok(instance)
    }

    /// The runtime.
    pub fn node(&self) -> &Node {
        &self.host.node
    }

    /// Where the etcd API is served.
    pub fn client_address(&self) -> SocketAddr {
        self.client_address
    }

    /// Where the configured endpoints are served, in their order.
    pub fn endpoint_addresses(&self) -> &[SocketAddr] {
        &self.endpoint_addresses
    }

    /// Where Kafka's protocol is served, if it is.
    pub fn kafka_address(&self) -> Option<SocketAddr> {
        self.kafka_address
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

    /// TLS of the client ports, if there is any.
    pub fn client_tls(&self) -> Option<Arc<ClientTls>> {
        self.client_tls.clone()
    }

    /// The same with that of Kafka's port.
    pub(crate) fn all_client_tls(&self) -> Vec<Arc<ClientTls>> {
        self.client_tls.iter().chain(&self.kafka_tls).cloned().collect()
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
            tracing::warn!("the node's threads do not end; the process ends without them");
        }
    }

    fn serve_admin(&mut self, listener: TcpListener) {
        let host = &mut self.host;
        let events = EventLog::new(host.node.id().get());
        host.spawn(event_watch::run(host.node.clone(), events.clone(), host.stopped()));
        let admin = Admin {
            node: host.node.clone(),
            metrics: host.metrics.clone(),
            groups_expected: self.groups_expected,
            access: host.access.clone(),
            summary: SummarySource::new(events),
        };
        host.spawn(admin.serve_services(
            host.kinds.clone(),
            host.admin_routes(),
            listener,
            host.stopped(),
        ));
    }

    /// Bootstraps the cluster's registry, so that a node which loses its data returns by itself. A node that is
    /// alone has nobody to get it from.
    fn bootstrap_registry(&mut self) {
        let node = self.host.node.clone();
        if node.config().cluster().nodes().len() < 2 {
            return;
        }
        self.host.until_stopped(async move {
            while let Err(error) = node.found_registry().await {
                tracing::debug!(%error, "the registry is not bootstrapped yet");
                tokio::time::sleep(BOOTSTRAP_RETRY_INTERVAL).await;
            }
        });
    }

    /// Uses new certificates for clients once their files have changed.
    fn watch_certificates(&mut self) {
        let interval = self.host.node.config().tls_reload_interval();
        for tls in self.all_client_tls() {
            self.host.until_stopped(tls.watch(interval));
        }
    }
}

fn bind_kafka(
    server: &ServerSettings,
    config: &NodeConfig,
) -> Result<Option<(KafkaPort, SocketAddr)>, InstanceError> {
    let Some(settings) = server.kafka.clone() else { return Ok(None) };
    settings.check()?;
    if i32::try_from(config.node_id().get()).is_err() {
        return Err(SettingsError::NodeId(config.node_id().get()).into());
    }
    let tls = settings
        .tls
        .as_ref()
        .map(|tls| ClientTls::load_table(KAFKA_TLS, tls))
        .transpose()?
        .map(Arc::new);
    let (socket, address) = listen("clients of Kafka's protocol", settings.listen)?;
    let places_kept = descriptors::kept_by_each(server.client_ports());
    Ok(Some((KafkaPort { settings, socket, tls, places_kept }, address)))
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
