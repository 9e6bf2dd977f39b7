//! Goal: a node is outdone only by one that lacks its fault. Method: tables that exchange heartbeats over chosen links.

use super::*;
use crate::cluster::leadership::ReplicaSync;
use crate::ids::Term;

const KIND: &str = "log";

struct Nodes {
    tables: Vec<Conditions>,
    disks: Vec<DiskCondition>,
    /// Heartbeats from the first to the second are lost.
    lost: Vec<(u64, u64)>,
    /// So are its probes.
    slow: Vec<(u64, u64)>,
    now: Moment,
}

fn id(node: u64) -> NodeId {
    NodeId::new(node)
}

impl Nodes {
    fn new(count: u64) -> Self {
        let table = |node| {
            let mut table = Conditions::default();
            table.begin(id(node), Duration::from_secs(1));
            table
        };
        let (tables, disks) = (1..=count).map(|node| (table(node), DiskCondition::Sound)).unzip();
        let mut nodes =
            Self { tables, disks, lost: Vec::new(), slow: Vec::new(), now: Moment::START };
        nodes.pass(2_000);
        nodes
    }

    fn at(&mut self, node: u64) -> &mut Conditions {
        &mut self.tables[node as usize - 1]
    }

    fn pass(&mut self, millis: u64) {
        let all = 1..=self.tables.len() as u64;
        for _ in 0..millis / 100 {
            self.now = self.now.after(Duration::from_millis(100));
            for from in all.clone() {
                let peers: Vec<_> = all.clone().filter(|it| *it != from).map(id).collect();
                let (now, disk) = (self.now, self.disks[from as usize - 1]);
                self.at(from).review(now, &peers, disk);
                let said = self.at(from).own().clone();
                for to in peers.iter().map(|peer| peer.get()) {
                    let probe = self.at(from).next_probe(id(to), Lane::Append, true);
                    let arrived = probe.filter(|_| !self.slow.contains(&(from, to)));
                    self.at(from).on_probes_arrived(id(to), arrived.as_slice());
                    let echoed = (!self.lost.contains(&(to, from))).then_some(now);
                    if !self.lost.contains(&(from, to)) {
                        self.at(to).on_heartbeat(id(from), echoed, Some(said.clone()));
                    }
                }
            }
        }
    }

    /// Each node with each that does better.
    fn outdone(&self) -> Vec<(u64, u64)> {
        let all = || 1..=self.tables.len() as u64;
        let pairs = all().flat_map(|node| all().map(move |other| (node, other)));
        pairs
            .filter(|(node, other)| {
                self.tables[*node as usize - 1].does_better(id(*other), KIND, &[])
            })
            .collect()
    }
}

fn led_by<const N: usize>(leader: u64, states: [SyncState; N]) -> Leadership {
    let replica = |(node, state)| ReplicaSync { node: id(node), is_voter: true, state };
    let replicas = (1..).zip(states).map(replica).collect();
    Leadership { leader: id(leader), term: Term::new(1), replicas }
}

#[test]
fn a_fault_that_follows_the_leader_there_and_back_counts_once_its_link_stays_silent() {
    let (mut nodes, voters) = (Nodes::new(3), [1, 2, 3].map(id));
    for (leader, other, yields) in [(2, 1, true), (1, 2, true), (2, 1, false)] {
        nodes.lost = vec![(leader, 3), (3, leader)];
        nodes.pass(5_000);
        assert_eq!(nodes.at(leader).does_better(id(other), KIND, &voters), yields);
        assert!(nodes.at(3).does_better(id(other), KIND, &voters), "it is the cause");
    }
    nodes.pass(4_000);
    assert!(!nodes.at(2).does_better(id(1), KIND, &voters));
    nodes.pass(1_500);
    assert!(nodes.at(2).does_better(id(1), KIND, &voters));
}

