//! Brokers, their disks, leader elections and reassignments.

api! {
    describe_cluster: DescribeCluster

    request {
        DescribeClusterRequest {
            include_cluster_authorized_operations: bool,
            endpoint_type: i8 [1..] = 1,
            include_fenced_brokers: bool [2..],
        }
    }

    response {
        DescribeClusterResponse {
            throttle_time_ms: i32,
            error_code: ErrorCode,
            error_message: Option<String>,
            endpoint_type: i8 [1..] = 1,
            cluster_id: String,
            controller_id: i32 = -1,
            brokers: Vec<DescribeClusterBroker>,
            cluster_authorized_operations: i32 = i32::MIN,
        }
        DescribeClusterBroker {
            broker_id: i32,
            host: String,
            port: i32,
            rack: Option<String>,
            is_fenced: bool [2..],
        }
    }
}

api! {
    describe_log_dirs: DescribeLogDirs

    request {
        DescribeLogDirsRequest {
            topics: Option<Vec<DescribableLogDirTopic>> = empty(),
        }
        DescribableLogDirTopic {
            topic: String,
            partitions: Vec<i32>,
        }
    }

    response {
        DescribeLogDirsResponse {
            throttle_time_ms: i32,
            error_code: ErrorCode [3..],
            results: Vec<DescribeLogDirsResult>,
        }
        DescribeLogDirsResult {
            error_code: ErrorCode,
            log_dir: String,
            topics: Vec<DescribeLogDirsTopic>,
            total_bytes: i64 [4..] = -1,
            usable_bytes: i64 [4..] = -1,
            is_cordoned: bool [5..],
        }
        DescribeLogDirsTopic {
            name: String,
            partitions: Vec<DescribeLogDirsPartition>,
        }
        DescribeLogDirsPartition {
            partition_index: i32,
            partition_size: i64,
            offset_lag: i64,
            is_future_key: bool,
        }
    }
}

api! {
    elect_leaders: ElectLeaders

    request {
        ElectLeadersRequest {
            election_type: i8 [1..],
            topic_partitions: Option<Vec<TopicPartitions>> = empty(),
            timeout_ms: i32 = 60_000,
        }
        TopicPartitions {
            topic: String,
            partitions: Vec<i32>,
        }
    }

    response {
        ElectLeadersResponse {
            throttle_time_ms: i32,
            error_code: ErrorCode [1..],
            replica_election_results: Vec<ReplicaElectionResult>,
        }
        ReplicaElectionResult {
            topic: String,
            partition_result: Vec<PartitionResult>,
        }
        PartitionResult {
            partition_id: i32,
            error_code: ErrorCode,
            error_message: Option<String> = empty(),
        }
    }
}

api! {
    alter_partition_reassignments: AlterPartitionReassignments

    request {
        AlterPartitionReassignmentsRequest {
            timeout_ms: i32 = 60_000,
            allow_replication_factor_change: bool [1..] = true,
            topics: Vec<ReassignableTopic>,
        }
        ReassignableTopic {
            name: String,
            partitions: Vec<ReassignablePartition>,
        }
        ReassignablePartition {
            partition_index: i32,
            replicas: Option<Vec<i32>>,
        }
    }

    response {
        AlterPartitionReassignmentsResponse {
            throttle_time_ms: i32,
            allow_replication_factor_change: bool [1..] = true,
            error_code: ErrorCode,
            error_message: Option<String> = empty(),
            responses: Vec<ReassignableTopicResponse>,
        }
        ReassignableTopicResponse {
            name: String,
            partitions: Vec<ReassignablePartitionResponse>,
        }
        ReassignablePartitionResponse {
            partition_index: i32,
            error_code: ErrorCode,
            error_message: Option<String> = empty(),
        }
    }
}

api! {
    list_partition_reassignments: ListPartitionReassignments

    request {
        ListPartitionReassignmentsRequest {
            timeout_ms: i32 = 60_000,
            topics: Option<Vec<ListPartitionReassignmentsTopics>>,
        }
        ListPartitionReassignmentsTopics {
            name: String,
            partition_indexes: Vec<i32>,
        }
    }

    response {
        ListPartitionReassignmentsResponse {
            throttle_time_ms: i32,
            error_code: ErrorCode,
            error_message: Option<String> = empty(),
            topics: Vec<OngoingTopicReassignment>,
        }
        OngoingTopicReassignment {
            name: String,
            partitions: Vec<OngoingPartitionReassignment>,
        }
        OngoingPartitionReassignment {
            partition_index: i32,
            replicas: Vec<i32>,
            adding_replicas: Vec<i32>,
            removing_replicas: Vec<i32>,
        }
    }
}
