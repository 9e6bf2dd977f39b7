//! Consumer groups: their coordinator, their members, and listing and deleting them.

api! {
    find_coordinator: FindCoordinator

    request {
        FindCoordinatorRequest {
            key: String [..=3],
            key_type: i8 [1..],
            coordinator_keys: Vec<String> [4..],
        }
    }

    response {
        FindCoordinatorResponse {
            throttle_time_ms: i32 [1..],
            error_code: ErrorCode [..=3],
            error_message: Option<String> [1..=3] = empty(),
            node_id: i32 [..=3],
            host: String [..=3],
            port: i32 [..=3],
            coordinators: Vec<Coordinator> [4..],
        }
        Coordinator {
            key: String,
            node_id: i32,
            host: String,
            port: i32,
            error_code: ErrorCode,
            error_message: Option<String> = empty(),
        }
    }
}

api! {
    join_group: JoinGroup

    request {
        JoinGroupRequest {
            group_id: String,
            session_timeout_ms: i32,
            rebalance_timeout_ms: i32 [1..] = -1,
            member_id: String,
            group_instance_id: Option<String> [5..],
            protocol_type: String,
            protocols: Vec<JoinGroupRequestProtocol>,
            reason: Option<String> [8..],
        }
        JoinGroupRequestProtocol {
            name: String,
            metadata: Bytes,
        }
    }

    response {
        JoinGroupResponse {
            throttle_time_ms: i32 [2..],
            error_code: ErrorCode,
            generation_id: i32 = -1,
            protocol_type: Option<String> [7..],
            protocol_name: Option<String> {null from 7} = empty(),
            leader: String,
            skip_assignment: bool [9..],
            member_id: String,
            members: Vec<JoinGroupResponseMember>,
        }
        JoinGroupResponseMember {
            member_id: String,
            group_instance_id: Option<String> [5..],
            metadata: Bytes,
        }
    }
}

api! {
    sync_group: SyncGroup

    request {
        SyncGroupRequest {
            group_id: String,
            generation_id: i32,
            member_id: String,
            group_instance_id: Option<String> [3..],
            protocol_type: Option<String> [5..],
            protocol_name: Option<String> [5..],
            assignments: Vec<SyncGroupRequestAssignment>,
        }
        SyncGroupRequestAssignment {
            member_id: String,
            assignment: Bytes,
        }
    }

    response {
        SyncGroupResponse {
            throttle_time_ms: i32 [1..],
            error_code: ErrorCode,
            protocol_type: Option<String> [5..],
            protocol_name: Option<String> [5..],
            assignment: Bytes,
        }
    }
}

api! {
    heartbeat: Heartbeat

    request {
        HeartbeatRequest {
            group_id: String,
            generation_id: i32,
            member_id: String,
            group_instance_id: Option<String> [3..],
        }
    }

    response {
        HeartbeatResponse {
            throttle_time_ms: i32 [1..],
            error_code: ErrorCode,
        }
    }
}

api! {
    leave_group: LeaveGroup

    request {
        LeaveGroupRequest {
            group_id: String,
            member_id: String [..=2],
            members: Vec<MemberIdentity> [3..],
        }
        MemberIdentity {
            member_id: String,
            group_instance_id: Option<String>,
            reason: Option<String> [5..],
        }
    }

    response {
        LeaveGroupResponse {
            throttle_time_ms: i32 [1..],
            error_code: ErrorCode,
            members: Vec<MemberResponse> [3..],
        }
        MemberResponse {
            member_id: String,
            group_instance_id: Option<String> = empty(),
            error_code: ErrorCode,
        }
    }
}

api! {
    list_groups: ListGroups

    request {
        ListGroupsRequest {
            states_filter: Vec<String> [4..],
            types_filter: Vec<String> [5..],
        }
    }

    response {
        ListGroupsResponse {
            throttle_time_ms: i32 [1..],
            error_code: ErrorCode,
            groups: Vec<ListedGroup>,
        }
        ListedGroup {
            group_id: String,
            protocol_type: String,
            group_state: String [4..],
            group_type: String [5..],
        }
    }
}

api! {
    describe_groups: DescribeGroups

    request {
        DescribeGroupsRequest {
            groups: Vec<String>,
            include_authorized_operations: bool [3..],
        }
    }

    response {
        DescribeGroupsResponse {
            throttle_time_ms: i32 [1..],
            groups: Vec<DescribedGroup>,
        }
        DescribedGroup {
            error_code: ErrorCode,
            error_message: Option<String> [6..],
            group_id: String,
            group_state: String,
            protocol_type: String,
            protocol_data: String,
            members: Vec<DescribedGroupMember>,
            authorized_operations: i32 [3..] = i32::MIN,
        }
        DescribedGroupMember {
            member_id: String,
            group_instance_id: Option<String> [4..],
            client_id: String,
            client_host: String,
            member_metadata: Bytes,
            member_assignment: Bytes,
        }
    }
}

api! {
    delete_groups: DeleteGroups

    request {
        DeleteGroupsRequest {
            groups_names: Vec<String>,
        }
    }

    response {
        DeleteGroupsResponse {
            throttle_time_ms: i32,
            results: Vec<DeletableGroupResult>,
        }
        DeletableGroupResult {
            group_id: String,
            error_code: ErrorCode,
        }
    }
}
