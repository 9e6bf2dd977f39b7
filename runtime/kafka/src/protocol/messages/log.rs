//! Writing, reading and trimming the records of partitions.

/// The parts of responses that tell of a new leader.
pub mod leader_hint {
    use crate::protocol::declaration::prelude::*;

    message! {
        test, all(), LeaderIdAndEpoch {
            leader_id: i32 = -1,
            leader_epoch: i32 = -1,
        }
    }

    message! {
        test, all(), NodeEndpoint {
            node_id: i32,
            host: String,
            port: i32,
            rack: Option<String>,
        }
    }
}

api! {
    /// Versions 0 to 2 are declared only so that they can be answered with an error.
    produce: Produce

    request {
        ProduceRequest {
            transactional_id: Option<String> [3..],
            acks: i16,
            timeout_ms: i32,
            topic_data: Vec<TopicProduceData>,
        }
        TopicProduceData {
            name: String,
            partition_data: Vec<PartitionProduceData>,
        }
        PartitionProduceData {
            index: i32,
            records: Option<Bytes> = empty(),
        }
    }

    response {
        ProduceResponse {
            responses: Vec<TopicProduceResponse>,
            throttle_time_ms: i32 [1..],
            node_endpoints: Vec<super::leader_hint::NodeEndpoint> [10..] as tag 0,
        }
        TopicProduceResponse {
            name: String,
            partition_responses: Vec<PartitionProduceResponse>,
        }
        PartitionProduceResponse {
            index: i32,
            error_code: ErrorCode,
            base_offset: i64,
            log_append_time_ms: i64 [2..] = -1,
            log_start_offset: i64 [5..] = -1,
            record_errors: Vec<BatchIndexAndErrorMessage> [8..],
            error_message: Option<String> [8..],
            current_leader: super::leader_hint::LeaderIdAndEpoch [10..] as tag 0,
        }
        BatchIndexAndErrorMessage {
            batch_index: i32,
            batch_index_error_message: Option<String>,
        }
    }
}

api! {
    init_producer_id: InitProducerId

    request {
        InitProducerIdRequest {
            transactional_id: Option<String> = empty(),
            transaction_timeout_ms: i32,
            producer_id: i64 [3..] = -1,
            producer_epoch: i16 [3..] = -1,
        }
    }

    response {
        InitProducerIdResponse {
            throttle_time_ms: i32,
            error_code: ErrorCode,
            producer_id: i64 = -1,
            producer_epoch: i16,
        }
    }
}

api! {
    fetch: Fetch

    request {
        FetchRequest {
            replica_id: i32 [..=14] = -1,
            max_wait_ms: i32,
            min_bytes: i32,
            max_bytes: i32 = i32::MAX,
            isolation_level: i8,
            session_id: i32 [7..],
            session_epoch: i32 [7..] = -1,
            topics: Vec<FetchTopic>,
            forgotten_topics_data: Vec<ForgottenTopic> [7..],
            rack_id: String [11..],
        }
        FetchTopic {
            topic: String [..=12],
            topic_id: u128 [13..],
            partitions: Vec<FetchPartition>,
        }
        FetchPartition {
            partition: i32,
            current_leader_epoch: i32 [9..] = -1,
            fetch_offset: i64,
            last_fetched_epoch: i32 [12..] = -1,
            log_start_offset: i64 [5..] = -1,
            partition_max_bytes: i32,
        }
        ForgottenTopic {
            topic: String [..=12],
            topic_id: u128 [13..],
            partitions: Vec<i32>,
        }
    }

    response {
        FetchResponse {
            throttle_time_ms: i32,
            error_code: ErrorCode [7..],
            session_id: i32 [7..],
            responses: Vec<FetchableTopicResponse>,
            node_endpoints: Vec<super::leader_hint::NodeEndpoint> [16..] as tag 0,
        }
        FetchableTopicResponse {
            topic: String [..=12],
            topic_id: u128 [13..],
            partitions: Vec<PartitionData>,
        }
        PartitionData {
            partition_index: i32,
            error_code: ErrorCode,
            high_watermark: i64,
            last_stable_offset: i64 = -1,
            log_start_offset: i64 [5..] = -1,
            current_leader: super::leader_hint::LeaderIdAndEpoch [12..] as tag 1,
            aborted_transactions: Option<Vec<AbortedTransaction>> = empty(),
            preferred_read_replica: i32 [11..] = -1,
            records: Option<Bytes> = empty(),
        }
        AbortedTransaction {
            producer_id: i64,
            first_offset: i64,
        }
    }
}

api! {
    list_offsets: ListOffsets

    request {
        ListOffsetsRequest {
            replica_id: i32,
            isolation_level: i8 [2..],
            topics: Vec<ListOffsetsTopic>,
            timeout_ms: i32 [10..],
        }
        ListOffsetsTopic {
            name: String,
            partitions: Vec<ListOffsetsPartition>,
        }
        ListOffsetsPartition {
            partition_index: i32,
            current_leader_epoch: i32 [4..] = -1,
            timestamp: i64,
        }
    }

    response {
        ListOffsetsResponse {
            throttle_time_ms: i32 [2..],
            topics: Vec<ListOffsetsTopicResponse>,
        }
        ListOffsetsTopicResponse {
            name: String,
            partitions: Vec<ListOffsetsPartitionResponse>,
        }
        ListOffsetsPartitionResponse {
            partition_index: i32,
            error_code: ErrorCode,
            timestamp: i64 = -1,
            offset: i64 = -1,
            leader_epoch: i32 [4..] = -1,
        }
    }
}

api! {
    offset_for_leader_epoch: OffsetForLeaderEpoch

    request {
        OffsetForLeaderEpochRequest {
            replica_id: i32 [3..] = -2,
            topics: Vec<OffsetForLeaderTopic>,
        }
        OffsetForLeaderTopic {
            topic: String,
            partitions: Vec<OffsetForLeaderPartition>,
        }
        OffsetForLeaderPartition {
            partition: i32,
            current_leader_epoch: i32 = -1,
            leader_epoch: i32,
        }
    }

    response {
        OffsetForLeaderEpochResponse {
            throttle_time_ms: i32,
            topics: Vec<OffsetForLeaderTopicResult>,
        }
        OffsetForLeaderTopicResult {
            topic: String,
            partitions: Vec<EpochEndOffset>,
        }
        EpochEndOffset {
            error_code: ErrorCode,
            partition: i32,
            leader_epoch: i32 = -1,
            end_offset: i64 = -1,
        }
    }
}

api! {
    delete_records: DeleteRecords

    request {
        DeleteRecordsRequest {
            topics: Vec<DeleteRecordsTopic>,
            timeout_ms: i32,
        }
        DeleteRecordsTopic {
            name: String,
            partitions: Vec<DeleteRecordsPartition>,
        }
        DeleteRecordsPartition {
            partition_index: i32,
            offset: i64,
        }
    }

    response {
        DeleteRecordsResponse {
            throttle_time_ms: i32,
            topics: Vec<DeleteRecordsTopicResult>,
        }
        DeleteRecordsTopicResult {
            name: String,
            partitions: Vec<DeleteRecordsPartitionResult>,
        }
        DeleteRecordsPartitionResult {
            partition_index: i32,
            low_watermark: i64,
            error_code: ErrorCode,
        }
    }
}
