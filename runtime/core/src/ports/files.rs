//! State files: their rows, their blocks, and the port through which snapshots and readers reach them.
//!
//! ```text
//! | 65,532 bytes of data | checksum of all data so far | 65,532 … | the rest      its checksum is in the file's row
//! ```
//!
//! Bytes on their way to a file are *pieces*: rows of a write buffer or a chunk, which the store writes to the file instead of
//! its table. So rollbacks, flushes, transfers and backups need to know nothing of files.

use std::collections::BTreeMap;
use std::ops::Bound::Included;
use std::ops::Range;

use bytes::Bytes;

use crate::crc;
use crate::ids::GroupId;
use crate::limits::{STATE_FILE_BLOCK_BYTES, STATE_KEY_RESERVED};
use crate::ports::{StateFlush, StorageError};

/// Of a whole block, with its checksum.
pub const BLOCK_BYTES: u64 = 64 << 10;
const CRC_BYTES: u64 = size_of::<u32>() as u64;
/// Of a whole block, without it.
pub const DATA_BYTES: u64 = BLOCK_BYTES - CRC_BYTES;
const _: () = assert!(DATA_BYTES == STATE_FILE_BLOCK_BYTES);

const PIECE: [u8; 2] = [STATE_KEY_RESERVED, b'a'];
const END: [u8; 2] = [STATE_KEY_RESERVED, b'l'];

/// Files by their ids.
pub type FileEnds = BTreeMap<u64, FileEnd>;

/// The key of the piece that begins at `offset` of the stored file.
pub fn piece_key(file: u64, offset: u64) -> [u8; 18] {
    let mut key = [0; 18];
    key[..2].copy_from_slice(&PIECE);
    key[2..].copy_from_slice([file, offset].map(u64::to_be_bytes).as_flattened());
    key
}

/// The file and the offset, if the key is a piece's.
#[inline]
pub fn piece_of(key: &[u8]) -> Option<(u64, u64)> {
    let (file, offset) = key.strip_prefix(&PIECE)?.split_first_chunk()?;
    Some((u64::from_be_bytes(*file), u64::from_be_bytes(offset.try_into().ok()?)))
}

/// The key of the row that has a file's [`FileEnd`].
pub fn end_key(file: u64) -> [u8; 10] {
    let mut key = [0; 10];
    key[..2].copy_from_slice(&END);
    key[2..].copy_from_slice(&file.to_be_bytes());
    key
}

/// The file, if the key is that of its row.
#[inline]
pub fn file_of(key: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(key.strip_prefix(&END)?.try_into().ok()?))
}

/// The files whose rows a flush deletes, ascending.
pub fn removed_by(flush: &StateFlush) -> impl Iterator<Item = u64> {
    let (first, last) = (end_key(0), end_key(u64::MAX));
    let rows = flush.writes.range::<[u8], _>((Included(&first[..]), Included(&last[..])));
    rows.filter_map(|(key, row)| file_of(key).filter(|_| row.is_none()))
}

/// The error for a file that is not what was written.
pub fn damage(group: GroupId, file: u64, what: impl std::fmt::Display) -> StorageError {
    StorageError::Corrupt { group, what: format!("state file {file}: {what}") }
}

/// A store may XOR the checksums on its disk with this value, so that no other group or file accepts their blocks. Checks take a checksum with
/// or without it. Rows and pieces never have it: a backup may be restored as another group.
pub fn mask(group: GroupId, file: u64) -> u32 {
    crc::of([group.get(), file].map(u64::to_be_bytes).as_flattened())
}

/// One block of a group's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Block {
    /// The file.
    pub file: u64,
    /// Its place in the file, from 0.
    pub number: u64,
}

impl Block {
    /// The block `number` of `file`.
    pub fn new(file: u64, number: u64) -> Self {
        Self { file, number }
    }

    /// The block of `file` that has the last of its first `stored` bytes.
    pub fn ending_at(file: u64, stored: u64) -> Self {
        Self::new(file, stored.saturating_sub(1) / BLOCK_BYTES)
    }

