//! The state of every group's state machine.

mod accepted_files;
mod applied_row;
mod buffered_state;
mod digest;
pub(crate) mod files;
mod found_files;
#[cfg(test)]
mod hidden_row_tests;
mod masked_row;
mod masking;
#[cfg(test)]
mod old_files;
mod open_groups;
mod parts;
mod plain_runs;
mod received_files;
mod snapshots;
pub mod state_store;
#[cfg(test)]
mod tests;
mod unflushed;
mod write_buffer;
