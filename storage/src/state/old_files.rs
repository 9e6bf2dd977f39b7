//! For tests: two groups with files of one id and length from before cluster version 12, on a disk in memory.

use std::sync::Arc;

use bytes::Bytes;
use polyraft_core::apply::executor::Executor;
use polyraft_core::cluster::cluster_version::WITH_DIGESTS;
use polyraft_core::entry::{EntryKind, LogEntry};
use polyraft_core::ids::{GroupId, LogIndex, Term};
use polyraft_core::ports::files::{BLOCK_BYTES, DATA_BYTES, StateFiles};
use polyraft_core::ports::state_machine::{
    ApplyContext, ApplyError, Response, State, StateMachine,
};
use polyraft_core::ports::{StateStore, StorageError};
use polyraft_core::proposals::batch::{self, Unit};

use crate::state::applied_row::Side;
use crate::state::files::folder;
use crate::state::state_store::{STATE_TABLES, TableStateStore};
use crate::table::memory::MemoryTable;

pub const GROUPS: [GroupId; 2] = [GroupId::new(1), GroupId::new(2)];
pub const OWN: GroupId = GROUPS[0];
/// Whole ones; a part of one more follows.
pub const BLOCKS: u64 = 37;

pub type Store = TableStateStore<MemoryTable>;

/// Fills file 0 with the command's first byte.
struct Filler;

impl StateMachine for Filler {
    fn apply(
        &mut self,
        state: &mut dyn State,
        _: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        state.append_to_file(0, &[&vec![command[0]; (BLOCKS * DATA_BYTES + 100) as usize]])?;
        Ok(Response::Accepted(Bytes::new()))
    }

    fn query(&self, _: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        Ok(Bytes::new())
    }
}

pub fn start(disk: &MemoryTable) -> Store {
    TableStateStore::with_files(disk.clone(), Arc::new(disk.files()))
}

pub fn upgraded() -> (MemoryTable, Store) {
    let disk = MemoryTable::new(STATE_TABLES.len());
    disk.set_cluster_version(WITH_DIGESTS - 1);
    let store = start(&disk);
    for group in GROUPS {
        append(&store, group, 1);
    }
    assert!(!store.build_digests().unwrap());
    disk.set_cluster_version(WITH_DIGESTS);
    (disk, store)
}

pub fn executor(store: &Store, group: GroupId) -> Executor {
    let mut executor = Executor::new(group, Box::new(Filler), store.open(group).unwrap());
    executor.open().unwrap();
    executor
}

pub fn apply(executor: &mut Executor, group: GroupId, index: u64) {
    let (index, term) = (LogIndex::new(index), Term::new(1));
    let data = batch::encode(1, [Unit::single(vec![group.get() as u8].into())].iter());
    executor.apply(&LogEntry { index, term, kind: EntryKind::Normal, data }).unwrap();
}

/// Opens a group, and applies and flushes the entry `index`.
pub fn append(store: &Store, group: GroupId, index: u64) {
    let mut executor = executor(store, group);
    apply(&mut executor, group, index);
    store.flush(&[executor.state().freeze().unwrap()]).unwrap();
}

pub fn stored(store: &Store, group: GroupId) -> Vec<u8> {
    store.stored(group, 0, 0..store.end(group, 0).unwrap().unwrap().stored).unwrap()
}

pub fn overwrite(store: &Store, offset: u64, bytes: &[u8]) {
    store.files.overwrite(folder(OWN, Side::First), 0, offset, bytes).unwrap();
}

/// Writes these blocks of `from` over those of the own file.
pub fn copy_blocks(store: &Store, from: &[u8], blocks: std::ops::Range<u64>) {
    let [start, end] = [blocks.start, blocks.end].map(|number| (number * BLOCK_BYTES) as usize);
    overwrite(store, start as u64, &from[start..end]);
}

/// Masks all that can be masked.
pub fn finish(store: &Store) {
    assert!((0..100).any(|_| !store.build_digests().unwrap()), "the steps do not end");
}

/// How many blocks of `bytes` a read of `group` would serve.
pub fn served(store: &Store, group: GroupId, bytes: &[u8]) -> u64 {
    let end = store.end(group, 0).unwrap().unwrap();
    let is_served = |number: &u64| {
        let of =
            |range: std::ops::Range<u64>| bytes[range.start as usize..range.end as usize].into();
        end.read((group, 0), (number * DATA_BYTES, 1), |range| Ok::<_, StorageError>(of(range)))
            .is_ok()
    };
    (0..=BLOCKS).filter(is_served).count() as u64
}

/// The blocks that a client cannot read.
pub fn refused(store: &Store) -> Vec<u64> {
    let blocks = 0..store.end(OWN, 0).unwrap().unwrap().stored.div_ceil(BLOCK_BYTES);
    blocks.filter(|number| store.read_own((OWN, 0), (number * DATA_BYTES, 1)).is_err()).collect()
}
