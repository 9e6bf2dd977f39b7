//! A member of the consumer group: it joins, fetches its partitions, and commits.
//!
//! After a commit without an answer it causes a rebalance. That commit may still arrive, and must then be refused. So committed
//! offsets never fall.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    FindCoordinatorRequest, GroupId, HeartbeatRequest, JoinGroupRequest, JoinGroupResponse,
    OffsetCommitRequest, OffsetFetchRequest, SyncGroupRequest,
};
use kafka_protocol::protocol::StrBytes;
use polyraft::NodeId;
use tokio::time::sleep;

use super::link::{Link, topic};
use super::{PARTITIONS, Shared, USER, is_retried, records};
use crate::sim::nodes::services::clients::{Client, RETRY_PAUSE};

const GROUP: StrBytes = StrBytes::from_static_str("g");
const SESSION_MS: i32 = 6_000;
/// For JoinGroup and SyncGroup, which wait for the other members.
const REBALANCE_WAIT: Duration = Duration::from_secs(8);

struct Consumer {
    shared: Rc<Shared>,
    client: Client,
    coordinator: Link,
    leaders: Vec<Link>,
    member_id: StrBytes,
    generation: i32,
    /// A member whose metadata has changed causes a rebalance.
    joins: u32,
}

pub async fn run(shared: Rc<Shared>, client: Client) {
    let link = || Link::new(shared.clone(), USER, shared.clients.any_node());
    let (coordinator, leaders) = (link(), (0..PARTITIONS).map(|_| link()).collect());
    let (member_id, generation, joins) = Default::default();
    let mut consumer =
        Consumer { shared, client, coordinator, leaders, member_id, generation, joins };
    while !consumer.shared.clients.is_ending() {
        consumer.one_generation().await;
        sleep(RETRY_PAUSE).await;
    }
}

impl Consumer {
    async fn one_generation(&mut self) -> Option<()> {
        let partitions = self.join().await?;
        // As if a commit of the generation before had been held up until now.
        let late = self.coordinator.call(8, &self.commit_of(self.generation - 1, (0, 0))).await?;
        assert_ne!(late.topics[0].partitions[0].error_code, 0, "an earlier generation commits");
        let mut positions = self.committed(partitions).await?;
        while !self.shared.clients.is_ending() {
            for (partition, position) in &mut positions {
                let link = &mut self.leaders[*partition as usize];
                let found = records::fetch(link, *partition, *position).await;
                let found = found.map(|(found, _)| found).unwrap_or_default();
                for (record, _) in &found {
                    self.shared.told.borrow_mut().note(*position, *record);
                    *position += 1;
                }
                if !found.is_empty() {
                    self.commit(*partition, *position).await?;
                }
            }
            self.heartbeat().await?;
            self.shared.clients.pause_up_to(600).await;
        }
        None
    }

    /// `None` unless `code` is that of success. Acts on it as clients do.
    fn heed(&mut self, code: i16) -> Option<()> {
        use ResponseError::*;
        match ResponseError::try_from_code(code) {
            None => return Some(()),
            Some(UnknownMemberId) => self.member_id = StrBytes::default(),
            Some(RebalanceInProgress | IllegalGeneration | MemberIdRequired) => {}
            Some(error) => {
                assert!(is_retried(code), "{:?} is told {error:?}", self.client);
                self.coordinator.is_routed = false;
            }
        }
        self.shared.clients.note("group error", || format!("{:?}: {code}", self.client));
        None
    }

