//! When a replica rests, and what wakes it.

use std::collections::BTreeMap;

use super::timers::stands;
use super::*;
use crate::membership::node_support::{Epoch, NearNodes};

/// These nodes are near, each in its `number`th epoch.
pub(super) fn near(nodes: &[(u64, u64)]) -> Arc<NearNodes> {
    let epoch = |number| Epoch { life: 1, number };
    let nodes = nodes.iter().map(|(node, number)| (NodeId::new(*node), epoch(*number)));
    let nodes: BTreeMap<_, _> = nodes.collect();
    Arc::new(NearNodes { supported: nodes.clone(), supporting: nodes, ..NearNodes::default() })
}

/// The heartbeats in the output, and whether each says that the leader rests.
fn heartbeats(replica: &mut TestReplica) -> Vec<bool> {
    let sent = replica.take_output().send.into_iter();
    let rests = sent.filter_map(|envelope| match envelope.body {
        Body::Raft(message) if message.kind == RaftKind::Heartbeat => Some(message.rests),
        _ => None,
    });
    rests.collect()
}

fn heartbeats_within(replica: &mut TestReplica, ticks: u64) -> Vec<bool> {
    let beats = |_| {
        replica.on_tick();
        heartbeats(replica)
    };
    (0..ticks).flat_map(beats).collect()
}

/// Both followers say that they have everything up to `index`, and know that it is committed.
fn all_know(leader: &mut TestReplica, index: u64) {
    for node in [2, 3] {
        let mut answer = message(RaftKind::AppendResponse, 1);
        (answer.index, answer.commit) = (LogIndex::new(index), LogIndex::new(index));
        step(leader, node, answer);
    }
    take(leader);
}

/// A leader of three that rests.
fn resting_leader() -> TestReplica {
    let mut leader = leader();
    leader.set_near(&near(&[(2, 0), (3, 0)]));
    all_know(&mut leader, 1);
    assert_eq!(heartbeats_within(&mut leader, 100), [true, true], "one to each, and no more");
    assert!(leader.rests());
    assert_eq!(leader.due(), u64::MAX);
    leader
}

/// A follower of node 2 whose leader rests.
fn resting_follower() -> TestReplica {
    let mut follower = replica(3);
    follower.set_near(&near(&[(2, 0), (3, 0)]));
    let mut last = message(RaftKind::Heartbeat, 1);
    last.rests = true;
    step(&mut follower, 2, last);
    take(&mut follower);
    follower.on_persisted(ReadyNumber::new(1));
    assert_eq!(stands(&mut follower, 100), [0; 0]);
    assert_eq!(follower.due(), u64::MAX);
    follower
}

#[test]
fn a_leader_rests_once_everybody_knows_everything() {
    let mut leader = leader();
    leader.set_near(&near(&[(2, 0), (3, 0)]));
    assert!(!heartbeats_within(&mut leader, 9).contains(&true), "node 3 has nothing yet");
    all_know(&mut leader, 1);
    assert!(heartbeats_within(&mut leader, 2).contains(&true));
}

#[test]
fn a_leader_does_not_rest_while_a_member_answers_whose_node_is_not_near() {
    let mut leader = leader();
    leader.set_near(&near(&[(2, 0)]));
    all_know(&mut leader, 1);
    assert!(!heartbeats_within(&mut leader, 9).contains(&true), "node 3 may know nothing of rest");
    step(&mut leader, 2, message(RaftKind::HeartbeatResponse, 1));
    let mut last = message(RaftKind::HeartbeatResponse, 1);
    last.commit = LogIndex::new(1);
    step(&mut leader, 2, last);
    assert!(heartbeats_within(&mut leader, 4).contains(&true), "node 3 is away");
}

#[test]
fn what_happens_to_a_leader_wakes_it() {
    let mut proposed = resting_leader();
    propose(&mut proposed, "a");
    assert!(take(&mut proposed).iter().any(|line| line.starts_with("send 201 Append")));
    assert_eq!(heartbeats_within(&mut proposed, 2), [false, false]);

    let mut missed = resting_leader();
    step(&mut missed, 3, message(RaftKind::RequestPreVote, 2));
    assert_eq!(
        heartbeats_within(&mut missed, 1),
        [true, true],
        "the follower hears its leader again"
    );

    let mut returned = resting_leader();
    returned.set_near(&near(&[(2, 0), (3, 1)]));
    assert_eq!(heartbeats_within(&mut returned, 1), [true, true]);
}

#[test]
fn a_member_that_has_restarted_is_asked_again_what_it_has_committed() {
    let mut leader = resting_leader();
    let mut nodes = (*near(&[(2, 0)])).clone();
    nodes.supporting.insert(NodeId::new(3), Epoch { life: 2, number: 0 });
    leader.set_near(&Arc::new(nodes));
    assert_eq!(heartbeats_within(&mut leader, 1), [false, false]);
    all_know(&mut leader, 1);
    assert_eq!(heartbeats_within(&mut leader, 9), [true, true]);
}

