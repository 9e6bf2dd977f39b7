//! A cluster of processes that grows, is changed and shrinks while clients write to it.
//!
//! ```text
//! node 1 ─cluster add→ 1 2 3 ─→ 1 2 3 4 5 ─cluster remove→ 1 2 3 ─→ node 1 alone
//! 1 2 3 ─3 starts with an empty directory→ 1 2 3 ─3 starts with its old one→ 1 2
//! 1 2 3 of release 0.1.0 ─one after the other→ 1 2 3 ─cluster add→ 1 2 3 4
//! 1 2 3 4 5, a keyspace on 1 2 3 ─keyspace move→ 5, written and read through every node ─cluster remove 5→ 1 2 3 4
//! ```

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use polyraft::REGISTRY_GROUP;
use polyraft_harness::load::{Driver, Pace};
use polyraft_server::admin_client::{self, Authorized};
use polyraft_server::chaos::endpoint::KeyspaceEndpoint;
use polyraft_server::cluster_report::{ClusterChange, ClusterReport};
use polyraft_server::proto::etcdserverpb::{PutRequest, RangeRequest};
use polyraft_server::report::NodeReport;

use crate::cluster::{Cluster, TOKEN, output};
use crate::process::{DEADLINE, POLL, free_address, polyraft};

/// Longest that a change may take on a slow machine; a node without data waits for ten election timeouts first.
const CHANGED_MAX: Duration = Duration::from_secs(240);
/// Longer than a cluster waits for data that may be lost.
const REFUSED_FOR: Duration = Duration::from_secs(15);
/// How long a client waits before it tries again.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a writer waits: longer than a busy machine takes for an election, so that only refusals make it try again.
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);

/// Writes key after key, each until it is acknowledged.
struct Writer {
    /// The node that it begins with, which names its keys.
    id: u64,
    /// Returns how many writes needed more than two tries.
    driver: Driver<u64>,
}

impl Writer {
    fn start(mut endpoints: Vec<KeyspaceEndpoint>) -> Self {
        let (id, mut driver) = (endpoints[0].node, Driver::new(Pace::Unpaced));
        driver.spawn(|mut caller| async move {
            let (mut number, mut late, mut at) = (0, 0, 0);
            while caller.next().await {
                let (began, mut tries) = (Instant::now(), 1);
                while let Err(why) = endpoints[at].put(put(id, number), WRITE_TIMEOUT).await {
                    assert!(began.elapsed() < DEADLINE, "nobody takes write {number}: {why}");
                    println!("write {number} of node {id}, try {tries}: {}", why.message());
                    (at, tries) = ((at + 1) % endpoints.len(), tries + 1);
                    tokio::time::sleep(POLL).await;
                }
                caller.record(true);
                late += u64::from(tries > 2);
                number += 1;
            }
            late
        });
        Self { id, driver }
    }

    fn written(&self) -> Written {
        Written { by: self.id, count: self.driver.succeeded(), late: 0 }
    }

    /// Ends it.
    async fn end(mut self) -> Written {
        let written = Written { late: self.driver.finish().await[0], ..self.written() };
        println!("{written:?}, the slowest took {:?}", self.driver.latency(1.0));
        written
    }
}

/// What a writer's node has acknowledged.
#[derive(Debug, Clone, Copy)]
struct Written {
    by: u64,
    count: u64,
    /// Writes that failed twice.
    late: u64,
}

fn key(writer: u64, number: u64) -> String {
    format!("key-{writer}-{number:08}")
}

fn put(writer: u64, number: u64) -> PutRequest {
    let (key, value) = (key(writer, number).into(), vec![b'v'; 200].into());
    PutRequest { key, value, ..PutRequest::default() }
}

/// Every key that was written is there, read with a quorum.
async fn has_all(mut endpoint: KeyspaceEndpoint, written: Written) {
    let (node, until) = (endpoint.node, Instant::now() + CHANGED_MAX);
    let range = || RangeRequest {
        key: key(written.by, 0).into(),
        range_end: key(written.by, written.count).into(),
        keys_only: true,
        ..RangeRequest::default()
    };
    let found = loop {
        match endpoint.range(range(), DEADLINE).await {
            Ok((_, found)) => break found,
            Err(status) => assert!(Instant::now() < until, "node {node}: {status}"),
        }
        tokio::time::sleep(POLL).await;
    };
    let keys: BTreeSet<_> =
        found.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect();
    let missing = (0..written.count).filter(|number| !keys.contains(&key(written.by, *number)));
    assert_eq!(missing.count(), 0, "node {node} lacks some of {written:?}");
}

/// A removed node sends its clients away, instead of having them wait.
async fn refuses(mut endpoint: KeyspaceEndpoint) {
    let until = Instant::now() + DEADLINE;
    loop {
        let why = endpoint.put(put(endpoint.node, 0), DEADLINE).await.expect_err("it is removed");
        if why.message() == "etcdserver: server stopped" {
            return;
        }
        assert!(Instant::now() < until, "{why}");
    }
}

