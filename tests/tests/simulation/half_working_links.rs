//! Goal: clients go on beside slow, lossy and broken links.
//! Method: that of [`crate::half_working`].

use std::time::Duration;

use polyraft::testing::harness::ledger::command;
use polyraft::{Bytes, GroupId, NodeId, Outage};
use polyraft_actors::runtime::mailbox::ActorKind;
use polyraft_core::mutation::Mutation;
use polyraft_core::ports::Lane;
use polyraft_tests::harness::memory_node::{MemoryNode, simulate, wait_until};
use tokio::time::sleep;

use crate::half_working::{
    DEADLINE, NAME, SETTLED, clog_all, handle, propose_beside, start, start_with,
};

#[test]
fn a_leader_that_loses_most_frames_makes_way() {
    simulate(async {
        let (cluster, _) = start().await;
        cluster.node(1).transport.set_loss_per_mille(600);
        let group = handle(&cluster, 2).with_deadline(Duration::from_millis(100));
        for number in 2..400 {
            let pause = sleep(Duration::from_millis(100));
            let (outcome, ()) = tokio::join!(group.propose(command(number)), pause);
            assert!(outcome.is_ok() || number < 200, "{number}: {outcome:?}");
        }
        cluster.stop().await;
    });
}

#[test]
fn a_leader_whose_answers_are_stuck_makes_way_and_sends_its_clients_elsewhere() {
    simulate(async {
        let (cluster, group) = start().await;
        let victim = cluster.node(1);
        for is_stuck in [true, false] {
            (2..=4)
                .for_each(|peer| victim.transport.clog(NodeId::new(peer), Lane::Request, is_stuck));
            for node in [2, 3, 4] {
                let number = 10 * node + u64::from(is_stuck);
                handle(&cluster, node).propose(command(number)).await.expect("a majority is sound");
            }
            sleep(SETTLED).await;
            assert_eq!(victim.api.fitness().is_cut_off_from(group), is_stuck);
            assert_eq!(victim.api.unready().is_empty(), !is_stuck, "{:?}", victim.api.unready());
        }
        cluster.stop().await;
    });
}

/// Its queue grows too slowly for a gap between two heartbeats, which would cause an election.
async fn delay_all_frames(node: &MemoryNode) {
    for millis in (100..=1_800).step_by(100) {
        node.transport.set_delay(Duration::from_millis(millis));
        sleep(Duration::from_millis(200)).await;
    }
}

#[test]
fn a_leader_whose_heartbeats_are_as_late_as_its_entries_is_replaced() {
    for (is_idle, is_obeyed) in [(false, false), (true, false), (false, true)] {
        Mutation::set(is_obeyed.then_some(Mutation::LateLeaderObeyed));
        simulate(async {
            let (cluster, group) = start().await;
            let writer = handle(&cluster, 2);
            let write = async {
                for number in (2..).take_while(|_| !is_idle) {
                    propose_beside(&writer, number);
                    sleep(Duration::from_millis(250)).await;
                }
                std::future::pending().await
            };
            let fault = async {
                delay_all_frames(cluster.node(1)).await;
                sleep(Duration::from_secs(5)).await;
            };
            tokio::select! { biased; () = fault => {}, () = write => {} }
            for node in 2..=4 {
                assert_eq!(
                    cluster.node(node).api.fitness().unheard_peers(),
                    [NodeId::new(1)].into()
                );
                let quick = handle(&cluster, node).with_deadline(Duration::from_millis(500));
                assert_eq!(
                    quick.propose(command(1_000 + node)).await.is_err(),
                    is_obeyed,
                    "{node}"
                );
                let outage = cluster.node(node).api.fitness().outage(group);
                assert!(is_obeyed || outage.is_none(), "{outage:?}");
            }
            cluster.stop().await;
        });
    }
}

#[test]
fn a_late_leader_that_has_returned_is_replaced_as_soon() {
    simulate(async {
        let (cluster, group) = start().await;
        let (late, api) = (cluster.node(1), &cluster.node(2).api);
        for round in 2..4 {
            api.move_leader(group, late.id).await.expect("it is in sync");
            propose_beside(&handle(&cluster, 2), round);
            delay_all_frames(late).await;
            sleep(Duration::from_secs(5)).await;
            let leader = api.leadership(group).map(|led| led.leader);
            assert!(leader.is_some_and(|it| it != late.id), "{round}: {leader:?}");
            late.transport.set_delay(Duration::ZERO);
            sleep(SETTLED).await;
        }
        cluster.stop().await;
    });
}

