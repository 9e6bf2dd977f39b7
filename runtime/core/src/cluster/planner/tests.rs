//! Goal: placements meet their rules and are even; plans are safe, short, and end.
//!
//! Method: small clusters with known answers, and seeded random ones. `settle` checks every plan against the labels.

use std::collections::BTreeSet;

use super::*;
use crate::cluster::placement::Domain;
use crate::split_mix::{STEP, mix};

const GIB: u64 = 1 << 30;

/// One node per word, from id 1: a letter for its datacentre, and the rest for its zone.
fn cluster(words: &str) -> Cluster<'static> {
    let mut cluster = Cluster::default();
    join(&mut cluster, words);
    cluster
}

fn join(cluster: &mut Cluster<'_>, words: &str) {
    for word in words.split_whitespace() {
        let labels = NodeLabels {
            datacenter: word[..1].into(),
            zone: word[1..].into(),
            ..NodeLabels::default()
        };
        let node = PlanNode {
            labels,
            replicas_max: usize::MAX,
            liveness: Liveness::Up,
            is_draining: false,
            is_impaired: false,
            disk: None,
        };
        cluster.nodes.insert(NodeId::new(cluster.nodes.len() as u64 + 1), node);
    }
}

fn node<'a>(cluster: &'a mut Cluster<'_>, id: u64) -> &'a mut PlanNode {
    cluster.nodes.get_mut(&NodeId::new(id)).unwrap()
}

fn on(ids: &[u64]) -> Assignment {
    Assignment::on(&ids.iter().copied().map(NodeId::new).collect::<Vec<_>>())
}

fn add<'a>(
    cluster: &mut Cluster<'a>,
    topic: u128,
    spread: Option<&'a Spread>,
    all: Vec<Assignment>,
) {
    for assignment in all {
        let (id, bytes) = (GroupId::new(cluster.groups.len() as u64 + 1), Some(GIB));
        cluster.groups.push(PlanGroup {
            id,
            topic,
            spread,
            assignment,
            is_leader_pinned: false,
            is_frozen: false,
            bytes,
            load: 0,
        });
    }
}

fn create<'a>(
    cluster: &mut Cluster<'a>,
    topic: u128,
    spread: &'a Spread,
    count: usize,
) -> Result<(), PlacementError> {
    let all = place(cluster, &[Request { topic, spread, count }])?;
    assert_eq!(all.len(), count);
    assert!(
        all.iter().all(|it| meets(cluster, spread, it) && it.voters.contains(&it.leader.unwrap()))
    );
    add(cluster, topic, Some(spread), all);
    Ok(())
}

fn filled<'a>(words: &str, spread: &'a Spread, count: usize) -> Cluster<'a> {
    let mut cluster = cluster(words);
    create(&mut cluster, 1, spread, count).unwrap();
    cluster
}

fn counts(cluster: &Cluster<'_>, has: impl Fn(&PlanGroup<'_>, &NodeId) -> bool) -> Vec<usize> {
    cluster.nodes.keys().map(|id| cluster.groups.iter().filter(|it| has(it, id)).count()).collect()
}

fn replicas(cluster: &Cluster<'_>) -> Vec<usize> {
    counts(cluster, |it, id| {
        it.assignment.voters.contains(id) || it.assignment.learners.contains(id)
    })
}

fn leaders(cluster: &Cluster<'_>) -> Vec<usize> {
    counts(cluster, |it, id| it.assignment.leader == Some(*id))
}

fn copies(moves: &[Move]) -> usize {
    moves.iter().map(|it| (&it.to.nodes() - &it.from.nodes()).len()).sum()
}

/// Pairs of voters that share each kind of domain.
fn shared(cluster: &Cluster<'_>, it: &Assignment) -> [usize; 4] {
    let mut pairs = [0; 4];
    for one in &it.voters {
        for other in it.voters.range(..one) {
            let depth = cluster.nodes[one].labels.shared_with(&cluster.nodes[other].labels);
            pairs[..depth].iter_mut().for_each(|count| *count += 1);
        }
    }
    pairs
}

