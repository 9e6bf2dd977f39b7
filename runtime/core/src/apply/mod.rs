//! From committed entries to a state machine.

pub mod apply_queue;
pub mod executor;
pub mod feed;
pub mod files;
pub mod gate;
mod machine_state;
pub mod no_machine;
pub mod own_snapshot;
pub mod required_version;
mod restored;
mod rows;
mod sessions;

#[doc(hidden)]
pub use crate::deprecated::apply::*;
