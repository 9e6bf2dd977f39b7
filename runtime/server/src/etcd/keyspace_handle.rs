//! Speaks to one keyspace's group in commands and queries.

use std::sync::Arc;

use bytes::Bytes;
use polyraft::GroupHandle;
use prost::Message;
use tonic::Status;

use super::limits::{Commons, Limit};
use super::reads::{Part, Source};
use super::room::{Room, SMALL_BYTES, Stop};
use super::shares::{Turn, blocking};
use super::{statuses, validate};
use crate::mvcc::is_grown_by;
use crate::proto::etcdserverpb::{AuthStatusRequest, ResponseHeader};
use crate::proto::keyspace::answer::Kind as AnswerKind;
use crate::proto::keyspace::command::Kind as CommandKind;
use crate::proto::keyspace::query::Kind as QueryKind;
use crate::proto::keyspace::{Answer, Command, Position, Query, Refusal, Slice};

/// Longer answers are decoded beside the threads that serve requests.
const INLINE_BYTES_MAX: usize = 2 << 20;

/// One keyspace, on behalf of one request.
#[derive(Clone)]
pub(super) struct KeyspaceHandle {
    pub group: GroupHandle,
    pub commons: Arc<Commons>,
    pub cluster_id: u64,
    pub member_id: u64,
    /// Whether the client wants no answers from a node without a leader.
    pub requires_leader: bool,
    /// Of the client's user; empty without one.
    pub token: String,
    /// The user in the client's certificate; empty without one.
    pub user: String,
    /// Size limit in bytes; 0 is no limit.
    pub quota: u64,
}

impl KeyspaceHandle {
    pub fn group(&self) -> &GroupHandle {
        &self.group
    }

    pub fn commons(&self) -> &Arc<Commons> {
        &self.commons
    }

    /// For one stream, which keeps it until its end.
    pub fn stream_turn(&self) -> Result<Turn, Status> {
        self.commons.streams.turn_now(self.group.id(), 1)
    }

    /// For one answer.
    pub fn room(&self) -> Room {
        Room::new(self.commons.memory.clone(), self.group.id())
    }

    /// Proposes a command whose answer is small, and returns that once it is committed and applied, with the term of
    /// its entry.
    pub fn propose(
        &self,
        command: CommandKind,
    ) -> impl Future<Output = Result<(AnswerKind, u64), Status>> {
        // Most commands are puts, which are shorter without limits that they cannot pass.
        let is_plain = self.quota == 0 && matches!(command, CommandKind::Put(_));
        let limits = (!is_plain).then(|| self.commons.limits(SMALL_BYTES)).flatten();
        // Before the future is made, which then keeps neither the request nor the connection's buffer.
        let command =
            self.checked(command).map(|command| Command { limits, ..command }.encode_to_vec());
        async {
            let (body, term) = self.applied(command?).await?;
            Ok((accepted(decoded(body)?)?.kind, term))
        }
    }

    /// The same for a command that may need much memory. If it does, the command is refused, and proposed again with more room.
    pub async fn write(&self, command: CommandKind) -> Result<(AnswerKind, u64, Room), Status> {
        let (mut command, mut room) = (self.checked(command)?, self.room());
        match self.commons.is_short_of_space() {
            true => {
                let bytes = Box::pin(self.extent(true)).await?.bytes;
                self.commons.growth.check(self.group.id(), bytes)?;
            }
            false => self.commons.growth.forget(),
        }
        loop {
            command.limits = self.commons.limits(room.bytes());
            let (body, term) = self.applied(command.encode_to_vec()).await?;
            let bytes = body.len();
            let answer = match bytes > INLINE_BYTES_MAX {
                true => Box::pin(blocking((), || decoded(body))).await??,
                false => decoded(body)?,
            };
            if answer.kind != Some(AnswerKind::Refusal(Refusal::AnswerTooLarge.into())) {
                room.shrink_to(bytes as u64);
                return Ok((accepted(answer)?.kind, term, room));
            }
            Box::pin(room.after(Stop::NoRoom(room.bytes() + 1))).await?;
        }
    }

    fn checked(&self, kind: CommandKind) -> Result<Command, Status> {
        if self.commons.is_short_of_space() && is_grown_by(&kind) {
            return Err(Limit::Disk.refuse(statuses::NO_SPACE));
        }
        let (token, certified_user) = (self.token.clone(), self.user.clone());
        let command =
            Command { kind: Some(kind), token, certified_user, quota: self.quota, limits: None };
        validate::check_size(command.encoded_len()).map(|()| command)
    }

