//! No machine: what stands in for a state machine that its factory cannot make.

use bytes::Bytes;

use crate::ports::state_machine::{ApplyContext, ApplyError, Response, State, StateMachine};

/// What a factory returns to refuse a group. The replica is faulted with the reason before it applies anything, and its data stays.
///
/// # Examples
/// ```
/// # use polyraft_core::{apply::no_machine::NoMachine, ports::state_machine::StateMachine};
/// # fn bank() -> Box<dyn StateMachine> { unimplemented!() }
/// fn machine_for(kind: &str) -> Box<dyn StateMachine> {
///     match kind {
///         "bank" => bank(),
///         other => Box::new(NoMachine::new(format!("this program has no machine for kind {other:?}"))),
///     }
/// }
/// ```
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct NoMachine {
    reason: String,
}

impl NoMachine {
    /// `reason` is for operators: the group's status and the log show it.
    pub fn new(reason: impl Into<String>) -> Self {
        Self { reason: reason.into() }
    }

    fn refuse<T>(&self) -> Result<T, ApplyError> {
        Err(ApplyError::other(self.reason.clone()))
    }
}

impl StateMachine for NoMachine {
    fn open(&mut self, _: &dyn State) -> Result<(), ApplyError> {
        self.refuse()
    }

    fn apply(
        &mut self,
        _: &mut dyn State,
        _: &ApplyContext,
        _: &[u8],
    ) -> Result<Response, ApplyError> {
        self.refuse()
    }

    fn query(&self, _: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        self.refuse()
    }

    fn missing_machine_reason(&self) -> Option<&str> {
        Some(&self.reason)
    }
}
