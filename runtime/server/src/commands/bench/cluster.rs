//! The cluster under a benchmark: nodes of this process, over mTLS and a syncing disk.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use polyraft::certificates::{CertificateAuthority, Validity};
use polyraft::chaos::{Direction, Fault, LinkFault};
use polyraft::{
    ClusterConfig, ClusterConfigBuilder, GroupHandle, GroupId, GroupSpec, Node, NodeConfig, NodeId,
    Role, ThreadsConfig, TlsPaths,
};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::error::BenchError;
use super::machine::BenchMachine;
use super::scenario::Scenario;

const CLUSTER: &str = "bench";
/// How long the groups may take to have leaders, and then digests.
const FORMATION_MAX: Duration = Duration::from_secs(30);
/// Between two polls of them.
const FORMATION_POLL: Duration = Duration::from_millis(20);

/// How the cluster is built.
#[derive(Debug, Clone, Copy, clap::Args)]
#[group(skip)]
pub(super) struct ClusterArgs {
    /// Nodes, 1 to 7. Every group has a replica on each.
    #[arg(long, default_value_t = 3, conflicts_with = "endpoints", value_parser = clap::value_parser!(u64).range(1..=7))]
    pub nodes: u64,
    /// Give each node the threads that it has on this many cores, 1 to 256. Default: those of this machine.
    #[arg(long, conflicts_with = "endpoints", value_parser = clap::value_parser!(u64).range(1..=256))]
    pub cores: Option<u64>,
    /// Hold each frame between two nodes for this many milliseconds, up to 100. The timer may add one.
    #[arg(long, default_value_t = 0, conflicts_with = "endpoints", value_parser = clap::value_parser!(u64).range(0..=100))]
    pub delay_ms: u64,
    /// What each group does with a command.
    #[arg(long, value_enum, default_value_t, conflicts_with = "endpoints")]
    pub machine: BenchMachine,
    /// Hold the cluster at this earlier version, 1 to 11, as during an upgrade. It then has no protection against disk faults.
    /// The binary of --against is not held.
    #[arg(long, value_name = "VERSION", conflicts_with = "endpoints", value_parser = clap::value_parser!(u32).range(1..=11))]
    pub hold_version: Option<u32>,
}

impl std::fmt::Display for ClusterArgs {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{} nodes in one process", self.nodes)?;
        if let Some(cores) = self.cores {
            write!(out, ", threads for {cores} cores")?;
        }
        if let Some(version) = self.hold_version {
            write!(out, ", held at version {version}")?;
        }
        if self.delay_ms > 0 {
            write!(out, ", {} ms apart", self.delay_ms)?;
        }
        if self.machine != BenchMachine::default() {
            write!(out, ", commands kept in {}", format!("{:?}", self.machine).to_lowercase())?;
        }
        Ok(())
    }
}

/// Running nodes.
pub(super) struct BenchCluster {
    nodes: Vec<Node>,
}

/// Counters of a cluster; their differences are a run's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Progress {
    /// Entries in the logs of all groups.
    pub entries: u64,
    /// Commits of all nodes' log writers.
    pub commits: u64,
}

impl BenchCluster {
    /// Starts the nodes in `dir` and waits until every group has a leader, and the protection against disk faults is on or held off.
    ///
    /// # Errors
    /// A node does not start, or a group has no leader or digest in time.
    pub async fn start(
        dir: &Path,
        scenario: &Scenario,
        args: ClusterArgs,
        read_leases: bool,
    ) -> Result<Self, BenchError> {
        let authority = CertificateAuthority::create(CLUSTER, Validity::default())?;
        let certs = dir.join("certs");
        authority.save(&certs)?;
        let addresses = free_addresses(args.nodes).map_err(BenchError::Port)?;
        let mut cluster = Self { nodes: Vec::new() };
        for node in 1..=args.nodes {
            authority.issue(NodeId::new(node))?.save(&certs)?;
            let mut cluster_config = cluster_config(scenario, &addresses).read_leases(read_leases);
            if let Some(version) = args.hold_version {
                cluster_config = cluster_config.hold_version(version);
            }
            let config =
                node_config(dir, scenario, args, NodeId::new(node), &addresses, cluster_config)?;
            cluster.nodes.push(Node::start(config, move |_| Box::new(args.machine)).await?);
        }
        cluster.wait_for_leaders(scenario.groups).await?;
        if args.hold_version.is_none() {
            cluster.wait_for_digests().await?;
        }
        cluster.delay_links(Duration::from_millis(args.delay_ms))?;
        Ok(cluster)
    }

