//! Goal: callers learn the lowest version of a group's machines, panics are reported with their place, and all replicas
//! skip a command or none does.
//!
//! Method: whole nodes in virtual time, with ledgers that fail at one number. A restart can bring a corrected one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use polyraft::{
    ApplyContext, ApplyError, GroupEvent, LogIndex, ReplicaError, Response, State, StateMachine,
};
use polyraft_core::wire::registry_wire::{RegistryBody, RegistryFrame, is_registry_frame};
use polyraft_tests::harness::ledger::Ledger;

use super::*;

const POISON: u64 = 666;
const SKIPPED: &[(u64, u64)] = &[(1, 1), (2, 1), (3, 1)];
const APPLIED: &[(u64, u64)] = &[(1, 1), (2, 1), (3, 1), (POISON, 1)];

fn panicking() -> Ledger {
    Ledger { panics_at: Some(POISON), ..Ledger::default() }
}

fn failing() -> Ledger {
    Ledger { fails_at: Some(POISON), ..Ledger::default() }
}

fn options<M: StateMachine>(make: impl Fn(u64) -> M + Send + Sync + 'static) -> MemoryOptions {
    let mut options = MemoryOptions::new(Threads::One, 1);
    options.weather.delay = Duration::from_millis(2);
    options.machine = Arc::new(move |node, _| Box::new(make(node.get())));
    options
}

async fn without_registry(nodes: u64, options: MemoryOptions) -> MemoryCluster {
    let cluster = MemoryCluster::start(nodes, options);
    cluster.create_group(GROUP).await;
    cluster.leader(GROUP, DEADLINE).await;
    cluster
}

/// Adds a group, and waits until every node votes in the registry.
async fn add_group(cluster: &MemoryCluster, nodes: &[u64]) -> GroupId {
    let added = cluster.node(1).api.add_group("added", nodes.iter().copied().map(NodeId::new));
    let group = added.await.expect("a new name");
    wait_until("the replicas", DEADLINE, || {
        let is_whole = |node| voters(node, REGISTRY_GROUP).len() == cluster.nodes.len();
        cluster.nodes.iter().all(is_whole)
            && nodes.iter().all(|id| voters(cluster.node(*id), group) == nodes)
    })
    .await;
    group
}

fn fault(node: &MemoryNode, group: GroupId) -> Option<String> {
    let Health::Faulted(reason) = node.status(group)?.health else { return None };
    Some(reason)
}

/// Commits the poison as command 1 of an entry. Returns that entry, and the reason of a replica's fault.
async fn poison(cluster: &MemoryCluster, through: u64, group: GroupId) -> (LogIndex, String) {
    let node = cluster.node(through);
    node.propose(group, command(1), DEADLINE).await.expect("it serves");
    let handle = node.group(group).with_deadline(Duration::from_secs(1));
    let _ = handle.propose_batch([2, POISON, 3].map(command).into()).await;
    let reason = || cluster.nodes.iter().find_map(|node| fault(node, group));
    wait_until("a fault", DEADLINE, || reason().is_some()).await;
    let reason = reason().expect("it was just seen");
    let (_, rest) = reason.split_once(&format!("group {group}, entry ")).expect(&reason);
    let (index, _) = rest.split_once(", command 1: ").expect(&reason);
    (LogIndex::new(index.parse().expect(&reason)), reason)
}

fn has_passed(node: &MemoryNode, group: GroupId, index: LogIndex) -> bool {
    node.status(group).is_some_and(|it| it.health == Health::Healthy && it.applied >= index)
}

/// A replica's own state, once it has applied `index`.
async fn state(node: &MemoryNode, group: GroupId, index: LogIndex) -> Vec<(u64, u64)> {
    wait_until("the entry to be applied", DEADLINE, || has_passed(node, group, index)).await;
    counts(&node.read_stale(group, Bytes::new(), DEADLINE).await.expect("it serves"))
}

