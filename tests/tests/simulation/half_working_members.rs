//! Goal: no change of members counts on a half-working replica.
//! Method: that of [`crate::half_working`].

use std::time::Duration;

use polyraft::testing::harness::ledger::command;
use polyraft::{Change, NodeId, Obstacle, Placement, TopicSpec};
use polyraft_actors::runtime::mailbox::ActorKind;
use polyraft_core::mutation::Mutation;
use polyraft_core::ports::Lane;
use polyraft_tests::harness::memory_node::{simulate, wait_until};
use tokio::time::sleep;

use crate::half_working::{DEADLINE, SETTLED, clog_all, handle, propose_beside, start, start_with};

/// Method: without the test of the next voters, which would hold the move too.
#[test]
fn a_group_does_not_shrink_onto_a_voter_whose_log_hangs() {
    Mutation::set(Some(Mutation::NextVotersUntested));
    simulate(async {
        let (cluster, group) = start().await;
        let (api, next) = (&cluster.node(1).api, [1, 2].map(NodeId::new));
        cluster.node(2).gate.shut(ActorKind::LogWriter, true);
        sleep(SETTLED).await;
        let change = Change::MoveGroup { group, placement: Placement::Nodes(next.into()) };
        api.change(change).await.expect_err("the check refuses it");
        api.move_group(group, next).await.expect("it makes no check");
        sleep(SETTLED).await;
        handle(&cluster, 4).propose(command(2)).await.expect("node 3 still votes");
        cluster.node(2).gate.shut(ActorKind::LogWriter, false);
        let has_shrunk = || cluster.node(1).cell(group).status().configuration.voters.len() == 2;
        wait_until("the move", DEADLINE, has_shrunk).await;
        cluster.stop().await;
    });
}

/// Method: the move begins with the fault, so that nobody has noticed that.
#[test]
fn a_group_does_not_shrink_onto_a_voter_that_has_just_stopped_taking_entries() {
    for (is_link, is_untested) in [(false, false), (true, false), (false, true), (true, true)] {
        Mutation::set(is_untested.then_some(Mutation::NextVotersUntested));
        simulate(async {
            let (cluster, group) = start().await;
            let inject = |is_on| match is_link {
                true => cluster.node(1).transport.clog(NodeId::new(2), Lane::Append, is_on),
                false => cluster.node(2).gate.shut(ActorKind::LogWriter, is_on),
            };
            inject(true);
            let next = [1, 2].map(NodeId::new);
            cluster.node(1).api.move_group(group, next).await.expect("it makes no check");
            sleep(SETTLED).await;
            let outcome = handle(&cluster, 4).propose(command(2)).await;
            assert_eq!(outcome.is_err(), is_untested, "node 3 must still vote: {outcome:?}");
            inject(false);
            let voters = || cluster.node(1).cell(group).status().configuration.voters.len();
            wait_until("the move", DEADLINE, || voters() == 2).await;
            cluster.stop().await;
        });
    }
}

#[test]
fn a_group_does_not_shrink_onto_a_voter_that_applies_nothing() {
    // From far away its inventory is late. In an idle group nobody has noticed the fault.
    let cases = [(1, false), (600, false), (1, true)];
    for ((delay_ms, is_idle), is_counted) in
        cases.into_iter().flat_map(|it| [(it, false), (it, true)])
    {
        Mutation::set(is_counted.then_some(Mutation::HalfWorkingMembersCounted));
        simulate(async {
            let (cluster, group) = start().await;
            let voters = || cluster.node(1).cell(group).status().configuration.voters.len();
            cluster.node(3).gate.shut(ActorKind::Applier, true);
            cluster.node(3).transport.set_delay(Duration::from_millis(delay_ms));
            if !is_idle {
                handle(&cluster, 1).propose(command(2)).await.expect("a majority is sound");
            }
            sleep(SETTLED).await;
            let next = [1, 3].map(NodeId::new);
            cluster.node(1).api.move_group(group, next).await.expect("it makes no check");
            sleep(3 * SETTLED).await;
            assert_eq!(voters(), if is_counted { 2 } else { 3 }, "{delay_ms} ms, idle: {is_idle}");
            cluster.node(3).gate.shut(ActorKind::Applier, false);
            wait_until("the move", DEADLINE, || voters() == 2).await;
            cluster.stop().await;
        });
    }
}

#[test]
fn a_move_hands_no_leadership_to_a_node_whose_calls_are_stuck() {
    for is_counted in [false, true] {
        Mutation::set(is_counted.then_some(Mutation::HalfWorkingMembersCounted));
        simulate(async {
            let (cluster, group) = start().await;
            clog_all(&cluster, 3, Lane::Request, true);
            propose_beside(&handle(&cluster, 3), 2);
            sleep(SETTLED).await;
            let next = [3, 4].map(NodeId::new);
            cluster.node(1).api.move_group(group, next).await.expect("it makes no check");
            let mut has_led = false;
            for _ in 0..300 {
                sleep(Duration::from_millis(100)).await;
                has_led |= cluster.node(3).cell(group).status().leader == Some(NodeId::new(3));
            }
            assert_eq!(has_led, is_counted);
            clog_all(&cluster, 3, Lane::Request, false);
            cluster.stop().await;
        });
    }
}