impl Cluster {
    /// Runs a command that changes the cluster, at a node.
    fn change(&self, node: u64, args: &[&str]) -> String {
        let (admin, token) = (self.nodes[node as usize - 1].admin.to_string(), self.path("token"));
        let token = token.display().to_string();
        let whole = [args, &["--admin", &admin, "--token-file", &token]].concat();
        let until = Instant::now() + DEADLINE;
        loop {
            let answer = output(&whole);
            let told = String::from_utf8_lossy(&answer.stderr).into_owned();
            if answer.status.success() {
                return told;
            }
            assert!(Instant::now() < until, "{args:?}: {told}");
        }
    }

    /// Asks any node for a keyspace, over HTTP, and does not wait until it is settled.
    async fn create(&self, keyspace: &ClusterChange) {
        let (admin, body) = (self.nodes[1].admin.to_string(), serde_json::to_string(keyspace));
        let body = body.expect("it has a form");
        let (method, path, token) = ("POST", "/cluster/changes", TOKEN);
        let request = Authorized { method, path, token, body: &body };
        admin_client::send(&admin, request).await.expect("a new name");
    }

    fn add(&mut self, node: u64, member: u64) {
        let address = self.layout.nodes[node as usize - 1].quic.to_string();
        self.change(member, &["cluster", "add", &node.to_string(), &address]);
    }

    /// Starts nodes 1 to 3, and waits until each of them votes in the registry.
    async fn start_three(&mut self) {
        let all = [1, 2, 3];
        all.iter().for_each(|node| self.start(*node, &all));
        let until = Instant::now() + CHANGED_MAX;
        for node in all {
            let votes = |report: NodeReport| {
                let mut groups = report.groups.into_iter();
                groups.any(|group| group.group == REGISTRY_GROUP.get() && group.voters == all.len())
            };
            while !self.report(node).await.is_some_and(votes) {
                assert!(Instant::now() < until, "node {node} has no registry");
                tokio::time::sleep(POLL).await;
            }
        }
    }

    /// Waits until a keyspace is settled on `nodes`, as `node` says.
    async fn settled(&self, node: u64, name: &str, nodes: &[u64]) {
        settled(&self.nodes[node as usize - 1].admin.to_string(), name, nodes).await;
    }
}

