//! Goal: a snapshot equals the state at its cut, whatever is flushed while it is read.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::*;
use crate::ports::Cut;
use crate::split_mix::{STEP, mix};

const GROUP: GroupId = GroupId::new(1);

struct Draws(u64);

impl Draws {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(STEP);
        mix(self.0)
    }
}

type Rows = BTreeMap<Bytes, Bytes>;

/// One group's durable state, and the snapshot that is received of it.
#[derive(Default)]
struct Store {
    rows: RefCell<Rows>,
    applied: Cell<u64>,
    snapshot: RefCell<Rows>,
    history: RefCell<BTreeMap<LogIndex, Rows>>,
}

impl StateSnapshots for Store {
    fn rows_after(
        &self,
        _: GroupId,
        after: &[u8],
        bytes_max: usize,
    ) -> Result<(Vec<(Bytes, Bytes)>, bool), StorageError> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        for (key, value) in
            self.rows.borrow().range::<[u8], _>((Bound::Excluded(after), Bound::Unbounded))
        {
            if bytes >= bytes_max {
                return Ok((found, false));
            }
            bytes += key.len() + value.len();
            found.push((key.clone(), value.clone()));
        }
        Ok((found, true))
    }

    fn value_of(&self, _: GroupId, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.rows.borrow().get(key).cloned())
    }

    fn applied(&self, _: GroupId) -> Result<(LogIndex, Term), StorageError> {
        Ok((LogIndex::new(self.applied.get()), Term::new(1)))
    }

    fn receive(&self, _: GroupId, chunk: &Chunk) -> Result<(), StorageError> {
        let mut snapshot = self.snapshot.borrow_mut();
        if let Some(range) = &chunk.range {
            let old: Vec<_> =
                snapshot.range::<[u8], _>(range.bounds()).map(|row| row.0.clone()).collect();
            old.iter().for_each(|key| drop(snapshot.remove(key)));
        }
        for (key, value) in &chunk.rows {
            match value {
                Some(value) => snapshot.insert(key.clone(), value.clone()),
                None => snapshot.remove(key),
            };
        }
        Ok(())
    }

    fn install(&self, _: GroupId, _: &Cut) -> Result<(), StorageError> {
        unreachable!("a sender installs nothing")
    }

    fn leftovers(&self) -> BTreeSet<GroupId> {
        BTreeSet::new()
    }

    fn clear(&self, _: GroupId) -> Result<bool, StorageError> {
        Ok(false)
    }
}

impl Store {
    /// A write buffer with some changes, as of the next entry.
    fn buffer(&self, random: &mut Draws, keys: u64, changes: u64) -> StateFlush {
        let writes = (0..changes).map(|_| {
            let key = format!("{:04}", random.next() % keys).as_bytes().into();
            (key, (!random.next().is_multiple_of(3)).then(|| random.next().to_string().into()))
        });
        let applied = LogIndex::new(self.applied.get() + 1);
        let writes = std::sync::Arc::new(writes.collect());
        StateFlush { group: GROUP, applied, applied_term: Term::new(1), writes, is_unread: false }
    }

    fn flush(&self, flush: &StateFlush, sender: &mut SnapshotSender) {
        sender.before_flush(flush, self);
        let mut rows = self.rows.borrow_mut();
        for (key, value) in flush.writes.iter() {
            rows.remove(&key[..]);
            rows.extend(value.clone().map(|value| (Bytes::copy_from_slice(key), value)));
        }
        self.applied.set(flush.applied.get());
        self.history.borrow_mut().insert(flush.applied, rows.clone());
        sender.flushed(flush.writes.keys());
    }

    fn has_received(&self, cut: LogIndex) -> bool {
        *self.snapshot.borrow() == self.history.borrow()[&cut]
    }
}

/// A store with up to this many keys, and a sender with small chunks that remembers few keys.
fn start(random: &mut Draws) -> (Store, u64, SnapshotSender) {
    let (store, keys) = (Store::default(), 1 + random.next() % 300);
    store.flush(&store.buffer(random, keys, 2 * keys), &mut SnapshotSender::default());
    let limits = Limits { chunk_bytes: 200, changed_bytes: 100, changed_keys: 16 };
    (store, keys, SnapshotSender::within(limits))
}

/// Sends a snapshot of a store that never stops changing; returns whether it equals the state at its cut.
fn snapshot(seed: u64, reports: bool) -> bool {
    let mut random = Draws(seed);
    let (store, keys, mut sender) = start(&mut random);
    for _ in 0..1_000 {
        let (chunk, cut) = sender.next(GROUP, &store).expect("it is readable");
        store.receive(GROUP, &chunk).expect("there is room");
        if let Some((applied, _)) = cut {
            return store.has_received(applied);
        }
        let told = if reports { &mut sender } else { &mut SnapshotSender::default() };
        store.flush(&store.buffer(&mut random, keys, seed % 24), told);
    }
    panic!("seed {seed}: it does not end");
}

/// Method: between two chunks, more rows may change than a chunk holds.
#[test]
fn a_snapshot_ends_and_equals_the_state_at_its_cut() {
    for seed in 0..1_000 {
        assert!(snapshot(seed, true), "seed {seed}");
    }
}

/// Method: the same, but the sender learns of no flush.
#[test]
fn a_flush_that_is_not_reported_is_missed() {
    assert!((0..100).any(|seed| !snapshot(seed, false)));
}

/// Method: passes are pinned to write buffers. Some are left unfinished, and some must give up their memory.
#[test]
fn a_pinned_pass_shows_its_entry_or_says_that_it_is_inexact() {
    let mut inexact = 0;
    for seed in 0..200 {
        let mut random = Draws(seed);
        let (store, keys, mut sender) = start(&mut random);
        for _ in 0..5 {
            let pinned = store.buffer(&mut random, keys, 12);
            sender.begin_pass(GROUP, Some(&pinned), &store).expect("it is readable");
            store.flush(&pinned, &mut sender);
            let is_short = random.next().is_multiple_of(4);
            let mut state = PassState::Open;
            while state == PassState::Open && !random.next().is_multiple_of(100) {
                store.flush(&store.buffer(&mut random, keys, 6), &mut sender);
                while is_short && sender.memory_bytes() > 4_000 {
                    sender.free_memory();
                }
                let chunk;
                (chunk, state) = sender.next_of_pass(GROUP, &store).expect("it is readable");
                store.receive(GROUP, &chunk).expect("there is room");
            }
            inexact += usize::from(state == PassState::Inexact);
            match state {
                PassState::Cut(index, _) => {
                    assert!(index == pinned.applied && store.has_received(index), "seed {seed}");
                }
                PassState::Inexact => assert!(is_short, "seed {seed}"),
                PassState::Open => {}
            }
        }
    }
    assert!(inexact > 0);
}

#[test]
fn an_empty_state_is_one_chunk() {
    let (chunk, cut) =
        SnapshotSender::default().next(GROUP, &Store::default()).expect("it is readable");
    assert_eq!((chunk.rows.len(), cut), (0, Some((LogIndex::ZERO, Term::new(1)))));
}
