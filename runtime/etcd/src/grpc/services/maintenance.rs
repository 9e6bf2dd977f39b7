//! `etcdserverpb.Maintenance`: the state of one keyspace on this node.

use std::time::Duration;

use polyraft::{GroupStatus, Health, NodeId, Role, StorageError, with_causes};
use tonic::{Request, Response, Status};

use super::snapshot;
use crate::grpc::etcd_version::{ETCD_API_VERSION, ETCD_MINOR_VERSION};
use crate::keyspace::handle::KeyspaceHandle;
use crate::keyspace::{deletions, reads};
use crate::limits::Limit;
use crate::messages::etcdserverpb::alarm_request::AlarmAction;
use crate::messages::etcdserverpb::downgrade_request::DowngradeAction;
use crate::messages::etcdserverpb::maintenance_server::Maintenance;
use crate::messages::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    DowngradeInfo, DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest,
    HashResponse, MoveLeaderRequest, MoveLeaderResponse, SnapshotRequest, SnapshotResponse,
    StatusRequest, StatusResponse,
};
use crate::routing::keyspaces::Keyspaces;
use crate::wire::received::Received;

/// What the size of a keyspace on disk is a multiple of.
const PAGE_BYTES: u64 = 4_096;
/// Longest that a defragmentation waits for what was applied to reach the file.
const SETTLE_MAX: Duration = Duration::from_secs(30);
/// Longest that a leadership transfer takes.
const TRANSFER_MAX: Duration = Duration::from_secs(5);
/// Between two checks of who leads.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The Maintenance service. Every answer is this replica's own: that is what it is asked for.
pub(crate) struct MaintenanceService(pub Keyspaces);

