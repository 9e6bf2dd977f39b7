//! The state machines under a benchmark.

use bytes::Bytes;
use polyraft::{ApplyContext, ApplyError, Response, State, StateMachine};

/// Rows of one group, which commands overwrite in a scattered order.
const ROWS: u64 = 10_000;
/// Files of one group, and the entries of each.
const FILES: u64 = 4;
const FILE_ENTRIES: u64 = 1_024;

/// What a group does with each command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub(super) enum BenchMachine {
    /// Nothing, so that the results are the runtime's.
    #[default]
    None,
    /// Puts it into one of 10,000 rows.
    Rows,
    /// Appends it to a state file, and keeps the last four files of 1,024 entries each.
    Files,
}

impl StateMachine for BenchMachine {
    fn apply(
        &mut self,
        state: &mut dyn State,
        at: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        match self {
            Self::None => {}
            Self::Rows => {
                let row = (at.index.get() * 7_919 + u64::from(at.sub_index) * 4_993) % ROWS;
                state.put(format!("row/{row}").as_bytes(), Bytes::copy_from_slice(command))?;
            }
            Self::Files => {
                let file = at.index.get() / FILE_ENTRIES;
                if state.append_to_file(file, &[command])? == 0 && file >= FILES {
                    state.remove_file(file - FILES)?;
                }
            }
        }
        Ok(Response::Accepted(Bytes::new()))
    }

    fn query(&self, _: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        Ok(Bytes::new())
    }
}
