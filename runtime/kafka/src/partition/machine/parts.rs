//! How a partition joins the parts of a long command. They wait in rows only, so a rejection takes nothing back in memory.

use polyraft::{ApplyContext, ApplyError, State};

use super::{PartitionMachine, refusal};
use crate::partition::commands::Outcome;
use crate::partition::long_commands::Part;
use crate::partition::rows::{PARTS, PartRow};
use crate::protocol::ErrorCode;

impl PartitionMachine {
    pub(super) fn join(
        &mut self,
        state: &mut dyn State,
        at: &ApplyContext,
        Part { number, is_last, piece }: Part<'_>,
    ) -> Result<Outcome, ApplyError> {
        if number == 0 {
            take(state)?;
        }
        if !is_last {
            let row = PartRow { term: at.term.get(), piece: piece.to_vec() };
            return PARTS.put(state, number.into(), &row).map(|()| Outcome::default());
        }
        let earlier = take(state)?;
        // Only if an operator has skipped one.
        if !earlier.iter().map(|(number, _)| *number).eq(0..number.into()) {
            return Ok(refusal(ErrorCode::CORRUPT_MESSAGE));
        }
        let pieces = earlier.iter().map(|(_, row)| &row.piece[..]).chain([piece]);
        self.carry_out(state, at, &Vec::from_iter(pieces).concat())
    }
}

/// Removes the parts that an earlier leader has left.
pub(super) fn remove_abandoned(state: &mut dyn State, at: &ApplyContext) -> Result<(), ApplyError> {
    if PARTS.get::<PartRow>(state, 0)?.is_some_and(|first| first.term < at.term.get()) {
        take(state)?;
    }
    Ok(())
}

fn take(state: &mut dyn State) -> Result<Vec<(i64, PartRow)>, ApplyError> {
    let rows = PARTS.first::<PartRow>(state, 0..i64::MAX, usize::MAX)?;
    rows.iter().try_for_each(|(number, _)| PARTS.delete(state, *number))?;
    Ok(rows)
}
