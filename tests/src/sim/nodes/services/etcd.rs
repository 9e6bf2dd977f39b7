//! etcd's service in the simulator: a counter, watchers and a lock, through every node, and a user who is removed.
//!
//! Clients call the routes of the client port as gRPC, without HTTP/2 in between.

mod counter;
mod lock;
mod rotator;
mod users;
mod watcher;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use polyraft::{GroupId, NodeId};
use polyraft_etcd::auto_compaction::AutoCompaction;
use polyraft_etcd::{Compactor, Keyspaces, Lessor, client_routes};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;
use tonic::{Code, Status};

use self::users::{Certificate, ROOT};
use super::Simulated;
use super::clients::{Client, Clients, REQUEST_TIMEOUT};
use super::tasks::Tasks;
use crate::harness::memory_node::{MemoryNode, ServiceMachines, spec};
use crate::sim::nodes::world::{FIRST, World};

/// Nothing is recorded in it.
static METRICS: LazyLock<PrometheusHandle> =
    LazyLock::new(|| PrometheusBuilder::new().build_recorder().handle());

type Connection = InterceptedService<Routes, Certificate>;

/// A node's client port.
#[derive(Clone)]
struct Port {
    routes: Routes,
    /// The node holds its only permit.
    life: Arc<Semaphore>,
}

/// What the clients of one run share.
struct Shared {
    clients: Rc<Clients>,
    has_users: bool,
    ports: RefCell<BTreeMap<NodeId, Port>>,
    /// The revision at which the counter got each value, as clients were told.
    revisions: RefCell<BTreeMap<u64, i64>>,
    holder: RefCell<Option<lock::Holder>>,
    /// The last id of a lease.
    leases: Cell<i64>,
}

pub struct Etcd {
    shared: Rc<Shared>,
    /// Of the node that starts next.
    lessor: Arc<Lessor>,
}

impl Port {
    /// The result of `call`, unless the node ends first.
    async fn unless_ended<T>(
        &self,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        tokio::select! {
            biased;
            _ = self.life.acquire() => Err(Status::unavailable("the connection has ended")),
            result = call => result,
        }
    }
}

impl Shared {
    fn port(&self, node: NodeId) -> Result<Port, Status> {
        self.ports.borrow().get(&node).cloned().ok_or(Status::unavailable("nothing listens"))
    }

    async fn call<T: 'static>(
        &self,
        node: NodeId,
        call: impl AsyncFnOnce(Connection) -> Result<tonic::Response<T>, Status> + 'static,
    ) -> Result<T, Status> {
        self.call_as(ROOT, node, call).await
    }

    /// A call with the network's delays. One that is held up is delivered after its client has given up.
    async fn call_as<T: 'static>(
        &self,
        user: &'static str,
        node: NodeId,
        call: impl AsyncFnOnce(Connection) -> Result<tonic::Response<T>, Status> + 'static,
    ) -> Result<T, Status> {
        let (port, latency) = (self.port(node)?, self.clients.latency);
        let certificate = Certificate(self.has_users.then_some(user));
        let connection = InterceptedService::new(port.routes.clone(), certificate);
        let held_up = self.clients.hold_up();
        let delivered = async move {
            sleep(latency + held_up).await;
            let answer = port.unless_ended(call(connection)).await;
            sleep(latency).await;
            answer
        };
        let answer = match held_up.is_zero() {
            true => timeout(REQUEST_TIMEOUT, delivered).await.ok(),
            false => {
                actix::spawn(delivered);
                sleep(REQUEST_TIMEOUT).await;
                None
            }
        };
        let answer = answer.unwrap_or_else(|| Err(Status::deadline_exceeded("no answer")));
        let unexpected = [Code::Internal, Code::InvalidArgument, Code::DataLoss];
        if let Err(status) = &answer {
            assert!(!unexpected.contains(&status.code()), "n{node} answers {status}");
            self.clients.note("failed", || format!("n{node}: {status}"));
        }
        answer.map(tonic::Response::into_inner)
    }

    /// The counter has got `value` at `revision`.
    fn note_value(&self, value: u64, revision: i64) {
        let known = *self.revisions.borrow_mut().entry(value).or_insert(revision);
        assert_eq!(known, revision, "the counter has become {value} twice");
    }

    /// The highest value that a client was told.
    fn value(&self) -> u64 {
        self.revisions.borrow().last_key_value().map_or(0, |(value, _)| *value)
    }
}

impl Simulated for Etcd {
    const KIND: &str = "";

    fn new(clients: Rc<Clients>) -> Self {
        let (ports, revisions, holder, leases) = Default::default();
        let has_users = clients.below(2) == 0;
        let shared = Rc::new(Shared { clients, has_users, ports, revisions, holder, leases });
        Self { shared, lessor: Arc::default() }
    }

    fn machines(&mut self) -> Arc<ServiceMachines> {
        self.lessor = Arc::default();
        let lessor = self.lessor.clone();
        Arc::new(move |group| Some(Box::new(lessor.keyspace(group.name()))))
    }

    /// Every node has etcd's port.
    fn start(&mut self, node: &MemoryNode, _: bool) {
        let (shared, lessor, api) = (self.shared.clone(), self.lessor.clone(), node.api.clone());
        let started = node.start_ended();
        Tasks::of(node).spawn(async move {
            started.await;
            let keyspaces = Keyspaces::new(api.clone(), BTreeMap::new());
            let keyspaces = keyspaces.only(spec(FIRST).name(), BTreeMap::new());
            let life = Arc::new(Semaphore::new(1));
            let (_alive, stopped) = (life.clone().try_acquire_owned(), std::future::pending());
            let routes = client_routes(keyspaces.clone(), None, METRICS.clone(), stopped);
            shared.ports.borrow_mut().insert(api.id(), Port { routes, life });
            let compactor = Compactor::new(AutoCompaction::Revisions(60), BTreeMap::new());
            tokio::join!(lessor.run_for(&keyspaces), compactor.run(api, lessor.clone()));
        });
    }

    async fn begin(&mut self, _: &mut World) -> Vec<GroupId> {
        let (shared, clients) = (&self.shared, &self.shared.clients);
        if shared.has_users {
            users::enable(shared, clients.any_node()).await;
        }
        for node in clients.nodes() {
            let client =
                |role, home, writes| Client { role, number: node.get() as u8, home, writes };
            let writer = client("writer", Some(node), true);
            clients.spawn(writer, counter::run(shared.clone(), writer, node));
            let watcher = client("watcher", None, false);
            clients.spawn(watcher, watcher::run(shared.clone(), watcher, node));
            let locker = client("locker", Some(node), false);
            clients.spawn(locker, lock::run(shared.clone(), locker, node));
        }
        let rotator = Client { role: "rotator", number: 1, home: None, writes: true };
        clients.spawn(rotator, rotator::run(shared.clone(), rotator));
        vec![FIRST]
    }

    fn on_lasting_fault(&mut self, victim: NodeId, sound: NodeId) {
        if self.shared.has_users {
            self.shared.clients.spawn_unjudged(users::remove(self.shared.clone(), victim, sound));
        }
    }

    async fn check(&mut self, _: &mut World) {
        for node in self.shared.clients.nodes() {
            while counter::read(&self.shared, node).await.is_err() {
                sleep(REQUEST_TIMEOUT).await;
            }
        }
    }
}
