//! The registry against what it promises, for any order of commands; and its bytes.

mod damage;
mod disasters;
mod topics;

use proptest::prelude::*;

use super::machine::RegistryMachine;
use super::*;
use crate::cluster::placement::{Assignment, Spread};
use crate::ids::{LogIndex, Term};
use crate::ports::state_machine::{ApplyContext, Response, StateMachine};
use crate::ports::test_rows::Rows;

/// The machine over its rows.
#[derive(Default)]
struct Log {
    machine: RegistryMachine,
    rows: Rows,
}

impl Log {
    fn apply(&mut self, command: &Command) -> Result<Accepted, Refusal> {
        let context = ApplyContext {
            group: REGISTRY_GROUP,
            index: LogIndex::new(1),
            term: Term::new(1),
            sub_index: 0,
            time_ms: 0,
        };
        let command = codec::encode_command(command);
        let response = self.machine.apply(&mut self.rows, &context, &command).expect("applied");
        match response {
            Response::Accepted(body) => Ok(codec::decode_accepted(&body).expect("valid")),
            Response::Rejected(body) => Err(codec::decode_refusal(&body).expect("valid")),
        }
    }

    fn registry(&self) -> &Registry {
        self.machine.registry()
    }

    fn group(&self, group: GroupId) -> &GroupRecord {
        &self.registry().groups()[&group]
    }

    /// Ids, nodes and states of a group's replicas.
    fn replicas(&self, group: GroupId) -> Vec<(u64, u64, ReplicaState)> {
        let replicas = self.group(group).replicas.iter();
        replicas.map(|(id, r)| (id.get(), r.node.get(), r.state)).collect()
    }

    fn settle(&mut self, group: GroupId) -> Result<Accepted, Refusal> {
        let generation = self.group(group).generation;
        self.apply(&Command::Settle { group, generation })
    }
}

fn node(id: u64) -> NodeId {
    NodeId::new(id)
}

fn on(nodes: &[u64]) -> Placement {
    Placement::Nodes(nodes.iter().copied().map(NodeId::new).collect())
}

fn add(name: &str, placement: Placement) -> Command {
    Command::AddGroup { group: None, name: name.into(), placement }
}

fn join(id: u64, data: u64) -> Command {
    Command::JoinNode { node: node(id), data, replaces: 0 }
}

/// A registry of nodes 1 to `count` that have joined, each with the data directory of its number.
fn bootstrapped(count: u64) -> Log {
    let mut log = Log::default();
    let nodes = (1..=count).map(|id| (node(id), format!("host{id}:7400"))).collect();
    log.apply(&Command::Found { founder: node(1), nodes }).expect("the first command");
    for id in 1..=count {
        log.apply(&join(id, id)).expect("it is known");
    }
    for id in 1..=count {
        log.apply(&Command::RegisterGroups { node: node(id), groups: vec![] }).expect("known");
    }
    log
}

use ReplicaState::{Leaving, Retired, Wished};

fn ids(nodes: &[u64]) -> BTreeSet<NodeId> {
    nodes.iter().copied().map(NodeId::new).collect()
}

fn raise(nodes: &[u64]) -> Command {
    Command::RaiseVersion { version: 2, nodes: ids(nodes) }
}

#[test]
fn skips_are_stored_and_bounded_and_none_follows_the_end_of_its_holds() {
    let (mut log, group) = (of_version_2(3), FIRST_GROUP);
    let decision = |log: &Log, sub_index: Option<u32>| {
        let skip = sub_index.map(|sub_index| (LogIndex::new(9), sub_index));
        Command::DecideSkip { group, generation: log.group(group).generation, skip }
    };
    assert_eq!(log.apply(&decision(&log, Some(0))), Err(Refusal::OlderCluster));
    log.apply(&Command::RaiseVersion { version: WITH_SESSIONS, nodes: ids(&[1, 2, 3]) }).unwrap();
    let late = decision(&log, Some(0));
    log.apply(&decision(&log, None)).unwrap();
    assert_eq!(log.apply(&late), Err(Refusal::Outdated));
    for sub_index in 0..256 {
        log.apply(&decision(&log, Some(sub_index))).unwrap();
    }
    assert_eq!(log.apply(&decision(&log, Some(256))), Err(Refusal::TooManySkips(group)));
    log.machine.open(&log.rows).unwrap();
    assert_eq!(log.registry().skipped(group).count(), 256);
}

