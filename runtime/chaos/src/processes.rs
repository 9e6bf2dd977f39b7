//! A cluster of `node` processes on this machine, to be killed, paused and started again.
//!
//! Promise: everything listens on loopback alone; no process outlives this value.
//! Not here: when to do what ([`super::injector`]).

use std::io;
use std::path::{Path, PathBuf};

use polyraft::NodeId;
use polyraft::certificates::{CertificateAuthority, CertificateError, Validity};
use polyraft_harness::layout::{Addresses, ClusterLayout};
use polyraft_harness::process::{Daemon, Signal, was_killed};

use super::nodes::NodeAddresses;
use super::scenario::ClusterShape;

const CLUSTER: &str = "chaos";
/// Of the output of a node that does not start, in the error.
const OUTPUT_BYTES: usize = 1_000;

/// What went wrong around the processes.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ProcessError {
    /// A file, a port or a process could not be had.
    #[error("node {node}: {doing}")]
    Io {
        /// The node, or 0 for the cluster.
        node: u64,
        /// What was being done.
        doing: &'static str,
        /// What the system said.
        #[source]
        source: io::Error,
    },
    /// Certificates could not be made.
    #[error(transparent)]
    Certificates(#[from] CertificateError),
    /// The process had ended by itself.
    #[error("node {node} had ended by itself, {status}; see {log}")]
    Ended {
        /// The node.
        node: u64,
        /// How.
        status: std::process::ExitStatus,
        /// Its output.
        log: PathBuf,
    },
}

fn failed(node: u64, doing: &'static str) -> impl Fn(io::Error) -> ProcessError {
    move |source| ProcessError::Io { node, doing, source }
}

/// What the nodes are. The default is this program, with no groups but those that it creates.
#[derive(Debug, Default)]
pub(crate) struct Binary {
    pub path: Option<PathBuf>,
    /// Follows the keys of `[server]` in each node's file.
    pub tables: String,
    /// Whether the files list the scenario's keyspaces.
    pub has_keyspaces: bool,
}

impl Binary {
    pub fn with_keyspaces() -> Self {
        Self { has_keyspaces: true, ..Self::default() }
    }
}

/// The processes, their configurations and their data.
#[derive(Debug)]
pub struct Processes {
    layout: ClusterLayout,
    nodes: Vec<Daemon>,
    /// Removed when the processes have ended.
    _dir: tempfile::TempDir,
}

impl Processes {
    /// Makes certificates and configurations; starts nothing. Nodes write their output to `logs`, if
    /// given, and accept faults with `token`, if given.
    ///
    /// # Errors
    /// A file or a port cannot be had.
    pub fn prepare(
        shape: &ClusterShape,
        logs: Option<&Path>,
        token: Option<&str>,
    ) -> Result<Self, ProcessError> {
        Self::of(&Binary::with_keyspaces(), shape, logs, token)
    }

    pub(crate) fn of(
        binary: &Binary,
        shape: &ClusterShape,
        logs: Option<&Path>,
        token: Option<&str>,
    ) -> Result<Self, ProcessError> {
        let here = failed(0, "making a directory for the cluster");
        let dir = tempfile::Builder::new().prefix("polyraft-chaos-").tempdir().map_err(&here)?;
        let path = binary.path.as_ref().map_or_else(std::env::current_exe, std::path::absolute);
        let path = path.map_err(failed(0, "finding the program"))?;
        let layout = ClusterLayout::new(dir.path(), CLUSTER, shape.nodes);
        let mut layout = layout.map_err(failed(0, "finding a free port"))?;
        layout.groups = (1..=shape.keyspaces as u64).filter(|_| binary.has_keyspaces).collect();
        layout.tables = format!(
            "{}\n[cluster.timing]\nheartbeat_interval = \"{}\"\nelection_timeout = \"{}\"",
            binary.tables,
            humantime::format_duration(shape.heartbeat),
            humantime::format_duration(shape.election_timeout)
        );
        let authority = CertificateAuthority::create(CLUSTER, Validity::default())?;
        authority.save(&layout.certs)?;
        let mut nodes = Vec::new();
        for node in 1..=shape.nodes {
            authority.issue(NodeId::new(node))?.save(&layout.certs)?;
            let mut daemon =
                layout.prepare(&path, node).map_err(failed(node, "writing its configuration"))?;
            if let Some(logs) = logs {
                daemon.log = logs.join(format!("node-{node}.log"));
            }
            nodes.push(daemon);
        }
        if let Some(token) = token {
            layout.enable_chaos(&mut nodes, token).map_err(failed(0, "writing the token"))?;
        }
        Ok(Self { layout, nodes, _dir: dir })
    }

