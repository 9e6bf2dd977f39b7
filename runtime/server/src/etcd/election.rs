//! `v3electionpb.Election`: one leader at a time, with a value that others can see.

use std::pin::Pin;

use bytes::Bytes;
use futures_core::Stream;
use tokio::sync::mpsc;
use tonic::{Request, Response, Status};

use super::keyspaces::{KeyspaceHandle, Keyspaces};
use super::kv::{range, txn};
use super::queue::{self, op};
use super::received::Received;
use super::watch::{Interest, Notice, outbox};
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{DeleteRangeRequest, PutRequest, ResponseHeader, TxnRequest};
use crate::proto::v3electionpb::election_server::Election;
use crate::proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};

/// Leaders that an observer may be behind.
const QUEUE_MAX: usize = 16;

/// The Election service.
pub(super) struct ElectionService(pub Keyspaces);

#[tonic::async_trait]
impl Election for ElectionService {
    async fn campaign(
        &self,
        request: Request<CampaignRequest>,
    ) -> Result<Response<CampaignResponse>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let CampaignRequest { name, lease, value } = request.into_inner();
        let place = queue::take_turn(&self.0, &keyspace, (&name, lease), value).await?;
        let header = keyspace.header(Some(keyspace.position(false).await?));
        let (rev, lease) = (place.revision, place.lease);
        let leader = LeaderKey { name, key: place.keep(), rev, lease };
        Ok(Response::new(CampaignResponse { header, leader: Some(leader) }))
    }

    async fn proclaim(
        &self,
        request: Request<ProclaimRequest>,
    ) -> Result<Response<ProclaimResponse>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let ProclaimRequest { leader, value } = request.into_inner();
        let header = proclaim(&keyspace, &named(leader)?, value).await?;
        Ok(Response::new(ProclaimResponse { header }))
    }

    async fn leader(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<LeaderResponse>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let found = range(&keyspace, queue::first_of(&request.into_inner().name)).await?;
        match found.kvs.into_iter().next() {
            Some(kv) => Ok(Response::new(LeaderResponse { header: found.header, kv: Some(kv) })),
            None => Err(Status::unknown("election: no leader")),
        }
    }

    type ObserveStream = Pin<Box<dyn Stream<Item = Result<LeaderResponse, Status>> + Send>>;

    async fn observe(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let (out, leaders) = mpsc::channel(QUEUE_MAX);
        let (keyspaces, name) = (self.0.clone(), request.into_inner().name);
        let turn = keyspace.stream_turn()?;
        tokio::spawn(async move {
            let _turn = turn;
            let ended = tokio::select! {
                ended = observe(&keyspaces, &keyspace, &name, &out) => ended,
                status = keyspaces.stream_end(&keyspace) => Err(status),
                () = out.closed() => return,
            };
            if let Err(status) = ended {
                let _ = out.send(Err(status)).await;
            }
        });
        Ok(Response::new(Box::pin(Received(leaders))))
    }

    async fn resign(
        &self,
        request: Request<ResignRequest>,
    ) -> Result<Response<ResignResponse>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let LeaderKey { key, rev, .. } = named(request.into_inner().leader)?;
        let delete = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
        let request = TxnRequest {
            compare: vec![queue::created_at(&key, rev)],
            success: vec![op(Op::RequestDeleteRange(delete))],
            failure: Vec::new(),
        };
        let response = txn(&keyspace, request).await?;
        Ok(Response::new(ResignResponse { header: response.header }))
    }
}

fn named(leader: Option<LeaderKey>) -> Result<LeaderKey, Status> {
    leader
        .filter(|leader| !leader.key.is_empty())
        .ok_or_else(|| Status::unknown("\"leader\" field must be provided"))
}

/// Replaces the value of whoever leads, if that is still `leader`.
async fn proclaim(
    keyspace: &KeyspaceHandle,
    leader: &LeaderKey,
    value: Bytes,
) -> Result<Option<ResponseHeader>, Status> {
    let (key, lease) = (leader.key.clone(), leader.lease);
    let put = PutRequest { key: key.clone(), value, lease, ..PutRequest::default() };
    let request = TxnRequest {
        compare: vec![queue::created_at(&key, leader.rev)],
        success: vec![op(Op::RequestPut(put))],
        failure: Vec::new(),
    };
    let response = txn(keyspace, request).await?;
    match response.succeeded {
        true => Ok(response.header),
        false => Err(Status::unknown("election: not leader")),
    }
}

/// Sends each leader, and each value that it proclaims.
async fn observe(
    keyspaces: &Keyspaces,
    keyspace: &KeyspaceHandle,
    name: &[u8],
    out: &mpsc::Sender<Result<LeaderResponse, Status>>,
) -> Result<(), Status> {
    let feed = keyspaces.feeds().of(keyspace);
    let interest = Interest::in_prefix(&queue::prefix_of(name));
    let mut told = 0;
    loop {
        // Only that something has changed matters: one notice that waits is enough.
        let (to, mut notices) = outbox(1);
        let found = range(keyspace, queue::first_of(name)).await?;
        let now = found.header.map_or(0, |header| header.revision);
        let here = keyspace.position(true).await?.revision;
        let _watching = feed.watch(0, interest.clone(), (now + 1, here), to);
        if let Some(kv) = found.kvs.into_iter().next().filter(|kv| kv.mod_revision != told) {
            told = kv.mod_revision;
            let leader = LeaderResponse { header: found.header, kv: Some(kv) };
            if out.send(Ok(leader)).await.is_err() {
                return Ok(());
            }
        }
        if let Some(Notice::End(status)) = notices.recv().await {
            return Err(status);
        }
    }
}
