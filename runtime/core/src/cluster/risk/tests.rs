//! Goal: health says what is so, and a check names what would be lost. Method: surveys written by hand.

use std::sync::Arc;

use super::*;
use crate::cluster::health::{HeldReplica, Inventory, Survey};
use crate::cluster::registry::{FIRST_GROUP, GroupRecord, Placement};
use crate::entry::Member;
use crate::ids::LogIndex;

fn ids(nodes: &[u64]) -> BTreeSet<NodeId> {
    nodes.iter().copied().map(NodeId::new).collect()
}

/// Nodes 1 to 5 have the registry, and those of `on` the group "a". Node 6 has never started.
fn registry(on: &[u64]) -> Registry {
    let (mut registry, all) = (Registry::default(), ids(&[1, 2, 3, 4, 5]));
    let mut apply = |command| _ = registry.apply(command).expect("it is allowed");
    let nodes = all.iter().map(|node| (*node, format!("n{node}:1"))).collect();
    apply(Command::Found { founder: NodeId::new(1), nodes });
    for &node in &all {
        apply(Command::JoinNode { node, data: node.get(), replaces: 0 });
        apply(Command::RegisterGroups { node, groups: Vec::new() });
    }
    apply(Command::RaiseVersion { version: WITH_CHECKS, nodes: all });
    apply(Command::AddNode { node: NodeId::new(6), address: "n6:1".into() });
    apply(Command::AddGroup {
        group: None,
        name: "a".into(),
        placement: Placement::Nodes(ids(on)),
    });
    registry
}

fn held(record: &GroupRecord, node: NodeId) -> Option<HeldReplica> {
    let members = record.replicas.iter().map(|(id, r)| Member { replica: *id, node: r.node });
    let voters: Vec<Member> = members.collect();
    Some(HeldReplica {
        replica: voters.iter().find(|member| member.node == node)?.replica,
        serves: true,
        leads_in: None,
        commit: LogIndex::new(100_000),
        configuration: LogIndex::new(7),
        voters,
        voters_outgoing: Vec::new(),
    })
}

/// What node 1 gathers while the nodes `up` run, each with all its replicas.
fn survey(registry: &Registry, up: &[u64]) -> Survey {
    let inventory = |node: NodeId| {
        let groups = registry.groups().iter();
        let replicas = groups.filter_map(|(id, record)| Some((*id, held(record, node)?))).collect();
        (node, Inventory { connected: ids(up), replicas, ..Inventory::default() })
    };
    Survey {
        node: NodeId::new(1),
        has_joined: true,
        registry: Some(Arc::new(registry.clone())),
        is_confirmed: true,
        inventories: ids(up).into_iter().map(inventory).collect(),
        ..Survey::default()
    }
}

fn lines(risks: &[Risk]) -> Vec<String> {
    risks.iter().map(Risk::to_string).collect()
}

#[test]
fn a_topics_minimum_counts_for_stops_and_removals() {
    let mut health = ClusterHealth::from(survey(&registry(&[1, 2, 3, 4, 5]), &[1, 2, 3, 4, 5]));
    let removal = Change::RemoveNode { node: NodeId::new(5), is_dead: false };
    let mut five = registry(&[1, 2, 3, 4, 5]);
    five.apply(Command::RemoveNode { node: NodeId::new(6), is_dead: true }).unwrap();
    let refused = "\"a\" would refuse writes, with fewer voters than its topic's min_in_sync";
    for (minimum, wanted) in [(4, vec![]), (5, vec![refused])] {
        health.groups.get_mut(&FIRST_GROUP).unwrap().min_in_sync = minimum;
        assert_eq!(lines(&health.risks_without(&ids(&[5]))), wanted);
        assert_eq!(lines(&health.risks_of(&five, &removal).unwrap()), wanted);
    }
    let mut health = ClusterHealth::from(survey(&five, &[1, 2, 3, 4]));
    health.groups.get_mut(&FIRST_GROUP).unwrap().min_in_sync = 5;
    let dead = Change::RemoveNode { node: NodeId::new(5), is_dead: true };
    assert_eq!(lines(&health.risks_of(&five, &dead).unwrap()), [refused]);
}