async fn restart_corrected(cluster: &mut MemoryCluster, id: u64) {
    cluster.options.machine = Arc::new(|_, _| Box::new(Ledger::default()));
    let remains = cluster.crash_node(id).await;
    cluster.restart(id, remains);
}

#[test]
fn every_replica_skips_a_command_also_in_a_replay_and_after_a_move() {
    for (ledger, message) in [(panicking(), "panics at 666"), (failing(), "666 is refused")] {
        simulate(async {
            let mut cluster = without_registry(4, options(move |_| ledger.clone())).await;
            let group = add_group(&cluster, &[1, 2, 3]).await;
            let (index, reason) = poison(&cluster, 1, group).await;
            assert!(reason.contains(message), "{reason}");
            let api = cluster.node(4).api.clone();
            let mistaken = api.skip_command(group, index, 0).await;
            assert_eq!(mistaken, Err(ReplicaError::NotStopped(Some((index, 1)))));
            for _ in 0..2 {
                assert_eq!(api.skip_command(group, index, 1).await, Ok(()));
            }
            assert!(registry(cluster.node(1)).await.skipped(group).eq([(index, 1)]));
            for id in [3, 2, 1] {
                assert_eq!(state(cluster.node(id), group, index).await, SKIPPED);
            }
            let moved = Command::MoveGroup { group, placement: on(&[2, 3, 4]) };
            tell(cluster.node(1), moved).await.expect("it is known");
            restart_corrected(&mut cluster, 3).await;
            for id in [3, 4] {
                assert_eq!(state(cluster.node(id), group, index).await, SKIPPED);
            }
            cluster.stop().await;
        });
    }
}

#[test]
fn a_replica_that_has_applied_or_is_away_prevents_a_skip_and_a_corrected_machine_needs_none() {
    simulate(async {
        let make = |node| if node == 3 { panicking() } else { Ledger::default() };
        let mut cluster = without_registry(3, options(make)).await;
        let group = add_group(&cluster, &[1, 2, 3]).await;
        let (index, _) = poison(&cluster, 1, group).await;
        assert_eq!(state(cluster.node(1), group, index).await, APPLIED);
        let api = cluster.node(1).api.clone();
        let refused = api.skip_command(group, index, 1).await;
        assert_eq!(refused, Err(ReplicaError::Applied(NodeId::new(1))));
        cluster.isolate(3, true);
        let refused = api.skip_command(group, index, 1).await;
        assert_eq!(refused, Err(ReplicaError::NoAnswer(NodeId::new(3))));
        restart_corrected(&mut cluster, 3).await;
        assert_eq!(state(cluster.node(3), group, index).await, APPLIED);
        cluster.stop().await;
    });
}

/// The group's only replica needs no peer to apply the command.
#[test]
fn a_corrected_machine_that_has_missed_the_decision_does_not_apply_the_command() {
    simulate(async {
        let mut cluster = without_registry(3, options(|_| failing())).await;
        let group = add_group(&cluster, &[3]).await;
        let (index, _) = poison(&cluster, 3, group).await;
        assert_eq!(cluster.node(1).api.skip_command(group, index, 1).await, Ok(()));
        restart_corrected(&mut cluster, 3).await;
        cluster.isolate(3, true);
        let node = cluster.node(3);
        let is_there = || fault(node, group).is_some() || has_passed(node, group, index);
        wait_until("the replay", DEADLINE, is_there).await;
        cluster.isolate(3, false);
        assert_eq!(state(node, group, index).await, SKIPPED);
        cluster.stop().await;
    });
}

