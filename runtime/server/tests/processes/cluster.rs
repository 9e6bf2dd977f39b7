//! A cluster of processes on this machine, with certificates, files and addresses of their own.

use std::path::PathBuf;
use std::process::{Command, Output};

use polyraft::NodeId;
use polyraft::certificates::{AuthorityDir, Validity};
use polyraft_harness::layout::{ClusterLayout, write_secret};
use polyraft_server::admin_client;
use polyraft_server::chaos::endpoint::{KeyspaceEndpoint, connection};
use polyraft_server::chaos::nodes::NodeAddresses;
use polyraft_server::report::NodeReport;
use tempfile::TempDir;

use crate::process::{Process, addresses, get, polyraft};

/// What lets its bearer change a cluster.
pub const TOKEN: &str = "a-token-of-the-destroy-role-0123456789";
/// Nodes that may be started.
const NODES: usize = 5;

/// The files of some nodes, and those that run.
pub struct Cluster {
    dir: TempDir,
    pub layout: ClusterLayout,
    pub nodes: [NodeAddresses; NODES],
    running: [Option<Process>; NODES],
}

/// What a command answers.
pub fn output(args: &[&str]) -> Output {
    polyraft(args).output().expect("it runs")
}

impl Cluster {
    /// Certificates and ports; nobody runs.
    pub fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let authority = AuthorityDir::init(&dir.path().join("certs"), "demo", Validity::default());
        let authority = authority.expect("an empty directory");
        for node in 1..=NODES as u64 {
            authority.issue(NodeId::new(node)).expect("a good id");
        }
        let token = dir.path().join("token");
        write_secret(&token, TOKEN).expect("there is room");
        let mut layout = ClusterLayout::new(dir.path(), "demo", NODES as u64).expect("free ports");
        layout.profile = "dev".into();
        layout.tables = format!("[server.admin_access]\ndestroy_token_file = {token:?}");
        let nodes = std::array::from_fn(|at| addresses(&layout, at as u64 + 1));
        Self { dir, layout, nodes, running: Default::default() }
    }

    /// A file or folder of the cluster's.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Starts a node whose file lists these nodes.
    pub fn start(&mut self, node: u64, listed: &[u64]) {
        self.start_as(polyraft(&[]), node, listed);
    }

    /// The same with another binary.
    pub fn start_as(&mut self, binary: Command, node: u64, listed: &[u64]) {
        self.start_with(binary, node, self.layout.configuration(node, listed));
    }

    /// Starts a node whose file lists only the node itself, and that joins the cluster at this address.
    pub fn start_joining(&mut self, binary: Command, node: u64, address: &str) {
        let join = format!("[cluster]\njoin = \"{address}\"");
        let configuration = self.layout.configuration(node, &[node]).replace("[cluster]", &join);
        self.start_with(binary, node, configuration);
    }

    /// Starts a node whose file has this keyspace too.
    pub fn start_with_keyspace(&mut self, node: u64, listed: &[u64], (id, name): (u64, &str)) {
        let added = format!("[[cluster.groups]]\nid = {id}\nname = \"{name}\"\n[server]");
        let configuration = self.layout.configuration(node, listed).replacen("[server]", &added, 1);
        self.start_with(polyraft(&[]), node, configuration);
    }

    fn start_with(&mut self, mut binary: Command, node: u64, configuration: String) {
        let file = self.layout.config_file(node);
        std::fs::write(&file, configuration).expect("there is room");
        let process = Process::start(binary.args(["node", "--config"]).arg(file));
        self.running[node as usize - 1] = Some(process);
    }

    /// Ends a node as a crash would.
    pub fn kill(&mut self, node: u64) {
        drop(self.running[node as usize - 1].take().expect("it runs"));
    }

    /// Ends a node as service managers do; it transfers its leaderships first.
    pub fn stop(&mut self, node: u64) {
        let mut process = self.running[node as usize - 1].take().expect("it runs");
        assert!(process.stop().success(), "node {node} was stopped");
    }

    /// Waits until a node has ended by itself, with an error.
    pub fn wait_for_failure(&mut self, node: u64) {
        let mut process = self.running[node as usize - 1].take().expect("it runs");
        let status =
            crate::process::wait_for("its end", || process.0.try_wait().expect("it is ours"));
        assert_eq!(status.code(), Some(1), "node {node}");
    }

    /// The keyspace `default` at a node.
    pub fn endpoint(&self, node: u64) -> KeyspaceEndpoint {
        self.endpoint_of("default", node)
    }

    /// A keyspace at a node.
    pub fn endpoint_of(&self, keyspace: &str, node: u64) -> KeyspaceEndpoint {
        KeyspaceEndpoint::new(node, &connection(&self.nodes[node as usize - 1]), keyspace)
    }

    /// The cluster version in a node's metrics, if it answers.
    pub fn version(&self, node: u64) -> Option<u32> {
        let metrics = get(self.nodes[node as usize - 1].admin, "/metrics").ok()?;
        metrics.lines().find_map(|it| it.strip_prefix("polyraft_cluster_version ")?.parse().ok())
    }

    /// What a node says of itself, if it answers.
    pub async fn report(&self, node: u64) -> Option<NodeReport> {
        let admin = self.nodes[node as usize - 1].admin.to_string();
        serde_json::from_slice(&admin_client::get(&admin, "/status").await.ok()?).ok()
    }
}
