//! Local cluster: real nodes in this process, for first steps and tests.

use std::net::UdpSocket;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use polyraft_core::ids::NodeId;
use polyraft_core::ports::state_machine::StateMachine;
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::config::cluster::{ClusterConfig, GroupSpec};
use crate::config::limits::LimitsConfig;
use crate::config::profile::Profile;
use crate::config::{NodeConfig, TlsPaths};
use crate::node::Node;
use crate::node_error::{NotReady, StartError};
use crate::tls::certificates::{CertificateAuthority, Validity};

const NAME: &str = "local";
const NODES_MAX: u64 = 16;
/// Of calls: long enough for several elections on a busy machine.
const DEADLINE: Duration = Duration::from_secs(20);
const READY_MAX: Duration = Duration::from_secs(60);
const READY_POLL: Duration = Duration::from_millis(20);

type MakeMachine = dyn Fn(&NodeConfig, &GroupSpec) -> Box<dyn StateMachine> + Send + Sync;
type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// Nodes with the ids 1, 2 and so on, on free loopback ports. Their certificates and data are in a temporary directory, which is
/// **deleted** when this is dropped. Calls have a deadline of 20 s.
///
/// # Examples
/// See the [crate's page](crate).
pub struct LocalCluster {
    nodes: Vec<Node>,
    machine: Arc<MakeMachine>,
    /// Last, so that the nodes end first.
    _dir: TempDir,
}

/// Why a local cluster or one of its nodes does not run.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LocalClusterError {
    /// The number of nodes is out of range.
    #[error("a local cluster of {0} nodes; 1 to {NODES_MAX} are allowed")]
    Size(u64),
    /// The directory, the ports or the certificates cannot be made.
    #[error("the local cluster cannot be set up")]
    Setup(#[source] AnyError),
    /// A node does not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// A node is not ready within a minute.
    #[error(transparent)]
    NotReady(#[from] NotReady),
}

impl LocalCluster {
    /// Starts 1 to 16 nodes, and waits until all are ready: about three seconds. `machine` makes the machine of each replica.
    ///
    /// # Errors
    /// See [`LocalClusterError`].
    ///
    /// # Cancellation
    /// As for [`Node::start`].
    pub async fn start<M: StateMachine>(
        nodes: u64,
        machine: impl Fn() -> M + Send + Sync + 'static,
    ) -> Result<Self, LocalClusterError> {
        Self::start_with(nodes, move |_, _| Box::new(machine())).await
    }

    /// As [`Self::start`], for machines that depend on their node or their group.
    ///
    /// # Errors
    /// See [`LocalClusterError`].
    pub async fn start_with(
        nodes: u64,
        machine: impl Fn(&NodeConfig, &GroupSpec) -> Box<dyn StateMachine> + Send + Sync + 'static,
    ) -> Result<Self, LocalClusterError> {
        if !(1..=NODES_MAX).contains(&nodes) {
            return Err(LocalClusterError::Size(nodes));
        }
        let dir =
            TempDir::with_prefix("polyraft-").map_err(|it| LocalClusterError::Setup(it.into()))?;
        let configs = configure(nodes, dir.path()).map_err(LocalClusterError::Setup)?;
        let mut cluster = Self { nodes: Vec::new(), machine: Arc::new(machine), _dir: dir };
        for (config, port) in configs {
            drop(port);
            cluster.nodes.push(cluster.launch(config).await?);
        }
        for node in &cluster.nodes {
            node.ready(READY_MAX).await?;
        }
        cluster.await_registry().await?;
        Ok(cluster)
    }

    /// The node with this id. [`Node::stop`] stops it, and leaves its data.
    ///
    /// # Panics
    /// If there is none.
    pub fn node(&self, id: u64) -> &Node {
        let found = self.nodes.iter().find(|node| node.id().get() == id);
        found.unwrap_or_else(|| panic!("there is no node {id}; ids are 1 to {}", self.nodes.len()))
    }

    /// All nodes, stopped ones too, ascending.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Stops a node if it runs, and starts a new [`Node`] on its data. Does not wait until that is [ready](Node::ready).
    /// Handles of the old node stay stopped.
    ///
    /// # Errors
    /// It does not start.
    ///
    /// # Panics
    /// If there is no such node.
    pub async fn restart(&mut self, id: u64) -> Result<&Node, LocalClusterError> {
        self.node(id).stop().await;
        self.nodes[id as usize - 1] = self.launch(self.node(id).config().clone()).await?;
        Ok(self.node(id))
    }

    /// Stops every node in good order, and deletes the data.
    pub async fn stop(self) {
        let stops = self.nodes.iter().cloned().map(|node| async move { node.stop().await });
        stops.collect::<JoinSet<_>>().join_all().await;
    }

    async fn launch(&self, config: NodeConfig) -> Result<Node, StartError> {
        let machine = self.machine.clone();
        Node::start(config.clone(), move |spec| machine(&config, spec)).await
    }

    /// The registry begins with one replica. No node may be stopped before it has the others.
    async fn await_registry(&self) -> Result<(), NotReady> {
        let until = Instant::now() + READY_MAX;
        while let Some(node) = self.nodes.iter().find(|node| node.open_changes() > 0) {
            if Instant::now() > until {
                let reasons = vec!["the registry lacks replicas".to_owned()];
                return Err(NotReady { node: node.id(), reasons });
            }
            sleep(READY_POLL).await;
        }
        Ok(())
    }
}

/// Each node's configuration, and a socket that keeps its port free.
fn configure(nodes: u64, dir: &Path) -> Result<Vec<(NodeConfig, UdpSocket)>, AnyError> {
    let authority = CertificateAuthority::create(NAME, Validity::default())?;
    authority.save(dir)?;
    let (mut cluster, mut ports) = (ClusterConfig::builder(NAME).profile(Profile::Lan), Vec::new());
    for id in (1..=nodes).map(NodeId::new) {
        let port = UdpSocket::bind("127.0.0.1:0")?;
        cluster = cluster.node(id, port.local_addr()?.to_string());
        authority.issue(id)?.save(dir)?;
        ports.push((id, port));
    }
    let config = |(id, port): (NodeId, UdpSocket)| {
        let config = NodeConfig::builder()
            .cluster(cluster.clone())
            .node_id(id)
            .data_dir(dir.join(format!("data-{id}")))
            .listen(port.local_addr()?)
            .tls(TlsPaths::in_dir(dir, id))
            .limits(LimitsConfig { proposal_deadline: DEADLINE, ..LimitsConfig::default() });
        Ok((config.build()?, port))
    };
    ports.into_iter().map(config).collect()
}
