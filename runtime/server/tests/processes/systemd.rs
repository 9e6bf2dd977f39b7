//! What the binary tells a service manager.
//!
//! ```text
//! polyraft node ─$NOTIFY_SOCKET→ this test's socket        this test ─HTTP→ its admin interface
//! ```
//!
//! The manager is a socket of the test's. The node is one of two, and the other never starts: it serves
//! and has no quorum.

use std::fs::Permissions;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;

use crate::process::{DEADLINE, NodeFiles, Process, get, polyraft, wait_for};

/// A node that is fed to the watchdog twice within this is alive.
const WATCHDOG: Duration = Duration::from_secs(2);
const TOKEN: &str = "a-token-that-only-this-test-knows";

/// A running node and what it tells.
struct Service {
    node: Process,
    manager: UnixDatagram,
    files: NodeFiles,
}

impl Service {
    fn start() -> Self {
        let files = NodeFiles::new(2, "");
        let (token, socket) = (files.path("token"), files.path("notify"));
        std::fs::write(&token, TOKEN).expect("there is room");
        std::fs::set_permissions(&token, Permissions::from_mode(0o600)).expect("its own file");
        let manager = UnixDatagram::bind(&socket).expect("a free path");
        manager.set_read_timeout(Some(DEADLINE)).expect("a timeout above zero");
        let mut command = files.command();
        command.args(["--chaos", "--chaos-token-file"]).arg(token);
        command.env("NOTIFY_SOCKET", &socket);
        command.env("WATCHDOG_USEC", WATCHDOG.as_micros().to_string());
        Self { node: Process::start(&mut command), manager, files }
    }

    /// The next message.
    fn told(&self) -> String {
        let mut message = [0; 1024];
        let n = self.manager.recv(&mut message).expect("the node tells something in time");
        String::from_utf8(message[..n].to_vec()).expect("text")
    }

    /// Waits for `n` messages in a row that `are` as wanted; returns the last.
    fn told_in_a_row(&self, n: usize, are: impl Fn(&str) -> bool) -> String {
        let (mut last, mut row) = (String::new(), 0);
        while row < n {
            last = self.told();
            row = if are(&last) { row + 1 } else { 0 };
        }
        last
    }

    /// The body of the admin interface's answer, which must be a success.
    fn ask(&self, method: &str, path: &str, body: &str) -> String {
        let mut admin = TcpStream::connect(self.files.addresses.admin).expect("it listens");
        write!(
            admin,
            "{method} {path} HTTP/1.0\r\nAuthorization: Bearer {TOKEN}\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
        .expect("it reads");
        let mut answer = String::new();
        admin.read_to_string(&mut answer).expect("it answers with text");
        assert!(answer.starts_with("HTTP/1.0 200"), "{method} {path}: {answer}");
        answer
    }
}

/// Goal: a manager is notified that the node serves although it has no quorum; that it lives, as long as its
/// threads answer and not longer; and that it stops. Method: nothing answers while the actor that asks
/// them is made to wait.
#[test]
fn a_manager_is_notified_of_the_start_of_every_hang_and_of_the_stop() {
    let mut service = Service::start();
    assert_eq!(service.told(), "READY=1", "the first message");
    TcpStream::connect(service.files.addresses.client).expect("clients are served");
    service.ask("GET", "/livez", "");
    let alive = service.told_in_a_row(2, |m| m.starts_with("WATCHDOG=1\n"));
    let reason = "no group is bootstrapped: node 2 has not answered";
    assert!(alive.contains(&format!("STATUS=not ready (1), first: {reason}; 1 groups")), "{alive}");

    service.ask("POST", "/chaos/faults", r#"{"kind":"stall_actor","actor":"watchdog","for":"1h"}"#);
    // One may still be fed from an answer of before; what follows is not.
    let silent = service.told_in_a_row(3, |m| !m.contains("WATCHDOG=1"));
    assert!(silent.starts_with("STATUS=a thread has not answered for "), "{silent}");
    service.ask("DELETE", "/chaos/faults", "");
    service.told_in_a_row(2, |m| m.starts_with("WATCHDOG=1\n"));

    service.node.signal(Signal::TERM);
    service.told_in_a_row(1, |m| m.starts_with("STOPPING=1\n"));
    assert!(service.node.0.wait().unwrap().success(), "a stop that was asked for is no failure");
}

/// Goal: a wrong address is an error at once, not a start that the manager waits for in vain.
#[test]
fn a_manager_that_cannot_be_told_ends_the_start() {
    let config = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/node.example.toml");
    let output =
        polyraft(&["node", "--config", config]).env("NOTIFY_SOCKET", "vsock:2:1").output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && text.contains("NOTIFY_SOCKET=\"vsock:2:1\""), "{text}");
}

/// Goal: a node has metrics of its process under the unit's `ProcSubset=pid` and `ProtectProc=invisible`.
/// Method: it runs where `/proc` is mounted as systemd mounts it for them.
#[test]
#[ignore = "needs root"]
fn as_root_the_units_view_of_proc_is_enough_for_the_metrics_of_the_process() {
    let files = NodeFiles::new(1, "");
    let node = files.command();
    let mut command = Command::new("unshare");
    let mount = "mount -t proc -o subset=pid,hidepid=invisible proc /proc && test ! -e /proc/stat \
                 && exec \"$0\" \"$@\"";
    command.args(["--mount", "--propagation", "private", "sh", "-c", mount]);
    command.arg(node.get_program()).args(node.get_args());
    let mut process = Process::start(&mut command);
    let started = wait_for("the start of the process among the metrics", || {
        assert!(process.0.try_wait().expect("it is ours").is_none(), "it ended");
        let text = get(files.addresses.admin, "/metrics").ok()?;
        let mut lines = text.lines().map(str::to_owned);
        lines.find(|line| line.starts_with("polyraft_process_start_timestamp_seconds "))
    });
    let at: f64 = started.rsplit(' ').next().expect("a value").parse().expect("a number");
    let now = std::time::SystemTime::UNIX_EPOCH.elapsed().expect("after 1970").as_secs_f64();
    assert!((now - 600.0..=now).contains(&at), "{started}, and it is {now}");
}