#[test]
fn equally_late_links_move_no_leader() {
    simulate(async {
        let (cluster, group) = start().await;
        let term = cluster.node(2).cell(group).status().term;
        let writer = handle(&cluster, 2);
        for number in 2..200 {
            let delay = Duration::from_millis((20 * number).min(900));
            cluster.nodes.iter().for_each(|node| node.transport.set_delay(delay));
            propose_beside(&writer, number);
            sleep(Duration::from_millis(250)).await;
        }
        writer.propose(command(200)).await.expect("it is slow, but goes on");
        assert_eq!(cluster.node(2).cell(group).status().term, term);
        cluster.stop().await;
    });
}

/// Near 700 ms, heartbeats are in time and late by turns.
#[test]
fn equally_late_links_send_no_client_away() {
    for delay_ms in [450, 650, 700, 730, 1_000] {
        simulate(async {
            let (cluster, group) = start().await;
            let delay = Duration::from_millis(delay_ms);
            cluster.nodes.iter().for_each(|node| node.transport.set_delay(delay));
            sleep(3 * SETTLED).await;
            for round in 0..200 {
                for node in &cluster.nodes {
                    let is_out = node.api.fitness().is_out_of_reach(group);
                    assert!(!is_out, "{delay_ms} ms, round {round}, node {}", node.id);
                }
                sleep(Duration::from_millis(70)).await;
            }
            for node in 1..=4 {
                let applied = handle(&cluster, node).propose(command(1 + node)).await;
                assert!(applied.is_ok(), "{delay_ms} ms, through {node}: {applied:?}");
            }
            cluster.stop().await;
        });
    }
}

/// Every voter misses one node, so none would lead better.
#[test]
fn calls_reach_a_leader_that_stays_behind_a_broken_link() {
    for caller in [2, 4] {
        simulate(async {
            let (cluster, group) = start().await;
            let others = if caller == 2 { (3, 4) } else { (2, 3) };
            for (one, other) in [(1, caller), others] {
                cluster.network.disconnect(NodeId::new(one), NodeId::new(other));
            }
            for number in 2..30 {
                let applied = handle(&cluster, caller).propose(command(number)).await;
                assert!(applied.is_ok(), "{caller}: {applied:?}");
                handle(&cluster, caller).read(Bytes::new()).await.expect("a follower answers");
                let answer = handle(&cluster, caller).read_of_leader(Bytes::new()).await;
                assert!(answer.is_ok(), "{caller}: {answer:?}");
                sleep(Duration::from_millis(500)).await;
            }
            for node in &cluster.nodes {
                assert_eq!(node.api.unready(), [""; 0], "no node is better than {}", node.id);
            }
            let led = cluster.node(3).api.leadership(group).expect("a majority is connected");
            assert!(caller == 2 || led.leader == NodeId::new(1), "{led:?}");
            let outage = cluster.node(caller).api.fitness().outage(group);
            assert_eq!(outage, (led.leader == NodeId::new(1)).then_some(Outage::Unknown));
            cluster.stop().await;
        });
    }
}

/// Every node misses two others, and each voter still reaches one.
#[test]
fn a_detour_to_a_group_without_a_leader_makes_no_node_ready() {
    simulate(async {
        let (cluster, group) = start_with(7, 4).await;
        let links = [(1, 3), (1, 4), (2, 3), (2, 4), (5, 6), (5, 7), (6, 7)]
            .map(|(one, other)| (NodeId::new(one), NodeId::new(other)));
        links.iter().for_each(|(one, other)| cluster.network.disconnect(*one, *other));
        propose_beside(&handle(&cluster, 1), 2);
        sleep(2 * SETTLED).await;
        for voter in &cluster.nodes[..4] {
            let unready = voter.api.unready();
            assert!(unready.contains(&format!("{NAME}: no leader")), "{}: {unready:?}", voter.id);
            assert_eq!(voter.api.fitness().outage(group), Some(Outage::NoLeader));
        }
        links.iter().for_each(|(one, other)| cluster.network.reconnect(*one, *other));
        let are_ready = || cluster.nodes.iter().all(|node| node.api.unready().is_empty());
        wait_until("ready nodes", DEADLINE, are_ready).await;
        cluster.stop().await;
    });
}

