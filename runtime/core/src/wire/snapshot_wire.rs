//! Snapshots on the wire: how a receiver pulls the bytes of one chunk after another.
//!
//! ```text
//! receiver ─Ask (chunk, offset)→ sender ─Part→ receiver ─Ask → …
//! ```
//!
//! A node that knows nothing of snapshots skips such a frame as an unknown field, and the receiver asks in vain.

use bytes::Bytes;
use prost::Message as _;

use crate::ids::GroupId;
use crate::ports::files::{FileEnd, FileEnds};
use crate::wire::{WireError, proto};

/// The first byte of every such frame: field 3, a message.
const FIRST_BYTE: u8 = 3 << 3 | 2;
/// Most bytes of a chunk in one frame. Less delays other messages less, more is faster over long distances.
pub const PART_BYTES_MAX: usize = 512 << 10;
/// Most bytes of snapshots in flight from one node to another.
pub const WINDOW_BYTES_MAX: usize = 8 * PART_BYTES_MAX;
/// Most bytes of a chunk: the largest row, beside what a chunk may hold without it, and keys.
pub const CHUNK_BYTES_MAX: u64 = 64 << 20;

/// Files that one ask names. Others are sent from their starts.
const FILES_MAX: usize = crate::limits::STATE_FILES_MAX as usize;

/// A message about one snapshot transfer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotFrame {
    /// The group whose state is sent.
    pub group: GroupId,
    /// The transfer, by a number that its receiver has drawn.
    pub copy: u64,
    /// The chunk; they count from 0.
    pub chunk: u64,
    /// Where in the chunk's bytes.
    pub offset: u64,
    /// What about it.
    pub body: SnapshotBody,
}

/// What a [`SnapshotFrame`] says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SnapshotBody {
    /// Asks for the part that begins there. Asking for the next chunk says that the one before has arrived.
    Ask,
    /// Acknowledges everything before, and asks for what follows. Earlier releases read it as [`Self::Ask`].
    AskAhead {
        /// Bytes that may be in flight, across chunks. Not 0.
        window_bytes: u32,
        /// At the start of the first chunk: the state files that the receiver has, of which it needs only the rest.
        files: FileEnds,
    },
    /// The part. An empty one says that the transfer waits for its turn.
    Part {
        /// Bytes of the whole chunk.
        chunk_bytes: u64,
        /// At most [`PART_BYTES_MAX`].
        data: Bytes,
    },
    /// The sender does not have the group, or has forgotten this transfer. From the receiver: it needs no more.
    Refused,
}

/// Whether a frame is about a snapshot.
pub fn is_snapshot_frame(frame: &[u8]) -> bool {
    frame.first() == Some(&FIRST_BYTE)
}

impl SnapshotFrame {
    /// The frame's bytes.
    pub fn encode(self) -> Bytes {
        use proto::copy_message::Body;
        let body = match self.body {
            SnapshotBody::Ask => Body::Ask(proto::CopyAsk::default()),
            SnapshotBody::AskAhead { window_bytes, files } => {
                let file = |(file, FileEnd { stored, crc })| proto::CopyFile { file, stored, crc };
                let files = files.into_iter().rev().take(FILES_MAX).map(file).collect();
                Body::Ask(proto::CopyAsk { window_bytes, files })
            }
            SnapshotBody::Part { chunk_bytes, data } => {
                Body::Part(proto::CopyPart { chunk_bytes, data })
            }
            SnapshotBody::Refused => Body::Refused(proto::CopyRefused {}),
        };
        let message = proto::CopyMessage {
            group: self.group.get(),
            copy: self.copy,
            chunk: self.chunk,
            offset: self.offset,
            body: Some(body),
        };
        proto::CopyFrame { message: Some(message) }.encode_to_vec().into()
    }

    /// Reads a frame.
    ///
    /// # Errors
    /// It is not what a correct peer sends.
    pub fn decode(frame: Bytes) -> Result<Self, WireError> {
        use proto::copy_message::Body;
        let raw = proto::CopyFrame::decode(frame)?.message;
        let raw = raw.ok_or(WireError::Missing { field: "snapshot message" })?;
        if raw.group == 0 {
            return Err(WireError::ZeroId { field: "group" });
        }
        let body = match raw.body.ok_or(WireError::Missing { field: "snapshot body" })? {
            Body::Ask(proto::CopyAsk { window_bytes: 0, .. }) => SnapshotBody::Ask,
            Body::Ask(proto::CopyAsk { window_bytes, files }) => {
                let file =
                    |it: proto::CopyFile| Some((it.file, FileEnd::checked(it.stored, it.crc)?));
                SnapshotBody::AskAhead {
                    window_bytes,
                    files: files.into_iter().take(FILES_MAX).filter_map(file).collect(),
                }
            }
            Body::Refused(_) => SnapshotBody::Refused,
            Body::Part(part) if part.chunk_bytes > CHUNK_BYTES_MAX => {
                let (field, value, max) = ("chunk_bytes", part.chunk_bytes, CHUNK_BYTES_MAX);
                return Err(WireError::OutOfRange { field, value, max });
            }
            Body::Part(part) => {
                SnapshotBody::Part { chunk_bytes: part.chunk_bytes, data: part.data }
            }
        };
        let group = GroupId::new(raw.group);
        Ok(Self { group, copy: raw.copy, chunk: raw.chunk, offset: raw.offset, body })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeId;
    use crate::wire::decode_frame;

    #[test]
    fn frames_arrive_as_they_were_sent_and_older_nodes_skip_them() {
        let part = SnapshotBody::Part { chunk_bytes: 9, data: "abc".into() };
        let ahead = SnapshotBody::AskAhead {
            window_bytes: 7,
            files: [(3, FileEnd { stored: 9, crc: 5 })].into(),
        };
        for body in [SnapshotBody::Ask, ahead, part, SnapshotBody::Refused] {
            let sent =
                SnapshotFrame { group: GroupId::new(1), copy: u64::MAX, chunk: 2, offset: 3, body };
            let frame = sent.clone().encode();
            assert!(is_snapshot_frame(&frame));
            assert_eq!(SnapshotFrame::decode(frame.clone()), Ok(sent));
            assert_eq!(decode_frame(frame, NodeId::new(1)), Ok(Vec::new()));
        }
    }

    #[test]
    fn a_chunk_beyond_the_limit_is_refused_before_anything_is_kept_for_it() {
        let body = SnapshotBody::Part { chunk_bytes: CHUNK_BYTES_MAX + 1, data: Bytes::new() };
        let frame = SnapshotFrame { group: GroupId::new(1), copy: 1, chunk: 0, offset: 0, body };
        assert!(matches!(SnapshotFrame::decode(frame.encode()), Err(WireError::OutOfRange { .. })));
    }
}
