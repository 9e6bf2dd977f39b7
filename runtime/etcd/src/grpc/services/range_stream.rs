//! `RangeStream`: the slices of a range, sent as they are read.
//!
//! Promise: the parts, merged, are the answer to the same range. They take little memory however large that is, so
//! `server.answer_bytes_max` does not apply.

use tonic::Status;

use crate::keyspace::handle::{KeyspaceHandle, Source, mismatched};
use crate::keyspace::reads::Read;
use crate::keyspace::validate;
use crate::messages::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::messages::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use crate::messages::keyspace::Slice;
use crate::messages::keyspace::answer::Kind as AnswerKind;
use crate::messages::keyspace::query::Kind as QueryKind;
use crate::mvcc::is_filtered;
use crate::wire::received::{Received, Sender, produced};

/// Begins the stream, in its keyspace's turn.
pub(super) async fn of(
    keyspace: KeyspaceHandle,
    request: RangeRequest,
) -> Result<Received<Result<RangeStreamResponse, Status>>, Status> {
    validate::check_range(&request)?;
    if request.sort_target() != SortTarget::Key || request.sort_order() == SortOrder::Descend {
        return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
    }
    if is_filtered(&request) {
        return Err(Status::unimplemented("RangeStream does not support revision filters"));
    }
    let turn = keyspace.commons().range_streams.turn(keyspace.group().id()).await?;
    Ok(produced(1, |out| async move {
        let _turn = turn;
        send_all(&keyspace, &request, &out).await
    }))
}

/// The last part has the header, the count, and whether there is more.
async fn send_all(
    keyspace: &KeyspaceHandle,
    request: &RangeRequest,
    out: &Sender<RangeStreamResponse>,
) -> Result<(), Status> {
    let part_of = |response| RangeStreamResponse { range_response: Some(response) };
    let mut read = Read::new(keyspace, Source::of(request.serializable));
    let mut left = usize::try_from(request.limit).ok().filter(|it| *it > 0).unwrap_or(usize::MAX);
    let (mut last, mut slice) = (RangeResponse::default(), Slice::default());
    loop {
        let part = read.ask(QueryKind::Range(request.clone()), slice).await?;
        let AnswerKind::Range(RangeResponse { header, mut kvs, more, count }) = part.kind else {
            return Err(mismatched());
        };
        last.header = last.header.or(keyspace.header(header));
        (last.count, last.more) = (last.count + count, last.more || more || kvs.len() > left);
        kvs.truncate(left);
        left -= kvs.len();
        let Some(rest) = part.rest else {
            out.send_in_time(part_of(RangeResponse { kvs, ..last })).await?;
            return out.taken().await;
        };
        if !kvs.is_empty() {
            out.send_in_time(part_of(RangeResponse { kvs, ..RangeResponse::default() })).await?;
        }
        slice = rest;
    }
}
