//! An in-memory state and a keyspace driven by plain requests, for the tests of this module.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use polyraft::{ApplyContext, GroupId, LogIndex, State, StateError, StateMachine, Term};
use prost::Message;

use super::Keyspace;
use crate::messages::etcdserverpb::*;
use crate::messages::keyspace::answer::Kind as AnswerKind;
use crate::messages::keyspace::command::Kind as CommandKind;
use crate::messages::keyspace::query::Kind as QueryKind;
use crate::messages::keyspace::{
    Answer, Command, Count, Limits, Query, Refusal, Slice, TokenProof,
};

/// An ordered map that refuses what the runtime's state refuses.
#[derive(Default, Clone)]
pub(crate) struct MemoryState(pub BTreeMap<Vec<u8>, Bytes>, Undo);

/// What each write of the last command has replaced.
type Undo = Vec<(Vec<u8>, Option<Bytes>)>;

thread_local! {
    /// Rows that this thread's scans have visited.
    pub(crate) static SCANNED: Cell<usize> = const { Cell::new(0) };
    /// Bytes of the values that this thread has read.
    pub(crate) static READ: Cell<usize> = const { Cell::new(0) };
}

impl State for MemoryState {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        Ok(self.0.get(key).inspect(|value| READ.set(READ.get() + value.len())).cloned())
    }

    fn put(&mut self, key: &[u8], value: Bytes) -> Result<(), StateError> {
        if key.is_empty() || key.len() > self.key_bytes_max() {
            return Err(StateError::KeySize { bytes: key.len() });
        }
        self.1.push((key.to_vec(), self.0.insert(key.to_vec(), value)));
        Ok(())
    }

    fn delete(&mut self, key: &[u8]) -> Result<(), StateError> {
        self.1.extend(self.0.remove(key).map(|before| (key.to_vec(), Some(before))));
        Ok(())
    }

    fn scan(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &Bytes) -> bool,
    ) -> Result<(), StateError> {
        self.scan_keys(from, to, reverse, &mut |key, bytes| {
            READ.set(READ.get() + bytes);
            visit(key, &self.0[key])
        })
    }

    fn scan_keys(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], usize) -> bool,
    ) -> Result<(), StateError> {
        let range = self.0.range::<[u8], _>((from, to)).inspect(|_| SCANNED.set(SCANNED.get() + 1));
        if reverse {
            let _ = range.rev().all(|(key, value)| visit(key, value.len()));
        } else {
            let _ = range.into_iter().all(|(key, value)| visit(key, value.len()));
        }
        Ok(())
    }
}

/// A keyspace and its state.
#[derive(Default)]
pub(crate) struct Store {
    pub state: MemoryState,
    pub keyspace: Keyspace,
    /// Shown with every command and query.
    pub token: String,
    pub proof: Option<TokenProof>,
    /// Whether commands are those of a cluster before version 4.
    pub is_old: bool,
    /// Of the log.
    pub time_ms: u64,
    /// The user in the client's certificate.
    pub user: String,
    /// Size limit in bytes; 0 is no limit.
    pub quota: u64,
    /// Of every command.
    pub limits: Option<Limits>,
    pub counts: Vec<Count>,
    /// Whether commands are applied as on a follower.
    pub is_unanswered: bool,
}

impl Store {
    pub fn command(&mut self, kind: CommandKind) -> Result<AnswerKind, Refusal> {
        let context = ApplyContext {
            group: GroupId::new(1),
            index: LogIndex::new(1),
            term: Term::new(1),
            sub_index: 0,
            time_ms: self.time_ms,
        };
        let (token, certified_user) = (self.token.clone(), self.user.clone());
        let command = Command {
            kind: Some(kind),
            token,
            certified_user,
            quota: self.quota,
            limits: self.limits,
            proof: self.proof.clone(),
            is_version_4: !self.is_old,
            is_version_5: !self.is_old,
            counts: self.counts.clone(),
            needs_auth: false,
        };
        let command = command.encode_to_vec();
        self.state.1.clear();
        let response = match self.is_unanswered {
            true => self.keyspace.apply_unanswered(&mut self.state, &context, &command),
            false => self.keyspace.apply(&mut self.state, &context, &command).map(Some),
        };
        let Some(response) = response.unwrap() else {
            return Ok(AnswerKind::Done(Default::default()));
        };
        if !response.is_accepted() {
            assert!(
                self.limits.is_some() || self.state.1.is_empty(),
                "a refused command has written"
            );
            for (key, before) in self.state.1.drain(..).rev() {
                self.state.0.remove(&key);
                self.state.0.extend(before.map(|value| (key, value)));
            }
        }
        opened(response.body().clone())
    }

    pub fn query(&self, kind: QueryKind) -> Result<AnswerKind, Refusal> {
        opened(self.ask(kind, None))
    }

