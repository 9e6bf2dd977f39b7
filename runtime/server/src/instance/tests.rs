//! Goal: a second service runs beside etcd, and each sees only the groups of its kind.
//! Method: one real node with a keyspace and a group of a toy service, before and after a restart.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use metrics_exporter_prometheus::PrometheusBuilder;
use polyraft::certificates::{CertificateAuthority, Validity};
use polyraft::{
    ApplyContext, ApplyError, ClusterConfig, GroupId, GroupSpec, NodeId, Obstacle, Profile,
    Response, State, StateMachine, TlsPaths, TopicSpec,
};
use polyraft_api::admin_client::{self, Authorized};
use polyraft_api::messages::etcdserverpb::PutRequest;
use polyraft_api::messages::etcdserverpb::kv_client::KvClient;
use polyraft_service::cluster::cluster_report::ClusterRemoval;
use polyraft_service::cluster::cluster_view::ClusterView;
use polyraft_service::host::{Host, Machines};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use super::*;

const NODE: NodeId = NodeId::new(1);
const TOY_GROUP: &str = "__t/toy/1/0";
const TOKEN: &str = "0123456789abcdef0123456789abcdef";

/// Stores the last command.
struct Register;

impl StateMachine for Register {
    fn apply(
        &mut self,
        state: &mut dyn State,
        _: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        state.put(b"last", Bytes::copy_from_slice(command))?;
        Ok(Response::Accepted(Bytes::new()))
    }

    fn query(&self, state: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        Ok(state.get(b"last")?.unwrap_or_default())
    }
}

/// Sends the values of all its groups to each client, over plain TCP.
struct Toy(TcpListener);

impl Service for Toy {
    fn kind(&self) -> &'static str {
        "toy"
    }

    fn machines(&self) -> Machines {
        Box::new(|_| Box::new(Register))
    }

    fn start(self: Box<Self>, host: &mut Host, _: Option<&Otlp>) {
        let (node, kinds) = (host.node.clone(), host.kinds.clone());
        host.until_stopped(async move {
            while let Ok((mut client, _)) = self.0.accept().await {
                let mut groups = node.groups();
                groups.retain(|group| kinds.of(&group.name()) == self.kind());
                for group in groups {
                    client.write_all(&retried(|| group.read("last")).await).await.unwrap();
                }
            }
        });
    }
}

