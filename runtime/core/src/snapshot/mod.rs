//! Snapshots: the state of a group, for a replica that the log cannot bring up to date any more.
//!
//! ```text
//! sender:   StateSnapshots ─read→ SnapshotSender ─Chunk→ SendWindow ─parts→
//! receiver: ─parts→ Assembly ─Chunk→ StateSnapshots::receive … install: log and state begin at the cut
//! ```
//!
//! A snapshot is a series of chunks, read one after the other between two flushes, so that no read transaction
//! is open in between. Rows that a flush changes after they were sent are sent again. The last chunk
//! names the cut, the entry up to which the snapshot holds everything.
//!
//! Promise: once installed, a snapshot equals the sender's state at its cut.
//! Not here: when a replica needs a snapshot ([`crate::raft::replica`]), and how long the log is kept for it
//! ([`crate::raft::compaction`]).

pub mod assembly;
pub mod files;
mod key_set;
pub mod pace;
mod removed_files;
pub mod sender;
pub mod window;
