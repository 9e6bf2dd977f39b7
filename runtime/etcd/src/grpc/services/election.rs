//! `v3electionpb.Election`: one leader at a time, with a value that others can see.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use tonic::{Code, Request, Response, Status};

use super::kv::{range, txn};
use super::queue::{self, op};
use crate::keyspace::handle::KeyspaceHandle;
use crate::messages::etcdserverpb::request_op::Request as Op;
use crate::messages::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, ResponseHeader, TxnRequest,
};
use crate::messages::mvccpb::event::EventType;
use crate::messages::mvccpb::{Event, KeyValue};
use crate::messages::v3electionpb::election_server::Election;
use crate::messages::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use crate::routing::keyspaces::Keyspaces;
use crate::watch::feed::Feed;
use crate::watch::interest::Interest;
use crate::watch::notice::Notice;
use crate::watch::outbox::outbox;
use crate::wire::received::{Received, Sender, produced};

/// Leaders that an observer may be behind.
const QUEUE_MAX: usize = 16;

/// The Election service.
pub(crate) struct ElectionService(pub Keyspaces);

#[tonic::async_trait]
impl Election for ElectionService {
    async fn campaign(
        &self,
        request: Request<CampaignRequest>,
    ) -> Result<Response<CampaignResponse>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let CampaignRequest { name, lease, value } = request.into_inner();
        let (place, header) = queue::take_turn(&self.0, &keyspace, (&name, lease), value).await?;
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

    type ObserveStream = Received<Result<LeaderResponse, Status>>;

    async fn observe(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let (turn, end) = (keyspace.stream_turn()?, self.0.stream_end(&keyspace));
        let (feed, name) = (self.0.feeds().of(&keyspace), request.into_inner().name);
        // A user who may not read the election is refused before the stream begins.
        range(&keyspace, queue::first_of(&name)).await?;
        let room = keyspace.line_room();
        let mut response = Response::new(produced(QUEUE_MAX, |out| async move {
            let (_turn, mut observer) =
                (turn, Observer { keyspace, name, out, leader: None, known: 0 });
            tokio::select! {
                biased;
                status = end => Err(status),
                Err(status) = observer.run(feed) => Err(status),
            }
        }));
        response.extensions_mut().insert(room);
        Ok(response)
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

/// Replaces the value of the current leader, if that is still `leader`.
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

/// Sends each leader of an election, and each value that it proclaims.
struct Observer {
    keyspace: KeyspaceHandle,
    name: Bytes,
    out: Sender<LeaderResponse>,
    /// The key and the revision that were sent last, while that key leads.
    leader: Option<(Bytes, i64)>,
    /// The revision as of which the leader was looked up.
    known: i64,
}

impl Observer {
    async fn run(&mut self, feed: Arc<Feed>) -> Result<Infallible, Status> {
        let interest = Interest::in_prefix(&queue::prefix_of(&self.name));
        let mut permit = feed.permit(&self.keyspace, &interest);
        loop {
            self.look_up(0).await?;
            let ((to, mut notices), here) =
                (outbox(QUEUE_MAX), self.keyspace.position(true).await?);
            let _watching = feed.watch(0, interest.clone(), (self.known + 1, here.revision), to);
            loop {
                let notice = notices.recv().await;
                permit.renew(&self.keyspace).await?;
                match notice {
                    Some(Notice::Events { events, .. }) => self.follow_all(events).await?,
                    Some(Notice::Large { mut events, .. }) => {
                        while !events.is_done() {
                            self.follow_all(events.next_events().await?).await?;
                        }
                    }
                    // A compaction has overtaken the client, which goes on with the present leader.
                    _ => break,
                }
            }
        }
    }

    async fn follow_all(&mut self, events: Vec<Event>) -> Result<(), Status> {
        for event in events {
            let kind = event.r#type();
            self.follow(kind, event.kv.unwrap_or_default()).await?;
        }
        Ok(())
    }

    async fn follow(&mut self, kind: EventType, kv: KeyValue) -> Result<(), Status> {
        let is_leader = self.leader.as_ref().is_none_or(|(key, _)| *key == kv.key);
        match kind {
            _ if !is_leader || kv.mod_revision <= self.known => Ok(()),
            EventType::Put => self.send(kv.mod_revision, kv).await,
            EventType::Delete => match self.look_up(kv.mod_revision).await {
                Err(compacted) if compacted.code() == Code::OutOfRange => self.look_up(0).await,
                looked => looked,
            },
        }
    }

    /// Finds who leads at a revision; 0 is the newest.
    async fn look_up(&mut self, revision: i64) -> Result<(), Status> {
        let first = RangeRequest { revision, ..queue::first_of(&self.name) };
        let mut found = range(&self.keyspace, first).await?;
        self.known =
            if revision > 0 { revision } else { found.header.unwrap_or_default().revision };
        match (found.kvs.pop(), self.leader.take()) {
            (Some(kv), Some(sent)) if sent == (kv.key.clone(), kv.mod_revision) => {
                self.leader = Some(sent)
            }
            (Some(kv), _) => self.send(self.known, kv).await?,
            (None, _) => {}
        }
        Ok(())
    }

    async fn send(&mut self, revision: i64, kv: KeyValue) -> Result<(), Status> {
        self.leader = Some((kv.key.clone(), kv.mod_revision));
        self.out
            .send(LeaderResponse { header: self.keyspace.header_at(revision), kv: Some(kv) })
            .await
    }
}
