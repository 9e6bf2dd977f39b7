//! SN-1, SN-3, SN-4: snapshots of a group's state are made beside everything else that a cluster does.
//!
//! ```text
//! open load ─→ the transferred group, and four others    quiet first, then until the snapshot is installed
//! ```

use std::io::Write;
use std::time::{Duration, Instant};

use bytes::Bytes;
use polyraft::{
    ApplyContext, ApplyError, BatchingConfig, GroupHandle, GroupSpec, NodeId, Response, Role,
    State, StateMachine, StorageConfig,
};

use super::Plan;
use super::heartbeats::{report_count, report_intervals};
use super::load::{OpenLoad, Tally};
use super::meters::{APPLYING, HEARTBEAT_INTERVAL, Meters};
use super::report::{Micros, Report, longest, mib};
use crate::harness::cluster::{Cluster, DEADLINE, Shape, log_entries, wait_until, write};

/// Groups beside the transferred one.
const OTHERS: u64 = 4;
/// The transferred group.
const LARGE: &str = "large";
/// Values that its state holds; further ones take the places of the first.
const BLOCKS: u64 = 1 << 17;
/// SN-3: bytes of a value, for a state of 4 GiB.
const BLOCK_BYTES: usize = 32 << 10;
/// SN-3: longest that a committed entry may wait for the applier, and be applied.
const APPLY_MAX: Duration = Duration::from_millis(50);
/// SN-1: writes while a follower is away.
const WRITES: u64 = 1_000_000;
/// SN-1: what the logs of a node may take for members that are away: a quarter of their map.
const LOG_MAP_BYTES: u64 = 256 << 20;
/// SN-4: values of the state, 256 MiB.
const DISTURBED_BLOCKS: u64 = 1 << 13;
/// SN-4: snapshots that meet each trouble.
const DISTURBED: usize = 20;
/// Longest that a snapshot may take.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(600);

const TO_OTHERS: OpenLoad = OpenLoad { rate: 400, batch: 1, record_bytes: 128 };
const TO_LARGE: OpenLoad = OpenLoad { rate: 200, batch: 1, record_bytes: 4 << 10 };

/// Stores each command as a value; once there are [`BLOCKS`], in place of the oldest.
struct Blocks;

const NEXT: &[u8] = b"next";

impl StateMachine for Blocks {
    fn apply(
        &mut self,
        state: &mut dyn State,
        _: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        let next = state.get(NEXT)?.and_then(|next| next.as_ref().try_into().ok());
        let next = next.map_or(0, u64::from_be_bytes);
        let key = [b"#", (next % BLOCKS).to_be_bytes().as_slice()].concat();
        state.put(&key, Bytes::copy_from_slice(command))?;
        state.put(NEXT, Bytes::copy_from_slice(&(next + 1).to_be_bytes()))?;
        Ok(Response::Accepted(Bytes::new()))
    }

    fn query(&self, state: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        Ok(state.get(NEXT)?.unwrap_or_default())
    }
}

/// Three nodes with the small groups, and the large one on `nodes`.
async fn start(shape: Shape, nodes: &[u64]) -> (Cluster, GroupHandle) {
    let machine = |_: NodeId, _: &GroupSpec| Box::new(Blocks) as Box<dyn StateMachine>;
    let mut cluster = Cluster::prepare(shape, std::sync::Arc::new(machine)).await;
    // Nodes keep the meters that they find at their start.
    Meters::get();
    cluster.start_all().await;
    let on = nodes.iter().copied().map(NodeId::new);
    cluster.node(1).add_group(LARGE, on).await.expect("a new name");
    let large = cluster.node(1).group(LARGE).expect("it was added");
    large.propose("first").await.expect("it is served");
    (cluster, large)
}

/// What was seen for a while.
struct Seen {
    large: Tally,
    others: Tally,
    heartbeats: Micros,
    applying: Micros,
    took: Duration,
}

/// Offers load to every group until `is_over` says so of the time since the start.
async fn watch(cluster: &Cluster, large: &GroupHandle, is_over: impl Fn(Duration) -> bool) -> Seen {
    let mut others = Vec::new();
    for group in 1..=OTHERS {
        others.push(cluster.leading(group).await);
    }
    Meters::get().forget();
    let began = Instant::now();
    let (large, others) = tokio::join!(
        TO_LARGE.offer_until(std::slice::from_ref(large), &is_over),
        TO_OTHERS.offer_until(&others, &is_over),
    );
    let heartbeats = Meters::get().take(HEARTBEAT_INTERVAL);
    let (applying, took) = (Meters::get().take(APPLYING), began.elapsed());
    Seen { large, others, heartbeats, applying, took }
}

