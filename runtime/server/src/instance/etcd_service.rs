//! The etcd API as the service of keyspaces, built from the server's settings.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use polyraft::NodeId;
use polyraft_etcd::{self as etcd, Compactor, FirstRoot, Keyspaces, Lessor};
use polyraft_service::access::AccessRole;
use polyraft_service::host::{Host, Machines, Service};
use polyraft_service::kinds::KEYSPACE;
use polyraft_service::listener::client_tls::ClientTls;
use polyraft_service::listener::{Listener, Shortcut};
use polyraft_service::otlp::Otlp;
use polyraft_service::process::descriptors;
use tokio::net::TcpListener;

use super::{InstanceError, ServerSettings, listen};

/// The etcd API, with its ports bound.
pub(super) struct EtcdService {
    /// The port for all keyspaces.
    pub client: Port,
    /// The ports for one keyspace each, by its name, in the order of the settings.
    pub endpoints: Vec<(String, Port)>,
    settings: ServerSettings,
    tls: Option<Arc<ClientTls>>,
    first_root: Option<FirstRoot>,
    lessor: Arc<Lessor>,
}

/// A bound port, and the URLs of the same port on other nodes.
pub(super) struct Port {
    pub address: SocketAddr,
    socket: TcpListener,
    urls: BTreeMap<NodeId, String>,
}

impl EtcdService {
    pub fn bind(
        settings: ServerSettings,
        tls: Option<Arc<ClientTls>>,
    ) -> Result<Self, InstanceError> {
        let port = |what, address, urls| {
            let urls = client_urls(urls)?;
            let (socket, address) = listen(what, address)?;
            Ok::<_, InstanceError>(Port { address, socket, urls })
        };
        let client = port("etcd API", settings.client_listen, &settings.client_urls)?;
        let mut endpoints = Vec::new();
        for endpoint in &settings.endpoints {
            let bound = port("endpoint of a keyspace", endpoint.listen, &endpoint.client_urls)?;
            endpoints.push((endpoint.keyspace.clone(), bound));
        }
        let first_root =
            settings.root_hash_file.as_deref().map(FirstRoot::from_file).transpose()?;
        Ok(Self { client, endpoints, settings, tls, first_root, lessor: Arc::default() })
    }
}

impl Service for EtcdService {
    fn kind(&self) -> &'static str {
        KEYSPACE
    }

    fn machines(&self) -> Machines {
        let lessor = self.lessor.clone();
        Box::new(move |group| Box::new(lessor.keyspace(group.name())))
    }

    fn start(self: Box<Self>, host: &mut Host, otlp: Option<&Otlp>) {
        let Self { client, endpoints, settings, tls, first_root, lessor } = *self;
        let (node, scheme) = (host.node.clone(), if tls.is_some() { "https" } else { "http" });
        let urls = |port: &Port| etcd::advertised(port.urls.clone(), &node, port.address, scheme);
        let all = keyspaces(host, &settings, urls(&client)).closed_by(first_root);
        host.add_admin_routes(AccessRole::Destroy, etcd::admin_routes(all.clone()));
        let kept = descriptors::kept_by_each(settings.client_ports());
        let compactor =
            Compactor::new(settings.auto_compaction, settings.auto_compaction_by_keyspace);
        host.until_stopped(compactor.run(node.clone(), lessor.clone()));
        if let Some(tls) = tls.clone() {
            // The empty kind is that of the keyspaces without a topic.
            host.until_stopped(
                tls.report_dates(node.clone(), vec![KEYSPACE.into(), String::new()]),
            );
        }
        let leased = all.clone();
        host.until_stopped(async move { lessor.run_for(&leased).await });
        let single = endpoints.into_iter().map(|(name, port)| (all.only(&name, urls(&port)), port));
        for (keyspaces, port) in single.chain([(all.clone(), client)]) {
            let shortcut =
                otlp.is_none().then(|| etcd::KvCalls::new(keyspaces.clone()) as Arc<dyn Shortcut>);
            let routes = etcd::client_routes(keyspaces, otlp, host.metrics.clone(), host.stopped());
            let listener = Listener::new(port.socket, "etcd", descriptors::for_clients())
                .keeping(kept)
                .secured(tls.clone())
                .with_shortcut(shortcut);
            host.spawn(listener.serve(routes.into_axum_router(), host.stopped()));
        }
    }
}

fn keyspaces(host: &Host, settings: &ServerSettings, urls: BTreeMap<NodeId, String>) -> Keyspaces {
    Keyspaces::new(host.node.clone(), urls)
        .among(host.kinds.clone())
        .with_quota(settings.quota_per_keyspace.unwrap_or(0))
        .within(settings.bounds())
        .isolating(settings.isolated())
        .with_operators(settings.operators_keyspace.clone(), &host.access)
        .by_user(settings.keyspace_by_user.clone())
        .progress_every(settings.watch_progress_interval)
}

fn client_urls(urls: &BTreeMap<String, String>) -> Result<BTreeMap<NodeId, String>, InstanceError> {
    urls.iter()
        .map(|(key, url)| match key.parse::<u64>() {
            Ok(id) if id > 0 => Ok((NodeId::new(id), url.clone())),
            _ => Err(InstanceError::ClientUrl { key: key.clone() }),
        })
        .collect()
}
