//! Frame writer: encodes envelopes into a frame that shares the data of large entries with the log.
//!
//! prost would copy that data. So an append with such an entry is put together here: the fields of a message may come in any
//! order, and the long one comes last.

use bytes::{Bytes, BytesMut};
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};

use super::{FRAME_ENVELOPES_TAG, append_envelope, entry_to_proto, proto, raft_to_proto};
use crate::limits::SHARED_BYTES_MIN;
use crate::ports::FrameParts;
use crate::wire::message::{Body, Envelope, RaftMessage};

/// Field numbers of `Envelope.raft`, `RaftMessage.entries` and `Entry.data`. Each key takes one byte.
const RAFT_TAG: u32 = 4;
const ENTRIES_TAG: u32 = 5;
const DATA_TAG: u32 = 4;

/// The frame that is being written.
#[derive(Debug, Default)]
pub(super) struct FrameWriter {
    done: FrameParts,
    /// Parts are cut from here, so that small ones share an allocation.
    buffer: BytesMut,
}

impl FrameWriter {
    /// Bytes so far.
    pub fn len(&self) -> usize {
        self.done.len() + self.buffer.len()
    }

    /// Adds an envelope that takes at most `bytes_max`.
    pub fn push(&mut self, envelope: Envelope, bytes_max: usize) {
        let Envelope { group, from, to, .. } = envelope;
        match envelope.body {
            Body::Raft(message) if message.entries.iter().any(|entry| is_shared(&entry.data)) => {
                let (group, from, to) = (group.get(), from.get(), to.get());
                self.push_append(&proto::Envelope { group, from, to, body: None }, message);
            }
            body => {
                self.buffer.reserve(bytes_max);
                append_envelope(&mut self.buffer, Envelope { body, ..envelope });
            }
        }
    }

    /// Ends the frame, and begins the next.
    pub fn cut(&mut self) -> FrameParts {
        self.done.push(self.buffer.split().freeze());
        std::mem::take(&mut self.done)
    }

    fn push_append(&mut self, address: &proto::Envelope, mut message: RaftMessage) {
        let entries = std::mem::take(&mut message.entries).into_iter().map(entry_to_proto);
        let (entries, head) = (Vec::from_iter(entries), raft_to_proto(message));
        let entry_bytes = entries.iter().map(|entry| field_bytes(entry.encoded_len()));
        let raft_bytes = head.encoded_len() + entry_bytes.sum::<usize>();
        self.begin_field(FRAME_ENVELOPES_TAG, address.encoded_len() + field_bytes(raft_bytes));
        address.encode_raw(&mut self.buffer);
        self.begin_field(RAFT_TAG, raft_bytes);
        head.encode_raw(&mut self.buffer);
        for mut entry in entries {
            self.begin_field(ENTRIES_TAG, entry.encoded_len());
            let shared = is_shared(&entry.data).then(|| std::mem::take(&mut entry.data));
            entry.encode_raw(&mut self.buffer);
            if let Some(data) = shared {
                self.begin_field(DATA_TAG, data.len());
                self.done.push(self.buffer.split().freeze());
                self.done.push(data);
            }
        }
    }

    fn begin_field(&mut self, tag: u32, bytes: usize) {
        encode_key(tag, WireType::LengthDelimited, &mut self.buffer);
        encode_varint(bytes as u64, &mut self.buffer);
    }
}

fn is_shared(data: &Bytes) -> bool {
    data.len() >= SHARED_BYTES_MIN
}

/// With its key and its length.
fn field_bytes(bytes: usize) -> usize {
    1 + encoded_len_varint(bytes as u64) + bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::{EntryKind, LogEntry};
    use crate::ids::{GroupId, LogIndex, NodeId, ReplicaId, Term};
    use crate::wire::decode_frame;
    use crate::wire::message::RaftKind;

    fn append(sizes: &[usize]) -> Envelope {
        let (term, kind) = (Term::new(3), EntryKind::Normal);
        let entry = |(index, size): (u64, &usize)| LogEntry {
            index: LogIndex::new(index),
            term,
            kind,
            data: vec![index as u8; *size].into(),
        };
        let entries = (1..).zip(sizes).map(entry).collect();
        let message =
            RaftMessage { entries, priority: -2, ..RaftMessage::new(RaftKind::Append, term) };
        let [from, to] = [1, 2].map(ReplicaId::new);
        Envelope {
            group: GroupId::new(300),
            from,
            to,
            to_node: NodeId::new(2),
            body: Body::Raft(message),
        }
    }

    #[test]
    fn large_entries_are_shared_and_decode_like_any_other() {
        let sizes: [&[usize]; 4] = [&[5], &[SHARED_BYTES_MIN], &[0, 20_000, 100, 1 << 20], &[]];
        let (sent, mut writer) = (sizes.map(append), FrameWriter::default());
        sent.iter().for_each(|envelope| writer.push(envelope.clone(), envelope.charged_bytes()));
        let frame = writer.cut();
        let Body::Raft(large) = &sent[2].body else { unreachable!() };
        assert!(
            frame.clone().into_parts().any(|part| part.as_ptr() == large.entries[3].data.as_ptr())
        );
        assert_eq!(decode_frame(frame.into_bytes(), NodeId::new(2)).expect("a frame"), sent);
        assert!(writer.cut().is_empty());
    }
}
