//! Masking: gives state files from before cluster version 12 their group's [mask](polyraft_core::ports::files::mask), while they serve.
//!
//! ```text
//! the file's row proves its last blocks ─→ they are masked, and prove the blocks before them ─→ … ─→ the first checksum
//! ```
//!
//! Promise: only blocks that the row proves are masked, so another group's file never gets this group's mask. The first checksum
//! comes last, and so tells a start whether the file is done. A file with a bad block waits for its repair.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use polyraft_core::error::with_causes;
use polyraft_core::ids::GroupId;
use polyraft_core::ports::StorageError;
use polyraft_core::ports::files::{BLOCK_BYTES, Block, FileEnd, FileEnds, StateFiles};

use crate::file_store::{FileWrite, Folder};
use crate::state::files::{failed, folder, is_shortage, read};
use crate::state::state_store::TableStateStore;
use crate::table::{TableStore, WriteSize};

/// Blocks that one step reads and writes.
const STEP_BLOCKS: u64 = 16;
/// Those whose spans have the first checksum. They are a step of their own.
const FIRST_BLOCKS: u64 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// Everything behind this end is masked; `None` before the first step.
    Before(Option<FileEnd>),
    /// A step is under way, or has met a lasting error.
    Waiting,
    /// A step has met this bad block.
    Blocked(u64),
    /// Its first blocks were repaired. It is probably masked, and is read from its end to be sure.
    Repaired,
}

/// Ranges of block numbers that do not overlap, as their ends by their starts. A bad block lies between any two.
type Runs = BTreeMap<u64, u64>;

/// The files of open groups that may have plain checksums.
#[derive(Debug, Default)]
pub(super) struct UnmaskedFiles {
    files: Mutex<BTreeMap<GroupId, BTreeMap<u64, Progress>>>,
    /// For some of them, the blocks whose [checksums are known to join](super::plain_runs).
    runs: Mutex<BTreeMap<(GroupId, u64), Runs>>,
    /// The last step has met a shortage, which was logged.
    is_paused: AtomicBool,
}

impl UnmaskedFiles {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, BTreeMap<u64, Progress>>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn runs(&self) -> MutexGuard<'_, BTreeMap<(GroupId, u64), Runs>> {
        self.runs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The end of the [noted](Self::note_run) run that has this block. All are forgotten once a step has met damage, or has ended the file.
    pub fn end_of_run(&self, group: GroupId, block: Block) -> Option<u64> {
        let runs = self.runs();
        let (_, end) = runs.get(&(group, block.file))?.range(..=block.number).next_back()?;
        Some(*end).filter(|end| block.number < *end)
    }

    /// Each of these blocks continues the one before it.
    pub fn note_run(&self, group: GroupId, file: u64, blocks: Range<u64>) {
        // Under this lock, so that no run outlasts its file.
        let files = self.lock();
        if files.get(&group).is_some_and(|files| files.contains_key(&file)) {
            let mut runs = self.runs();
            let runs = runs.entry((group, file)).or_default();
            let overlaps = |_: &u64, end: &mut u64| *end > blocks.start;
            let joined = runs.extract_if(..blocks.end, overlaps);
            let (start, end) = joined
                .fold((blocks.start, blocks.end), |(start, end), (from, to)| {
                    (start.min(from), end.max(to))
                });
            runs.insert(start, end);
        }
    }

    /// The file is masked from its end, whatever has been done.
    pub fn add(&self, group: GroupId, file: u64) {
        self.lock().entry(group).or_default().insert(file, Progress::Before(None));
    }

    /// Whether a repair of this block must leave its checksums plain: the first one comes last.
    pub fn keeps_plain(&self, group: GroupId, block: Block) -> bool {
        block.number < FIRST_BLOCKS
            && self.progress(group, block.file).is_some_and(|it| it != Progress::Repaired)
    }

