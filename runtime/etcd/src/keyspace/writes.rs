//! Writes: proposes a keyspace's commands, once there is memory and room on the disk for them.

use std::pin::pin;

use bytes::Bytes;
use polyraft::ProposeError;
use prost::Message;
use tonic::{Code, Status};

use super::commons::{WITH_CLOSED_KEYSPACES, WITH_COUNTS, WITH_PACED_SWEEPS};
use super::handle::{Caller, KeyspaceHandle, accepted, decoded, mismatched};
use super::{additions, deletions, reads};
use crate::limits::room::{Room, SMALL_BYTES, Stop};
use crate::limits::shares::blocking;
use crate::limits::{ROWS_WITHOUT_TURN, WAIT_MAX, statuses};
use crate::messages::etcdserverpb::{LeaseRevokeRequest, RangeRequest};
use crate::messages::keyspace::answer::Kind as AnswerKind;
use crate::messages::keyspace::command::Kind as CommandKind;
use crate::messages::keyspace::{Command, Count, Refusal, Space};
use crate::mvcc::{counts_for, has_put, is_grown_by};

/// Longer answers are decoded beside the threads that serve requests.
const INLINE_BYTES_MAX: usize = 2 << 20;
/// Rows that a write may look at before its ranges are counted outside of the log.
const ROWS_WITHOUT_COUNTS: u64 = 1 << 10;

impl KeyspaceHandle {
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

    /// Proposes a few small commands with nothing between them, whatever the quota is. Each may be refused by itself.
    pub async fn propose_together(&self, commands: Vec<CommandKind>) -> Result<(), Status> {
        let encoded = |kind| Ok(Command { quota: 0, ..self.checked(kind)? }.encode_to_vec().into());
        let commands = commands.into_iter().map(encoded).collect::<Result<Vec<Bytes>, Status>>()?;
        let proposal = pin!(async { self.group.propose_batch(commands).await });
        let applied = self.unless_cut_off(proposal, statuses::no_connection).await?;
        applied.map(drop).map_err(|error| Status::unavailable(format!("polyraft: {error}")))
    }

    /// As [`Self::propose`], for the end of a lease, with as many of its keys as the disk surely has room for.
    pub async fn revoke(&self, request: LeaseRevokeRequest) -> Result<(AnswerKind, u64), Status> {
        let command = self.checked(CommandKind::LeaseRevoke(request))?;
        let (limits, _admitted) = deletions::admit_leases(self, &mut vec![request.id]).await?;
        let (body, term) =
            self.applied(Command { limits, ..command }.encode_to_vec(), None).await?;
        Ok((accepted(decoded(body)?)?.kind, term))
    }

    /// The same for a command that may need much memory, time or disk. It is first proposed with small limits. If it is
    /// refused for them, it is proposed again with more memory, with counts of its ranges, or as a long write.
    pub async fn write(&self, kind: CommandKind) -> Result<(AnswerKind, u64, Room), Status> {
        let (grows, ranges) = (is_grown_by(&kind), deletions::ranges_of(&kind));
        let keeps_values = has_put(&kind, |put| put.ignore_value);
        let mut uncounted = self.countable(&kind);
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
                    limits.rows =
                        if uncounted.is_empty() { ROWS_WITHOUT_TURN } else { ROWS_WITHOUT_COUNTS };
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
            } else if is_long && !uncounted.is_empty() {
                command.counts = Box::pin(self.count(std::mem::take(&mut uncounted))).await?;
            } else if is_long && long.is_none() {
                long = Some(Box::pin(deletions::admit(self, &ranges)).await?);
            } else {
                room.shrink_to(bytes as u64);
                return Ok((accepted(answer)?.kind, term, room));
            }
        }
    }

    /// The ranges of a command that can be counted before it is proposed.
    fn countable(&self, kind: &CommandKind) -> Vec<RangeRequest> {
        match kind {
            CommandKind::Txn(txn) if self.commons.version() >= WITH_COUNTS => counts_for(txn),
            _ => Vec::new(),
        }
    }

    async fn count(&self, ranges: Vec<RangeRequest>) -> Result<Vec<Count>, Status> {
        let mut counts = Vec::new();
        for range in ranges {
            let (response, _) = match reads::range(self, &range).await {
                // A wrong revision refuses the transaction only if its branch is taken.
                Err(status) if status.code() == Code::OutOfRange => continue,
                answer => answer?,
            };
            let RangeRequest { key, range_end, revision, .. } = range;
            let newest = response.header.ok_or_else(mismatched)?.revision;
            let revision = if revision > 0 { revision } else { newest };
            counts.push(Count { key, range_end, revision, keys: response.count });
        }
        Ok(counts)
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
            counts: Vec::new(),
            needs_auth: self.caller.needs_auth && self.commons.version() >= WITH_CLOSED_KEYSPACES,
        })
    }

    async fn admit(&self, added: Option<u64>) -> Result<Option<additions::Proposed>, Status> {
        let Some(bytes) = added else { return Ok(None) };
        additions::admit(self, bytes).await.map(Some)
    }

    /// Proposes a command, once the disk has room for the bytes that it adds.
    async fn applied(&self, command: Vec<u8>, added: Option<u64>) -> Result<(Bytes, u64), Status> {
        let _proposed = self.admit(added).await?;
        let proposal = pin!(async { self.group.propose(command).await });
        let applied = self.unless_cut_off(proposal, statuses::outcome_unknown).await?;
        let applied = applied.map_err(|error| match error {
            // The queue is full because nothing commits.
            ProposeError::Overloaded { .. } if self.write_outage().is_some() => {
                statuses::unhealthy()
            }
            _ => statuses::of_propose(&error),
        })?;
        Ok((applied.response.body().clone(), applied.term.get()))
    }
}