/// Waits until a keyspace is settled on `nodes`, as the node with this admin address says.
pub async fn settled(admin: &str, name: &str, nodes: &[u64]) {
    let until = Instant::now() + CHANGED_MAX;
    loop {
        let answer = admin_client::get(admin, "/cluster").await;
        let report = answer.ok().and_then(|body| serde_json::from_slice(&body).ok());
        let report: ClusterReport = report.unwrap_or_default();
        let keyspace = report.keyspaces.iter().find(|keyspace| keyspace.name == name);
        if keyspace.is_some_and(|keyspace| keyspace.is_settled && keyspace.nodes == nodes) {
            return;
        }
        assert!(Instant::now() < until, "not on {nodes:?}: {report:?}");
        tokio::time::sleep(POLL).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_grows_to_five_and_back_to_one_under_writes() {
    let mut cluster = Cluster::new();
    cluster.start(1, &[1]);
    let writer = Writer::start([1, 2, 3, 4, 5].map(|node| cluster.endpoint(node)).to_vec());
    for (new, all) in [([2, 3], &[1, 2, 3][..]), ([4, 5], &[1, 2, 3, 4, 5])] {
        for node in new {
            cluster.add(node, 1);
            match node {
                2 | 3 => cluster.start(node, &[1, node]),
                _ => cluster.start_joining(
                    polyraft(&[]),
                    node,
                    &cluster.layout.nodes[0].quic.to_string(),
                ),
            }
        }
        cluster.settled(new[0], "default", all).await;
    }
    for (old, all) in [([5, 4], &[1, 2, 3][..]), ([3, 2], &[1])] {
        for node in old {
            cluster.change(1, &["cluster", "remove", &node.to_string()]);
        }
        cluster.settled(1, "default", all).await;
    }
    let written = writer.end().await;
    for node in 2..=5 {
        refuses(cluster.endpoint(node)).await;
        cluster.kill(node);
    }
    has_all(cluster.endpoint(1), written).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_an_empty_disk_returns_and_one_with_an_old_disk_does_not() {
    let all = [1, 2, 3];
    let mut cluster = Cluster::new();
    all.iter().for_each(|node| cluster.start(*node, &all));
    cluster.settled(3, "default", &all).await;
    let (data, old) = (cluster.path("data-3"), cluster.path("old-3"));
    cluster.kill(3);
    let writer = Writer::start([1, 2].map(|node| cluster.endpoint(node)).to_vec());
    std::fs::rename(&data, &old).expect("it is there");
    let began = Instant::now();
    cluster.start(3, &all);
    has_all(cluster.endpoint(3), writer.written()).await;
    println!("back after {:?}", began.elapsed());
    let written = writer.end().await;
    cluster.settled(1, "default", &all).await;

    cluster.kill(3);
    std::fs::rename(&data, cluster.path("new-3")).expect("it is there");
    std::fs::rename(&old, &data).expect("it is there");
    cluster.start(3, &all);
    let mut endpoint = cluster.endpoint(3);
    let until = Instant::now() + REFUSED_FOR;
    while Instant::now() < until {
        let range = RangeRequest { key: key(written.by, 0).into(), ..RangeRequest::default() };
        assert!(endpoint.range(range, READ_TIMEOUT).await.is_err(), "peers take the old data");
        tokio::time::sleep(POLL).await;
    }
    cluster.kill(3);
    std::fs::remove_dir_all(&data).expect("it is there");
    cluster.start(3, &all);
    has_all(cluster.endpoint(3), written).await;
}

/// Goal: a machine may move. Method: a node gets another address, which only the registry tells the others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_moves_is_found_at_its_new_address() {
    let mut cluster = Cluster::new();
    cluster.start_three().await;
    cluster.kill(3);
    let writer = Writer::start([1, 2].map(|node| cluster.endpoint(node)).to_vec());
    cluster.layout.nodes[2].quic = free_address();
    cluster.add(3, 1);
    cluster.start(3, &[3]);
    has_all(cluster.endpoint(3), writer.written()).await;
    has_all(cluster.endpoint(3), writer.end().await).await;
}

/// Goal: one name is enough for a new node, though the first of its addresses is dead. Method: a file of hosts of its own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn as_root_a_name_with_several_members_leads_to_those_that_live() {
    let mut cluster = Cluster::new();
    let port = cluster.layout.nodes[0].quic.port();
    cluster.layout.nodes[1].quic = SocketAddr::from(([127, 0, 0, 2], port));
    cluster.start_three().await;
    cluster.add(4, 1);
    cluster.kill(1);
    let hosts = cluster.path("hosts");
    std::fs::write(&hosts, "127.0.0.1 members\n127.0.0.2 members\n").expect("there is room");
    let mut command = Command::new("unshare");
    let mount = "mount --bind \"$0\" /etc/hosts && exec \"$@\"";
    command.args(["--mount", "--propagation", "private", "sh", "-c", mount]).arg(hosts);
    command.arg(polyraft(&[]).get_program());
    cluster.start_joining(command, 4, &format!("members:{port}"));
    let writer = Writer::start([2, 3].map(|node| cluster.endpoint(node)).to_vec());
    has_all(cluster.endpoint(4), writer.written()).await;
    has_all(cluster.endpoint(4), writer.end().await).await;
}

/// A node asks the registry when it starts, and has no link to another node then.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keyspace_that_is_added_to_the_files_appears() {
    let all = [1, 2, 3];
    let mut cluster = Cluster::new();
    all.iter().for_each(|node| cluster.start(*node, &all));
    cluster.settled(1, "default", &all).await;
    for node in all {
        cluster.kill(node);
        cluster.start_with_keyspace(node, &all, (1_000 + node, &format!("added-{node}")));
        cluster.settled(node, &format!("added-{node}"), &all).await;
    }
}

fn many(number: usize) -> String {
    format!("many-{number}")
}

/// Writes to a new keyspace, which a node knows only after its next poll of the registry. Returns the number of tries.
async fn first_write(cluster: &Cluster, keyspace: &str, node: u64) -> usize {
    let (mut endpoint, until) = (cluster.endpoint_of(keyspace, node), Instant::now() + CHANGED_MAX);
    let mut tries = 1;
    while let Err(status) = endpoint.put(put(node, 0), DEADLINE).await {
        assert!(Instant::now() < until, "{keyspace} at node {node}: {status}");
        tries += 1;
    }
    tries
}

/// Creates keyspaces on three nodes each, and has every node write to every one, and read it. Returns how many writes
/// needed more than two tries.
async fn serve_many(cluster: &Cluster, nodes: [u64; 5], count: usize) -> usize {
    for number in 0..count {
        let nodes = (0..3).map(|next| nodes[(number + next) % nodes.len()]).collect();
        cluster.create(&ClusterChange::CreateKeyspace { name: many(number), nodes }).await;
    }
    let mut late = 0;
    for (number, node) in (0..count).flat_map(|number| nodes.map(|node| (number, node))) {
        late += usize::from(first_write(cluster, &many(number), node).await > 2);
        has_all(cluster.endpoint_of(&many(number), node), Written { by: node, count: 1, late: 0 })
            .await;
    }
    late
}