    /// The block that an error names, if it is [`StorageError::BadBlock`].
    pub fn of(error: &StorageError) -> Option<Self> {
        match error {
            StorageError::BadBlock { file, block, .. } => Some(Self::new(*file, *block)),
            _ => None,
        }
    }

    /// The stored bytes that its check needs: the previous block's checksum, and itself. `None` if the file ends before it.
    pub fn span(self, end: FileEnd) -> Option<Range<u64>> {
        let start = self.number.checked_mul(BLOCK_BYTES).filter(|start| *start < end.stored)?;
        Some(start.saturating_sub(CRC_BYTES)..end.stored.min(start + BLOCK_BYTES))
    }

    /// The bytes of its [span](Self::span) without the [`mask`], if they match their checksums.
    pub fn checked(self, group: GroupId, end: FileEnd, mut span: Vec<u8>) -> Option<Vec<u8>> {
        self.check(group, end, &mut span).is_ok().then_some(span)
    }

    /// Whether the bytes of its span have a checksum without the [`mask`]; `None` if they are bad. A last block that is not whole
    /// has only the checksum before it.
    pub fn is_plain(self, group: GroupId, end: FileEnd, span: &[u8]) -> Option<bool> {
        let plain = self.checked(group, end, span.to_vec())?;
        let is_whole = end.stored / BLOCK_BYTES > self.number;
        Some(if is_whole { plain.last_chunk::<4>() == span.last_chunk() } else { plain == span })
    }

    /// A [checked](Self::checked) span, made of this replica's bytes and a peer's. Either may be damaged in its data or in the checksum before that.
    ///
    /// The checksum behind the data is never the peer's: a replica whose file differs has blocks that are sound in themselves.
    /// If that checksum is the damage, the next block is bad too, and its repair restores it.
    pub fn mended(self, group: GroupId, end: FileEnd, own: &[u8], peer: &[u8]) -> Option<Vec<u8>> {
        let span = self.span(end)?;
        if own.len() as u64 != span.end - span.start || peer.len() != own.len() {
            return None;
        }
        let data_start = (self.number * BLOCK_BYTES - span.start) as usize;
        let data_end = own.len().min(data_start + DATA_BYTES as usize);
        let crc_of_row = end.crc.to_le_bytes();
        let is_last = span.end == end.stored;
        let crc = if is_last { &crc_of_row[..own.len() - data_end] } else { &own[data_end..] };
        let mut sound = [(peer, peer), (own, peer), (peer, own), (own, own)]
            .into_iter()
            .map(|(before, data)| {
                [&before[..data_start], &data[data_start..data_end], crc].concat()
            })
            .filter_map(|bytes| self.checked(group, end, bytes));
        // A flipped bit in the checksum before and one in the data can cancel out. Then two different spans are sound.
        let first = sound.next()?;
        sound.all(|other| other == first).then_some(first)
    }

    /// [`FileEnd::towards`], for stored bytes from the start of its span on.
    fn check(self, group: GroupId, end: FileEnd, bytes: &mut [u8]) -> Result<FileEnd, u64> {
        let mask = mask(group, self.file);
        if self.number == 0 {
            return FileEnd::empty(self.file).towards(mask, end, bytes);
        }
        let (before, rest) = bytes.split_first_chunk_mut::<4>().ok_or(self.number)?;
        let found = u32::from_le_bytes(*before);
        // A wrong guess costs the checksum of one block. The first is right for the write buffer, which most reads ask for.
        for crc in [found, found ^ mask] {
            let start = FileEnd { stored: self.number * BLOCK_BYTES, crc };
            let reached = start.towards(mask, end, rest);
            if reached != Err(self.number) {
                *before = crc.to_le_bytes();
                return reached;
            }
        }
        Err(self.number)
    }
}

impl std::fmt::Display for Block {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "block {} of state file {}", self.number, self.file)
    }
}

/// What ties a block without a [`mask`] to its file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Proof {
    /// The stored bytes on the disk. The last block of them must be sound.
    pub on_disk: u64,
    /// Whether the file should have no such block. Then all behind it must be sound, up to a masked one or the row. For an
    /// old file the store checks that itself, and remembers the result.
    pub is_masked: bool,
}

