//! The state machine: decodes commands and queries, keeps the revisions, encodes answers.

use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use polyraft::{ApplyContext, ApplyError, Response, State, StateMachine};
use prost::Message;

use super::auth::{Auth, Caller, Need, Renewals};
use super::budget::Budget;
use super::compaction::{
    self, SWEEP_EVENTS_PER_COMMAND, SWEEP_EVENTS_PER_SWEEP, SWEEP_EVENTS_PER_WRITE,
};
use super::feeds::Feeds;
use super::reader::Reader;
use super::refused::Refused;
use super::rows::{self, Revision};
use super::txn::{Decided, with_revision};
use super::vitals::Vitals;
use super::writer::{Writer, header};
use super::{auth, dump, hash, lease, range, size};
use crate::messages::etcdserverpb::{
    AuthRoleGetResponse, AuthRoleListResponse, AuthStatusResponse, AuthUserGetResponse,
    AuthUserListResponse, CompactionRequest, CompactionResponse, PutRequest, TxnRequest,
};
use crate::messages::keyspace::answer::Kind as AnswerKind;
use crate::messages::keyspace::command::Kind as CommandKind;
use crate::messages::keyspace::query::Kind as QueryKind;
use crate::messages::keyspace::{
    Access, Answer, Command, Count, Dumped, History, Position, Query, Refusal, Slice, Swept,
};

/// The revision of an empty keyspace, as in etcd.
const FIRST_REVISION: i64 = 1;
/// The jump of a revision that is ahead of its restored log.
const REVISIONS_SKIPPED: i64 = 1_000_000_000;

/// One etcd-compatible store: the state machine of one group.
#[derive(Debug)]
pub struct Keyspace {
    /// The last transaction's revision.
    revision: i64,
    /// Reads below this are refused.
    compacted: i64,
    /// Whether compacted rows are left to free.
    sweeping: bool,
    /// No event is left before this.
    swept: Revision,
    /// Of its keys and their history. See [`size`].
    bytes: u64,
    vitals: Arc<Vitals>,
    auth: Auth,
    renewals: Renewals,
    feeds: Feeds,
}

impl Default for Keyspace {
    fn default() -> Self {
        Self::new(Arc::default())
    }
}

impl StateMachine for Keyspace {
    fn open(&mut self, state: &dyn State) -> Result<(), ApplyError> {
        self.compacted = compaction::load(state)?;
        let mut last = FIRST_REVISION;
        let (from, to) = rows::event_bounds();
        state.scan(from, to, true, &mut |row, _| {
            last = rows::event_revision(row).main;
            false
        })?;
        // Freed events are at most the compacted revision, which never exceeded the current one.
        self.revision = last.max(self.compacted).max(FIRST_REVISION);
        self.sweeping = compaction::has_garbage(state, self.compacted)?;
        self.swept = Revision::default();
        self.vitals.leases.load(lease::all(state)?.into_iter());
        self.bytes = size::load(state)?;
        self.auth = Auth::load(state)?;
        self.renewals = Renewals::load(state)?;
        self.feeds = Feeds::default();
        self.tell_vitals();
        Ok(())
    }

    fn apply(
        &mut self,
        state: &mut dyn State,
        context: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        Ok(self.apply_command(state, context, command, true)?.expect("it was asked for"))
    }

    fn apply_unanswered(
        &mut self,
        state: &mut dyn State,
        context: &ApplyContext,
        command: &[u8],
    ) -> Result<Option<Response>, ApplyError> {
        self.apply_command(state, context, command, false)
    }

    /// Clients may have seen revisions that are lost. All of those count as compacted now, so their caches list again.
    fn after_restore(
        &mut self,
        state: &mut dyn State,
        at: &ApplyContext,
    ) -> Result<(), ApplyError> {
        let index = at.index.get() as i64;
        let revision =
            if index > self.revision { index } else { self.revision + REVISIONS_SKIPPED };
        state.put(rows::META_ROW, Bytes::copy_from_slice(&revision.to_be_bytes()))?;
        self.open(state)
    }