#[tonic::async_trait]
impl Maintenance for MaintenanceService {
    /// The alarm `NOSPACE` ends by itself once there is space: there is nothing to clear.
    async fn alarm(
        &self,
        request: Request<AlarmRequest>,
    ) -> Result<Response<AlarmResponse>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let action = request.into_inner().action();
        if action != AlarmAction::Get {
            keyspace.require_root(true).await?;
        }
        if action == AlarmAction::Activate {
            return Err(Status::unimplemented("polyraft: alarms cannot be activated"));
        }
        let extent = keyspace.require_identity(true).await?;
        let is_reported = action == AlarmAction::Get && keyspace.is_full(&extent);
        let alarm =
            AlarmMember { member_id: self.0.node().id().get(), alarm: AlarmType::Nospace.into() };
        let alarms = is_reported.then_some(alarm).into_iter().collect();
        Ok(Response::new(AlarmResponse { header: keyspace.header_at(extent.revision), alarms }))
    }

    async fn status(
        &self,
        request: Request<StatusRequest>,
    ) -> Result<Response<StatusResponse>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let extent = keyspace.require_identity(true).await?;
        let mut group = keyspace.group().status();
        if let Some((leader, term)) = self.0.node().fitness().leader_by_detour(group.group) {
            (group.leader, group.term) = (Some(leader), term);
        }
        let mut response = status_response(&group, extent.bytes);
        if keyspace.is_full(&extent) {
            let node = self.0.node().id();
            response.errors.push(format!("memberID:{node} alarm:NOSPACE "));
        }
        Ok(Response::new(StatusResponse {
            header: keyspace.header_at(extent.revision),
            db_size_quota: i64::try_from(keyspace.quota).unwrap_or(i64::MAX),
            ..response
        }))
    }

    async fn hash(&self, request: Request<HashRequest>) -> Result<Response<HashResponse>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let HashKvResponse { header, hash, .. } =
            hash_kv(&keyspace, HashKvRequest::default()).await?;
        // Never 0, which clients take for no answer.
        Ok(Response::new(HashResponse {
            header,
            hash: crc_fast::crc32_iscsi(&hash.to_be_bytes()).max(1),
        }))
    }

    async fn hash_kv(
        &self,
        request: Request<HashKvRequest>,
    ) -> Result<Response<HashKvResponse>, Status> {
        let keyspace = self.0.pick(&request).await?;
        Ok(Response::new(hash_kv(&keyspace, request.into_inner()).await?))
    }

    /// Of the file that all keyspaces of this node share.
    async fn defragment(
        &self,
        request: Request<DefragmentRequest>,
    ) -> Result<Response<DefragmentResponse>, Status> {
        let keyspace = self.0.pick(&request).await?;
        keyspace.require_root(true).await?;
        settle(&keyspace).await?;
        let _turn = self.0.commons.defragmentations.turn(keyspace.group().id()).await?;
        self.0.node().defragment().await.map_err(|error| match error {
            StorageError::Full { what } => {
                Limit::Disk.refuse(format!("polyraft: no room to defragment on {what}"))
            }
            error => Status::internal(format!("polyraft: {}", with_causes(&error))),
        })?;
        let header = keyspace.header(Some(keyspace.position(true).await?));
        Ok(Response::new(DefragmentResponse { header }))
    }

    type SnapshotStream = Received<Result<SnapshotResponse, Status>>;

    async fn snapshot(
        &self,
        request: Request<SnapshotRequest>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        let keyspace = self.0.pick(&request).await?;
        keyspace.require_root(true).await?;
        let turn = self.0.commons.snapshots.turn(keyspace.group().id()).await?;
        Ok(Response::new(snapshot::of(keyspace, turn)))
    }

    async fn move_leader(
        &self,
        request: Request<MoveLeaderRequest>,
    ) -> Result<Response<MoveLeaderResponse>, Status> {
        let keyspace = self.0.pick(&request).await?;
        keyspace.require_root(true).await?;
        let (group, to) = (keyspace.group(), NodeId::new(request.into_inner().target_id));
        if group.status().role != Role::Leader {
            return Err(Status::failed_precondition("etcdserver: not leader"));
        }
        let mut status = group.status();
        if !group.transfer_leader(to) && status.leader != Some(to) {
            return Err(Status::failed_precondition("etcdserver: bad leader transferee"));
        }
        let until = tokio::time::Instant::now() + TRANSFER_MAX;
        while status.leader != Some(to) {
            if tokio::time::Instant::now() > until {
                return Err(Status::unavailable("etcdserver: request timed out"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            status = group.status();
        }
        let header = keyspace.header(Some(keyspace.position(true).await?));
        Ok(Response::new(MoveLeaderResponse { header }))
    }

    /// There is no older release to go to, and so nothing to cancel.
    async fn downgrade(
        &self,
        request: Request<DowngradeRequest>,
    ) -> Result<Response<DowngradeResponse>, Status> {
        self.0.pick(&request).await?.require_root(true).await?;
        Err(no_downgrade(&request.into_inner()))
    }
}

fn no_downgrade(request: &DowngradeRequest) -> Status {
    let is_number = |part: &str| part.parse::<u32>().is_ok();
    let release = request.version.split(['-', '+']).next().unwrap_or_default();
    // As in 3.4 or 3.4.1.
    let is_version =
        matches!(release.split('.').count(), 2 | 3) && release.split('.').all(is_number);
    match DowngradeAction::try_from(request.action) {
        Err(_) => Status::unknown("etcdserver: unknown method"),
        Ok(DowngradeAction::Cancel) => {
            Status::failed_precondition("etcdserver: no inflight downgrade job")
        }
        Ok(_) if is_version => {
            Status::invalid_argument("etcdserver: invalid downgrade target version")
        }
        Ok(_) => Status::invalid_argument("etcdserver: wrong downgrade target version format"),
    }
}

async fn hash_kv(
    keyspace: &KeyspaceHandle,
    request: HashKvRequest,
) -> Result<HashKvResponse, Status> {
    let (mut response, _) = reads::hash(keyspace, request).await?;
    response.header = keyspace.header(response.header);
    Ok(response)
}

/// Waits until this node's file has what a compaction before the call frees: operators defragment right after one.
async fn settle(keyspace: &KeyspaceHandle) -> Result<(), Status> {
    let group = keyspace.group();
    let swept = async {
        while keyspace.extent(true).await.is_ok_and(|extent| extent.has_garbage) {
            tokio::time::sleep(10 * POLL_INTERVAL).await;
        }
    };
    // A keyspace that is compacted all the time always has some garbage.
    let _ = tokio::time::timeout(SETTLE_MAX, swept).await;
    deletions::flushed(group, SETTLE_MAX).await.then_some(()).ok_or_else(|| {
        Limit::Disk.refuse(format!(
            "polyraft: the keyspace's state was not written within {SETTLE_MAX:?}; is the disk full? See /readyz"
        ))
    })
}

/// What etcd would call the size of the file. Keyspaces share one, whose free pages belong to none of them.
pub(crate) fn file_bytes(used_bytes: u64) -> u64 {
    (used_bytes + 1).next_multiple_of(PAGE_BYTES)
}

fn status_response(group: &GroupStatus, used_bytes: u64) -> StatusResponse {
    let mut errors = Vec::new();
    match &group.health {
        Health::Healthy => {}
        Health::Restarting => errors.push("polyraft: restarting".to_owned()),
        Health::Faulted(reason) => errors.push(format!("polyraft: faulted: {reason}")),
        Health::Stopped => errors.push("polyraft: stopped".to_owned()),
    }
    if group.leader.is_none() {
        errors.push("etcdserver: no leader".to_owned());
    }
    let size = |bytes| i64::try_from(bytes).unwrap_or(i64::MAX);
    StatusResponse {
        header: None,
        version: ETCD_API_VERSION.to_owned(),
        db_size: size(file_bytes(used_bytes)),
        leader: group.leader.map_or(0, |leader| leader.get()),
        raft_index: group.commit.get(),
        raft_term: group.term.get(),
        raft_applied_index: group.applied.get(),
        errors,
        db_size_in_use: size(used_bytes),
        is_learner: group.configuration.learners.contains(&group.replica),
        storage_version: ETCD_MINOR_VERSION.to_owned(),
        db_size_quota: 0,
        downgrade_info: Some(DowngradeInfo::default()),
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn downgrades_are_refused_in_etcds_words() {
        let refused = |action: i32, version: &str| {
            let status = no_downgrade(&DowngradeRequest { action, version: version.to_owned() });
            (status.code(), status.message().trim_start_matches("etcdserver: ").to_owned())
        };
        let target = (Code::InvalidArgument, "invalid downgrade target version".to_owned());
        let format = (Code::InvalidArgument, "wrong downgrade target version format".to_owned());
        assert_eq!([refused(0, "3.4"), refused(1, "3.4.1-rc")], [target.clone(), target]);
        assert_eq!([refused(0, "3"), refused(1, "three.four")], [format.clone(), format]);
        let cancelled = (Code::FailedPrecondition, "no inflight downgrade job".to_owned());
        assert_eq!(refused(2, ""), cancelled);
    }
}