#[test]
fn the_last_node_without_damage_must_stay() {
    let registry = registry(&[1, 2, 3]);
    let mut health = ClusterHealth::from(survey(&registry, &[1, 2, 3, 4, 5]));
    health.nodes.get_mut(&NodeId::new(2)).unwrap().bad_blocks = 1;
    assert!(health.risks_without(&ids(&[1])).is_empty());
    health.nodes.get_mut(&NodeId::new(3)).unwrap().bad_blocks = 1;
    let risk = "\"a\" may lose its only whole copy: its other nodes have damaged data";
    assert_eq!(lines(&health.risks_without(&ids(&[1]))), [risk]);
    let removal = Change::RemoveNode { node: NodeId::new(1), is_dead: false };
    assert_eq!(lines(&health.risks_of(&registry, &removal).unwrap())[0], risk);
    assert!(health.risks_without(&ids(&[2, 4])).is_empty());
}

#[test]
fn a_group_does_not_shrink_onto_a_voter_that_runs_and_does_not_serve() {
    let registry = registry(&[1, 2, 3]);
    let mut survey = survey(&registry, &[1, 2, 3, 4, 5]);
    let second = survey.inventories.get_mut(&NodeId::new(2)).unwrap();
    second.replicas.get_mut(&FIRST_GROUP).unwrap().serves = false;
    let health = ClusterHealth::from(survey);
    let risks = |nodes| {
        let placement = Placement::Nodes(ids(nodes));
        lines(
            &health
                .risks_of(&registry, &Change::MoveGroup { group: FIRST_GROUP, placement })
                .unwrap(),
        )
    };
    assert_eq!(
        risks(&[1, 2]),
        ["\"a\" would have no quorum (node 2 is down or has not caught up)"]
    );
    assert!(risks(&[1, 3]).is_empty() && risks(&[1, 2, 4]).is_empty());
}

fn risks_of(on: &[u64], up: &[u64], change: &Change) -> Vec<String> {
    let registry = registry(on);
    let health = ClusterHealth::from(survey(&registry, up));
    lines(&health.risks_of(&registry, change).expect("the registry would take it"))
}

#[test]
fn health_names_who_is_down_and_what_lacks_a_quorum() {
    let health = ClusterHealth::from(survey(&registry(&[1, 2, 3]), &[1, 4, 5]));
    let up = health.nodes.iter().filter(|(_, node)| node.is_up).map(|(id, _)| *id);
    assert_eq!(up.collect::<BTreeSet<_>>(), ids(&[1, 4, 5]));
    let (a, own) = (&health.groups[&FIRST_GROUP], &health.groups[&REGISTRY_GROUP]);
    assert_eq!((a.has_quorum, a.lacks_replicas(), &a.live), (false, true, &ids(&[1])));
    assert_eq!((own.has_quorum, own.lacks_replicas()), (true, true));
}

#[test]
fn a_node_may_stop_while_each_of_its_groups_has_a_live_majority_elsewhere() {
    let without = |on: &[u64], up: &[u64], nodes: &[u64]| {
        lines(&ClusterHealth::from(survey(&registry(on), up)).risks_without(&ids(nodes)))
    };
    assert_eq!(without(&[1, 2, 3], &[1, 2, 3, 4, 5], &[3]), [""; 0]);
    assert_eq!(without(&[1, 2, 3], &[1, 2, 4, 5], &[3]), [""; 0], "it is down already");
    let down = ["\"a\" would have no quorum (node 2 is down or has not caught up)"];
    assert_eq!(without(&[1, 2, 3], &[1, 3, 4, 5], &[3]), down);
    assert_eq!(without(&[3], &[1, 2, 3, 4, 5], &[3]), ["\"a\" would lose its only copy"]);
    assert_eq!(without(&[1], &[1, 2, 3, 4, 5], &[3, 4, 5]), ["the registry would have no quorum"]);
}

#[test]
fn a_replica_that_lags_or_is_faulted_or_another_one_is_not_counted_on() {
    let spoilers: [fn(&mut HeldReplica); 4] = [
        |held| held.commit = LogIndex::new(1),
        |held| held.configuration = LogIndex::new(1),
        |held| held.serves = false,
        |held| held.replica = crate::ids::ReplicaId::new(9),
    ];
    for spoil in spoilers {
        let mut survey = survey(&registry(&[1, 2, 3]), &[1, 2, 3, 4, 5]);
        let of_2 = survey.inventories.get_mut(&NodeId::new(2)).expect("it runs");
        spoil(of_2.replicas.get_mut(&FIRST_GROUP).expect("it has one"));
        assert_eq!(ClusterHealth::from(survey).risks_without(&ids(&[3])).len(), 1);
    }
}

