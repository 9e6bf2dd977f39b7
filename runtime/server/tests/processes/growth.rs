//! A cluster that grows in its files, on real processes: nothing that was acknowledged is lost from view.
//!
//! ```text
//! node 1 alone ─put→ stopped → nodes 2 and 3 are added to every file → started in every order
//!     2 and 3 wait, and say for whom, until node 1 takes them in: then all have what was written
//! ```

use std::time::Instant;

use polyraft_server::admin_client;
use polyraft_server::proto::etcdserverpb::{PutRequest, RangeRequest};
use polyraft_server::report::NodeReport;

use crate::cluster::{Cluster, output};
use crate::process::{DEADLINE, POLL};

const HAS_DATA: &str = "node 1 has data: group 1 with members on nodes 1";

impl Cluster {
    /// As [`Cluster::new`], after node 1 was alone, took a write, and ended as a crash would end it.
    async fn with_data() -> Self {
        let mut cluster = Self::new();
        cluster.start(1, &[1]);
        cluster.put(1).await;
        cluster.kill(1);
        cluster
    }

    /// Writes through a node, as soon as it takes writes.
    async fn put(&self, node: u64) {
        let (mut endpoint, until) = (self.endpoint(node), Instant::now() + DEADLINE);
        let put = || PutRequest { key: KEY.into(), value: VALUE.into(), ..PutRequest::default() };
        while let Err(status) = endpoint.put(put(), DEADLINE).await {
            assert!(Instant::now() < until, "node {node}: {status}");
            tokio::time::sleep(POLL).await;
        }
    }

    /// Reads through a node what was written, as soon as it answers.
    async fn has_what_was_written(&self, node: u64) {
        let (mut endpoint, until) = (self.endpoint(node), Instant::now() + DEADLINE);
        let range = || RangeRequest { key: KEY.into(), ..RangeRequest::default() };
        let found = loop {
            match endpoint.range(range(), DEADLINE).await {
                Ok((_, found)) => break found,
                Err(status) => assert!(Instant::now() < until, "node {node}: {status}"),
            }
            tokio::time::sleep(POLL).await;
        };
        let values: Vec<_> = found.kvs.iter().map(|kv| kv.value.as_ref()).collect();
        assert_eq!(values, [VALUE], "node {node}");
    }

    /// Waits until a node says that its groups wait for exactly this, and that nobody leads them.
    async fn waits(&self, node: u64, expected: &[&str]) {
        let (mut seen, until) = (None, Instant::now() + DEADLINE);
        while seen.as_ref().is_none_or(|report: &NodeReport| report.waits_for != expected) {
            let waits_for = seen.map(|report| report.waits_for);
            assert!(Instant::now() < until, "node {node}: {waits_for:?}, not {expected:?}");
            tokio::time::sleep(POLL).await;
            seen = self.report(node).await;
        }
        let groups = seen.expect("it was just seen").groups;
        assert!(groups.iter().all(|group| group.leader.is_none()), "{groups:?}");
    }

    /// Nodes 2 and 3 have found the data, and get a replica of it each.
    async fn are_taken_in(&self) {
        for node in [1, 2, 3] {
            self.has_what_was_written(node).await;
            self.has_replicas_everywhere(node).await;
        }
    }

    async fn has_replicas_everywhere(&self, node: u64) {
        let until = Instant::now() + DEADLINE;
        loop {
            let groups = self.report(node).await.map(|report| report.groups).unwrap_or_default();
            if groups.iter().any(|group| group.group == 1 && group.voters == 3) {
                return;
            }
            assert!(Instant::now() < until, "node {node}: {groups:?}");
            tokio::time::sleep(POLL).await;
        }
    }
}

const KEY: &[u8] = b"key";
const VALUE: &[u8] = b"written before the cluster grew";
const ALL: &[u64] = &[1, 2, 3];

