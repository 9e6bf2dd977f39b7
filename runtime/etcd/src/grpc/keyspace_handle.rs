//! Speaks to one keyspace's group in commands and queries.

use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use polyraft::GroupHandle;
use polyraft_service::access::AccessRole;
use prost::Message;
use tonic::{Code, Status};

use super::additions;
use super::limits::{Commons, ROWS_WITHOUT_TURN, WAIT_MAX, WITH_PACED_SWEEPS};
use super::line_room::LineRoom;
use super::reads::{Part, Source};
use super::room::{Room, SMALL_BYTES, Stop};
use super::shares::{Turn, blocking};
use super::{deletions, statuses};
use crate::auth::tokens::proof_of;
use crate::messages::etcdserverpb::{
    AuthStatusRequest, AuthStatusResponse, LeaseRevokeRequest, ResponseHeader,
};
use crate::messages::keyspace::answer::Kind as AnswerKind;
use crate::messages::keyspace::command::Kind as CommandKind;
use crate::messages::keyspace::query::Kind as QueryKind;
use crate::messages::keyspace::{
    Access, Answer, Command, Position, Query, Refusal, Slice, Space, TokenProof,
};
use crate::mvcc::{has_put, is_grown_by};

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
    pub caller: Caller,
    /// Size limit in bytes; 0 is no limit.
    pub quota: u64,
}

/// The sender of a request.
#[derive(Clone, Default)]
pub(super) struct Caller {
    /// The token itself, while it is checked or some node knows no proofs; otherwise empty.
    pub token: String,
    /// Of the token. An empty one stands for a token that is invalid.
    pub proof: Option<TokenProof>,
    /// The user in the client's certificate; empty without one.
    pub user: String,
    /// Set if the token is one of the admin interface.
    pub admin: Option<AccessRole>,
}

/// Seconds after 1970.
pub(super) fn now_s() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs()
}

impl KeyspaceHandle {
    /// Checks the caller's token, and puts its proof in its place. An invalid token is refused where a user is needed.
    pub async fn check_token(&mut self) -> Result<(), Status> {
        let (id, mut proof) = (self.group.id(), proof_of(&self.caller.token));
        if !proof.as_ref().is_some_and(|proof| self.commons.tokens.renew(id, proof)) {
            match self.auth_status(Access::Identified, true).await {
                Ok(AuthStatusResponse { enabled: true, .. }) => {
                    proof.iter().for_each(|proof| self.commons.tokens.add(id, proof));
                }
                // This replica may be behind the entry that enables authentication.
                Ok(_) => proof = proof.filter(|proof| now_s() < proof.end),
                Err(status) if status.code() == Code::Unauthenticated => {
                    proof = Some(TokenProof::default());
                }
                Err(status) => return Err(status),
            }
        }
        (self.caller.token, self.caller.proof) = (String::new(), proof);
        Ok(())
    }

    /// A message on a stream uses the stream's token, too.
    pub fn renew_token(&self) {
        if let Some(proof) = &self.caller.proof {
            self.commons.tokens.renew(self.group.id(), proof);
        }
    }

