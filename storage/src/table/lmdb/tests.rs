//! Goal: tables in LMDB keep what was written, within their limits. Method: real files, small maps.

use std::collections::BTreeSet;

use super::*;

const ROWS: TableId = TableId(0);

fn open(dir: &Path, options: &LmdbOptions) -> LmdbTable {
    LmdbTable::open(dir, &["rows", "more"], options, None).unwrap()
}

fn put(store: &LmdbTable, key: u64, value: &[u8]) -> Result<(), StorageError> {
    let mut size = WriteSize::default();
    size.add(&key.to_be_bytes(), value);
    store.write(size, &mut |write| write.append(ROWS, &key.to_be_bytes(), value))
}

#[test]
fn many_small_rows_reserve_disk_by_their_size() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path(), &LmdbOptions::default());
    let keys: Vec<_> = (0..100_000u64).map(|key| key.reverse_bits().to_be_bytes()).collect();
    for value in [Some(&[7; 50][..]), None] {
        let mut size = WriteSize::default();
        keys.iter().for_each(|key| size.add(key, value.unwrap_or_default()));
        let change = |write: &mut dyn TableWrite, key: &[u8]| match value {
            Some(value) => write.put(ROWS, key, value),
            None => write.delete(ROWS, key),
        };
        store.write(size, &mut |write| keys.iter().try_for_each(|key| change(write, key))).unwrap();
        let reserved = store.writing().reserved;
        assert!(store.enter().unwrap().extent() <= reserved, "it wrote beyond what it reserved");
        assert!(reserved < 64 << 20, "{reserved} bytes for 6 MB of rows");
    }
}

#[test]
fn a_file_that_was_cut_short_is_refused() {
    let (dir, options) = (tempfile::tempdir().unwrap(), LmdbOptions::tiny());
    put(&open(dir.path(), &options), 1, &[7; 300_000]).unwrap();
    let file = File::options().write(true).open(dir.path().join("data.mdb")).unwrap();
    file.set_len(128 << 10).unwrap();
    let refused = LmdbTable::open(dir.path(), &["rows", "more"], &options, None).unwrap_err();
    assert!(format!("{refused:?}").contains("cut short, to 131072 of"), "{refused:?}");
}

fn keys(store: &LmdbTable) -> Vec<u64> {
    let mut keys = Vec::new();
    let visit = &mut |key: &[u8], _: &[u8]| {
        keys.push(u64::from_be_bytes(key.try_into().unwrap()));
        true
    };
    let read = store.read().unwrap();
    read.scan(ROWS, Bound::Unbounded, Bound::Unbounded, false, visit).unwrap();
    keys
}

#[test]
fn the_map_grows_by_itself_and_what_was_written_survives() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path(), &LmdbOptions::tiny());
    let value = vec![7; 256 << 10];
    (0..20).for_each(|key| put(&store, key, &value).unwrap());
    assert!(store.map_bytes() >= 5 << 20);
    let used = store.used_bytes().unwrap();
    assert!((5 << 20..6 << 20).contains(&used), "{used}");
    drop(store);
    let store = open(dir.path(), &LmdbOptions::tiny());
    assert_eq!(keys(&store), (0..20).collect::<Vec<_>>());
    assert_eq!(store.read().unwrap().get(ROWS, &3u64.to_be_bytes()).unwrap(), Some(&*value));
}

#[test]
fn a_full_map_is_full_loses_nothing_and_recovers_when_rows_are_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let options = LmdbOptions { map_bytes_max: 2 << 20, ..LmdbOptions::tiny() };
    let store = open(dir.path(), &options);
    let value = vec![7; 128 << 10];
    let written = (0..100).take_while(|key| put(&store, *key, &value).is_ok()).count() as u64;
    assert!((5..16).contains(&written), "{written}");
    assert!(matches!(put(&store, 100, &value), Err(StorageError::Full { .. })));
    assert_eq!(keys(&store), (0..written).collect::<Vec<_>>());
    let mut delete = |write: &mut dyn TableWrite| {
        (0..4u64).try_for_each(|key| write.delete(ROWS, &key.to_be_bytes()))
    };
    store.write(WriteSize::MAKES_ROOM, &mut delete).unwrap();
    put(&store, 200, &value).unwrap();
    assert_eq!(keys(&store), (4..written).chain([200]).collect::<Vec<_>>());
}

