//! OffsetCommit and OffsetDelete.
//!
//! Promise: the valid partitions of a request are one command, and each partition's answer has its own code.

use polyraft::Registry;
use prost::Message;
use tokio::task::consume_budget;

use super::{WITH_IDS, check_right, code, has_partitions, partition_id};
use crate::cluster::TopicKey;
use crate::consumers::commands::{Change, Commit, Committed, PartitionOffset, Partitions};
use crate::consumers::coordinator::{answer, now};
use crate::consumers::coordinators::Coordinators;
use crate::consumers::group::{Group, Identity, Phase};
use crate::consumers::limits::{OFFSET_METADATA_BYTES_MAX, WRITE_BYTES_MAX};
use crate::consumers::rows::{Offset, PartitionId};
use crate::participant::Ticket;
use crate::protocol::ErrorCode;
use crate::protocol::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitResponse,
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use crate::protocol::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteResponse, OffsetDeleteResponsePartition,
    OffsetDeleteResponseTopic,
};
use crate::security::{Caller, Operation, Resource};

/// For each partition of a request, in its order: the partition, or why nothing is done for it.
type Verdicts = Vec<Result<PartitionId, ErrorCode>>;

impl Coordinators {
    /// Answers when the offsets are replicated.
    pub async fn offset_commit(
        &self,
        caller: &Caller,
        version: i16,
        request: OffsetCommitRequest,
    ) -> OffsetCommitResponse {
        self.commit_all(caller, version, request, async { Ok(None) }).await
    }

    /// The same; with a `ticket`, for offsets that count once its transaction commits.
    pub async fn commit_all(
        &self,
        caller: &Caller,
        version: i16,
        request: OffsetCommitRequest,
        ticket: impl Future<Output = Result<Option<Ticket>, ErrorCode>>,
    ) -> OffsetCommitResponse {
        let topics = request.topics.iter().map(|topic| {
            let key = TopicKey::of(version >= WITH_IDS, &topic.name, topic.topic_id);
            (key, topic.partitions.iter().map(|it| it.partition_index).collect())
        });
        let topics: Vec<_> = topics.collect();
        let outcome = async {
            check_right(caller, Operation::Read, &request.group_id)?;
            let mut verdicts = self.judge(caller, &topics).await?;
            if verdicts.iter().any(Result::is_ok)
                && let Err(error) = self.commit(&request, &mut verdicts, ticket).await
            {
                let is_of_group = |it: &&mut Result<_, _>| {
                    matches!(it, Ok(_) | Err(ErrorCode::OFFSET_METADATA_TOO_LARGE))
                };
                verdicts.iter_mut().filter(is_of_group).for_each(|it| *it = Err(error));
            }
            Ok(verdicts)
        };
        answer_all(&request, outcome.await)
    }

    /// Deletes offsets of topics that no member subscribes to.
    pub async fn offset_delete(
        &self,
        caller: &Caller,
        _version: i16,
        request: OffsetDeleteRequest,
    ) -> OffsetDeleteResponse {
        let topics = request.topics.iter().map(|topic| {
            (topic.name.as_str(), topic.partitions.iter().map(|it| it.partition_index).collect())
        });
        let topics: Vec<_> = topics.collect();
        let mut codes = match self.delete_offsets(caller, &request.group_id, &topics).await {
            Ok(verdicts) => verdicts.into_iter().map(code),
            Err(error_code) => return OffsetDeleteResponse { error_code, ..Default::default() },
        };
        let topics = topics.into_iter().map(|(name, indexes)| {
            let partitions =
                indexes.into_iter().zip(&mut codes).map(|(partition_index, error_code)| {
                    OffsetDeleteResponsePartition { partition_index, error_code }
                });
            OffsetDeleteResponseTopic { name: name.to_owned(), partitions: partitions.collect() }
        });
        OffsetDeleteResponse { topics: topics.collect(), ..OffsetDeleteResponse::default() }
    }

