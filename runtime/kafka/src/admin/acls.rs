//! CreateAcls, DescribeAcls and DeleteAcls, over the users that `polyraft kafka user` changes too.
//!
//! Promise: an ACL that would not be enforced is refused by name. A grant is listed and deleted as the nearest ACL.
//! Not here: what an ACL allows (`security`).

use std::collections::BTreeMap;

use tokio::task::coop::consume_budget;

use super::acl_filter::{ALLOW, ANY_HOST, AclFilter, LITERAL, PREFIXED, USER, pattern_type};
use super::failure::{self, Failure};
use super::user_calls::UserCalls;
use crate::cluster::Cluster;
use crate::protocol::ErrorCode;
use crate::protocol::create_acls::*;
use crate::protocol::delete_acls::*;
use crate::protocol::describe_acls::*;
use crate::security::{Acl, CLUSTER_NAME, Caller, Operation, ResourceType, UserChange};
use crate::topic_settings::quoted;

/// Adds ACLs. Each succeeds or fails by itself.
pub async fn create_acls(
    cluster: &Cluster,
    caller: &Caller,
    _version: i16,
    request: CreateAclsRequest,
) -> CreateAclsResponse {
    let (calls, mut results) = (UserCalls::changing(cluster, caller), Vec::new());
    for asked in &request.creations {
        consume_budget().await;
        let outcome = async {
            let calls = calls.clone()?;
            let (user, acl) = enforceable(asked).map_err(Failure::invalid_request)?;
            calls.change(user, UserChange::AddAcl(acl), ErrorCode::INVALID_REQUEST).await
        };
        let (error_code, error_message) = failure::fields(outcome.await);
        results.push(AclCreationResult { error_code, error_message });
    }
    CreateAclsResponse { results, ..Default::default() }
}

/// Lists the ACLs that match a filter.
pub async fn describe_acls(
    cluster: &Cluster,
    caller: &Caller,
    _version: i16,
    request: DescribeAclsRequest,
) -> DescribeAclsResponse {
    let filter = AclFilter {
        resource_type: request.resource_type_filter,
        name: request.resource_name_filter,
        pattern_type: request.pattern_type_filter,
        principal: request.principal_filter,
        host: request.host_filter,
        operation: request.operation,
        permission_type: request.permission_type,
    };
    let found = async { filter.find(&UserCalls::reading(cluster, caller)?.read().await?).await };
    let (found, mut by_resource) = (found.await, BTreeMap::<_, Vec<_>>::new());
    for (user, acls) in found.iter().flatten() {
        consume_budget().await;
        for acl in acls {
            let resource = (acl.resource_type as i8, acl.name.clone(), pattern_type(acl));
            by_resource.entry(resource).or_default().push(AclDescription {
                principal: format!("{USER}{user}"),
                host: ANY_HOST.into(),
                operation: acl.operation as i8,
                permission_type: ALLOW,
            });
        }
    }
    let describe = |((resource_type, resource_name, pattern_type), acls)| DescribeAclsResource {
        resource_type,
        resource_name,
        pattern_type,
        acls,
    };
    let resources = by_resource.into_iter().map(describe).collect();
    let (error_code, error_message) = failure::fields(found);
    DescribeAclsResponse { error_code, error_message, resources, ..Default::default() }
}

/// Deletes the ACLs that match each filter, and lists them.
pub async fn delete_acls(
    cluster: &Cluster,
    caller: &Caller,
    _version: i16,
    request: DeleteAclsRequest,
) -> DeleteAclsResponse {
    let (calls, mut filter_results) = (UserCalls::changing(cluster, caller), Vec::new());
    for asked in request.filters {
        consume_budget().await;
        let filter = AclFilter {
            resource_type: asked.resource_type_filter,
            name: asked.resource_name_filter,
            pattern_type: asked.pattern_type_filter,
            principal: asked.principal_filter,
            host: asked.host_filter,
            operation: asked.operation,
            permission_type: asked.permission_type,
        };
        let mut matching_acls = Vec::new();
        let outcome = async { delete(calls.clone()?, &filter, &mut matching_acls).await };
        let (error_code, error_message) = failure::fields(outcome.await);
        filter_results.push(DeleteAclsFilterResult { error_code, error_message, matching_acls });
    }
    DeleteAclsResponse { filter_results, ..Default::default() }
}

async fn delete(
    calls: UserCalls<'_>,
    filter: &AclFilter,
    results: &mut Vec<DeleteAclsMatchingAcl>,
) -> Result<(), Failure> {
    for (user, acls) in filter.find(&calls.read().await?).await? {
        let removal = UserChange::RemoveAcls(acls.clone());
        let outcome = calls.change(&user, removal, ErrorCode::INVALID_REQUEST).await;
        let (error_code, error_message) = failure::fields(outcome);
        results.extend(acls.into_iter().map(|acl| DeleteAclsMatchingAcl {
            error_code,
            error_message: error_message.clone(),
            resource_type: acl.resource_type as i8,
            pattern_type: pattern_type(&acl),
            resource_name: acl.name,
            principal: format!("{USER}{user}"),
            host: ANY_HOST.into(),
            operation: acl.operation as i8,
            permission_type: ALLOW,
        }));
    }
    Ok(())
}

/// The user and the ACL, or what of it cannot be enforced.
fn enforceable(asked: &AclCreation) -> Result<(&str, Acl), String> {
    let AclCreation { resource_name: name, principal, host, .. } = asked;
    if asked.permission_type != ALLOW {
        return Err("DENY is not supported: a user may do only what an ACL allows".into());
    }
    if host != ANY_HOST {
        return Err(format!("host {}: an ACL counts for all hosts; give '*'", quoted(host)));
    }
    let user = principal.strip_prefix(USER).filter(|user| *user != "*");
    let user = user.ok_or_else(|| {
        format!("principal {}: an ACL is for one user; give {USER}NAME", quoted(principal))
    })?;
    let types = [
        ResourceType::Topic,
        ResourceType::Group,
        ResourceType::Cluster,
        ResourceType::TransactionalId,
    ];
    let resource_type = types.into_iter().find(|it| *it as i8 == asked.resource_type);
    let resource_type = resource_type.ok_or_else(|| {
        let rule = "only topics, groups, transactional ids and the cluster have ACLs; delegation tokens are not served";
        format!("resource type {}: {rule}", asked.resource_type)
    })?;
    if resource_type == ResourceType::Cluster && name != CLUSTER_NAME {
        return Err(format!(
            "resource name {}: that of the cluster is {CLUSTER_NAME}",
            quoted(name)
        ));
    }
    let is_prefix = match asked.resource_pattern_type {
        LITERAL => false,
        PREFIXED => true,
        other => return Err(format!("pattern type {other}: must be LITERAL or PREFIXED")),
    };
    let operation = Operation::from_code(asked.operation.into());
    let operation = operation
        .ok_or_else(|| format!("operation {}: no call that is served has it", asked.operation))?;
    Ok((user, Acl { resource_type, name: name.clone(), is_prefix, operation }))
}
