//! One journal record: what many groups made durable in one commit, byte by byte (see FORMAT.md).
//!
//! ```text
//! header ─ entries of group a ─ entries of group b ─ … ─ header again ─ footer
//!   └ sequence, and for each block: group, vote, members, compaction, and the index, term and length of each entry
//! ```
//!
//! Promise: damage in one place costs only the entries there, and their indexes and terms stay known. Decoding never panics.
//! Version 1, before cluster version 12, has a block's fields with its entries, so damage there costs the whole block.
//! Not here: the fields (`block`), and what they do to a group's log (`index`).

use std::ops::Range;

use polyraft_core::crc;
use polyraft_core::ids::{GroupId, LogIndex, Term};
use polyraft_core::ports::GroupAppend;
use polyraft_core::prefetch;

use crate::field_reader::{FieldReader, Malformed, len_u32};
use crate::journal::block::{Block, EntryRun};
use crate::journal::entry::{self, StoredEntry};
use crate::journal::record_writer::RecordWriter;

/// Of the part that both versions share.
const HEADER_FIXED_BYTES: usize = 24;
/// Of a block in the header of version 1.
const FRAME_BYTES: usize = 20;
const FOOTER_BYTES: usize = 8;

/// A record's layout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    One = 1,
    Two = 2,
}

/// What a record's header says.
#[derive(Debug)]
pub(super) struct Header<'a> {
    pub version: Version,
    pub frames: Vec<Frame<'a>>,
}

/// What the header says about one block.
#[derive(Debug)]
pub(super) struct Frame<'a> {
    pub group: GroupId,
    /// Its bytes between the headers.
    pub place: Range<usize>,
    content: Content<'a>,
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "the small one is only in old records")]
enum Content<'a> {
    /// Version 1: the fields are in the block.
    Checksum(u32),
    /// Version 2: the fields, and the length of each entry's data.
    Described(Block, &'a [[u8; 4]]),
}

/// Encodes a record into `record`, replacing what it held, and returns the blocks as a reader would see
/// them. `resets` tells for each append whether its compaction drops the whole log.
pub(super) fn encode_record(
    record: &mut RecordWriter,
    (version, sequence): (Version, u64),
    appends: &[(&GroupAppend, bool)],
) -> Vec<Block> {
    record.clear();
    record.own.resize(HEADER_FIXED_BYTES, 0);
    let (header_bytes, blocks) = match version {
        Version::One => encode_first_version(record, appends),
        Version::Two => encode_second_version(record, appends),
    };
    let (body_bytes, out) = (len_u32(record.len() - header_bytes), &mut record.own);
    out[0] = version as u8;
    out[8..16].copy_from_slice(&sequence.to_le_bytes());
    out[16..20].copy_from_slice(&len_u32(appends.len()).to_le_bytes());
    out[20..24].copy_from_slice(&body_bytes.to_le_bytes());
    let crc = header_crc(&out[..header_bytes]);
    out[4..8].copy_from_slice(&crc.to_le_bytes());
    out.extend_from_within(..header_bytes);
    let header_len = len_u32(header_bytes).to_le_bytes();
    out.extend_from_slice(&header_len);
    out.extend_from_slice(&crc::of(&header_len).to_le_bytes());
    blocks
}

/// Returns the header's length, and the blocks.
fn encode_second_version(
    record: &mut RecordWriter,
    appends: &[(&GroupAppend, bool)],
) -> (usize, Vec<Block>) {
    let out = &mut record.own;
    out.extend_from_slice(&[0; 4]);
    let mut blocks = Vec::from_iter(appends.iter().map(|&(append, resets)| {
        out.extend_from_slice(&append.group.get().to_le_bytes());
        let block = Block::encode(out, append, resets);
        for entry in &append.entries {
            out.extend_from_slice(&len_u32(entry.data.len()).to_le_bytes());
        }
        for same in append.entries.chunk_by(|entry, next| entry.term == next.term) {
            out.extend_from_slice(&len_u32(same.len()).to_le_bytes());
            out.extend_from_slice(&same[0].term.get().to_le_bytes());
        }
        block
    }));
    let header_bytes = out.len();
    out[HEADER_FIXED_BYTES..][..4].copy_from_slice(&len_u32(header_bytes).to_le_bytes());
    let mut later = appends.iter().skip(1);
    for ((append, _), block) in appends.iter().zip(&mut blocks) {
        if let Some(entry) = later.next().and_then(|(next, _)| next.entries.first()) {
            prefetch::read(&entry.data);
        }
        encode_entries(record, append, block);
    }
    (header_bytes, blocks)
}