#[test]
fn a_link_has_not_recovered_when_one_end_is_cut_off() {
    let mut nodes = Nodes::new(3);
    let both_ways = |links: &[(u64, u64)]| {
        Vec::from_iter(links.iter().flat_map(|&(one, other)| [(one, other), (other, one)]))
    };
    for (links, millis) in
        [(&[(2, 3)][..], 4_000), (&[(1, 2)], 4_000), (&[(1, 2), (2, 3)], 3_000), (&[], 1_000)]
    {
        nodes.lost = both_ways(links);
        nodes.pass(millis);
    }
    nodes.lost = both_ways(&[(2, 3)]);
    nodes.pass(3_000);
    assert!(nodes.at(3).does_better(id(1), KIND, &[1, 2, 3].map(id)));
}

#[test]
fn an_old_break_is_not_excused_by_another_link_that_recovers() {
    let mut nodes = Nodes::new(5);
    nodes.lost = vec![(1, 3), (3, 4)];
    nodes.pass(15_000);
    nodes.lost.pop();
    nodes.pass(2_000);
    assert!(nodes.at(1).does_better(id(2), KIND, &[1, 2, 3].map(id)));
}

#[test]
fn both_ends_of_a_broken_link_yield_to_the_node_that_reaches_both() {
    for lost in [vec![(1, 2), (2, 1)], vec![(1, 2)]] {
        let mut nodes = Nodes::new(3);
        nodes.lost = lost;
        nodes.pass(2_000);
        assert_eq!(nodes.outdone(), [], "it has not lasted yet");
        nodes.pass(1_000);
        assert_eq!(nodes.outdone(), [(1, 3), (2, 3)]);
        assert_eq!(nodes.at(1).impairments(), [Impairment::BrokenLink { peer: id(2) }]);
        let steady = Duration::from_secs(5);
        nodes.lost.clear();
        nodes.pass(4_000);
        assert!(
            nodes.outdone().is_empty()
                && !nodes.at(3).would_keep_leading(id(1), (KIND, &[]), steady)
        );
        nodes.pass(2_000);
        assert!(nodes.at(3).would_keep_leading(id(1), (KIND, &[]), steady));
    }
}

#[test]
fn nobody_yields_for_a_node_that_is_dead_or_reaches_few() {
    for reached in [None, Some(2)] {
        let mut nodes = Nodes::new(5);
        let others = (2..=5).filter(|other| Some(*other) != reached);
        nodes.lost = others.flat_map(|other| [(1, other), (other, 1)]).collect();
        nodes.pass(5_000);
        assert_eq!(nodes.outdone(), Vec::from_iter(reached.map(|node| (1, node))));
        assert_eq!(nodes.at(1).impairments()[0], Impairment::CutOff);
        assert_eq!(nodes.at(3).impairments(), []);
    }
}

#[test]
fn a_node_is_cut_off_from_a_group_that_could_go_on_without_it() {
    let mut nodes = Nodes::new(5);
    nodes.lost = vec![(1, 3), (1, 4), (5, 1)];
    nodes.pass(3_000);
    for (leader, voters, is_cut_off) in [
        (None, &[1, 3, 5][..], true),
        (Some(3), &[1, 3, 4], true),
        (Some(2), &[2, 3, 4], false),
        (None, &[1, 2, 3], true),
        (None, &[1, 2], false),
        (None, &[1, 3], false),
    ] {
        let voters = Vec::from_iter(voters.iter().copied().map(id));
        assert_eq!(nodes.at(1).is_cut_off_from(leader.map(id), &voters), is_cut_off, "{voters:?}");
    }
}

#[test]
fn the_ends_of_a_broken_link_need_the_node_between_them() {
    let mut nodes = Nodes::new(3);
    nodes.lost = vec![(1, 2)];
    nodes.pass(3_000);
    let led = led_by(3, [SyncState::InSync; 3]);
    for table in &nodes.tables {
        let without = |node| table.outage_without(Some(&led), (KIND, 0), &[id(node)].into());
        assert_eq!([1, 2, 3].map(without), [None, None, Some(Outage::NoLeader)]);
    }
}

#[test]
fn a_stalled_disk_yields_only_to_a_sound_one() {
    use DiskCondition::*;
    let mut nodes = Nodes::new(3);
    for (disks, outdone) in [
        ([Stalled, Slow, Sound], &[(1, 3)][..]),
        ([Stalled, Slow, Stalled], &[]),
        ([Slow, Sound, Sound], &[]),
    ] {
        nodes.disks = disks.into();
        nodes.pass(200);
        assert_eq!(nodes.outdone(), outdone, "{disks:?}");
    }
}