/// How far a file reaches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileEnd {
    /// Bytes on disk, checksums included.
    pub stored: u64,
    /// Over the file's id and all its data.
    pub crc: u32,
}

impl FileEnd {
    /// Of a file without data.
    pub fn empty(file: u64) -> Self {
        Self { stored: 0, crc: crc::of(&file.to_be_bytes()) }
    }

    /// Bytes of data.
    pub fn length(self) -> u64 {
        self.stored - self.stored / BLOCK_BYTES * CRC_BYTES
    }

    /// As the value of its row.
    pub fn encode(self) -> Bytes {
        [&self.stored.to_le_bytes()[..], &self.crc.to_le_bytes()].concat().into()
    }

    /// Reads the value of a row.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] if it is no end.
    pub fn decode(group: GroupId, file: u64, row: &[u8]) -> Result<Self, StorageError> {
        let end = row.split_first_chunk().and_then(|(stored, crc)| {
            Self::checked(u64::from_le_bytes(*stored), u32::from_le_bytes(crc.try_into().ok()?))
        });
        end.ok_or_else(|| damage(group, file, "its row is malformed"))
    }

    /// `None` where no file can end.
    pub fn checked(stored: u64, crc: u32) -> Option<Self> {
        (stored % BLOCK_BYTES < DATA_BYTES && stored < 1 << 62).then_some(Self { stored, crc })
    }