/// Returns the header's length, and the blocks.
fn encode_first_version(
    record: &mut RecordWriter,
    appends: &[(&GroupAppend, bool)],
) -> (usize, Vec<Block>) {
    let header_bytes = HEADER_FIXED_BYTES + appends.len() * FRAME_BYTES;
    record.own.resize(header_bytes, 0);
    let frames = (HEADER_FIXED_BYTES..).step_by(FRAME_BYTES);
    let blocks = appends.iter().zip(frames).map(|(&(append, resets), at)| {
        let start = record.begin_block();
        let mut block = Block::encode(&mut record.own, append, resets);
        encode_entries(record, append, &mut block);
        let (crc, len) = (record.block_crc(), len_u32(record.len() - start));
        let frame = &mut record.own[at..at + FRAME_BYTES];
        frame[..8].copy_from_slice(&append.group.get().to_le_bytes());
        frame[8..12].copy_from_slice(&len_u32(start).to_le_bytes());
        frame[12..16].copy_from_slice(&len.to_le_bytes());
        frame[16..].copy_from_slice(&crc.to_le_bytes());
        block
    });
    (header_bytes, blocks.collect())
}

fn encode_entries(record: &mut RecordWriter, append: &GroupAppend, block: &mut Block) {
    if let Some(run) = &mut block.entries {
        run.offset = len_u32(record.len());
    }
    append.entries.iter().for_each(|each| entry::encode(record, append.group, each));
}

impl<'a> Header<'a> {
    /// Reads whichever copy is whole.
    ///
    /// # Errors
    /// Both copies are damaged, or they belong to another sequence.
    pub fn of(record: &'a [u8], sequence: u64) -> Result<Self, Malformed> {
        Self::decode(record, record, sequence)
            .or_else(|front| Self::decode(record, second_header(record).ok_or(front)?, sequence))
    }

    fn decode(record: &[u8], header: &'a [u8], sequence: u64) -> Result<Self, Malformed> {
        let mut reader = FieldReader::new(header);
        let (version, crc, stored_sequence) = (reader.u32()?, reader.u32()?, reader.u64()?);
        let (count, body_bytes) = (reader.u32()? as usize, reader.u32()? as usize);
        let (version, header_bytes) = match version {
            1 => {
                (Version::One, count.saturating_mul(FRAME_BYTES).saturating_add(HEADER_FIXED_BYTES))
            }
            2 => (Version::Two, reader.u32()? as usize),
            _ => return Err(Malformed("record version")),
        };
        let frames = header.get(header.len() - reader.remaining()..header_bytes);
        let mut reader = FieldReader::new(frames.ok_or(Malformed("record header length"))?);
        if crc != header_crc(&header[..header_bytes]) {
            return Err(Malformed("record header checksum"));
        }
        if stored_sequence != sequence {
            return Err(Malformed("record sequence"));
        }
        if record.len() != 2 * header_bytes + body_bytes + FOOTER_BYTES {
            return Err(Malformed("record length"));
        }
        let mut body = header_bytes..header_bytes + body_bytes;
        let frames = (0..count).map(|_| match version {
            Version::One => Frame::decode_first_version(&mut reader),
            Version::Two => Frame::decode_second_version(&mut reader, &mut body),
        });
        let frames = frames.collect::<Result<_, _>>()?;
        reader.finish()?;
        Ok(Self { version, frames })
    }
}

/// Whether a record still has two equal headers.
pub(super) fn has_both_headers(record: &[u8]) -> bool {
    second_header(record).is_some_and(|second| record.starts_with(second))
}

