//! Large revision: the events of a transaction that takes several slices, read as the client takes them.
//!
//! ```text
//! first pass: slices ─→ their length      second pass: slice ─→ client ─→ slice ─→ client …
//! ```
//!
//! gRPC needs a message's length before its first byte, so the slices are read twice.
//!
//! Promise: a client that stops reading holds one slice, and nothing that others wait for.

use std::sync::Arc;
use std::time::Duration;

use polyraft_service::process::request_threads::yield_to_others;
use tonic::Status;

use super::interest::Interest;
use super::past::{Found, PAUSE, Past, count_events};
use crate::limits::event_memory::Charge;
use crate::messages::keyspace::{Events, Slice};
use crate::messages::mvccpb::Event;

/// Longest that the second pass waits for a replica that can give a slice.
const SLICE_WAIT_MAX: Duration = Duration::from_secs(30);
/// The number of the field `WatchResponse::events`.
const EVENTS_FIELD: u32 = 11;

/// One watcher's part of the revision behind `request.after`.
pub(crate) struct LargeRevision {
    past: Arc<Past>,
    request: Events,
    interest: Interest,
    /// The compacted revision at the first slice, and `request.after` at least.
    compacted: i64,
    /// The next slice, unless the last one was read.
    rest: Option<Slice>,
    /// The size of its events in a response.
    bytes: usize,
    /// The part of that which [`Self::next_events`] has given.
    given_bytes: usize,
    /// For the events that were given last.
    charge: Option<Charge>,
}

impl LargeRevision {
    /// Makes the first pass, whose first slice is `found`. `None` if the replica cannot answer now, or has compacted meanwhile.
    ///
    /// # Errors
    /// The revision is larger than any answer may be, or the replica refuses the query.
    pub(super) async fn measure(
        past: Arc<Past>,
        request: &Events,
        interest: Interest,
        mut found: Found,
    ) -> Result<Option<Self>, Status> {
        let (after, by_keys) = (found.history.upto, found.history.by_keys);
        let request = Events { after, by_keys, ..request.clone() };
        let rest = Some(Slice::default());
        let compacted = found.history.compacted.max(after);
        let mut large = Self {
            past,
            request,
            interest,
            compacted,
            rest,
            bytes: 0,
            given_bytes: 0,
            charge: None,
        };
        let mut memory_bytes = 0;
        loop {
            large.bytes += encoded_bytes(&large.wanted(found.history.events));
            let Some(rest) = found.rest else { return Ok(Some(large)) };
            memory_bytes += found.bytes;
            large.past.check_size(memory_bytes)?;
            // These slices are dropped at once, so they may be of any size.
            found = match large.slice(rest, usize::MAX).await? {
                Some(next) if large.is_unchanged_in(&next) => next,
                _ => return Ok(None),
            };
        }
    }

    pub fn revision(&self) -> i64 {
        self.request.after + 1
    }

    /// Whether the client takes it in several responses.
    pub fn may_be_cut(&self) -> bool {
        self.interest.may_be_cut
    }

    /// The size of all its events in a response.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether all events were given.
    pub fn is_done(&self) -> bool {
        self.given_bytes == self.bytes
    }

    /// The next events, one at least. Call it only until [`Self::is_done`]. The future holds a turn of all the keyspace's
    /// watchers, so it must be polled whatever the client does.
    ///
    /// # Errors
    /// The rest cannot be given. The client should watch again from this revision on.
    pub async fn next_events(&mut self) -> Result<Vec<Event>, Status> {
        self.charge = None;
        while let Some(rest) = self.rest.take() {
            let found = tokio::time::timeout(SLICE_WAIT_MAX, self.insist(rest)).await;
            let found = found.map_err(|_| self.broken("could no longer be read"))??;
            if !self.is_unchanged_in(&found) {
                return Err(self.broken("was compacted"));
            }
            let events = self.wanted(found.history.events);
            self.rest = found.rest;
            self.given_bytes += encoded_bytes(&events);
            if self.given_bytes > self.bytes {
                break;
            }
            if !events.is_empty() {
                count_events(events.len());
                self.charge = Some(self.past.charge(&events));
                return Ok(events);
            }
        }
        Err(self.broken("changed its length"))
    }

    /// A compaction beyond the revision takes its events away, and one at the revision their previous values.
    fn is_unchanged_in(&self, found: &Found) -> bool {
        let compacted = found.history.compacted.max(self.request.after);
        compacted <= self.revision() && (compacted == self.compacted || !self.request.prev_kv)
    }

    async fn insist(&self, rest: Slice) -> Result<Found, Status> {
        loop {
            match self.slice(rest.clone(), self.given_bytes).await? {
                Some(found) => return Ok(found),
                None => tokio::time::sleep(PAUSE).await,
            }
        }
    }

    async fn slice(&self, rest: Slice, taken_bytes: usize) -> Result<Option<Found>, Status> {
        yield_to_others().await;
        let found = self.past.read_on(&self.request, rest, taken_bytes).await?;
        // Another replica may answer, which is behind.
        Ok(found.filter(|found| found.history.revision >= self.revision()))
    }

    /// The last slice has later revisions too.
    fn wanted(&self, mut events: Vec<Event>) -> Vec<Event> {
        events.retain(|event| {
            event.kv.as_ref().is_some_and(|kv| kv.mod_revision == self.revision())
                && self.interest.wants(event)
        });
        events
    }

    fn broken(&self, cause: &str) -> Status {
        let revision = self.revision();
        Status::unavailable(format!("polyraft: revision {revision} {cause} while it was sent"))
    }
}

impl std::fmt::Debug for LargeRevision {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{} bytes of revision {}", self.bytes, self.revision())
    }
}

fn encoded_bytes(events: &[Event]) -> usize {
    prost::encoding::message::encoded_len_repeated(EVENTS_FIELD, events)
}
