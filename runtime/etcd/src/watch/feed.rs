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
//! transaction together. One that is slow costs nobody else's time, and no memory that one which keeps up would need.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use polyraft::{GroupHandle, LogIndex, ReadError};
use polyraft_service::mutation::Mutation;
use tokio::task::AbortHandle;
use tonic::Status;

use super::delivery::{Delivery, Pick};
use super::interest::{Index, Interest};
use super::large_revision::LargeRevision;
use super::notice::Notice;
use super::outbox::Outbox;
use super::past::{Found, PAUSE, Past, asked, count_events};
use super::permit::{AuthChanges, Permit};
use crate::keyspace::handle::KeyspaceHandle;
use crate::limits::event_memory::EventMemory;
use crate::limits::room::Memory;
use crate::messages::keyspace::{Events, History, Slice};
use crate::messages::mvccpb::Event;

/// Longest that one read waits for a further entry.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// After events for this many streams, the next ones gather for a millisecond: each stream costs a write to its socket,
/// however many events it gets.
const STREAMS_PER_MS: u64 = 5;
/// Longest that events gather.
const GATHER_MAX: Duration = Duration::from_millis(10);
/// Largest transaction that is read for all watchers. Of a larger one each reads what it wants.
const SHARED_BYTES_MAX: u64 = 8 << 20;
/// Events times their watchers after which one round of handing out ends with its transaction.
const PICKS_MAX: usize = 1 << 15;

/// The events of one keyspace.
pub(crate) struct Feed {
    group: GroupHandle,
    /// The id of this node.
    node: u64,
    table: Mutex<Table>,
    past: Arc<Past>,
    auth_changes: Arc<AuthChanges>,
}

#[derive(Default)]
struct Table {
    is_running: bool,
    /// Up to here watchers that are up to date have everything.
    revision: i64,
    next_id: u64,
    watchers: BTreeMap<u64, Watcher>,
    /// Of those that are up to date.
    index: Index,
    /// Watchers that want previous values.
    want_previous: usize,
    /// How long the next events may gather.
    gather: Duration,
    event_memory: EventMemory,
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
pub(crate) struct Watching {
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

    /// Makes a watcher that wants revision `next` one of those that are up to date. Returns false if it is still behind.
    fn rejoin(&mut self, id: u64, next: i64) -> bool {
        if next <= self.revision {
            return false;
        }
        if let Some(watcher) = self.watchers.get_mut(&id) {
            (watcher.catching_up, watcher.next) = (None, next);
            metrics::gauge!("polyraft_watchers_behind").decrement(1.0);
            self.index.insert(id, &watcher.interest);
        }
        true
    }