    /// A file that has waited goes on. So does one whose first checksum was damaged when it was opened.
    pub fn note_repair(&self, group: GroupId, block: Block) {
        let next = match (self.progress(group, block.file), block.number < FIRST_BLOCKS) {
            (Some(Progress::Waiting | Progress::Blocked(_)), _)
            | (Some(Progress::Before(_)), true) => Progress::Before(None),
            (None, true) => Progress::Repaired,
            _ => return,
        };
        self.lock().entry(group).or_default().insert(block.file, next);
    }

    /// Has a file masked again. Fails if a bad block prevents that: each read would find it anew, behind all plain blocks.
    pub fn add_again(&self, group: GroupId, file: u64) -> Result<(), StorageError> {
        match *self.lock().entry(group).or_default().entry(file).or_insert(Progress::Before(None)) {
            Progress::Blocked(block) => Err(StorageError::BadBlock { group, file, block }),
            _ => Ok(()),
        }
    }

    pub fn contains(&self, group: GroupId, file: u64) -> bool {
        self.progress(group, file).is_some()
    }

    fn progress(&self, group: GroupId, file: u64) -> Option<Progress> {
        self.lock().get(&group)?.get(&file).copied()
    }

    pub fn remove(&self, group: GroupId, is_removed: impl Fn(u64) -> bool) {
        let mut groups = self.lock();
        if let Some(files) = groups.get_mut(&group) {
            let mut runs = self.runs();
            for (file, _) in files.extract_if(.., |file, _| is_removed(*file)) {
                runs.remove(&(group, file));
            }
            if files.is_empty() {
                groups.remove(&group);
            }
        }
    }

    pub fn has_any(&self, group: GroupId) -> bool {
        self.lock().contains_key(&group)
    }

    /// How many groups have such files, but for those that are counted already.
    pub fn count_beside(&self, is_counted: impl Fn(GroupId) -> bool) -> usize {
        self.lock().keys().filter(|group| !is_counted(**group)).count()
    }

    fn begin_step(&self) -> Option<(GroupId, u64, Option<FileEnd>)> {
        self.lock().iter_mut().find_map(|(group, files)| {
            files.iter_mut().find_map(|(file, progress)| {
                let end = match *progress {
                    Progress::Before(end) => end,
                    Progress::Repaired => None,
                    Progress::Waiting | Progress::Blocked(_) => return None,
                };
                *progress = Progress::Waiting;
                Some((*group, *file, end))
            })
        })
    }

    /// Without `next` the file is done. The step does not count if the file was repaired or closed meanwhile.
    fn end_step(&self, group: GroupId, file: u64, next: Option<Progress>) {
        let mut groups = self.lock();
        let Some(files) = groups.get_mut(&group) else { return };
        if !matches!(next, Some(Progress::Before(_))) {
            self.runs().remove(&(group, file));
        }
        if files.get(&file) == Some(&Progress::Waiting) {
            files.remove(&file);
            files.extend(next.map(|next| (file, next)));
        }
        if files.is_empty() {
            groups.remove(&group);
        }
    }
}

impl<T: TableStore> TableStateStore<T> {
    /// Notes the files of a state that is opened, but for those whose first checksum is known to be masked.
    pub(super) fn note_unmasked(
        &self,
        folder: Folder,
        ends: &FileEnds,
    ) -> Result<(), StorageError> {
        let group = folder.group;
        let mut with_checksums =
            ends.iter().filter(|(_, end)| end.stored >= BLOCK_BYTES).peekable();
        let were_masked = with_checksums.peek().is_none() || self.expect_masked_row(group)?;
        for (&file, &end) in with_checksums {
            let first = read(&*self.files, folder, file, 0..BLOCK_BYTES).ok();
            let is_plain = first.and_then(|span| Block::new(file, 0).is_plain(group, end, &span));
            if is_plain.unwrap_or(!were_masked) {
                self.groups.unmasked.add(group, file);
            }
        }
        Ok(())
    }

