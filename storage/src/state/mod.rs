//! The state of every group's state machine.

mod applied_row;
mod parts;
mod snapshots;
pub mod state_store;
#[cfg(test)]
mod tests;
mod unflushed;
mod write_buffer;
