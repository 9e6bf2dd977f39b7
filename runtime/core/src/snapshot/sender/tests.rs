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
    /// Changes some rows, as a flush of several entries does, and returns their keys.
    fn flush(&self, random: &mut Draws, keys: u64, changes: u64) -> Vec<Bytes> {
        self.applied.set(self.applied.get() + 1);
        let changed = (0..changes).map(|_| {
            let key = Bytes::from(format!("{:04}", random.next() % keys));
            let mut rows = self.rows.borrow_mut();
            if random.next().is_multiple_of(3) {
                rows.remove(&key);
            } else {
                rows.insert(key.clone(), random.next().to_string().into());
            }
            key
        });
        changed.collect()
    }
}

/// Sends a snapshot of a store that changes until `rounds` chunks were read; returns how many chunks it took.
fn snapshot(seed: u64, reports: bool) -> (bool, usize) {
    let mut random = Draws(seed);
    let store = Store::default();
    let keys = 1 + random.next() % 300;
    store.flush(&mut random, keys, 2 * keys);
    let limits = Limits { chunk_bytes: 200, changed_bytes: 100, changed_keys: 16 };
    let (mut sender, rounds) = (SnapshotSender::within(limits), 40);
    for round in 0..10_000 {
        let (chunk, cut) = sender.next(GROUP, &store).expect("it is readable");
        store.receive(GROUP, &chunk).expect("there is room");
        if let Some((applied, _)) = cut {
            assert_eq!(applied.get(), store.applied.get());
            return (*store.snapshot.borrow() == *store.rows.borrow(), round);
        }
        if round < rounds && random.next().is_multiple_of(2) {
            let changed = store.flush(&mut random, keys, 12);
            if reports {
                sender.flushed(changed.iter());
            }
        }
    }
    panic!("seed {seed}: a snapshot of a state that has stopped changing ends");
}

/// Method: random states, small chunks, and flushes between them, more than are remembered.
#[test]
fn a_snapshot_equals_the_state_at_its_cut() {
    for seed in 0..2_000 {
        assert!(snapshot(seed, true).0, "seed {seed}");
    }
}

/// Method: the same, but the sender learns of no flush.
#[test]
fn a_flush_that_is_not_reported_is_missed() {
    assert!((0..100).any(|seed| !snapshot(seed, false).0));
}

#[test]
fn an_empty_state_is_one_chunk() {
    let (chunk, cut) =
        SnapshotSender::default().next(GROUP, &Store::default()).expect("it is readable");
    assert_eq!((chunk.rows.len(), cut), (0, Some((LogIndex::ZERO, Term::new(1)))));
}
