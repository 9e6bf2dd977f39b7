//! Goal: a blank node bootstraps groups with everybody's agreement, and beside nothing that it does not know.
//! Method: one node after the other is told what others say, and the whole step is compared.

use super::*;

const GROUP: GroupId = GroupId::new(1);

fn id(node: u64) -> NodeId {
    NodeId::new(node)
}

fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId::new).collect()
}

/// Directories are numbered 10 times their node's id, unless they were replaced.
fn bootstrap_nodes(of: &[u64]) -> BootstrapNodes {
    of.iter().map(|node| (id(*node), node * 10)).collect()
}

fn agreement(of: &[u64]) -> Agreement {
    Agreement { founders: bootstrap_nodes(of), without: BTreeSet::new() }
}

/// A blank node of three that is to have a group on all of them.
fn blank(node: u64) -> Bootstrap {
    let mut bootstrap =
        Bootstrap::new(id(node), node * 10, nodes(&[1, 2, 3]), Agreement::default());
    bootstrap.desire_group(GROUP, nodes(&[1, 2, 3]));
    bootstrap
}

fn says(node: &Bootstrap) -> BootstrapStatus {
    node.status(BTreeMap::new())
}

fn says_with_group(node: &Bootstrap, on: &[u64]) -> BootstrapStatus {
    node.status([(GROUP, nodes(on))].into())
}

fn connected(_: NodeId) -> Contact {
    Contact::Connected
}

fn gone(_: NodeId) -> Contact {
    Contact::Unreached
}

fn found(agreement: Agreement, on: &[u64]) -> Step {
    Step::Found(agreement, [(GROUP, nodes(on))].into())
}

fn waits(step: Step) -> Vec<String> {
    match step {
        Step::Wait(waits) => waits.iter().map(WaitsFor::to_string).collect(),
        other => panic!("it should wait: {other:?}"),
    }
}

#[test]
fn three_blank_nodes_bootstrap_once_all_have_agreed() {
    let mut one = blank(1);
    one.heard(id(2), says(&blank(2)));
    assert_eq!(
        waits(one.next(&connected)),
        ["node 3 has not answered"],
        "two of three are not enough"
    );
    one.heard(id(3), says(&blank(3)));
    let all = agreement(&[1, 2, 3]);
    assert_eq!(one.next(&connected), Step::Agree(all.clone()));
    one.agreed(all.clone());
    assert_eq!(
        waits(one.next(&connected)),
        ["node 2 has not agreed yet", "node 3 has not agreed yet"]
    );
    let agreed = |node| BootstrapStatus { agreement: all.clone(), ..says(&blank(node)) };
    one.heard(id(2), agreed(2));
    assert_eq!(waits(one.next(&connected)), ["node 3 has not agreed yet"]);
    one.heard(id(3), agreed(3));
    assert_eq!(one.next(&connected), found(all, &[1, 2, 3]));
}

#[test]
fn one_listed_node_bootstraps_at_once() {
    let mut one = Bootstrap::new(id(1), 10, [id(1)], Agreement::default());
    assert_eq!(one.next(&gone), Step::Idle, "there is nothing to found");
    one.desire_group(GROUP, nodes(&[1]));
    assert_eq!(one.next(&gone), found(agreement(&[1]), &[1]));
}

#[test]
fn data_of_a_smaller_cluster_stops_everybody_else() {
    let mut two = blank(2);
    two.heard(id(3), says(&blank(3)));
    two.heard(id(1), says_with_group(&blank(1), &[1]));
    assert_eq!(waits(two.next(&connected)), ["node 1 has data: group 1 with members on nodes 1"]);
    two.heard(id(1), says_with_group(&blank(1), &[]));
    assert_eq!(waits(two.next(&connected)), ["node 1 has data: group 1"]);
}

