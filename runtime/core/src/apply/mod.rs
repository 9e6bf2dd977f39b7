//! From committed entries to a state machine.

pub mod apply_queue;
pub mod executor;
mod machine_state;

#[doc(hidden)]
pub use crate::deprecated::apply::*;