fn meets(cluster: &Cluster<'_>, spread: &Spread, it: &Assignment) -> bool {
    let within = |set: &BTreeSet<NodeId>, name: &String| {
        set.iter().filter(|id| cluster.nodes[id].labels.datacenter == *name).count() as u8
    };
    it.nodes()
        .iter()
        .all(|id| cluster.nodes.get(id).is_some_and(|it| it.liveness != Liveness::Dead))
        && (it.voters.len(), it.nodes().len()) == (spread.voters.into(), spread.replicas())
        && spread.voters_in.iter().all(|(name, count)| within(&it.voters, name) == *count)
        && spread.learners_in.iter().all(|(name, count)| within(&it.learners, name) == *count)
        && spread.leader_in.iter().all(|name| within(&it.voters, name) > 0)
        && spread.distinct.is_none_or(|domain| shared(cluster, it)[domain as usize] == 0)
}

fn check(cluster: &Cluster<'_>, step: &Move) {
    let (group, Move { from, to, .. }) = (&cluster.groups[step.group.get() as usize - 1], step);
    assert!(!group.is_frozen && group.assignment == *from && from != to, "{step:?}");
    assert!(
        to.voters.contains(&to.leader.unwrap()) && to.voters.is_disjoint(&to.learners),
        "{step:?}"
    );
    let is_pinned = group.is_leader_pinned && from.leader.is_some_and(|id| to.voters.contains(&id));
    assert!(!is_pinned || from.leader == to.leader, "{step:?}");
    let Some(spread) = group.spread else { return assert_eq!(from.voters, to.voters) };
    assert!(to.voters.len() >= from.voters.len().min(spread.voters.into()), "{step:?}");
    if meets(cluster, spread, from) {
        assert!(meets(cluster, spread, to), "{step:?} {spread:?}");
        assert!(shared(cluster, to) <= shared(cluster, from), "{step:?} {spread:?}");
    }
}

/// All replicas arrive before any leaves, which is the worst subset.
fn apply(cluster: &mut Cluster<'_>, moves: &[Move]) {
    assert!(moves.is_sorted_by_key(|step| step.reason));
    let mut held: BTreeMap<_, _> = cluster.nodes.keys().copied().zip(replicas(cluster)).collect();
    for step in moves {
        check(cluster, step);
        cluster.groups[step.group.get() as usize - 1].assignment = step.to.clone();
        for id in &step.to.nodes() - &step.from.nodes() {
            let target = node(cluster, id.get());
            *held.get_mut(&id).unwrap() += 1;
            assert!(target.liveness == Liveness::Up && held[&id] <= target.replicas_max);
            if let Some((used, total)) = &mut target.disk {
                *used += step.bytes.unwrap_or(0);
                assert!(*used * 100 <= *total * 80);
            }
        }
    }
    for step in moves {
        for id in &step.from.nodes() - &step.to.nodes() {
            if let Some((used, _)) = cluster.nodes.get_mut(&id).and_then(|it| it.disk.as_mut()) {
                *used = used.saturating_sub(step.bytes.unwrap_or(0));
            }
        }
    }
}

/// Applies plans until one is empty, and returns their moves.
fn settle(cluster: &mut Cluster<'_>, measure: Measure, plans_max: usize) -> Vec<Move> {
    let mut all = Vec::new();
    for _ in 0..=plans_max {
        let moves = plan(cluster, measure).moves;
        if moves.is_empty() {
            return all;
        }
        apply(cluster, &moves);
        all.extend(moves);
    }
    panic!("still moving: {:?}", &all[all.len().saturating_sub(3)..]);
}

#[test]
fn new_groups_are_spread_even_and_varied() {
    let five = Spread::voters(5);
    let cluster = filled("a1 a1 a1 a2 a2 a2 a3 a3 a3", &five, 90);
    assert!(cluster.groups.iter().all(|it| shared(&cluster, &it.assignment)[2] == 2));
    assert_eq!((replicas(&cluster), leaders(&cluster)), (vec![50; 9], vec![10; 9]));
    assert!(
        cluster.groups.iter().map(|it| &it.assignment.voters).collect::<BTreeSet<_>>().len() > 30
    );
}

