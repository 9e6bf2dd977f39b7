//! Goal: from cluster version 12 on, damage within a row costs the entries there, and nothing is forgotten.
//! Method: each bit of a row is flipped in turn, and each stretch of it zeroed, under a running journal and before a start.

use polyraft_core::cluster::cluster_version::WITH_DIGESTS;
use polyraft_core::ports::RestoredLog;

use super::*;
use crate::table::{TableId, TableRead};

const LAST: u64 = 6;
const KEY: [u8; 8] = 2u64.to_be_bytes();

fn written(version: u32) -> (MemoryTable, Journal<MemoryTable>) {
    let disk = disk();
    disk.set_cluster_version(version);
    let mut journal = open(&disk);
    journal.commit(&[create(1), append(1, 1..=1, 3)]).unwrap();
    journal.commit(&[append(1, 2..=LAST, 3)]).unwrap();
    (disk, journal)
}

fn copy(disk: &MemoryTable) -> MemoryTable {
    let copy = disk.copy();
    copy.set_cluster_version(WITH_DIGESTS);
    copy
}

/// The log without its entries, and those that cannot be read. Every other one must be right.
fn found(journal: &Journal<MemoryTable>) -> (RestoredLog, Vec<u64>) {
    let is_bad = |at: &u64| match journal.reader().entries(group(1), index(*at)..index(at + 1), 0) {
        Ok(entries) => {
            assert_eq!(entries, [entry(*at, 3)]);
            false
        }
        Err(error) => {
            assert!(matches!(error, StorageError::BadEntry { index, .. } if index.get() == *at));
            true
        }
    };
    (journal.restore(group(1), index(u64::MAX)).unwrap(), (1..=LAST).filter(is_bad).collect())
}

fn row(disk: &MemoryTable, table: TableId, key: &[u8]) -> Vec<u8> {
    disk.read().unwrap().get(table, key).unwrap().unwrap().to_vec()
}

fn move_to_cold(disk: &MemoryTable, journal: &mut Journal<MemoryTable>) {
    while disk.rows(JOURNAL)[0].0[..] <= KEY[..] {
        journal.commit(&[create(journal.stats().sequence + 1)]).unwrap();
        collect_all(journal);
    }
}

#[test]
fn a_bit_of_a_record_costs_one_entry_at_most() {
    let (disk, whole) = written(WITH_DIGESTS);
    let (whole, mut costs) = (found(&whole).0, 0);
    for bit in 0..disk.rows(JOURNAL)[1].1 * 8 {
        let (disk, running) = written(WITH_DIGESTS);
        disk.flip_bit(JOURNAL, &KEY, bit);
        let started = open(&disk);
        let first_bad =
            started.reader().bad_entries().remove(&group(1)).and_then(|mut all| all.pop());
        let (log, bad) = found(&started);
        assert_eq!(
            (&log, first_bad.map(LogIndex::get)),
            (&whole, bad.first().copied()),
            "bit {bit}"
        );
        assert!(bad.len() <= 1 && found(&running).1 == bad, "bit {bit}");
        costs += bad.len();
    }
    assert_eq!(costs, (2..=LAST).map(|at| (17 + entry(at, 3).data.len()) * 8).sum::<usize>());
}

#[test]
fn zeros_cost_only_the_entries_under_them_also_in_the_cold_table() {
    const ZEROS: usize = 18;
    let (disk, whole) = written(WITH_DIGESTS);
    let (whole, record) = (found(&whole).0, row(&disk, JOURNAL, &KEY));
    for at in 0..=record.len() - ZEROS {
        let (disk, mut damaged) = (copy(&disk), record.clone());
        damaged[at..at + ZEROS].fill(0);
        disk.write(WriteSize::default(), &mut |write| write.put(JOURNAL, &KEY, &damaged)).unwrap();
        let mut journal = open(&disk);
        let (log, bad) = found(&journal);
        assert!(log == whole && bad.len() <= 2, "at {at}: {bad:?}");
        move_to_cold(&disk, &mut journal);
        assert_eq!(found(&open(&disk)), (log, bad), "at {at}");
    }
}

