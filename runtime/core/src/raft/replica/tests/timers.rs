//! When a replica campaigns, asks again and steps down: all by ticks.

use super::quiescence::live;
use super::*;
use crate::cluster::node_support::LiveNodes;

/// Long enough that no two timeouts of a run are equal by chance.
const LONG: u64 = 1_000;

fn with(edit: impl FnOnce(&mut ReplicaConfig), nodes: u64) -> TestReplica {
    let mut config = config();
    edit(&mut config);
    Replica::new(config, restored(nodes, &[]), LogIndex::ZERO).expect("a valid configuration")
}

/// The ticks, up to `until`, at which the replica asks for pre-votes.
pub(super) fn campaigns(replica: &mut TestReplica, until: u64) -> Vec<u64> {
    let mut at = Vec::new();
    for tick in 1..=until {
        replica.on_tick();
        if take(replica).iter().any(|line| line.contains("RequestPreVote ")) {
            at.push(tick);
        }
    }
    at
}

#[test]
fn the_first_election_timeout_follows_from_the_seed() {
    let mut replica = with(|config| config.election_ticks = LONG, 3);
    let expected = ElectionTimer::new(LONG, 1).timeout(0, StateRole::Follower as u8);
    assert_eq!(campaigns(&mut replica, 2 * LONG).first(), Some(&expected));
}

#[test]
fn each_attempt_waits_for_another_time() {
    let mut replica = with(|config| config.election_ticks = LONG, 3);
    let at = campaigns(&mut replica, 6 * LONG);
    let waits: Vec<_> = at.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!(waits.len() >= 2, "{at:?}");
    assert!(waits.iter().all(|wait| (LONG + 1..2 * LONG).contains(wait)), "{waits:?}");
    assert_ne!(waits[0], waits[1]);
}

/// Node heartbeats come from these nodes, as they did before from all.
fn live_now(nodes: &[(u64, u64)]) -> Arc<LiveNodes> {
    Arc::new(LiveNodes { restarts: 2, ..(*live(nodes)).clone() })
}

/// One of three that has lost its leader on node 2, and has campaigned in vain for long.
fn in_vain() -> TestReplica {
    let mut replica = with(|config| config.election_ticks = LONG, 3);
    replica.set_live_nodes(&live_now(&[(3, 0)]));
    let at = campaigns(&mut replica, 40 * LONG);
    let waits = at.windows(2).map(|pair| (pair[1] - pair[0]) / LONG);
    let waits: Vec<_> = waits.zip([1, 2, 4, 8, 8]).collect();
    assert!(waits.len() >= 4, "{at:?}");
    assert!(waits.iter().all(|(wait, least)| (*least..2 * least).contains(wait)), "{waits:?}");
    replica
}

/// Goal: a node that has lost sight of the leaders of thousands of groups, while the others see them, does not ask for
/// votes at the same pace for ever. It campaigns soon if that may help.
#[test]
fn a_replica_that_campaigns_in_vain_does_so_ever_more_rarely_until_something_changes() {
    let mut led = in_vain();
    step(&mut led, 2, message(RaftKind::Heartbeat, 1));
    take(&mut led);
    led.on_persisted(led.appended);
    assert!(!campaigns(&mut led, 2 * LONG).is_empty(), "it has heard of a leader");
    let mut live = in_vain();
    live.set_live_nodes(&live_now(&[(2, 0), (3, 0)]));
    assert!(!campaigns(&mut live, 2 * LONG).is_empty(), "node 2 is back");
    let mut ahead = with(|config| config.election_ticks = LONG, 3);
    step(&mut ahead, 2, append(1, (0, 0), vec![entry(1, 1)], 0));
    take(&mut ahead);
    ahead.on_persisted(ReadyNumber::new(1));
    ahead.set_live_nodes(&live_now(&[(3, 0)]));
    campaigns(&mut ahead, 40 * LONG);
    step(&mut ahead, 3, message(RaftKind::RequestPreVote, 2));
    take(&mut ahead);
    assert!(
        !campaigns(&mut ahead, 2 * LONG).is_empty(),
        "node 3 has lost the leader too, and cannot win"
    );
}

#[test]
fn replicas_with_the_same_seed_campaign_at_the_same_ticks() {
    let run = |seed| {
        let edit = |config: &mut ReplicaConfig| (config.election_ticks, config.seed) = (LONG, seed);
        campaigns(&mut with(edit, 3), 6 * LONG)
    };
    assert_eq!(run(5), run(5));
    assert_ne!(run(5), run(6));
}

#[test]
fn a_leader_that_is_heard_puts_off_campaigning() {
    let mut replica = replica(3);
    for _ in 0..10 {
        assert_eq!(campaigns(&mut replica, 9), [0; 0]);
        step(&mut replica, 2, message(RaftKind::Heartbeat, 1));
        replica.take_output();
    }
}

/// A replica that campaigns first, with timeouts that do not interfere.
fn first() -> TestReplica {
    with(|config| (config.election_ticks, config.stands_first) = (40, true), 3)
}

#[test]
fn a_replica_that_campaigns_first_waits_two_heartbeat_intervals_and_then_twice_as_long() {
    assert_eq!(campaigns(&mut first(), 40), [4, 12, 28]);
}

