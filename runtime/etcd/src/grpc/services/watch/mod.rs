//! `etcdserverpb.Watch`: streams, each with watchers of one keyspace.
//!
//! ```text
//! requests ─→ WatchStream ─watch→ Feed ─Notice→ queue ─→ Responses ─→ client
//! ```
//!
//! Not here: where events come from ([`crate::watch::feed`]).

mod permitted;
mod responses;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tonic::{Code, Request, Response, Status, Streaming};

use self::responses::Responses;
use crate::keyspace::handle::{KeyspaceHandle, mismatched};
use crate::limits::shares::Turn;
use crate::limits::statuses;
use crate::messages::etcdserverpb::watch_create_request::FilterType;
use crate::messages::etcdserverpb::watch_request::RequestUnion;
use crate::messages::etcdserverpb::watch_server::Watch;
use crate::messages::etcdserverpb::{
    ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse,
};
use crate::messages::keyspace::Refusal;
use crate::messages::keyspace::answer::Kind as AnswerKind;
use crate::routing::keyspaces::Keyspaces;
use crate::watch::feed::{Feed, Watching};
use crate::watch::interest::Interest;
use crate::watch::notice::Notice;
use crate::watch::outbox::{Outbox, outbox};
use crate::watch::permit::Permit;

/// Reads whose events wait for a client, and other notices; beyond that its watchers fall behind and catch up.
const QUEUE_MAX: usize = 64;
/// Before a progress notice that could not be sent is tried again: the first time, and at most.
const PROGRESS_AGAIN: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(100));
/// The id of a watcher that there is not, and of progress notices that were asked for.
const NO_WATCH: i64 = -1;

/// The Watch service.
pub(crate) struct WatchService(pub Keyspaces);

#[tonic::async_trait]
impl Watch for WatchService {
    type WatchStream = Responses;

    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<Responses>, Status> {
        let keyspace = self.0.pick(&request).await?;
        let (out, notices) = outbox(QUEUE_MAX);
        let response = Responses::respond_with(notices, keyspace.clone());
        let stream = WatchStream {
            _turn: keyspace.stream_turn()?,
            feed: self.0.feeds().of(&keyspace),
            keyspace,
            out,
            watchers: BTreeMap::new(),
            next_id: 0,
            owed_progress: None,
        };
        let keyspaces = self.0.clone();
        tokio::spawn(stream.serve(request.into_inner(), keyspaces));
        Ok(response)
    }
}

/// One stream.
struct WatchStream {
    keyspace: KeyspaceHandle,
    feed: Arc<Feed>,
    out: Outbox,
    watchers: BTreeMap<i64, Watcher>,
    next_id: i64,
    /// If the client has asked how far it is: the revision that the answer must reach, and the pause before the next try.
    owed_progress: Option<(i64, Duration)>,
    _turn: Turn,
}

struct Watcher {
    watching: Watching,
    /// The revision that it asked to start at, or 0. Clients would resume behind a progress notice below that.
    start: i64,
    /// Whether it gets regular progress notifications.
    wants_progress: bool,
    _turn: Turn,
}

impl WatchStream {
    async fn serve(mut self, mut requests: Streaming<WatchRequest>, keyspaces: Keyspaces) {
        let out = self.out.clone();
        let mut progress = tokio::time::interval(keyspaces.progress_interval());
        progress.reset();
        let mut end = std::pin::pin!(keyspaces.stream_end(&self.keyspace));
        let mut is_open = true;
        loop {
            let owed = self.owed_progress;
            tokio::select! {
                biased;
                _ = progress.tick() => self.tell_progress(),
                () = tokio::time::sleep(owed.unwrap_or_default().1), if owed.is_some() => {
                    self.answer_progress();
                }
                status = &mut end => {
                    tokio::select! {
                        biased;
                        _ = out.send(Notice::End(status)) => {}
                        () = keyspaces.stopped() => {}
                    }
                    return;
                }
                () = out.closed() => return,
                // Last, so that a client that never pauses holds up nothing else.
                request = requests.message(), if is_open => match request {
                    Ok(Some(WatchRequest { request_union: Some(request) })) => {
                        if let Err(status) = self.handle(request).await {
                            out.send(Notice::End(status)).await;
                            return;
                        }
                    }
                    Ok(Some(_)) => {}
                    // It may go on listening.
                    Ok(None) => is_open = false,
                    Err(status) => {
                        out.send(Notice::End(status)).await;
                        return;
                    }
                },
            }
        }
    }

    async fn handle(&mut self, request: RequestUnion) -> Result<(), Status> {
        self.keyspace.renew_token();
        match request {
            RequestUnion::CreateRequest(request) => self.create(request).await?,
            RequestUnion::CancelRequest(request) => {
                if self.watchers.remove(&request.watch_id).is_some() {
                    let watch_id = request.watch_id;
                    self.say(WatchResponse { watch_id, canceled: true, ..Default::default() })
                        .await?;
                }
            }
            RequestUnion::ProgressRequest(_) => {
                let now = self.keyspace.position(true).await?.revision;
                // As in etcd, there is no answer while a watcher has not begun.
                if self.watchers.values().all(|watcher| watcher.start <= now) {
                    self.owed_progress = self.owed_progress.or(Some((now, PROGRESS_AGAIN.0)));
                    self.answer_progress();
                }
            }
        }
        Ok(())
    }

