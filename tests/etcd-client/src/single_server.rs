//! One node of polyraft or of etcd, under a memory limit.

use std::error::Error;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use etcd_client::Client;
use polyraft_harness::process::Daemon;
use tempfile::TempDir;
use tonic::transport::Endpoint;

use crate::control_group::ControlGroup;
use crate::endpoints::connect;
use crate::keyspaces;
use crate::node_process::{Settings, free_port, layout};

const START_TIMEOUT: Duration = Duration::from_secs(60);
const START_PAUSE: Duration = Duration::from_millis(50);
/// By default etcd keeps 5,000 entries in memory for followers, and reads up to 10,000 at a start. The fill's
/// entries are large, so these would take most of the limit. Each flag is passed if the version has it.
const ETCD_SHORT_LOG: [(&str, u32); 2] =
    [("--snapshot-catchup-entries", 100), ("--snapshot-count", 500)];

/// The kind of server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum System {
    /// `polyraft node`, with two keyspaces.
    Polyraft,
    /// One member of etcd.
    Etcd,
}

/// What a server may use.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Memory, page cache included; 0 for no limit.
    pub memory_bytes: u64,
    /// The quota of a keyspace, or of etcd's backend.
    pub quota_bytes: u64,
}

/// A server with its data; both are gone when it is dropped.
pub struct SingleServer {
    // Dropped in this order: the group and the directory must outlive the process.
    member: Daemon,
    group: Option<ControlGroup>,
    _dir: TempDir,
    system: System,
    endpoint: String,
    state: PathBuf,
    kills_at_start: u64,
}

impl System {
    /// Its name in tables.
    pub fn name(self) -> &'static str {
        match self {
            Self::Polyraft => "polyraft",
            Self::Etcd => "etcd",
        }
    }

    /// How many keyspaces it serves.
    pub fn keyspaces(self) -> usize {
        match self {
            Self::Polyraft => 2,
            Self::Etcd => 1,
        }
    }
}

impl SingleServer {
    /// Starts `binary` in a temporary directory and waits until it serves.
    ///
    /// # Errors
    /// Memory cannot be limited, or the server does not start.
    pub async fn start(
        system: System,
        binary: &Path,
        limits: Limits,
    ) -> Result<Self, Box<dyn Error>> {
        let is_limited = limits.memory_bytes > 0;
        let group = is_limited.then(|| ControlGroup::create(limits.memory_bytes)).transpose()?;
        let dir = tempfile::tempdir()?;
        let (mut member, port, state) = match system {
            System::Polyraft => prepare_polyraft(binary, dir.path(), limits.quota_bytes)?,
            System::Etcd => prepare_etcd(binary, dir.path(), limits.quota_bytes)?,
        };
        if let Some(group) = &group {
            group.confine(&mut member);
        }
        let endpoint = format!("http://127.0.0.1:{port}");
        let mut server =
            Self { member, group, _dir: dir, system, endpoint, state, kills_at_start: 0 };
        server.restart().await?;
        Ok(server)
    }

    /// Kills the process if it runs, starts it on the same data and waits until it serves.
    ///
    /// # Errors
    /// It ends again, or does not serve in time.
    pub async fn restart(&mut self) -> Result<(), Box<dyn Error>> {
        self.member.kill()?;
        self.kills_at_start = self.kills();
        self.member.start()?;
        let (began, name) = (Instant::now(), self.system.name());
        while let Err(error) = async { connect(&self.endpoint).await?.get("-", None).await }.await {
            let late = || (began.elapsed() > START_TIMEOUT).then(|| error.to_string());
            if let Some(why) = self.death().or_else(late) {
                let output = self.member.tail();
                return Err(format!("{name} does not start: {why}\n{output}").into());
            }
            tokio::time::sleep(START_PAUSE).await;
        }
        Ok(())
    }

    /// Why the process has ended, if it has.
    pub fn death(&mut self) -> Option<String> {
        let status = self.member.exited().ok().flatten();
        if self.kills() > self.kills_at_start {
            return Some("killed by the memory limit".to_owned());
        }
        status.map(|status| format!("ended, {status}"))
    }

    /// The kind of server.
    pub fn system(&self) -> System {
        self.system
    }

    /// Where clients reach it.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// The process's id, if it was started.
    pub fn process_id(&self) -> Option<u32> {
        self.member.id()
    }

    /// The state's bytes on disk, without the log: those allocated, and the files' lengths.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn state_bytes(&self) -> std::io::Result<(u64, u64)> {
        let (mut paths, mut allocated, mut length) = (vec![self.state.clone()], 0, 0);
        while let Some(path) = paths.pop() {
            let metadata = path.metadata()?;
            if metadata.is_dir() {
                for entry in path.read_dir()? {
                    paths.push(entry?.path());
                }
            } else {
                allocated += metadata.blocks() * 512;
                length += metadata.len();
            }
        }
        Ok((allocated, length))
    }

    fn kills(&self) -> u64 {
        self.group.as_ref().map_or(0, ControlGroup::kills)
    }
}

/// A client of keyspace `number`, with a connection of its own and no time-out. etcd ignores the keyspace.
///
/// # Errors
/// The server cannot be reached.
pub async fn client(endpoint: &str, number: usize) -> Result<Client, etcd_client::Error> {
    let connection = Endpoint::from_shared(endpoint.to_owned())?.connect().await?;
    keyspaces::client(connection, &keyspaces::name(number)).await
}

/// Returns the server, its client port and the path of the state.
fn prepare_polyraft(
    binary: &Path,
    dir: &Path,
    quota_bytes: u64,
) -> Result<(Daemon, u16, PathBuf), Box<dyn Error>> {
    let quota = format!("quota_per_keyspace = {quota_bytes}");
    let settings = Settings { groups: &[1, 2], profile: "lan", tables: &quota };
    let layout = layout(binary, dir, 1, settings)?;
    let (port, state) = (layout.nodes[0].client.port(), layout.data_dir(1).join("state"));
    Ok((layout.prepare(binary, 1)?, port, state))
}

/// Returns the server, its client port and the path of the state.
fn prepare_etcd(
    binary: &Path,
    dir: &Path,
    quota_bytes: u64,
) -> Result<(Daemon, u16, PathBuf), Box<dyn Error>> {
    let port = free_port()?;
    let (data, peer) = (dir.join("data"), format!("http://127.0.0.1:{}", free_port()?));
    let mut arguments = vec![
        format!("--data-dir={}", data.display()),
        format!("--listen-client-urls=http://127.0.0.1:{port}"),
        format!("--advertise-client-urls=http://127.0.0.1:{port}"),
        format!("--listen-peer-urls={peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
        format!("--initial-cluster=default={peer}"),
        format!("--quota-backend-bytes={quota_bytes}"),
    ];
    let help = Command::new(binary).arg("--help").output();
    let help = help.map_err(|error| format!("{}: {error}", binary.display()))?;
    let help = String::from_utf8_lossy(&[help.stdout, help.stderr].concat()).into_owned();
    let known = ETCD_SHORT_LOG.iter().filter(|(flag, _)| help.contains(flag));
    arguments.extend(known.map(|(flag, value)| format!("{flag}={value}")));
    let member = Daemon::new(binary.into(), arguments, dir.join("server.log"));
    Ok((member, port, data.join("member/snap/db")))
}