    /// Whether this node's replica knows no leader. Without a replica here, only a request can tell.
    pub fn is_leaderless(&self) -> bool {
        self.group.is_here() && self.group.status().leader.is_none()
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

    /// Proposes a command whose answer is small, and returns that once it is committed and applied, with the term of
    /// its entry.
    pub fn propose(
        &self,
        command: CommandKind,
    ) -> impl Future<Output = Result<(AnswerKind, u64), Status>> {
        // Most commands are puts, which are shorter without limits that they cannot pass.
        let is_plain = self.quota == 0 && matches!(command, CommandKind::Put(_));
        let grows = is_grown_by(&command);
        // Before the future is made, which then keeps neither the request nor the connection's buffer.
        let limits = self.commons.limits(Space::default(), SMALL_BYTES).filter(|_| !is_plain);
        let command = self.checked(command).map(|it| Command { limits, ..it }.encode_to_vec());
        async move {
            let command = command?;
            let added = grows.then_some(command.len() as u64);
            let (body, term) = self.applied(command, added).await?;
            Ok((accepted(decoded(body)?)?.kind, term))
        }
    }

    /// The same for the end of a lease, with as many of its keys as the disk surely has room for.
    pub async fn revoke(&self, request: LeaseRevokeRequest) -> Result<(AnswerKind, u64), Status> {
        let command = self.checked(CommandKind::LeaseRevoke(request))?;
        let (limits, _admitted) = deletions::admit_leases(self, &mut vec![request.id]).await?;
        let (body, term) =
            self.applied(Command { limits, ..command }.encode_to_vec(), None).await?;
        Ok((accepted(decoded(body)?)?.kind, term))
    }

    /// The same for a command that may need much memory, time or disk. It is first proposed with small limits. If it is
    /// refused for them, it is proposed again with more memory, or as a long write.
    pub async fn write(&self, kind: CommandKind) -> Result<(AnswerKind, u64, Room), Status> {
        let (grows, ranges) = (is_grown_by(&kind), deletions::ranges_of(&kind));
        let keeps_values = has_put(&kind, |put| put.ignore_value);
        let (mut command, mut room) = (self.checked(kind)?, self.room());
        let bytes = command.encoded_len() as u64;
        let (mut space, mut _tight) = (self.space(if grows { 0 } else { bytes }).await?, None);
        let deletes_many = !ranges.is_empty() || !grows && bytes > additions::SMALL_BYTES;
        if deletes_many && deletions::is_tight(space) || !grows && space.is_short {
            let (turn, left) = Box::pin(deletions::admit_tight(self)).await?;
            (_tight, space) = (Some(turn), left);
        }
        if !space.is_short {
            self.commons.growth.forget(self.group.id());
        } else if !grows {
            Box::pin(deletions::check_short(self, space, !ranges.is_empty())).await?;
        }
        // Kept values count against the limit of the answer.
        let bytes_max = if keeps_values { additions::unflushed_max(space) } else { u64::MAX };
        let mut long = None;
        loop {
            let answer_bytes = room.bytes().min(bytes_max);
            let added = grows.then_some(bytes + if keeps_values { answer_bytes } else { 0 });
            command.limits = self.commons.limits(space, answer_bytes);
            let (body, term) = if long.is_some() {
                Box::pin(self.applied_in_turn(command.encode_to_vec(), added)).await?
            } else {
                if let Some(limits) = &mut command.limits {
                    limits.rows = ROWS_WITHOUT_TURN;
                    limits.deleted_keys = limits.deleted_keys.min(deletions::unmeasured(space));
                }
                self.applied(command.encode_to_vec(), added).await?
            };
            let bytes = body.len();
            let answer = match bytes > INLINE_BYTES_MAX {
                true => Box::pin(blocking((), || decoded(body))).await??,
                false => decoded(body)?,
            };
            let is_refused = |why: Refusal| answer.kind == Some(AnswerKind::Refusal(why.into()));
            let is_long = is_refused(Refusal::TooManyRows) || is_refused(Refusal::DeletionTooLarge);
            if is_refused(Refusal::AnswerTooLarge) {
                if room.bytes() >= bytes_max {
                    return Err(additions::too_much_kept(bytes_max));
                }
                Box::pin(room.after(Stop::NoRoom(room.bytes() + 1))).await?;
            } else if is_long && long.is_none() {
                long = Some(Box::pin(deletions::admit(self, &ranges)).await?);
            } else {
                room.shrink_to(bytes as u64);
                return Ok((accepted(answer)?.kind, term, room));
            }
        }
    }

    /// Long writes enter the log one by one: other calls get in between, and one whose client has gone is never proposed.
    async fn applied_in_turn(
        &self,
        command: Vec<u8>,
        added: Option<u64>,
    ) -> Result<(Bytes, u64), Status> {
        let turn = self.commons.long_writes.turn_within(self.group.id(), (1, WAIT_MAX), || {
            format!(
                "polyraft: writes that look at more than {ROWS_WITHOUT_TURN} versions take turns, and this one has waited \
                 {WAIT_MAX:?}; read large ranges in requests of their own"
            )
        });
        let turn = (turn.await?, self.admit(added).await?);
        // The turn lasts until the entry is applied, also if the client goes.
        let keyspace = Self { group: self.group.with_deadline(WAIT_MAX), ..self.clone() };
        let applied = tokio::spawn(async move {
            let _turn = turn;
            keyspace.applied(command, None).await
        });
        applied.await.map_err(|_| Status::internal("polyraft: the request was interrupted"))?
    }

    /// A command of the caller, still without limits.
    pub fn checked(&self, kind: CommandKind) -> Result<Command, Status> {
        let Caller { token, proof, user: certified_user, .. } = self.caller.clone();
        if proof.as_ref().is_some_and(|proof| proof.digest.is_empty()) {
            return Err(statuses::of_refusal(Refusal::InvalidToken));
        }
        if kind.encoded_len() > self.commons.bounds.request_bytes_max {
            return Err(statuses::too_large());
        }
        let (kind, quota, is_version_4) = (Some(kind), self.quota, self.commons.has_proofs());
        let is_version_5 = self.commons.version() >= WITH_PACED_SWEEPS;
        Ok(Command {
            kind,
            token,
            proof,
            certified_user,
            quota,
            limits: None,
            is_version_4,
            is_version_5,
        })
    }

    async fn admit(&self, added: Option<u64>) -> Result<Option<additions::Proposed>, Status> {
        let Some(bytes) = added else { return Ok(None) };
        additions::admit(self, bytes).await.map(Some)
    }

    /// Proposes a command, once the disk has room for the bytes that it adds.
    async fn applied(&self, command: Vec<u8>, added: Option<u64>) -> Result<(Bytes, u64), Status> {
        let _proposed = self.admit(added).await?;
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
        let Caller { token, proof, user: certified_user, .. } = self.caller.clone();
        let (kind, access) = (Some(query), access.into());
        let query = Query { kind, token, proof, certified_user, slice, access }.encode_to_vec();
        async move {
            let reply = match source {
                Source::Latest => self.group.read(query).await,
                Source::Local => self.group.read_stale(query).await,
                Source::Leader => self.group.read_of_leader(query).await,
            };
            accepted(decoded(reply.map_err(|error| statuses::of_read(&error))?)?)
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

    /// Whether a keyspace with this extent takes no puts on this node.
    pub fn is_full(&self, extent: &Position) -> bool {
        self.quota > 0 && extent.bytes >= self.quota || extent.space.is_some_and(|it| it.is_short)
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
