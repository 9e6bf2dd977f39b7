//! Goal: an input that a leader lets wait would have led to nothing, and every other input gets its turn.

use super::*;

fn acknowledgement(term: u64, index: u64) -> RaftMessage {
    RaftMessage { index: LogIndex::new(index), ..message(RaftKind::AppendResponse, term) }
}

fn can_wait(replica: &TestReplica, message: RaftMessage) -> bool {
    replica.wake_filter().covers(&from_peer(3, message).1)
}

/// A leader of three that has sent entry 2 to both followers.
fn replicating() -> TestReplica {
    let mut leader = leader();
    step(&mut leader, 3, acknowledgement(1, 1));
    take(&mut leader);
    propose(&mut leader, "a");
    take(&mut leader);
    leader
}

#[test]
fn the_own_sync_and_the_second_acknowledgement_can_wait() {
    let mut leader = replicating();
    assert!(leader.wake_filter().for_disk);
    leader.on_persisted(ReadyNumber::new(3));
    assert_eq!(take(&mut leader), [""; 0]);
    assert!(!can_wait(&leader, acknowledgement(1, 2)), "the first one commits");
    acknowledge(&mut leader, 1, 2);
    assert_eq!(take(&mut leader), ["apply 2 a"]);
    assert!(can_wait(&leader, acknowledgement(1, 2)));
    step(&mut leader, 3, acknowledgement(1, 2));
    assert_eq!(take(&mut leader), [""; 0]);
}

#[test]
fn a_sync_that_comes_last_cannot_wait() {
    for followers in [&[2][..], &[2, 3]] {
        let mut leader = replicating();
        followers.iter().for_each(|node| step(&mut leader, *node, acknowledgement(1, 2)));
        take(&mut leader);
        assert!(!leader.wake_filter().for_disk, "{followers:?}");
        propose(&mut leader, "b");
        take(&mut leader);
        assert!(!leader.wake_filter().for_disk, "{followers:?}, and a further entry");
    }
}

#[test]
fn refusals_other_terms_and_other_messages_cannot_wait() {
    let leader = replicating();
    assert!(can_wait(&leader, acknowledgement(1, 1)));
    assert!(!can_wait(&leader, RaftMessage { reject: true, ..acknowledgement(1, 1) }));
    assert!(!can_wait(&leader, acknowledgement(2, 1)));
    assert!(!can_wait(&leader, message(RaftKind::HeartbeatResponse, 1)));
}

#[test]
fn a_follower_that_waits_for_more_entries_is_heard_at_once() {
    let mut leader = leader();
    propose(&mut leader, "a");
    take(&mut leader);
    assert!(!can_wait(&leader, acknowledgement(1, 1)));
    step(&mut leader, 3, acknowledgement(1, 1));
    assert_eq!(take(&mut leader), ["send 301 Append 1 [2] 1"]);
}

#[test]
fn nothing_can_wait_at_a_follower_or_during_a_transfer_and_no_sync_of_a_sole_voter() {
    assert_eq!(following(replica(3)).wake_filter(), WakeFilter::default());
    let mut leader = replicating();
    leader.transfer_leader(NodeId::new(3));
    assert_eq!(leader.wake_filter(), WakeFilter::default());
    let mut sole = sole_leader();
    propose(&mut sole, "a");
    take(&mut sole);
    assert!(!sole.wake_filter().for_disk);
}