    /// Takes as much of `data` as the last block has room for. Returns that, and the checksum to store behind it if the block is
    /// full now.
    pub fn fill<'d>(&mut self, data: &mut &'d [u8]) -> (&'d [u8], Option<[u8; 4]>) {
        let room = (DATA_BYTES - self.stored % BLOCK_BYTES) as usize;
        let taken;
        (taken, *data) = data.split_at(room.min(data.len()));
        self.crc = crc::append(self.crc, taken);
        self.stored += taken.len() as u64 + if taken.len() == room { CRC_BYTES } else { 0 };
        (taken, (taken.len() == room).then(|| self.crc.to_le_bytes()))
    }

    /// The end behind the next `stored` bytes of the file; `None` if a block of them does not match its checksum.
    pub fn after(mut self, mut stored: &[u8]) -> Option<Self> {
        while let (_, Some(crc)) = self.fill(&mut stored) {
            stored = stored.strip_prefix(&crc)?;
        }
        Some(self)
    }

    /// As [`Self::after`], for bytes from the disk of a file that has this `end`. It takes the [`mask`] off them. The error is the
    /// number of the first bad block.
    pub(crate) fn towards(mut self, mask: u32, end: Self, stored: &mut [u8]) -> Result<Self, u64> {
        let mut at = 0;
        loop {
            let block = self.stored / BLOCK_BYTES;
            let (data, Some(crc)) = self.fill(&mut &stored[at..]) else { break };
            at += data.len();
            let found = stored[at..].first_chunk_mut::<4>().ok_or(block)?;
            if *found != crc && u32::from_le_bytes(*found) != self.crc ^ mask {
                return Err(block);
            }
            *found = crc;
            at += crc.len();
        }
        let last_block = end.stored.saturating_sub(1) / BLOCK_BYTES;
        if self.stored < end.stored || self == end { Ok(self) } else { Err(last_block) }
    }

    /// Up to `bytes_max` of the file's data from `position` on, checked. `read` gives a range of the stored bytes.
    ///
    /// # Errors
    /// That of `read`, or [`StorageError::BadBlock`].
    pub fn read<E: From<StorageError>>(
        self,
        file: (GroupId, u64),
        asked: (u64, usize),
        read: impl FnOnce(Range<u64>) -> Result<Vec<u8>, E>,
    ) -> Result<Bytes, E> {
        self.read_blocks(file, asked, read).map(|(data, _)| data)
    }

    /// As [`Self::read`], but not another group's data. A block without a [`mask`] is sound in any group's file. If the read ends
    /// in one, `proof` gets the stored bytes up to its end, and says what else to check; `None` for nothing.
    pub(crate) fn read_own<E: From<StorageError>>(
        self,
        (group, file): (GroupId, u64),
        asked: (u64, usize),
        read: impl Fn(Range<u64>) -> Result<Vec<u8>, E>,
        proof: impl FnOnce(u64) -> Result<Option<Proof>, E>,
    ) -> Result<Bytes, E> {
        let (data, plain) = self.read_blocks((group, file), asked, &read)?;
        let Some(mut plain) = plain else { return Ok(data) };
        let Some(Proof { on_disk, is_masked }) = proof(plain.stored)? else { return Ok(data) };
        if plain.stored < on_disk {
            self.read_blocks((group, file), ((on_disk - 1) / BLOCK_BYTES * DATA_BYTES, 1), &read)?;
        }
        while is_masked && plain.stored <= on_disk && plain != self {
            let mut next = read(plain.stored..self.stored.min(plain.stored + BLOCK_BYTES))?;
            let found = next.last_chunk::<4>().copied();
            plain = plain
                .towards(mask(group, file), self, &mut next)
                .map_err(|block| StorageError::BadBlock { group, file, block })?;
            if found != Some(plain.crc.to_le_bytes()) {
                break;
            }
        }
        Ok(data)
    }

    /// Also returns where the last block that it has read ends, unless a mask or the row proves that one.
    fn read_blocks<E: From<StorageError>>(
        self,
        (group, file): (GroupId, u64),
        (position, bytes_max): (u64, usize),
        read: impl FnOnce(Range<u64>) -> Result<Vec<u8>, E>,
    ) -> Result<(Bytes, Option<Self>), E> {
        let until = self.length().min(position.saturating_add(bytes_max as u64));
        if position >= until {
            return Ok((Bytes::new(), None));
        }
        let from = position / DATA_BYTES * BLOCK_BYTES;
        let before = from.min(CRC_BYTES) as usize;
        let mut bytes =
            read(from - before as u64..self.stored.min(until.div_ceil(DATA_BYTES) * BLOCK_BYTES))?;
        let last_crc = bytes.last_chunk::<4>().copied();
        let reached = Block::new(file, position / DATA_BYTES)
            .check(group, self, &mut bytes)
            .map_err(|block| StorageError::BadBlock { group, file, block })?;
        let is_plain = reached != self && last_crc == Some(reached.crc.to_le_bytes());
        // The first block's data stays where it is, and the others' moves up to it.
        for block in 1..(bytes.len() - before).div_ceil(BLOCK_BYTES as usize) {
            let at = before + block * BLOCK_BYTES as usize;
            let end = bytes.len().min(at + DATA_BYTES as usize);
            bytes.copy_within(at..end, before + block * DATA_BYTES as usize);
        }
        let at = before + (position % DATA_BYTES) as usize;
        let data = &bytes[at..at + (until - position) as usize];
        // A short answer must not keep a whole block in memory.
        let range = at..at + data.len();
        let data = match 2 * data.len() < bytes.len() {
            true => Bytes::copy_from_slice(data),
            false => Bytes::from(bytes).slice(range),
        };
        Ok((data, is_plain.then_some(reached)))
    }
}

/// A state file that stays readable after its removal. Its space is free once this is dropped.
pub trait OpenFile: std::fmt::Debug + Send {
    /// All stored bytes of `range`, unchecked. May block.
    ///
    /// # Errors
    /// The system's, also if the file is shorter.
    fn read(&self, range: Range<u64>) -> std::io::Result<Vec<u8>>;
}

/// The durable files of all groups on a node. Every call but [`Self::received`] may block.
pub trait StateFiles: Sync {
    /// The files of a group.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`] or [`StorageError::Io`].
    fn ends(&self, group: GroupId) -> Result<FileEnds, StorageError>;

    /// One of them.
    ///
    /// # Errors
    /// As for [`Self::ends`].
    fn end(&self, group: GroupId, file: u64) -> Result<Option<FileEnd>, StorageError>;

    /// Stored bytes before a file's end, unchecked. Those that the disk lacks are zeros.
    ///
    /// # Errors
    /// As for [`Self::ends`].
    fn stored(&self, group: GroupId, file: u64, range: Range<u64>)
    -> Result<Vec<u8>, StorageError>;

