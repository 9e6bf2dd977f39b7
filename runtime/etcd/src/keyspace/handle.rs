//! Speaks to one keyspace's group in queries.
//!
//! Not here: commands ([`super::writes`]).

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use polyraft::{GroupHandle, Outage, ReadError};
use polyraft_service::access::AccessRole;
use polyraft_service::mutation::Mutation;
use prost::Message;
use tonic::{Code, Status};

use super::commons::Commons;
use super::spaces::{AMPLE, is_outdated, space_of};
use crate::limits::line_room::LineRoom;
use crate::limits::room::Room;
use crate::limits::shares::Turn;
use crate::limits::statuses;
use crate::messages::etcdserverpb::{AuthStatusRequest, AuthStatusResponse, ResponseHeader};
use crate::messages::keyspace::answer::Kind as AnswerKind;
use crate::messages::keyspace::query::Kind as QueryKind;
use crate::messages::keyspace::{
    Access, Answer, Position, Query, Refusal, Slice, Space, TokenProof,
};

/// One keyspace, on behalf of one request.
#[derive(Clone)]
pub(crate) struct KeyspaceHandle {
    pub group: GroupHandle,
    pub commons: Arc<Commons>,
    pub cluster_id: u64,
    pub member_id: u64,
    /// Whether the client wants no answers from a node without a leader.
    pub requires_leader: bool,
    pub caller: Caller,
    /// Size limit in bytes; 0 is no limit.
    pub quota: u64,
}

/// The sender of a request.
#[derive(Clone, Default)]
pub(crate) struct Caller {
    /// The token itself, until it is checked or while some node knows no proofs; otherwise empty.
    pub token: String,
    /// Of the token. An empty one stands for a token that is invalid.
    pub proof: Option<TokenProof>,
    /// The user in the client's certificate; empty without one.
    pub user: String,
    /// Set if the token is one of the admin interface.
    pub admin: Option<AccessRole>,
    /// Whether it is to be refused by a keyspace without authentication.
    pub needs_auth: bool,
}

impl KeyspaceHandle {
    /// Whether this node's replica knows no leader, or the node reaches none.
    pub fn is_leaderless(&self) -> bool {
        self.group.is_here() && !self.knows_leader() || self.is_cut_off()
    }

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

    /// For the extensions of a stream's response, where the JSON gateway finds it.
    pub fn line_room(&self) -> LineRoom {
        LineRoom::new(self.commons.json_lines.clone(), self.group.id())
    }

    /// For one answer.
    pub fn room(&self) -> Room {
        Room::new(self.commons.memory.clone(), self.group.id())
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
        let measures = slice.as_ref().is_some_and(|slice| slice.measures);
        self.ask_with(if measures { Access::Open } else { Access::ByKind }, query, slice, source)
    }

    fn ask_with(
        &self,
        access: Access,
        query: QueryKind,
        slice: Option<Slice>,
        source: Source,
    ) -> impl Future<Output = Result<Part, Status>> {
        let Caller { token, proof, user: certified_user, needs_auth, .. } = self.caller.clone();
        // A replica without a leader may have missed the removal of this user, or of a permission.
        let has_user = !token.is_empty() || proof.is_some() || !certified_user.is_empty();
        let needs_permission = match query {
            QueryKind::Range(_)
            | QueryKind::Txn(_)
            | QueryKind::MayRead(_)
            | QueryKind::Hash(_) => true,
            // The question whether the caller is root.
            QueryKind::AuthStatus(_) => access == Access::ByKind,
            _ => false,
        };
        let needs_leader = source == Source::Local
            && has_user
            && needs_permission
            && self.is_leaderless()
            && !Mutation::UsersNeverAge.is_on();
        let source = if needs_leader { Source::Latest } else { source };
        let (kind, access) = (Some(query), access.into());
        let query =
            Query { kind, token, proof, certified_user, slice, access, needs_auth }.encode_to_vec();
        async move {
            let read = pin!(async {
                match source {
                    Source::Latest if !Mutation::ReadsAreLocal.is_on() => {
                        self.group.read(query).await
                    }
                    Source::Latest | Source::Local => self.group.read_stale(query).await,
                    Source::Leader => self.group.read_of_leader(query).await,
                }
            });
            let reply = match source {
                Source::Local if self.group.is_here() => match self.may_wait_for_others() {
                    true => self.until_cut_off(read, statuses::no_connection).await?,
                    false => read.await,
                },
                _ => self.unless_cut_off(read, statuses::no_connection).await?,
            };
            accepted(decoded(reply.map_err(|error| self.status_of(&error))?)?)
        }
    }

    /// Clients repeat `Unavailable` for ever, which cannot help where the only replica is damaged.
    fn status_of(&self, error: &ReadError) -> Status {
        match error {
            ReadError::Damaged { .. } if self.group.status().configuration.members.len() == 1 => {
                Status::data_loss(error.to_string())
            }
            _ => statuses::of_read(error),
        }
    }

