//! From a caller's commands to an entry, and back to the caller.

mod adaptive_linger;
mod admission;
pub mod batch;
pub mod batch_config;
mod chunked_queue;
pub mod compression;
pub mod group_time;
pub mod pending;
pub mod priority;
pub mod propose_batcher;
pub mod stamp;
