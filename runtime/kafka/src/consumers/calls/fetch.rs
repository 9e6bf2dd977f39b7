//! OffsetFetch.
//!
//! Promise: the answer has every commit that was acknowledged before the call. "No offset" makes a consumer reset its position,
//! so it is never said from a stale copy of the registry. While the registry has a quorum, a topic that was made again never
//! shows its predecessor's offsets. A stored offset appears once, however often it is asked for.

use std::collections::{BTreeMap, BTreeSet};

use polyraft::{Registry, TopicId};
use tokio::task::consume_budget;

use super::{check_sight, has_partitions, partition_id, topic};
use crate::consumers::commands::{PartitionOffset, Partitions, Question};
use crate::consumers::coordinator::Coordinator;
use crate::consumers::coordinators::Coordinators;
use crate::consumers::limits::PAGE_ROWS_MAX;
use crate::consumers::rows::{Offset, PartitionId};
use crate::protocol::ErrorCode;
use crate::protocol::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestTopic, OffsetFetchResponse, OffsetFetchResponsePartition,
    OffsetFetchResponseTopic,
};
use crate::security::{Caller, Resource};

impl Coordinators {
    /// The offsets of the named partitions, or all of the group's.
    pub async fn offset_fetch(
        &self,
        caller: &Caller,
        version: i16,
        request: OffsetFetchRequest,
    ) -> OffsetFetchResponse {
        let OffsetFetchRequest { group_id, topics, .. } = request;
        let fetched = async {
            check_sight(caller, &group_id)?;
            let coordinator = self.of_group(&group_id).await?;
            match &topics {
                Some(topics) => self.fetch_named(caller, &coordinator, &group_id, topics).await,
                None => self.fetch_all(caller, &coordinator, &group_id).await,
            }
        };
        let (topics, error_code) = match fetched.await {
            Ok(topics) => (topics, ErrorCode::NONE),
            // Version 1 has no code for the whole response.
            Err(error) if version < 2 => {
                (topics.iter().flatten().map(|it| refused(it, error)).collect(), error)
            }
            Err(error) => (Vec::new(), error),
        };
        OffsetFetchResponse { throttle_time_ms: 0, topics, error_code }
    }

    async fn fetch_named(
        &self,
        caller: &Caller,
        coordinator: &Coordinator,
        group: &str,
        topics: &[OffsetFetchRequestTopic],
    ) -> Result<Vec<OffsetFetchResponseTopic>, ErrorCode> {
        let (seen, hidden): (Vec<_>, Vec<_>) =
            topics.iter().partition(|it| caller.may_see(Resource::Topic(&it.name)));
        let has_all = |registry: &Registry| {
            seen.iter().all(|it| has_partitions(registry, &it.name, &it.partition_indexes))
        };
        let registry = self.current_registry(has_all).await?;
        let mut offsets = read_named(coordinator, group, &registry, &seen).await?;
        let mut answers = Vec::new();
        for OffsetFetchRequestTopic { name, partition_indexes } in seen {
            let topic = topic(&registry, name);
            let partitions = partition_indexes.iter().filter_map(|&index| {
                let offset = match partition_id(topic, index).and_then(|id| offsets.get_mut(&id)) {
                    Some(offset) => Some(offset.take()?),
                    None => None,
                };
                Some(fetched(index, offset, ErrorCode::NONE))
            });
            answers.push(OffsetFetchResponseTopic {
                name: name.clone(),
                partitions: partitions.collect(),
            });
            consume_budget().await;
        }
        answers.extend(
            hidden.into_iter().map(|it| refused(it, ErrorCode::TOPIC_AUTHORIZATION_FAILED)),
        );
        Ok(answers)
    }

    async fn fetch_all(
        &self,
        caller: &Caller,
        coordinator: &Coordinator,
        group: &str,
    ) -> Result<Vec<OffsetFetchResponseTopic>, ErrorCode> {
        let (mut by_topic, mut after) = (BTreeMap::<_, Vec<_>>::new(), None);
        loop {
            let page = coordinator.read(Question::AllOffsets(()).of(group, after)).await?;
            for PartitionOffset { partition, offset } in page.offsets {
                let answer = fetched(partition.index as i32, Some(offset), ErrorCode::NONE);
                by_topic.entry(TopicId::new(partition.topic())).or_default().push(answer);
            }
            after = page.last;
            if after.is_none() {
                break;
            }
        }
        let has_all = |it: &Registry| by_topic.keys().all(|id| it.topic_by_id(*id).is_some());
        let registry = self.current_registry(has_all).await?;
        let topics = by_topic.into_iter().filter_map(|(id, partitions)| {
            let name = registry.topic_by_id(id)?.name().to_owned();
            caller
                .may_see(Resource::Topic(&name))
                .then_some(OffsetFetchResponseTopic { name, partitions })
        });
        Ok(topics.collect())
    }
}

/// The stored offsets of these partitions, each to be taken once.
async fn read_named(
    coordinator: &Coordinator,
    group: &str,
    registry: &Registry,
    topics: &[&OffsetFetchRequestTopic],
) -> Result<BTreeMap<PartitionId, Option<Offset>>, ErrorCode> {
    let mut ids = BTreeSet::new();
    for OffsetFetchRequestTopic { name, partition_indexes } in topics {
        let topic = topic(registry, name);
        ids.extend(partition_indexes.iter().filter_map(|index| partition_id(topic, *index)));
        consume_budget().await;
    }
    let mut offsets = BTreeMap::new();
    for ids in Vec::from_iter(ids).chunks(PAGE_ROWS_MAX) {
        let question = Question::Offsets(Partitions { partitions: ids.to_vec() });
        let page = coordinator.read(question.of(group, None)).await?;
        offsets.extend(page.offsets.into_iter().map(|it| (it.partition, Some(it.offset))));
    }
    Ok(offsets)
}

fn refused(topic: &OffsetFetchRequestTopic, error: ErrorCode) -> OffsetFetchResponseTopic {
    let partitions = topic.partition_indexes.iter().map(|index| fetched(*index, None, error));
    OffsetFetchResponseTopic { name: topic.name.clone(), partitions: partitions.collect() }
}

fn fetched(
    partition_index: i32,
    offset: Option<Offset>,
    error_code: ErrorCode,
) -> OffsetFetchResponsePartition {
    let offset =
        offset.unwrap_or_else(|| Offset { offset: -1, leader_epoch: -1, ..Offset::default() });
    OffsetFetchResponsePartition {
        partition_index,
        committed_offset: offset.offset,
        committed_leader_epoch: offset.leader_epoch,
        metadata: Some(offset.metadata),
        error_code,
    }
}
