//! Durability: how far a group's state on this node has reached its file.

use polyraft_core::ids::LogIndex;

use crate::group_handle::GroupHandle;

impl GroupHandle {
    /// The last entry whose effect is in this node's state file; the log has the later ones. `None` without a running replica
    /// here. Never waits.
    pub fn durable(&self) -> Option<LogIndex> {
        Some(self.cell()?.addrs()?.desk.durable())
    }

    /// Whether this node is writing the group's state to its file. Background work should pause meanwhile: once 8 MiB more
    /// are written, all commands of the group wait for that. Never waits.
    pub fn is_flushing(&self) -> bool {
        self.cell().and_then(|cell| cell.addrs()).is_some_and(|addrs| addrs.desk.is_flushing())
    }
}
