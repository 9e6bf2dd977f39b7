//! Goal: old state files gain their masks while they serve, and another group's file never does.
//! Method: the files of `old_files`, with restarts and damage between the steps.

use polyraft_core::ports::StateStore;
use rustix::io::Errno;

use super::*;
use crate::state::applied_row::Side;
use crate::state::old_files::{
    BLOCKS, GROUPS, OWN, copy_blocks, finish, overwrite, served, start, stored, upgraded,
};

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

#[test]
fn a_run_of_another_files_blocks_is_reported_where_its_repair_can_begin() {
    let (_, store) = upgraded();
    copy_blocks(&store, &stored(&store, GROUPS[1]), 30..33);
    finish(&store);
    assert_eq!(Block::of(&store.take_damage()[0].1), Some(Block::new(0, 33)));
}