/// A registry of version 2 with `count` nodes, and a settled group on nodes 1 to 3.
fn of_version_2(count: u64) -> Log {
    let mut log = bootstrapped(count);
    log.apply(&raise(&[1, 2, 3, 4, 5])).expect("all have announced it");
    log.apply(&add("a", on(&[1, 2, 3]))).expect("a new name");
    log.settle(FIRST_GROUP).expect("it is there");
    log
}

fn removal(id: u64, running: &[u64], is_forced: bool) -> Command {
    let change = Change::RemoveNode { node: node(id), is_dead: false };
    Command::Checked { change, running: ids(running), is_forced }
}

#[test]
fn later_commands_wait_for_the_version_and_that_for_every_member() {
    let mut log = bootstrapped(3);
    assert_eq!(log.registry().version(), 1);
    assert_eq!(log.apply(&removal(3, &[1, 2], false)), Err(Refusal::OlderCluster));
    assert_eq!(log.apply(&raise(&[1, 3])), Err(Refusal::OlderNode(node(2))));
    log.apply(&raise(&[1, 2, 3])).expect("all have announced it");
    let _ = log.apply(&Command::RaiseVersion { version: 1, nodes: ids(&[1, 2, 3]) });
    assert_eq!(log.registry().version(), 2, "it never falls");
    log.apply(&removal(3, &[1, 2], false)).expect("version 2 has it");
}

#[test]
fn a_name_is_given_again_once_most_replicas_of_its_removed_group_are_deleted() {
    let (mut log, group) = (of_version_2(3), FIRST_GROUP);
    let again =
        Command::AddGroup { group: None, name: "a".into(), placement: Placement::Everywhere };
    log.apply(&Command::RemoveGroup { group }).expect("it is there");
    for (replica, on, _) in log.replicas(group).into_iter().take(2) {
        assert_eq!(log.apply(&again), Err(Refusal::BeingDeleted(node(on))));
        let replica = ReplicaId::new(replica);
        log.apply(&Command::ReplicaGone { group, replica }).expect("it is retired");
    }
    log.apply(&again).expect("one replica of three is no quorum");
}

#[test]
fn a_removed_group_does_not_keep_its_last_node_in_the_cluster() {
    let (mut log, placement) = (of_version_2(3), Placement::Nodes(ids(&[3])));
    let add = Command::AddGroup { group: None, name: "b".into(), placement };
    let group = log.apply(&add).expect("a new name").group.expect("it has an id");
    let forced = removal(3, &[], true);
    assert_eq!(log.apply(&forced), Err(Refusal::NoNodes(group)), "no other node runs");
    log.apply(&Command::RemoveGroup { group }).expect("it is there");
    log.apply(&forced).expect("nothing needs a place");
}

#[test]
fn an_id_of_0_is_refused_and_faults_nothing() {
    let (mut log, placement) = (bootstrapped(3), Placement::Nodes(ids(&[0])));
    for command in [
        Command::AddNode { node: node(0), address: "a:1".into() },
        Command::DrainNode { node: node(0), is_draining: true },
        Command::AddGroup { group: None, name: "b".into(), placement },
        Command::RemoveGroup { group: GroupId::new(0) },
    ] {
        assert_eq!(log.apply(&command), Err(Refusal::ZeroId), "{command:?}");
    }
}

#[test]
fn two_nodes_do_not_share_an_address() {
    let add = |id| Command::AddNode { node: node(id), address: "HOST2:7400".into() };
    let mut log = of_version_2(3);
    assert_eq!(log.apply(&add(4)), Err(Refusal::AddressTaken(node(2))));
    log.apply(&add(2)).expect("it is its own");
    bootstrapped(3).apply(&add(4)).expect("a log of version 1 is applied as it was then");
}