    /// Where the nodes serve.
    pub fn addresses(&self) -> Vec<NodeAddresses> {
        let nodes = (1..).zip(&self.layout.nodes);
        nodes
            .map(|(node, &Addresses { client, admin, .. })| NodeAddresses { node, client, admin })
            .collect()
    }

    /// Starts `node`, unless it runs; returns its process id.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn start(&mut self, node: u64) -> Result<u32, ProcessError> {
        let process = self.process(node);
        process.id().map_or_else(|| process.start(), Ok).map_err(failed(node, "starting it"))
    }

    /// Kills `node` with SIGKILL; returns the id of the process that died of it.
    ///
    /// # Errors
    /// It did not run, or had ended otherwise: nothing was proven.
    pub fn kill(&mut self, node: u64) -> Result<u32, ProcessError> {
        let (process, failed) = (self.process(node), failed(node, "killing it"));
        match process.id().zip(process.kill().map_err(&failed)?) {
            Some((id, status)) if was_killed(status) => Ok(id),
            Some((_, status)) => {
                Err(ProcessError::Ended { node, status, log: process.log.clone() })
            }
            None => Err(failed(io::ErrorKind::NotFound.into())),
        }
    }

    /// Stops the process with SIGSTOP; returns its id.
    ///
    /// # Errors
    /// It does not run.
    pub fn pause(&mut self, node: u64) -> Result<u32, ProcessError> {
        self.process(node).signal(Signal::STOP).map_err(failed(node, "signalling it"))
    }

    /// Lets a stopped process go on.
    ///
    /// # Errors
    /// It does not run.
    pub fn resume(&mut self, node: u64) -> Result<u32, ProcessError> {
        self.process(node).signal(Signal::CONT).map_err(failed(node, "signalling it"))
    }

    /// Removes the data of `node`, which must not run.
    ///
    /// # Errors
    /// It cannot be removed.
    pub fn wipe(&mut self, node: u64) -> Result<(), ProcessError> {
        let process = self.process(node);
        assert!(process.id().is_none(), "node {node} runs on the data that is to be removed");
        std::fs::remove_dir_all(self.layout.data_dir(node))
            .map_err(failed(node, "removing its data"))
    }

    /// Why `node` is not running, if it should be and has ended by itself.
    ///
    /// # Errors
    /// It has ended, or cannot be asked after.
    pub fn check_alive(&mut self, node: u64) -> Result<(), ProcessError> {
        let process = self.process(node);
        match process.exited().map_err(failed(node, "asking after it"))? {
            None => Ok(()),
            Some(status) => Err(ProcessError::Ended { node, status, log: process.log.clone() }),
        }
    }

    /// The last lines that `node` has written, and its exit status if it has ended.
    pub(crate) fn last_output(&mut self, node: u64) -> String {
        let log = std::fs::read(&self.process(node).log).unwrap_or_default();
        let tail = String::from_utf8_lossy(&log[log.len().saturating_sub(OUTPUT_BYTES)..]);
        let status = self.process(node).exited().ok().flatten();
        format!("{tail}{}", status.map_or(String::new(), |it| format!("({it})"))).trim().to_owned()
    }

    fn process(&mut self, node: u64) -> &mut Daemon {
        self.nodes.get_mut(node as usize - 1).expect("scenarios name nodes of the cluster only")
    }
}

/// The state letter of a process, as in `/proc`: `T` is stopped.
pub fn process_state(id: u32) -> Option<char> {
    let stat = std::fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
    // The name, in parentheses, may hold anything.
    stat.rsplit_once(") ")?.1.chars().next()
}

#[cfg(test)]
mod tests {
    use polyraft::NodeConfig;

    use super::*;

    /// Goal: nodes can read what is written for them. Method: the product's own parser.
    #[test]
    fn configurations_are_the_products() {
        let shape = ClusterShape { nodes: 5, keyspaces: 3, ..ClusterShape::default() };
        let processes = Processes::prepare(&shape, None, Some("secret")).unwrap();
        for node in 1..=5 {
            let file = processes.layout.config_file(node);
            let config = NodeConfig::from_toml_file(&file).unwrap();
            assert_eq!(config.node_id().get(), node);
            let names: Vec<_> = config.cluster().groups().iter().map(|g| g.name()).collect();
            assert_eq!(names, ["default", "ks-01", "ks-02"]);
        }
        let ports: std::collections::BTreeSet<_> =
            processes.addresses().iter().flat_map(|a| [a.client.port(), a.admin.port()]).collect();
        assert_eq!(ports.len(), 10);
        let token = processes.nodes[0].command_line.last().unwrap();
        assert_eq!(std::fs::read_to_string(token).unwrap(), "secret");
    }

    #[test]
    fn this_process_is_not_stopped() {
        let state = process_state(std::process::id()).unwrap();
        assert!("RSD".contains(state), "{state}");
        assert_eq!(process_state(u32::MAX), None);
    }
}
