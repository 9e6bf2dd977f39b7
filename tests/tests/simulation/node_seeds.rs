//! Goal: whole nodes of production actors keep every promise, whatever the seed.
//!
//! Method: seeds of each workload of `sim::nodes`. The histories of concurrent clients also go to a search that trusts no log.
//! Broken variants show that the checks would notice.

use std::time::Duration;

use polyraft::{GroupId, NodeId};
use polyraft_tests::harness::ledger::command;
use polyraft_tests::harness::linearizability::{self, Contradiction, Heard, Log, Operation, Write};
use polyraft_tests::harness::lossy_transport::NetworkWeather;
use polyraft_tests::harness::memory_node::{
    MemoryCluster, MemoryOptions, NodeRemains, Threads, simulate, wait_until,
};
use polyraft_tests::sim::nodes::{Counts, Fault, Report, Run, Sabotage, Workload};
use tokio::time::Instant;

use crate::second_opinion::wrong_keys;

const SEEDS: u64 = 100;
/// One in so many seeds is run a second time.
const REPLAYED_ONE_IN: u64 = 10;

/// A seed that must pass, and now and then replay.
fn passed(workload: Workload, seed: u64) -> Report {
    let (run, report) = (Run::new(workload, seed), Run::new(workload, seed).play());
    assert_eq!(report.failure, None, "{}", run.command());
    if seed.is_multiple_of(REPLAYED_ONE_IN) {
        assert_eq!(run.play(), report, "seed {seed} does not replay");
    }
    report
}

/// The leader's clock is 4 s ahead for a while, and its log stalls.
#[test]
fn append_times_do_not_fall_under_the_next_leader() {
    passed(Workload::Kafka, 2_000_285);
}

#[test]
fn a_hundred_seeds_hold() {
    let (mut totals, mut keys) = (Counts::default(), 0);
    let mut searching = Duration::ZERO;
    for seed in 1..=SEEDS {
        let report = passed(Workload::Faults, seed);
        totals.add_all(&report.counts);
        let histories = report.histories.into_iter().map(|(_, operations)| operations);
        let began = std::time::Instant::now();
        let (wrong, searched) = wrong_keys(histories.collect());
        searching += began.elapsed();
        assert!(wrong.is_empty(), "seed {seed}: no order for {wrong:?}, and the log has one");
        keys += searched;
    }
    println!("{keys} keys have an order, found in {searching:?}; {:#?}", totals.0);
    let faults = Fault::ALL.iter().map(|fault| fault.as_str());
    let actors = polyraft_tests::harness::actor_kill::KINDS.iter().map(|kind| kind.as_str());
    let outcomes = [
        "acknowledged",
        "answered reads",
        "refused",
        "unknown",
        "answered late",
        "snapshot installed",
    ];
    let missing: Vec<_> =
        faults.chain(actors).chain(outcomes).filter(|what| totals.of(what) == 0).collect();
    assert!(missing.is_empty(), "too quiet: {missing:?} never happened");
    assert!(totals.of("acknowledged") > 20 * SEEDS && totals.of("answered reads") > 15 * SEEDS);
}

/// Seeds of a workload pass, each of `needed` happens in them, and the workload's broken variants are caught.
fn assert_holds(workload: Workload, seeds: u64, needed: &[&str]) {
    let mut totals = Counts::default();
    (1..=seeds).for_each(|seed| totals.add_all(&passed(workload, seed).counts));
    assert!(totals.of("acknowledged") > seeds, "too quiet: {totals:?}");
    assert!(needed.iter().all(|what| totals.of(what) > 0), "too quiet: {totals:?}");
    assert_catches(workload);
}

fn assert_catches(workload: Workload) {
    for sabotage in Sabotage::of(workload) {
        let (seed, failure) =
            sabotage.catch(workload).unwrap_or_else(|why| panic!("{sabotage:?}: {why}"));
        println!("{sabotage:?}: caught by seed {seed}: {failure}");
    }
}

#[test]
fn broken_ports_are_caught() {
    assert_catches(Workload::Faults);
}

#[test]
fn clusters_that_grow_in_their_files_lose_nothing() {
    assert_holds(
        Workload::Bootstrap,
        100,
        &["interrupted", "wiped", "served by some", "served by all"],
    );
}

#[test]
fn snapshots_take_the_place_of_state_and_log() {
    assert_holds(
        Workload::Snapshots,
        20,
        &["uncommitted tail", "failed installation", "overtaken", "sender replaced"],
    );
}

