//! The offsets that consumer groups commit.

api! {
    offset_commit: OffsetCommit

    request {
        OffsetCommitRequest {
            group_id: String,
            generation_id_or_member_epoch: i32 = -1,
            member_id: String,
            group_instance_id: Option<String> [7..],
            retention_time_ms: i64 [..=4] = -1,
            topics: Vec<OffsetCommitRequestTopic>,
        }
        OffsetCommitRequestTopic {
            name: String [..=9],
            topic_id: u128 [10..],
            partitions: Vec<OffsetCommitRequestPartition>,
        }
        OffsetCommitRequestPartition {
            partition_index: i32,
            committed_offset: i64,
            committed_leader_epoch: i32 [6..] = -1,
            committed_metadata: Option<String> = empty(),
        }
    }

    response {
        OffsetCommitResponse {
            throttle_time_ms: i32 [3..],
            topics: Vec<OffsetCommitResponseTopic>,
        }
        OffsetCommitResponseTopic {
            name: String [..=9],
            topic_id: u128 [10..],
            partitions: Vec<OffsetCommitResponsePartition>,
        }
        OffsetCommitResponsePartition {
            partition_index: i32,
            error_code: ErrorCode,
        }
    }
}

api! {
    /// Up to version 7 a request has one group, and from then on a list.
    offset_fetch: OffsetFetch

    request {
        OffsetFetchRequest {
            group_id: String [..=7],
            topics: Option<Vec<OffsetFetchRequestTopic>> [..=7] {null from 2} = empty(),
            groups: Vec<OffsetFetchRequestGroup> [8..],
            require_stable: bool [7..],
        }
        OffsetFetchRequestGroup {
            group_id: String,
            member_id: Option<String> [9..],
            member_epoch: i32 [9..] = -1,
            topics: Option<Vec<OffsetFetchRequestTopics>> = empty(),
        }
        OffsetFetchRequestTopics {
            name: String [..=9],
            topic_id: u128 [10..],
            partition_indexes: Vec<i32>,
        }
        OffsetFetchRequestTopic {
            name: String,
            partition_indexes: Vec<i32>,
        }
    }

    response {
        OffsetFetchResponse {
            throttle_time_ms: i32 [3..],
            topics: Vec<OffsetFetchResponseTopic> [..=7],
            error_code: ErrorCode [2..=7],
            groups: Vec<OffsetFetchResponseGroup> [8..],
        }
        OffsetFetchResponseGroup {
            group_id: String,
            topics: Vec<OffsetFetchResponseTopics>,
            error_code: ErrorCode,
        }
        OffsetFetchResponseTopics {
            name: String [..=9],
            topic_id: u128 [10..],
            partitions: Vec<OffsetFetchResponsePartitions>,
        }
        OffsetFetchResponsePartitions {
            partition_index: i32,
            committed_offset: i64,
            committed_leader_epoch: i32 = -1,
            metadata: Option<String> = empty(),
            error_code: ErrorCode,
        }
        OffsetFetchResponseTopic {
            name: String,
            partitions: Vec<OffsetFetchResponsePartition>,
        }
        OffsetFetchResponsePartition {
            partition_index: i32,
            committed_offset: i64,
            committed_leader_epoch: i32 [5..] = -1,
            metadata: Option<String> = empty(),
            error_code: ErrorCode,
        }
    }
}

api! {
    offset_delete: OffsetDelete

    request {
        OffsetDeleteRequest {
            group_id: String,
            topics: Vec<OffsetDeleteRequestTopic>,
        }
        OffsetDeleteRequestTopic {
            name: String,
            partitions: Vec<OffsetDeleteRequestPartition>,
        }
        OffsetDeleteRequestPartition {
            partition_index: i32,
        }
    }

    response {
        OffsetDeleteResponse {
            error_code: ErrorCode,
            throttle_time_ms: i32,
            topics: Vec<OffsetDeleteResponseTopic>,
        }
        OffsetDeleteResponseTopic {
            name: String,
            partitions: Vec<OffsetDeleteResponsePartition>,
        }
        OffsetDeleteResponsePartition {
            partition_index: i32,
            error_code: ErrorCode,
        }
    }
}