/// Retries `call` while its group elects a leader.
async fn retried<T, E: std::fmt::Debug, F: Future<Output = Result<T, E>>>(
    call: impl Fn() -> F,
) -> T {
    let until = tokio::time::Instant::now() + Duration::from_secs(60);
    loop {
        match call().await {
            Ok(value) => return value,
            Err(error) => assert!(tokio::time::Instant::now() < until, "{error:?}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// The node, and the address of its toy service.
async fn start(dir: &Path) -> (Instance, SocketAddr) {
    let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
    let cluster = ClusterConfig::builder("test").profile(Profile::Dev).node(NODE, "127.0.0.1:1");
    let config = NodeConfig::builder()
        .cluster(cluster.group(GroupSpec::new(GroupId::new(1), "default")))
        .node_id(NODE)
        .data_dir(dir.join("data"))
        .listen(any)
        .tls(TlsPaths::in_dir(dir, NODE))
        .build()
        .unwrap();
    let mut settings =
        ServerSettings { client_listen: any, admin_listen: any, ..Default::default() };
    // Only its owner can read a temporary file.
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&token, TOKEN).unwrap();
    settings.admin_access.destroy_token_file = Some(token.path().into());
    let metrics = PrometheusBuilder::new().build_recorder().handle();
    let (socket, address) = listen("toy", any).unwrap();
    let started = Instance::start_with(
        config,
        settings,
        Process::new(metrics, None, None),
        vec![Box::new(Toy(socket))],
    );
    (started.await.unwrap(), address)
}

async fn put(instance: &Instance, keyspace: &str) -> Result<(), Status> {
    let endpoint = Channel::from_shared(format!("http://{}", instance.client_address())).unwrap();
    let mut request = Request::new(PutRequest { key: "a".into(), ..PutRequest::default() });
    request.metadata_mut().insert(polyraft_etcd::KEYSPACE_METADATA, keyspace.parse().unwrap());
    KvClient::new(endpoint.connect().await.unwrap()).put(request).await.map(drop)
}

async fn check(instance: &Instance, toy: SocketAddr) {
    retried(|| put(instance, "default")).await;
    assert_eq!(put(instance, TOY_GROUP).await.unwrap_err().code(), Code::NotFound);

    let admin = instance.admin_address().to_string();
    let body = serde_json::to_string(&ClusterRemoval::Keyspace { name: TOY_GROUP.into() }).unwrap();
    let removal =
        Authorized { method: "POST", path: "/cluster/removals", token: TOKEN, body: &body };
    let refused = admin_client::send(&admin, removal).await.unwrap_err();
    assert!(refused.to_string().contains("its kind is toy"), "{refused}");
    let view = retried(|| admin_client::get(&admin, "/cluster?stale=true")).await;
    let view: ClusterView = serde_json::from_slice(&view).unwrap();
    assert_eq!(view.kinds.of(TOY_GROUP), "toy");

    let mut values = String::new();
    TcpStream::connect(toy).await.unwrap().read_to_string(&mut values).await.unwrap();
    assert_eq!(values, "apple");
}

fn dir_with_certificates() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let authority = CertificateAuthority::create("test", Validity::default()).unwrap();
    authority.save(dir.path()).unwrap();
    authority.issue(NODE).unwrap().save(dir.path()).unwrap();
    dir
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_service_has_the_groups_of_its_kind() {
    let dir = dir_with_certificates();
    let (instance, toy) = start(dir.path()).await;
    let spec = GroupSpec::new(GroupId::new(2), TOY_GROUP);
    let group = instance.node().create_group(spec).await.unwrap();
    retried(|| group.propose("apple")).await;
    drop(group);
    check(&instance, toy).await;
    instance.stop().await;

    let (instance, toy) = start(dir.path()).await;
    check(&instance, toy).await;
    instance.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_probe_of_a_kind_fails_in_an_outage_that_leaves_the_node_ready() {
    let dir = dir_with_certificates();
    let (instance, _) = start(dir.path()).await;
    let (node, admin) = (instance.node(), instance.admin_address().to_string());
    let probe =
        async |path: &str| admin_client::get(&admin, path).await.map_err(|it| it.to_string());
    let fails = async |path: &str, words: &str| {
        let why = probe(path).await.expect_err(path);
        assert!(why.contains(words), "{path}: {why}");
        retried(|| probe("/readyz")).await;
        retried(|| probe("/readyz/keyspace")).await;
    };
    retried(|| probe("/readyz")).await;
    // The etcd service may overwrite the groups at their quota at any time.
    let shows_at_quota = async |group, path: &str, words: &str| {
        let shows = || async {
            node.fitness().set_at_quota(&[group]);
            let page = probe(path).await.map(|it| format!("200 {}", String::from_utf8_lossy(&it)));
            let text = page.unwrap_or_else(|why| why);
            text.contains(words).then_some(()).ok_or(text)
        };
        retried(shows).await;
    };
    retried(|| probe("/readyz/keyspace/writes")).await;
    assert!(!node.has_registry());
    let default = node.group("default").unwrap().id();
    shows_at_quota(default, "/readyz/keyspace/writes", "default: it has reached its quota").await;
    node.fitness().set_at_quota(&[]);
    let topic = node.create_topic(TopicSpec::new("t", "toy").voters(1)).await.unwrap();
    let has_leader = || async {
        let group = node.partition(&topic, 0).ok_or("no handle")?;
        node.leadership(group.id()).ok_or("no leader")
    };
    retried(has_leader).await;
    retried(|| probe("/readyz/toy")).await;

    node.fitness().set_refusal("toy", Some("its users are lost"));
    fails("/readyz/toy", "its users are lost").await;
    node.fitness().set_refusal("toy", None);
    retried(|| probe("/readyz/toy")).await;
    node.fitness().set_obstacle("toy", Obstacle::NoListener, true);
    fails("/readyz/toy", "serves its clients; t/0: ").await;
    fails("/readyz/toy/writes", "t/0: its leader, node 1, has no listener").await;
    node.fitness().set_obstacle("toy", Obstacle::NoListener, false);
    retried(|| probe("/readyz/toy/writes")).await;
    let partition = node.partition(&topic, 0).unwrap().id();
    shows_at_quota(partition, "/readyz/toy/writes", "t/0: it has reached its quota").await;
    shows_at_quota(partition, "/readyz/toy", "200 ok\ngroups that take no writes: 1;").await;
    fails("/readyz/kafka", "has no listener").await;
    fails("/readyz/kafka-groups", "has no listener").await;
    fails("/readyz/etcd", "the kinds are keyspace, kafka").await;
    node.remove_group(default).await.unwrap();
    let failure = || async {
        probe("/readyz/keyspace")
            .await
            .err()
            .filter(|why| why.contains("does not exist"))
            .ok_or("it passes")
    };
    retried(failure).await;
    instance.stop().await;
}
