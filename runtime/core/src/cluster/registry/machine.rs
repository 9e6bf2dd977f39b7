//! The registry as a state machine: one row for each record.
//!
//! Promise: rows and memory say the same after every command. Only rows of changed records are written. A row that the disk
//! hides or brings back is reported as damage.

use std::ops::Bound;

use bytes::Bytes;
use prost::Message as _;

use super::Registry;
use super::codec::{self, CodecError, proto};
use super::feed::{History, MetadataChange, Position};
use super::row_hashes::RowHashes;
use super::rows::Key;
use crate::mutation::Mutation;
use crate::ports::state_machine::{ApplyContext, ApplyError, Response, State, StateMachine};

/// The machine of the registry's group.
#[derive(Debug, Default)]
pub struct RegistryMachine {
    registry: Registry,
    history: History,
    hashes: RowHashes,
}

impl RegistryMachine {
    /// What the rows say.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    fn write_rows(&mut self, state: &mut dyn State) -> Result<(), ApplyError> {
        let touched = std::mem::take(&mut self.registry.touched);
        let mut rows = self.registry.changed_rows(touched);
        rows.iter().for_each(|row| self.hashes.set(row));
        let counts = self.registry.counts_row(self.hashes.sum());
        self.hashes.set(&counts);
        rows.insert(0, counts);
        for row in &rows {
            match &row.value {
                Some(value) => state.put(&row.key, value.clone())?,
                None => state.delete(&row.key)?,
            }
        }
        rows.retain(|row| row.value.is_some() || !Mutation::DeletionOmitted.is_on());
        self.history.push(MetadataChange::new(self.registry.revision, rows));
        self.history.fit(&self.registry);
        Ok(())
    }
}

impl StateMachine for RegistryMachine {
    fn open(&mut self, state: &dyn State) -> Result<(), ApplyError> {
        *self = Self::default();
        let (mut counts, mut read) = (Bytes::new(), Ok(()));
        state.scan(Bound::Unbounded, Bound::Unbounded, false, &mut |key, value| {
            if Key::parse(key) == Some(Key::Counts) {
                counts = value.clone();
            }
            let row = proto::Row { key: Bytes::copy_from_slice(key), value: Some(value.clone()) };
            self.hashes.set(&row);
            read = self.registry.read_row(key, row.value);
            read.is_ok()
        })?;
        let sum = read.and_then(|()| codec::decode_sum(&counts));
        let sum = sum.map_err(|error| not_ours("a row", &error))?;
        Ok(self.hashes.check_loaded(self.registry.revision, sum)?)
    }

    fn apply(
        &mut self,
        state: &mut dyn State,
        _: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        let command = match codec::decode_command(command) {
            // Earlier versions proposed these, and faulted on them.
            Err(CodecError::ZeroId) => {
                return Ok(Response::Rejected(codec::encode_refusal(super::Refusal::ZeroId)));
            }
            decoded => decoded.map_err(|error| not_ours("a command", &error))?,
        };
        let before = self.registry.revision;
        let accepted = match self.registry.apply_touching(command) {
            Ok(accepted) => accepted,
            Err(refusal) => return Ok(Response::Rejected(codec::encode_refusal(refusal))),
        };
        if self.registry.revision > before {
            self.write_rows(state)?;
        }
        Ok(Response::Accepted(codec::encode_accepted(&accepted)))
    }

    /// Nothing if the asker is up to date; else what it lacks, or the whole registry for a node of an earlier version.
    fn query(&self, state: &dyn State, query: &[u8]) -> Result<Bytes, ApplyError> {
        let proto::Query { since, takes_news, after, .. } =
            proto::Query::decode(query).map_err(|error| not_ours("a query", &error.into()))?;
        Ok(match self.registry.revision {
            revision if revision == since && after.is_empty() => Bytes::new(),
            revision if takes_news => {
                self.history.answer(state, &self.hashes, revision, &Position { since, after })?
            }
            _ => codec::encode_registry(&self.registry),
        })
    }
}

fn not_ours(what: &str, error: &CodecError) -> ApplyError {
    ApplyError::Decode { what: format!("{what} of the registry: {error}") }
}
