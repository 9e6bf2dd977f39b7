//! The addresses, files and command lines of a cluster on this machine. Nodes count from 1.
//!
//! ```text
//! dir/  certs/  node-1.toml data-1/ node-1.log  node-2.toml …
//! ```
//!
//! Promise: everything listens on loopback only. Not here: issuing certificates, which takes the product.

use std::fs::File;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crate::ports::free_address;
use crate::process::Daemon;

/// What a node listens on.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Addresses {
    /// For peers.
    pub quic: SocketAddr,
    /// For etcd clients.
    pub client: SocketAddr,
    /// The admin interface.
    pub admin: SocketAddr,
}

/// What the nodes' configuration files say.
#[derive(Debug)]
pub struct ClusterLayout {
    dir: PathBuf,
    name: &'static str,
    /// The directory with `ca.pem`, `node-1.pem`, `node-1.key` and so on.
    pub certs: PathBuf,
    /// The nodes, from node 1.
    pub nodes: Vec<Addresses>,
    /// The timing profile.
    pub profile: String,
    /// The keyspaces' group ids, in the order of [`keyspace_name`].
    pub groups: Vec<u64>,
    /// TOML that ends each file. It begins inside the table `[server]`.
    pub tables: String,
}

impl ClusterLayout {
    /// Reserves ports for a cluster with one keyspace and the profile `lan`; writes nothing.
    pub fn new(dir: &Path, name: &'static str, nodes: u64) -> io::Result<Self> {
        let addresses = |_| {
            Ok(Addresses { quic: free_address()?, client: free_address()?, admin: free_address()? })
        };
        Ok(Self {
            dir: dir.to_owned(),
            name,
            certs: dir.join("certs"),
            nodes: (0..nodes).map(addresses).collect::<io::Result<_>>()?,
            profile: "lan".to_owned(),
            groups: vec![1],
            tables: String::new(),
        })
    }

    /// The data directory of `node`.
    pub fn data_dir(&self, node: u64) -> PathBuf {
        self.dir.join(format!("data-{node}"))
    }

    /// The configuration file of `node`.
    pub fn config_file(&self, node: u64) -> PathBuf {
        self.dir.join(format!("node-{node}.toml"))
    }

    /// Writes a configuration file that lists all nodes; returns `binary node` for it, not yet started.
    pub fn prepare(&self, binary: &Path, node: u64) -> io::Result<Daemon> {
        let all: Vec<_> = (1..=self.nodes.len() as u64).collect();
        std::fs::write(self.config_file(node), self.configuration(node, &all))?;
        let log = self.dir.join(format!("node-{node}.log"));
        let mut daemon = Daemon::new(binary.into(), vec!["node".into(), "--config".into()], log);
        daemon.command_line.push(self.config_file(node).into());
        Ok(daemon)
    }

    /// Writes `token` to a file, and lets `nodes` accept faults with it from their next start; returns the file.
    pub fn enable_chaos(&self, nodes: &mut [Daemon], token: &str) -> io::Result<PathBuf> {
        let file = self.dir.join("chaos-token");
        write_secret(&file, token)?;
        let flags = ["--chaos".into(), "--chaos-token-file".into(), file.clone().into()];
        for node in nodes {
            node.command_line.extend_from_slice(&flags);
        }
        Ok(file)
    }

    /// The configuration of `node`, with the `listed` nodes as its cluster.
    pub fn configuration(&self, node: u64, listed: &[u64]) -> String {
        let Self { name, certs, profile, tables, .. } = self;
        let of = |node: u64| self.nodes[node as usize - 1];
        let Addresses { quic, client, admin } = of(node);
        let quoted = |path: PathBuf| format!("{:?}", path.to_string_lossy());
        let peer = |id: &u64| format!("{{ id = {id}, address = \"{}\" }}", of(*id).quic);
        let group =
            |(at, id)| format!("[[cluster.groups]]\nid = {id}\nname = {:?}\n", keyspace_name(at));
        format!(
            "node_id = {node}\ndata_dir = {data}\nlisten = \"{quic}\"\n\
             [tls]\nca = {ca}\ncert = {cert}\nkey = {key}\n\
             [cluster]\nname = {name:?}\nprofile = {profile:?}\nnodes = [{nodes}]\n{groups}\
             [server]\nclient_listen = \"{client}\"\nadmin_listen = \"{admin}\"\n{tables}\n",
            data = quoted(self.data_dir(node)),
            ca = quoted(certs.join("ca.pem")),
            cert = quoted(certs.join(format!("node-{node}.pem"))),
            key = quoted(certs.join(format!("node-{node}.key"))),
            nodes = listed.iter().map(peer).collect::<Vec<_>>().join(", "),
            groups = self.groups.iter().enumerate().map(group).collect::<String>(),
        )
    }
}

/// `default`, `ks-01`, `ks-02`, …: the keyspaces of `polyraft dev`.
pub fn keyspace_name(number: usize) -> String {
    if number == 0 { "default".to_owned() } else { format!("ks-{number:02}") }
}

/// Creates a file that only its owner may read.
pub fn write_secret(path: &Path, secret: &str) -> io::Result<()> {
    let mut file =
        File::options().create(true).truncate(true).write(true).mode(0o600).open(path)?;
    file.write_all(secret.as_bytes())
}
