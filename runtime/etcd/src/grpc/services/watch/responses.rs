//! Responses: what a stream of watchers sends, made as the client takes it.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_core::Stream;
use prost::Message as _;
use tokio::task::JoinHandle;
use tonic::{Response, Status};

use super::permitted::PermittedNotices;
use crate::keyspace::handle::KeyspaceHandle;
use crate::limits::statuses;
use crate::messages::etcdserverpb::{ResponseHeader, WatchResponse};
use crate::messages::mvccpb::Event;
use crate::watch::large_revision::LargeRevision;
use crate::watch::notice::Notice;
use crate::watch::outbox::Notices;
use crate::wire::framing::prefix_for;
use crate::wire::long_polls::NextPoll;
use crate::wire::parts::{InParts, PART_BYTES, Parts};

/// Bytes of events in one response, unless one revision has more. gRPC's clients take 4 MiB by default.
const EVENT_BYTES_MAX: usize = 1536 << 10;
/// More events at once are measured while another thread serves the other requests.
const INLINE_EVENTS_MAX: usize = 4_096;

/// The stream's other end.
pub(crate) struct Responses {
    notices: PermittedNotices,
    keyspace: KeyspaceHandle,
    /// A notice that waits for a long poll.
    large: Option<Notice>,
    sliced: Option<Sliced>,
    next: NextPoll,
    is_over: bool,
}

/// A large revision that is being sent.
enum Sliced {
    /// The client takes the last slice.
    Sending(Progress),
    /// A task reads the next one: this stream is polled only while its client reads.
    Reading(JoinHandle<Result<(Progress, Vec<Event>), Status>>),
}

struct Progress {
    events: Box<LargeRevision>,
    /// The response without its events.
    head: WatchResponse,
    has_begun: bool,
}

impl Progress {
    /// The message for a slice: a fragment, or the next part of one response.
    fn encode(&mut self, events: Vec<Event>) -> Parts {
        if self.events.may_be_cut() && self.events.bytes() > EVENT_BYTES_MAX {
            let fragment = !self.events.is_done();
            return Box::new(framed(WatchResponse { events, fragment, ..self.head.clone() }));
        }
        let mut start = Vec::new();
        if !std::mem::replace(&mut self.has_begun, true) {
            start.extend(prefix_for(self.head.encoded_len() + self.events.bytes()));
            self.head.encode_raw(&mut start);
        }
        let events = WatchResponse { events, ..WatchResponse::default() }.into_parts();
        Box::new([Bytes::from(start)].into_iter().chain(events).filter(|part| !part.is_empty()))
    }
}

impl Responses {
    pub fn respond_with(notices: Notices, keyspace: KeyspaceHandle) -> Response<Self> {
        let (large, next) = <(_, NextPoll)>::default();
        let room = keyspace.line_room();
        let mut response = Response::new(Self {
            notices: PermittedNotices::new(notices),
            keyspace,
            large,
            sliced: None,
            next: next.clone(),
            is_over: false,
        });
        response.extensions_mut().insert(next);
        response.extensions_mut().insert(room);
        response
    }

    /// Takes the next step with a large revision. It is ready only with an error, which may cut a response short.
    fn send_slice(
        &mut self,
        sliced: Sliced,
        context: &mut Context<'_>,
    ) -> Poll<Result<WatchResponse, Status>> {
        let mut reading = match sliced {
            Sliced::Reading(reading) => reading,
            Sliced::Sending(mut progress) => tokio::spawn(async move {
                progress.events.next_events().await.map(|events| (progress, events))
            }),
        };
        let Poll::Ready(read) = Pin::new(&mut reading).poll(context) else {
            self.sliced = Some(Sliced::Reading(reading));
            return Poll::Pending;
        };
        match read.unwrap_or_else(|_| Err(statuses::stopped())) {
            Ok((mut progress, events)) => {
                let parts = progress.encode(events);
                self.sliced = Some(Sliced::Sending(progress));
                self.next.send(parts)
            }
            Err(status) => self.respond(Notice::End(status), context),
        }
    }

