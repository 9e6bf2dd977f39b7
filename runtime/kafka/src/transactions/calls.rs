//! InitProducerId, AddPartitionsToTxn, AddOffsetsToTxn and EndTxn.

use std::ops::RangeInclusive;

use super::commands::{Change, Decide, Init};
use super::{LateEnds, Transactions};
use crate::cluster::TopicKey;
use crate::consumers;
use crate::participant::{PartitionId, Producer};
use crate::protocol::ErrorCode;
use crate::protocol::add_offsets_to_txn::*;
use crate::protocol::add_partitions_to_txn::*;
use crate::protocol::end_txn::*;
use crate::protocol::init_producer_id::*;
use crate::security::{Caller, Operation, Resource};

/// Of a transaction, as in Kafka.
const TIMEOUTS_MS: RangeInclusive<i32> = 1..=900_000;
/// From this version on, EndTxn raises the epoch.
pub const RAISES_EPOCH: i16 = 5;

/// Early versions of the calls have another code for a fenced producer.
fn code_of<T>(outcome: &Result<T, ErrorCode>, knows_fenced: bool) -> ErrorCode {
    match outcome {
        Err(ErrorCode::PRODUCER_FENCED) if !knows_fenced => ErrorCode::INVALID_PRODUCER_EPOCH,
        Err(code) => *code,
        Ok(_) => ErrorCode::NONE,
    }
}

impl Transactions {
    /// Without a transactional id: a new producer id each time, and the producer raises its epoch by itself.
    pub async fn init_producer_id(
        &self,
        caller: &Caller,
        version: i16,
        request: InitProducerIdRequest,
    ) -> InitProducerIdResponse {
        let outcome = self.init(caller, request).await;
        let Producer { id, epoch } = outcome.unwrap_or(Producer::new(-1, -1));
        let error_code = code_of(&outcome, version >= 4);
        InitProducerIdResponse {
            throttle_time_ms: 0,
            error_code,
            producer_id: id,
            producer_epoch: epoch as i16,
        }
    }

    async fn init(
        &self,
        caller: &Caller,
        request: InitProducerIdRequest,
    ) -> Result<Producer, ErrorCode> {
        let had = match (request.producer_id, request.producer_epoch) {
            (-1, -1) => Ok(None),
            (-1, _) | (_, -1) => Err(ErrorCode::INVALID_REQUEST),
            (id, epoch) => Ok(Some(Producer::new(id, epoch))),
        };
        let Some(id) = request.transactional_id else {
            caller
                .may_write_any_topic()
                .then_some(())
                .ok_or(ErrorCode::CLUSTER_AUTHORIZATION_FAILED)?;
            had?;
            let id = self
                .cluster
                .producer_id()
                .await
                .map_err(|_| ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)?;
            return Ok(Producer::new(id, 0));
        };
        let (group, had) = (self.coordinator_of(caller, Operation::Write, &id)?, had?);
        if !TIMEOUTS_MS.contains(&request.transaction_timeout_ms) {
            return Err(ErrorCode::INVALID_TRANSACTION_TIMEOUT);
        }
        let init = Init { timeout_ms: request.transaction_timeout_ms as u32, had };
        Ok(self.change(&group, &id, Change::Init(init)).await?.producer)
    }

