//! What one entry costs three nodes, counted: messages, turns, thread wake-ups, allocations and system calls (BP-19).
//!
//! ```text
//! budget [GROUPS [IN_FLIGHT]]      256 and 1,024 by default
//! ```
//!
//! Three real nodes in this process, commands of 128 B, a state machine that does nothing. Callers are counted too.
//! System calls need `perf` and the right to trace them. The program fails if allocations exceed their budget.

use std::collections::BTreeMap;
use std::fs;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mimalloc::MiMalloc;
use polyraft::{ApplyContext, ApplyError, GroupHandle, Response, State, StateMachine};
use polyraft_actors::runtime::tally;
use polyraft_tests::harness::cluster::{Cluster, Shape};
use stats_alloc::StatsAlloc;
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio::time::sleep;

#[global_allocator]
static ALLOCATOR: StatsAlloc<MiMalloc> = StatsAlloc::new(MiMalloc);

const WARM_UP: Duration = Duration::from_secs(2);
const COUNTED: Duration = Duration::from_secs(3);
/// The budget of allocations: for an entry on three nodes, and for each of its commands.
const ALLOCATIONS_MAX: (f64, f64) = (130.0, 3.0);

struct Sink;

impl StateMachine for Sink {
    fn apply(
        &mut self,
        _: &mut dyn State,
        _: &ApplyContext,
        _: &[u8],
    ) -> Result<Response, ApplyError> {
        Ok(Response::Accepted(Bytes::new()))
    }

    fn query(&self, _: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        Ok(Bytes::new())
    }
}

#[tokio::main(worker_threads = 1)]
async fn main() -> ExitCode {
    let number = |at, default| std::env::args().nth(at).map_or(Ok(default), |text| text.parse());
    let (Ok(groups @ 1..), Ok(in_flight @ 1..)) = (number(1, 256_u64), number(2, 1_024)) else {
        eprintln!("usage: budget [GROUPS [IN_FLIGHT]], whole numbers from 1");
        return ExitCode::FAILURE;
    };
    let mut cluster =
        Cluster::prepare(Shape::new(3, groups), Arc::new(|_, _| Box::new(Sink))).await;
    cluster.start_all().await;
    let (mut leaders, mut callers) = (Vec::new(), JoinSet::new());
    for group in 1..=groups {
        leaders.push(cluster.leading(group).await);
    }
    for (_, group) in (0..in_flight).zip(leaders.iter().cloned().cycle()) {
        callers.spawn(async move { while group.propose(&[0x5a; 128][..]).await.is_ok() {} });
    }
    sleep(WARM_UP).await;
    println!("{groups} groups, {in_flight} calls in flight; for each entry, on three nodes:");
    let is_within = count(&cluster, &leaders).await;
    assert!(callers.try_join_next().is_none(), "a proposal failed");
    callers.shutdown().await;
    cluster.stop_all().await;
    if is_within { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Prints the counts; returns whether allocations are within their budget.
async fn count(cluster: &Cluster, leaders: &[GroupHandle]) -> bool {
    let before = totals(cluster, leaders).await;
    tally::begin();
    let (system_calls, ()) = tokio::join!(system_calls(), sleep(COUNTED));
    let (tally, after) = (tally::end(), totals(cluster, leaders).await);
    let entries = (after["entries"] - before["entries"]) as f64;
    let each = |name: &str| after[name].saturating_sub(before[name]) as f64 / entries;
    for name in after.keys().filter(|name| **name != "entries") {
        println!("{:>9.2} {name}", each(name));
    }
    match system_calls {
        Some(calls) => println!("{:>9.2} system calls", calls / entries),
        None => println!("        ? system calls: `perf stat` cannot count them here"),
    }
    for (name, counts) in [("messages", tally.messages), ("turns", tally.turns)] {
        println!("{:>9.2} {name}", counts.values().sum::<u64>() as f64 / entries);
        for (path, count) in counts.iter().filter(|(_, count)| **count as f64 >= entries / 20.0) {
            println!(
                "{:>16.2} {}",
                *count as f64 / entries,
                path.rsplit("::").next().unwrap_or(path)
            );
        }
    }
    let budget = ALLOCATIONS_MAX.0 + ALLOCATIONS_MAX.1 * each("commands");
    println!("{budget:>9.2} allocations are allowed");
    each("allocations") <= budget
}

/// Counters that only grow.
async fn totals(cluster: &Cluster, leaders: &[GroupHandle]) -> BTreeMap<&'static str, u64> {
    let ask = |group: GroupHandle| async move { group.batcher_stats().await.expect("it runs") };
    let batchers = JoinSet::from_iter(leaders.iter().cloned().map(ask)).join_all().await;
    let nodes = [1, 2, 3].map(|node| cluster.node(node).status());
    let (links, memory) = (nodes.iter().flat_map(|node| &node.peers), ALLOCATOR.stats());
    BTreeMap::from([
        ("entries", batchers.iter().flat_map(|stats| stats.cut_batches).sum()),
        ("commands", batchers.iter().map(|stats| stats.cut_commands).sum()),
        ("commits of logs", nodes.iter().map(|node| node.log_writer.commits).sum()),
        ("frames", links.map(|link| link.traffic.frames_out).sum()),
        ("allocations", (memory.allocations + memory.reallocations) as u64),
        ("allocated bytes", memory.bytes_allocated as u64),
        ("thread wake-ups", wake_ups()),
    ])
}

/// How often threads of this process have gone to sleep.
fn wake_ups() -> u64 {
    let of_thread = |thread: fs::DirEntry| {
        let status = fs::read_to_string(thread.path().join("status")).ok()?;
        let count =
            status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
        count.trim().parse::<u64>().ok()
    };
    fs::read_dir("/proc/self/task").expect("Linux").flatten().filter_map(of_thread).sum()
}

/// Those of this process during [`COUNTED`].
async fn system_calls() -> Option<f64> {
    let (process, ms) = (std::process::id(), COUNTED.as_millis());
    let arguments = format!("stat -x, -e raw_syscalls:sys_enter -p {process} --timeout {ms}");
    let output = Command::new("perf").args(arguments.split(' ')).output().await.ok()?;
    String::from_utf8_lossy(&output.stderr).split(',').next()?.trim().parse().ok()
}
