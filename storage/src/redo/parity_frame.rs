//! A frame with parity: one row, which survives the loss of any one of its blocks.
//!
//! ```text
//! │ header │ key, value … │ header │ … value, zeros │ header │ XOR of the other payloads │
//! └─────── block 0 ───────┴──────── block 1 ────────┴──────────── block 2 ───────────────┘
//! ```
//!
//! Each block names its frame and has its own checksum, so a flipped, zeroed or stale block is simply missing. A single fault
//! takes one block. A last frame that lacks more was therefore torn, and never acknowledged.
//! Promise: with at most one bad block per frame, [`recover`] returns every frame that was wholly written. No crash makes it fail.
//! Not here: the frames from before cluster version 12 (`frame`).

use std::collections::BTreeMap;

use bytes::Bytes;
use polyraft_core::crc;

use crate::field_reader::{FieldReader, Malformed, len_u32};
use crate::redo::frame::{BLOCK_BYTES, Block, Row};

const VERSION: u32 = 2;
const HEADER_BYTES: usize = 40;
const PAYLOAD_BYTES: usize = BLOCK_BYTES - HEADER_BYTES;

/// Which write a frame is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FrameId {
    pub generation: u64,
    /// From 0 in each generation.
    pub ordinal: u64,
    /// A write that met a full disk may leave blocks. The next one has the same ordinal and a higher attempt.
    pub attempt: u32,
}

/// Blocks that a row takes, from the bytes of its key and value.
pub(crate) fn blocks_of_row(bytes: usize) -> usize {
    bytes.div_ceil(PAYLOAD_BYTES).max(1) + 1
}

/// Replaces `out` by the frame of a row.
pub(crate) fn encode(out: &mut Vec<Block>, id: FrameId, key: &[u8], value: &[u8]) {
    out.clear();
    out.resize(blocks_of_row(key.len() + value.len()), Block::ZERO);
    let (parity, data) = out.split_last_mut().expect("a frame has two blocks or more");
    let mut done = 0;
    for mut part in [key, value] {
        while !part.is_empty() {
            let at = HEADER_BYTES + done % PAYLOAD_BYTES;
            let (now, later) = part.split_at(part.len().min(BLOCK_BYTES - at));
            data[done / PAYLOAD_BYTES].0[at..at + now.len()].copy_from_slice(now);
            xor(&mut parity.0[at..], now);
            done += now.len();
            part = later;
        }
    }
    for (number, Block(block)) in out.iter_mut().enumerate() {
        block[..4].copy_from_slice(&VERSION.to_le_bytes());
        block[8..16].copy_from_slice(&id.generation.to_le_bytes());
        block[16..24].copy_from_slice(&id.ordinal.to_le_bytes());
        block[24..28].copy_from_slice(&len_u32(key.len()).to_le_bytes());
        block[28..32].copy_from_slice(&len_u32(value.len()).to_le_bytes());
        block[32..36].copy_from_slice(&id.attempt.to_le_bytes());
        block[36..40].copy_from_slice(&len_u32(number).to_le_bytes());
        let checksum = crc::of(&block[8..]);
        block[4..8].copy_from_slice(&checksum.to_le_bytes());
    }
}

/// The rows of `generation` in a log file's bytes. A frame without a key has none.
///
/// # Errors
/// The file proves that something durable is gone.
pub(crate) fn recover(file: &[u8], generation: u64) -> Result<Vec<Row>, Malformed> {
    let mut frames: BTreeMap<u64, Vec<SoundBlock<'_>>> = BTreeMap::new();
    let (blocks, _) = file.as_chunks::<BLOCK_BYTES>();
    for block in blocks.iter().filter_map(|block| SoundBlock::read(block).ok()) {
        if block.id.generation > generation {
            return Err(Malformed("is ahead of the log's table, which has lost a transaction"));
        }
        if block.id.generation == generation {
            frames.entry(block.id.ordinal).or_default().push(block);
        }
    }
    let mut rows = Vec::new();
    for (ordinal, blocks) in frames {
        // A frame is begun only when all earlier ones are durable.
        if ordinal != rows.len() as u64 {
            return Err(Malformed("has lost a frame before its last one"));
        }
        rows.extend(assemble(&blocks));
    }
    rows.retain(|row: &Row| !row.key.is_empty());
    Ok(rows)
}

