//! Feed: what happens in one keyspace, for all who watch it on this node.
//!
//! ```text
//! group ─behind the last entry→ events ─┬→ watchers that are up to date: one read for all of them
//!                                       └ a full queue, an older start: catches up by reads of its own
//! ```
//!
//! It reads what this node's replica has applied, so that a follower serves as well as the leader, and reads again
//! when there is a further entry. Without watchers nothing runs.
//!
//! Promise: a watcher gets every event that it wants from its first revision on, once and in order, those of one
//! transaction together. One that is slow costs its own queue, and nobody else's time.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use polyraft::{GroupHandle, LogIndex, ReadError};
use prost::Message;
use tokio::sync::Semaphore;
use tokio::task::AbortHandle;
use tonic::Status;

use super::delivery::{Delivery, Pick};
use super::interest::{Index, Interest};
use super::outbox::Outbox;
use crate::proto::etcdserverpb::WatchResponse;
use crate::proto::keyspace::answer::Kind as AnswerKind;
use crate::proto::keyspace::query::Kind as QueryKind;
use crate::proto::keyspace::{Answer, Events, History, Query};
use crate::proto::mvccpb::Event;

/// Longest that one read waits for a further entry.
const PATIENCE: Duration = Duration::from_secs(30);
/// Before a read that failed is repeated.
const PAUSE: Duration = Duration::from_millis(100);
/// After events for this many streams, the next ones gather for a millisecond: each stream costs a write to its socket,
/// however many events it gets.
const STREAMS_PER_MS: u64 = 5;
/// Longest that events gather.
const GATHER_MAX: Duration = Duration::from_millis(10);
/// Watchers of a keyspace that read at once to catch up.
const READS_MAX: usize = 8;
/// Largest answer whose events are parts of it. One event keeps all of it in memory until it is sent.
const SHARED_BYTES_MAX: usize = 64 << 10;

/// What a stream of watchers is told, in order.
#[derive(Debug)]
pub(in crate::etcd) enum Notice {
    /// What happened to the keys of a watcher, up to a revision.
    Events { watch: i64, events: Vec<Event>, revision: i64, may_be_cut: bool },
    /// What a watcher wants next is compacted; the oldest revision that is not.
    Compacted { watch: i64, oldest: i64 },
    /// What the stream says itself.
    Answer(WatchResponse),
    /// The last.
    End(Status),
}

/// The events of one keyspace.
pub(in crate::etcd) struct Feed {
    group: GroupHandle,
    table: Mutex<Table>,
    reads: Semaphore,
}

#[derive(Default)]
struct Table {
    is_running: bool,
    /// Up to here watchers that are up to date have everything.
    revision: i64,
    next_id: u64,
    watchers: HashMap<u64, Watcher>,
    /// Of those that are up to date.
    index: Index,
    /// Watchers that want previous values.
    want_previous: usize,
    /// How long the next events may gather.
    gather: Duration,
}

struct Watcher {
    watch: i64,
    interest: Interest,
    /// The revision from which it wants events, as of when it began, fell behind or caught up.
    next: i64,
    to: Outbox,
    /// Set until it is up to date.
    catching_up: Option<AbortHandle>,
}

/// A watcher, for as long as this exists.
pub(in crate::etcd) struct Watching {
    feed: Arc<Feed>,
    id: u64,
}

impl Drop for Watching {
    fn drop(&mut self) {
        self.feed.table().remove(self.id);
    }
}

impl Table {
    /// Adds a watcher, and returns its id. It is in the index only if it is up to date.
    fn insert(&mut self, watcher: Watcher) -> u64 {
        metrics::gauge!("polyraft_watchers").increment(1.0);
        self.next_id += 1;
        self.want_previous += usize::from(watcher.interest.previous);
        if watcher.next > self.revision {
            self.index.insert(self.next_id, &watcher.interest);
        }
        self.watchers.insert(self.next_id, watcher);
        self.next_id
    }

    fn remove(&mut self, id: u64) {
        let Some(watcher) = self.watchers.remove(&id) else { return };
        self.want_previous -= usize::from(watcher.interest.previous);
        metrics::gauge!("polyraft_watchers").decrement(1.0);
        match watcher.catching_up {
            Some(task) => {
                metrics::gauge!("polyraft_watchers_behind").decrement(1.0);
                task.abort();
            }
            None => self.index.remove(id, &watcher.interest),
        }
    }

    /// Hands out the events up to `revision` to watchers that are up to date, all of a stream at once. Returns those that
    /// did not get theirs, some more than once: their queue is full, or they want previous values that the events lack.
    fn hand_out(&mut self, events: Vec<Event>, revision: i64, has_previous: bool) -> Vec<u64> {
        let (mut streams, mut late) = (BTreeMap::new(), Vec::new());
        for event in events.into_iter().map(Arc::new) {
            let Some(kv) = &event.kv else { continue };
            for id in self.index.watchers_of(&kv.key) {
                let Watcher { watch, interest, next, to, .. } = &self.watchers[&id];
                if interest.previous && !has_previous {
                    late.push(id);
                } else if kv.mod_revision >= *next && interest.wants(&event) {
                    let (_, ids, picks) = streams.entry(to.id()).or_insert((to, vec![], vec![]));
                    ids.push(id);
                    picks.push(Pick::new(*watch, interest, event.clone()));
                }
            }
        }
        self.gather = Duration::from_millis(streams.len() as u64 / STREAMS_PER_MS).min(GATHER_MAX);
        let mut handed = 0;
        for (to, ids, picks) in streams.into_values() {
            match to.try_deliver(Delivery::new(picks, revision)) {
                true => handed += ids.len(),
                false => late.extend(ids),
            }
        }
        count_events(handed);
        late
    }
}

