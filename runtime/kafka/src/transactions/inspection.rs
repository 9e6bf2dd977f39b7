//! ListTransactions and DescribeTransactions.

use std::collections::BTreeSet;

use polyraft::TopicId;

use super::commands::{Named, Question};
use super::row::{Phase, Row};
use super::{PARTITIONS, Transactions, ask, is_led_here, row_of};
use crate::protocol::ErrorCode;
use crate::protocol::describe_transactions::{
    self as describe, DescribeTransactionsRequest, DescribeTransactionsResponse, TopicData,
};
use crate::protocol::list_transactions::{
    self as list, ListTransactionsRequest, ListTransactionsResponse,
};
use crate::security::{Caller, Operation, Resource};

/// Kafka's. The last two never occur here.
const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];
/// Of the ids in one list. A longer one is refused, and the client must filter.
const LISTED_BYTES_MAX: usize = 32 << 20;
/// Ids of one DescribeTransactions.
const DESCRIBED_MAX: usize = 1_000;

fn state_of(row: &Row) -> &'static str {
    let aborts = usize::from(!row.has_committed());
    STATES[match row.phase() {
        Phase::Empty => 0,
        Phase::Open => 1,
        Phase::Decided => 2 + aborts,
        Phase::Complete => 4 + aborts,
    }]
}

impl Transactions {
    /// Those that this node coordinates.
    pub async fn list_transactions(
        &self,
        caller: &Caller,
        _: i16,
        request: ListTransactionsRequest,
    ) -> ListTransactionsResponse {
        let unknown = request.state_filters.iter().filter(|it| !STATES.contains(&it.as_str()));
        let unknown_state_filters = unknown.cloned().collect();
        match self.list(caller, &request).await {
            Ok(transaction_states) => ListTransactionsResponse {
                unknown_state_filters,
                transaction_states,
                ..Default::default()
            },
            Err(error_code) => ListTransactionsResponse { error_code, ..Default::default() },
        }
    }

    async fn list(
        &self,
        caller: &Caller,
        request: &ListTransactionsRequest,
    ) -> Result<Vec<list::TransactionState>, ErrorCode> {
        let states = BTreeSet::from_iter(request.state_filters.iter().map(String::as_str));
        let (producers, now_ms) =
            (BTreeSet::from_iter(&request.producer_id_filters), self.cluster.now_ms());
        let is_wanted = |Named { id, row }: &&Named| {
            (states.is_empty() || states.contains(state_of(row)))
                && (producers.is_empty() || producers.contains(&row.producer.id))
                && (request.duration_filter < 0
                    || !row.is_idle()
                        && now_ms.saturating_sub(row.began_ms) as i64 > request.duration_filter)
                && caller.may_see(Resource::TransactionalId(id))
        };
        let (mut listed, mut bytes) = (Vec::new(), 0);
        for group in (0..PARTITIONS).filter_map(|index| self.group(index)).filter(is_led_here) {
            let mut after = String::new();
            let loading = |_| ErrorCode::COORDINATOR_LOAD_IN_PROGRESS;
            while let page @ [.., last] =
                &ask(&group, Question::All(after.clone())).await.map_err(loading)?.rows[..]
            {
                after.clone_from(&last.id);
                for Named { id, row } in page.iter().filter(is_wanted) {
                    bytes += id.len() + size_of::<list::TransactionState>();
                    let (transactional_id, transaction_state) =
                        (id.clone(), state_of(row).to_owned());
                    listed.push(list::TransactionState {
                        transactional_id,
                        producer_id: row.producer.id,
                        transaction_state,
                    });
                }
                if bytes > LISTED_BYTES_MAX {
                    return Err(ErrorCode::POLICY_VIOLATION);
                }
            }
        }
        Ok(listed)
    }

    pub async fn describe_transactions(
        &self,
        caller: &Caller,
        _: i16,
        request: DescribeTransactionsRequest,
    ) -> DescribeTransactionsResponse {
        let mut transaction_states = Vec::new();
        for (at, transactional_id) in request.transactional_ids.into_iter().enumerate() {
            let described = match at < DESCRIBED_MAX {
                true => self.describe(caller, &transactional_id).await,
                false => Err(ErrorCode::POLICY_VIOLATION),
            };
            let state = described.unwrap_or_else(|error_code| describe::TransactionState {
                error_code,
                ..Default::default()
            });
            transaction_states.push(describe::TransactionState { transactional_id, ..state });
        }
        DescribeTransactionsResponse { throttle_time_ms: 0, transaction_states }
    }

    async fn describe(
        &self,
        caller: &Caller,
        id: &str,
    ) -> Result<describe::TransactionState, ErrorCode> {
        let group = self.coordinator_of(caller, Operation::Describe, id)?;
        let row = row_of(&group, id).await?.ok_or(ErrorCode::TRANSACTIONAL_ID_NOT_FOUND)?;
        let registry = self.cluster.node.metadata();
        let topics = row.participants.chunk_by(|a, b| a.topic() == b.topic()).filter_map(|all| {
            let topic = registry.topic_by_id(TopicId::new(all[0].topic()))?.name().to_owned();
            let partitions = all.iter().map(|it| it.index as i32).collect();
            caller.may_see(Resource::Topic(&topic)).then_some(TopicData { topic, partitions })
        });
        Ok(describe::TransactionState {
            transaction_state: state_of(&row).to_owned(),
            transaction_timeout_ms: row.timeout_ms as i32,
            transaction_start_time_ms: if row.phase() == Phase::Empty {
                -1
            } else {
                row.began_ms as i64
            },
            producer_id: row.producer.id,
            producer_epoch: row.producer.epoch as i16,
            topics: topics.collect(),
            ..Default::default()
        })
    }
}
