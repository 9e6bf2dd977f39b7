//! Goal: before cluster version 12, a flipped bit is never read as data, and harms only its own group.

use super::*;

#[test]
fn any_flipped_bit_of_a_record_damages_one_group_at_most() {
    let intact = disk();
    let model = three_groups(&intact);
    let mut quarantines = 0;
    for (key, len) in intact.rows(JOURNAL) {
        for bit in 0..len * 8 {
            let table = intact.copy();
            assert!(table.flip_bit(JOURNAL, &key, bit));
            let damaged = damaged_groups(&open(&table), 3, &model);
            assert!(damaged.len() <= 1, "bit {bit} damaged {damaged:?}");
            quarantines += damaged.len();
        }
    }
    assert!(quarantines > 1_000, "most bits belong to some group: {quarantines}");
}

#[test]
fn a_bit_that_flips_under_an_open_journal_is_never_read_as_data() {
    let table = disk();
    let model = three_groups(&table);
    let journal = open(&table);
    for (key, len) in table.rows(JOURNAL) {
        for bit in 0..len * 8 {
            table.flip_bit(JOURNAL, &key, bit);
            damaged_groups(&journal, 3, &model);
            table.flip_bit(JOURNAL, &key, bit);
        }
    }
    assert!(damaged_groups(&journal, 3, &model).is_empty());
}

#[test]
fn flipped_bits_of_cold_and_meta_rows_damage_their_own_group() {
    let intact = disk();
    let mut journal = open(&intact);
    let mut model = Model::new();
    for append in [create(1), append(1, 1..=4, 1), create(2), append(2, 1..=1, 1)] {
        model.entry(append.group.get()).or_default().apply(&append);
        journal.commit(&[append]).unwrap();
    }
    for at in 2..=60 {
        let next = append(2, at..=at, 1);
        model.get_mut(&2).unwrap().apply(&next);
        journal.commit(&[next]).unwrap();
        journal.collect_garbage().unwrap();
    }
    for table_id in [COLD, META] {
        for (key, len) in intact.rows(table_id) {
            for bit in 0..len * 8 {
                let table = intact.copy();
                table.flip_bit(table_id, &key, bit);
                let damaged = damaged_groups(&open(&table), 2, &model);
                assert_eq!(damaged, [u64::from(key[7])], "bit {bit} of {key:?}");
            }
        }
    }
}
