//! Goal: a replica that was away for longer than logs are kept returns by a snapshot of the state, and nothing is
//! lost.
//!
//! Method: one of three nodes is stopped, the others go on until its entries are gone from their logs, and it
//! comes back while they do. In virtual time something else goes wrong meanwhile, in each seed at another moment;
//! with LMDB and QUIC the state is large.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use polyraft::{
    ApplyContext, ApplyError, GroupEvent, GroupId, Health, Obstacle, Response, State, StateMachine,
};
use polyraft_actors::node::node_parts::NodeSettings;
use polyraft_actors::runtime::guard::{Kill, KillMode};
use polyraft_actors::runtime::mailbox::ActorKind;
use polyraft_actors::supervisor::actor_target::{ActorTarget, Disturbance};
use polyraft_tests::harness::cluster::{self, Cluster, Shape, insist, stale_number};
use polyraft_tests::harness::ledger::{Outcomes, command, counts};
use polyraft_tests::harness::machines::{add, count_of};
use polyraft_tests::harness::memory_node::{
    MemoryCluster, MemoryOptions, Threads, keep_short_logs, simulate, wait_until,
};
use polyraft_tests::sim::core::Dice;
use tokio::task::JoinSet;

const GROUP: GroupId = GroupId::new(1);
const DEADLINE: Duration = Duration::from_secs(120);

/// Logs keep 4 KiB for members that are away.
fn keep_little(settings: &mut NodeSettings) {
    keep_short_logs(settings, 4 << 10);
    settings.retention.step_entries = 4;
    settings.log_share.bytes = 4 << 10;
}

fn options(seed: u64) -> MemoryOptions {
    let mut options = MemoryOptions::new(Threads::One, seed);
    keep_little(&mut options.settings);
    options
}

/// What goes wrong while the snapshot is taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Trouble {
    None,
    /// This actor of the receiver's or the leader's dies, some times over.
    Dies(ActorKind),
    /// The link between the two is cut for a while.
    Cut,
    /// The receiver crashes.
    Crash,
}

const TROUBLES: [Trouble; 8] = [
    Trouble::None,
    Trouble::Dies(ActorKind::Copier),
    Trouble::Dies(ActorKind::StateFlusher),
    Trouble::Dies(ActorKind::LogWriter),
    Trouble::Dies(ActorKind::Supervisor),
    Trouble::Dies(ActorKind::Group),
    Trouble::Cut,
    Trouble::Crash,
];

struct Load {
    outcomes: Outcomes,
    next: u64,
}

impl Load {
    async fn write(&mut self, cluster: &MemoryCluster, through: u64, commands: u64) {
        for _ in 0..commands {
            self.next += 1;
            let outcome = cluster.node(through).propose(GROUP, command(self.next), DEADLINE).await;
            self.outcomes.note(self.next, &outcome);
        }
    }
}

async fn disturb(cluster: &mut MemoryCluster, trouble: Trouble, away: u64, dice: &mut Dice) {
    tokio::time::sleep(Duration::from_millis(dice.below(1_500))).await;
    match trouble {
        Trouble::None => {}
        Trouble::Dies(kind) => {
            for _ in 0..3 {
                let node = cluster.node(1 + dice.below(3));
                let target = match kind.is_of_group() {
                    true => ActorTarget::OfGroup(kind, GROUP),
                    false => ActorTarget::OfNode(kind),
                };
                let kill = Disturbance::Kill(Kill { mode: KillMode::Panic });
                // It may be between two lives.
                let _ = target.disturb(&node.parts, kill);
                tokio::time::sleep(Duration::from_millis(dice.below(300))).await;
            }
        }
        Trouble::Cut => {
            cluster.isolate(away, true);
            tokio::time::sleep(Duration::from_millis(dice.below(3_000))).await;
            cluster.isolate(away, false);
        }
        Trouble::Crash => {
            let remains = cluster.crash_node(away).await;
            cluster.restart(away, remains);
        }
    }
}

