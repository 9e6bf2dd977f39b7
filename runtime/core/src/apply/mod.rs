//! From committed entries to a state machine.

pub mod apply_queue;
pub mod executor;
mod machine_state;
pub mod own_storage;

#[doc(hidden)]
pub use crate::deprecated::apply::*;