#[test]
fn the_replicas_of_a_node_that_leaves_go_to_one_that_runs() {
    let target = |command| {
        let mut log = of_version_2(5);
        log.apply(&command).expect("there are others");
        log.group(FIRST_GROUP).placement.clone()
    };
    assert_eq!(target(removal(3, &[1, 2, 3, 5], false)), on(&[1, 2, 5]));
    assert_eq!(target(removal(3, &[1, 2, 3], false)), on(&[1, 2, 4]), "it waits for one");
    assert_eq!(target(removal(3, &[1, 2, 3], true)), on(&[1, 2]), "a forced one does not");
}

#[test]
fn a_removal_or_a_move_is_taken_back_while_it_is_open() {
    let (group, placement) = (FIRST_GROUP, on(&[1, 2, 4]));
    let cases = [
        (removal(3, &[1, 2, 3, 4], false), Command::CancelRemoval { node: node(3) }),
        (Command::MoveGroup { group, placement }, Command::CancelMove { group }),
    ];
    for (change, cancel) in cases {
        let mut log = of_version_2(4);
        assert_eq!(log.apply(&cancel), Err(Refusal::NothingToCancel));
        (0..2).for_each(|_| _ = log.apply(&change).expect("it may be repeated"));
        log.apply(&cancel).expect("it is open");
        assert_eq!(log.group(group).wished_nodes(), ids(&[1, 2, 3]));
        assert_eq!(log.registry().nodes()[&node(3)].state, NodeState::Member);
        assert_eq!(log.apply(&cancel), Err(Refusal::NothingToCancel));
    }
}

#[test]
fn a_bootstrapped_registry_goes_to_every_node_once_all_stored_groups_are_known() {
    let mut log = Log::default();
    assert_eq!(log.apply(&join(1, 1)), Err(Refusal::NotFounded));
    let nodes: BTreeMap<_, _> = [(node(1), "a:1".to_owned()), (node(2), "b:1".to_owned())].into();
    let found = Command::Found { founder: node(1), nodes };
    log.apply(&found).expect("the first command");
    assert_eq!(log.apply(&found), Err(Refusal::Founded));
    for id in [1, 2] {
        log.apply(&join(id, id)).expect("it is known");
    }
    log.apply(&Command::RegisterGroups { node: node(2), groups: vec![] }).expect("known");
    assert_eq!(log.replicas(REGISTRY_GROUP), [(1_001, 1, Wished)], "node 1 may have groups");
    assert_eq!(log.apply(&add("a", on(&[2]))), Err(Refusal::NotRegistered(node(1))));
    log.apply(&Command::RegisterGroups { node: node(1), groups: vec![] }).expect("known");
    assert_eq!(log.replicas(REGISTRY_GROUP), [(1_001, 1, Wished), (1_002, 2, Wished)]);
}

#[test]
fn a_replica_that_its_node_does_not_store_is_lost_whoever_speaks_first() {
    for order in [[1, 2, 3], [3, 1, 2], [1, 3, 2]] {
        let mut log = Log::default();
        let nodes = (1..=3).map(|id| (node(id), format!("host{id}:7400"))).collect();
        log.apply(&Command::Found { founder: node(1), nodes }).expect("the first command");
        let member = |id| Member { replica: ReplicaId::new(100 + id), node: node(id) };
        let stored = StoredGroup {
            group: GroupId::new(1),
            name: "a".into(),
            members: (1..=3).map(member).collect(),
            is_everywhere: true,
        };
        for id in order {
            log.apply(&join(id, id)).expect("it is known");
            // Node 3 was wiped before it could say anything.
            let groups = if id == 3 { vec![] } else { vec![stored.clone()] };
            log.apply(&Command::RegisterGroups { node: node(id), groups }).expect("known");
        }
        let replicas = log.replicas(GroupId::new(1));
        let kept = [(101, 1, Wished), (102, 2, Wished), (103, 3, Leaving)];
        assert_eq!(replicas[..3], kept, "{order:?}");
        assert!(matches!(replicas[3..], [(1_002.., 3, Wished)]), "{order:?}: {replicas:?}");
    }
}

