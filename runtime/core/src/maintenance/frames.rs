//! Frames: the chunks of one group's snapshot as a stream of bytes, which is also its file in a backup.
//!
//! ```text
//! | u32 length, little-endian | chunk with its checksum | …      the last chunk has the cut
//! ```

use bytes::{Buf, Bytes, BytesMut};

use crate::ports::Chunk;
use crate::wire::WireError;
use crate::wire::snapshot_wire::CHUNK_BYTES_MAX;

const LENGTH_BYTES: usize = size_of::<u32>();

/// One chunk's part of the stream.
pub fn encode(chunk: Chunk) -> Bytes {
    let chunk = chunk.encode();
    [&(chunk.len() as u32).to_le_bytes()[..], &chunk].concat().into()
}

/// Finds the chunks in a stream that arrives in parts of any size.
#[derive(Debug, Default)]
pub struct Decoder {
    bytes: BytesMut,
}

impl Decoder {
    /// Adds the next bytes.
    pub fn push(&mut self, part: &[u8]) {
        self.bytes.extend_from_slice(part);
    }

    /// Whether no bytes of a chunk are left over.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// The next chunk, once it is whole.
    ///
    /// # Errors
    /// The stream is damaged.
    pub fn take(&mut self) -> Result<Option<Chunk>, WireError> {
        let Some((length, rest)) = self.bytes.split_first_chunk() else { return Ok(None) };
        let (value, max) = (u64::from(u32::from_le_bytes(*length)), CHUNK_BYTES_MAX);
        if value > max {
            return Err(WireError::OutOfRange { field: "length of a chunk", value, max });
        }
        if (rest.len() as u64) < value {
            return Ok(None);
        }
        self.bytes.advance(LENGTH_BYTES);
        Chunk::decode(self.bytes.split_to(value as usize).freeze()).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk(key: &'static str) -> Chunk {
        Chunk { rows: vec![(key.into(), Some("value".into()))], ..Chunk::default() }
    }

    #[test]
    fn chunks_are_found_in_parts_of_any_size() {
        let stream = [encode(chunk("a")), encode(Chunk::default()), encode(chunk("b"))].concat();
        for size in 1..=stream.len() {
            let (mut decoder, mut found) = (Decoder::default(), Vec::new());
            for part in stream.chunks(size) {
                decoder.push(part);
                found.extend(std::iter::from_fn(|| decoder.take().expect("it is whole")));
            }
            assert_eq!(found, [chunk("a"), Chunk::default(), chunk("b")]);
            assert!(decoder.is_empty());
        }
    }

    #[test]
    fn no_flipped_bit_gives_a_chunk() {
        let stream = encode(chunk("a"));
        for bit in 0..8 * stream.len() {
            let (mut decoder, mut damaged) = (Decoder::default(), stream.to_vec());
            damaged[bit / 8] ^= 1 << (bit % 8);
            decoder.push(&damaged);
            assert!(!matches!(decoder.take(), Ok(Some(_))), "bit {bit}");
        }
    }
}