#[test]
fn a_replica_that_campaigns_first_does_so_no_more_once_the_wait_is_an_election_timeout() {
    let edit =
        |config: &mut ReplicaConfig| (config.election_ticks, config.stands_first) = (8, true);
    let mut replica = with(edit, 3);
    assert_eq!(campaigns(&mut replica, 4), [4]);
    assert!(replica.early_campaign.is_none(), "8 ticks are an election timeout");
}

#[test]
fn a_replica_that_has_heard_of_a_leader_does_not_campaign_first() {
    let mut replica = first();
    replica.on_tick();
    step(&mut replica, 2, message(RaftKind::Heartbeat, 1));
    replica.take_output();
    replica.on_persisted(ReadyNumber::new(1));
    assert_eq!(campaigns(&mut replica, 38), [0; 0]);
    assert_eq!(replica.role(), Role::Follower);
    assert!(replica.early_campaign.is_none());
}

#[test]
fn the_others_do_not_campaign_first() {
    assert_eq!(campaigns(&mut with(|config| config.election_ticks = 40, 3), 40), [0; 0]);
}

/// A sole voter that the others have left, with an entry of an earlier leader that is not durable.
fn undurable() -> TestReplica {
    let mut disk = restored(1, &[(1, 1)]);
    disk.configuration.index = LogIndex::new(1);
    let mut replica = TestReplica::new(config(), disk, LogIndex::new(1)).expect("valid");
    step(&mut replica, 9, append(1, (1, 1), vec![entry(2, 1)], 0));
    take(&mut replica);
    replica
}

#[test]
fn a_sole_voter_does_not_win_while_its_log_is_not_durable() {
    let mut replica = undurable();
    (0..100).for_each(|_| replica.on_tick());
    assert_eq!((take(&mut replica), replica.role()), (vec![], Role::Follower));
    replica.on_persisted(ReadyNumber::new(1));
    (0..40).for_each(|_| replica.on_tick());
    assert_eq!(replica.role(), Role::Leader);
}

#[test]
fn a_sole_voter_is_not_made_to_campaign_while_its_log_is_not_durable() {
    let mut replica = undurable();
    replica.set_tick(10);
    replica.campaign();
    assert_eq!(replica.role(), Role::Follower);
    replica.on_persisted(ReadyNumber::new(1));
    replica.campaign();
    assert_eq!(replica.role(), Role::Leader);
}

#[test]
fn a_voter_among_others_campaigns_at_once_and_asks_when_its_log_is_durable() {
    let mut replica = replica(3);
    step(&mut replica, 2, append(1, (0, 0), vec![entry(1, 1)], 0));
    take(&mut replica);
    assert_eq!(campaigns(&mut replica, 20), [0; 0]);
    assert_eq!(replica.role(), Role::PreCandidate);
    replica.on_persisted(ReadyNumber::new(1));
    assert!(take(&mut replica).contains(&"send 301 RequestPreVote 1 [] 0".to_owned()));
}

#[test]
fn a_learner_does_not_campaign() {
    let mut disk = restored(3, &[]);
    disk.configuration.learners = vec![disk.configuration.voters.remove(0)];
    let mut replica = TestReplica::new(config(), disk, LogIndex::ZERO).expect("valid");
    replica.campaign();
    assert_eq!(campaigns(&mut replica, 40), [0; 0]);
    assert_eq!(replica.role(), Role::Follower);
}

#[test]
fn a_leader_that_hears_of_nobody_steps_down_and_its_waiters_do_not_know() {
    let mut leader = leader();
    propose(&mut leader, "a");
    take(&mut leader);
    let told: Vec<_> = (0..20)
        .flat_map(|_| {
            leader.on_tick();
            take(&mut leader)
        })
        .filter(|line| !line.starts_with("send"))
        .collect();
    assert_eq!(told, ["a Unknown", "follower t1", "leader of t1 is 0"]);
}

#[test]
fn a_round_is_asked_again_after_two_heartbeat_intervals() {
    let mut leader = leader();
    leader.read("r");
    take(&mut leader);
    let rounds: Vec<_> = (1..=4)
        .map(|_| {
            leader.on_tick();
            let sent = leader.take_output().send.into_iter();
            let asked = sent.filter_map(|envelope| match envelope.body {
                Body::Raft(message) => message.context.last().copied(),
                _ => None,
            });
            asked.max()
        })
        .collect();
    assert_eq!(rounds, [None, Some(1), None, Some(2)]);
}

#[test]
fn a_reader_waits_three_election_timeouts() {
    let mut replica = replica(3);
    replica.read("r");
    let failed_at = (1..=40).find(|_| {
        replica.on_tick();
        take(&mut replica).contains(&"read r failed".to_owned())
    });
    assert_eq!(failed_at, Some(30));
}

#[test]
fn a_transfer_that_nobody_answers_is_given_up_after_an_election_timeout() {
    let mut leader = leader();
    leader.transfer_leader(NodeId::new(3));
    for _ in 0..9 {
        leader.on_tick();
        step(&mut leader, 2, message(RaftKind::HeartbeatResponse, 1));
    }
    let refused = leader.propose(Bytes::new(), "a").expect_err("a transfer is under way");
    assert_eq!(refused.why, Refusal::NotLeader);
    leader.on_tick();
    assert!(leader.propose(Bytes::new(), "a").is_ok());
}