#[test]
fn new_groups_follow_weights() {
    let (two, mut cluster) = (Spread::voters(2), cluster("a a a a"));
    node(&mut cluster, 1).labels.weight = 200;
    create(&mut cluster, 1, &two, 50).unwrap();
    assert_eq!(
        (replicas(&cluster), leaders(&cluster)),
        (vec![40, 20, 20, 20], vec![20, 10, 10, 10])
    );
}

#[test]
fn nothing_moves_after_placement() {
    let three = Spread::voters(3);
    for words in
        ["a a a", "a a a a a", "a1 a2 a2 a3 a3 a3", "a1 a1 a2 a2 a3 a4", &"a1 a2 a3 ".repeat(5)]
    {
        let mut cluster = cluster(words);
        for (topic, count) in [1; 40].into_iter().chain([3, 12, 7, 100, 2, 31]).enumerate() {
            create(&mut cluster, topic as u128, &three, count).unwrap();
            assert_eq!(plan(&cluster, Measure::Count), Plan::default(), "{words}: {topic}");
        }
    }
}

#[test]
fn flawed_nodes_are_the_last_resort() {
    let mut cluster = cluster("a a a a");
    node(&mut cluster, 2).is_draining = true;
    node(&mut cluster, 3).disk = Some((81, 100));
    node(&mut cluster, 4).liveness = Liveness::Silent;
    for voters in 1..=4 {
        let request = Request { topic: 0, spread: &Spread::voters(voters), count: 1 };
        assert_eq!(place(&cluster, &[request]), Ok(vec![on(&[1, 2, 3, 4][..voters.into()])]));
    }
}

