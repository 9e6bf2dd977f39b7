//! Goal: clients go on beside a half-working replica, or the verdict says why not.
//! Method: four nodes in memory with virtual time; the fourth has no replica of the group.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use polyraft::testing::harness::ledger::command;
use polyraft::{Bytes, GroupHandle, GroupId, Impairment, NodeId, Outage};
use polyraft_actors::disk::log_writer_progress::RECENT_WRITES;
use polyraft_actors::runtime::guard::KillMode;
use polyraft_actors::runtime::mailbox::{ActorKind, MAILBOXES};
use polyraft_actors::runtime::stall::Stall;
use polyraft_actors::supervisor::actor_target::{ActorTarget, Disturbance};
use polyraft_core::cluster::cluster_version::NEWEST;
use polyraft_core::mutation::Mutation;
use polyraft_core::ports::Lane;
use polyraft_service::cluster::cluster_view::ClusterView;
use polyraft_tests::harness::actor_kill::kill_of;
use polyraft_tests::harness::memory_node::{
    MemoryCluster, MemoryNode, MemoryOptions, Threads, simulate, wait_until,
};
use tokio::time::{sleep, timeout};

pub(crate) const NAME: &str = "three";
pub(crate) const DEADLINE: Duration = Duration::from_secs(90);
/// Every fault has counted by then.
pub(crate) const SETTLED: Duration = Duration::from_secs(9);

/// Node 1 leads the group.
pub(crate) async fn start() -> (MemoryCluster, GroupId) {
    start_with(4, 3).await
}

pub(crate) async fn start_with(nodes: u64, voters: u64) -> (MemoryCluster, GroupId) {
    let options = MemoryOptions::new(Threads::One, 1);
    let (cluster, group) = start_with_group(options, nodes, (NAME, voters)).await;
    handle(&cluster, 4).propose(command(1)).await.expect("all nodes run");
    sleep(SETTLED).await;
    (cluster, group)
}

/// A cluster with a group on the first `voters` nodes, which node 1 leads.
pub(crate) async fn start_with_group(
    mut options: MemoryOptions,
    nodes: u64,
    (name, voters): (&str, u64),
) -> (MemoryCluster, GroupId) {
    options.weather.delay = Duration::from_millis(1);
    let cluster = MemoryCluster::start(nodes, options);
    cluster.create_group(GroupId::new(1)).await;
    let api = &cluster.node(1).api;
    let group = api.add_group(name, (1..=voters).map(NodeId::new)).await.expect("all nodes run");
    let knows_it = |node: &MemoryNode| {
        node.api.cluster_version() == NEWEST
            && node.api.open_changes() == 0
            && node.api.group(name).is_some()
            && node.api.leadership(group).is_some_and(|led| !led.is_under_replicated())
    };
    wait_until("the group", DEADLINE, || cluster.nodes.iter().all(knows_it)).await;
    api.move_leader(group, NodeId::new(1)).await.expect("it is in sync");
    (cluster, group)
}

/// Nobody waits for the answer.
pub(crate) fn propose_beside(group: &GroupHandle, number: u64) {
    let group = group.clone();
    tokio::spawn(async move { group.propose(command(number)).await });
}

pub(crate) fn handle(cluster: &MemoryCluster, node: u64) -> GroupHandle {
    cluster.node(node).api.group(NAME).expect("it is known").with_deadline(SETTLED)
}

#[test]
fn a_follower_whose_actor_hangs_is_bypassed() {
    simulate(async {
        let (cluster, group) = start().await;
        let victim = cluster.node(2);
        victim.gate.shut(ActorKind::Group, true);
        handle(&cluster, 1).propose(command(2)).await.expect("a majority is sound");
        handle(&cluster, 2).read(Bytes::new()).await.expect("another replica answers");
        handle(&cluster, 2).propose(command(3)).await.expect("another replica takes it");
        let impairments = victim.api.fitness().impairments();
        assert!(matches!(impairments[..], [Impairment::StuckReplicas { .. }]), "{impairments:?}");
        victim.gate.shut(ActorKind::Group, false);
        wait_until("its return", DEADLINE, || !victim.cell(group).is_bypassed()).await;
        cluster.stop().await;
    });
}

