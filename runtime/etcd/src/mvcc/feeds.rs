//! Feeds: the events that a compaction frees before the watchers of a node have got them.
//!
//! ```text
//! a feed reads up to 7 ─→ put 8, put 9, compact 9 in one go ─→ 8 and 9 are kept here ─→ the feed reads them
//! ```
//!
//! This is memory of one replica, and no part of the replicated state.
//!
//! Promise: a feed that is less than [`BYTES_MAX`] behind misses no event and no previous value.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::budget::Budget;
use super::history::history;
use super::reader::Reader;
use super::refused::Refused;
use super::rows;
use crate::messages::keyspace::{Events, History, Slice};
use crate::messages::mvccpb::Event;

/// Bytes of events that are kept for one feed.
const BYTES_MAX: u64 = 8 << 20;

/// The feeds that read this replica, by their nodes.
#[derive(Debug, Default)]
pub(super) struct Feeds(Mutex<BTreeMap<u64, Kept>>);

/// All events behind the revision `after`, up to `upto`.
#[derive(Debug)]
struct Kept {
    after: i64,
    upto: i64,
    events: Vec<Event>,
    bytes: u64,
}

impl Feeds {
    fn all(&self) -> MutexGuard<'_, BTreeMap<u64, Kept>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Answers as [`history`] does, and notes how far a feed is.
    pub fn history(
        &self,
        reader: &Reader<'_>,
        request: &Events,
        slice: Option<&Slice>,
    ) -> Result<(History, Option<Slice>), Refused> {
        let (&Events { feed, after, .. }, revision) = (request, reader.revision);
        let mut all = self.all();
        if let Some(kept) = all.get(&feed).filter(|kept| (kept.after..kept.upto).contains(&after)) {
            let is_new =
                |event: &&Event| event.kv.as_ref().is_some_and(|kv| kv.mod_revision > after);
            // The number of events of the next revision that earlier slices have given.
            let from = slice.map(|slice| &slice.from).filter(|from| !from.is_empty());
            let given = from.map_or(0, |from| rows::event_revision(from).sub as usize);
            let events = kept.events.iter().filter(is_new).skip(given).cloned().collect();
            return Ok((History { events, upto: kept.upto, revision, ..History::default() }, None));
        }
        let (history, rest) = history(reader, request, slice)?;
        all.remove(&feed);
        if feed != 0 && after <= revision {
            let upto = history.upto;
            all.insert(feed, Kept { after: upto, upto, events: Vec::new(), bytes: 0 });
        }
        Ok((history, rest))
    }

    /// To be called before a compaction to `revision`. Feeds that are too far behind are forgotten.
    pub fn keep_until(&self, reader: &Reader<'_>, revision: i64) {
        // Only this replica reads here, so a failure must not decide the command.
        self.all().retain(|_, kept| kept.extend(reader, revision).unwrap_or(false));
    }
}

impl Kept {
    /// Returns whether all events up to `revision` are there.
    fn extend(&mut self, reader: &Reader<'_>, revision: i64) -> Result<bool, Refused> {
        let mut slice = Slice::default();
        while self.upto < revision.min(reader.revision) {
            if self.bytes > BYTES_MAX || self.upto + 1 < reader.compacted {
                return Ok(false);
            }
            let request = Events { after: self.upto, prev_kv: true, ..Events::default() };
            let budget = Budget::within(None);
            let (read, rest) =
                history(&Reader { budget: &budget, ..*reader }, &request, Some(&slice))?;
            self.events.extend(read.events);
            self.bytes += budget.held();
            (self.upto, slice) = (read.upto, rest.unwrap_or_default());
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::keyspace::answer::Kind as AnswerKind;
    use crate::messages::keyspace::query::Kind as QueryKind;
    use crate::messages::keyspace::{Answer, Limits};
    use crate::mvcc::testing::Store;

    /// The revisions of the events and of their previous values; `None` if some may be missing.
    fn read(store: &Store, feed: u64, after: i64) -> Option<Vec<(i64, i64)>> {
        let request = Events { after, feed, prev_kv: true, ..Events::default() };
        let Ok(AnswerKind::History(history)) = store.query(QueryKind::Events(request)) else {
            panic!("no history")
        };
        let revisions = |event: Event| {
            [event.kv, event.prev_kv].map(|kv| kv.unwrap_or_default().mod_revision).into()
        };
        (history.compacted - 1 <= after)
            .then(|| history.events.into_iter().map(revisions).collect())
    }

    fn put_and_compact(store: &mut Store, puts: usize, bytes: usize) {
        let last = (0..puts).map(|_| store.put(b"k", &vec![0; bytes])).last();
        store.compact(last.unwrap()).unwrap();
    }

    #[test]
    fn each_feed_gets_what_compactions_have_freed_since_its_last_read() {
        let limits = Limits { answer_bytes: 1 << 30, deleted_keys: 1, rows: 1 << 30 };
        let mut store = Store { limits: Some(limits), ..Store::default() };
        read(&store, 1, 1);
        store.put(b"k", b"");
        read(&store, 2, 1);
        read(&store, 3, 1);
        read(&store, 3, i64::MAX);
        put_and_compact(&mut store, 2, 1);
        put_and_compact(&mut store, 1, 1);
        assert_eq!(read(&store, 1, 1).unwrap(), [(2, 0), (3, 2), (4, 3), (5, 4)]);
        assert_eq!(read(&store, 1, 3).unwrap(), [(4, 3), (5, 4)], "it has handed out a part");
        assert_eq!(read(&store, 2, 2).unwrap(), [(3, 2), (4, 3), (5, 4)]);
        assert_eq!([read(&store, 0, 2), read(&store, 3, 2)], [None, None]);
        assert_eq!(read(&store, 1, 5).unwrap(), []);
        assert_eq!(read(&store, 1, 3), None, "what it has read is not kept");
    }

    #[test]
    fn a_feed_that_is_too_far_behind_is_forgotten() {
        let mut store = Store::default();
        read(&store, 1, 1);
        put_and_compact(&mut store, 10, 1 << 20);
        assert_eq!(read(&store, 1, 1), None);
    }

    #[test]
    fn a_compaction_between_two_slices_of_a_revision_costs_no_previous_value() {
        let mut store = Store::default();
        let last = (0..4).map(|key| store.put(&[b'k', key], &vec![0; 300_000])).max().unwrap();
        store.delete(b"k", b"l");
        let request =
            QueryKind::Events(Events { after: last, feed: 1, prev_kv: true, ..Events::default() });
        let (mut keys, mut rest) = (Vec::new(), Some(Slice::default()));
        while rest.is_some() {
            let answer: Answer = prost::Message::decode(store.ask(request.clone(), rest)).unwrap();
            let Some(AnswerKind::History(history)) = answer.kind else { panic!("no history") };
            keys.extend(history.events.into_iter().map(|event| event.prev_kv.unwrap().key[1]));
            rest = answer.rest;
            assert_eq!(
                store.compact(last + 1).is_ok(),
                rest.is_some(),
                "once, behind the first slice"
            );
        }
        assert_eq!(keys, [0, 1, 2, 3]);
    }
}
