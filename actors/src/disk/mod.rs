//! The two actors that block on a disk: the log writer and the state flusher.

mod commit_metrics;
pub(crate) mod handle;
pub mod lent_log;
pub(crate) mod log_scrub;
pub mod log_writer;
pub mod log_writer_progress;
mod panic_limit;
mod snapshot_sessions;
pub mod state_flusher;
