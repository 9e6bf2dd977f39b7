//! Reconciler steps, one pass at a time.

use std::collections::BTreeSet;

use super::*;
use crate::cluster::conf_change::ConfChangeKind::{self, AddLearner, AddVoter, Remove};
use crate::cluster::registry::{FIRST_GROUP, Placement, REGISTRY_GROUP, StoredGroup};

fn node(id: u64) -> NodeId {
    NodeId::new(id)
}

fn replica(id: u64) -> ReplicaId {
    ReplicaId::new(id)
}

fn on(nodes: &[u64]) -> Placement {
    Placement::Nodes(nodes.iter().copied().map(NodeId::new).collect())
}

/// A registry of nodes 1 to 5, of which the registry's own group has replicas 1,001 to 1,005, and one group on
/// `nodes` with replicas from 1,006.
fn registry(nodes: &[u64]) -> Registry {
    let mut registry = Registry::default();
    let all = (1..=5).map(|id| (node(id), String::new())).collect();
    apply(&mut registry, Command::Found { founder: node(1), nodes: all });
    for id in 1..=5 {
        apply(&mut registry, Command::JoinNode { node: node(id), data: id, replaces: 0 });
    }
    for id in 1..=5 {
        apply(&mut registry, Command::RegisterGroups { node: node(id), groups: Vec::new() });
    }
    apply(&mut registry, Command::AddGroup { group: None, name: "a".into(), placement: on(nodes) });
    registry
}

fn apply(registry: &mut Registry, command: Command) {
    registry.apply(command).expect("it is allowed");
}

fn move_to(registry: &mut Registry, nodes: &[u64]) {
    apply(registry, Command::MoveGroup { group: FIRST_GROUP, placement: on(nodes) });
}

/// A configuration of replicas, each with its node.
fn configuration(voters: &[(u64, u64)], learners: &[(u64, u64)]) -> Configuration {
    let member = |(id, on): &(u64, u64)| Member { replica: replica(*id), node: node(*on) };
    let mut configuration = Configuration::initial(voters.iter().map(member).collect());
    configuration.index = LogIndex::new(7);
    configuration.members.extend(learners.iter().map(member));
    configuration.learners = learners.iter().map(|(id, _)| replica(*id)).collect();
    configuration
}

/// Node `id`, whose only replica is `stored`, a leader's if there is progress.
fn local(id: u64, stored: Option<(u64, Configuration)>, led: Option<&[(u64, u64)]>) -> LocalNode {
    let progress = |(id, lag): &(u64, u64)| (replica(*id), Progress { is_active: true, lag: *lag });
    let led = led.map(|members| members.iter().map(progress).collect());
    let stored = stored.map(|(id, configuration)| {
        let configuration = Arc::new(configuration);
        (FIRST_GROUP, LocalReplica { replica: replica(id), configuration, led, is_damaged: false })
    });
    let own = LocalReplica {
        replica: replica(1_000 + id),
        configuration: Arc::default(),
        led: None,
        is_damaged: false,
    };
    let replicas = stored.into_iter().chain([(REGISTRY_GROUP, own)]).collect();
    LocalNode { node: node(id), data: id, replicas }
}

#[test]
fn a_group_that_was_bootstrapped_apart_is_told_from_the_clusters() {
    let mut registry = registry(&[1, 2, 3]);
    let bootstrapped = |on| configuration(&[(101, on)], &[]);
    let apart = |registry: &Registry, id, own| {
        bootstrapped_apart(registry, &local(id, Some((own, bootstrapped(id))), None))
    };
    assert_eq!(apart(&registry, 4, 101), [FIRST_GROUP]);
    assert!(apart(&registry, 1, 1_006).is_empty(), "the registry has numbered it");
    apply(&mut registry, Command::RemoveGroup { group: FIRST_GROUP });
    assert!(apart(&registry, 4, 101).is_empty(), "the cluster has none any more");
}

/// Goal: a group that was bootstrapped apart is not confused with one that has shrunk and is to grow again.
#[test]
fn a_group_that_lacks_first_members_was_bootstrapped_apart_unless_it_has_changed() {
    let (mut registry, group) = (registry(&[1]), GroupId::new(1));
    let member = |id| Member { replica: replica(100 + id), node: node(id) };
    let members = [1, 2, 3].map(member).to_vec();
    let stored = StoredGroup { group, name: "b".into(), members, is_everywhere: true };
    apply(&mut registry, Command::RegisterGroups { node: node(2), groups: vec![stored] });
    let apart = |index| {
        let mut configuration = configuration(&[(101, 1)], &[]);
        configuration.index = LogIndex::new(index);
        let configuration = Arc::new(configuration);
        let stored =
            LocalReplica { replica: replica(101), configuration, led: None, is_damaged: false };
        let replicas = [(group, stored)].into();
        bootstrapped_apart(&registry, &LocalNode { node: node(1), data: 1, replicas })
    };
    assert_eq!(apart(0), [group]);
    assert!(apart(7).is_empty());
}

