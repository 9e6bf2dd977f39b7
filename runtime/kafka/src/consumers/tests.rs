//! The handlers on real nodes, without sockets.

mod strain;

use std::sync::Arc;

use bytes::Bytes;
use polyraft::{GroupId, NodeId, StateMachine, Topic, TopicId, TopicSpec};
use tokio::task::JoinSet;

use super::commands::Question;
use super::coordinators::partition_of;
use super::lag::Lags;
use super::limits::{NAME_BYTES_MAX, OFFSET_METADATA_BYTES_MAX, PARTITIONS};
use super::{Coordinators, GroupsMachine, sweep};
use crate::admin::find_coordinator;
use crate::cluster::PARTITION_KIND;
use crate::cluster::testing::{TestCluster, caller, until};
use crate::partition::{PartitionMachine, Roll, Tails};
use crate::protocol::ErrorCode;
use crate::protocol::delete_groups::DeleteGroupsRequest;
use crate::protocol::describe_groups::{DescribeGroupsRequest, DescribedGroup};
use crate::protocol::find_coordinator::FindCoordinatorRequest;
use crate::protocol::heartbeat::HeartbeatRequest;
use crate::protocol::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use crate::protocol::leave_group::LeaveGroupRequest;
use crate::protocol::list_groups::ListGroupsRequest;
use crate::protocol::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use crate::protocol::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use crate::protocol::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestTopic};
use crate::protocol::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};
use crate::records::testing::batch;
use crate::security::{Caller, Grant, Right, Scope};
use crate::topic_settings::TopicSettings;

const GROUP: &str = "billing";
/// A subscription to the topic `orders`.
const SUBSCRIPTION: &[u8] = b"\0\0\0\0\0\x01\0\x06orders\xff\xff\xff\xff";
const NONE: ErrorCode = ErrorCode::NONE;

/// Nodes with the topics `orders` and `other`, of two partitions each.
struct Nodes {
    cluster: TestCluster,
    coordinators: Vec<Arc<Coordinators>>,
    topics: Vec<Topic>,
    _tasks: JoinSet<()>,
}

/// A client of [`GROUP`] that is connected to one node.
#[derive(Clone)]
struct Client {
    node: Arc<Coordinators>,
    caller: Caller,
    member_id: String,
    generation: i32,
}

impl Nodes {
    async fn start(count: u64) -> Self {
        let tail = || Tails::default().open(GroupId::new(1), TopicId::new(1), 0);
        let machine = move |_, kind: &str| -> Box<dyn StateMachine> {
            match kind {
                PARTITION_KIND => Box::new(PartitionMachine::new(tail())),
                _ => Box::new(GroupsMachine),
            }
        };
        let cluster = TestCluster::start(count, machine).await;
        let coordinators: Vec<_> = cluster.brokers.iter().cloned().map(Coordinators::new).collect();
        let tasks = coordinators.iter().cloned().map(Coordinators::run).collect();
        let spec = |name| TopicSpec::new(name, PARTITION_KIND).partitions(2).voters(count as u8);
        let topics =
            cluster.local.node(1).create_topics(["orders", "other"].map(spec)).await.unwrap();
        Self { cluster, coordinators, topics, _tasks: tasks }
    }

    /// A client at the coordinator that the node at this position names, once that has loaded its groups.
    async fn client(&self, asked: usize) -> Client {
        let node = until(async || {
            let request = FindCoordinatorRequest { key: GROUP.into(), ..Default::default() };
            let found = find_coordinator(&self.cluster.brokers[asked], &caller(), 3, request).await;
            let node = self.coordinators.get(usize::try_from(found.node_id - 1).ok()?)?;
            node.of_group(GROUP).await.ok().map(|_| node.clone())
        });
        Client { node: node.await, caller: caller(), member_id: String::new(), generation: -1 }
    }
}

impl Client {
    fn with_grants(&self, grants: &[(Right, Scope, &str)]) -> Self {
        let grants = grants.iter().map(|&(right, scope, prefix)| Grant {
            scope,
            prefix: prefix.into(),
            right,
        });
        let caller = Caller::restricted("limited".into(), self.caller.peer, Vec::from_iter(grants));
        Self { caller, ..self.clone() }
    }