    /// The answer to every slice of a query.
    pub fn slices(&self, kind: &QueryKind) -> Vec<AnswerKind> {
        let (mut answers, mut rest) = (Vec::new(), Some(Slice::default()));
        while rest.is_some() {
            let answer = Answer::decode(self.ask(kind.clone(), rest)).unwrap();
            answers.extend(answer.kind);
            rest = answer.rest;
        }
        answers
    }

    pub fn ask(&self, kind: QueryKind, slice: Option<Slice>) -> Bytes {
        let (token, certified_user) = (self.token.clone(), self.user.clone());
        let proof = self.proof.clone();
        let query =
            Query { kind: Some(kind), token, certified_user, slice, proof, ..Query::default() };
        self.keyspace.query(&self.state, &query.encode_to_vec()).unwrap()
    }

    /// What a restart does.
    pub fn reopen(&mut self) {
        self.keyspace = Keyspace::default();
        self.keyspace.open(&self.state).unwrap();
    }

    pub fn put(&mut self, key: &[u8], value: &[u8]) -> i64 {
        let request = put_request(key, value);
        let response = self.put_with(request).unwrap();
        response.header.unwrap().revision
    }

    pub fn put_with(&mut self, request: PutRequest) -> Result<PutResponse, Refusal> {
        match self.command(CommandKind::Put(request))? {
            AnswerKind::Put(response) => Ok(response),
            other => panic!("{other:?}"),
        }
    }

    pub fn delete(&mut self, key: &[u8], range_end: &[u8]) -> DeleteRangeResponse {
        let request = delete_request(key, range_end);
        match self.command(CommandKind::DeleteRange(request)).unwrap() {
            AnswerKind::DeleteRange(response) => response,
            other => panic!("{other:?}"),
        }
    }

    pub fn txn(&mut self, request: TxnRequest) -> Result<TxnResponse, Refusal> {
        match self.command(CommandKind::Txn(request))? {
            AnswerKind::Txn(response) => Ok(response),
            other => panic!("{other:?}"),
        }
    }

    pub fn compact(&mut self, revision: i64) -> Result<i64, Refusal> {
        let request = CompactionRequest { revision, physical: false };
        match self.command(CommandKind::Compact(request))? {
            AnswerKind::Compact(response) => Ok(response.header.unwrap().revision),
            other => panic!("{other:?}"),
        }
    }

    pub fn range(&self, request: RangeRequest) -> Result<RangeResponse, Refusal> {
        match self.query(QueryKind::Range(request))? {
            AnswerKind::Range(response) => Ok(response),
            other => panic!("{other:?}"),
        }
    }

    pub fn hash(&self, revision: i64) -> Result<HashKvResponse, Refusal> {
        match self.query(QueryKind::Hash(HashKvRequest { revision }))? {
            AnswerKind::Hash(response) => Ok(response),
            other => panic!("{other:?}"),
        }
    }

    /// `key=value@mod.create.version` of the range's pairs at `revision`, and the count.
    pub fn show(&self, key: &[u8], range_end: &[u8], revision: i64) -> String {
        let request = RangeRequest { revision, ..range_request(key, range_end) };
        match self.range(request) {
            Ok(response) => shown(&response),
            Err(refusal) => format!("{refusal:?}"),
        }
    }
}

/// `key=value@mod.create.version …; count`.
pub(crate) fn shown(response: &RangeResponse) -> String {
    let mut text = String::new();
    for kv in &response.kvs {
        text += &format!(
            "{}={}@{}.{}.{} ",
            kv.key.escape_ascii(),
            kv.value.escape_ascii(),
            kv.mod_revision,
            kv.create_revision,
            kv.version
        );
    }
    text + &format!("n={}{}", response.count, if response.more { "+" } else { "" })
}

pub(crate) fn put_request(key: &[u8], value: &[u8]) -> PutRequest {
    PutRequest {
        key: Bytes::copy_from_slice(key),
        value: Bytes::copy_from_slice(value),
        ..PutRequest::default()
    }
}

pub(crate) fn range_request(key: &[u8], range_end: &[u8]) -> RangeRequest {
    RangeRequest {
        key: Bytes::copy_from_slice(key),
        range_end: Bytes::copy_from_slice(range_end),
        ..RangeRequest::default()
    }
}

pub(crate) fn delete_request(key: &[u8], range_end: &[u8]) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: Bytes::copy_from_slice(key),
        range_end: Bytes::copy_from_slice(range_end),
        prev_kv: true,
    }
}

fn opened(body: Bytes) -> Result<AnswerKind, Refusal> {
    match Answer::decode(body).unwrap().kind.unwrap() {
        AnswerKind::Refusal(refusal) => Err(Refusal::try_from(refusal).unwrap()),
        kind => Ok(kind),
    }
}

/// A transaction that puts these keys.
pub(crate) fn txn_of_puts(keys: &[&[u8]]) -> TxnRequest {
    let put = |key: &&[u8]| RequestOp {
        request: Some(request_op::Request::RequestPut(put_request(key, b""))),
    };
    TxnRequest { success: keys.iter().map(put).collect(), ..TxnRequest::default() }
}
