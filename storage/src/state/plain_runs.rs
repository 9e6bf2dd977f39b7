//! Plain runs: whether blocks without a mask are their file's own, while [masking](super::masking) has not reached them.
//!
//! ```text
//! the block that is read ─ each checksum begins the next block's ─→ a masked block, or the row: it is this file's
//!                                                                 └→ a bad block: it may be another file's
//! ```
//!
//! Another file's blocks are sound in themselves, and only the first own block behind them is bad. Damage in that block looks
//! the same, unless it is a flipped bit or a page of zeros.
//!
//! Promise: from cluster version 12 on, a block before any other bad one is not served until peers repair the file, or an
//! operator accepts it. Not here: a bad last block ([`super::found_files`]).

use std::ops::Range;

use polyraft_core::crc;
use polyraft_core::ids::GroupId;
use polyraft_core::ports::StorageError;
use polyraft_core::ports::files::{BLOCK_BYTES, Block, DATA_BYTES, FileEnd, mask};

use crate::state::found_files::WAY_OUT;
use crate::state::masking::UnmaskedFiles;

const PAGE_BYTES: usize = 4 << 10;

/// Checks that `block`, which is sound in itself, belongs to the file with this durable `end`. `read` gives its stored bytes.
/// The first call reads up to the whole rest of the file, and later ones only what that has not.
pub(super) fn check(
    unmasked: &UnmaskedFiles,
    (group, block): (GroupId, Block),
    end: FileEnd,
    read: impl Fn(Range<u64>) -> Result<Vec<u8>, StorageError>,
) -> Result<(), StorageError> {
    let file = block.file;
    let mut run = block.number..block.number + 1;
    let outcome = loop {
        run.end = unmasked.end_of_run(group, Block::new(file, run.end - 1)).unwrap_or(run.end);
        let next = Block::new(file, run.end);
        let Some(span) = next.span(end) else { break Ok(()) };
        let is_last = span.end == end.stored;
        let stored = read(span)?;
        match next.is_plain(group, end, &stored) {
            Some(true) => run.end += 1,
            Some(false) => break Ok(()),
            None if is_last || has_own_damage(mask(group, file), &stored) => break Ok(()),
            None => break Err(StorageError::BadBlock { group, file, block: next.number }),
        }
    };
    let is_new = unmasked.end_of_run(group, Block::new(file, run.end - 1)).is_none();
    if outcome.is_err() && is_new {
        let bad_block = run.end;
        tracing::error!(%group, file, bad_block, "the part of a state file before a bad block may be another file's: {WAY_OUT}");
    }
    unmasked.note_run(group, file, run);
    outcome
}