    /// Answers a small query for those with `access`. If `serializable`, this replica answers; but it may be behind, so it
    /// refuses no user without asking the leader.
    async fn read_for(
        &self,
        access: Access,
        query: QueryKind,
        serializable: bool,
    ) -> Result<AnswerKind, Status> {
        let answer = self.ask_with(access, query.clone(), None, Source::of(serializable)).await;
        let is_refused = answer.as_ref().is_err_and(|status| {
            matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied)
        });
        match serializable && is_refused && !self.is_leaderless() {
            true => Ok(self.ask_with(access, query, None, Source::Latest).await?.kind),
            false => Ok(answer?.kind),
        }
    }

    /// Whether the keyspace has authentication. With [`Access::ByKind`], only root may ask.
    pub async fn auth_status(
        &self,
        access: Access,
        serializable: bool,
    ) -> Result<AuthStatusResponse, Status> {
        let query = QueryKind::AuthStatus(AuthStatusRequest {});
        match self.read_for(access, query, serializable).await? {
            AnswerKind::AuthStatus(status) => Ok(status),
            _ => Err(mismatched()),
        }
    }

    /// Refuses everybody but root, if the keyspace has authentication. Returns whether it has. See [`Self::read`].
    pub async fn require_root(&self, serializable: bool) -> Result<bool, Status> {
        Ok(self.auth_status(Access::ByKind, serializable).await?.enabled)
    }

    /// As [`Self::extent`], but refuses a client without a token or a certificate if the keyspace has authentication.
    pub async fn require_identity(&self, serializable: bool) -> Result<Position, Status> {
        let access = if self.caller.admin.is_some() { Access::Open } else { Access::Identified };
        match self.read_for(access, QueryKind::Position(Position::default()), serializable).await? {
            AnswerKind::Position(position) => Ok(position),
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

    /// The room for a write of `bytes`: this node's if it has a replica, or else that of a node with one. A follower that is
    /// short of space, or stuck, goes by the leader's.
    pub async fn space(&self, bytes: u64) -> Result<Space, Status> {
        let space = match self.group.is_here() {
            true => space_of(&self.commons.node),
            false => self.space_of(Source::Local, bytes).await?,
        };
        match (space.is_short || is_outdated(space)) && self.goes_on_without(space) {
            true => self.space_of(Source::Leader, bytes).await,
            false => Ok(space),
        }
    }

    /// Whether the keyspace's writes wait for this node's flushes.
    pub fn needs_own_disk(&self) -> bool {
        self.group.is_here() && !self.goes_on_without(space_of(&self.commons.node))
    }

    /// Whether the nearest replica, which has this `space`, is impaired, and others take the writes.
    fn goes_on_without(&self, space: Space) -> bool {
        let node = &self.commons.node;
        (space.is_short || !node.fitness().keeps_up(node.id()))
            && self.group.status().leader != Some(node.id())
            && node.fitness().commits(self.group.id())
    }

    /// The room of the node that `source` names.
    async fn space_of(&self, source: Source, bytes: u64) -> Result<Space, Status> {
        let (spaces, of) = (&self.commons.spaces, (self.group.id(), source == Source::Leader));
        if let Some(space) = spaces.take(of, bytes) {
            return Ok(space);
        }
        let asked = self.ask(QueryKind::Position(Position::default()), None, source);
        let AnswerKind::Position(position) = Box::pin(asked).await?.kind else {
            return Err(mismatched());
        };
        let space = position.space.unwrap_or(AMPLE);
        spaces.note(of, space);
        Ok(space)
    }

    /// Whether a keyspace with this extent takes no puts on this node.
    pub fn is_full(&self, extent: &Position) -> bool {
        let outage = self.commons.node.fitness().outage(self.group.id());
        self.quota > 0 && extent.bytes >= self.quota
            || matches!(outage, Some(Outage::NoSpace { .. }))
            || extent.space.is_some_and(|it| it.is_short)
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
pub(crate) fn mismatched() -> Status {
    Status::internal("polyraft: the keyspace answered another question")
}

pub(super) fn decoded(body: Bytes) -> Result<Answer, Status> {
    Answer::decode(body)
        .map_err(|error| Status::internal(format!("polyraft: cannot decode an answer: {error}")))
}

pub(super) fn accepted(Answer { kind, rest, bytes }: Answer) -> Result<Part, Status> {
    match kind {
        Some(AnswerKind::Refusal(refusal)) => {
            Err(statuses::of_refusal(Refusal::try_from(refusal).unwrap_or(Refusal::Unspecified)))
        }
        Some(kind) => Ok(Part { kind, rest, bytes }),
        None => Err(mismatched()),
    }
}

/// The replica that answers a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// Any replica, with everything that was acknowledged.
    Latest,
    /// This node's replica, or any.
    Local,
    Leader,
}

impl Source {
    pub fn of(serializable: bool) -> Self {
        if serializable { Self::Local } else { Self::Latest }
    }
}

/// The answer to one slice.
pub(crate) struct Part {
    pub kind: AnswerKind,
    pub rest: Option<Slice>,
    /// The memory that it takes.
    pub bytes: u64,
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
