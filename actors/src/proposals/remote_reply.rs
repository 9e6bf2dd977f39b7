//! Remote replies: answers to callers on other nodes.
//!
//! ```text
//! outcome of a forwarded unit ─RemoteReply→ ┐
//! answer to a query ─RemoteReader→          ┴─SendEnvelopes→ PeerLink ═→ the caller's node
//! ```
//!
//! Promise: each is answered once. Dropped unanswered, a unit's outcome is unknown, and a reader may ask another
//! node. An answer that the link drops leaves its caller to its deadline.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use polyraft_core::error::{ProposeError, ReadError};
use polyraft_core::ids::{GroupId, LogIndex, NodeId, ReplicaId, Term};
use polyraft_core::wire::message::{
    AnswerPart, AppliedUnit, Body, Envelope, ForwardReply, QueryReply,
};
use tokio::sync::oneshot;

/// How long a former leader has to answer a unit that can be retried. Its actors may have died with it.
pub(crate) const FORMER_LEADER_WAIT: std::time::Duration = std::time::Duration::from_millis(500);
/// Bytes of one part of an answer, for peers that take no long messages.
const PART_BYTES: usize = 1 << 20;
/// Longest answer that such a peer gets: half of what waits for all callers of a node.
const ANSWER_BYTES_MAX: usize = 16 << 20;

/// What a node's directory does for answers to other nodes.
pub trait ReplyPort: Send + Sync {
    /// Offers an answer to the link to `peer`.
    fn answer(&self, peer: NodeId, envelopes: Vec<Envelope>);

    /// The term that a group's replica on this node is in, and who leads.
    fn leader(&self, group: GroupId) -> (Term, Option<NodeId>);

    /// Whether links carry messages of any size.
    fn has_long_messages(&self) -> bool {
        false
    }
}

/// A request of another node.
#[derive(Clone)]
pub struct Asked {
    /// Where the answer leaves.
    pub port: Arc<dyn ReplyPort>,
    /// The group that was asked.
    pub group: GroupId,
    /// Its replica here.
    pub replica: ReplicaId,
    /// The requester: a node, and its replica, if it has one.
    pub by: (NodeId, ReplicaId),
    /// The asker's id of the request.
    pub request_id: u64,
}

impl Asked {
    fn answer(&self, bodies: impl IntoIterator<Item = Body>) {
        self.port.answer(self.by.0, bodies.into_iter().map(|body| self.envelope(body)).collect());
    }

    fn envelope(&self, body: Body) -> Envelope {
        let (to_node, to) = self.by;
        Envelope { group: self.group, from: self.replica, to, to_node, body }
    }

    fn outcome(&self, outcome: Result<AppliedUnit, ProposeError>) -> Body {
        Body::ForwardReply(ForwardReply { request_id: self.request_id, results: vec![outcome] })
    }
}

/// Answers a forwarded unit.
pub struct RemoteReply {
    asked: Option<Box<Asked>>,
}

impl RemoteReply {
    /// Answers this request.
    pub fn new(asked: Asked) -> Self {
        Self { asked: Some(Box::new(asked)) }
    }

    pub(crate) fn send(mut self, outcome: Result<AppliedUnit, ProposeError>) {
        self.answer(outcome);
    }

    fn answer(&mut self, outcome: Result<AppliedUnit, ProposeError>) {
        let Some(asked) = self.asked.take() else { return };
        asked.answer([asked.outcome(outcome)]);
    }
}

/// The answers to the forwarded units of one batch. Dropping it sends them, as one message to each link.
#[derive(Default)]
pub(crate) struct RemoteReplies(BTreeMap<NodeId, (Arc<dyn ReplyPort>, Vec<Envelope>)>);

impl RemoteReplies {
    pub fn add(&mut self, mut reply: RemoteReply, unit: AppliedUnit) {
        let Some(asked) = reply.asked.take() else { return };
        let envelope = asked.envelope(asked.outcome(Ok(unit)));
        self.0.entry(envelope.to_node).or_insert((asked.port, Vec::new())).1.push(envelope);
    }
}

impl Drop for RemoteReplies {
    fn drop(&mut self) {
        for (peer, (port, envelopes)) in std::mem::take(&mut self.0) {
            port.answer(peer, envelopes);
        }
    }
}

impl fmt::Debug for RemoteReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let asked = self.asked.as_ref().map(|asked| (asked.request_id, asked.by));
        write!(f, "RemoteReply({asked:?})")
    }
}