#[test]
fn a_bad_entry_ends_with_its_compaction_or_its_replacement() {
    let mends = [compact(1, 4, 3), append(1, 4..=LAST, 3), compact(1, 5, 9)];
    let in_old_record = (WITH_DIGESTS - 1, compact(1, 4, 3));
    for (version, mend) in mends.map(|it| (WITH_DIGESTS, it)).into_iter().chain([in_old_record]) {
        let (disk, mut journal) = written(version);
        let (record, data) = (row(&disk, JOURNAL, &KEY), entry(4, 3).data);
        let at = record.windows(data.len()).position(|window| window == data).unwrap();
        disk.flip_bit(JOURNAL, &KEY, at * 8);
        assert_eq!(found(&journal).1, [4]);
        journal.commit(&[create(2)]).unwrap();
        collect_all(&mut journal);
        assert_eq!(disk.rows(JOURNAL).len(), 3, "a restart may find the entry sound");
        journal.commit(&[mend]).unwrap();
        if version < WITH_DIGESTS {
            collect_all(&mut journal);
        }
        for journal in [journal, open(&disk)] {
            assert_eq!(journal.reader().bad_entries(), BTreeMap::new());
            journal.restore(group(1), LogIndex::ZERO).unwrap();
        }
    }
}

#[test]
fn a_bit_of_a_meta_row_or_a_header_costs_nothing_and_is_written_anew() {
    let (disk, mut journal) = written(WITH_DIGESTS);
    let (whole, key) = (found(&journal), 1u64.to_be_bytes());
    let in_header = copy(&disk);
    in_header.flip_bit(JOURNAL, &key, 200);
    collect_all(&mut open(&in_header));
    assert_eq!((in_header.rows(JOURNAL).len(), found(&open(&in_header))), (1, whole.clone()));

    move_to_cold(&disk, &mut journal);
    for bit in 0..row(&disk, META, &key).len() * 8 {
        let disk = copy(&disk);
        disk.flip_bit(META, &key, bit);
        let mut journal = open(&disk);
        assert_eq!(found(&journal), whole, "bit {bit}");
        collect_all(&mut journal);
        disk.flip_bit(META, &key, row(&disk, META, &key).len() * 8 - 1 - bit);
        assert_eq!(found(&open(&disk)), whole, "bit {bit}, and one in the other copy");
    }
}

#[test]
fn an_old_journal_is_written_anew_once_the_cluster_allows_it() {
    for is_cold in [false, true] {
        let (disk, mut journal) = written(WITH_DIGESTS - 1);
        let (whole, key) = (found(&journal), 1u64.to_be_bytes());
        if is_cold {
            move_to_cold(&disk, &mut journal);
        }
        collect_all(&mut journal);
        let versions =
            || Vec::from_iter(disk.rows(JOURNAL).iter().map(|it| row(&disk, JOURNAL, &it.0)[0]));
        assert!(versions().len() > 1 && !versions().contains(&2));
        disk.set_cluster_version(WITH_DIGESTS);
        journal.commit(&[create(1_000)]).unwrap();
        collect_all(&mut journal);
        assert_eq!(versions(), [2]);
        disk.flip_bit(META, &key, 100);
        assert_eq!(found(&open(&disk)), whole);
    }
}

#[test]
fn a_fault_that_passes_costs_nothing_while_the_journal_has_space() {
    let (disk, _) = written(WITH_DIGESTS - 1);
    let options = JournalOptions { journal_bytes_max: 1 << 20, ..JournalOptions::tiny() };
    let mut journal = Journal::open(disk.clone(), options).unwrap();
    let (record, data) = (row(&disk, JOURNAL, &KEY), entry(4, 3).data);
    let bit = 8 * record.windows(data.len()).position(|window| window == data).unwrap();
    disk.flip_bit(JOURNAL, &KEY, bit);
    disk.set_cluster_version(WITH_DIGESTS);
    for other in 2..200 {
        journal.commit(&[create(other)]).unwrap();
        collect_all(&mut journal);
    }
    assert_eq!(journal.reader().bad_entries()[&group(1)][0], index(4));
    disk.flip_bit(JOURNAL, &KEY, bit);
    assert_eq!(found(&open(&disk)).1, []);
}
