//! Tests of the cold table under constant load.

use super::*;

/// Goal: dead rows do not pile up while there is no quiet moment. Method: every entry outlasts the journal, as for a
/// member that is away. One piece is collected for each half of a piece that is written, as the log writer does.
#[test]
fn dead_rows_are_deleted_as_fast_as_they_come() {
    const GROUPS: u64 = 20;
    const KEPT: u64 = 30;
    let table = disk();
    let options =
        JournalOptions { journal_bytes_max: 16 << 10, gc_step_bytes: 16 << 10, gc_step_rows: 256 };
    let mut journal = Journal::open(table.clone(), options).unwrap();
    journal.commit(&(1..=GROUPS).map(create).collect::<Vec<_>>()).unwrap();
    let mut uncollected = 0;
    for at in 1..=300_u64 {
        let of_group = |raw| [append(raw, at..=at, 1), compact(raw, at.saturating_sub(KEPT), 1)];
        let appends: Vec<_> = (1..=GROUPS).flat_map(of_group).collect();
        uncollected += journal.commit(&appends).unwrap().bytes;
        if uncollected >= 8 << 10 {
            uncollected = 0;
            journal.collect_garbage().unwrap();
        }
    }
    let rows = table.rows(COLD).len() as u64;
    assert!((GROUPS * KEPT / 2..=GROUPS * KEPT).contains(&rows), "{rows} rows");
    let live: Vec<_> = (300 - KEPT + 1..=300).map(|at| (at, 1)).collect();
    let reopened = open(&table);
    (1..=GROUPS).for_each(|raw| assert_eq!(indexes(&reopened, raw), live));
}

/// Goal: below its limit the journal holds little more than what is live, and an idle group pins nothing. The entries are large
/// enough to be shared, and are read back after a restart.
#[test]
fn dead_records_go_before_the_journal_is_full() {
    const KEPT: u64 = 20;
    let table = disk();
    let options =
        JournalOptions { journal_bytes_max: 1 << 30, gc_step_bytes: 8 << 10, gc_step_rows: 256 };
    let mut journal = Journal::open(table.clone(), options).unwrap();
    journal.commit(&[create(1), create(2), append(2, 1..=3, 1)]).unwrap();
    let large = |at: u64| LogEntry { data: vec![at as u8; 5_000].into(), ..entry(at, 1) };
    for at in (1..=400_u64).step_by(2) {
        let entries =
            GroupAppend { entries: vec![large(at), large(at + 1)], ..append(1, at..=at, 1) };
        journal.commit(&[entries, compact(1, (at + 1).saturating_sub(KEPT), 1)]).unwrap();
        journal.collect_garbage().unwrap();
        assert!(journal.journal_bytes() < 200_000, "{} bytes at {at}", journal.journal_bytes());
    }
    assert_eq!(table.rows(COLD).len(), 3, "only the idle group's entries are copied");
    let reopened = open(&table);
    assert_eq!(indexes(&reopened, 2), [(1, 1), (2, 1), (3, 1)]);
    let kept = reopened.restore(group(1), LogIndex::ZERO).unwrap().entries;
    assert!(kept == Vec::from_iter((400 - KEPT + 1..=400).map(large)));
}

/// Goal: the same for records so small that a step's rows end long before its bytes.
#[test]
fn small_dead_records_go_as_fast_as_they_come() {
    let options =
        JournalOptions { journal_bytes_max: 1 << 30, gc_step_bytes: 1 << 20, gc_step_rows: 4 };
    let mut journal = Journal::open(disk(), options).unwrap();
    journal.commit(&[create(1)]).unwrap();
    for at in 1..=1_000_u64 {
        journal.commit(&[append(1, at..=at, 1), compact(1, at - 1, 1)]).unwrap();
        journal.collect_garbage().unwrap();
        assert!(journal.records.len() < 64, "{} records at {at}", journal.records.len());
    }
}
