//! Goal: what one caller gives up costs no other, and a removed node serves none. Method: scripted runs in virtual time.

use std::time::Duration;

use polyraft::{GroupId, LogIndex, NodeId, ProposeError};
use polyraft_core::ports::TransportEvents;
use polyraft_tests::harness::ledger::command;
use polyraft_tests::harness::memory_node::{
    MemoryCluster, MemoryOptions, Threads, simulate, wait_until,
};
use tokio::time::{sleep, timeout};

const DEADLINE: Duration = Duration::from_secs(30);

/// Two nodes with a registry, and the group "solo" on node 2. A replica keeps 8 waiting queries.
async fn start() -> (MemoryCluster, GroupId) {
    let mut options = MemoryOptions::new(Threads::One, 1);
    options.settings.applier.queries_max = 8;
    let cluster = MemoryCluster::start(2, options);
    let node = cluster.node(1).started().await;
    node.resume_balancing().await.expect("all nodes run");
    node.add_group("solo", [NodeId::new(2)]).await.expect("all nodes run");
    let is_settled = || {
        cluster.nodes.iter().all(|it| it.api.group("solo").is_some() && it.api.open_changes() == 0)
    };
    wait_until("the group", DEADLINE, is_settled).await;
    let group = node.group("solo").expect("it was added");
    group.propose(command(1)).await.expect("its node runs");
    let id = group.id();
    (cluster, id)
}

#[test]
fn cancelled_polls_of_a_feed_leave_one_query_and_it_takes_no_room_from_reads() {
    simulate(async {
        let (cluster, _) = start().await;
        for node in [1, 2] {
            let group = cluster.node(node).api.group("solo").expect("it was added");
            let mut feed = group.feed(group.propose(command(1 + node)).await.unwrap().index);
            for _ in 0..50 {
                assert!(timeout(Duration::from_millis(10), feed.next()).await.is_err());
            }
            // Another reader may still wait for an entry.
            let patient = group.with_deadline(Duration::from_millis(100));
            let waited = patient.read_behind(LogIndex::new(1_000), "").await;
            assert_eq!(waited.map_err(|error| error.as_str()), Err("timed_out"), "node {node}");
        }
        let group = cluster.node(1).api.group("solo").expect("it was added");
        for _ in 0..20 {
            let _ = timeout(Duration::from_millis(10), group.read_behind(LogIndex::new(1_000), ""))
                .await;
        }
        group.read("").await.expect("queries for a distant entry have a limit of their own");
        cluster.stop().await;
    });
}

#[test]
fn a_read_outlasts_a_long_election_within_the_configured_deadline() {
    simulate(async {
        let mut options = MemoryOptions::new(Threads::One, 1);
        let election = options.settings.tick * options.settings.election_ticks as u32;
        options.settings.read_deadline = DEADLINE;
        let (cluster, group) = (MemoryCluster::start(3, options), GroupId::new(1));
        cluster.create_group(group).await;
        let follower = 1 + cluster.leader(group, DEADLINE).await % 3;
        let handle = cluster.node(follower).group(group).with_deadline(DEADLINE);
        cluster.isolate(follower, true);
        let heal = async {
            sleep(5 * election).await;
            cluster.isolate(follower, false);
        };
        tokio::join!(handle.read(""), heal).0.expect("a leader was found in time");
        cluster.stop().await;
    });
}

#[test]
fn a_leader_that_is_cut_off_fails_its_queued_pipeline_long_before_the_deadline() {
    simulate(async {
        let (cluster, group) =
            (MemoryCluster::start(3, MemoryOptions::new(Threads::One, 1)), GroupId::new(1));
        cluster.create_group(group).await;
        let leader = cluster.leader(group, DEADLINE).await;
        let handle = cluster.node(leader).group(group).with_deadline(10 * DEADLINE);
        cluster.isolate(leader, true);
        let (mut pipeline, mut submitted) = (handle.pipeline(), Vec::new());
        // More batches than may be in flight.
        for number in 0..100 {
            submitted.push(pipeline.submit(&handle, command(number)));
            sleep(Duration::from_millis(5)).await;
        }
        for outcome in submitted {
            assert!(timeout(DEADLINE, outcome).await.expect("it is not kept").is_err());
        }
        cluster.stop().await;
    });
}

#[test]
fn a_node_that_was_told_of_its_removal_acknowledges_nothing_even_after_a_restart() {
    simulate(async {
        let (mut cluster, group) = start().await;
        cluster.crash_node(1).await;
        cluster.isolate(2, true);
        sleep(Duration::from_secs(1)).await;
        let write = async |cluster: &MemoryCluster| {
            cluster.node(2).propose(group, command(9), DEADLINE).await
        };
        write(&cluster).await.expect("it is the only voter");
        TransportEvents::on_removed(&*cluster.node(2).endpoint.events, NodeId::new(1));
        sleep(Duration::from_millis(10)).await;
        assert_eq!(write(&cluster).await, Err(ProposeError::Stopped { group }));
        let remains = cluster.crash_node(2).await;
        cluster.restart(2, remains);
        assert!(cluster.node(2).started().await.is_removed());
        sleep(Duration::from_secs(10)).await;
        assert_eq!(write(&cluster).await, Err(ProposeError::Stopped { group }));
        cluster.stop().await;
    });
}