#[test]
fn a_node_that_has_not_joined_judges_nobody_else() {
    let health = ClusterHealth::from(Survey { node: NodeId::new(1), ..Survey::default() });
    assert_eq!(health.risks_without(&ids(&[2])), [Risk::NotJoined { node: NodeId::new(1) }]);
    assert_eq!(health.risks_without(&ids(&[1])), []);
}

#[test]
fn a_node_that_runs_is_not_dead() {
    let dead = Change::RemoveNode { node: NodeId::new(3), is_dead: true };
    assert_eq!(
        risks_of(&[1, 2, 3], &[1, 2, 3, 4, 5], &dead),
        ["node 3 is not dead: it is connected"]
    );
    assert_eq!(risks_of(&[1, 2, 3], &[1, 2, 4, 5], &dead), [""; 0]);
    assert_eq!(risks_of(&[3], &[1, 2, 4, 5], &dead), ["\"a\" would lose its only copy"]);
}

#[test]
fn the_target_of_a_move_is_needed_only_while_it_is_up() {
    let (before, placement) = (registry(&[1]), Placement::Nodes(ids(&[2])));
    let mut moving = before.clone();
    moving.apply(Command::MoveGroup { group: FIRST_GROUP, placement }).expect("node 2 has joined");
    let without_target = |up| {
        let survey = Survey { registry: Some(Arc::new(moving.clone())), ..survey(&before, up) };
        lines(&ClusterHealth::from(survey).risks_without(&ids(&[2])))
    };
    assert_eq!(without_target(&[1, 2, 3, 4, 5]), ["\"a\" would have no quorum"]);
    assert_eq!(without_target(&[1, 3, 4, 5]), [""; 0]);
}

#[test]
fn a_healthy_node_is_not_removed_while_another_is_down() {
    let removal = Change::RemoveNode { node: NodeId::new(3), is_dead: false };
    let mut registry = registry(&[1, 2, 3]);
    let unstarted = Command::RemoveNode { node: NodeId::new(6), is_dead: true };
    registry.apply(unstarted).expect("it has nothing");
    let with = |up| {
        let risks = ClusterHealth::from(survey(&registry, up)).risks_of(&registry, &removal);
        lines(&risks.expect("the registry would take it"))
    };
    assert_eq!(with(&[1, 2, 3, 4, 5]), [""; 0]);
    let risks = with(&[1, 3, 4, 5]);
    assert!(
        risks.iter().any(|risk| risk.starts_with("the registry would have fewer")),
        "{risks:?}"
    );
}

#[test]
fn only_nodes_that_run_are_targets() {
    let to =
        |nodes| Change::MoveGroup { group: FIRST_GROUP, placement: Placement::Nodes(ids(nodes)) };
    assert_eq!(risks_of(&[1, 2, 3], &[1, 2, 3, 4, 5], &to(&[1, 4, 5])), [""; 0]);
    let fewer =
        ["\"a\" would have fewer live voters than it should (node 6 is down or has not caught up)"];
    assert_eq!(risks_of(&[1, 2, 3], &[1, 2, 3, 4, 5], &to(&[1, 2, 6])), fewer);
    let none = ["\"a\" would have no quorum (nodes 4,5 are down or have not caught up)"];
    assert_eq!(risks_of(&[1, 2, 3], &[1, 2, 3], &to(&[1, 4, 5])), none);
}

#[test]
fn a_node_whose_link_is_up_and_that_does_not_answer_is_no_target() {
    let registry = registry(&[1]);
    let mut survey = survey(&registry, &[1, 2, 3, 4, 5]);
    survey.inventories.remove(&NodeId::new(3));
    let change = Change::MoveGroup { group: FIRST_GROUP, placement: Placement::Nodes(ids(&[3])) };
    assert_eq!(
        ClusterHealth::from(survey).risks_of(&registry, &change).map(|risks| risks.len()),
        Ok(1)
    );
}

#[test]
fn a_message_names_ten_risks() {
    let risks = vec![Risk::NodeRuns { node: NodeId::new(1) }; 1_000];
    assert!(summary(&risks).ends_with("connected; and 990 more"));
}