#[test]
fn equally_slow_disks_do_not_take_turns() {
    use DiskCondition::*;
    let mut nodes = Nodes::new(3);
    nodes.disks = vec![Sound, Slow, Slow];
    nodes.pass(200);
    nodes.disks = vec![Stalled, Sound, Sound];
    nodes.pass(9_000);
    assert!(nodes.outdone().is_empty() && !nodes.at(1).is_stalled_beside((1..=3).map(id)));
    nodes.pass(1_500);
    assert_eq!(nodes.outdone(), [(1, 2), (1, 3)]);
    assert!(nodes.at(1).is_stalled_beside((1..=3).map(id)));
}

#[test]
fn a_listener_counts_before_free_space_and_only_for_its_kind() {
    let mut nodes = Nodes::new(3);
    nodes.at(1).set_obstacle(KIND, Obstacle::NoListener, true);
    nodes.at(2).set_obstacle(KIND, Obstacle::LowSpace, true);
    nodes.at(3).set_obstacle("other", Obstacle::NoListener, true);
    nodes.pass(200);
    assert_eq!(nodes.outdone(), [(1, 2), (1, 3), (2, 3)]);
    let keeps =
        [1, 2].map(|node| nodes.at(3).would_keep_leading(id(node), (KIND, &[]), Duration::ZERO));
    assert_eq!(keeps, [false; 2]);
    let led = led_by(1, [SyncState::InSync; 3]);
    assert_eq!(nodes.at(3).outage(Some(&led), KIND, 2), Some(Outage::NoListener { leader: id(1) }));
}

#[test]
fn a_group_cannot_do_without_its_last_voter_in_sync_that_has_a_listener() {
    use SyncState::*;
    let mut nodes = Nodes::new(3);
    let without = |nodes: &mut Nodes, stopped, states| {
        nodes.pass(200);
        nodes.at(1).outage_without(Some(&led_by(1, states)), (KIND, 1), &[id(stopped)].into())
    };
    nodes.at(2).set_obstacle(KIND, Obstacle::NoListener, true);
    assert_eq!(without(&mut nodes, 1, [InSync; 3]), None);
    nodes.at(3).set_obstacle(KIND, Obstacle::NoListener, true);
    assert_eq!(without(&mut nodes, 1, [InSync; 3]), Some(Outage::NoListener { leader: id(2) }));
    assert_eq!(without(&mut nodes, 3, [InSync; 3]), None);

    let mut nodes = Nodes::new(5);
    (2..=4).for_each(|node| nodes.at(node).set_obstacle(KIND, Obstacle::NoListener, true));
    nodes.pass(200);
    let without_leader = |last| {
        let led = led_by(1, [InSync, InSync, InSync, InSync, last]);
        nodes.tables[0].outage_without(Some(&led), (KIND, 1), &[id(1)].into())
    };
    assert_eq!(without_leader(InSync), None);
    assert_eq!(without_leader(CatchingUp), Some(Outage::NoListener { leader: id(2) }));
}

#[test]
fn a_full_replica_falls_behind_only_while_writes_go_on_without_it() {
    use SyncState::*;
    let (mut nodes, led) = (Nodes::new(3), led_by(1, [InSync; 3]));
    nodes.at(3).set_obstacle(KIND, Obstacle::NoSpace, true);
    nodes.pass(200);
    let full = nodes.at(3);
    assert!(full.should_fall_behind(&led, KIND, 2) && full.outage(Some(&led), KIND, 2).is_none());
    assert!(!full.should_fall_behind(&led, KIND, 3));
    assert!(!full.should_fall_behind(&led_by(1, [InSync, Unreachable, CatchingUp]), KIND, 2));
    nodes.at(2).set_obstacle(KIND, Obstacle::LowSpace, true);
    nodes.pass(200);
    assert!(!nodes.at(3).should_fall_behind(&led, KIND, 2), "retention needs a quorum");
    let outage = Outage::NoSpace { nodes: [id(2), id(3)].into() };
    assert_eq!(nodes.at(1).outage(Some(&led), KIND, 2), Some(outage));
}

