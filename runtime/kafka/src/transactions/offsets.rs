//! TxnOffsetCommit: an OffsetCommit with the ticket of a transaction.

use polyraft_service::mutation::may_pause;

use super::Transactions;
use crate::consumers::{Coordinators, participant_of, refuse_offsets};
use crate::participant::Producer;
use crate::protocol::ErrorCode;
use crate::protocol::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use crate::protocol::txn_offset_commit::*;
use crate::security::{Caller, Operation};

/// From this version on, it adds its group to its transaction. Source: KIP-890.
const ADDS_OFFSETS: i16 = 5;
/// From this one on, clients know `TRANSACTION_ABORTABLE`.
const WITH_ABORTABLE: i16 = 4;

pub async fn txn_offset_commit(
    groups: &Coordinators,
    caller: &Caller,
    version: i16,
    request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let (id, group) = (request.transactional_id.clone(), request.group_id.clone());
    let producer = Producer::new(request.producer_id, request.producer_epoch);
    let transactions = Transactions::new(groups.cluster.clone());
    let ticket = async {
        let participant = [participant_of(&groups.cluster, &group).await?];
        let tickets = transactions.tickets(&id, producer, &participant, version >= ADDS_OFFSETS);
        let ticket = tickets.await.remove(0);
        may_pause().await;
        ticket.map(Some).map_err(|code| match code {
            ErrorCode::PRODUCER_FENCED => ErrorCode::INVALID_PRODUCER_EPOCH,
            ErrorCode::INVALID_TXN_STATE if version >= WITH_ABORTABLE => {
                ErrorCode::TRANSACTION_ABORTABLE
            }
            ErrorCode::NOT_COORDINATOR | ErrorCode::CONCURRENT_TRANSACTIONS => {
                ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
            }
            code => code,
        })
    };
    let request = plain(request);
    let response = match transactions.check_may(caller, Operation::Write, &id) {
        Ok(()) => groups.commit_all(caller, 0, request, ticket).await,
        Err(_) => refuse_offsets(&request, ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED),
    };
    let topics = response.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(|it| TxnOffsetCommitResponsePartition {
            partition_index: it.partition_index,
            error_code: it.error_code,
        });
        TxnOffsetCommitResponseTopic { name: topic.name, partitions: partitions.collect() }
    });
    TxnOffsetCommitResponse { throttle_time_ms: 0, topics: topics.collect() }
}

/// What is left without its transaction.
fn plain(request: TxnOffsetCommitRequest) -> OffsetCommitRequest {
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(|it| OffsetCommitRequestPartition {
            partition_index: it.partition_index,
            committed_offset: it.committed_offset,
            committed_leader_epoch: it.committed_leader_epoch,
            committed_metadata: it.committed_metadata,
        });
        OffsetCommitRequestTopic { name: topic.name, topic_id: 0, partitions: partitions.collect() }
    });
    OffsetCommitRequest {
        group_id: request.group_id,
        generation_id_or_member_epoch: request.generation_id,
        member_id: request.member_id,
        group_instance_id: request.group_instance_id,
        topics: topics.collect(),
        ..OffsetCommitRequest::default()
    }
}
