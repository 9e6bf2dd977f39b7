//! The service: the state machines of its four kinds, its listener and its background tasks.
//!
//! Every node has the state machines and retention. Only one with `[server.kafka]` listens.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use polyraft::backup::FIRST_SETTING;
use polyraft::{GroupSpec, Node, Registry, StateMachine};
use polyraft_service::host::{Host, Machines, Service};
use polyraft_service::kinds::{TopicAction, TopicRule};
use polyraft_service::listener::Listener;
use polyraft_service::listener::client_tls::ClientTls;
use polyraft_service::otlp::Otlp;
use polyraft_service::process::descriptors;
use tokio::net::TcpListener;

use crate::cluster::{
    CLUSTER_KIND, CLUSTER_VERSION, Cluster, ClusterMachine, GROUPS_KIND, INTERNAL_TOPICS,
    ListenerRow, PARTITION_KIND, TRANSACTIONS_KIND,
};
use crate::connection::{ListenerRules, Server};
use crate::consumers::{Coordinators, GroupsMachine};
use crate::log::Logs;
use crate::partition::{PartitionMachine, Summary, Tails};
use crate::retention::Retention;
use crate::security::FirstUser;
use crate::settings::{KafkaSettings, host_and_port};
use crate::topic_settings::cluster_defaults::{self, ClusterDefaults};
use crate::transactions::{self, Resolver, TransactionsMachine};
use crate::{disk, metric_catalogue, topic_settings, user_routes};

/// A background task. It runs until it is dropped.
pub type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A bound port for Kafka's clients.
pub struct KafkaPort {
    /// The `[server.kafka]` table.
    pub settings: KafkaSettings,
    /// Bound to its `listen`.
    pub socket: TcpListener,
    /// Loaded from its `tls`.
    pub tls: Option<Arc<ClientTls>>,
    /// Connections that only this port may have.
    pub places_kept: u32,
    /// One for each of its `listeners`.
    pub further: Vec<BoundPort>,
    /// Read from its `first_user_file`.
    pub first_user: Option<FirstUser>,
}

/// The port of a further listener.
pub struct BoundPort {
    /// Bound to its `listen`.
    pub socket: TcpListener,
    /// With the number that the system has chosen for port 0.
    pub address: SocketAddr,
    /// Loaded from its `tls`.
    pub tls: Option<Arc<ClientTls>>,
}

struct Partitions {
    port: Option<KafkaPort>,
    tails: Arc<Tails>,
}

/// The kind of an internal topic.
struct Internal {
    kind: &'static str,
    machine: fn() -> Box<dyn StateMachine>,
    has_listener: bool,
}

/// The services for Kafka's clients, which a node needs even without a port.
pub fn services(port: Option<KafkaPort>) -> Vec<Box<dyn Service>> {
    let has_listener = port.is_some();
    vec![
        Box::new(Partitions { port, tails: Arc::default() }),
        Box::new(Internal { kind: GROUPS_KIND, machine: || Box::new(GroupsMachine), has_listener }),
        Box::new(Internal {
            kind: TRANSACTIONS_KIND,
            machine: || Box::<TransactionsMachine>::default(),
            has_listener,
        }),
        Box::new(Internal {
            kind: CLUSTER_KIND,
            machine: || Box::new(ClusterMachine),
            has_listener,
        }),
    ]
}

impl Service for Partitions {
    fn kind(&self) -> &'static str {
        PARTITION_KIND
    }

    fn machines(&self) -> Machines {
        let tails = self.tails.clone();
        Box::new(move |group| partition_machine(&tails, group))
    }

    fn topic_rule(&self) -> TopicRule {
        |registry: &Registry, action| match action {
            TopicAction::Create(_) if registry.version() < CLUSTER_VERSION => Err(format!(
                "topics for Kafka's clients need cluster version {CLUSTER_VERSION}; the cluster has {}",
                registry.version()
            )),
            TopicAction::Create(config) | TopicAction::Alter(config) => {
                topic_settings::check(&config.settings, registry.version())
            }
            _ => Ok(()),
        }
    }

    fn reserved_topics(&self) -> &'static [&'static str] {
        &INTERNAL_TOPICS
    }

    fn has_listener(&self) -> bool {
        self.port.is_some()
    }

    fn start(self: Box<Self>, host: &mut Host, _: Option<&Otlp>) {
        let Self { port, tails } = *self;
        polyraft::metric_catalogue::describe_table(metric_catalogue::METRICS);
        let cluster = Arc::new(cluster_of(host, port.as_ref()));
        for (role, routes) in user_routes::routes(cluster.clone()) {
            host.add_admin_routes(role, routes);
        }
        let resolver = run_duties(&cluster, &tails, |task| host.until_stopped(task));
        host.add_to_console(move |report| resolver.report(report));
        let reported = tails.clone();
        host.add_to_console(move |report| {
            for tail in reported.all() {
                let Summary { bytes, end, .. } = tail.summary();
                report.count_records(tail.group, bytes, end.max(0) as u64);
            }
        });
        let Some(KafkaPort { socket, tls, places_kept, further, .. }) = port else { return };
        if cluster.settings.advertise.is_none()
            && socket.local_addr().is_ok_and(|it| it.ip().is_unspecified())
        {
            host.until_stopped(cluster.clone().follow_own_address());
        }
        let server = run_server(cluster.clone(), tails, |task| host.until_stopped(task));
        let coordinators = server.coordinators.clone();
        host.add_to_console(move |report| coordinators.report(report));
        let first = (socket, tls, ListenerRules { name: None, sasl: cluster.settings.sasl });
        let further = further.into_iter().zip(&cluster.settings.listeners).map(|(port, keys)| {
            let rules = ListenerRules { name: Some(keys.name.as_str().into()), sasl: keys.sasl };
            (port.socket, port.tls, rules)
        });
        for (socket, tls, rules) in further.chain([first]) {
            if let Some(tls) = tls.clone() {
                let kinds =
                    vec![PARTITION_KIND.into(), GROUPS_KIND.into(), TRANSACTIONS_KIND.into()];
                host.until_stopped(tls.report_dates(host.node.clone(), kinds));
            }
            let listener = Listener::new(socket, "kafka", descriptors::for_clients())
                .keeping(places_kept)
                .secured(tls);
            let server = server.clone();
            let serve = move |connection| server.serve_by(rules, connection);
            host.spawn(listener.serve_streams(serve, host.stopped()));
        }
    }
}

