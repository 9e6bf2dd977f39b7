//! Transactions, and what tools ask about them.

api! {
    add_partitions_to_txn: AddPartitionsToTxn

    request {
        AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: String,
            v3_and_below_producer_id: i64,
            v3_and_below_producer_epoch: i16,
            v3_and_below_topics: Vec<AddPartitionsToTxnTopic>,
        }
        AddPartitionsToTxnTopic {
            name: String,
            partitions: Vec<i32>,
        }
    }

    response {
        AddPartitionsToTxnResponse {
            throttle_time_ms: i32,
            results_by_topic_v3_and_below: Vec<AddPartitionsToTxnTopicResult>,
        }
        AddPartitionsToTxnTopicResult {
            name: String,
            results_by_partition: Vec<AddPartitionsToTxnPartitionResult>,
        }
        AddPartitionsToTxnPartitionResult {
            partition_index: i32,
            partition_error_code: ErrorCode,
        }
    }
}

api! {
    add_offsets_to_txn: AddOffsetsToTxn

    request {
        AddOffsetsToTxnRequest {
            transactional_id: String,
            producer_id: i64,
            producer_epoch: i16,
            group_id: String,
        }
    }

    response {
        AddOffsetsToTxnResponse {
            throttle_time_ms: i32,
            error_code: ErrorCode,
        }
    }
}

api! {
    end_txn: EndTxn

    request {
        EndTxnRequest {
            transactional_id: String,
            producer_id: i64,
            producer_epoch: i16,
            committed: bool,
        }
    }

    response {
        EndTxnResponse {
            throttle_time_ms: i32,
            error_code: ErrorCode,
            producer_id: i64 [5..] = -1,
            producer_epoch: i16 [5..] = -1,
        }
    }
}

api! {
    txn_offset_commit: TxnOffsetCommit

    request {
        TxnOffsetCommitRequest {
            transactional_id: String,
            group_id: String,
            producer_id: i64,
            producer_epoch: i16,
            generation_id: i32 [3..] = -1,
            member_id: String [3..],
            group_instance_id: Option<String> [3..],
            topics: Vec<TxnOffsetCommitRequestTopic>,
        }
        TxnOffsetCommitRequestTopic {
            name: String,
            partitions: Vec<TxnOffsetCommitRequestPartition>,
        }
        TxnOffsetCommitRequestPartition {
            partition_index: i32,
            committed_offset: i64,
            committed_leader_epoch: i32 [2..] = -1,
            committed_metadata: Option<String> = empty(),
        }
    }

    response {
        TxnOffsetCommitResponse {
            throttle_time_ms: i32,
            topics: Vec<TxnOffsetCommitResponseTopic>,
        }
        TxnOffsetCommitResponseTopic {
            name: String,
            partitions: Vec<TxnOffsetCommitResponsePartition>,
        }
        TxnOffsetCommitResponsePartition {
            partition_index: i32,
            error_code: ErrorCode,
        }
    }
}

api! {
    describe_producers: DescribeProducers

    request {
        DescribeProducersRequest {
            topics: Vec<TopicRequest>,
        }
        TopicRequest {
            name: String,
            partition_indexes: Vec<i32>,
        }
    }

    response {
        DescribeProducersResponse {
            throttle_time_ms: i32,
            topics: Vec<TopicResponse>,
        }
        TopicResponse {
            name: String,
            partitions: Vec<PartitionResponse>,
        }
        PartitionResponse {
            partition_index: i32,
            error_code: ErrorCode,
            error_message: Option<String>,
            active_producers: Vec<ProducerState>,
        }
        ProducerState {
            producer_id: i64,
            producer_epoch: i32,
            last_sequence: i32 = -1,
            last_timestamp: i64 = -1,
            coordinator_epoch: i32,
            current_txn_start_offset: i64 = -1,
        }
    }
}

api! {
    describe_transactions: DescribeTransactions

    request {
        DescribeTransactionsRequest {
            transactional_ids: Vec<String>,
        }
    }

    response {
        DescribeTransactionsResponse {
            throttle_time_ms: i32,
            transaction_states: Vec<TransactionState>,
        }
        TransactionState {
            error_code: ErrorCode,
            transactional_id: String,
            transaction_state: String,
            transaction_timeout_ms: i32,
            transaction_start_time_ms: i64,
            producer_id: i64,
            producer_epoch: i16,
            topics: Vec<TopicData>,
        }
        TopicData {
            topic: String,
            partitions: Vec<i32>,
        }
    }
}

api! {
    list_transactions: ListTransactions

    request {
        ListTransactionsRequest {
            state_filters: Vec<String>,
            producer_id_filters: Vec<i64>,
            duration_filter: i64 [1..] = -1,
        }
    }

    response {
        ListTransactionsResponse {
            throttle_time_ms: i32,
            error_code: ErrorCode,
            unknown_state_filters: Vec<String>,
            transaction_states: Vec<TransactionState>,
        }
        TransactionState {
            transactional_id: String,
            producer_id: i64,
            transaction_state: String,
        }
    }
}