    /// Returns its partitions.
    async fn join(&mut self) -> Option<Vec<i32>> {
        if !self.coordinator.is_routed {
            let request = FindCoordinatorRequest::default().with_key(GROUP);
            let found = self.coordinator.call(3, &request).await?;
            self.heed(found.error_code)?;
            self.coordinator.go_to(NodeId::new(found.node_id.0 as u64));
        }
        self.joins += 1;
        let protocol = JoinGroupRequestProtocol::default().with_name(GROUP);
        let request = JoinGroupRequest::default()
            .with_group_id(GroupId(GROUP))
            .with_member_id(self.member_id.clone())
            .with_session_timeout_ms(SESSION_MS)
            .with_rebalance_timeout_ms(SESSION_MS)
            .with_protocol_type(GROUP)
            .with_protocols(vec![protocol.with_metadata(self.joins.to_string().into())]);
        let joined = self.coordinator.call_within(REBALANCE_WAIT, 7, &request).await?;
        if joined.error_code == ResponseError::MemberIdRequired.code() {
            self.member_id = joined.member_id.clone();
        }
        self.heed(joined.error_code)?;
        self.generation = joined.generation_id;
        let request = SyncGroupRequest::default()
            .with_group_id(GroupId(GROUP))
            .with_member_id(self.member_id.clone())
            .with_generation_id(self.generation)
            .with_assignments(assignments(&joined));
        let synced = self.coordinator.call_within(REBALANCE_WAIT, 4, &request).await?;
        self.heed(synced.error_code)?;
        let partitions = Vec::from_iter(synced.assignment.iter().map(|index| i32::from(*index)));
        let (owners, own) = (&mut self.shared.told.borrow_mut().owners, self.client.number);
        for partition in &partitions {
            let owner = *owners.entry((self.generation, *partition)).or_insert(own);
            assert_eq!(owner, own, "two owners of {partition} in {}", self.generation);
        }
        self.shared.clients.note("joined", || format!("{own}: {partitions:?}"));
        Some(partitions)
    }

    async fn committed(&mut self, partitions: Vec<i32>) -> Option<BTreeMap<i32, i64>> {
        let acknowledged = self.shared.told.borrow().committed.clone();
        let asked = OffsetFetchRequestTopic::default().with_name(topic());
        let request = OffsetFetchRequest::default()
            .with_group_id(GroupId(GROUP))
            .with_topics(Some(vec![asked.with_partition_indexes(partitions)]));
        let answer = self.coordinator.call(7, &request).await?;
        self.heed(answer.error_code)?;
        let mut positions = BTreeMap::new();
        for found in answer.topics.iter().flat_map(|topic| &topic.partitions) {
            self.heed(found.error_code)?;
            let (partition, offset) = (found.partition_index, found.committed_offset.max(0));
            let least = acknowledged.get(&partition).copied().unwrap_or(0);
            assert!(offset >= least, "the committed offset falls from {least} to {offset}");
            positions.insert(partition, offset);
        }
        Some(positions)
    }

    async fn heartbeat(&mut self) -> Option<()> {
        let request = HeartbeatRequest::default()
            .with_group_id(GroupId(GROUP))
            .with_member_id(self.member_id.clone())
            .with_generation_id(self.generation);
        let answer = self.coordinator.call(4, &request).await?;
        self.heed(answer.error_code)
    }

    fn commit_of(&self, generation: i32, (partition, offset): (i32, i64)) -> OffsetCommitRequest {
        let committed = OffsetCommitRequestPartition::default().with_partition_index(partition);
        let committed = OffsetCommitRequestTopic::default()
            .with_name(topic())
            .with_partitions(vec![committed.with_committed_offset(offset)]);
        OffsetCommitRequest::default()
            .with_group_id(GroupId(GROUP))
            .with_member_id(self.member_id.clone())
            .with_generation_id_or_member_epoch(generation)
            .with_topics(vec![committed])
    }

    async fn commit(&mut self, partition: i32, offset: i64) -> Option<()> {
        let request = self.commit_of(self.generation, (partition, offset));
        let answer = self.coordinator.call(8, &request).await?;
        self.heed(answer.topics[0].partitions[0].error_code)?;
        let committed = &mut self.shared.told.borrow_mut().committed;
        let highest = committed.entry(partition).or_default();
        *highest = offset.max(*highest);
        self.shared.clients.step(self.client, || format!("{partition} at {offset}"));
        Some(())
    }
}

/// One byte for each partition. They go round with the generations. Only the leader is told the members.
fn assignments(joined: &JoinGroupResponse) -> Vec<SyncGroupRequestAssignment> {
    let count = joined.members.len() as i32;
    let assign = |(at, member): (i32, &JoinGroupResponseMember)| {
        let own = (0..PARTITIONS).filter(|index| (index + joined.generation_id) % count == at);
        SyncGroupRequestAssignment::default()
            .with_member_id(member.member_id.clone())
            .with_assignment(Bytes::from_iter(own.map(|index| index as u8)))
    };
    (0..).zip(&joined.members).map(assign).collect()
}
