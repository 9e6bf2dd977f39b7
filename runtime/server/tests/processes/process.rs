//! The binary as a process of a test, and the files of a node.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use polyraft::NodeId;
use polyraft::certificates::{AuthorityDir, Validity};
use polyraft_harness::layout::{Addresses, ClusterLayout};
use polyraft_harness::ports;
use polyraft_harness::process::{ChildGuard, Signal, send_signal};
use polyraft_server::chaos::nodes::NodeAddresses;
use tempfile::TempDir;

pub const DEADLINE: Duration = Duration::from_secs(60);
pub const POLL: Duration = Duration::from_millis(20);

/// The binary, to be started.
pub fn polyraft(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_polyraft"));
    command.args(args).env_remove("RUST_LOG");
    command
}

/// A child that ends with the test.
pub struct Process(pub ChildGuard);

impl Process {
    pub fn start(command: &mut Command) -> Self {
        Self(ChildGuard::spawn(command).expect("it starts"))
    }

    pub fn signal(&self, signal: Signal) {
        send_signal(self.0.id(), signal).expect("it runs");
    }

    /// Asks it to stop, and waits for that.
    pub fn stop(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        wait_for("the end of the process", || self.0.try_wait().expect("it is ours"))
    }
}

/// What `poll` finds, once it finds something.
pub fn wait_for<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let until = Instant::now() + DEADLINE;
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(Instant::now() < until, "{what} never came");
        #[expect(clippy::disallowed_methods, reason = "polls the state")]
        std::thread::sleep(POLL);
    }
}

/// The directory of a node: its certificates, its configuration, and later its data.
pub struct NodeFiles {
    pub dir: TempDir,
    pub addresses: NodeAddresses,
}

impl NodeFiles {
    /// Of node 1 of `nodes`; no other ever starts. `more` ends the configuration, in the table `[server]`;
    /// `DIR` in it is the directory.
    pub fn new(nodes: u16, more: &str) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let mut layout = layout(nodes.into(), more);
        for (other, port) in layout.nodes[1..].iter_mut().zip(2..) {
            other.quic.set_port(port);
        }
        Self::of_node(1, &authority(&dir.path().join("authority")), &layout, dir)
    }

    /// Of both nodes of a cluster.
    pub fn pair() -> [Self; 2] {
        let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let authority = authority(&dirs[0].path().join("authority"));
        let (layout, mut node) = (layout(2, ""), 0);
        dirs.map(|dir| {
            node += 1;
            Self::of_node(node, &authority, &layout, dir)
        })
    }

    fn of_node(node: u64, authority: &AuthorityDir, layout: &ClusterLayout, dir: TempDir) -> Self {
        let (certificate, key) = authority.issue(NodeId::new(node)).expect("a good id");
        let ca = certificate.with_file_name("ca.pem");
        for file in [ca, certificate, key] {
            let name = file.file_name().expect("a file");
            std::fs::copy(&file, dir.path().join(name)).expect("it was issued");
        }
        let all: Vec<_> = (1..=layout.nodes.len() as u64).collect();
        let text =
            layout.configuration(node, &all).replace(&format!("DIR/data-{node}"), "DIR/data");
        let text = text.replace("[tls]", "[tls]\nreload_interval = \"1h\"");
        let text = text.replace("DIR", dir.path().to_str().expect("a plain path"));
        std::fs::write(dir.path().join("node.toml"), text).expect("there is room");
        Self { dir, addresses: addresses(layout, node) }
    }

    pub fn path(&self, name: &str) -> std::path::PathBuf {
        self.dir.path().join(name)
    }

    /// `polyraft node`, to be started.
    pub fn command(&self) -> Command {
        let mut command = polyraft(&["node", "--config"]);
        command.arg(self.path("node.toml"));
        command
    }
}

fn authority(dir: &Path) -> AuthorityDir {
    AuthorityDir::init(dir, "demo", Validity::default()).expect("an empty directory")
}

/// `DIR` is a placeholder for each node's own directory.
fn layout(nodes: u64, more: &str) -> ClusterLayout {
    let mut layout = ClusterLayout::new(Path::new("DIR"), "demo", nodes).expect("free ports");
    (layout.certs, layout.tables) = ("DIR".into(), more.into());
    layout
}

pub fn addresses(layout: &ClusterLayout, node: u64) -> NodeAddresses {
    let Addresses { client, admin, .. } = layout.nodes[node as usize - 1];
    NodeAddresses { node, client, admin }
}

/// The body of the admin interface's answer at `address`; an error unless that is a success.
pub fn get(address: SocketAddr, path: &str) -> std::io::Result<String> {
    let mut admin = TcpStream::connect(address)?;
    admin.set_read_timeout(Some(DEADLINE))?;
    write!(admin, "GET {path} HTTP/1.0\r\n\r\n")?;
    let mut answer = String::new();
    admin.read_to_string(&mut answer)?;
    match answer.split_once("\r\n\r\n") {
        Some((head, body)) if head.starts_with("HTTP/1.0 200") => Ok(body.to_owned()),
        _ => Err(std::io::Error::other(answer)),
    }
}

pub fn free_address() -> SocketAddr {
    ports::free_address().expect("a free port")
}

/// A development cluster with one keyspace, to be started in `dir`, and the port of its first node's clients.
pub fn dev(dir: &Path) -> (Command, u16) {
    // Three ports for each of three nodes.
    let port = ports::free_ports(&[0, 1, 2, 100, 101, 102, 200, 201, 202]).expect("free ports");
    let mut command = polyraft(&["dev", "--keyspaces", "1", "--client-port", &port.to_string()]);
    command.arg("--data-dir").arg(dir.join("data"));
    (command, port)
}
