//! A cluster of three `polyraft node` processes on this machine, to be killed.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use polyraft_harness::layout::ClusterLayout;
use polyraft_harness::ports::free_address;
use polyraft_harness::process::{Daemon, Signal, send_signal, was_killed};

use crate::endpoints::connect;

/// How long a node may take to serve a linearizable read after it was started.
const START_TIMEOUT: Duration = Duration::from_secs(180);
/// Between two reads while waiting for one to be answered.
const READ_PAUSE: Duration = Duration::from_millis(50);
/// The name that the cluster goes by.
pub const CLUSTER: &str = "demo";

/// What went wrong around the processes.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ProcessError {
    /// A file, a port or a process could not be had.
    #[error("{doing}")]
    Io {
        /// What was being done.
        doing: &'static str,
        /// What the system said.
        #[source]
        source: std::io::Error,
    },
    /// `polyraft certs` failed.
    #[error("{command} failed")]
    Certificates {
        /// The command.
        command: String,
    },
    /// The node ended by itself.
    #[error("node {node} ended by itself, {status}; its output:\n{output}")]
    Ended {
        /// The node.
        node: usize,
        /// How.
        status: ExitStatus,
        /// The end of its output.
        output: String,
    },
    /// The node never served a read.
    #[error(
        "node {node} served no linearizable read within {START_TIMEOUT:?}: {last}; its output:\n{output}"
    )]
    NotServing {
        /// The node.
        node: usize,
        /// The last attempt's error.
        last: String,
        /// The end of its output.
        output: String,
    },
    /// The kill did not happen: the cycle proves nothing.
    #[error("node {node} did not die of SIGKILL: {status}")]
    NotKilled {
        /// The node.
        node: usize,
        /// How it ended instead.
        status: ExitStatus,
    },
}

/// Adds what was being done.
pub(crate) fn io(doing: &'static str) -> impl Fn(std::io::Error) -> ProcessError {
    move |source| ProcessError::Io { doing, source }
}

/// What checks configure differently.
#[derive(Debug, Clone, Copy)]
pub struct Settings<'a> {
    /// The ids of the keyspaces, in the order of their names ([`crate::keyspaces::name`]).
    pub groups: &'a [u64],
    /// The profile of timings, by its name.
    pub profile: &'a str,
    /// Further tables of the configuration, as TOML.
    pub tables: &'a str,
}

/// Three nodes, their certificates, configurations and data in one directory.
pub struct Cluster {
    layout: ClusterLayout,
    endpoints: Vec<String>,
    admins: Vec<String>,
    nodes: Vec<Daemon>,
}

impl Cluster {
    /// Makes certificates and configurations for three nodes in `dir`; starts nothing. `groups` are
    /// the ids of the keyspaces, in the order of their names ([`crate::keyspaces::name`]).
    ///
    /// # Errors
    /// A port, a file or `polyraft certs` failed.
    pub fn prepare(binary: &Path, dir: &Path, groups: &[u64]) -> Result<Self, ProcessError> {
        Self::prepare_with(binary, dir, Settings { groups, profile: "lan", tables: "" })
    }

    /// As [`Cluster::prepare`], configured otherwise.
    ///
    /// # Errors
    /// As for [`Cluster::prepare`].
    pub fn prepare_with(
        binary: &Path,
        dir: &Path,
        settings: Settings<'_>,
    ) -> Result<Self, ProcessError> {
        let layout = layout(binary, dir, 3, settings)?;
        let nodes: Result<_, _> = (1..=3).map(|node| layout.prepare(binary, node)).collect();
        let nodes = nodes.map_err(io("writing a configuration"))?;
        let endpoints = layout.nodes.iter().map(|node| format!("http://{}", node.client)).collect();
        let admins = layout.nodes.iter().map(|node| node.admin.to_string()).collect();
        Ok(Self { layout, endpoints, admins, nodes })
    }

    /// Nodes accept faults with `token` from their next start. Returns the token's file.
    ///
    /// # Errors
    /// The token's file cannot be written.
    pub fn enable_chaos(&mut self, token: &str) -> Result<PathBuf, ProcessError> {
        self.layout.enable_chaos(&mut self.nodes, token).map_err(io("writing a secret"))
    }

