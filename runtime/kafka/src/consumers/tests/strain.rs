//! Long requests, an overloaded node, a restore, and a registry that changes or does not answer.

use std::future::ready;
use std::time::Duration;

use polyraft::ProposeError;
use polyraft::backup::RestoreOptions;
use tokio::time::timeout;

use super::*;
use crate::consumers::coordinator::outlast_overload;
use crate::consumers::group::Identity;

/// Far more than a call needs, and less than the runtime waits for the registry.
const PATIENCE: Duration = Duration::from_secs(25);

/// Ids with the coordinator of [`GROUP`].
fn neighbours(count: usize) -> Vec<String> {
    let ids = (0..).map(|number: u32| number.to_string());
    ids.filter(|id| partition_of(id) == partition_of(GROUP)).take(count).collect()
}

#[tokio::test]
async fn only_an_overload_makes_a_write_try_again() {
    let group = GroupId::new(1);
    let overloaded = || Err(ProposeError::Overloaded { group, what: "the queue" });
    let mut outcomes =
        [overloaded(), overloaded(), Err(ProposeError::Unknown { group }), Ok(())].into_iter();
    let outcome = outlast_overload(|| ready(outcomes.next().unwrap())).await;
    assert!(matches!(outcome, Err(ProposeError::Unknown { .. })));
}

#[tokio::test]
async fn deletions_of_one_request_share_entries() {
    let nodes = Nodes::start(1).await;
    let (client, groups_names) = (nodes.client(0).await, neighbours(200));
    let coordinator = client.node.of_group(GROUP).await.unwrap();
    let outsider = (Identity { member_id: "", instance_id: None }, -1);
    for id in &groups_names {
        let command = crate::consumers::commands::Change::Commit(Default::default()).of(id);
        let now = std::time::Instant::now();
        coordinator.with(|table| table.commit(id, outsider, (command, false), false, now)).unwrap();
    }
    let before = client.partition().status().last.get();
    let request = DeleteGroupsRequest { groups_names };
    let results = client.node.delete_groups(&client.caller, 2, request).await.results;
    assert_eq!(results.iter().filter(|it| it.error_code == NONE).count(), 200);
    assert!(client.partition().status().last.get() - before < 20);
    assert_eq!(coordinator.read(Question::Groups(()).of("", None)).await.unwrap().groups, []);
}

#[tokio::test]
async fn a_request_waits_once_for_a_coordinator_that_is_loading() {
    let nodes = Nodes::start(1).await;
    let never_run = Coordinators::new(nodes.client(0).await.node.cluster.clone());
    let request = DescribeGroupsRequest { groups: neighbours(1_000), ..Default::default() };
    let described = timeout(PATIENCE, never_run.describe_groups(&caller(), 5, request)).await;
    assert_eq!(described.unwrap().groups[999].error_code, ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
}

#[tokio::test]
async fn a_topic_that_another_node_has_made_again_has_no_offsets() {
    let nodes = Nodes::start(3).await;
    let mut topic = nodes.topics[0].clone();
    for _ in 0..5 {
        let client = until(async || {
            let client = nodes.client(0).await;
            (client.commit(&[("orders", 0, 9, 0)]).await == [NONE]).then_some(client)
        });
        let other = nodes.cluster.local.node(client.await.node.cluster.own_id() as u64 % 3 + 1);
        other.delete_topic(topic.id(), topic.epoch()).await.unwrap();
        topic = other.create_topic(TopicSpec::new("orders", PARTITION_KIND)).await.unwrap();
        let fetch = async || nodes.client(0).await.fetch(Some(&[("orders", &[0])])).await.ok();
        assert_eq!(until(fetch).await, ["orders/0 -1 -1 \"\" NONE"]);
    }
}

#[tokio::test]
async fn a_commit_does_not_wait_long_for_a_registry_without_a_quorum() {
    let nodes = Nodes::start(3).await;
    let client = Client { node: nodes.coordinators[0].clone(), ..nodes.client(0).await };
    for node in [2, 3] {
        nodes.cluster.local.node(node).stop().await;
    }
    until(async || {
        let codes = timeout(PATIENCE, client.commit(&[("deleted", 0, 1, 0)])).await.unwrap();
        (codes == [ErrorCode::COORDINATOR_NOT_AVAILABLE]).then_some(())
    })
    .await;
}

#[tokio::test]
async fn restored_offsets_wait_for_their_topic() {
    let (nodes, dir) = (Nodes::start(1).await, tempfile::tempdir().unwrap());
    let (client, node, orders) =
        (nodes.client(0).await, nodes.cluster.local.node(1), &nodes.topics[0]);
    assert_eq!(client.commit(&[("orders", 0, 9, 0)]).await, [NONE]);
    node.backup(&dir, Default::default()).await.unwrap();
    assert_eq!(client.commit(&[("orders", 0, 10, 0)]).await, [NONE]);
    node.delete_topic(orders.id(), orders.epoch()).await.unwrap();
    let restore = async |name: String| {
        let mut options = RestoreOptions::default();
        (options.groups, options.replace) = (vec![name], true);
        node.restore(&dir, options).await.unwrap();
    };
    let old = client.node.of_group(GROUP).await.unwrap().term;
    restore(format!("__consumer_offsets/{}", partition_of(GROUP))).await;
    until(async || client.node.of_group(GROUP).await.ok().filter(|it| it.term > old)).await;
    client.sweep().await;
    restore("orders".into()).await;
    assert_eq!(client.fetch(None).await.unwrap(), ["orders/0 9 3 \"\" NONE"]);
}
