//! Factory: the call that makes a group's machine.
//!
//! Promise: a panic of the factory counts as one of the machine's `open`. The replica is rebuilt once, and then faulted with the message.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use bytes::Bytes;
use polyraft_core::error::panic_text;
use polyraft_core::ports::state_machine::{
    ApplyContext, ApplyError, Response, State, StateMachine,
};

/// The machine that `factory` makes, or else one that repeats its panic.
pub(crate) fn make_machine(
    factory: impl FnOnce() -> Box<dyn StateMachine>,
) -> Box<dyn StateMachine> {
    catch_unwind(AssertUnwindSafe(factory)).unwrap_or_else(|panic| {
        Box::new(Panicked(format!("its factory has panicked: {}", panic_text(&*panic))))
    })
}

struct Panicked(String);

impl StateMachine for Panicked {
    fn open(&mut self, _: &dyn State) -> Result<(), ApplyError> {
        resume_unwind(Box::new(self.0.clone()))
    }

    fn apply(
        &mut self,
        _: &mut dyn State,
        _: &ApplyContext,
        _: &[u8],
    ) -> Result<Response, ApplyError> {
        Err(ApplyError::other(self.0.clone()))
    }

    fn query(&self, _: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        Err(ApplyError::other(self.0.clone()))
    }

    fn missing_machine_reason(&self) -> Option<&str> {
        Some(&self.0)
    }
}
