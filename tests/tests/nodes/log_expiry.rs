//! Goal: the log of a slow group does not grow for days, and keeps what an absent member lacks.
//! Method: three whole nodes in virtual time, with one write every ten election timeouts.

use std::time::Duration;

use polyraft::GroupId;
use polyraft_tests::harness::cluster::log_entries;
use polyraft_tests::harness::ledger::command;
use polyraft_tests::harness::memory_node::{
    MemoryCluster, MemoryOptions, Threads, simulate, wait_until,
};

const GROUP: GroupId = GroupId::new(1);
const DEADLINE: Duration = Duration::from_secs(120);
/// Writes in 600 election timeouts, and a few.
const KEPT_MAX: u64 = 65;

async fn write_slowly(cluster: &MemoryCluster, through: u64, numbers: std::ops::Range<u64>) {
    let settings = &cluster.options.settings;
    for number in numbers {
        cluster.node(through).propose(GROUP, command(number), DEADLINE).await.expect("a quorum");
        tokio::time::sleep(10 * settings.tick * settings.election_ticks as u32).await;
    }
}

#[test]
fn a_tail_expires_only_once_every_member_has_it() {
    simulate(async {
        let cluster = MemoryCluster::start(3, MemoryOptions::new(Threads::One, 1));
        cluster.create_group(GROUP).await;
        let leader = cluster.leader(GROUP, DEADLINE).await;
        let (absent, entries) =
            (leader % 3 + 1, |node| log_entries(&cluster.node(node).group(GROUP)));
        write_slowly(&cluster, leader, 0..100).await;
        assert!((1..=3).all(|node| (25..=KEPT_MAX).contains(&entries(node))), "{}", entries(1));

        cluster.isolate(absent, true);
        write_slowly(&cluster, leader, 100..200).await;
        assert!(entries(leader) >= 100);
        cluster.isolate(absent, false);
        let applied = |node| cluster.node(node).group(GROUP).status().applied;
        wait_until("the member has caught up", DEADLINE, || applied(absent) == applied(leader))
            .await;
        write_slowly(&cluster, leader, 200..270).await;
        assert!((1..=3).all(|node| entries(node) <= KEPT_MAX));
        cluster.stop().await;
    });
}
