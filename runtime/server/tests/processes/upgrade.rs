//! Rolling upgrades from each earlier release, under writes.
//!
//! ```text
//! old old old → new new old ─downgrade→ old old old → new new new: cluster version 10, and no way back
//! ```
//!
//! The tests need the binary of a release, built in a work tree of its commit:
//! `OLD_F8DA836=… OLD_6C851B7=… cargo test --workspace --test processes -- --ignored upgrade::`.

use std::ffi::OsStr;
use std::fs::File;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use polyraft_server::chaos::endpoint::KeyspaceEndpoint;
use polyraft_server::proto::etcdserverpb::{PutRequest, RangeRequest};

use crate::cluster::{Cluster, output};
use crate::process::{DEADLINE, POLL, Process, get, polyraft, wait_for};

const ALL: [u64; 3] = [1, 2, 3];
/// How long the writer waits for one node.
const WRITE_MAX: Duration = Duration::from_secs(2);
/// Writes that must be acknowledged after each restart.
const WRITES_PER_STEP: u64 = 20;

/// A cluster that is written to.
struct Rollout {
    cluster: Cluster,
    /// The keys below this number were acknowledged.
    written: Arc<AtomicU64>,
}

fn key(number: u64) -> String {
    format!("key-{number:08}")
}

/// Writes key after key through the nodes in turn, each until it is acknowledged.
async fn write(mut endpoints: [KeyspaceEndpoint; 3], written: Arc<AtomicU64>) {
    for at in (0..endpoints.len()).cycle() {
        let put = PutRequest {
            key: key(written.load(Ordering::Relaxed)).into(),
            ..PutRequest::default()
        };
        if endpoints[at].put(put, WRITE_MAX).await.is_ok() {
            written.fetch_add(1, Ordering::Relaxed);
        }
        tokio::time::sleep(POLL).await;
    }
}

impl Rollout {
    /// Restarts a node with this binary, and waits until it serves all that was written.
    async fn restart(&mut self, node: u64, binary: Command) {
        self.cluster.stop(node);
        self.cluster.start_as(binary, node, &ALL);
        self.serves(node).await;
    }

    async fn serves(&self, node: u64) {
        wait_for("readiness", || self.ask(node, "/readyz"));
        let written = || self.written.load(Ordering::Relaxed);
        let count = written() + WRITES_PER_STEP;
        wait_for("more writes", || (written() >= count).then_some(()));
        let (key, range_end) = (key(0).into(), key(count).into());
        let range = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
        let (mut endpoint, until) = (self.cluster.endpoint(node), Instant::now() + DEADLINE);
        loop {
            match endpoint.range(range.clone(), DEADLINE).await {
                Ok((_, found)) => return assert_eq!(found.count as u64, count, "node {node}"),
                Err(status) => assert!(Instant::now() < until, "node {node}: {status}"),
            }
            tokio::time::sleep(POLL).await;
        }
    }

    fn ask(&self, node: u64, path: &str) -> Option<String> {
        get(self.cluster.nodes[node as usize - 1].admin, path).ok()
    }

    /// Node 1, which is upgraded first, says that `node` may be stopped.
    fn may_stop(&self, node: u64) {
        let (admin, node) = (self.cluster.nodes[0].admin.to_string(), node.to_string());
        let said =
            output(&["cluster", "check", "--admin", &admin, "--without", &node, "--wait", "60s"]);
        assert!(said.status.success(), "without node {node}: {said:?}");
    }

    async fn upgrade(&mut self, nodes: &[u64]) {
        for node in nodes.iter().copied() {
            if node != 1 {
                self.may_stop(node);
            }
            self.restart(node, polyraft(&[])).await;
        }
    }

    fn cluster_version(&self, node: u64) -> Option<u32> {
        let metrics = self.ask(node, "/metrics")?;
        let value = |line: &str| line.strip_prefix("polyraft_cluster_version ")?.parse().ok();
        metrics.lines().find_map(value)
    }

    /// What the old binary says when it ends, as it must, on the directory of a stopped node.
    fn refusal(&self, old: &OsStr, node: u64) -> String {
        let (log, mut command) = (self.cluster.path("refusal"), Command::new(old));
        command.args(["node", "--config"]).arg(self.cluster.path(&format!("node-{node}.toml")));
        let mut process = Process::start(command.stderr(File::create(&log).expect("room")));
        let status = wait_for("the old binary's end", || process.0.try_wait().expect("a child"));
        assert_eq!(status.code(), Some(1));
        std::fs::read_to_string(log).expect("it is there")
    }
}

async fn upgrade_from(variable: &str) {
    let old = std::env::var_os(variable).unwrap_or_else(|| panic!("{variable} names no binary"));
    let mut rollout = Rollout { cluster: Cluster::new(), written: Arc::default() };
    ALL.iter().for_each(|node| rollout.cluster.start_as(Command::new(&old), *node, &ALL));
    let endpoints = ALL.map(|node| rollout.cluster.endpoint(node));
    let writer = tokio::spawn(write(endpoints, rollout.written.clone()));
    for node in ALL {
        rollout.serves(node).await;
    }
    rollout.upgrade(&[1, 2]).await;
    assert!(wait_for("a cluster version", || rollout.cluster_version(1)) < 2);
    for node in [2, 1] {
        rollout.may_stop(node);
        rollout.restart(node, Command::new(&old)).await;
    }
    rollout.upgrade(&ALL).await;
    for node in ALL {
        wait_for("version 10", || rollout.cluster_version(node).filter(|version| *version == 10));
    }
    for node in ALL {
        rollout.may_stop(node);
        rollout.cluster.stop(node);
        let refusal = rollout.refusal(&old, node);
        assert!(refusal.contains("format"), "{refusal}");
        println!("the old binary on node {node}: {}", refusal.trim_end());
        rollout.cluster.start(node, &ALL);
        rollout.serves(node).await;
    }
    writer.abort();
    println!("{} writes acknowledged, none lost", rollout.written.load(Ordering::Relaxed));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the binary of commit f8da836"]
async fn a_cluster_of_f8da836_is_upgraded_under_writes() {
    upgrade_from("OLD_F8DA836").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the binary of commit 6c851b7"]
async fn a_cluster_of_6c851b7_is_upgraded_under_writes() {
    upgrade_from("OLD_6C851B7").await;
}