#[test]
fn errors_name_the_value_and_the_rule() {
    let (three, mut cluster) = (|| Spread::voters(3), cluster("a1 a1 a1 b1"));
    node(&mut cluster, 1).replicas_max = 1;
    node(&mut cluster, 2).disk = Some((96, 100));
    node(&mut cluster, 4).liveness = Liveness::Silent;
    for (spread, count, text) in [
        (Spread::voters(5), 0, "5 replicas need a node each, but the cluster has 4"),
        (three().distinct(Domain::Zone), 0, "3 voters need a zone each (`distinct`), but only 2"),
        (three().leader_in("c"), 0, r#""c"; the known datacenters are ["a", "b"]"#),
        (three().voters_in("b", 2), 0, r#"2 replicas in datacenter "b""#),
        (three().voters_in("a", 1), 0, "2 voters need a node each outside"),
        (three(), 2, "[1] would exceed `limits.groups_max`, and the disks of nodes [2]"),
        (Spread::voters(2).voters_in("b", 1), 1, "only 1 of 2 voters"),
        (three(), usize::MAX, "at most 1000000"),
    ] {
        let error = place(&cluster, &[Request { topic: 0, spread: &spread, count }]).unwrap_err();
        assert!(error.to_string().contains(text), "{error}");
    }
}

#[test]
fn two_new_nodes_take_the_fewest_copies() {
    let three = Spread::voters(3);
    for (topics, measure) in [(1, Measure::Count), (10, Measure::Count), (1, Measure::Load)] {
        let mut cluster = cluster("a a a");
        (1..=topics)
            .for_each(|topic| create(&mut cluster, topic, &three, 300 / topics as usize).unwrap());
        join(&mut cluster, "a a");
        assert_eq!(copies(&settle(&mut cluster, measure, 1)), 360);
        assert_eq!((replicas(&cluster), leaders(&cluster)), (vec![180; 5], vec![60; 5]));
    }
}

#[test]
fn a_dead_node_is_replaced_once_a_target_exists() {
    let zoned = Spread::voters(3).distinct(Domain::Zone);
    let mut cluster = filled("a1 a2 a2 a3", &zoned, 12);
    node(&mut cluster, 1).liveness = Liveness::Dead;
    assert_eq!(copies(&settle(&mut cluster, Measure::Count, 1)), 0);
    let warning = "no node can replace a replica on a dead node: groups 1, 2, 3, 4, 5 and 7 more";
    assert_eq!(plan(&cluster, Measure::Count).warnings, [warning]);
    join(&mut cluster, "a1");
    node(&mut cluster, 2).liveness = Liveness::Silent;
    let outage = plan(&cluster, Measure::Count);
    assert_eq!((outage.moves.len(), outage.warnings.len()), (0, 1));
    node(&mut cluster, 2).liveness = Liveness::Up;
    assert!(
        settle(&mut cluster, Measure::Count, 1).iter().all(|it| it.reason == MoveReason::DeadNode)
    );
    assert_eq!(replicas(&cluster), [0, 6, 6, 12, 12]);
}

#[test]
fn an_altered_spread_is_met() {
    let [one, three, five] = [1, 3, 5].map(Spread::voters);
    let remote = three.clone().voters_in("a", 3).learners_in("b", 2);
    let mut cluster = filled("a a a b b", &three, 10);
    for (spread, expected) in [(&five, 20), (&remote, 0), (&five, 0), (&one, 0)] {
        cluster.groups.iter_mut().for_each(|group| group.spread = Some(spread));
        assert_eq!(copies(&settle(&mut cluster, Measure::Count, 1)), expected);
        assert!(cluster.groups.iter().all(|it| meets(&cluster, spread, &it.assignment)));
    }
}

#[test]
fn a_new_zone_gets_a_voter_of_each_group() {
    let three = Spread::voters(3);
    let mut cluster = filled("a1 a1 a2 a2", &three, 20);
    join(&mut cluster, "a3");
    assert_eq!(copies(&settle(&mut cluster, Measure::Count, 1)), 20);
    assert_eq!(replicas(&cluster)[4], 20);
}

#[test]
fn a_full_disk_is_relieved() {
    let one = Spread::voters(1);
    let mut cluster = filled("a a a", &one, 300);
    node(&mut cluster, 1).disk = Some((86 * GIB, 100 * GIB));
    node(&mut cluster, 2).disk = Some((79 * GIB, 100 * GIB));
    assert!(
        settle(&mut cluster, Measure::Count, 1).iter().all(|it| it.reason == MoveReason::FullDisk)
    );
    assert_eq!(replicas(&cluster), [94, 101, 105]);
}

#[test]
fn a_full_disk_gives_no_single_replica_to_an_impaired_node() {
    let one = Spread::voters(1);
    let mut cluster = filled("a a a", &one, 300);
    node(&mut cluster, 1).disk = Some((86 * GIB, 100 * GIB));
    node(&mut cluster, 2).is_impaired = true;
    settle(&mut cluster, Measure::Count, 1);
    assert_eq!(replicas(&cluster), [94, 100, 106]);
}

#[test]
fn balancing_begins_beyond_the_threshold() {
    let one = Spread::voters(1);
    for (first, second, expected) in [(110, 90, 0), (111, 89, 11), (3, 0, 0), (4, 0, 2)] {
        let mut cluster = cluster("a a");
        add(&mut cluster, 0, Some(&one), [vec![on(&[1]); first], vec![on(&[2]); second]].concat());
        assert_eq!(settle(&mut cluster, Measure::Count, 1).len(), expected);
    }
}

#[test]
fn topics_exchange_replicas() {
    let (one, mut cluster) = (Spread::voters(1), cluster("a a"));
    (1..=2).for_each(|id| add(&mut cluster, id.into(), Some(&one), vec![on(&[id]); 10]));
    assert_eq!(settle(&mut cluster, Measure::Count, 1).len(), 10);
    assert_eq!(
        counts(&cluster, |it, id| it.topic == 1 && it.assignment.voters.contains(id)),
        [5, 5]
    );
}

#[test]
fn leaders_move_along_chains_unless_paused() {
    let mut cluster = cluster("a a a a a");
    for (id, count) in (1..).zip([4, 2, 2, 2]) {
        add(&mut cluster, 0, None, vec![on(&[id, id + 1]); count]);
    }
    for (liveness, is_draining) in [(Liveness::Silent, false), (Liveness::Up, true)] {
        let mut paused = cluster.clone();
        (node(&mut paused, 3).liveness, node(&mut paused, 3).is_draining) = (liveness, is_draining);
        assert_eq!(plan(&paused, Measure::Count).moves, []);
    }
    assert!(
        settle(&mut cluster, Measure::Count, 1).iter().all(|it| it.reason == MoveReason::Leaders)
    );
    assert_eq!(leaders(&cluster), [2; 5]);
}

#[test]
fn noise_moves_nothing_although_shares_are_unreachable() {
    let (three, mut random) = (Spread::voters(3), Random(1));
    let mut cluster = filled("a1 a2 a2 a3 a3 a3", &three, 120);
    for measure in [Measure::Bytes, Measure::Load].repeat(10) {
        for group in &mut cluster.groups {
            (group.bytes, group.load) =
                (Some(GIB + random.below(GIB / 4)), 8_000 + random.below(2_000));
        }
        assert_eq!(plan(&cluster, measure), Plan::default());
    }
}

#[test]
fn large_groups_move_first() {
    let (one, mut cluster) = (Spread::voters(1), cluster("a a"));
    (1..=2).for_each(|id| add(&mut cluster, 0, Some(&one), vec![on(&[id]); 500]));
    cluster.groups[..4].iter_mut().for_each(|group| group.bytes = Some(500 * GIB));
    assert!((2..=5).contains(&settle(&mut cluster, Measure::Bytes, 1).len()));
}

#[test]
fn extreme_input_does_not_panic() {
    assert_eq!(plan(&Cluster::default(), Measure::Count), Plan::default());
    let spreads = [0, 1, 3, 255].map(|voters| Spread::voters(voters).learners_in("z", voters / 2));
    let mut cluster = cluster("a a a a");
    (node(&mut cluster, 1).labels.weight, node(&mut cluster, 2).labels.weight) = (0, u32::MAX);
    (node(&mut cluster, 1).disk, node(&mut cluster, 3).disk) = (Some((u64::MAX, 1)), Some((9, 0)));
    for spread in &spreads {
        let odd =
            Assignment { learners: on(&[1]).voters, leader: Some(NodeId::new(0)), ..on(&[1]) };
        add(
            &mut cluster,
            u128::MAX,
            Some(spread),
            vec![on(&[]), on(&[u64::MAX]), on(&Vec::from_iter(0..300)), odd],
        );
        assert!(place(&Cluster::default(), &[Request { topic: 0, spread, count: 1 }]).is_err());
    }
    cluster.groups.iter_mut().for_each(|it| (it.bytes, it.load) = (Some(u64::MAX), u64::MAX));
    for measure in [Measure::Count, Measure::Bytes, Measure::Load] {
        assert!(!plan(&cluster, measure).warnings.is_empty());
    }
}

#[cfg(feature = "mutations")]
#[test]
fn the_mutation_never_settles() {
    let three = Spread::voters(3);
    let mut cluster = filled("a a a a", &three, 8);
    Mutation::set(Some(Mutation::MovesWithoutGain));
    for _ in 0..20 {
        let moves = plan(&cluster, Measure::Count).moves;
        assert!(copies(&moves) > 0);
        apply(&mut cluster, &moves);
    }
    Mutation::set(None);
}

struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(STEP);
        mix(self.0) % end
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len() as u64) as usize]
    }

    fn spread(&mut self) -> Spread {
        (0..3).fold(Spread::voters(self.pick(&[1, 2, 3, 3, 3, 5])), |spread, _| {
            let name = self.pick(&["a", "b", "c"]);
            match self.below(8) {
                0 => spread.voters_in(name, self.pick(&[0, 1, 2])),
                1 => spread.learners_in(name, self.pick(&[1, 2])),
                2 => spread.distinct(self.pick(Domain::ALL)),
                3 => spread.leader_in(name),
                _ => spread,
            }
        })
    }

    fn join(&mut self, cluster: &mut Cluster<'_>) {
        join(cluster, self.pick(&["a1", "a2", "a3", "b1", "b2", "c1"]));
        let labels = &mut cluster.nodes.values_mut().last().unwrap().labels;
        labels.region = (labels.datacenter == "c").to_string();
        (labels.rack, labels.weight) = (self.below(2).to_string(), self.pick(&[50, 100, 100, 300]));
    }

    fn disturb<'a>(&mut self, cluster: &mut Cluster<'a>, spread: &'a Spread) {
        for node in cluster.nodes.values_mut() {
            match self.below(30) {
                0..3 => node.liveness = Liveness::Dead,
                3 => node.liveness = Liveness::Silent,
                4 => node.is_draining = true,
                5..7 => node.replicas_max = self.below(30) as usize,
                7..11 => node.disk = Some(((70 + self.below(25)) * GIB, 100 * GIB)),
                _ => {}
            }
        }
        for group in &mut cluster.groups {
            (group.bytes, group.load) = (Some(GIB >> self.below(12)), 50_000 >> self.below(8));
            match self.below(20) {
                0 => group.is_frozen = true,
                1 => group.is_leader_pinned = true,
                2 => group.spread = None,
                3 => group.assignment.leader = None,
                4..7 => group.spread = Some(spread),
                _ => {}
            }
        }
    }
}