    /// Hands out the events up to `upto`, or the first transactions of them, to watchers that are up to date, all of a stream
    /// at once. Returns those that did not get theirs: their queue or the node's memory is full, they want previous values that the events lack,
    /// or one transaction has too many events for too many of them.
    fn hand_out(&mut self, events: Vec<Event>, upto: i64, has_previous: bool) -> BTreeSet<u64> {
        let (mut streams, mut late) = (BTreeMap::new(), BTreeSet::new());
        let (mut revision, mut last, mut picked) = (upto, 0, 0);
        for counted in events.into_iter().map(|event| self.event_memory.count(event)) {
            let event = &counted.event;
            let Some(kv) = &event.kv else { continue };
            if picked > PICKS_MAX && kv.mod_revision > last {
                revision = last;
                break;
            }
            last = kv.mod_revision;
            if picked > 8 * PICKS_MAX {
                self.revision = self.revision.max(last);
                return self.watchers.keys().copied().collect();
            }
            for id in self.index.watchers_of(&kv.key) {
                let Watcher { watch, interest, next, to, .. } = &self.watchers[&id];
                picked += 1;
                if interest.previous && !has_previous {
                    late.insert(id);
                } else if kv.mod_revision >= *next && interest.wants(event) {
                    let (_, ids, picks) = streams.entry(to.id()).or_insert((to, vec![], vec![]));
                    ids.push(id);
                    picks.push(Pick::new(*watch, interest, counted.clone()));
                }
            }
        }
        revision = revision.max(self.revision);
        self.revision = revision;
        self.gather = Duration::from_millis(streams.len() as u64 / STREAMS_PER_MS).min(GATHER_MAX);
        let mut handed = 0;
        for (to, ids, picks) in streams.into_values() {
            let has_memory = to.backlog() <= self.event_memory.backlog_max();
            match has_memory && to.try_deliver(Delivery::new(picks, revision)) {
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
    pub fn new(
        group: GroupHandle,
        node: u64,
        memory: Arc<Memory>,
        event_memory: EventMemory,
    ) -> Arc<Self> {
        let past = Past::new(group.clone(), memory, event_memory.clone());
        let table = Mutex::new(Table { event_memory, ..Table::default() });
        Arc::new(Self { group, node, table, past, auth_changes: Arc::default() })
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether somebody watches.
    pub fn is_used(&self) -> bool {
        self.table().is_running
    }

    /// To be taken before the user of a new watcher is checked.
    pub fn permit(&self, keyspace: &KeyspaceHandle, interest: &Interest) -> Permit {
        Permit::new(keyspace, self.auth_changes.clone(), interest)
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
        if next + i64::from(Mutation::WatchSkipsRevision.is_on()) <= table.revision {
            self.begin_to_catch_up(&mut table, id);
        }
        Watching { feed: self.clone(), id }
    }

    /// Sends what `notice` makes of the revision up to which all of `watchers` have everything; nothing if they have all
    /// ended. Returns false if one of them is behind, or below the revision given with it, or the queue is full.
    pub fn tell_progress<'w>(
        &self,
        watchers: impl Iterator<Item = (&'w Watching, i64)>,
        to: &Outbox,
        notice: impl FnOnce(i64) -> Notice,
    ) -> bool {
        // While the table is locked nobody else sends events.
        let table = self.table();
        let is_ready = |(watching, least): (&Watching, i64)| {
            Some(table.watchers.get(&watching.id)?.catching_up.is_none() && table.revision >= least)
        };
        let mut ready = watchers.filter_map(is_ready).peekable();
        ready.peek().is_none() || ready.all(|it| it) && to.try_send(notice(table.revision))
    }

    fn begin_to_catch_up(self: &Arc<Self>, table: &mut Table, id: u64) {
        let feed = self.clone();
        if let Some(watcher) = table.watchers.get_mut(&id) {
            let (watch, next) = (watcher.watch, watcher.next);
            let (interest, to) = (watcher.interest.clone(), watcher.to.clone());
            let task = tokio::spawn(async move {
                if let Err(last) = feed.catch_up(id, watch, &interest, next, &to).await {
                    let _ = to.send(last).await;
                    feed.table().remove(id);
                }
            });
            watcher.catching_up = Some(task.abort_handle());
            metrics::gauge!("polyraft_watchers_behind").increment(1.0);
        }
    }

    /// Reads for one watcher until it is up to date. The error is the last notice of one that cannot go on.
    async fn catch_up(
        &self,
        id: u64,
        watch: i64,
        interest: &Interest,
        mut next: i64,
        to: &Outbox,
    ) -> Result<(), Notice> {
        let Interest { key, range_end, previous: prev_kv, may_be_cut, .. } = interest.clone();
        let mut request = Events { key, range_end, prev_kv, by_keys: true, ..Events::default() };
        let mut has_read = false;
        let mut taken_bytes = 0_usize;
        loop {
            let alone = to.read_alone().await;
            let revision = next - 1;
            let cancelled = |status: Status| Notice::Cancelled {
                watch,
                reason: status.message().to_owned(),
                revision,
            };
            request.after = revision;
            let found = self.past.read(&request, has_read, taken_bytes).await.map_err(cancelled)?;
            // A node of an earlier release may answer from before what the feed has read.
            let least = next.min(self.table().revision);
            let Some(found) = found.filter(|found| found.history.revision >= least) else {
                drop(alone);
                tokio::time::sleep(PAUSE).await;
                continue;
            };
            if found.history.compacted > next {
                return Err(Notice::Compacted { watch, oldest: found.history.compacted });
            }
            self.auth_changes.note(found.history.auth_revision);
            (request.by_keys, has_read) = (found.history.by_keys, true);
            let is_open = if found.rest.is_some() {
                let large =
                    LargeRevision::measure(self.past.clone(), &request, interest.clone(), found);
                let Some(events) = large.await.map_err(cancelled)?.map(Box::new) else {
                    tokio::time::sleep(PAUSE).await;
                    continue;
                };
                next = events.revision() + 1;
                taken_bytes = taken_bytes.saturating_add(events.bytes());
                events.is_done()
                    || to.send_holding(Notice::Large { watch, events }, Box::new(alone)).await
            } else {
                let History { mut events, upto, .. } = found.history;
                events.retain(|event| interest.wants(event));
                count_events(events.len());
                let charge = self.past.charge(&events);
                next = next.max(upto + 1);
                taken_bytes = taken_bytes.saturating_add(charge.bytes());
                let notice = Notice::Events { watch, events, revision: next - 1, may_be_cut };
                charge.bytes() == 0 || to.send_holding(notice, Box::new((alone, charge))).await
            };
            // A stream that has ended drops its watchers.
            if !is_open || self.table().rejoin(id, next) {
                return Ok(());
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
        Some(Events { after: table.revision, prev_kv, feed: self.node, ..Events::default() })
    }

    async fn run(self: Arc<Self>) {
        let reader = self.group.with_deadline(READ_TIMEOUT);
        let (mut behind, mut is_sure) = (LogIndex::ZERO, true);
        while let Some(request) = self.next_request() {
            let has_previous = request.prev_kv;
            let applied = self.group.status().applied;
            let query = asked(request.clone(), Slice::default());
            // With the entry that the answer reflects at least.
            let (answer, reflected) = match is_sure {
                true => (reader.read_behind(behind, query).await, applied.max(behind)),
                false => (self.group.read(query).await, applied),
            };
            is_sure = true;
            match answer.map(Found::decode) {
                Ok(Some(found)) => {
                    self.auth_changes.note(found.history.auth_revision);
                    let newest = found.history.revision;
                    let history = self.complete(&request, found).await;
                    if self.hand_out(history, has_previous) >= newest {
                        behind = behind.max(reflected.next());
                        self.gather().await;
                    }
                }
                // Another node's replica, which may have lost touch: the leader is asked.
                Err(ReadError::TimedOut { .. }) => is_sure = self.group.is_here(),
                // As when a node of an earlier version cannot send this much. Each watcher may ask for less, or gets the error.
                Ok(None) | Err(ReadError::Query { .. }) => {
                    self.fall_behind(&mut self.table(), request.after + 1, None);
                    tokio::time::sleep(10 * PAUSE).await;
                }
                Err(_) => tokio::time::sleep(PAUSE).await,
            }
        }
        // If this is lost, the replica forgets the feed once it is far behind.
        let last = Events { after: i64::MAX, feed: self.node, ..Events::default() };
        let _ = self.group.read_stale(asked(last, Slice::default())).await;
    }

    /// Reads the rest of a transaction; `None` if that fails or is too much.
    async fn complete(&self, request: &Events, mut found: Found) -> Option<History> {
        while let Some(rest) = found.rest.take() {
            let answer = self.group.read_stale(asked(request.clone(), rest)).await;
            let next =
                Found::decode(answer.ok()?).filter(|next| next.history.revision > request.after);
            found.extend(next.filter(|_| found.bytes <= SHARED_BYTES_MAX)?);
        }
        Some(found.history)
    }

    async fn gather(&self) {
        let gather = self.table().gather;
        if !gather.is_zero() {
            tokio::time::sleep(gather).await;
        }
    }

    /// Hands out what was read; without it, each watcher reads the next transaction itself. Returns how far the feed is.
    fn hand_out(self: &Arc<Self>, history: Option<History>, has_previous: bool) -> i64 {
        let mut table = self.table();
        let first = table.revision + 1;
        let late = match history {
            Some(history) if history.compacted <= first => {
                Some(table.hand_out(history.events, history.upto, has_previous))
            }
            // Also if the replica was replaced by a snapshot: each watcher finds out what is left for it.
            history => {
                table.revision = table.revision.max(history.map_or(first, |history| history.upto));
                None
            }
        };
        self.fall_behind(&mut table, first, late);
        table.revision
    }

    /// Has these watchers, or all, read by themselves from revision `first` on.
    fn fall_behind(self: &Arc<Self>, table: &mut Table, first: i64, late: Option<BTreeSet<u64>>) {
        let late = late.unwrap_or_else(|| table.watchers.keys().copied().collect());
        for id in late {
            let Some(watcher) = table.watchers.get_mut(&id) else { continue };
            if watcher.catching_up.is_none() {
                watcher.next = watcher.next.max(first);
                let interest = watcher.interest.clone();
                table.index.remove(id, &interest);
                self.begin_to_catch_up(table, id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::mvccpb::KeyValue;
    use crate::watch::outbox::outbox;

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

    /// Method: the memory holds three events. Of ten streams, only the last one's client reads.
    #[tokio::test]
    async fn only_slow_streams_fall_behind_when_the_memory_for_events_runs_short() {
        let event_memory = EventMemory::new(3 << 20);
        let mut table = Table { event_memory: event_memory.clone(), ..Table::default() };
        let mut clients = Vec::new();
        for (to, notices) in std::iter::repeat_with(|| outbox(64)).take(10) {
            let interest = Interest::in_key("a".into());
            table.insert(Watcher { watch: 0, interest, next: 1, to, catching_up: None });
            clients.push(notices);
        }
        for (mod_revision, late) in [(1, 0), (2, 0), (3, 9), (4, 9)] {
            let value = vec![0; 1_000_000].into();
            let kv = KeyValue { key: "a".into(), value, mod_revision, ..KeyValue::default() };
            let events = vec![Event { kv: Some(kv), ..Event::default() }];
            assert_eq!(table.hand_out(events, mod_revision, true).len(), late);
            assert!(matches!(clients[9].recv().await, Some(Notice::Events { .. })));
            let mut context = std::task::Context::from_waker(std::task::Waker::noop());
            assert!(clients[9].poll_recv(&mut context).is_pending());
            assert!(event_memory.backlog_max() > 1_000_000);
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

    #[test]
    fn a_round_ends_with_the_transaction_in_which_it_has_done_enough() {
        let handed = |revisions: fn(i64) -> i64| {
            let (mut table, (to, _notices)) = (Table::default(), outbox(1));
            for watch in 0..1_000 {
                let (interest, to) = (Interest::in_key("a".into()), to.clone());
                table.insert(Watcher { watch, interest, next: 1, to, catching_up: None });
            }
            let kv =
                |mod_revision| KeyValue { key: "a".into(), mod_revision, ..KeyValue::default() };
            let events =
                (1..=4_000).map(|at| Event { kv: Some(kv(revisions(at))), ..Event::default() });
            let late = table.hand_out(events.collect(), revisions(4_000), true);
            (table.revision, late.len())
        };
        assert_eq!(handed(|at| at), (33, 0));
        assert_eq!(handed(|_| 1), (1, 1_000), "one transaction: each reads it alone");
    }
}