    async fn judge(
        &self,
        caller: &Caller,
        topics: &[(TopicKey<'_>, Vec<i32>)],
    ) -> Result<Verdicts, ErrorCode> {
        let has_all = |registry: &Registry| {
            topics.iter().all(|(key, indexes)| has_partitions(registry, *key, indexes))
        };
        let (mut registry, mut verdicts) = (self.cluster.node.metadata(), Vec::new());
        if !has_all(&registry) {
            registry = self.current_registry().await.get(has_all)?.clone();
        }
        for (key, indexes) in topics {
            let topic =
                key.find_if(&registry, |name| caller.may(Operation::Read, Resource::Topic(name)));
            let judge = |index: &i32| {
                partition_id(Some(topic?), *index).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
            };
            verdicts.extend(indexes.iter().map(judge));
            consume_budget().await;
        }
        Ok(verdicts)
    }

    async fn commit(
        &self,
        request: &OffsetCommitRequest,
        verdicts: &mut Verdicts,
        ticket: impl Future<Output = Result<Option<Ticket>, ErrorCode>>,
    ) -> Result<(), ErrorCode> {
        let (group, generation) = (&request.group_id, request.generation_id_or_member_epoch);
        let coordinator = self.of_group(group).await?;
        let (offsets, is_disk_full) = (offsets_of(request, verdicts)?, self.is_disk_full());
        let ticket = ticket.await?;
        let is_in_transaction = ticket.is_some();
        let command =
            Change::Commit(Commit { generation, offsets, is_disk_full, ticket }).of(group);
        let command = (command, is_in_transaction);
        let instance_id = request.group_instance_id.as_deref();
        let sender = (Identity { member_id: &request.member_id, instance_id }, generation);
        let written =
            coordinator.with(|table| table.commit(group, sender, command, is_disk_full, now()))?;
        let response = answer(written).await?;
        match Committed::decode(response.body().clone()) {
            Ok(Committed { skipped, .. }) if response.is_accepted() => {
                let sent = (0..).zip(verdicts.iter_mut().filter(|it| it.is_ok()));
                for (_, verdict) in
                    sent.filter(|(position, _)| skipped.binary_search(position).is_ok())
                {
                    *verdict = Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
                }
                Ok(())
            }
            Ok(Committed { is_fenced: true, .. }) => Err(ErrorCode::ILLEGAL_GENERATION),
            Ok(Committed { error: error @ 1.., .. }) => Err(ErrorCode(error as i16)),
            _ => Err(ErrorCode::UNKNOWN_SERVER_ERROR),
        }
    }

    async fn delete_offsets(
        &self,
        caller: &Caller,
        group: &str,
        topics: &[(&str, Vec<i32>)],
    ) -> Result<Verdicts, ErrorCode> {
        check_right(caller, Operation::Delete, group)?;
        let keyed = topics.iter().map(|(name, indexes)| (TopicKey::Name(name), indexes.clone()));
        let mut verdicts = self.judge(caller, &Vec::from_iter(keyed)).await?;
        if group.is_empty() {
            return Err(ErrorCode::INVALID_GROUP_ID);
        }
        let written = self.of_group(group).await?.with(|table| {
            spare_subscribed(
                table.group(group).ok_or(ErrorCode::GROUP_ID_NOT_FOUND)?,
                topics,
                &mut verdicts,
            )?;
            let partitions = verdicts.iter().flatten().copied().collect();
            let command = Change::DeleteOffsets(Partitions { partitions }).of(group);
            if command.len() > WRITE_BYTES_MAX {
                return Err(ErrorCode::INVALID_REQUEST);
            }
            table.write(command)
        })?;
        answer(written).await.map(|_| verdicts)
    }
}

/// The same code for each partition.
pub fn refuse_offsets(request: &OffsetCommitRequest, code: ErrorCode) -> OffsetCommitResponse {
    answer_all(request, Err(code))
}

fn answer_all(
    request: &OffsetCommitRequest,
    outcome: Result<Verdicts, ErrorCode>,
) -> OffsetCommitResponse {
    let (verdicts, for_all) =
        outcome.map_or_else(|it| (Vec::new(), it), |it| (it, ErrorCode::NONE));
    let mut codes = verdicts.into_iter().map(code);
    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|it| OffsetCommitResponsePartition {
            partition_index: it.partition_index,
            error_code: codes.next().unwrap_or(for_all),
        });
        let (name, topic_id) = (topic.name.clone(), topic.topic_id);
        OffsetCommitResponseTopic { name, topic_id, partitions: partitions.collect() }
    });
    OffsetCommitResponse { throttle_time_ms: 0, topics: topics.collect() }
}

/// The offsets of the valid partitions. Marks those whose metadata is too large.
fn offsets_of(
    request: &OffsetCommitRequest,
    verdicts: &mut Verdicts,
) -> Result<Vec<PartitionOffset>, ErrorCode> {
    let (mut offsets, mut bytes) = (Vec::new(), 0);
    for (sent, verdict) in request.topics.iter().flat_map(|it| &it.partitions).zip(verdicts) {
        let OffsetCommitRequestPartition { committed_offset, committed_leader_epoch, .. } = *sent;
        let Ok(partition) = *verdict else { continue };
        let metadata = sent.committed_metadata.as_deref().unwrap_or_default();
        if metadata.len() > OFFSET_METADATA_BYTES_MAX {
            *verdict = Err(ErrorCode::OFFSET_METADATA_TOO_LARGE);
            continue;
        }
        let offset = Offset {
            offset: committed_offset,
            leader_epoch: committed_leader_epoch,
            metadata: metadata.to_owned(),
            committed_ms: 0,
            retention_ms: request.retention_time_ms.try_into().ok(),
        };
        let offset = PartitionOffset { partition, offset };
        // Each row repeats the group id in its key.
        bytes += offset.encoded_len() + request.group_id.len() + 4;
        if bytes > WRITE_BYTES_MAX {
            return Err(ErrorCode::INVALID_COMMIT_OFFSET_SIZE);
        }
        offsets.push(offset);
    }
    Ok(offsets)
}

/// Marks the partitions of topics that members subscribe to; all, if their subscriptions cannot be read.
fn spare_subscribed(
    group: &Group,
    topics: &[(&str, Vec<i32>)],
    verdicts: &mut Verdicts,
) -> Result<(), ErrorCode> {
    if group.phase() != Phase::Empty && !group.is_of_consumers() {
        return Err(ErrorCode::NON_EMPTY_GROUP);
    }
    let subscribed = group.subscribed_topics();
    let names = topics.iter().flat_map(|(name, indexes)| indexes.iter().map(move |_| *name));
    for (name, verdict) in names.zip(verdicts) {
        if verdict.is_ok() && subscribed.as_ref().is_none_or(|topics| topics.contains(name)) {
            *verdict = Err(ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC);
        }
    }
    Ok(())
}