impl Feed {
    /// Of a keyspace's group. Nothing runs before somebody watches.
    pub fn new(group: GroupHandle) -> Arc<Self> {
        Arc::new(Self { group, table: Mutex::default(), reads: Semaphore::new(READS_MAX) })
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether somebody watches.
    pub fn is_used(&self) -> bool {
        self.table().is_running
    }

    /// Tells `to` of all events that `interest` means, from revision `next` on. `now` is the keyspace's revision
    /// as it was read last. Needs a tokio runtime.
    pub fn watch(
        self: &Arc<Self>,
        watch: i64,
        interest: Interest,
        (next, now): (i64, i64),
        to: Outbox,
    ) -> Watching {
        let mut table = self.table();
        if !table.is_running {
            (table.is_running, table.revision) = (true, now);
            tokio::spawn(self.clone().run());
        }
        let id = table.insert(Watcher { watch, interest, next, to, catching_up: None });
        if next <= table.revision {
            self.begin_to_catch_up(&mut table, id);
        }
        Watching { feed: self.clone(), id }
    }

    /// Sends what `notice` makes of the revision up to which all of `watchers` have everything. Returns false if
    /// one of them is behind, or the queue is full: it may be tried again.
    pub fn tell_progress<'w>(
        &self,
        mut watchers: impl Iterator<Item = &'w Watching>,
        to: &Outbox,
        notice: impl FnOnce(i64) -> Notice,
    ) -> bool {
        // While the table is locked nobody else sends events.
        let table = self.table();
        let is_up_to_date = |watching: &Watching| {
            table.watchers.get(&watching.id).is_none_or(|watcher| watcher.catching_up.is_none())
        };
        watchers.all(is_up_to_date) && to.try_send(notice(table.revision))
    }

    fn begin_to_catch_up(self: &Arc<Self>, table: &mut Table, id: u64) {
        let feed = self.clone();
        if let Some(watcher) = table.watchers.get_mut(&id) {
            let (watch, next) = (watcher.watch, watcher.next);
            let (interest, to) = (watcher.interest.clone(), watcher.to.clone());
            let task = tokio::spawn(async move {
                feed.catch_up(id, watch, &interest, next, to).await;
            });
            watcher.catching_up = Some(task.abort_handle());
            metrics::gauge!("polyraft_watchers_behind").increment(1.0);
        }
    }

    async fn catch_up(
        self: Arc<Self>,
        id: u64,
        watch: i64,
        interest: &Interest,
        mut next: i64,
        to: Outbox,
    ) {
        let Interest { key, range_end, previous: prev_kv, may_be_cut, .. } = interest.clone();
        loop {
            let _alone = to.read_alone().await;
            let (key, range_end) = (key.clone(), range_end.clone());
            let request = Events { after: next - 1, key, range_end, prev_kv };
            let history = match self.reads.acquire().await {
                Ok(_place) => self.group.read_stale(asked(request)).await,
                Err(_) => return,
            };
            let Some(History { events, upto, compacted, .. }) = history.ok().and_then(answered)
            else {
                tokio::time::sleep(PAUSE).await;
                continue;
            };
            if compacted > next {
                let _ = to.send(Notice::Compacted { watch, oldest: compacted }).await;
                self.table().remove(id);
                return;
            }
            let events: Vec<_> = events.into_iter().filter(|event| interest.wants(event)).collect();
            next = next.max(upto + 1);
            let revision = next - 1;
            count_events(events.len());
            let notice = Notice::Events { watch, events, revision, may_be_cut };
            let is_news = matches!(&notice, Notice::Events { events, .. } if !events.is_empty());
            if is_news && !to.send(notice).await {
                return; // The stream has ended, and drops its watchers.
            }
            let mut table = self.table();
            if next > table.revision {
                let Table { index, watchers, .. } = &mut *table;
                if let Some(watcher) = watchers.get_mut(&id) {
                    (watcher.catching_up, watcher.next) = (None, next);
                    metrics::gauge!("polyraft_watchers_behind").decrement(1.0);
                    index.insert(id, &watcher.interest);
                }
                return;
            }
        }
    }

    /// What to read next; `None` if nobody watches any more.
    fn next_request(&self) -> Option<Events> {
        let mut table = self.table();
        if table.watchers.is_empty() {
            table.is_running = false;
            return None;
        }
        let prev_kv = table.want_previous > 0;
        Some(Events { after: table.revision, prev_kv, ..Events::default() })
    }