#[test]
fn a_late_leader_serves_again_if_no_other_can_be_elected() {
    simulate(async {
        let (cluster, group) = start().await;
        let status = || cluster.node(1).cell(group).status();
        let term = status().term;
        // Its node says nothing of this.
        cluster.node(3).gate.shut(ActorKind::Group, true);
        delay_all_frames(cluster.node(1)).await;
        propose_beside(&handle(&cluster, 2).with_deadline(DEADLINE), 2);
        let leads_again = || status().term > term && status().leader == Some(NodeId::new(1));
        wait_until("the vote of node 2", DEADLINE, leads_again).await;
        let term = status().term;
        for number in 3..10 {
            handle(&cluster, 1).propose(command(number)).await.expect("it is slow, but goes on");
        }
        assert_eq!(status().term, term);
        cluster.node(3).gate.shut(ActorKind::Group, false);
        let leader = || cluster.node(2).cell(group).status().leader;
        let is_replaced = || leader().is_some_and(|leader| leader != NodeId::new(1));
        wait_until("a quick leader", DEADLINE, is_replaced).await;
        cluster.stop().await;
    });
}

/// As on a narrow line: heartbeats stall behind the entries of whichever node leads.
#[test]
fn leadership_does_not_follow_the_idle_link_to_an_overloaded_follower() {
    for is_trusted in [false, true] {
        Mutation::set(is_trusted.then_some(Mutation::IdleLinksTrusted));
        simulate(async {
            let (cluster, group) = start().await;
            let (status, follower) = (|| cluster.node(2).cell(group).status(), NodeId::new(3));
            let first = status().term;
            for second in 0..120 {
                for node in [1, 2].map(NodeId::new) {
                    match status().leader == Some(node) && second % 10 != 9 {
                        true => cluster.network.disconnect(node, follower),
                        false => cluster.network.reconnect(node, follower),
                    }
                }
                propose_beside(&handle(&cluster, 4), 2 + second);
                sleep(Duration::from_secs(1)).await;
            }
            let moves = status().term.get() - first.get();
            assert!(if is_trusted { moves > 10 } else { moves <= 2 }, "{moves}");
            cluster.stop().await;
        });
    }
}

#[test]
fn a_group_that_no_node_reaches_makes_no_other_node_unready() {
    simulate(async {
        let (cluster, _) = start().await;
        let (far, victim) = (&cluster.node(2).api, cluster.node(4));
        let group = far.add_group("one", [victim.id]).await.expect("all nodes run");
        let lone = far.group("one").expect("it was added");
        lone.propose(command(1)).await.expect("all nodes run");
        (1..=3).for_each(|peer| victim.transport.clog(NodeId::new(peer), Lane::Request, true));
        propose_beside(&lone, 2);
        wait_until("the slow link", DEADLINE, || far.fitness().is_cut_off_from(group)).await;
        assert!(!far.unready().iter().any(|line| line.starts_with("one")), "{:?}", far.unready());
        cluster.stop().await;
    });
}

#[test]
fn a_late_voter_sends_its_clients_away_although_most_nodes_are_out_of_reach() {
    simulate(async {
        let (cluster, group) = start_with(5, 3).await;
        let mute = |is_on| [4, 5].map(|node| cluster.node(node).gate.shut(ActorKind::Tick, is_on));
        mute(true);
        delay_all_frames(cluster.node(3)).await;
        let is_out_of_reach = |node| cluster.node(node).api.fitness().is_out_of_reach(group);
        for _ in 0..10 {
            sleep(Duration::from_secs(2)).await;
            assert_eq!([1, 2, 3].map(is_out_of_reach), [false, false, true]);
        }
        mute(false);
        cluster.stop().await;
    });
}

#[test]
fn only_leaders_stay_ready_if_no_call_passes_any_link() {
    simulate(async {
        let (cluster, _) = start().await;
        let moved = cluster.node(1).api.move_leader(GroupId::new(1), NodeId::new(1)).await;
        moved.expect("it is in sync");
        let clog = |is_on| (1..=4).for_each(|node| clog_all(&cluster, node, Lane::Request, is_on));
        clog(true);
        propose_beside(&handle(&cluster, 2), 2);
        sleep(2 * SETTLED).await;
        for node in [1, 2, 3].map(|node| cluster.node(node)) {
            let leads = |group| node.cell(group).status().leader == Some(node.id);
            let leads_any = leads(GroupId::new(1)) || leads(handle(&cluster, 1).id());
            assert_eq!(node.api.unready().is_empty(), leads_any, "{:?}", node.api.unready());
        }
        clog(false);
        cluster.stop().await;
    });
}