/// The group is idle at first, so its followers trust the leader's node.
#[test]
fn clients_go_on_whichever_actor_hangs() {
    for (actor, victim) in MAILBOXES.iter().flat_map(|row| [(row.actor, 1), (row.actor, 2)]) {
        simulate(async {
            let (cluster, group) = start().await;
            let (case, hung) = (format!("{actor:?} on {victim}"), cluster.node(victim));
            let is_cut_off = matches!(actor, ActorKind::Tick | ActorKind::PeerLink);
            hung.gate.shut(actor, true);
            for node in (1..=4).rev().filter(|node| !is_cut_off || *node != victim) {
                let quick = handle(&cluster, node).with_deadline(Duration::from_secs(6));
                let applied = quick.propose(command(10 + node)).await;
                assert!(applied.is_ok(), "{case}, through {node}: {applied:?}");
                let answer = quick.read(Bytes::new()).await;
                assert!(answer.is_ok(), "{case}, through {node}: {answer:?}");
            }
            sleep(SETTLED).await;
            assert_eq!(hung.api.fitness().is_cut_off_from(group), is_cut_off, "{case}");
            assert!(!is_cut_off || !hung.api.unready().is_empty(), "{case}");
            assert_eq!(cluster.node(4).api.fitness().outage(group), None, "{case}");
            assert!(!is_cut_off || !cluster.node(3).api.fitness().keeps_up(hung.id), "{case}");
            let leader = cluster.node(4).api.leadership(group).map(|led| led.leader);
            assert!(is_cut_off || handle(&cluster, victim).status().leader == leader, "{case}");
            let status = cluster.node(3).cell(group).status();
            let keeps = cluster.node(3).parts.would_keep_leading(hung.id, &status);
            assert!(!is_cut_off || !keeps, "{case}: the leadership may return");
            let added = cluster.node(3).api.add_group("new", (1..=3).map(NodeId::new)).await;
            assert!(added.is_ok(), "{case}: {added:?}");
            if matches!(actor, ActorKind::Supervisor | ActorKind::Steward) {
                assert!(hung.api.unready().iter().any(|it| it.ends_with(" hangs")), "{case}");
                sleep(Duration::from_secs(1)).await;
                let new = hung.api.find_group("new").await.ok().flatten().expect("it was added");
                let applied = new.propose(command(1)).await;
                assert!(applied.is_ok(), "{case}: {applied:?}");
            }
            hung.gate.shut(actor, false);
            handle(&cluster, victim).propose(command(20)).await.expect("all nodes are sound");
            let is_back = || hung.api.unready().is_empty() && !hung.cell(group).is_bypassed();
            wait_until(&case, DEADLINE, is_back).await;
            cluster.stop().await;
        });
    }
}

#[test]
fn actors_that_hang_on_all_replicas_are_an_outage() {
    for actor in [ActorKind::Batcher, ActorKind::Group] {
        simulate(async {
            let (cluster, group) = start().await;
            let term = || cluster.node(2).cell(group).status().term.get();
            let first = term();
            (1..=3).for_each(|node| cluster.node(node).gate.shut(actor, true));
            for number in 2..8 {
                handle(&cluster, 4).propose(command(number)).await.expect_err("all hang");
            }
            assert!(term() <= first + 2, "{actor:?}: leadership goes in a circle");
            for node in &cluster.nodes {
                assert_ne!(node.api.fitness().outage(group), None, "{actor:?} on {}", node.id);
            }
            (1..=3).for_each(|node| cluster.node(node).gate.shut(actor, false));
            handle(&cluster, 4).propose(command(8)).await.expect("all nodes are sound");
            cluster.stop().await;
        });
    }
}

