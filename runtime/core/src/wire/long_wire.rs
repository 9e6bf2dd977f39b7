//! Long messages: queries and answers of any size, sent in pieces between the other frames of their lane.
//!
//! ```text
//! Envelope ─push→ LongSender ─a piece per frame═ lane ═→ LongReceiver ─→ the same Envelope
//! ```
//!
//! Promise: a message arrives whole or not at all. No step copies more than one piece.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use prost::Message as _;

use super::{envelope_from_proto, envelope_to_proto, proto};
use crate::ids::NodeId;
use crate::ports::state_machine::Response;
use crate::wire::WireError;
use crate::wire::message::{Body, Envelope};

/// The first byte of every such frame: field 6, a message.
const FIRST_BYTE: u8 = 6 << 3 | 2;
/// Messages that are charged more than this go in pieces.
pub const SHORT_BYTES_MAX: usize = (1 << 20) + (64 << 10);
const PIECE_BYTES: usize = 256 << 10;
/// Charged bytes that may wait for one peer. A single message may be longer.
const WAITING_BYTES_MAX: usize = 1 << 30;

/// Whether a frame is a piece of a long message.
pub fn is_long_frame(frame: &[u8]) -> bool {
    frame.first() == Some(&FIRST_BYTE)
}

/// The id of the request that a message belongs to, if it is of a kind that can go in pieces.
pub fn request_of(body: &Body) -> Option<u64> {
    match body {
        Body::ForwardReply(reply) => Some(reply.request_id),
        Body::Query(query) => Some(query.request_id),
        Body::QueryReply(reply) => Some(reply.request_id),
        Body::Raft(_) | Body::Forward(_) | Body::UnknownGroup => None,
    }
}

/// The parts of a message that may be long, in order.
fn payloads(body: &mut Body) -> Vec<&mut Bytes> {
    match body {
        Body::ForwardReply(reply) => {
            let responses = reply.results.iter_mut().flatten().flat_map(|unit| &mut unit.responses);
            responses.map(|(Response::Accepted(body) | Response::Rejected(body))| body).collect()
        }
        Body::Query(query) => vec![&mut query.query],
        Body::QueryReply(reply) => reply.result.iter_mut().map(|part| &mut part.data).collect(),
        Body::Raft(_) | Body::Forward(_) | Body::UnknownGroup => Vec::new(),
    }
}

/// The long messages on their way to one node, one after the other.
#[derive(Debug, Default)]
pub struct LongSender {
    waiting: VecDeque<Outgoing>,
    charged_bytes: usize,
}

#[derive(Debug)]
struct Outgoing {
    envelope: Envelope,
    lengths: Vec<u64>,
    /// What is left to send.
    payloads: VecDeque<Bytes>,
    offset: u64,
    total: u64,
    charged_bytes: usize,
}

impl LongSender {
    /// Queues a message for which [`request_of`] is set. Returns false if too much waits: it is dropped then.
    #[must_use]
    pub fn push(&mut self, mut envelope: Envelope) -> bool {
        let charged_bytes = envelope.charged_bytes();
        if self.charged_bytes > 0 && self.charged_bytes + charged_bytes > WAITING_BYTES_MAX {
            return false;
        }
        self.charged_bytes += charged_bytes;
        let payloads: VecDeque<Bytes> =
            payloads(&mut envelope.body).into_iter().map(std::mem::take).collect();
        let lengths: Vec<u64> = payloads.iter().map(|payload| payload.len() as u64).collect();
        let (offset, total) = (0, lengths.iter().sum());
        self.waiting.push_back(Outgoing {
            envelope,
            lengths,
            payloads,
            offset,
            total,
            charged_bytes,
        });
        true
    }

    /// Charged bytes of the messages that are not sent in full.
    pub fn charged_bytes(&self) -> usize {
        self.charged_bytes
    }

    /// The next piece, as a frame.
    pub fn next_frame(&mut self) -> Option<Bytes> {
        let next = self.waiting.front_mut()?;
        let mut data = BytesMut::new();
        while data.len() < PIECE_BYTES
            && let Some(payload) = next.payloads.front_mut()
        {
            data.extend_from_slice(&payload.split_to(payload.len().min(PIECE_BYTES - data.len())));
            next.payloads.pop_front_if(|payload| payload.is_empty());
        }
        let mut piece = proto::LongPiece {
            group: next.envelope.group.get(),
            request_id: request_of(&next.envelope.body).unwrap_or_default(),
            offset: next.offset,
            total: next.total,
            data: data.freeze(),
            ..proto::LongPiece::default()
        };
        next.offset += piece.data.len() as u64;
        if let Some(sent) = self.waiting.pop_front_if(|next| next.payloads.is_empty()) {
            self.charged_bytes -= sent.charged_bytes;
            (piece.envelope, piece.lengths) =
                (Some(envelope_to_proto(sent.envelope)), sent.lengths);
        }
        Some(proto::LongFrame { piece: Some(piece) }.encode_to_vec().into())
    }
}