    fn join_request(&self) -> JoinGroupRequest {
        JoinGroupRequest {
            group_id: GROUP.into(),
            session_timeout_ms: 600_000,
            rebalance_timeout_ms: 600_000,
            member_id: self.member_id.clone(),
            protocol_type: "consumer".into(),
            protocols: vec![JoinGroupRequestProtocol {
                name: "range".into(),
                metadata: SUBSCRIPTION.into(),
            }],
            ..JoinGroupRequest::default()
        }
    }

    async fn join(&mut self) -> JoinGroupResponse {
        let joined = self.node.join_group(&self.caller, 7, self.join_request()).await;
        (self.member_id, self.generation) = (joined.member_id.clone(), joined.generation_id);
        joined
    }

    /// Becomes the only member.
    async fn consume(&mut self) {
        assert_eq!(self.join().await.error_code, ErrorCode::MEMBER_ID_REQUIRED);
        assert_eq!(self.join().await.leader, self.member_id);
        assert_eq!(self.sync("all").await, "all");
    }

    async fn sync(&self, assignment: &'static str) -> Bytes {
        let member_id = self.member_id.clone();
        let own = SyncGroupRequestAssignment {
            member_id: member_id.clone(),
            assignment: assignment.into(),
        };
        let (group_id, generation_id, assignments) = (GROUP.into(), self.generation, vec![own]);
        let request = SyncGroupRequest {
            group_id,
            generation_id,
            member_id,
            assignments,
            protocol_type: Some("consumer".into()),
            protocol_name: Some("range".into()),
            ..Default::default()
        };
        self.node.sync_group(&self.caller, 5, request).await.assignment
    }

    async fn beat(&self) -> ErrorCode {
        let (group_id, member_id) = (GROUP.into(), self.member_id.clone());
        let request = HeartbeatRequest {
            group_id,
            generation_id: self.generation,
            member_id,
            group_instance_id: None,
        };
        self.node.heartbeat(&self.caller, 4, request).await.error_code
    }

    async fn leave(&self) -> ErrorCode {
        let request = LeaveGroupRequest {
            group_id: GROUP.into(),
            member_id: self.member_id.clone(),
            members: vec![],
        };
        self.node.leave_group(&self.caller, 2, request).await.error_code
    }

    /// Takes topics, partitions, offsets and the lengths of their metadata.
    async fn commit(&self, offsets: &[(&str, i32, i64, usize)]) -> Vec<ErrorCode> {
        let topics = offsets.iter().map(|&(name, partition_index, committed_offset, bytes)| {
            let committed_metadata = Some("m".repeat(bytes));
            let partition = OffsetCommitRequestPartition {
                partition_index,
                committed_offset,
                committed_leader_epoch: 3,
                committed_metadata,
            };
            OffsetCommitRequestTopic { name: name.into(), topic_id: 0, partitions: vec![partition] }
        });
        let request = OffsetCommitRequest {
            group_id: GROUP.into(),
            generation_id_or_member_epoch: self.generation,
            member_id: self.member_id.clone(),
            topics: topics.collect(),
            ..OffsetCommitRequest::default()
        };
        let response = self.node.offset_commit(&self.caller, 8, request).await;
        response.topics.iter().flat_map(|it| &it.partitions).map(|it| it.error_code).collect()
    }

    /// One line per partition, in the order of the alphabet.
    async fn fetch(&self, topics: Option<&[(&str, &[i32])]>) -> Result<Vec<String>, ErrorCode> {
        let topic = |&(name, indexes): &(&str, &[i32])| OffsetFetchRequestTopic {
            name: name.into(),
            partition_indexes: indexes.into(),
        };
        let topics = topics.map(|topics| topics.iter().map(topic).collect());
        let request = OffsetFetchRequest { group_id: GROUP.into(), topics, ..Default::default() };
        let (response, mut lines) =
            (self.node.offset_fetch(&self.caller, 7, request).await, Vec::new());
        for topic in response.topics {
            lines.extend(topic.partitions.into_iter().map(|it| {
                let (index, offset, epoch) =
                    (it.partition_index, it.committed_offset, it.committed_leader_epoch);
                format!(
                    "{}/{index} {offset} {epoch} {:?} {}",
                    topic.name,
                    it.metadata.unwrap(),
                    it.error_code
                )
            }));
        }
        lines.sort();
        (response.error_code == NONE).then_some(lines).ok_or(response.error_code)
    }

