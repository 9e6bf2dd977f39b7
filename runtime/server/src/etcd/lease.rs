//! `etcdserverpb.Lease`: keys that end with who holds them.
//!
//! Granting and revoking are entries of the log; keeping alive and looking are questions to the leader, which
//! counts the time ([`super::lessor`]).

use std::pin::Pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use futures_core::Stream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::{Code, Request, Response, Status, Streaming};

use super::keyspaces::{KeyspaceHandle, Keyspaces, mismatched};
use super::reads::{self, Source};
use super::received::Received;
use crate::proto::etcdserverpb::lease_server::Lease;
use crate::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use crate::proto::keyspace::answer::Kind as AnswerKind;
use crate::proto::keyspace::command::Kind as CommandKind;
use crate::proto::keyspace::query::Kind as QueryKind;

/// Keep-alives of one stream that are asked about at once.
const KEPT_AT_ONCE: usize = 64;
/// Answers that wait for a client.
const QUEUE_MAX: usize = 64;
/// Between two looks at whether the cluster can have leases.
const LOOK_AGAIN: Duration = Duration::from_millis(50);
/// Longest that is waited for it.
const READY_MAX: Duration = Duration::from_secs(5);

/// The Lease service.
pub(super) struct LeaseService(pub Keyspaces);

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
        match keyspace.propose(CommandKind::LeaseRevoke(request.into_inner())).await? {
            (AnswerKind::LeaseRevoke(mut response), term) => {
                response.header = keyspace.header_in(response.header, term);
                Ok(Response::new(response))
            }
            _ => Err(mismatched()),
        }
    }

    type LeaseKeepAliveStream =
        Pin<Box<dyn Stream<Item = Result<LeaseKeepAliveResponse, Status>> + Send>>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let (out, responses) = mpsc::channel(QUEUE_MAX);
        let (keyspaces, turn) = (self.0.clone(), keyspace.stream_turn()?);
        tokio::spawn(async move {
            let _turn = turn;
            let kept = keep_all_alive(&keyspace, request.into_inner(), &out);
            let ended = tokio::select! {
                ended = kept => ended,
                status = keyspaces.stream_end(&keyspace) => Err(status),
            };
            if let Err(status) = ended {
                let _ = out.send(Err(status)).await;
            }
        });
        Ok(Response::new(Box::pin(Received(responses))))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let (mut response, _) = reads::time_to_live(&keyspace, request.into_inner()).await?;
        response.header = keyspace.header(response.header);
        Ok(Response::new(response))
    }

    async fn lease_leases(
        &self,
        request: Request<LeaseLeasesRequest>,
    ) -> Result<Response<LeaseLeasesResponse>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let (mut response, _) = reads::leases(&keyspace, Source::Latest).await?;
        response.header = keyspace.header(response.header);
        Ok(Response::new(response))
    }
}

/// Grants a lease, under an id of its own if the request names none.
pub(super) async fn grant(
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
pub(super) async fn wait_until_ready(keyspaces: &Keyspaces) -> Result<(), Status> {
    let until = tokio::time::Instant::now() + READY_MAX;
    while !keyspaces.has_leases_and_users() {
        if tokio::time::Instant::now() > until {
            return Err(Status::unavailable("polyraft: not before every node runs this version"));
        }
        tokio::time::sleep(LOOK_AGAIN).await;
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

/// Answers every request of a stream; ends with the first that cannot be answered.
async fn keep_all_alive(
    keyspace: &KeyspaceHandle,
    mut requests: Streaming<LeaseKeepAliveRequest>,
    out: &mpsc::Sender<Result<LeaseKeepAliveResponse, Status>>,
) -> Result<(), Status> {
    let (mut asked, mut is_open) = (JoinSet::new(), true);
    while is_open || !asked.is_empty() {
        tokio::select! {
            request = requests.message(), if is_open && asked.len() < KEPT_AT_ONCE => {
                match request? {
                    Some(LeaseKeepAliveRequest { id }) => {
                        let keyspace = keyspace.clone();
                        asked.spawn(async move { keep_alive(&keyspace, id).await });
                    }
                    None => is_open = false,
                }
            }
            Some(answer) = asked.join_next() => {
                let answer = answer.map_err(|_| Status::internal("polyraft: no answer"))??;
                if out.send(Ok(answer)).await.is_err() {
                    return Ok(());
                }
            }
            () = out.closed() => return Ok(()),
        }
    }
    Ok(())
}

/// Begins a lease's time anew. TTL 0: there is no such lease.
pub(super) async fn keep_alive(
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