    /// A replica has no size row if it has applied nothing since its upgrade from 0.1.0.
    fn compares_row(&self, key: &[u8]) -> bool {
        key != rows::SIZE_ROW
    }

    fn state_bytes(&self) -> Option<u64> {
        Some(self.size())
    }

    fn query(&self, state: &dyn State, query: &[u8]) -> Result<Bytes, ApplyError> {
        let query = Query::decode(query)
            .map_err(|error| ApplyError::Decode { what: format!("a query: {error}") })?;
        let (access, Query { kind, token, certified_user, slice, proof, needs_auth, .. }) =
            (query.access(), query);
        let kind =
            kind.ok_or_else(|| ApplyError::Decode { what: "a query of unknown kind".into() })?;
        let budget = if slice.is_some() { Budget::of_slice() } else { Budget::within(None) };
        let (revision, compacted) = (self.revision, self.compacted);
        let reader = Reader { state, revision, compacted, budget: &budget, answers: true };
        let caller =
            Caller { token: &token, proof: proof.as_ref(), user: &certified_user, needs_auth };
        let answer = self.check_query(state, (caller, access), &kind, slice.as_ref());
        match answer.and_then(|()| self.answer_slice(&reader, &kind, slice.as_ref())) {
            Ok((kind, rest)) => {
                Ok(Answer { kind: Some(kind), rest, bytes: budget.held() }.encode_to_vec().into())
            }
            Err(Refused::ByRule(refusal)) => Ok(encode(AnswerKind::Refusal(refusal.into()))),
            Err(Refused::Failed(error)) => Err(error),
        }
    }
}

impl Keyspace {
    /// A keyspace that shares its leases and its size with its node.
    pub fn new(vitals: Arc<Vitals>) -> Self {
        Self {
            revision: FIRST_REVISION,
            compacted: compaction::NEVER_COMPACTED,
            sweeping: false,
            swept: Revision::default(),
            bytes: 0,
            vitals,
            auth: Auth::default(),
            renewals: Renewals::default(),
            feeds: Feeds::default(),
        }
    }

    /// Its size for the quota.
    fn size(&self) -> u64 {
        self.bytes + self.auth.bytes() + self.vitals.leases.count() as u64 * size::LEASE_BYTES
    }

    fn apply_command(
        &mut self,
        state: &mut dyn State,
        context: &ApplyContext,
        command: &[u8],
        answers: bool,
    ) -> Result<Option<Response>, ApplyError> {
        let command = Command::decode(command)
            .map_err(|error| ApplyError::Decode { what: format!("a command: {error}") })?;
        let kind = command.kind.as_ref();
        let kind =
            kind.ok_or_else(|| ApplyError::Decode { what: "a command of unknown kind".into() })?;
        let (proof, needs_auth) = (command.proof.as_ref(), command.needs_auth);
        let caller =
            Caller { token: &command.token, proof, user: &command.certified_user, needs_auth };
        let checked = self.check_command(state, caller, context.time_ms, kind);
        let budget = Budget::within(command.limits);
        let carried_out = checked.and_then(|()| match kind {
            CommandKind::RenewToken(end) => self.renew_token(state, caller, *end, context.time_ms),
            _ if self.lacks_space(&command, kind) => self.refuse_for_space(state),
            _ => self.carry_out(state, context.term.get(), (kind, &command), &budget, answers),
        });
        match carried_out {
            Ok(answer) => {
                Ok((answers || budget.is_kept()).then(|| Response::Accepted(encode(answer))))
            }
            Err(Refused::ByRule(refusal)) => {
                Ok(Some(Response::Rejected(encode(AnswerKind::Refusal(refusal.into())))))
            }
            Err(Refused::Failed(error)) => Err(error),
        }
    }