#[test]
fn an_error_from_the_body_aborts() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path(), &LmdbOptions::tiny());
    let failed = store.write(WriteSize::default(), &mut |write| {
        write.put(ROWS, b"12345678", b"value")?;
        Err(StorageError::Poisoned)
    });
    assert!(matches!(failed, Err(StorageError::Poisoned)));
    assert!(keys(&store).is_empty());
}

#[test]
fn a_read_within_a_read_does_not_block_growth_for_ever_nor_itself() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path(), &LmdbOptions::tiny());
    put(&store, 0, b"first").unwrap();
    let outer = store.read().unwrap();
    let writer = store.clone();
    let (started, wait) = std::sync::mpsc::channel();
    let thread = std::thread::spawn(move || {
        started.send(()).unwrap();
        put(&writer, 1, &vec![7; 2 << 20])
    });
    wait.recv().unwrap();
    for _ in 0..1000 {
        let inner = store.read().unwrap();
        assert_eq!(inner.get(ROWS, &0u64.to_be_bytes()).unwrap(), Some(&b"first"[..]));
    }
    drop(outer);
    thread.join().unwrap().unwrap();
    assert_eq!(keys(&store), [0, 1]);
}

/// Goal: a node's first files are small, and what is reserved ahead grows with them. Method: the
/// default options, then ten times 1 MiB.
#[test]
fn a_new_store_is_small_and_reserves_more_as_it_grows() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path(), &LmdbOptions::default());
    put(&store, 0, b"first").unwrap();
    let first = store.file_bytes().unwrap();
    assert!(first <= 2 << 20, "{first}");
    (1..=10).for_each(|key| put(&store, key, &vec![7; 1 << 20]).unwrap());
    let (grown, extent) = (store.file_bytes().unwrap(), store.enter().unwrap().extent());
    assert!((extent..extent + (4 << 20)).contains(&grown), "{grown} for {extent}");
}

#[test]
fn closing_lets_others_in_whoever_has_a_handle() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path(), &LmdbOptions::tiny());
    put(&store, 1, b"value").unwrap();
    let (handle, bytes) = (store.clone(), store.file_bytes().unwrap());
    store.close();
    store.close();
    assert_eq!(keys(&open(dir.path(), &LmdbOptions::tiny())), [1]);
    assert!(matches!(put(&handle, 2, b"late"), Err(StorageError::Io { .. })));
    assert!(matches!(handle.used_bytes(), Err(StorageError::Io { .. })));
    assert_eq!((handle.file_bytes().unwrap(), handle.map_bytes()), (bytes, 0));
}

#[test]
fn keys_of_the_longest_size_keep_their_order() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path(), &LmdbOptions::default());
    let length = 8 + polyraft_core::limits::STATE_KEY_BYTES_MAX;
    let key = |number: u32| [&vec![b'k'; length - 4][..], &number.to_be_bytes()].concat();
    let scattered = || (0..2_000).map(|number| number * 733 % 2_000);
    let size = WriteSize { bytes: 4 << 20, operations: 2_000, makes_room: false };
    store
        .write(size, &mut |write| scattered().try_for_each(|n| write.put(ROWS, &key(n), b"v")))
        .unwrap();
    let odd = || scattered().filter(|number| number % 2 == 1);
    store.write(size, &mut |write| odd().try_for_each(|n| write.delete(ROWS, &key(n)))).unwrap();
    let (mut next, read) = (0, store.read().unwrap());
    let visit = &mut |found: &[u8], _: &[u8]| {
        next += 2;
        found == key(next - 2)
    };
    read.scan(ROWS, Bound::Unbounded, Bound::Unbounded, false, visit).unwrap();
    assert_eq!(next, 2_000);
}

/// Rows of 256 KiB, of which one in four is left.
fn with_free_pages(dir: &Path) -> LmdbTable {
    let store = open(dir, &LmdbOptions::default());
    (0..240).for_each(|key| put(&store, key, &vec![key as u8; 256 << 10]).unwrap());
    let gone = || (0..240u64).filter(|key| key % 4 > 0);
    let mut delete = |write: &mut dyn TableWrite| {
        gone().try_for_each(|key| write.delete(ROWS, &key.to_be_bytes()))
    };
    store.write(WriteSize::MAKES_ROOM, &mut delete).unwrap();
    store
}