#[test]
fn a_leader_that_wakes_alone_steps_down_after_an_election_timeout() {
    let mut leader = resting_leader();
    leader.set_near(&near(&[]));
    let ended = (1..=40).find(|_| {
        leader.on_tick();
        take(&mut leader);
        leader.role() != Role::Leader
    });
    assert_eq!(ended, Some(11));
}

/// Goal: an idle leader leaves a stalled disk, but only after a quorum of others has proven that it can write.
#[test]
fn a_leader_at_rest_on_a_stalled_disk_hands_over_once_others_have_written() {
    let mut leader = resting_leader();
    let hands_over = |leader: &mut TestReplica, fitter: &[u64]| {
        let fitter = fitter.iter().copied().map(NodeId::new).collect();
        leader.set_near(&Arc::new(NearNodes { fitter, ..(*near(&[(2, 0), (3, 0)])).clone() }));
        leader.on_tick();
        take(leader).iter().any(|line| line.contains("TimeoutNow"))
    };
    assert!(!hands_over(&mut leader, &[2]) && leader.rests(), "node 2 alone elects nobody");
    assert!(!hands_over(&mut leader, &[2, 3]) && !hands_over(&mut leader, &[2, 3]));
    assert_eq!(leader.status().last, LogIndex::new(2), "one entry asks for the proof");
    all_know(&mut leader, 2);
    assert!(hands_over(&mut leader, &[2, 3]));
}

#[test]
fn reads_do_not_wake_a_group() {
    let mut leader = resting_leader();
    leader.read("r");
    assert_eq!(heartbeats(&mut leader), [true, true]);
    assert!(leader.rests());
    assert!(leader.due() < u64::MAX, "a round may be lost");
}

#[test]
fn a_follower_stands_once_the_node_of_its_leader_is_away() {
    let mut follower = resting_follower();
    follower.set_near(&near(&[(2, 0), (3, 1)]));
    assert!(follower.rests(), "node 3 does not lead");
    follower.set_near(&near(&[(3, 1)]));
    assert_eq!(stands(&mut follower, 9).len(), 1);
}

#[test]
fn a_busy_follower_stands_in_its_turn_once_its_leader_is_silent_and_away() {
    let mut follower = resting_follower();
    step(&mut follower, 2, message(RaftKind::Heartbeat, 1));
    let away = [NodeId::new(2)].into();
    follower.set_near(&Arc::new(NearNodes { away, ..(*near(&[(3, 0)])).clone() }));
    follower.config.group = GroupId::new(2); // This replica is the first in turn.
    assert_eq!(stands(&mut follower, 9), [0; 0]);
    assert_eq!(follower.status().leader, Some(NodeId::new(2)), "it is sticky for ten ticks");
    follower.on_tick();
    assert_eq!(follower.status().leader, None);
    assert_eq!(stands(&mut follower, 2).len(), 1);
}

#[test]
fn the_group_with_the_highest_id_has_its_turn_too() {
    let mut follower = resting_follower();
    follower.config.group = GroupId::new(u64::MAX);
    follower.set_near(&near(&[(3, 1)]));
    assert_eq!(stands(&mut follower, 9).len(), 1);
}

#[test]
fn a_follower_stands_if_its_leader_denies_that_it_leads() {
    let mut follower = resting_follower();
    follower.on_denied(Term::new(7));
    assert!(follower.rests(), "nobody said so in that term");
    follower.on_denied(Term::new(1));
    assert_eq!(stands(&mut follower, 9).len(), 1);
}

#[test]
fn a_follower_whose_leader_goes_on_waits_for_it_as_ever() {
    let mut follower = resting_follower();
    step(&mut follower, 2, message(RaftKind::Heartbeat, 1));
    take(&mut follower);
    assert!(!follower.rests());
    assert_eq!(stands(&mut follower, 20).len(), 1);
}

#[test]
fn a_leader_that_was_rebuilt_asks_at_once() {
    let mut replica = replica(3);
    let led = GroupStatus { role: Role::Leader, leader: Some(NodeId::new(1)), ..replica.status() };
    replica.resume(&led);
    assert_eq!(stands(&mut replica, 1), [1]);
}

/// Goal: a change of members is possible in a group in which nothing else happens.
#[test]
fn the_members_of_a_group_at_rest_are_active() {
    let active = |leader: &TestReplica| leader.progress().values().filter(|p| p.is_active).count();
    let mut leader = resting_leader();
    leader.set_tick(1_000);
    assert_eq!(active(&leader), 3);
    leader.set_near(&near(&[(3, 0)]));
    assert_eq!(active(&leader), 3, "it asks them again, and has just begun to");
}
