//! Runs one fixed load for `check.py`, which counts what happens between two calls of [`mark`].
//!
//! ```text
//! costs                  the names of the loads
//! costs simulated LOAD   three nodes on one thread, in memory and virtual time
//! costs real LOAD        one node on a disk, with one caller, so that no batch depends on timing
//! ```
//!
//! Promise: a simulated run does the same work each time, however slow or busy the machine is.

mod load;

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use mimalloc::MiMalloc;
use polyraft::chaos::ActorKind;
use polyraft::testing::harness::memory_node::{MemoryCluster, MemoryOptions, Threads, simulate};
use polyraft::{LocalCluster, TopicSpec};
use stats_alloc::StatsAlloc;

use crate::load::{LOADS, Load};

#[global_allocator]
static ALLOCATOR: StatsAlloc<MiMalloc> = StatsAlloc::new(MiMalloc);
static FRAMES: AtomicUsize = AtomicUsize::new(0);

/// Of a frame, and of a commit of the log.
const DELAY: Duration = Duration::from_millis(1);
/// For the start, and again for the elections of a new topic.
const SETTLING: Duration = Duration::from_secs(20);
const REAL_CALLS: usize = 2_048;

fn main() -> ExitCode {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let load = arguments.get(1).and_then(|name| LOADS.into_iter().find(|it| it.name == name));
    match (arguments.first().map(String::as_str), load) {
        (None, _) => LOADS.iter().for_each(|load| println!("{}", load.name)),
        (Some("simulated"), Some(load)) => simulate(simulated(load)),
        (Some("real"), Some(load)) => real(Load { callers: 1, calls: REAL_CALLS, ..load }),
        _ => {
            eprintln!(
                "{arguments:?}: give simulated or real, and one of the loads that `costs` lists"
            );
            return ExitCode::from(2);
        }
    }
    ExitCode::SUCCESS
}

/// Prints the counters so far. callgrind knows this function by its name, and strace sees its output.
#[inline(never)]
fn mark(operations: usize) {
    let memory = ALLOCATOR.stats();
    let allocations = memory.allocations + memory.reallocations;
    let frames = FRAMES.load(Relaxed);
    println!(r#"{{"operations": {operations}, "allocations": {allocations}, "frames": {frames}}}"#);
}

async fn simulated(load: Load) {
    let mut options = MemoryOptions::new(Threads::One, 1);
    options.settings.batch = Default::default();
    options.weather.delay = DELAY;
    options.machine = Arc::new(move |_, _| Box::new(load.operation));
    options.observe = Arc::new(|_, _, _, _| _ = FRAMES.fetch_add(1, Relaxed));
    let cluster = MemoryCluster::start(3, options);
    for node in &cluster.nodes {
        node.gate.set_takes(ActorKind::LogWriter, DELAY);
        node.started().await.ready(SETTLING).await.expect("nothing fails");
    }
    let spec = TopicSpec::new("load", "costs").partitions(load.groups);
    let topic = cluster.node(1).api.ensure_topic(spec).await.expect("all nodes run");
    tokio::time::sleep(SETTLING).await;
    let mut leaders = Vec::new();
    for partition in topic.partitions().expect("it is new") {
        let leader = cluster.leader(partition.id(), SETTLING).await;
        leaders.push(cluster.node(leader).group(partition.id()));
    }
    Load { calls: load.calls / 4, ..load }.run(&leaders).await;
    mark(0);
    load.run(&leaders).await;
    mark(load.operations());
    cluster.stop().await;
}

#[tokio::main(flavor = "current_thread")]
async fn real(load: Load) {
    let cluster = LocalCluster::start(1, move || load.operation).await.expect("there is a disk");
    let groups = [cluster.node(1).ensure_group("load").await.expect("the node runs")];
    load.run(&groups).await;
    mark(0);
    load.run(&groups).await;
    mark(load.operations());
    cluster.stop().await;
}