/// One absence and one return; returns how many snapshots were installed in the returned node's last start.
async fn run(seed: u64, trouble: Trouble) -> usize {
    let mut dice = Dice::new(seed);
    let mut cluster = MemoryCluster::start(3, options(seed));
    cluster.create_group(GROUP).await;
    cluster.leader(GROUP, DEADLINE).await;
    let mut load = Load { outcomes: Outcomes::default(), next: 0 };
    load.write(&cluster, 1, 20).await;
    let away = 1 + dice.below(3);
    let other = away % 3 + 1;
    let remains = cluster.stop_node(away).await;
    let last = |node: u64, cluster: &MemoryCluster| cluster.node(node).status(GROUP).expect("here");
    load.write(&cluster, other, 400).await;
    wait_until("logs to be cut", DEADLINE, || last(other, &cluster).compacted.get() > 100).await;

    cluster.restart(away, remains);
    let mut events = cluster.node(away).cell(GROUP).subscribe();
    disturb(&mut cluster, trouble, away, &mut dice).await;
    if trouble == Trouble::Crash {
        events = cluster.node(away).cell(GROUP).subscribe();
    }
    load.write(&cluster, other, 50).await;
    let reached = last(other, &cluster).commit;
    wait_until("the node to catch up", DEADLINE, || last(away, &cluster).applied >= reached).await;

    // It is a member like the others: it leads, and the others follow it.
    load.write(&cluster, away, 20).await;
    cluster.isolate(other, true);
    load.write(&cluster, away, 20).await;
    let state = cluster.node(away).read(GROUP, Vec::new().into(), DEADLINE).await.expect("a read");
    load.outcomes.check(&counts(&state));
    cluster.stop().await;
    std::iter::from_fn(|| events.try_recv().ok())
        .filter(|event| matches!(event, GroupEvent::CopyInstalled { .. }))
        .count()
}

#[test]
fn a_member_that_was_away_returns_by_a_snapshot() {
    for trouble in TROUBLES {
        let mut snapshots = 0;
        for seed in 0..12 {
            snapshots += simulate(run(seed, trouble));
        }
        println!("{trouble:?}: {snapshots} snapshots in 12 returns");
        assert!(snapshots >= 6, "{trouble:?}: only {snapshots} snapshots");
    }
}

const BLOCK_BYTES: u64 = 64 << 10;

/// Stores a block under each command, and reports the bytes that it has written.
struct Blocks(u64);

impl StateMachine for Blocks {
    fn apply(
        &mut self,
        state: &mut dyn State,
        _: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        state.put(&[b"b", &command[..8]].concat(), vec![1; BLOCK_BYTES as usize].into())?;
        self.0 += BLOCK_BYTES;
        Ok(Response::Accepted(Bytes::new()))
    }

    fn query(&self, _: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        Ok(Bytes::new())
    }

    fn state_bytes(&self) -> Option<u64> {
        Some(self.0)
    }
}

/// A node that has just begun to receive a snapshot, over a round trip of 80 ms and with these rate limits.
async fn receiving(blocks: u64, sender_rate: u64, receiver_rate: u64) -> (MemoryCluster, u64) {
    let mut options = options(1);
    options.machine = Arc::new(|_, _| Box::new(Blocks(0)));
    options.weather.delay = Duration::from_millis(40);
    options.settings.balance.bytes_per_second = sender_rate;
    let mut cluster = MemoryCluster::start(3, options);
    cluster.create_group(GROUP).await;
    let leader = cluster.leader(GROUP, DEADLINE).await;
    let (away, bytes) = (leader % 3 + 1, blocks * BLOCK_BYTES);
    let remains = cluster.stop_node(away).await;
    for number in 0..blocks {
        let long = command(number).repeat(128).into();
        cluster.node(leader).propose(GROUP, long, DEADLINE).await.expect("a quorum");
    }
    let cell = cluster.node(leader).cell(GROUP);
    wait_until("the size", DEADLINE, || cell.state_bytes() == Some(bytes)).await;
    wait_until("the log to be cut", DEADLINE, || cell.status().compacted.get() > 10).await;

    cluster.options.settings.balance.bytes_per_second = receiver_rate;
    cluster.restart(away, remains);
    let node = cluster.node(away);
    wait_until("a snapshot", DEADLINE, || !node.parts.incoming_snapshots().is_empty()).await;
    (cluster, away)
}

/// Bytes per virtual second of that snapshot.
async fn throughput(blocks: u64, sender_rate: u64, receiver_rate: u64) -> u64 {
    let (cluster, away) = receiving(blocks, sender_rate, receiver_rate).await;
    let node = cluster.node(away);
    let began = tokio::time::Instant::now();
    node.propose(GROUP, command(0), DEADLINE).await.expect("a forwarded proposal");
    let is_installed = || node.status(GROUP).is_some_and(|status| status.applied.get() >= blocks);
    assert!(!is_installed(), "the proposal waited for the snapshot");
    wait_until("the installation", 2 * DEADLINE, is_installed).await;
    let took = began.elapsed();
    cluster.stop().await;
    blocks * BLOCK_BYTES * 1_000 / took.as_millis() as u64
}

