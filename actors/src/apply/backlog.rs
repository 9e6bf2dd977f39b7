//! Apply backlog: the committed entries that wait for a state machine, and the queries that wait for them.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use polyraft_core::error::ReadError;
use polyraft_core::ids::{GroupId, LogIndex};
use polyraft_core::mutation::Mutation;
use polyraft_core::prefetch;
use polyraft_core::time::Moment;

use crate::messages::group::Query;
use crate::proposals::proposal::{BatchWaiters, CommittedEntry};

/// Longest that a query waits for its index, but for a flush interval or two.
pub(crate) const QUERY_WAIT_MAX: Duration = Duration::from_secs(60);
/// Shortest such wait, for a reader on another node.
const QUERY_WAIT_MIN: Duration = Duration::from_millis(500);

/// Queries in the order in which they are answered.
#[derive(Default)]
pub(crate) struct Queries {
    /// For the leader alone. They carry what must not wait behind bulk work, such as the keep-alives of leases.
    pub urgent: Vec<Query>,
    pub others: Vec<Query>,
}

impl Queries {
    pub fn is_empty(&self) -> bool {
        self.urgent.is_empty() && self.others.is_empty()
    }

    pub fn into_all(self) -> impl Iterator<Item = Query> {
        self.urgent.into_iter().chain(self.others)
    }
}

/// Of one incarnation of a group.
pub(super) struct Backlog {
    group: GroupId,
    entries: VecDeque<CommittedEntry>,
    bytes: usize,
    /// The last entry that was added.
    last: LogIndex,
    /// By the index that they wait for, each with when it came as a poll, or [`Self::end_old_queries`] first saw it.
    queries: BTreeMap<LogIndex, Vec<(Option<Moment>, Query)>>,
    queries_len: usize,
    /// Those of them that wait for an entry after `last`, such as the polls of an idle feed.
    future_len: usize,
    /// When old queries were last ended.
    swept_at: Moment,
    /// The urgent queries, and those others for which a slice had no time. Their entries are all here.
    first: Queries,
}

impl Backlog {
    /// For the entries after `applied`.
    pub fn new(group: GroupId, applied: LogIndex) -> Self {
        let (entries, queries, first) = Default::default();
        Self {
            group,
            entries,
            bytes: 0,
            last: applied,
            queries,
            queries_len: 0,
            future_len: 0,
            swept_at: Moment::START,
            first,
        }
    }

    /// Asks the processor for the first entry and its waiters.
    pub fn prefetch(&self) {
        if let Some(CommittedEntry { entry, waiters }) = self.entries.front() {
            prefetch::read(&entry.data);
            waiters.iter().for_each(BatchWaiters::prefetch);
        }
    }

    pub fn entries_len(&self) -> usize {
        self.entries.len()
    }

    /// Charged bytes of the entries.
    pub fn entry_bytes(&self) -> usize {
        self.bytes
    }

    /// Without the urgent ones.
    pub fn queries_len(&self) -> usize {
        self.queries_len + self.first.others.len()
    }

    /// Those that share a limit with `query`. Queries for entries that may never come leave room for all others.
    pub fn queries_like(&self, query: &Query) -> usize {
        if self.is_poll(query) || Mutation::LongPollsCounted.is_on() {
            self.future_len
        } else {
            self.queries_len() - self.future_len
        }
    }

    pub fn urgent_len(&self) -> usize {
        self.first.urgent.len()
    }

    /// # Panics
    /// If they do not follow those before.
    pub fn add_entries(&mut self, entries: Vec<CommittedEntry>) {
        for CommittedEntry { entry, .. } in &entries {
            let (group, last, index) = (self.group, self.last, entry.index);
            assert!(index == last.next(), "{group}: entry {index} committed after {last}");
            self.last = index;
            if self.future_len > 0 {
                self.future_len -= self.queries.get(&index).map_or(0, Vec::len);
            }
            self.bytes += entry.charged_bytes();
        }
        match self.entries.is_empty() {
            true => self.entries = entries.into(),
            false => self.entries.extend(entries),
        }
    }

    /// Whether `query` waits for an entry that may never come.
    pub fn is_poll(&self, query: &Query) -> bool {
        query.at_least > self.last
    }

