//! A ledger that also overwrites and deletes rows. A ledger's own rows never change, so no disk could bring an old one back.
//!
//! Each query checks these rows against the ledger's. It panics, which fails the run, if the state has served a wrong one.

use std::ops::Bound::{Excluded, Included};

use bytes::Bytes;
use polyraft::{ApplyContext, ApplyError, Response, State, StateMachine};

use crate::harness::ledger::{Ledger, counts};

/// The row with the number of commands so far.
const TOTAL: &[u8] = b"total";
/// The bounds of the marks' keys. Only the last command has a mark.
const MARKS: &[u8] = b"p";
const MARKS_END: &[u8] = b"q";

pub(super) struct CountingLedger;

fn total(state: &dyn State) -> Result<u64, ApplyError> {
    let row = state.get(TOTAL)?.and_then(|row| row[..].try_into().ok());
    Ok(row.map_or(0, u64::from_be_bytes))
}

fn mark(total: u64) -> Vec<u8> {
    [MARKS, &total.to_be_bytes()[..]].concat()
}

impl StateMachine for CountingLedger {
    fn apply(
        &mut self,
        state: &mut dyn State,
        at: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        let before = total(state)?;
        state.delete(&mark(before))?;
        state.put(&mark(before + 1), Bytes::new())?;
        state.put(TOTAL, Bytes::copy_from_slice(&(before + 1).to_be_bytes()))?;
        Ledger::default().apply(state, at, command)
    }

    /// Answers with all numbers.
    fn query(&self, state: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        let answer = Ledger::default().query(state, &[])?;
        let numbers = counts(&answer).len() as u64;
        let mut marks = Vec::new();
        state.scan(Included(MARKS), Excluded(MARKS_END), false, &mut |key, _| {
            marks.push(key.to_vec());
            true
        })?;
        let expected = Vec::from_iter((numbers > 0).then(|| mark(numbers)));
        assert_eq!((total(state)?, marks), (numbers, expected), "a wrong row was served");
        Ok(answer)
    }
}
