//! Requests over sockets to real nodes. This file has the brokers and the client.

mod compaction;
mod damage;
mod guards;
mod handover;
mod hangs;
mod large;
mod order;
mod partitions;
mod users;
mod versions;

use polyraft::{GroupHandle, NodeId, StateMachine, TopicSpec};
use polyraft_service::listener::{self, Listener};
use polyraft_service::process::descriptors;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::*;
use crate::cluster::testing::{TestCluster, until};
use crate::cluster::{Cluster, PARTITION_KIND, TRANSACTIONS_KIND};
use crate::partition::{PartitionMachine, Tails, batches};
use crate::protocol::fetch::*;
use crate::protocol::produce::*;
use crate::protocol::{ApiKey, ErrorCode, Request, decode_response, encode_request};
use crate::records::testing::batch;
use crate::retention::Retention;
use crate::transactions::TransactionsMachine;

const NONE: ErrorCode = ErrorCode::NONE;

/// Nodes with the topic `t`.
struct Brokers {
    cluster: TestCluster,
    addresses: Vec<SocketAddr>,
    logs: Vec<Arc<Logs>>,
    _tasks: JoinSet<()>,
}

struct Client(TcpStream);

impl Brokers {
    async fn start(nodes: u64, sasl: bool, shape: impl FnOnce(TopicSpec) -> TopicSpec) -> Self {
        Self::start_with(nodes, sasl, shape, |_, machine| Box::new(machine)).await
    }

    /// `wrap` gets each partition's index and machine.
    async fn start_with(
        nodes: u64,
        sasl: bool,
        shape: impl FnOnce(TopicSpec) -> TopicSpec,
        wrap: impl Fn(u32, PartitionMachine) -> Box<dyn StateMachine> + Send + Sync + 'static,
    ) -> Self {
        let tails: Vec<Arc<Tails>> = (0..nodes).map(|_| Arc::default()).collect();
        let opened = tails.clone();
        let cluster =
            TestCluster::start_with(nodes, sasl, move |node, group| -> Box<dyn StateMachine> {
                let name = group.partition().unwrap();
                if name.kind == TRANSACTIONS_KIND {
                    return Box::<TransactionsMachine>::default();
                }
                let tail = opened[node as usize - 1].open(group.id(), name.topic, name.index);
                wrap(name.index, PartitionMachine::new(tail))
            });
        let (cluster, mut tasks) = (cluster.await, JoinSet::new());
        // The tests' timestamps are from 1970.
        let spec = TopicSpec::new("t", PARTITION_KIND).setting("retention.ms", "-1");
        let spec = shape(spec.voters(nodes as u8));
        cluster.brokers[0].node.create_topic(spec).await.unwrap();
        let (mut addresses, mut logs) = (Vec::new(), Vec::new());
        for (broker, tails) in cluster.brokers.iter().zip(tails) {
            tasks.spawn(Retention::new(broker.clone(), tails.clone()).run());
            logs.push(Logs::new(broker.clone(), tails));
            let server =
                Server::new(logs[logs.len() - 1].clone(), Coordinators::new(broker.clone()));
            let socket = listener::bind(([127, 0, 0, 1], 0).into()).unwrap();
            addresses.push(socket.local_addr().unwrap());
            let listener = Listener::new(socket, "kafka", descriptors::for_clients());
            tasks.spawn(listener.serve_streams(move |it| server.serve(it), std::future::pending()));
        }
        Self { cluster, addresses, logs, _tasks: tasks }
    }

    fn broker(&self, node: u64) -> &Cluster {
        &self.cluster.brokers[node as usize - 1]
    }

    async fn connect(&self, node: u64) -> Client {
        Client(TcpStream::connect(self.addresses[node as usize - 1]).await.unwrap())
    }

    async fn partition(&self, node: u64, index: u32) -> GroupHandle {
        let broker = self.broker(node);
        until(async || {
            broker.node.partition(&broker.topic("t")?, index).filter(GroupHandle::is_here)
        })
        .await
    }