    /// Ends old queries if polls take half of their places. An idle node's regular pass is too rare for that.
    pub fn make_room_for_poll(&mut self, now: Moment, queries_max: usize) {
        if 2 * self.future_len >= queries_max && now.since(self.swept_at) >= QUERY_WAIT_MIN / 2 {
            self.end_old_queries(now, queries_max);
        }
    }

    pub fn add_query(&mut self, query: Query, since: Option<Moment>) {
        self.queries_len += 1;
        self.future_len += usize::from(self.is_poll(&query));
        self.queries.entry(query.at_least).or_default().push((since, query));
    }

    pub fn add_urgent(&mut self, query: Query) {
        self.first.urgent.push(query);
    }

    /// Whether a query can be answered once `index` is applied.
    pub fn has_query_within(&self, index: LogIndex) -> bool {
        let Queries { urgent, others } = &self.first;
        self.queries.first_key_value().is_some_and(|(at_least, _)| *at_least <= index)
            || urgent.iter().chain(others).any(|query| query.at_least <= index)
    }

    /// The first entries, up to `bytes_max` charged bytes; at least one, if there is any.
    pub fn take_entries(&mut self, bytes_max: usize) -> VecDeque<CommittedEntry> {
        let (mut bytes, mut len) = (0, 0);
        for waiting in &self.entries {
            let more = bytes + waiting.entry.charged_bytes();
            if more > bytes_max && len > 0 {
                break;
            }
            (bytes, len) = (more, len + 1);
        }
        self.bytes -= bytes;
        let rest = self.entries.split_off(len);
        std::mem::replace(&mut self.entries, rest)
    }

    /// The queries that can be answered once `index` is applied.
    pub fn take_queries(&mut self, index: LogIndex) -> Queries {
        let mut ready = std::mem::take(&mut self.first);
        while let Some(first) = self.queries.first_entry().filter(|first| *first.key() <= index) {
            self.queries_len -= first.get().len();
            self.future_len -= if *first.key() > self.last { first.get().len() } else { 0 };
            ready.others.extend(first.remove().into_iter().map(|(_, query)| query));
        }
        ready
    }

    /// Takes back what a slice had no time for.
    pub fn put_back(&mut self, entries: VecDeque<CommittedEntry>, mut queries: Queries) {
        for left in entries.into_iter().rev() {
            self.bytes += left.entry.charged_bytes();
            self.entries.push_front(left);
        }
        queries.urgent.append(&mut self.first.urgent);
        self.first = queries;
    }

    /// Ends queries whose readers have gone, and those that have waited for long: a caller that still wants an answer asks again.
    pub fn end_old_queries(&mut self, now: Moment, queries_max: usize) {
        self.swept_at = now;
        let (group, last, of_remote) = (self.group, self.last, self.remote_wait(queries_max));
        let wait_max = |query: &Query| match query.at_least > last && query.reply.peer().is_some() {
            true => of_remote,
            false => QUERY_WAIT_MAX,
        };
        let is_old = |(since, query): &mut (Option<Moment>, Query)| {
            query.reply.is_abandoned() || now.since(*since.get_or_insert(now)) >= wait_max(query)
        };
        self.queries.retain(|_, waiting| {
            for (_, query) in waiting.extract_if(.., is_old) {
                self.queries_len -= 1;
                self.future_len -= usize::from(query.at_least > self.last);
                let deadline = wait_max(&query);
                query.reply.send(Err(ReadError::TimedOut { group, deadline }));
            }
            !waiting.is_empty()
        });
    }

    /// How long a poll from another node is kept. Its reader may have gone unnoticed, so that time falls as places are taken.
    /// It is shortest at three quarters, which leaves places for the polls that come meanwhile.
    fn remote_wait(&self, queries_max: usize) -> Duration {
        let crowded = (queries_max - queries_max / 4).max(1);
        let free_percent = 100 - (100 * self.future_len / crowded).min(100);
        (QUERY_WAIT_MAX * free_percent as u32 / 100).max(QUERY_WAIT_MIN)
    }

    /// Takes everything.
    pub fn clear(&mut self) -> (VecDeque<CommittedEntry>, Queries) {
        (self.take_entries(usize::MAX), self.take_queries(LogIndex::new(u64::MAX)))
    }
}
