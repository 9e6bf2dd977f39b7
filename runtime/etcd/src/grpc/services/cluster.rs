//! `etcdserverpb.Cluster`: who serves a keyspace.

use std::time::Duration;

use polyraft::{Configuration, LogIndex};
use tonic::{Request, Response, Status};

use super::members::{self as changes, client_of, members, noted};
use crate::keyspace::handle::KeyspaceHandle;
use crate::keyspace::redirect::REFUSAL_PAUSE;
use crate::limits::statuses;
use crate::messages::etcdserverpb::cluster_server::Cluster;
use crate::messages::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};
use crate::routing::keyspaces::Keyspaces;

/// A node that is cut off lists the members that it knows for this long.
const MEMBERS_AGE_MAX: Duration = Duration::from_secs(10);

/// The Cluster service: a member is a node with a replica of the keyspace.
pub(crate) struct ClusterService(pub Keyspaces);

#[tonic::async_trait]
impl Cluster for ClusterService {
    async fn member_list(
        &self,
        request: Request<MemberListRequest>,
    ) -> Result<Response<MemberListResponse>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let is_linearizable = request.into_inner().linearizable;
        // A replica that has applied nothing yet knows no users, and cannot be read.
        let is_blank =
            keyspace.group().is_here() && keyspace.group().status().applied == LogIndex::ZERO;
        let revision = match is_blank && !is_linearizable {
            true => 0,
            false => keyspace.require_identity(!is_linearizable).await?.revision,
        };
        let configuration = keyspace.group().status().configuration;
        if may_be_outdated(&keyspace, &configuration) {
            tokio::time::sleep(REFUSAL_PAUSE).await;
            return Err(statuses::no_connection());
        }
        let members = members(&self.0, &configuration);
        Ok(Response::new(MemberListResponse { header: keyspace.header_at(revision), members }))
    }

    async fn member_add(
        &self,
        request: Request<MemberAddRequest>,
    ) -> Result<Response<MemberAddResponse>, Status> {
        let client = client_of(&self.0, &request);
        noted(&self.0, "MemberAdd", client, changes::add(&self.0, request).await).await
    }

    async fn member_remove(
        &self,
        request: Request<MemberRemoveRequest>,
    ) -> Result<Response<MemberRemoveResponse>, Status> {
        let client = client_of(&self.0, &request);
        noted(&self.0, "MemberRemove", client, changes::remove(&self.0, request).await).await
    }

    async fn member_update(
        &self,
        request: Request<MemberUpdateRequest>,
    ) -> Result<Response<MemberUpdateResponse>, Status> {
        let client = client_of(&self.0, &request);
        noted(&self.0, "MemberUpdate", client, changes::update(&self.0, request).await).await
    }

    async fn member_promote(
        &self,
        request: Request<MemberPromoteRequest>,
    ) -> Result<Response<MemberPromoteResponse>, Status> {
        let client = client_of(&self.0, &request);
        noted(&self.0, "MemberPromote", client, changes::promote(&self.0, request).await).await
    }
}

/// Whether this node may have missed a change of members. Clients would take its list for their endpoints.
fn may_be_outdated(keyspace: &KeyspaceHandle, known: &Configuration) -> bool {
    let node = &keyspace.commons.node;
    if node.fitness().is_cut_off_from(keyspace.group.id()) {
        return node.fitness().metadata_age().is_none_or(|age| age >= MEMBERS_AGE_MAX);
    }
    // A replica that is stuck applies no change, but its node still follows the registry.
    let known = known.members.iter().map(|member| member.node).collect();
    !node.fitness().keeps_up(node.id())
        && node.metadata().assignment(keyspace.group.id()).is_some_and(|it| it.nodes() != known)
}
