//! A node's client port, as etcd's clients use it.
//!
//! These tests start the real `Instance` of `polyraft-server`, which links its own build of this crate. Its settings
//! therefore take their types from `polyraft_server`, and it shares no static with the code under `cfg(test)`.

use std::net::UdpSocket;
use std::sync::Arc;
use std::time::{Duration, Instant};

use metrics_exporter_prometheus::PrometheusBuilder;
use polyraft::certificates::{CertificateAuthority, Validity};
use polyraft::{
    ClusterConfig, ClusterConfigBuilder, GroupId, GroupSpec, NodeConfig, NodeConfigBuilder, NodeId,
    Profile, StorageConfig, TlsPaths,
};
use polyraft_api::admin_client::{self, AdminError};
use polyraft_server::instance::{Instance, ServerSettings};
use polyraft_server::server_config::EndpointConfig;
use polyraft_service::listener::client_tls::ClientTlsConfig;
use tempfile::TempDir;
use tonic::transport::Channel;
use tonic::{Code, Request};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use crate::messages::etcdserverpb::cluster_client::ClusterClient;
use crate::messages::etcdserverpb::kv_client::KvClient;
use crate::messages::etcdserverpb::{Member, MemberListRequest, RangeRequest};

const DEADLINE: Duration = Duration::from_secs(60);
/// The smallest map for a state.
pub(crate) const SMALL_MAP_BYTES: u64 = 48 << 20;

/// Node 1 of a cluster, and nobody else of it; or one of a pair.
pub(crate) struct Lone {
    pub instance: Instance,
    dir: Arc<TempDir>,
}

impl Lone {
    pub async fn start(nodes: u64) -> Self {
        Self::start_with(nodes, None).await
    }

    /// With TLS for clients.
    pub async fn start_with(nodes: u64, client_tls: Option<ClientTlsConfig>) -> Self {
        Self::start_as(nodes, settings_with(|it| it.client_tls = client_tls)).await
    }

    /// With settings of its own, but for addresses.
    pub async fn start_as(nodes: u64, settings: ServerSettings) -> Self {
        let addresses: Vec<_> = (1..=nodes).map(|node| format!("127.0.0.1:{node}")).collect();
        let cluster = cluster_of(&addresses);
        Self::start_in(certified(nodes), 1, cluster, "127.0.0.1:0", settings).await
    }

    /// One node with the smallest map for its state.
    pub async fn small() -> Self {
        let cluster = cluster_of(&["127.0.0.1:1".to_owned()]);
        let storage =
            StorageConfig { state_map_bytes: SMALL_MAP_BYTES, ..StorageConfig::default() };
        let config = NodeConfig::builder().cluster(cluster).storage(storage);
        Self::start_from(config, certified(1), 1, "127.0.0.1:0", ServerSettings::default()).await
    }

    /// Two nodes that reach each other.
    pub async fn pair() -> [Self; 2] {
        Self::pair_with([StorageConfig::default().state_map_bytes; 2]).await
    }

    /// The same, with these maps for their states.
    pub async fn pair_with(map_bytes: [u64; 2]) -> [Self; 2] {
        Self::pair_as(map_bytes, ServerSettings::default()).await
    }

    /// The same, with settings of their own.
    pub async fn pair_as(map_bytes: [u64; 2], settings: ServerSettings) -> [Self; 2] {
        let (dir, addresses) = (certified(2), free_addresses());
        let start = |node: usize| {
            let storage =
                StorageConfig { state_map_bytes: map_bytes[node - 1], ..StorageConfig::default() };
            let config = NodeConfig::builder().cluster(cluster_of(&addresses)).storage(storage);
            let (listen, settings) = (&addresses[node - 1], settings.clone());
            Self::start_from(config, dir.clone(), node as u64, listen, settings)
        };
        tokio::join!(start(1), start(2)).into()
    }

    /// A node that a second one can join, and the addresses of both.
    pub async fn bootstrap(settings: ServerSettings) -> (Self, [String; 2]) {
        let addresses = free_addresses();
        let cluster = cluster_of(&addresses[..1]);
        (Self::start_in(certified(2), 1, cluster, &addresses[0], settings).await, addresses)
    }

    /// Joins the first node as node 2.
    pub async fn join(first: &Self, addresses: &[String; 2]) -> Self {
        let cluster = cluster_of(addresses).join(&addresses[0]);
        let settings = ServerSettings::default();
        Self::start_in(first.dir.clone(), 2, cluster, &addresses[1], settings).await
    }

