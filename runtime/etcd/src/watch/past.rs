//! Past: reads the events of whole transactions, however many slices they take.

use std::collections::HashMap;
use std::mem::take;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use polyraft::{GroupHandle, ReadError};
use polyraft_service::process::request_threads::yield_to_others;
use prost::Message;
use tokio::sync::Semaphore;
use tonic::Status;

use crate::keyspace::handle::mismatched;
use crate::keyspace::runs::Runs;
use crate::limits::room::{Room, Stop};
use crate::limits::statuses;
use crate::messages::keyspace::answer::Kind as AnswerKind;
use crate::messages::keyspace::query::Kind as QueryKind;
use crate::messages::keyspace::{Answer, Events, History, Query, Slice};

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

/// The history of one keyspace, for watchers that are behind.
pub(super) struct Past {
    group: GroupHandle,
    reads: Semaphore,
    /// For a key and a range's end, two revisions between which nothing happened there. Watchers of the same range that
    /// resume together then read its history once.
    quiet: Mutex<HashMap<(Bytes, Bytes), (i64, i64)>>,
}

impl Past {
    pub fn new(group: GroupHandle) -> Self {
        Self { group, reads: Semaphore::new(READS_MAX), quiet: Mutex::default() }
    }

    /// The next transactions. `None` if the replica cannot answer now. Only one that takes several slices needs `room`.
    /// With `may_skip`, revisions are left out that others have found quiet, and may be compacted.
    pub async fn read(
        &self,
        request: &Events,
        may_skip: bool,
        room: &mut Room,
    ) -> Result<Option<History>, Stop> {
        if may_skip {
            yield_to_others().await;
        }
        let turn = self.reads.acquire().await;
        let after = if may_skip { self.quiet_until(request) } else { request.after };
        let request = Events { after, ..request.clone() };
        let Some(mut found) = self.slice(&request, Slice::default()).await? else {
            return Ok(None);
        };
        if found.rest.is_none()
            && found.history.events.is_empty()
            && found.history.compacted <= after
        {
            self.note_quiet(&request, found.history.upto);
        }
        drop(turn);
        let request = Events { by_keys: found.history.by_keys, ..request };
        let mut events = Runs::new(take(&mut found.history.events));
        while let Some(rest) = found.rest.take() {
            yield_to_others().await;
            room.grow_to(found.bytes)?;
            let _turn = self.reads.acquire().await;
            match self.slice(&request, rest).await? {
                // Another replica may answer, which is behind.
                Some(mut next) if next.history.revision > after => {
                    events.push(take(&mut next.history.events));
                    found.extend(next);
                }
                _ => return Ok(None),
            }
        }
        room.shrink_to(found.bytes);
        Ok(Some(History { events: events.joined().await, ..found.history }))
    }

    async fn slice(&self, request: &Events, slice: Slice) -> Result<Option<Found>, Status> {
        match self.group.read_stale(asked(request.clone(), slice)).await {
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
    use crate::messages::mvccpb::{Event, KeyValue};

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