#[test]
fn a_hold_without_a_decision_survives_a_restart_and_then_ends() {
    simulate(async {
        let (mut options, is_held) = (options(|_| failing()), AtomicBool::new(false));
        options.rewrite = Arc::new(move |_, _, frame: Bytes| {
            if is_registry_frame(&frame) {
                match RegistryFrame::decode(frame.clone()).ok()?.body {
                    RegistryBody::AskMachine(_, Some(_)) => is_held.store(true, Relaxed),
                    RegistryBody::Machine(_) if is_held.load(Relaxed) => return None,
                    _ => {}
                }
            }
            Some(frame)
        });
        let mut cluster = without_registry(3, options).await;
        let group = add_group(&cluster, &[3]).await;
        let (index, _) = poison(&cluster, 3, group).await;
        let failed = cluster.node(1).api.skip_command(group, index, 1).await;
        assert_eq!(failed, Err(ReplicaError::NoAnswer(NodeId::new(3))));
        restart_corrected(&mut cluster, 3).await;
        let node = cluster.node(3);
        let waits = || fault(node, group).is_some_and(|why| why.contains("waits for the registry"));
        wait_until("the hold", DEADLINE, waits).await;
        assert_eq!(state(node, group, index).await, APPLIED);
        cluster.stop().await;
    });
}

#[test]
fn a_single_panic_is_reported_and_heals() {
    simulate(async {
        let is_made = AtomicBool::new(false);
        let make =
            move |_| if is_made.swap(true, Relaxed) { Ledger::default() } else { panicking() };
        let cluster = without_registry(1, options(make)).await;
        let (node, mut panics) = (cluster.node(1), Vec::new());
        let mut events = node.group(GROUP).subscribe();
        let _ = node.group(GROUP).propose_batch([1, 2, POISON, 3].map(command).into()).await;
        wait_until("the report", DEADLINE, || {
            if let Ok(GroupEvent::MachinePanicked { index, sub_index, reason }) = events.try_recv()
            {
                assert!(reason.contains("panicked in apply: the ledger panics at 666"), "{reason}");
                assert_eq!(sub_index, Some(2));
                panics.push(index);
            }
            !panics.is_empty()
        })
        .await;
        assert_eq!(state(node, GROUP, panics[0]).await, APPLIED);
        cluster.stop().await;
    });
}

/// Has this version, and cannot open if that is 0.
struct Versioned(u32);

impl StateMachine for Versioned {
    fn machine_version(&self) -> u32 {
        self.0
    }

    fn open(&mut self, _: &dyn State) -> Result<(), ApplyError> {
        assert!(self.0 > 0, "too old");
        Ok(())
    }

    fn apply(
        &mut self,
        _: &mut dyn State,
        _: &ApplyContext,
        _: &[u8],
    ) -> Result<Response, ApplyError> {
        Ok(Response::Accepted(Bytes::new()))
    }

    fn query(&self, _: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        Ok(Bytes::new())
    }
}

#[test]
fn a_panic_in_open_shows_its_message() {
    simulate(async {
        let cluster = MemoryCluster::start(1, options(|_| Versioned(0)));
        let node = cluster.node(1);
        let _ = node.create_group(GROUP, &[node.id]).await;
        let shows = || fault(node, GROUP).is_some_and(|why| why.ends_with("in open: too old"));
        wait_until("the message", DEADLINE, shows).await;
        cluster.stop().await;
    });
}

#[test]
fn the_lowest_version_counts_every_replica_and_those_to_come() {
    simulate(async {
        let cluster = without_registry(3, options(|node| Versioned(10 - node as u32))).await;
        let api = &cluster.node(1).api;
        assert_eq!(api.machine_version(GROUP).await, Ok(7));
        let alone = add_group(&cluster, &[2]).await;
        assert_eq!(api.machine_version(alone).await, Ok(8));
        // Another group: that one would keep node 3 out from now on.
        let group = api.add_group("moved", [NodeId::new(2)]).await.expect("a new name");
        wait_until("its replica", DEADLINE, || voters(cluster.node(2), group) == [2]).await;
        cluster.isolate(3, true);
        let moved = Command::MoveGroup { group, placement: on(&[2, 3]) };
        tell(cluster.node(1), moved).await.expect("it is known");
        assert_eq!(api.machine_version(group).await, Err(ReplicaError::NoAnswer(NodeId::new(3))));
        cluster.isolate(3, false);
        wait_until("the move", DEADLINE, || voters(cluster.node(3), group) == [2, 3]).await;
        assert_eq!(api.machine_version(group).await, Ok(7));
        cluster.stop().await;
    });
}