/// Whether a whole block is bad for a reason within itself. Its `span` begins with the plain checksum of the block before it.
fn has_own_damage(mask: u32, span: &[u8]) -> bool {
    let Some((before, block)) = span.split_first_chunk::<4>() else { return false };
    let Some((data, found)) = block.split_last_chunk::<4>() else { return false };
    debug_assert_eq!(block.len() as u64, BLOCK_BYTES, "only the last block is shorter");
    let difference = crc::append(u32::from_le_bytes(*before), data) ^ u32::from_le_bytes(*found);
    block.chunks(PAGE_BYTES).any(|page| page.iter().all(|byte| *byte == 0))
        || [difference, difference ^ mask]
            .into_iter()
            .any(|it| crc::is_one_bit(it, DATA_BYTES as usize))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use polyraft_core::ports::StateStore;
    use polyraft_core::ports::files::StateFiles;

    use super::*;
    use crate::state::old_files::{
        BLOCKS, GROUPS, OWN, copy_blocks, finish, overwrite, refused, start, stored, upgraded,
    };

    #[test]
    fn another_files_blocks_in_an_old_file_are_refused_before_and_after_masking_has_met_them() {
        for blocks in [0..1, 0..20, 5..9] {
            let (disk, mut store) = upgraded();
            copy_blocks(&store, &stored(&store, GROUPS[1]), blocks.clone());
            for _ in 0..2 {
                assert_eq!(refused(&store), Vec::from_iter(0..=blocks.end), "{blocks:?}");
                finish(&store);
                assert_eq!(refused(&store), Vec::from_iter(0..=blocks.end), "{blocks:?}");
                store = start(&disk);
                let (state, position) = (store.open(OWN).unwrap(), (blocks.end - 1) * DATA_BYTES);
                polyraft_core::apply::files::read(&*state, (OWN, 0), position, 1).unwrap_err();
            }
        }
    }

    #[test]
    fn blocks_that_arrive_after_a_read_are_refused_once_masking_has_met_them() {
        let (_, store) = upgraded();
        assert_eq!(refused(&store), [0; 0]);
        copy_blocks(&store, &stored(&store, GROUPS[1]), 0..4);
        finish(&store);
        assert_eq!(refused(&store), [0, 1, 2, 3, 4]);
    }

    #[test]
    fn a_flipped_bit_or_a_page_of_zeros_costs_only_its_block() {
        let (flipped, zeros) = (&[OWN.get() as u8 ^ 4][..], &[0; PAGE_BYTES][..]);
        for (damage, offset) in [(flipped, 0), (flipped, DATA_BYTES - 1), (zeros, 8_192)] {
            let (disk, store) = upgraded();
            for bad in [0, 9, 20] {
                overwrite(&store, bad * BLOCK_BYTES + offset, damage);
            }
            let store = start(&disk);
            drop(store.open(OWN).unwrap());
            assert_eq!(refused(&store), [0, 9, 20]);
            finish(&store);
            assert_eq!((refused(&store), store.groups_without_digest()), (vec![0, 9, 20], 1));
        }
    }

    #[test]
    fn other_damage_costs_the_blocks_before_it_until_a_peer_repairs_it_or_an_operator_accepts_the_file()
     {
        for has_peer in [false, true] {
            let (disk, store) = upgraded();
            let (whole, block) = (stored(&store, OWN), Block::new(0, 9));
            overwrite(&store, 9 * BLOCK_BYTES, b"rot");
            assert_eq!(refused(&store), Vec::from_iter(0..=9));
            if has_peer {
                let span = block.span(store.end(OWN, 0).unwrap().unwrap()).unwrap();
                assert!(
                    store.mend(OWN, block, &whole[span.start as usize..span.end as usize]).unwrap()
                );
            } else {
                disk.files().accept(OWN, 0, stored(&store, OWN));
                assert!(store.take_accepted(OWN, 0).unwrap());
            }
            assert_eq!(refused(&store), Vec::from_iter((!has_peer).then_some(9)));
        }
    }

    #[test]
    fn reads_of_a_whole_file_check_it_about_once() {
        let (_, store) = upgraded();
        let (end, reads) = (store.end(OWN, 0).unwrap().unwrap(), Cell::new(0));
        for number in (0..20).rev().chain(0..BLOCKS) {
            let read = |range| {
                reads.set(reads.get() + 1);
                store.stored(OWN, 0, range)
            };
            check(&store.groups.unmasked, (OWN, Block::new(0, number)), end, read).unwrap();
        }
        assert_eq!(reads.get(), BLOCKS);
    }

    #[test]
    fn readers_on_both_sides_of_a_bad_block_do_not_repeat_their_checks() {
        let (_, store) = upgraded();
        overwrite(&store, 18 * BLOCK_BYTES, &[0; PAGE_BYTES]);
        let (end, reads) = (store.end(OWN, 0).unwrap().unwrap(), Cell::new(0));
        for number in [0, 19, 1, 20, 2, 21] {
            let read = |range| {
                reads.set(reads.get() + 1);
                store.stored(OWN, 0, range)
            };
            check(&store.groups.unmasked, (OWN, Block::new(0, number)), end, read).unwrap();
        }
        assert_eq!(reads.get(), BLOCKS - 1 + 2, "the bad block is read each time");
    }
}