/// A block that matches its checksum.
struct SoundBlock<'a> {
    id: FrameId,
    key_len: usize,
    value_len: usize,
    /// From 0 in its frame.
    number: usize,
    payload: &'a [u8],
}

impl<'a> SoundBlock<'a> {
    fn read(block: &'a [u8; BLOCK_BYTES]) -> Result<Self, Malformed> {
        let mut fields = FieldReader::new(block);
        if fields.u32()? != VERSION || fields.u32()? != crc::of(&block[8..]) {
            return Err(Malformed("block checksum"));
        }
        let (generation, ordinal) = (fields.u64()?, fields.u64()?);
        let (key_len, value_len) = (fields.u32()? as usize, fields.u32()? as usize);
        let id = FrameId { generation, ordinal, attempt: fields.u32()? };
        let number = fields.u32()? as usize;
        Ok(Self { id, key_len, value_len, number, payload: &block[HEADER_BYTES..] })
    }
}

/// The row of the last attempt among the blocks of one ordinal, unless it lacks more than one block.
fn assemble(blocks: &[SoundBlock<'_>]) -> Option<Row> {
    let last = blocks.iter().max_by_key(|block| block.id.attempt)?;
    let row_bytes = last.key_len + last.value_len;
    let count = blocks_of_row(row_bytes);
    let own = blocks.iter().filter(|block| block.id == last.id && block.number < count);
    let payloads: BTreeMap<_, _> = own.map(|block| (block.number, block.payload)).collect();
    if count - payloads.len() > 1 {
        return None;
    }
    let mut bytes = vec![0; (count - 1) * PAYLOAD_BYTES];
    for (number, target) in bytes.chunks_mut(PAYLOAD_BYTES).enumerate() {
        if let Some(payload) = payloads.get(&number) {
            target.copy_from_slice(payload);
        } else {
            tracing::warn!(
                frame = last.id.ordinal,
                "rebuilt a block of the redo log from parity: a torn write or a disk fault"
            );
            payloads.values().for_each(|payload| xor(target, payload));
        }
    }
    let key = bytes[..last.key_len].into();
    Some(Row { key, value: Bytes::from(bytes).slice(last.key_len..row_bytes) })
}

fn xor(target: &mut [u8], source: &[u8]) {
    target.iter_mut().zip(source).for_each(|(target, source)| *target ^= source);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(attempt: u32, value: &[u8]) -> Vec<u8> {
        let mut blocks = Vec::new();
        encode(&mut blocks, FrameId { generation: 7, ordinal: 0, attempt }, b"key", value);
        blocks.iter().flat_map(|block| block.0).collect()
    }

    #[test]
    fn the_layout_is_as_in_format_md() {
        let bytes = frame(9, b"value");
        assert_eq!(bytes.len(), 2 * BLOCK_BYTES);
        for (number, block) in bytes.chunks(BLOCK_BYTES).enumerate() {
            let fields = [0, 8, 16, 24, 28, 32, 36].map(|at: usize| usize::from(block[at]));
            assert_eq!(fields, [2, 7, 0, 3, 5, 9, number]);
            assert_eq!(block[4..8], crc32c::crc32c(&block[8..]).to_le_bytes());
            assert_eq!(&block[40..49], b"keyvalue\0");
        }
    }

    #[test]
    fn a_block_of_a_refused_write_is_not_taken_for_one_of_the_next() {
        for len in [10, 5_000] {
            let mut file = frame(1, &vec![2; len]);
            file[..BLOCK_BYTES].copy_from_slice(&frame(0, &vec![1; len])[..BLOCK_BYTES]);
            assert_eq!(recover(&file, 7).unwrap()[0].value, vec![2_u8; len]);
        }
    }
}