    /// Without authentication, nothing has checked the proof.
    fn renew_token(
        &mut self,
        state: &mut dyn State,
        caller: Caller<'_>,
        end: u64,
        now_ms: u64,
    ) -> Result<AnswerKind, Refused> {
        let proof = caller.proof.filter(|_| self.auth.is_enabled()).ok_or(Refusal::InvalidToken)?;
        self.renewals.renew(state, &proof.digest, end, now_ms / 1_000)?;
        Ok(AnswerKind::TokenEnd(self.renewals.end_of(&proof.digest)))
    }

    fn lacks_space(&self, command: &Command, kind: &CommandKind) -> bool {
        match (command.quota, command.limits) {
            (0, _) => false,
            (quota, None) => self.bytes >= quota && size::is_grown_by(kind),
            (quota, Some(_)) => {
                self.size() >= quota && (size::is_grown_by(kind) || size::adds_to_users(kind))
            }
        }
    }

    fn check_command(
        &self,
        state: &dyn State,
        caller: Caller<'_>,
        now_ms: u64,
        command: &CommandKind,
    ) -> Result<(), Refused> {
        if !self.auth.is_enabled() {
            return caller.check_without_auth();
        }
        self.auth.check(state, caller, now_ms, &auth::of_command(command))
    }

    fn check_query(
        &self,
        state: &dyn State,
        (caller, access): (Caller<'_>, Access),
        query: &QueryKind,
        slice: Option<&Slice>,
    ) -> Result<(), Refused> {
        if !self.auth.is_enabled() {
            return caller.check_without_auth();
        }
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let needs = match access {
            Access::ByKind => auth::of_query(state, query, slice)?,
            Access::Open if !caller.has_token() => Vec::new(),
            Access::Open | Access::Identified => vec![Need::Identity],
        };
        self.auth.check(state, caller, now.as_millis() as u64, &needs)
    }

    fn carry_out(
        &mut self,
        state: &mut dyn State,
        term: u64,
        (command, &Command { limits, is_version_4, is_version_5, ref counts, .. }): (
            &CommandKind,
            &Command,
        ),
        budget: &Budget,
        answers: bool,
    ) -> Result<AnswerKind, Refused> {
        if self.auth.change(state, command, is_version_4)? {
            self.tell_vitals();
            return Ok(AnswerKind::Done(header(self.revision).unwrap_or_default()));
        }
        let leases = self.vitals.leases.count();
        let mut writer =
            Writer::new(state, (self.revision, self.compacted), leases, budget, answers);
        writer.is_version_4 = is_version_4;
        let answer = match command {
            CommandKind::Put(request) => put(&mut writer, request)?,
            CommandKind::DeleteRange(request) => {
                AnswerKind::DeleteRange(writer.delete_range(request)?)
            }
            CommandKind::Txn(request) => txn(&mut writer, request, counts)?,
            CommandKind::LeaseGrant(request) => {
                lease::grant(&mut writer, &self.vitals.leases, request)?
            }
            CommandKind::LeaseRevoke(request) => {
                lease::revoke(&mut writer, &self.vitals.leases, request.id)?
            }
            CommandKind::Expire(expire) if expire.term != term => {
                return Err(Refusal::LeaseNotFound.into());
            }
            CommandKind::Expire(expire) => {
                lease::revoke(&mut writer, &self.vitals.leases, expire.lease)?
            }
            CommandKind::Compact(request) => return self.compact(state, request, limits.is_some()),
            CommandKind::Sweep(_) => return self.sweep_now(state),
            _ => unreachable!("changes of users were carried out above"),
        };
        // Only in debug builds: a panic in `apply` would stop every replica.
        debug_assert!((self.revision..=self.revision + 1).contains(&writer.revision()));
        debug_assert_eq!(writer.revision() > self.revision, writer.added() > 0, "no event");
        self.revision = writer.revision();
        let added = writer.added();
        let events_max =
            if is_version_5 { SWEEP_EVENTS_PER_WRITE } else { SWEEP_EVENTS_PER_COMMAND };
        self.sweep(state, added, events_max)?;
        Ok(answer)
    }

    /// Frees compacted versions, if any are left, and keeps count of the size.
    fn sweep(
        &mut self,
        state: &mut dyn State,
        added: u64,
        events_max: usize,
    ) -> Result<(), ApplyError> {
        let before = self.bytes;
        self.bytes += added;
        if self.sweeping {
            let swept = compaction::sweep(state, (&mut self.swept, self.compacted), events_max)?;
            self.sweeping = swept.more;
            self.bytes = self.bytes.saturating_sub(swept.freed);
        }
        if self.bytes != before {
            size::store(state, self.bytes)?;
        }
        self.tell_vitals();
        Ok(())
    }

    fn tell_vitals(&self) {
        debug_assert!(self.compacted <= self.revision, "compacted beyond the last revision");
        self.vitals.tell(self.size(), (self.compacted, self.revision), self.sweeping);
    }

    /// Refuses a command because the keyspace is full. The runtime takes it for accepted: it would roll back a rejected
    /// command, and with it the space that is freed here.
    fn refuse_for_space(&mut self, state: &mut dyn State) -> Result<AnswerKind, Refused> {
        self.sweep(state, 0, SWEEP_EVENTS_PER_COMMAND)?;
        Ok(AnswerKind::Refusal(Refusal::NoSpace.into()))
    }

    fn compact(
        &mut self,
        state: &mut dyn State,
        request: &CompactionRequest,
        includes_compacted: bool,
    ) -> Result<AnswerKind, Refused> {
        compaction::compact(state, request.revision, self.revision, self.compacted)?;
        let (revision, compacted, budget) = (self.revision, self.compacted, &Budget::within(None));
        let reader = Reader { state, revision, compacted, budget, answers: true };
        self.feeds.keep_until(&reader, request.revision);
        if includes_compacted {
            compaction::include_compacted(state)?;
        }
        self.compacted = request.revision;
        self.sweeping = true;
        self.sweep(state, 0, SWEEP_EVENTS_PER_SWEEP)?;
        Ok(AnswerKind::Compact(CompactionResponse { header: header(self.revision) }))
    }

    fn sweep_now(&mut self, state: &mut dyn State) -> Result<AnswerKind, Refused> {
        self.sweep(state, 0, SWEEP_EVENTS_PER_SWEEP)?;
        Ok(AnswerKind::Swept(Swept { more: self.sweeping }))
    }

    /// Answers as much as the budget allows, and says what is left.
    fn answer_slice(
        &self,
        reader: &Reader<'_>,
        query: &QueryKind,
        slice: Option<&Slice>,
    ) -> Result<(AnswerKind, Option<Slice>), Refused> {
        fn with<T>(
            (answer, rest): (T, Option<Slice>),
            kind: fn(T) -> AnswerKind,
        ) -> (AnswerKind, Option<Slice>) {
            (kind(answer), rest)
        }
        let start = Slice::default();
        let from = slice.unwrap_or(&start);
        Ok(match query {
            QueryKind::Range(request) => {
                with(range::slice(reader, request, from)?, AnswerKind::Range)
            }
            QueryKind::Hash(request) => {
                with(hash::hash(reader, request.revision, from)?, AnswerKind::Hash)
            }
            QueryKind::Dump(request) => {
                let is_first = request.after.is_empty() && from.from.is_empty();
                let auth = (is_first && request.wanted.is_empty()).then(|| self.auth.saved());
                let (dumped, rest) = dump::dump(reader, request, from)?;
                (AnswerKind::Dumped(Dumped { auth, ..dumped }), rest)
            }
            QueryKind::Events(request) => {
                let (history, rest) = self.feeds.history(reader, request, slice)?;
                let auth_revision = if self.auth.is_enabled() { self.auth.revision() } else { 0 };
                (AnswerKind::History(History { auth_revision, ..history }), rest)
            }
            QueryKind::Leases(_) => lease::list(reader, slice)?,
            QueryKind::LeasedKeys(request) => lease::count_keys(reader, &request.leases, from)?,
            QueryKind::TimeToLive(request) => {
                lease::time_to_live(reader, &self.vitals.leases, request, slice)?
            }
            QueryKind::Txn(request) => match read_txn(reader, request) {
                Err(Refused::ByRule(Refusal::AnswerTooLarge | Refusal::TooManyRows)) => {
                    (self.position(), None)
                }
                answer => (answer?, None),
            },
            query => (self.answer(reader, query)?, None),
        })
    }

    fn position(&self) -> AnswerKind {
        let Self { revision, compacted, sweeping: has_garbage, .. } = *self;
        let (bytes, space) = (self.size(), self.vitals.space());
        AnswerKind::Position(Position { revision, compacted, bytes, has_garbage, space })
    }

    /// Answers what needs no slices.
    fn answer(&self, reader: &Reader<'_>, query: &QueryKind) -> Result<AnswerKind, Refused> {
        Ok(match query {
            QueryKind::KeepAlive(request) => {
                lease::keep_alive(reader, &self.vitals.leases, request.id)
            }
            QueryKind::MayRead(_) => AnswerKind::Done(header(self.revision).unwrap_or_default()),
            QueryKind::AuthStatus(_) => AnswerKind::AuthStatus(AuthStatusResponse {
                header: header(self.revision),
                enabled: self.auth.is_enabled(),
                auth_revision: self.auth.revision(),
            }),
            QueryKind::User(request) => AnswerKind::User(AuthUserGetResponse {
                header: header(self.revision),
                roles: self.auth.roles_of(&request.name)?,
            }),
            QueryKind::Users(_) => AnswerKind::Users(AuthUserListResponse {
                header: header(self.revision),
                users: self.auth.names(true),
            }),
            QueryKind::Role(request) => AnswerKind::Role(AuthRoleGetResponse {
                header: header(self.revision),
                perm: self.auth.permissions_of(&request.role)?,
            }),
            QueryKind::Roles(_) => AnswerKind::Roles(AuthRoleListResponse {
                header: header(self.revision),
                roles: self.auth.names(false),
            }),
            QueryKind::Credentials(request) => {
                AnswerKind::Credentials(self.auth.credentials(&request.name)?)
            }
            QueryKind::Position(_) => self.position(),
            QueryKind::TokenEnd(digest) => AnswerKind::TokenEnd(self.renewals.end_of(digest)),
            _ => unreachable!("the others are answered in slices"),
        })
    }
}

fn put(writer: &mut Writer<'_>, request: &PutRequest) -> Result<AnswerKind, Refused> {
    writer.check_put(request)?;
    Ok(AnswerKind::Put(writer.put(request)?))
}

fn txn(
    writer: &mut Writer<'_>,
    request: &TxnRequest,
    counts: &[Count],
) -> Result<AnswerKind, Refused> {
    let decided = Decided::new(&writer.reader(), request)?;
    decided.check(writer)?;
    let response = decided.execute(writer, counts)?;
    Ok(AnswerKind::Txn(with_revision(response, writer.revision())))
}

fn read_txn(reader: &Reader<'_>, request: &TxnRequest) -> Result<AnswerKind, Refused> {
    let decided = Decided::new(reader, request)?;
    decided.check_ranges(reader)?;
    Ok(AnswerKind::Txn(with_revision(decided.read(reader)?, reader.revision)))
}

fn encode(kind: AnswerKind) -> Bytes {
    Answer { kind: Some(kind), ..Answer::default() }.encode_to_vec().into()
}

#[cfg(test)]
mod tests;
