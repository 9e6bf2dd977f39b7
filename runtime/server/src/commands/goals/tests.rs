//! Each goal against views in which it is reached, blocked and overridden.

use polyraft_service::cluster::cluster_view::testing::APP;

use super::drain::{obstacle, progress as node_drained};
use super::*;

#[track_caller]
fn assert_is(progress: Progress, kind: fn(String) -> Progress, part: &str) {
    let (Done(text) | Working(text) | Blocked(text) | Failed(text)) = progress.clone();
    assert!(text.contains(part) && kind(text) == progress, "{progress:?}");
}

fn place(view: &mut ClusterView, asked: &[u64], voters: &[u64]) {
    let group = view.app();
    (group.asked, group.voters) =
        (asked.iter().copied().collect(), voters.iter().copied().collect());
    (group.live, group.is_everywhere) = (group.voters.clone(), false);
    view.report.keyspaces[0].nodes = asked.to_vec();
}

#[test]
fn a_removal_says_what_to_do_about_a_node_that_runs_and_deletes_nothing() {
    let mut view = ClusterView::of_three();
    view.set_state(3, "leaving");
    view.app().voters.remove(&3);
    view.app().asked.remove(&3);
    view.health_mut().registry = None;
    assert_eq!(node_removed(&view, 3, false), Working("node 3: 2 replicas left".into()));
    view.health_mut().stalled.insert(3);
    assert_is(node_removed(&view, 3, false), Blocked, "remove 3 --dead");
}

#[test]
fn a_removal_names_the_dead_node_and_notices_a_cancel() {
    let mut view = ClusterView::of_three();
    assert_is(node_removed(&view, 3, false), Failed, "cancelled");
    view.set_state(3, "leaving");
    assert_is(node_removed(&view, 3, false), Working, "2 replicas left");
    view.stop(3);
    assert_is(node_removed(&view, 3, false), Working, "remove 3 --dead");
    view.app().voters.remove(&3);
    view.app().asked.remove(&3);
    view.health_mut().registry = None;
    assert_is(node_removed(&view, 3, false), Blocked, "remove 3 --dead");
    assert_eq!(node_removed(&view, 3, true), Working("node 3: 2 replicas left".into()));
    place(&mut view, &[1], &[3]);
    (view.app().live, view.app().has_quorum) = (BTreeSet::new(), false);
    assert_is(node_removed(&view, 3, false), Blocked, "start node 3");
}

#[test]
fn every_keyspace_without_a_quorum_is_named_with_advice_that_can_work() {
    let mut view = ClusterView::of_three();
    view.set_state(3, "leaving");
    place(&mut view, &[1, 2], &[2, 3]);
    view.stop(3);
    for id in 100..130 {
        let mut group = view.app().clone();
        group.name = format!("k{id}");
        view.health_mut().keyspaces.insert(id, group);
    }
    let moved = |view: &ClusterView| keyspace_moved(view, "app", Some(APP), &[1, 2]);
    assert_is(node_removed(&view, 3, false), Blocked, "keyspace \"app\", keyspace \"k100\", ");
    assert_is(node_removed(&view, 3, false), Blocked, "and 21 more have no quorum: start node 3");
    view.health_mut().nodes.get_mut(&3).unwrap().has_new_disk = true;
    assert_is(moved(&view), Blocked, "bring node 3 back with the old data");
    view.health_mut().nodes.get_mut(&3).unwrap().is_given_up = true;
    assert_is(moved(&view), Blocked, "has no quorum: bring node 3 back");
    assert_is(
        node_removed(&view, 3, true),
        Failed,
        "and 21 more have no quorum: bring node 3 back",
    );
    view.app().awaits_restore = true;
    assert_is(node_removed(&view, 3, true), Failed, "\"app\" has an unfinished restore");
}

#[test]
fn after_a_lost_quorum_removal_is_the_last_advice_and_fits_the_group() {
    let mut view = ClusterView::of_three();
    place(&mut view, &[1, 2], &[2, 3]);
    view.stop(3);
    view.health_mut().nodes.get_mut(&3).unwrap().is_given_up = true;
    let keyspace = view.app().clone();
    let mut partition = keyspace.clone();
    partition.name = format!("__t/log/{:032x}/0", 7);
    let (remove, delete) = ("polyraft keyspace remove", "polyraft topic delete");
    for (groups, title, removals) in [
        (vec![(APP, &keyspace)], "keyspace", vec![remove]),
        (vec![(100, &partition)], "partition", vec![delete]),
        (vec![(APP, &keyspace), (100, &partition)], "keyspace", vec![remove, delete]),
        (vec![(REGISTRY_GROUP.get(), &keyspace)], "the registry", vec![]),
    ] {
        let text = blockers(view.health_mut(), groups.into_iter()).unwrap();
        let (first, rest) = text.split_once("`polyraft cluster recover`").unwrap();
        assert!(first.starts_with(title) && first.contains("bring node 3 back"), "{text}");
        assert_eq!(Vec::from_iter(rest.split('`').skip(1).step_by(2)), removals, "{text}");
        for warning in ["last resort", "loses all data"] {
            assert_eq!(rest.contains(warning), !removals.is_empty(), "{text}");
        }
    }
}