    /// Masks some blocks of one file. Returns false if there is nothing to do yet. Not to be called during a flush.
    pub(super) fn mask_some(&self) -> Result<bool, StorageError> {
        let unmasked = &self.groups.unmasked;
        // With copy-on-write, what is written again takes new space.
        let size = WriteSize { bytes: STEP_BLOCKS * BLOCK_BYTES, operations: 1, makes_room: false };
        let may_write = self.has_digests() && self.table.has_room_to_spare(size);
        let step = may_write.then(|| unmasked.begin_step()).flatten();
        let Some((group, file, proven)) = step else { return Ok(false) };
        match self.mask_before(group, file, proven) {
            Ok(rest) => {
                unmasked.end_step(group, file, rest.map(|end| Progress::Before(Some(end))));
            }
            Err(error) if error.is_damage() => {
                let next =
                    Block::of(&error).map_or(Progress::Waiting, |it| Progress::Blocked(it.number));
                unmasked.end_step(group, file, Some(next));
                self.groups.note_damaged_file(group, file, error);
            }
            Err(error) if self.poisoning(|| Ok(())).is_err() => return Err(error),
            // Any other file would fail too.
            Err(error) if is_shortage(&error) => {
                if !unmasked.is_paused.swap(true, Ordering::Relaxed) {
                    let error = with_causes(&error);
                    tracing::warn!(error, "old state files wait for their new checksums");
                }
                unmasked.end_step(group, file, Some(Progress::Before(proven)));
                return Ok(false);
            }
            Err(error) => {
                let error = with_causes(&error);
                tracing::error!(%group, file, error, "an old state file keeps its checksums until the next start");
            }
        }
        unmasked.is_paused.store(false, Ordering::Relaxed);
        Ok(true)
    }

    /// Returns the end of the blocks that are left.
    fn mask_before(
        &self,
        group: GroupId,
        file: u64,
        proven: Option<FileEnd>,
    ) -> Result<Option<FileEnd>, StorageError> {
        // It may have been removed.
        let Some(end) = self.end(group, file)?.map(|end| proven.unwrap_or(end)) else {
            return Ok(None);
        };
        let first = match end.stored.div_ceil(BLOCK_BYTES) {
            ..=FIRST_BLOCKS => Block::new(file, 0),
            blocks => Block::new(file, blocks.saturating_sub(STEP_BLOCKS).max(FIRST_BLOCKS)),
        };
        let Some(offset) = first.span(end).map(|span| span.start) else { return Ok(None) };
        let folder = folder(group, self.groups.placement(group).side);
        let found = read(&*self.files, folder, file, offset..end.stored)?;
        let Some(plain) = first.checked(group, end, found.clone()) else {
            // The last one: a repair needs the true checksum behind its block, and works back from there.
            let is_bad = |number: &u64| {
                let block = Block::new(file, *number);
                block.span(end).is_some_and(|span| {
                    let span = (span.start - offset) as usize..(span.end - offset) as usize;
                    block.checked(group, end, found[span].to_vec()).is_none()
                })
            };
            let last = (first.number..end.stored.div_ceil(BLOCK_BYTES)).rfind(is_bad);
            return Err(StorageError::BadBlock {
                group,
                file,
                block: last.unwrap_or(first.number),
            });
        };
        let crc = plain.first_chunk().filter(|_| offset > 0).map(|crc| u32::from_le_bytes(*crc));
        let write = FileWrite { folder, file, offset, pieces: vec![plain.into()] };
        let masked = self.for_disk(write).pieces.concat();
        if masked != found {
            self.poisoning(|| {
                let written = self.files.overwrite(folder, file, offset, &masked);
                written.map_err(|error| failed("masking a state file", error))
            })?;
        }
        Ok(crc.map(|crc| FileEnd { stored: first.number * BLOCK_BYTES, crc }))
    }
}

#[cfg(test)]
mod tests;