    async fn start_in(
        dir: Arc<TempDir>,
        node: u64,
        cluster: ClusterConfigBuilder,
        listen: &str,
        settings: ServerSettings,
    ) -> Self {
        Self::start_from(NodeConfig::builder().cluster(cluster), dir, node, listen, settings).await
    }

    async fn start_from(
        config: NodeConfigBuilder,
        dir: Arc<TempDir>,
        node: u64,
        listen: &str,
        settings: ServerSettings,
    ) -> Self {
        let config = config
            .node_id(NodeId::new(node))
            .data_dir(dir.path().join(format!("data-{node}")))
            .listen(listen.parse().unwrap())
            .tls(TlsPaths::in_dir(dir.path(), NodeId::new(node)))
            .build()
            .unwrap();
        let server = changed(settings, |it| {
            it.client_listen = "127.0.0.1:0".parse().unwrap();
            it.admin_listen = "127.0.0.1:0".parse().unwrap();
            it.client_urls = [("3".to_owned(), "http://three:2379".to_owned())].into();
            it.endpoints = vec![EndpointConfig {
                keyspace: "default".to_owned(),
                listen: "127.0.0.1:0".parse().unwrap(),
                client_urls: [("3".to_owned(), "http://own:2479".to_owned())].into(),
            }];
        });
        let recorder = PrometheusBuilder::new().build_recorder();
        metrics::with_local_recorder(&recorder, || metrics::counter!("seen_total").increment(7));
        let instance = Instance::start(config, server, recorder.handle(), None, None);
        Self { instance: instance.await.unwrap(), dir }
    }

    async fn get(&self, path: &str) -> Result<String, AdminError> {
        let body = admin_client::get(&self.instance.client_address().to_string(), path).await?;
        Ok(String::from_utf8(body.to_vec()).unwrap())
    }

