//! `etcdserverpb.Cluster`: who serves a keyspace.

use polyraft::LogIndex;
use tonic::{Request, Response, Status};

use super::members::{self as changes, client_of, members, noted};
use crate::messages::etcdserverpb::cluster_server::Cluster;
use crate::messages::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};
use crate::routing::keyspaces::Keyspaces;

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
        let members = members(&self.0, &keyspace.group().status().configuration);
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