#[test]
fn whoever_cannot_answer_is_named_with_the_reason() {
    let two = blank(2);
    let because = |contact: Contact| waits(two.next(&|_| contact)).swap_remove(0);
    assert_eq!(because(Contact::Unreached), "node 1 has not answered");
    assert_eq!(because(Contact::Unlisted), "node 1 does not list this node");
    assert_eq!(because(Contact::Older), "node 1 runs an older version");
    assert_eq!(
        because(Contact::Foreign),
        "node 1 refuses this data directory: this node had another one"
    );
    let mut one = blank(1);
    let other_file = Bootstrap::new(id(2), 20, nodes(&[1, 2]), Agreement::default());
    one.heard(id(2), says(&other_file));
    one.heard(id(3), says(&blank(3)));
    assert_eq!(waits(one.next(&connected)), ["files differ: node 2 lists nodes 1,2"]);
}

#[test]
fn what_a_node_said_counts_until_its_connection_ends() {
    let mut one = blank(1);
    one.heard(id(2), says(&blank(2)));
    one.heard(id(3), says(&blank(3)));
    assert!(matches!(one.next(&connected), Step::Agree(_)));
    one.lost(id(2));
    assert_eq!(waits(one.next(&connected)), ["node 2 has not answered"]);
    one.heard(id(2), BootstrapStatus { revision: 9, ..says_with_group(&blank(2), &[2]) });
    one.heard(id(2), says(&blank(2)));
    let data = "node 2 has data: group 1 with members on nodes 2";
    assert_eq!(waits(one.next(&connected)), [data], "what it said before comes late");
}

/// Goal: a node wiped before it bootstrapped anything does not stop the others. Method: it comes back as
/// another directory after everybody had agreed.
#[test]
fn a_node_that_was_wiped_halfway_is_agreed_upon_anew() {
    let all = agreement(&[1, 2, 3]);
    let mut one = blank(1);
    one.agreed(all.clone());
    one.heard(id(2), BootstrapStatus { agreement: all, ..says(&blank(2)) });
    let wiped = Bootstrap::new(id(3), 31, nodes(&[1, 2, 3]), Agreement::default());
    one.heard(id(3), says(&wiped));
    let anew = Agreement {
        founders: [(id(1), 10), (id(2), 20), (id(3), 31)].into(),
        without: BTreeSet::new(),
    };
    assert_eq!(one.next(&connected), Step::Agree(anew));
}

/// Goal: an agreement binds: a node that others may have bootstrapped with does not bootstrap alone. Method: its file
/// lists nobody else after it had agreed.
#[test]
fn an_agreement_outlives_a_change_of_the_file() {
    let mut one = Bootstrap::new(id(1), 10, [id(1)], agreement(&[1, 2, 3]));
    one.desire_group(GROUP, nodes(&[1]));
    let dropped = |node| {
        format!("node {node} agreed to bootstrap groups with this node, which no longer lists it")
    };
    assert_eq!(waits(one.next(&gone)), [dropped(2), dropped(3)]);
    one.leave_out(&nodes(&[2, 3]), &gone).expect("they are gone");
    assert!(matches!(one.next(&gone), Step::Found(..)), "a person decides");
}

#[test]
fn a_bootstrap_node_that_was_late_follows_without_asking_anybody_else() {
    let all = agreement(&[1, 2, 3]);
    let mut three = blank(3);
    three.heard(
        id(1),
        BootstrapStatus { agreement: all.clone(), ..says_with_group(&blank(1), &[1, 2, 3]) },
    );
    assert_eq!(three.next(&gone), found(all.clone(), &[1, 2, 3]));
    let mut wiped = Bootstrap::new(id(3), 31, nodes(&[1, 2, 3]), Agreement::default());
    wiped.desire_group(GROUP, nodes(&[1, 2, 3]));
    wiped
        .heard(id(1), BootstrapStatus { agreement: all, ..says_with_group(&blank(1), &[1, 2, 3]) });
    assert_eq!(
        waits(wiped.next(&gone)),
        ["node 2 has not answered"],
        "it was not a bootstrap node"
    );
}

