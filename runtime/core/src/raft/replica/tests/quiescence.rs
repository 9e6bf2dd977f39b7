//! When a replica quiesces, and what wakes it.

use std::collections::BTreeMap;

use super::timers::campaigns;
use super::*;
use crate::cluster::node_support::{Epoch, LiveNodes};

/// These nodes are live, each in its `number`th epoch.
pub(super) fn live(nodes: &[(u64, u64)]) -> Arc<LiveNodes> {
    let epoch = |number| Epoch { life: 1, number };
    let nodes = nodes.iter().map(|(node, number)| (NodeId::new(*node), epoch(*number)));
    let nodes: BTreeMap<_, _> = nodes.collect();
    Arc::new(LiveNodes { supported: nodes.clone(), supporting: nodes, ..LiveNodes::default() })
}

/// The heartbeats in the output, and whether each says that the leader quiesces.
fn heartbeats(replica: &mut TestReplica) -> Vec<bool> {
    let sent = replica.take_output().send.into_iter();
    let flags = sent.filter_map(|envelope| match envelope.body {
        Body::Raft(message) if message.kind == RaftKind::Heartbeat => Some(message.rests),
        _ => None,
    });
    flags.collect()
}

fn heartbeats_within(replica: &mut TestReplica, ticks: u64) -> Vec<bool> {
    let heartbeats_sent = |_| {
        replica.on_tick();
        heartbeats(replica)
    };
    (0..ticks).flat_map(heartbeats_sent).collect()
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

/// A quiesced leader of three.
fn quiesced_leader() -> TestReplica {
    let mut leader = leader();
    leader.set_live_nodes(&live(&[(2, 0), (3, 0)]));
    all_know(&mut leader, 1);
    assert_eq!(heartbeats_within(&mut leader, 100), [true, true], "one to each, and no more");
    assert!(leader.is_quiesced());
    assert_eq!(leader.due(), u64::MAX);
    leader
}

/// A follower of node 2 whose leader is quiesced.
fn quiesced_follower() -> TestReplica {
    let mut follower = replica(3);
    follower.set_live_nodes(&live(&[(2, 0), (3, 0)]));
    let mut last = message(RaftKind::Heartbeat, 1);
    last.rests = true;
    step(&mut follower, 2, last);
    take(&mut follower);
    follower.on_persisted(ReadyNumber::new(1));
    assert_eq!(campaigns(&mut follower, 100), [0; 0]);
    assert_eq!(follower.due(), u64::MAX);
    follower
}

#[test]
fn a_leader_quiesces_once_everybody_knows_everything() {
    let mut leader = leader();
    leader.set_live_nodes(&live(&[(2, 0), (3, 0)]));
    assert!(!heartbeats_within(&mut leader, 9).contains(&true), "node 3 has nothing yet");
    all_know(&mut leader, 1);
    assert!(heartbeats_within(&mut leader, 2).contains(&true));
}

#[test]
fn a_leader_does_not_quiesce_while_a_member_answers_whose_node_is_not_live() {
    let mut leader = leader();
    leader.set_live_nodes(&live(&[(2, 0)]));
    all_know(&mut leader, 1);
    assert!(
        !heartbeats_within(&mut leader, 9).contains(&true),
        "node 3 may know nothing of quiescence"
    );
    step(&mut leader, 2, message(RaftKind::HeartbeatResponse, 1));
    let mut last = message(RaftKind::HeartbeatResponse, 1);
    last.commit = LogIndex::new(1);
    step(&mut leader, 2, last);
    assert!(heartbeats_within(&mut leader, 4).contains(&true), "node 3 is away");
}

#[test]
fn what_happens_to_a_leader_wakes_it() {
    let mut proposed = quiesced_leader();
    propose(&mut proposed, "a");
    assert!(take(&mut proposed).iter().any(|line| line.starts_with("send 201 Append")));
    assert_eq!(heartbeats_within(&mut proposed, 2), [false, false]);

    let mut missed = quiesced_leader();
    step(&mut missed, 3, message(RaftKind::RequestPreVote, 2));
    assert_eq!(
        heartbeats_within(&mut missed, 1),
        [true, true],
        "the follower hears its leader again"
    );

    let mut returned = quiesced_leader();
    returned.set_live_nodes(&live(&[(2, 0), (3, 1)]));
    assert_eq!(heartbeats_within(&mut returned, 1), [true, true]);
}

#[test]
fn a_member_that_has_restarted_is_asked_again_what_it_has_committed() {
    let mut leader = quiesced_leader();
    let mut nodes = (*live(&[(2, 0)])).clone();
    nodes.supporting.insert(NodeId::new(3), Epoch { life: 2, number: 0 });
    leader.set_live_nodes(&Arc::new(nodes));
    assert_eq!(heartbeats_within(&mut leader, 1), [false, false]);
    all_know(&mut leader, 1);
    assert_eq!(heartbeats_within(&mut leader, 9), [true, true]);
}

#[test]
fn a_leader_that_wakes_alone_steps_down_after_an_election_timeout() {
    let mut leader = quiesced_leader();
    leader.set_live_nodes(&live(&[]));
    let ended = (1..=40).find(|_| {
        leader.on_tick();
        take(&mut leader);
        leader.role() != Role::Leader
    });
    assert_eq!(ended, Some(11));
}

/// Goal: an idle leader leaves a stalled disk, but only after a quorum of others has proven that it can write.
#[test]
fn a_quiesced_leader_on_a_stalled_disk_transfers_leadership_once_others_have_written() {
    let mut leader = quiesced_leader();
    let transfers_leadership = |leader: &mut TestReplica, fitter: &[u64]| {
        let fitter = fitter.iter().copied().map(NodeId::new).collect();
        leader
            .set_live_nodes(&Arc::new(LiveNodes { fitter, ..(*live(&[(2, 0), (3, 0)])).clone() }));
        leader.on_tick();
        take(leader).iter().any(|line| line.contains("TimeoutNow"))
    };
    assert!(
        !transfers_leadership(&mut leader, &[2]) && leader.is_quiesced(),
        "node 2 alone elects nobody"
    );
    assert!(
        !transfers_leadership(&mut leader, &[2, 3]) && !transfers_leadership(&mut leader, &[2, 3])
    );
    assert_eq!(leader.status().last, LogIndex::new(2), "one entry asks for the proof");
    all_know(&mut leader, 2);
    assert!(transfers_leadership(&mut leader, &[2, 3]));
}

#[test]
fn a_leader_goes_on_after_it_has_shrunk_its_queues() {
    let mut leader = quiesced_leader();
    let room = |leader: &TestReplica| leader.raft.raft.raft_log.unstable.entries.capacity();
    assert_ne!(room(&leader), 0);
    leader.shrink_to_fit();
    assert_eq!(room(&leader), 0);
    propose(&mut leader, "a");
    assert_eq!(leader.take_output().appends.len(), 1);
}

#[test]
fn reads_do_not_wake_a_group() {
    let mut leader = quiesced_leader();
    leader.read("r");
    assert_eq!(heartbeats(&mut leader), [true, true]);
    assert!(leader.is_quiesced());
    assert!(leader.due() < u64::MAX, "a round may be lost");
}

#[test]
fn a_follower_campaigns_once_the_node_of_its_leader_is_away() {
    let mut follower = quiesced_follower();
    follower.set_live_nodes(&live(&[(2, 0), (3, 1)]));
    assert!(follower.is_quiesced(), "node 3 does not lead");
    follower.set_live_nodes(&live(&[(3, 1)]));
    assert_eq!(campaigns(&mut follower, 9).len(), 1);
}

#[test]
fn a_busy_follower_campaigns_in_its_turn_once_its_leader_is_silent_and_away() {
    let mut follower = quiesced_follower();
    step(&mut follower, 2, message(RaftKind::Heartbeat, 1));
    let away = [NodeId::new(2)].into();
    follower.set_live_nodes(&Arc::new(LiveNodes { away, ..(*live(&[(3, 0)])).clone() }));
    follower.config.group = GroupId::new(2); // This replica is the first in turn.
    assert_eq!(campaigns(&mut follower, 9), [0; 0]);
    assert_eq!(follower.status().leader, Some(NodeId::new(2)), "it is sticky for ten ticks");
    follower.on_tick();
    assert_eq!(follower.status().leader, None);
    assert_eq!(campaigns(&mut follower, 2).len(), 1);
}

#[test]
fn the_group_with_the_highest_id_has_its_turn_too() {
    let mut follower = quiesced_follower();
    follower.config.group = GroupId::new(u64::MAX);
    follower.set_live_nodes(&live(&[(3, 1)]));
    assert_eq!(campaigns(&mut follower, 9).len(), 1);
}

#[test]
fn a_follower_campaigns_if_its_leader_denies_that_it_leads() {
    let mut follower = quiesced_follower();
    follower.on_denied(Term::new(7));
    assert!(follower.is_quiesced(), "nobody said so in that term");
    follower.on_denied(Term::new(1));
    assert_eq!(campaigns(&mut follower, 9).len(), 1);
}

#[test]
fn a_follower_whose_leader_goes_on_waits_for_it_as_ever() {
    let mut follower = quiesced_follower();
    step(&mut follower, 2, message(RaftKind::Heartbeat, 1));
    take(&mut follower);
    assert!(!follower.is_quiesced());
    assert_eq!(campaigns(&mut follower, 20).len(), 1);
}

#[test]
fn a_leader_that_was_rebuilt_asks_at_once() {
    let mut replica = replica(3);
    let led = GroupStatus { role: Role::Leader, leader: Some(NodeId::new(1)), ..replica.status() };
    replica.resume(&led);
    assert_eq!(campaigns(&mut replica, 1), [1]);
}

/// Goal: a change of members is possible in a group in which nothing else happens.
#[test]
fn the_members_of_a_quiesced_group_are_active() {
    let active = |leader: &TestReplica| leader.progress().values().filter(|p| p.is_active).count();
    let mut leader = quiesced_leader();
    leader.set_tick(1_000);
    assert_eq!(active(&leader), 3);
    leader.set_live_nodes(&live(&[(3, 0)]));
    assert_eq!(active(&leader), 3, "it asks them again, and has just begun to");
}
