//! What a client asks first: versions, brokers and partitions, and signing in.

api! {
    /// A request of too new a version is answered in version 0.
    api_versions: ApiVersions

    request {
        ApiVersionsRequest {
            client_software_name: String [3..],
            client_software_version: String [3..],
        }
    }

    response {
        ApiVersionsResponse {
            error_code: ErrorCode,
            api_keys: Vec<ApiVersion>,
            throttle_time_ms: i32 [1..],
            supported_features: Vec<SupportedFeatureKey> [3..] as tag 0,
            finalized_features_epoch: i64 [3..] as tag 1 = -1,
            finalized_features: Vec<FinalizedFeatureKey> [3..] as tag 2,
        }
        SupportedFeatureKey {
            name: String,
            min_version: i16,
            max_version: i16,
        }
        FinalizedFeatureKey {
            name: String,
            max_version_level: i16,
            min_version_level: i16,
        }
        ApiVersion {
            api_key: i16,
            min_version: i16,
            max_version: i16,
        }
    }
}

api! {
    /// All topics are asked for by null, but in version 0 by an empty list.
    metadata: Metadata

    request {
        MetadataRequest {
            topics: Option<Vec<MetadataRequestTopic>> {null from 1} = empty(),
            allow_auto_topic_creation: bool [4..] = true,
            include_cluster_authorized_operations: bool [8..=10],
            include_topic_authorized_operations: bool [8..],
        }
        MetadataRequestTopic {
            topic_id: u128 [10..],
            name: Option<String> {null from 10} = empty(),
        }
    }

    response {
        MetadataResponse {
            throttle_time_ms: i32 [3..],
            brokers: Vec<MetadataResponseBroker>,
            cluster_id: Option<String> [2..],
            controller_id: i32 [1..] = -1,
            topics: Vec<MetadataResponseTopic>,
            cluster_authorized_operations: i32 [8..=10] = i32::MIN,
            error_code: ErrorCode [13..],
        }
        MetadataResponseBroker {
            node_id: i32,
            host: String,
            port: i32,
            rack: Option<String> [1..],
        }
        MetadataResponseTopic {
            error_code: ErrorCode,
            name: Option<String> {null from 12} = empty(),
            topic_id: u128 [10..],
            is_internal: bool [1..],
            partitions: Vec<MetadataResponsePartition>,
            topic_authorized_operations: i32 [8..] = i32::MIN,
        }
        MetadataResponsePartition {
            error_code: ErrorCode,
            partition_index: i32,
            leader_id: i32,
            leader_epoch: i32 [7..] = -1,
            replica_nodes: Vec<i32>,
            isr_nodes: Vec<i32>,
            offline_replicas: Vec<i32> [5..],
        }
    }
}

api! {
    sasl_handshake: SaslHandshake

    request {
        SaslHandshakeRequest {
            mechanism: String,
        }
    }

    response {
        SaslHandshakeResponse {
            error_code: ErrorCode,
            mechanisms: Vec<String>,
        }
    }
}

api! {
    sasl_authenticate: SaslAuthenticate

    request {
        SaslAuthenticateRequest {
            auth_bytes: Bytes,
        }
    }

    response {
        SaslAuthenticateResponse {
            error_code: ErrorCode,
            error_message: Option<String> = empty(),
            auth_bytes: Bytes,
            session_lifetime_ms: i64 [1..],
        }
    }
}