/// The next incarnation waits for the hung actor, which gets no more mail.
#[test]
fn clients_go_on_if_an_applier_dies_beside_a_hung_leader() {
    simulate(async {
        let (cluster, group) = start().await;
        let victim = cluster.node(1);
        victim.gate.shut(ActorKind::Group, true);
        assert!(kill_of(&victim.parts, group, ActorKind::Applier, KillMode::Stop).is_some());
        sleep(Duration::from_millis(100)).await;
        for node in 1..=4 {
            handle(&cluster, node).propose(command(10 + node)).await.expect("a majority is sound");
        }
        victim.gate.shut(ActorKind::Group, false);
        wait_until("its return", DEADLINE, || victim.api.unready().is_empty()).await;
        cluster.stop().await;
    });
}

#[test]
fn an_only_voter_whose_actor_hangs_still_answers_stale_reads() {
    simulate(async {
        let (cluster, group) = start_with(4, 1).await;
        let victim = cluster.node(1);
        victim.gate.shut(ActorKind::Group, true);
        handle(&cluster, 1).propose(command(2)).await.expect_err("nobody can take over");
        handle(&cluster, 1).read_stale(Bytes::new()).await.expect("its machine runs");
        let outage = cluster.node(4).api.fitness().outage(group);
        assert!(matches!(outage, Some(Outage::NotApplying { .. })), "{outage:?}");
        victim.gate.shut(ActorKind::Group, false);
        cluster.stop().await;
    });
}

#[test]
fn hung_log_writers_on_both_followers_are_an_outage_within_five_seconds() {
    simulate(async {
        let (cluster, group) = start().await;
        let hang =
            |is_on| (2..=3).for_each(|it| cluster.node(it).gate.shut(ActorKind::LogWriter, is_on));
        hang(true);
        sleep(Duration::from_secs(5)).await;
        let outage = cluster.node(4).api.fitness().outage(group);
        assert!(matches!(outage, Some(Outage::TooFewInSync { voters: 1, .. })), "{outage:?}");
        assert!(cluster.node(2).api.unready().contains(&"the log writer hangs".to_owned()));
        // The leader of an idle group still counts them as in sync.
        sleep(SETTLED).await;
        let health = ClusterView::of(&cluster.node(4).api).await.health.expect("it is current");
        let seen = &health.keyspaces[&group.get()];
        assert!(seen.live == [1].into() && seen.needs_witness && seen.outage.is_some(), "{seen:?}");
        hang(false);
        cluster.stop().await;
    });
}

/// Between `node` and all others, both ways.
pub(crate) fn clog_all(cluster: &MemoryCluster, node: u64, lane: Lane, is_on: bool) {
    for peer in (1..=4).filter(|peer| *peer != node) {
        cluster.node(node).transport.clog(NodeId::new(peer), lane, is_on);
        cluster.node(peer).transport.clog(NodeId::new(node), lane, is_on);
    }
}

#[test]
fn one_of_two_voters_whose_calls_are_stuck_hands_over_for_good() {
    for has_second_fault in [false, true] {
        simulate(async {
            let (cluster, group) = start_with(4, 2).await;
            let (api, preferred) = (&cluster.node(1).api, Some(NodeId::new(1)));
            api.set_preferred_leader(group, preferred).await.expect("all nodes run");
            let clog = |is_on| {
                clog_all(&cluster, 1, Lane::Request, is_on);
                let successor = &cluster.node(2).transport;
                successor.clog(NodeId::new(3), Lane::Request, is_on && has_second_fault);
            };
            clog(true);
            propose_beside(&handle(&cluster, 4), 100);
            sleep(SETTLED).await;
            for number in 2..90 {
                let quick = handle(&cluster, 4).with_deadline(Duration::from_secs(1));
                quick.propose(command(number)).await.expect("node 2 leads");
                sleep(Duration::from_secs(1)).await;
            }
            clog(false);
            cluster.stop().await;
        });
    }
}

