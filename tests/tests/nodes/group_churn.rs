//! Goal: groups that come and go leave nothing behind.
//! Method: three nodes in a process of its own; groups are added, written to and removed through the registry, again
//! and again. Threads, files, memory, stored bytes and metrics are counted in between, and rows at the end.
//! `CHURN=1000` takes more than CI's few.

use std::ops::Bound;
use std::path::Path;
use std::time::Duration;

use metrics_exporter_prometheus::PrometheusHandle;
use polyraft::{GroupId, LimitsConfig, Node, NodeId, StorageConfig};
use polyraft_core::cluster::registry::REGISTRY_GROUP;
use polyraft_server::recorder::install_metrics;
use polyraft_storage::state::state_store::{APPLIED, STATE, STATE_2};
use polyraft_storage::table::{TableRead, TableStore};
use polyraft_storage::{Storage, StorageOptions};
use polyraft_tests::harness::cluster::{Cluster, Shape, insist, wait_until};
use polyraft_tests::harness::machines::add;
use polyraft_tests::perf::probe::anonymous_bytes;

const ROUNDS: usize = 3;
const DEADLINE: Duration = Duration::from_secs(120);
/// The group that every node has.
const FIRST: GroupId = GroupId::new(1);
/// What three nodes may store more: their journals end anywhere between two collections.
const STORED_MIB_MAX: u64 = 16;
/// What allocators may keep more.
const MEMORY_MIB_MAX: u64 = 16;
/// Three nodes start so many threads for state machines, as they are needed.
const APPLY_THREADS: usize = 3 * 16;

fn count(what: &str) -> usize {
    std::fs::read_dir(format!("/proc/self/{what}")).expect("a Linux process").count()
}

/// What groups could leave behind.
#[derive(Debug)]
struct Traces {
    threads: usize,
    files: usize,
    stored_mib: u64,
    memory_mib: u64,
    series: usize,
}

impl Traces {
    fn of(nodes: &[Node], metrics: &PrometheusHandle) -> Self {
        let stored: u64 = nodes.iter().map(|node| node.status().storage_bytes).sum();
        Self {
            threads: count("task"),
            files: count("fd"),
            stored_mib: stored >> 20,
            memory_mib: anonymous_bytes() >> 20,
            series: metrics.render().lines().filter(|line| !line.starts_with('#')).count(),
        }
    }
}

/// Rows in a stopped node's state that belong to no group which it still has. The log forgets a removed group together
/// with its last record.
fn rows_left(dir: &Path, node: u64) -> usize {
    let storage = Storage::open(dir, &StorageOptions::default(), "test", NodeId::new(node));
    let state = storage.expect("the node has let go of it").state;
    let table = state.table().read().expect("a reader is free");
    let (mut rows, all) = (0, Bound::Unbounded);
    let mut visit = |key: &[u8], _: &[u8]| {
        let is_known =
            [FIRST, REGISTRY_GROUP].iter().any(|g| key.starts_with(&g.get().to_be_bytes()));
        rows += usize::from(!is_known);
        true
    };
    for id in [STATE, STATE_2, APPLIED] {
        table.scan(id, all, all, false, &mut visit).expect("a healthy disk");
    }
    rows
}

async fn round(nodes: &[Node], groups: usize) {
    let name = |number| format!("group-{number}");
    let added = nodes[1].add_groups((0..groups).map(|number| (name(number), Vec::new()))).await;
    let added: Vec<GroupId> = added.into_iter().map(|added| added.expect("a new name")).collect();
    let are_there = |count| nodes.iter().all(|node| node.groups().len() == count);
    wait_until(DEADLINE, "replicas on every node", || are_there(groups + 1)).await;
    for number in 0..groups {
        let group = nodes[number % nodes.len()].group(&name(number)).expect("it is there");
        assert_eq!(group.id(), added[number], "ids come in the order of the names");
        insist(&group, add("used")).await;
    }
    let places = added.iter().map(|group| (*group, [1, 2].map(NodeId::new).to_vec()));
    let moved = nodes[0].move_groups(places).await;
    assert!(moved.iter().all(Result::is_ok), "{moved:?}");
    let is_moved = || nodes[2].groups().len() == 1;
    wait_until(DEADLINE, "replicas on two nodes alone", is_moved).await;
    let removed = nodes[2].remove_groups(added).await;
    assert!(removed.iter().all(Result::is_ok), "{removed:?}");
    wait_until(DEADLINE, "an end of all replicas", || are_there(1)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_come_and_go_without_a_trace() {
    if crate::own_process::passed_in_child() {
        return;
    }
    let metrics = install_metrics().expect("one recorder per process");
    let groups = std::env::var("CHURN").map_or(30, |groups| groups.parse().expect("a number"));
    // A journal that forgets removed groups within each round.
    let limits = LimitsConfig { catch_up_bytes: 64 << 10, ..LimitsConfig::default() };
    let storage = StorageConfig { journal_bytes_max: 256 << 10, ..StorageConfig::default() };
    let mut cluster = Cluster::start(Shape::new(3, 1).limits(limits).storage(storage)).await;
    cluster.wait_for_leaders().await;
    let nodes: Vec<Node> = (1..=3).map(|node| cluster.node(node).clone()).collect();
    // Registry, runtimes and allocators keep what they needed once.
    round(&nodes, groups).await;
    let traces = || Traces::of(&nodes, &metrics);
    let before = traces();
    println!("{before:?}");
    for _ in 0..ROUNDS {
        let began = std::time::Instant::now();
        round(&nodes, groups).await;
        println!("{:?} after {:?}", traces(), began.elapsed());
    }
    let is_as_before = || {
        let now = traces();
        now.threads <= before.threads + APPLY_THREADS
            && now.files <= before.files
            && now.stored_mib <= before.stored_mib + STORED_MIB_MAX
            && now.memory_mib <= before.memory_mib + MEMORY_MIB_MAX
            && now.series <= before.series
    };
    wait_until(DEADLINE, "everything as before", is_as_before).await;
    drop(nodes);
    cluster.stop_all().await;
    for node in 1..=3 {
        assert_eq!(rows_left(&cluster.data_dir(node), node), 0, "on node {node}");
    }
}