/// Whether a node's replica of the large group votes and has applied this far.
fn takes_part(cluster: &Cluster, node: u64, applied: u64) -> bool {
    let groups = cluster.node(node).status().groups;
    let replica = groups.into_iter().find(|group| &*group.name == LARGE);
    replica.is_some_and(|replica| {
        replica.applied.get() >= applied && replica.configuration.voters.contains(&replica.replica)
    })
}

fn report_seen(report: &mut Report, quiet: &Seen, transfer: &Seen) {
    for (when, seen) in [("quiet", quiet), ("copying", transfer)] {
        report.histogram(format!("calls to other groups, {when}"), &seen.others.latency);
        report.histogram(format!("calls to the copied group, {when}"), &seen.large.latency);
        report.histogram(format!("committed to applied, {when}"), &seen.applying);
    }
    let unanswered = transfer.others.offered - transfer.others.applied;
    report.check("calls to other groups that failed", unanswered, 0, unanswered == 0);
    report_count(report, &transfer.heartbeats, transfer.took, 1);
    report_intervals(report, &transfer.heartbeats);
}

/// SN-3: a group of 4 GiB gets a new replica under writes.
pub async fn sn_3(plan: Plan) -> Report {
    let (mut cluster, large) = start(Shape::new(3, OTHERS), &[1, 2]).await;
    write(&large, 32, BLOCKS, BLOCK_BYTES).await;
    let quiet = watch(&cluster, &large, |elapsed| elapsed >= plan.time).await;
    let sender = large.status().leader.expect("it leads").get();
    let bytes = || cluster.node(sender).status().storage_bytes;
    let (before, began) = (bytes(), Instant::now());
    let everywhere = [1, 2, 3].map(NodeId::new);
    cluster.node(1).move_group(large.id(), everywhere).await.expect("it is there");
    let reached = large.status().commit.get();
    let is_over =
        |elapsed: Duration| takes_part(&cluster, 3, reached) || elapsed >= TRANSFER_TIMEOUT;
    let transfer = watch(&cluster, &large, is_over).await;
    let took = began.elapsed();
    let state = BLOCKS * BLOCK_BYTES as u64;
    let mut report = Report::new(format!(
        "3 nodes; a group of {} on two of them gets a replica on the third; 200 writes/s of 4 KiB to it, \
         400 of 128 bytes to {OTHERS} others",
        mib(state)
    ));
    report_seen(&mut report, &quiet, &transfer);
    report.check("the new replica votes", took.as_secs(), "yes", takes_part(&cluster, 3, reached));
    let rate = |bytes: u64, took: Duration| {
        format!("{}/s", mib((bytes as f64 / took.as_secs_f64()) as u64))
    };
    report.metric("until it votes", format!("{:.0} s, {}", took.as_secs_f64(), rate(state, took)));
    let took = written(&cluster, state / 4);
    report.metric("the disk, written in order", rate(state / 4, took));
    report.metric("donor's files, before and after", format!("{}, {}", mib(before), mib(bytes())));
    report.below("longest from committed to applied", longest(&transfer.applying), APPLY_MAX);
    cluster.stop_all().await;
    report
}

/// How long a file takes that is written in order, and synced.
fn written(cluster: &Cluster, bytes: u64) -> Duration {
    let piece = vec![0x5a; 1 << 20];
    let path = cluster.data_dir(1).join("probe");
    let began = Instant::now();
    let mut file = std::fs::File::create(&path).expect("there is room");
    for _ in 0..bytes / piece.len() as u64 {
        file.write_all(&piece).expect("there is room");
    }
    file.sync_all().expect("a healthy disk");
    let took = began.elapsed();
    std::fs::remove_file(path).expect("it was written");
    took
}

