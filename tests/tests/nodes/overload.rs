//! Goal: under sustained overload a group answers `Ok` for most of what it can apply and refuses the
//! rest at once, and under a moderate load it refuses nothing (BP-10, AP-2).
//! Method: three whole nodes in virtual time, whose machines take 20 ms for an entry of up to a hundred
//! commands. Units of twenty commands arrive at a fixed rate, each with a deadline of 2 s, whatever
//! becomes of the earlier ones. The queue has room for 13 s of them. Apart from that, urgent proposals have bulk work
//! beside them (BP-8), entries follow the rate (BP-6), and a leader whose transfer hangs refuses what it is sent, until
//! it gives up.

use std::time::Duration;

use polyraft::{GroupHandle, GroupId, NodeId};
use polyraft_actors::runtime::guard::{Kill, KillMode};
use polyraft_actors::runtime::mailbox::ActorKind;
use polyraft_actors::supervisor::actor_target::{ActorTarget, Disturbance};
use polyraft_core::error::ProposeError;
use polyraft_core::proposals::batch_config::BatchConfig;
use polyraft_core::proposals::priority::Priority;
use polyraft_harness::load::OpenLoop;
use polyraft_tests::harness::ledger::command;
use polyraft_tests::harness::memory_node::{
    MemoryCluster, MemoryOptions, Threads, simulate, wait_until,
};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const GROUP: GroupId = GroupId::new(1);
const ENTRY_TAKES: Duration = Duration::from_millis(20);
/// Commands per second that are applied, if entries are full.
const CAPACITY: u64 = 5_000;
const UNIT_COMMANDS: u64 = 20;
const DEADLINE: Duration = Duration::from_secs(2);
const STEP: Duration = Duration::from_millis(5);

/// What became of the commands of a load.
#[derive(Debug, Default)]
struct Heard {
    offered: u64,
    applied: u64,
    overloaded: u64,
    other: u64,
    longest_refusal: Duration,
}

impl Heard {
    fn note(&mut self, took: Duration, outcome: Option<ProposeError>) {
        match outcome {
            None => self.applied += UNIT_COMMANDS,
            Some(ProposeError::Overloaded { .. }) => {
                self.overloaded += UNIT_COMMANDS;
                self.longest_refusal = self.longest_refusal.max(took);
            }
            Some(_) => self.other += UNIT_COMMANDS,
        }
    }
}

/// One unit; an answer after its deadline is none.
async fn call(
    handle: GroupHandle,
    first: u64,
    priority: Priority,
) -> (Duration, Option<ProposeError>) {
    let began = Instant::now();
    let commands = (first..first + UNIT_COMMANDS).map(command).collect();
    let handle = handle.with_deadline(DEADLINE).with_priority(priority);
    let error = match timeout(DEADLINE, handle.propose_batch(commands)).await {
        Ok(outcome) => outcome.err(),
        Err(_) => Some(ProposeError::TimedOut { group: GROUP, deadline: DEADLINE }),
    };
    (began.elapsed(), error)
}

async fn offer(handle: &GroupHandle, rate: u64, time: Duration, priority: Priority) -> Heard {
    let (mut heard, rate) = (Heard::default(), (rate, Duration::from_secs(UNIT_COMMANDS)));
    let unit = |number, _| call(handle.clone(), number * UNIT_COMMANDS, priority);
    let note = |(took, outcome)| heard.note(took, outcome);
    let load = OpenLoop { rate, step: STEP, in_flight_max: usize::MAX };
    let offered = load.run(|elapsed| elapsed >= time, unit, note).await;
    Heard { offered: offered.calls * UNIT_COMMANDS, ..heard }
}

/// Three slow nodes with a group.
async fn slow_cluster(seed: u64) -> MemoryCluster {
    let mut options = MemoryOptions::new(Threads::One, seed);
    options.slice_takes = ENTRY_TAKES;
    options.settings.batch = BatchConfig::default();
    options.settings.applier.slice_bytes_max = 1; // An entry each.
    let cluster = MemoryCluster::start(3, options);
    cluster.create_group(GROUP).await;
    cluster
}

/// What a cluster answers to `rate` commands per second; nobody is elected meanwhile.
fn overload(rate: u64, time: Duration) -> Heard {
    simulate(async move {
        let cluster = slow_cluster(rate).await;
        let leader = cluster.leader(GROUP, Duration::from_secs(60)).await;
        let term = || cluster.node(leader).status(GROUP).expect("the group runs").term;
        let before = term();
        let heard = offer(&cluster.node(leader).group(GROUP), rate, time, Priority::Normal).await;
        assert_eq!(term(), before, "an election under load");
        cluster.stop().await;
        heard
    })
}

