//! Conformance: what every `StateMachine` must hold (EM-3), checked without a node.

use std::sync::Arc;

use bytes::Bytes;

use super::comparison::Comparison;
use super::failure::Failure;
use super::memory_state::MemoryState;
use super::recording::{Made, Recorder, refuse_own_storage};
use crate::{ApplyContext, ApplyError, GroupId, GroupSpec, LogIndex, Response, StateMachine, Term};

const GROUP: GroupId = GroupId::new(1);

/// Applies `commands` to a machine, replays them on others, and returns the state that all agree on. It also compares
/// their [`StateMachine::after_restore`] on that state.
///
/// It starts no node and never waits, so it suits property tests. Queries, atomic proposals and a clock that is read in
/// whole seconds need a [`Simulation`](super::Simulation). Command `n`, from 0, has index `1 + n / 4` and sub-index `n % 4`.
///
/// # Errors
/// The first command that fails, panics or has two results. A machine with its own storage is refused.
pub fn check<M: StateMachine>(
    make: impl Fn() -> M,
    commands: impl IntoIterator<Item = impl Into<Bytes>>,
) -> Result<MemoryState, Failure> {
    refuse_own_storage(&mut make())?;
    let make = |_: &GroupSpec| Box::new(make()) as Box<dyn StateMachine>;
    let recorder = Arc::<Recorder>::default();
    let group = GroupSpec::new(GROUP, "check");
    let machine = make(&group);
    let machine = recorder.wrap(Made { name: "the first run".into(), group }, machine);
    let applied = apply_all(machine, commands.into_iter().map(Into::into));
    match Comparison::new(&make, recorder.take()).first_finding() {
        Some(report) => Err(Failure::new(report)),
        None => applied.map_err(|error| Failure::new(error.to_string())),
    }
}

fn apply_all(
    mut machine: impl StateMachine,
    commands: impl Iterator<Item = Bytes>,
) -> Result<MemoryState, ApplyError> {
    let mut state = MemoryState::default();
    machine.open(&state)?;
    for (at, command) in (0..).zip(commands) {
        let (emitted, files) = (state.emitted.len(), state.files.clone());
        let applied = machine.apply(&mut state, &context(at), &command);
        if !matches!(applied, Ok(Response::Accepted(_))) {
            state.files = files;
        }
        match applied {
            Ok(Response::Accepted(_)) => continue,
            Ok(Response::Rejected(_)) | Err(ApplyError::Rejected { .. }) => {}
            Err(ApplyError::State(_)) => machine.open(&state)?,
            Err(error) => return Err(error),
        }
        state.emitted.truncate(emitted);
    }
    Ok(state)
}

/// A few commands per entry, and a clock that often stands still.
fn context(at: u64) -> ApplyContext {
    ApplyContext {
        group: GROUP,
        index: LogIndex::new(1 + at / 4),
        term: Term::new(1 + at / 64),
        sub_index: u32::try_from(at % 4).expect("less than four"),
        time_ms: 1_700_000_000_000 + at / 8,
    }
}
