//! From committed entries to a state machine.

pub mod apply_bench;
pub mod apply_queue;
mod machine_state;
pub mod own_storage;
