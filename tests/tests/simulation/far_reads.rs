//! Goal: reads that other nodes answer never go back, and never wait for an entry that does not exist. etcd's clients
//! are served by detours, and told of an outage.
//! Method: four nodes in memory with virtual time; the fourth has no replica.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use metrics_exporter_prometheus::PrometheusBuilder;
use polyraft::testing::harness::ledger::command;
use polyraft::{Bytes, GroupHandle, NodeId, ReadError};
use polyraft_actors::runtime::mailbox::ActorKind;
use polyraft_api::etcd_words::UNHEALTHY;
use polyraft_core::ports::Lane;
use polyraft_etcd::{Keyspaces, Lessor, client_routes};
use polyraft_server::proto::etcdserverpb::kv_client::KvClient;
use polyraft_server::proto::etcdserverpb::watch_client::WatchClient;
use polyraft_server::proto::etcdserverpb::watch_request::RequestUnion;
use polyraft_server::proto::etcdserverpb::{
    PutRequest, RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use polyraft_tests::harness::memory_node::{
    MemoryCluster, MemoryNode, MemoryOptions, Threads, simulate, wait_until,
};
use tokio::time::{sleep, timeout};
use tonic::Streaming;
use tonic::codegen::{Service, http, tokio_stream};
use tonic::metadata::MetadataValue;
use tonic::service::Routes;

use crate::half_working::start_with_group;

const LEDGER: &str = "ledger";
const KEYSPACE: &str = "keyspace";
const DEADLINE: Duration = Duration::from_secs(90);
const SECOND: Duration = Duration::from_secs(1);

/// With a group of this name, which node 1 leads.
async fn start(name: &str) -> MemoryCluster {
    let mut options = MemoryOptions::new(Threads::One, 1);
    options.service = Arc::new(|group| {
        let keyspace = || Box::new(Arc::<Lessor>::default().keyspace(KEYSPACE)) as _;
        (group.name() == KEYSPACE).then(keyspace)
    });
    let (cluster, _) = start_with_group(options, 4, (name, 3)).await;
    sleep(9 * SECOND).await;
    cluster
}

fn ledger(cluster: &MemoryCluster, node: u64) -> GroupHandle {
    cluster.node(node).api.group(LEDGER).expect("it is known")
}

fn port_of(node: &MemoryNode) -> Routes {
    let keyspaces = Keyspaces::new(node.api.clone(), BTreeMap::new());
    let metrics = PrometheusBuilder::new().build_recorder().handle();
    client_routes(keyspaces.only(KEYSPACE, BTreeMap::new()), None, metrics, std::future::pending())
}

/// It requires a leader.
async fn watch(port: &Routes) -> Streaming<WatchResponse> {
    let create = WatchCreateRequest { key: "k".into(), ..Default::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut request = tonic::Request::new(tokio_stream::once(create));
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    let watch = WatchClient::new(port.clone()).watch(request).await;
    let mut stream = watch.expect("a leader is in reach").into_inner();
    assert!(stream.message().await.expect("it is open").is_some_and(|it| it.created));
    stream
}

async fn put_and_see(port: &Routes, stream: &mut Streaming<WatchResponse>) {
    let put = PutRequest { key: "k".into(), ..Default::default() };
    KvClient::new(port.clone()).put(put).await.expect("a leader is in reach");
    let answer = timeout(SECOND, stream.message()).await.expect("the event is late");
    assert_eq!(answer.expect("it is open").map(|it| it.events.len()), Some(1));
}

#[test]
fn a_long_poll_that_ends_without_an_entry_holds_up_no_other_read() {
    simulate(async {
        let cluster = start(LEDGER).await;
        let far = ledger(&cluster, 4);
        let last = far.propose(command(1)).await.expect("all nodes run").index;
        let poll = far.with_deadline(DEADLINE).read_behind(last.next(), Bytes::new()).await;
        assert!(matches!(poll, Err(ReadError::TimedOut { .. })), "{poll:?}");
        assert_eq!(far.status().applied, last);
        far.read_stale(Bytes::new()).await.expect("it needs no further entry");
        cluster.stop().await;
    });
}

#[test]
fn a_node_notes_the_entry_that_an_answer_reflects() {
    simulate(async {
        let cluster = start(LEDGER).await;
        let (near, far) = (ledger(&cluster, 1), ledger(&cluster, 4));
        let hold = |is_on| cluster.node(1).gate.shut(ActorKind::Applier, is_on);
        hold(true);
        let read = async {
            sleep(SECOND / 10).await;
            far.read(Bytes::new()).await.expect("the leader answers")
        };
        let release = async {
            sleep(SECOND / 5).await;
            hold(false);
        };
        let (applied, _, ()) = tokio::join!(near.propose(command(1)), read, release);
        assert_eq!(far.status().applied, applied.expect("all nodes run").index);
        cluster.stop().await;
    });
}

#[test]
fn an_answer_that_outlasts_a_bypass_counts_for_later_reads() {
    simulate(async {
        let cluster = start(LEDGER).await;
        let (leader, own) = (ledger(&cluster, 1), ledger(&cluster, 2).with_deadline(DEADLINE));
        let hold = |is_on| cluster.node(2).gate.shut(ActorKind::Applier, is_on);
        let is_bypassed = || cluster.node(2).cell(own.id()).is_bypassed();
        hold(true);
        let last = leader.propose(command(1)).await.expect("a majority is sound").index;
        wait_until("the bypass", DEADLINE, is_bypassed).await;
        let fall_behind_again = async {
            hold(false);
            wait_until("its end", DEADLINE, || !is_bypassed()).await;
            hold(true);
            leader.propose(command(2)).await.expect("a majority is sound").index
        };
        let poll = own.read_behind(last.next(), Bytes::new());
        let (seen, index) = tokio::join!(poll, fall_behind_again);
        assert!(!is_bypassed());
        assert_eq!(own.status().applied, index);
        assert_eq!(own.read_stale(Bytes::new()).await.ok(), Some(seen.expect("a peer answers")));
        hold(false);
        cluster.stop().await;
    });
}

#[test]
fn a_watch_that_was_idle_gets_its_next_event_at_once() {
    simulate(async {
        let cluster = start(KEYSPACE).await;
        let port = port_of(cluster.node(4));
        let mut stream = watch(&port).await;
        for _ in 0..2 {
            sleep(100 * SECOND).await;
            put_and_see(&port, &mut stream).await;
        }
        cluster.stop().await;
    });
}

/// No voter has better links than node 1, or the one that has is drained.
#[test]
fn etcds_clients_are_served_by_a_detour() {
    for (caller, links) in [(4, &[(1, 4), (2, 3)][..]), (2, &[(1, 2)])] {
        simulate(async {
            let cluster = start(KEYSPACE).await;
            cluster.node(1).api.drain(NodeId::new(3)).await.expect("all nodes run");
            for (one, other) in links {
                cluster.network.disconnect(NodeId::new(*one), NodeId::new(*other));
            }
            sleep(5 * SECOND).await;
            let (api, port) = (&cluster.node(caller).api, port_of(cluster.node(caller)));
            let mut stream = watch(&port).await;
            for _ in 0..10 {
                put_and_see(&port, &mut stream).await;
                let get = RangeRequest { key: "k".into(), ..Default::default() };
                KvClient::new(port.clone()).range(get).await.expect("a follower answers");
                sleep(SECOND).await;
            }
            let group = api.group(KEYSPACE).expect("it is known").id();
            let leader = api.fitness().leader_by_detour(group).map(|(leader, _)| leader);
            assert_eq!(leader, Some(NodeId::new(1)), "{caller}");
            cluster.stop().await;
        });
    }
}

/// Method: the logs of both followers hang. They still answer heartbeats, so reads go on.
#[test]
fn a_keyspace_that_takes_no_writes_is_not_healthy() {
    simulate(async {
        let cluster = start(KEYSPACE).await;
        let port = port_of(cluster.node(1));
        let is_ok = async |path: &str| {
            let request = http::Request::get(path).body(String::new()).expect("it is a path");
            port.clone().call(request).await.expect("it answers").status().is_success()
        };
        let hang =
            |is_on| (2..=3).for_each(|it| cluster.node(it).gate.shut(ActorKind::LogWriter, is_on));
        assert!(is_ok("/health").await);
        hang(true);
        sleep(5 * SECOND).await;
        let (mut client, mut refusals) = (KvClient::new(port.clone()), BTreeSet::new());
        let get = RangeRequest { key: "k".into(), ..Default::default() };
        client.range(get).await.expect("the leader has its quorum for reads");
        assert!(!is_ok("/health").await && is_ok("/health?serializable=true").await);
        for _ in 0..40 {
            let put = client.put(PutRequest { key: "k".into(), ..Default::default() });
            let refusal = timeout(SECOND, put).await.ok().and_then(Result::err);
            refusals.extend(refusal.map(|status| status.message().to_owned()));
        }
        assert_eq!(refusals, [UNHEALTHY.to_owned()].into(), "a lone writer is no overload");
        hang(false);
        sleep(5 * SECOND).await;
        assert!(is_ok("/health").await);
        cluster.stop().await;
    });
}

/// Method: the calls between the leader and a follower get stuck, at different moments between the follower's checks.
#[test]
fn a_watch_outlasts_the_start_of_a_detour() {
    for tenths in [0, 3, 6, 9] {
        simulate(async {
            let cluster = start(KEYSPACE).await;
            cluster.node(1).api.drain(NodeId::new(3)).await.expect("all nodes run");
            let port = port_of(cluster.node(2));
            let mut stream = watch(&port).await;
            sleep(tenths * SECOND / 10).await;
            cluster.node(2).transport.clog(NodeId::new(1), Lane::Request, true);
            let (mut client, get) = (
                KvClient::new(port.clone()),
                RangeRequest { key: "k".into(), ..Default::default() },
            );
            for _ in 0..20 {
                let put = client.put(PutRequest { key: "other".into(), ..Default::default() });
                let _ = timeout(SECOND / 2, put).await;
                sleep(SECOND / 10).await;
            }
            client.range(get).await.expect("a follower answers");
            put_and_see(&port, &mut stream).await;
            cluster.stop().await;
        });
    }
}

#[test]
fn every_node_learns_that_a_group_has_reached_its_quota() {
    simulate(async {
        let cluster = start(LEDGER).await;
        let group = ledger(&cluster, 1).id();
        for (full, verdict) in [(&[group][..], Some(polyraft::Outage::AtQuota)), (&[], None)] {
            cluster.node(1).api.fitness().set_at_quota(full);
            sleep(SECOND).await;
            let fitness = cluster.node(4).api.fitness();
            assert_eq!((fitness.outage(group), fitness.commits(group)), (verdict, true));
        }
        cluster.stop().await;
    });
}
