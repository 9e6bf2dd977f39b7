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
            name: String,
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
            name: String,
            partitions: Vec<OffsetCommitResponsePartition>,
        }
        OffsetCommitResponsePartition {
            partition_index: i32,
            error_code: ErrorCode,
        }
    }
}

api! {
    offset_fetch: OffsetFetch

    request {
        OffsetFetchRequest {
            group_id: String,
            topics: Option<Vec<OffsetFetchRequestTopic>> {null from 2} = empty(),
            require_stable: bool [7..],
        }
        OffsetFetchRequestTopic {
            name: String,
            partition_indexes: Vec<i32>,
        }
    }

    response {
        OffsetFetchResponse {
            throttle_time_ms: i32 [3..],
            topics: Vec<OffsetFetchResponseTopic>,
            error_code: ErrorCode [2..],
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
