//! Reads: the slices of a large query, put together on the node that the client has asked.
//!
//! ```text
//! first slice ─rest, revision→ next slice, in the keyspace's turn ─→ … ─→ one answer, within its room
//! ```
//!
//! Promise: all slices of a range or a transaction are of one revision. A read ends when its client has gone.

use std::mem::take;
use std::pin::Pin;

use polyraft_service::process::request_threads::yield_to_others;
use tonic::{Code, Status};

use super::handle::{KeyspaceHandle, Part, Source, mismatched};
use super::runs::Runs;
use crate::limits::room::{Room, Stop};
use crate::limits::shares::blocking;
use crate::limits::statuses;
use crate::messages::etcdserverpb::compare::CompareTarget;
use crate::messages::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::messages::etcdserverpb::request_op::Request;
use crate::messages::etcdserverpb::response_op::Response;
use crate::messages::etcdserverpb::{
    Compare, HashKvRequest, HashKvResponse, LeaseLeasesRequest, LeaseLeasesResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RangeRequest, RangeResponse, ResponseHeader,
    ResponseOp, TxnRequest, TxnResponse,
};
use crate::messages::keyspace::answer::Kind as AnswerKind;
use crate::messages::keyspace::query::Kind as QueryKind;
use crate::messages::keyspace::{LeasedKeys, Position, Refusal, Slice};
use crate::mvcc::{PAIR_BYTES, Selection, holds_for, holds_for_none, is_filtered};

/// Once a range without a limit has this many bytes, the rest of it is measured before it is read.
const MEASURED_FROM_BYTES: u64 = 8 << 20;
/// More pairs than these are sorted beside the threads that serve requests.
const INLINE_PAIRS_MAX: usize = 4_096;

/// One client's read.
pub(crate) struct Read<'k> {
    keyspace: &'k KeyspaceHandle,
    source: Source,
    room: Room,
    /// Of the answer so far.
    bytes: u64,
    /// Whether a slice was answered.
    has_begun: bool,
}

/// Tries a method of [`Read`] until it has an answer, and returns that with its room.
macro_rules! read {
    ($keyspace:expr, $source:expr, $method:ident($request:expr)) => {{
        let mut read = Read::new($keyspace, $source);
        loop {
            match read.$method($request).await {
                Ok(answer) => break Ok((answer, read.into_room())),
                // Boxed, which keeps the future of every request small.
                Err(stop) => Box::pin(read.begin_again(stop)).await?,
            }
        }
    }};
}

/// Answers a range, which must be valid.
pub(crate) async fn range(
    keyspace: &KeyspaceHandle,
    request: &RangeRequest,
) -> Result<(RangeResponse, Room), Status> {
    read!(keyspace, Source::of(request.serializable), range(request))
}

/// Answers a valid transaction that only reads.
pub(crate) async fn txn(
    keyspace: &KeyspaceHandle,
    request: &TxnRequest,
    source: Source,
) -> Result<(TxnResponse, Room), Status> {
    read!(keyspace, source, txn(request))
}

/// The hash of this node's replica.
pub(crate) async fn hash(
    keyspace: &KeyspaceHandle,
    request: HashKvRequest,
) -> Result<(HashKvResponse, Room), Status> {
    read!(keyspace, Source::Local, hash(request))
}

/// The ids of all leases. One that is granted or ends meanwhile may be listed or not.
pub(crate) async fn leases(
    keyspace: &KeyspaceHandle,
    source: Source,
) -> Result<(LeaseLeasesResponse, Room), Status> {
    read!(keyspace, source, leases(LeaseLeasesRequest {}))
}

/// How long a lease goes on, and its keys. A key that comes or goes meanwhile may be listed or not.
pub(crate) async fn time_to_live(
    keyspace: &KeyspaceHandle,
    request: LeaseTimeToLiveRequest,
) -> Result<(LeaseTimeToLiveResponse, Room), Status> {
    read!(keyspace, Source::Leader, time_to_live(request))
}