/// What node `id` does, which leads the group as its replica `own`; each member has its lag.
fn leads(
    registry: &Registry,
    (id, own): (u64, u64),
    configuration: Configuration,
    lags: &[(u64, u64)],
) -> Vec<Step> {
    next(registry, &local(id, Some((own, configuration)), Some(lags)))
}

/// A change of members, as one line.
fn changes(steps: &[Step]) -> Vec<(ConfChangeKind, u64)> {
    let changes = steps.iter().filter_map(|step| match step {
        Step::Change { change, .. } => Some(&change.steps),
        _ => None,
    });
    changes.flatten().map(|step| (step.kind, step.replica.get())).collect()
}

#[test]
fn the_first_members_of_a_new_group_create_it() {
    let registry = registry(&[2, 3]);
    let members = registry.groups()[&FIRST_GROUP].first.clone();
    let create = |id| Step::Create {
        group: FIRST_GROUP,
        name: "a".into(),
        replica: replica(id),
        members: members.clone(),
    };
    assert_eq!(next(&registry, &local(1, None, None)), []);
    assert_eq!(next(&registry, &local(2, None, None)), [create(1_006)]);
    assert_eq!(next(&registry, &local(3, None, None)), [create(1_007)]);
    let stored = Some((1_007, configuration(&[(1_006, 2), (1_007, 3)], &[])));
    assert_eq!(next(&registry, &local(3, stored, None)), []);
}

#[test]
fn an_empty_directory_is_told_of_and_one_that_came_back_does_nothing() {
    let registry = registry(&[2]);
    let wiped = LocalNode { data: 22, replicas: BTreeMap::new(), node: node(2) };
    let join = Command::JoinNode { node: node(2), data: 22, replaces: 2 };
    assert_eq!(next(&registry, &wiped), [Step::Tell(join)]);
    let unknown = LocalNode { node: node(9), ..wiped.clone() };
    assert_eq!(next(&registry, &unknown), []);
    let replica = replica(101);
    let old = LocalReplica {
        replica,
        configuration: configuration(&[], &[]).into(),
        led: None,
        is_damaged: false,
    };
    let old = LocalNode { replicas: [(FIRST_GROUP, old)].into(), ..wiped };
    assert_eq!(next(&registry, &old), []);
}

#[test]
fn a_node_introduces_its_directory_and_its_groups() {
    let mut registry = Registry::default();
    let nodes = [(node(1), String::new())].into();
    apply(&mut registry, Command::Found { founder: node(1), nodes });
    let stored = Some((101, configuration(&[(101, 1)], &[])));
    let local = local(1, stored, None);
    let join = Command::JoinNode { node: node(1), data: 1, replaces: 0 };
    assert_eq!(next(&registry, &local), [Step::Tell(join.clone())]);
    apply(&mut registry, join);
    assert_eq!(next(&registry, &local), [Step::Register(vec![FIRST_GROUP])]);
    let group = StoredGroup {
        group: FIRST_GROUP,
        name: "a".into(),
        members: vec![Member { replica: replica(101), node: node(1) }],
        is_everywhere: false,
    };
    apply(&mut registry, Command::RegisterGroups { node: node(1), groups: vec![group] });
    assert_eq!(next(&registry, &local), []);
}

