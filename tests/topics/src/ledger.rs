//! The ledger: a state machine that keeps the id of every write, and the comparison with what the writers were told.

use std::collections::BTreeSet;
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;
use polyraft::{ApplyContext, ApplyError, Response, State, StateMachine};

use crate::protocol::{Answer, Write};
use crate::run::{Outcome, ensure};

/// The query for the id of the node that answers. Any other returns each write's id as often as it was applied.
pub const SERVER: &str = "server";

pub struct Ledger {
    pub node: u64,
    /// Of the ids. The balancer moves more groups at once if it knows that they are small.
    pub bytes: u64,
}

impl StateMachine for Ledger {
    fn open(&mut self, state: &dyn State) -> Result<(), ApplyError> {
        self.bytes = self.query(state, b"")?.len() as u64;
        Ok(())
    }

    fn state_bytes(&self) -> Option<u64> {
        Some(self.bytes)
    }

    fn apply(
        &mut self,
        state: &mut dyn State,
        _: &ApplyContext,
        id: &[u8],
    ) -> Result<Response, ApplyError> {
        let key = [b"w", id].concat();
        let before = state.get(&key)?.unwrap_or_default();
        state.put(&key, [&before, id].concat().into())?;
        self.bytes += id.len() as u64;
        Ok(Response::Accepted(Bytes::new()))
    }

    fn query(&self, state: &dyn State, query: &[u8]) -> Result<Bytes, ApplyError> {
        if query == SERVER.as_bytes() {
            return Ok(self.node.to_be_bytes().to_vec().into());
        }
        let mut ids = Vec::new();
        state.scan(Included(&b"w"[..]), Unbounded, false, &mut |_, id| {
            ids.extend_from_slice(id);
            true
        })?;
        Ok(ids.into())
    }
}

/// Compares the ids in each partition with all writes to the topic.
pub fn audit(writes: &[Write], contents: &[Vec<u64>]) -> Outcome {
    let mut held = BTreeSet::new();
    for (partition, ids) in contents.iter().enumerate() {
        for id in ids {
            ensure!(held.insert((partition, *id)), "DOUBLED: write {id} in partition {partition}");
        }
    }
    for write in writes {
        let is_held = held.remove(&(write.partition, write.id));
        match write.answer {
            Answer::Acknowledged { .. } | Answer::NotReplicated => {
                ensure!(is_held, "LOST: {write:?}")
            }
            Answer::Refused(_) | Answer::NotEnoughReplicas => {
                ensure!(!is_held, "REFUSED BUT APPLIED: {write:?}")
            }
            Answer::Unknown => {}
        }
    }
    ensure!(held.is_empty(), "NEVER WRITTEN: partition and id {:?}", held.first());
    Ok(())
}