fn check_goodput(times: u64, time: Duration) {
    let heard = overload(times * CAPACITY, time);
    println!("{times} times what can be applied: {heard:?}");
    let can_be_applied = CAPACITY * time.as_secs();
    assert!(heard.applied * 10 >= can_be_applied * 8, "{can_be_applied} can be: {heard:?}");
    assert!(heard.overloaded > heard.other, "most of the rest is refused early: {heard:?}");
    assert!(heard.longest_refusal < ENTRY_TAKES, "a refusal waits for nothing: {heard:?}");
}

#[test]
fn twice_what_can_be_applied_costs_little_of_it() {
    check_goodput(2, Duration::from_secs(10));
}

#[test]
fn twenty_times_what_can_be_applied_costs_little_of_it() {
    check_goodput(20, Duration::from_secs(10));
}

#[test]
fn a_moderate_load_is_refused_nothing() {
    let heard = overload(CAPACITY / 2, Duration::from_secs(10));
    assert_eq!((heard.overloaded, heard.other), (0, 0), "{heard:?}");
    assert_eq!(heard.applied, heard.offered);
}

/// What 99 of 100 urgent units take beside `rate` commands per second of low priority, and what becomes of those.
fn urgent(rate: u64, time: Duration) -> (Duration, Heard) {
    simulate(async move {
        let cluster = slow_cluster(rate).await;
        let leader = cluster.leader(GROUP, Duration::from_secs(60)).await;
        let handle = cluster.node(leader).group(GROUP);
        let urgent = async {
            let (mut took, began) = (Vec::new(), Instant::now());
            while began.elapsed() < time {
                tokio::time::sleep(Duration::from_millis(33)).await;
                let (latency, error) =
                    call(handle.clone(), took.len() as u64, Priority::High).await;
                assert!(error.is_none(), "{error:?}");
                took.push(latency);
            }
            took.sort();
            took[took.len() * 99 / 100]
        };
        let answer = tokio::join!(urgent, offer(&handle, rate, time, Priority::Low));
        cluster.stop().await;
        answer
    })
}

#[test]
fn urgent_proposals_take_at_most_twice_as_long_beside_bulk_work() {
    let time = Duration::from_secs(10);
    let ((alone, _), (beside, bulk)) = (urgent(0, time), urgent(2 * CAPACITY, time));
    println!("{alone:?} alone, {beside:?} beside {bulk:?}");
    assert!(beside <= 2 * alone, "{beside:?} instead of {alone:?}");
    assert!(bulk.applied * 20 >= CAPACITY * time.as_secs(), "bulk work starves: {bulk:?}");
}

/// Proposes `burst` commands every `step`, whatever becomes of the earlier ones. Returns the commands per entry.
async fn mean_batch(handle: &GroupHandle, (burst, step): (u64, Duration), time: Duration) -> u64 {
    let (began, before, mut calls) = (Instant::now(), handle.status().last, JoinSet::new());
    let mut steps = tokio::time::interval(step);
    while steps.tick().await < began + time {
        for number in 0..burst {
            calls.spawn(propose(handle.clone(), number));
        }
    }
    calls.join_all().await.len() as u64 / handle.status().last.distance_from(before)
}

async fn propose(handle: GroupHandle, number: u64) {
    let proposed = handle.with_deadline(DEADLINE).propose(command(number)).await;
    proposed.expect("a healthy cluster");
}

/// Goal: BP-6. Method: 10, 10,000 and again 10 commands per second, on nodes whose machines take no time.
#[test]
fn entries_grow_within_a_second_and_shrink_within_two() {
    simulate(async {
        let mut options = MemoryOptions::new(Threads::One, 1);
        options.settings.batch = BatchConfig::default();
        let cluster = MemoryCluster::start(3, options);
        cluster.create_group(GROUP).await;
        let handle =
            cluster.node(cluster.leader(GROUP, Duration::from_secs(60)).await).group(GROUP);
        let (few, many) = ((1, Duration::from_millis(100)), (10, Duration::from_millis(1)));
        let mut means = Vec::new();
        for load in [few, few, many, few, few] {
            means.push(mean_batch(&handle, load, Duration::from_secs(1)).await);
        }
        assert!(matches!(means[..], [_, 1, (50..), _, 1]), "commands per entry: {means:?}");
        cluster.stop().await;
    });
}