#[test]
fn a_new_member_learns_then_votes_then_the_old_one_is_retired() {
    let mut registry = registry(&[1, 2, 3]);
    move_to(&mut registry, &[1, 2, 4]);
    let old = [(1_006, 1), (1_007, 2), (1_008, 3)];
    let lags = [(1_006, 0), (1_007, 0), (1_008, 0), (1_009, 1_001)];
    let steps = leads(&registry, (1, 1_006), configuration(&old, &[]), &lags);
    assert_eq!(changes(&steps), [(AddLearner, 1_009)]);
    let fetches = |registry: &Registry| next(registry, &local(4, None, None));
    assert_eq!(fetches(&registry), [], "nobody has offered a snapshot");

    let learning = configuration(&old, &[(1_009, 4)]);
    let offer = Command::OfferCopy { group: FIRST_GROUP, replica: replica(1_009), donor: node(1) };
    let steps = leads(&registry, (1, 1_006), learning.clone(), &lags);
    assert_eq!(steps, [Step::Tell(offer.clone())], "it is 1,001 entries behind");
    apply(&mut registry, offer);
    assert_eq!(leads(&registry, (1, 1_006), learning.clone(), &lags), []);
    let fetch = |from| {
        let (group, name, replica) = (FIRST_GROUP, "a".into(), replica(1_009));
        [Step::Fetch { group, name, replica, from: node(from) }]
    };
    assert_eq!(fetches(&registry), fetch(1));

    let lags = [(1_006, 0), (1_007, 0), (1_008, 0), (1_009, 1_000)];
    let steps = leads(&registry, (1, 1_006), learning, &lags);
    assert_eq!(changes(&steps), [(AddVoter, 1_009), (Remove, 1_008)]);

    let new = configuration(&[(1_006, 1), (1_007, 2), (1_009, 4)], &[]);
    let generation = registry.groups()[&FIRST_GROUP].generation;
    let settle = Step::Settle { group: FIRST_GROUP, seen: LogIndex::new(7), generation };
    assert_eq!(leads(&registry, (1, 1_006), new.clone(), &lags), [settle]);
    let left = local(3, Some((1_008, configuration(&old, &[]))), None);
    assert_eq!(next(&registry, &left), [], "it may still vote");
    apply(&mut registry, Command::Settle { group: FIRST_GROUP, generation });
    let (group, replica) = (FIRST_GROUP, replica(1_008));
    assert_eq!(next(&registry, &left), [Step::Delete { group, replica }]);
    let gone = Step::Tell(Command::ReplicaGone { group, replica });
    assert_eq!(next(&registry, &local(3, None, None)), [gone]);
    assert_eq!(leads(&registry, (1, 1_006), new, &lags), []);
}

#[test]
fn another_leader_offers_a_snapshot_anew() {
    let mut registry = registry(&[1, 2]);
    move_to(&mut registry, &[1, 2, 4]);
    let offer = |donor| Command::OfferCopy {
        group: FIRST_GROUP,
        replica: replica(1_008),
        donor: node(donor),
    };
    apply(&mut registry, offer(1));
    let learning = configuration(&[(1_006, 1), (1_007, 2)], &[(1_008, 4)]);
    let lags = [(1_006, 0), (1_007, 0), (1_008, 5_000)];
    assert_eq!(leads(&registry, (1, 1_006), learning.clone(), &lags), []);
    let steps = leads(&registry, (2, 1_007), learning.clone(), &lags);
    assert_eq!(steps, [Step::Tell(offer(2))], "only leaders send snapshots");
    apply(&mut registry, offer(2));
    assert_eq!(leads(&registry, (2, 1_007), learning, &lags), []);
}

#[test]
fn a_group_grows_through_odd_numbers() {
    let mut registry = registry(&[1]);
    move_to(&mut registry, &[1, 2, 3, 4, 5]);
    let members = [(1_007, 2), (1_008, 3), (1_009, 4), (1_010, 5)];
    let grown = |ready: usize| {
        let lag = |(at, (id, _)): (usize, &(u64, u64))| (*id, if at < ready { 0 } else { 5_000 });
        let lags: Vec<_> = members.iter().enumerate().map(lag).chain([(1_006, 0)]).collect();
        let steps = leads(&registry, (1, 1_006), configuration(&[(1_006, 1)], &members), &lags);
        changes(&steps).len()
    };
    assert_eq!([0, 1, 2, 3, 4].map(grown), [0, 0, 2, 2, 4]);
}

#[test]
fn two_nodes_are_two_voters_if_no_more_are_desired() {
    let mut registry = registry(&[1]);
    move_to(&mut registry, &[1, 2]);
    let learning = configuration(&[(1_006, 1)], &[(1_007, 2)]);
    let steps = leads(&registry, (1, 1_006), learning, &[(1_006, 0), (1_007, 0)]);
    assert_eq!(changes(&steps), [(AddVoter, 1_007)]);
}

#[test]
fn a_leader_that_is_to_go_transfers_leadership_first() {
    let mut registry = registry(&[1]);
    move_to(&mut registry, &[2]);
    let lags = [(1_006, 0), (1_007, 0)];
    let learning = configuration(&[(1_006, 1)], &[(1_007, 2)]);
    let steps = leads(&registry, (1, 1_006), learning, &lags);
    assert_eq!(changes(&steps), [(AddVoter, 1_007)], "nobody could lead without it");
    let both = configuration(&[(1_006, 1), (1_007, 2)], &[]);
    let steps = leads(&registry, (1, 1_006), both.clone(), &lags);
    assert_eq!(steps, [Step::HandOver { group: FIRST_GROUP, to: node(2) }]);
    assert_eq!(leads(&registry, (1, 1_006), both.clone(), &lags[..1]), [], "node 2 is away");
    assert_eq!(changes(&leads(&registry, (2, 1_007), both, &lags)), [(Remove, 1_006)]);
}