    /// Makes `node` the lasting leader of a partition, and connects to it.
    async fn lead(&self, node: u64, index: u32) -> Client {
        self.move_leader(&self.partition(node, index).await, node).await;
        self.connect(node).await
    }

    async fn move_leader(&self, group: &GroupHandle, node: u64) {
        let (runtime, id) = (&self.broker(node).node, NodeId::new(node));
        runtime.set_preferred_leader(group.id(), Some(id)).await.unwrap();
        until(async || runtime.move_leader(group.id(), id).await.ok()).await;
        until(async || {
            group.leadership().filter(|led| led.leader == id && !led.is_under_replicated())
        })
        .await;
    }
}

/// The latest that has the names of topics.
fn version<R: Request>() -> i16 {
    if R::KEY == ApiKey::Fetch { 12 } else { *R::KEY.versions().end() }
}

impl Client {
    async fn send<R: Request>(&mut self, request: &R) {
        self.0.write_all(&encode_request(request, version::<R>(), 7, "test")).await.unwrap();
    }

    /// `None` if the connection has ended.
    async fn frame(&mut self) -> Option<Bytes> {
        let mut frame = vec![0; self.0.read_u32().await.ok()? as usize];
        self.0.read_exact(&mut frame).await.unwrap();
        Some(frame.into())
    }

    async fn receive<R: Request>(&mut self) -> R::Response {
        decode_response::<R>(self.frame().await.unwrap(), version::<R>()).unwrap().1
    }

    async fn call<R: Request>(&mut self, request: &R) -> R::Response {
        self.send(request).await;
        self.receive::<R>().await
    }

    async fn produced(&mut self) -> Result<i64, ErrorCode> {
        let answer = self
            .receive::<ProduceRequest>()
            .await
            .responses
            .remove(0)
            .partition_responses
            .remove(0);
        (answer.error_code == NONE).then_some(answer.base_offset).ok_or(answer.error_code)
    }

    async fn produce(&mut self, acks: i16, batch: Bytes) -> Result<i64, ErrorCode> {
        self.send(&produce(acks, 0, batch)).await;
        let produced = self.produced().await;
        if produced.is_err() {
            // This connection would take nothing but the same batch again.
            self.0 = TcpStream::connect(self.0.peer_addr().unwrap()).await.unwrap();
        }
        produced
    }

    /// The base offsets of each partition's batches.
    async fn fetched(&mut self) -> Vec<Result<Vec<i64>, ErrorCode>> {
        let offsets = |it: PartitionData| {
            let offsets =
                batches(it.records.as_ref().unwrap()).map(|(_, it)| it.base_offset).collect();
            (it.error_code == NONE).then_some(offsets).ok_or(it.error_code)
        };
        self.receive::<FetchRequest>()
            .await
            .responses
            .remove(0)
            .partitions
            .into_iter()
            .map(offsets)
            .collect()
    }

    async fn fetch(&mut self, offset: i64, bytes_max: usize) -> Result<Vec<i64>, ErrorCode> {
        self.send(&fetch(&[offset], bytes_max)).await;
        self.fetched().await.remove(0)
    }
}

fn record(value: &[u8]) -> Bytes {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap();
    batch(None, &[(now.as_millis() as i64, value)])
}

fn produce(acks: i16, index: i32, batch: Bytes) -> ProduceRequest {
    let partition_data = vec![PartitionProduceData { index, records: Some(batch) }];
    let topic_data = vec![TopicProduceData { name: "t".into(), partition_data }];
    ProduceRequest { acks, timeout_ms: 30_000, topic_data, transactional_id: None }
}

/// From these offsets of the first partitions, without waiting.
fn fetch(offsets: &[i64], bytes_max: usize) -> FetchRequest {
    let partition_max_bytes = bytes_max as i32;
    let of = |(partition, &fetch_offset)| FetchPartition {
        partition,
        fetch_offset,
        partition_max_bytes,
        ..Default::default()
    };
    let topics = vec![FetchTopic {
        topic: "t".into(),
        topic_id: 0,
        partitions: (0..).zip(offsets).map(of).collect(),
    }];
    FetchRequest { topics, ..Default::default() }
}
