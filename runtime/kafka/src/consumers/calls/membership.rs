//! JoinGroup, SyncGroup, Heartbeat and LeaveGroup.
//!
//! Not here: the protocol's states (`group`).

use std::sync::Arc;

use bytes::Bytes;
use polyraft::Term;

use super::check_right;
use crate::consumers::coordinator::{Coordinator, answer, now};
use crate::consumers::coordinators::Coordinators;
use crate::consumers::group::{Identity, Join, member_id};
use crate::consumers::limits::{
    CLIENT_ID_BYTES_MAX, GROUP_BYTES_MAX, MEMBERS_MAX, NAME_BYTES_MAX, PROTOCOLS_MAX,
    SESSION_TIMEOUTS_MS,
};
use crate::consumers::rows::{Protocol, StoredMember};
use crate::protocol::ErrorCode;
use crate::protocol::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use crate::protocol::join_group::{JoinGroupRequest, JoinGroupResponse};
use crate::protocol::leave_group::{
    LeaveGroupRequest, LeaveGroupResponse, MemberIdentity, MemberResponse,
};
use crate::protocol::sync_group::{SyncGroupRequest, SyncGroupResponse};
use crate::security::{Caller, Operation};

impl Coordinators {
    /// Waits until the rebalance has all its members.
    pub async fn join_group(
        &self,
        caller: &Caller,
        version: i16,
        request: JoinGroupRequest,
    ) -> JoinGroupResponse {
        let member_id = request.member_id.clone();
        let refusal =
            |error_code| JoinGroupResponse { error_code, member_id, ..Default::default() };
        let mut response = self.join(caller, version, request).await.unwrap_or_else(refusal);
        if version >= 7 && response.error_code != ErrorCode::NONE {
            response.protocol_name = None;
        }
        response
    }

    /// Waits until the leader's assignments are stored.
    pub async fn sync_group(
        &self,
        caller: &Caller,
        version: i16,
        request: SyncGroupRequest,
    ) -> SyncGroupResponse {
        let synced = async move {
            if version >= 5 && (request.protocol_type.is_none() || request.protocol_name.is_none())
            {
                return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
            }
            let coordinator = self.for_member(caller, &request.group_id).await?;
            let synced = coordinator.with(|table| table.sync(&request, now()))?;
            drop(request);
            answer(synced).await
        };
        let error_code = match synced.await {
            Ok(response) => return response,
            // Clients do not expect this code here. After the other one they join again.
            Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS) => ErrorCode::REBALANCE_IN_PROGRESS,
            Err(error) => error,
        };
        SyncGroupResponse { error_code, ..SyncGroupResponse::default() }
    }

    /// Answered from memory.
    pub async fn heartbeat(
        &self,
        caller: &Caller,
        _version: i16,
        request: HeartbeatRequest,
    ) -> HeartbeatResponse {
        let HeartbeatRequest { group_id, generation_id, member_id, group_instance_id } = &request;
        let who = Identity { member_id, instance_id: group_instance_id.as_deref() };
        let heard = self.for_member(caller, group_id).await.and_then(|coordinator| {
            coordinator.with(|table| {
                let beat = table.step(group_id, now(), |group, step| {
                    group.heartbeat(who, *generation_id, step.now)
                });
                beat.ok_or(ErrorCode::UNKNOWN_MEMBER_ID)
            })
        });
        let error_code = match heard {
            // As in Kafka: the member's session will start anew when its group is loaded.
            Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS) => ErrorCode::NONE,
            Ok(code) | Err(code) => code,
        };
        HeartbeatResponse { throttle_time_ms: 0, error_code }
    }

    /// Removes one member, or from version 3 on several.
    pub async fn leave_group(
        &self,
        caller: &Caller,
        version: i16,
        request: LeaveGroupRequest,
    ) -> LeaveGroupResponse {
        let LeaveGroupRequest { group_id, member_id, mut members } = request;
        if version < 3 {
            members = vec![MemberIdentity { member_id, ..MemberIdentity::default() }];
        }
        let mut response = LeaveGroupResponse::default();
        match self.leave(caller, &group_id, &members).await {
            Err(error) => response.error_code = error,
            Ok(codes) if version < 3 => response.error_code = codes[0],
            Ok(codes) => {
                for (MemberIdentity { member_id, group_instance_id, .. }, error_code) in
                    members.into_iter().zip(codes)
                {
                    response.members.push(MemberResponse {
                        member_id,
                        group_instance_id,
                        error_code,
                    });
                }
            }
        }
        response
    }

    async fn join(
        &self,
        caller: &Caller,
        version: i16,
        request: JoinGroupRequest,
    ) -> Result<JoinGroupResponse, ErrorCode> {
        check_member(caller, &request.group_id)?;
        check_join(&request)?;
        let coordinator = self.of_group(&request.group_id).await?;
        let (id, is_disk_full) = (request.group_id.clone(), self.is_disk_full());
        let join = join_of(caller, version, request, coordinator.term);
        answer(coordinator.with(|table| table.join(&id, join, is_disk_full, now()))?).await
    }

    async fn leave(
        &self,
        caller: &Caller,
        group: &str,
        members: &[MemberIdentity],
    ) -> Result<Vec<ErrorCode>, ErrorCode> {
        let coordinator = self.for_member(caller, group).await?;
        if members.len() > MEMBERS_MAX {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        let identities = members.iter().map(|it| Identity {
            member_id: &it.member_id,
            instance_id: it.group_instance_id.as_deref(),
        });
        let leaving: Vec<_> = identities.collect();
        let codes = coordinator.with(|table| {
            Ok(table.step(group, now(), |group, step| group.leave(&leaving, step)))
        })?;
        Ok(codes.unwrap_or_else(|| vec![ErrorCode::UNKNOWN_MEMBER_ID; members.len()]))
    }

    async fn for_member(
        &self,
        caller: &Caller,
        group: &str,
    ) -> Result<Arc<Coordinator>, ErrorCode> {
        check_member(caller, group)?;
        self.of_group(group).await
    }
}