#[test]
fn no_change_leaves_voters_that_do_not_answer_in_the_majority() {
    let mut registry = registry(&[1, 2, 3]);
    move_to(&mut registry, &[1, 3]);
    let three = configuration(&[(1_006, 1), (1_007, 2), (1_008, 3)], &[]);
    let leads = |lags: &[(u64, u64)]| changes(&leads(&registry, (1, 1_006), three.clone(), lags));
    assert_eq!(leads(&[(1_006, 0), (1_007, 0)]), [], "node 3 is away");
    assert_eq!(leads(&[(1_006, 0), (1_008, 0)]), [(Remove, 1_007)]);
}

#[test]
fn a_joint_configuration_is_left() {
    let registry = registry(&[1, 2]);
    let mut joint = configuration(&[(1_006, 1), (1_007, 2)], &[]);
    joint.voters_outgoing = vec![replica(1_006)];
    let (group, seen) = (FIRST_GROUP, joint.index);
    let leave = Step::Change { group, seen, change: ConfChange::default() };
    assert_eq!(leads(&registry, (1, 1_006), joint, &[(1_006, 0), (1_007, 0)]), [leave]);
}

#[test]
fn learners_that_nobody_wants_any_more_go() {
    let mut registry = registry(&[1, 2]);
    move_to(&mut registry, &[1, 2, 4]);
    move_to(&mut registry, &[1, 2]);
    let learning = configuration(&[(1_006, 1), (1_007, 2)], &[(1_008, 4)]);
    let steps = leads(&registry, (1, 1_006), learning, &[(1_006, 0), (1_007, 0)]);
    assert_eq!(changes(&steps), [(Remove, 1_008)]);
}

#[test]
fn a_drained_node_leads_nothing_that_another_one_can_lead() {
    let mut registry = registry(&[1, 2, 3]);
    let three = configuration(&[(1_006, 1), (1_007, 2), (1_008, 3)], &[]);
    let lags = [(1_006, 0), (1_007, 5), (1_008, 9)];
    let leads = |registry: &Registry| leads(registry, (1, 1_006), three.clone(), &lags);
    assert_eq!(leads(&registry), []);
    for id in [1, 2, 3] {
        apply(&mut registry, Command::DrainNode { node: node(id), is_draining: true });
        let to = [Some(2), Some(3), None][id as usize - 1];
        let step = to.map(|to| Step::HandOver { group: FIRST_GROUP, to: node(to) });
        assert_eq!(leads(&registry), Vec::from_iter(step), "{id} nodes are drained");
    }
}

#[test]
fn a_snapshot_that_arrives_after_its_replica_was_reported_gone_is_deleted() {
    let mut registry = registry(&[1, 2]);
    let gone = replica(1_007);
    move_to(&mut registry, &[1]);
    let generation = registry.groups()[&FIRST_GROUP].generation;
    apply(&mut registry, Command::Settle { group: FIRST_GROUP, generation });
    apply(&mut registry, Command::ReplicaGone { group: FIRST_GROUP, replica: gone });
    let late = LocalReplica {
        replica: gone,
        configuration: configuration(&[(1_006, 1)], &[(1_007, 2)]).into(),
        led: None,
        is_damaged: false,
    };
    let local = LocalNode { node: node(2), data: 2, replicas: [(FIRST_GROUP, late)].into() };
    let delete = Step::Delete { group: FIRST_GROUP, replica: gone };
    assert!(next(&registry, &local).contains(&delete));
}

#[test]
fn a_removed_group_is_deleted_whoever_leads_it() {
    let mut registry = registry(&[1, 2]);
    apply(&mut registry, Command::RemoveGroup { group: FIRST_GROUP });
    let two = configuration(&[(1_006, 1), (1_007, 2)], &[]);
    let steps = leads(&registry, (1, 1_006), two, &[(1_006, 0), (1_007, 0)]);
    assert_eq!(steps, [Step::Delete { group: FIRST_GROUP, replica: replica(1_006) }]);
    let nodes: BTreeSet<_> =
        registry.groups()[&FIRST_GROUP].replicas.values().map(|r| r.node).collect();
    assert_eq!(nodes, [node(1), node(2)].into());
}

