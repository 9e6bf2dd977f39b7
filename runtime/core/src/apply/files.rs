//! Files: what a machine does with its state files, as writes to the group's buffer.
//!
//! Promise: nothing here writes to a disk. Whether a change is refused depends only on the state, so replicas agree.
//! Not here: blocks and keys ([`crate::ports::files`]).

use std::ops::Bound::{Excluded, Included};
use std::ops::Range;

use bytes::Bytes;
use prost::Message;

use crate::apply::rows::{self, Kind};
use crate::ids::GroupId;
use crate::limits::{SHARED_BYTES_MIN, STATE_FILES_MAX, STATE_VALUE_BYTES_MAX};
use crate::ports::files::{Block, FileEnd, FileEnds, Proof, end_key, file_of, piece_key, piece_of};
use crate::ports::state_machine::StateError;
use crate::ports::{GroupState, StorageError};

/// The row that describes a group's files.
#[derive(Message)]
struct Tally {
    #[prost(uint64, tag = "1")]
    count: u64,
    /// Of all that there ever were.
    #[prost(uint64, optional, tag = "2")]
    highest: Option<u64>,
}

/// A read of a file as a query of the runtime. Unlike a [cursor](super::feed::Cursor), it names a file.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct FileQuery {
    /// The file.
    #[prost(uint64, optional, tag = "3")]
    pub file: Option<u64>,
    /// Where to begin.
    #[prost(uint64, tag = "4")]
    pub position: u64,
    /// How much to read at most.
    #[prost(uint64, tag = "5")]
    pub bytes_max: u64,
}

/// The answer to a [`FileQuery`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FileAnswer {
    /// `None` if there is no such file.
    #[prost(bytes = "bytes", optional, tag = "15")]
    pub data: Option<Bytes>,
}

/// Refuses an append that breaks a rule. For a new file, `others` has the number of files and the highest id so far.
///
/// # Errors
/// [`StateError::File`].
pub fn check_append(
    file: u64,
    parts: &[&[u8]],
    others: Option<(u64, Option<u64>)>,
) -> Result<(), StateError> {
    let bytes: usize = parts.iter().map(|part| part.len()).sum();
    let rule = match others {
        _ if bytes > STATE_VALUE_BYTES_MAX => {
            format!("an append has {bytes} bytes; at most {STATE_VALUE_BYTES_MAX} are allowed")
        }
        Some((_, Some(highest))) if file <= highest => {
            format!("it does not exist, and a new file needs an id above {highest}")
        }
        Some((STATE_FILES_MAX.., _)) => format!("a group has at most {STATE_FILES_MAX} files"),
        _ => return Ok(()),
    };
    Err(StateError::File { file, rule })
}

/// The files of a state, from the id `first` on, and at most `count_max`.
///
/// # Errors
/// The state cannot be read.
pub fn ends(
    state: &dyn GroupState,
    group: GroupId,
    first: u64,
    count_max: usize,
) -> Result<FileEnds, StateError> {
    let mut ends = Vec::new();
    state.scan(
        Included(&end_key(first)),
        Included(&end_key(u64::MAX)),
        false,
        &mut |key, row| {
            ends.extend(file_of(key).map(|file| Ok((file, FileEnd::decode(group, file, row)?))));
            ends.len() < count_max
        },
    )?;
    ends.into_iter().collect()
}

/// All files of a state.
///
/// # Errors
/// The state cannot be read, or the row of a file is missing.
pub fn all_ends(state: &dyn GroupState, group: GroupId) -> Result<FileEnds, StateError> {
    let ends = ends(state, group, 0, usize::MAX)?;
    let Tally { count, .. } = rows::get(state, &rows::key(Kind::Files, &[]))?.unwrap_or_default();
    if (ends.len() as u64) < count {
        let what = format!("state: only {} of its {count} files have a row", ends.len());
        return Err(StorageError::Corrupt { group, what }.into());
    }
    Ok(ends)
}

pub(super) fn end(
    state: &dyn GroupState,
    group: GroupId,
    file: u64,
) -> Result<Option<FileEnd>, StateError> {
    Ok(state.get(&end_key(file))?.map(|row| FileEnd::decode(group, file, &row)).transpose()?)
}

