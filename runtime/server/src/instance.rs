//! One running node with the services for etcd's and Kafka's clients.
//!
//! Promise: a port that is taken is found before the runtime starts.
//! Not here: the admin interface, and the steps of a stop ([`polyraft_service::server`]).

mod etcd_service;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::Arc;

use metrics_exporter_prometheus::{BuildError, PrometheusHandle};
use polyraft::{ConfigErrors, Node, NodeConfig, StartError};
use polyraft_etcd::FirstRootError;
use polyraft_kafka::security::{FirstUser, FirstUserError};
use polyraft_kafka::{BoundPort, KafkaPort, KafkaSettings, SettingsError};
use polyraft_service::access::{Access, AccessError};
use polyraft_service::host::Service;
use polyraft_service::listener::client_tls::{ClientTls, ClientTlsConfig, ClientTlsError};
use polyraft_service::otlp::Otlp;
use polyraft_service::process::{descriptors, recorder};
use polyraft_service::server::{ListenError, Process, Server, ServerError, listen};

use self::etcd_service::EtcdService;
use crate::access_token::AccessToken;
pub use crate::server_config::{ServerConfig, ServerSettings};

/// The table with the TLS of Kafka's port.
const KAFKA_TLS: &str = "server.kafka.tls";
/// Those of its further listeners.
const LISTENERS_TLS: [&str; 8] = [
    "server.kafka.listeners[0].tls",
    "server.kafka.listeners[1].tls",
    "server.kafka.listeners[2].tls",
    "server.kafka.listeners[3].tls",
    "server.kafka.listeners[4].tls",
    "server.kafka.listeners[5].tls",
    "server.kafka.listeners[6].tls",
    "server.kafka.listeners[7].tls",
];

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
    /// The file of Kafka's first user cannot be used.
    #[error(transparent)]
    FirstUser(#[from] FirstUserError),
    /// The file of etcd's first root cannot be used.
    #[error(transparent)]
    FirstRoot(#[from] FirstRootError),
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

impl From<ListenError> for InstanceError {
    fn from(ListenError { what, address, source, .. }: ListenError) -> Self {
        Self::Listen { what, address, source }
    }
}

impl From<ServerError> for InstanceError {
    fn from(error: ServerError) -> Self {
        match error {
            ServerError::Access(error) => error.into(),
            ServerError::Listen(error) => error.into(),
            ServerError::Start(error) => error.into(),
        }
    }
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
    server: Server,
    client_address: SocketAddr,
    endpoint_addresses: Vec<SocketAddr>,
    client_tls: Option<Arc<ClientTls>>,
    kafka_address: Option<SocketAddr>,
}

impl std::ops::Deref for Instance {
    type Target = Server;

    fn deref(&self) -> &Server {
        &self.server
    }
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
        let process = Process::new(metrics, chaos_token, otlp);
        Self::start_with(config, server.into(), process, Vec::new()).await
    }

    /// As [`Self::start`], with `services` beside those for etcd's and Kafka's clients.
    pub(crate) async fn start_with(
        config: NodeConfig,
        settings: ServerSettings,
        process: Process<'_>,
        mut services: Vec<Box<dyn Service>>,
    ) -> Result<Self, InstanceError> {
        let client_tls =
            settings.client_tls.as_ref().map(ClientTls::load).transpose()?.map(Arc::new);
        let (kafka, kafka_address) = bind_kafka(&settings, &config)?.unzip();
        let kafka_tls = kafka
            .iter()
            .flat_map(|port| port.further.iter().flat_map(|further| &further.tls).chain(&port.tls));
        let all_tls = client_tls.iter().chain(kafka_tls).cloned().collect();
        let process = process.securing_admin(settings.admin_security());
        services.extend(polyraft_kafka::services(kafka));
        let (admin_listen, access) = (settings.admin_listen, settings.admin_access.clone());
        let etcd = EtcdService::bind(settings, client_tls.clone())?;
        let client_address = etcd.client.address;
        let endpoint_addresses = etcd.endpoints.iter().map(|(_, port)| port.address).collect();
        services.push(Box::new(etcd));
        let server =
            Server::start(config, (admin_listen, &access), services, all_tls, process).await?;
        Ok(Self { server, client_address, endpoint_addresses, client_tls, kafka_address })
    }

    /// The runtime.
    pub fn node(&self) -> &Node {
        self.server.node()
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
        self.server.admin_address()
    }

    /// Groups that this node is configured to have.
    pub fn groups_expected(&self) -> usize {
        self.server.groups_expected()
    }

    /// Who may do what on the admin interface.
    pub fn access(&self) -> &Access {
        self.server.access()
    }

    /// TLS of the client ports, if there is any.
    pub fn client_tls(&self) -> Option<Arc<ClientTls>> {
        self.client_tls.clone()
    }

    pub(crate) fn into_server(self) -> Server {
        self.server
    }

    /// Transfers leaderships while requests are still answered; then as [`Self::stop_with_peers`].
    pub async fn stop(self) {
        self.server.stop().await;
    }

    /// Refuses new connections, finishes requests in progress, stops the runtime. For a cluster that stops
    /// as a whole: nobody is left to lead.
    pub async fn stop_with_peers(self) {
        self.server.stop_with_peers().await;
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
    let first_user = settings.first_user_file.as_deref().map(FirstUser::from_file).transpose()?;
    let addresses =
        [settings.listen].into_iter().chain(settings.listeners.iter().map(|it| it.listen()));
    let mut further = Vec::new();
    for (address, (table, tls)) in addresses.zip(kafka_tls(&settings)) {
        let tls = tls.map(|tls| ClientTls::load_table(table, tls)).transpose()?.map(Arc::new);
        let (socket, address) = listen("clients of Kafka's protocol", address)?;
        further.push(BoundPort { socket, address, tls });
    }
    let BoundPort { socket, address, tls } = further.remove(0);
    let places_kept = descriptors::kept_by_each(server.client_ports());
    Ok(Some((KafkaPort { settings, socket, tls, places_kept, further, first_user }, address)))
}

/// The name and the content of each listener's table `tls`, the first listener's first.
pub(crate) fn kafka_tls(
    settings: &KafkaSettings,
) -> impl Iterator<Item = (&'static str, Option<&ClientTlsConfig>)> {
    let further = LISTENERS_TLS.into_iter().zip(settings.listeners.iter().map(|it| it.tls()));
    [(KAFKA_TLS, settings.tls.as_ref())].into_iter().chain(further)
}