#[test]
fn a_voter_that_the_quorum_needs_sends_its_clients_to_a_leader_that_it_cannot_call() {
    simulate(async {
        let (cluster, group) = start_with(4, 2).await;
        let clog = |is_on| cluster.node(2).transport.clog(NodeId::new(1), Lane::Request, is_on);
        let is_out_of_reach = |node| cluster.node(node).api.fitness().is_out_of_reach(group);
        clog(true);
        propose_beside(&handle(&cluster, 2), 2);
        sleep(SETTLED).await;
        assert_eq!([1, 2, 4].map(is_out_of_reach), [false, true, false]);
        handle(&cluster, 1).propose(command(3)).await.expect("entries still pass");
        clog(false);
        wait_until("its return", DEADLINE, || !is_out_of_reach(2)).await;
        cluster.stop().await;
    });
}

#[test]
fn the_check_names_a_group_whose_only_voter_sends_no_heartbeats() {
    simulate(async {
        let (cluster, _) = start().await;
        let (api, voter) = (&cluster.node(1).api, [NodeId::new(4)]);
        let group = api.add_group("one", voter).await.expect("all nodes run");
        sleep(SETTLED).await;
        for is_cut in [true, false] {
            clog_all(&cluster, 4, Lane::Control, is_cut);
            sleep(SETTLED).await;
            let health = ClusterView::of(api).await.health.expect("it is current");
            assert_eq!(health.keyspaces[&group.get()].outage.is_some(), is_cut);
            let there = ClusterView::of(&cluster.node(4).api).await.health.expect("it is current");
            assert!(there.keyspaces.values().all(|it| it.outage.is_none()), "{there:?}");
        }
        cluster.stop().await;
    });
}

/// Its successor would need its vote, and a vote needs the log.
#[test]
fn a_leader_whose_log_writer_hangs_stays_if_no_other_could_be_elected() {
    simulate(async {
        let (cluster, _) = start_with(4, 2).await;
        cluster.node(1).gate.shut(ActorKind::LogWriter, true);
        sleep(2 * SETTLED).await;
        handle(&cluster, 4).read(Bytes::new()).await.expect("it still leads");
        cluster.node(1).gate.shut(ActorKind::LogWriter, false);
        cluster.stop().await;
    });
}

#[test]
fn a_read_of_the_registry_leaves_a_replica_that_hangs() {
    simulate(async {
        let (cluster, _) = start().await;
        cluster.node(2).gate.shut(ActorKind::Group, true);
        let read = timeout(Duration::from_secs(5), cluster.node(2).api.read_metadata()).await;
        assert!(matches!(read, Ok(Ok(_))), "other replicas answer");
        cluster.node(2).gate.shut(ActorKind::Group, false);
        cluster.stop().await;
    });
}

/// Writes need only the log, until the write buffers are full.
#[test]
fn disks_that_stall_on_all_nodes_are_an_outage_only_if_they_hold_the_log() {
    for (actor, takes_writes) in [(ActorKind::StateFlusher, true), (ActorKind::LogWriter, false)] {
        simulate(async {
            let (cluster, group) = start().await;
            cluster.nodes.iter().for_each(|node| node.gate.shut(actor, true));
            sleep(SETTLED).await;
            assert_eq!(handle(&cluster, 4).propose(command(2)).await.is_ok(), takes_writes);
            assert_eq!(cluster.node(4).api.fitness().outage(group).is_none(), takes_writes);
            let health = ClusterView::of(&cluster.node(4).api).await.health.expect("it is current");
            assert_eq!(health.node_troubles(), "a disk is stalled or full on nodes 1,2,3,4\n");
            cluster.nodes.iter().for_each(|node| node.gate.shut(actor, false));
            cluster.stop().await;
        });
    }
}