#[test]
fn a_write_needs_a_leader_a_majority_and_the_minimum() {
    use SyncState::*;
    let nodes = Nodes::new(3);
    let outage = |states, minimum| nodes.tables[1].outage(Some(&led_by(1, states)), "", minimum);
    assert_eq!(nodes.tables[1].outage(None, "", 0), Some(Outage::NoLeader));
    assert_eq!(outage([InSync, Joining, Unreachable], 2), None);
    let too_few = |voters, needed| Some(Outage::TooFewInSync { voters, needed });
    assert_eq!(outage([InSync, InSync, CatchingUp], 3), too_few(2, 3));
    assert_eq!(outage([InSync, Unreachable, Unreachable], 0), too_few(1, 2));
}

#[test]
fn links_to_a_groups_own_voters_count_first() {
    let (mut nodes, voters) = (Nodes::new(5), [1, 2, 3].map(id));
    nodes.lost = vec![(1, 2), (3, 4)];
    nodes.pass(3_000);
    assert!(nodes.at(1).does_better(id(3), KIND, &voters));
    assert!(!nodes.at(3).does_better(id(1), KIND, &voters));
    assert!(!nodes.at(3).would_keep_leading(id(1), (KIND, &voters), Duration::ZERO));
    assert!(nodes.at(4).is_cut_off_from(None, &voters));
    assert_eq!(Vec::from_iter(nodes.at(5).faulty_links()), [(id(1), id(2)), (id(3), id(4))]);
}

#[test]
fn slow_links_end_only_a_leadership_that_another_quorum_could_replace() {
    for (slow, lost, steps_down) in [
        (vec![(1, 2)], vec![], false),
        (vec![(1, 2), (3, 1)], vec![], true),
        (vec![(1, 2), (1, 3), (2, 3)], vec![], false),
        (vec![(1, 2)], vec![(3, 1), (3, 2)], false),
    ] {
        let mut nodes = Nodes::new(3);
        (nodes.slow, nodes.lost) = (slow, lost);
        nodes.pass(1_500);
        assert!(!nodes.at(1).should_step_down(&led_by(1, [SyncState::InSync; 3]), KIND));
        nodes.pass(1_000);
        let found = [1, 2, 3].map(|node| {
            nodes.at(node).should_step_down(&led_by(node, [SyncState::InSync; 3]), KIND)
        });
        assert_eq!(found, [steps_down, false, false], "{:?}", nodes.slow);
    }
}

#[test]
fn a_leader_with_slow_links_stays_if_the_last_link_follows_soon() {
    let mut nodes = Nodes::new(3);
    nodes.slow = vec![(1, 2), (1, 3)];
    nodes.pass(700);
    nodes.slow.push((2, 3));
    for _ in 0..50 {
        nodes.pass(100);
        assert!(!nodes.at(1).should_step_down(&led_by(1, [SyncState::InSync; 3]), KIND));
    }
}

#[test]
fn leadership_does_not_return_to_a_disk_that_is_slow_now_and_then() {
    let (mut nodes, steady) = (Nodes::new(3), Duration::from_secs(5));
    nodes.disks[0] = DiskCondition::Slow;
    nodes.pass(300);
    nodes.disks[0] = DiskCondition::Sound;
    for (millis, returns) in [(4_000, false), (2_000, true)] {
        nodes.pass(millis);
        assert_eq!(nodes.at(2).would_keep_leading(id(1), (KIND, &[]), steady), returns);
    }
}

#[test]
fn leadership_does_not_return_to_a_node_that_has_just_bypassed_a_replica() {
    let (mut nodes, steady) = (Nodes::new(3), Duration::from_secs(5));
    nodes.at(1).set_bypasses(true);
    nodes.pass(300);
    nodes.at(1).set_bypasses(false);
    for (millis, returns) in [(4_000, false), (2_000, true)] {
        nodes.pass(millis);
        assert_eq!(nodes.at(2).would_keep_leading(id(1), (KIND, &[]), steady), returns);
    }
}