#[test]
fn stored_groups_are_taken_in_as_they_are_and_grow_with_the_cluster() {
    let mut log = bootstrapped(1);
    let members = vec![Member { replica: ReplicaId::new(101), node: node(1) }];
    let stored = |group, name: &str, is_everywhere| StoredGroup {
        group: GroupId::new(group),
        name: name.into(),
        members: members.clone(),
        is_everywhere,
    };
    let groups =
        vec![stored(1, "everywhere", true), stored(2, "here", false), stored(3, "here", false)];
    let register = Command::RegisterGroups { node: node(1), groups };
    let conflicts = vec![GroupId::new(3)];
    for _ in 0..2 {
        let accepted = log.apply(&register).expect("known");
        assert_eq!(accepted.conflicts, conflicts, "two groups have one name");
    }
    assert_eq!(log.replicas(GroupId::new(1)), [(101, 1, Wished)]);
    assert!(log.group(GroupId::new(1)).first.is_empty(), "nobody may create it again");
    log.apply(&Command::AddNode { node: node(2), address: "b:1".into() }).expect("new");
    assert_eq!(log.replicas(GroupId::new(1)).len(), 1, "node 2 has no directory yet");
    log.apply(&join(2, 2)).expect("known");
    assert_eq!(log.replicas(GroupId::new(1)), [(101, 1, Wished), (1_002, 2, Wished)]);
    assert_eq!(log.replicas(GroupId::new(2)), [(101, 1, Wished)]);
}

#[test]
fn a_group_is_created_by_its_first_members() {
    let mut log = bootstrapped(3);
    let added = log.apply(&add("a", on(&[1, 3]))).expect("accepted").group.expect("it has an id");
    assert_eq!(added, FIRST_GROUP);
    let first: Vec<_> =
        log.group(added).first.iter().map(|m| (m.replica.get(), m.node.get())).collect();
    assert_eq!(first, [(1_004, 1), (1_005, 3)]);
    assert_eq!(log.apply(&add("a", on(&[2]))), Err(Refusal::NameTaken(added)));
    for name in ["", "__x", &"x".repeat(256)] {
        assert_eq!(log.apply(&add(name, on(&[1]))), Err(Refusal::BadName));
    }
    assert_eq!(log.apply(&add("b", on(&[9]))), Err(Refusal::UnknownNode(node(9))));
    assert_eq!(log.apply(&add("b", on(&[]))), Err(Refusal::NoNodes(added.next())));
}

#[test]
fn a_moved_replica_is_retired_when_the_group_has_settled() {
    let mut log = bootstrapped(4);
    let group = log.apply(&add("a", on(&[1, 2, 3]))).expect("accepted").group.expect("an id");
    log.apply(&Command::MoveGroup { group, placement: on(&[1, 2, 4]) }).expect("accepted");
    let replicas =
        [(1_005, 1, Wished), (1_006, 2, Wished), (1_007, 3, Leaving), (1_008, 4, Wished)];
    assert_eq!(log.replicas(group), replicas);
    let gone = |replica| Command::ReplicaGone { group, replica: ReplicaId::new(replica) };
    assert_eq!(log.apply(&gone(1_007)), Err(Refusal::Outdated));
    let generation = log.group(group).generation;
    log.apply(&Command::MoveGroup { group, placement: on(&[1, 2, 3]) }).expect("accepted");
    assert_eq!(log.replicas(group)[2], (1_007, 3, Wished), "it is not gone yet");
    let late = Command::Settle { group, generation };
    assert_eq!(log.apply(&late), Err(Refusal::Outdated));
    log.settle(group).expect("current");
    assert_eq!(log.replicas(group)[3], (1_008, 4, Retired));
    log.apply(&Command::MoveGroup { group, placement: on(&[1, 2, 4]) }).expect("accepted");
    assert_eq!(log.replicas(group)[3..], [(1_008, 4, Retired), (1_009, 4, Wished)], "a new id");
    log.apply(&gone(1_008)).expect("it was retired");
    assert_eq!(log.replicas(group).len(), 4);
}

