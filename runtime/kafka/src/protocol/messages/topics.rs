//! Creating, growing and deleting topics, and their settings.

api! {
    create_topics: CreateTopics

    request {
        CreateTopicsRequest {
            topics: Vec<CreatableTopic>,
            timeout_ms: i32 = 60_000,
            validate_only: bool,
        }
        CreatableTopic {
            name: String,
            num_partitions: i32,
            replication_factor: i16,
            assignments: Vec<CreatableReplicaAssignment>,
            configs: Vec<CreatableTopicConfig>,
        }
        CreatableReplicaAssignment {
            partition_index: i32,
            broker_ids: Vec<i32>,
        }
        CreatableTopicConfig {
            name: String,
            value: Option<String> = empty(),
        }
    }

    response {
        CreateTopicsResponse {
            throttle_time_ms: i32,
            topics: Vec<CreatableTopicResult>,
        }
        CreatableTopicResult {
            name: String,
            topic_id: u128 [7..],
            error_code: ErrorCode,
            error_message: Option<String> = empty(),
            num_partitions: i32 [5..] = -1,
            replication_factor: i16 [5..] = -1,
            configs: Option<Vec<CreatableTopicConfigs>> [5..] = empty(),
        }
        CreatableTopicConfigs {
            name: String,
            value: Option<String> = empty(),
            read_only: bool,
            config_source: i8 = -1,
            is_sensitive: bool,
        }
    }
}

api! {
    delete_topics: DeleteTopics

    request {
        DeleteTopicsRequest {
            topics: Vec<DeleteTopicState> [6..],
            topic_names: Vec<String> [..=5],
            timeout_ms: i32,
        }
        DeleteTopicState {
            name: Option<String>,
            topic_id: u128,
        }
    }

    response {
        DeleteTopicsResponse {
            throttle_time_ms: i32,
            responses: Vec<DeletableTopicResult>,
        }
        DeletableTopicResult {
            name: Option<String> {null from 6} = empty(),
            topic_id: u128 [6..],
            error_code: ErrorCode,
            error_message: Option<String> [5..],
        }
    }
}

api! {
    create_partitions: CreatePartitions

    request {
        CreatePartitionsRequest {
            topics: Vec<CreatePartitionsTopic>,
            timeout_ms: i32,
            validate_only: bool,
        }
        CreatePartitionsTopic {
            name: String,
            count: i32,
            assignments: Option<Vec<CreatePartitionsAssignment>> = empty(),
        }
        CreatePartitionsAssignment {
            broker_ids: Vec<i32>,
        }
    }

    response {
        CreatePartitionsResponse {
            throttle_time_ms: i32,
            results: Vec<CreatePartitionsTopicResult>,
        }
        CreatePartitionsTopicResult {
            name: String,
            error_code: ErrorCode,
            error_message: Option<String>,
        }
    }
}

api! {
    describe_configs: DescribeConfigs

    request {
        DescribeConfigsRequest {
            resources: Vec<DescribeConfigsResource>,
            include_synonyms: bool,
            include_documentation: bool [3..],
        }
        DescribeConfigsResource {
            resource_type: i8,
            resource_name: String,
            configuration_keys: Option<Vec<String>> = empty(),
        }
    }

    response {
        DescribeConfigsResponse {
            throttle_time_ms: i32,
            results: Vec<DescribeConfigsResult>,
        }
        DescribeConfigsResult {
            error_code: ErrorCode,
            error_message: Option<String> = empty(),
            resource_type: i8,
            resource_name: String,
            configs: Vec<DescribeConfigsResourceResult>,
        }
        DescribeConfigsResourceResult {
            name: String,
            value: Option<String> = empty(),
            read_only: bool,
            config_source: i8 = -1,
            is_sensitive: bool,
            synonyms: Vec<DescribeConfigsSynonym>,
            config_type: i8 [3..],
            documentation: Option<String> [3..] = empty(),
        }
        DescribeConfigsSynonym {
            name: String,
            value: Option<String> = empty(),
            source: i8,
        }
    }
}

api! {
    alter_configs: AlterConfigs

    request {
        AlterConfigsRequest {
            resources: Vec<AlterConfigsResource>,
            validate_only: bool,
        }
        AlterConfigsResource {
            resource_type: i8,
            resource_name: String,
            configs: Vec<AlterableConfig>,
        }
        AlterableConfig {
            name: String,
            value: Option<String> = empty(),
        }
    }

    response {
        AlterConfigsResponse {
            throttle_time_ms: i32,
            responses: Vec<AlterConfigsResourceResponse>,
        }
        AlterConfigsResourceResponse {
            error_code: ErrorCode,
            error_message: Option<String> = empty(),
            resource_type: i8,
            resource_name: String,
        }
    }
}

api! {
    incremental_alter_configs: IncrementalAlterConfigs

    request {
        IncrementalAlterConfigsRequest {
            resources: Vec<AlterConfigsResource>,
            validate_only: bool,
        }
        AlterConfigsResource {
            resource_type: i8,
            resource_name: String,
            configs: Vec<AlterableConfig>,
        }
        AlterableConfig {
            name: String,
            config_operation: i8,
            value: Option<String> = empty(),
        }
    }

    response {
        IncrementalAlterConfigsResponse {
            throttle_time_ms: i32,
            responses: Vec<AlterConfigsResourceResponse>,
        }
        AlterConfigsResourceResponse {
            error_code: ErrorCode,
            error_message: Option<String> = empty(),
            resource_type: i8,
            resource_name: String,
        }
    }
}
