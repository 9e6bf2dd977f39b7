//! The state machine of a partition of `__transaction_state`. Its one kind of row is `t`, transactional id: a [`Row`].
//!
//! Promise: every decision is made here. No command is rejected: its answer has Kafka's code.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

use bytes::Bytes;
use polyraft::{ApplyContext, ApplyError, Response, State, StateMachine};
use polyraft_service::mutation::Mutation;
use prost::Message;

use super::commands::{Change, Command, Decision, Named, Outcome, Page, Query, Question};
use super::row::{Moment, Phase, Row};
use crate::protocol::ErrorCode;

const ROW: u8 = b't';
/// Of one partition.
pub const IDS_MAX: usize = 65_536;
/// Of a page. With participants it has fewer.
const PAGE_ROWS_MAX: usize = 1_000;
const WHOLE_ROWS_MAX: usize = 32;

#[derive(Default)]
pub struct TransactionsMachine {
    ids: usize,
    open: BTreeSet<String>,
    decided: BTreeSet<Decision>,
    /// The entry behind which the group went on after its last restore or recovery.
    restored_at: u64,
}

fn key(id: &str) -> Vec<u8> {
    [&[ROW], id.as_bytes()].concat()
}

fn decode<M: Message + Default>(bytes: &[u8]) -> Result<M, ApplyError> {
    M::decode(bytes).map_err(|error| ApplyError::Decode { what: format!("transactions: {error}") })
}

impl TransactionsMachine {
    fn row(&self, stored: &[u8]) -> Result<Row, ApplyError> {
        let mut row: Row = decode(stored)?;
        row.is_outdated = row.issued_at <= self.restored_at && !Mutation::ProducerIdKept.is_on();
        Ok(row)
    }

    fn get(&self, state: &dyn State, id: &str) -> Result<Option<Row>, ApplyError> {
        state.get(&key(id))?.map(|stored| self.row(&stored)).transpose()
    }

    /// Counts a row in memory, or no longer.
    fn index(&mut self, id: &str, row: &Row, is_there: bool) {
        fn set<T: Ord>(all: &mut BTreeSet<T>, one: T, is_there: bool) -> bool {
            if is_there { all.insert(one) } else { all.remove(&one) }
        }
        match row.phase() {
            Phase::Open => set(&mut self.open, id.to_owned(), is_there),
            Phase::Decided => set(
                &mut self.decided,
                Decision { index: row.decided_at, id: id.to_owned() },
                is_there,
            ),
            Phase::Empty | Phase::Complete => false,
        };
        self.ids = if is_there { self.ids + 1 } else { self.ids - 1 };
    }

    /// Changes `row`, also when it fails.
    fn change(&self, row: &mut Option<Row>, change: Change, at: Moment) -> Result<(), ErrorCode> {
        let Some(known) = row else {
            return match change {
                Change::Init(_) if self.ids >= IDS_MAX => Err(ErrorCode::POLICY_VIOLATION),
                Change::Init(init) => {
                    let mut new = Row::new();
                    new.init(init, at).map(|()| *row = Some(new))
                }
                _ => Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING),
            };
        };
        match change {
            Change::Init(init) => return known.init(init, at),
            Change::Add(add) => return known.add(add, at),
            Change::Decide(decide) => return known.decide(decide, at),
            Change::Complete(number) => known.complete(number),
            Change::TimeOut(number) => known.time_out(number, at),
            Change::Expire(used_ms) => {
                drop(row.take_if(|it| it.is_idle() && it.used_ms == used_ms))
            }
        }
        Ok(())
    }

    /// The first `count` rows behind an id, without their participants.
    fn rows_after(
        &self,
        state: &dyn State,
        id: &str,
        count: usize,
    ) -> Result<Vec<Named>, ApplyError> {
        let mut rows = Vec::new();
        state.scan(Excluded(&key(id)), Excluded(&[ROW + 1]), false, &mut |key, stored| {
            let id = String::from_utf8_lossy(&key[1..]).into_owned();
            rows.push(self.row(stored).map(|row| brief(Named { id, row })));
            rows.len() < count
        })?;
        rows.into_iter().collect()
    }

    fn named<'a>(
        &self,
        state: &dyn State,
        ids: impl Iterator<Item = &'a String>,
    ) -> impl Iterator<Item = Result<Named, ApplyError>> {
        let named =
            move |id: &String| Ok(self.get(state, id)?.map(|row| Named { id: id.clone(), row }));
        ids.map(named).filter_map(Result::transpose)
    }
}

fn brief(mut named: Named) -> Named {
    named.row.participants = Vec::new();
    named
}

impl StateMachine for TransactionsMachine {
    fn open(&mut self, state: &dyn State) -> Result<(), ApplyError> {
        let restored_at = state.last_restore().map_or(0, |it| it.resumed_after.get());
        *self = Self { restored_at, ..Self::default() };
        for Named { id, row } in self.rows_after(state, "", usize::MAX)? {
            self.index(&id, &row, true);
        }
        Ok(())
    }

    fn apply(
        &mut self,
        state: &mut dyn State,
        context: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        let Command { id, now_ms, spare, change } = decode(command)?;
        let change = change.ok_or_else(|| ApplyError::Decode {
            what: "transactions: an unknown command".into(),
        })?;
        let now_ms = if Mutation::TimeoutByLogTime.is_on() { context.time_ms } else { now_ms };
        let before = self.get(state, &id)?;
        let mut row = before.clone();
        let changed =
            self.change(&mut row, change, Moment { index: context.index.get(), now_ms, spare });
        if row != before {
            match &row {
                Some(row) => state.put(&key(&id), row.encode_to_vec().into())?,
                None => state.delete(&key(&id))?,
            }
            before.iter().for_each(|it| self.index(&id, it, false));
            row.iter().for_each(|it| self.index(&id, it, true));
        }
        let (producer, number) = row.map(|it| (it.producer, it.number)).unwrap_or_default();
        let error = changed.err().unwrap_or_default().0.into();
        Ok(Response::Accepted(Outcome { error, producer, number }.encode_to_vec().into()))
    }

    fn after_restore(
        &mut self,
        _: &mut dyn State,
        context: &ApplyContext,
    ) -> Result<(), ApplyError> {
        self.restored_at = context.index.prev().get();
        Ok(())
    }

    fn query(&self, state: &dyn State, query: &[u8]) -> Result<Bytes, ApplyError> {
        let Query { question } = decode(query)?;
        let rows: Result<_, _> = match question
            .ok_or_else(|| ApplyError::Decode { what: "transactions: an unknown query".into() })?
        {
            Question::One(id) => self.named(state, [&id].into_iter()).collect(),
            Question::All(after) => self.rows_after(state, &after, PAGE_ROWS_MAX),
            Question::Open(after) => {
                let ids =
                    self.open.range::<String, _>((Excluded(after), Unbounded)).take(PAGE_ROWS_MAX);
                self.named(state, ids).map(|it| it.map(brief)).collect()
            }
            Question::Decided(after) => {
                let decided = self.decided.range((Excluded(after), Unbounded)).take(WHOLE_ROWS_MAX);
                self.named(state, decided.map(|it| &it.id)).collect()
            }
        };
        Ok(Page { rows: rows? }.encode_to_vec().into())
    }
}
