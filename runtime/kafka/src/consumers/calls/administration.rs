//! ListGroups, DescribeGroups and DeleteGroups.
//!
//! Promise: a group that a request names twice is answered once, so a small request cannot ask for an endless response.

use std::collections::BTreeSet;

use polyraft::Response;
use tokio::sync::oneshot::Receiver;
use tokio::task::{consume_budget, yield_now};

use super::{Found, check_right, check_sight, code};
use crate::consumers::commands::DeleteGroup;
use crate::consumers::coordinator::answer;
use crate::consumers::coordinators::Coordinators;
use crate::consumers::group::{Group, Phase};
use crate::consumers::limits::PARTITIONS;
use crate::protocol::ErrorCode;
use crate::protocol::delete_groups::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse,
};
use crate::protocol::describe_groups::{
    DescribeGroupsRequest, DescribeGroupsResponse, DescribedGroup,
};
use crate::protocol::list_groups::{ListGroupsRequest, ListGroupsResponse, ListedGroup};
use crate::security::{Caller, Operation, Resource};

/// The type of all groups: their members assign the partitions.
const CLASSIC: &str = "classic";
/// From this version on, DescribeGroups has an error for an unknown group.
const WITH_NOT_FOUND: i16 = 6;
const DEAD: &str = "Dead";
/// Deletions that are queued together. Each removes up to a page of rows.
const DELETIONS_AT_ONCE: usize = 128;

impl Coordinators {
    /// The groups that this node coordinates. Clients ask every broker.
    pub async fn list_groups(
        &self,
        caller: &Caller,
        _version: i16,
        request: ListGroupsRequest,
    ) -> ListGroupsResponse {
        let filter = request.states_filter;
        let is_named =
            |phase: &Phase| filter.iter().any(|it| it.trim().eq_ignore_ascii_case(phase.name()));
        let phases: Vec<_> =
            Phase::ALL.into_iter().filter(|it| filter.is_empty() || is_named(it)).collect();
        let (types, mut response) = (request.types_filter, ListGroupsResponse::default());
        if !types.is_empty() && !types.iter().any(|it| it.trim().eq_ignore_ascii_case(CLASSIC)) {
            return response;
        }
        for index in 0..PARTITIONS {
            match self.list(caller, index, &phases).await {
                Ok(groups) => response.groups.extend(groups),
                Err(ErrorCode::NOT_COORDINATOR) => {}
                Err(error_code) => return ListGroupsResponse { error_code, ..Default::default() },
            }
            yield_now().await;
        }
        response
    }

    /// An unknown group has the state `Dead`.
    pub async fn describe_groups(
        &self,
        caller: &Caller,
        version: i16,
        request: DescribeGroupsRequest,
    ) -> DescribeGroupsResponse {
        let (mut response, mut named) = (DescribeGroupsResponse::default(), BTreeSet::new());
        let mut found = Found::new();
        for id in request.groups.iter().filter(|id| named.insert(*id)) {
            let refusal = |error_code| DescribedGroup { error_code, ..DescribedGroup::default() };
            let mut group = self.describe(caller, id, &mut found).await.unwrap_or_else(refusal);
            if version >= WITH_NOT_FOUND && group.group_state == DEAD {
                group.error_code = ErrorCode::GROUP_ID_NOT_FOUND;
                group.error_message = Some(format!("Group {id} not found."));
            }
            if request.include_authorized_operations && group.error_code == ErrorCode::NONE {
                let all = [Operation::Read, Operation::Delete, Operation::Describe];
                group.authorized_operations = caller.bits_of(&all, Resource::Group(id));
            }
            response.groups.push(DescribedGroup { group_id: id.clone(), ..group });
            consume_budget().await;
        }
        response
    }

    /// Deletes empty groups with their offsets.
    pub async fn delete_groups(
        &self,
        caller: &Caller,
        _version: i16,
        request: DeleteGroupsRequest,
    ) -> DeleteGroupsResponse {
        let (mut response, mut named) = (DeleteGroupsResponse::default(), BTreeSet::new());
        let mut found = Found::new();
        for ids in request.groups_names.chunks(DELETIONS_AT_ONCE) {
            let mut queued = Vec::new();
            for id in ids.iter().filter(|id| named.insert(*id)) {
                queued.push((id.clone(), self.queue_deletion(caller, id, &mut found).await));
            }
            for (group_id, deletion) in queued {
                let error_code = code(async { answer(deletion?).await }.await);
                response.results.push(DeletableGroupResult { group_id, error_code });
            }
            yield_now().await;
        }
        response
    }

    async fn list(
        &self,
        caller: &Caller,
        index: u32,
        phases: &[Phase],
    ) -> Result<Vec<ListedGroup>, ErrorCode> {
        let sees_all = caller.may_see(Resource::Cluster);
        self.of_partition(index).await?.with(|table| {
            let groups = table.groups().filter(|(id, group)| {
                phases.contains(&group.phase()) && (sees_all || caller.may_see(Resource::Group(id)))
            });
            let listed = groups.map(|(id, group)| ListedGroup {
                group_id: id.to_string(),
                protocol_type: group.protocol_type().to_owned(),
                group_state: group.phase().name().to_owned(),
                group_type: CLASSIC.to_owned(),
            });
            Ok(listed.collect())
        })
    }

    async fn describe(
        &self,
        caller: &Caller,
        id: &str,
        found: &mut Found,
    ) -> Result<DescribedGroup, ErrorCode> {
        check_sight(caller, id)?;
        let dead = || DescribedGroup { group_state: DEAD.into(), ..DescribedGroup::default() };
        self.find_once(id, found)
            .await?
            .with(|table| Ok(table.group(id).map_or_else(dead, Group::describe)))
    }

    async fn queue_deletion(
        &self,
        caller: &Caller,
        id: &str,
        found: &mut Found,
    ) -> Result<Receiver<Response>, ErrorCode> {
        check_right(caller, Operation::Delete, id)?;
        let how = DeleteGroup { unless_offsets: false };
        self.find_once(id, found).await?.with(|table| table.delete(id, how))
    }
}