fn run_seed(seed: u64) {
    let mut random = Random(mix(seed));
    let spreads = [(); 4].map(|()| random.spread());
    let mut cluster = Cluster::default();
    (0..3 + random.below(9)).for_each(|_| random.join(&mut cluster));
    for (topic, spread) in (0..).zip(&spreads) {
        create(&mut cluster, topic, spread, random.below(30) as usize).ok();
    }
    assert!(plan(&cluster, Measure::Count).moves.iter().all(|it| it.reason > MoveReason::FullDisk));
    (0..random.below(4)).for_each(|_| random.join(&mut cluster));
    random.disturb(&mut cluster, &spreads[0]);
    let measure = random.pick(&[Measure::Count, Measure::Count, Measure::Bytes, Measure::Load]);
    settle(&mut cluster, measure, 5);
    let is_met = |it: &PlanGroup<'_>| {
        it.is_frozen || it.spread.is_none_or(|spread| meets(&cluster, spread, &it.assignment))
    };
    assert!(cluster.groups.iter().all(is_met) || !plan(&cluster, measure).warnings.is_empty());
}

#[test]
fn random_clusters_settle_safely() {
    let fails = |&seed: &u64| std::panic::catch_unwind(|| run_seed(seed)).is_err();
    assert_eq!(
        (0..500).chain([1354]).filter(fails).collect::<Vec<_>>(),
        [0_u64; 0],
        "failed seeds"
    );
}

