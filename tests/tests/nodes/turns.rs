//! Goal: an entry and a read give the actors of a data group no more turns than they need, and busy groups share
//! those of the links.
//! Method: three whole nodes in virtual time, with one caller for each group. The tally counts for the whole process, so the test has
//! its own.

use std::any::type_name;
use std::time::Duration;

use polyraft::{GroupHandle, GroupId};
use polyraft_actors::messages::link::SendEnvelopes;
use polyraft_actors::runtime::tally::{self, Tally};
use polyraft_tests::harness::ledger::command;
use polyraft_tests::harness::memory_node::{MemoryCluster, MemoryOptions, Threads, simulate};
use tokio::task::JoinSet;

const GROUP: GroupId = GroupId::new(1);
const GROUPS: u64 = 100;
const CALLS: u64 = 200;
const DEADLINE: Duration = Duration::from_secs(60);

/// Turns of groups, batchers and appliers for each call, without the few that timers add.
fn turns_per_call(tally: &Tally) -> [u64; 3] {
    println!("{tally:?}");
    let turns = |actor| tally.turns.get(actor).copied().unwrap_or(0);
    ["group", "batcher", "applier"].map(|actor| (turns(actor) + CALLS / 2) / CALLS)
}

/// Counts one entry of each of many groups, all at once.
async fn entries_of_many_groups(cluster: &MemoryCluster) -> Tally {
    let mut led = Vec::new();
    for group in (2..).map(GroupId::new).take(GROUPS as usize) {
        cluster.create_group(group).await;
        led.push(cluster.node(cluster.leader(group, DEADLINE).await).group(group));
    }
    tally::begin();
    let call = |handle: GroupHandle| async move {
        handle.with_deadline(DEADLINE).propose(command(0)).await.expect("a healthy cluster");
    };
    led.into_iter().map(call).collect::<JoinSet<_>>().join_all().await;
    tally::end()
}

#[test]
fn an_entry_takes_seven_turns_on_three_nodes_and_a_read_one() {
    if crate::own_process::passed_in_child() {
        return;
    }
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

        tally::begin();
        for _ in 0..CALLS {
            leader.read_stale(GROUP, command(0), DEADLINE).await.expect("a healthy cluster");
        }
        assert_eq!(turns_per_call(&tally::end()), [0, 0, 0]);

        // An entry's appends and acknowledgements are four envelopes.
        let tally = entries_of_many_groups(&cluster).await;
        let to_links = tally.messages[type_name::<SendEnvelopes>()];
        assert!(to_links < GROUPS && tally.turns["peer_link"] < GROUPS, "{tally:?}");
        cluster.stop().await;
    });
}