#[test]
fn clusters_that_change_reach_their_desired_state() {
    assert_holds(
        Workload::Members,
        10,
        &["node removed", "group moved", "group removed", "wiped", "damaged"],
    );
}

#[test]
fn a_careless_operator_loses_nothing() {
    assert_holds(Workload::Careless, 10, &["restored", "wiped", "change at risk"]);
}

#[test]
fn retries_duties_and_feeds_repeat_nothing() {
    let needed = ["timed out", "in the log again", "deposed", "expired", "snapshot", "term led"];
    assert_holds(Workload::Sessions, 20, &needed);
}

#[test]
fn restored_books_balance_and_no_consumer_skips() {
    let backups = ["backed up", "backup interrupted", "pruned", "restored in place", "new cluster"];
    let others = ["topic restored", "recovered", "node replaced", "retried in a lost partition"];
    assert_holds(Workload::Backups, 16, &[&backups[..], &others].concat());
}

#[test]
fn a_held_cluster_drops_no_batch_after_a_restore() {
    assert_holds(Workload::Held, 8, &["restarted", "refused for a shared epoch"]);
}

#[test]
fn disasters_cost_no_more_than_was_said() {
    let recoveries = ["recovered", "recovery interrupted", "lost as predicted", "fenced"];
    let others =
        ["new cluster", "replaced", "renamed", "wrong row found", "compared", "replaced from one"];
    assert_holds(Workload::Disasters, 30, &[&recoveries[..], &others].concat());
}

#[test]
fn equal_replicas_raise_no_alarm() {
    assert_holds(Workload::Comparisons, 30, &["compared all", "compared two", "crashed"]);
}

#[test]
fn damage_deletes_nothing_that_may_be_needed() {
    let needed = [
        "row hidden",
        "row brought back",
        "replica kept",
        "replica replaced",
        "any row hidden",
        "any row renamed",
        "any row brought back",
        "rows healed",
        "majority healed",
        "no sound replica",
        "log's end damaged",
        "all logs damaged",
        "backup beside damage",
        "stopped group restored",
        "node removed",
        "healed after a stop",
        "healed after a cut",
        "healed in place",
        "one of two healed",
        "entry flipped",
        "entry zeroed",
        "header zeroed",
        "all logs healed",
        "two logs healed",
        "recovered from a damaged log",
    ];
    assert_holds(Workload::Damage, 64, &needed);
}

#[test]
fn clients_go_on_while_a_node_is_half_broken() {
    assert_holds(Workload::Lasting, 60, &["lasting fault", "pipeline broken"]);
}

#[test]
fn an_absent_node_fills_no_disk_and_a_removed_one_takes_no_write() {
    let needed = ["logs cut", "logs kept", "knows its removal", "waits for peers"];
    assert_holds(Workload::Absence, 12, &needed);
}

#[test]
fn a_caller_that_waits_costs_no_other() {
    assert_holds(Workload::Waits, 10, &["polls cancelled", "answers delayed", "all restarted"]);
}

#[test]
fn kafkas_clients_lose_nothing_and_go_on() {
    let needed =
        ["held up", "refused", "joined", "removed user refused", "new producer", "senders stalled"];
    assert_holds(Workload::Kafka, 15, &needed);
}

#[test]
fn compaction_keeps_the_last_value_of_each_key() {
    let needed = ["held up", "reader", "all compacted", "deleted first", "retried after a restore"];
    assert_holds(Workload::Compaction, 15, &needed);
}

#[test]
fn transactions_are_whole_and_none_hangs() {
    let restores = ["restored", "topic restored", "coordinators restored"];
    let needed = [&restores[..], &["held up", "aborted", "fenced", "stalled"]].concat();
    assert_holds(Workload::Transactions, 15, &needed);
}

#[test]
fn etcds_clients_lose_nothing_and_go_on() {
    let needed = ["held up", "watch ended", "watcher", "locker", "removed user refused"];
    assert_holds(Workload::Etcd, 15, &needed);
}

#[test]
fn state_files_survive_disturbed_snapshots() {
    assert_holds(Workload::Files, 10, &["transfer"]);
}

#[test]
fn topics_keep_their_promises() {
    let needed = [
        "not_enough_replicas",
        "not_replicated",
        "leader moved",
        "topics changed",
        "resumed",
        "node dead",
        "upgraded",
        "version raised",
    ];
    assert_holds(Workload::Topics, 30, &needed);
    // The seeds that are replayed anyway miss every other scenario.
    for run in [1, 3, 5].map(|seed| Run::new(Workload::Topics, seed)) {
        assert_eq!(run.play(), run.play(), "{run:?} does not replay");
    }
}