#[test]
fn a_group_for_every_node_has_a_place_while_all_are_drained() {
    let mut log = bootstrapped(1);
    let group = log.apply(&add("a", on(&[1]))).expect("accepted").group.expect("an id");
    let add_node = Command::AddNode { node: node(2), address: "b:1".into() };
    log.apply(&add_node).expect("new");
    for drained in [1, 2] {
        let drain = Command::DrainNode { node: node(drained), is_draining: true };
        log.apply(&drain).expect("known");
    }
    let replica = log.replicas(group)[0].0;
    log.apply(&Command::MoveGroup { group, placement: on(&[2]) }).expect("accepted");
    assert_eq!(log.replicas(group), [(replica, 1, Leaving)], "node 2 has yet to join");
    log.apply(&Command::MoveGroup { group, placement: Placement::Everywhere }).expect("accepted");
    assert_eq!(log.replicas(group), [(replica, 1, Wished)]);
}

/// Goal: the registry reports a group that two sets of nodes have bootstrapped separately. Method: node 1 was alone, and the
/// others bootstrapped theirs without it, or without asking it, as release 0.1.0 did.
#[test]
fn a_group_that_was_bootstrapped_twice_is_a_conflict() {
    let group = GroupId::new(1);
    let register = |log: &mut Log, id: u64, nodes: &[u64]| {
        let member =
            |(at, id): (u64, &u64)| Member { replica: ReplicaId::new(at), node: node(*id) };
        let members = (101..).zip(nodes).map(member).collect();
        let stored = StoredGroup { group, name: "a".into(), members, is_everywhere: true };
        let register = Command::RegisterGroups { node: node(id), groups: vec![stored] };
        log.apply(&register).expect("known").conflicts
    };
    for others in [&[2, 3][..], &[1, 2, 3]] {
        let mut log = bootstrapped(3);
        assert_eq!(register(&mut log, 2, others), []);
        assert_eq!(register(&mut log, 3, others), []);
        assert_eq!(register(&mut log, 1, &[1]), [group], "{others:?}");
    }
}

#[test]
fn a_removed_group_is_known_until_all_replicas_are_deleted() {
    let mut log = bootstrapped(2);
    let members = vec![Member { replica: ReplicaId::new(101), node: node(2) }];
    let group = GroupId::new(7);
    let stored = StoredGroup { group, name: "a".into(), members, is_everywhere: false };
    let register = Command::RegisterGroups { node: node(2), groups: vec![stored] };
    log.apply(&register).expect("known");
    log.apply(&Command::RemoveGroup { group }).expect("known");
    assert_eq!(log.replicas(group), [(101, 2, Retired)]);
    assert!(log.registry().is_forgotten(group) && log.registry().group_named("a").is_none());
    let replica = ReplicaId::new(101);
    log.apply(&Command::ReplicaGone { group, replica }).expect("it was retired");
    assert!(!log.registry().groups().contains_key(&group));
    assert!(log.registry().is_forgotten(group), "no file brings it back");
    assert_eq!(log.apply(&register).expect("known").conflicts, [group]);
    assert_eq!(log.apply(&Command::RemoveGroup { group }), Err(Refusal::UnknownGroup(group)));
    let own = Command::RemoveGroup { group: REGISTRY_GROUP };
    assert_eq!(log.apply(&own), Err(Refusal::ReservedGroup));
}