    /// Opens a file that a flush is about to remove. `None` if it cannot be opened, or too many are open.
    fn keep_open(&self, _group: GroupId, _file: u64) -> Option<Box<dyn OpenFile>> {
        None
    }

    /// A read has met a block without a [`mask`] on the disk. Returns whether all of the group's files have had masks; the
    /// store then masks this one again.
    ///
    /// # Errors
    /// As for [`Self::ends`], or a later [`StorageError::BadBlock`], because of which this one may be another file's.
    fn report_plain(&self, _group: GroupId, _block: Block) -> Result<bool, StorageError> {
        Ok(false)
    }

    /// Up to a number of durable bytes from a position on, checked to be this file's. `None` if there is no such file.
    ///
    /// # Errors
    /// As for [`Self::ends`], or [`StorageError::BadBlock`], which may name a later block.
    fn read_own(
        &self,
        (group, file): (GroupId, u64),
        asked: (u64, usize),
    ) -> Result<Option<Bytes>, StorageError> {
        let Some(end) = self.end(group, file)? else { return Ok(None) };
        let proof = |plain_end| {
            let is_masked = self.report_plain(group, Block::ending_at(file, plain_end))?;
            Ok(Some(Proof { on_disk: end.stored, is_masked }))
        };
        end.read_own((group, file), asked, |range| self.stored(group, file, range), proof).map(Some)
    }

    /// Writes a block in place, durably, if it can be [mended](Block::mended) with a peer's bytes of its span. Returns whether it
    /// could. Flushes may go on meanwhile, and the group need not be open.
    ///
    /// # Errors
    /// The file cannot be read or written. The store is not poisoned.
    fn mend(&self, _group: GroupId, _block: Block, _peer: &[u8]) -> Result<bool, StorageError> {
        Ok(false)
    }

    /// Takes the sound blocks of the file that an operator has accepted as this one. Returns false if there is none, or if it
    /// contradicts the group's own. Flushes may go on meanwhile.
    ///
    /// # Errors
    /// As for [`Self::mend`], or the cluster version is below 12.
    fn take_accepted(&self, _group: GroupId, _file: u64) -> Result<bool, StorageError> {
        Ok(false)
    }

    /// Does a piece of making room for a snapshot, in the place of [`StateSnapshots::clear`](super::StateSnapshots::clear). The
    /// snapshot begins with the group's own files, and with what has come of an earlier one. Returns whether there is more to do.
    ///
    /// # Errors
    /// As for [`StateStore::flush`](super::StateStore::flush).
    fn prepare(&self, group: GroupId) -> Result<bool, StorageError>;

    /// The ends of the files that a group's incoming snapshot has so far.
    fn received(&self, group: GroupId) -> FileEnds;
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: (GroupId, u64) = (GroupId::new(1), 7);

    fn stored(mut data: &[u8]) -> (FileEnd, Vec<u8>) {
        let (mut end, mut stored) = (FileEnd::empty(FILE.1), Vec::new());
        while !data.is_empty() {
            let (taken, crc) = end.fill(&mut data);
            stored.extend(taken.iter().chain(crc.iter().flatten()));
        }
        (end, stored)
    }

    fn read(end: FileEnd, stored: &[u8], asked: (u64, usize)) -> Result<Bytes, StorageError> {
        end.read(FILE, asked, |range| Ok(stored[range.start as usize..range.end as usize].to_vec()))
    }

    #[test]
    fn any_range_is_read_back_wherever_blocks_and_file_end() {
        let block = DATA_BYTES as usize;
        let edges = [0, 1, block - 1, block, block + 1, 2 * block, 3 * block + 5];
        for length in edges {
            let data = Vec::from_iter((0..length).map(|at| (at % 251) as u8));
            let (end, bytes) = stored(&data);
            assert_eq!((end.length(), end.stored), (length as u64, bytes.len() as u64));
            assert_eq!(FileEnd::decode(FILE.0, FILE.1, &end.encode()).ok(), Some(end));
            for (from, most) in edges.into_iter().flat_map(|from| edges.map(|most| (from, most))) {
                let wanted = &data[from.min(length)..(from + most).min(length)];
                let found = read(end, &bytes, (from as u64, most)).expect("it is whole");
                assert!(found == wanted, "{most} from {from} of {length}");
            }
            assert!(read(end, &bytes, (u64::MAX, usize::MAX)).expect("the end").is_empty());
        }
    }