#[test]
fn a_long_poll_leaves_a_replica_that_has_lost_its_group() {
    simulate(async {
        let (cluster, _) = start().await;
        let far = handle(&cluster, 4).with_deadline(DEADLINE);
        let poll = timeout(2 * SETTLED, far.applied_after(far.status().applied));
        let cut = async {
            sleep(Duration::from_secs(1)).await;
            for other in [2, 3].map(NodeId::new) {
                cluster.network.disconnect(NodeId::new(1), other);
            }
            handle(&cluster, 2).propose(command(2)).await.expect("a majority is connected");
        };
        assert_eq!(tokio::join!(poll, cut).0, Ok(Ok(true)));
        cluster.stop().await;
    });
}

#[test]
fn machines_that_hang_on_all_replicas_are_an_outage() {
    simulate(async {
        let (cluster, group) = start().await;
        for hangs in [true, false] {
            (1..=3).for_each(|node| cluster.node(node).gate.shut(ActorKind::Applier, hangs));
            let outcome = handle(&cluster, 4).propose(command(2 + u64::from(hangs))).await;
            assert_eq!(outcome.is_err(), hangs);
            sleep(SETTLED).await;
            for outage in cluster.nodes.iter().map(|node| node.api.fitness().outage(group)) {
                assert_eq!(matches!(outage, Some(Outage::NotApplying { .. })), hangs, "{outage:?}");
            }
        }
        cluster.stop().await;
    });
}

#[test]
fn nodes_stay_ready_if_each_has_a_stuck_replica_and_all_groups_go_on() {
    simulate(async {
        let (cluster, _) = start().await;
        let mut stalls = Vec::new();
        for id in 1..=3 {
            let (node, name) = (cluster.node(id), format!("stuck-on-{id}"));
            let group = node.api.add_group(&name, [1, 2, 3].map(NodeId::new)).await.unwrap();
            sleep(SETTLED).await;
            let (stall, lasts, ..) = Stall::new(10 * DEADLINE);
            let applier = ActorTarget::OfGroup(ActorKind::Applier, group);
            stalls.push((lasts, applier.disturb(&node.parts, Disturbance::Stall(stall)).unwrap()));
            node.group(group).with_deadline(DEADLINE).propose(command(1)).await.unwrap();
            sleep(2 * SETTLED).await;
            assert!(node.cell(group).is_bypassed(), "{id}");
            let unready = cluster.nodes.iter().filter(|it| !it.api.unready().is_empty());
            assert_eq!(unready.count() as u64, id % 3);
        }
        drop(stalls);
        cluster.stop().await;
    });
}

/// Each replica hangs as soon as the query is sent to it. Node 4 has none, and its attempts end before any verdict.
#[test]
fn a_query_that_hangs_leaves_a_replica_that_serves() {
    for (caller, deadline) in [(2, 4 * SETTLED), (4, Duration::from_secs(2))] {
        simulate(async {
            let (sent, mut receivers) = tokio::sync::mpsc::channel(64);
            let mut options = MemoryOptions::new(Threads::One, 1);
            options.observe = Arc::new(move |_, to, _, frame| {
                if frame.windows(7).any(|it| it == b"endless") {
                    sent.try_send(to.get()).unwrap();
                }
            });
            let (cluster, _) = start_with_group(options, 4, (NAME, 3)).await;
            sleep(SETTLED).await;
            let hang = |node, hangs| cluster.node(node).gate.shut(ActorKind::Applier, hangs);
            let mut hung = BTreeSet::from_iter((caller <= 3).then_some(caller));
            hung.iter().for_each(|node| hang(*node, true));
            let reader = handle(&cluster, caller).with_deadline(deadline);
            let mut read = std::pin::pin!(reader.read("endless"));
            loop {
                tokio::select! {
                    biased;
                    Some(node) = receivers.recv() => {
                        hung.insert(node);
                        hang(node, true);
                    }
                    answer = &mut read => break assert!(answer.is_err()),
                }
            }
            let spared = (1..=3).find(|node| !hung.contains(node)).expect("one is spared");
            handle(&cluster, spared).propose(command(1)).await.unwrap();
            (1..=3).for_each(|node| hang(node, false));
            cluster.stop().await;
        });
    }
}

