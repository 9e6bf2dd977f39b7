//! Responses: what a stream of watchers sends, made as the client takes it.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use prost::Message as _;
use tonic::Status;

use super::{Notice, Notices};
use crate::etcd::keyspaces::KeyspaceHandle;
use crate::etcd::validate::REQUEST_BYTES_MAX;
use crate::proto::etcdserverpb::WatchResponse;

/// The stream's other end.
pub(in crate::etcd) struct Responses {
    notices: Notices,
    keyspace: KeyspaceHandle,
    /// Parts of a response that was cut.
    rest: VecDeque<WatchResponse>,
    is_over: bool,
}

impl Responses {
    pub fn new(notices: Notices, keyspace: KeyspaceHandle) -> Self {
        Self { notices, keyspace, rest: VecDeque::new(), is_over: false }
    }

    fn respond(&mut self, notice: Notice) -> Result<WatchResponse, Status> {
        match notice {
            Notice::Events { watch, events, revision, may_be_cut } => {
                let header = self.keyspace.header_at(revision);
                let whole = WatchResponse { header, watch_id: watch, events, ..Default::default() };
                if may_be_cut && whole.encoded_len() > REQUEST_BYTES_MAX {
                    self.rest = cut(whole);
                    return self.rest.pop_front().ok_or(Status::internal("polyraft: no part"));
                }
                Ok(whole)
            }
            Notice::Compacted { watch, oldest } => Ok(WatchResponse {
                header: self.keyspace.header_at(oldest),
                watch_id: watch,
                canceled: true,
                compact_revision: oldest,
                ..WatchResponse::default()
            }),
            Notice::Cancelled { watch, reason, revision } => Ok(WatchResponse {
                header: self.keyspace.header_at(revision),
                watch_id: watch,
                canceled: true,
                cancel_reason: reason,
                ..WatchResponse::default()
            }),
            Notice::Answer(response) => Ok(response),
            Notice::End(status) => {
                self.is_over = true;
                Err(status)
            }
        }
    }
}

/// Parts of a response that are small enough, or have one event; all but the last say that more follows.
fn cut(mut whole: WatchResponse) -> VecDeque<WatchResponse> {
    let events = std::mem::take(&mut whole.events);
    let head = WatchResponse { fragment: true, ..whole };
    let (mut parts, mut bytes) = (VecDeque::from([head.clone()]), 0);
    for event in events {
        let more = event.encoded_len();
        if bytes > 0 && bytes + more > REQUEST_BYTES_MAX {
            parts.push_back(head.clone());
            bytes = 0;
        }
        bytes += more;
        if let Some(part) = parts.back_mut() {
            part.events.push(event);
        }
    }
    if let Some(last) = parts.back_mut() {
        last.fragment = false;
    }
    parts
}

impl Stream for Responses {
    type Item = Result<WatchResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(part) = self.rest.pop_front() {
            return Poll::Ready(Some(Ok(part)));
        }
        if self.is_over {
            return Poll::Ready(None);
        }
        let notice = ready!(self.notices.poll_recv(context));
        Poll::Ready(notice.map(|notice| self.respond(notice)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::mvccpb::{Event, KeyValue};

    #[test]
    fn a_large_response_is_cut_and_says_so() {
        let event = |bytes: usize| {
            let kv = KeyValue { value: vec![1; bytes].into(), ..KeyValue::default() };
            Event { kv: Some(kv), ..Event::default() }
        };
        let half = REQUEST_BYTES_MAX / 2 - 100;
        let events = vec![event(half), event(half), event(3 * half), event(1)];
        let parts = cut(WatchResponse { watch_id: 3, events, ..WatchResponse::default() });
        let shape: Vec<_> = parts.iter().map(|part| (part.events.len(), part.fragment)).collect();
        assert_eq!(shape, [(2, true), (1, true), (1, false)]);
        assert!(parts.iter().all(|part| part.watch_id == 3));
    }
}