    #[test]
    fn a_changed_byte_is_found_in_data_and_checksums() {
        let (end, whole) = stored(&vec![1; 2 * DATA_BYTES as usize + 10]);
        for at in [0, DATA_BYTES, BLOCK_BYTES, 2 * BLOCK_BYTES - 1, end.stored - 1] {
            let mut bytes = whole.clone();
            bytes[at as usize] ^= 1;
            let error = read(end, &bytes, (at / BLOCK_BYTES * DATA_BYTES, 1)).expect_err("damage");
            assert_eq!(Block::of(&error), Some(Block::new(FILE.1, at / BLOCK_BYTES)), "at {at}");
        }
    }

    #[test]
    fn a_masked_block_is_sound_only_in_its_own_file() {
        let (end, mut bytes) = stored(&vec![1; 3 * DATA_BYTES as usize]);
        for block in bytes.chunks_mut(BLOCK_BYTES as usize) {
            let crc = block.last_chunk_mut::<4>().expect("it is whole");
            *crc = (u32::from_le_bytes(*crc) ^ mask(FILE.0, FILE.1)).to_le_bytes();
        }
        let span = &bytes[DATA_BYTES as usize..2 * BLOCK_BYTES as usize];
        let is_sound =
            |(group, file)| Block::new(file, 1).checked(group, end, span.to_vec()).is_some();
        assert_eq!(
            [FILE, (FILE.0, 8), (GroupId::new(2), FILE.1)].map(is_sound),
            [true, false, false]
        );
    }

    /// Mends what it can, from the last block to the first.
    fn mend(end: FileEnd, own: &mut [u8], peer: &[u8]) {
        for number in (0..end.stored.div_ceil(BLOCK_BYTES)).rev() {
            let block = Block::new(FILE.1, number);
            let span = block.span(end).expect("it is in the file");
            let span = span.start as usize..span.end as usize;
            if let Some(bytes) = block.mended(FILE.0, end, &own[span.clone()], &peer[span.clone()])
            {
                own[span].copy_from_slice(&bytes);
            }
        }
    }

    fn flipped(whole: &[u8], at: u64) -> Vec<u8> {
        let mut bytes = whole.to_vec();
        bytes[at as usize] ^= 1;
        bytes
    }

    #[test]
    fn data_and_checksums_are_mended_from_a_copy_that_is_damaged_elsewhere() {
        for length in [2 * DATA_BYTES + 10, 3 * DATA_BYTES] {
            let (end, whole) = stored(&vec![1; length as usize]);
            let places = [0, DATA_BYTES, BLOCK_BYTES + 9, 2 * BLOCK_BYTES - 1, end.stored - 1];
            for here in places {
                for there in places.into_iter().filter(|there| *there != here) {
                    let mut own = flipped(&whole, here);
                    mend(end, &mut own, &flipped(&whole, there));
                    assert!(own == whole, "{here} and {there} of {length}");
                }
            }
        }
    }

    #[test]
    fn two_faults_that_cancel_out_are_not_joined() {
        let (end, whole) = stored(&vec![1; 2 * DATA_BYTES as usize]);
        let mut own = flipped(&whole, DATA_BYTES);
        mend(end, &mut own, &flipped(&whole, BLOCK_BYTES));
        assert!(own == flipped(&whole, DATA_BYTES));
    }

    #[test]
    fn no_block_is_taken_from_a_file_that_differs() {
        let (end, whole) = stored(&vec![1; 2 * DATA_BYTES as usize + 10]);
        let (_, other) = stored(&vec![2; end.length() as usize]);
        for at in [0, BLOCK_BYTES, end.stored - 1] {
            let mut own = flipped(&whole, at);
            mend(end, &mut own, &other);
            assert!(own == flipped(&whole, at), "at {at}");
        }
    }
}
