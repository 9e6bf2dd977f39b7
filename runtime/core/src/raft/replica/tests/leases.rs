//! Leases: a leader reads without asking while followers are sticky to it, and followers are.

use std::time::Duration;

use super::quiescence::live;
use super::reads::heartbeat_answer;
use super::timers::campaigns;
use super::*;
use crate::cluster::node_support::LiveNodes;
use crate::time::Moment;

const LEASE: Duration = Duration::from_millis(800);

fn at(ms: u64) -> Moment {
    Moment::new(Duration::from_millis(ms))
}

/// A read at `ms` has a quorum asked, which answers.
fn read_with_quorum(leader: &mut TestReplica, ms: u64) {
    leader.set_now(at(ms));
    leader.read("a");
    take(leader);
    heartbeat_answer(leader, 2, ms * 1_000_000);
    assert_eq!(take(leader), ["read a 1"]);
}

/// A leader of three that a quorum followed after 1 s.
fn leader_with_lease() -> TestReplica {
    let mut leader = leader();
    leader.lease = ReadLease::new(LEASE);
    leader.set_live_nodes(&live(&[(2, 0), (3, 0)]));
    read_with_quorum(&mut leader, 1_000);
    leader
}

/// What a read at `ms` gives at once.
fn read_at(leader: &mut TestReplica, ms: u64) -> Vec<String> {
    leader.set_now(at(ms));
    leader.read("b");
    take(leader)
}

#[test]
fn a_leader_that_was_just_followed_reads_without_a_message() {
    assert_eq!(read_at(&mut leader_with_lease(), 1_300), ["read b 1"]);
    let renewing = read_at(&mut leader_with_lease(), 1_500);
    assert!(renewing.contains(&"read b 1".to_owned()) && renewing.len() == 3, "{renewing:?}");
    let late = read_at(&mut leader_with_lease(), 1_800);
    assert!(!late.contains(&"read b 1".to_owned()) && late.len() == 2, "{late:?}");
}

#[test]
fn a_lease_ends_with_what_may_free_a_follower() {
    let asks = |leader: &mut TestReplica| !read_at(leader, 1_001).contains(&"read b 1".into());
    assert!(!asks(&mut leader_with_lease()));
    let mut leader = leader_with_lease();
    let again = LiveNodes { restarts: 1, ..(*live(&[(2, 0), (3, 0)])).clone() };
    leader.set_live_nodes(&Arc::new(again));
    assert!(asks(&mut leader), "a peer has started anew");
    let mut leader = leader_with_lease();
    leader.transfer_leader(NodeId::new(2));
    assert!(asks(&mut leader), "the successor may have been told to campaign");
}

#[test]
fn nobody_counts_on_a_member_that_knows_nothing_of_leases() {
    let mut leader = leader_with_lease();
    leader.set_live_nodes(&Arc::default());
    read_with_quorum(&mut leader, 2_000);
    assert!(!read_at(&mut leader, 2_001).contains(&"read b 1".into()));
}

/// A follower that has just heard replica 201, which leads term 1.
fn follower() -> TestReplica {
    let mut follower = replica(3);
    step(&mut follower, 2, message(RaftKind::Heartbeat, 1));
    take(&mut follower);
    follower
}

#[test]
fn a_sticky_follower_neither_campaigns_nor_follows_a_refusal_into_a_later_term() {
    let refusal = || RaftMessage { reject: true, ..message(RaftKind::RequestPreVoteResponse, 7) };
    let mut sticky = follower();
    sticky.set_tick(9);
    sticky.campaign();
    step(&mut sticky, 3, refusal());
    assert_eq!((sticky.role(), sticky.status().term), (Role::Follower, Term::new(1)));
    let mut free = follower();
    free.set_tick(10);
    step(&mut free, 3, refusal());
    assert_eq!(free.status().term, Term::new(7));
    free.campaign();
    assert_eq!(free.role(), Role::PreCandidate);
}

/// Goal: nobody counts on what an earlier incarnation of the node promised when this one votes.
#[test]
fn a_node_that_has_just_started_does_not_vote() {
    let votes = |replica: &mut TestReplica| {
        step(replica, 2, message(RaftKind::RequestPreVote, 1));
        take(replica).len()
    };
    let mut replica = replica(3);
    replica.set_live_nodes(&Arc::new(LiveNodes { is_new: true, ..LiveNodes::default() }));
    assert_eq!((votes(&mut replica), campaigns(&mut replica, 40)), (0, vec![]));
    replica.set_live_nodes(&Arc::default());
    assert_eq!(votes(&mut replica), 1);
}

#[test]
fn a_replica_that_was_rebuilt_keeps_to_its_leader() {
    let before = follower().status();
    let mut again = replica(3);
    again.raft.raft.term = 1;
    again.resume(&before);
    assert_eq!((again.leader(), again.is_sticky()), (Some(NodeId::new(2)), true));
    let mut unsure = replica(3);
    unsure.resume(&before);
    assert!(!unsure.may_vote(), "it may have promised its vote in a term that it was not seen in");
    unsure.set_tick(10);
    assert!(unsure.may_vote());
}
