//! Goal: a replica whose log went back in time, or another way, leaves service; one message alone makes none do so.

use super::*;
use crate::cluster::fence::ReplicaFence;

/// Gives a message of node 2 once a tick, until the replica finds itself stale. Returns why, and after how many ticks.
fn repeat(replica: &mut TestReplica, said: &RaftMessage) -> Option<(ReplicaFence, u64)> {
    (0..100).find_map(|ticks| {
        let (node, envelope) = from_peer(2, said.clone());
        let stepped = replica.on_message(node, envelope);
        replica.on_tick();
        let sent = take(replica);
        assert!(!sent.iter().any(|line| line.contains("Response")), "it answers: {sent:?}");
        match stepped.expect_err("it is never stepped") {
            StepError::Stale(fence) => Some((fence, ticks)),
            _ => None,
        }
    })
}

fn heartbeat(commit: u64) -> RaftMessage {
    RaftMessage { commit: LogIndex::new(commit), ..message(RaftKind::Heartbeat, 1) }
}

/// A follower that has committed entry 1 of term 1.
fn committed() -> TestReplica {
    let mut replica = following(replica(3));
    step(&mut replica, 2, heartbeat(1));
    take(&mut replica);
    replica
}

#[test]
fn a_log_that_is_shorter_than_what_it_acknowledged_is_lost() {
    assert_eq!(repeat(&mut committed(), &heartbeat(5)), Some((ReplicaFence::Lost, 6)));
}

#[test]
fn a_committed_entry_of_another_term_is_a_divergence() {
    for other in [append(3, (0, 0), vec![entry(1, 2)], 1), append(3, (1, 2), Vec::new(), 1)] {
        assert_eq!(repeat(&mut committed(), &other), Some((ReplicaFence::Diverged, 6)));
    }
}

#[test]
fn a_leader_that_has_not_committed_its_entry_gets_time_to_step_down() {
    let other = append(3, (0, 0), vec![entry(1, 2)], 0);
    assert_eq!(repeat(&mut committed(), &other), Some((ReplicaFence::Diverged, 20)));
}

#[test]
fn one_wrong_message_is_forgotten() {
    let mut replica = committed();
    for _ in 0..10 {
        let (node, envelope) = from_peer(2, heartbeat(5));
        assert!(!matches!(replica.on_message(node, envelope), Ok(()) | Err(StepError::Stale(_))));
        replica.on_tick();
        step(&mut replica, 2, heartbeat(1));
    }
}

#[test]
fn a_leader_does_not_send_again_what_a_follower_has_acknowledged() {
    let mut leader = leader();
    propose(&mut leader, "a");
    take(&mut leader);
    let (index, reject) = (LogIndex::new(2), true);
    step(&mut leader, 2, RaftMessage { index, reject, ..message(RaftKind::AppendResponse, 1) });
    assert_eq!(take(&mut leader), [""; 0]);
}
