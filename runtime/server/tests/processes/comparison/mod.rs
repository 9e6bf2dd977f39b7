//! Goal: programs cannot tell a keyspace from etcd. Method: thousands of random calls, each to a real etcd and to
//! `polyraft dev`, whose nodes take turns; answers, refusals and what watchers are told must be equal.
//!
//! Calls go by gRPC and through the JSON gateway, before and after authentication is enabled. Opt-in, because it needs the etcd
//! that `tests/go/check.sh etcd PATH` builds, at `ETCD` or on the `PATH`.
//!
//! ```text
//! cargo test --workspace --test processes -- --ignored a_keyspace_answers_as_etcd_does
//! ```

mod asks;
mod gateway;
mod server;

use std::path::Path;
use std::process::{Command, Stdio};

use polyraft_server::messages::etcdserverpb::*;
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;

use self::asks::{Ask, NAMES, PASSWORD, data, guarded, may_differ, permissions, settle, users};
use self::server::Server;
use crate::process::{DEADLINE, POLL, Process, dev, free_address};

/// Calls before users have to sign in, and after.
const CALLS: [usize; 2] = [4_000, 2_000];
/// Calls to one node before the next has its turn.
const TURN: usize = 100;
/// Differences that are shown before the test gives up. One in a write causes many others.
const DIFFERENT_MAX: usize = 30;
const ROOT: &str = "root";

/// Both servers, and what they agreed on.
struct Pair {
    etcd: Server,
    ours: Vec<Server>,
    runner: TestRunner,
    calls: usize,
    revision: i64,
    answered: usize,
    refused: usize,
    different: usize,
}

impl Pair {
    /// Asks both under the name of `user`, and compares.
    async fn ask(&mut self, user: &str, ask: Ask) {
        // etcd may keep an earlier permission for the same range beside the new one.
        if let Ask::Allow(AuthRoleGrantPermissionRequest { name, perm: Some(perm) }) = ask.clone() {
            let (role, key, range_end) = (name, perm.key, perm.range_end);
            self.compare(
                user,
                Ask::Disallow(AuthRoleRevokePermissionRequest { role, key, range_end }),
            )
            .await;
        }
        self.compare(user, ask).await;
    }

    async fn compare(&mut self, user: &str, mut ask: Ask) {
        settle(&mut ask, self.revision);
        let node = self.calls / TURN % self.ours.len();
        if self.calls.is_multiple_of(TURN) {
            // Watches and some headers come from the node's own replica, which may lack the last write of the turn before.
            let _ = self.ours[node]
                .ask(ROOT, Ask::Range(RangeRequest { key: "x".into(), ..Default::default() }))
                .await;
        }
        let theirs = self.etcd.ask(user, ask.clone()).await;
        let ours = self.ours[node].ask(user, ask.clone()).await;
        let told = |answer: Result<String, tonic::Status>| {
            answer.map_err(|status| (status.code(), status.message().to_owned()))
        };
        let (theirs, ours) = (told(theirs), told(ours));
        if ours != theirs {
            let (call, node) = (self.calls, node + 1);
            println!(
                "call {call} to node {node}, by {user:?}: {ask:?}\n  ours: {ours:?}\n  etcd: {theirs:?}"
            );
            self.different += 1;
            assert!(self.different < DIFFERENT_MAX, "the two have parted");
        }
        let revision = |text: String| {
            let (_, rest) = text.split_once("revision: ")?;
            rest.split(|c: char| !c.is_ascii_digit()).next()?.parse::<i64>().ok()
        };
        match theirs {
            Ok(text) => {
                self.revision = revision(text).unwrap_or_default().max(self.revision);
                self.answered += 1;
            }
            Err(_) => self.refused += 1,
        }
        self.calls += 1;
    }

    fn draw<T>(&mut self, from: &impl Strategy<Value = T>) -> T {
        from.new_tree(&mut self.runner).expect("a value").current()
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_keyspace_answers_as_etcd_does() {
    let dir = tempfile::tempdir().unwrap();
    let (_etcd, etcd) = etcd(dir.path());
    let (mut command, port) = dev(dir.path());
    let _polyraft = Process::start(command.stdout(Stdio::null()).stderr(Stdio::null()));
    let mut ours = Vec::new();
    for node in 0..3 {
        ours.push(connect(port + 100 * node).await);
    }
    let (etcd, runner) = (connect(etcd).await, TestRunner::deterministic());
    let mut pair =
        Pair { etcd, ours, runner, calls: 0, revision: 1, answered: 0, refused: 0, different: 0 };
    let (data, permissions, users) = (data(), permissions(), users());
    for n in 0..CALLS[0] {
        let ask = match n % 20 {
            0 => pair.draw(&users),
            1 | 2 => pair.draw(&permissions),
            _ => pair.draw(&data),
        };
        pair.ask("", ask).await;
    }
    for name in NAMES.into_iter().chain([ROOT]) {
        let user = AuthUserAddRequest {
            name: name.into(),
            password: PASSWORD.into(),
            ..Default::default()
        };
        pair.ask("", Ask::AddUser(user)).await;
        pair.ask("", Ask::AddRole(AuthRoleAddRequest { name: name.into() })).await;
    }
    let root = AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() };
    pair.ask("", Ask::GrantRole(root)).await;
    pair.etcd.enable_users().await;
    pair.ours[0].enable_users().await;
    for server in pair.ours.iter_mut().chain([&mut pair.etcd]) {
        for name in NAMES.into_iter().chain([ROOT]) {
            server.sign_in(name).await;
        }
    }
    for n in 0..CALLS[1] {
        let by = [NAMES[0], NAMES[1], ROOT, ""][n % 4];
        let ask = if n % 5 == 0 { pair.draw(&permissions) } else { pair.draw(&data) };
        if !may_differ(&ask) {
            pair.ask(by, ask).await;
        }
    }
    for by in ["", NAMES[0], ROOT] {
        for ask in guarded().chain([Ask::Lock([1, 2]), Ask::Elect(1)]) {
            pair.ask(by, ask).await;
        }
    }
    let Pair { answered, refused, revision, different, .. } = pair;
    assert_eq!(different, 0);
    println!("{answered} answered alike, {refused} refused alike, up to revision {revision}");
    assert!(answered > CALLS[0] / 2 && refused > CALLS[0] / 10);
}

/// An etcd of its own, and the port of its clients.
fn etcd(dir: &Path) -> (Process, u16) {
    let binary = std::env::var_os("ETCD").unwrap_or_else(|| "etcd".into());
    let (clients, peers) = (free_address(), free_address());
    let (clients_url, peers_url) = (format!("http://{clients}"), format!("http://{peers}"));
    let mut command = Command::new(binary);
    command.arg("--data-dir").arg(dir.join("etcd")).args(["--bcrypt-cost", "4"]);
    for (name, url) in [("client", &clients_url), ("peer", &peers_url)] {
        command.args([format!("--listen-{name}-urls"), url.clone()]);
    }
    command.args([
        "--advertise-client-urls",
        &clients_url,
        "--initial-advertise-peer-urls",
        &peers_url,
    ]);
    command.args(["--initial-cluster", &format!("default={peers_url}")]);
    (Process::start(command.stdout(Stdio::null()).stderr(Stdio::null())), clients.port())
}

async fn connect(port: u16) -> Server {
    let connected = async {
        loop {
            if let Some(server) = Server::connect(port).await {
                return server;
            }
            tokio::time::sleep(POLL).await;
        }
    };
    tokio::time::timeout(DEADLINE, connected).await.expect("it serves")
}
