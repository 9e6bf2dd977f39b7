//! Goal: damage to one entry's data costs only that entry, and no other damage passes for it.
//! Method: each bit of a record is flipped in turn, under a running journal and before a start.

use super::*;
use crate::table::TableRead;

const FIRST: u64 = 2;
const LAST: u64 = 6;
const KEY: [u8; 8] = 2u64.to_be_bytes();

fn written() -> (MemoryTable, Journal<MemoryTable>) {
    let disk = disk();
    let mut journal = open(&disk);
    journal.commit(&[create(1), append(1, 1..=1, 3)]).unwrap();
    journal.commit(&[append(1, FIRST..=LAST, 3)]).unwrap();
    (disk, journal)
}

fn read_all(journal: &Journal<MemoryTable>) -> Result<Vec<LogEntry>, StorageError> {
    journal.reader().entries(group(1), index(1)..index(LAST + 1), usize::MAX)
}

#[test]
fn a_start_forgets_nothing_beside_a_bad_entry() {
    let (disk, whole) = written();
    let (bits, mut kept) = (disk.rows(JOURNAL)[1].1 * 8, 0);
    for bit in 0..bits {
        let (disk, running) = written();
        disk.flip_bit(JOURNAL, &KEY, bit);
        let read = read_all(&running);
        let mut journal = open(&disk);
        let bad = journal.reader().last_bad_entry(group(1));
        assert_eq!(running.reader().last_bad_entry(group(1)), bad, "bit {bit}");
        let Some(bad) = bad else { continue };
        kept += 1;
        assert!(read.is_err() && read_all(&journal).is_err(), "bit {bit}");
        let rest = |journal: &Journal<_>| journal.restore(group(1), bad).unwrap();
        assert_eq!(rest(&journal), rest(&whole), "bit {bit}");

        journal.commit(&[compact(1, bad.get(), 3)]).unwrap();
        for journal in [journal, open(&disk)] {
            assert_eq!(journal.reader().last_bad_entry(group(1)), None);
            assert_eq!(indexes(&journal, 1).len() as u64, LAST - bad.get());
        }
    }
    let data_bits: usize = (FIRST..=LAST).map(|at| entry(at, 3).data.len() * 8).sum();
    assert!((data_bits..data_bits + 8).contains(&kept), "{kept} of {data_bits} bits of data");
}

#[test]
fn a_bad_entry_outlasts_its_record_but_not_its_replacement() {
    let (disk, _) = written();
    let data = entry(4, 3).data;
    let record = disk.read().unwrap().get(JOURNAL, &KEY).unwrap().unwrap().to_vec();
    let at = record.windows(data.len()).position(|window| window == data).unwrap();
    disk.flip_bit(JOURNAL, &KEY, at * 8);
    let mut journal = open(&disk);
    while disk.rows(COLD).len() < LAST as usize {
        journal.commit(&[create(journal.stats().sequence + 1)]).unwrap();
        collect_all(&mut journal);
    }
    let mut journal = open(&disk);
    assert!(read_all(&journal).is_err());
    assert_eq!(journal.reader().last_bad_entry(group(1)), Some(index(4)));
    journal.commit(&[append(1, 3..=LAST, 4)]).unwrap();
    assert_eq!(
        (journal.reader().last_bad_entry(group(1)), read_all(&journal).is_ok()),
        (None, true)
    );
}
