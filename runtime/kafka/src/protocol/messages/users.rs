//! ACLs, and the passwords and quotas of users.

api! {
    describe_acls: DescribeAcls

    request {
        DescribeAclsRequest {
            resource_type_filter: i8,
            resource_name_filter: Option<String> = empty(),
            pattern_type_filter: i8 = 3,
            principal_filter: Option<String> = empty(),
            host_filter: Option<String> = empty(),
            operation: i8,
            permission_type: i8,
        }
    }

    response {
        DescribeAclsResponse {
            throttle_time_ms: i32,
            error_code: ErrorCode,
            error_message: Option<String> = empty(),
            resources: Vec<DescribeAclsResource>,
        }
        DescribeAclsResource {
            resource_type: i8,
            resource_name: String,
            pattern_type: i8 = 3,
            acls: Vec<AclDescription>,
        }
        AclDescription {
            principal: String,
            host: String,
            operation: i8,
            permission_type: i8,
        }
    }
}

api! {
    create_acls: CreateAcls

    request {
        CreateAclsRequest {
            creations: Vec<AclCreation>,
        }
        AclCreation {
            resource_type: i8,
            resource_name: String,
            resource_pattern_type: i8 = 3,
            principal: String,
            host: String,
            operation: i8,
            permission_type: i8,
        }
    }

    response {
        CreateAclsResponse {
            throttle_time_ms: i32,
            results: Vec<AclCreationResult>,
        }
        AclCreationResult {
            error_code: ErrorCode,
            error_message: Option<String> = empty(),
        }
    }
}

api! {
    delete_acls: DeleteAcls

    request {
        DeleteAclsRequest {
            filters: Vec<DeleteAclsFilter>,
        }
        DeleteAclsFilter {
            resource_type_filter: i8,
            resource_name_filter: Option<String> = empty(),
            pattern_type_filter: i8 = 3,
            principal_filter: Option<String> = empty(),
            host_filter: Option<String> = empty(),
            operation: i8,
            permission_type: i8,
        }
    }

    response {
        DeleteAclsResponse {
            throttle_time_ms: i32,
            filter_results: Vec<DeleteAclsFilterResult>,
        }
        DeleteAclsFilterResult {
            error_code: ErrorCode,
            error_message: Option<String> = empty(),
            matching_acls: Vec<DeleteAclsMatchingAcl>,
        }
        DeleteAclsMatchingAcl {
            error_code: ErrorCode,
            error_message: Option<String> = empty(),
            resource_type: i8,
            resource_name: String,
            pattern_type: i8 = 3,
            principal: String,
            host: String,
            operation: i8,
            permission_type: i8,
        }
    }
}

api! {
    describe_user_scram_credentials: DescribeUserScramCredentials

    request {
        DescribeUserScramCredentialsRequest {
            users: Option<Vec<UserName>> = empty(),
        }
        UserName {
            name: String,
        }
    }

    response {
        DescribeUserScramCredentialsResponse {
            throttle_time_ms: i32,
            error_code: ErrorCode,
            error_message: Option<String> = empty(),
            results: Vec<DescribeUserScramCredentialsResult>,
        }
        DescribeUserScramCredentialsResult {
            user: String,
            error_code: ErrorCode,
            error_message: Option<String> = empty(),
            credential_infos: Vec<CredentialInfo>,
        }
        CredentialInfo {
            mechanism: i8,
            iterations: i32,
        }
    }
}

api! {
    alter_user_scram_credentials: AlterUserScramCredentials

    request {
        AlterUserScramCredentialsRequest {
            deletions: Vec<ScramCredentialDeletion>,
            upsertions: Vec<ScramCredentialUpsertion>,
        }
        ScramCredentialDeletion {
            name: String,
            mechanism: i8,
        }
        ScramCredentialUpsertion {
            name: String,
            mechanism: i8,
            iterations: i32,
            salt: Bytes,
            salted_password: Bytes,
        }
    }

    response {
        AlterUserScramCredentialsResponse {
            throttle_time_ms: i32,
            results: Vec<AlterUserScramCredentialsResult>,
        }
        AlterUserScramCredentialsResult {
            user: String,
            error_code: ErrorCode,
            error_message: Option<String> = empty(),
        }
    }
}

api! {
    describe_client_quotas: DescribeClientQuotas

    request {
        DescribeClientQuotasRequest {
            components: Vec<ComponentData>,
            strict: bool,
        }
        ComponentData {
            entity_type: String,
            match_type: i8,
            _match: Option<String> = empty(),
        }
    }

    response {
        DescribeClientQuotasResponse {
            throttle_time_ms: i32,
            error_code: ErrorCode,
            error_message: Option<String> = empty(),
            entries: Option<Vec<EntryData>> = empty(),
        }
        EntryData {
            entity: Vec<EntityData>,
            values: Vec<ValueData>,
        }
        EntityData {
            entity_type: String,
            entity_name: Option<String> = empty(),
        }
        ValueData {
            key: String,
            value: f64,
        }
    }
}