    async fn describe(&self) -> DescribedGroup {
        let request = DescribeGroupsRequest {
            groups: vec![GROUP.into(); 2],
            include_authorized_operations: true,
        };
        let [group] =
            self.node.describe_groups(&self.caller, 5, request).await.groups.try_into().unwrap();
        group
    }

    async fn list(&self, states: &[&str]) -> Vec<String> {
        let request = ListGroupsRequest {
            states_filter: states.iter().map(|it| (*it).into()).collect(),
            types_filter: Vec::new(),
        };
        let list = async || {
            Some(self.node.list_groups(&self.caller, 4, request.clone()).await)
                .filter(|it| it.error_code == NONE)
        };
        until(list).await.groups.into_iter().map(|it| it.group_id).collect()
    }

    async fn delete(&self) -> ErrorCode {
        let request = DeleteGroupsRequest { groups_names: vec![GROUP.into()] };
        self.node.delete_groups(&self.caller, 2, request).await.results[0].error_code
    }

    /// Deletes the offset of the topic's partition 0.
    async fn delete_offset(&self, name: &str) -> ErrorCode {
        let topic = OffsetDeleteRequestTopic {
            name: name.into(),
            partitions: vec![OffsetDeleteRequestPartition::default()],
        };
        let request = OffsetDeleteRequest { group_id: GROUP.into(), topics: vec![topic] };
        let response = self.node.offset_delete(&self.caller, 0, request).await;
        response.topics.first().map_or(response.error_code, |it| it.partitions[0].error_code)
    }

    async fn sweep(&self) {
        let coordinator = self.node.of_group(GROUP).await.unwrap();
        sweep::sweep(&coordinator, &self.node.cluster).await.unwrap();
    }

    fn partition(&self) -> polyraft::GroupHandle {
        let cluster = &self.node.cluster;
        cluster
            .node
            .partition(&cluster.existing_groups_topic().unwrap(), partition_of(GROUP))
            .unwrap()
    }
}

/// The check value of CRC-32C is e3069283.
#[test]
fn the_hash_of_group_ids_never_changes() {
    assert_eq!((partition_of("123456789"), partition_of(""), PARTITIONS), (3, 0, 16));
}

#[tokio::test]
async fn a_stable_group_survives_its_coordinator_without_a_rebalance() {
    let nodes = Nodes::start(3).await;
    let mut member = nodes.client(0).await;
    member.consume().await;
    assert_eq!(member.commit(&[("orders", 1, 42, 2)]).await, [NONE]);
    let (before, old) = (member.describe().await, member.node.cluster.own_id());
    let elsewhere = Client { node: nodes.coordinators[old as usize % 3].clone(), ..member.clone() };
    assert_eq!(elsewhere.beat().await, ErrorCode::NOT_COORDINATOR);
    assert_eq!(elsewhere.fetch(None).await, Err(ErrorCode::NOT_COORDINATOR));

    nodes.cluster.local.node(old as u64).stop().await;
    until(async || (member.beat().await == ErrorCode::NOT_COORDINATOR).then_some(())).await;
    member.node = nodes.client(old as usize % 3).await.node;
    assert_eq!((member.beat().await, member.describe().await), (NONE, before));
    assert_eq!(member.sync("ignored").await, "all");
    assert_eq!(member.fetch(None).await.unwrap(), ["orders/1 42 3 \"mm\" NONE"]);
    assert_eq!(member.commit(&[("orders", 1, 43, 0)]).await, [NONE]);
}

#[tokio::test]
async fn a_waiting_join_ends_with_the_leadership() {
    let nodes = Nodes::start(3).await;
    let mut member = nodes.client(0).await;
    let mut second = member.clone();
    member.consume().await;
    second.join().await;
    let waiting = tokio::spawn(async move { second.join().await });
    until(async || (member.beat().await == ErrorCode::REBALANCE_IN_PROGRESS).then_some(())).await;
    let heir = NodeId::new(member.node.cluster.own_id() as u64 % 3 + 1);
    until(async || {
        (!member.partition().transfer_leader(heir) && waiting.is_finished()).then_some(())
    })
    .await;
    assert_eq!(waiting.await.unwrap().error_code, ErrorCode::NOT_COORDINATOR);
}

