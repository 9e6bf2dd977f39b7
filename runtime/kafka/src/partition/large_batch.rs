//! A large batch in a response: it is read from its file while it is written to the client.
//!
//! Promise: a slow consumer holds one piece of it in memory, and so delays no other. It gets the whole batch also if compaction
//! moves that to another file meanwhile.

use std::sync::LazyLock;

use bytes::Bytes;
use polyraft::ReadError;

use super::{Found, Partition, Place, Query};
use crate::records::{BatchHeader, HEADER_BYTES};
use crate::topic_settings::MESSAGE_BYTES_MAX;

const PIECE_BYTES: usize = 256 << 10;
/// How often the batch is looked for, for one piece.
const MOVES_MAX: usize = 3;

/// Stands for the batch while the response is encoded. Its pages are never written.
static PLACEHOLDER: LazyLock<Bytes> = LazyLock::new(|| vec![0; MESSAGE_BYTES_MAX].into());

pub struct LargeBatch {
    partition: Partition,
    /// Where it begins.
    place: Place,
    bytes: usize,
    /// With its offset, length and checksum.
    header: Bytes,
}

impl LargeBatch {
    /// Reads all of it once: a response that has begun cannot tell of damage any more. `None` if it has been removed.
    pub(super) async fn checked(
        partition: Partition,
        place: Place,
        bytes: usize,
    ) -> Result<Option<Self>, ReadError> {
        let header = partition.read_bytes(place, 0, HEADER_BYTES).await?;
        let mut batch = Self { partition, place, bytes, header };
        for at in batch.pieces() {
            if batch.piece(at).await?.is_none() {
                return Ok(None);
            }
        }
        Ok(Some(batch))
    }

    pub fn header(&self) -> Option<BatchHeader> {
        BatchHeader::parse(&self.header)
    }

    /// As long as the batch.
    pub fn placeholder(&self) -> Bytes {
        PLACEHOLDER.slice(..self.bytes)
    }

    pub fn is_placeholder(chunk: &Bytes) -> bool {
        chunk.as_ptr() == PLACEHOLDER.as_ptr()
    }

    /// Where its pieces begin.
    pub fn pieces(&self) -> impl Iterator<Item = usize> + use<> {
        (0..self.bytes).step_by(PIECE_BYTES)
    }

    /// `None` if the batch has been removed, or has lost a record.
    pub async fn piece(&mut self, at: usize) -> Result<Option<Bytes>, ReadError> {
        let wanted = PIECE_BYTES.min(self.bytes - at);
        for _ in 0..MOVES_MAX {
            let piece = self.partition.read_bytes(self.place, at, wanted).await?;
            if piece.len() == wanted {
                return Ok(Some(piece));
            }
            self.place = self.moved_to().await?.unwrap_or(self.place);
        }
        Ok(None)
    }

    async fn moved_to(&self) -> Result<Option<Place>, ReadError> {
        let Some(offset) = BatchHeader::parse(&self.header).map(|it| it.base_offset) else {
            return Ok(None);
        };
        let query = Query { offset: Some(offset), ..Query::default() };
        let Some(near) = self.partition.ask_stale(query).await?.place else { return Ok(None) };
        let Found::Larger(place, _) = self.partition.read_within(near, offset, 0).await? else {
            return Ok(None);
        };
        let is_same = self.partition.read_bytes(place, 0, HEADER_BYTES).await? == self.header;
        Ok(is_same.then_some(place))
    }
}
