//! Goal: while a group moves, no call through any node fails, or waits for an election timeout.
//!
//! Method: five nodes in virtual time. Each seed makes the nodes' actors late by other amounts, as on a busy machine.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use polyraft::testing::harness::ledger::command;
use polyraft::{GroupHandle, NodeId};
use polyraft_actors::runtime::mailbox::ActorKind;
use polyraft_core::mutation::Mutation;
use polyraft_tests::harness::memory_node::{
    MemoryOptions, Threads, settings, simulate, wait_until,
};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::{Instant, sleep};

use crate::half_working::{DEADLINE, NAME, handle, propose_beside, start_with_group};

const SEEDS: u64 = 24;
const TICK: Duration = Duration::from_millis(50);
const ELECTION_TICKS: u32 = 60;

/// Writes, or reads, until `is_over`. Returns the longest call.
async fn call(
    group: GroupHandle,
    (node, reads): (u64, bool),
    is_over: Arc<AtomicBool>,
) -> Duration {
    let (mut longest, mut number) = (Duration::ZERO, node << 32);
    while !is_over.load(Relaxed) {
        let began = Instant::now();
        let failure = match reads {
            true => group.read("").await.err().map(|it| it.to_string()),
            false => group.propose(command(number)).await.err().map(|it| it.to_string()),
        };
        assert_eq!(failure, None, "through node {node}");
        (longest, number) = (longest.max(began.elapsed()), number + 1);
        sleep(TICK).await;
    }
    longest
}

async fn longest_call_during_moves(seed: u64) -> Duration {
    let (mut options, mut random) =
        (MemoryOptions::new(Threads::One, seed), StdRng::seed_from_u64(seed));
    options.settings = settings(TICK, 3, ELECTION_TICKS.into());
    let (cluster, group) = start_with_group(options, 5, (NAME, 3)).await;
    for node in &cluster.nodes {
        for (actor, most_ms) in [(ActorKind::Applier, 400), (ActorKind::LogWriter, 100)] {
            node.gate.set_takes(actor, Duration::from_millis(random.random_range(0..most_ms)));
        }
    }
    let (api, is_over) = (&cluster.node(2).api, Arc::<AtomicBool>::default());
    let start = |(node, reads)| call(handle(&cluster, node), (node, reads), is_over.clone());
    let callers = (1..=5).flat_map(|node| [(node, false), (node, true)]);
    let callers = Vec::from_iter(callers.map(start).map(tokio::spawn));
    for nodes in [&[3, 4, 5][..], &[1, 2], &[5], &[1, 2, 3]] {
        api.move_group(group, nodes.iter().copied().map(NodeId::new)).await.expect("all nodes run");
        api.read_metadata().await.expect("all nodes run");
        wait_until("the move", DEADLINE, || api.metadata().groups()[&group].is_settled).await;
    }
    is_over.store(true, Relaxed);
    let mut longest = Duration::ZERO;
    for caller in callers {
        longest = longest.max(caller.await.expect("no call has failed"));
    }
    cluster.stop().await;
    longest
}

#[test]
fn a_move_keeps_no_call_waiting_for_an_election_timeout() {
    let seeds = std::env::var("SEEDS").map_or(SEEDS, |count| count.parse().expect("a number"));
    let stalls = |seed: &u64| {
        let longest = simulate(longest_call_during_moves(*seed));
        println!("seed {seed}: the longest call took {longest:?}");
        longest >= ELECTION_TICKS * TICK
    };
    assert_eq!(Vec::from_iter((1..=seeds).filter(stalls)), [0; 0]);
    Mutation::set(Some(Mutation::TransferNotRepeated));
    assert!((1..=seeds).any(|seed| stalls(&seed)), "no seed has a successor that is late");
}

#[test]
fn a_move_ends_although_its_group_always_applies_late() {
    simulate(async {
        let mut options = MemoryOptions::new(Threads::One, 1);
        options.slice_takes = Duration::from_millis(1_200);
        let (cluster, group) = start_with_group(options, 4, (NAME, 3)).await;
        let busy = handle(&cluster, 1);
        let load = tokio::spawn(async move {
            for number in 1..u64::MAX {
                propose_beside(&busy, number);
                sleep(TICK).await;
            }
        });
        let api = &cluster.node(1).api;
        api.move_group(group, [1, 2, 4].map(NodeId::new)).await.expect("all nodes run");
        api.read_metadata().await.expect("all nodes run");
        wait_until("the move", 2 * DEADLINE, || api.metadata().groups()[&group].is_settled).await;
        load.abort();
        cluster.stop().await;
    });
}