/// Goal: clusters of earlier versions go on: a member that is started for the first time takes its place.
/// Method: the others have its groups, and know of no agreement.
#[test]
fn a_member_of_groups_that_exist_continues_them() {
    let mut three = blank(3);
    for node in [1, 2] {
        three.heard(id(node), says_with_group(&blank(node), &[1, 2, 3]));
    }
    let all = agreement(&[1, 2, 3]);
    assert_eq!(three.next(&connected), Step::Agree(all.clone()));
    three.agreed(all.clone());
    assert_eq!(three.next(&connected), found(all, &[1, 2, 3]));
    let mut of_four = Bootstrap::new(id(3), 30, nodes(&[1, 2, 3]), three.agreement().clone());
    of_four.desire_group(GROUP, nodes(&[1, 2, 3, 4]));
    for node in [1, 2] {
        of_four.heard(id(node), says_with_group(&blank(node), &[1, 2, 3]));
    }
    let Step::Found(_, groups) = of_four.next(&connected) else { panic!("it should found") };
    assert_eq!(groups[&GROUP], nodes(&[1, 2, 3]), "the members that it has");
    three.heard(id(2), says_with_group(&blank(2), &[2, 3]));
    let waits = waits(three.next(&connected));
    assert_eq!(
        waits,
        ["node 2 has data: group 1 with members on nodes 2,3"],
        "two first configurations"
    );
}

/// Goal: a person's word at one node is enough. Method: node 3 never answers; node 1 is told.
#[test]
fn a_node_that_never_answers_is_left_out_by_all() {
    let silent_three = |node| if node == id(3) { Contact::Unreached } else { Contact::Connected };
    let (mut one, mut two) = (blank(1), blank(2));
    one.heard(id(2), says(&two));
    let answers = one.leave_out(&nodes(&[2]), &silent_three);
    assert_eq!(answers, Err(LeaveOutError::Answers { node: id(2) }));
    for other in [1, 4] {
        let unknown = one.leave_out(&nodes(&[other]), &silent_three);
        assert_eq!(unknown, Err(LeaveOutError::NotListed { node: id(other) }));
    }
    one.leave_out(&nodes(&[3]), &silent_three).expect("it does not answer");
    two.heard(id(1), says(&one));
    let pair = Agreement { founders: bootstrap_nodes(&[1, 2]), without: nodes(&[3]) };
    for node in [&mut one, &mut two] {
        assert_eq!(node.next(&silent_three), Step::Agree(pair.clone()));
        node.agreed(pair.clone());
    }
    one.heard(id(2), says(&two));
    assert_eq!(one.next(&silent_three), found(pair, &[1, 2]));

    let mut two = blank(2);
    two.heard(id(1), says(&one));
    two.heard(id(3), says(&blank(3)));
    let waits = waits(two.next(&connected));
    assert_eq!(waits, ["node 1 was asked to bootstrap groups without node 3, which answers"]);
}

#[test]
fn nodes_without_groups_to_bootstrap_agree_with_one_that_has_some() {
    let bare =
        |node: u64| Bootstrap::new(id(node), node * 10, nodes(&[1, 2]), Agreement::default());
    let mut two = bare(2);
    two.heard(id(1), says(&bare(1)));
    assert_eq!(two.next(&connected), Step::Idle);
    let mut one = bare(1);
    one.desire_group(GROUP, nodes(&[1, 2]));
    two.heard(id(1), says(&one));
    let both = agreement(&[1, 2]);
    assert_eq!(two.next(&connected), Step::Agree(both.clone()));
    two.agreed(both.clone());
    one.agreed(both.clone());
    two.heard(id(1), says(&one));
    assert_eq!(two.next(&connected), Step::Idle);
    one.heard(id(2), says(&two));
    assert_eq!(one.next(&connected), found(both, &[1, 2]));
}

#[test]
fn a_node_that_lists_nobody_bootstraps_nothing_once_a_member_has_called() {
    let mut alone = Bootstrap::new(id(1), 10, nodes(&[1]), Agreement::default());
    alone.desire_group(GROUP, nodes(&[1]));
    assert!(alone.is_alone() && alone.met_member(id(2)) && !alone.is_alone());
    let told = ["node 2 belongs to an existing cluster, which this node joins"];
    assert_eq!(waits(alone.next(&connected)), told);
    assert_eq!(waits(alone.next(&gone)), told);
}