/// The second group is stuck only briefly, which must not pass for a starved processor.
#[test]
fn a_second_hang_is_noticed_as_soon_as_the_first() {
    simulate(async {
        let (cluster, group) = start().await;
        let (victim, other) = (cluster.node(2), GroupId::new(1));
        let other = cluster.node(1).api.group_by_id(other).expect("it is on all nodes");
        for round in [10, 20] {
            victim.gate.shut(ActorKind::Applier, true);
            propose_beside(&handle(&cluster, 1), round);
            sleep(Duration::from_millis(3_500)).await;
            assert!(victim.cell(group).is_bypassed(), "{round}");
            sleep(SETTLED).await;
            propose_beside(&other, round);
            sleep(Duration::from_secs(2)).await;
            victim.gate.shut(ActorKind::Applier, false);
            sleep(SETTLED).await;
        }
        cluster.stop().await;
    });
}

/// Each earlier hang ends just after it was noticed, as on a starved processor, so that the node's wait doubles.
#[test]
fn brief_hangs_of_one_node_delay_no_later_handover() {
    simulate(async {
        let (cluster, group) = start().await;
        let victim = cluster.node(2);
        for round in 10..14 {
            victim.gate.shut(ActorKind::Applier, true);
            propose_beside(&handle(&cluster, 1), round);
            wait_until("the bypass", DEADLINE, || victim.cell(group).is_bypassed()).await;
            victim.gate.shut(ActorKind::Applier, false);
            wait_until("its end", DEADLINE, || !victim.cell(group).is_bypassed()).await;
        }
        victim.api.move_leader(group, NodeId::new(2)).await.expect("it is in sync");
        victim.gate.shut(ActorKind::Applier, true);
        let quick = handle(&cluster, 4).with_deadline(Duration::from_secs(5));
        quick.propose(command(20)).await.expect("another replica takes over");
        victim.gate.shut(ActorKind::Applier, false);
        cluster.stop().await;
    });
}

/// For 50 ms.
async fn slow_down_logs(nodes: &[MemoryNode], takes: Duration) {
    for node in nodes {
        node.gate.set_takes(ActorKind::LogWriter, takes);
        // No time passes within a simulated commit.
        (0..RECENT_WRITES).for_each(|_| node.parts.log_progress.note_write(takes));
    }
    sleep(Duration::from_millis(50)).await;
}

#[test]
fn a_leader_whose_log_is_slow_makes_way_only_for_a_quick_quorum() {
    for (slow, is_ignored, moves) in
        [(1, false, true), (1, true, false), (2, false, false), (4, false, false)]
    {
        Mutation::set(is_ignored.then_some(Mutation::SlowDisksIgnored));
        simulate(async {
            let (cluster, group) = start().await;
            let status = || cluster.node(2).cell(group).status();
            let term = status().term;
            for tick in 0..900 {
                slow_down_logs(&cluster.nodes[..slow], Duration::from_millis(600)).await;
                if tick % 20 == 0 {
                    propose_beside(&handle(&cluster, 4), 2 + tick);
                }
                assert!(tick < 100 || (status().leader != Some(NodeId::new(1))) == moves, "{tick}");
            }
            assert_eq!(status().term.get() - term.get(), u64::from(moves));
            let impairments = cluster.node(1).api.fitness().impairments();
            assert_eq!(
                matches!(impairments[..], [Impairment::DiskSlow { .. }]),
                slow < 4 && !is_ignored
            );
            cluster.stop().await;
        });
    }
}

