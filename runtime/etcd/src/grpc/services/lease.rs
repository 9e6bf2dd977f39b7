//! `etcdserverpb.Lease`: keys that end with who holds them.
//!
//! Granting and revoking are entries of the log; keeping alive and looking are questions to the leader, which
//! counts the time ([`crate::background::lessor`]).

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use tokio::task::JoinHandle;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::keyspace::handle::{KeyspaceHandle, Source, mismatched};
use crate::keyspace::{deletions, reads};
use crate::limits::room::in_room;
use crate::limits::statuses;
use crate::messages::etcdserverpb::lease_server::Lease;
use crate::messages::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use crate::messages::keyspace::answer::Kind as AnswerKind;
use crate::messages::keyspace::command::Kind as CommandKind;
use crate::messages::keyspace::query::Kind as QueryKind;
use crate::routing::keyspaces::Keyspaces;
use crate::wire::received::{Received, Sender, produced};

/// Keep-alives of one stream that are asked about at once.
const KEPT_AT_ONCE: usize = 256;
/// Answers that wait for a client.
const QUEUE_MAX: usize = 64;
/// Between two checks of whether the cluster can have leases.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Longest that is waited for it.
const READY_MAX: Duration = Duration::from_secs(5);

/// The Lease service.
pub(crate) struct LeaseService(pub Keyspaces);

#[tonic::async_trait]
impl Lease for LeaseService {
    async fn lease_grant(
        &self,
        request: Request<LeaseGrantRequest>,
    ) -> Result<Response<LeaseGrantResponse>, Status> {
        let keyspace = self.0.pick(&request).await?;
        Ok(Response::new(grant(&self.0, &keyspace, request.into_inner()).await?))
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Result<Response<LeaseRevokeResponse>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let (request, mut has_begun) = (request.into_inner(), false);
        loop {
            match keyspace.revoke(request).await {
                Ok((AnswerKind::LeaseRevoke(mut response), term)) => {
                    response.header = keyspace.header_in(response.header, term);
                    return Ok(Response::new(response));
                }
                // It has more keys than one command deletes.
                Ok((AnswerKind::Swept(_), _)) => deletions::settled(&keyspace).await,
                Ok(_) => return Err(mismatched()),
                // The leader has deleted the rest.
                Err(status) if has_begun && status.code() == Code::NotFound => {
                    let position =
                        keyspace.position(false).await.map_err(statuses::after_effect)?;
                    let header = keyspace.header(Some(position));
                    return Ok(Response::new(LeaseRevokeResponse { header }));
                }
                Err(status) if has_begun => return Err(statuses::after_effect(status)),
                Err(status) => return Err(status),
            }
            has_begun = true;
        }
    }

    type LeaseKeepAliveStream = Received<Result<LeaseKeepAliveResponse, Status>>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let (turn, end) = (keyspace.stream_turn()?, self.0.stream_end(&keyspace));
        Ok(Response::new(produced(QUEUE_MAX, |out| async move {
            let _turn = turn;
            tokio::select! {
                biased;
                status = end => Err(status),
                ended = keep_all_alive(&keyspace, request.into_inner(), &out) => ended,
            }
        })))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let (mut response, room) = reads::time_to_live(&keyspace, request.into_inner()).await?;
        response.header = keyspace.header(response.header);
        Ok(in_room((response, room)))
    }

    async fn lease_leases(
        &self,
        request: Request<LeaseLeasesRequest>,
    ) -> Result<Response<LeaseLeasesResponse>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let (mut response, room) = reads::leases(&keyspace, Source::Latest).await?;
        response.header = keyspace.header(response.header);
        Ok(in_room((response, room)))
    }
}

/// Grants a lease, under an id of its own if the request names none.
pub(crate) async fn grant(
    keyspaces: &Keyspaces,
    keyspace: &KeyspaceHandle,
    request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, Status> {
    wait_until_ready(keyspaces).await?;
    let is_free = request.id == 0;
    loop {
        let id = if is_free { next_id() } else { request.id };
        let granted =
            keyspace.propose(CommandKind::LeaseGrant(LeaseGrantRequest { id, ..request }));
        match granted.await {
            Ok((AnswerKind::LeaseGrant(mut response), term)) => {
                response.header = keyspace.header_in(response.header, term);
                return Ok(response);
            }
            Ok(_) => return Err(mismatched()),
            Err(status) if is_free && status.code() == Code::FailedPrecondition => {}
            Err(status) => return Err(status),
        }
    }
}

/// Returns once every node understands leases and users, for which a cluster that has just started needs a moment.
pub(crate) async fn wait_until_ready(keyspaces: &Keyspaces) -> Result<(), Status> {
    let until = tokio::time::Instant::now() + READY_MAX;
    while !keyspaces.has_leases_and_users() {
        if tokio::time::Instant::now() > until {
            return Err(Status::unavailable("polyraft: not before every node runs this version"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// An id that is probably free: they ascend, so that leases are listed in the order of their grants.
fn next_id() -> i64 {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let count = i64::from(COUNT.fetch_add(1, Ordering::Relaxed) & 0xF_FFFF);
    (now.as_millis() as i64) << 20 | count
}

/// Answers every request of a stream, in their order; ends with the first that cannot be answered.
async fn keep_all_alive(
    keyspace: &KeyspaceHandle,
    mut requests: Streaming<LeaseKeepAliveRequest>,
    out: &Sender<LeaseKeepAliveResponse>,
) -> Result<(), Status> {
    let (mut asked, mut is_open) = (VecDeque::<JoinHandle<_>>::new(), true);
    while is_open || !asked.is_empty() {
        tokio::select! {
            biased;
            request = requests.message(), if is_open && asked.len() < KEPT_AT_ONCE => {
                match request? {
                    Some(LeaseKeepAliveRequest { id }) => {
                        keyspace.renew_token();
                        let keyspace = keyspace.clone();
                        asked.push_back(tokio::spawn(async move { keep_alive(&keyspace, id).await }));
                    }
                    None => is_open = false,
                }
            }
            Some(answer) = async { Some(asked.front_mut()?.await) } => {
                asked.pop_front();
                out.send(answer.map_err(|_| Status::internal("polyraft: no answer"))??).await?;
            }
        }
    }
    Ok(())
}

/// Begins a lease's time anew. TTL 0: there is no such lease.
pub(crate) async fn keep_alive(
    keyspace: &KeyspaceHandle,
    id: i64,
) -> Result<LeaseKeepAliveResponse, Status> {
    let query = QueryKind::KeepAlive(LeaseKeepAliveRequest { id });
    match keyspace.ask(query, None, Source::Leader).await?.kind {
        AnswerKind::KeepAlive(mut response) => {
            response.header = keyspace.header(response.header);
            Ok(response)
        }
        _ => Err(mismatched()),
    }
}