    /// Waits until `path` answers with success.
    async fn get_soon(&self, path: &str) -> String {
        let until = Instant::now() + DEADLINE;
        loop {
            match self.get(path).await {
                Ok(body) => return body,
                Err(error) => assert!(Instant::now() < until, "{path}: {error}"),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub async fn channel(&self) -> Channel {
        let url = format!("http://{}", self.instance.client_address());
        Channel::from_shared(url).unwrap().connect().await.unwrap()
    }
}

/// The default settings after `change`.
pub(crate) fn settings_with(change: impl FnOnce(&mut ServerSettings)) -> ServerSettings {
    changed(ServerSettings::default(), change)
}

pub(crate) fn changed(
    mut settings: ServerSettings,
    change: impl FnOnce(&mut ServerSettings),
) -> ServerSettings {
    change(&mut settings);
    settings
}

/// A directory with certificates for nodes 1 to `nodes`.
fn certified(nodes: u64) -> Arc<TempDir> {
    let dir = tempfile::tempdir().unwrap();
    let authority = CertificateAuthority::create("test", Validity::default()).unwrap();
    authority.save(dir.path()).unwrap();
    for node in 1..=nodes {
        authority.issue(NodeId::new(node)).unwrap().save(dir.path()).unwrap();
    }
    Arc::new(dir)
}

fn cluster_of(addresses: &[String]) -> ClusterConfigBuilder {
    let group = GroupSpec::new(GroupId::new(1), "default");
    let cluster = ClusterConfig::builder("test").profile(Profile::Dev).group(group);
    let nodes = (1..).map(NodeId::new).zip(addresses);
    nodes.fold(cluster, |cluster, (node, address)| cluster.node(node, address))
}

fn free_addresses() -> [String; 2] {
    let bound = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
    bound.map(|socket| socket.local_addr().unwrap().to_string())
}

#[tokio::test]
async fn health_version_and_metrics_are_on_the_client_port() {
    let node = Lone::start(1).await;
    assert_eq!(node.get_soon("/health").await, r#"{"health":"true","reason":""}"#);
    for query in ["serializable=true", "serializable=false&exclude=NOSPACE&exclude=CORRUPT"] {
        assert!(node.get(&format!("/health?{query}")).await.is_ok(), "{query}");
    }
    let version = node.get("/version").await.unwrap();
    assert_eq!(version, r#"{"etcdserver":"3.7.5","etcdcluster":"3.7.0","storage":"3.7.0"}"#);
    assert!(node.get("/metrics").await.unwrap().contains("seen_total 7"));
    for path in ["/livez", "/readyz", "/readyz/linearizable_read", "/readyz?exclude=other"] {
        assert_eq!(node.get(path).await.unwrap(), "ok\n", "{path}");
    }
    let all = "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\nok\n";
    assert_eq!(node.get("/readyz?verbose").await.unwrap(), all);
    assert!(node.get("/livez/linearizable_read").await.is_err(), "this is no part of it");
    let error = node.get("/v2/keys").await.unwrap_err().to_string();
    assert!(error.contains("404") && error.contains("/v2/keys is not served"), "{error}");
}

/// Goal: load balancers learn by gRPC that a node serves, and that it stops. Method: a watch over the stop,
/// which it must not delay.
#[tokio::test]
async fn grpc_health_checks_follow_the_node() {
    let node = Lone::start(1).await;
    let mut client = HealthClient::new(node.channel().await);
    let serving = HealthCheckResponse { status: ServingStatus::Serving.into() };
    let checked = client.check(HealthCheckRequest::default()).await.unwrap();
    assert_eq!(checked.into_inner(), serving);
    let mut watch = client.watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    assert_eq!(watch.message().await.unwrap(), Some(serving));
    let watched = async {
        let last = watch.message().await.unwrap();
        assert_eq!(last, Some(HealthCheckResponse { status: ServingStatus::NotServing.into() }));
        assert_eq!(watch.message().await.unwrap(), None);
    };
    let stopped = async { tokio::join!(watched, node.instance.stop()) };
    tokio::time::timeout(DEADLINE, stopped).await.expect("a watch does not delay the stop");
}

#[tokio::test]
async fn member_lists_say_where_members_are() {
    let node = Lone::start(3).await;
    let mut client = ClusterClient::new(node.channel().await);
    let list = client.member_list(MemberListRequest::default()).await.unwrap().into_inner();
    let urls = |member: &Member| (member.peer_ur_ls.join(" "), member.client_ur_ls.join(" "));
    let own = format!("http://{}", node.instance.client_address());
    assert_eq!(
        list.members.iter().map(urls).collect::<Vec<_>>(),
        [
            ("https://127.0.0.1:1".to_owned(), own),
            ("https://127.0.0.1:2".to_owned(), String::new()),
            ("https://127.0.0.1:3".to_owned(), "http://three:2379".to_owned()),
        ]
    );
}

/// Goal: a client that knows only an address has one keyspace there, and its addresses on the other nodes.
#[tokio::test]
async fn an_endpoint_serves_its_keyspace_alone() {
    let node = Lone::start(3).await;
    let url = format!("http://{}", node.instance.endpoint_addresses()[0]);
    let channel = Channel::from_shared(url.clone()).unwrap().connect().await.unwrap();
    let mut client = ClusterClient::new(channel);
    let list = client.member_list(MemberListRequest::default()).await.unwrap().into_inner();
    let urls: Vec<_> = list.members.iter().map(|member| member.client_ur_ls.join(" ")).collect();
    assert_eq!(urls, [&url, "", "http://own:2479"]);
    let mut other = Request::new(MemberListRequest::default());
    other.metadata_mut().insert("polyraft-keyspace", "other".parse().unwrap());
    let refused = client.member_list(other).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
}

/// Goal: clients that require a leader are sent to another node while there is none, and only they.
#[tokio::test]
async fn a_node_without_a_leader_says_so() {
    let node = Lone::start(3).await;
    let mut client = KvClient::new(node.channel().await);
    let range = RangeRequest { key: "a".into(), serializable: true, ..RangeRequest::default() };
    let told = client.range(range.clone()).await.unwrap_err();
    assert_ne!(told.message(), "etcdserver: no leader", "nobody asked for one");
    let mut request = Request::new(range);
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    let status = client.range(request).await.unwrap_err();
    assert_eq!((status.code(), status.message()), (Code::Unavailable, "etcdserver: no leader"));
    let error = node.get("/health").await.unwrap_err().to_string();
    assert!(error.contains("503") && error.contains("RAFT NO LEADER"), "{error}");
    assert_eq!(node.get("/livez").await.unwrap(), "ok\n", "a restart would not help");
    let error = node.get("/readyz").await.unwrap_err().to_string();
    assert!(error.contains("503") && error.contains("[-]linearizable_read failed: "), "{error}");
    assert!(error.contains("[-]serializable_read failed: "), "it has not joined: {error}");
    let others = "/readyz?exclude=linearizable_read&exclude=serializable_read";
    assert_eq!(node.get(others).await.unwrap(), "ok\n");
}