#[tokio::test]
async fn the_node_with_data_restarts_first() {
    let mut cluster = Cluster::with_data().await;
    cluster.start(1, ALL);
    cluster.has_what_was_written(1).await;
    cluster.start(2, ALL);
    cluster.waits(2, &[HAS_DATA, "node 3 has not answered"]).await;

    let admin = cluster.nodes[1].admin.to_string();
    let status = output(&["status", "--admin", &admin]);
    let status = String::from_utf8_lossy(&status.stdout).into_owned();
    assert!(status.contains(&format!("no group is bootstrapped yet: {HAS_DATA}\n")), "{status}");
    let unready = admin_client::get(&admin, "/readyz").await.expect_err("it serves nothing");
    assert!(unready.to_string().contains(HAS_DATA), "{unready}");
    let token = cluster.path("token").display().to_string();
    let found = ["cluster", "found", "--admin", &admin, "--token-file", &token, "--without", "1"];
    let refused = output(&found);
    let why = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(!refused.status.success() && why.contains("node 1 answers"), "{why}");

    cluster.start(3, ALL);
    cluster.are_taken_in().await;
}

#[tokio::test]
async fn the_node_with_data_still_has_its_old_file() {
    let mut cluster = Cluster::with_data().await;
    cluster.start(1, &[1]);
    cluster.start(2, ALL);
    cluster.start(3, ALL);
    cluster.waits(2, &["node 1 does not list this node"]).await;
    cluster.waits(3, &["node 1 does not list this node"]).await;
    cluster.has_what_was_written(1).await;
    cluster.kill(1);
    cluster.start(1, ALL);
    cluster.are_taken_in().await;
}

#[tokio::test]
async fn the_node_with_data_comes_last() {
    let mut cluster = Cluster::with_data().await;
    cluster.start(2, ALL);
    cluster.start(3, ALL);
    cluster.waits(2, &["node 1 has not answered"]).await;
    cluster.waits(3, &["node 1 has not answered"]).await;
    cluster.start(1, ALL);
    cluster.are_taken_in().await;
}

/// Goal: with the only data gone there is a new cluster; it exists as soon as a person says that the node with
/// the data is gone too, or the node comes back empty.
#[tokio::test]
async fn the_data_is_gone() {
    let mut cluster = Cluster::with_data().await;
    std::fs::remove_dir_all(cluster.path("data-1")).expect("it was stopped");
    cluster.start(1, ALL);
    cluster.start(2, ALL);
    cluster.start(3, ALL);
    cluster.put(3).await;
    cluster.has_what_was_written(1).await;
    // Clusters that exist go on with a majority.
    cluster.kill(1);
    cluster.kill(2);
    cluster.start(2, ALL);
    cluster.put(2).await;
}

#[tokio::test]
async fn the_node_with_the_data_is_gone() {
    let mut cluster = Cluster::with_data().await;
    cluster.start(2, ALL);
    cluster.start(3, ALL);
    cluster.waits(3, &["node 1 has not answered"]).await;
    let (admin, token) = (cluster.nodes[1].admin.to_string(), cluster.path("token"));
    let token = token.display().to_string();
    let found = ["cluster", "found", "--admin", &admin, "--token-file", &token, "--without", "1"];
    let until = Instant::now() + DEADLINE;
    while !output(&found).status.success() {
        assert!(Instant::now() < until, "node 2 does not take a person's word");
        tokio::time::sleep(POLL).await;
    }
    cluster.put(3).await;
    cluster.has_what_was_written(2).await;
    cluster.succeeds(3, "cluster check --wait 1m", "");
    cluster.start(1, ALL);
    cluster.succeeds(3, &format!("cluster add 1 {}", cluster.layout.nodes[0].quic), "may join");
    // It has its data, and is no member of the new group.
    cluster.has_what_was_written(1).await;
    // Both groups have data. The registry takes one of them, and a node with the other one reports it.
    let until = Instant::now() + DEADLINE;
    loop {
        let mut told = Vec::new();
        for node in ALL {
            told.extend(cluster.report(*node).await.map(|report| report.founded_apart));
        }
        if told.contains(&vec![1]) {
            return;
        }
        assert!(Instant::now() < until, "nobody says that there are two logs: {told:?}");
        tokio::time::sleep(POLL).await;
    }
}