#[tokio::test]
async fn a_read_without_a_quorum_ends_with_its_coordinator() {
    let nodes = Nodes::start(3).await;
    let client = nodes.client(0).await;
    let coordinator = client.node.of_group(GROUP).await.unwrap();
    for other in
        nodes.cluster.brokers.iter().filter(|it| it.own_id() != client.node.cluster.own_id())
    {
        other.node.stop().await;
    }
    let query = || super::commands::Question::AllOffsets(()).of(GROUP, None);
    // A lease may still answer the first ones.
    let waiting = until(async || {
        let mut read = Box::pin(coordinator.read(query()));
        match tokio::time::timeout(std::time::Duration::from_millis(100), &mut read).await {
            Ok(answer) => answer.err().map(|_| Box::pin(coordinator.read(query()))),
            Err(_) => Some(read),
        }
    });
    let waiting = waiting.await;
    coordinator.close();
    assert_eq!(
        futures_util::FutureExt::now_or_never(waiting),
        Some(Err(ErrorCode::NOT_COORDINATOR))
    );
}

#[tokio::test]
async fn a_silent_member_is_expired_by_the_timer() {
    let nodes = Nodes::start(1).await;
    let client = nodes.client(0).await;
    let request = JoinGroupRequest { session_timeout_ms: 6_000, ..client.join_request() };
    assert_eq!(client.node.join_group(&client.caller, 3, request).await.generation_id, 1);
    assert_eq!(client.list(&["completingrebalance"]).await, [GROUP]);
    until(async || (client.describe().await.group_state == "Empty").then_some(())).await;
}

#[tokio::test]
async fn each_partition_of_a_commit_and_a_fetch_has_its_own_answer() {
    let nodes = Nodes::start(1).await;
    let client = nodes.client(0).await;
    let (unknown, max) = (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, OFFSET_METADATA_BYTES_MAX);
    let stale = Client { generation: 1, ..client.clone() };
    assert_eq!(
        stale.commit(&[("orders", 0, 1, 0), ("none", 0, 1, 0)]).await,
        [ErrorCode::ILLEGAL_GENERATION, unknown]
    );
    let offsets = [
        ("orders", 0, 1, max + 1),
        ("orders", 1, 7, 1),
        ("orders", 2, 1, 0),
        ("__consumer_offsets", 0, 1, 0),
    ];
    assert_eq!(
        client.commit(&offsets).await,
        [ErrorCode::OFFSET_METADATA_TOO_LARGE, NONE, unknown, unknown]
    );
    assert_eq!(
        client.commit(&[("other", 0, 1, max); 800]).await,
        [ErrorCode::INVALID_COMMIT_OFFSET_SIZE; 800]
    );
    let fetched = client.fetch(Some(&[("orders", &[0, 1, 1]), ("none", &[0])])).await.unwrap();
    assert_eq!(
        fetched,
        ["none/0 -1 -1 \"\" NONE", "orders/0 -1 -1 \"\" NONE", "orders/1 7 3 \"m\" NONE"]
    );
}

