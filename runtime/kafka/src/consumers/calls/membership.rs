//! FindCoordinator, JoinGroup, SyncGroup, Heartbeat and LeaveGroup.
//!
//! Not here: the protocol's states (`group`).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft::{Term, Topic};
use tokio::task::consume_budget;
use tokio::time::{Instant, sleep};

use super::{check_right, check_sight, code};
use crate::cluster::{Broker, Unavailable};
use crate::consumers::coordinator::{Coordinator, answer, now};
use crate::consumers::coordinators::{Coordinators, partition_of};
use crate::consumers::group::{Identity, Join, member_id};
use crate::consumers::limits::{
    CLIENT_ID_BYTES_MAX, GROUP_BYTES_MAX, MEMBERS_MAX, NAME_BYTES_MAX, PROTOCOLS_MAX,
    SESSION_TIMEOUTS_MS,
};
use crate::consumers::rows::{Protocol, StoredMember};
use crate::protocol::ErrorCode;
use crate::protocol::find_coordinator::{
    Coordinator as Named, FindCoordinatorRequest, FindCoordinatorResponse,
};
use crate::protocol::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use crate::protocol::join_group::{JoinGroupRequest, JoinGroupResponse};
use crate::protocol::leave_group::{
    LeaveGroupRequest, LeaveGroupResponse, MemberIdentity, MemberResponse,
};
use crate::protocol::sync_group::{SyncGroupRequest, SyncGroupResponse};
use crate::security::{Caller, Operation};
use crate::transactions::{self, ID_BYTES_MAX, Transactions};

/// FindCoordinator's key types.
const GROUP_KEY: i8 = 0;
const TRANSACTION_KEY: i8 = 1;
/// Longest that FindCoordinator waits for an election, and the time between two checks.
const ELECTION_WAIT_MAX: Duration = Duration::from_secs(2);
const ELECTION_POLL: Duration = Duration::from_millis(50);
/// From this version on, it has a list of keys.
const WITH_MANY_KEYS: i16 = 4;

/// The internal topic, and until when its elections are waited for.
struct Search {
    topic: Result<Topic, Unavailable>,
    end: Instant,
}

impl Coordinators {
    /// Names the leader of each group's partition. The first call creates the internal topic.
    pub async fn find_coordinator(
        &self,
        caller: &Caller,
        version: i16,
        request: FindCoordinatorRequest,
    ) -> FindCoordinatorResponse {
        let keys =
            if version < WITH_MANY_KEYS { vec![request.key] } else { request.coordinator_keys };
        let (mut search, mut coordinators) = (None, Vec::new());
        for key in keys {
            consume_budget().await;
            let found = match self.check_key(caller, request.key_type, &key) {
                Ok(()) => self.find(caller, (request.key_type, &key), &mut search).await,
                Err(refusal) => Err(refusal),
            };
            let (error_code, error_message, node_id, host, port) = match found {
                Ok(Broker { id, host, port, .. }) => (ErrorCode::NONE, None, id, host, port),
                Err((error, message)) => (error, Some(message), -1, String::new(), -1),
            };
            coordinators.push(Named { key, node_id, host, port, error_code, error_message });
        }
        match coordinators.pop_if(|_| version < WITH_MANY_KEYS) {
            Some(Named { error_code, error_message, node_id, host, port, .. }) => {
                FindCoordinatorResponse {
                    error_code,
                    error_message,
                    node_id,
                    host,
                    port,
                    ..Default::default()
                }
            }
            None => FindCoordinatorResponse { coordinators, ..Default::default() },
        }
    }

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

    fn check_key(
        &self,
        caller: &Caller,
        key_type: i8,
        key: &str,
    ) -> Result<(), (ErrorCode, String)> {
        if key_type != TRANSACTION_KEY {
            return check_group_key(caller, key_type, key);
        }
        let may =
            Transactions::new(self.cluster.clone()).check_may(caller, Operation::Describe, key);
        may.map_err(|why| (ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED, why))?;
        let rule = || {
            format!("the transactional id has {} bytes; 1 to {ID_BYTES_MAX} are allowed", key.len())
        };
        (1..=ID_BYTES_MAX)
            .contains(&key.len())
            .then_some(())
            .ok_or_else(|| (ErrorCode::INVALID_REQUEST, rule()))
    }

    /// The keys of one request share a `search`, and so its waits.
    async fn find(
        &self,
        caller: &Caller,
        (key_type, key): (i8, &str),
        search: &mut Option<Search>,
    ) -> Result<Broker, (ErrorCode, String)> {
        let unavailable = |why| (ErrorCode::COORDINATOR_NOT_AVAILABLE, why);
        let Search { topic, end } = match search {
            Some(search) => search,
            None => {
                let topic = async {
                    self.cluster.ready().await?;
                    match key_type {
                        GROUP_KEY => self.cluster.groups_topic().await,
                        _ => self.cluster.transactions_topic().await,
                    }
                };
                search
                    .insert(Search { topic: topic.await, end: Instant::now() + ELECTION_WAIT_MAX })
            }
        };
        let topic = topic.as_ref().map_err(|it| unavailable(it.0.clone()))?;
        let index =
            if key_type == GROUP_KEY { partition_of(key) } else { transactions::partition_of(key) };
        loop {
            let leader =
                self.cluster.node.partition(topic, index).and_then(|it| self.cluster.leader(&it));
            match leader.and_then(|(node, _)| self.cluster.broker(node, caller.listener.as_deref()))
            {
                Some(broker) => return Ok(broker),
                None if Instant::now() < *end => sleep(ELECTION_POLL).await,
                None => break,
            }
        }
        let name = topic.name();
        Err(unavailable(format!(
            "partition {index} of {name} has no leader that serves Kafka's clients"
        )))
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

fn check_group_key(caller: &Caller, key_type: i8, key: &str) -> Result<(), (ErrorCode, String)> {
    let (sight, bytes) = (code(check_sight(caller, key)), key.len());
    Err(match key_type {
        GROUP_KEY if sight != ErrorCode::NONE => {
            (sight, "the user has no grant on this group".into())
        }
        GROUP_KEY if bytes > NAME_BYTES_MAX => (
            ErrorCode::INVALID_GROUP_ID,
            format!("the group id has {bytes} bytes; {NAME_BYTES_MAX} are allowed"),
        ),
        GROUP_KEY => return Ok(()),
        _ => (ErrorCode::INVALID_REQUEST, format!("the key type {key_type} is not supported")),
    })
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