fn cluster_of(host: &Host, port: Option<&KafkaPort>) -> Cluster {
    let advertised = port.and_then(|port| advertised(port, &host.node));
    let settings = port.map(|port| port.settings.clone()).unwrap_or_default();
    let bound = port.iter().flat_map(|port| &port.further);
    let listeners = settings.listeners.iter().zip(bound).map(|(keys, bound)| {
        let (host, port) = keys.advertised(bound.address);
        ListenerRow { name: keys.name.clone(), host, port: port.into(), sasl: keys.sasl }
    });
    let listeners = listeners.collect();
    let mut cluster = Cluster::with_listeners(host.node.clone(), settings, advertised, listeners);
    cluster.access = host.access.clone();
    cluster.first_user = port.and_then(|port| port.first_user.clone());
    cluster
}

impl Service for Internal {
    fn kind(&self) -> &'static str {
        self.kind
    }

    fn machines(&self) -> Machines {
        let machine = self.machine;
        Box::new(move |_| machine())
    }

    fn topic_rule(&self) -> TopicRule {
        match self.kind {
            CLUSTER_KIND => rule_of_cluster_topic,
            _ => rule_of_internal_topic,
        }
    }

    fn has_listener(&self) -> bool {
        self.has_listener
    }

    fn start(self: Box<Self>, _: &mut Host, _: Option<&Otlp>) {}
}

fn rule_of_internal_topic(_: &Registry, action: TopicAction<'_>) -> Result<(), String> {
    Err(match action {
        TopicAction::Create(_) | TopicAction::Grow => {
            "a topic of this kind is internal: the server creates it, with a fixed number of partitions".into()
        }
        TopicAction::Alter(config) if !config.settings.keys().eq([FIRST_SETTING]) => format!(
            "an internal topic has the setting {FIRST_SETTING} and no other; only its replicas can be altered"
        ),
        TopicAction::Delete => {
            "this topic is internal, and has all of Kafka's users, committed offsets or transactions; --accept-data-loss deletes it".into()
        }
        _ => return Ok(()),
    })
}

/// Its further settings are the cluster's defaults.
fn rule_of_cluster_topic(registry: &Registry, action: TopicAction<'_>) -> Result<(), String> {
    match action {
        TopicAction::Alter(config) if config.settings.contains_key(FIRST_SETTING) => {
            let mut defaults = config.settings.iter().filter(|(name, _)| *name != FIRST_SETTING);
            defaults.try_for_each(|(name, value)| cluster_defaults::check(name, value, registry))
        }
        TopicAction::ForceDelete => ClusterDefaults::of(registry).check_none(),
        _ => rule_of_internal_topic(registry, action),
    }
}

pub(crate) fn partition_machine(tails: &Tails, group: &GroupSpec) -> Box<dyn StateMachine> {
    // A group that only looks like a partition gets a tail that nobody reads.
    let name = group.partition().map(|it| (it.topic, it.index));
    let (topic, index) = name.unwrap_or((polyraft::TopicId::new(0), 0));
    Box::new(PartitionMachine::new(tails.open(group.id(), topic, index)))
}

/// Spawns the tasks of every node.
pub(crate) fn run_duties(
    cluster: &Arc<Cluster>,
    tails: &Arc<Tails>,
    mut spawn: impl FnMut(Task),
) -> Arc<Resolver> {
    spawn(Box::pin(cluster.clone().run()));
    spawn(Box::pin(disk::watch(cluster.clone())));
    spawn(Box::pin(Retention::new(cluster.clone(), tails.clone()).run()));
    spawn(Box::pin(transactions::coordinate(cluster.clone())));
    let resolver = Resolver::new(cluster.clone(), tails.clone());
    spawn(Box::pin(resolver.clone().run()));
    resolver
}

/// Spawns those of a node with a listener, and returns what serves its connections.
pub(crate) fn run_server(
    cluster: Arc<Cluster>,
    tails: Arc<Tails>,
    spawn: impl FnOnce(Task),
) -> Arc<Server> {
    let coordinators = Coordinators::new(cluster.clone());
    spawn(Box::pin(coordinators.clone().run()));
    Server::new(Logs::new(cluster, tails), coordinators)
}

/// The host and port at which clients reach this node.
fn advertised(port: &KafkaPort, node: &Node) -> Option<(String, u16)> {
    let host_of =
        |address: &str| host_and_port(address).map(|(host, port)| (host.to_owned(), port));
    if let Some(address) = &port.settings.advertise {
        return host_of(address);
    }
    let bound: SocketAddr = port.socket.local_addr().ok()?;
    if !bound.ip().is_unspecified() {
        return Some((bound.ip().to_string(), bound.port()));
    }
    let own = node.address_of(node.id()).and_then(|address| host_of(&address));
    if own.is_none() {
        tracing::error!(
            "Kafka's clients cannot be told this node's address: set server.kafka.advertise"
        );
    }
    own.map(|(host, _)| (host, bound.port()))
}
