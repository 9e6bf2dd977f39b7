//! The list of all requests, for tests and fuzzing.

/// Calls a macro with `module::Request,` for each API, in the order of their codes.
macro_rules! with_every_request {
    ($callback:ident) => {
        $callback! {
            produce::ProduceRequest,
            fetch::FetchRequest,
            list_offsets::ListOffsetsRequest,
            metadata::MetadataRequest,
            offset_commit::OffsetCommitRequest,
            offset_fetch::OffsetFetchRequest,
            find_coordinator::FindCoordinatorRequest,
            join_group::JoinGroupRequest,
            heartbeat::HeartbeatRequest,
            leave_group::LeaveGroupRequest,
            sync_group::SyncGroupRequest,
            describe_groups::DescribeGroupsRequest,
            list_groups::ListGroupsRequest,
            sasl_handshake::SaslHandshakeRequest,
            api_versions::ApiVersionsRequest,
            create_topics::CreateTopicsRequest,
            delete_topics::DeleteTopicsRequest,
            delete_records::DeleteRecordsRequest,
            init_producer_id::InitProducerIdRequest,
            offset_for_leader_epoch::OffsetForLeaderEpochRequest,
            describe_acls::DescribeAclsRequest,
            create_acls::CreateAclsRequest,
            delete_acls::DeleteAclsRequest,
            describe_configs::DescribeConfigsRequest,
            alter_configs::AlterConfigsRequest,
            describe_log_dirs::DescribeLogDirsRequest,
            sasl_authenticate::SaslAuthenticateRequest,
            create_partitions::CreatePartitionsRequest,
            delete_groups::DeleteGroupsRequest,
            elect_leaders::ElectLeadersRequest,
            incremental_alter_configs::IncrementalAlterConfigsRequest,
            alter_partition_reassignments::AlterPartitionReassignmentsRequest,
            list_partition_reassignments::ListPartitionReassignmentsRequest,
            offset_delete::OffsetDeleteRequest,
            describe_client_quotas::DescribeClientQuotasRequest,
            describe_user_scram_credentials::DescribeUserScramCredentialsRequest,
            alter_user_scram_credentials::AlterUserScramCredentialsRequest,
            describe_cluster::DescribeClusterRequest,
        }
    };
}
