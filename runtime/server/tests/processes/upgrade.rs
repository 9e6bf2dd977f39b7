//! Rolling upgrades from each earlier release, under writes.
//!
//! ```text
//! not held:  old old old → new new old → old old old → new new new, and the version rises by itself
//! held:      old old old → new new new → old old old → new new new → `cluster raise-version`
//! ```
//!
//! `.ci/run upgrades` builds the releases, and names their binaries in `OLD_F8DA836` and so on.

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
/// This build's cluster version.
const NEWEST: u32 = 16;
/// How long the writer waits for one node.
const WRITE_MAX: Duration = Duration::from_secs(2);
/// Writes that must be acknowledged after each restart.
const WRITES_PER_STEP: u64 = 20;

/// A cluster that is written to.
struct Rollout {
    cluster: Cluster,
    /// The keys below this number were acknowledged.
    written: Arc<AtomicU64>,
    /// Where upgraded nodes hold the cluster version.
    hold: Option<u32>,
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
            self.restart(node, new_binary(self.hold)).await;
        }
    }

    /// The old binary refuses each node's directory, and does it no harm.
    async fn has_no_way_back(&mut self, old: &OsStr) {
        for node in ALL {
            self.may_stop(node);
            self.cluster.stop(node);
            let refusal = self.refusal(old, node);
            assert!(refusal.contains("format"), "{refusal}");
            println!("the old binary on node {node}: {}", refusal.trim_end());
            self.cluster.start(node, &ALL);
            self.serves(node).await;
        }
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

/// This build, which holds the cluster version if one is given. The files stay valid for releases that lack the key.
pub fn new_binary(hold: Option<u32>) -> Command {
    let mut command = polyraft(&[]);
    command.envs(hold.map(|version| ("POLYRAFT_CLUSTER__HOLD_VERSION", version.to_string())));
    command
}

/// `variable` names the binary of a release, whose cluster version is `old_version`.
async fn upgrade_from(variable: &str, old_version: u32, is_held: bool) {
    let old = std::env::var_os(variable).unwrap_or_else(|| panic!("{variable} names no binary"));
    let hold = is_held.then_some(old_version);
    let mut rollout = Rollout { cluster: Cluster::new(), written: Arc::default(), hold };
    ALL.iter().for_each(|node| rollout.cluster.start_as(Command::new(&old), *node, &ALL));
    let endpoints = ALL.map(|node| rollout.cluster.endpoint(node));
    let writer = tokio::spawn(write(endpoints, rollout.written.clone()));
    for node in ALL {
        rollout.serves(node).await;
    }
    let upgraded = if is_held { &ALL[..] } else { &ALL[..2] };
    rollout.upgrade(upgraded).await;
    if is_held {
        // A change of the registry would raise the version first. The old release must read what it stores.
        rollout.cluster.with_keyspace("meanwhile", "1,2,3");
    }
    assert!(wait_for("a cluster version", || rollout.cluster.version(1)) <= old_version);
    for node in upgraded.iter().copied().rev() {
        rollout.may_stop(node);
        rollout.restart(node, Command::new(&old)).await;
    }
    rollout.upgrade(&ALL).await;
    if is_held {
        let held = format!("cluster version {old_version}, held by nodes 1,2,3");
        rollout.cluster.succeeds(2, "cluster status", &held);
        rollout.cluster.succeeds(2, "cluster raise-version", &format!("version is {NEWEST}"));
    }
    for node in ALL {
        wait_for("the raise", || rollout.cluster.version(node).filter(|it| *it == NEWEST));
        rollout.serves(node).await;
    }
    if old_version < NEWEST {
        rollout.has_no_way_back(&old).await;
    }
    rollout.cluster.succeeds(1, "cluster compare", "");
    writer.abort();
    println!("{} writes acknowledged, none lost", rollout.written.load(Ordering::Relaxed));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the binary of commit f8da836"]
async fn a_cluster_of_f8da836_is_upgraded_under_writes() {
    upgrade_from("OLD_F8DA836", 0, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the binary of commit 6c851b7"]
async fn a_cluster_of_6c851b7_is_upgraded_under_writes() {
    upgrade_from("OLD_6C851B7", 1, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the binary of commit 6c851b7"]
async fn a_cluster_of_6c851b7_is_upgraded_with_its_version_held() {
    upgrade_from("OLD_6C851B7", 1, true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the binary of commit 52ba7fb"]
async fn a_cluster_of_52ba7fb_is_upgraded_with_its_version_held() {
    upgrade_from("OLD_52BA7FB", 10, true).await;
}

/// Goal: no earlier release takes a compacted topic for one with retention. Method: a backup meets a cluster that holds its version.
#[test]
fn compacted_topics_are_neither_created_nor_restored_below_their_version() {
    let (mut newer, mut held) = (Cluster::new(), Cluster::new());
    let create = "topic create t --voters 1 --kind kafka --set cleanup.policy=compact";
    let backups = newer.path("backups").display().to_string();
    newer.start_as(new_binary(Some(15)), 1, &[1]);
    newer.succeeds(1, "kafka user set ada", "");
    newer.succeeds(1, create, "");
    newer.succeeds(1, &format!("cluster backup {backups}"), "");
    held.start_as(new_binary(Some(14)), 1, &[1]);
    held.succeeds(1, "kafka user set ada", "");
    held.fails(1, create, "until the cluster has version 15");
    held.fails(
        1,
        "topic alter __kafka_cluster --set log.retention.ms=-1",
        "need cluster version 15",
    );
    let restore = format!("cluster restore {backups} --group t");
    held.fails(1, &restore, "need cluster version 15");
    newer.succeeds(1, "cluster raise-version", "");
    newer.succeeds(1, &format!("cluster backup {backups}"), "");
    held.fails(1, &restore, "need cluster version 16");
    held.succeeds(1, "cluster raise-version", "");
    held.succeeds(1, &restore, "");
}

/// Goal: the commands around a held version say what to do. Method: a new cluster in which only node 2 holds it.
#[test]
fn a_held_version_is_shown_and_raised_by_the_command() {
    let mut cluster = Cluster::new();
    for node in ALL {
        cluster.start_as(new_binary((node == 2).then_some(8)), node, &ALL);
    }
    cluster.succeeds(1, "cluster status", "cluster version 8, held by node 2; `polyraft cluster");
    cluster.succeeds(1, "cluster check --wait", "every group has all of its replicas");

    let backups = cluster.path("backups").display().to_string();
    cluster.succeeds(1, &format!("cluster backup {backups}"), "");
    let backup = polyraft::backup::verify(&backups).expect("it is complete");
    assert_eq!(backup.manifest.cluster_version, 8);
    cluster.fails(1, &format!("cluster restore {backups}"), "node 2 sets cluster.hold_version");

    cluster.stop(3);
    wait_for("the loss of node 3", || (cluster.state_of(3) == "down").then_some(()));
    cluster.fails(1, "cluster raise-version", "node 3 is down or runs an earlier version");
    cluster.start(3, &ALL);
    cluster.succeeds(3, "cluster raise-version", &format!("the cluster version is {NEWEST}"));
    cluster.succeeds(2, "cluster status", &format!("cluster version {NEWEST}, held by node 2\n"));
}