/// One part per round trip would give 6.5 MB/s.
#[test]
fn a_snapshot_fills_a_long_link() {
    let rate = simulate(throughput(384, 64 << 20, 64 << 20));
    assert!(rate > 16 << 20, "{rate} bytes per second");
}

/// Method: a rate at which one chunk takes longer than every idle timeout.
#[test]
fn either_side_limits_the_rate_and_a_slow_snapshot_ends() {
    const LIMIT: u64 = 14 << 10;
    for (sender, receiver) in [(LIMIT, u64::MAX), (u64::MAX, LIMIT)] {
        let rate = simulate(throughput(24, sender, receiver));
        assert!((LIMIT * 3 / 4..LIMIT * 102 / 100).contains(&rate), "{rate} bytes per second");
    }
}

#[test]
fn a_snapshot_ends_before_it_has_filled_the_disk() {
    const BLOCKS: u64 = 96;
    simulate(async {
        let (cluster, away) = receiving(BLOCKS, 256 << 10, u64::MAX).await;
        let node = cluster.node(away);
        let is_installed = || node.status(GROUP).is_some_and(|it| it.applied.get() >= BLOCKS);
        node.api.fitness().set_obstacle("", Obstacle::NoSpace, true);
        tokio::time::sleep(DEADLINE).await;
        assert!(!is_installed() && node.parts.incoming_snapshots().is_empty());
        node.api.fitness().set_obstacle("", Obstacle::NoSpace, false);
        wait_until("the installation", DEADLINE, is_installed).await;
        cluster.stop().await;
    });
}

const KEYS: u64 = 10_000;

fn key(number: u64) -> String {
    format!("{number:0390}")
}

/// Counts every key once more, many at a time.
async fn count_all(cluster: &Cluster, go_on: &AtomicBool) {
    let mut calls = JoinSet::new();
    for caller in 0..64 {
        let group = cluster.group(1, 1);
        let keys: Vec<_> = (0..KEYS).filter(|number| number % 64 == caller).collect();
        calls.spawn(async move {
            for number in keys {
                insist(&group, add(key(number))).await;
            }
        });
    }
    while go_on.load(Ordering::Relaxed) && calls.join_next().await.is_some() {}
}

/// Goal: a snapshot of many chunks equals the state, although flushes change rows that were sent already. Method:
/// 4 MB of keys, each counted all the time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_exact_while_its_rows_change() {
    let shape = Shape::new(3, 1).settings(|settings| {
        keep_little(settings);
        settings.flush_interval = Duration::from_millis(5);
    });
    let mut cluster = Cluster::start(shape).await;
    cluster.stop(3).await;
    let go_on = Arc::new(AtomicBool::new(true));
    count_all(&cluster, &go_on).await;
    let left_at = cluster.group(1, 1).status().compacted;
    assert!(left_at.get() > 0, "the log keeps everything");

    cluster.start_node(3).await;
    let returned = cluster.group(3, 1);
    let has_returned = || returned.status().compacted >= left_at;
    let counting = async {
        while go_on.load(Ordering::Relaxed) {
            count_all(&cluster, &go_on).await;
        }
    };
    let returning = async {
        let is_told = || !cluster.node(3).copies().is_empty();
        cluster::wait_until(cluster::DEADLINE, "a snapshot under way", is_told).await;
        cluster::wait_until(cluster::DEADLINE, "the snapshot", has_returned).await;
        go_on.store(false, Ordering::Relaxed);
    };
    tokio::join!(counting, returning);
    let other = cluster.group(2, 1);
    let is_equal = || {
        let (returned, other) = (returned.status(), other.status());
        returned.health == Health::Healthy && returned.applied == other.last
    };
    cluster::wait_until(cluster::DEADLINE, "the node to catch up", is_equal).await;
    cluster.equal_hash(1).await;
    let is_done = || cluster.node(3).copies().is_empty();
    cluster::wait_until(cluster::DEADLINE, "no snapshot under way", is_done).await;
    for number in 0..KEYS {
        let count = || count_of(key(number));
        let counts = (stale_number(&returned, count()).await, stale_number(&other, count()).await);
        assert!(counts.0 > 0 && counts.0 == counts.1, "key {number}: {counts:?}");
    }
    cluster.stop_all().await;
}