impl<'k> Read<'k> {
    pub fn new(keyspace: &'k KeyspaceHandle, source: Source) -> Self {
        Self { keyspace, source, room: keyspace.room(), bytes: 0, has_begun: false }
    }

    fn into_room(mut self) -> Room {
        self.room.shrink_to(self.bytes);
        self.room
    }

    async fn begin_again(&mut self, stop: Stop) -> Result<(), Status> {
        (self.bytes, self.has_begun) = (0, false);
        self.room.after(stop).await
    }

    /// Asks for a slice. Later ones wait for their keyspace's turn, and need no leader.
    pub async fn ask(&mut self, query: QueryKind, slice: Slice) -> Result<Part, Status> {
        if !self.has_begun {
            let part = self.keyspace.ask(query, Some(slice), self.source).await?;
            self.has_begun = true;
            return Ok(part);
        }
        Box::pin(async {
            yield_to_others().await;
            let _turn = self.keyspace.commons().reads.turn(self.keyspace.group().id()).await?;
            self.keyspace.ask(query, Some(slice), Source::Local).await
        })
        .await
    }

    /// The same, for a read that begins again if its revision is gone.
    async fn next(&mut self, query: QueryKind, slice: Slice) -> Result<Part, Stop> {
        let has_begun = self.has_begun;
        self.ask(query, slice).await.map_err(if has_begun { torn } else { Stop::from })
    }

    fn hold(&mut self, bytes: u64) -> Result<(), Stop> {
        self.bytes += bytes;
        self.room.grow_to(self.bytes)
    }

    async fn range(&mut self, request: &RangeRequest) -> Result<RangeResponse, Stop> {
        let (pages, id) = (&self.keyspace.commons().pages, self.keyspace.group().id());
        let is_page = request.limit > 0
            && !request.count_only
            && !is_filtered(request)
            && request.sort_target() == SortTarget::Key
            && request.sort_order() != SortOrder::Descend;
        let known = (is_page && request.revision > 0)
            .then(|| pages.known(id, request, request.revision))
            .flatten();
        let first = Slice { is_counted: known.is_some(), ..Slice::default() };
        let before = self.bytes;
        let Part { kind, rest, bytes } =
            self.next(QueryKind::Range(request.clone()), first).await?;
        let AnswerKind::Range(mut response) = kind else { return Err(mismatched().into()) };
        self.hold(bytes)?;
        if let Some(rest) = rest {
            response = Box::pin(self.rest_of_range(request, response, rest, before)).await?;
        }
        if is_page {
            let now = response.header.map_or(0, |header| header.revision);
            response.count = known.unwrap_or(response.count);
            pages.answered(
                id,
                request,
                if request.revision > 0 { request.revision } else { now },
                &response,
            );
        }
        Ok(response)
    }

    /// `before` is what the answer took without this range.
    async fn rest_of_range(
        &mut self,
        request: &RangeRequest,
        mut response: RangeResponse,
        rest: Slice,
        before: u64,
    ) -> Result<RangeResponse, Stop> {
        let (selection, mut rest) = (Selection::of(request), Some(rest));
        let mut is_measured = selection.keep < usize::MAX || is_filtered(request);
        let (mut pairs, mut runs) = (response.kvs.len(), Runs::new(take(&mut response.kvs)));
        while let Some(slice) = rest {
            if !is_measured && self.bytes > MEASURED_FROM_BYTES {
                let left = self.room.bytes_max().saturating_sub(self.bytes);
                let rest = self.measure(request, slice.clone(), left).await.map_err(torn)?;
                self.room.grow_to(self.bytes + rest)?;
                is_measured = true;
            }
            let part = self.next(QueryKind::Range(request.clone()), slice).await?;
            let AnswerKind::Range(more) = part.kind else { return Err(mismatched().into()) };
            self.bytes += part.bytes;
            pairs += more.kvs.len();
            runs.push(more.kvs);
            (response.count, rest) = (response.count + more.count, part.rest);
            let is_too_large = selection.is_ranked && self.bytes > self.room.bytes_max();
            if is_too_large || selection.is_worth_ranking(pairs) {
                response.kvs = runs.joined().await;
                response = sorted(request, response, move |request, all| {
                    selection.rank(request, &mut all.kvs)
                })
                .await?;
                let bytes =
                    response.kvs.iter().map(|kv| PAIR_BYTES + kv.key.len() + kv.value.len());
                self.bytes = before + bytes.sum::<usize>() as u64;
                (pairs, runs) = (response.kvs.len(), Runs::new(take(&mut response.kvs)));
            }
            self.room.grow_to(self.bytes)?;
        }
        response.kvs = runs.joined().await;
        Ok(sorted(request, response, Selection::finish).await?)
    }

