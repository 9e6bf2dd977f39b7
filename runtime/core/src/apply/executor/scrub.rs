//! The executor's part in a scrub: it reads a whole state in small steps, and so checks it.
//!
//! ```text
//! all rows, the runtime's too ─→ the blocks of the files, or the rows of the machine's own storage
//! ```
//!
//! Promise: the steps cover all that was there at the first one. Rows and blocks are read from the last to the first: files,
//! histories and feeds grow at their ends, where a slower reader would never arrive.

use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;

use super::{Executor, QueryError};
use crate::apply::files;
use crate::maintenance::proto::scrub_cursor::Place;
use crate::maintenance::proto::{FileBlock, ScrubCursor};
use crate::ports::files::{Block, DATA_BYTES, end_key, file_of};
use crate::ports::own_storage::ShowsNoRows;
use crate::ports::state_machine::{ApplyError, State, StateError};

/// Rows of one step. Apply waits while they are read.
const STEP_ROWS: u32 = 1_024;
/// A step also ends with the row that reaches this size.
const STEP_BYTES: u64 = 256 << 10;
/// Blocks of one step.
const STEP_BLOCKS: u64 = 4;

/// The result of one step of a scrub.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct ScrubStep {
    /// Where the next one begins; `None` at the end.
    pub next: Option<ScrubCursor>,
    /// How much it has read.
    pub bytes: u64,
    /// The bad block with which it has ended.
    pub bad_block: Option<Block>,
    /// Whether the machine's own storage was left out, because it does not show its rows.
    pub is_partial: bool,
}

impl ScrubStep {
    fn new(next: Place, bytes: u64) -> Self {
        Self { next: Some(ScrubCursor { place: Some(next) }), bytes, ..Self::default() }
    }
}

fn blocks_before(file: u64, number: u64) -> Place {
    Place::BlocksBefore(FileBlock { file, number })
}

impl Executor {
    /// Reads the next piece of the state. The default cursor is the start.
    ///
    /// # Errors
    /// Damage other than a bad block, or the state cannot be read.
    pub fn scrub(&mut self, cursor: ScrubCursor) -> Result<ScrubStep, QueryError> {
        let step = match cursor.place {
            None => self.scrub_rows(None),
            Some(Place::RowsBefore(key)) => self.scrub_rows(Some(&key[..])),
            Some(Place::BlocksBefore(block)) => self.scrub_blocks(block.file, block.number),
            Some(Place::OwnRowsAfter(key)) => return self.scrub_own_rows(&key),
        };
        self.answered(step.map_err(ApplyError::from))
    }

    /// A cursor at the end of the file that `random` picks. `None` if there are no files, or they cannot be listed.
    pub fn scrub_cursor_at_file(&self, random: u64) -> Option<ScrubCursor> {
        let ends = files::ends(&*self.state.state, self.group, 0, usize::MAX).ok()?;
        let file = *ends.keys().nth(random.checked_rem(ends.len() as u64)? as usize)?;
        Some(ScrubCursor { place: Some(blocks_before(file, u64::MAX)) })
    }

    fn scrub_rows(&self, before: Option<&[u8]>) -> Result<ScrubStep, StateError> {
        let state = &*self.state.state;
        if before.is_none() {
            state.check_applied()?;
        }
        let (mut rows, mut bytes) = (0, 0);
        let mut stopped_at = None;
        state.scan(Unbounded, before.map_or(Unbounded, Excluded), true, &mut |key, value| {
            rows += 1;
            bytes += (key.len() + value.len()) as u64;
            if rows >= STEP_ROWS || bytes >= STEP_BYTES {
                stopped_at = Some(Bytes::copy_from_slice(key));
            }
            stopped_at.is_none()
        })?;
        let next = match stopped_at {
            Some(key) => Place::RowsBefore(key),
            None if self.has_own_storage() => Place::OwnRowsAfter(Bytes::new()),
            None => match files::all_ends(state, self.group)?.pop_last() {
                Some((file, _)) => blocks_before(file, u64::MAX),
                None => return Ok(ScrubStep { bytes, ..ScrubStep::default() }),
            },
        };
        Ok(ScrubStep::new(next, bytes))
    }

    fn scrub_blocks(&self, file: u64, before: u64) -> Result<ScrubStep, StateError> {
        let state = &*self.state.state;
        // The file may have been removed since the last step.
        let length = self.state.file_length(file)?.unwrap_or(0);
        let before = before.min(length.div_ceil(DATA_BYTES));
        if before == 0 {
            return self.scrub_file_before(file);
        }
        let first = before.saturating_sub(STEP_BLOCKS);
        let bytes = length.min(before * DATA_BYTES) - first * DATA_BYTES;
        for number in (first..before).rev() {
            // To read one byte checks its whole block.
            match files::read(state, (self.group, file), number * DATA_BYTES, 1) {
                Ok(_) => {}
                Err(StateError::Storage(error)) if Block::of(&error).is_some() => {
                    let step = ScrubStep::new(blocks_before(file, number), bytes);
                    return Ok(ScrubStep { bad_block: Block::of(&error), ..step });
                }
                Err(error) => return Err(error),
            }
        }
        Ok(ScrubStep::new(blocks_before(file, first), bytes))
    }

    fn scrub_file_before(&self, file: u64) -> Result<ScrubStep, StateError> {
        let (first, last) = (end_key(0), end_key(file));
        let mut previous = None;
        self.state.state.scan(Included(&first[..]), Excluded(&last[..]), true, &mut |key, _| {
            previous = file_of(key);
            false
        })?;
        let step = previous.map(|file| ScrubStep::new(blocks_before(file, u64::MAX), 0));
        Ok(step.unwrap_or_default())
    }

    fn scrub_own_rows(&mut self, after: &[u8]) -> Result<ScrubStep, QueryError> {
        match self.hash(after, STEP_ROWS) {
            Ok(range) if range.rows == 0 => Ok(ScrubStep::default()),
            Ok(range) => Ok(ScrubStep::new(Place::OwnRowsAfter(range.last), range.bytes)),
            Err(QueryError::Machine(ApplyError::OwnStorage { source, .. }))
                if source.is::<ShowsNoRows>() =>
            {
                Ok(ScrubStep { is_partial: true, ..ScrubStep::default() })
            }
            Err(error) => Err(error),
        }
    }
}
