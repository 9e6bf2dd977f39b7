//! Assembly: the parts of a chunk, put together again by the receiver of a snapshot.

use bytes::{Bytes, BytesMut};

use crate::ports::Chunk;
use crate::wire::WireError;

/// One snapshot, on the receiver's side.
#[derive(Debug, Default)]
pub struct Assembly {
    chunk: u64,
    bytes: BytesMut,
}

impl Assembly {
    /// The chunk and the offset in it to ask for next.
    pub fn next(&self) -> (u64, u64) {
        (self.chunk, self.bytes.len() as u64)
    }

    /// Takes a part that holds the next byte; returns the chunk once it is whole. Any other part is ignored.
    ///
    /// # Errors
    /// The chunk is not what a correct peer sends: the snapshot must begin anew.
    pub fn add(
        &mut self,
        at: (u64, u64),
        chunk_bytes: u64,
        data: &Bytes,
    ) -> Result<Option<Chunk>, WireError> {
        // A part that is sent again may have other bounds.
        let (chunk, offset) = self.next();
        let known = offset.checked_sub(at.1).filter(|known| *known < data.len() as u64);
        let Some(known) = known.filter(|_| at.0 == chunk) else { return Ok(None) };
        self.bytes.extend_from_slice(&data[known as usize..]);
        if (self.bytes.len() as u64) < chunk_bytes {
            return Ok(None);
        }
        self.chunk += 1;
        Chunk::decode(self.bytes.split().freeze()).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Goal: a chunk is put together whatever the parts. Method: parts of each size, each of them twice.
    #[test]
    fn parts_add_up_to_their_chunk_and_repeated_ones_are_ignored() {
        let chunk = Chunk { rows: vec![("key".into(), Some("value".into()))], ..Chunk::default() };
        let bytes = chunk.clone().encode();
        for part_bytes in 1..=bytes.len() {
            let mut assembly = Assembly::default();
            for number in 0..3 {
                let mut whole = Vec::new();
                for (at, part) in bytes.chunks(part_bytes).enumerate() {
                    let part = Bytes::copy_from_slice(part);
                    let at = (number, (at * part_bytes) as u64);
                    assert_eq!(assembly.next(), at);
                    for _ in 0..2 {
                        let added = assembly.add(at, bytes.len() as u64, &part);
                        whole.extend(added.expect("a chunk"));
                    }
                }
                assert_eq!(whole, std::slice::from_ref(&chunk));
            }
        }
    }
}