impl Drop for RemoteReply {
    fn drop(&mut self) {
        if let Some(group) = self.asked.as_ref().map(|asked| asked.group) {
            self.answer(Err(ProposeError::Unknown { group }));
        }
    }
}

/// Where the answer to a read goes.
#[derive(Debug)]
pub enum ReadReplyTo {
    /// A reader on this node, who may have gone.
    Local(oneshot::Sender<Result<Bytes, ReadError>>),
    /// A reader on another node.
    Remote(RemoteReader),
}

impl ReadReplyTo {
    /// Answers. An answer that cannot be delivered is of no interest any more.
    pub fn send(self, answer: Result<Bytes, ReadError>) {
        match self {
            Self::Local(reader) => drop(reader.send(answer)),
            Self::Remote(mut reader) => reader.answer(answer),
        }
    }

    /// The same with an answer from the state behind the entry `applied`. That reader's node then reads no older one.
    pub(crate) fn send_as_of(mut self, applied: LogIndex, answer: Result<Bytes, ReadError>) {
        if let Self::Remote(reader) = &mut self {
            reader.applied = reader.applied.max(applied);
        }
        self.send(answer);
    }

    /// The reader's node, unless it is this one.
    pub(crate) fn peer(&self) -> Option<NodeId> {
        let Self::Remote(reader) = self else { return None };
        reader.asked.as_ref().map(|asked| asked.by.0)
    }

    /// Whether the reader is known to have gone.
    pub(crate) fn is_abandoned(&self) -> bool {
        matches!(self, Self::Local(reader) if reader.is_closed())
    }
}

impl From<oneshot::Sender<Result<Bytes, ReadError>>> for ReadReplyTo {
    fn from(reader: oneshot::Sender<Result<Bytes, ReadError>>) -> Self {
        Self::Local(reader)
    }
}

/// Answers a query, and names the leader.
pub struct RemoteReader {
    asked: Option<Asked>,
    applied: LogIndex,
}

impl RemoteReader {
    /// Answers this request. `applied`: what the replica had applied when it came, or has when it answers.
    pub fn new(asked: Asked, applied: LogIndex) -> Self {
        Self { asked: Some(asked), applied }
    }

    fn answer(&mut self, answer: Result<Bytes, ReadError>) {
        let Some(asked) = self.asked.take() else { return };
        let (term, leader) = asked.port.leader(asked.group);
        let reply = |result| {
            let (request_id, applied) = (asked.request_id, self.applied);
            Body::QueryReply(QueryReply { request_id, term, leader, applied, result })
        };
        match answer {
            Ok(data) if asked.port.has_long_messages() => {
                asked.answer([reply(Ok(AnswerPart { data, rest: 0 }))]);
            }
            Ok(answer) if answer.len() > ANSWER_BYTES_MAX => {
                let bytes = answer.len();
                let what = format!(
                    "an answer of {bytes} bytes; a node without a replica gets at most {ANSWER_BYTES_MAX}"
                );
                asked.answer([reply(Err(ReadError::Query { group: asked.group, what }))]);
            }
            Ok(answer) => asked.answer(parts(answer).into_iter().map(|part| reply(Ok(part)))),
            Err(error) => asked.answer([reply(Err(error))]),
        }
    }
}

fn parts(mut answer: Bytes) -> Vec<AnswerPart> {
    let mut parts = Vec::new();
    while parts.is_empty() || !answer.is_empty() {
        let data = answer.split_to(answer.len().min(PART_BYTES));
        parts.push(AnswerPart { data, rest: answer.len() as u64 });
    }
    parts
}

impl fmt::Debug for RemoteReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let asked = self.asked.as_ref().map(|asked| (asked.request_id, asked.by));
        write!(f, "RemoteReader({asked:?})")
    }
}

impl Drop for RemoteReader {
    fn drop(&mut self) {
        if let Some(group) = self.asked.as_ref().map(|asked| asked.group) {
            self.answer(Err(ReadError::Stopped { group }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_cut_into_parts_that_say_what_follows() {
        let sizes = |bytes: usize| -> Vec<(usize, u64)> {
            let parts = parts(vec![7; bytes].into());
            parts.into_iter().map(|part| (part.data.len(), part.rest)).collect()
        };
        assert_eq!(sizes(0), [(0, 0)]);
        assert_eq!(sizes(PART_BYTES), [(PART_BYTES, 0)]);
        assert_eq!(sizes(PART_BYTES + 3), [(PART_BYTES, 3), (3, 0)]);
    }
}