fn second_header(record: &[u8]) -> Option<&[u8]> {
    let (rest, footer) = record.split_last_chunk::<FOOTER_BYTES>()?;
    let (length, crc) = footer.split_first_chunk::<4>()?;
    let at = rest.len().checked_sub(u32::from_le_bytes(*length) as usize)?;
    (crc == crc::of(length).to_le_bytes()).then_some(&rest[at..])
}

fn header_crc(header: &[u8]) -> u32 {
    crc::append(crc::of(&header[..4]), &header[8..])
}

impl<'a> Frame<'a> {
    fn decode_first_version(reader: &mut FieldReader<'a>) -> Result<Self, Malformed> {
        let group = GroupId::new(reader.u64()?);
        let (offset, len) = (reader.u32()? as usize, reader.u32()? as usize);
        Ok(Self { group, place: offset..offset + len, content: Content::Checksum(reader.u32()?) })
    }

    /// Its entries are the first bytes of `body`, and are taken off it.
    fn decode_second_version(
        reader: &mut FieldReader<'a>,
        body: &mut Range<usize>,
    ) -> Result<Self, Malformed> {
        let group = GroupId::new(reader.u64()?);
        let (mut block, mut lengths) = (Block::decode(reader, group)?, &[][..]);
        if let Some(run) = &mut block.entries {
            run.offset = u32::try_from(body.start).map_err(|_| Malformed("record length"))?;
            let count = run.range.end.distance_from(run.range.start) as usize;
            (lengths, _) = reader.bytes(count * size_of::<u32>())?.as_chunks();
            decode_terms(reader, run)?;
        }
        let place = body.start..body.start + lengths.iter().map(stored_bytes).sum::<usize>();
        if place.end > body.end {
            return Err(Malformed("block beyond the record"));
        }
        body.start = place.end;
        Ok(Self { group, place, content: Content::Described(block, lengths) })
    }

    /// Its block.
    ///
    /// # Errors
    /// It has version 1, and is damaged. Others of the record are unaffected.
    pub fn block(self, record: &[u8]) -> Result<Block, Malformed> {
        let crc = match self.content {
            Content::Described(block, _) => return Ok(block),
            Content::Checksum(crc) => crc,
        };
        let bytes = record.get(self.place.clone()).ok_or(Malformed("block beyond the record"))?;
        if crc::of(bytes) != crc {
            return Err(Malformed("block checksum"));
        }
        let mut reader = FieldReader::new(bytes);
        let mut block = Block::decode(&mut reader, self.group)?;
        if let Some(run) = &mut block.entries {
            run.offset = len_u32(self.place.end - reader.remaining());
            for index in run.indexes() {
                let (_, term, _) = entry::decode_header(entry::split(&mut reader)?)?;
                run.push_term(index, term);
            }
        }
        reader.finish()?;
        Ok(block)
    }

    /// Each entry where the header places it, or `None` if it is damaged. Nothing in version 1.
    pub fn entries<'r>(
        &self,
        record: &'r [u8],
    ) -> impl Iterator<Item = (LogIndex, Option<StoredEntry<'r>>)> {
        let described = match &self.content {
            Content::Described(block, lengths) => block.entries.as_ref().zip(Some(*lengths)),
            Content::Checksum(_) => None,
        };
        let mut at = self.place.start;
        let lengths = described.into_iter().flat_map(|(run, lengths)| run.indexes().zip(lengths));
        lengths.map(move |(index, length)| {
            let bytes = &record[at..at + stored_bytes(length)];
            at += bytes.len();
            (index, StoredEntry::checked(bytes, self.group, index))
        })
    }
}

fn stored_bytes(data_length: &[u8; 4]) -> usize {
    entry::HEADER_BYTES + u32::from_le_bytes(*data_length) as usize
}

fn decode_terms(reader: &mut FieldReader<'_>, run: &mut EntryRun) -> Result<(), Malformed> {
    let mut next = run.range.start;
    while next < run.range.end {
        let (count, term) = (u64::from(reader.u32()?), Term::new(reader.u64()?));
        if !(1..=run.range.end.distance_from(next)).contains(&count) {
            return Err(Malformed("entry terms"));
        }
        run.push_term(next, term);
        next = LogIndex::new(next.get() + count);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