    async fn applied(&self, command: Vec<u8>) -> Result<(Bytes, u64), Status> {
        let applied = self.group.propose(command).await;
        let applied = applied.map_err(|error| statuses::of_propose(&error))?;
        Ok((applied.response.body().clone(), applied.term.get()))
    }

    /// Answers a small query: with everything acknowledged before it, or, if `serializable`, with what
    /// this replica has.
    pub async fn read(&self, query: QueryKind, serializable: bool) -> Result<AnswerKind, Status> {
        Ok(self.ask(query, None, Source::of(serializable)).await?.kind)
    }

    /// Answers a query, or a slice of it.
    pub fn ask(
        &self,
        query: QueryKind,
        slice: Option<Slice>,
        source: Source,
    ) -> impl Future<Output = Result<Part, Status>> {
        let (token, certified_user) = (self.token.clone(), self.user.clone());
        let query = Query { kind: Some(query), token, certified_user, slice }.encode_to_vec();
        async move {
            let reply = match source {
                Source::Latest => self.group.read(query).await,
                Source::Local => self.group.read_stale(query).await,
                Source::Leader => self.group.read_of_leader(query).await,
            };
            accepted(decoded(reply.map_err(|error| statuses::of_read(&error))?)?)
        }
    }

    /// Refuses everybody but root, if the keyspace has authentication. Returns whether it has. See [`Self::read`].
    pub async fn require_root(&self, serializable: bool) -> Result<bool, Status> {
        match self.read(QueryKind::AuthStatus(AuthStatusRequest {}), serializable).await? {
            AnswerKind::AuthStatus(status) => Ok(status.enabled),
            _ => Err(mismatched()),
        }
    }

    /// How far the keyspace is, as the start of a header. See [`Self::read`].
    pub async fn position(&self, serializable: bool) -> Result<ResponseHeader, Status> {
        let Position { revision, .. } = self.extent(serializable).await?;
        Ok(ResponseHeader { revision, ..ResponseHeader::default() })
    }

    /// The keyspace's revision and size. See [`Self::read`].
    pub async fn extent(&self, serializable: bool) -> Result<Position, Status> {
        match self.read(QueryKind::Position(Position::default()), serializable).await? {
            AnswerKind::Position(position) => Ok(position),
            _ => Err(mismatched()),
        }
    }

    /// Whether a keyspace of this size takes no puts on this node.
    pub fn is_full(&self, bytes: u64) -> bool {
        self.quota > 0 && bytes >= self.quota || self.commons.is_short_of_space()
    }

    /// Completes the header of an answer to a read.
    pub fn header(&self, answered: Option<ResponseHeader>) -> Option<ResponseHeader> {
        self.header_in(answered, 0)
    }

    /// The header of what is said as of `revision`.
    pub fn header_at(&self, revision: i64) -> Option<ResponseHeader> {
        self.header(Some(ResponseHeader { revision, ..ResponseHeader::default() }))
    }

    /// Completes the header of an answer that was given in `raft_term`. It tells a later term if this node knows of one:
    /// to a client terms never fall, whatever it asks for.
    pub fn header_in(
        &self,
        answered: Option<ResponseHeader>,
        raft_term: u64,
    ) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            cluster_id: self.cluster_id,
            member_id: self.member_id,
            revision: answered.map_or(0, |header| header.revision),
            raft_term: raft_term.max(self.group.status().term.get()),
        })
    }
}

/// An answer of a kind that the request cannot have.
pub(super) fn mismatched() -> Status {
    Status::internal("polyraft: the keyspace answered another question")
}

fn decoded(body: Bytes) -> Result<Answer, Status> {
    Answer::decode(body)
        .map_err(|error| Status::internal(format!("polyraft: cannot decode an answer: {error}")))
}

fn accepted(Answer { kind, rest, bytes }: Answer) -> Result<Part, Status> {
    match kind {
        Some(AnswerKind::Refusal(refusal)) => {
            Err(statuses::of_refusal(Refusal::try_from(refusal).unwrap_or(Refusal::Unspecified)))
        }
        Some(kind) => Ok(Part { kind, rest, bytes }),
        None => Err(mismatched()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_and_garbage_become_statuses() {
        let kind = Some(AnswerKind::Refusal(Refusal::Compacted.into()));
        let refused = accepted(Answer { kind, ..Answer::default() }).err().unwrap();
        assert_eq!(refused.code(), tonic::Code::OutOfRange);
        assert_eq!(decoded(Bytes::from_static(&[0xff])).unwrap_err().code(), tonic::Code::Internal);
    }
}
