//! `etcdserverpb.KV`.

use tonic::{Request, Response, Status};

use super::range_stream;
use crate::background::compactor::pause_after_sweep;
use crate::keyspace::handle::{KeyspaceHandle, Source, mismatched};
use crate::keyspace::{reads, validate};
use crate::limits::room::{Room, in_room};
use crate::limits::statuses;
use crate::messages::etcdserverpb::kv_server::Kv;
use crate::messages::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, TxnRequest, TxnResponse,
};
use crate::messages::keyspace::answer::Kind as AnswerKind;
use crate::messages::keyspace::command::Kind as CommandKind;
use crate::messages::keyspace::{Sweep, Swept};
use crate::routing::keyspaces::Keyspaces;
use crate::wire::received::Received;

/// The KV service over all keyspaces of a node.
pub(crate) struct KvService(pub Keyspaces);

#[tonic::async_trait]
impl Kv for KvService {
    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let request = request.into_inner();
        validate::check_range(&request)?;
        range_in_room(&keyspace, &request).await.map(in_room)
    }

    type RangeStreamStream = Received<Result<RangeStreamResponse, Status>>;

    async fn range_stream(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let keyspace = self.0.pick(&request).await?;
        range_stream::of(keyspace, request.into_inner()).await.map(Response::new)
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let request = request.into_inner();
        validate::check_put(&request)?;
        if request.prev_kv || request.ignore_value {
            return Box::pin(put_in_room(&keyspace, request)).await.map(in_room);
        }
        match keyspace.propose(CommandKind::Put(request)).await? {
            (AnswerKind::Put(mut response), term) => {
                response.header = keyspace.header_in(response.header, term);
                Ok(Response::new(response))
            }
            _ => Err(mismatched()),
        }
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let request = request.into_inner();
        validate::check_delete_range(&request)?;
        delete_range_in_room(&keyspace, request).await.map(in_room)
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let request = request.into_inner();
        validate::check_txn_within(&request, keyspace.commons().bounds.txn_ops_max)?;
        txn_in_room(&keyspace, request).await.map(in_room)
    }

    async fn compact(
        &self,
        request: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let request = request.into_inner();
        keyspace.require_root(false).await?;
        match keyspace.propose(CommandKind::Compact(request)).await? {
            (AnswerKind::Compact(mut response), term) => {
                if request.physical {
                    sweep_all(&keyspace).await.map_err(statuses::after_effect)?;
                }
                response.header = keyspace.header_in(response.header, term);
                Ok(Response::new(response))
            }
            _ => Err(mismatched()),
        }
    }
}

/// Answers a range, which must be valid.
pub(crate) async fn range(
    keyspace: &KeyspaceHandle,
    request: RangeRequest,
) -> Result<RangeResponse, Status> {
    Ok(range_in_room(keyspace, &request).await?.0)
}

async fn range_in_room(
    keyspace: &KeyspaceHandle,
    request: &RangeRequest,
) -> Result<(RangeResponse, Room), Status> {
    let (mut response, room) = reads::range(keyspace, request).await?;
    response.header = keyspace.header(response.header);
    Ok((response, room))
}

async fn put_in_room(
    keyspace: &KeyspaceHandle,
    request: PutRequest,
) -> Result<(PutResponse, Room), Status> {
    match keyspace.write(CommandKind::Put(request)).await? {
        (AnswerKind::Put(mut response), term, room) => {
            response.header = keyspace.header_in(response.header, term);
            Ok((response, room))
        }
        _ => Err(mismatched()),
    }
}

/// Deletes a range, which must be valid.
pub(crate) async fn delete_range(
    keyspace: &KeyspaceHandle,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Status> {
    Ok(delete_range_in_room(keyspace, request).await?.0)
}

async fn delete_range_in_room(
    keyspace: &KeyspaceHandle,
    request: DeleteRangeRequest,
) -> Result<(DeleteRangeResponse, Room), Status> {
    match keyspace.write(CommandKind::DeleteRange(request)).await? {
        (AnswerKind::DeleteRange(mut response), term, room) => {
            response.header = keyspace.header_in(response.header, term);
            Ok((response, room))
        }
        _ => Err(mismatched()),
    }
}

/// Carries out a transaction, which must be valid. One that cannot write is a read: it costs no log entry.
pub(crate) async fn txn(
    keyspace: &KeyspaceHandle,
    request: TxnRequest,
) -> Result<TxnResponse, Status> {
    Ok(txn_in_room(keyspace, request).await?.0)
}

async fn txn_in_room(
    keyspace: &KeyspaceHandle,
    request: TxnRequest,
) -> Result<(TxnResponse, Room), Status> {
    let (mut response, term, room) = if validate::is_read_only(&request) {
        let source = Source::of(validate::is_serializable(&request));
        let (response, room) = reads::txn(keyspace, &request, source).await?;
        (response, 0, room)
    } else {
        let (answer, term, room) = keyspace.write(CommandKind::Txn(request)).await?;
        let AnswerKind::Txn(response) = answer else { return Err(mismatched()) };
        (response, term, room)
    };
    response.header = keyspace.header_in(response.header, term);
    Ok((response, room))
}

/// Waits until the compacted rows are freed, in steps that leave room for other commands.
async fn sweep_all(keyspace: &KeyspaceHandle) -> Result<(), Status> {
    loop {
        let began = tokio::time::Instant::now();
        match keyspace.propose(CommandKind::Sweep(Sweep {})).await? {
            (AnswerKind::Swept(Swept { more: true }), _) => {
                pause_after_sweep(keyspace.group(), began, true).await
            }
            (AnswerKind::Swept(Swept { more: false }), _) => return Ok(()),
            _ => return Err(mismatched()),
        }
    }
}
