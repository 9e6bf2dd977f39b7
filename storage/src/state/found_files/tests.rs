//! Goal: a start destroys no file that the log cannot bring back, and no write makes another group's file pass for this one's.
//! Method: the files of `old_files` are exchanged, or meet older rows.

use polyraft_core::apply::executor::QueryError;
use polyraft_core::ports::StateStore;
use polyraft_core::ports::files::StateFiles;

use super::*;
use crate::file_store::FileStore;
use crate::state::applied_row::Side;
use crate::state::old_files::{
    BLOCKS, GROUPS, OWN, append, apply, executor, overwrite, served, start, stored, upgraded,
};
use crate::table::memory::MemoryTable;

fn length(disk: &MemoryTable) -> u64 {
    disk.files().length(folder(OWN, Side::First), 0).unwrap()
}

#[test]
fn older_rows_cut_and_delete_only_what_the_log_still_has() {
    let (disk, store) = upgraded();
    let (short, older) = (length(&disk), disk.copy());
    append(&store, OWN, 2);
    let (long, empty) = (length(&disk), MemoryTable::new(crate::STATE_TABLES.len()));
    for (rows, compacted, left) in [
        (&older, Some(2), long),
        (&older, None, long),
        (&older, Some(1), short),
        (&empty, Some(1), long),
        (&empty, Some(0), 0),
    ] {
        let files = disk.copy();
        let store = TableStateStore::with_files(rows.copy(), std::sync::Arc::new(files.files()));
        store.remove_unused_files(|_| compacted.map(LogIndex::new)).unwrap();
        drop(store.open(OWN).unwrap());
        assert_eq!(length(&files), left, "{compacted:?}");
        store.reset(OWN).unwrap();
        assert_eq!(length(&files), 0);
    }
}

#[test]
fn another_groups_longer_file_is_not_cut() {
    let (disk, store) = upgraded();
    append(&store, GROUPS[1], 2);
    let foreign = stored(&store, GROUPS[1]);
    overwrite(&store, 0, &foreign);
    drop(start(&disk).open(OWN).unwrap());
    assert_eq!(length(&disk), foreign.len() as u64);
}

#[test]
fn an_append_leaves_no_block_of_another_groups_old_file_in_service() {
    let (disk, store) = upgraded();
    overwrite(&store, 0, &stored(&store, GROUPS[1]));
    let store = start(&disk);
    append(&store, OWN, 2);
    assert_eq!(served(&store, OWN, &stored(&store, OWN)), 0);
    store
        .read_block(
            folder(OWN, Side::First),
            0,
            store.end(OWN, 0).unwrap().unwrap(),
            (BLOCKS + 2) * DATA_BYTES,
        )
        .unwrap();
}

#[test]
fn a_bad_first_block_does_not_let_another_groups_old_file_pass() {
    let (_, store) = upgraded();
    let mut executor = executor(&store, OWN);
    overwrite(&store, 0, &stored(&store, GROUPS[1]));
    overwrite(&store, 0, b"rot");
    apply(&mut executor, OWN, 2);
    store.flush(&[executor.freeze().unwrap()]).unwrap();
    assert_eq!(served(&store, OWN, &stored(&store, OWN)), 0);
}

#[test]
fn one_repaired_block_takes_another_groups_old_file_out_of_service_and_keeps_an_own_one() {
    for (is_foreign, left) in [(true, 1), (false, BLOCKS + 1)] {
        let (disk, store) = upgraded();
        let (whole, last) = (stored(&store, OWN), Block::new(0, BLOCKS));
        match is_foreign {
            true => overwrite(&store, 0, &stored(&store, GROUPS[1])),
            false => overwrite(&store, whole.len() as u64 - 1, &[0xff]),
        }
        let store = start(&disk);
        drop(store.open(OWN).unwrap());
        let span = last.span(store.end(OWN, 0).unwrap().unwrap()).unwrap();
        assert!(store.mend(OWN, last, &whole[span.start as usize..]).unwrap());
        assert_eq!(served(&store, OWN, &stored(&store, OWN)), left);
        append(&store, OWN, 2);
        assert_eq!(served(&store, OWN, &stored(&store, OWN)), left);
    }
}

#[test]
fn a_client_gets_nothing_of_an_old_file_that_is_exchanged_under_a_running_node() {
    // A `FileQuery` for the first byte of file 0.
    let query = [0x18, 0, 0x28, 1];
    for (masks, appends) in [(false, false), (false, true), (true, false), (true, true)] {
        let (_, store) = upgraded();
        let (foreign, mut executor) = (stored(&store, GROUPS[1]), executor(&store, OWN));
        while masks && store.build_digests().unwrap() {}
        if appends {
            apply(&mut executor, OWN, 2);
        }
        executor.read_feed(&query).unwrap();
        overwrite(&store, 0, &foreign);
        let read = executor.read_feed(&query);
        assert!(matches!(read, Err(QueryError::Damaged(_))), "{masks} {appends}: {read:?}");
        if appends {
            store.flush(&[executor.freeze().unwrap()]).unwrap();
            executor.flushed();
            executor.read_feed(&query).unwrap_err();
        }
    }
}