#[test]
fn a_damaged_replica_makes_room_for_another_one_on_its_node() {
    let mut registry = registry(&[1, 2, 3]);
    let old = [(1_006, 1), (1_007, 2), (1_008, 3)];
    let mut damaged = local(3, Some((1_008, configuration(&old, &[]))), None);
    damaged.replicas.get_mut(&FIRST_GROUP).expect("it is stored").is_damaged = true;
    let (group, replica) = (FIRST_GROUP, replica(1_008));
    let mut unreadable = damaged.clone();
    unreadable.replicas.get_mut(&FIRST_GROUP).expect("it is stored").replica = ReplicaId::new(0);
    for local in [&damaged, &unreadable] {
        assert_eq!(next(&registry, local), [Step::Replace { group, replica }]);
    }
    apply(&mut registry, Command::ReplaceReplica { group, replica });
    for local in [&damaged, &unreadable] {
        assert_eq!(next(&registry, local), [Step::Delete { group, replica }]);
    }
    let lags = [(1_006, 0), (1_007, 0)];
    let steps = leads(&registry, (1, 1_006), configuration(&old, &[]), &lags);
    assert_eq!(changes(&steps), [(AddLearner, 1_009)]);
    let lags = [(1_006, 0), (1_007, 0), (1_009, 0)];
    let steps = leads(&registry, (1, 1_006), configuration(&old, &[(1_009, 3)]), &lags);
    assert_eq!(changes(&steps), [(AddVoter, 1_009), (Remove, 1_008)]);
}

/// Goal: a node that loses its disk while it leaves is not waited for: nobody is left to report its replicas deleted.
#[test]
fn a_lost_disk_is_replaced_for_a_member_and_given_up_for_a_node_that_leaves() {
    let mut registry = registry(&[1, 2, 3]);
    let lost = [Replacement { peer: node(3), known: 3, shown: 9 }];
    let steps = |registry: &Registry| replaced(registry, &lost).collect::<Vec<_>>();
    let joins = Command::JoinNode { node: node(3), data: 9, replaces: 3 };
    assert_eq!(steps(&registry), [Step::Tell(joins)]);
    apply(&mut registry, Command::RemoveNode { node: node(3), is_dead: false });
    let is_dead = Command::RemoveNode { node: node(3), is_dead: true };
    assert_eq!(steps(&registry), [Step::Tell(is_dead.clone())]);
    apply(&mut registry, is_dead);
    assert!(steps(&registry).is_empty());
}

/// Goal: three voters are not cut to one for nodes that have never started.
#[test]
fn a_move_waits_for_nodes_that_have_never_started() {
    let mut registry = registry(&[1, 2, 3]);
    for id in [6, 7] {
        apply(&mut registry, Command::AddNode { node: node(id), address: format!("n{id}:1") });
    }
    move_to(&mut registry, &[1, 6, 7]);
    let three = configuration(&[(1_006, 1), (1_007, 2), (1_008, 3)], &[]);
    let steps = leads(&registry, (1, 1_006), three, &[(1_006, 0), (1_007, 0), (1_008, 0)]);
    assert_eq!(changes(&steps), []);
}

#[test]
fn a_live_voter_is_not_given_up_while_another_is_down() {
    let mut registry = registry(&[1, 2, 3, 4]);
    move_to(&mut registry, &[1, 2, 3]);
    let four = || configuration(&[(1_006, 1), (1_007, 2), (1_008, 3), (1_009, 4)], &[]);
    let without_3 = leads(&registry, (1, 1_006), four(), &[(1_006, 0), (1_007, 0), (1_009, 0)]);
    assert_eq!(changes(&without_3), []);
    let without_4 = leads(&registry, (1, 1_006), four(), &[(1_006, 0), (1_007, 0), (1_008, 0)]);
    assert_eq!(changes(&without_4), [(Remove, 1_009)]);
}

#[test]
fn a_lost_voter_is_replaced_and_a_leaving_one_keeps_the_place_of_a_node_that_never_started() {
    let mut registry = registry(&[1, 2, 3]);
    apply(&mut registry, Command::AddNode { node: node(6), address: "n6:1".into() });
    move_to(&mut registry, &[2, 3, 6]);
    apply(&mut registry, Command::JoinNode { node: node(3), data: 33, replaces: 3 });
    let new = registry.groups()[&FIRST_GROUP].wished().last().expect("it has some").get();
    let three = configuration(&[(1_006, 1), (1_007, 2), (1_008, 3)], &[(new, 3)]);
    let steps = leads(&registry, (2, 1_007), three, &[(1_006, 0), (1_007, 0), (new, 0)]);
    assert_eq!(changes(&steps), [(AddVoter, new), (Remove, 1_008)]);
}