/// Returns the position of the first byte. Large parts that lie within `entry` are shared with it.
pub(super) fn append(
    state: &mut dyn GroupState,
    (group, file): (GroupId, u64),
    parts: &[&[u8]],
    entry: &Bytes,
) -> Result<u64, StateError> {
    let (known, tally_key) = (end(state, group, file)?, rows::key(Kind::Files, &[]));
    let tally = known.is_none().then(|| rows::get::<Tally>(state, &tally_key)).transpose()?;
    let tally = tally.map(Option::unwrap_or_default);
    check_append(file, parts, tally.as_ref().map(|it| (it.count, it.highest)))?;
    let mut end = known.unwrap_or_else(|| FileEnd::empty(file));
    let (position, mut offset, mut copied) = (end.length(), end.stored, Vec::new());
    if parts.iter().all(|part| part.is_empty()) {
        return Ok(position);
    }
    let mut put = |piece: Bytes| {
        let key = piece_key(file, offset);
        offset += piece.len() as u64;
        if piece.is_empty() { Ok(()) } else { state.put(&key, piece) }
    };
    for mut rest in parts.iter().copied() {
        while !rest.is_empty() {
            let (data, crc) = end.fill(&mut rest);
            let is_shared =
                data.len() >= SHARED_BYTES_MIN && entry.as_ptr_range().contains(&data.as_ptr());
            if is_shared || copied.len() >= STATE_VALUE_BYTES_MAX / 2 {
                put(std::mem::take(&mut copied).into())?;
            }
            match is_shared {
                true => put(entry.slice_ref(data))?,
                false => copied.extend_from_slice(data),
            }
            copied.extend(crc.iter().flatten());
        }
    }
    put(copied.into())?;
    state.put(&end_key(file), end.encode())?;
    if let Some(Tally { count, .. }) = tally {
        rows::put(state, &tally_key, &Tally { count: count + 1, highest: Some(file) })?;
    }
    Ok(position)
}

pub(super) fn remove(state: &mut dyn GroupState, file: u64) -> Result<(), StateError> {
    if state.get(&end_key(file))?.is_none() {
        return Ok(());
    }
    let key = rows::key(Kind::Files, &[]);
    let tally = rows::get::<Tally>(state, &key)?.unwrap_or_default();
    rows::put(state, &key, &Tally { count: tally.count.saturating_sub(1), ..tally })?;
    state.delete(&end_key(file))
}

/// See [`State::read_file`](crate::ports::state_machine::State::read_file).
///
/// # Errors
/// As there.
pub fn read(
    state: &dyn GroupState,
    file: (GroupId, u64),
    position: u64,
    bytes_max: usize,
) -> Result<Option<Bytes>, StateError> {
    read_for(Reader::Machine, state, file, (position, bytes_max))
}

/// Who reads a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reader {
    /// Also gets the blocks of an old file whose end is bad: an error would stop its replica. Not those that may be another file's
    /// by an earlier bad block.
    Machine,
    Client,
}

pub(crate) fn read_for(
    reader: Reader,
    state: &dyn GroupState,
    (group, file): (GroupId, u64),
    (position, bytes_max): (u64, usize),
) -> Result<Option<Bytes>, StateError> {
    let Some(end) = end(state, group, file)? else { return Ok(None) };
    let proof = |plain_end| {
        let (first, last) = (piece_key(file, 0), piece_key(file, end.stored));
        let mut on_disk = end.stored;
        state.scan(Included(&first), Excluded(&last), false, &mut |key, _| {
            on_disk = piece_of(key).map_or(on_disk, |(_, offset)| offset);
            false
        })?;
        // The buffers have only plain checksums.
        let is_masked =
            plain_end <= on_disk && state.report_plain(Block::ending_at(file, plain_end))?;
        Ok((is_masked || reader == Reader::Client).then_some(Proof { on_disk, is_masked }))
    };
    let asked = (position, bytes_max.min(STATE_VALUE_BYTES_MAX));
    end.read_own((group, file), asked, |range| stored(state, file, range), proof).map(Some)
}

/// The buffers have the end of a file, without a gap. What lies before their first piece is on the disk.
fn stored(state: &dyn GroupState, file: u64, range: Range<u64>) -> Result<Vec<u8>, StateError> {
    let (mut pieces, mut buffered_from) = (Vec::new(), range.end);
    let (first, last) = (piece_key(file, 0), piece_key(file, range.end));
    state.scan(Included(&first), Excluded(&last), true, &mut |key, piece| {
        let offset = piece_of(key).map_or(0, |(_, offset)| offset);
        let (from, to) = (range.start.saturating_sub(offset), buffered_from - offset);
        pieces.push(piece.slice(from as usize..to as usize));
        buffered_from = offset.max(range.start);
        buffered_from > range.start
    })?;
    let mut bytes = match range.start < buffered_from {
        true => state.stored_file(file, range.start..buffered_from)?,
        false => Vec::new(),
    };
    bytes.reserve_exact((range.end - buffered_from) as usize);
    pieces.iter().rev().for_each(|piece| bytes.extend_from_slice(piece));
    Ok(bytes)
}
