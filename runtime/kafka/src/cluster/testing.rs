//! A cluster of real nodes in one process, without listeners.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use polyraft::{GroupSpec, LocalCluster, StateMachine, Topic};
use tokio::task::JoinSet;

use super::{CLUSTER_KIND, Cluster, ClusterMachine, PARTITION_KIND};
use crate::security::Caller;
use crate::settings::KafkaSettings;

/// Longest that a test waits for a state.
const WAIT_MAX: Duration = Duration::from_secs(120);

pub struct TestCluster {
    pub local: LocalCluster,
    /// Node `n` is at `n - 1`.
    pub brokers: Vec<Arc<Cluster>>,
    _tasks: JoinSet<()>,
}

impl TestCluster {
    /// `machine` gets a node's id and a topic's kind. Returns when every node knows all brokers.
    pub async fn start(
        nodes: u64,
        machine: impl Fn(u64, &str) -> Box<dyn StateMachine> + Send + Sync + 'static,
    ) -> Self {
        Self::start_with(nodes, false, move |node, group| machine(node, kind(group))).await
    }

    /// The same for machines that need their group, and for brokers with `sasl`.
    pub async fn start_with(
        nodes: u64,
        sasl: bool,
        machine: impl Fn(u64, &GroupSpec) -> Box<dyn StateMachine> + Send + Sync + 'static,
    ) -> Self {
        let local = LocalCluster::start_with(nodes, move |config, group| match kind(group) {
            CLUSTER_KIND => Box::new(ClusterMachine),
            _ => machine(config.node_id().get(), group),
        });
        let local = local.await.unwrap();
        let settings =
            KafkaSettings { sasl, group_initial_delay: Duration::ZERO, ..KafkaSettings::default() };
        let broker = |node: &polyraft::Node| {
            let address = (format!("node-{}", node.id()), 9092);
            Cluster::new(node.clone(), settings.clone(), Some(address))
        };
        let brokers: Vec<_> = local.nodes().iter().map(broker).collect();
        let tasks = brokers.iter().cloned().map(Cluster::run).collect();
        for broker in &brokers {
            until(async || {
                broker.ready().await.ok().filter(|()| broker.brokers(None).len() == brokers.len())
            })
            .await;
        }
        Self { local, brokers, _tasks: tasks }
    }

    /// Stops all nodes but the first, once the registry needs them.
    pub async fn lose_quorum(&self) {
        let registry = || self.brokers[0].node.leadership(polyraft::REGISTRY_GROUP);
        until(async || registry().filter(|led| led.in_sync().count() == self.brokers.len())).await;
        for other in &self.brokers[1..] {
            other.node.stop().await;
        }
    }
}

fn kind(group: &GroupSpec) -> &str {
    group.partition().map_or("", |partition| partition.kind)
}

impl Cluster {
    /// As if its disk had reached the margin, or left it.
    pub fn set_full(&self, is_full: bool) {
        self.node.fitness().set_obstacle(PARTITION_KIND, polyraft::Obstacle::LowSpace, is_full);
        self.publish_full(is_full);
    }

    /// A user's topic, from this node's copy of the registry.
    pub fn topic(&self, name: &str) -> Option<Topic> {
        self.node.metadata().topic(name).filter(|topic| topic.kind() == PARTITION_KIND).cloned()
    }
}

/// A client with all rights.
pub fn caller() -> Caller {
    Caller::unrestricted("test".into(), SocketAddr::from(([127, 0, 0, 1], 1)))
}

/// Calls `attempt` until it has a result.
pub async fn until<T>(mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    let attempts = async {
        loop {
            if let Some(result) = attempt().await {
                return result;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(WAIT_MAX, attempts).await.expect("the state comes in time")
}
