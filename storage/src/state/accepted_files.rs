//! Accepted files: an operator's word that a state file is this group's, where its checksums cannot show that.
//!
//! ```text
//! accept-GROUP-ID ─it contradicts no sound block→ its sound blocks are written to the group's file, with the group's mask
//! ```
//!
//! Before cluster version 12 only a file's last block ties it to its group. Without that block and without a peer, nothing does.
//!
//! Promise: no data is overwritten but zeros, and no bad block is taken. An interrupted acceptance is repeated.

use polyraft_core::ids::GroupId;
use polyraft_core::ports::StorageError;
use polyraft_core::ports::files::{self, BLOCK_BYTES, Block, DATA_BYTES, FileEnd, StateFiles};

use crate::file_store::{FileWrite, Folder};
use crate::state::files::{failed, folder, read};
use crate::state::state_store::TableStateStore;
use crate::table::TableStore;

/// One block's span in both files.
#[derive(Default)]
struct Spans {
    offset: u64,
    /// As the group's file has it.
    stored: Vec<u8>,
    /// Each without its mask; `None` if it is bad.
    own: Option<Vec<u8>>,
    accepted: Option<Vec<u8>>,
}

impl Spans {
    /// Whether both files can be the same. Neighbouring spans share a checksum.
    fn agree(&self, before: &Self) -> bool {
        let joins = |first: &Option<Vec<u8>>, second: &Option<Vec<u8>>| match (first, second) {
            (Some(first), Some(second)) => first.last_chunk::<4>() == second.first_chunk(),
            _ => true,
        };
        (self.own.is_none() || self.accepted.is_none() || self.own == self.accepted)
            && joins(&before.own, &self.accepted)
            && joins(&before.accepted, &self.own)
    }

    /// Whether the accepted block would replace other data. That is bad here, but may be another group's only copy.
    fn overwrites_data(&self, block: Block) -> bool {
        let crc_bytes = (block.number * BLOCK_BYTES - self.offset) as usize;
        let pairs = self.stored.iter().zip(self.accepted.iter().flatten());
        pairs.skip(crc_bytes).take(DATA_BYTES as usize).any(|(old, new)| *old != 0 && old != new)
    }
}

impl<T: TableStore> TableStateStore<T> {
    /// See [`StateFiles::take_accepted`].
    pub(super) fn accept_file(&self, group: GroupId, file: u64) -> Result<bool, StorageError> {
        let own = folder(group, self.placement(group)?.side);
        let Some(end) = self.end(group, file)? else { return Ok(false) };
        if self.spans(own, Block::new(file, 0), end)?.is_none() {
            return Ok(false);
        }
        if !self.has_digests() {
            return Err(files::damage(group, file, "accepting a file needs cluster version 12"));
        }
        let refusal = self.refusal(own, file, end)?;
        if refusal.is_none() {
            self.groups.note_unknown(group, file, false);
            // A flush may have set the group's file aside while its first block was still plain.
            for _ in 0..2 {
                self.write_accepted(own, file, end)?;
            }
            self.groups.unmasked.remove(group, |unmasked| unmasked == file);
        }
        let kept = self.files.end_acceptance(group, file, refusal.is_none());
        let kept = kept.map_err(|error| failed("renaming an accepted state file", error))?;
        match &refusal {
            Some(why) => tracing::error!(%group, file, kept, why, "a state file is not accepted"),
            None => {
                tracing::warn!(%group, file, kept, "a state file is accepted: its sound blocks are served")
            }
        }
        Ok(refusal.is_none())
    }

    fn refusal(
        &self,
        own: Folder,
        file: u64,
        end: FileEnd,
    ) -> Result<Option<String>, StorageError> {
        // The group's file has no sound block then, and would contradict no wrong choice.
        let has_aside = self.files.has_aside(own.group, file);
        if has_aside.map_err(|error| failed("listing state files", error))? {
            let name = format!("unknown-{}-{file}-*", own.group);
            return Ok(Some(format!(
                "the group had {name}: rename that one, or move it away first"
            )));
        }
        let mut before = Spans::default();
        let mut has_sound_block = false;
        for block in blocks(file, end) {
            let spans = self.spans(own, block, end)?.unwrap_or_default();
            has_sound_block |= spans.accepted.is_some();
            if !spans.agree(&before) || spans.overwrites_data(block) {
                return Ok(Some(format!(
                    "it differs from the file in the group's folder at {block}"
                )));
            }
            before = spans;
        }
        Ok((!has_sound_block).then(|| "it has no sound block".to_owned()))
    }