#[test]
fn a_node_that_leaves_is_replaced_where_it_was_named() {
    let mut log = bootstrapped(4);
    let busy = log.apply(&add("busy", on(&[3]))).expect("accepted").group.expect("an id");
    let group = log.apply(&add("a", on(&[1, 2]))).expect("accepted").group.expect("an id");
    log.apply(&Command::RemoveNode { node: node(2), is_dead: false }).expect("known");
    assert_eq!(log.group(group).placement, on(&[1, 4]), "node 3 has more replicas");
    for group in [REGISTRY_GROUP, group] {
        log.settle(group).expect("current");
        let retired = log.replicas(group).into_iter().find(|r| r.2 == Retired).expect("node 2's");
        assert_eq!(log.registry().nodes()[&node(2)].state, NodeState::Leaving);
        let replica = ReplicaId::new(retired.0);
        log.apply(&Command::ReplicaGone { group, replica }).expect("retired");
    }
    assert_eq!(log.registry().nodes()[&node(2)].state, NodeState::Removed);
    let again = Command::AddNode { node: node(2), address: "b:1".into() };
    assert_eq!(log.apply(&again), Err(Refusal::RemovedNode(node(2))));
    assert_eq!(log.replicas(busy).len(), 1);
}

#[test]
fn a_dead_node_is_not_waited_for() {
    let mut log = bootstrapped(3);
    log.apply(&Command::RemoveNode { node: node(3), is_dead: true }).expect("known");
    assert_eq!(log.replicas(REGISTRY_GROUP)[2], (1_003, 3, Leaving));
    assert_eq!(log.apply(&join(3, 3)), Err(Refusal::RemovedNode(node(3))), "its data is void");
    log.settle(REGISTRY_GROUP).expect("current");
    assert_eq!(log.replicas(REGISTRY_GROUP).len(), 2);
    assert_eq!(log.registry().nodes()[&node(3)].state, NodeState::Removed);
    for id in [2, 1] {
        let removed = log.apply(&Command::RemoveNode { node: node(id), is_dead: false });
        assert_eq!(removed.is_ok(), id == 2, "the last one stays");
    }
}

#[test]
fn a_wiped_node_gets_new_replicas() {
    let mut log = bootstrapped(3);
    assert_eq!(log.apply(&join(2, 22)), Err(Refusal::OtherData(node(2))));
    let replaced = Command::JoinNode { node: node(2), data: 22, replaces: 2 };
    log.apply(&replaced).expect("the old one is known to be lost");
    let replicas =
        [(1_001, 1, Wished), (1_002, 2, Leaving), (1_003, 3, Wished), (1_004, 2, Wished)];
    assert_eq!(log.replicas(REGISTRY_GROUP), replicas);
    log.settle(REGISTRY_GROUP).expect("current");
    assert_eq!(log.replicas(REGISTRY_GROUP).len(), 3, "nobody can delete it");
}

#[test]
fn a_damaged_replica_is_replaced_unless_it_is_the_last() {
    let mut log = bootstrapped(3);
    let group = log.apply(&add("a", on(&[1, 2]))).expect("accepted").group.expect("an id");
    let replace = |replica| Command::ReplaceReplica { group, replica: ReplicaId::new(replica) };
    log.apply(&replace(1_005)).expect("another one is left");
    let replicas = [(1_004, 1, Wished), (1_005, 2, Retired), (1_006, 2, Wished)];
    assert_eq!(log.replicas(group), replicas);
    assert!(!log.group(group).is_settled);
    assert_eq!(log.apply(&replace(1_005)), Err(Refusal::Outdated), "once is enough");
    let alone = log.apply(&add("b", on(&[3]))).expect("accepted").group.expect("an id");
    let replica = ReplicaId::new(1_007);
    let replace = Command::ReplaceReplica { group: alone, replica };
    assert_eq!(log.apply(&replace), Err(Refusal::NoNodes(alone)));
}

#[test]
fn a_query_is_answered_unless_the_asker_knows() {
    let log = bootstrapped(2);
    let ask = |since| log.machine.query(&log.rows, &codec::encode_query(since)).expect("answered");
    let revision = log.registry().revision();
    assert!(ask(revision).is_empty());
    assert_eq!(codec::decode_registry(&ask(0)).as_ref(), Ok(log.registry()));
}

