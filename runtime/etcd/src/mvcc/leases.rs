//! The leases of one keyspace in memory: how long each is and, where its group is led, when it ends.
//!
//! ```text
//! apply: granted, revoked ─→ Leases ←─ kept alive, how long? (queries at the leader)
//!                               └─ due ─→ expired, by an entry
//! ```
//!
//! When a lease ends is no part of the replicated state: only the leader's node counts, and a new leader begins
//! anew. So keeping a lease alive costs no log entry.
//!
//! Promise: a lease does not end before its length has passed since it was granted or kept alive last. A change of
//! leader may make it longer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use polyraft_service::mutation::Mutation;

/// After this long a lease that should have ended is named again: the entry that ends it may have been lost.
const NAMED_AGAIN: Duration = Duration::from_secs(1);

/// Tells the term in which a keyspace is led now, as far as its node knows.
pub type TermNow = dyn Fn() -> u64 + Send + Sync;

/// The runtime's clock, which the simulator controls.
pub(crate) fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// The leases of one keyspace.
#[derive(Debug, Default)]
pub struct Leases(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    by_id: BTreeMap<i64, Lease>,
    /// When those end that count. Of a lease that has ended already: when it is named again.
    ends: BTreeSet<(Instant, i64)>,
    /// When those that have ended did so: their entries are on the way.
    over: BTreeSet<(Instant, i64)>,
    /// In which the deadlines count.
    term: u64,
    /// Nobody counts before this is known.
    term_now: Option<Weak<TermNow>>,
}

#[derive(Debug)]
struct Lease {
    length: Duration,
    ends: Option<Instant>,
    over: Option<Instant>,
}

impl Table {
    /// In another term than before nothing counts that another leader may have seen otherwise.
    fn enter(&mut self, term: u64) {
        if std::mem::replace(&mut self.term, term) == term || Mutation::LeaseTermIgnored.is_on() {
            return;
        }
        self.ends.clear();
        self.over.clear();
        for lease in self.by_id.values_mut() {
            (lease.ends, lease.over) = (None, None);
        }
    }

    /// Begins the time of those that do not count yet in `term`.
    fn count_all(&mut self, term: u64, now: Instant) {
        self.enter(term);
        if self.ends.len() < self.by_id.len() {
            let idle = self.by_id.iter().filter(|(_, lease)| lease.ends.is_none());
            let begun: Vec<_> = idle.map(|(id, lease)| (*id, now + lease.length)).collect();
            begun.into_iter().for_each(|(id, end)| self.set_end(id, Some(end)));
        }
    }

    fn set_end(&mut self, id: i64, end: Option<Instant>) {
        let Some(lease) = self.by_id.get_mut(&id) else { return };
        if let Some(before) = std::mem::replace(&mut lease.ends, end) {
            self.ends.remove(&(before, id));
        }
        self.ends.extend(end.map(|end| (end, id)));
        debug_assert!(self.ends.len() <= self.by_id.len(), "a deadline without a lease");
    }
}

impl Leases {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The table as the present term has it: a request may come before the next poll for due leases.
    fn table_now(&self) -> MutexGuard<'_, Table> {
        let mut table = self.table();
        if let Some(term_now) = table.term_now.as_ref().and_then(Weak::upgrade) {
            table.enter(term_now());
        }
        table
    }

    /// Whom to ask for the term, as long as it exists. To be said before anything is [due](Self::due).
    pub fn follow(&self, term_now: Weak<TermNow>) {
        self.table().term_now = Some(term_now);
    }

    /// Takes over what the state holds: ids and lengths in seconds.
    pub(super) fn load(&self, leases: impl Iterator<Item = (i64, i64)>) {
        let mut table = self.table();
        let by_id = leases.map(|(id, seconds)| (id, Lease::new(seconds))).collect();
        *table = Table { by_id, term_now: table.term_now.take(), ..Table::default() };
    }

    /// Starts a lease with this TTL in seconds.
    pub(super) fn granted(&self, id: i64, seconds: i64) {
        let mut table = self.table();
        table.by_id.insert(id, Lease::new(seconds));
        if table.term > 0 {
            let end = now() + table.by_id[&id].length;
            table.set_end(id, Some(end));
        }
    }

    /// A lease is gone.
    pub(super) fn revoked(&self, id: i64) {
        let mut table = self.table();
        table.set_end(id, None);
        if let Some(over) = table.by_id.remove(&id).and_then(|lease| lease.over) {
            table.over.remove(&(over, id));
        }
    }

    /// Begins a lease's time anew, and returns its length in seconds; `None` if it is gone or has ended.
    pub(super) fn keep_alive(&self, id: i64) -> Option<i64> {
        let mut table = self.table_now();
        let lease = table.by_id.get(&id).filter(|lease| lease.over.is_none())?;
        let length = lease.length;
        table.set_end(id, Some(now() + length));
        Some(length.as_secs() as i64)
    }

    /// What is left of a lease, and its length, in seconds.
    pub(super) fn time_to_live(&self, id: i64) -> Option<(i64, i64)> {
        let table = self.table_now();
        let lease = table.by_id.get(&id)?;
        let left = lease.ends.map_or(lease.length, |end| end.duration_since(now()));
        let left = if lease.over.is_some() { Duration::ZERO } else { left };
        Some((left.as_secs() as i64, lease.length.as_secs() as i64))
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.table().by_id.len()
    }

    /// For how long the first of those that have ended by `now` has done so, and is still there.
    pub fn overdue(&self, now: Instant) -> Duration {
        let table = self.table();
        let first = table.over.first().into_iter().chain(table.ends.first()).min();
        first.map_or(Duration::ZERO, |(end, _)| now.duration_since(*end))
    }

    /// Whether [`Self::due`] would name any.
    pub(crate) fn has_due(&self, term: u64, now: Instant) -> bool {
        let mut table = self.table();
        table.count_all(term, now);
        table.ends.first().is_some_and(|(end, _)| *end <= now)
    }

    /// Makes all leases longer, by a time in which their holders could not keep them alive.
    pub(crate) fn postpone(&self, by: Duration) {
        let Table { by_id, ends, .. } = &mut *self.table();
        by_id.values_mut().flat_map(|lease| &mut lease.ends).for_each(|end| *end += by);
        *ends = ends.iter().map(|(end, id)| (*end + by, *id)).collect();
    }

    /// Those that have ended by `now`, as the leader of `term` counts. In another term than before, and for those
    /// that do not count yet, the time begins now.
    pub fn due(&self, term: u64, now: Instant) -> Vec<i64> {
        let mut table = self.table();
        table.count_all(term, now);
        let due: Vec<_> = table.ends.range(..=(now, i64::MAX)).copied().collect();
        for (end, id) in &due {
            table.set_end(*id, Some(now + NAMED_AGAIN));
            if let Some(lease) = table.by_id.get_mut(id)
                && lease.over.is_none()
            {
                lease.over = Some(*end);
                table.over.insert((*end, *id));
            }
        }
        due.into_iter().map(|(_, id)| id).collect()
    }
}