    /// What a range would take in an answer from this slice on, until that is beyond `most`. It reads no value, and needs no
    /// permission. From a slice without a revision on, each slice is of the newest.
    pub async fn measure(
        &mut self,
        request: &RangeRequest,
        from: Slice,
        most: u64,
    ) -> Result<u64, Status> {
        let (mut bytes, revision, mut rest) = (0, from.revision, Some(from));
        while let Some(slice) = rest.filter(|_| bytes <= most) {
            let slice = Slice { measures: true, revision, ..slice };
            let part = self.ask(QueryKind::Range(request.clone()), slice).await?;
            (bytes, rest) = (bytes + part.bytes, part.rest);
        }
        Ok(bytes)
    }

    /// The keys that the end of `leases` deletes, until they are more than `most`.
    pub async fn leased_keys(&mut self, leases: &[i64], most: u64) -> Result<u64, Status> {
        let query = QueryKind::LeasedKeys(LeasedKeys { leases: leases.to_vec(), keys: 0 });
        let (mut keys, mut rest) = (0, Some(Slice::default()));
        while let Some(slice) = rest.filter(|_| keys <= most) {
            let part = self.ask(query.clone(), slice).await?;
            let AnswerKind::LeasedKeys(counted) = part.kind else { return Err(mismatched()) };
            (keys, rest) = (keys + counted.keys, part.rest);
        }
        Ok(keys)
    }

    async fn txn(&mut self, request: &TxnRequest) -> Result<TxnResponse, Stop> {
        let part = self.next(QueryKind::Txn(request.clone()), Slice::default()).await?;
        match part.kind {
            AnswerKind::Txn(response) => self.hold(part.bytes).map(|()| response),
            AnswerKind::Position(position) => {
                let header = Some(ResponseHeader {
                    revision: position.revision,
                    ..ResponseHeader::default()
                });
                Ok(TxnResponse { header, ..self.txn_in_steps(request, position).await? })
            }
            _ => Err(mismatched().into()),
        }
    }