fn any_placement() -> impl Strategy<Value = Placement> {
    let nodes = prop::collection::btree_set((1..6_u64).prop_map(NodeId::new), 0..4);
    prop_oneof![Just(Placement::Everywhere), nodes.prop_map(Placement::Nodes)]
}

fn any_group() -> impl Strategy<Value = GroupId> {
    let added = (0..4_u64).prop_map(|n| GroupId::new(FIRST_GROUP.get() + n));
    prop_oneof![added, (1..4_u64).prop_map(GroupId::new), Just(REGISTRY_GROUP)]
}

fn any_stored() -> impl Strategy<Value = StoredGroup> {
    let nodes = prop::collection::btree_set(1..6_u64, 1..4);
    (1..4_u64, 0..3_u8, nodes, any::<bool>()).prop_map(|(group, name, nodes, is_everywhere)| {
        let member = |id: u64| Member { replica: ReplicaId::new(100 + id), node: node(id) };
        let members = nodes.into_iter().map(member).collect();
        StoredGroup { group: GroupId::new(group), name: format!("g{name}"), members, is_everywhere }
    })
}

fn any_layout_command() -> impl Strategy<Value = LayoutCommand> {
    let nodes = |len| prop::collection::btree_set((1..4_u64).prop_map(NodeId::new), len);
    let to = || {
        (nodes(1..3), nodes(0..2)).prop_map(|(voters, learners)| Assignment {
            leader: voters.first().copied(),
            voters,
            learners,
        })
    };
    let spread = || Spread::voters(2).learners_in("far", 1);
    prop_oneof![
        (0..5_u8, to()).prop_map(move |(n, to)| LayoutCommand::AddGroup(
            format!("g{n}"),
            spread(),
            to
        )),
        any_group().prop_map(move |group| LayoutCommand::SetSpread(group, spread())),
        any_group().prop_map(|group| LayoutCommand::SetLeader(group, Some(node(1)))),
        (any_group(), to()).prop_map(|(group, to)| LayoutCommand::Move(group, 0, to)),
        prop_oneof![3 => Just(LayoutCommand::Resume), 1 => Just(LayoutCommand::Cancel)],
    ]
}

fn any_command() -> impl Strategy<Value = Command> {
    let id = || (1..6_u64).prop_map(NodeId::new);
    let replica = || (1_001..1_030_u64).prop_map(ReplicaId::new);
    let removal =
        (id(), any::<bool>()).prop_map(|(node, is_dead)| Change::RemoveNode { node, is_dead });
    let moved = (any_group(), any_placement())
        .prop_map(|(group, placement)| Change::MoveGroup { group, placement });
    prop_oneof![
        2 => Just(raise(&[1, 2, 3, 4, 5])),
        1 => Just(Command::RaiseVersion { version: WITH_TOPICS, nodes: ids(&[1, 2, 3, 4, 5]) }),
        6 => any_layout_command().prop_map(Command::from),
        3 => (prop_oneof![removal, moved], prop::collection::btree_set(id(), 0..5), any::<bool>())
            .prop_map(|(change, running, is_forced)| Command::Checked { change, running, is_forced }),
        1 => id().prop_map(|node| Command::CancelRemoval { node }),
        1 => any_group().prop_map(|group| Command::CancelMove { group }),
        1 => id().prop_map(|node| Command::AddNode { node, address: format!("n{node}:1") }),
        4 => (id(), 0..4_u64, 0..4_u64)
            .prop_map(|(node, data, replaces)| Command::JoinNode { node, data, replaces }),
        1 => (id(), any::<bool>()).prop_map(|(node, on)| Command::DrainNode { node, is_draining: on }),
        1 => (id(), any::<bool>()).prop_map(|(node, is_dead)| Command::RemoveNode { node, is_dead }),
        3 => (id(), prop::collection::vec(any_stored(), 0..3))
            .prop_map(|(node, groups)| Command::RegisterGroups { node, groups }),
        3 => (0..5_u8, any_placement()).prop_map(|(n, placement)| add(&format!("g{n}"), placement)),
        3 => (any_group(), any_placement())
            .prop_map(|(group, placement)| Command::MoveGroup { group, placement }),
        1 => any_group().prop_map(|group| Command::RemoveGroup { group }),
        2 => (any_group(), replica(), id())
            .prop_map(|(group, replica, donor)| Command::OfferCopy { group, replica, donor }),
        // Generation 0 stands for the current one.
        5 => any_group().prop_map(|group| Command::Settle { group, generation: 0 }),
        5 => (any_group(), replica())
            .prop_map(|(group, replica)| Command::ReplicaGone { group, replica }),
        1 => (any_group(), replica())
            .prop_map(|(group, replica)| Command::ReplaceReplica { group, replica }),
    ]
}