#[tokio::test]
async fn invalid_joins_and_transactional_ids_are_refused() {
    let nodes = Nodes::start(1).await;
    let Client { node, caller, .. } = &nodes.client(0).await;
    let (valid, long) = (nodes.client(0).await.join_request(), "x".repeat(NAME_BYTES_MAX + 1));
    for (request, error) in [
        (
            JoinGroupRequest { group_id: String::new(), ..valid.clone() },
            ErrorCode::INVALID_GROUP_ID,
        ),
        (JoinGroupRequest { group_id: long.clone(), ..valid.clone() }, ErrorCode::INVALID_GROUP_ID),
        (
            JoinGroupRequest { session_timeout_ms: 5_999, ..valid.clone() },
            ErrorCode::INVALID_SESSION_TIMEOUT,
        ),
        (
            JoinGroupRequest { group_instance_id: Some(long), ..valid.clone() },
            ErrorCode::INVALID_REQUEST,
        ),
        (JoinGroupRequest { member_id: "unknown".into(), ..valid }, ErrorCode::UNKNOWN_MEMBER_ID),
    ] {
        assert_eq!(node.join_group(caller, 7, request).await.error_code, error);
    }
    let synced = node.sync_group(caller, 5, SyncGroupRequest::default()).await;
    assert_eq!(synced.error_code, ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
    let found = find_coordinator(
        &node.cluster,
        caller,
        3,
        FindCoordinatorRequest { key: "t".repeat(513), key_type: 1, ..Default::default() },
    )
    .await;
    assert_eq!(
        (found.error_code, found.node_id),
        (ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED, -1)
    );
}

#[tokio::test]
async fn only_what_no_member_uses_can_be_deleted() {
    let nodes = Nodes::start(1).await;
    let mut member = nodes.client(0).await;
    assert_eq!(member.delete().await, ErrorCode::GROUP_ID_NOT_FOUND);
    member.consume().await;
    assert_eq!(member.commit(&[("orders", 0, 1, 0), ("other", 0, 1, 0)]).await, [NONE; 2]);
    assert_eq!(member.delete_offset("orders").await, ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC);
    assert_eq!(member.delete_offset("other").await, NONE);
    assert_eq!(member.delete().await, ErrorCode::NON_EMPTY_GROUP);
    assert_eq!(member.fetch(None).await.unwrap(), ["orders/0 1 3 \"\" NONE"]);
    assert_eq!((member.leave().await, member.leave().await), (NONE, ErrorCode::UNKNOWN_MEMBER_ID));
    assert_eq!((member.list(&["Stable"]).await.len(), member.list(&["Empty"]).await.len()), (0, 1));
    assert_eq!(member.delete().await, NONE);
    assert_eq!(member.describe().await.group_state, "Dead");
    assert_eq!(member.fetch(None).await, Ok(vec![]));
}

#[tokio::test]
async fn grants_decide_who_consumes_sees_and_deletes() {
    let nodes = Nodes::start(1).await;
    let (client, denied) = (nodes.client(0).await, ErrorCode::GROUP_AUTHORIZATION_FAILED);
    let both = [("orders", 0, 1, 0), ("other", 0, 1, 0)];
    assert_eq!(client.commit(&both).await, [NONE; 2]);

    let mut stranger = client.with_grants(&[(Right::Read, Scope::Topics, "")]);
    assert_eq!(
        [stranger.join().await.error_code, stranger.beat().await, stranger.leave().await],
        [denied; 3]
    );
    assert_eq!(
        (stranger.commit(&both).await, stranger.fetch(None).await),
        (vec![denied; 2], Err(denied))
    );
    assert_eq!((stranger.describe().await.error_code, stranger.list(&[]).await), (denied, vec![]));

    let reader = client
        .with_grants(&[(Right::Read, Scope::Groups, "bill"), (Right::Read, Scope::Topics, "ord")]);
    assert_eq!(reader.commit(&both).await, [NONE, ErrorCode::TOPIC_AUTHORIZATION_FAILED]);
    assert_eq!(reader.fetch(None).await.unwrap(), ["orders/0 1 3 \"\" NONE"]);
    assert_eq!(
        reader.fetch(Some(&[("other", &[0])])).await.unwrap(),
        ["other/0 -1 -1 \"\" TOPIC_AUTHORIZATION_FAILED"]
    );
    assert_eq!(reader.list(&[]).await, [GROUP]);
    assert_eq!(reader.describe().await.authorized_operations, 1 << 3 | 1 << 8);
    assert_eq!([reader.delete().await, reader.delete_offset("orders").await], [denied; 2]);
    assert_eq!(client.with_grants(&[(Right::Admin, Scope::Groups, "bill")]).delete().await, NONE);
}

#[tokio::test]
async fn the_sweep_removes_what_is_due_and_otherwise_proposes_nothing() {
    let nodes = Nodes::start(1).await;
    let client = nodes.client(0).await;
    assert_eq!(client.commit(&[("orders", 0, 1, 0), ("other", 0, 1, 0)]).await, [NONE; 2]);
    let writes = async || client.partition().batcher_stats().await.unwrap().submitted_units;
    let before = writes().await;
    client.sweep().await;
    client.sweep().await;
    assert_eq!(writes().await, before);

    let other = &nodes.topics[1];
    nodes.cluster.local.node(1).delete_topic(other.id(), other.epoch()).await.unwrap();
    client.sweep().await;
    let coordinator = client.node.of_group(GROUP).await.unwrap();
    let rows = coordinator.read(Question::Survey(0).of("", None)).await.unwrap().surveyed;
    assert_eq!((rows.len(), client.fetch(None).await.unwrap().len()), (1, 1));

    let partitions = vec![OffsetCommitRequestPartition::default()];
    let topics = vec![OffsetCommitRequestTopic { name: "orders".into(), topic_id: 0, partitions }];
    let fleeting = OffsetCommitRequest {
        group_id: GROUP.into(),
        retention_time_ms: 0,
        topics,
        ..Default::default()
    };
    client.node.offset_commit(&client.caller, 4, fleeting).await;
    until(async || {
        client.sweep().await;
        client.list(&[]).await.is_empty().then_some(())
    })
    .await;
    assert_eq!(coordinator.read(Question::Groups(()).of("", None)).await.unwrap().groups, []);
}

/// A deleted topic stands in for a forgotten one. The offsets' partition is recovered too, so the step is called directly.
#[tokio::test]
async fn offsets_outlast_a_topic_that_a_recovered_registry_lacks() {
    let nodes = Nodes::start(3).await;
    let (local, other) = (&nodes.cluster.local, &nodes.topics[1]);
    let (node, dead) = (local.node(1), [2, 3]);
    nodes.client(0).await;
    // Otherwise the one survivor could neither commit nor delete an offset.
    let offsets = until(async || nodes.coordinators[0].cluster.existing_groups_topic()).await;
    let mut config = offsets.config().clone();
    config.min_in_sync = Some(1);
    node.alter_topic(offsets.id(), offsets.epoch(), config).await.unwrap();
    until(async || local.nodes().iter().all(|it| it.open_changes() == 0).then_some(())).await;
    for id in dead {
        local.node(id).stop().await;
    }
    until(async || {
        let plan = node.plan_recovery(dead.map(NodeId::new), []).await.ok()?;
        node.recover(&plan).await.ok()
    })
    .await;
    // For a moment, a dead node may still be named as the coordinator.
    let client = until(async || {
        let client = nodes.client(0).await;
        (client.commit(&[("other", 0, 1, 0)]).await == [NONE]).then_some(client)
    })
    .await;
    node.delete_topic(other.id(), other.epoch()).await.unwrap();

    let coordinator = client.node.of_group(GROUP).await.unwrap();
    let rows = async || coordinator.read(Question::Survey(0).of("", None)).await.unwrap().surveyed;
    let before = rows().await;
    let keys = before.iter().filter_map(|it| super::rows::OffsetKey::parse(&it.key)).collect();
    sweep::remove_of_deleted_topics(&coordinator, &client.node.cluster, keys).await;
    assert_eq!((before.len(), rows().await.len()), (1, 1));
}

/// A command that the runtime refuses stands in for one whose outcome is unknown.
#[tokio::test]
async fn a_failed_write_reloads_the_groups_without_a_rebalance() {
    let nodes = Nodes::start(1).await;
    let mut member = nodes.client(0).await;
    member.consume().await;
    let failed = member.node.of_group(GROUP).await.unwrap();
    let oversized = vec![0; polyraft::limits::COMMAND_BYTES_MAX + 1];
    assert_eq!(failed.write(oversized.into()).await, Err(ErrorCode::NOT_COORDINATOR));
    until(async || (member.commit(&[("orders", 0, 1, 0)]).await == [NONE]).then_some(())).await;
    assert_eq!(member.beat().await, NONE);
    assert_eq!(failed.with(|_| Ok(())), Err(ErrorCode::NOT_COORDINATOR));
}

#[tokio::test]
async fn lag_is_summed_over_the_subscribed_partitions_and_without_members_over_all() {
    let nodes = Nodes::start(1).await;
    for (topic, index) in nodes.topics.iter().flat_map(|topic| [(topic, 0), (topic, 1)]) {
        let append = Roll::of(&TopicSettings::default())
            .append(&batch(None, &[(0, &b"v"[..]); 10]), Default::default());
        nodes.cluster.local.node(1).partition(topic, index).unwrap().propose(append).await.unwrap();
    }
    let mut member = nodes.client(0).await;
    member.consume().await;
    member.commit(&[("orders", 0, 3, 0), ("orders", 1, 8, 0), ("other", 0, 0, 0)]).await;
    let (coordinator, mut lags) = (member.node.of_group(GROUP).await.unwrap(), Lags::default());
    let lag = lags.round(&coordinator, &member.node.cluster).await.unwrap()[GROUP];
    assert_eq!((lag.records, lag.has_members), (Some(7 + 2), true));
    member.leave().await;
    let lag = lags.round(&coordinator, &member.node.cluster).await.unwrap()[GROUP];
    assert_eq!((lag.records, lag.has_members), (Some(7 + 2 + 10), false));
}