    /// Answers a transaction as of `position`, one comparison and one range after the other.
    fn txn_in_steps<'s>(
        &'s mut self,
        request: &'s TxnRequest,
        position: Position,
    ) -> Pin<Box<dyn Future<Output = Result<TxnResponse, Stop>> + Send + 's>> {
        Box::pin(async move {
            let (revision, mut succeeded) = (position.revision, true);
            for compare in &request.compare {
                succeeded = succeeded && self.holds(compare, revision).await?;
            }
            let mut responses = Vec::new();
            for op in if succeeded { &request.success } else { &request.failure } {
                let response = match &op.request {
                    Some(Request::RequestTxn(nested)) => {
                        Response::ResponseTxn(self.txn_in_steps(nested, position).await?)
                    }
                    Some(Request::RequestRange(range)) => {
                        let at = RangeRequest {
                            revision: revision_in(range, position)?,
                            ..range.clone()
                        };
                        let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
                        Response::ResponseRange(RangeResponse { header, ..self.range(&at).await? })
                    }
                    _ => return Err(mismatched().into()),
                };
                responses.push(ResponseOp { response: Some(response) });
            }
            Ok(TxnResponse { header: Some(ResponseHeader::default()), succeeded, responses })
        })
    }

    async fn holds(&mut self, compare: &Compare, revision: i64) -> Result<bool, Stop> {
        let (key, range_end) = (compare.key.clone(), compare.range_end.clone());
        let keys_only = compare.target() != CompareTarget::Value;
        let request =
            RangeRequest { key, range_end, revision, keys_only, ..RangeRequest::default() };
        let (mut is_empty, mut rest) = (true, Some(Slice::default()));
        while let Some(slice) = rest {
            let part = self.next(QueryKind::Range(request.clone()), slice).await?;
            let AnswerKind::Range(found) = part.kind else { return Err(mismatched().into()) };
            if !found.kvs.iter().all(|kv| holds_for(compare, kv)) {
                return Ok(false);
            }
            (is_empty, rest) = (is_empty && found.kvs.is_empty(), part.rest);
        }
        Ok(!is_empty || holds_for_none(compare))
    }

    async fn hash(&mut self, request: HashKvRequest) -> Result<HashKvResponse, Stop> {
        let (mut first, mut slice) = (None, Slice::default());
        loop {
            let part = self.next(QueryKind::Hash(request), slice).await?;
            let AnswerKind::Hash(response) = part.kind else { return Err(mismatched().into()) };
            let first: HashKvResponse = *first.get_or_insert(response);
            match part.rest {
                _ if first.compact_revision != response.compact_revision => return Err(Stop::Torn),
                Some(rest) => slice = rest,
                None => return Ok(HashKvResponse { hash: response.hash, ..first }),
            }
        }
    }

    async fn leases(&mut self, request: LeaseLeasesRequest) -> Result<LeaseLeasesResponse, Stop> {
        let (mut all, mut rest) = (LeaseLeasesResponse::default(), Some(Slice::default()));
        while let Some(slice) = rest {
            let part = self.next(QueryKind::Leases(request), slice).await?;
            let AnswerKind::Leases(more) = part.kind else { return Err(mismatched().into()) };
            self.hold(part.bytes)?;
            all.leases.extend(more.leases);
            (all.header, rest) = (all.header.or(more.header), part.rest);
        }
        Ok(all)
    }

    async fn time_to_live(
        &mut self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Stop> {
        let (mut first, mut keys, mut slice) = (None, Runs::new(Vec::new()), Slice::default());
        loop {
            let part = self.next(QueryKind::TimeToLive(request), slice).await?;
            let AnswerKind::TimeToLive(mut more) = part.kind else {
                return Err(mismatched().into());
            };
            self.hold(part.bytes)?;
            keys.push(take(&mut more.keys));
            let response = first.unwrap_or(more);
            let Some(rest) = part.rest else {
                return Ok(LeaseTimeToLiveResponse { keys: keys.joined().await, ..response });
            };
            (first, slice) = (Some(response), rest);
        }
    }
}

/// Why a read stops whose first slice was answered.
fn torn(status: Status) -> Stop {
    if status.code() == Code::OutOfRange { Stop::Torn } else { status.into() }
}

/// The revision that a range of a transaction reads. There any but 0 is checked, negative ones too.
fn revision_in(range: &RangeRequest, position: Position) -> Result<i64, Status> {
    match range.revision {
        0 => Ok(position.revision),
        asked if asked > position.revision => Err(statuses::of_refusal(Refusal::FutureRevision)),
        asked if asked < position.compacted => Err(statuses::of_refusal(Refusal::Compacted)),
        ..0 => Ok(position.revision),
        asked => Ok(asked),
    }
}

async fn sorted(
    request: &RangeRequest,
    mut response: RangeResponse,
    sort: impl FnOnce(&RangeRequest, &mut RangeResponse) + Send + 'static,
) -> Result<RangeResponse, Status> {
    let (request, is_small) = (request.clone(), response.kvs.len() <= INLINE_PAIRS_MAX);
    let work = move || {
        sort(&request, &mut response);
        response
    };
    if is_small { Ok(work()) } else { blocking((), work).await }
}