#[test]
fn a_learner_replaces_a_dead_voter_of_its_datacenter_if_no_other_node_can() {
    let spread = Spread::voters(3).voters_in("f", 2).voters_in("n", 1).learners_in("f", 1);
    let mut cluster = cluster("f f f n");
    let before = Assignment { learners: [NodeId::new(3)].into(), ..on(&[1, 2, 4]) };
    add(&mut cluster, 1, Some(&spread), vec![before]);
    node(&mut cluster, 2).liveness = Liveness::Dead;
    cluster.groups[0].assignment = plan(&cluster, Measure::Count).moves.remove(0).to;
    assert_eq!(cluster.groups[0].assignment.voters, on(&[1, 3, 4]).voters);
    assert_eq!(plan(&cluster, Measure::Count).moves, []);
}

#[test]
fn no_group_comes_to_depend_on_an_impaired_node() {
    for (voters, gets_replicas) in [(1, false), (2, false), (3, true)] {
        let spread = Spread::voters(voters);
        let mut cluster = filled("a a a", &spread, 24);
        join(&mut cluster, "a");
        node(&mut cluster, 4).is_impaired = true;
        assert_eq!(copies(&plan(&cluster, Measure::Count).moves) > 0, gets_replicas, "{voters}");
        create(&mut cluster, 2, &spread, 12).unwrap();
        assert_eq!(replicas(&cluster)[3] > 0, gets_replicas, "{voters}");
    }
    let (mut alone, spread) = (cluster("a"), Spread::voters(1));
    node(&mut alone, 1).is_impaired = true;
    create(&mut alone, 1, &spread, 1).unwrap();
}