    fn respond(
        &mut self,
        notice: Notice,
        context: &mut Context<'_>,
    ) -> Poll<Result<WatchResponse, Status>> {
        Poll::Ready(match notice {
            Notice::Events { watch, events, revision, may_be_cut } => {
                let header = self.keyspace.header_at(revision);
                let whole = WatchResponse { header, watch_id: watch, events, ..Default::default() };
                let bytes = whole.encoded_len();
                if bytes > PART_BYTES {
                    let all = if bytes > EVENT_BYTES_MAX {
                        cut(whole, may_be_cut)
                    } else {
                        [whole].into()
                    };
                    let framed: Vec<_> = all.into_iter().map(framed).collect();
                    return self.next.send(Box::new(framed.into_iter().flatten()));
                }
                Ok(whole)
            }
            Notice::Large { watch, events } => {
                let header = self.keyspace.header_at(events.revision());
                let head = WatchResponse { header, watch_id: watch, ..WatchResponse::default() };
                let progress = Progress { events, head, has_begun: false };
                return self.send_slice(Sliced::Sending(progress), context);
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
            Notice::Created(response, _) | Notice::Answer(response) => Ok(response),
            Notice::End(status) => {
                self.is_over = true;
                Err(status)
            }
        })
    }
}

fn framed(response: WatchResponse) -> impl Iterator<Item = Bytes> {
    [Bytes::copy_from_slice(&prefix_for(response.encoded_len()))]
        .into_iter()
        .chain(response.into_parts())
}

/// Parts of a response that are small enough. They end between revisions; within one only if it is too large by itself and
/// the client takes `fragments`.
fn cut(mut whole: WatchResponse, fragments: bool) -> VecDeque<WatchResponse> {
    let revision_of = |event: &Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
    let (events, mut parts) = (std::mem::take(&mut whole.events), VecDeque::new());
    let (mut part, mut bytes) = (Vec::new(), 0);
    let mut end = |events: Vec<Event>, fragment| {
        let revision = events.last().map_or(0, revision_of);
        let header = whole.header.map(|header| ResponseHeader { revision, ..header });
        parts.push_back(WatchResponse { header, events, fragment, ..whole.clone() });
    };
    for revision in events.chunk_by(|a, b| revision_of(a) == revision_of(b)) {
        let all: usize = revision.iter().map(bytes_of).sum();
        for (at, event) in revision.iter().enumerate() {
            let (is_within, more) = (at > 0, if at > 0 { bytes_of(event) } else { all });
            if bytes > 0 && bytes + more > EVENT_BYTES_MAX && (fragments || !is_within) {
                end(std::mem::take(&mut part), is_within);
                bytes = 0;
            }
            bytes += bytes_of(event);
            part.push(event.clone());
        }
    }
    parts.push_back(WatchResponse { events: part, ..whole });
    parts
}

/// With its tag and its length.
fn bytes_of(event: &Event) -> usize {
    event.encoded_len() + 5
}

impl Stream for Responses {
    type Item = Result<WatchResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.next.is_sending() {
            return Poll::Pending;
        }
        if self.is_over {
            return Poll::Ready(None);
        }
        match self.sliced.take() {
            Some(Sliced::Sending(progress)) if progress.events.is_done() => {}
            Some(sliced) => return self.send_slice(sliced, context).map(Some),
            None => {}
        }
        if let Some(notice) = self.large.take() {
            return self.respond(notice, context).map(Some);
        }
        let Self { notices, keyspace, .. } = &mut *self;
        let notice = ready!(notices.poll_recv(keyspace, context));
        if matches!(&notice, Some(Notice::Events { events, .. }) if events.len() > INLINE_EVENTS_MAX)
        {
            self.large = notice;
            return self.next.ask_for_long(context);
        }
        notice.map_or(Poll::Ready(None), |notice| self.respond(notice, context).map(Some))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::mvccpb::KeyValue;

    /// Events, whether more follows, and the revision of each part. The events have these revisions and halves of a part.
    fn shape(events: &[(i64, usize)], fragments: bool) -> Vec<(usize, bool, i64)> {
        let event = |&(mod_revision, halves): &(i64, usize)| {
            let value = vec![1; halves * (EVENT_BYTES_MAX / 2 - 100)].into();
            Event {
                kv: Some(KeyValue { value, mod_revision, ..KeyValue::default() }),
                ..Event::default()
            }
        };
        let header = Some(ResponseHeader { revision: 99, ..ResponseHeader::default() });
        let events = events.iter().map(event).collect();
        let parts =
            cut(WatchResponse { header, watch_id: 3, events, ..Default::default() }, fragments);
        assert!(parts.iter().all(|part| part.watch_id == 3));
        parts.iter().map(|it| (it.events.len(), it.fragment, it.header.unwrap().revision)).collect()
    }

    #[test]
    fn a_large_revision_is_cut_only_for_a_client_that_takes_fragments() {
        let events = [(7, 1), (7, 1), (7, 3), (7, 0)];
        assert_eq!(shape(&events, true), [(2, true, 7), (1, true, 7), (1, false, 99)]);
        assert_eq!(shape(&events, false), [(4, false, 99)]);
    }

    #[test]
    fn a_large_response_is_cut_between_revisions() {
        for fragments in [false, true] {
            let events = [(1, 1), (2, 1), (2, 1), (3, 1), (4, 1), (5, 1)];
            let parts = [(1, false, 1), (2, false, 2), (2, false, 4), (1, false, 99)];
            assert_eq!(shape(&events, fragments), parts);
        }
    }
}
