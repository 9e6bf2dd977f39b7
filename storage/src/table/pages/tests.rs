//! Goal: whatever LMDB writes passes, and LMDB survives whatever is not called fatal. Method: real files.

use std::ops::Bound::Unbounded;

use super::*;
use crate::table::lmdb::read_only::ReadOnlyTable;
use crate::table::lmdb::{LmdbOptions, LmdbTable, check_closed};
use crate::table::{TableId, TableRead, TableStore, TableWrite, WriteSize};

const NAMES: [&str; 1] = ["rows"];
const ROWS: TableId = TableId(0);

fn open(dir: &Path) -> LmdbTable {
    LmdbTable::open(dir, &NAMES, &LmdbOptions::default(), None).unwrap()
}

#[test]
fn a_tree_that_grows_and_shrinks_passes_after_every_commit() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let mut seed = 1usize;
    let mut draw = |below: usize| {
        seed = seed * 48_271 % 0x7FFF_FFFF;
        seed % below
    };
    for round in 0..40 {
        let mut change = |write: &mut dyn TableWrite| {
            (0..1_500).try_for_each(|_| {
                let number = draw(1_500);
                let key = format!("{number:05}").repeat([1, 2, 41, 390][number % 4]);
                let value = vec![7; [0, 33, 700, 5_000, 13_001][draw(5)]];
                match round % 20 >= 10 || draw(4) == 0 {
                    true => write.delete(ROWS, key.as_bytes()),
                    false => write.put(ROWS, key.as_bytes(), &value),
                }
            })
        };
        let size = WriteSize { bytes: 16 << 20, operations: 1_500, makes_room: false };
        store.write(size, &mut change).unwrap();
        assert_eq!(store.check_pages(&|| false).unwrap(), None, "round {round}");
    }
    assert!(store.check_pages(&|| true).is_err());
}

/// The rows that LMDB finds, with every byte read.
fn rows(dir: &Path) -> usize {
    let store = ReadOnlyTable::open(dir, &NAMES).unwrap();
    let mut rows = Vec::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        rows.push([key, value].concat());
        true
    };
    store.read().unwrap().scan(ROWS, Unbounded, Unbounded, false, &mut visit).unwrap();
    rows.len()
}

#[test]
fn no_flipped_bit_hides_a_row_unnoticed_or_ends_a_reader() {
    let dir = tempfile::tempdir().unwrap();
    let mut fill = |write: &mut dyn TableWrite| {
        write.put(ROWS, b"large", &[7; 9_000])?;
        (0..400u64).try_for_each(|key| write.put(ROWS, &key.to_be_bytes(), b"value"))
    };
    open(dir.path()).write(WriteSize::default(), &mut fill).unwrap();
    let path = dir.path().join("data.mdb");
    let whole = std::fs::read(&path).unwrap();
    let file = File::options().read(true).write(true).open(&path).unwrap();
    let Meta { pages, page_bytes, .. } = Meta::read(&file).unwrap();
    assert!(pages < 64, "{pages} pages would take too long");
    let (mut fatal, mut other) = (0, 0);
    // Headers, the first offsets, and the last nodes.
    let is_structure = |at: &u64| !(24..page_bytes - 130).contains(&(at % page_bytes));
    for at in (META_PAGES * page_bytes..pages * page_bytes).filter(is_structure) {
        let byte = whole[at as usize];
        file.write_all_at(&[byte ^ (1u8 << (at % 7))], at).unwrap();
        match check_closed(dir.path(), &NAMES).unwrap() {
            Some(damage) if damage.is_fatal => fatal += 1,
            Some(_) => {
                rows(dir.path());
                other += 1;
            }
            None => assert_eq!(rows(dir.path()), 401, "byte {at}"),
        }
        file.write_all_at(&[byte], at).unwrap();
    }
    assert!(fatal > 20 && other > 20, "{fatal} fatal, {other} other");
}

#[test]
fn a_start_rebuilds_a_zeroed_free_list() {
    let dir = tempfile::tempdir().unwrap();
    let node = polyraft_core::ids::NodeId::new(1);
    let start =
        || crate::Storage::open(dir.path(), &crate::StorageOptions::tiny(), "blue", node).unwrap();
    start().state.table().append(ROWS, b"the first row", b"value").unwrap();
    for name in ["log/data.mdb", "state/data.mdb"] {
        let file = File::options().read(true).write(true).open(dir.path().join(name)).unwrap();
        let Meta { free, page_bytes, .. } = Meta::read(&file).unwrap();
        file.write_all_at(&vec![0; page_bytes as usize], free.root * page_bytes).unwrap();
    }
    let storage = start();
    let state = storage.state.table();
    state.append(ROWS, b"the other row", b"value").unwrap();
    assert_eq!(state.read().unwrap().get(ROWS, b"the first row").unwrap(), Some(&b"value"[..]));
    assert_eq!(state.check_pages(&|| false).unwrap(), None);
}

#[test]
fn stale_tables_do_not_pass_for_a_damaged_free_list() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.append(ROWS, b"a", b"value").unwrap();
    let file = File::open(store.path()).unwrap();
    let tables = Meta::read(&file).unwrap().tables;
    store.append(ROWS, b"b", b"value").unwrap();
    let meta = Meta { tables, ..Meta::read(&file).unwrap() };
    let found = verdict(store.path(), walk(&file, &meta, &NAMES, &|| false)).unwrap().unwrap();
    assert!(found.is_fatal && !found.is_in_free_list, "{found}");
}

#[test]
fn a_leaf_that_hides_a_row_is_no_fatal_damage_and_takes_writes() {
    let dir = tempfile::tempdir().unwrap();
    let write_all = |value: Option<&[u8]>| {
        let mut change = |write: &mut dyn TableWrite| {
            (0..400u64).map(u64::to_be_bytes).try_for_each(|key| match value {
                Some(value) => write.put(ROWS, &key, value),
                None => write.delete(ROWS, &key),
            })
        };
        open(dir.path()).write(WriteSize::default(), &mut change).unwrap();
    };
    write_all(Some(b"value"));
    let path = dir.path().join("data.mdb");
    let mut bytes = std::fs::read(&path).unwrap();
    let page_bytes = Meta::read(&File::open(&path).unwrap()).unwrap().page_bytes as usize;
    let page = bytes.windows(5).position(|it| it == b"value").unwrap() / page_bytes * page_bytes;
    // The end of the leaf's offsets.
    let lower = bytes[page + 12..].first_chunk_mut::<2>().unwrap();
    *lower = (u16::from_ne_bytes(*lower) - 2).to_ne_bytes();
    std::fs::write(&path, bytes).unwrap();
    let found = check_closed(dir.path(), &NAMES).unwrap().unwrap();
    assert!(!found.is_fatal && found.what.contains("hidden"), "{found}");
    assert_eq!(rows(dir.path()), 399);
    let store = open(dir.path());
    assert!(store.defragment_if_sound(u64::MAX).is_err() && store.is_suspect());
    drop(store);
    for (value, left) in [(Some(&[7; 300][..]), 400), (None, 0), (Some(b"value"), 400)] {
        write_all(value);
        assert_eq!(rows(dir.path()), left);
    }
}