/// Node 5 leaves a cluster with `count` keyspaces, while some of them are written to.
async fn leave_with_all(cluster: &Cluster, count: usize) {
    let (began, through) = (Instant::now(), [1, 2, 3, 4]);
    let endpoints = |number| through.map(|node| cluster.endpoint_of(&many(number), node)).to_vec();
    let writers: Vec<_> = (0..5).map(|number| Writer::start(endpoints(number))).collect();
    let progress = cluster.change(1, &["cluster", "remove", "5"]);
    println!("node 5 has left after {:?}, and it was told:\n{progress}", began.elapsed());
    assert!(progress.contains("replicas left"), "{progress}");
    for (number, writer) in writers.into_iter().enumerate() {
        let written = writer.end().await;
        assert_eq!(written.late, 0, "a write failed twice while node 5 left");
        has_all(cluster.endpoint_of(&many(number), 4), written).await;
    }
    for number in 0..count {
        let endpoint = cluster.endpoint_of(&many(number), through[number % through.len()]);
        has_all(endpoint, Written { by: 5, count: 1, late: 0 }).await;
    }
}

/// `CHURN=300` takes more keyspaces than CI.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_serves_a_keyspace_wherever_its_replicas_are() {
    let all = [1, 2, 3, 4, 5];
    let mut cluster = Cluster::new();
    all.iter().for_each(|node| cluster.start(*node, &all));
    cluster.settled(1, "default", &all).await;
    let count = std::env::var("CHURN").map_or(10, |count| count.parse().expect("a number"));
    let (began, late) = (Instant::now(), serve_many(&cluster, all, count).await);
    println!("{count} keyspaces in {:?}, {late} late writes", began.elapsed());
    cluster.change(4, &["keyspace", "create", "far", "--nodes", "1,2,3"]);
    cluster.settled(5, "far", &[1, 2, 3]).await;
    cluster.change(4, &["keyspace", "create", "far", "near", "nearer", "--nodes", "1,2,3"]);
    cluster.settled(5, "nearer", &[1, 2, 3]).await;
    for node in all {
        first_write(&cluster, "far", node).await;
    }
    let writers = all.map(|node| Writer::start(vec![cluster.endpoint_of("far", node)]));
    for (place, nodes) in [("3,4,5", &[3, 4, 5][..]), ("1,2", &[1, 2]), ("5", &[5])] {
        cluster.change(2, &["keyspace", "move", "far", "--nodes", place]);
        cluster.settled(2, "far", nodes).await;
    }
    for writer in writers {
        let written = writer.end().await;
        assert!(written.count > 0, "nothing was written through node {}", written.by);
        assert_eq!(written.late, 0, "a write failed twice while the keyspace moved");
        for node in all {
            has_all(cluster.endpoint_of("far", node), written).await;
        }
    }
    cluster.change(3, &["keyspace", "remove", "nearer"]);
    let admin = cluster.nodes[1].admin.to_string();
    let listed = output(&["keyspace", "list", "--admin", &admin]);
    let listed = String::from_utf8_lossy(&listed.stdout).into_owned();
    assert!(listed.contains("near ") && !listed.contains("nearer"), "{listed}");
    // A node with the only replica of a keyspace cannot be drained.
    cluster.change(3, &["keyspace", "move", "far", "--nodes", "4,5"]);
    cluster.change(3, &["cluster", "drain", "5"]);
    let status = output(&["cluster", "status", "--admin", &admin]);
    let status = String::from_utf8_lossy(&status.stdout).into_owned();
    assert!(status.lines().any(|line| line.contains("draining")), "{status}");
    leave_with_all(&cluster, count).await;
}

/// Goal: nodes of release 0.1.0 are upgraded one after the other, under writes, and the cluster then grows. Method: the
/// environment's `OLD_F8DA836` names the binary; `.ci/run upgrades` sets it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the binary of release 0.1.0"]
async fn a_cluster_is_upgraded_node_by_node_and_then_grows() {
    let old = std::env::var_os("OLD_F8DA836").expect("the binary of release 0.1.0");
    let all = [1, 2, 3];
    let mut cluster = Cluster::new();
    all.iter().for_each(|node| cluster.start_as(Command::new(&old), *node, &all));
    let writer = Writer::start(all.map(|node| cluster.endpoint(node)).to_vec());
    for node in all {
        has_all(cluster.endpoint(node), writer.written()).await;
        cluster.stop(node);
        cluster.start(node, &all);
    }
    cluster.settled(1, "default", &all).await;
    cluster.add(4, 1);
    cluster.start(4, &[1, 4]);
    cluster.settled(1, "default", &[1, 2, 3, 4]).await;
    let written = writer.end().await;
    has_all(cluster.endpoint(4), written).await;
}