#[test]
fn a_drain_that_cannot_end_is_known_beforehand() {
    let mut view = ClusterView::of_three();
    view.set_state(2, "draining");
    assert_eq!(obstacle(&view, 1), None);
    view.set_state(3, "draining");
    assert!(obstacle(&view, 1).unwrap().contains("first end the drain of nodes 2,3"));
    assert_eq!(obstacle(&view, 2), None, "it leads nothing");
    place(&mut view, &[1], &[1]);
    assert!(obstacle(&view, 1).unwrap().contains("no other replica:\n  keyspace \"app\""));
    view.health_mut().nodes.retain(|node, _| *node == 1);
    assert!(obstacle(&view, 1).unwrap().contains("the only member"));
    view.health_mut().is_confirmed = false;
    assert_eq!(obstacle(&view, 1), None);
}

#[test]
fn a_removal_names_a_node_that_stays_and_is_down() {
    let mut view = ClusterView::of_three();
    view.set_state(3, "leaving");
    view.stop(2);
    view.app().asked.remove(&3);
    assert_is(node_removed(&view, 3, false), Blocked, "needs node 2, down now");
}

#[test]
fn a_node_that_is_removed_ends_the_wait_for_itself_alone() {
    let mut view = ClusterView::of_three();
    view.set_state(1, "removed");
    view.set_state(2, "leaving");
    view.health_mut().is_confirmed = false;
    view.health_mut().out_of_service = Some("the cluster has removed node 1".into());
    assert_is(node_removed(&view, 1, false), Done, "node 1 is removed");
    assert_is(node_removed(&view, 2, false), Failed, "at another node");
}

#[test]
fn no_change_is_done_by_a_view_that_no_quorum_confirms() {
    let mut view = ClusterView::of_three();
    view.set_state(3, "draining");
    view.stop(2);
    view.stop(3);
    for progress in [
        node_removed(&view, 3, false),
        node_drained(&view, 3),
        keyspaces_served(&view, &["app".into()]),
        keyspace_moved(&view, "app", Some(APP), &[]),
        keyspace_deleted(&view, "gone", &[9]),
    ] {
        assert_is(progress, Blocked, "no quorum of the registry answers (down: nodes 2,3)");
    }
}

#[test]
fn a_drain_is_not_done_while_the_node_has_the_only_replica() {
    let mut view = ClusterView::of_three();
    assert_is(node_drained(&view, 3), Failed, "another change");
    view.set_state(3, "draining");
    assert_is(node_drained(&view, 3), Done, "leads nothing");
    view.app().leader = None;
    view.app().live.remove(&3);
    assert_is(node_drained(&view, 3), Blocked, "leads 1 group");
    view.app().leader = Some(1);
    view.report.nodes[2].leads = 1;
    assert_is(node_drained(&view, 3), Blocked, "leads 1 group");
    place(&mut view, &[3], &[3]);
    assert_is(node_drained(&view, 3), Failed, "keyspace \"app\"");
    place(&mut view, &[2], &[3]);
    assert_is(node_drained(&view, 3), Working, "the move of keyspace \"app\"");
}

#[test]
fn a_keyspace_is_created_once_it_serves_whatever_had_its_name() {
    let names = ["app".to_owned()];
    let mut view = ClusterView::of_three();
    let older = KeyspaceReport { group: 1, is_settled: false, ..view.report.keyspaces[0].clone() };
    view.report.keyspaces.insert(0, older);
    let mut without_health = view.clone();
    without_health.health = None;
    assert_is(keyspaces_served(&without_health, &names), Done, "");
    view.health_mut().deleting.insert(1, [3].into());
    assert_is(keyspaces_served(&view, &names), Done, "");
    view.app().leader = None;
    assert_is(keyspaces_served(&view, &names), Working, "waits for its replicas");
    view.health_mut().nodes.get_mut(&2).unwrap().version = Some(1);
    assert_is(keyspaces_served(&view, &names), Done, "");
    place(&mut view, &[3], &[3]);
    view.stop(3);
    assert_is(keyspaces_served(&view, &names), Blocked, "has no quorum: start node 3");
    view.delete_app(&[3]);
    assert_is(keyspaces_served(&view, &names), Failed, "deleted");
}

#[test]
fn a_move_is_done_when_the_asked_nodes_vote() {
    let moved = |view: &ClusterView, nodes: &[u64]| keyspace_moved(view, "app", Some(APP), nodes);
    let mut view = ClusterView::of_three();
    assert_is(moved(&view, &[]), Done, "is on nodes 1,2,3");
    assert_is(moved(&view, &[1, 2, 3]), Failed, "overridden");
    place(&mut view, &[2, 3], &[1, 2]);
    assert_is(moved(&view, &[2, 3]), Working, "on its way to nodes 2,3");
    assert_is(moved(&view, &[1, 3]), Failed, "is to be on nodes 2,3");
    assert_is(moved(&view, &[]), Failed, "overridden");
    view.stop(3);
    assert_is(moved(&view, &[2, 3]), Blocked, "needs node 3");
    place(&mut view, &[2, 3], &[2, 3]);
    assert_is(moved(&view, &[2, 3]), Done, "is on nodes 2,3");
    assert_is(keyspace_moved(&view, "app", Some(APP - 1), &[2, 3]), Failed, "deleted");
}

#[test]
fn a_deletion_does_not_wait_for_a_node_that_is_down() {
    let mut view = ClusterView::of_three();
    view.stop(3);
    view.delete_app(&[2, 3]);
    assert_is(keyspace_deleted(&view, "app", &[APP]), Working, "on node 2");
    view.delete_app(&[3]);
    assert_is(keyspace_deleted(&view, "app", &[APP]), Done, "node 3 is down");
    assert_eq!(keyspace_deleted(&view, "app", &[1]), Done(String::new()), "an earlier one is gone");
}
