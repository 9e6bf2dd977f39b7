//! One replica of one group: raft-rs, and what surrounds it.

mod append_window;
pub mod compaction;
mod corrections;
mod disk_stall;
pub mod election_timer;
mod in_sync;
pub mod log_tail;
pub mod output;
mod quorum_contact;
pub mod raft_bridge;
mod raft_log;
pub mod read_lease;
pub mod read_queue;
pub mod replica;
pub mod validate;
