//! A large batch in a response: it is read from its file while it is written to the client.
//!
//! Promise: a slow consumer holds one piece of it in memory, and so delays no other.

use std::sync::LazyLock;

use bytes::Bytes;
use polyraft::ReadError;

use super::{Partition, Place};
use crate::topic_settings::MESSAGE_BYTES_MAX;

const PIECE_BYTES: usize = 256 << 10;

/// Stands for the batch while the response is encoded. Its pages are never written.
static PLACEHOLDER: LazyLock<Bytes> = LazyLock::new(|| vec![0; MESSAGE_BYTES_MAX].into());

pub struct LargeBatch {
    pub(super) partition: Partition,
    /// Where it begins.
    pub(super) place: Place,
    pub(super) bytes: usize,
}

impl LargeBatch {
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

    /// `None` if its segment has been removed.
    pub async fn piece(&self, at: usize) -> Result<Option<Bytes>, ReadError> {
        let wanted = PIECE_BYTES.min(self.bytes - at);
        let piece = self.partition.read_bytes(self.place, at, wanted).await?;
        Ok(Some(piece).filter(|piece| piece.len() == wanted))
    }

    /// Reads all of it once. A response that has begun cannot tell of damage any more.
    pub(super) async fn checked(self) -> Result<Option<Self>, ReadError> {
        for at in self.pieces() {
            if self.piece(at).await?.is_none() {
                return Ok(None);
            }
        }
        Ok(Some(self))
    }
}
