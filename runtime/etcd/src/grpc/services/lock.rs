//! `v3lockpb.Lock`: locks that end with a lease.

use tonic::{Request, Response, Status};

use super::kv::delete_range;
use super::queue;
use crate::keyspace::validate;
use crate::messages::etcdserverpb::DeleteRangeRequest;
use crate::messages::v3lockpb::lock_server::Lock;
use crate::messages::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use crate::routing::keyspaces::Keyspaces;

/// The Lock service.
pub(crate) struct LockService(pub Keyspaces);

#[tonic::async_trait]
impl Lock for LockService {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let LockRequest { name, lease } = request.into_inner();
        let (place, header) =
            queue::take_turn(&self.0, &keyspace, (&name, lease), Default::default()).await?;
        Ok(Response::new(LockResponse { header, key: place.keep() }))
    }

    async fn unlock(
        &self,
        request: Request<UnlockRequest>,
    ) -> Result<Response<UnlockResponse>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let delete = DeleteRangeRequest { key: request.into_inner().key, ..Default::default() };
        validate::check_delete_range(&delete)?;
        let header = delete_range(&keyspace, delete).await?.header;
        Ok(Response::new(UnlockResponse { header }))
    }
}
