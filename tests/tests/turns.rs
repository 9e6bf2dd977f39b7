//! Goal: an entry and a read give the actors of a data group no more turns than they need.
//! Method: three whole nodes in virtual time, with one caller. The tally counts for the whole process, so this file has
//! one test.

use std::time::Duration;

use polyraft::GroupId;
use polyraft_actors::runtime::tally::{self, Tally};
use polyraft_tests::ledger::command;
use polyraft_tests::memory_node::{MemoryCluster, MemoryOptions, Threads, simulate};

const GROUP: GroupId = GroupId::new(1);
const CALLS: u64 = 200;
const DEADLINE: Duration = Duration::from_secs(60);

/// Turns of groups, batchers and appliers for each call, without the few that timers add.
fn turns_per_call(tally: &Tally) -> [u64; 3] {
    println!("{tally:?}");
    let turns = |actor| tally.turns.get(actor).copied().unwrap_or(0);
    ["group", "batcher", "applier"].map(|actor| (turns(actor) + CALLS / 2) / CALLS)
}

#[test]
fn an_entry_takes_seven_turns_on_three_nodes_and_a_read_one() {
    simulate(async {
        let mut options = MemoryOptions::new(Threads::One, 1);
        // The leader's sync and the two acknowledgements come one by one.
        options.weather.delay = Duration::from_millis(1);
        options.weather.jitter = Duration::from_millis(3);
        let cluster = MemoryCluster::start(3, options);
        cluster.create_group(GROUP).await;
        let leader = cluster.node(cluster.leader(GROUP, DEADLINE).await);

        tally::begin();
        for number in 0..CALLS {
            leader.propose(GROUP, command(number), DEADLINE).await.expect("a healthy cluster");
        }
        // The leader appends and commits; each follower appends and acknowledges.
        assert_eq!(turns_per_call(&tally::end()), [6, 1, 0]);

        tally::begin();
        for _ in 0..CALLS {
            leader.read(GROUP, command(0), DEADLINE).await.expect("a healthy cluster");
        }
        assert_eq!(turns_per_call(&tally::end()), [1, 0, 0]);
        cluster.stop().await;
    });
}