    fn write_accepted(&self, own: Folder, file: u64, end: FileEnd) -> Result<(), StorageError> {
        for block in blocks(file, end) {
            let spans = self.spans(own, block, end)?.unwrap_or_default();
            let Spans { offset, stored, accepted: Some(plain), .. } = spans else { continue };
            let write = FileWrite { folder: own, file, offset, pieces: vec![plain.into()] };
            let masked = self.for_disk(write).pieces.concat();
            if masked != stored {
                let written = self.files.overwrite(own, file, offset, &masked);
                written.map_err(|error| failed("writing an accepted state file", error))?;
            }
        }
        Ok(())
    }

    /// `None` if no file is accepted.
    fn spans(
        &self,
        own: Folder,
        block: Block,
        end: FileEnd,
    ) -> Result<Option<Spans>, StorageError> {
        let Some(span) = block.span(end) else { return Ok(None) };
        let accepted = self.files.read_accepted(own.group, block.file, span.clone());
        let accepted = accepted.map_err(|error| failed("reading an accepted state file", error))?;
        let Some(accepted) = accepted else { return Ok(None) };
        let stored = read(&*self.files, own, block.file, span.clone())?;
        Ok(Some(Spans {
            offset: span.start,
            own: block.checked(own.group, end, stored.clone()),
            accepted: block.checked(own.group, end, accepted),
            stored,
        }))
    }
}

fn blocks(file: u64, end: FileEnd) -> impl Iterator<Item = Block> {
    (0..end.stored.div_ceil(BLOCK_BYTES)).map(move |number| Block::new(file, number))
}

#[cfg(test)]
mod tests {
    use polyraft_core::ports::StateStore;

    use super::*;
    use crate::state::old_files::{
        BLOCKS, GROUPS, OWN, append, overwrite, refused, start, stored, upgraded,
    };

    #[test]
    fn an_accepted_file_fails_only_reads_of_its_bad_blocks() {
        for is_set_aside in [false, true] {
            let (disk, store) = upgraded();
            for bad in [5, BLOCKS] {
                overwrite(&store, bad * BLOCK_BYTES + 9, b"rot");
            }
            let damaged = stored(&store, OWN);
            let store = start(&disk);
            drop(store.open(OWN).unwrap());
            if is_set_aside {
                append(&store, OWN, 2);
            }
            assert!(!store.take_accepted(OWN, 0).unwrap());
            assert_eq!(refused(&store), Vec::from_iter(0..=BLOCKS));

            disk.files().accept(OWN, 0, damaged);
            assert!(store.take_accepted(OWN, 0).unwrap() && !store.take_accepted(OWN, 0).unwrap());
            assert_eq!(refused(&store), [5, BLOCKS]);
            let store = start(&disk);
            append(&store, OWN, 2 + u64::from(is_set_aside));
            assert_eq!(refused(&store), [5, BLOCKS]);
        }
    }

    #[test]
    fn the_true_file_does_not_overwrite_another_groups_in_its_place() {
        let (disk, store) = upgraded();
        while store.build_digests().unwrap() {}
        let foreign = stored(&store, GROUPS[1]);
        disk.files().accept(OWN, 0, stored(&store, OWN));
        overwrite(&store, 0, &foreign);
        assert!(!store.take_accepted(OWN, 0).unwrap());
        assert!(stored(&store, OWN) == foreign);
    }

    #[test]
    fn a_file_that_contradicts_sound_blocks_changes_nothing() {
        let (disk, store) = upgraded();
        overwrite(&store, BLOCKS * BLOCK_BYTES, b"rot");
        let damaged = stored(&store, OWN);
        disk.files().accept(OWN, 0, stored(&store, GROUPS[1]));
        assert!(!store.take_accepted(OWN, 0).unwrap());
        assert!(stored(&store, OWN) == damaged);
    }
}