#[test]
fn a_leader_with_slow_links_stays_if_the_others_could_elect_nobody() {
    use SyncState::*;
    let mut nodes = Nodes::new(3);
    nodes.slow = vec![(1, 2), (1, 3)];
    nodes.pass(3_000);
    assert!(!nodes.at(1).should_step_down(&led_by(1, [InSync, InSync, Unreachable]), KIND));
    nodes.disks[2] = DiskCondition::Stalled;
    nodes.pass(200);
    assert!(!nodes.at(1).should_step_down(&led_by(1, [InSync; 3]), KIND));
}

#[test]
fn leadership_does_not_return_to_links_that_were_just_slow() {
    let (mut nodes, voters) = (Nodes::new(3), [1, 2, 3].map(id));
    nodes.slow = vec![(1, 2), (1, 3)];
    nodes.pass(3_000);
    assert!(nodes.at(1).is_left_behind(id(2), &voters, Lane::Append));
    assert!(!nodes.at(2).is_left_behind(id(1), &voters, Lane::Append));
    nodes.slow.clear();
    for (millis, returns) in [(25_000, false), (10_000, true)] {
        nodes.pass(millis);
        assert_eq!(nodes.at(1).impairments(), []);
        assert_eq!(nodes.at(2).would_keep_leading(id(1), (KIND, &voters), Duration::ZERO), returns);
    }
}

#[test]
fn links_that_were_slow_before_keep_a_leader_only_if_their_load_may_have_moved() {
    for (pause_ms, steps_down) in [(2_000, false), (9_000, true)] {
        let mut nodes = Nodes::new(3);
        nodes.slow = vec![(1, 2), (1, 3)];
        nodes.pass(3_000);
        nodes.slow.clear();
        nodes.pass(pause_ms);
        nodes.slow = vec![(2, 1), (2, 3)];
        nodes.pass(3_000);
        let led = led_by(2, [SyncState::InSync; 3]);
        assert_eq!(nodes.at(2).should_step_down(&led, KIND), steps_down, "{pause_ms}");
    }
}

#[test]
fn both_ends_of_a_doubtful_link_probe_their_idle_ones() {
    let mut nodes = Nodes::new(3);
    let probing =
        |nodes: &Nodes| Vec::from_iter(nodes.tables.iter().map(|it| it.probes_all_links()));
    assert_eq!(probing(&nodes), [false; 3]);
    nodes.slow = vec![(2, 1)];
    nodes.pass(700);
    assert_eq!(probing(&nodes), [true, true, false]);
    nodes.slow.clear();
    nodes.pass(2_000);
    assert_eq!(probing(&nodes), [false; 3]);
}

#[test]
fn calls_take_a_detour_only_where_there_is_one() {
    let (mut nodes, voters) = (Nodes::new(3), [1, 2, 3].map(id));
    nodes.lost = vec![(1, 2), (2, 1)];
    nodes.pass(3_000);
    assert_eq!(nodes.at(2).avoided_peers(), [id(1)].into());
    assert!(nodes.at(3).are_calls_stuck(id(2), id(1)) && nodes.at(3).avoided_peers().is_empty());
    assert!(nodes.at(2).needs_detour(None, &voters));
    assert!(!nodes.at(2).needs_detour(Some(id(3)), &voters));
    assert!(!nodes.at(2).needs_detour(None, &voters[..2]));
}

#[test]
fn a_short_cut_makes_no_link_slow() {
    for millis in (800..3_000).step_by(200) {
        let mut nodes = Nodes::new(3);
        nodes.lost = vec![(1, 2), (2, 1)];
        nodes.slow = nodes.lost.clone();
        nodes.pass(millis);
        nodes.lost.clear();
        nodes.slow.clear();
        nodes.pass(3_000);
        assert!(nodes.at(3).has_fast_quorum(id(1), &[id(1), id(2)]), "{millis}");
    }
}

#[test]
fn followers_ignore_a_node_that_most_of_them_miss_if_they_could_elect_another() {
    let voters = [1, 2, 3].map(id);
    for (lost, is_ignored) in
        [(vec![(1, 2), (1, 3)], true), (vec![(1, 2)], false), (vec![(1, 2), (1, 3), (2, 3)], false)]
    {
        let mut nodes = Nodes::new(3);
        nodes.lost = lost;
        nodes.pass(2_000);
        assert_eq!(nodes.at(2).should_ignore(id(1), &voters, None), is_ignored, "{:?}", nodes.lost);
        assert!(!nodes.at(2).should_ignore(id(1), &voters[..2], None));
    }
}