#[test]
fn a_defragmentation_returns_free_pages_and_keeps_what_is_written_meanwhile() {
    let dir = tempfile::tempdir().unwrap();
    let store = with_free_pages(dir.path());
    let (before, mut expected) = (store.file_bytes().unwrap(), BTreeSet::from_iter(keys(&store)));
    assert!(store.begin_rewrite().unwrap());
    let mut steps = 0u64;
    while store.rewrite_some().unwrap() {
        // Behind the rows that were copied, and ahead of them.
        let (gone, new) = ([4 * steps, 236 - 4 * steps], [4 * steps + 1, 237 - 4 * steps]);
        let mut change = |write: &mut dyn TableWrite| {
            gone.iter().try_for_each(|key| write.delete(ROWS, &key.to_be_bytes()))?;
            new.iter().try_for_each(|key| write.put(ROWS, &key.to_be_bytes(), b"new"))
        };
        store.write(WriteSize::default(), &mut change).unwrap();
        expected.retain(|key| !gone.contains(key));
        expected.extend(new);
        steps += 1;
    }
    let after = store.file_bytes().unwrap();
    assert!(steps > 2 && after < before / 2, "{before} to {after} in {steps} steps");
    assert!(!store.is_replaced() && !store.begin_rewrite().unwrap());
    put(&store, 1_000, b"later").unwrap();
    expected.insert(1_000);
    drop(store);
    assert_eq!(keys(&open(dir.path(), &LmdbOptions::default())), Vec::from_iter(expected));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
fn a_defragmentation_ends_at_its_limit_and_leaves_the_old_file() {
    let dir = tempfile::tempdir().unwrap();
    let store = with_free_pages(dir.path());
    let before = store.file_bytes().unwrap();
    assert!(store.defragment_within(1 << 20).is_err() && !store.is_suspect());
    assert_eq!((keys(&store).len(), fs::read_dir(dir.path()).unwrap().count()), (60, 1));
    store.defragment_if_sound(before).unwrap();
    assert!(store.file_bytes().unwrap() < before / 2);
}

#[test]
fn a_defragmentation_that_was_cut_off_leaves_nothing() {
    let (dir, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let store = with_free_pages(dir.path());
    assert!(store.begin_rewrite().unwrap() && store.rewrite_some().unwrap());
    let mut crash = std::process::Command::new("cp");
    assert!(crash.arg("-rT").args([dir.path(), copy.path()]).status().unwrap().success());
    store.close();
    assert!(store.rewrite_some().is_err());
    assert_eq!(keys(&open(copy.path(), &LmdbOptions::default())).len(), 60);
    for dir in [dir, copy] {
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}

#[test]
fn a_stale_meta_page_fails_reads_and_writes() {
    use std::os::unix::fs::FileExt;

    let dir = tempfile::tempdir().unwrap();
    let table = LmdbTable::open(dir.path(), &["rows"], &LmdbOptions::tiny(), None).unwrap();
    let meta_bytes = 2 * table.enter().unwrap().page_bytes as usize;
    let earlier = fs::read(table.path()).unwrap();
    table.append(TableId(0), b"a", b"").unwrap();
    let file = File::options().write(true).open(table.path()).unwrap();
    file.write_all_at(&earlier[..meta_bytes], 0).unwrap();
    assert!(table.read().is_err() && table.append(TableId(0), b"b", b"").is_err());
    assert!(table.is_suspect() && table.check_pages(&|| false).unwrap().unwrap().is_fatal);
}

/// Small rows share a piece. A large one ends its piece, so the next would begin behind the damaged key.
#[test]
fn a_defragmentation_names_a_damaged_key_and_makes_the_store_suspect() {
    use std::os::unix::fs::FileExt;

    for value_bytes in [1, 256 << 10] {
        let dir = tempfile::tempdir().unwrap();
        let store = with_free_pages(dir.path());
        for key in [b"row one", b"row six", b"row two"] {
            store.append(TableId(1), key, &vec![7; value_bytes]).unwrap();
        }
        let offset = {
            let read = store.read().unwrap();
            let mut address = 0;
            let mut first = |key: &[u8], _: &[u8]| {
                address = key.as_ptr().addr();
                false
            };
            read.scan(TableId(1), Bound::Unbounded, Bound::Unbounded, false, &mut first).unwrap();
            address % 4096
        };
        // To search at every offset would take seconds.
        let bytes = fs::read(store.path()).unwrap();
        let file = File::options().write(true).open(store.path()).unwrap();
        for at in (offset..bytes.len()).step_by(4096) {
            if bytes[at..].starts_with(b"row one") {
                file.write_all_at(b"z", at as u64).unwrap();
            }
        }
        let error = polyraft_core::error::with_causes(&store.defragment().unwrap_err());
        assert!(error.contains("data.mdb is damaged") && store.is_suspect(), "{error}");
    }
}