    /// Nodes serve Kafka's protocol from their next start. Returns their addresses.
    ///
    /// # Errors
    /// There is no free port.
    pub fn enable_kafka(&mut self) -> Result<Vec<SocketAddr>, ProcessError> {
        let enable = |node: &mut Daemon| {
            let address = free_address().map_err(io("finding a port"))?;
            let name = "POLYRAFT_SERVER__KAFKA__LISTEN";
            node.environment.push((name.into(), address.to_string().into()));
            Ok(address)
        };
        self.nodes.iter_mut().map(enable).collect()
    }

    /// From now on nodes are started as arguments of `command`, which must become what it runs.
    pub fn run_under(&mut self, command: String) {
        for node in &mut self.nodes {
            node.command_line.insert(0, command.clone().into());
        }
    }

    /// From now on each node is started with `name` set to its own path in `dir`: its number.
    pub fn give_each_a_path(&mut self, name: &str, dir: &Path) {
        for (at, node) in self.nodes.iter_mut().enumerate() {
            node.environment.push((name.into(), dir.join((at + 1).to_string()).into()));
        }
    }

    /// Where node `at`, counted from 0, keeps its data.
    pub fn data_dir(&self, at: usize) -> PathBuf {
        self.layout.data_dir(at as u64 + 1)
    }

    /// Where node `at`'s admin interface is: `host:port`.
    pub fn admin(&self, at: usize) -> &str {
        &self.admins[at]
    }

    /// Starts every node and waits until each serves.
    ///
    /// # Errors
    /// One does not start or serve.
    pub async fn start_all(&mut self) -> Result<(), ProcessError> {
        for at in 0..3 {
            self.start(at)?;
        }
        for at in 0..3 {
            self.wait_until_serving(at).await?;
        }
        Ok(())
    }

    /// Where clients reach the nodes.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// The ids of the processes that run.
    pub fn process_ids(&self) -> Vec<u32> {
        self.nodes.iter().filter_map(Daemon::id).collect()
    }

    /// Starts node `at`, counted from 0.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn start(&mut self, at: usize) -> Result<(), ProcessError> {
        self.nodes[at].start().map(drop).map_err(io("starting a node"))
    }

    /// Kills node `at` with SIGKILL, and proves it.
    ///
    /// # Errors
    /// It had ended by itself.
    pub fn kill(&mut self, at: usize) -> Result<(), ProcessError> {
        self.expect_alive(at)?;
        match self.nodes[at].kill().map_err(io("killing a node"))? {
            Some(status) if !was_killed(status) => {
                Err(ProcessError::NotKilled { node: at + 1, status })
            }
            _ => Ok(()),
        }
    }

    /// Stops node `at` as a service manager does, and waits until it has ended.
    ///
    /// # Errors
    /// It does not run, or does not end in time.
    pub async fn stop(&mut self, at: usize) -> Result<(), ProcessError> {
        self.nodes[at].signal(Signal::TERM).map_err(io("stopping a node"))?;
        let deadline = Instant::now() + START_TIMEOUT;
        while self.exited(at)?.is_none() {
            if Instant::now() > deadline {
                return Err(io("stopping a node")(std::io::ErrorKind::TimedOut.into()));
            }
            tokio::time::sleep(READ_PAUSE).await;
        }
        Ok(())
    }

    /// Ends node `at`, which may have died of what was done to its disk.
    ///
    /// # Errors
    /// It cannot be killed or waited for.
    pub fn end(&mut self, at: usize) -> Result<(), ProcessError> {
        self.nodes[at].kill().map(drop).map_err(io("killing a node"))
    }

    /// How node `at` ended, if it did by itself; it may then be started again.
    ///
    /// # Errors
    /// The system does not say.
    pub fn exited(&mut self, at: usize) -> Result<Option<ExitStatus>, ProcessError> {
        let status = self.nodes[at].exited().map_err(io("asking after a node"))?;
        if status.is_some() {
            self.end(at)?;
        }
        Ok(status)
    }

    /// The process id of node `at`, if it was started.
    pub fn process_id(&self, at: usize) -> Option<u32> {
        self.nodes[at].id()
    }

    /// Waits until node `at` serves a linearizable read.
    ///
    /// # Errors
    /// It ended, or served none in time.
    pub async fn wait_until_serving(&mut self, at: usize) -> Result<(), ProcessError> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            self.expect_alive(at)?;
            match read(&self.endpoints[at]).await {
                Ok(()) => return Ok(()),
                Err(_) if Instant::now() < deadline => tokio::time::sleep(READ_PAUSE).await,
                Err(error) => {
                    let (node, output) = (at + 1, self.output(at));
                    return Err(ProcessError::NotServing { node, last: error.to_string(), output });
                }
            }
        }
    }

    fn expect_alive(&mut self, at: usize) -> Result<(), ProcessError> {
        match self.nodes[at].exited().map_err(io("asking after a node"))? {
            None => Ok(()),
            Some(status) => {
                Err(ProcessError::Ended { node: at + 1, status, output: self.output(at) })
            }
        }
    }

    /// What node `at` has printed in all of its runs.
    pub fn whole_output(&self, at: usize) -> String {
        self.nodes[at].output()
    }

    /// Prints and counts the lines in which a node reports damage. It would heal unseen, so a crash test must look for them.
    pub fn damage_reports(&self) -> usize {
        let logs = String::from_iter(self.nodes.iter().map(|node| node.output()));
        let words = ["damaged", "corrupt", "set aside", "is stale", "fenced"];
        let reports = logs.lines().filter(|line| words.iter().any(|word| line.contains(word)));
        // A disk without power does fail its reads and writes.
        let reports = reports.filter(|line| !line.contains("Input/output error"));
        reports.inspect(|line| println!("{line}")).count()
    }

    /// The end of a node's output, for a person.
    pub fn output(&self, at: usize) -> String {
        self.nodes[at].tail()
    }
}