/// The empty group id may have offsets, but no members.
fn check_member(caller: &Caller, group: &str) -> Result<(), ErrorCode> {
    check_right(caller, Operation::Read, group)?;
    (!group.is_empty()).then_some(()).ok_or(ErrorCode::INVALID_GROUP_ID)
}

fn check_join(request: &JoinGroupRequest) -> Result<(), ErrorCode> {
    let JoinGroupRequest { protocols, protocol_type, group_instance_id, .. } = request;
    let mut names =
        protocols.iter().map(|it| &it.name).chain([protocol_type]).chain(group_instance_id);
    if !SESSION_TIMEOUTS_MS.contains(&request.session_timeout_ms) {
        Err(ErrorCode::INVALID_SESSION_TIMEOUT)
    } else if protocols.len() > PROTOCOLS_MAX || names.any(|name| name.len() > NAME_BYTES_MAX) {
        Err(ErrorCode::INVALID_REQUEST)
    } else if protocols.iter().map(|it| it.metadata.len()).sum::<usize>() > GROUP_BYTES_MAX {
        Err(ErrorCode::GROUP_MAX_SIZE_REACHED)
    } else {
        Ok(())
    }
}

/// Copies the metadata, because a slice would keep the whole request in memory.
fn join_of(caller: &Caller, version: i16, request: JoinGroupRequest, term: Term) -> Join {
    let cut = (0..=CLIENT_ID_BYTES_MAX).rev().find_map(|bytes| caller.client_id.get(..bytes));
    let (client_id, is_id_fresh) = (cut.unwrap_or_default(), request.member_id.is_empty());
    let id = match is_id_fresh {
        true => member_id::fresh(request.group_instance_id.as_deref().unwrap_or(client_id), term),
        false => request.member_id,
    };
    let rebalance_timeout_ms =
        if version == 0 { request.session_timeout_ms } else { request.rebalance_timeout_ms };
    let protocols = request
        .protocols
        .into_iter()
        .map(|it| Protocol { name: it.name, metadata: Bytes::copy_from_slice(&it.metadata) });
    let member = StoredMember {
        id,
        instance_id: request.group_instance_id,
        client_id: client_id.to_owned(),
        client_host: format!("/{}", caller.peer.ip().to_canonical()),
        session_timeout_ms: request.session_timeout_ms.try_into().unwrap_or(0),
        rebalance_timeout_ms: rebalance_timeout_ms.try_into().unwrap_or(0),
        protocols: protocols.collect(),
        assignment: Bytes::new(),
    };
    let (is_id_required, may_skip_assignment) = (version >= 4, version >= 9);
    Join {
        member,
        is_id_fresh,
        is_id_required,
        may_skip_assignment,
        protocol_type: request.protocol_type,
    }
}