/// Goal: TK-7, TR-8, RD-2. Method: a leader is cut off, silently: it steps down within two election
/// timeouts and answers neither read nor write after that. A follower is cut off for a minute and comes
/// back: the term stays.
#[test]
fn isolation_ends_a_leadership_and_changes_no_term() {
    const GROUP: GroupId = GroupId::new(1);
    const DEADLINE: Duration = Duration::from_secs(60);
    // Ticks of 20 ms, 50 to 99 of them.
    const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
    simulate(async {
        let cluster = MemoryCluster::start(3, MemoryOptions::new(Threads::One, 5));
        cluster.create_group(GROUP).await;
        let leader = cluster.leader(GROUP, DEADLINE).await;
        cluster.node(leader).propose(GROUP, command(1), DEADLINE).await.expect("a healthy group");
        let term = cluster.node(leader).status(GROUP).expect("it is here").term;
        let follower = cluster.node(leader % 3 + 1);
        cut_off(&cluster, follower.id, true);
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(follower.status(GROUP).expect("it is here").term, term, "it asks, first");
        cut_off(&cluster, follower.id, false);
        follower.propose(GROUP, command(2), DEADLINE).await.expect("it follows again");
        tokio::time::sleep(4 * ELECTION_TIMEOUT).await;
        for node in &cluster.nodes {
            assert_eq!(node.status(GROUP).expect("it is here").term, term, "node {}", node.id);
        }

        let (old, cut_at) = (cluster.node(leader), Instant::now());
        cut_off(&cluster, old.id, true);
        let read = old.read(GROUP, command(2), 3 * ELECTION_TIMEOUT);
        let write = old.propose(GROUP, command(3), ELECTION_TIMEOUT);
        let leads = || old.status(GROUP).is_some_and(|s| s.role.as_str() == "leader");
        let stepped_down = wait_until("it to step down", 2 * ELECTION_TIMEOUT, || !leads());
        let (read, write, ()) = tokio::join!(read, write, stepped_down);
        println!("stepped down, with every answer, after {:?}", cut_at.elapsed());
        assert!(read.is_err(), "an isolated leader answers no read: {read:?}");
        assert!(write.expect_err("nor a write").may_have_committed());
        let elected = || {
            cluster.nodes.iter().any(|n| {
                n.id != old.id && n.status(GROUP).is_some_and(|s| s.role.as_str() == "leader")
            })
        };
        wait_until("the others to elect one", DEADLINE, elected).await;
        cut_off(&cluster, old.id, false);
        cluster.stop().await;
    });
}

/// Cuts a node off without anybody being told, or ends that.
fn cut_off(cluster: &MemoryCluster, node: NodeId, off: bool) {
    for other in cluster.nodes.iter().map(|other| other.id).filter(|other| *other != node) {
        for (from, to) in [(node, other), (other, node)] {
            match off {
                true => cluster.network.cut(from, to),
                false => cluster.network.heal(from, to),
            }
        }
    }
}

/// Two writes of one key, and a read of the second.
fn history() -> (Log, Vec<Operation>) {
    let at = |index| (index, 0);
    let log = [1, 2].map(|number| (at(number), Write { number, key: 0 }));
    let operation = |number, index, value, writes| {
        let (began, heard) = (2 * number, Heard::Done { at: at(index), value });
        Operation { number, key: 0, writes, began, ended: began + 1, heard }
    };
    let operations =
        vec![operation(1, 1, 0, true), operation(2, 2, 1, true), operation(3, 2, 2, false)];
    (log.into(), operations)
}

/// Goal: the log's check and the search find the same to be wrong. Method: one sound history, and three
/// that a stale read, a lost write and a repeated write would make.
#[test]
fn both_opinions_catch_a_wrong_history() {
    let both = |log: &Log, operations: &[Operation]| {
        let is_wrong = !wrong_keys(vec![operations.to_vec()]).0.is_empty();
        (linearizability::check(log, operations).err(), is_wrong)
    };
    let (log, operations) = history();
    assert_eq!(both(&log, &operations), (None, false));

    let mut stale = operations.clone();
    stale[2].heard = Heard::Done { at: (1, 0), value: 1 };
    let found = both(&log, &stale);
    assert!(matches!(found, (Some(Contradiction::OutOfOrder(..)), true)), "{found:?}");

    let mut lost = log.clone();
    lost.remove(&(2, 0));
    let mut unseen = operations.clone();
    unseen[2].heard = Heard::Done { at: (1, 0), value: 1 };
    let found = both(&lost, &unseen);
    assert!(matches!(found, (Some(Contradiction::Lost(..)), true)), "{found:?}");

    let mut repeated = log.clone();
    repeated.insert((3, 0), Write { number: 1, key: 0 });
    let mut seen = operations.clone();
    seen[2].heard = Heard::Done { at: (3, 0), value: 1 };
    let found = both(&repeated, &seen);
    assert!(matches!(found, (Some(Contradiction::AppliedTwice { .. }), true)), "{found:?}");
}