impl Lease {
    fn new(seconds: i64) -> Self {
        let length = Duration::from_secs(seconds.unsigned_abs());
        Self { length, ends: None, over: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const NONE: [i64; 0] = [];

    fn with(leases: &[(i64, i64)]) -> Leases {
        let table = Leases::default();
        table.load(leases.iter().copied());
        table
    }

    #[test]
    fn a_lease_ends_once_its_time_is_over_and_is_named_until_it_is_gone() {
        let (leases, start) = (with(&[(1, 10), (2, 20)]), Instant::now());
        assert_eq!(leases.due(1, start), NONE);
        assert_eq!(leases.due(1, start + 9 * SECOND), NONE);
        assert_eq!(leases.due(1, start + 10 * SECOND), [1]);
        assert_eq!(leases.keep_alive(1), None, "it has ended");
        assert_eq!(leases.time_to_live(1), Some((0, 10)));
        assert_eq!(leases.due(1, start + 10 * SECOND), NONE);
        assert_eq!(leases.due(1, start + 11 * SECOND), [1]);
        assert_eq!(leases.overdue(start + 12 * SECOND), 2 * SECOND);
        leases.revoked(1);
        assert_eq!(leases.overdue(start + 12 * SECOND), Duration::ZERO);
        assert_eq!(leases.due(1, start + 30 * SECOND), [2]);
        assert_eq!((leases.count(), leases.time_to_live(1)), (1, None));
    }

    #[test]
    fn keeping_alive_begins_anew() {
        let leases = with(&[(1, 10)]);
        let before = Instant::now();
        leases.due(1, before - 5 * SECOND);
        assert!(leases.time_to_live(1).is_some_and(|(left, length)| left < 6 && length == 10));
        assert_eq!(leases.keep_alive(1), Some(10));
        assert_eq!(leases.due(1, before + 9 * SECOND), NONE);
        assert_eq!((leases.keep_alive(7), leases.time_to_live(7)), (None, None));
    }

    /// Goal: what another leader received counts for it alone. Method: this replica leads, another one does, and
    /// this one again; what it counted before is over by then.
    #[test]
    fn a_new_term_gives_every_lease_its_whole_time() {
        let (leases, start) = (with(&[(1, 10)]), Instant::now());
        leases.due(1, start);
        assert_eq!(leases.due(1, start + 10 * SECOND), [1]);
        assert_eq!(leases.due(3, start + 60 * SECOND), NONE);
        assert_eq!(leases.overdue(start + 60 * SECOND), Duration::ZERO);
        assert_eq!(leases.due(3, start + 69 * SECOND), NONE);
        assert_eq!(leases.due(3, start + 70 * SECOND), [1]);
        leases.granted(2, 5);
        assert!(leases.due(3, start + 69 * SECOND).contains(&2), "granted now, which is the start");
    }

    /// Goal: a lease that lives is never said to be gone. Method: a node leads again, and is asked before it has
    /// looked at what is due.
    #[test]
    fn who_leads_again_forgets_at_once_what_it_has_counted() {
        use std::sync::Arc;
        use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
        let (leases, start, term) = (with(&[(1, 10)]), Instant::now(), Arc::new(AtomicU64::new(1)));
        let now = term.clone();
        let term_now: Arc<TermNow> = Arc::new(move || now.load(Relaxed));
        leases.follow(Arc::downgrade(&term_now));
        leases.due(1, start);
        assert_eq!(leases.due(1, start + 10 * SECOND), [1]);
        assert_eq!((leases.keep_alive(1), leases.time_to_live(1)), (None, Some((0, 10))));
        term.store(3, Relaxed);
        assert_eq!((leases.time_to_live(1), leases.keep_alive(1)), (Some((10, 10)), Some(10)));
    }
}