#[test]
fn a_log_is_slow_only_beside_a_far_quicker_one() {
    for (millis, outdone, returns) in [
        ([600, 600, 600], (0, false), true),
        ([600, 200, 5], (1, false), true),
        ([600, 5, 5], (1, true), false),
        ([200, 5, 5], (0, false), false),
        ([100, 5, 5], (0, false), true),
        ([600, 0, 0], (0, false), true),
    ] {
        let mut nodes = Nodes::new(3);
        for (node, millis) in (1..).zip(millis) {
            nodes.at(node).set_commit_time(Duration::from_millis(millis));
        }
        nodes.pass(1_500);
        let yields = nodes.at(1).does_better(id(3), KIND, &[1, 2, 3].map(id));
        assert_eq!((nodes.at(1).impairments().len(), yields), outdone, "{millis:?}");
        assert_eq!(nodes.at(2).would_keep_leading(id(1), (KIND, &[]), Duration::ZERO), returns);
    }
}

#[test]
fn a_second_slow_link_is_remembered() {
    let (mut nodes, led) = (Nodes::new(3), led_by(1, [SyncState::InSync; 3]));
    nodes.slow = vec![(1, 2)];
    nodes.pass(3_000);
    nodes.slow.push((1, 3));
    nodes.pass(2_000);
    assert!(nodes.at(1).should_step_down(&led, KIND));
    nodes.slow.pop();
    nodes.pass(10_000);
    assert!(!nodes.at(3).would_keep_leading(id(1), (KIND, &[1, 2, 3].map(id)), Duration::ZERO));
}

#[test]
fn entries_that_are_late_again_and_again_send_no_client_away() {
    let mut nodes = Nodes::new(3);
    for slow in [vec![(1, 3)], vec![], vec![(1, 3)]] {
        nodes.slow = slow;
        nodes.pass(5_000);
        assert!(!nodes.at(3).is_cut_off_from(Some(id(1)), &[1, 2, 3].map(id)));
    }
}

#[test]
fn clients_do_not_return_to_a_node_whose_link_keeps_failing() {
    let (mut nodes, voters) = (Nodes::new(3), [1, 2, 3].map(id));
    for is_unsteady in [false, true, true] {
        nodes.lost = vec![(1, 3), (3, 1)];
        nodes.pass(4_000);
        assert!(nodes.at(3).is_cut_off_from(None, &voters) && nodes.at(3).may_miss_leader(&voters));
        nodes.lost.clear();
        nodes.pass(4_000);
        let found = [2, 3].map(|node| nodes.at(node).is_cut_off_from(Some(id(1)), &voters));
        assert_eq!(found, [false, is_unsteady]);
        assert_eq!(nodes.at(3).lacks_links(), is_unsteady);
        assert!(!nodes.at(3).is_cut_off_from(Some(id(2)), &voters));
    }
    nodes.pass(7_000);
    assert!(!nodes.at(3).is_cut_off_from(Some(id(1)), &voters));
}

#[test]
fn some_node_always_has_the_best_links() {
    for (lost, worse) in
        [(vec![(1, 2)], [true, true, false, false]), (vec![(1, 2), (3, 4)], [false; 4])]
    {
        let mut nodes = Nodes::new(4);
        nodes.lost = lost;
        nodes.pass(3_000);
        assert_eq!([1, 2, 3, 4].map(|node| nodes.at(node).has_worse_links()), worse);
    }
}

#[test]
fn the_survivors_of_half_the_nodes_do_not_blame_their_link() {
    let mut nodes = Nodes::new(4);
    nodes.lost.extend((1..=4).flat_map(|other| [(3, other), (4, other)]));
    nodes.pass(5_000);
    assert_eq!(nodes.at(1).impairments(), [Impairment::CutOff]);
    assert_eq!(nodes.at(1).faulty_links().next(), None);
    assert!(nodes.at(1).avoided_peers().is_empty());
}
