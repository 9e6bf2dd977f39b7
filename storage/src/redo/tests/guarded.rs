//! Goal: from cluster version 12 on, no single fault loses a row in silence, and no crash raises an alarm.
//! Method: every fault after every append of one history.

use super::*;
use crate::redo::memory_file::BlockFault;

/// Frames of two to five blocks, one that just fits a block, and rows that are written through. The file fills once.
const SIZES: [usize; 11] = [10, 4_048, 4_049, 13_000, 0, 9_000, 40_000, 40_000, 1, 5_000, 10];

type Rows = Vec<(u64, Vec<u8>)>;

/// The disk between two appends, and what was acknowledged.
struct Image {
    file: Vec<u8>,
    table: MemoryTable,
    rows: Rows,
}

fn open(
    table: &MemoryTable,
    file: &MemoryFile,
) -> Result<Redo<MemoryTable, MemoryFile>, StorageError> {
    Redo::open(table.clone(), TABLES, file, LOG_BYTES)
}

fn history() -> Vec<Image> {
    let (table, file) = (MemoryTable::new(3), MemoryFile::default());
    table.set_cluster_version(WITH_DIGESTS);
    let redo = open(&table, &file).unwrap();
    let image = |rows: &Rows| Image { file: file.bytes(), table: table.copy(), rows: rows.clone() };
    let mut rows = Rows::new();
    let mut images = vec![image(&rows)];
    for (key, bytes) in (1_u64..).zip(SIZES) {
        let value: Vec<u8> = (0..bytes).map(|at| (at % 251) as u8 ^ key as u8).collect();
        redo.append(ROWS, &key.to_be_bytes(), &value).unwrap();
        rows.push((key, value));
        images.push(image(&rows));
    }
    images
}

/// Whether two starts in a row report damage.
fn is_refused(file: &[u8], table: &MemoryTable) -> bool {
    let (table, file) = (table.copy(), MemoryFile::holding(file.to_vec()));
    (0..2).all(|_| open(&table, &file).is_err_and(|error| is_log_damage(&error)))
}

#[test]
fn any_block_may_be_flipped_zeroed_or_stale() {
    let images = history();
    for (step, now) in images.iter().enumerate() {
        for start in (0..LOG_BYTES).step_by(BLOCK_BYTES) {
            let block = start..start + BLOCK_BYTES;
            // The first image is all zeros.
            let mut faults: Vec<_> =
                images[..step].iter().map(|old| old.file[block.clone()].to_vec()).collect();
            faults.dedup();
            for at in (0..52).step_by(4).chain([BLOCK_BYTES - 1]) {
                let mut flipped = now.file[block.clone()].to_vec();
                flipped[at] ^= 1;
                faults.push(flipped);
            }
            for fault in faults {
                let mut file = now.file.clone();
                file[block.clone()].copy_from_slice(&fault);
                assert!(after_crash(&file, &now.table) == now.rows, "step {step}, {block:?}");
            }
        }
    }
}

#[test]
fn no_torn_write_raises_an_alarm() {
    for pair in history().windows(2) {
        let (before, after) = (&pair[0], &pair[1]);
        // A transaction comes before the write.
        for file in torn(&before.file, &after.file) {
            let found = after_crash(&file, &after.table);
            assert!(found == before.rows || found == after.rows, "row {}", after.rows.len());
        }
    }
}

#[test]
fn a_lost_transaction_is_noticed_also_if_it_wrote_a_row_through() {
    let mut lost = 0;
    for pair in history().windows(2) {
        let (before, after) = (&pair[0], &pair[1]);
        if before.table.rows(ROWS) != after.table.rows(ROWS) {
            assert!(is_refused(&after.file, &before.table), "row {}", after.rows.len());
            lost += 1;
        }
        assert!(is_refused(&after.file, &MemoryTable::new(3)), "taken for a new store");
    }
    assert_eq!(lost, 3);
}

#[test]
fn a_short_file_and_a_frame_that_is_gone_before_the_last_are_damage() {
    let Image { mut file, table, .. } = history().remove(2);
    assert!(is_refused(&file[..LOG_BYTES - 1], &table));
    assert!(is_log_damage(&open(&table, &MemoryFile::default()).unwrap_err()));
    file[..2 * BLOCK_BYTES].fill(0);
    assert!(is_refused(&file, &table));
}

#[test]
fn a_hidden_last_row_stops_the_next_transaction_and_each_start() {
    let Image { file, table, rows } = history().pop().unwrap();
    let redo = open(&table, &MemoryFile::holding(file.clone())).unwrap();
    let last = rows.last().unwrap().0.to_be_bytes();
    table.write(WriteSize::default(), &mut |write| write.delete(ROWS, &last)).unwrap();
    assert!(is_log_damage(&redo.write(WriteSize::default(), &mut |_| Ok(())).unwrap_err()));
    assert!(is_refused(&file, &table));
}

#[test]
fn an_old_log_is_guarded_from_version_12_on_and_stays_so_after_a_start() {
    let (table, file) = (MemoryTable::new(3), MemoryFile::default());
    let mut redo = open(&table, &file).unwrap();
    for (key, version, format) in [(1_u64, WITH_DIGESTS - 1, 1), (2, WITH_DIGESTS, 2), (3, 0, 2)] {
        table.set_cluster_version(version);
        if version == 0 {
            redo = open(&table, &file).unwrap();
        }
        redo.append(ROWS, &key.to_be_bytes(), b"row").unwrap();
        assert_eq!(file.bytes()[0], format, "row {key}");
    }
    file.damage_last_write(0, BlockFault::Stale);
    assert_eq!(after_crash(&file.bytes(), &table).len(), 3);
}

#[test]
fn a_file_that_cannot_be_looked_up_is_no_damage() {
    let store = Store::new();
    let below_a_file = store.dir.path().join("redo/redo");
    let opened = Redo::<_, RedoFile>::open(store.disk.clone(), TABLES, below_a_file.as_path(), 0);
    assert!(!is_log_damage(&opened.unwrap_err()));
}