    /// The handle of each group on its leader's node, ascending by group.
    pub fn leaders(&self) -> Vec<GroupHandle> {
        let handles = self.nodes.iter().flat_map(Node::groups);
        let mut leaders: Vec<_> =
            handles.filter(|handle| handle.status().role == Role::Leader).collect();
        leaders.sort_by_key(GroupHandle::id);
        leaders
    }

    /// How far the cluster is.
    pub fn progress(&self) -> Progress {
        let entries = self.leaders().iter().map(|leader| leader.status().last.get()).sum();
        let commits = self.nodes.iter().map(|node| node.status().log_writer.commits).sum();
        Progress { entries, commits }
    }

    /// Stops every node.
    pub async fn stop(self) {
        let mut stopping = JoinSet::new();
        for node in self.nodes {
            stopping.spawn(async move { node.stop().await });
        }
        while stopping.join_next().await.is_some() {}
    }

    fn delay_links(&self, delay: Duration) -> Result<(), BenchError> {
        for node in &self.nodes {
            let Some(chaos) = node.chaos() else { continue };
            for peer in self.nodes.iter().map(Node::id).filter(|peer| *peer != node.id()) {
                let mut link = LinkFault::new(peer, Direction::Out);
                link.delay = delay;
                chaos.inject(Fault::Link(link))?;
            }
        }
        Ok(())
    }

    async fn wait_for_digests(&self) -> Result<(), BenchError> {
        let until = Instant::now() + FORMATION_MAX;
        while !self.nodes.iter().all(Node::has_digests) {
            if Instant::now() > until {
                return Err(BenchError::NoDigests);
            }
            tokio::time::sleep(FORMATION_POLL).await;
        }
        Ok(())
    }

    async fn wait_for_leaders(&self, groups: u64) -> Result<(), BenchError> {
        let until = Instant::now() + FORMATION_MAX;
        loop {
            let led = self.leaders().len() as u64;
            if led == groups {
                return Ok(());
            }
            if Instant::now() > until {
                return Err(BenchError::NoLeaders { led, groups });
            }
            tokio::time::sleep(FORMATION_POLL).await;
        }
    }
}

/// Loopback addresses that nobody uses at the moment, one per node.
fn free_addresses(nodes: u64) -> std::io::Result<Vec<SocketAddr>> {
    // All are held until the last is found, so that no two are the same.
    let bind = |_| UdpSocket::bind((Ipv4Addr::LOCALHOST, 0));
    let sockets: Vec<UdpSocket> = (0..nodes).map(bind).collect::<Result<_, _>>()?;
    sockets.iter().map(UdpSocket::local_addr).collect()
}

fn cluster_config(scenario: &Scenario, addresses: &[SocketAddr]) -> ClusterConfigBuilder {
    let mut cluster = ClusterConfig::builder(CLUSTER);
    for (id, address) in (1..).zip(addresses) {
        cluster = cluster.node(NodeId::new(id), address.to_string());
    }
    for id in 1..=scenario.groups {
        cluster = cluster.group(GroupSpec::new(GroupId::new(id), format!("group-{id}")));
    }
    cluster
}

fn node_config(
    dir: &Path,
    scenario: &Scenario,
    args: ClusterArgs,
    node: NodeId,
    addresses: &[SocketAddr],
    cluster: ClusterConfigBuilder,
) -> Result<NodeConfig, BenchError> {
    let own = usize::try_from(node.get() - 1).expect("there are few nodes");
    let cores = args.cores.map(|cores| cores as usize);
    let config = NodeConfig::builder()
        .threads(ThreadsConfig {
            shards: cores.map(|cores| cores.div_ceil(2)),
            apply_workers: cores,
        })
        .cluster(cluster)
        .node_id(node)
        .data_dir(dir.join(format!("node-{node}")))
        .listen(addresses[own])
        .tls(TlsPaths::in_dir(&dir.join("certs"), node))
        .batching(scenario.batching())
        .build()?;
    Ok(if args.delay_ms > 0 { config.with_chaos() } else { config })
}