#[test]
fn voters_with_slow_logs_elect_a_leader_that_stays() {
    for is_ignored in [false, true] {
        Mutation::set(is_ignored.then_some(Mutation::SlowDisksIgnored));
        simulate(async {
            let (cluster, group) = start().await;
            let status = || cluster.node(2).cell(group).status();
            let term = status().term;
            let mut is_steady = true;
            for tick in 0..1_200 {
                slow_down_logs(&cluster.nodes[1..3], Duration::from_millis(1_500)).await;
                if tick == 20 {
                    cluster.node(1).gate.pause(true);
                } else if tick % 40 == 0 {
                    propose_beside(&handle(&cluster, 4), 2 + tick);
                }
                is_steady &= tick < 400 || status().leader.is_some();
            }
            let terms = status().term.get() - term.get();
            assert_eq!(is_steady && terms <= 2, !is_ignored, "{terms}");
            cluster.node(1).gate.pause(false);
            slow_down_logs(&cluster.nodes, Duration::ZERO).await;
            cluster.stop().await;
        });
    }
}

#[test]
fn a_node_without_a_replica_is_unready_behind_its_own_faulty_link() {
    simulate(async {
        let (cluster, _) = start().await;
        let far = cluster.node(4);
        (1..=2).for_each(|peer| far.transport.clog(NodeId::new(peer), Lane::Request, true));
        propose_beside(&handle(&cluster, 4), 2);
        sleep(SETTLED).await;
        assert!(
            far.api.unready().iter().any(|line| line.starts_with(NAME)),
            "{:?}",
            far.api.unready()
        );
        cluster.stop().await;
    });
}

#[test]
fn a_leader_that_stops_passes_over_a_slow_node() {
    for (slow, quick) in [(2, 3), (3, 2)] {
        simulate(async {
            let (cluster, group) = start().await;
            for _ in 0..20 {
                slow_down_logs(&cluster.nodes[slow - 1..slow], Duration::from_millis(600)).await;
            }
            cluster.node(1).api.hand_over().await;
            let leader = || cluster.node(quick).cell(group).status().leader;
            let has_moved = || leader().is_some_and(|leader| leader != NodeId::new(1));
            wait_until("a successor", DEADLINE, has_moved).await;
            assert_eq!(leader(), Some(NodeId::new(quick)));
            cluster.stop().await;
        });
    }
}

#[test]
fn a_leader_that_stops_prefers_a_node_with_another_stuck_replica_to_a_stalled_one() {
    for (stalled, able) in [(2, 3), (3, 2)] {
        simulate(async {
            let (cluster, group) = start().await;
            cluster.node(stalled).gate.shut(ActorKind::StateFlusher, true);
            for _ in 0..1_000 {
                cluster.node(able).parts.directory.fitness.conditions().set_bypasses(true);
                sleep(Duration::from_millis(5)).await;
            }
            cluster.node(1).api.hand_over().await;
            let leader = || cluster.node(able).cell(group).status().leader;
            wait_until("a successor", DEADLINE, || leader() > Some(NodeId::new(1))).await;
            assert_eq!(leader(), Some(NodeId::new(able)));
            cluster.node(stalled).gate.shut(ActorKind::StateFlusher, false);
            cluster.stop().await;
        });
    }
}

#[test]
fn a_drained_node_leads_while_the_only_other_one_cannot_serve() {
    for hung in [ActorKind::Applier, ActorKind::StateFlusher] {
        simulate(async {
            let (cluster, group) = start().await;
            let (victim, status) = (cluster.node(1), || cluster.node(2).cell(group).status());
            for drained in [2, 3].map(NodeId::new) {
                victim.api.drain(drained).await.expect("all nodes run");
            }
            victim.gate.shut(hung, true);
            propose_beside(&handle(&cluster, 4), 2);
            sleep(SETTLED).await;
            let term = status().term;
            for number in 3..30 {
                handle(&cluster, 4).propose(command(number)).await.expect("a majority is sound");
                assert!(!victim.api.unready().is_empty());
                sleep(Duration::from_secs(1)).await;
            }
            assert!(status().term == term && status().leader != Some(victim.id), "{hung:?}");
            victim.gate.shut(hung, false);
            wait_until("its return", DEADLINE, || status().leader == Some(victim.id)).await;
            cluster.stop().await;
        });
    }
}
