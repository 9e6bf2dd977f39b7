//! Past: reads slices of events for the watchers that are behind.

use std::collections::HashMap;
use std::mem::take;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use polyraft::{GroupHandle, ReadError};
use polyraft_service::process::request_threads::yield_to_others;
use prost::Message;
use tokio::sync::Semaphore;
use tonic::Status;

use crate::keyspace::handle::mismatched;
use crate::limits::event_memory::{Charge, EventMemory, bytes_of};
use crate::limits::room::Memory;
use crate::limits::statuses;
use crate::messages::keyspace::answer::Kind as AnswerKind;
use crate::messages::keyspace::query::Kind as QueryKind;
use crate::messages::keyspace::{Answer, Events, History, Query, Slice};
use crate::messages::mvccpb::Event;

/// Before a read that failed is repeated.
pub(super) const PAUSE: Duration = Duration::from_millis(100);
/// Slices that the watchers of a keyspace read at once to catch up.
const READS_MAX: usize = 2;
/// Largest answer whose events are parts of it. One event keeps all of it in memory until it is sent.
const SHARED_BYTES_MAX: usize = 64 << 10;
/// Ranges that are remembered as quiet.
const QUIET_MAX: usize = 256;

/// The answer to one slice.
pub(super) struct Found {
    pub history: History,
    /// Set within a transaction.
    pub rest: Option<Slice>,
    /// The memory that its events take.
    pub bytes: u64,
}

impl Found {
    pub fn decode(answer: Bytes) -> Option<Self> {
        let answer = match answer.len() > SHARED_BYTES_MAX {
            true => Answer::decode(&answer[..]), // Copies.
            false => Answer::decode(answer),
        };
        match answer.ok()? {
            Answer { kind: Some(AnswerKind::History(history)), rest, bytes } => {
                Some(Self { history, rest, bytes })
            }
            _ => None,
        }
    }

    /// Adds the slice that follows.
    pub fn extend(&mut self, mut next: Self) {
        self.history.events.append(&mut next.history.events);
        let events = take(&mut self.history.events);
        *self = Self {
            history: History { events, ..next.history },
            rest: next.rest,
            bytes: self.bytes + next.bytes,
        };
    }
}

/// The query for a slice of events.
pub(super) fn asked(request: Events, slice: Slice) -> Vec<u8> {
    Query { kind: Some(QueryKind::Events(request)), slice: Some(slice), ..Query::default() }
        .encode_to_vec()
}

pub(super) fn count_events(events: usize) {
    metrics::counter!("polyraft_watch_events_total").increment(events as u64);
}

/// The history of one keyspace, for watchers that are behind.
pub(super) struct Past {
    group: GroupHandle,
    reads: Semaphore,
    memory: Arc<Memory>,
    event_memory: EventMemory,
    /// For a key and a range's end, two revisions between which nothing happened there. Watchers of the same range that
    /// resume together then read its history once.
    quiet: Mutex<HashMap<(Bytes, Bytes), (i64, i64)>>,
}

impl Past {
    pub fn new(group: GroupHandle, memory: Arc<Memory>, event_memory: EventMemory) -> Arc<Self> {
        let reads = Semaphore::new(READS_MAX);
        Arc::new(Self { group, reads, memory, event_memory, quiet: Mutex::default() })
    }

    /// The next transactions, or the first slice of a large one, for a client that has read `taken_bytes` so far. `None` if the
    /// replica cannot answer now. With `may_skip`, revisions are left out that others have found quiet, and may be compacted.
    pub async fn read(
        &self,
        request: &Events,
        may_skip: bool,
        taken_bytes: usize,
    ) -> Result<Option<Found>, Status> {
        if may_skip {
            yield_to_others().await;
        }
        let _turn = self.reads.acquire().await;
        let after = if may_skip { self.quiet_until(request) } else { request.after };
        let request = Events { after, ..request.clone() };
        let found = self.slice(&request, Slice::default(), taken_bytes).await?;
        if let Some(Found { history, rest: None, .. }) = &found
            && history.events.is_empty()
            && history.compacted <= after
        {
            self.note_quiet(&request, history.upto);
        }
        Ok(found)
    }

    /// The same for a given slice.
    pub async fn read_on(
        &self,
        request: &Events,
        slice: Slice,
        taken_bytes: usize,
    ) -> Result<Option<Found>, Status> {
        let _turn = self.reads.acquire().await;
        self.slice(request, slice, taken_bytes).await
    }

    /// Counts events that wait for a client.
    pub fn charge(&self, events: &[Event]) -> Charge {
        self.event_memory.charge(events.iter().map(bytes_of).sum())
    }

    /// Refuses a revision that is larger than any answer may be.
    pub fn check_size(&self, bytes: u64) -> Result<(), Status> {
        self.memory.check(bytes)
    }

    async fn slice(
        &self,
        request: &Events,
        slice: Slice,
        taken_bytes: usize,
    ) -> Result<Option<Found>, Status> {
        let bytes_max = self.event_memory.slice_bytes_max(taken_bytes) as u64;
        match self.group.read_stale(asked(Events { bytes_max, ..request.clone() }, slice)).await {
            Ok(answer) => Found::decode(answer).map(Some).ok_or_else(mismatched),
            Err(error @ ReadError::Query { .. }) => Err(statuses::of_read(&error)),
            Err(_) => Ok(None),
        }
    }

    fn quiet_until(&self, Events { after, key, range_end, .. }: &Events) -> i64 {
        let quiet = self.quiet.lock().unwrap_or_else(PoisonError::into_inner);
        let known = quiet.get(&(key.clone(), range_end.clone()));
        known.filter(|(from, upto)| (from..upto).contains(&after)).map_or(*after, |(_, upto)| *upto)
    }

    fn note_quiet(&self, Events { after, key, range_end, .. }: &Events, upto: i64) {
        let mut quiet = self.quiet.lock().unwrap_or_else(PoisonError::into_inner);
        if quiet.len() >= QUIET_MAX {
            quiet.clear();
        }
        if !range_end.is_empty() && key.len() + range_end.len() <= SHARED_BYTES_MAX {
            let known = quiet.entry((key.clone(), range_end.clone())).or_insert((*after, upto));
            let is_joined = *after <= known.1 && known.0 <= upto;
            *known =
                if is_joined { (known.0.min(*after), known.1.max(upto)) } else { (*after, upto) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::mvccpb::KeyValue;

    /// Goal: an event that waits for a slow client does not hold megabytes of others.
    #[test]
    fn events_of_a_large_answer_stand_alone() {
        let of = |bytes: usize| {
            let kv = KeyValue { value: vec![0; bytes].into(), ..KeyValue::default() };
            let events = vec![Event { kv: Some(kv), ..Event::default() }];
            let kind = Some(AnswerKind::History(History { events, ..History::default() }));
            let answer: Bytes = Answer { kind, ..Answer::default() }.encode_to_vec().into();
            let found = Found::decode(answer.clone());
            (found.is_some(), answer.is_unique())
        };
        assert_eq!((of(100), of(SHARED_BYTES_MAX)), ((true, false), (true, true)));
    }
}
