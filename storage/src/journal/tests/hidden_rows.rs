//! Goal: no hidden, stale or key-flipped row makes a group forget something or serve an old entry.
//! Method: each of these faults on each row of a log of cluster version 12, behind its redo log.

use polyraft_core::cluster::cluster_version::WITH_DIGESTS;

use super::*;
use crate::MemoryDisks;
use crate::journal::REDO;
use crate::redo::memory_file::MemoryFile;
use crate::redo::{Redo, is_log_damage};
use crate::table::{TableId, TableRead};

fn start(disks: &MemoryDisks) -> Result<Journal<Redo<MemoryTable, MemoryFile>>, StorageError> {
    Journal::open(disks.log_table(32 << 10)?, JournalOptions::tiny())
}

/// The disks after each of three terms. Each term replaces all entries, and those of group 1 become cold.
fn history(version: u32) -> (Vec<MemoryDisks>, Model) {
    let disks = MemoryDisks::default();
    disks.log.set_cluster_version(version);
    let mut journal = start(&disks).unwrap();
    let (mut images, mut model) = (Vec::new(), Model::new());
    for term in 1..=3 {
        let mut appends = if term == 1 { vec![create(1), create(2)] } else { Vec::new() };
        appends.push(append(1, 1..=3, term));
        appends.extend((1..=10).map(|at| append(2, at..=at, term)));
        for next in appends {
            model.entry(next.group.get()).or_default().apply(&next);
            journal.commit(&[next]).unwrap();
        }
        collect_all(&mut journal);
        images.push(disks.copy());
    }
    (images, model)
}

fn row(disks: &MemoryDisks, table: TableId, key: &[u8]) -> Option<Vec<u8>> {
    disks.log.read().unwrap().get(table, key).unwrap().map(<[u8]>::to_vec)
}

fn with_row(disks: &MemoryDisks, table: TableId, key: &[u8], row: Option<Vec<u8>>) -> MemoryDisks {
    let copy = disks.copy();
    let written = copy.log.write(WriteSize::default(), &mut |write| match &row {
        Some(row) => write.put(table, key, row),
        None => write.delete(table, key),
    });
    written.unwrap();
    copy
}

#[test]
fn every_fault_of_a_row_is_reported_or_does_no_harm() {
    let (images, model) = history(WITH_DIGESTS);
    let now = images.last().unwrap();
    check_model(&start(&now.copy()).unwrap(), &model);
    for table in [JOURNAL, COLD, META, REDO] {
        assert!(!now.log.rows(table).is_empty(), "{table:?}");
        for (key, _) in now.log.rows(table) {
            let hidden = with_row(now, table, &key, None);
            let stale = images.iter().map(|old| with_row(now, table, &key, row(old, table, &key)));
            let flipped = (0..8 * key.len()).map(|bit| {
                let mut other = key.clone();
                other[bit / 8] ^= 1 << (bit % 8);
                with_row(&hidden, table, &other, row(now, table, &key))
            });
            for disks in stale.chain(flipped).chain([hidden.copy()]) {
                if let Ok(journal) = start(&disks) {
                    damaged_groups(&journal, 2, &model);
                } else {
                    assert_ne!(table, COLD, "a cold row concerns its group alone");
                    assert!(is_log_damage(&start(&disks).unwrap_err()), "{table:?} {key:?}");
                }
            }
        }
    }
}

#[test]
fn damage_to_both_copies_of_a_meta_row_stays_its_groups() {
    let (images, model) = history(WITH_DIGESTS);
    let disks = images.last().unwrap();
    let key = 1_u64.to_be_bytes();
    for bit in [100, row(disks, META, &key).unwrap().len() * 8 - 1] {
        assert!(disks.log.flip_bit(META, &key, bit));
    }
    assert_eq!(damaged_groups(&start(disks).unwrap(), 2, &model), [1]);
}

#[test]
fn an_old_journal_gets_its_summary_without_any_garbage() {
    let (images, model) = history(WITH_DIGESTS - 1);
    let disks = images.last().unwrap();
    assert_eq!(disks.log.rows(REDO).len(), 2, "only the rows that earlier releases keep");
    let mut journal = start(disks).unwrap();
    disks.log.set_cluster_version(WITH_DIGESTS);
    collect_all(&mut journal);
    check_model(&start(&disks.copy()).unwrap(), &model);
    let hidden = with_row(disks, META, &1_u64.to_be_bytes(), None);
    assert!(is_log_damage(&start(&hidden).unwrap_err()));
}