/// SN-1: a follower is away for a million writes, an entry each.
pub async fn sn_1(plan: Plan) -> Report {
    let batching = BatchingConfig { enabled: false, ..BatchingConfig::default() };
    let storage = StorageConfig {
        log_map_bytes: LOG_MAP_BYTES,
        journal_bytes_max: LOG_MAP_BYTES / 4,
        ..StorageConfig::default()
    };
    let shape = Shape::new(3, OTHERS).batching(batching).storage(storage);
    let (mut cluster, large) = start(shape, &[1, 2, 3]).await;
    wait_until(DEADLINE, "three replicas", || (1..=3).all(|node| takes_part(&cluster, node, 1)))
        .await;
    cluster.stop(3).await;
    let mut entries = 0;
    for _ in 0..10 {
        write(&large, 100, WRITES / 10, 128).await;
        entries = entries.max(log_entries(&large));
    }
    let quiet = watch(&cluster, &large, |elapsed| elapsed >= plan.time).await;
    let reached = large.status().commit.get();
    cluster.start_node(3).await;
    let began = Instant::now();
    let is_over = |elapsed: Duration| {
        (elapsed >= plan.time && takes_part(&cluster, 3, reached)) || elapsed >= TRANSFER_TIMEOUT
    };
    let transfer = watch(&cluster, &large, is_over).await;
    let mut report = Report::new(format!(
        "3 nodes, one of them away for {WRITES} writes of 128 bytes to a group; then 200 writes/s of 4 KiB to \
         it, 400 of 128 bytes to {OTHERS} others"
    ));
    report_seen(&mut report, &quiet, &transfer);
    let (took, is_back) = (began.elapsed(), takes_part(&cluster, 3, reached));
    report.check("the follower has caught up", format!("{took:?}"), "yes", is_back);
    let is_cut = entries < WRITES;
    report.check("longest log, in entries", entries, format!("< {WRITES}"), is_cut);
    cluster.stop_all().await;
    report
}

/// A fault that strikes a snapshot when a quarter of it has arrived.
#[derive(Debug, Clone, Copy)]
enum Trouble {
    /// Nothing passes between the two nodes for a second.
    CutLink,
    /// The node that takes it crashes, and starts again.
    LostReceiver,
    /// The node that gives it does.
    LostDonor,
}

async fn disturb(cluster: &mut Cluster, trouble: Trouble) {
    let leads = |node: &u64| {
        let groups = cluster.node(*node).status().groups;
        groups.iter().any(|group| &*group.name == LARGE && group.role == Role::Leader)
    };
    let sender = cluster.running().into_iter().find(leads).expect("it sends the snapshot");
    match trouble {
        Trouble::CutLink => {
            cluster.cut(sender, 3, true);
            tokio::time::sleep(Duration::from_secs(1)).await;
            cluster.cut(sender, 3, false);
        }
        Trouble::LostReceiver | Trouble::LostDonor => {
            let lost = if matches!(trouble, Trouble::LostDonor) { sender } else { 3 };
            cluster.kill(lost);
            cluster.start_node(lost).await;
        }
    }
}

/// SN-4: snapshots that are disturbed, and how much of them is sent again.
pub async fn sn_4(_: Plan) -> Report {
    let (mut cluster, large) = start(Shape::new(3, 1).with_proxies(), &[1, 2]).await;
    write(&large, 32, DISTURBED_BLOCKS, BLOCK_BYTES).await;
    let state = DISTURBED_BLOCKS * BLOCK_BYTES as u64;
    let (group, reached) = (large.id(), large.status().commit.get());
    drop(large);
    let mut report = Report::new(format!(
        "3 nodes; a group of {} on two of them gets a replica on the third, {DISTURBED} times for each trouble",
        mib(state)
    ));
    for trouble in [Trouble::CutLink, Trouble::LostReceiver, Trouble::LostDonor] {
        let mut again = Vec::new();
        for _ in 0..DISTURBED {
            let before = Meters::get().snapshot_bytes();
            let received = || Meters::get().snapshot_bytes() - before;
            let everywhere = [1, 2, 3].map(NodeId::new);
            cluster.node(3).move_group(group, everywhere).await.expect("it is there");
            wait_until(DEADLINE, "a quarter of the snapshot", || received() > state / 4).await;
            disturb(&mut cluster, trouble).await;
            wait_until(TRANSFER_TIMEOUT, "the snapshot", || takes_part(&cluster, 3, reached)).await;
            again.push(received().saturating_sub(state) * 100 / state);
            let two = [1, 2].map(NodeId::new);
            cluster.node(3).move_group(group, two).await.expect("it is there");
            let has_left =
                || cluster.node(3).status().groups.iter().all(|replica| replica.group != group);
            wait_until(DEADLINE, "the replica to go", has_left).await;
        }
        again.sort_unstable();
        let (median, most) = (again[DISTURBED / 2], again[DISTURBED - 1]);
        let limit = if matches!(trouble, Trouble::CutLink) { 5 } else { 100 };
        let what = format!("{trouble:?}: sent again, median and most");
        let seen = format!("{median} %, {most} %");
        report.check(what, seen, format!("<= {limit} %"), most <= limit);
    }
    cluster.stop_all().await;
    report
}