    async fn create(&mut self, request: WatchCreateRequest) -> Result<(), Status> {
        let interest = interest_of(&request);
        let permit = self.feed.permit(&self.keyspace, &interest);
        let (position, forbidden) = self.position_for(&permit).await?;
        let header = self.keyspace.header(Some(position));
        let created = WatchResponse { header, created: true, ..WatchResponse::default() };
        let refusal = match forbidden {
            _ if request.start_revision < 0 => {
                Some(statuses::of_refusal(Refusal::Compacted).message().to_owned())
            }
            None if interest.range().is_empty() => Some("mvcc: watcher range is empty".to_owned()),
            None if request.watch_id != 0 && self.watchers.contains_key(&request.watch_id) => {
                Some("mvcc: duplicate watch ID provided on the WatchStream".to_owned())
            }
            forbidden => forbidden,
        };
        let turn = match refusal.map_or_else(|| self.turn_for(&interest), Err) {
            Ok(turn) => turn,
            Err(cancel_reason) => {
                let watch_id = NO_WATCH;
                return self
                    .say(WatchResponse { watch_id, canceled: true, cancel_reason, ..created })
                    .await;
            }
        };
        let watch_id = if request.watch_id == 0 { self.free_id() } else { request.watch_id };
        self.send(Notice::Created(WatchResponse { watch_id, ..created }, permit.into())).await?;
        let next =
            if request.start_revision > 0 { request.start_revision } else { position.revision + 1 };
        let out = self.out.clone();
        let watching = self.feed.watch(watch_id, interest, (next, position.revision), out);
        let (start, wants_progress) = (request.start_revision, request.progress_notify);
        let watcher = Watcher { watching, start, wants_progress, _turn: turn };
        self.watchers.insert(watch_id, watcher);
        Ok(())
    }

    /// A watcher counts once more for each 512 bytes of its keys.
    fn turn_for(&self, interest: &Interest) -> Result<Turn, String> {
        let units = 1 + (interest.key.len() + interest.range_end.len()) as u32 / 512;
        let turn = self.keyspace.commons().watchers.turn_now(self.keyspace.group().id(), units);
        turn.map_err(|status| status.message().to_owned())
    }

    /// How far the keyspace is, and why the client's user may not read what is to be watched, in the words of etcd's Go server.
    async fn position_for(
        &self,
        permit: &Permit,
    ) -> Result<(ResponseHeader, Option<String>), Status> {
        match self.keyspace.read(permit.query(), true).await {
            Ok(AnswerKind::Done(position)) => Ok((position, None)),
            Ok(_) => Err(mismatched()),
            // The client is to try another node.
            Err(status) if status.code() == Code::Unavailable => Err(status),
            Err(status) => {
                let why =
                    format!("rpc error: code = {:?} desc = {}", status.code(), status.message());
                Ok((self.keyspace.position(true).await?, Some(why)))
            }
        }
    }

    fn free_id(&mut self) -> i64 {
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    async fn say(&self, response: WatchResponse) -> Result<(), Status> {
        let response = match response.header {
            Some(_) => response,
            None => {
                let position = self.keyspace.position(true).await?;
                WatchResponse { header: self.keyspace.header(Some(position)), ..response }
            }
        };
        self.send(Notice::Answer(response)).await
    }

    async fn send(&self, notice: Notice) -> Result<(), Status> {
        match self.out.send(notice).await {
            true => Ok(()),
            false => Err(Status::cancelled("the client has gone")),
        }
    }

    /// Says how far every watcher of the stream is, or tries again soon.
    fn answer_progress(&mut self) {
        let Some((revision, pause)) = self.owed_progress.take() else { return };
        let watchings = self.watchers.values().map(|it| (&it.watching, it.start.max(revision)));
        let notice = |revision| progress(&self.keyspace, NO_WATCH, revision);
        if !self.feed.tell_progress(watchings, &self.out, notice) {
            self.owed_progress = Some((revision, PROGRESS_AGAIN.1.min(2 * pause)));
        }
    }

    /// Sends progress to the watchers that want it. One that is behind gets events anyway.
    fn tell_progress(&self) {
        for (id, watcher) in self.watchers.iter().filter(|(_, watcher)| watcher.wants_progress) {
            let notice = |revision| progress(&self.keyspace, *id, revision);
            self.feed.tell_progress(
                [(&watcher.watching, watcher.start)].into_iter(),
                &self.out,
                notice,
            );
        }
    }
}

fn progress(keyspace: &KeyspaceHandle, watch_id: i64, revision: i64) -> Notice {
    let header = keyspace.header_at(revision);
    Notice::Answer(WatchResponse { header, watch_id, ..WatchResponse::default() })
}

fn interest_of(request: &WatchCreateRequest) -> Interest {
    let leaves_out = |filter: FilterType| request.filters.contains(&filter.into());
    // An empty key stands for the least one.
    let key = if request.key.is_empty() { Bytes::from_static(&[0]) } else { request.key.clone() };
    Interest {
        key,
        range_end: request.range_end.clone(),
        no_puts: leaves_out(FilterType::Noput),
        no_deletions: leaves_out(FilterType::Nodelete),
        previous: request.prev_kv,
        may_be_cut: request.fragment,
    }
}