    async fn run(self: Arc<Self>) {
        let patient = self.group.with_deadline(PATIENCE);
        let (mut behind, mut is_sure) = (LogIndex::ZERO, true);
        while let Some(request) = self.next_request() {
            let has_previous = request.prev_kv;
            let applied = self.group.status().applied;
            let answer = match is_sure {
                true => patient.read_behind(behind, asked(request)).await,
                false => self.group.read(asked(request)).await,
            };
            is_sure = true;
            match answer.map(answered) {
                Ok(Some(history)) => {
                    let has_all = history.upto >= history.revision;
                    self.hand_out(history, has_previous);
                    if has_all {
                        behind = behind.max(applied).next();
                        self.gather().await;
                    }
                }
                // Another node's replica, which may have lost touch: the leader is asked.
                Err(ReadError::TimedOut { .. }) => is_sure = self.group.is_here(),
                Ok(None) | Err(_) => tokio::time::sleep(PAUSE).await,
            }
        }
    }

    async fn gather(&self) {
        let gather = self.table().gather;
        if !gather.is_zero() {
            tokio::time::sleep(gather).await;
        }
    }

    fn hand_out(self: &Arc<Self>, history: History, has_previous: bool) {
        let mut table = self.table();
        let first = table.revision + 1;
        table.revision = table.revision.max(history.upto);
        let (revision, is_torn) = (table.revision, history.compacted > first);
        let late = match is_torn {
            // The replica was replaced by a copy: each watcher finds out what is left for it.
            true => table.watchers.keys().copied().collect(),
            false => table.hand_out(history.events, revision, has_previous),
        };
        for id in late {
            let Some(watcher) = table.watchers.get_mut(&id) else { continue };
            if watcher.catching_up.is_none() {
                watcher.next = watcher.next.max(first);
                let interest = watcher.interest.clone();
                table.index.remove(id, &interest);
                self.begin_to_catch_up(&mut table, id);
            }
        }
    }
}

fn count_events(events: usize) {
    metrics::counter!("polyraft_watch_events_total").increment(events as u64);
}

fn asked(request: Events) -> Vec<u8> {
    Query { kind: Some(QueryKind::Events(request)), ..Query::default() }.encode_to_vec()
}

fn answered(answer: Bytes) -> Option<History> {
    let answer = match answer.len() > SHARED_BYTES_MAX {
        true => Answer::decode(&answer[..]), // Copies.
        false => Answer::decode(answer),
    };
    match answer.ok()?.kind? {
        AnswerKind::History(history) => Some(history),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::watch::outbox;
    use crate::proto::mvccpb::KeyValue;

    /// Goal: a stream falls behind because its client is slow, not because it has many watchers.
    #[tokio::test]
    async fn all_watchers_of_a_stream_share_one_place_in_its_queue() {
        let (mut table, (to, mut notices)) = (Table::default(), outbox(1));
        for watch in 0..1_000 {
            let (interest, to) = (Interest::in_key("a".into()), to.clone());
            table.insert(Watcher { watch, interest, next: 1, to, catching_up: None });
        }
        let put = |mod_revision| {
            let kv = KeyValue { key: "a".into(), mod_revision, ..KeyValue::default() };
            Event { kv: Some(kv), ..Event::default() }
        };
        let with_previous = Event { prev_kv: put(1).kv, ..put(2) };
        assert_eq!(table.hand_out(vec![put(1), with_previous], 2, true).len(), 0);
        assert_eq!(table.hand_out(vec![put(3)], 3, true).len(), 1_000, "the one place is taken");
        for expected in 0..1_000 {
            let Some(Notice::Events { watch, events, .. }) = notices.recv().await else {
                panic!("no events")
            };
            assert_eq!((watch, events), (expected, vec![put(1), put(2)]));
        }
    }

    #[test]
    fn events_gather_only_after_many_streams_got_some() {
        let gather_ms = |streams| {
            let mut table = Table::default();
            for _ in 0..streams {
                let (interest, to) = (Interest::in_key("a".into()), outbox(1).0);
                table.insert(Watcher { watch: 0, interest, next: 1, to, catching_up: None });
            }
            let kv = KeyValue { key: "a".into(), mod_revision: 1, ..KeyValue::default() };
            table.hand_out(vec![Event { kv: Some(kv), ..Event::default() }], 1, true);
            table.gather.as_millis()
        };
        assert_eq!([1, 4, 20, 1_000].map(gather_ms), [0, 0, 4, 10]);
    }

    /// Goal: an event that waits for a slow client does not hold megabytes of others.
    #[test]
    fn events_of_a_large_answer_stand_alone() {
        let of = |bytes: usize| {
            let kv = KeyValue { value: vec![0; bytes].into(), ..KeyValue::default() };
            let events = vec![Event { kv: Some(kv), ..Event::default() }];
            let kind = Some(AnswerKind::History(History { events, ..History::default() }));
            let answer: Bytes = Answer { kind }.encode_to_vec().into();
            let history = answered(answer.clone());
            (history.is_some(), answer.is_unique())
        };
        assert_eq!((of(100), of(SHARED_BYTES_MAX)), ((true, false), (true, true)));
    }
}