const FIRST: GroupId = GroupId::new(1);

/// Nodes that wait for others before they bootstrap groups, on a network that loses and repeats.
fn by_consent(seed: u64) -> MemoryOptions {
    let mut options = MemoryOptions::new(Threads::One, seed);
    options.bootstraps_by_consent = true;
    options.weather = NetworkWeather {
        loses_heartbeats: false,
        delay: Duration::from_millis(2),
        jitter: Duration::from_millis(20),
        loss_per_mille: 100,
        repeat_per_mille: 100,
        repeats_requests: false,
    };
    options
}

/// Goal: what one node was told stays in view when two are added. Method: it is alone and takes a write; then
/// all list three nodes and start in every order. The new ones wait, for a minute and as long as it takes.
#[test]
fn nodes_that_are_added_stay_out_of_the_way_of_data() {
    for (seed, order) in [[1, 2, 3], [2, 1, 3], [2, 3, 1]].into_iter().enumerate() {
        simulate(async {
            let mut cluster = MemoryCluster::start(1, by_consent(seed as u64));
            cluster.create_group(FIRST).await;
            cluster.leader(FIRST, Duration::from_secs(60)).await;
            let deadline = Duration::from_secs(10);
            cluster.node(1).propose(FIRST, command(1), deadline).await.expect("it leads");
            let mut remains = Some(cluster.stop_node(1).await);
            cluster.list(3);
            for node in order {
                let of_node = if node == 1 { remains.take() } else { None };
                cluster.restart(node, of_node.unwrap_or_default());
                cluster.create_missing(node, FIRST).await;
            }
            let waits = |node: u64| {
                cluster
                    .node(node)
                    .api
                    .waits_for()
                    .iter()
                    .map(ToString::to_string)
                    .collect::<Vec<_>>()
            };
            let expected = ["node 1 has data: group 1 with members on nodes 1"];
            wait_until("both to find the data", Duration::from_secs(60), || {
                waits(2) == expected && waits(3) == expected
            })
            .await;
            tokio::time::sleep(Duration::from_secs(60)).await;
            assert!([2, 3].iter().all(|node| !cluster.node(*node).cell(FIRST).is_stored()));
            let status = || cluster.node(1).status(FIRST).expect("it is here");
            wait_until("node 1 to lead", Duration::from_secs(60), || {
                status().role.as_str() == "leader" && status().applied.get() > 1
            })
            .await;
            cluster.stop().await;
        });
    }
}

/// Goal: a new cluster exists once all of its nodes are there, and needs a majority from then on. Method: the
/// third node comes ten seconds late; then the first one stops.
#[test]
fn a_new_cluster_waits_for_its_last_node_once() {
    simulate(async {
        let mut cluster = MemoryCluster::start(2, by_consent(7));
        for node in [1, 2] {
            cluster.stop_node(node).await;
        }
        cluster.list(3);
        for node in [1, 2] {
            cluster.restart(node, NodeRemains::default());
            cluster.create_missing(node, FIRST).await;
        }
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert!([1, 2].iter().all(|node| !cluster.node(*node).cell(FIRST).is_stored()));
        cluster.restart(3, NodeRemains::default());
        cluster.create_missing(3, FIRST).await;
        cluster.leader(FIRST, Duration::from_secs(60)).await;
        let is_stored = |node: &u64| cluster.node(*node).cell(FIRST).is_stored();
        wait_until("every node", Duration::from_secs(60), || [1, 2, 3].iter().all(is_stored)).await;
        cluster.stop_node(1).await;
        let leader = cluster.leader(FIRST, Duration::from_secs(60)).await;
        let deadline = Duration::from_secs(10);
        cluster.node(leader).propose(FIRST, command(1), deadline).await.expect("two of three");
        cluster.stop().await;
    });
}