#[test]
fn a_move_that_was_withdrawn_leaves_no_test_for_its_repetition() {
    simulate(async {
        let (cluster, group) = start().await;
        let leader = cluster.node(1);
        for number in 2..4 {
            leader.transport.clog(NodeId::new(2), Lane::Append, true);
            leader.api.move_group(group, [1, 2].map(NodeId::new)).await.expect("it makes no check");
            sleep(Duration::from_secs(2)).await;
            handle(&cluster, 4).propose(command(number)).await.expect("node 3 still votes");
            leader.api.move_group(group, [1, 2, 3].map(NodeId::new)).await.expect("the same");
            sleep(Duration::from_secs(1)).await;
            leader.transport.clog(NodeId::new(2), Lane::Append, false);
            sleep(SETTLED).await;
        }
        cluster.stop().await;
    });
}

#[test]
fn a_group_of_two_leaves_its_half_working_voter() {
    for is_link in [false, true] {
        simulate(async {
            let (cluster, group) = start_with(4, 2).await;
            let inject = |is_on| match is_link {
                true => clog_all(&cluster, 2, Lane::Request, is_on),
                false => cluster.node(2).gate.shut(ActorKind::Applier, is_on),
            };
            inject(true);
            propose_beside(&handle(&cluster, 2), 2);
            sleep(SETTLED).await;
            let placement = Placement::Nodes([1, 3].map(NodeId::new).into());
            let moved = cluster.node(1).api.change(Change::MoveGroup { group, placement }).await;
            moved.expect("node 2 still votes");
            let configuration = || cluster.node(1).cell(group).status().configuration;
            wait_until("the move", DEADLINE, || {
                configuration().replica_on(NodeId::new(2)).is_none()
            })
            .await;
            handle(&cluster, 4).propose(command(3)).await.expect("its voters are sound");
            inject(false);
            cluster.stop().await;
        });
    }
}

#[test]
fn a_move_that_would_stop_clients_at_an_obstacle_is_a_risk() {
    let cases = [
        (Obstacle::LowSpace, &[3][..], &[1, 3][..], Some("full disks")),
        (Obstacle::LowSpace, &[3, 4], &[1, 3, 4], Some("full disks")),
        (Obstacle::LowSpace, &[3], &[1, 3, 4], None),
        (Obstacle::LowSpace, &[2, 3], &[2, 3, 4], None),
        (Obstacle::NoListener, &[4], &[4], Some("without a listener")),
        (Obstacle::NoListener, &[4], &[1, 4], None),
    ];
    for (obstacle, on, next, expected) in cases {
        simulate(async {
            let (cluster, _) = start().await;
            let api = &cluster.node(1).api;
            let topic = api
                .create_topic(TopicSpec::new("t", "log").min_in_sync(1))
                .await
                .expect("all nodes run");
            let registry = api.read_metadata().await.expect("all nodes run");
            let group = registry.partition(&topic, 0).expect("it was created");
            sleep(SETTLED).await;
            api.move_group(group, [1, 2, 3].map(NodeId::new)).await.expect("it makes no check");
            sleep(SETTLED).await;
            for node in on {
                cluster.node(*node).api.fitness().set_obstacle("log", obstacle, true);
            }
            sleep(SETTLED).await;
            let placement = Placement::Nodes(next.iter().copied().map(NodeId::new).collect());
            let risks = api.risks_of(&Change::MoveGroup { group, placement }).await;
            match (&risks.expect("it is allowed")[..], expected) {
                ([], None) => {}
                ([risk], Some(words)) if risk.to_string().contains(words) => {}
                (risks, _) => panic!("{obstacle:?} on {on:?}, and a move to {next:?}: {risks:?}"),
            }
            cluster.stop().await;
        });
    }
}

#[test]
fn new_partitions_do_not_depend_on_a_node_that_could_not_serve_them() {
    for hung in [Some(ActorKind::Steward), Some(ActorKind::Supervisor), None] {
        simulate(async {
            let (cluster, _) = start().await;
            let inject = |is_on| match hung {
                Some(actor) => cluster.node(2).gate.shut(actor, is_on),
                None => clog_all(&cluster, 2, Lane::Append, is_on),
            };
            inject(true);
            handle(&cluster, 1).propose(command(2)).await.expect("a majority is sound");
            sleep(SETTLED).await;
            let api = &cluster.node(3).api;
            let topic = api.create_topic(TopicSpec::new("t", "log").partitions(8).voters(2)).await;
            let topic = topic.expect("a majority is sound");
            sleep(SETTLED).await;
            for index in 0..8 {
                let partition = api.group(&topic.group_name(index)).expect("it was created");
                let applied = partition.propose(command(1)).await;
                assert!(applied.is_ok(), "{hung:?}, partition {index}: {applied:?}");
            }
            inject(false);
            cluster.stop().await;
        });
    }
}

#[test]
fn a_node_that_refuses_its_clients_is_unready_only_beside_a_peer_that_is_known_not_to() {
    simulate(async {
        let (mut cluster, _) = start().await;
        let api = cluster.node(1).api.clone();
        for node in 1..=3 {
            cluster.node(node).api.fitness().set_refusal("log", Some("no users"));
        }
        wait_until("node 4 does better", DEADLINE, || api.unready() == ["no users"]).await;
        let remains = cluster.crash_node(4).await;
        cluster.restart(4, remains);
        sleep(Duration::from_secs(10)).await;
        assert_eq!(api.unready(), [""; 0], "node 4 may yet refuse too");
        sleep(Duration::from_secs(10)).await;
        assert_eq!(api.unready(), ["no users"]);
        cluster.stop().await;
    });
}