/// What a leader refuses goes back in line: not round and round without a pause, in which virtual time
/// would stand still and this test never end; and not with a deadline that begins anew.
#[test]
fn a_transfer_that_hangs_costs_neither_a_core_nor_a_deadline() {
    simulate(async {
        let cluster = MemoryCluster::start(3, MemoryOptions::new(Threads::One, 7));
        cluster.create_group(GROUP).await;
        let leader = cluster.leader(GROUP, Duration::from_secs(60)).await;
        let (node, successor) = (cluster.node(leader), leader % 3 + 1);
        cluster.isolate(successor, true);
        assert!(node.group(GROUP).transfer_leader(NodeId::new(successor)));
        let short = Duration::from_millis(100);
        let patient = node.propose(GROUP, command(1), Duration::from_secs(30));
        let hasty = async {
            let began = Instant::now();
            (node.propose(GROUP, command(2), short).await, began.elapsed())
        };
        let (patient, (hasty, took)) = tokio::join!(patient, hasty);
        assert!(patient.is_ok(), "the transfer is given up: {patient:?}");
        assert!(hasty.is_err() && took < 2 * short, "{hasty:?} after {took:?}");
        cluster.stop().await;
    });
}

/// Goal: a proposal that never left its node is known not to be proposed. Method: a follower whose link to the leader
/// is dead, and stays so.
#[test]
fn a_proposal_that_no_link_takes_goes_back_in_line() {
    simulate(async {
        let cluster = MemoryCluster::start(3, MemoryOptions::new(Threads::One, 7));
        cluster.create_group(GROUP).await;
        let leader = cluster.leader(GROUP, Duration::from_secs(60)).await;
        let node = cluster.node(leader % 3 + 1);
        node.parts.stop_supervision();
        let kill = Disturbance::Kill(Kill { mode: KillMode::Stop });
        let is_gone = ActorTarget::LinkTo(NodeId::new(leader)).disturb(&node.parts, kill).unwrap();
        wait_until("the link is gone", DEADLINE, is_gone).await;
        let deadline = Duration::from_millis(95);
        let outcome = node.propose(GROUP, command(1), deadline).await;
        assert_eq!(outcome, Err(ProposeError::Expired { group: GROUP, deadline }));
        cluster.stop().await;
    });
}

/// Goal: a full queue refuses, and what expires in it is never proposed (BP-10, RT-2). Method: a machine that hangs holds the
/// only batch that may be in flight.
#[test]
fn the_queue_is_bounded_and_the_expired_are_not_proposed() {
    simulate(async {
        let mut options = MemoryOptions::new(Threads::One, 7);
        options.settings.batch = BatchConfig { in_flight_max: 1, ..BatchConfig::tiny() };
        let queue_max = options.settings.batch.queue_commands_max as u64;
        let cluster = MemoryCluster::start(1, options);
        cluster.create_group(GROUP).await;
        let node = cluster.node(cluster.leader(GROUP, Duration::from_secs(60)).await);
        let propose = |number, deadline| {
            let group = node.group(GROUP).with_deadline(deadline);
            tokio::spawn(async move { group.propose(command(number)).await })
        };
        node.gate.shut(ActorKind::Applier, true);
        let first = propose(1, 10 * DEADLINE);
        sleep(DEADLINE / 10).await;
        let waiting = Vec::from_iter((0..queue_max).map(|at| propose(10 + at, DEADLINE)));
        sleep(DEADLINE / 10).await;
        let refused = propose(2, DEADLINE).await.expect("it does not panic");
        assert!(matches!(refused, Err(ProposeError::Overloaded { .. })), "{refused:?}");
        for outcome in waiting {
            let outcome = outcome.await.expect("it does not panic");
            assert_eq!(outcome, Err(ProposeError::Expired { group: GROUP, deadline: DEADLINE }));
        }
        node.gate.shut(ActorKind::Applier, false);
        let first = first.await.expect("it does not panic").expect("it was in flight");
        let next = propose(3, 10 * DEADLINE).await.expect("it does not panic");
        assert_eq!(next.expect("the queue is empty").index, first.index.next());
        let stats = node.group(GROUP).batcher_stats().await.expect("the batcher runs");
        assert_eq!(stats.cut_commands, 2);
        cluster.stop().await;
    });
}
