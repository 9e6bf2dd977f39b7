//! Goal: old state files gain their masks while they serve, and another group's file never does.
//! Method: two groups write files of one id and length before the cluster version rises, on a disk in memory.

use std::sync::Arc;

use bytes::Bytes;
use polyraft_core::apply::executor::Executor;
use polyraft_core::cluster::cluster_version::WITH_DIGESTS;
use polyraft_core::entry::{EntryKind, LogEntry};
use polyraft_core::ids::{LogIndex, Term};
use polyraft_core::ports::StateStore;
use polyraft_core::ports::state_machine::{
    ApplyContext, ApplyError, Response, State, StateMachine,
};
use polyraft_core::proposals::batch::{self, Unit};
use rustix::io::Errno;

use super::*;
use crate::state::applied_row::Side;
use crate::state::state_store::STATE_TABLES;
use crate::table::memory::MemoryTable;

const GROUPS: [GroupId; 2] = [GroupId::new(1), GroupId::new(2)];
const OWN: GroupId = GROUPS[0];
/// Whole ones; a part of one more follows.
const BLOCKS: u64 = 2 * STEP_BLOCKS + 5;

type Store = TableStateStore<MemoryTable>;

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

fn start(disk: &MemoryTable) -> Store {
    TableStateStore::with_files(disk.clone(), Arc::new(disk.files()))
}

fn upgraded() -> (MemoryTable, Store) {
    let disk = MemoryTable::new(STATE_TABLES.len());
    disk.set_cluster_version(WITH_DIGESTS - 1);
    let store = start(&disk);
    for group in GROUPS {
        let mut executor = Executor::new(group, Box::new(Filler), store.open(group).unwrap());
        executor.open().unwrap();
        let (index, term) = (LogIndex::new(1), Term::new(1));
        let data = batch::encode(1, [Unit::single(vec![group.get() as u8].into())].iter());
        executor.apply(&LogEntry { index, term, kind: EntryKind::Normal, data }).unwrap();
        store.flush(&[executor.state().freeze().unwrap()]).unwrap();
    }
    assert!(!store.build_digests().unwrap());
    disk.set_cluster_version(WITH_DIGESTS);
    (disk, store)
}

fn stored(store: &Store, group: GroupId) -> Vec<u8> {
    store.stored(group, 0, 0..store.end(group, 0).unwrap().unwrap().stored).unwrap()
}

fn overwrite(store: &Store, offset: u64, bytes: &[u8]) {
    store.files.overwrite(folder(OWN, Side::First), 0, offset, bytes).unwrap();
}

/// How many blocks of `bytes` a read of `group` would serve.
fn served(store: &Store, group: GroupId, bytes: &[u8]) -> u64 {
    let end = store.end(group, 0).unwrap().unwrap();
    let is_served = |number: &u64| {
        let of =
            |range: std::ops::Range<u64>| bytes[range.start as usize..range.end as usize].into();
        end.read((group, 0), (number * DATA_BYTES, 1), |range| Ok::<_, StorageError>(of(range)))
            .is_ok()
    };
    (0..=BLOCKS).filter(is_served).count() as u64
}

fn finish(store: &Store) {
    assert!((0..100).any(|_| !store.build_digests().unwrap()), "the steps do not end");
}

#[test]
fn old_files_gain_their_masks_wherever_a_restart_comes_between() {
    for steps in 0..10 {
        let (disk, mut store) = upgraded();
        assert_eq!(served(&store, GROUPS[1], &stored(&store, OWN)), BLOCKS);
        for _ in 0..steps {
            store.build_digests().unwrap();
            assert_eq!(served(&store, OWN, &stored(&store, OWN)), BLOCKS + 1);
        }
        if steps > 0 {
            store = start(&disk);
            GROUPS.iter().for_each(|group| drop(store.open(*group).unwrap()));
        }
        finish(&store);
        assert_eq!((store.groups_without_digest(), store.take_damage().len()), (0, 0));
        for [group, other] in [GROUPS, [GROUPS[1], OWN]] {
            let bytes = stored(&store, group);
            let served = [group, other].map(|reader| served(&store, reader, &bytes));
            assert_eq!(served, [BLOCKS + 1, 0], "after {steps} steps");
        }
        let store = start(&disk);
        drop(store.open(OWN).unwrap());
        assert!(!store.build_digests().unwrap(), "a masked file is read again");
    }
}

#[test]
fn another_groups_file_is_reported_and_gets_no_mask() {
    let (_, store) = upgraded();
    let foreign = stored(&store, GROUPS[1]);
    overwrite(&store, 0, &foreign);
    finish(&store);
    assert_eq!(Block::of(&store.take_damage()[0].1), Some(Block::new(0, BLOCKS)));
    assert!(stored(&store, OWN) == foreign);
    assert_eq!(store.groups_without_digest(), 1);
}

#[test]
fn a_file_with_a_bad_block_goes_on_after_its_repair() {
    for (number, is_restarted) in [(0, false), (1, false), (9, false), (BLOCKS, false), (1, true)] {
        let (disk, mut store) = upgraded();
        let (whole, block) = (stored(&store, OWN), Block::new(0, number));
        overwrite(&store, number * BLOCK_BYTES + 7, &[0xff]);
        finish(&store);
        assert_eq!(Block::of(&store.take_damage()[0].1), Some(block));
        let span = block.span(store.end(OWN, 0).unwrap().unwrap()).unwrap();
        assert!(store.mend(OWN, block, &whole[span.start as usize..span.end as usize]).unwrap());
        if is_restarted {
            store = start(&disk);
            drop(store.open(OWN).unwrap());
        }
        finish(&store);
        assert_eq!(store.groups_without_digest(), 0);
        assert_eq!(served(&store, GROUPS[1], &stored(&store, OWN)), 0);
    }
}

#[test]
fn an_unreadable_file_holds_up_no_other_and_only_a_shortage_is_retried() {
    for (errno, waiting, left) in [(Errno::ACCESS, 1, 1), (Errno::MFILE, 2, 0)] {
        let (disk, _) = upgraded();
        disk.files().fail_reads(folder(OWN, Side::First), errno.raw_os_error());
        let store = start(&disk);
        GROUPS.iter().for_each(|group| drop(store.open(*group).unwrap()));
        finish(&store);
        assert_eq!(store.groups_without_digest(), waiting, "{errno}");
        disk.files().heal();
        finish(&store);
        assert_eq!(
            (store.groups_without_digest(), store.take_damage().len()),
            (left, 0),
            "{errno}"
        );
    }
}
