//! What three nodes spend, counted: for an entry, messages, turns, wake-ups, allocations and system calls (BP-19); for a byte of
//! payload, copies, checksums, fresh memory and writes.
//!
//! ```text
//! budget [GROUPS [IN_FLIGHT [BYTES [files]]]]      256, 1,024 and 128 by default
//! ```
//!
//! Three real nodes in this process. Their state machine does nothing, or appends each command to a state file. Callers are counted
//! too. System calls need `perf` and the right to trace them. Page cache and writes are the whole machine's, which must be quiet.
//! The program fails if the allocations of small commands exceed their budget. The counts of large commands have no verdict.

#[path = "budget/copies.rs"]
mod copies;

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

/// For small commands and for large ones, whose logs take a while to be cut for the first time.
const WARM_UP: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(12)];
const COUNTED: [Duration; 2] = [Duration::from_secs(3), Duration::from_secs(10)];
/// From this size on a command is large.
const LARGE_BYTES: usize = polyraft::limits::SHARED_BYTES_MIN;
/// The budget of allocations: for an entry on three nodes, and for each of its commands.
const ALLOCATIONS_MAX: (f64, f64) = (130.0, 3.0);

struct Sink {
    has_files: bool,
}

impl StateMachine for Sink {
    fn apply(
        &mut self,
        state: &mut dyn State,
        at: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        if self.has_files {
            state.append_to_file(at.index.get() >> 10, &[command])?;
        }
        Ok(Response::Accepted(Bytes::new()))
    }

    fn query(&self, _: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        Ok(Bytes::new())
    }
}

#[tokio::main(worker_threads = 1)]
async fn main() -> ExitCode {
    let number = |at, default| std::env::args().nth(at).map_or(Ok(default), |text| text.parse());
    let machine = std::env::args().nth(4);
    let (Ok(groups @ 1..), Ok(in_flight @ 1..), Ok(bytes @ 1..), None | Some("files")) =
        (number(1, 256_u64), number(2, 1_024), number(3, 128), machine.as_deref())
    else {
        eprintln!("usage: budget [GROUPS [IN_FLIGHT [BYTES [files]]]], whole numbers from 1");
        return ExitCode::FAILURE;
    };
    let (has_files, command) =
        (machine.is_some(), Bytes::from(vec![copies::PAYLOAD; bytes as usize]));
    let mut cluster =
        Cluster::prepare(Shape::new(3, groups), Arc::new(move |_, _| Box::new(Sink { has_files })))
            .await;
    cluster.start_all().await;
    let (mut leaders, mut callers) = (Vec::new(), JoinSet::new());
    for group in 1..=groups {
        leaders.push(cluster.leading(group).await);
    }
    for (_, group) in (0..in_flight).zip(leaders.iter().cloned().cycle()) {
        let command = command.clone();
        callers.spawn(async move { while group.propose(command.clone()).await.is_ok() {} });
    }
    sleep(WARM_UP[usize::from(command.len() >= LARGE_BYTES)]).await;
    println!(
        "{groups} groups, {in_flight} calls of {bytes} B in flight; for each entry, on three nodes:"
    );
    let is_within = count(&cluster, &leaders, command.len()).await;
    assert!(callers.try_join_next().is_none(), "a proposal failed");
    callers.shutdown().await;
    cluster.stop_all().await;
    if is_within { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Prints the counts; returns whether they are within their budget.
async fn count(cluster: &Cluster, leaders: &[GroupHandle], bytes: usize) -> bool {
    let counted = COUNTED[usize::from(bytes >= LARGE_BYTES)];
    let (before, bytes_before) = (totals(cluster, leaders).await, byte_totals(cluster));
    tally::begin();
    let (system_calls, ()) = tokio::join!(system_calls(counted), sleep(counted));
    let (tally, after) = (tally::end(), totals(cluster, leaders).await);
    let bytes_after = byte_totals(cluster);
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
    if bytes < LARGE_BYTES {
        let budget = ALLOCATIONS_MAX.0 + ALLOCATIONS_MAX.1 * each("commands");
        println!("{budget:>9.2} allocations are allowed");
        return each("allocations") <= budget;
    }
    println!("for each byte of payload, on one node:");
    let payload = 3.0 * entries * each("commands") * bytes as f64;
    for ((_, before), (name, after)) in bytes_before.into_iter().zip(bytes_after) {
        println!("{:>9.2} {name}", (after - before) as f64 / payload);
    }
    true
}

/// Counters of bytes.
fn byte_totals(cluster: &Cluster) -> [(&'static str, i64); 7] {
    let number = |file: &str, name: &str| {
        let text = fs::read_to_string(file).expect("Linux");
        text.lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
            .unwrap_or(0)
    };
    let links = Vec::from_iter([1, 2, 3].into_iter().flat_map(|node| cluster.node(node).links()));
    // quinn copies what it sends into a packet, and each packet that it receives, still encrypted, out of its socket's buffer.
    let sent: i64 = links.iter().map(|link| link.traffic.bytes_out as i64).sum();
    let received: i64 = links.iter().map(|link| link.traffic.bytes_in as i64).sum();
    let (payloads, others) = copies::copied_bytes();
    let stat = fs::read_to_string("/proc/self/stat").expect("Linux");
    let faults =
        stat.rsplit_once(')').and_then(|(_, rest)| rest.split(' ').nth(8)?.parse::<i64>().ok());
    [
        ("copied in user space, without QUIC's packets", payloads - sent),
        ("copied into and out of QUIC's packets", sent + received),
        ("of other data moved, such as lists that grow", others - received),
        ("checksummed", polyraft_core::crc::summed_bytes() as i64),
        ("freshly mapped, at 4 KiB a page fault", faults.unwrap_or(0) << 12),
        ("added to the page cache", number("/proc/vmstat", "nr_file_pages") << 12),
        ("written to disks", number("/proc/vmstat", "pgpgout") << 10),
    ]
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

/// Those of this process during `counted`.
async fn system_calls(counted: Duration) -> Option<f64> {
    let (process, ms) = (std::process::id(), counted.as_millis());
    let arguments = format!("stat -x, -e raw_syscalls:sys_enter -p {process} --timeout {ms}");
    let output = Command::new("perf").args(arguments.split(' ')).output().await.ok()?;
    String::from_utf8_lossy(&output.stderr).split(',').next()?.trim().parse().ok()
}