/// The long message that is arriving from one node.
#[derive(Debug, Default)]
pub struct LongReceiver {
    /// Its group and its request.
    of: (u64, u64),
    data: BytesMut,
}

impl LongReceiver {
    /// Takes a piece that arrived at node `to_node`. Returns the message once it is whole. One that lacks a piece is
    /// dropped.
    ///
    /// # Errors
    /// The frame is not what a correct peer sends.
    pub fn receive(
        &mut self,
        frame: Bytes,
        to_node: NodeId,
    ) -> Result<Option<Envelope>, WireError> {
        let piece = proto::LongFrame::decode(frame)?.piece;
        let piece = piece.ok_or(WireError::Missing { field: "piece" })?;
        let of = (piece.group, piece.request_id);
        if piece.offset == 0 {
            let room = piece.total.min(WAITING_BYTES_MAX as u64) as usize;
            *self = Self { of, data: BytesMut::with_capacity(room) };
        } else if (self.of, self.data.len() as u64) != (of, piece.offset) {
            *self = Self::default();
            return Ok(None);
        }
        self.data.extend_from_slice(&piece.data);
        let Some(envelope) = piece.envelope else { return Ok(None) };
        let mut data = std::mem::take(self).data.freeze();
        let mut envelope = envelope_from_proto(envelope, to_node)?;
        let payloads = payloads(&mut envelope.body);
        let bytes = piece.lengths.iter().fold(0u64, |sum, length| sum.saturating_add(*length));
        if payloads.len() != piece.lengths.len() || bytes != data.len() as u64 {
            let (field, bytes, expected) = ("payloads", data.len(), super::size(bytes));
            return Err(WireError::WrongLength { field, bytes, expected });
        }
        for (payload, length) in payloads.into_iter().zip(piece.lengths) {
            *payload = data.split_to(length as usize);
        }
        Ok(Some(envelope))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{GroupId, LogIndex, ReplicaId, Term};
    use crate::wire::message::{AppliedUnit, ForwardReply};

    const HERE: NodeId = NodeId::new(2);

    fn reply(request_id: u64, lengths: &[usize]) -> Envelope {
        let body = |bytes: &usize| (0..*bytes).map(|at| (at as u64 * request_id) as u8).collect();
        let responses = lengths.iter().map(body).map(Response::Accepted).collect();
        let (index, term) = (LogIndex::new(3), Term::new(1));
        let results = vec![Ok(AppliedUnit { index, term, first_sub_index: 0, responses })];
        let (group, from, to) = (GroupId::new(1), ReplicaId::new(7), ReplicaId::new(8));
        let body = Body::ForwardReply(ForwardReply { request_id, results });
        Envelope { group, from, to, to_node: HERE, body }
    }

    fn frames(envelopes: &[Envelope]) -> Vec<Bytes> {
        let mut sender = LongSender::default();
        assert!(envelopes.iter().all(|envelope| sender.push(envelope.clone())));
        let frames: Vec<_> = std::iter::from_fn(|| sender.next_frame()).collect();
        assert!(frames.iter().all(|frame| is_long_frame(frame) && frame.len() < 2 * PIECE_BYTES));
        assert_eq!(sender.charged_bytes(), 0);
        frames
    }

    fn received(frames: Vec<Bytes>) -> Vec<Envelope> {
        let mut receiver = LongReceiver::default();
        frames.into_iter().filter_map(|frame| receiver.receive(frame, HERE).unwrap()).collect()
    }

    #[test]
    fn messages_arrive_as_they_were() {
        let shapes = [&[][..], &[0, 0], &[PIECE_BYTES, 0], &[5, 3 * PIECE_BYTES, 0, 9]];
        let sent: Vec<_> = (1..).zip(shapes).map(|(id, lengths)| reply(id, lengths)).collect();
        assert!(received(frames(&sent)) == sent);
    }

    #[test]
    fn the_start_of_one_message_is_not_joined_with_the_end_of_another() {
        let sent = [1, 3, 5].map(|id| reply(id, &[2 * PIECE_BYTES]));
        let mut frames = frames(&sent);
        frames.drain(1..3);
        assert!(received(frames) == sent[2..]);
    }

    #[test]
    fn a_node_that_knows_no_pieces_skips_them() {
        let frame = frames(&[reply(1, &[9])]).remove(0);
        assert_eq!(crate::wire::decode_frame(frame, HERE), Ok(Vec::new()));
    }
}