    /// Adds all partitions or none.
    pub async fn add_partitions_to_txn(
        &self,
        (caller, ends): (&Caller, &LateEnds),
        version: i16,
        request: AddPartitionsToTxnRequest,
    ) -> AddPartitionsToTxnResponse {
        let (id, topics) = (&request.v3_and_below_transactional_id, &request.v3_and_below_topics);
        let producer =
            Producer::new(request.v3_and_below_producer_id, request.v3_and_below_producer_epoch);
        let mut verdicts = Vec::new();
        let outcome = async {
            let group = self.coordinator_of(caller, Operation::Write, id)?;
            verdicts = self.judge(caller, topics).await;
            let participants: Result<_, _> = verdicts.iter().copied().collect();
            let participants = participants.map_err(|_| ErrorCode::OPERATION_NOT_ATTEMPTED)?;
            self.add(&group, id, producer, participants).await.map(|number| ends.note(id, number))
        };
        let for_all = code_of(&outcome.await, version >= 2);
        let mut verdicts = verdicts.into_iter();
        let results = topics.iter().map(|AddPartitionsToTxnTopic { name, partitions }| {
            let results = partitions.iter().map(|&partition_index| {
                let partition_error_code = verdicts.next().and_then(Result::err).unwrap_or(for_all);
                AddPartitionsToTxnPartitionResult { partition_index, partition_error_code }
            });
            AddPartitionsToTxnTopicResult {
                name: name.clone(),
                results_by_partition: results.collect(),
            }
        });
        AddPartitionsToTxnResponse {
            throttle_time_ms: 0,
            results_by_topic_v3_and_below: results.collect(),
        }
    }

    /// Clients repeat a request with an unknown partition, so this node's copy of the registry will do.
    async fn judge(
        &self,
        caller: &Caller,
        topics: &[AddPartitionsToTxnTopic],
    ) -> Vec<Result<PartitionId, ErrorCode>> {
        let (registry, mut verdicts) = (self.cluster.node.metadata(), Vec::new());
        for AddPartitionsToTxnTopic { name, partitions } in topics {
            let may = |name: &str| caller.may(Operation::Write, Resource::Topic(name));
            let topic = TopicKey::Name(name).find_if(&registry, may);
            verdicts.extend(partitions.iter().map(|index| {
                let (topic, index) = (topic?, u32::try_from(*index).ok());
                let index = index
                    .filter(|it| *it < topic.partitions())
                    .ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
                Ok(PartitionId::new(topic.id().get(), index))
            }));
            tokio::task::consume_budget().await;
        }
        verdicts
    }

    pub async fn add_offsets_to_txn(
        &self,
        (caller, ends): (&Caller, &LateEnds),
        version: i16,
        request: AddOffsetsToTxnRequest,
    ) -> AddOffsetsToTxnResponse {
        let AddOffsetsToTxnRequest { transactional_id: id, producer_id, producer_epoch, group_id } =
            request;
        let outcome = async {
            let group = self.coordinator_of(caller, Operation::Write, &id)?;
            caller
                .may(Operation::Read, Resource::Group(&group_id))
                .then_some(())
                .ok_or(ErrorCode::GROUP_AUTHORIZATION_FAILED)?;
            let participant = consumers::participant_of(&self.cluster, &group_id).await?;
            let added = self.add(
                &group,
                &id,
                Producer::new(producer_id, producer_epoch),
                vec![participant],
            );
            added.await.map(|number| ends.note(&id, number))
        };
        AddOffsetsToTxnResponse {
            throttle_time_ms: 0,
            error_code: code_of(&outcome.await, version >= 2),
        }
    }

    /// Answers once the transaction is decided. Its markers follow.
    pub async fn end_txn(
        &self,
        (caller, ends): (&Caller, &LateEnds),
        version: i16,
        request: EndTxnRequest,
    ) -> EndTxnResponse {
        let EndTxnRequest { transactional_id: id, producer_id, producer_epoch, committed: commits } =
            request;
        let number_max = (version < RAISES_EPOCH).then(|| ends.number_max(&id));
        let decide =
            Decide { producer: Producer::new(producer_id, producer_epoch), commits, number_max };
        let outcome = async {
            let group = self.coordinator_of(caller, Operation::Write, &id)?;
            Ok(self.change(&group, &id, Change::Decide(decide)).await?.producer)
        };
        let outcome = outcome.await;
        let Producer { id, epoch } = outcome.unwrap_or(Producer::new(-1, -1));
        let error_code = code_of(&outcome, version >= 2);
        EndTxnResponse {
            throttle_time_ms: 0,
            error_code,
            producer_id: id,
            producer_epoch: epoch as i16,
        }
    }
}
