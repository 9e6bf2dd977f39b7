//! Goal: a group in which nothing happens costs nothing, and is there at once when something does.
//! Method: memory nodes in virtual time, where every frame is seen.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use polyraft::{GroupId, Role};
use polyraft_core::wire;
use polyraft_tests::harness::ledger::command;
use polyraft_tests::harness::memory_node::{
    MemoryCluster, MemoryOptions, Threads, simulate, wait_until,
};
use tokio::time::{Instant, sleep};

const GROUP: GroupId = GroupId::new(1);
const OTHER: GroupId = GroupId::new(2);
const DEADLINE: Duration = Duration::from_secs(120);
const SECOND: Duration = Duration::from_secs(1);

/// Three nodes with a quiesced group, how many messages groups have sent, and who leads.
async fn quiesced(seed: u64) -> (MemoryCluster, Arc<AtomicUsize>, u64) {
    let sent = Arc::<AtomicUsize>::default();
    let counted = sent.clone();
    let observe = move |_, to, _, frame: &bytes::Bytes| {
        let envelopes = wire::decode_frame(frame.clone(), to).expect("a production frame");
        counted.fetch_add(envelopes.len(), SeqCst);
    };
    let options =
        MemoryOptions { observe: Arc::new(observe), ..MemoryOptions::new(Threads::One, seed) };
    let cluster = MemoryCluster::start(3, options);
    cluster.create_group(GROUP).await;
    let leader = cluster.leader(GROUP, DEADLINE).await;
    sleep(Duration::from_secs(5)).await;
    (cluster, sent, leader)
}

#[test]
fn a_quiesced_group_sends_nothing_and_takes_writes_at_once() {
    simulate(async {
        let (cluster, sent, leader) = quiesced(1).await;
        let before = sent.load(SeqCst);
        sleep(Duration::from_secs(3_600)).await;
        assert_eq!(sent.load(SeqCst), before, "messages of a group in which nothing happens");
        for node in &cluster.nodes {
            let asked = Instant::now();
            let written = node.propose(GROUP, command(node.id.get()), DEADLINE).await;
            assert!(written.is_ok(), "node {}: {written:?}", node.id);
            assert!(asked.elapsed() < Duration::from_millis(100), "{:?}", asked.elapsed());
        }
        assert_eq!(cluster.agreed_leader(GROUP), Some(leader));
        cluster.stop().await;
    });
}

/// Goal: a caller does not wait for the connection of a dead leader to end. Method: a network that loses frames silently.
#[test]
fn a_proposal_at_a_dead_leader_is_retried_as_soon_as_there_is_another() {
    for seed in 10..20 {
        simulate(async {
            let (cluster, _, leader) = quiesced(seed).await;
            let handle = cluster.node(leader % 3 + 1).group(GROUP);
            handle.with_deadline(DEADLINE).propose(command(1)).await.expect("the group is awake");
            let dead = cluster.node(leader).id;
            for other in cluster.nodes.iter().map(|node| node.id).filter(|id| *id != dead) {
                cluster.network.cut(dead, other);
                cluster.network.cut(other, dead);
            }
            let died = Instant::now();
            handle.with_deadline(DEADLINE).propose(command(2)).await.expect("another node leads");
            assert!(died.elapsed() < SECOND * 3 / 2, "seed {seed}: {:?}", died.elapsed());
            cluster.stop().await;
        });
    }
}

/// Goal: a group whose leader is out of service gets another one, although no node is away and nobody writes.
#[test]
fn a_quiesced_group_replaces_a_leader_whose_node_lives() {
    simulate(async {
        let (cluster, _, leader) = quiesced(2).await;
        cluster.node(leader).cell(GROUP).stop();
        let stopped = Instant::now();
        wait_until("another leader", DEADLINE, || {
            let others = cluster.nodes.iter().filter(|node| node.id.get() != leader);
            let mut roles = others.filter_map(|node| Some(node.status(GROUP)?.role));
            roles.any(|role| role == Role::Leader)
        })
        .await;
        assert!(stopped.elapsed() < Duration::from_secs(3), "{:?}", stopped.elapsed());
        cluster.stop().await;
    });
}

/// Goal: a quiesced group gets another leader if the disk of its leader's node stands still, but keeps it where all disks
/// do. Method: full disks, which the nodes notice as another group writes.
#[test]
fn a_quiesced_group_replaces_a_leader_whose_disk_stands_still() {
    for (seed, is_alone) in [(3, true), (4, false)] {
        simulate(async {
            let (cluster, _, leader) = quiesced(seed).await;
            cluster.create_group(OTHER).await;
            cluster.leader(OTHER, DEADLINE).await;
            sleep(Duration::from_secs(5)).await;
            let has_full_disk = |id: u64| !is_alone || id == leader;
            for node in cluster.nodes.iter().filter(|node| has_full_disk(node.id.get())) {
                node.remains.disks.log.set_full(true);
            }
            let filled = Instant::now();
            let _ = cluster.node(leader).propose(OTHER, command(1), SECOND).await;
            let is_replaced = || cluster.agreed_leader(GROUP).is_some_and(|id| id != leader);
            if is_alone {
                wait_until("another leader", DEADLINE, is_replaced).await;
                assert!(filled.elapsed() < 2 * SECOND, "{:?}", filled.elapsed());
            } else {
                let before = cluster.node(leader).status(GROUP);
                sleep(10 * SECOND).await;
                assert_eq!(cluster.agreed_leader(GROUP), Some(leader));
                assert_eq!(cluster.node(leader).status(GROUP), before, "it is not even woken");
            }
            cluster.nodes.iter().for_each(|node| node.remains.disks.log.set_full(false));
            cluster.stop().await;
        });
    }
}

/// Goal: a flush that was put off, because the buffer filled fast, does not wait for the next write.
#[test]
fn the_state_is_durable_soon_after_a_burst_of_writes() {
    simulate(async {
        let (cluster, _, leader) = quiesced(3).await;
        let (handle, mut writes) = (cluster.node(leader).group(GROUP), tokio::task::JoinSet::new());
        for number in 0..4_000 {
            let handle = handle.clone();
            writes.spawn(
                async move { handle.with_deadline(DEADLINE).propose(command(number)).await },
            );
        }
        assert!(writes.join_all().await.iter().all(Result::is_ok));
        sleep(2 * SECOND).await;
        assert_eq!(
            cluster.node(leader).cell(GROUP).addrs().unwrap().desk.durable(),
            handle.status().applied
        );
        cluster.stop().await;
    });
}