/// What was ever said of each replica, by group and id.
type Seen = BTreeMap<(GroupId, ReplicaId), (NodeId, u64, Option<ReplicaState>)>;

/// Replicas keep node and directory; who is retired stays so, and who is gone does not return.
fn check_replicas(seen: &mut Seen, registry: &Registry) {
    for ((group, id), (_, _, state)) in seen.iter_mut() {
        let is_there = registry.groups.get(group).is_some_and(|g| g.replicas.contains_key(id));
        if !is_there {
            *state = None;
        }
    }
    for (group, record) in &registry.groups {
        for (id, replica) in &record.replicas {
            let now = (replica.node, replica.data, Some(replica.state));
            let was = *seen.entry((*group, *id)).or_insert(now);
            // Void is a directory that does not have it.
            let data = if now.1 == 0 { was.1 } else { now.1 };
            seen.insert((*group, *id), (now.0, data, now.2));
            assert_eq!(was.0, now.0, "{group}/{id} has another node");
            assert!(was.1 == 0 || was.1 == data, "{group}/{id} has another directory");
            assert!(was.2.is_some(), "{group}/{id} is given again");
            assert!(was.2 != Some(Retired) || now.2 == Some(Retired), "{group}/{id} returns");
        }
    }
    let mut ids: Vec<_> =
        seen.keys().map(|(_, id)| *id).filter(|id| *id >= FIRST_REPLICA).collect();
    let count = ids.len();
    ids.sort();
    ids.dedup();
    assert_eq!(ids.len(), count, "two groups have one replica id");
}

proptest! {
    #[test]
    fn whatever_is_asked_replicas_stay_unique_and_rows_say_what_memory_says(
        count in 1..4_u64,
        commands in prop::collection::vec(any_command(), 0..60),
    ) {
        let (mut log, mut seen) = (bootstrapped(count), Seen::new());
        for mut command in commands {
            if let Command::Settle { group, generation } = &mut command {
                *generation = log.registry().groups.get(group).map_or(0, |g| g.generation);
            }
            if let Command::Layout(layout) = &mut command && let LayoutCommand::Move(group, generation, _) = &mut **layout {
                *generation = log.registry().groups.get(group).map_or(0, |g| g.generation);
            }
            prop_assert_eq!(codec::decode_command(&codec::encode_command(&command)), Ok(command.clone()));
            let (mut before, rows) = (log.registry().clone(), log.rows.clone());
            if log.apply(&command).is_err() {
                prop_assert_eq!((log.registry(), &log.rows), (&before, &rows), "{:?}", command);
            }
            topics::follow(&mut log, &mut before, |_| ());
            check_replicas(&mut seen, log.registry());
            let mut opened = RegistryMachine::default();
            opened.open(&log.rows).expect("rows of its own");
            prop_assert_eq!(opened.registry(), log.registry());
            let snapshot = codec::encode_registry(log.registry());
            prop_assert_eq!(codec::decode_registry(&snapshot), Ok(log.registry().clone()));
        }
    }

    #[test]
    fn garbage_is_no_command(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
        if let Ok(command) = codec::decode_command(&bytes) {
            prop_assert_eq!(codec::decode_command(&codec::encode_command(&command)), Ok(command));
        }
        let _ = (codec::decode_registry(&bytes), codec::decode_refusal(&bytes));
    }
}