/// A process that is paused until this is dropped.
pub struct Stopped(u32);

impl Stopped {
    /// Stops the process `id`.
    ///
    /// # Errors
    /// There is no such process.
    pub fn stop(id: u32) -> Result<Self, ProcessError> {
        send_signal(id, Signal::STOP).map(|()| Self(id)).map_err(io("stopping a process"))
    }
}

impl Drop for Stopped {
    fn drop(&mut self) {
        if let Err(error) = send_signal(self.0, Signal::CONT) {
            eprintln!("SIGCONT: {error}");
        }
    }
}

/// One linearizable read through `endpoint`.
async fn read(endpoint: &str) -> Result<(), etcd_client::Error> {
    connect(endpoint).await?.get("probe", None).await.map(drop)
}

/// Waits until a server of any kind serves a linearizable read at `endpoint`.
///
/// # Errors
/// The last attempt's, when the time is over.
pub async fn wait_until_serving(endpoint: &str) -> Result<(), etcd_client::Error> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        match read(endpoint).await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(READ_PAUSE).await,
            outcome => return outcome,
        }
    }
}

/// Runs `polyraft certs` on the directory `dir`.
fn certs(binary: &Path, dir: &Path, arguments: &[&str]) -> Result<(), ProcessError> {
    let mut command = Command::new(binary);
    command.arg("certs").args(arguments).arg("--dir").arg(dir);
    command.stdin(Stdio::null()).stdout(Stdio::null());
    let status = command.status().map_err(io("running polyraft certs"))?;
    if status.success() {
        Ok(())
    } else {
        Err(ProcessError::Certificates { command: format!("{command:?}") })
    }
}

/// Reserves ports and issues certificates for a cluster in `dir`.
pub(crate) fn layout(
    binary: &Path,
    dir: &Path,
    nodes: u64,
    Settings { groups, profile, tables }: Settings<'_>,
) -> Result<ClusterLayout, ProcessError> {
    let mut layout = ClusterLayout::new(dir, CLUSTER, nodes).map_err(io("finding a port"))?;
    (layout.groups, layout.profile, layout.tables) = (groups.into(), profile.into(), tables.into());
    certs(binary, &layout.certs, &["init", "--cluster", CLUSTER])?;
    for node in 1..=nodes {
        certs(binary, &layout.certs, &["issue", "--node", &node.to_string()])?;
    }
    Ok(layout)
}

/// A free port of 127.0.0.1.
pub(crate) fn free_port() -> Result<u16, ProcessError> {
    Ok(free_address().map_err(io("finding a port"))?.port())
}
